//! `/notification2/consumer`: upgrades a request to a consumer WebSocket.

use std::time::Duration;

use axum::extract::{Request, State};
use axum::response::Response;
use hyper::{StatusCode, Uri};
use hyper_util::rt::TokioIo;
use tidegate_base::notification_frame::MAX_DELIVERY_HEADER_BYTES;
use tidegate_base::random::random;
use tidegate_core::AppState;
use tidegate_core::error::ApiError;
use tidegate_engine::delivery::Delivery;
use tidegate_engine::output::plain_message::MAX_JSON_GROWTH;
use tidegate_server::http::caller::client_connection;
use tidegate_server::http::consumer_websocket::WebSocketOptions;
use tidegate_server::http::problem::Problem;
use tidegate_server::http::request::query;
use tidegate_server::http::{consumer_websocket, websocket_upgrade};
use tidegate_server::metrics::CONNECTIONS;

use super::consumer_login::attach_request;
use super::{json_options, token_handlers as tokens};

/// Maximum length of the `consumer` parameter.
const MAX_MEMBER_NAME_CHARS: usize = 255;

/// GET with an upgrade. Clients that may not connect get an HTTP error before the upgrade.
pub(crate) async fn connect(State(app): AppState, mut request: Request) -> Result<Response, ApiError> {
    websocket_upgrade::check_request(&request)?;
    let peer = client_connection(request.extensions())?.for_consumer_websocket();
    let claims = match tokens::verify(&app, request.uri()) {
        Ok(claims) => claims,
        Err(error) => return Err(error.refuse(&app, &peer).await),
    };
    app.refused_logins.record_login(&peer, None, "");
    if !peer.log_in(|| claims.connection_owner(), false) {
        return Err(Problem::unavailable("The gateway has reached limits.connections.").into());
    }
    let unauthorized = |reason| ApiError::new(StatusCode::UNAUTHORIZED, "security/Unauthorized", reason);
    let mut request_to_attach = attach_request(&app, &claims, member_name(request.uri())?).map_err(unauthorized)?;
    let json = json_options::parse(&app, request.uri())?;
    request_to_attach.is_pipelined = json.as_ref().is_none_or(|json| json.is_pipelined);
    let response = websocket_upgrade::handshake_response(&request, None)?;
    let connection = app.writer.attach(request_to_attach).await?;
    let idle_timeout = Duration::from_secs(app.config.consumer.idle_seconds);
    let dead_timeout = Duration::from_secs(app.config.consumer.dead_seconds);
    // Queued messages may exceed the current limit.
    let max_frame_bytes =
        app.config.limits.frame_bytes.max(connection.topic().max_message_bytes() + MAX_DELIVERY_HEADER_BYTES);
    let max_frame_bytes = max_frame_bytes * if json.is_some() { MAX_JSON_GROWTH } else { 1 };
    let options = WebSocketOptions {
        peer,
        max_frame_bytes,
        idle_timeout,
        dead_timeout,
        stopping: app.stopping.clone(),
        revoked: claims.revocation(&app.auth),
    };
    let writer = app.writer.clone();
    let delivery = Delivery::new(connection, app.bodies.clone(), &app.epochs);
    let upgrade = hyper::upgrade::on(&mut request);
    app.tasks.spawn(async move {
        // If the peer has already gone, dropping `delivery` detaches it from the consumer.
        let Ok(upgraded) = upgrade.await else { return };
        let _connection_guard = CONNECTIONS.add_until_dropped("websocket", 1);
        consumer_websocket::serve(TokioIo::new(upgraded), delivery, json, writer, options).await;
    });
    Ok(response)
}

/// Returns the `consumer` parameter, which keeps sources assigned to the same client of a shared consumer. Defaults to
/// a unique random name.
fn member_name(uri: &Uri) -> Result<Box<str>, ApiError> {
    let query = query(uri);
    let Some((_, name)) = query.iter().find(|(key, _)| key == "consumer") else {
        return Ok(format!("{:032x}", u128::from_be_bytes(random())).into());
    };
    if name.trim().is_empty() {
        Err(Problem::bad_request("consumer: must not be blank").into())
    } else if name.chars().count() > MAX_MEMBER_NAME_CHARS {
        Err(Problem::bad_request("consumer: must have at most 255 characters").into())
    } else if name.chars().any(char::is_control) {
        Err(Problem::bad_request("consumer: must not contain control characters").into())
    } else {
        Ok((&**name).into())
    }
}
