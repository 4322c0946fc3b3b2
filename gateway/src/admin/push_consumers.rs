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
use crate::cumulocity::error::ApiError;
use crate::cumulocity::fields::parse_id;
use crate::cumulocity::notifications::subscription::check_name;
use crate::cumulocity::paging::PageRequest;
use crate::cumulocity::request::render_json_page;
use crate::cumulocity::response::read_response;
use crate::engine::backlog::TopicKey;
use crate::engine::push::PushConsumer;
use crate::engine::push::target_options::PushTarget;
use crate::http::caller::Caller;
use crate::http::json_response::created;
use crate::http::problem::Problem;
use crate::http::request::{PathParams, json_limits, query, read_body};

const ROLE: Role = Role::Notification2Admin;
const PATH: &str = "/tidegate/v1/consumers";

/// POST `{"subscription", "subscriber", "nonPersistent", "push"}`: creates a push consumer. See [`PushTarget::parse`]
/// for `push`. The consumer receives all later messages, and any that are already pending for a consumer of that name.
pub(crate) async fn create(
    State(app): AdminStateExtractor,
    caller: Caller,
    request: Request,
) -> Result<Response, ApiError> {
    let tenant = &caller.require(ROLE)?.tenant;
    let (Parts { headers, .. }, body) = request.into_parts();
    let body = read_body(&app, &headers, body, app.body_limit()).await?;
    let PushConsumerRequest { topic, consumer, target } =
        PushConsumerRequest::parse(&body, tenant, &json_limits(&app.config))?;
    if target.is_stream_or_kafka() {
        caller.require(Role::TidegateStreamData)?;
        if let Some(stream) = target.stream_name().and_then(|name| app.dsh.streams.get(name)) {
            stream.check_tenant(tenant).map_err(Problem::from)?;
        }
    }
    let _subscription_guard = app.subscription_lock.lock().await;
    // The tenant may have been removed since the caller authenticated.
    if !app.auth.has_tenant(tenant) {
        return Err(AuthError::BadCredentials.into());
    }
    let id = app.ids.allocate(1, &app.writer).await?;
    let push_consumer = app.push_manager.create(id, topic, consumer, target).await?;
    Ok(created(&render(&caller, &push_consumer)))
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

fn find(app: &AdminState, caller: &Caller, id: &str) -> Result<Arc<PushConsumer>, ApiError> {
    let tenant = &caller.require(ROLE)?.tenant;
    let push_consumer = parse_id(id).and_then(|id| app.push_manager.get(tenant, id));
    push_consumer.ok_or_else(|| ApiError::not_found("reliable-notification", "There is no such push consumer."))
}

/// The body of a request to create a push consumer.
struct PushConsumerRequest {
    topic: Arc<TopicKey>,
    consumer: Box<str>,
    target: PushTarget,
}

impl PushConsumerRequest {
    fn parse(body: &[u8], tenant: &Tenant, limits: &JsonLimits) -> Result<Self, InvalidInput> {
        let fields = JsonFields::parse(body, limits)?;
        const KNOWN_FIELDS: [&str; 4] = ["subscription", "subscriber", "nonPersistent", "push"];
        if let Some(unknown) = fields.iter().find(|field| !KNOWN_FIELDS.contains(&&*field.name)) {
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
        })
    }
}

fn render(caller: &Caller, push_consumer: &PushConsumer) -> Value {
    let failures = push_consumer.status.failures();
    let mut body = json!({
        "id": push_consumer.id.to_string(),
        "self": format!("{}{PATH}/{}", caller.base_url, push_consumer.id),
        "subscription": push_consumer.topic.name,
        "subscriber": push_consumer.consumer,
        "nonPersistent": push_consumer.topic.non_persistent,
        "creationTime": timestamps::format_ms(push_consumer.created_ms),
        "push": push_consumer.target.to_redacted_json(),
        "attempts": failures.attempts,
    });
    if let Some(since_ms) = failures.since_ms {
        body["failingSince"] = timestamps::format_ms(since_ms).into();
        body["lastError"] = failures.last_error.into();
    }
    body
}
