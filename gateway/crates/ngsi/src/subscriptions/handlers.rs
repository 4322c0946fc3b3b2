//! HTTP handlers for `/ngsi-ld/v1/subscriptions`.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::Response;
use hyper::header::LOCATION;
use hyper::{HeaderMap, StatusCode, Uri};
use serde_json::{Map, Value, json};
use tidegate_base::json::InvalidInput;
use tidegate_base::message::Tenant;
use tidegate_base::random::random;
use tidegate_base::time::timestamps;
use tidegate_engine::audit::{self, View};
use tidegate_engine::pipeline::{OrphanedState, RouteChange, RouteChangeError};
use tidegate_engine::routing_table::SubscriptionRoute;
use tidegate_engine::subscription_extension::SubscriptionExtension;
use tidegate_engine::subscription_plugin_loader::{
    LoadMode, PluginLoadError, SubscriptionPluginLoader, reject_processors,
};
use tidegate_plugin::{UseItem, World};
use tidegate_server::access::AuthError;
use tidegate_server::http::problem::{Problem, ProblemKind as Common};
use tidegate_server::http::request::PathParams;
use tidegate_store::{Statement, Value as Column};

use super::notifier::SubscriptionNotifier;
use super::spec::{SubscriptionSpec, normalize_fields, translate_fields};
use super::status::DeliveryStatus;
use super::{CONSUMER, NgsiSubscription, SubscriptionSettings, secrets, unsupported};
use crate::context::registry::implicit_id;
use crate::context::{JsonLdContext, registry};
use crate::entities::handlers::resource_location;
use crate::entities::listing::EntityPageRequest;
use crate::entities::query_parameters::QueryParameters;
use crate::entity_model::NULL;
use crate::error::{Error, ErrorKind};
use crate::names::is_uri;
use crate::query::q_language::ValueQuery;
use crate::request::{JsonLdBody, NgsiCaller, context_from_headers, negotiate_media_type, ok_response};
use crate::subscriptions::endpoint::{EndpointAddress, MediaType};
use crate::visibility::{EntityVisibility, has_mirrored_entities};
use crate::{NgsiApp, NgsiAppExtractor};

const PATH: &str = "/ngsi-ld/v1/subscriptions";

/// POST: creates a subscription.
pub(crate) async fn create(
    State(app): NgsiAppExtractor,
    caller: NgsiCaller,
    request: Request,
) -> Result<Response, Error> {
    let (parts, body) = request.into_parts();
    QueryParameters::parse(&parts.uri, &["local"])?;
    let document = JsonLdBody::read(&app, &caller, &parts.headers, body).await?;
    let mut fields = normalize_fields(parse_object(&document)?);
    let id = match fields.remove("id") {
        None => format!("urn:ngsi-ld:Subscription:{:032x}", u128::from_be_bytes(random())),
        Some(Value::String(id)) if is_uri(&id) => id,
        Some(_) => return Err(Error::bad_request("id: must be a URI, such as urn:ngsi-ld:Subscription:1")),
    };
    let mut extension = SubscriptionExtension::from_request(&document.text)?;
    extension.keep_secrets(None)?;
    fields.remove("tidegate");
    secrets::keep_secrets(&mut fields, &Map::new())?;
    let implicit_context_id = implicit_id(&document.context, &document.context_json)?;
    let context = match &implicit_context_id {
        Some(id) => Arc::new(document.context.with_url(&format!("{}{}{id}", caller.base_url, registry::PATH))),
        None => document.context.clone(),
    };
    let subscriber = caller.principal.as_ref().map(|principal| principal.user.clone());
    let settings = parse_settings(&app, &caller.tenant, fields, context, subscriber).await?;
    unsupported::check(&settings.fields)?;
    check_deliverable(&app, &settings)?;
    app.tenants.create(&caller.tenant).await?;
    let row_id = app.ids.allocate(1, &app.writer).await?;
    let now_ms = app.clock.now_ms();
    let subscription =
        Arc::new(NgsiSubscription::new(&id, row_id, &caller.tenant, now_ms, settings, DeliveryStatus::default()));
    let loader = SubscriptionPluginLoader { registry: &app.registry, tenant: &caller.tenant, mode: LoadMode::Strict };
    let route = build_route(loader, &subscription, extension).await?;
    let _guard = app.subscription_lock.lock().await;
    // The tenant may have been removed since the caller logged in.
    if caller.principal.is_some() && !app.auth.has_tenant(&caller.tenant) {
        return Err(AuthError::BadCredentials.into());
    }
    loader.ensure_not_deleted(route.extension.plugins()).await?;
    let limit = app.config.limits.subscriptions_per_tenant;
    if app.subscriptions.count(&caller.tenant) >= limit {
        let reason = format!("the limit of {limit} subscriptions is reached (limits.subscriptions_per_tenant)");
        return Err(Error::new(ErrorKind::OperationNotSupported, reason));
    }
    if app.subscriptions.get(&caller.tenant, &id).is_some() {
        return Err(Error::new(ErrorKind::AlreadyExists, format!("the subscription {id} already exists")));
    }
    // Host the context only after all checks, so that a rejected subscription leaves no orphaned context.
    if let Some(id) = implicit_context_id.filter(|id| app.contexts.get(&caller.tenant, id).is_none()) {
        app.contexts.host(&caller.tenant, &id, registry::ContextKind::ImplicitlyCreated, document.context_json).await?;
    }
    start_delivery(&app, &subscription).await?;
    let settings = subscription.settings();
    let (context, mut statements) = context_rows(&settings);
    statements.push(insert_statement(&subscription, &settings, context, &route.extension));
    audit::change("ngsiSubscription", &id, || (None, Some(audit_view(&settings.fields, Some(&route)))));
    let commit_result = app.writer.commit_rows(statements).await;
    if let Err(error) = commit_result {
        // Without the subscription's row, the consumer would be orphaned.
        let _ = app.writer.unsubscribe(subscription.topic.clone(), CONSUMER).await;
        return Err(error.into());
    }
    app.routes.insert(route);
    app.subscriptions.insert(subscription);
    app.timer_wakeup.notify_one();
    Ok(caller.response((StatusCode::CREATED, [(LOCATION, resource_location(PATH, &id))])))
}

/// GET: lists one page of subscriptions.
pub(crate) async fn list(
    State(app): NgsiAppExtractor,
    caller: NgsiCaller,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Error> {
    let accept = negotiate_media_type(&headers, false)?;
    let context = context_from_headers(&app, &caller, &headers).await?;
    let parameters =
        QueryParameters::parse(&uri, &[&QueryParameters::PAGING[..], &["options", "local", "sysAttrs"]].concat())?;
    // filip sends `options=count`, which comes from NGSI-v2.
    let with_system_times = wants_system_attributes(&parameters, &["sysAttrs", "count"])?;
    let page @ EntityPageRequest { offset, limit, .. } = parameters.page()?;
    let subscriptions = app.subscriptions.list(caller.existing_tenant(&app)?);
    let rendered = subscriptions.iter().skip(offset).take(limit);
    let rendered: Vec<_> = rendered
        .map(|subscription| render(&app, &caller, subscription, &context, accept, with_system_times).to_string())
        .collect();
    let mut response = ok_response(accept, &context, format!("[{}]", rendered.join(",")));
    let page = EntityPageRequest { with_count: page.with_count || parameters.has_option("count"), ..page };
    parameters.add_paging_headers(PATH, page, subscriptions.len(), response.headers_mut());
    apply_preference(&headers, response.headers_mut());
    Ok(caller.response(response))
}

/// GET: returns one subscription.
pub(crate) async fn get(
    State(app): NgsiAppExtractor,
    caller: NgsiCaller,
    PathParams(id): PathParams<String>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Error> {
    let accept = negotiate_media_type(&headers, false)?;
    let context = context_from_headers(&app, &caller, &headers).await?;
    let with_system_times =
        wants_system_attributes(&QueryParameters::parse(&uri, &["options", "local", "sysAttrs"])?, &["sysAttrs"])?;
    let subscription = find_or_404(&app, &caller, &id)?;
    let body = render(&app, &caller, &subscription, &context, accept, with_system_times).to_string();
    let mut response = ok_response(accept, &context, body);
    apply_preference(&headers, response.headers_mut());
    Ok(caller.response(response))
}

/// Checks the parameters of a GET; returns whether they ask for `createdAt`.
fn wants_system_attributes(parameters: &QueryParameters<'_>, options: &[&str]) -> Result<bool, Error> {
    parameters.check_options(options)?;
    Ok(parameters.flag("sysAttrs")? || parameters.has_option("sysAttrs"))
}

/// Confirms a client's preference for an NGSI-LD version (`Prefer`, RFC 7240). Subscriptions look the same in all
/// versions, so no conversion is needed.
fn apply_preference(request_headers: &HeaderMap, response: &mut HeaderMap) {
    let values = request_headers.get_all("prefer").iter().filter_map(|value| value.to_str().ok());
    let version = values.flat_map(|value| value.split(',')).find_map(|preference| {
        let (name, version) = preference.split(';').next()?.split_once('=')?;
        name.trim().eq_ignore_ascii_case("ngsi-ld").then(|| version.trim().trim_matches('"'))
    });
    if let Some(applied) = version.and_then(|version| format!("ngsi-ld={version}").parse().ok()) {
        response.insert("preference-applied", applied);
    }
}

/// PATCH: replaces each given field as a whole.
pub(crate) async fn update(
    State(app): NgsiAppExtractor,
    caller: NgsiCaller,
    PathParams(id): PathParams<String>,
    request: Request,
) -> Result<Response, Error> {
    let (parts, body) = request.into_parts();
    QueryParameters::parse(&parts.uri, &["local"])?;
    let document = JsonLdBody::read(&app, &caller, &parts.headers, body).await?;
    let mut patch = normalize_fields(parse_object(&document)?);
    let _guard = app.subscription_lock.lock().await;
    let subscription = find_or_404(&app, &caller, &id)?;
    if patch.remove("id").is_some_and(|new_id| new_id != *id) {
        return Err(Error::bad_request("id: cannot be changed"));
    }
    let mut extension =
        patch.remove("tidegate").map(|_| SubscriptionExtension::from_request(&document.text)).transpose()?;
    if let Some(extension) = &mut extension {
        let active = app.routes.get(&caller.tenant, subscription.row_id);
        extension.keep_secrets(active.as_ref().map(|route| &route.extension))?;
    }
    let old = subscription.settings();
    let subscriber = subscriber_after_change(&app, &caller, &old).await?;
    secrets::keep_secrets(&mut patch, &old.fields)?;
    check_query(&mut patch, &document.context, &old)?;
    let changes_expiry = patch.contains_key("expiresAt");
    let mut fields = old.fields.clone();
    for (name, value) in translate_fields(&patch, &document.context, &old.context) {
        if value.is_null() || value == NULL {
            fields.remove(&name);
        } else {
            fields.insert(name, value);
        }
    }
    let settings = parse_settings(&app, &caller.tenant, fields, old.context.clone(), subscriber).await?;
    unsupported::check_changes(&old.fields, &settings.fields)?;
    if changes_expiry {
        check_deliverable(&app, &settings)?;
    } else {
        check_endpoint(&app, &settings)?;
    }
    let route = match extension {
        None => None,
        Some(mut extension) => {
            if let Some(active) = app.routes.get(&caller.tenant, subscription.row_id) {
                extension.keep_built_ins(&active.extension);
            }
            let loader =
                SubscriptionPluginLoader { registry: &app.registry, tenant: &caller.tenant, mode: LoadMode::Strict };
            Some(build_route(loader, &subscription, extension).await?)
        }
    };
    let (context, mut statements) = context_rows(&settings);
    statements.push(Statement {
        sql: "UPDATE ngsi_subscription SET body = ?, context = ?, subscriber = ? WHERE id = ?",
        values: vec![
            Column::Text(json!(settings.fields).to_string()),
            context,
            subscriber_column(&settings),
            Column::Int(subscription.row_id.cast_signed()),
        ],
    });
    statements.extend(route.as_ref().map(|route| Statement {
        sql: "UPDATE ngsi_subscription SET plugins = ? WHERE id = ?",
        values: vec![Column::Text(extension_json(&route.extension)), Column::Int(subscription.row_id.cast_signed())],
    }));
    let active = app.routes.get(&caller.tenant, subscription.row_id);
    audit::change("ngsiSubscription", &id, || {
        let after = audit_view(&settings.fields, route.as_ref().or(active.as_deref()));
        (Some(audit_view(&old.fields, active.as_deref())), Some(after))
    });
    if let Some(route) = route {
        // These subscriptions have no processors, and the selector does not depend on the route.
        let change = RouteChange {
            route: Arc::new(route),
            statements,
            orphaned_state: OrphanedState::Discard,
            update_selector: Box::new(|| ()),
        };
        // Without a route, the subscription has been deleted, and there is nothing to update.
        if let Err(RouteChangeError::Refused(error)) = app.pipeline.change_route(change).await {
            return Err(error.into());
        }
    } else {
        app.writer.commit_rows(statements).await?;
    }
    app.subscriptions.update(&subscription, settings);
    app.timer_wakeup.notify_one();
    Ok(caller.response(StatusCode::NO_CONTENT))
}

/// Returns the user whose permissions apply to a subscription after `caller` has changed it.
///
/// A user who may not read all devices must not gain the permissions of another subscriber by redirecting that user's
/// notifications, including those that are already queued.
async fn subscriber_after_change(
    app: &NgsiApp,
    caller: &NgsiCaller,
    old: &SubscriptionSettings,
) -> Result<Option<Arc<str>>, Error> {
    let Some(principal) = &caller.principal else { return Ok(old.subscriber.clone()) };
    if caller.visibility() == EntityVisibility::All || old.subscriber.as_ref() == Some(&principal.user) {
        return Ok(old.subscriber.clone());
    }
    if app.config.ngsi.mirror || has_mirrored_entities(&app.store, &caller.tenant).await? {
        let message = "Access is denied. This subscription belongs to another user and may deliver data of devices. \
                       Changing it needs ROLE_INVENTORY_READ, ROLE_MEASUREMENT_READ, ROLE_EVENT_READ and \
                       ROLE_ALARM_READ.";
        return Err(Problem::new(Common::Forbidden, message).into());
    }
    Ok(Some(principal.user.clone()))
}

/// DELETE: deletes a subscription and its undelivered notifications.
pub(crate) async fn delete(
    State(app): NgsiAppExtractor,
    caller: NgsiCaller,
    PathParams(id): PathParams<String>,
    uri: Uri,
) -> Result<Response, Error> {
    QueryParameters::parse(&uri, &["local"])?;
    let _guard = app.subscription_lock.lock().await;
    let subscription = find_or_404(&app, &caller, &id)?;
    let values = vec![Column::Int(subscription.row_id.cast_signed())];
    let active = app.routes.get(&caller.tenant, subscription.row_id);
    audit::change("ngsiSubscription", &id, || {
        (Some(audit_view(&subscription.settings().fields, active.as_deref())), None)
    });
    app.writer.delete_rows(vec![Statement { sql: "DELETE FROM ngsi_subscription WHERE id = ?", values }]).await?;
    app.subscriptions.remove(&subscription);
    app.routes.remove(&caller.tenant, subscription.row_id);
    app.writer.unsubscribe(subscription.topic.clone(), CONSUMER).await?;
    Ok(caller.response(StatusCode::NO_CONTENT))
}

/// Returns the value of a subscription's `context` column, and the statements that store the terms it refers to.
fn context_rows(settings: &SubscriptionSettings) -> (Column, Vec<Statement>) {
    let (mut keys, mut statements) = (Vec::new(), Vec::new());
    for context in [&settings.context, &settings.notification_context] {
        let (id, body) = context.to_stored();
        keys.push(json!([id, context.url]));
        let sql = "INSERT OR IGNORE INTO ngsi_terms(id, body) VALUES (?, ?)";
        statements.push(Statement { sql, values: vec![Column::Text(id), Column::Text(body)] });
    }
    (Column::Text(Value::from(keys).to_string()), statements)
}

/// Starts the output that notifies the subscription's endpoint.
pub(super) async fn start_delivery(app: &NgsiApp, subscription: &Arc<NgsiSubscription>) -> Result<(), Error> {
    let notifier = SubscriptionNotifier::new(app, subscription.clone());
    app.outputs.spawn_with_notifier(&subscription.topic, CONSUMER, Arc::new(notifier)).await?;
    Ok(())
}

/// Loads the plugins of a subscription and builds its route for the engine.
pub(super) async fn build_route(
    loader: SubscriptionPluginLoader<'_>,
    subscription: &NgsiSubscription,
    mut extension: SubscriptionExtension,
) -> Result<SubscriptionRoute, PluginLoadError> {
    let cumulocity_fields = [
        ("tidegate.inventoryUpdates", extension.inventory_updates.is_some()),
        ("tidegate.includeStates", extension.include_states.is_some()),
        ("tidegate.onlyDevice", extension.only_device.is_some()),
        ("tidegate.onlyDeviceIdType", extension.only_device_id_type.is_some()),
    ];
    if let Some((field, _)) = cumulocity_fields.into_iter().find(|(_, is_set)| *is_set) {
        return Err(InvalidInput::new(field, "is for Cumulocity subscriptions").into());
    }
    let row_id = subscription.row_id;
    let item = UseItem::NgsiSubscription(row_id);
    let filters = loader.load_list(World::Filter, &mut extension.filters, item.clone(), "tidegate.filters").await?;
    let transforms =
        loader.load_list(World::Transform, &mut extension.transforms, item.clone(), "tidegate.transforms").await?;
    reject_processors(&transforms, "which NGSI-LD subscriptions do not support")?;
    let metadata = match &mut extension.metadata {
        None => None,
        Some(reference) => Some(loader.load(World::Metadata, reference, item, "tidegate.metadata").await?),
    };
    let topic = subscription.topic.clone();
    Ok(SubscriptionRoute {
        id: row_id,
        topic,
        extension,
        filters,
        implicit_filters: 0,
        transforms,
        metadata,
        canary: None,
    })
}

/// Parses the fields of a subscription, which are in the terms of `context`.
async fn parse_settings(
    app: &NgsiApp,
    tenant: &Tenant,
    fields: Map<String, Value>,
    context: Arc<JsonLdContext>,
    subscriber: Option<Arc<str>>,
) -> Result<SubscriptionSettings, Error> {
    let notification_context = match fields.get("jsonldContext") {
        None => context.clone(),
        Some(url @ Value::String(text)) if is_uri(text) => app.contexts.resolve(tenant, url).await?,
        Some(_) => return Err(Error::bad_request("jsonldContext: must be a URL")),
    };
    let spec = SubscriptionSpec::parse(&fields, &context)?;
    Ok(SubscriptionSettings { fields, context, notification_context, spec, subscriber })
}

/// Rejects a subscription whose notifications could never be sent.
fn check_deliverable(app: &NgsiApp, settings: &SubscriptionSettings) -> Result<(), Error> {
    if settings.spec.expires_ms.is_some_and(|expires_ms| expires_ms <= app.clock.now_ms()) {
        return Err(Error::bad_request("expiresAt: must be in the future"));
    }
    check_endpoint(app, settings)
}

fn check_endpoint(app: &NgsiApp, settings: &SubscriptionSettings) -> Result<(), Error> {
    let endpoint = &settings.spec.endpoint;
    let checked = app.outputs.check(&endpoint.remote_endpoint()).and_then(|()| match &endpoint.address {
        EndpointAddress::Mqtt(address) => address.check(),
        EndpointAddress::Http(_) => Ok(()),
    });
    checked.map_err(|invalid| invalid.within("notification.endpoint").into())
}

/// Keeps the stored `q` if the client sends back what a GET returned. Rejects a `q` that cannot be expressed in the
/// subscription's context.
fn check_query(
    patch: &mut Map<String, Value>,
    context: &Arc<JsonLdContext>,
    old: &SubscriptionSettings,
) -> Result<(), Error> {
    if patch.get("q") == translate_fields(&old.fields, &old.context, context).get("q") {
        patch.remove("q");
    }
    match patch.get("q").and_then(Value::as_str) {
        Some(query) if ValueQuery::translate(query, context, &old.context).is_none() => {
            let subscription_context = old.context.reference();
            Err(Error::bad_request(format!(
                "q: has a path for which the context of the subscription has no terms: {subscription_context}"
            )))
        }
        _ => Ok(()),
    }
}

fn find_or_404(app: &NgsiApp, caller: &NgsiCaller, id: &str) -> Result<Arc<NgsiSubscription>, Error> {
    if !is_uri(id) {
        return Err(Error::bad_request(format!("id: '{id}' is not a URI")));
    }
    let subscription = app.subscriptions.get(caller.existing_tenant(app)?, id);
    subscription.ok_or_else(|| Error::not_found(format!("there is no subscription {id}")))
}

fn parse_object(document: &JsonLdBody) -> Result<Map<String, Value>, Error> {
    serde_json::from_slice(&document.text).map_err(|error| InvalidInput::unreadable("", error.to_string()).into())
}

fn insert_statement(
    subscription: &NgsiSubscription,
    settings: &SubscriptionSettings,
    context: Column,
    extension: &SubscriptionExtension,
) -> Statement {
    Statement {
        sql: "INSERT INTO ngsi_subscription(id, tenant, name, context, body, plugins, status, created, subscriber)
              VALUES (?, ?, ?, ?, ?, ?, '{}', ?, ?)",
        values: vec![
            Column::Int(subscription.row_id.cast_signed()),
            Column::Text(subscription.topic.tenant.to_string()),
            Column::Text(subscription.id.to_string()),
            context,
            Column::Text(json!(settings.fields).to_string()),
            Column::Text(extension_json(extension)),
            Column::Int(subscription.created_ms),
            subscriber_column(settings),
        ],
    }
}

fn subscriber_column(settings: &SubscriptionSettings) -> Column {
    settings.subscriber.as_ref().map_or(Column::Null, |user| Column::Text(user.to_string()))
}

fn extension_json(extension: &SubscriptionExtension) -> String {
    serde_json::to_string(extension).expect("invariant: an extension serializes")
}

/// Renders a subscription for a response, in the terms of `context`.
fn render(
    app: &NgsiApp,
    caller: &NgsiCaller,
    subscription: &NgsiSubscription,
    context: &Arc<JsonLdContext>,
    accept: MediaType,
    with_system_times: bool,
) -> Value {
    let settings = subscription.settings();
    let mut rendered = translate_fields(&settings.fields, &settings.context, context);
    rendered.insert("id".to_owned(), json!(subscription.id));
    let status = match &settings.spec {
        spec if spec.is_expired(&app.clock) => "expired",
        spec if spec.is_active => "active",
        _ => "paused",
    };
    rendered.insert("status".to_owned(), status.into());
    if settings.spec.interval.is_none() {
        rendered.entry("notificationTrigger").or_insert_with(|| json!(["attributeCreated", "attributeUpdated"]));
    }
    rendered.insert("jsonldContext".to_owned(), settings.notification_context.reference().into());
    if let Some(Value::Object(notification)) = rendered.get_mut("notification") {
        subscription.status().write_fields(notification);
    }
    secrets::mask_secrets(&mut rendered);
    let route = app.routes.get(&subscription.topic.tenant, subscription.row_id);
    if let Some(extension) = route.as_ref().and_then(|route| route.extension.to_json()) {
        rendered.insert("tidegate".to_owned(), serde_json::to_value(extension).unwrap_or_default());
    }
    if !caller.may_write() {
        secrets::mask_for_reader(&mut rendered);
    }
    if with_system_times {
        rendered.insert("createdAt".to_owned(), timestamps::format_ms(subscription.created_ms).into());
    }
    if accept == MediaType::JsonLd {
        rendered.insert("@context".to_owned(), context.reference().into());
    }
    Value::Object(rendered)
}

fn audit_view(fields: &Map<String, Value>, route: Option<&SubscriptionRoute>) -> View {
    let mut masked = fields.clone();
    secrets::mask_for_reader(&mut masked);
    let view = View::redacted(fields.clone().into(), masked.into());
    match route {
        Some(route) => view.with_extension(&route.extension),
        None => view,
    }
}
