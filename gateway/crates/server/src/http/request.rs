//! Helpers that extract the body, the path parameters, the query and the headers of a request.

use std::borrow::Cow;
use std::pin::pin;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{FromRequestParts, Path, Request};
use bytes::{Bytes, BytesMut};
use futures_util::future::poll_immediate;
use http_body_util::BodyExt as _;
use hyper::header::{CONTENT_ENCODING, CONTENT_LENGTH, HeaderName};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Uri};
use serde::de::DeserializeOwned;
use sqlx::Sqlite;
use sqlx::pool::PoolConnection;
use tidegate_base::config::Config;
use tidegate_base::json;
use tidegate_base::text::text_encoding::BYTE_ORDER_MARK;

use super::body_budget::{BodyReservation, SMALL_BODY_BYTES};
use super::problem::{Problem, ProblemKind};
use super::shared_state::{HandlerState, SharedState};

/// The maximum size of a request body.
#[derive(Clone, Copy)]
pub struct BodyLimit {
    /// The largest size that is still accepted.
    pub bytes: usize,
    /// The setting that controls the limit, if any, for the error message.
    pub setting: Option<&'static str>,
}

impl From<usize> for BodyLimit {
    fn from(bytes: usize) -> Self {
        Self { bytes, setting: None }
    }
}

impl SharedState {
    /// The limit for a request with one object.
    pub fn body_limit(&self) -> BodyLimit {
        BodyLimit { bytes: self.config.limits.body_bytes, setting: Some("limits.body_bytes") }
    }

    /// The limit for a bulk request.
    pub fn bulk_limit(&self) -> BodyLimit {
        BodyLimit { bytes: self.config.limits.bulk_bytes, setting: Some("limits.bulk_bytes") }
    }
}

/// Returns the declared `Content-Length`. Rejects a compressed body, and a length above `limit`.
pub fn check_content_length(headers: &HeaderMap, limit: BodyLimit) -> Result<Option<usize>, Problem> {
    if headers.get_all(CONTENT_ENCODING).iter().any(|coding| !coding.as_bytes().eq_ignore_ascii_case(b"identity")) {
        return Err(Problem::unsupported_encoding());
    }
    let declared_bytes = headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
    if declared_bytes.is_some_and(|length: usize| length > limit.bytes) {
        Err(too_large(limit))
    } else {
        Ok(declared_bytes)
    }
}

/// The 413 for a body that exceeds `limit`.
pub fn too_large(limit: BodyLimit) -> Problem {
    let setting = limit.setting.map(|setting| format!(" ({setting})")).unwrap_or_default();
    Problem::too_large(format!("The body must have at most {} bytes{setting}.", limit.bytes))
}

/// The 408 for a body that did not arrive in time.
pub fn body_timeout() -> Problem {
    Problem::new(ProblemKind::Timeout, "The body did not arrive in time.")
}

/// Reads the next chunk of a body, or `None` at its end.
pub async fn next_data(body: &mut Body) -> Result<Option<Bytes>, Problem> {
    while let Some(frame) = body.frame().await {
        let Ok(frame) = frame else { return Err(Problem::bad_request("The body could not be read.")) };
        if let Ok(data) = frame.into_data() {
            return Ok(Some(data));
        }
    }
    Ok(None)
}

/// Reads a text body up to `limit` and strips a byte order mark. The result holds its share of the body budget until it
/// is dropped.
pub async fn read_body(app: &SharedState, headers: &HeaderMap, body: Body, limit: BodyLimit) -> Result<Bytes, Problem> {
    Ok(strip_byte_order_mark(read_bytes(app, headers, body, limit).await?))
}

/// Like [`read_body`], for a handler that needs nothing else from the request.
pub async fn read_request_body(app: &SharedState, request: Request, limit: BodyLimit) -> Result<Bytes, Problem> {
    let (Parts { headers, .. }, body) = request.into_parts();
    read_body(app, &headers, body, limit).await
}

/// Like [`read_body`], but returns the bytes unchanged, for bodies that may be binary.
pub async fn read_bytes(
    app: &SharedState,
    headers: &HeaderMap,
    body: Body,
    limit: BodyLimit,
) -> Result<Bytes, Problem> {
    let (bytes, reservation) = read_within_limits(app, headers, body, limit).await?;
    Ok(if reservation.is_empty() {
        bytes
    } else {
        Bytes::from_owner(ReservedBody { bytes, _reservation: reservation })
    })
}

/// Some clients unknowingly send a byte order mark. RFC 8259, 8.1 lets parsers ignore it.
fn strip_byte_order_mark(text: Bytes) -> Bytes {
    if text.starts_with(BYTE_ORDER_MARK.as_bytes()) { text.slice(BYTE_ORDER_MARK.len()..) } else { text }
}

/// A body together with its share of the body budget.
struct ReservedBody {
    bytes: Bytes,
    _reservation: BodyReservation,
}

impl AsRef<[u8]> for ReservedBody {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Like [`read_body`], but returns the reservation separately. Callers that drop the body can hold it for as long as
/// they keep the derived data.
pub async fn read_with_reservation(
    app: &SharedState,
    headers: &HeaderMap,
    body: Body,
    limit: BodyLimit,
) -> Result<(Bytes, BodyReservation), Problem> {
    let (text, reservation) = read_within_limits(app, headers, body, limit).await?;
    Ok((strip_byte_order_mark(text), reservation))
}

async fn read_within_limits(
    app: &SharedState,
    headers: &HeaderMap,
    body: Body,
    limit: BodyLimit,
) -> Result<(Bytes, BodyReservation), Problem> {
    let declared_bytes = check_content_length(headers, limit)?;
    let read = async {
        let mut body = body;
        let mut buffer = BytesMut::new();
        let mut reservation = BodyReservation::default();
        // A body that is declared as large waits for the budget at its first data. If it read its free part first, each
        // waiting connection would hold that part, and its read buffer would have grown too.
        let initial_bytes = declared_bytes.unwrap_or_default().min(SMALL_BODY_BYTES + 1);
        while let Some(data) = next_data(&mut body).await? {
            if buffer.len() + data.len() > limit.bytes {
                return Err(too_large(limit));
            }
            let needed_bytes = initial_bytes.max(buffer.len() + data.len());
            app.body_budget.reserve(&mut reservation, needed_bytes).await?;
            buffer.reserve(needed_bytes - buffer.len());
            buffer.extend_from_slice(&data);
        }
        Ok((buffer.freeze(), reservation))
    };
    let mut read = pin!(read);
    // Most bodies arrive together with the request head, and need no timer.
    if let Some(result) = poll_immediate(&mut read).await {
        return result;
    }
    let timeout = Duration::from_secs(app.config.limits.request_seconds);
    tokio::time::timeout(timeout, read).await.unwrap_or_else(|_| Err(body_timeout()))
}

/// Extracts the percent-decoded path parameters.
pub struct PathParams<T>(pub T);

impl<S: HandlerState, T: DeserializeOwned + Send> FromRequestParts<S> for PathParams<T> {
    type Rejection = S::Error;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, S::Error> {
        let params = Path::from_request_parts(parts, state).await;
        Ok(params.map(|Path(params)| Self(params)).map_err(|_| Problem::bad_request("The path is not UTF-8."))?)
    }
}

/// Percent-encodes a name for use as a path segment.
pub fn encode_path_segment(name: &str) -> String {
    let mut segment = String::with_capacity(name.len());
    for byte in name.bytes() {
        match byte {
            b'-' | b'.' | b'_' | b'~' => segment.push(byte.into()),
            _ if byte.is_ascii_alphanumeric() => segment.push(byte.into()),
            _ => segment.push_str(&format!("%{byte:02X}")),
        }
    }
    segment
}

/// Waits for a database connection for reading a list.
pub async fn acquire_list_connection(app: &SharedState) -> Result<PoolConnection<Sqlite>, Problem> {
    Ok(app.long_reads.begin().await?)
}

/// The query parameters, decoded, in order.
pub fn query(uri: &Uri) -> Vec<(Cow<'_, str>, Cow<'_, str>)> {
    form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes()).collect()
}

/// The first non-empty value of the query parameter `name`.
pub fn parameter<'a>(query: &'a [(Cow<'_, str>, Cow<'_, str>)], name: &str) -> Option<&'a str> {
    query.iter().find(|(key, value)| key == name && !value.is_empty()).map(|(_, value)| &**value)
}

/// Whether an `Accept` or `Accept-Encoding` header names `value` with a weight above 0. Wildcards do not count.
pub fn accepts(headers: &HeaderMap, name: &HeaderName, value: &str) -> bool {
    let is_zero_weight = |parameter: &str| parameter.strip_prefix("q=").is_some_and(|weight| weight.parse() == Ok(0.0));
    list_items(headers, name).any(|item| {
        let mut parts = item.split(';').map(str::trim);
        parts.next().is_some_and(|first| first.eq_ignore_ascii_case(value)) && !parts.any(is_zero_weight)
    })
}

/// The items of a header that is a comma-separated list.
pub fn list_items<'h>(headers: &'h HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'h str> + use<'h> {
    let values = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim)
}

/// The configured limits for JSON from clients.
pub fn json_limits(config: &Config) -> json::JsonLimits {
    json::JsonLimits {
        depth: config.limits.json_depth,
        elements: config.limits.bulk_count,
        ..json::JsonLimits::default()
    }
}
