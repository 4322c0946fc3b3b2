//! `/tidegate/v1/consumers/{id}/dead-letters`: the messages that an output's endpoint has refused.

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
use tidegate_core::error::ApiError;
use tidegate_core::fields::parse_id;
use tidegate_core::paging::PageRequest;
use tidegate_core::response::read_response;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::openapi::{Operation, Parameter, schema};
use tidegate_server::http::request::{PathParams, query};

use super::ROLE;
use super::bodies::OutputAttempt;
use super::handlers::{TAG, find, output_route};
use crate::api::support::pagination::page_body;
use crate::{AdminRoute, AdminStateExtractor};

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

/// A message that the endpoint has refused for good.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct DeadLetter {
    /// The message.
    #[serde(flatten)]
    pub message: StoredMessage,
    /// When the message was set aside.
    #[schemars(extend("format" = "date-time"))]
    pub time: String,
    /// The endpoint's response.
    pub error: String,
}

/// The result of deleting dead letters.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct DeletedDeadLetters {
    /// The number of dead letters that were deleted.
    pub deleted: usize,
}

pub(crate) fn routes() -> Vec<AdminRoute> {
    vec![
        output_route("/dead-letters").get(list, describe_list).delete(delete_all, describe_delete_all),
        output_route("/dead-letters/{messageId}").parameter(message_id_parameter).delete(delete, describe_delete),
        output_route("/dead-letters/{messageId}/retry").parameter(message_id_parameter).post(retry, describe_retry),
    ]
}

fn message_id_parameter() -> Parameter {
    Parameter::path("messageId", "The `messageId` of the dead letter.")
        .schema(json!({"type": "string", "pattern": "^[0-9]{1,18}$"}))
}

fn describe_list() -> Operation {
    Operation::new(TAG, "List a push consumer's dead letters, oldest first")
        .role(ROLE)
        .page("One page of results.", "DeadLetterPage", "deadLetters", schema::<DeadLetter>())
        .vendor_type("deadlettercollection")
        .errors(&[404])
}

async fn list(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let output = find(&app, &caller, &id)?;
    let query = query(&uri);
    let page = PageRequest::parse(&query)?;
    let stored = output.dead_letters.list(page.offset(), page.size).await?;
    let items = stored.into_iter().map(|letter| DeadLetter {
        message: StoredMessage::new(letter.message_id, &letter.frame),
        time: timestamps::format_ms(letter.time_ms),
        error: letter.error,
    });
    let url = format!("{}{}", caller.base_url, uri.path());
    let total = output.dead_letters.totals().count as usize;
    let body = page_body(&url, &query, "deadLetters", page, total, items);
    Ok(read_response(&headers, "deadlettercollection", body))
}

fn describe_delete_all() -> Operation {
    Operation::new(TAG, "Delete all dead letters of a push consumer")
        .role(ROLE)
        .response(200, "The dead letters were deleted.", schema::<DeletedDeadLetters>())
        .errors(&[404, 507])
}

async fn delete_all(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
) -> Result<Response, ApiError> {
    let output = find(&app, &caller, &id)?;
    Ok(ok(&DeletedDeadLetters { deleted: output.dead_letters.clear().await? }))
}

fn describe_delete() -> Operation {
    Operation::new(TAG, "Delete a dead letter")
        .role(ROLE)
        .empty_response(204, "The dead letter was deleted.")
        .errors(&[404, 507])
}

async fn delete(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams((id, message_id)): PathParams<(String, String)>,
) -> Result<Response, ApiError> {
    let output = find(&app, &caller, &id)?;
    let existed = output.dead_letters.delete(parse_id(&message_id).ok_or_else(not_found)?).await?;
    if existed { Ok(StatusCode::NO_CONTENT.into_response()) } else { Err(not_found()) }
}

fn describe_retry() -> Operation {
    Operation::new(TAG, "Send a dead letter again")
        .description("Uses the consumer's current settings. The dead letter is deleted if the endpoint accepts it.")
        .role(ROLE)
        .response(200, "The result of the attempt.", schema::<OutputAttempt>())
        .errors(&[404, 507])
}

async fn retry(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams((id, message_id)): PathParams<(String, String)>,
) -> Result<Response, ApiError> {
    let output = find(&app, &caller, &id)?;
    let message_id = parse_id(&message_id).ok_or_else(not_found)?;
    let dead_letters = &output.dead_letters;
    let _guard = dead_letters.retry_lock.lock().await;
    let dead_letter = dead_letters.get(message_id).await?.ok_or_else(not_found)?;
    let result = output.send_now(message_id, &dead_letter.frame).await;
    match &result {
        Ok(()) => drop(dead_letters.delete(message_id).await?),
        Err(failure) if failure.is_message_specific => dead_letters.update_error(message_id, &failure.reason).await?,
        // An outage must not replace the reason for the refusal.
        Err(_) => {}
    }
    Ok(ok(&OutputAttempt::new(result)))
}

fn not_found() -> ApiError {
    ApiError::not_found("reliable-notification", "There is no such dead letter.")
}
