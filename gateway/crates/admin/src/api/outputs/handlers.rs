//! `/tidegate/v1/consumers`: consumers whose messages are pushed over HTTP or MQTT, into a stream or to Kafka.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing;
use hyper::header::{CONTENT_TYPE, HeaderName, LOCATION};
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode, Uri};
use serde::Serialize;
use serde_json::{Value, json};
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_base::message::Tenant;
use tidegate_base::time::timestamps;
use tidegate_client::failure::PushFailure;
use tidegate_core::error::ApiError;
use tidegate_core::fields::parse_id;
use tidegate_core::paging::{PageEnvelope, PageRequest};
use tidegate_core::response::read_response;
use tidegate_core::subscriptions::errors::parse_discard_state;
use tidegate_core::subscriptions::subscription::check_name;
use tidegate_engine::backlog::TopicKey;
use tidegate_engine::output::PushConsumer;
use tidegate_engine::output::target_options::PushTarget;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::problem::Problem;
use tidegate_server::http::request::{PathParams, json_limits, query, read_body};
use tidegate_server::http::routes::route;

use super::queues::changes;
use super::queues::changes::{OutputDefinition, OwnQueue};
use super::queues::limits::queue_settings;
use super::queues::spec::{ALWAYS_PERSISTENT, NOT_WITH_SUBSCRIPTION, OutputQueueSpec};
use crate::api::support::pagination::paginate;
use crate::api::support::read_only::visible_json;
use crate::routes::AdminRoute;
use crate::site::queue_policy::protect_backlog;
use crate::{AdminState, AdminStateExtractor};

const ROLE: Role = Role::Notification2Admin;
/// An uplink reads the inventory and creates operations, so the user who sets it up must be allowed to do both.
const UPLINK_ROLES: [Role; 2] = [Role::InventoryRead, Role::DeviceControlAdmin];
const PATH: &str = "/tidegate/v1/consumers";
const JSON: [(HeaderName, &str); 1] = [(CONTENT_TYPE, "application/json")];

/// The fields of a response that a PUT ignores, so that a client can send back what it has read.
const READ_ONLY_FIELDS: [&str; 11] = [
    "id",
    "self",
    "creationTime",
    "attempts",
    "failingSince",
    "lastError",
    "skipped",
    "deadLetters",
    "operationsError",
    "ownsQueue",
    "heldMessages",
];
const REQUEST_FIELDS: [&str; 5] = ["subscription", "subscriber", "nonPersistent", "push", "paused"];

pub(crate) fn routes() -> Vec<AdminRoute> {
    vec![
        route("/tidegate/v1/consumers", "GET, POST", routing::get(list).post(create)),
        route("/tidegate/v1/consumers/{id}", "GET, PUT, DELETE", routing::get(get).put(update).delete(delete)),
        route("/tidegate/v1/consumers/{id}/test", "POST", routing::post(test)),
    ]
}

/// POST `{"subscription", "subscriber", "nonPersistent", "push", "paused"}`: creates a push consumer. See
/// [`PushTarget::parse`] for `push`. The consumer receives all later messages, and any that are already pending for a
/// consumer of that name. Without `subscription`, the fields of [`OutputQueueSpec`] give it its own queue.
pub(crate) async fn create(
    State(app): AdminStateExtractor,
    caller: Caller,
    request: Request,
) -> Result<Response, ApiError> {
    let tenant = &caller.require(ROLE)?.tenant;
    let (Parts { headers, .. }, body) = request.into_parts();
    let body = read_body(&app, &headers, body, app.body_limit()).await?;
    let body = app.json_trees.admit(body).await?;
    let PushConsumerRequest { topic, consumer, target, paused, queue } =
        PushConsumerRequest::parse(&body, tenant, &json_limits(&app.config))?;
    check_access(&app, &caller, &target)?;
    let _site_guard = app.site_locks.lock(tenant.clone()).await;
    let own_queue = queue.map(|spec| define_queue(&app, &caller, &topic, spec, &target)).transpose()?;
    let push_consumer = changes::create(&app, topic, &consumer, OutputDefinition { target, paused, own_queue }).await?;
    let location = [(LOCATION, url_of(&caller, &push_consumer))];
    Ok((StatusCode::CREATED, location, JSON, render(&app, &caller, &push_consumer)).into_response())
}

fn define_queue(
    app: &AdminState,
    caller: &Caller,
    topic: &TopicKey,
    spec: OutputQueueSpec,
    target: &PushTarget,
) -> Result<OwnQueue, ApiError> {
    let mut settings = queue_settings(app, caller, topic, &spec)?;
    if let Some(field) = protect_backlog(app, topic, &mut settings).first() {
        let message = format!("{field}: this value would drop waiting messages; lower it after they have been sent");
        return Err(ApiError::new(StatusCode::CONFLICT, "output/Conflict", message));
    }
    Ok(OwnQueue { spec: spec.with_default_apis(target), settings })
}

fn first_queue_field(fields: &JsonFields<'_>) -> Option<&'static str> {
    OutputQueueSpec::field_names().into_iter().find(|name| fields.get(name).is_some())
}

fn reject_queue_fields(fields: &JsonFields<'_>) -> Result<(), InvalidInput> {
    first_queue_field(fields).map_or(Ok(()), |name| Err(InvalidInput::new(name, NOT_WITH_SUBSCRIPTION)))
}

/// Checks that the caller may send messages to `target`.
pub(crate) fn check_access(app: &AdminState, caller: &Caller, target: &PushTarget) -> Result<(), ApiError> {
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
    if target.sets_values() {
        caller.require(Role::TidegateValueSet)?;
    }
    Ok(())
}

/// PUT `{"push", "paused"}` and the fields of an own queue: replaces the given fields. The consumer keeps its position.
pub(crate) async fn update(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let tenant = &caller.require(ROLE)?.tenant;
    let (Parts { headers, uri, .. }, body) = request.into_parts();
    let body = read_body(&app, &headers, body, app.body_limit()).await?;
    let body = app.json_trees.admit(body).await?;
    let _site_guard = app.site_locks.lock(tenant.clone()).await;
    let push_consumer = find(&app, &caller, &id)?;
    let limits = json_limits(&app.config);
    let fields = JsonFields::parse(&body, &limits)?.without(&READ_ONLY_FIELDS);
    fields.without(&OutputQueueSpec::field_names()).reject_unknown(&REQUEST_FIELDS)?;
    let current = render_consumer(&caller, &push_consumer);
    for name in ["subscription", "subscriber", "nonPersistent"] {
        if fields.get(name).is_some_and(|raw| serde_json::from_str::<Value>(raw).ok().as_ref() != Some(&current[name]))
        {
            return Err(InvalidInput::new(name, "cannot be changed; create another push consumer").into());
        }
    }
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
    let own_queue = if let Some(active) = OutputQueueSpec::of(&app, &push_consumer) {
        // Delivered messages must not count as waiting.
        app.writer.flush_acknowledgements().await;
        Some(define_queue(&app, &caller, &push_consumer.topic, active.with_changes(&fields)?, &target)?)
    } else {
        reject_queue_fields(&fields)?;
        None
    };
    let definition = OutputDefinition { target, paused, own_queue };
    changes::update(&app, &push_consumer, definition, parse_discard_state(&uri)?).await?;
    Ok((JSON, render(&app, &caller, &push_consumer)).into_response())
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
pub(crate) fn attempt_response(result: &Result<(), PushFailure>) -> Response {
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
    let tenant = &caller.require_read(ROLE)?.tenant;
    let query = query(&uri);
    let page = PageRequest::parse(&query)?;
    let push_consumers = app.push_manager.list(tenant);
    let url = format!("{}{PATH}", caller.base_url);
    let total = push_consumers.len() as u64;
    let has_more = page.offset() + u64::from(page.size) < total;
    let envelope = PageEnvelope { url: &url, query: &query, name: "consumers", page, has_more, total: Some(total) };
    let append =
        |push_consumer: &Arc<PushConsumer>, out: &mut Vec<u8>| out.extend(render(&app, &caller, push_consumer));
    let mut body = Vec::new();
    envelope.render(paginate(&push_consumers, page), append, &mut body);
    Ok(read_response(&headers, "consumercollection", body))
}

/// GET: returns one push consumer.
pub(crate) async fn get(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let push_consumer = find_in_tenant(&app, &caller.require_read(ROLE)?.tenant, &id)?;
    Ok(read_response(&headers, "consumer", render(&app, &caller, &push_consumer)))
}

/// DELETE: unsubscribes the consumer, deletes its backlog and abandons any request in flight.
pub(crate) async fn delete(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
) -> Result<Response, ApiError> {
    let _site_guard = app.site_locks.lock(caller.require(ROLE)?.tenant.clone()).await;
    let push_consumer = find(&app, &caller, &id)?;
    changes::delete(&app, &push_consumer.topic, &push_consumer.consumer).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

pub(crate) fn find(app: &AdminState, caller: &Caller, id: &str) -> Result<Arc<PushConsumer>, ApiError> {
    find_in_tenant(app, &caller.require(ROLE)?.tenant, id)
}

fn find_in_tenant(app: &AdminState, tenant: &Tenant, id: &str) -> Result<Arc<PushConsumer>, ApiError> {
    let push_consumer = parse_id(id).and_then(|id| app.push_manager.get(tenant, id));
    push_consumer.ok_or_else(|| ApiError::not_found("reliable-notification", "There is no such push consumer."))
}

/// The body of a request to create a push consumer.
struct PushConsumerRequest {
    topic: Arc<TopicKey>,
    consumer: Box<str>,
    target: PushTarget,
    paused: bool,
    queue: Option<OutputQueueSpec>,
}

impl PushConsumerRequest {
    fn parse(body: &[u8], tenant: &Tenant, limits: &JsonLimits) -> Result<Self, InvalidInput> {
        let fields = JsonFields::parse(body, limits)?;
        let other_fields = fields.without(&OutputQueueSpec::field_names());
        if let Some(unknown) = other_fields.iter().find(|field| !REQUEST_FIELDS.contains(&&*field.name)) {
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
        let (topic, queue) = if fields.get("subscription").is_some() {
            reject_queue_fields(&fields)?;
            (TopicKey { tenant: tenant.clone(), name: name("subscription")?, non_persistent }, None)
        } else {
            check_own_queue_is_meant(&fields, limits)?;
            if non_persistent {
                return Err(InvalidInput::new("nonPersistent", ALWAYS_PERSISTENT));
            }
            let spec = OutputQueueSpec::default().with_changes(&fields)?;
            (TopicKey::for_output(tenant, &name("subscriber")?), Some(spec))
        };
        Ok(Self {
            topic: Arc::new(topic),
            consumer: name("subscriber")?,
            target: PushTarget::parse(mandatory("push")?, limits).map_err(|error| error.within("push"))?,
            paused: fields.get("paused").map_or(Ok(false), |raw| json::boolean(raw, "paused"))?,
            queue,
        })
    }
}

/// A request that says nothing about what to send has probably lost its `subscription`.
fn check_own_queue_is_meant(fields: &JsonFields<'_>, limits: &JsonLimits) -> Result<(), InvalidInput> {
    let push = fields.get("push").and_then(|raw| JsonFields::from_validated(raw, limits).ok());
    if first_queue_field(fields).is_some() || push.is_some_and(|push| push.get("format").is_some()) {
        return Ok(());
    }
    let message = "Following mandatory fields should be included: subscription, or what the output sends, such as \
                   \"apis\": [\"measurements\"]";
    Err(InvalidInput::new("", message))
}

fn url_of(caller: &Caller, push_consumer: &PushConsumer) -> String {
    format!("{}{PATH}/{}", caller.base_url, push_consumer.id)
}

/// Returns JSON text, because a tree would change the digits of numbers in a plugin's settings.
fn render(app: &AdminState, caller: &Caller, push_consumer: &PushConsumer) -> Vec<u8> {
    #[derive(Serialize)]
    struct OutputJson {
        #[serde(flatten)]
        fields: Value,
        #[serde(flatten)]
        queue: Option<OutputQueueSpec>,
    }
    let mut fields = render_consumer(caller, push_consumer);
    let queue = OutputQueueSpec::of(app, push_consumer);
    if queue.is_some() {
        fields["ownsQueue"] = true.into();
        fields["heldMessages"] = app.topics.held_statistics(&push_consumer.topic, push_consumer.id).messages.into();
    }
    visible_json(&caller.principal, ROLE, &OutputJson { fields, queue }).into_bytes()
}

fn render_consumer(caller: &Caller, push_consumer: &PushConsumer) -> Value {
    let (failures, settings) = (push_consumer.status.failures(), push_consumer.settings());
    let dead_letters = push_consumer.dead_letters.totals();
    let mut body = json!({
        "id": push_consumer.id.to_string(),
        "self": url_of(caller, push_consumer),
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
        // The endpoint's answer may quote a token in the URI.
        body["lastError"] = if caller.principal.allows(ROLE) {
            failures.last_error.into()
        } else {
            "only administrators of outputs can see the reason".into()
        };
    }
    body
}
