//! `/tidegate/v1/consumers`: consumers whose messages are pushed over HTTP or MQTT, or into a stream.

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
use crate::dsh::streams::Stream;
use crate::engine::backlog::TopicKey;
use crate::engine::push::PushConsumer;
use crate::engine::push::target::PushTarget;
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
    if target.is_stream() {
        caller.require(Role::TidegateStreamData)?;
        if let Some(stream) = target_stream(&app, &target) {
            stream.check_tenant(tenant).map_err(Problem::from)?;
        }
    }
    let _subscribing = app.subscription_lock.lock().await;
    // The tenant may have been removed since the caller authenticated.
    if !app.auth.has_tenant(tenant) {
        return Err(AuthError::BadCredentials.into());
    }
    let id = app.ids.allocate(1, &app.writer).await?;
    let push = app.pushes.create(id, topic, consumer, target).await?;
    Ok(created(&render(&caller, &push)))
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
    let pushes = app.pushes.list(tenant);
    let rendered = paginate(&pushes, page).map(|push| render(&caller, push)).collect();
    let url = format!("{}{PATH}", caller.base_url);
    let body = render_json_page(&url, &query, "consumers", page, rendered, pushes.len() as u64);
    Ok(read_response(&headers, "consumercollection", body))
}

/// GET: returns one push consumer.
pub(crate) async fn get(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let push = find(&app, &caller, &id)?;
    Ok(read_response(&headers, "consumer", render(&caller, &push).to_string().into_bytes()))
}

/// DELETE: unsubscribes the consumer, deletes its backlog and abandons any request in flight.
pub(crate) async fn delete(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
) -> Result<Response, ApiError> {
    let push = find(&app, &caller, &id)?;
    app.writer.unsubscribe(push.topic.clone(), &push.consumer).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// The stream that `target` writes to, if it exists.
fn target_stream(app: &AdminState, target: &PushTarget) -> Option<Arc<Stream>> {
    let rendered = target.to_redacted_json();
    let (name, _) = rendered["uri"].as_str()?.strip_prefix("stream:")?.split_once('/')?;
    app.dsh.streams.get(name)
}

fn find(app: &AdminState, caller: &Caller, id: &str) -> Result<Arc<PushConsumer>, ApiError> {
    let tenant = &caller.require(ROLE)?.tenant;
    let push = parse_id(id).and_then(|id| app.pushes.get(tenant, id));
    push.ok_or_else(|| ApiError::not_found("reliable-notification", "There is no such push consumer."))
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
        if let Some(unknown) = fields.iter().find(|entry| !KNOWN_FIELDS.contains(&&*entry.name)) {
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

fn render(caller: &Caller, push: &PushConsumer) -> Value {
    let failure = push.status.failures();
    let mut body = json!({
        "id": push.id.to_string(),
        "self": format!("{}{PATH}/{}", caller.base_url, push.id),
        "subscription": push.topic.name,
        "subscriber": push.consumer,
        "nonPersistent": push.topic.non_persistent,
        "creationTime": timestamps::format_ms(push.created_ms),
        "push": push.target.to_redacted_json(),
        "attempts": failure.attempts,
    });
    if let Some(since_ms) = failure.since_ms {
        body["failingSince"] = timestamps::format_ms(since_ms).into();
        body["lastError"] = failure.last_error.into();
    }
    body
}
