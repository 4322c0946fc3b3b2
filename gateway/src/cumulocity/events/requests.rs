//! `/event/events` (Cumulocity OpenAPI).

use axum::extract::{Request, State};
use axum::response::Response;
use bytes::Bytes;
use hyper::StatusCode;

use super::event;
use super::event::Event;
use crate::access::Role;
use crate::base::json::{InvalidInput, JsonFields};
use crate::base::message::Action;
use crate::cumulocity::api::Api;
use crate::cumulocity::device_data::handlers::ApiObject;
use crate::cumulocity::device_data::making::Made;
use crate::cumulocity::device_data::object::NewObject;
use crate::cumulocity::device_data::object_api::{ObjectApi, Received};
use crate::cumulocity::error::ApiError;
use crate::cumulocity::processing_mode::Processing;
use crate::cumulocity::reply::Reply;
use crate::cumulocity::request::Id;
use crate::cumulocity::{App, AppState};
use crate::engine::writer::Change;
use crate::http::caller::Caller;
use crate::http::request::json_limits;
use crate::store::{ObjectRow, Statement, Value};

const API: &ObjectApi = &ObjectApi {
    api: Api::Events,
    path: "/event/events",
    names: event::NAMES,
    read: Role::EventRead,
    admin: Role::EventAdmin,
    error: "event",
    filter: event::filter,
    parameters: event::PARAMETERS,
    delete: "DELETE FROM event WHERE id IN (SELECT value FROM json_each(?))",
};

impl ApiObject for Event {
    const API: &'static ObjectApi = API;

    fn write(&self, app: &App, caller: &Caller, out: &mut Vec<u8>) {
        self.render(app.sources.name(self.source).as_deref(), &caller.base_url, out);
    }
}

impl Made for Event {
    fn read(object: &JsonFields<'_>) -> Result<NewObject, InvalidInput> {
        event::parse(object)
    }

    fn made(id: u64, new: NewObject, now_ms: i64) -> Self {
        Self::created(id, new, now_ms)
    }

    fn rows(change: &mut Change) -> &mut Vec<ObjectRow> {
        &mut change.events
    }
}

/// PUT: updates the text and fragments. Null removes a fragment.
pub(crate) async fn update(
    State(app): AppState,
    caller: Caller,
    Id(id): Id,
    request: Request,
) -> Result<Response, ApiError> {
    let Received { headers, mode, body: patch } = API.receive_one(&app, request).await?;
    let limit = app.config.limits.body_bytes;
    let _held = app.objects.lock(API.id(id)?).await;
    let before: Event = API.load_allowed(&app, &caller, API.admin, id).await?;
    let reply = Reply { status: StatusCode::OK, location: None, media: API.names.one };
    let after = before.merge(&patch, app.clock.now_ms(), &json_limits(&app.config), limit)?;
    let body = change(&app, &caller, mode, &after, Change::default()).await?;
    Ok(reply.respond(&headers, || body.to_vec()))
}

/// Stores and publishes an updated event according to `mode`, with `extra` in the same commit. Returns the event's
/// JSON.
pub(crate) async fn change(
    app: &App,
    caller: &Caller,
    mode: Processing,
    after: &Event,
    more: Change,
) -> Result<Bytes, ApiError> {
    let tenant = &caller.principal.tenant;
    let body = after.text(app, caller);
    let mut request = mode.clone().into_request();
    let kind = Some(after.kind.clone());
    request.messages.push(API.message(tenant, Action::Update, after.source, kind, after.time(), body.clone()));
    if mode.stores() {
        request.change = more;
        request.change.statements.push(Statement {
            sql: "UPDATE event SET updated = ?, body = ? WHERE id = ?",
            values: vec![
                Value::Int(after.updated_ms),
                Value::Blob(after.body.clone()),
                Value::Int(after.id.cast_signed()),
            ],
        });
    }
    app.pipeline.submit(tenant, request).await?;
    Ok(body)
}
