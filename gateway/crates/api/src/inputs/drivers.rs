//! The handlers that help to set up a driver: queries, such as a test read, the last frames, and certificates.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use hyper::StatusCode;
use hyper::header::CONTENT_TYPE;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidegate_base::json::InvalidInput;
use tidegate_base::spec;
use tidegate_core::error::ApiError;
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_input::Input;
use tidegate_plugin::Fingerprint;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::{ok, ok_serialized};
use tidegate_server::http::openapi::{Operation, schema};
use tidegate_server::http::request::PathParams;
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use super::{ROLE, TAG, find_input, input_name};
use crate::support::request_body::read_object;

const CERTIFICATE_TYPE: &str = "application/pkix-cert";

/// What a driver has last sent and received.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct DriverFrames {
    /// Each is one line of an exchange, as `tidegate plugin try` replays it.
    pub frames: Vec<String>,
}

/// The certificate that an input's equipment must present.
#[derive(Deserialize, JsonSchema)]
#[schemars(inline, deny_unknown_fields)]
struct PeerApproval {
    /// Its SHA-256 digest in hexadecimal, with or without colons.
    fingerprint: String,
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![
        HttpRoute::new("/tidegate/v1/inputs/{name}/frames").parameter(input_name).get(
            Access::Role(ROLE),
            list_frames,
            describe_list_frames,
        ),
        HttpRoute::new("/tidegate/v1/inputs/{name}/query")
            .parameter(input_name)
            .post(Access::AllRoles(&[ROLE, Role::TidegateOperator]), query, describe_query)
            .stateless(),
        HttpRoute::new("/tidegate/v1/inputs/{name}/certificate").parameter(input_name).get(
            Access::ConfigReader(ROLE),
            get_certificate,
            describe_get_certificate,
        ),
        HttpRoute::new("/tidegate/v1/inputs/{name}/trust")
            .parameter(input_name)
            .put(Access::AllRoles(&[ROLE, Role::TidegateOperator]), approve_peer, describe_approve_peer)
            .delete(Access::AllRoles(&[ROLE, Role::TidegateOperator]), withdraw_approval, describe_withdraw_approval),
    ]
}

fn describe_query() -> Operation {
    Operation::new(TAG, "Send a query, such as a test read, to an input's driver")
        .description(
            "The driver defines the request and the answer. `modbus` takes `unit`, `table`, `address` and an optional \
             `count`. The response is 409 if the input is not connected or the driver does not answer, and 422 if the \
             driver reports an error.",
        )
        .body(json!({"type": "object"}))
        .response(200, "The driver's answer.", json!({"description": "Any JSON value."}))
        .errors(&[404, 409, 429])
}

/// A query can read more of the equipment than the input's settings do, so it needs the role that changes them.
async fn query(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let body = read_object(&app, request, &[]).await?;
    let input = find_driver_input(&app, &caller, &name)?;
    input.check_enabled().map_err(|reason| ApiError::new(StatusCode::CONFLICT, "input/Conflict", reason))?;
    let answer = input.queue.driver.query(body).await?;
    Ok(ok_serialized(answer.into_bytes()))
}

fn describe_list_frames() -> Operation {
    Operation::new(TAG, "List the last frames of an input's driver")
        .description("They are kept in memory only. An input without a driver responds with 422.")
        .response(200, "The frames, oldest first.", schema::<DriverFrames>())
        .errors(&[404, 422])
}

async fn list_frames(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<Response, ApiError> {
    let input = find_driver_input(&app, &caller, &name)?;
    let frames = input.queue.driver.frames().iter().map(ToString::to_string).collect();
    Ok(ok(&DriverFrames { frames }))
}

fn describe_get_certificate() -> Operation {
    Operation::new(TAG, "Download the certificate that an input presents to its equipment")
        .description("The response is 422 unless the input has a driver that uses certificates.")
        .empty_response(200, "The certificate in DER.")
        .content(CERTIFICATE_TYPE, json!({}))
        .errors(&[404, 422, 507])
}

async fn get_certificate(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<Response, ApiError> {
    let key = find_input(&app, &caller, &name)?.driver_key().await?;
    Ok(([(CONTENT_TYPE, CERTIFICATE_TYPE)], key.certificate.der.clone()).into_response())
}

fn describe_approve_peer() -> Operation {
    Operation::new(TAG, "Approve the certificate of an input's equipment")
        .description("It replaces an earlier approval. `status.driver.peer` shows what the equipment has presented.")
        .body(schema::<PeerApproval>())
        .empty_response(204, "The approval is stored, and the input reconnects.")
        .errors(&[404, 507])
}

async fn approve_peer(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    request: Request,
) -> Result<StatusCode, ApiError> {
    let PeerApproval { fingerprint } = spec::parse(&read_object(&app, request, &[]).await?)?;
    let fingerprint = Fingerprint::parse(&fingerprint).map_err(|reason| InvalidInput::new("fingerprint", reason))?;
    find_input(&app, &caller, &name)?.approve_peer(Some(fingerprint)).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn describe_withdraw_approval() -> Operation {
    Operation::new(TAG, "Withdraw the approval of the certificate of an input's equipment")
        .description("Fingerprints in the driver's settings stay trusted.")
        .empty_response(204, "No certificate is approved, and the input reconnects.")
        .errors(&[404, 422, 507])
}

async fn withdraw_approval(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<StatusCode, ApiError> {
    find_input(&app, &caller, &name)?.approve_peer(None).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn find_driver_input(app: &Gateway, caller: &Caller, name: &str) -> Result<Arc<Input>, ApiError> {
    let input = find_input(app, caller, name)?;
    if !input.active().spec.source.has_driver() {
        return Err(ApiError::unprocessable("The input has no driver. `tidegate input samples` shows its messages."));
    }
    Ok(input)
}
