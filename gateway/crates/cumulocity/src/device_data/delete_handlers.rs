//! The DELETE handlers that the APIs of measurements, events and operations share.

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use hyper::StatusCode;
use hyper::http::request::Parts;
use tidegate_core::AppState;
use tidegate_core::device_data::deletion::DeletableObject;
use tidegate_core::error::ApiError;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::request::query;

use super::object_api::ApiObject;
use crate::request::{PathId, parse_processing_options};

/// DELETE: deletes one object.
pub(crate) async fn delete<T: ApiObject + DeletableObject>(
    State(app): AppState,
    caller: Caller,
    PathId(id): PathId,
    parts: Parts,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let mode = parse_processing_options(&parts.headers, &parts.extensions)?;
    T::API.audit_deletion(&app, tenant, &mode, None);
    T::delete_one(&app, tenant, mode, T::API.id(id)?).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// DELETE: deletes all objects that match the query parameters.
pub(crate) async fn delete_all<T: ApiObject + DeletableObject>(
    State(app): AppState,
    caller: Caller,
    parts: Parts,
) -> Result<Response, ApiError> {
    let principal = &caller.principal;
    let mode = parse_processing_options(&parts.headers, &parts.extensions)?;
    let filter = T::API.parse_delete_filter(&app, &query(&parts.uri))?;
    T::API.audit_deletion(&app, &principal.tenant, &mode, filter.source);
    T::delete_matching(&app, &principal.tenant, mode, filter).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}
