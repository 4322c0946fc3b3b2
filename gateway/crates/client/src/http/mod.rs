//! The HTTP client of outputs, and of inputs that poll.
//!
//! Consumers with the same endpoint share a limited number of connections.

pub mod credentials;
pub(crate) mod status;
pub mod uri;

use std::collections::HashMap;
use std::error::Error;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::header::{ACCEPT, HeaderValue, LOCATION, USER_AGENT};
use hyper::{HeaderMap, Request, Response, Uri};
use hyper_util::client::legacy;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use tidegate_base::clock::Clock;
use tidegate_base::config;
use tidegate_base::net::outgoing_connections::OutgoingStream;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;
use tower_service::Service;
use url::Url;

use self::status::response_failure;
use super::connection_options::ConnectionOptions;
use super::connector::ClientConnector;
use super::endpoint::RemoteEndpoint;
use super::failure::{ClientFailure, ClientFailureKind, Suspicion, transfer_allowance};
use super::secret_filter::SecretFilter;

const MAX_RESPONSE_HEADER_BYTES: usize = 64 << 10;
/// Limits on reading a response body that is needed only for an error text, or so that the connection can be reused.
const MAX_DRAIN_BYTES: usize = 64 << 10;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// Limit on a response body that the caller needs.
const MAX_RESPONSE_BYTES: usize = 16 << 20;
/// How long an idle connection stays in the pool.
const POOL_IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Limits for fetching a document.
const MAX_DOCUMENT_BYTES: usize = 1 << 20;
const MAX_REDIRECTS: usize = 3;
const USER_AGENT_VALUE: &str = concat!("Tidegate/", env!("CARGO_PKG_VERSION"));

type ConnectionPool = legacy::Client<PoolConnector, Full<Bytes>>;

/// Creates clients for HTTP endpoints, and fetches documents.
pub struct OutgoingHttpClient {
    /// For consumers without connection options.
    shared_pool: ConnectionPool,
    connector: ClientConnector,
    clock: Clock,
    timeout: Duration,
    max_connections: usize,
    /// Limits the concurrent requests to each endpoint that is in use.
    permits: Mutex<HashMap<RemoteEndpoint, Weak<Semaphore>>>,
}

/// What one consumer adds to its requests.
#[derive(Default)]
pub struct RequestOptions {
    /// Sent with every request.
    pub headers: HeaderMap,
    /// Certificates and proxy. With any of them set, the client gets a connection pool of its own.
    pub connection: ConnectionOptions,
    /// Redacts credentials in error texts.
    pub secrets: SecretFilter,
    /// Can only shorten the configured timeout, and applies to requests of any size.
    pub timeout: Option<Duration>,
}

/// The extension of a request with several messages. It gets no extra time for its size, because it can be split.
#[derive(Clone, Copy)]
pub struct SplittableRequest;

/// The extension of a request that the endpoint may hold for this long. It does not count towards the limit on
/// concurrent requests, because it would block the others.
#[derive(Clone, Copy)]
pub struct LongPoll(pub Duration);

/// One consumer's client for its endpoint. Cheap to clone.
#[derive(Clone)]
pub struct EndpointClient(Arc<EndpointState>);

struct EndpointState {
    pool: ConnectionPool,
    connector: ClientConnector,
    endpoint: RemoteEndpoint,
    headers: HeaderMap,
    secrets: SecretFilter,
    permits: Arc<Semaphore>,
    timeout: Duration,
    has_own_timeout: bool,
    clock: Clock,
}

impl OutgoingHttpClient {
    /// Creates a client from the `push` settings.
    pub fn new(settings: &config::OutgoingConfig, connector: ClientConnector, clock: Clock) -> Self {
        Self {
            shared_pool: create_pool(&connector, settings.connections_per_endpoint),
            connector,
            clock,
            timeout: Duration::from_secs(settings.timeout_seconds),
            max_connections: settings.connections_per_endpoint,
            permits: Mutex::default(),
        }
    }

    /// Creates a client that shares its limit on concurrent requests with all others for `endpoint`.
    pub fn client_for(&self, endpoint: RemoteEndpoint, options: RequestOptions) -> EndpointClient {
        let RequestOptions { headers, connection, secrets, timeout } = options;
        // A connection that was opened with one consumer's certificate or proxy must not serve another consumer.
        let (pool, connector) = if connection == ConnectionOptions::default() {
            (self.shared_pool.clone(), self.connector.clone())
        } else {
            let connector = self.connector.with_options(&connection);
            (create_pool(&connector, self.max_connections), connector)
        };
        EndpointClient(Arc::new(EndpointState {
            pool,
            connector,
            permits: self.permits_for(&endpoint),
            endpoint,
            headers,
            secrets,
            timeout: timeout.unwrap_or(self.timeout).min(self.timeout),
            has_own_timeout: timeout.is_some(),
            clock: self.clock.clone(),
        }))
    }

    fn permits_for(&self, endpoint: &RemoteEndpoint) -> Arc<Semaphore> {
        let mut by_endpoint = self.permits.lock();
        by_endpoint.get(endpoint).and_then(Weak::upgrade).unwrap_or_else(|| {
            by_endpoint.retain(|_, permits| permits.strong_count() > 0);
            let permits = Arc::new(Semaphore::new(self.max_connections));
            by_endpoint.insert(endpoint.clone(), Arc::downgrade(&permits));
            permits
        })
    }

    /// Fetches a document, following redirects to allowed addresses.
    ///
    /// # Errors
    /// Returns the reason for the failure as text.
    pub fn get<'a>(&'a self, url: &'a str, accept: &'static str) -> BoxFuture<'a, Result<Bytes, String>> {
        Box::pin(async move {
            let Self { shared_pool, connector, timeout: time_limit, .. } = self;
            let mut uri = url.parse::<Uri>().map_err(|error| error.to_string())?;
            for _ in 0..=MAX_REDIRECTS {
                if !matches!(uri.scheme_str(), Some("http" | "https")) {
                    return Err("must begin with https:// or http://".to_owned());
                }
                let endpoint = RemoteEndpoint::from_uri(&uri);
                connector.check(&endpoint).map_err(|invalid| invalid.reason)?;
                let request = Request::get(uri.clone()).header(ACCEPT, accept).header(USER_AGENT, USER_AGENT_VALUE);
                let request = request.body(Full::default()).expect("invariant: the URI is already parsed");
                let response = timeout(*time_limit, async {
                    let response = shared_pool
                        .request(request)
                        .await
                        .map_err(|error| connector.to_failure(&error, &endpoint).reason)?;
                    let (parts, body) = response.into_parts();
                    let body =
                        Limited::new(body, MAX_DOCUMENT_BYTES).collect().await.map_err(|error| error.to_string())?;
                    Ok::<_, String>((parts, body.to_bytes()))
                });
                let (parts, body) = response.await.map_err(|_| ClientFailure::timed_out(*time_limit).reason)??;
                if parts.status.is_success() {
                    return Ok(body);
                }
                let location = parts.headers.get(LOCATION).filter(|_| parts.status.is_redirection());
                uri = location
                    .and_then(|location| resolve_redirect(&uri, location.to_str().ok()?))
                    .ok_or_else(|| format!("answered {}", parts.status))?;
            }
            Err(format!("has more than {MAX_REDIRECTS} redirects"))
        })
    }
}

impl EndpointClient {
    /// Sends a request, and returns the whole response, whatever its status. Redirects are not followed.
    ///
    /// # Errors
    /// Fails if there is no complete response in time.
    pub async fn request(&self, request: Request<Bytes>) -> Result<Response<Bytes>, ClientFailure> {
        let time_limit = self.0.timeout;
        let (response, _permit) = self.send(request).await?;
        let (parts, body) = response.into_parts();
        match timeout(time_limit, Limited::new(body, MAX_RESPONSE_BYTES).collect()).await {
            Ok(Ok(body)) => Ok(Response::from_parts(parts, body.to_bytes())),
            Ok(Err(error)) if error.is::<LengthLimitError>() => Err(ClientFailure::new(
                ClientFailureKind::Unavailable,
                format!("the response has more than {MAX_RESPONSE_BYTES} bytes; check the URI"),
            )),
            Ok(Err(error)) => Err(self.connection_failure(&*error).with_suspicion(Suspicion::Strong)),
            Err(_) => Err(ClientFailure::timed_out(time_limit).with_suspicion(Suspicion::Strong)),
        }
    }

    /// Like [`EndpointClient::request`], for a caller that needs only the status. The body may be incomplete.
    pub async fn request_status(&self, request: Request<Bytes>) -> Result<Response<Bytes>, ClientFailure> {
        let (response, _permit) = self.send(request).await?;
        Ok(drain_response(response).await)
    }

    /// Describes a response whose status is not 2xx. The failure is message-specific for 400, 409, 413 and 422.
    pub fn failure(&self, response: &Response<Bytes>) -> ClientFailure {
        response_failure(response, &self.0.secrets, self.0.clock.now_ms())
    }

    /// Returns once the response's head has arrived. The caller keeps the permit while it reads the body.
    pub fn send(
        &self,
        request: Request<Bytes>,
    ) -> BoxFuture<'_, Result<(Response<Incoming>, SemaphorePermit<'_>), ClientFailure>> {
        Box::pin(async move {
            let EndpointState { pool, headers, permits, has_own_timeout, .. } = &*self.0;
            let hold = request.extensions().get().map(|LongPoll(hold)| *hold);
            let permit = permits.acquire_many(u32::from(hold.is_none())).await;
            let permit = permit.expect("invariant: the semaphore is never closed");
            let mut time_limit = self.0.timeout + hold.unwrap_or_default();
            if !has_own_timeout && request.extensions().get::<SplittableRequest>().is_none() {
                time_limit += transfer_allowance(request.body().len());
            }
            let mut request = request.map(Full::new);
            request.headers_mut().entry(USER_AGENT).or_insert(HeaderValue::from_static(USER_AGENT_VALUE));
            request.headers_mut().extend(headers.clone());
            match timeout(time_limit, pool.request(request)).await {
                Ok(Ok(response)) => Ok((response, permit)),
                Ok(Err(error)) if error.is_connect() => Err(self.connection_failure(&error)),
                Ok(Err(error)) => Err(self.connection_failure(&error).with_suspicion(Suspicion::Strong)),
                Err(_) => Err(ClientFailure::timed_out(time_limit).with_suspicion(Suspicion::Strong)),
            }
        })
    }

    fn connection_failure(&self, error: &(dyn Error + 'static)) -> ClientFailure {
        self.0.secrets.redact_failure(self.0.connector.to_failure(error, &self.0.endpoint))
    }
}

/// Reads the start of a body, for an error text or so that the connection can be reused.
pub async fn drain_response(response: Response<Incoming>) -> Response<Bytes> {
    let (parts, mut body) = response.into_parts();
    let mut received = BytesMut::new();
    let drain = async {
        while received.len() <= MAX_DRAIN_BYTES
            && let Some(Ok(frame)) = body.frame().await
        {
            received.extend_from_slice(&frame.into_data().unwrap_or_default());
        }
    };
    let _ = timeout(DRAIN_TIMEOUT, drain).await;
    Response::from_parts(parts, received.freeze())
}

fn create_pool(connector: &ClientConnector, max_idle_connections: usize) -> ConnectionPool {
    legacy::Client::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .pool_idle_timeout(POOL_IDLE_TIMEOUT)
        .pool_max_idle_per_host(max_idle_connections)
        .http1_max_buf_size(MAX_RESPONSE_HEADER_BYTES)
        // Some receivers treat header names as case-sensitive.
        .http1_title_case_headers(true)
        // Small devices write sloppy headers, which browsers accept.
        .http1_allow_spaces_after_header_name_in_responses(true)
        .http1_allow_obsolete_multiline_headers_in_responses(true)
        .http1_ignore_invalid_headers_in_responses(true)
        .build(PoolConnector(connector.clone()))
}

/// The target of a redirect. `Location` may be relative to the URI of the request (RFC 9110, section 10.2.2).
fn resolve_redirect(base: &Uri, location: &str) -> Option<Uri> {
    Url::parse(&base.to_string()).ok()?.join(location).ok()?.as_str().parse().ok()
}

/// Opens connections for hyper's pool.
#[derive(Clone)]
struct PoolConnector(ClientConnector);

impl Service<Uri> for PoolConnector {
    type Response = TokioIo<Box<dyn OutgoingStream>>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connector = self.0.clone();
        Box::pin(async move { connector.connect(&RemoteEndpoint::from_uri(&uri)).await.map(TokioIo::new) })
    }
}
