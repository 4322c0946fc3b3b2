//! A small HTTP client that buffers whole responses.

use std::error::Error;
use std::fmt::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::stream;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::Frame;
use hyper::header::{AUTHORIZATION, HeaderMap, HeaderName};
use hyper::{Method, Request, StatusCode};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;

/// An error that prevented a response.
pub(crate) type HttpError = Box<dyn Error + Send + Sync>;

/// A request body.
pub(crate) struct Body(UnsyncBoxBody<Bytes, HttpError>);

impl Body {
    /// A chunked body without a `Content-Length`.
    pub(crate) fn chunked(chunks: Vec<Vec<u8>>) -> Self {
        let frames = chunks.into_iter().map(|chunk| Ok(Frame::data(Bytes::from(chunk))));
        Self(StreamBody::new(stream::iter(frames)).boxed_unsync())
    }
}

impl<T: Into<Bytes>> From<T> for Body {
    fn from(bytes: T) -> Self {
        Self(Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync())
    }
}

/// Connection pooling is optional. Without it, a killed gateway leaves no stale connection that would fail the next
/// request.
#[derive(Clone)]
pub(crate) struct HttpClient(Client<HttpConnector, UnsyncBoxBody<Bytes, HttpError>>);

pub(crate) struct BufferedResponse {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Vec<u8>,
}

impl HttpClient {
    pub(crate) fn pooled() -> Self {
        Self(Client::builder(TokioExecutor::new()).build_http())
    }

    pub(crate) fn unpooled() -> Self {
        Self(Client::builder(TokioExecutor::new()).pool_max_idle_per_host(0).build_http())
    }

    pub(crate) async fn send(
        &self,
        method: Method,
        url: &str,
        headers: &[(&str, &str)],
        body: Body,
    ) -> Result<BufferedResponse, HttpError> {
        let mut request = Request::builder().method(method).uri(encode_url(url));
        for (name, value) in headers {
            request = request.header(HeaderName::from_bytes(name.as_bytes())?, *value);
        }
        let response = self.0.request(request.body(body.0)?).await?;
        let (parts, body) = response.into_parts();
        let body = body.collect().await?.to_bytes().to_vec();
        Ok(BufferedResponse { status: parts.status, headers: parts.headers, body })
    }
}

/// Builds the `Authorization` header for Basic credentials.
pub(crate) fn basic_auth(user: &str, password: &str) -> (&'static str, String) {
    (AUTHORIZATION.as_str(), format!("Basic {}", STANDARD.encode(format!("{user}:{password}"))))
}

/// Percent-encodes the characters that a request line cannot contain, so that tests can use readable URLs.
fn encode_url(url: &str) -> String {
    let mut encoded = String::with_capacity(url.len());
    for byte in url.bytes() {
        match byte {
            b'!' | b'#'..=b';' | b'=' | b'?'..=b'[' | b']' | b'_' | b'a'..=b'z' | b'~' => encoded.push(byte.into()),
            _ => write!(encoded, "%{byte:02X}").unwrap(),
        }
    }
    encoded
}
