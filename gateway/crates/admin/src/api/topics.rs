//! `/tidegate/v1/topics` and `/tidegate/v1/tenants/{tenant}/backlog`: topic statistics and settings.
//!
//! A topic does not have to exist to have settings, so quotas can be set before the first consumer connects.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing;
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode, Uri};
use serde_json::{Value, json};
use tidegate_base::json::{InvalidInput, JsonField, JsonFields};
use tidegate_base::message::Tenant;
use tidegate_base::time::timestamps;
use tidegate_base::{config, json};
use tidegate_core::error::ApiError;
use tidegate_core::paging::{PageRequest, render_json_page};
use tidegate_core::parameters::reject_unknown_parameters;
use tidegate_core::response::read_response;
use tidegate_core::subscriptions::subscription::check_name;
use tidegate_engine::backlog::{
    ConsumerStatistics, HeldStatistics, OnFull, TopicKey, TopicPolicy, TopicSettings, TopicStatistics,
};
use tidegate_engine::routing_table::SubscriptionRoute;
use tidegate_server::access::{AuthError, Role};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::request::{PathParams, encode_path_segment, json_limits, parameter, query, read_body};
use tidegate_server::http::routes::route;

use super::support::pagination::paginate;
use super::tenants::tenant_table;
use crate::routes::AdminRoute;
use crate::site::queue_policy::{defaults_key, site_defaults};
use crate::{AdminState, AdminStateExtractor};

const PATH: &str = "/tidegate/v1/topics";
/// A message for a processor is held until it is processed. Beyond this age, the processor counts as failing.
const MAX_PROCESSING_MS: u64 = 5_000;

pub(crate) fn routes() -> Vec<AdminRoute> {
    vec![
        route("/tidegate/v1/topics", "GET", routing::get(list)),
        route(
            "/tidegate/v1/topics/{persistence}/{topic}",
            "GET, PUT, DELETE",
            routing::get(get).put(update).delete(delete),
        ),
        route(
            "/tidegate/v1/tenants/{tenant}/backlog",
            "GET, PUT, DELETE",
            routing::get(get_defaults).put(update_defaults).delete(delete_defaults),
        ),
    ]
}

/// GET: lists a page of the topics that have subscriptions, consumers or settings, sorted by name.
pub(crate) async fn list(
    State(app): AdminStateExtractor,
    caller: Caller,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let query = query(&uri);
    let tenant = authorize_read(&app, &caller, parameter(&query, "tenant")).await?;
    let page = PageRequest::parse(&query)?;
    let mut topics = list_topics(&app, &tenant, parameter(&query, "name").unwrap_or_default());
    for key in app.topics.keys_with_settings(&tenant) {
        topics.entry(key).or_default();
    }
    let rendered_topics =
        paginate(&topics, page).map(|(key, subscriptions)| render(&app, &caller, key, *subscriptions)).collect();
    let url = format!("{}{PATH}", caller.base_url);
    Ok(read_response(
        &headers,
        "topiccollection",
        render_json_page(&url, &query, "topics", page, rendered_topics, topics.len() as u64),
    ))
}

/// GET: returns one topic with its consumers.
pub(crate) async fn get(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(names): PathParams<(String, String)>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let query = query(&uri);
    let tenant = authorize_read(&app, &caller, parameter(&query, "tenant")).await?;
    let key = topic_key(&tenant, &names.0, &names.1)?;
    Ok(ok(&render_with_consumers(&app, &caller, &key)))
}

/// PUT: changes a topic's settings. Omitted fields are unchanged, and null resets a field.
pub(crate) async fn update(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(names): PathParams<(String, String)>,
    request: Request,
) -> Result<Response, ApiError> {
    let (Parts { headers, uri, .. }, body) = request.into_parts();
    let query = query(&uri);
    reject_unknown_parameters(&query, &["tenant"])?;
    let tenant = authorize_write(&app, &caller, parameter(&query, "tenant")).await?;
    let body = read_body(&app, &headers, body, app.body_limit()).await?;
    let key = topic_key(&tenant, &names.0, &names.1)?;
    let has_reserved_name = key.is_subscription_owned() || key.owning_output().is_some();
    if !has_reserved_name || app.topics.get(&key).is_none() {
        check_name("name", &key.name)?;
    }
    let fields = JsonFields::parse(&body, &json_limits(&app.config))?;
    if key.non_persistent
        && let Some(field) = fields.iter().find(|field| !json::is_null(field.raw))
    {
        return Err(InvalidInput::new(&field.name, "is only for persistent topics").into());
    }
    store_settings(&app, &key, |current| complete_for_output(&app, &key, apply_settings(current, &fields)?)).await?;
    Ok(ok(&render_with_consumers(&app, &caller, &key)))
}

/// An output's own queue falls back to the defaults for outputs. It has only the settings that the output has as
/// fields, because an export would lose the others.
fn complete_for_output(
    app: &AdminState,
    key: &TopicKey,
    settings: TopicSettings,
) -> Result<TopicSettings, InvalidInput> {
    if key.owning_output().is_none() || !app.topics.contains(key) {
        return Ok(settings);
    }
    let active = app.topics.policy(key);
    let requested = settings.apply_to(active);
    if requested.on_full != active.on_full || requested.gap_messages != active.gap_messages {
        return Err(InvalidInput::new("", "Only quotaBytes and ttlSeconds can be set for an output's own queue."));
    }
    let defaults = site_defaults(app, &key.tenant, true);
    Ok(TopicSettings {
        quota_bytes: settings.quota_bytes.or(defaults.quota_bytes),
        ttl_seconds: settings.ttl_seconds,
        ..defaults
    })
}

/// Replaces a topic's settings with what `update` returns for the current ones.
pub(crate) async fn store_settings(
    app: &AdminState,
    key: &Arc<TopicKey>,
    update: impl FnOnce(TopicSettings) -> Result<TopicSettings, InvalidInput>,
) -> Result<(), ApiError> {
    let _guard = app.account_locks.lock(key.tenant.clone()).await;
    let settings = update(app.topics.topic_settings(key))?;
    let other_count = app.topics.keys_with_settings(&key.tenant).into_iter().filter(|other| other != key).count();
    let limit = app.config.limits.topics_per_tenant;
    if settings != TopicSettings::default() && other_count >= limit {
        let message = format!("A tenant may have settings for at most {limit} topics (limits.topics_per_tenant).");
        return Err(ApiError::unprocessable(message));
    }
    Ok(app.writer.set_topic_settings(key.clone(), settings).await?)
}

/// DELETE: resets the topic's settings. The topic itself is deleted with its last consumer.
pub(crate) async fn delete(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(names): PathParams<(String, String)>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let query = query(&uri);
    reject_unknown_parameters(&query, &["tenant"])?;
    let tenant = authorize_write(&app, &caller, parameter(&query, "tenant")).await?;
    let key = topic_key(&tenant, &names.0, &names.1)?;
    let _guard = app.account_locks.lock(tenant).await;
    let settings = complete_for_output(&app, &key, TopicSettings::default())?;
    app.writer.set_topic_settings(key, settings).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// GET: returns a tenant's default topic settings.
pub(crate) async fn get_defaults(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(tenant): PathParams<String>,
) -> Result<Response, ApiError> {
    let tenant = authorize_read(&app, &caller, Some(&tenant)).await?;
    Ok(ok(&render_defaults(&app, &caller, &tenant)))
}

/// PUT: changes a tenant's default settings, with the same body as for a topic.
pub(crate) async fn update_defaults(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(tenant): PathParams<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let (Parts { headers, .. }, body) = request.into_parts();
    let tenant = authorize_write(&app, &caller, Some(&tenant)).await?;
    let body = read_body(&app, &headers, body, app.body_limit()).await?;
    let fields = JsonFields::parse(&body, &json_limits(&app.config))?;
    let _guard = app.account_locks.lock(tenant.clone()).await;
    let settings = apply_settings(app.topics.tenant_settings(&tenant), &fields)?;
    app.writer.set_tenant_settings(tenant.clone(), settings).await?;
    Ok(ok(&render_defaults(&app, &caller, &tenant)))
}

/// DELETE: resets a tenant's default settings.
pub(crate) async fn delete_defaults(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(tenant): PathParams<String>,
) -> Result<Response, ApiError> {
    let tenant = authorize_write(&app, &caller, Some(&tenant)).await?;
    let _guard = app.account_locks.lock(tenant.clone()).await;
    app.writer.set_tenant_settings(tenant, TopicSettings::default()).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Returns the tenant whose topics to read. Operators and metrics readers may read any tenant, since the metrics cover
/// all of them. Other users may read only their own.
pub(crate) async fn authorize_read(
    app: &AdminState,
    caller: &Caller,
    requested: Option<&str>,
) -> Result<Tenant, ApiError> {
    let principal = &caller.principal;
    if !principal.allows(Role::TidegateOperator) && !principal.allows(Role::TidegateMetricsRead) {
        principal.require(Role::TenantStatisticsRead)?;
        if requested.is_some_and(|requested| requested != principal.tenant.as_str()) {
            return Err(AuthError::NotAllowed(Role::TidegateOperator).into());
        }
    }
    app.writer.flush_acknowledgements().await;
    resolve_tenant(app, caller, requested).await
}

/// Checks for the operator role and returns the tenant whose topics to change.
async fn authorize_write(app: &AdminState, caller: &Caller, requested: Option<&str>) -> Result<Tenant, ApiError> {
    caller.require(Role::TidegateOperator)?;
    resolve_tenant(app, caller, requested).await
}

/// Resolves the requested tenant, defaulting to the caller's. Removed tenants are accepted, since their topics may
/// still exist.
pub(crate) async fn resolve_tenant(
    app: &AdminState,
    caller: &Caller,
    requested: Option<&str>,
) -> Result<Tenant, ApiError> {
    let own_tenant = &caller.principal.tenant;
    match requested.map(Tenant::from).filter(|requested| requested != own_tenant) {
        None => Ok(own_tenant.clone()),
        Some(other) if tenant_table(app).ever_existed(&other).await? => Ok(other),
        Some(_) => Err(ApiError::not_found("tenant", "There is no such tenant.")),
    }
}

/// Returns a tenant's topics that have subscriptions or consumers and whose name contains `name`, each with its number
/// of subscriptions.
pub(crate) fn list_topics(app: &AdminState, tenant: &Tenant, name: &str) -> BTreeMap<Arc<TopicKey>, usize> {
    let mut topics = BTreeMap::new();
    for route in app.routes.list(tenant) {
        *topics.entry(route.topic.clone()).or_default() += 1;
    }
    for key in app.topics.keys(tenant) {
        topics.entry(key).or_default();
    }
    topics.retain(|key, _| key.name.contains(name));
    topics
}

/// The statistics of one tenant's topics or of all, in which messages count as held only if a plugin is failing.
pub(crate) fn monitored_statistics(app: &AdminState, tenant: Option<&Tenant>) -> Vec<TopicStatistics> {
    let mut topics = app.topics.statistics(tenant);
    for TopicStatistics { key, held, .. } in &mut topics {
        held.retain(|subscription, held| {
            let has_processors = app.routes.get(&key.tenant, *subscription).is_some_and(|route| route.has_processors());
            !has_processors || held.oldest_age_ms.is_some_and(|age_ms| age_ms >= MAX_PROCESSING_MS)
        });
    }
    topics
}

/// Builds a topic key from two path segments.
pub(crate) fn topic_key(tenant: &Tenant, persistence: &str, name: &str) -> Result<Arc<TopicKey>, ApiError> {
    let non_persistent = match persistence {
        "persistent" => false,
        "non-persistent" => true,
        _ => {
            return Err(ApiError::not_found(
                "reliable-notification",
                "The topic type must be 'persistent' or 'non-persistent'.",
            ));
        }
    };
    Ok(Arc::new(TopicKey { tenant: tenant.clone(), name: name.into(), non_persistent }))
}

/// Applies the body of a PUT to `settings`.
pub(crate) fn apply_settings(
    mut settings: TopicSettings,
    fields: &JsonFields<'_>,
) -> Result<TopicSettings, InvalidInput> {
    for JsonField { name, raw } in fields.iter() {
        match &**name {
            "quotaBytes" => settings.quota_bytes = parse_in_range(name, raw, "backlog.quota_bytes")?,
            "ttlSeconds" => settings.ttl_seconds = parse_in_range(name, raw, "backlog.ttl_seconds")?,
            "onFull" => settings.on_full = non_null(raw).map(|raw| parse_on_full(name, raw)).transpose()?,
            "gapMessages" => settings.gap_messages = non_null(raw).map(|raw| json::boolean(raw, name)).transpose()?,
            _ => return Err(InvalidInput::new(name, "is not a setting of a topic")),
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

fn parse_on_full(name: &str, raw: &str) -> Result<OnFull, InvalidInput> {
    json::string(raw, name)?.parse().map_err(|_| InvalidInput::new(name, "must be reject, evict-oldest or park"))
}

fn render_defaults(app: &AdminState, caller: &Caller, tenant: &Tenant) -> Value {
    let settings = app.topics.tenant_settings(tenant);
    let policy = app.topics.policy(&defaults_key(tenant));
    let url = format!("{}/tidegate/v1/tenants/{tenant}/backlog", caller.base_url);
    json!({"self": url, "settings": render_settings(settings), "policy": render_policy(policy)})
}

/// The subscriptions that feed a topic.
pub(crate) fn subscriptions_for(app: &AdminState, key: &TopicKey) -> Vec<Arc<SubscriptionRoute>> {
    let mut routes = app.routes.list(&key.tenant);
    routes.retain(|route| *route.topic == *key);
    routes
}

pub(crate) fn render_with_consumers(app: &AdminState, caller: &Caller, key: &Arc<TopicKey>) -> Value {
    let mut topic = render(app, caller, key, subscriptions_for(app, key).len());
    let (consumers, held) =
        app.topics.topic_statistics(key).map(|stats| (stats.consumers, stats.held)).unwrap_or_default();
    let push_consumers = app.push_manager.list(&key.tenant);
    let is_push = |name: &str| {
        key.is_subscription_owned() || push_consumers.iter().any(|push| push.topic == *key && *push.consumer == *name)
    };
    topic["held"] = held.iter().map(|(subscription, held)| render_held(*subscription, held)).collect();
    topic["consumers"] = consumers.iter().map(|consumer| render_consumer(consumer, is_push(&consumer.name))).collect();
    topic
}

fn render(app: &AdminState, caller: &Caller, key: &Arc<TopicKey>, subscriptions: usize) -> Value {
    let persistence = if key.non_persistent { "non-persistent" } else { "persistent" };
    let mut url = format!("{}{PATH}/{persistence}/{}", caller.base_url, encode_path_segment(&key.name));
    if key.tenant != caller.principal.tenant {
        url += &format!("?tenant={}", key.tenant);
    }
    let mut topic = json!({
        "self": url,
        "name": key.name,
        "persistence": persistence,
        "subscriptions": subscriptions,
        "settings": render_settings(app.topics.topic_settings(key)),
        "policy": render_policy(app.topics.policy(key)),
    });
    if let Some(output) = key.owning_output() {
        topic["output"] = output.into();
    }
    let stats = app.topics.topic_statistics(key);
    topic["figures"] = stats.map_or_else(
        || json!({"messages": 0, "bytes": 0, "heldMessages": 0, "consumers": 0, "clients": 0}),
        |stats| render_stats(&stats),
    );
    topic
}

fn render_settings(settings: TopicSettings) -> Value {
    let TopicSettings { quota_bytes, ttl_seconds, on_full, gap_messages } = settings;
    let fields = [
        ("quotaBytes", quota_bytes.map(Value::from)),
        ("ttlSeconds", ttl_seconds.map(Value::from)),
        ("onFull", on_full.map(|on_full| on_full.as_str().into())),
        ("gapMessages", gap_messages.map(Value::from)),
    ];
    let present_fields = fields.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
    Value::Object(present_fields.collect())
}

pub(crate) fn render_policy(policy: TopicPolicy) -> Value {
    let TopicPolicy { quota_bytes, ttl_seconds, on_full, gap_messages } = policy;
    json!({
        "quotaBytes": quota_bytes,
        "ttlSeconds": ttl_seconds,
        "onFull": on_full.as_str(),
        "gapMessages": gap_messages,
    })
}

fn render_stats(stats: &TopicStatistics) -> Value {
    let mut body = json!({
        "messages": stats.messages,
        "bytes": stats.bytes,
        "heldMessages": stats.held.values().map(|held| held.messages).sum::<u64>(),
        "appended": stats.appended,
        "delivered": stats.delivered,
        "rateIn": round_to_hundredths(stats.rate_in),
        "rateOut": round_to_hundredths(stats.rate_out),
        "consumers": stats.consumers.len(),
        "clients": stats.consumers.iter().map(|consumer| consumer.clients).sum::<usize>(),
    });
    add_ages(&mut body, stats.oldest_age_ms, stats.expires_in_ms);
    body
}

/// Renders the messages that a subscription's plugins failed on, and those queued behind them.
fn render_held(subscription: u64, held: &HeldStatistics) -> Value {
    let mut body = json!({"subscription": subscription.to_string(), "messages": held.messages, "bytes": held.bytes});
    add_ages(&mut body, held.oldest_age_ms, None);
    body
}

fn render_consumer(consumer: &ConsumerStatistics, is_push: bool) -> Value {
    let mut body = json!({
        "name": consumer.name,
        "clients": consumer.clients,
        "messages": consumer.backlog_messages,
        "bytes": consumer.backlog_bytes,
        "delivered": consumer.delivered,
        "redelivered": consumer.redelivered,
        "acknowledged": consumer.acknowledged,
        "ackRate": round_to_hundredths(consumer.ack_rate),
        "parked": consumer.parked,
        "push": is_push,
    });
    if let Some(ms) = consumer.last_ack_ms {
        body["lastAcknowledged"] = timestamps::format_ms(ms).into();
    }
    if let Some(bytes) = consumer.oversized_bytes {
        body["refusedBytes"] = bytes.into();
    }
    add_ages(&mut body, consumer.oldest_age_ms, consumer.expires_in_ms);
    body
}

/// Adds the age and expiry of the oldest message, if there is one.
fn add_ages(body: &mut Value, age_ms: Option<u64>, expires_ms: Option<u64>) {
    for (name, ms) in [("oldestAgeSeconds", age_ms), ("expiresInSeconds", expires_ms)] {
        if let Some(ms) = ms {
            body[name] = (ms / 1000).into();
        }
    }
}

/// Rounds a rate or percentage to two decimal places.
pub(crate) fn round_to_hundredths(number: f64) -> f64 {
    (number * 100.0).round() / 100.0
}
