//! The endpoint for MQTT over WebSocket.

mod frame_stream;

use axum::Router;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use hyper::header::SEC_WEBSOCKET_PROTOCOL;
use hyper_util::rt::TokioIo;

use self::frame_stream::FrameStream;
use super::MqttServer;
use super::codec::decode::MAX_PUBLISH_HEADER_BYTES;
use crate::http::caller::client_connection;
use crate::http::problem::Problem;
use crate::http::websocket_upgrade;

/// The path of the endpoint.
pub const PATH: &str = "/mqtt";
/// The subprotocol of MQTT 3.1.1 and 5, and that of 3.1. Either is accepted for all versions.
const SUBPROTOCOL: &str = "mqtt";
const SUBPROTOCOL_3_1: &str = "mqttv3.1";
/// Incoming messages may always be this large, even if `mqtt.payload_bytes` is lower. They can hold several packets.
const MIN_MESSAGE_LIMIT_BYTES: usize = 1 << 20;

/// Builds the router for `/mqtt`. `error_response` formats its errors.
pub fn router<E: IntoResponse + 'static>(server: MqttServer, error_response: fn(Problem) -> E) -> Router {
    let connect = move |State(server): State<MqttServer>, request: Request| async move {
        connect(&server, request).unwrap_or_else(|problem| error_response(problem).into_response())
    };
    let other_method = move || async move { error_response(Problem::method_not_allowed("GET")).into_response() };
    Router::new().route(PATH, get(connect).fallback(other_method)).with_state(server)
}

fn connect(server: &MqttServer, mut request: Request) -> Result<Response, Problem> {
    websocket_upgrade::check_request(&request)?;
    let mut response = websocket_upgrade::handshake_response(&request, Some(SUBPROTOCOL))?;
    if !response.headers().contains_key(SEC_WEBSOCKET_PROTOCOL) {
        response = websocket_upgrade::handshake_response(&request, Some(SUBPROTOCOL_3_1))?;
    }
    // The HTTP connection counts as closed once it is upgraded.
    let peer = client_connection(request.extensions())?.upgraded_to_mqtt();
    let upgrade = hyper::upgrade::on(&mut request);
    let server = server.clone();
    tokio::spawn(async move {
        let Ok(upgraded) = upgrade.await else { return };
        let max_bytes = MIN_MESSAGE_LIMIT_BYTES.max(server.limits().max_payload_bytes + MAX_PUBLISH_HEADER_BYTES);
        let stream = FrameStream::new(TokioIo::new(upgraded), max_bytes);
        server.spawn_connection(stream, peer, None);
    });
    Ok(response)
}
