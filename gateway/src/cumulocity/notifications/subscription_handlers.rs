//! `/notification2/subscriptions`.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode, Uri};

use super::subscription::{Subscription, SubscriptionContext};
use super::subscription_plugins::build_route;
use crate::access::{AuthError, Role};
use crate::base::json::{InvalidInput, JsonFields, JsonLimits};
use crate::base::message::Tenant;
use crate::cumulocity::error::ApiError;
use crate::cumulocity::fields::parse_id;
use crate::cumulocity::paging::{PageEnvelope, PageRequest};
use crate::cumulocity::request::PathId;
use crate::cumulocity::response::{WriteResponse, read_response};
use crate::cumulocity::{App, AppState};
use crate::engine::subscription_extension::SubscriptionExtension;
use crate::engine::subscription_plugin_loader::{LoadMode, SubscriptionPluginLoader};
use crate::http::caller::Caller;
use crate::http::request::{json_limits, parameter, query, read_body};
use crate::store::{Statement, Value};

const PATH: &str = "/notification2/subscriptions";
pub(crate) const ROLE: Role = Role::Notification2Admin;

/// GET `/notification2`: returns the API's links.
pub(crate) async fn resource(caller: Caller, headers: HeaderMap) -> Result<Response, ApiError> {
    caller.require(ROLE)?;
    let base_url = &caller.base_url;
    let body = serde_json::json!({
        "self": format!("{base_url}/notification2"),
        "notificationSubscriptions": {"self": format!("{base_url}{PATH}"), "subscriptions": null},
        "notificationSubscriptionsBySource": format!("{base_url}{PATH}?source={{source}}"),
        "notificationSubscriptionsBySourceAndContext": format!("{base_url}{PATH}?source={{source}}&context={{context}}"),
        "notificationSubscriptionsByContext": format!("{base_url}{PATH}?context={{context}}"),
    });
    Ok(read_response(&headers, "notificationapi", body.to_string().into_bytes()))
}

/// POST: creates a subscription.
pub(crate) async fn create(State(app): AppState, caller: Caller, request: Request) -> Result<Response, ApiError> {
    caller.require(ROLE)?;
    let (Parts { headers, .. }, body) = request.into_parts();
    let body = read_body(&app, &headers, body, app.body_limit()).await?;
    reject_duplicate_fields(&body, &json_limits(&app.config))?;
    let (subscription, extension) = Subscription::parse(&body)?;
    create_subscription(&app, &caller, &headers, subscription, extension).await
}

/// Rejects duplicate fields, which could silently replace a filter.
fn reject_duplicate_fields(body: &[u8], limits: &JsonLimits) -> Result<(), InvalidInput> {
    let fields = JsonFields::parse(body, limits)?;
    for field in fields.iter().filter(|field| field.raw.starts_with('{')) {
        JsonFields::from_validated(field.raw, limits).map_err(|error| error.within(&field.name))?;
    }
    Ok(())
}

async fn create_subscription(
    app: &App,
    caller: &Caller,
    headers: &HeaderMap,
    mut subscription: Subscription,
    extension: SubscriptionExtension,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    check_can_create(app, tenant, &subscription)?;
    subscription.id = app.ids.allocate(1, &app.writer).await?;
    // Load the plugins before taking the lock, so that other requests do not wait for them.
    let loader = SubscriptionPluginLoader { registry: &app.registry, tenant, mode: LoadMode::Strict };
    let route = build_route(loader, &subscription, extension).await?;
    let _subscription_guard = app.subscription_lock.lock().await;
    check_can_create(app, tenant, &subscription)?;
    loader.ensure_not_deleted(route.extension.plugins()).await?;
    let statement = Statement {
        sql: "INSERT INTO subscription(id, tenant, source, body) VALUES (?, ?, ?, ?)",
        values: vec![
            Value::Int(subscription.id.cast_signed()),
            Value::Text(tenant.to_string()),
            subscription.source.map_or(Value::Null, |source| Value::Int(source.cast_signed())),
            Value::Text(subscription.to_row(&route.extension)),
        ],
    };
    app.writer.commit_rows(vec![statement]).await?;
    let rendered = render(app, caller, &subscription, &route.extension);
    let location = Some(format!("{}{PATH}/{}", caller.base_url, subscription.id));
    app.activate_subscription(subscription, route);
    let response = WriteResponse { status: StatusCode::CREATED, location, media_name: "subscription" };
    Ok(response.respond(headers, || rendered.into_bytes()))
}

/// GET: returns a page, filtered by `context`, `source`, `subscription` and `typeFilter`.
pub(crate) async fn list(
    State(app): AppState,
    caller: Caller,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let tenant = &caller.require(ROLE)?.tenant;
    let query = query(&uri);
    let selector = SubscriptionQuery::parse(&query)?;
    let (name, type_filter) = (parameter(&query, "subscription"), parameter(&query, "typeFilter"));
    let subscriptions = app.subscription_index.list(tenant, |subscription| {
        selector.matches(subscription)
            && name.is_none_or(|name| name == subscription.subscription)
            && type_filter.is_none_or(|filter| subscription.type_filter.as_deref() == Some(filter))
    });
    // Always include totals, because some clients rely on them without asking.
    let page = PageRequest { with_total_pages: true, ..PageRequest::parse(&query)? };
    let total = subscriptions.len() as u64;
    let offset = usize::try_from(page.offset()).unwrap_or(usize::MAX);
    let on_page: Vec<_> = subscriptions.iter().skip(offset).take(page.size as usize).collect();
    let url = format!("{}{PATH}", caller.base_url);
    let has_more = page.offset() + (on_page.len() as u64) < total;
    let envelope = PageEnvelope { url: &url, query: &query, name: "subscriptions", page, has_more, total: Some(total) };
    let mut body = Vec::new();
    let push = |subscription: &Arc<Subscription>, out: &mut Vec<u8>| {
        out.extend_from_slice(render_active(&app, &caller, subscription).as_bytes());
    };
    envelope.render(on_page, push, &mut body);
    Ok(read_response(&headers, "subscriptioncollection", body))
}

/// GET: returns one subscription.
pub(crate) async fn get(
    State(app): AppState,
    caller: Caller,
    PathId(id): PathId,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let tenant = &caller.require(ROLE)?.tenant;
    let subscription = id.and_then(|id| app.subscription_index.get(tenant, id)).ok_or_else(not_found)?;
    let body = render_active(&app, &caller, &subscription).into_bytes();
    Ok(read_response(&headers, "subscription", body))
}

/// DELETE: deletes one subscription. Its topic and consumers remain.
pub(crate) async fn delete(State(app): AppState, caller: Caller, PathId(id): PathId) -> Result<Response, ApiError> {
    caller.require(ROLE)?;
    let tenant = &caller.principal.tenant;
    let _subscription_guard = app.subscription_lock.lock().await;
    let subscription = id.and_then(|id| app.subscription_index.get(tenant, id)).ok_or_else(not_found)?;
    remove(&app, tenant, &[subscription]).await
}

/// DELETE: deletes all subscriptions of a source, or all in the tenant context.
pub(crate) async fn delete_by_query(State(app): AppState, caller: Caller, uri: Uri) -> Result<Response, ApiError> {
    caller.require(ROLE)?;
    let mut selector = SubscriptionQuery::parse(&query(&uri))?;
    // The context defaults to `mo`.
    let context = *selector.context.get_or_insert(SubscriptionContext::Mo);
    match (context, selector.source) {
        (SubscriptionContext::Mo, None) => {
            Err(ApiError::unprocessable("source: is required unless 'context' is 'tenant'"))
        }
        (SubscriptionContext::Tenant, Some(_)) => Err(ApiError::unprocessable("source: is only for the context 'mo'")),
        _ => {
            let tenant = &caller.principal.tenant;
            let _subscription_guard = app.subscription_lock.lock().await;
            let subscriptions = app.subscription_index.list(tenant, |subscription| selector.matches(subscription));
            remove(&app, tenant, &subscriptions).await
        }
    }
}

/// Deactivates the subscriptions of deleted objects. Their rows were deleted along with the objects.
pub(crate) fn deactivate_for_sources(app: &App, tenant: &Tenant, sources: &BTreeSet<u64>) {
    let has_deleted_source = |subscription: &Subscription| subscription.source.is_some_and(|id| sources.contains(&id));
    for subscription in app.subscription_index.list(tenant, has_deleted_source) {
        app.deactivate_subscription(tenant, subscription.id);
    }
}

fn render(app: &App, caller: &Caller, subscription: &Subscription, extension: &SubscriptionExtension) -> String {
    let name = subscription.source.and_then(|source| app.inventory.name(source));
    subscription.render(caller.principal.tenant.as_str(), extension, &caller.base_url, name.as_deref())
}

fn render_active(app: &App, caller: &Caller, subscription: &Subscription) -> String {
    let route = app.routes.get(&caller.principal.tenant, subscription.id);
    let extension = route.map(|route| route.extension.clone()).unwrap_or_default();
    render(app, caller, subscription, &extension)
}

/// Checks that the subscription can be created. The tenant may have been removed since the caller authenticated.
fn check_can_create(app: &App, tenant: &Tenant, new: &Subscription) -> Result<(), ApiError> {
    if !app.auth.has_tenant(tenant) {
        return Err(AuthError::BadCredentials.into());
    }
    if let Some(source) = new.source
        && !app.inventory.exists(tenant, source)
    {
        return Err(ApiError::not_found("reliable-notification", format!("There is no managed object '{source}'.")));
    }
    if !app.subscription_index.list(tenant, |existing| existing.is_duplicate_of(new)).is_empty() {
        let source = new.source.map_or_else(String::new, |source| format!("source <'{source}'>, "));
        let context = if new.context == SubscriptionContext::Mo { "mo" } else { "tenant" };
        let message = format!(
            "Subscription with {source}context <'{context}'> & subscription <'{}'> already exists!",
            new.subscription
        );
        return Err(ApiError::new(StatusCode::CONFLICT, "reliable-notification/Duplicate", message));
    }
    let limit = app.config.limits.subscriptions_per_tenant;
    if app.subscription_index.count(tenant) >= limit {
        return Err(ApiError::unprocessable(format!("A tenant may have at most {limit} subscriptions.")));
    }
    Ok(())
}

async fn remove(app: &App, tenant: &Tenant, subscriptions: &[Arc<Subscription>]) -> Result<Response, ApiError> {
    let deletion = |subscription: &Arc<Subscription>| Statement {
        sql: "DELETE FROM subscription WHERE id = ?",
        values: vec![Value::Int(subscription.id.cast_signed())],
    };
    let statements = subscriptions.iter().map(deletion).collect();
    app.writer.delete_rows(statements).await?;
    for subscription in subscriptions {
        app.deactivate_subscription(tenant, subscription.id);
    }
    Ok(StatusCode::NO_CONTENT.into_response())
}

pub(crate) fn not_found() -> ApiError {
    ApiError::not_found("reliable-notification", "Finding subscription from database failed")
}

/// `context` and `source` of a query.
struct SubscriptionQuery {
    context: Option<SubscriptionContext>,
    source: Option<u64>,
}

impl SubscriptionQuery {
    fn parse(query: &[(Cow<'_, str>, Cow<'_, str>)]) -> Result<Self, ApiError> {
        let context = match parameter(query, "context") {
            None => None,
            Some("mo") => Some(SubscriptionContext::Mo),
            Some("tenant") => Some(SubscriptionContext::Tenant),
            Some(_) => return Err(ApiError::unprocessable("context: must be 'mo' or 'tenant'")),
        };
        let source = parameter(query, "source")
            .map(|id| parse_id(id).ok_or_else(|| ApiError::unprocessable("source: must be the id of a managed object")))
            .transpose()?;
        Ok(Self { context, source })
    }

    fn matches(&self, subscription: &Subscription) -> bool {
        self.context.is_none_or(|context| context == subscription.context)
            && self.source.is_none_or(|source| Some(source) == subscription.source)
    }
}
