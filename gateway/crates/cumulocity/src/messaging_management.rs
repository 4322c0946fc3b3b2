//! `/service/messaging-management`: Cumulocity's "Messaging management" API for topics and their subscribers.
//!
//! Only the Notifications 2.0 namespace exists. A subscriber here is what Notifications 2.0 calls a consumer.

use std::sync::Arc;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use hyper::{StatusCode, Uri};
use serde_json::{Value, json};
use tidegate_api::outputs::queues::changes;
use tidegate_api::support::pagination::paginate;
use tidegate_api::topics::queue_policy::defaults_key;
use tidegate_api::topics::{
    authorize_read, list_topics, resolve_tenant, round_to_hundredths, subscriptions_for, topic_key,
};
use tidegate_base::message::Tenant;
use tidegate_base::time::timestamps;
use tidegate_core::error::ApiError;
use tidegate_core::paging::PageRequest;
use tidegate_engine::backlog::{ConsumerStatistics, TopicKey, TopicStatistics};
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_monitoring::status::STATISTICS_READERS;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::methods::{delete, get};
use tidegate_server::http::request::{PathParams, parameter, query};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::route;

/// The namespace of Notifications 2.0.
const NAMESPACE: &str = "relnotif";

/// GET: lists the namespaces.
pub(crate) async fn list_namespaces(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(tenant): PathParams<String>,
) -> Result<Response, ApiError> {
    authorize_read(&app, &caller, Some(&tenant)).await?;
    Ok(ok(&json!({"namespaces": [{"name": NAMESPACE}]})))
}

/// GET: returns a namespace's counts. Each topic with subscriptions has one publisher, the gateway.
pub(crate) async fn get_namespace(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams((tenant, namespace)): PathParams<(String, String)>,
) -> Result<Response, ApiError> {
    let tenant = authorize_namespace(&app, &caller, &tenant, &namespace).await?;
    let topics = list_topics(&app, &tenant, "");
    let subscribers: usize =
        topics.keys().filter_map(|key| app.topics.get(key)).map(|topic| topic.consumer_count()).sum();
    Ok(ok(&json!({
        "topics": {"count": topics.len(), "limit": app.config.limits.topics_per_tenant},
        "publishers": {"count": topics.values().filter(|subscriptions| **subscriptions > 0).count()},
        "subscribers": {"count": subscribers},
    })))
}

/// GET: returns the default policy for topics without their own settings.
pub(crate) async fn get_policies(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams((tenant, namespace)): PathParams<(String, String)>,
) -> Result<Response, ApiError> {
    let tenant = authorize_namespace(&app, &caller, &tenant, &namespace).await?;
    let policy = app.topics.policy(&defaults_key(&tenant));
    Ok(ok(&json!({"backlogQuota": {"limit": policy.quota_bytes}, "messageTTL": policy.ttl_seconds})))
}

/// GET: lists a page of the topics whose name contains `name`.
pub(crate) async fn list_namespace_topics(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams((tenant, namespace)): PathParams<(String, String)>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let tenant = authorize_namespace(&app, &caller, &tenant, &namespace).await?;
    let query = query(&uri);
    let page = PageRequest::parse(&query)?;
    let topics = list_topics(&app, &tenant, parameter(&query, "name").unwrap_or_default());
    let rendered: Vec<_> = paginate(topics.keys(), page).map(|key| render_topic(&app, key)).collect();
    Ok(ok(&json!({"topics": rendered, "pageStatistics": page_statistics(page, topics.len())})))
}

/// GET: returns one topic.
pub(crate) async fn get_topic(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams((tenant, namespace, name, persistence)): PathParams<(String, String, String, String)>,
) -> Result<Response, ApiError> {
    let tenant = authorize_namespace(&app, &caller, &tenant, &namespace).await?;
    let key = find_topic(&app, &tenant, &persistence, &name)?;
    Ok(ok(&render_topic(&app, &key)))
}

/// GET: lists a page of a topic's subscribers whose name contains `name`.
pub(crate) async fn list_subscribers(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams((tenant, namespace, topic, persistence)): PathParams<(String, String, String, String)>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let tenant = authorize_namespace(&app, &caller, &tenant, &namespace).await?;
    let key = find_topic(&app, &tenant, &persistence, &topic)?;
    let query = query(&uri);
    let page = PageRequest::parse(&query)?;
    let name = parameter(&query, "name").unwrap_or_default();
    let mut consumers = Vec::new();
    if let Some(stats) = app.topics.topic_statistics(&key) {
        let quota = reported_quota(&stats);
        consumers.extend(
            stats
                .consumers
                .into_iter()
                .filter(|consumer| consumer.name.contains(name))
                .map(|consumer| (consumer, quota)),
        );
    }
    let rendered: Vec<_> =
        paginate(&consumers, page).map(|(consumer, quota)| render_subscriber(consumer, *quota)).collect();
    Ok(ok(&json!({"subscribers": rendered, "pageStatistics": page_statistics(page, consumers.len())})))
}

/// DELETE: removes a subscriber, like `POST /notification2/unsubscribe` but without a token. Allowed for users who
/// could create that token, and for tenant managers.
pub(crate) async fn unsubscribe(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams((tenant, namespace, topic, persistence, name)): PathParams<(String, String, String, String, String)>,
) -> Result<Response, ApiError> {
    let principal = &caller.principal;
    if principal.tenant.as_str() != tenant {
        principal.require(Role::TenantManagementAdmin)?;
    }
    let tenant = resolve_tenant(&app, &caller, Some(&tenant)).await?;
    check_namespace(&namespace)?;
    let key = topic_key(&app, &tenant, &persistence, &topic)?;
    if key.is_subscription_owned() && app.topics.get(&key).is_some() {
        let message = match app.routes.topic_owner(&key) {
            Some(owner) => format!(
                "This consumer sends the notifications of the subscription '{}'. To remove it, delete that \
                 subscription at {}.",
                owner.name(),
                owner.api_path()
            ),
            None => "This consumer is managed by the gateway. To remove it, disable ngsi.mirror.".to_owned(),
        };
        return Err(ApiError::unprocessable(message));
    }
    let _setup_guard = app.setup_locks.lock(tenant).await;
    if changes::delete(&app, principal, &key, &name).await? {
        Ok(StatusCode::NO_CONTENT.into_response())
    } else {
        Err(ApiError::not_found(
            "reliable-notification",
            format!("There is no subscriber '{name}' on topic '{topic}'."),
        ))
    }
}

async fn authorize_namespace(
    app: &Gateway,
    caller: &Caller,
    tenant: &str,
    namespace: &str,
) -> Result<Tenant, ApiError> {
    let tenant = authorize_read(app, caller, Some(tenant)).await?;
    check_namespace(namespace).map(|()| tenant)
}

fn check_namespace(namespace: &str) -> Result<(), ApiError> {
    if namespace == NAMESPACE {
        return Ok(());
    }
    Err(ApiError::not_found("reliable-notification", format!("The only namespace is '{NAMESPACE}'.")))
}

/// Resolves a path to a topic. Returns 404 unless the topic has subscriptions or consumers.
fn find_topic(app: &Gateway, tenant: &Tenant, persistence: &str, name: &str) -> Result<Arc<TopicKey>, ApiError> {
    let key = topic_key(app, tenant, persistence, name)?;
    if app.topics.contains(&key) || !subscriptions_for(app, &key).is_empty() {
        return Ok(key);
    }
    Err(ApiError::not_found("reliable-notification", format!("There is no {persistence} topic '{name}'.")))
}

fn render_topic(app: &Gateway, key: &Arc<TopicKey>) -> Value {
    let stats = app.topics.topic_statistics(key);
    let float_stat = |getter: fn(&TopicStatistics) -> f64| stats.as_ref().map_or(0.0, getter);
    let int_stat = |getter: fn(&TopicStatistics) -> u64| stats.as_ref().map_or(0, getter);
    json!({
        "name": key.name,
        "msgRateIn": round_to_hundredths(float_stat(|topic| topic.rate_in)),
        "msgRateOut": round_to_hundredths(float_stat(|topic| topic.rate_out)),
        "subscribers": int_stat(|topic| topic.consumers.len() as u64),
        "activeSubscribers": int_stat(|topic| {
            topic.consumers.iter().filter(|consumer| consumer.clients > 0).count() as u64
        }),
        "backlogSize": int_stat(|topic| topic.bytes),
        "backlogUsagePercentage": float_stat(|topic| percentage(topic.bytes, reported_quota(topic))),
        "unackMsgBacklog": int_stat(|topic| topic.consumers.iter().map(|consumer| consumer.backlog_messages).sum()),
    })
}

/// A topic without a quota reports its share of the store.
fn reported_quota(topic: &TopicStatistics) -> u64 {
    topic.policy.quota_bytes.unwrap_or(topic.quota_bytes)
}

fn render_subscriber(consumer: &ConsumerStatistics, quota_bytes: u64) -> Value {
    let mut rendered = json!({
        "name": consumer.name,
        "activeClients": consumer.clients,
        "messageAckRate": round_to_hundredths(consumer.ack_rate),
        "unackMsgBacklog": consumer.backlog_messages,
        "backlogUsagePercentage": percentage(consumer.backlog_bytes, quota_bytes),
    });
    if let Some(ms) = consumer.last_ack_ms {
        rendered["lastAcknowledgeTimestamp"] = timestamps::format_ms(ms).into();
    }
    rendered
}

#[expect(clippy::cast_precision_loss, reason = "the result is rounded to two decimals")]
fn percentage(bytes: u64, quota_bytes: u64) -> f64 {
    round_to_hundredths(bytes as f64 * 100.0 / quota_bytes as f64)
}

fn page_statistics(page: PageRequest, total: usize) -> Value {
    json!({
        "currentPage": page.current,
        "pageSize": page.size,
        "totalPages": total.div_ceil(page.size as usize),
        "totalElements": total,
    })
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    const NAMESPACES: &str = "/service/messaging-management/tenants/{tenant}/namespaces";
    const TOPIC: &str = "{namespace}/topics/{topic}/types/{persistence}";
    let messaging = |rest: &str, methods| route(format!("{NAMESPACES}{rest}"), methods);
    vec![
        messaging("", get(STATISTICS_READERS, list_namespaces)),
        messaging("/{namespace}", get(STATISTICS_READERS, get_namespace)),
        messaging("/{namespace}/policies", get(STATISTICS_READERS, get_policies)),
        messaging("/{namespace}/topics", get(STATISTICS_READERS, list_namespace_topics)),
        messaging(&format!("/{TOPIC}"), get(STATISTICS_READERS, get_topic)),
        messaging(&format!("/{TOPIC}/subscribers"), get(STATISTICS_READERS, list_subscribers)),
        messaging(
            &format!("/{TOPIC}/subscribers/{{subscriber}}"),
            delete(Access::AnyRole(&[Role::Notification2Admin, Role::TenantManagementAdmin]), unsubscribe),
        ),
    ]
}
