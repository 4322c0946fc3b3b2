//! `/tidegate/v1/consumers/{id}/dead-letters`: the messages that a push consumer's endpoint has refused.

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::routing;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hyper::{HeaderMap, StatusCode, Uri};
use serde_json::{Value, json};
use tidegate_base::notification_frame::ParsedNotification;
use tidegate_base::time::timestamps;
use tidegate_core::error::ApiError;
use tidegate_core::fields::parse_id;
use tidegate_core::paging::{PageRequest, render_json_page};
use tidegate_core::response::read_response;
use tidegate_engine::output::dead_letters::DeadLetter;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::request::{PathParams, query};
use tidegate_server::http::routes::route;

use super::handlers::{attempt_response, find};
use crate::AdminStateExtractor;
use crate::routes::AdminRoute;

pub(crate) fn routes() -> Vec<AdminRoute> {
    vec![
        route("/tidegate/v1/consumers/{id}/dead-letters", "GET, DELETE", routing::get(list).delete(delete_all)),
        route("/tidegate/v1/consumers/{id}/dead-letters/{messageId}", "DELETE", routing::delete(delete)),
        route("/tidegate/v1/consumers/{id}/dead-letters/{messageId}/retry", "POST", routing::post(retry)),
    ]
}

/// GET: lists a page of dead letters, oldest first.
pub(crate) async fn list(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let push_consumer = find(&app, &caller, &id)?;
    let query = query(&uri);
    let page = PageRequest::parse(&query)?;
    let rendered = push_consumer.dead_letters.list(page.offset(), page.size).await?.iter().map(render).collect();
    let url = format!("{}{}", caller.base_url, uri.path());
    let body = render_json_page(&url, &query, "deadLetters", page, rendered, push_consumer.dead_letters.totals().count);
    Ok(read_response(&headers, "deadlettercollection", body))
}

/// DELETE: deletes all dead letters.
pub(crate) async fn delete_all(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
) -> Result<Response, ApiError> {
    let push_consumer = find(&app, &caller, &id)?;
    Ok(ok(&json!({"deleted": push_consumer.dead_letters.clear().await?})))
}

/// DELETE: deletes one dead letter.
pub(crate) async fn delete(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams((id, message_id)): PathParams<(String, String)>,
) -> Result<Response, ApiError> {
    let push_consumer = find(&app, &caller, &id)?;
    let existed = push_consumer.dead_letters.delete(parse_id(&message_id).ok_or_else(not_found)?).await?;
    if existed { Ok(StatusCode::NO_CONTENT.into_response()) } else { Err(not_found()) }
}

/// POST: sends a dead letter again with the consumer's current settings, and deletes it if the endpoint accepts it.
pub(crate) async fn retry(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams((id, message_id)): PathParams<(String, String)>,
) -> Result<Response, ApiError> {
    let push_consumer = find(&app, &caller, &id)?;
    let message_id = parse_id(&message_id).ok_or_else(not_found)?;
    let dead_letters = &push_consumer.dead_letters;
    let _guard = dead_letters.retry_lock.lock().await;
    let dead_letter = dead_letters.get(message_id).await?.ok_or_else(not_found)?;
    let result = push_consumer.send_now(message_id, &dead_letter.frame).await;
    match &result {
        Ok(()) => drop(dead_letters.delete(message_id).await?),
        Err(failure) if failure.is_message_specific => dead_letters.update_error(message_id, &failure.reason).await?,
        // An outage must not replace the reason for the refusal.
        Err(_) => {}
    }
    Ok(attempt_response(&result))
}

fn not_found() -> ApiError {
    ApiError::not_found("reliable-notification", "There is no such dead letter.")
}

fn render(dead_letter: &DeadLetter) -> Value {
    let time = timestamps::format_ms(dead_letter.time_ms);
    let mut rendered = render_stored_message(dead_letter.message_id, &time, &dead_letter.frame);
    rendered["error"] = json!(dead_letter.error);
    rendered
}

/// The fields that dead letters and held messages share.
pub(crate) fn render_stored_message(id: u64, time: &str, stored: &Bytes) -> Value {
    let ParsedNotification { description, action, body, media_type } = ParsedNotification::parse(stored);
    let mut rendered = json!({
        "messageId": id.to_string(),
        "time": time,
        "notification": String::from_utf8_lossy(&description),
        "action": String::from_utf8_lossy(&action),
        "contentType": media_type,
    });
    match str::from_utf8(&body) {
        Ok(text) => rendered["body"] = text.into(),
        Err(_) => rendered["bodyBase64"] = STANDARD.encode(&body).into(),
    }
    rendered
}
