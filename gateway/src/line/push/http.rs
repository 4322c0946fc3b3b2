//! Push over HTTP. Each message is a POST, and a 2xx status confirms its delivery.
//!
//! Consumers with the same endpoint share a limited number of connections.

use std::collections::HashMap;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::header::{ACCEPT, CONTENT_TYPE, HeaderName, HeaderValue, LOCATION, RETRY_AFTER, USER_AGENT};
use hyper::{HeaderMap, Request, Response, StatusCode, Uri};
use hyper_util::client::legacy;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tower_service::Service;
use url::Url;

use super::connector::Connector;
use super::endpoint::Endpoint;
use super::lane::{Failure, FailureKind, Lane, Parcel};
use crate::base::clock::Clock;
use crate::base::config;
use crate::base::outgoing_connections::OutgoingStream;

const HEAD_BYTES: usize = 64 << 10;
/// A response body is drained, within these limits, so that its connection can be reused.
const ANSWER_BYTES: usize = 64 << 10;
const ANSWER_WAIT: Duration = Duration::from_secs(1);
/// How long an idle connection stays in the pool.
const POOL_IDLE: Duration = Duration::from_secs(30);
/// Limits for fetching a document.
const DOCUMENT_BYTES: usize = 1 << 20;
const REDIRECTS: usize = 3;
const AGENT: &str = concat!("Tidegate/", env!("CARGO_PKG_VERSION"));
/// Upper bound on the delay that an endpoint can request with `Retry-After`.
const RETRY_AFTER_MOST: Duration = Duration::from_secs(3600);

/// Posts messages to HTTP endpoints. Cheap to clone.
#[derive(Clone)]
pub(super) struct Client(Arc<Shared>);

struct Shared {
    client: legacy::Client<Connections, Full<Bytes>>,
    connector: Connector,
    clock: Clock,
    timeout: Duration,
    connections: usize,
    /// Limits the concurrent requests to each endpoint that is in use.
    places: Mutex<HashMap<Endpoint, Weak<Semaphore>>>,
}

/// One consumer's transport to an HTTP endpoint.
struct Posts {
    client: Client,
    uri: Uri,
    headers: HeaderMap,
    places: Arc<Semaphore>,
    timeout: Duration,
}

impl Client {
    /// Creates a client from the `push` settings.
    pub(super) fn new(settings: &config::PushConfig, connector: Connector, clock: Clock) -> Self {
        let client = legacy::Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(POOL_IDLE)
            .pool_max_idle_per_host(settings.connections_per_endpoint)
            .http1_max_buf_size(HEAD_BYTES)
            // Some receivers treat header names as case-sensitive.
            .http1_title_case_headers(true)
            .build(Connections(connector.clone()));
        Self(Arc::new(Shared {
            client,
            connector,
            clock,
            timeout: Duration::from_secs(settings.timeout_seconds),
            connections: settings.connections_per_endpoint,
            places: Mutex::default(),
        }))
    }

    /// Creates a transport that sends `headers` with each request. `timeout` can only shorten the configured timeout.
    pub(super) fn lane(
        &self,
        uri: Uri,
        headers: &[(Box<str>, HeaderValue)],
        timeout: Option<Duration>,
    ) -> Arc<dyn Lane> {
        let mut all = self.0.places.lock().unwrap_or_else(PoisonError::into_inner);
        let endpoint = Endpoint::of(&uri);
        let places = all.get(&endpoint).and_then(Weak::upgrade).unwrap_or_else(|| {
            all.retain(|_, places| places.strong_count() > 0);
            let places = Arc::new(Semaphore::new(self.0.connections));
            all.insert(endpoint, Arc::downgrade(&places));
            places
        });
        let header = |(name, value): &(Box<str>, HeaderValue)| Some((name.parse().ok()?, value.clone()));
        let headers = headers.iter().filter_map(header).collect();
        let timeout = timeout.unwrap_or(self.0.timeout).min(self.0.timeout);
        Arc::new(Posts { client: self.clone(), uri, headers, places, timeout })
    }

    /// Fetches a document, following redirects to allowed addresses.
    ///
    /// # Errors
    /// Returns the reason for the failure as text.
    pub(super) async fn get(&self, url: &str, accept: &'static str) -> Result<Bytes, String> {
        let Shared { client, connector, timeout: longest, .. } = &*self.0;
        let mut uri = url.parse::<Uri>().map_err(|error| error.to_string())?;
        for _ in 0..=REDIRECTS {
            if !matches!(uri.scheme_str(), Some("http" | "https")) {
                return Err("must begin with https:// or http://".to_owned());
            }
            let endpoint = Endpoint::of(&uri);
            connector.check(&endpoint).map_err(|invalid| invalid.reason)?;
            let request = Request::get(uri.clone()).header(ACCEPT, accept).header(USER_AGENT, AGENT);
            let request = request.body(Full::default()).expect("invariant: the URI is already parsed");
            let answer = timeout(*longest, async {
                let answer =
                    client.request(request).await.map_err(|error| connector.broken(&error, &endpoint).reason)?;
                let (head, body) = answer.into_parts();
                let body = Limited::new(body, DOCUMENT_BYTES).collect().await.map_err(|error| error.to_string())?;
                Ok::<_, String>((head, body.to_bytes()))
            });
            let (head, body) = answer.await.map_err(|_| Failure::late(*longest).reason)??;
            if head.status.is_success() {
                return Ok(body);
            }
            let next = head.headers.get(LOCATION).filter(|_| head.status.is_redirection());
            uri = next
                .and_then(|next| resolve(&uri, next.to_str().ok()?))
                .ok_or_else(|| format!("answered {}", head.status))?;
        }
        Err(format!("has more than {REDIRECTS} redirects"))
    }

    async fn post(self, uri: Uri, headers: HeaderMap, parcel: Parcel, longest: Duration) -> Result<(), Failure> {
        let endpoint = Endpoint::of(&uri);
        let mut request =
            Request::post(uri).body(Full::new(parcel.body)).expect("invariant: the URI is already parsed");
        request.headers_mut().insert(USER_AGENT, HeaderValue::from_static(AGENT));
        request.headers_mut().extend(headers);
        // Names and ids have no control characters, so no header is dropped here.
        request.headers_mut().extend(parcel.headers.into_iter().filter_map(|(name, value)| {
            Some((HeaderName::from_bytes(name.as_bytes()).ok()?, HeaderValue::from_bytes(value.as_bytes()).ok()?))
        }));
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(parcel.media_type));
        let Shared { client, connector, clock, .. } = &*self.0;
        match timeout(longest, client.request(request)).await {
            Ok(Ok(response)) => answered(response, clock.now_ms()).await,
            Ok(Err(error)) => Err(connector.broken(&error, &endpoint)),
            Err(_) => Err(Failure::late(longest)),
        }
    }
}

/// The target of a redirect. `Location` may be relative to the URI of the request (RFC 9110, section 10.2.2).
fn resolve(base: &Uri, location: &str) -> Option<Uri> {
    Url::parse(&base.to_string()).ok()?.join(location).ok()?.as_str().parse().ok()
}

impl Lane for Posts {
    /// One message at a time, to keep the order across retries.
    fn window(&self) -> usize {
        1
    }

    /// Waits for a permit of the endpoint, then POSTs the message with its own and the target's headers. Any status
    /// other than 2xx is a failure. Redirects are not followed.
    fn send(&self, parcel: Parcel) -> BoxFuture<'static, Result<(), Failure>> {
        let (client, places) = (self.client.clone(), self.places.clone());
        let (uri, headers, timeout) = (self.uri.clone(), self.headers.clone(), self.timeout);
        Box::pin(async move {
            let _place = places.acquire().await;
            client.post(uri, headers, parcel, timeout).await
        })
    }
}

/// Converts a response to the result of the attempt. The body is only read so that the connection can be reused.
async fn answered(response: Response<hyper::body::Incoming>, now_ms: i64) -> Result<(), Failure> {
    let (head, body) = response.into_parts();
    let _ = timeout(ANSWER_WAIT, Limited::new(body, ANSWER_BYTES).collect()).await;
    if head.status.is_success() {
        return Ok(());
    }
    let asked = head.headers.get(RETRY_AFTER).and_then(|value| retry_after(value.to_str().ok()?, now_ms));
    let reason = format!("the endpoint answered {}", head.status);
    let kind = kind(head.status);
    // A redirect means that the address is wrong, whatever the message.
    let is_of_message = kind == FailureKind::Refused && head.status.is_client_error();
    Err(Failure { kind, reason, retry_after: asked, is_of_message })
}

/// 408, 425, 429 and 5xx are temporary. Other 3xx and 4xx statuses mean that the request or the address is wrong.
fn kind(status: StatusCode) -> FailureKind {
    let busy = [StatusCode::REQUEST_TIMEOUT, StatusCode::TOO_EARLY, StatusCode::TOO_MANY_REQUESTS];
    if status.is_server_error() || busy.contains(&status) { FailureKind::Unavailable } else { FailureKind::Refused }
}

/// `Retry-After` (RFC 9110, section 10.2.3): seconds, or a date.
fn retry_after(value: &str, now_ms: i64) -> Option<Duration> {
    let wait = match value.parse() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => {
            let at = httpdate::parse_http_date(value).ok()?.duration_since(SystemTime::UNIX_EPOCH).ok()?;
            at.saturating_sub(Duration::from_millis(now_ms.try_into().unwrap_or_default()))
        }
    };
    Some(wait.min(RETRY_AFTER_MOST))
}

/// Opens connections for hyper's pool.
#[derive(Clone)]
struct Connections(Connector);

impl Service<Uri> for Connections {
    type Response = TokioIo<Box<dyn OutgoingStream>>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connector = self.0.clone();
        Box::pin(async move { connector.connect(&Endpoint::of(&uri)).await.map(TokioIo::new) })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn only_what_may_pass_by_itself_is_unavailable() {
        for status in [408, 425, 429, 500, 502, 503, 507] {
            assert_eq!(kind(StatusCode::from_u16(status).unwrap()), FailureKind::Unavailable, "{status}");
        }
        for status in [300, 301, 307, 400, 401, 404, 410, 422] {
            assert_eq!(kind(StatusCode::from_u16(status).unwrap()), FailureKind::Refused, "{status}");
        }
    }

    // RFC 9110, section 10.2.3.
    #[test]
    fn an_endpoint_asks_to_wait_in_seconds_or_until_a_date() {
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
            assert_eq!(retry_after(value, now_ms), seconds.map(Duration::from_secs), "{value}");
        }
    }
}
