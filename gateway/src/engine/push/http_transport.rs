//! Push over HTTP. Each message is a POST, and a 2xx status confirms its delivery.
//!
//! Consumers with the same endpoint share a limited number of connections.

use std::collections::HashMap;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::header::{ACCEPT, CONTENT_TYPE, HeaderName, HeaderValue, LOCATION, RETRY_AFTER, USER_AGENT};
use hyper::{HeaderMap, Request, Response, StatusCode, Uri};
use hyper_util::client::legacy;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tower_service::Service;
use url::Url;

use super::connector::PushConnector;
use super::endpoint::PushEndpoint;
use super::transport::{OutgoingMessage, PushFailure, PushFailureKind, PushTransport};
use crate::base::clock::Clock;
use crate::base::config;
use crate::base::outgoing_connections::OutgoingStream;

const MAX_RESPONSE_HEADER_BYTES: usize = 64 << 10;
/// A response body is drained, within these limits, so that its connection can be reused.
const MAX_DRAIN_BYTES: usize = 64 << 10;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// How long an idle connection stays in the pool.
const POOL_IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Limits for fetching a document.
const MAX_DOCUMENT_BYTES: usize = 1 << 20;
const MAX_REDIRECTS: usize = 3;
const USER_AGENT_VALUE: &str = concat!("Tidegate/", env!("CARGO_PKG_VERSION"));
/// Upper bound on the delay that an endpoint can request with `Retry-After`.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(3600);

/// Posts messages to HTTP endpoints. Cheap to clone.
#[derive(Clone)]
pub(super) struct HttpPushClient(Arc<HttpClientState>);

struct HttpClientState {
    client: legacy::Client<PoolConnector, Full<Bytes>>,
    connector: PushConnector,
    clock: Clock,
    timeout: Duration,
    max_connections: usize,
    /// Limits the concurrent requests to each endpoint that is in use.
    permits: Mutex<HashMap<PushEndpoint, Weak<Semaphore>>>,
}

/// One consumer's transport to an HTTP endpoint.
struct HttpTransport {
    client: HttpPushClient,
    uri: Uri,
    headers: HeaderMap,
    permits: Arc<Semaphore>,
    timeout: Duration,
}

impl HttpPushClient {
    /// Creates a client from the `push` settings.
    pub(super) fn new(settings: &config::PushConfig, connector: PushConnector, clock: Clock) -> Self {
        let client = legacy::Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(POOL_IDLE_TIMEOUT)
            .pool_max_idle_per_host(settings.connections_per_endpoint)
            .http1_max_buf_size(MAX_RESPONSE_HEADER_BYTES)
            // Some receivers treat header names as case-sensitive.
            .http1_title_case_headers(true)
            .build(PoolConnector(connector.clone()));
        Self(Arc::new(HttpClientState {
            client,
            connector,
            clock,
            timeout: Duration::from_secs(settings.timeout_seconds),
            max_connections: settings.connections_per_endpoint,
            permits: Mutex::default(),
        }))
    }

    /// Creates a transport that sends `headers` with each request. `timeout` can only shorten the configured timeout.
    pub(super) fn transport(
        &self,
        uri: Uri,
        headers: &[(Box<str>, HeaderValue)],
        timeout: Option<Duration>,
    ) -> Arc<dyn PushTransport> {
        let mut by_endpoint = self.0.permits.lock();
        let endpoint = PushEndpoint::from_uri(&uri);
        let permits = by_endpoint.get(&endpoint).and_then(Weak::upgrade).unwrap_or_else(|| {
            by_endpoint.retain(|_, permits| permits.strong_count() > 0);
            let permits = Arc::new(Semaphore::new(self.0.max_connections));
            by_endpoint.insert(endpoint, Arc::downgrade(&permits));
            permits
        });
        let header = |(name, value): &(Box<str>, HeaderValue)| Some((name.parse().ok()?, value.clone()));
        let headers = headers.iter().filter_map(header).collect();
        let timeout = timeout.unwrap_or(self.0.timeout).min(self.0.timeout);
        Arc::new(HttpTransport { client: self.clone(), uri, headers, permits, timeout })
    }

    /// Fetches a document, following redirects to allowed addresses.
    ///
    /// # Errors
    /// Returns the reason for the failure as text.
    pub(super) async fn get(&self, url: &str, accept: &'static str) -> Result<Bytes, String> {
        let HttpClientState { client, connector, timeout: time_limit, .. } = &*self.0;
        let mut uri = url.parse::<Uri>().map_err(|error| error.to_string())?;
        for _ in 0..=MAX_REDIRECTS {
            if !matches!(uri.scheme_str(), Some("http" | "https")) {
                return Err("must begin with https:// or http://".to_owned());
            }
            let endpoint = PushEndpoint::from_uri(&uri);
            connector.check(&endpoint).map_err(|invalid| invalid.reason)?;
            let request = Request::get(uri.clone()).header(ACCEPT, accept).header(USER_AGENT, USER_AGENT_VALUE);
            let request = request.body(Full::default()).expect("invariant: the URI is already parsed");
            let response = timeout(*time_limit, async {
                let response =
                    client.request(request).await.map_err(|error| connector.to_failure(&error, &endpoint).reason)?;
                let (parts, body) = response.into_parts();
                let body = Limited::new(body, MAX_DOCUMENT_BYTES).collect().await.map_err(|error| error.to_string())?;
                Ok::<_, String>((parts, body.to_bytes()))
            });
            let (parts, body) = response.await.map_err(|_| PushFailure::timed_out(*time_limit).reason)??;
            if parts.status.is_success() {
                return Ok(body);
            }
            let location = parts.headers.get(LOCATION).filter(|_| parts.status.is_redirection());
            uri = location
                .and_then(|location| resolve_redirect(&uri, location.to_str().ok()?))
                .ok_or_else(|| format!("answered {}", parts.status))?;
        }
        Err(format!("has more than {MAX_REDIRECTS} redirects"))
    }

    async fn post(
        self,
        uri: Uri,
        headers: HeaderMap,
        message: OutgoingMessage,
        time_limit: Duration,
    ) -> Result<(), PushFailure> {
        let endpoint = PushEndpoint::from_uri(&uri);
        let mut request =
            Request::post(uri).body(Full::new(message.body)).expect("invariant: the URI is already parsed");
        request.headers_mut().insert(USER_AGENT, HeaderValue::from_static(USER_AGENT_VALUE));
        request.headers_mut().extend(headers);
        // Names and ids have no control characters, so no header is dropped here.
        request.headers_mut().extend(message.headers.into_iter().filter_map(|(name, value)| {
            Some((HeaderName::from_bytes(name.as_bytes()).ok()?, HeaderValue::from_bytes(value.as_bytes()).ok()?))
        }));
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(message.media_type));
        let HttpClientState { client, connector, clock, .. } = &*self.0;
        match timeout(time_limit, client.request(request)).await {
            Ok(Ok(response)) => check_response(response, clock.now_ms()).await,
            Ok(Err(error)) => Err(connector.to_failure(&error, &endpoint)),
            Err(_) => Err(PushFailure::timed_out(time_limit)),
        }
    }
}

/// The target of a redirect. `Location` may be relative to the URI of the request (RFC 9110, section 10.2.2).
fn resolve_redirect(base: &Uri, location: &str) -> Option<Uri> {
    Url::parse(&base.to_string()).ok()?.join(location).ok()?.as_str().parse().ok()
}

impl PushTransport for HttpTransport {
    /// One message at a time, to keep the order across retries.
    fn window(&self) -> usize {
        1
    }

    /// Waits for a permit of the endpoint, then POSTs the message with its own and the target's headers. Any status
    /// other than 2xx is a failure. Redirects are not followed.
    fn send(&self, message: OutgoingMessage) -> BoxFuture<'static, Result<(), PushFailure>> {
        let (client, permits) = (self.client.clone(), self.permits.clone());
        let (uri, headers, timeout) = (self.uri.clone(), self.headers.clone(), self.timeout);
        Box::pin(async move {
            let _permit = permits.acquire().await;
            client.post(uri, headers, message, timeout).await
        })
    }
}

/// Converts a response to the result of the attempt. The body is only read so that the connection can be reused.
async fn check_response(response: Response<hyper::body::Incoming>, now_ms: i64) -> Result<(), PushFailure> {
    let (parts, body) = response.into_parts();
    let _ = timeout(DRAIN_TIMEOUT, Limited::new(body, MAX_DRAIN_BYTES).collect()).await;
    if parts.status.is_success() {
        return Ok(());
    }
    let requested_delay =
        parts.headers.get(RETRY_AFTER).and_then(|value| parse_retry_after(value.to_str().ok()?, now_ms));
    let reason = format!("the endpoint answered {}", parts.status);
    let kind = classify_status(parts.status);
    // A redirect means that the address is wrong, whatever the message.
    let is_message_specific = kind == PushFailureKind::Refused && parts.status.is_client_error();
    Err(PushFailure { kind, reason, retry_after: requested_delay, is_message_specific })
}

/// 408, 425, 429 and 5xx are temporary. Other 3xx and 4xx statuses mean that the request or the address is wrong.
fn classify_status(status: StatusCode) -> PushFailureKind {
    let temporary = [StatusCode::REQUEST_TIMEOUT, StatusCode::TOO_EARLY, StatusCode::TOO_MANY_REQUESTS];
    if status.is_server_error() || temporary.contains(&status) {
        PushFailureKind::Unavailable
    } else {
        PushFailureKind::Refused
    }
}

/// `Retry-After` (RFC 9110, section 10.2.3): seconds, or a date.
fn parse_retry_after(value: &str, now_ms: i64) -> Option<Duration> {
    let delay = match value.parse() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => {
            let retry_at = httpdate::parse_http_date(value).ok()?.duration_since(SystemTime::UNIX_EPOCH).ok()?;
            retry_at.saturating_sub(Duration::from_millis(now_ms.try_into().unwrap_or_default()))
        }
    };
    Some(delay.min(MAX_RETRY_AFTER))
}

/// Opens connections for hyper's pool.
#[derive(Clone)]
struct PoolConnector(PushConnector);

impl Service<Uri> for PoolConnector {
    type Response = TokioIo<Box<dyn OutgoingStream>>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connector = self.0.clone();
        Box::pin(async move { connector.connect(&PushEndpoint::from_uri(&uri)).await.map(TokioIo::new) })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn only_temporary_statuses_are_unavailable() {
        for status in [408, 425, 429, 500, 502, 503, 507] {
            assert_eq!(
                classify_status(StatusCode::from_u16(status).unwrap()),
                PushFailureKind::Unavailable,
                "{status}"
            );
        }
        for status in [300, 301, 307, 400, 401, 404, 410, 422] {
            assert_eq!(classify_status(StatusCode::from_u16(status).unwrap()), PushFailureKind::Refused, "{status}");
        }
    }

    // RFC 9110, section 10.2.3.
    #[test]
    fn retry_after_accepts_seconds_and_dates() {
        let now_ms = (784_111_777 - 30) * 1000;
        for (value, seconds) in [
            ("0", Some(0)),
            ("120", Some(120)),
            ("Sun, 06 Nov 1994 08:49:37 GMT", Some(30)),
            ("Sunday, 06-Nov-94 08:49:37 GMT", Some(30)),
            ("Sat, 05 Nov 1994 08:49:37 GMT", Some(0)),
            ("99999999", Some(3600)),
            ("Sun, 06 Nov 2044 08:49:37 GMT", Some(3600)),
            ("-1", None),
            ("soon", None),
        ] {
            assert_eq!(parse_retry_after(value, now_ms), seconds.map(Duration::from_secs), "{value}");
        }
    }
}
