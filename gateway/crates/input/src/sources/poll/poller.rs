//! One poll of a URL. Only the complete body of a successful response becomes a message.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::header::{ACCEPT, ACCEPT_ENCODING, CONNECTION, CONTENT_ENCODING, WWW_AUTHENTICATE};
use hyper::{Request, Response, StatusCode, Uri};
use tidegate_base::net::connection_errors::root_cause;
use tidegate_client::failure::{ClientFailure, ClientFailureKind};
use tidegate_client::http::{EndpointClient, drain_response};
use tidegate_server::http::body_budget::BodyReservation;
use tidegate_server::http::shared_state::SharedState;
use tokio::time::{Instant, timeout_at};

use crate::sources::kind::ReaderContext;
use crate::sources::periodic::PeriodicSource;

const COMPRESSED: &str = "the response is compressed, which is not supported; do not set the header Accept-Encoding";
const DIGEST_ONLY: &str = "the endpoint requires Digest authentication, but only Basic authentication is supported";

pub(super) struct HttpPoller {
    pub(super) client: EndpointClient,
    pub(super) uri: Uri,
    pub(super) timeout: Duration,
}

impl PeriodicSource for HttpPoller {
    async fn fetch(&mut self, reader: &ReaderContext) -> Result<Vec<u8>, ClientFailure> {
        let deadline = Instant::now() + self.timeout;
        let sent = timeout_at(deadline, self.client.send(self.request())).await;
        let (response, _permit) = sent.map_err(|_| ClientFailure::timed_out(self.timeout))??;
        if !response.status().is_success() || response.status() == StatusCode::PARTIAL_CONTENT {
            return Err(self.describe_refusal(&drain_response(response).await));
        }
        if response.headers().get(CONTENT_ENCODING).is_some_and(|name| is_compression(name.as_bytes())) {
            return Err(unusable(COMPRESSED));
        }
        let body = timeout_at(deadline, read_body(&reader.context.app, response.into_body())).await;
        body.map_err(|_| unusable(format!("the response did not end within {} s", self.timeout.as_secs())))?
    }
}

impl HttpPoller {
    fn request(&self) -> Request<Bytes> {
        let mut request = Request::get(self.uri.clone()).header(ACCEPT, "*/*").header(ACCEPT_ENCODING, "identity");
        // Small devices have very few sockets, so only a TLS connection is worth keeping.
        if self.uri.scheme_str() == Some("http") {
            request = request.header(CONNECTION, "close");
        }
        request.body(Bytes::new()).expect("invariant: the URI is already parsed")
    }

    fn describe_refusal(&self, response: &Response<Bytes>) -> ClientFailure {
        let challenges = response.headers().get_all(WWW_AUTHENTICATE);
        let offers = |scheme: &[u8]| challenges.iter().any(|challenge| challenge.as_bytes().starts_with(scheme));
        // The usual advice to check the credentials would mislead.
        if offers(b"Digest") && !offers(b"Basic") { unusable(DIGEST_ONLY) } else { self.client.failure(response) }
    }
}

/// Other values of `Content-Encoding` are ignored, because some devices put their character set there.
fn is_compression(encoding: &[u8]) -> bool {
    ["gzip", "deflate", "br", "zstd"].iter().any(|name| encoding.eq_ignore_ascii_case(name.as_bytes()))
}

/// A response has the limits of a webhook's request, both by itself and together with all others.
async fn read_body(app: &SharedState, mut body: Incoming) -> Result<Vec<u8>, ClientFailure> {
    let max_bytes = app.config.limits.body_bytes;
    let mut reservation = BodyReservation::default();
    let mut payload = Vec::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| unusable(format!("the response is incomplete: {}", root_cause(&error))))?;
        let data = frame.into_data().unwrap_or_default();
        let bytes = payload.len() + data.len();
        if bytes > max_bytes {
            let advice = "check the URL, or raise limits.body_bytes";
            return Err(unusable(format!("the response has more than {max_bytes} bytes; {advice}")));
        }
        let reserved = app.body_budget.reserve(&mut reservation, bytes).await;
        reserved.map_err(|_| unusable("the gateway is receiving too many large bodies at once"))?;
        payload.extend_from_slice(&data);
    }
    // The input's quota counts only the length.
    payload.shrink_to_fit();
    Ok(payload)
}

fn unusable(reason: impl Into<String>) -> ClientFailure {
    ClientFailure::new(ClientFailureKind::Unavailable, reason)
}
