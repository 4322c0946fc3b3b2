//! `/notification2/consumer`: the upgrade to the WebSocket of a consumer.

use std::time::Duration;

use axum::extract::{Request, State};
use axum::response::Response;
use hyper::{StatusCode, Uri};
use hyper_util::rt::TokioIo;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::Role;

use super::consumer_login::connecting;
use super::token_requests as tokens;
use crate::base::frame::HEADER_BYTES;
use crate::base::random::random;
use crate::base::telemetry::Connected;
use crate::cumulocity::AppState;
use crate::cumulocity::error::ApiError;
use crate::http::caller::peer;
use crate::http::problem::Problem;
use crate::http::request::query;
use crate::http::upgrade;
use crate::line::delivery::Delivery;
use crate::line::websocket;
use crate::line::websocket::Conditions;

/// Longest `consumer` name, in characters.
const NAME_CHARS: usize = 255;

/// GET with an upgrade. Who may not connect is refused here, with a status, before there is a WebSocket.
pub(crate) async fn connect(State(app): AppState, mut request: Request) -> Result<Response, ApiError> {
    upgrade::check_request(&request)?;
    let peer = peer(request.extensions())?.clone();
    let claims = match tokens::verify(&app, request.uri()) {
        Ok(claims) => claims,
        Err(unverified) => return Err(unverified.refuse(&app, &peer).await),
    };
    let refused = |reason| ApiError::new(StatusCode::UNAUTHORIZED, "security/Unauthorized", reason);
    let who = connecting(&app, &claims, member_name(request.uri())?).map_err(refused)?;
    let answer = upgrade::answer(&request, None)?;
    let attached = app.writer.attach(who).await?;
    let idle = Duration::from_secs(app.config.consumer.idle_seconds);
    let conditions = Conditions { idle, stopping: app.stopping.clone() };
    // What waits may be longer than the limit that holds now.
    let frame_bytes = app.config.limits.frame_bytes.max(attached.topic().longest() + HEADER_BYTES);
    let writer = app.writer.clone();
    let delivery = Delivery::new(attached, app.bodies.clone(), &app.epochs);
    let upgrade = hyper::upgrade::on(&mut request);
    app.consumers.spawn(async move {
        // A peer that is gone by now gives its place back.
        let Ok(upgraded) = upgrade.await else { return };
        let config = Some(websocket::config(frame_bytes));
        let _connected = Connected::new("websocket");
        let socket = WebSocketStream::from_raw_socket(TokioIo::new(upgraded), Role::Server, config).await;
        websocket::serve(socket, delivery, writer, conditions).await;
    });
    Ok(answer)
}

/// The `consumer` parameter: a name that makes sources stick to this client of a shared consumer. Without it, a name that nobody else has.
fn member_name(uri: &Uri) -> Result<Box<str>, ApiError> {
    let query = query(uri);
    let Some((_, name)) = query.iter().find(|(key, _)| key == "consumer") else {
        return Ok(format!("{:032x}", u128::from_be_bytes(random())).into());
    };
    if name.trim().is_empty() {
        Err(Problem::bad_request("consumer: must not be blank").into())
    } else if name.chars().count() > NAME_CHARS {
        Err(Problem::bad_request("consumer: must have at most 255 characters").into())
    } else if name.chars().any(char::is_control) {
        Err(Problem::bad_request("consumer: must not hold control characters").into())
    } else {
        Ok((&**name).into())
    }
}
