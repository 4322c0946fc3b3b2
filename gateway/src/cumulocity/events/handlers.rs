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
use crate::cumulocity::device_data::ingest::Ingestible;
use crate::cumulocity::device_data::object::NewObject;
use crate::cumulocity::device_data::object_api::{ApiObject, ObjectApi, WriteRequest};
use crate::cumulocity::error::ApiError;
use crate::cumulocity::processing_mode::ProcessingOptions;
use crate::cumulocity::request::PathId;
use crate::cumulocity::response::WriteResponse;
use crate::cumulocity::{App, AppState};
use crate::engine::writer::Change;
use crate::http::caller::Caller;
use crate::http::request::json_limits;
use crate::store::{ObjectRow, Statement, Value};

const API: &ObjectApi = &ObjectApi {
    api: Api::Events,
    path: "/event/events",
    names: event::NAMES,
    read_role: Role::EventRead,
    admin_role: Role::EventAdmin,
    error_prefix: "event",
    parse_filter: event::parse_filter,
    parameters: event::PARAMETERS,
    delete_sql: "DELETE FROM event WHERE id IN (SELECT value FROM json_each(?))",
};

impl ApiObject for Event {
    const API: &'static ObjectApi = API;

    fn write_json(&self, app: &App, caller: &Caller, out: &mut Vec<u8>) {
        self.render(app.inventory.name(self.source).as_deref(), &caller.base_url, out);
    }
}

impl Ingestible for Event {
    fn parse(object: &JsonFields<'_>) -> Result<NewObject, InvalidInput> {
        event::parse(object)
    }

    fn from_new(id: u64, new: NewObject, now_ms: i64) -> Self {
        Self::new(id, new, now_ms)
    }

    fn rows(change: &mut Change) -> &mut Vec<ObjectRow> {
        &mut change.events
    }
}

/// PUT: updates the text and fragments. Null removes a fragment.
pub(crate) async fn update(
    State(app): AppState,
    caller: Caller,
    PathId(id): PathId,
    request: Request,
) -> Result<Response, ApiError> {
    let WriteRequest { headers, mode, body: patch } = API.receive_one(&app, request).await?;
    let max_bytes = app.config.limits.body_bytes;
    let _lock = app.object_locks.lock(API.id(id)?).await;
    let before: Event = API.load_authorized(&app, &caller, API.admin_role, id).await?;
    let response = WriteResponse { status: StatusCode::OK, location: None, media_name: API.names.singular };
    let after = before.merge(&patch, app.clock.now_ms(), &json_limits(&app.config), max_bytes)?;
    let body = submit_update(&app, &caller, mode, &after, Change::default()).await?;
    Ok(response.respond(&headers, || body.to_vec()))
}

/// Stores and publishes an updated event according to `mode`, with `extra` in the same commit. Returns the event's
/// JSON.
pub(crate) async fn submit_update(
    app: &App,
    caller: &Caller,
    mode: ProcessingOptions,
    after: &Event,
    extra: Change,
) -> Result<Bytes, ApiError> {
    let tenant = &caller.principal.tenant;
    let body = after.to_json(app, caller);
    let mut request = mode.clone().into_request();
    let kind = Some(after.kind.clone());
    request.messages.push(API.build_message(tenant, Action::Update, after.source, kind, after.time(), body.clone()));
    if mode.stores() {
        request.change = extra;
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
