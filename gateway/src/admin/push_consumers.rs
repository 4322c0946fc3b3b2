//! `/tidegate/v1/consumers`: consumers whose messages are pushed over HTTP or MQTT, into a stream or to Kafka.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode, Uri};
use serde_json::{Value, json};

use super::pagination::paginate;
use crate::access::{AuthError, Role};
use crate::admin::{AdminState, AdminStateExtractor};
use crate::base::json::{InvalidInput, JsonFields, JsonLimits};
use crate::base::message::Tenant;
use crate::base::{json, timestamps};
use crate::core::error::ApiError;
use crate::core::fields::parse_id;
use crate::core::paging::PageRequest;
use crate::core::paging::render_json_page;
use crate::core::response::read_response;
use crate::core::subscriptions::subscription::check_name;
use crate::engine::backlog::TopicKey;
use crate::http::caller::Caller;
use crate::http::json_response::{created, ok};
use crate::http::problem::Problem;
use crate::http::request::{PathParams, json_limits, query, read_body};
use crate::output::PushConsumer;
use crate::output::target_options::PushTarget;
use crate::output::transport::PushFailure;

const ROLE: Role = Role::Notification2Admin;
/// An uplink reads the inventory and creates operations, so the user who sets it up must be allowed to do both.
const UPLINK_ROLES: [Role; 2] = [Role::InventoryRead, Role::DeviceControlAdmin];
const PATH: &str = "/tidegate/v1/consumers";

/// The fields of a response that a PUT ignores, so that a client can send back what it has read.
const READ_ONLY_FIELDS: [&str; 9] = [
    "id",
    "self",
    "creationTime",
    "attempts",
    "failingSince",
    "lastError",
    "skipped",
    "deadLetters",
    "operationsError",
];
const REQUEST_FIELDS: [&str; 5] = ["subscription", "subscriber", "nonPersistent", "push", "paused"];

/// POST `{"subscription", "subscriber", "nonPersistent", "push", "paused"}`: creates a push consumer. See
/// [`PushTarget::parse`] for `push`. The consumer receives all later messages, and any that are already pending for a
/// consumer of that name.
pub(crate) async fn create(
    State(app): AdminStateExtractor,
    caller: Caller,
    request: Request,
) -> Result<Response, ApiError> {
    let tenant = &caller.require(ROLE)?.tenant;
    let (Parts { headers, .. }, body) = request.into_parts();
    let body = read_body(&app, &headers, body, app.body_limit()).await?;
    let body = app.json_trees.admit(body).await?;
    let PushConsumerRequest { topic, consumer, target, paused } =
        PushConsumerRequest::parse(&body, tenant, &json_limits(&app.config))?;
    check_access(&app, &caller, &target)?;
    let _subscription_guard = app.subscription_lock.lock().await;
    // The tenant may have been removed since the caller authenticated.
    if !app.auth.has_tenant(tenant) {
        return Err(AuthError::BadCredentials.into());
    }
    let id = app.ids.allocate(1, &app.writer).await?;
    let push_consumer = app.push_manager.create(id, topic, consumer, target, paused).await?;
    Ok(created(&render(&caller, &push_consumer)))
}

/// Checks that the caller may send messages to `target`.
pub(super) fn check_access(app: &AdminState, caller: &Caller, target: &PushTarget) -> Result<(), ApiError> {
    let tenant = &caller.require(ROLE)?.tenant;
    if target.is_stream_or_kafka() {
        caller.require(Role::TidegateStreamData)?;
        if let Some(stream) = target.stream_name().and_then(|name| app.dsh.streams.get(name)) {
            stream.check_tenant(tenant).map_err(Problem::from)?;
        }
    }
    for role in target.is_uplink().then_some(UPLINK_ROLES).into_iter().flatten() {
        caller.require(role)?;
    }
    Ok(())
}

/// PUT `{"push", "paused"}`: replaces the given fields. The consumer keeps its position.
pub(crate) async fn update(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
    request: Request,
) -> Result<Response, ApiError> {
    caller.require(ROLE)?;
    let (Parts { headers, .. }, body) = request.into_parts();
    let body = read_body(&app, &headers, body, app.body_limit()).await?;
    let body = app.json_trees.admit(body).await?;
    let push_consumer = find(&app, &caller, &id)?;
    let limits = json_limits(&app.config);
    let fields = JsonFields::parse(&body, &limits)?.without(&READ_ONLY_FIELDS);
    fields.reject_unknown(&REQUEST_FIELDS)?;
    let current = render(&caller, &push_consumer);
    for name in ["subscription", "subscriber", "nonPersistent"] {
        if fields.get(name).is_some_and(|raw| serde_json::from_str::<Value>(raw).ok().as_ref() != Some(&current[name]))
        {
            return Err(InvalidInput::new(name, "cannot be changed; create another push consumer").into());
        }
    }
    let _subscription_guard = app.subscription_lock.lock().await;
    let settings = push_consumer.settings();
    let target = match fields.get("push") {
        Some(raw) => {
            let target = settings.target.parse_update(raw, &limits).map_err(|error| error.within("push"))?;
            check_access(&app, &caller, &target)?;
            target
        }
        None => settings.target.clone(),
    };
    let paused = fields.get("paused").map_or(Ok(settings.paused), |raw| json::boolean(raw, "paused"))?;
    app.push_manager.update(&push_consumer, target, paused).await?;
    Ok(ok(&render(&caller, &push_consumer)))
}

/// POST: sends a test message, and reports the endpoint's answer.
pub(crate) async fn test(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
) -> Result<Response, ApiError> {
    let push_consumer = find(&app, &caller, &id)?;
    Ok(attempt_response(&push_consumer.send_test(app.clock.now_ms()).await))
}

/// The response to a request that has sent one message. A failure of the endpoint is a result, not an error.
pub(super) fn attempt_response(result: &Result<(), PushFailure>) -> Response {
    ok(&match result {
        Ok(()) => json!({"delivered": true}),
        Err(failure) if failure.kind.is_permanent() => json!({"delivered": false, "error": failure.reason}),
        Err(failure) => json!({"delivered": false, "error": failure.reason, "temporary": true}),
    })
}

/// GET: lists a page of push consumers.
pub(crate) async fn list(
    State(app): AdminStateExtractor,
    caller: Caller,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let tenant = &caller.require(ROLE)?.tenant;
    let query = query(&uri);
    let page = PageRequest::parse(&query)?;
    let push_consumers = app.push_manager.list(tenant);
    let rendered = paginate(&push_consumers, page).map(|push_consumer| render(&caller, push_consumer)).collect();
    let url = format!("{}{PATH}", caller.base_url);
    let body = render_json_page(&url, &query, "consumers", page, rendered, push_consumers.len() as u64);
    Ok(read_response(&headers, "consumercollection", body))
}

/// GET: returns one push consumer.
pub(crate) async fn get(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let push_consumer = find(&app, &caller, &id)?;
    Ok(read_response(&headers, "consumer", render(&caller, &push_consumer).to_string().into_bytes()))
}

/// DELETE: unsubscribes the consumer, deletes its backlog and abandons any request in flight.
pub(crate) async fn delete(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
) -> Result<Response, ApiError> {
    let push_consumer = find(&app, &caller, &id)?;
    app.writer.unsubscribe(push_consumer.topic.clone(), &push_consumer.consumer).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

pub(super) fn find(app: &AdminState, caller: &Caller, id: &str) -> Result<Arc<PushConsumer>, ApiError> {
    let tenant = &caller.require(ROLE)?.tenant;
    let push_consumer = parse_id(id).and_then(|id| app.push_manager.get(tenant, id));
    push_consumer.ok_or_else(|| ApiError::not_found("reliable-notification", "There is no such push consumer."))
}

/// The body of a request to create a push consumer.
struct PushConsumerRequest {
    topic: Arc<TopicKey>,
    consumer: Box<str>,
    target: PushTarget,
    paused: bool,
}

impl PushConsumerRequest {
    fn parse(body: &[u8], tenant: &Tenant, limits: &JsonLimits) -> Result<Self, InvalidInput> {
        let fields = JsonFields::parse(body, limits)?;
        if let Some(unknown) = fields.iter().find(|field| !REQUEST_FIELDS.contains(&&*field.name)) {
            return Err(InvalidInput::new(&unknown.name, "is not a known field of a push consumer"));
        }
        let mandatory = |field: &str| {
            let missing = || InvalidInput::new("", format!("Following mandatory fields should be included: {field}"));
            fields.get(field).ok_or_else(missing)
        };
        let name = |field: &str| -> Result<Box<str>, InvalidInput> {
            let name = json::string(mandatory(field)?, field)?;
            check_name(field, &name).map(|()| name.into())
        };
        let non_persistent =
            fields.get("nonPersistent").map_or(Ok(false), |raw| json::boolean(raw, "nonPersistent"))?;
        Ok(Self {
            topic: Arc::new(TopicKey { tenant: tenant.clone(), name: name("subscription")?, non_persistent }),
            consumer: name("subscriber")?,
            target: PushTarget::parse(mandatory("push")?, limits).map_err(|error| error.within("push"))?,
            paused: fields.get("paused").map_or(Ok(false), |raw| json::boolean(raw, "paused"))?,
        })
    }
}

fn render(caller: &Caller, push_consumer: &PushConsumer) -> Value {
    let (failures, settings) = (push_consumer.status.failures(), push_consumer.settings());
    let dead_letters = push_consumer.dead_letters.totals();
    let mut body = json!({
        "id": push_consumer.id.to_string(),
        "self": format!("{}{PATH}/{}", caller.base_url, push_consumer.id),
        "subscription": push_consumer.topic.name,
        "subscriber": push_consumer.consumer,
        "nonPersistent": push_consumer.topic.non_persistent,
        "creationTime": timestamps::format_ms(push_consumer.created_ms),
        "push": settings.target.to_redacted_json(),
        "paused": settings.paused,
        "attempts": failures.attempts,
        "skipped": push_consumer.skipped(),
        "deadLetters": {"count": dead_letters.count, "bytes": dead_letters.bytes, "dropped": dead_letters.dropped},
    });
    if let Some(error) = push_consumer.operations_error() {
        body["operationsError"] = error.into();
    }
    if let Some(since_ms) = failures.since_ms {
        body["failingSince"] = timestamps::format_ms(since_ms).into();
        body["lastError"] = failures.last_error.into();
    }
    body
}
