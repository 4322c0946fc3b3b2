//! The handlers that help to set up a driver: queries, such as a test read, and the last frames.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::Response;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidegate_core::error::ApiError;
use tidegate_input::Input;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::{ok, ok_serialized};
use tidegate_server::http::openapi::{Operation, schema};
use tidegate_server::http::request::PathParams;
use tidegate_server::http::routes::HttpRoute;

use super::{ROLE, TAG, find_input, input_name};
use crate::api::support::request_body::read_object;
use crate::{AdminRoute, AdminState, AdminStateExtractor};

/// What a driver has last sent and received.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct DriverFrames {
    /// Each is one line of an exchange, as `tidegate plugin try` replays it.
    pub frames: Vec<String>,
}

pub(crate) fn routes() -> Vec<AdminRoute> {
    vec![
        HttpRoute::new("/tidegate/v1/inputs/{name}/frames")
            .parameter(input_name)
            .get(list_frames, describe_list_frames),
        HttpRoute::new("/tidegate/v1/inputs/{name}/query")
            .parameter(input_name)
            .post(query, describe_query)
            .stateless(),
    ]
}

fn describe_query() -> Operation {
    Operation::new(TAG, "Send a query, such as a test read, to an input's driver")
        .description(
            "The driver defines the request and the answer. `modbus` takes `unit`, `table`, `address` and an optional \
             `count`. The response is 409 if the input is not connected or the driver does not answer, and 422 if the \
             driver reports an error.",
        )
        .roles(&[ROLE, Role::TidegateOperator])
        .body(json!({"type": "object"}))
        .response(200, "The driver's answer.", json!({"description": "Any JSON value."}))
        .errors(&[404, 409, 429])
}

/// A query can read more of the equipment than the input's settings do, so it needs the role that changes them.
async fn query(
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
    Ok(ok_serialized(answer.into_bytes()))
}

fn describe_list_frames() -> Operation {
    Operation::new(TAG, "List the last frames of an input's driver")
        .description("They are kept in memory only. An input without a driver responds with 422.")
        .role(ROLE)
        .response(200, "The frames, oldest first.", schema::<DriverFrames>())
        .errors(&[404, 422])
}

async fn list_frames(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<Response, ApiError> {
    let input = find_driver_input(&app, &caller, &name)?;
    let frames = input.queue.driver.frames().iter().map(ToString::to_string).collect();
    Ok(ok(&DriverFrames { frames }))
}

fn find_driver_input(app: &AdminState, caller: &Caller, name: &str) -> Result<Arc<Input>, ApiError> {
    let input = find_input(app, caller, name)?;
    if !input.active().spec.source.has_driver() {
        return Err(ApiError::unprocessable("The input has no driver. `tidegate input samples` shows its messages."));
    }
    Ok(input)
}
