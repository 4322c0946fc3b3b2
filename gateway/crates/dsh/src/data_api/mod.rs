//! `/data/v0`: publishing and reading latest values over HTTP, authenticated with an MQTT token.

mod content_types;
pub(crate) mod multi;
pub(crate) mod single;

use std::sync::Arc;

use axum::extract::FromRequestParts;
use hyper::HeaderMap;
use hyper::header::HeaderName;
use hyper::http::request::Parts;
use tidegate_server::http::caller::client_connection;
use tidegate_server::http::problem::{Problem, ProblemKind};

use super::DshState;
use super::access::permissions::split_topic;
use super::access::token_handlers::{bearer_token, count_login, refuse_missing_credentials, refuse_token};
use super::access::tokens::MqttClaims;
use super::error::Error;
use super::streams::Stream;

/// Extractor that verifies the request's MQTT token.
pub(crate) struct AuthenticatedClient(MqttClaims);

impl FromRequestParts<Arc<DshState>> for AuthenticatedClient {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, app: &Arc<DshState>) -> Result<Self, Error> {
        let peer = client_connection(&parts.extensions)?;
        let Some(token) = bearer_token(&parts.headers) else {
            return Err(refuse_missing_credentials(
                app,
                peer,
                "An MQTT token is required. Send it as Authorization: Bearer.",
            ));
        };
        match app.access.tokens.verify_mqtt(token, app.clock.now_ms()) {
            Ok(claims) => {
                count_login(app, peer, &claims.tenant);
                Ok(Self(claims))
            }
            Err(error) => Err(refuse_token(app, peer, &error).await),
        }
    }
}

/// Resolves a topic or filter such as `/tt/weather/a/#` to its stream and the part after the stream name.
fn find_stream<'t>(app: &DshState, topic: &'t str) -> Result<(Arc<Stream>, &'t str), Error> {
    let (name, rest) = split_topic(topic).ok_or_else(|| invalid_topic(topic))?;
    let stream = app.streams.get(name).ok_or_else(|| Error::not_found(format!("There is no stream '{name}'.")))?;
    Ok((stream, rest))
}

fn header_text<'h>(headers: &'h HeaderMap, name: &HeaderName) -> Option<&'h str> {
    headers.get(name)?.to_str().ok()
}

fn invalid_topic(topic: &str) -> Error {
    let truncated: String = topic.chars().take(100).collect();
    Error::not_found(format!("'{truncated}' is not a valid topic; use the form /tt/STREAM/a/b."))
}

fn forbidden(action: &str, topic: &str) -> Error {
    Problem::new(ProblemKind::Forbidden, format!("The token does not allow the client to {action} {topic}.")).into()
}

fn bad_request(message: impl Into<std::borrow::Cow<'static, str>>) -> Error {
    Problem::new(ProblemKind::BadRequest, message).into()
}
