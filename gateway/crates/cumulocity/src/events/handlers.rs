//! `/event/events` (Cumulocity OpenAPI).

use axum::extract::{Request, State};
use axum::response::Response;
use hyper::StatusCode;
use tidegate_core::AppState;
use tidegate_core::device_data::object_kind::DeviceObject;
use tidegate_core::error::ApiError;
use tidegate_core::events::event::Event;
use tidegate_core::events::updates::submit_update;
use tidegate_core::response::WriteResponse;
use tidegate_engine::writer::Change;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::request::json_limits;

use super::parameters;
use crate::device_data::object_api::{ApiObject, ObjectApi};
use crate::request::{PathId, WriteRequest};

const API: &ObjectApi = &ObjectApi {
    kind: Event::KIND,
    path: "/event/events",
    parse_filter: parameters::parse_filter,
    parameters: parameters::PARAMETERS,
};

impl ApiObject for Event {
    const API: &'static ObjectApi = API;
}

/// PUT: updates the text and fragments. Null removes a fragment.
pub(crate) async fn update(
    State(app): AppState,
    caller: Caller,
    PathId(id): PathId,
    request: Request,
) -> Result<Response, ApiError> {
    let WriteRequest { headers, mode, body: patch } = WriteRequest::read(&app, request, app.body_limit()).await?;
    let max_bytes = app.config.limits.body_bytes;
    let _lock = app.object_locks.lock(API.id(id)?).await;
    let before: Event = API.load_authorized(&app, &caller, API.admin_role, id).await?;
    let response = WriteResponse { status: StatusCode::OK, location: None, media_name: API.names.singular };
    let after = before.merge(&patch, app.clock.now_ms(), &json_limits(&app.config), max_bytes)?;
    let body = submit_update(&app, &caller, mode, &after, Change::default()).await?;
    Ok(response.respond(&headers, || body.to_vec()))
}
