//! The handlers that help to set up a driver: queries, such as a test read, and the last frames.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing;
use hyper::header::CONTENT_TYPE;
use serde_json::json;
use tidegate_core::error::ApiError;
use tidegate_input::Input;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::request::PathParams;
use tidegate_server::http::routes::route;

use super::{ROLE, find_input};
use crate::api::support::request_body::read_object;
use crate::routes::AdminRoute;
use crate::{AdminState, AdminStateExtractor};

pub(crate) fn routes() -> Vec<AdminRoute> {
    vec![
        route("/tidegate/v1/inputs/{name}/frames", "GET", routing::get(list_frames)),
        route("/tidegate/v1/inputs/{name}/query", "POST", routing::post(query)).stateless(),
    ]
}

/// POST `/{name}/query`: passes the body to the driver, and returns its answer. A query can read more of the equipment
/// than the input's settings do, so it needs the role that changes them.
pub(crate) async fn query(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    request: Request,
) -> Result<Response, ApiError> {
    caller.require(Role::TidegateOperator)?;
    caller.require(ROLE)?;
    let body = read_object(&app, request, &[]).await?;
    let input = find_driver_input(&app, &caller, &name)?;
    let answer = input.queue.driver.query(body).await?;
    Ok(([(CONTENT_TYPE, "application/json")], answer).into_response())
}

/// GET `/{name}/frames`: what the driver has last sent and received, oldest first.
pub(crate) async fn list_frames(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<Response, ApiError> {
    let input = find_driver_input(&app, &caller, &name)?;
    Ok(ok(&json!({"frames": input.queue.driver.frames()})))
}

fn find_driver_input(app: &AdminState, caller: &Caller, name: &str) -> Result<Arc<Input>, ApiError> {
    let input = find_input(app, caller, name)?;
    if !input.active().spec.source.has_driver() {
        return Err(ApiError::unprocessable("The input has no driver. `tidegate input samples` shows its messages."));
    }
    Ok(input)
}
