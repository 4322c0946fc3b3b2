//! `/event/events/{id}/binaries`: the attachment of an event (Cumulocity OpenAPI, "Attachments").
//!
//! The attachment's name and type are in the event's `c8y_IsBinary` fragment.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode};
use serde_json::{Value, json};
use tidegate_base::json::{InvalidInput, JsonFields, MAX_NAME_CHARS, is_too_long};
use tidegate_core::blob_store::{detach_if_event_deleted, detach_statement};
use tidegate_core::device_data::object::{raw_field, with_braces};
use tidegate_core::error::ApiError;
use tidegate_core::events::event::Event;
use tidegate_core::events::updates::submit_update;
use tidegate_core::fields::scalar_text;
use tidegate_core::processing_mode::ProcessingOptions;
use tidegate_core::response::WriteResponse;
use tidegate_core::{App, AppState};
use tidegate_engine::writer::Change;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::request::json_limits;

use super::download::download;
use super::upload::{DEFAULT_MEDIA_TYPE, UploadBody, read};
use crate::device_data::object_api::ApiObject as _;
use crate::request::PathId;

const FRAGMENT: &str = "c8y_IsBinary";

/// POST: adds an attachment to an event that has none.
pub(crate) async fn create(
    State(app): AppState,
    caller: Caller,
    PathId(id): PathId,
    request: Request,
) -> Result<Response, ApiError> {
    store_attachment(&app, &caller, id, request, false).await
}

/// PUT: adds or replaces the attachment.
pub(crate) async fn replace(
    State(app): AppState,
    caller: Caller,
    PathId(id): PathId,
    request: Request,
) -> Result<Response, ApiError> {
    store_attachment(&app, &caller, id, request, true).await
}

async fn store_attachment(
    app: &Arc<App>,
    caller: &Caller,
    id: Option<u64>,
    request: Request,
    may_replace: bool,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let (Parts { headers, .. }, body) = request.into_parts();
    let body = UploadBody::new(app, &headers, body);
    body.check(&headers)?;
    let Event { id, .. } = Event::API.load_authorized(app, caller, Role::EventAdmin, id).await?;
    reject_duplicate(app, id, may_replace).await?;
    let mut upload = read(app, &headers, body, "event").await?;
    let (mut name, mut media_type) = (upload.name.take(), upload.media_type.clone());
    let limits = json_limits(&app.config);
    if let Some(object) = &upload.object {
        let fields = JsonFields::parse(object, &limits)?;
        let text = |name: &str| fields.get(name).map(|raw| scalar_text(raw, name)).transpose();
        name = text("name")?.map(Into::into).or(name);
        media_type = text("type")?.map_or(media_type, Into::into);
    }
    let name = name.unwrap_or_else(|| id.to_string());
    for (field, text) in [("name", &name), ("type", &media_type)] {
        if is_too_long(text) {
            return Err(InvalidInput::new(field, format!("is longer than {MAX_NAME_CHARS} characters")).into());
        }
    }
    let length = upload.content.length();
    let patch = json!({FRAGMENT: {"name": name, "length": length, "type": media_type}}).to_string();

    let _lock = app.object_locks.lock(id).await;
    let before: Event = Event::API.load(app, tenant, Some(id)).await?;
    reject_duplicate(app, id, may_replace).await?;
    let after = before.merge(patch.as_bytes(), app.clock.now_ms(), &limits, app.config.limits.body_bytes)?;
    let mut statements = upload.content.attach_to(id);
    statements.push(detach_if_event_deleted(id));
    submit_update(app, caller, ProcessingOptions::persistent(), &after, Change::writing_rows(statements)).await?;
    let url = format!("{}/event/events/{id}/binaries", caller.base_url);
    let response_body =
        json!({"self": url, "source": id.to_string(), "type": media_type, "name": name, "length": length}).to_string();
    let response = WriteResponse { status: StatusCode::CREATED, location: Some(url), media_name: "event" };
    Ok(response.respond(&headers, || response_body.into_bytes()))
}

/// An event has at most one attachment, and only a PUT may replace it.
async fn reject_duplicate(app: &App, event: u64, may_replace: bool) -> Result<(), ApiError> {
    if !may_replace && app.binaries.exists(event).await? {
        let message = "The event already has an attachment; PUT replaces it.";
        return Err(ApiError::new(StatusCode::CONFLICT, "event/Duplicate", message));
    }
    Ok(())
}

/// GET: downloads the attachment.
pub(crate) async fn get(
    State(app): AppState,
    caller: Caller,
    PathId(id): PathId,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let event: Event = Event::API.load_authorized(&app, &caller, Role::EventRead, id).await?;
    let Some(content) = app.binaries.open(event.id).await? else {
        return Err(ApiError::not_found("event", "The event has no attachment."));
    };
    let object = with_braces(&event.body);
    let fragment = std::str::from_utf8(&object).ok().and_then(|object| raw_field(object, FRAGMENT));
    // Clients can overwrite the fragment with any value.
    let fragment: Value = fragment.and_then(|raw| serde_json::from_str(raw).ok()).unwrap_or_default();
    let name = fragment["name"].as_str().map_or_else(|| event.id.to_string(), str::to_owned);
    Ok(download(content, &name, fragment["type"].as_str().unwrap_or(DEFAULT_MEDIA_TYPE), &headers))
}

/// DELETE: removes the attachment. Also succeeds if there is none.
pub(crate) async fn delete(State(app): AppState, caller: Caller, PathId(id): PathId) -> Result<Response, ApiError> {
    let _lock = app.object_locks.lock(Event::API.id(id)?).await;
    let event: Event = Event::API.load_authorized(&app, &caller, Role::EventAdmin, id).await?;
    if app.binaries.exists(event.id).await? {
        let patch = json!({FRAGMENT: null}).to_string();
        let (now_ms, max_bytes) = (app.clock.now_ms(), app.config.limits.body_bytes);
        let after = event.merge(patch.as_bytes(), now_ms, &json_limits(&app.config), max_bytes)?;
        submit_update(
            &app,
            &caller,
            ProcessingOptions::persistent(),
            &after,
            Change::deleting_rows(vec![detach_statement(event.id)]),
        )
        .await?;
    }
    Ok(StatusCode::NO_CONTENT.into_response())
}
