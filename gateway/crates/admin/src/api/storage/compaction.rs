//! `/tidegate/v1/compact`: seals old measurements at once, and shrinks the database file.

use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::routing;
use futures_util::StreamExt as _;
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE};
use tidegate_core::error::ApiError;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::routes::route;

use crate::AdminStateExtractor;
use crate::routes::AdminRoute;

pub(crate) fn routes() -> Vec<AdminRoute> {
    vec![route("/tidegate/v1/compact", "POST", routing::post(compact))]
}

/// POST: streams the progress as lines of JSON. The last line is the result, unless the gateway stops first.
pub(crate) async fn compact(State(app): AdminStateExtractor, caller: Caller) -> Result<Response, ApiError> {
    caller.require(Role::TidegateOperator)?;
    let reports = app.compactions.request().take_until(app.stopping.clone().cancelled_owned());
    let lines = reports.map(|progress| serde_json::to_string(&progress).map(|json| json + "\n"));
    let headers = [(CACHE_CONTROL, "no-store"), (CONTENT_TYPE, "application/x-ndjson")];
    Ok((headers, Body::from_stream(lines)).into_response())
}
