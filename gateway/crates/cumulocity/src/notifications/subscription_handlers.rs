//! `/notification2/subscriptions`, and what Cumulocity does not have: the lookup of a subscription by name, and its
//! update.

use std::borrow::Cow;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode, Uri};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value, json};
use tidegate_api::support::pagination::{ListRequest, paginate, raw_json};
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_base::message::Tenant;
use tidegate_core::error::ApiError;
use tidegate_core::fields::parse_id;
use tidegate_core::output_powers;
use tidegate_core::response::{WriteResponse, read_response};
use tidegate_core::subscriptions::errors::{not_found, parse_discard_state};
use tidegate_core::subscriptions::filter_units;
use tidegate_core::subscriptions::subscription::{NameCheck, ROLE, Subscription, SubscriptionContext, check_name};
use tidegate_core::subscriptions::{lookup, queues, subscription_changes};
use tidegate_core::{App, AppState};
use tidegate_engine::backlog::TopicKey;
use tidegate_engine::subscription_extension::SubscriptionExtension;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::openapi::{Operation, Parameter, component, schema};
use tidegate_server::http::request::{PathParams, json_limits, parameter, query, read_body};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use crate::request::PathId;

const PATH: &str = "/notification2/subscriptions";

/// An absent filter, `fragmentsToCopy` or `tidegate` gets its default. An absent `includeStates` keeps its value.
// Only describes the request: `Subscription::parse_update` reads it, with Cumulocity's error messages.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct SubscriptionUpdate {
    /// Ignored, so that a response can be sent back.
    id: Option<Value>,
    /// Ignored, like `id`.
    #[serde(rename = "self")]
    link: Option<Value>,
    /// Must be absent or unchanged.
    #[schemars(extend("enum" = ["mo", "tenant", null]))]
    context: Option<String>,
    /// Must be absent or unchanged.
    source: Option<Map<String, Value>>,
    /// Must be absent or unchanged.
    subscription: Option<String>,
    /// Must be absent or unchanged.
    non_persistent: Option<bool>,
    #[schemars(extend("anyOf" = optional_filter_schemas()))]
    subscription_filter: Option<Value>,
    /// An alias for `subscriptionFilter`.
    #[schemars(extend("anyOf" = optional_filter_schemas()))]
    filter: Option<Value>,
    fragments_to_copy: Option<Vec<String>>,
    #[schemars(extend("$ref" = "#/components/schemas/NewSubscriptionExtension"))]
    tidegate: Option<Value>,
}

/// A new subscription. The fields mean the same as in Cumulocity's API.
// Only describes the request, like `SubscriptionUpdate`.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct ExtendedSubscription {
    /// The name.
    #[schemars(regex(pattern = "^[a-zA-Z0-9][a-zA-Z0-9_-]{0,254}$"))]
    subscription: String,
    #[schemars(extend("enum" = ["mo", "tenant"]))]
    context: String,
    /// Ignored, so that a response can be sent back.
    id: Option<Value>,
    /// Ignored, like `id`.
    #[serde(rename = "self")]
    link: Option<Value>,
    /// The managed object of the context `mo`.
    source: Option<Map<String, Value>>,
    non_persistent: Option<bool>,
    #[schemars(extend("anyOf" = optional_filter_schemas()))]
    subscription_filter: Option<Value>,
    /// An alias for `subscriptionFilter`.
    #[schemars(extend("anyOf" = optional_filter_schemas()))]
    filter: Option<Value>,
    fragments_to_copy: Option<Vec<String>>,
    #[schemars(extend("$ref" = "#/components/schemas/NewSubscriptionExtension"))]
    tidegate: Option<Value>,
}

fn optional_filter_schemas() -> Value {
    json!([component("NewSubscriptionFilter"), {"type": "null"}])
}

pub(crate) fn routes() -> Vec<HttpRoute<Arc<App>>> {
    vec![
        HttpRoute::new("/tidegate/v1/subscriptions/{id}")
            .parameter(lookup::id_parameter)
            .get(Access::Role(ROLE), get_by_name, describe_get)
            .put(Access::Role(ROLE), update, describe_update),
    ]
}

/// GET `/notification2`: returns the API's links.
pub(crate) async fn resource(caller: Caller, headers: HeaderMap) -> Result<Response, ApiError> {
    let base_url = &caller.base_url;
    let body = json!({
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
    let new = NewSubscription::read(&app, request, check_name).await?;
    queues::forget_unused_origin(&app, new.queue(&caller)).await?;
    new.create(&app, &caller).await
}

/// A valid request to create a subscription.
pub(crate) struct NewSubscription {
    /// What it selects.
    pub subscription: Subscription,
    extension: SubscriptionExtension,
    headers: HeaderMap,
}

impl NewSubscription {
    /// Parses the request.
    ///
    /// # Errors
    /// Fails if the body is invalid.
    pub(crate) async fn read(app: &App, request: Request, check_name: NameCheck) -> Result<Self, ApiError> {
        let (Parts { headers, .. }, body) = request.into_parts();
        let body = read_body(app, &headers, body, app.body_limit()).await?;
        let body = app.json_trees.admit(body).await?;
        reject_duplicate_fields(&body, &json_limits(&app.config))?;
        let (subscription, mut extension) = Subscription::parse_with(&body, check_name)?;
        extension.keep_secrets(None)?;
        Ok(Self { subscription, extension, headers })
    }

    /// The queue that the subscription will feed.
    #[must_use]
    pub(crate) fn queue(&self, caller: &Caller) -> Arc<TopicKey> {
        let Subscription { subscription: name, non_persistent, .. } = &self.subscription;
        let tenant = caller.principal.tenant.clone();
        Arc::new(TopicKey { tenant, name: name.as_str().into(), non_persistent: *non_persistent })
    }

    /// Gives `includeStates` its default. Cumulocity's API does not, because its clients do not know states.
    #[must_use]
    pub(crate) fn with_default_states(mut self) -> Self {
        self.subscription.complete_include_states(&mut self.extension, None);
        self
    }

    /// Creates the subscription, and returns the response.
    ///
    /// # Errors
    /// See [`subscription_changes::SubscriptionError`].
    pub(crate) async fn create(self, app: &App, caller: &Caller) -> Result<Response, ApiError> {
        let Self { subscription, extension, headers } = self;
        output_powers::check_subscription_change(
            app,
            &caller.principal,
            &subscription.subscription,
            subscription.non_persistent,
        )?;
        let tenant = &caller.principal.tenant;
        filter_units::check_request(app, tenant, &subscription, &extension.filters, "tidegate.filters").await?;
        let (subscription, extension) = subscription_changes::create(app, tenant, subscription, extension).await?;
        let location = Some(format!("{}{PATH}/{}", caller.base_url, subscription.id));
        let response = WriteResponse { status: StatusCode::CREATED, location, media_name: "subscription" };
        Ok(response.respond(&headers, || render(app, caller, &subscription, &extension).into_bytes()))
    }

    /// Describes an operation that takes this request, with a name that may have hyphens and underscores.
    pub(crate) fn describe(summary: &str) -> Operation {
        Operation::new("Notifications 2.0", summary)
            .body(schema::<ExtendedSubscription>())
            .response(201, "The resource was created.", component("Subscription"))
            .vendor_type("subscription")
            .errors(&[404, 409, 507])
    }
}

fn describe_get() -> Operation {
    Operation::new("Notifications 2.0", "Get a subscription by its id or name")
        .response(200, "The subscription.", component("Subscription"))
        .vendor_type("subscription")
        .errors(&[404, 409])
}

async fn get_by_name(
    State(app): AppState,
    caller: Caller,
    PathParams(id): PathParams<String>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let subscription = find_by_name(&app, &caller.principal.tenant, &id)?;
    Ok(read_response(&headers, "subscription", render_active(&app, &caller, &subscription).into_bytes()))
}

fn describe_update() -> Operation {
    let discard_state = Parameter::query(
        "discardState",
        "Delete the state of the processors that the update removes, including open windows.",
    )
    .schema(json!({"anyOf": [{"type": "boolean"}, {"const": ""}], "default": false}));
    Operation::new("Notifications 2.0", "Update a subscription in place")
        .description(
            "Replaces the filter, `fragmentsToCopy` and `tidegate`. Each message is handled by either the old or the \
             new settings, and held messages are retried. Returns 409 if the update removes a processor that has \
             state, or changes or moves a plugin that has a canary.",
        )
        .parameter(discard_state)
        .body(schema::<SubscriptionUpdate>())
        .response(200, "The updated subscription.", component("Subscription"))
        .vendor_type("subscription")
        .errors(&[404, 409, 507])
}

async fn update(
    State(app): AppState,
    caller: Caller,
    PathParams(id): PathParams<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let (Parts { headers, uri, .. }, body) = request.into_parts();
    let body = read_body(&app, &headers, body, app.body_limit()).await?;
    let body = app.json_trees.admit(body).await?;
    let old = find_by_name(&app, tenant, &id)?;
    output_powers::check_subscription_change(&app, &caller.principal, &old.subscription, old.non_persistent)?;
    let orphaned_state = parse_discard_state(&uri)?;
    reject_duplicate_fields(&body, &json_limits(&app.config))?;
    let (subscription, mut extension) = old.parse_update(&body, tenant.as_str())?;
    extension.keep_secrets(app.routes.get(tenant, old.id).as_ref().map(|route| &route.extension))?;
    filter_units::check_request(&app, tenant, &subscription, &extension.filters, "tidegate.filters").await?;
    let extension = subscription_changes::update(&app, tenant, subscription.clone(), extension, orphaned_state).await?;
    Ok(read_response(&headers, "subscription", render(&app, &caller, &subscription, &extension).into_bytes()))
}

/// A subscription decides what the outputs of its topic send.
fn check_deletion(app: &App, caller: &Caller, subscription: &Subscription) -> Result<(), ApiError> {
    output_powers::check_readers(app, &caller.principal, &subscription.subscription, subscription.non_persistent, None)
}

/// Rejects duplicate fields, which could silently replace a filter.
fn reject_duplicate_fields(body: &[u8], limits: &JsonLimits) -> Result<(), InvalidInput> {
    let fields = JsonFields::parse(body, limits)?;
    for field in fields.iter().filter(|field| field.raw.starts_with('{')) {
        JsonFields::from_validated(field.raw, limits).map_err(|error| error.within(&field.name))?;
    }
    Ok(())
}

/// GET: returns a page, filtered by `context`, `source`, `subscription` and `typeFilter`.
pub(crate) async fn list(
    State(app): AppState,
    caller: Caller,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let query = query(&uri);
    let selector = SubscriptionQuery::parse(&query)?;
    let (name, type_filter) = (parameter(&query, "subscription"), parameter(&query, "typeFilter"));
    let subscriptions = app.subscription_index.list(tenant, |subscription| {
        selector.matches(subscription)
            && name.is_none_or(|name| name == subscription.subscription)
            && type_filter.is_none_or(|filter| subscription.type_filter.as_deref() == Some(filter))
    });
    let mut list = ListRequest::parse(&caller, &uri)?;
    // Always include totals, because some clients rely on them without asking.
    list.page.with_total_pages = true;
    let items = paginate(&subscriptions, list.page).map(|subscription| render_active(&app, &caller, subscription));
    let body = list.render("subscriptions", subscriptions.len(), items.map(raw_json));
    Ok(read_response(&headers, "subscriptioncollection", body))
}

/// GET: returns one subscription.
pub(crate) async fn get(
    State(app): AppState,
    caller: Caller,
    PathId(id): PathId,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let subscription = find(&app, tenant, id)?;
    let body = render_active(&app, &caller, &subscription).into_bytes();
    Ok(read_response(&headers, "subscription", body))
}

/// DELETE: deletes one subscription. Its topic and consumers remain.
pub(crate) async fn delete(State(app): AppState, caller: Caller, PathId(id): PathId) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let found = find(&app, tenant, id)?;
    check_deletion(&app, &caller, &found)?;
    let id = found.id;
    match subscription_changes::delete(&app, tenant, |subscription| subscription.id == id).await? {
        0 => Err(not_found()),
        _ => Ok(StatusCode::NO_CONTENT.into_response()),
    }
}

/// DELETE: deletes all subscriptions of a source, or all in the tenant context.
pub(crate) async fn delete_by_query(State(app): AppState, caller: Caller, uri: Uri) -> Result<Response, ApiError> {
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
            for subscription in app.subscription_index.list(tenant, |subscription| selector.matches(subscription)) {
                check_deletion(&app, &caller, &subscription)?;
            }
            subscription_changes::delete(&app, tenant, |subscription| selector.matches(subscription)).await?;
            Ok(StatusCode::NO_CONTENT.into_response())
        }
    }
}

fn find(app: &App, tenant: &Tenant, id: Option<u64>) -> Result<Arc<Subscription>, ApiError> {
    let subscription = id.and_then(|id| app.subscription_index.get(tenant, id));
    subscription.filter(|subscription| !subscription.belongs_to_output()).ok_or_else(not_found)
}

fn find_by_name(app: &App, tenant: &Tenant, id_or_name: &str) -> Result<Arc<Subscription>, ApiError> {
    find(app, tenant, Some(lookup::find_subscription_route(app, tenant, id_or_name)?.id))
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
        !subscription.belongs_to_output()
            && self.context.is_none_or(|context| context == subscription.context)
            && self.source.is_none_or(|source| Some(source) == subscription.source)
    }
}
