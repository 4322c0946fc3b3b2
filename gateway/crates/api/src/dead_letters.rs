//! The messages that an output's endpoint or a consumer's client has refused.

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hyper::{HeaderMap, StatusCode, Uri};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidegate_base::notification_frame::ParsedNotification;
use tidegate_base::time::timestamps;
use tidegate_core::data_guard::{DataOwner, may_read_message};
use tidegate_core::error::ApiError;
use tidegate_core::fields::parse_id;
use tidegate_core::parameters::reject_unknown_parameters;
use tidegate_core::response::read_response;
use tidegate_engine::audit;
use tidegate_engine::dead_letters::{DeadLetters, RetryFailure, SetAsideError, SkipError};
use tidegate_feature::{GatewayExtractor, GatewayRoute};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::openapi::{Operation, Parameter, schema};
use tidegate_server::http::request::{PathParams, parameter, query};
use tidegate_server::http::route_access::Access;

use super::outputs::ROLE;
use super::outputs::bodies::OutputAttempt;
use super::outputs::handlers::{TAG, output_route};
use super::support::pagination::ListRequest;
use super::support::receivers::{Receiver, ReceiverPath, consumer_route, find_consumer};

/// The fields that dead letters and held messages share.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
#[schemars(inline)]
pub struct StoredMessage {
    /// The ID of the message.
    pub message_id: String,
    /// The tenant, API and source, such as `/edge/measurements/1001`.
    pub notification: String,
    /// Such as `CREATE`.
    pub action: String,
    content_type: String,
    /// The body, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body: Option<String>,
    /// Any other body.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body_base64: Option<String>,
}

impl StoredMessage {
    pub(crate) fn new(id: u64, stored: &Bytes) -> Self {
        let ParsedNotification { description, action, body, media_type, .. } = ParsedNotification::parse(stored);
        let text = str::from_utf8(&body).ok();
        Self {
            message_id: id.to_string(),
            notification: String::from_utf8_lossy(&description).into_owned(),
            action: String::from_utf8_lossy(&action).into_owned(),
            content_type: media_type.into_owned(),
            body: text.map(str::to_owned),
            body_base64: text.is_none().then(|| STANDARD.encode(&body)),
        }
    }
}

/// A message that an endpoint or a client has refused for good.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct DeadLetter {
    /// The message.
    #[serde(flatten)]
    pub message: StoredMessage,
    /// When the message was set aside.
    #[schemars(extend("format" = "date-time"))]
    pub time: String,
    /// The endpoint's response, or the client's reason.
    pub error: String,
}

/// The result of deleting dead letters.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct DeletedDeadLetters {
    /// The number of dead letters that were deleted.
    pub deleted: usize,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct LetterPath {
    message_id: String,
}

impl Receiver {
    fn letters(&self) -> &DeadLetters {
        match self {
            Self::Output(output) => &output.dead_letters,
            Self::Consumer(list) => &list.letters,
        }
    }

    /// Also returns whether the receiver has refused this very message.
    async fn resend(&self, message_id: u64, frame: Bytes) -> (OutputAttempt, bool) {
        let list = match self {
            Self::Consumer(list) => list,
            Self::Output(output) => {
                let result = output.retry(message_id, &frame).await;
                let is_refused = result.as_ref().is_err_and(|failure| failure.is_message_specific);
                return (OutputAttempt::new(result), is_refused);
            }
        };
        let failed = |error, temporary| OutputAttempt { delivered: false, error: Some(error), temporary };
        match list.resend(message_id, frame).await {
            Ok(()) => (OutputAttempt::new(Ok(())), false),
            Err(RetryFailure::Refused(reason)) => (failed(reason, false), true),
            Err(RetryFailure::Unanswered(reason)) => (failed(reason, true), false),
        }
    }
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    let mut routes = vec![consumer_route("/skip").post(Access::Role(ROLE), skip, describe_skip)];
    for route in [output_route, consumer_route] {
        routes.extend([
            route("/dead-letters").get(Access::Role(ROLE), list, describe_list).delete(
                Access::Role(ROLE),
                delete_all,
                describe_delete_all,
            ),
            route("/dead-letters/{messageId}").parameter(message_id_parameter).delete(
                Access::Role(ROLE),
                delete,
                describe_delete,
            ),
            route("/dead-letters/{messageId}/retry").parameter(message_id_parameter).post(
                Access::Role(ROLE),
                retry,
                describe_retry,
            ),
        ]);
    }
    routes
}

fn message_id_parameter() -> Parameter {
    Parameter::path("messageId", "The `messageId` of the dead letter.")
        .schema(json!({"type": "string", "pattern": "^[0-9]{1,18}$"}))
}

fn describe_list() -> Operation {
    Operation::new(TAG, "List dead letters, oldest first")
        .page("One page of results.", "DeadLetterPage", "deadLetters", schema::<DeadLetter>())
        .vendor_type("deadlettercollection")
        .errors(&[404])
}

async fn list(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(path): PathParams<ReceiverPath>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let owner = Receiver::find(&app, &caller, &path)?;
    let list = ListRequest::parse(&caller, &uri)?;
    let stored = owner.letters().list(list.page.offset(), list.page.size).await?;
    let items = stored.into_iter().map(|letter| DeadLetter {
        message: StoredMessage::new(letter.message_id, &letter.frame),
        time: timestamps::format_ms(letter.time_ms),
        error: letter.error,
    });
    let items = items.filter(|letter| may_read_message(&caller.principal, &letter.message.notification));
    let total = owner.letters().totals().count as usize;
    let body = list.render("deadLetters", total, items);
    Ok(read_response(&headers, "deadlettercollection", body))
}

fn describe_delete_all() -> Operation {
    Operation::new(TAG, "Delete all dead letters")
        .response(200, "The dead letters were deleted.", schema::<DeletedDeadLetters>())
        .errors(&[404, 507])
}

async fn delete_all(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(path): PathParams<ReceiverPath>,
) -> Result<Response, ApiError> {
    let owner = Receiver::find_to_change(&app, &caller, &path)?;
    Ok(ok(&DeletedDeadLetters { deleted: owner.letters().clear().await? }))
}

fn describe_delete() -> Operation {
    Operation::new(TAG, "Delete a dead letter").empty_response(204, "The dead letter was deleted.").errors(&[404, 507])
}

async fn delete(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(path): PathParams<ReceiverPath>,
    PathParams(letter): PathParams<LetterPath>,
) -> Result<Response, ApiError> {
    let owner = Receiver::find_to_change(&app, &caller, &path)?;
    let existed = owner.letters().delete(parse_id(&letter.message_id).ok_or_else(not_found)?).await?;
    if existed { Ok(StatusCode::NO_CONTENT.into_response()) } else { Err(not_found()) }
}

fn describe_retry() -> Operation {
    Operation::new(TAG, "Send a dead letter again")
        .description(
            "An output uses its current settings, and a consumer needs a connected client. The dead letter is deleted if \
             the receiver accepts it.",
        )
        .response(200, "The result of the attempt.", schema::<OutputAttempt>())
        .errors(&[404, 507])
}

async fn retry(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(path): PathParams<ReceiverPath>,
    PathParams(letter): PathParams<LetterPath>,
) -> Result<Response, ApiError> {
    let owner = Receiver::find_to_change(&app, &caller, &path)?;
    let message_id = parse_id(&letter.message_id).ok_or_else(not_found)?;
    let letters = owner.letters();
    let _guard = letters.retry_lock.lock().await;
    let dead_letter = letters.get(message_id).await?.ok_or_else(not_found)?;
    let (attempt, is_refused) = owner.resend(message_id, dead_letter.frame).await;
    match &attempt.error {
        None => letters.delete_accepted(message_id).await?,
        Some(reason) if is_refused => letters.update_error(message_id, reason).await?,
        // An outage must not replace the reason for the refusal.
        Some(_) => {}
    }
    Ok(ok(&attempt))
}

fn describe_skip() -> Operation {
    let message_id = Parameter::query("messageId", "Refuse the request unless the oldest message has this id.");
    Operation::new(TAG, "Turn a consumer's oldest unacknowledged message into a dead letter")
        .parameter(message_id.schema(json!({"type": "string", "pattern": "^[0-9]{0,18}$"})))
        .response(200, "The new dead letter.", schema::<DeadLetter>())
        .errors(&[404, 409, 422, 507])
}

async fn skip(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(path): PathParams<ReceiverPath>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let list = find_consumer(&app, &caller, &path)?;
    DataOwner::Receiver(list.topic.key(), &list.consumer).check_discard(&app, &caller.principal)?;
    let query = query(&uri);
    reject_unknown_parameters(&query, &["messageId"])?;
    let parse = |text| parse_id(text).ok_or_else(|| ApiError::unprocessable("messageId: must be the id of a message"));
    let expected_id = parameter(&query, "messageId").map(parse).transpose()?;
    let error = format!("skipped by {}", caller.principal.user);
    audit::action("skip", "consumer", &path.consumer, || json!({"subscription": path.topic}));
    let conflict = |message| ApiError::new(StatusCode::CONFLICT, "reliable-notification/Conflict", message);
    let (message_id, frame) = list.skip_oldest(expected_id, &error).await.map_err(|error| match error {
        SkipError::Read(error) => error.into(),
        SkipError::SetAside(SetAsideError::Write(error)) => error.into(),
        error => conflict(error.to_string()),
    })?;
    let time = timestamps::format_ms(app.clock.now_ms());
    Ok(ok(&DeadLetter { message: StoredMessage::new(message_id, &frame), time, error }))
}

fn not_found() -> ApiError {
    ApiError::not_found("reliable-notification", "There is no such dead letter.")
}
