//! `/tidegate/v1/topics` and `/tidegate/v1/tenants/{tenant}/backlog`: topic statistics and settings.
//!
//! A topic does not have to exist to have settings, so quotas can be set before the first consumer connects.

pub mod queue_policy;
pub mod responses;

use std::collections::BTreeMap;
use std::str::FromStr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode, Uri};
use tidegate_base::json::{InvalidInput, JsonField, JsonFields};
use tidegate_base::message::Tenant;
use tidegate_base::{config, json};
use tidegate_core::error::ApiError;
use tidegate_core::parameters::reject_unknown_parameters;
use tidegate_core::response::read_response;
use tidegate_core::subscriptions::subscription::check_extended_name;
use tidegate_engine::audit;
use tidegate_engine::audit::View;
use tidegate_engine::backlog::{TopicKey, TopicSettings};
use tidegate_engine::routing_table::SubscriptionRoute;
use tidegate_server::access::{AuthError, Role};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::openapi::{Operation, Parameter, schema};
use tidegate_server::http::request::{PathParams, json_limits, parameter, query, read_body, read_request_body};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use self::responses::BacklogDefaults;
pub(crate) use self::responses::render_with_consumers;
pub use self::responses::{EffectiveSettings, Persistence, Topic, TopicConsumer, TopicFigures, TopicWithConsumers};
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_monitoring::status::{STATISTICS_READERS, sees_all_tenants};

use super::support::pagination::{ListRequest, paginate};
use super::tenants::tenant_table;

/// The path of the list of topics.
pub const TOPICS_PATH: &str = "/tidegate/v1/topics";
const TAG: &str = "Queues";

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![
        HttpRoute::new(TOPICS_PATH).get(STATISTICS_READERS, list, describe_list),
        HttpRoute::new(format!("{TOPICS_PATH}/{{persistence}}/{{topic}}"))
            .parameter(|| Parameter::shared("persistence"))
            .parameter(|| Parameter::shared("topic"))
            .parameter(tenant_parameter)
            .get(STATISTICS_READERS, get, describe_get)
            .put(Access::Role(Role::TidegateOperator), update, describe_update)
            .delete(Access::Role(Role::TidegateOperator), delete, describe_delete),
        HttpRoute::new("/tidegate/v1/tenants/{tenant}/backlog")
            .parameter(|| Parameter::shared("managedTenant"))
            .get(STATISTICS_READERS, get_defaults, describe_get_defaults)
            .put(Access::Role(Role::TidegateOperator), update_defaults, describe_update_defaults)
            .delete(Access::Role(Role::TidegateOperator), delete_defaults, describe_delete_defaults),
    ]
}

fn tenant_parameter() -> Parameter {
    let description =
        "The target tenant. Defaults to the caller's tenant. Any other tenant requires ROLE_TIDEGATE_OPERATOR.";
    Parameter::query("tenant", description)
}

fn read_operation(summary: &str) -> Operation {
    Operation::new(TAG, summary).errors(&[404])
}

fn write_operation(summary: &str) -> Operation {
    Operation::new(TAG, summary).errors(&[404, 422, 507])
}

fn describe_list() -> Operation {
    read_operation("List queues that have subscriptions, consumers or settings, sorted by name")
        .parameter(tenant_parameter())
        .parameter(Parameter::shared("nameHolds"))
        .page("One page of results.", "TopicPage", "topics", schema::<Topic>())
        .vendor_type("topiccollection")
}

async fn list(
    State(app): GatewayExtractor,
    caller: Caller,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let tenant = authorize_read(&app, &caller, parameter(&query(&uri), "tenant")).await?;
    let list = ListRequest::parse(&caller, &uri)?;
    let mut topics = list_topics(&app, &tenant, parameter(&list.query, "name").unwrap_or_default());
    for key in app.topics.keys_with_settings(&tenant) {
        topics.entry(key).or_default();
    }
    let items = paginate(&topics, list.page).map(|(key, subscriptions)| Topic::new(&app, &caller, key, *subscriptions));
    Ok(read_response(&headers, "topiccollection", list.render("topics", topics.len(), items)))
}

fn describe_get() -> Operation {
    read_operation("Get a queue and its consumers, even if the queue does not exist").response(
        200,
        "The queue.",
        schema::<TopicWithConsumers>(),
    )
}

async fn get(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(names): PathParams<(String, String)>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let query = query(&uri);
    let tenant = authorize_read(&app, &caller, parameter(&query, "tenant")).await?;
    let key = topic_key(&app, &tenant, &names.0, &names.1)?;
    Ok(ok(&render_with_consumers(&app, &caller, &key)))
}

fn describe_update() -> Operation {
    write_operation("Update a queue's settings, even if the queue does not exist yet")
        .description("Omitted settings are unchanged. Null resets a setting. Non-persistent queues have no settings.")
        .body(schema::<TopicSettings>())
        .response(200, "The queue.", schema::<TopicWithConsumers>())
}

async fn update(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(names): PathParams<(String, String)>,
    request: Request,
) -> Result<Response, ApiError> {
    let (Parts { headers, uri, .. }, body) = request.into_parts();
    let query = query(&uri);
    reject_unknown_parameters(&query, &["tenant"])?;
    let tenant = resolve_tenant(&app, &caller, parameter(&query, "tenant")).await?;
    let body = read_body(&app, &headers, body, app.body_limit()).await?;
    let key = topic_key(&app, &tenant, &names.0, &names.1)?;
    let has_reserved_name = key.is_subscription_owned() || key.owning_output().is_some();
    if !has_reserved_name || app.topics.get(&key).is_none() {
        check_extended_name("name", &key.name)?;
    }
    let fields = JsonFields::parse(&body, &json_limits(&app.config))?;
    if key.non_persistent
        && let Some(field) = fields.iter().find(|field| !json::is_null(field.raw))
    {
        return Err(InvalidInput::new(&field.name, "is only for persistent queues").into());
    }
    store_settings(&app, &key, |current| restrict_for_owner(&app, &key, current, apply_settings(current, &fields)?))
        .await?;
    Ok(ok(&render_with_consumers(&app, &caller, &key)))
}

/// The own queue of an output or a subscription has only the settings that its owner has as fields, because an export
/// would lose the others.
fn restrict_for_owner(
    app: &Gateway,
    key: &TopicKey,
    stored: TopicSettings,
    settings: TopicSettings,
) -> Result<TopicSettings, InvalidInput> {
    let owner = match key.owning_output() {
        Some(_) => "an output's own queue",
        None if key.is_subscription_owned() => "a subscription's own queue",
        None => return Ok(settings),
    };
    let active = app.topics.policy(key);
    let requested = app.topics.resolve_settings(key, settings);
    // A subscription's queue would ignore another policy.
    let changes_policy = requested.on_full != active.on_full
        || (settings.on_full != stored.on_full && settings.on_full.is_some_and(|on_full| on_full != active.on_full));
    if changes_policy || requested.gap_messages != active.gap_messages || settings.origin.is_some() {
        return Err(InvalidInput::new("", format!("Only quotaBytes and ttlSeconds can be set for {owner}.")));
    }
    Ok(TopicSettings { on_full: None, gap_messages: None, ..settings })
}

/// Replaces a topic's settings with what `update` returns for the current ones.
pub async fn store_settings(
    app: &Gateway,
    key: &Arc<TopicKey>,
    update: impl FnOnce(TopicSettings) -> Result<TopicSettings, InvalidInput>,
) -> Result<(), ApiError> {
    let _guard = app.account_locks.lock(key.tenant.clone()).await;
    let settings = update(app.topics.topic_settings(key))?;
    let other_count = app.topics.keys_with_settings(&key.tenant).into_iter().filter(|other| other != key).count();
    let limit = app.config.limits.topics_per_tenant;
    if settings != TopicSettings::default() && other_count >= limit {
        let message = format!("A tenant may have settings for at most {limit} queues (limits.topics_per_tenant).");
        return Err(ApiError::unprocessable(message));
    }
    let before = app.topics.topic_settings(key);
    audit_change("queue", &key.name, before, settings);
    app.writer.set_topic_settings(key.clone(), settings).await?;
    if before.origin != settings.origin && app.routes.has_route_to(key) {
        tidegate_core::subscriptions::queues::keep_from_now(app, key).await?;
    }
    Ok(())
}

fn describe_delete() -> Operation {
    write_operation("Reset a queue's settings")
        .empty_response(204, "The settings were reset. The queue itself is deleted when its last consumer is removed.")
}

async fn delete(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(names): PathParams<(String, String)>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let query = query(&uri);
    reject_unknown_parameters(&query, &["tenant"])?;
    let tenant = resolve_tenant(&app, &caller, parameter(&query, "tenant")).await?;
    let key = topic_key(&app, &tenant, &names.0, &names.1)?;
    let _guard = app.account_locks.lock(tenant).await;
    let is_in_use = app.topics.contains(&key) || app.routes.has_route_to(&key);
    let settings = if is_in_use { app.topics.topic_settings(&key).reset() } else { TopicSettings::default() };
    audit_change("queue", &key.name, app.topics.topic_settings(&key), settings);
    app.writer.set_topic_settings(key, settings).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

fn describe_get_defaults() -> Operation {
    read_operation("Get a tenant's default queue settings").response(200, "The settings.", schema::<BacklogDefaults>())
}

async fn get_defaults(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(tenant): PathParams<String>,
) -> Result<Response, ApiError> {
    let tenant = authorize_read(&app, &caller, Some(&tenant)).await?;
    Ok(ok(&BacklogDefaults::new(&app, &caller, &tenant)))
}

fn describe_update_defaults() -> Operation {
    write_operation("Update a tenant's default queue settings")
        .description("Omitted settings are unchanged. Null resets a setting.")
        .body(schema::<TopicSettings>())
        .response(200, "The settings.", schema::<BacklogDefaults>())
}

async fn update_defaults(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(tenant): PathParams<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let tenant = resolve_tenant(&app, &caller, Some(&tenant)).await?;
    let body = read_request_body(&app, request, app.body_limit()).await?;
    let fields = JsonFields::parse(&body, &json_limits(&app.config))?;
    let _guard = app.account_locks.lock(tenant.clone()).await;
    let settings = apply_settings(app.topics.tenant_settings(&tenant), &fields)?;
    if settings.origin.is_some() {
        return Err(InvalidInput::new("origin", "is only for a queue").into());
    }
    audit_change("tenant", tenant.as_str(), app.topics.tenant_settings(&tenant), settings);
    app.writer.set_tenant_settings(tenant.clone(), settings).await?;
    Ok(ok(&BacklogDefaults::new(&app, &caller, &tenant)))
}

fn describe_delete_defaults() -> Operation {
    write_operation("Reset a tenant's default queue settings").empty_response(204, "The settings were reset.")
}

async fn delete_defaults(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(tenant): PathParams<String>,
) -> Result<Response, ApiError> {
    let tenant = resolve_tenant(&app, &caller, Some(&tenant)).await?;
    let _guard = app.account_locks.lock(tenant.clone()).await;
    audit_change("tenant", tenant.as_str(), app.topics.tenant_settings(&tenant), TopicSettings::default());
    app.writer.set_tenant_settings(tenant, TopicSettings::default()).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Returns the tenant whose topics to read. Operators and metrics readers may read any tenant, since the metrics cover
/// all of them. Other users may read only their own.
pub async fn authorize_read(app: &Gateway, caller: &Caller, requested: Option<&str>) -> Result<Tenant, ApiError> {
    let principal = &caller.principal;
    if !sees_all_tenants(principal) && requested.is_some_and(|requested| requested != principal.tenant.as_str()) {
        return Err(AuthError::NotAllowed(Role::TidegateOperator).into());
    }
    app.writer.flush_acknowledgements().await;
    resolve_tenant(app, caller, requested).await
}

/// Resolves the requested tenant, defaulting to the caller's. Removed tenants are accepted, since their topics may
/// still exist.
pub async fn resolve_tenant(app: &Gateway, caller: &Caller, requested: Option<&str>) -> Result<Tenant, ApiError> {
    let own_tenant = &caller.principal.tenant;
    match requested.map(Tenant::from).filter(|requested| requested != own_tenant) {
        None => Ok(own_tenant.clone()),
        Some(other) if tenant_table(app).ever_existed(&other).await? => Ok(other),
        Some(_) => Err(ApiError::not_found("tenant", "There is no such tenant.")),
    }
}

/// Returns a tenant's topics that have subscriptions or consumers and whose name contains `name`, each with its number
/// of subscriptions.
pub fn list_topics(app: &Gateway, tenant: &Tenant, name: &str) -> BTreeMap<Arc<TopicKey>, usize> {
    let mut topics = BTreeMap::new();
    for route in app.routes.list(tenant) {
        *topics.entry(route.topic.clone()).or_default() += 1;
    }
    for key in app.topics.keys(tenant) {
        topics.entry(key).or_default();
    }
    let owner_matches = |key: &TopicKey| app.routes.topic_owner(key).is_some_and(|owner| owner.name().contains(name));
    topics.retain(|key, _| key.name.contains(name) || owner_matches(key));
    topics
}

/// Builds a topic key from two path segments. The own topic of a protocol family's subscription also has that
/// subscription's name.
pub fn topic_key(app: &Gateway, tenant: &Tenant, persistence: &str, name: &str) -> Result<Arc<TopicKey>, ApiError> {
    let non_persistent = match persistence {
        "persistent" => false,
        "non-persistent" => true,
        _ => {
            return Err(ApiError::not_found(
                "reliable-notification",
                "The queue type must be 'persistent' or 'non-persistent'.",
            ));
        }
    };
    let key = Arc::new(TopicKey { tenant: tenant.clone(), name: name.into(), non_persistent });
    if non_persistent || !key.is_subscription_owned() || app.topics.contains(&key) {
        return Ok(key);
    }
    Ok(app.routes.topic_owned_by(tenant, name).unwrap_or(key))
}

/// Applies the body of a PUT to `settings`.
pub fn apply_settings(mut settings: TopicSettings, fields: &JsonFields<'_>) -> Result<TopicSettings, InvalidInput> {
    for JsonField { name, raw } in fields.iter() {
        match &**name {
            "quotaBytes" => settings.quota_bytes = parse_in_range(name, raw, "backlog.quota_bytes")?,
            "ttlSeconds" => settings.ttl_seconds = parse_in_range(name, raw, "backlog.ttl_seconds")?,
            "onFull" => settings.on_full = parse_word(name, raw)?,
            "origin" => settings.origin = parse_word(name, raw)?.or(settings.origin),
            "gapMessages" => settings.gap_messages = non_null(raw).map(|raw| json::boolean(raw, name)).transpose()?,
            _ => return Err(InvalidInput::new(name, "is not a setting of a queue")),
        }
    }
    Ok(settings)
}

fn non_null(raw: &str) -> Option<&str> {
    Some(raw).filter(|raw| !json::is_null(raw))
}

/// Parses an integer within the range of the configuration setting `key`. JSON null yields `None`.
fn parse_in_range(name: &str, raw: &str, key: &str) -> Result<Option<u64>, InvalidInput> {
    let range = config::allowed_range(key);
    let invalid =
        || InvalidInput::new(name, format!("must be a whole number from {} to {}", range.start(), range.end()));
    non_null(raw).map(|raw| raw.parse().ok().filter(|number| range.contains(number)).ok_or_else(invalid)).transpose()
}

/// Parses a string that names a variant. JSON null yields `None`.
fn parse_word<T: FromStr<Err = &'static str>>(name: &str, raw: &str) -> Result<Option<T>, InvalidInput> {
    let Some(raw) = non_null(raw) else { return Ok(None) };
    json::string(raw, name)?.parse().map(Some).map_err(|reason| InvalidInput::new(name, reason))
}

/// The subscriptions that feed a topic.
pub fn subscriptions_for(app: &Gateway, key: &TopicKey) -> Vec<Arc<SubscriptionRoute>> {
    let mut routes = app.routes.list(&key.tenant);
    routes.retain(|route| *route.topic == *key);
    routes
}

/// Rounds a rate or percentage to two decimal places.
pub fn round_to_hundredths(number: f64) -> f64 {
    (number * 100.0).round() / 100.0
}

fn audit_change(kind: &'static str, name: &str, before: TopicSettings, after: TopicSettings) {
    let view = |settings| Some(View::public(serde_json::json!(settings)));
    audit::change(kind, name, || (view(before), view(after)));
}
