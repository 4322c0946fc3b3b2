//! `/data/v0/single/tt/STREAM/TOPIC`: publishes, reads or clears the value of one topic.

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use hyper::header::{ACCEPT, CONTENT_TYPE};
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode, Uri};
use tidegate_server::http::problem::{Problem, ProblemKind};
use tidegate_server::http::request::{PathParams, query, read_bytes};

use super::content_types::PayloadEncoding;
use super::{AuthenticatedClient, bad_request, find_stream, forbidden, header_text, invalid_topic};
use crate::access::permissions::split_topic;
use crate::error::Error;
use crate::limits::MAX_PAYLOAD_BYTES;
use crate::live::check_key;
use crate::log::Qos;
use crate::settings::DshConfig;
use crate::streams::{NewPublication, StreamPublisher};
use crate::{DshState, DshStateExtractor};

/// POST: publishes a value, which becomes the latest one unless `retained` is false.
pub(crate) async fn publish(
    State(app): DshStateExtractor,
    client: AuthenticatedClient,
    PathParams(path): PathParams<String>,
    request: Request,
) -> Result<Response, Error> {
    let topic = topic_from_path(&path)?;
    if !client.0.permissions.may_publish(&topic) {
        return Err(forbidden("publish to", &topic));
    }
    let (Parts { headers, uri, .. }, body) = request.into_parts();
    let (qos, retained) = parse_options(&uri)?;
    let Some(encoding) = PayloadEncoding::from_content_type(header_text(&headers, &CONTENT_TYPE)) else {
        let message = "Send JSON as text/plain. The other supported types are application/octet-stream and base64.";
        return Err(Problem::new(ProblemKind::UnsupportedMediaType, message).into());
    };
    // Base64 uses four characters for three bytes.
    let limit =
        if encoding == PayloadEncoding::Base64 { MAX_PAYLOAD_BYTES.div_ceil(3) * 4 + 2 } else { MAX_PAYLOAD_BYTES };
    let body = read_bytes(&app, &headers, body, limit.into()).await?;
    let payload = encoding.decode(body).ok_or_else(|| bad_request("The body is not base64."))?;
    if payload.len() > MAX_PAYLOAD_BYTES {
        return Err(Problem::too_large(format!("The payload must have at most {MAX_PAYLOAD_BYTES} bytes.")).into());
    }
    // As in MQTT, an empty retained payload clears the latest value.
    let payload = Some(payload).filter(|payload| !(retained && payload.is_empty()));
    write(&app, &client, &topic, payload, retained, qos).await
}

/// DELETE: clears the latest value.
pub(crate) async fn clear(
    State(app): DshStateExtractor,
    client: AuthenticatedClient,
    PathParams(path): PathParams<String>,
) -> Result<Response, Error> {
    let topic = topic_from_path(&path)?;
    if !client.0.permissions.may_publish(&topic) {
        return Err(forbidden("publish to", &topic));
    }
    write(&app, &client, &topic, None, true, Qos::Reliable).await
}

/// GET: the latest value.
pub(crate) async fn get(
    State(app): DshStateExtractor,
    client: AuthenticatedClient,
    PathParams(path): PathParams<String>,
    headers: HeaderMap,
) -> Result<Response, Error> {
    let topic = topic_from_path(&path)?;
    if !client.0.permissions.may_subscribe(&topic) {
        return Err(forbidden("subscribe to", &topic));
    }
    let encoding = PayloadEncoding::from_accept(header_text(&headers, &ACCEPT)).ok_or_else(|| {
        not_acceptable("Accept must name one of text/plain, application/json, application/octet-stream and base64.")
    })?;
    let (stream, key) = find_stream(&app, &topic)?;
    let latest = stream.live.latest(key).into_iter().next().map(|(_, latest)| Bytes::copy_from_slice(&latest.payload));
    let payload = latest.ok_or_else(|| Error::not_found(format!("{topic} has no latest value.")))?;
    let body = encoding.encode(&payload);
    let body =
        body.ok_or_else(|| not_acceptable("The value is not text; ask for application/octet-stream or base64."))?;
    Ok(([(CONTENT_TYPE, encoding.as_str())], body).into_response())
}

async fn write(
    app: &DshState,
    AuthenticatedClient(client): &AuthenticatedClient,
    topic: &str,
    payload: Option<Bytes>,
    retained: bool,
    qos: Qos,
) -> Result<Response, Error> {
    let (stream, key) = find_stream(app, topic)?;
    if app.access.rate_limiter.try_acquire(client).is_err() {
        let limit = app.config.section::<DshConfig>().messages_per_second;
        let message = format!("A client may publish at most {limit} messages per second (dsh.messages_per_second).");
        return Err(Problem {
            header: Some(("retry-after", "1")),
            ..Problem::new(ProblemKind::TooManyRequests, message)
        }
        .into());
    }
    let publisher = StreamPublisher::client(&client.tenant, &client.client_id);
    let message = NewPublication { key: key.into(), payload, retained, qos, ..NewPublication::default() };
    stream.publish(&publisher, message).await.await?;
    Ok(StatusCode::OK.into_response())
}

/// Converts a path parameter to a topic by restoring the leading slash, and validates it.
fn topic_from_path(path: &str) -> Result<String, Error> {
    let topic = format!("/{path}");
    let Some((_, key)) = split_topic(&topic).filter(|(stream, key)| !stream.is_empty() && !key.is_empty()) else {
        return Err(invalid_topic(&topic));
    };
    if topic.contains(['+', '#']) {
        return Err(bad_request("A single topic cannot contain + or #. Use /data/v0/multi for filters."));
    }
    check_key(key).map_err(|reason| bad_request(format!("The topic cannot be used: {reason}.")))?;
    Ok(topic)
}

fn parse_options(uri: &Uri) -> Result<(Qos, bool), Error> {
    let (mut qos, mut retained) = (Qos::Reliable, true);
    for (name, value) in query(uri) {
        match (&*name, &*value) {
            ("qos", "0") => qos = Qos::BestEffort,
            ("qos", "1") => qos = Qos::Reliable,
            ("retained", "true") => retained = true,
            ("retained", "false") => retained = false,
            ("qos", _) => return Err(bad_request("qos: must be 0 or 1.")),
            ("retained", _) => return Err(bad_request("retained: must be true or false.")),
            _ => return Err(bad_request("Unknown query parameter. Only qos and retained are supported.")),
        }
    }
    Ok((qos, retained))
}

fn not_acceptable(message: &'static str) -> Problem {
    Problem::new(ProblemKind::NotAcceptable, message)
}
