//! `/inventory/managedObjects/{id}/supportedSeries` and `…/supportedMeasurements`: the series that a device has
//! measurements for.

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use hyper::header::CONTENT_TYPE;
use tidegate_core::AppState;
use tidegate_core::error::ApiError;
use tidegate_core::measurements::known_series::{SeriesEntry, load_series};
use tidegate_server::http::caller::Caller;

use crate::request::PathId;

/// GET: lists the device's series.
pub(crate) async fn series(State(app): AppState, caller: Caller, PathId(id): PathId) -> Result<Response, ApiError> {
    let entries = load_series(&app, &caller, id).await?;
    let names: Vec<_> = entries.iter().map(|SeriesEntry { fragment, name, .. }| format!("{fragment}.{name}")).collect();
    Ok(names_response("c8y_SupportedSeries", &names))
}

/// GET: lists the fragments that contain a series.
pub(crate) async fn fragments(State(app): AppState, caller: Caller, PathId(id): PathId) -> Result<Response, ApiError> {
    let mut names: Vec<_> = load_series(&app, &caller, id).await?.into_iter().map(|entry| entry.fragment).collect();
    names.dedup();
    Ok(names_response("c8y_SupportedMeasurements", &names))
}

fn names_response(name: &str, names: &[String]) -> Response {
    let body = serde_json::json!({name: names}).to_string();
    ([(CONTENT_TYPE, "application/json")], body).into_response()
}
