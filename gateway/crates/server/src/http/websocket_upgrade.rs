//! The upgrade of a request to a WebSocket (RFC 6455).
//!
//! The WebSocket feature of axum is off, because it depends on an older tungstenite than the gateway does.

use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{
    CONNECTION, HeaderName, HeaderValue, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL,
    SEC_WEBSOCKET_VERSION, UPGRADE,
};
use hyper::{Method, StatusCode, Version};
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;

use super::problem::{Problem, ProblemKind};

/// Rejects anything but an HTTP/1.1 GET without a body, since nothing else can be upgraded.
pub fn check_request(request: &Request) -> Result<(), Problem> {
    if request.method() != Method::GET || request.version() != Version::HTTP_11 || !request.body().is_end_stream() {
        return Err(Problem::bad_request("An upgrade request must be an HTTP/1.1 GET without a body."));
    }
    Ok(())
}

/// Builds the handshake response. It selects `subprotocol` if the client offers it.
pub fn handshake_response(request: &Request, subprotocol: Option<&'static str>) -> Result<Response, Problem> {
    let has = |name: HeaderName, token: &str| {
        let values = request.headers().get_all(name).iter().filter_map(|value| value.to_str().ok());
        values.flat_map(|value| value.split(',')).any(|value| value.trim().eq_ignore_ascii_case(token))
    };
    if !has(CONNECTION, "upgrade") || !has(UPGRADE, "websocket") || !has(SEC_WEBSOCKET_VERSION, "13") {
        let message = "This is a WebSocket endpoint: ask for an upgrade to version 13.";
        return Err(Problem::new(ProblemKind::UpgradeRequired, message));
    }
    let key = request.headers().get(SEC_WEBSOCKET_KEY).map(HeaderValue::as_bytes);
    let key = key.filter(|key| STANDARD.decode(key).is_ok_and(|key| key.len() == 16));
    let key = key.ok_or_else(|| Problem::bad_request("The Sec-WebSocket-Key header must be 16 bytes in base64."))?;
    let mut response = Response::builder()
        .status(StatusCode::SWITCHING_PROTOCOLS)
        .header(CONNECTION, "Upgrade")
        .header(UPGRADE, "websocket")
        .header(SEC_WEBSOCKET_ACCEPT, derive_accept_key(key));
    if let Some(protocol) = subprotocol.filter(|protocol| has(SEC_WEBSOCKET_PROTOCOL, protocol)) {
        response = response.header(SEC_WEBSOCKET_PROTOCOL, protocol);
    }
    response.body(Body::empty()).map_err(|_| Problem::bad_request("The upgrade response could not be built."))
}
