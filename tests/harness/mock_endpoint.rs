//! A mock HTTP endpoint for push tests. It replies as scripted and records the requests it receives.

use std::collections::VecDeque;
use std::io::read_to_string;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use flate2::read::GzDecoder;
use futures_util::stream;
use http_body_util::{BodyExt as _, Full, StreamBody, combinators::BoxBody};
use hyper::body::{Frame, Incoming};
use hyper::header::{CONTENT_ENCODING, LOCATION, RETRY_AFTER, WWW_AUTHENTICATE};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{HeaderMap, Request, Response};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use super::server::Server;
use super::with_timeout;

/// How the endpoint responds to a request.
#[derive(Clone, Debug)]
pub(crate) enum MockReply {
    /// This status, immediately.
    Status(u16),
    /// 204 after this delay.
    After(Duration),
    /// 204 once this token is cancelled.
    OnSignal(CancellationToken),
    /// 503 with this `Retry-After` value.
    RetryAfter(String),
    /// 503 with a `Retry-After` date this far in the future.
    RetryAt(Duration),
    /// 401 with a Basic challenge for this realm.
    Challenge(&'static str),
    /// This status with a header of this name and value.
    Header(u16, &'static str, &'static str),
    /// 307 with this location.
    Redirect(String),
    /// 200 with this body.
    Json(Value),
    /// This status with this body.
    Text(u16, String),
    /// 200 with a body that never ends.
    Endless,
    /// No response.
    NoReply,
}

/// A request that the endpoint received.
#[derive(Debug)]
pub(crate) struct ReceivedPush {
    pub(crate) received_at: Instant,
    pub(crate) path: String,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

impl ReceivedPush {
    #[track_caller]
    pub(crate) fn header(&self, name: &str) -> &str {
        self.headers.get(name).unwrap_or_else(|| panic!("no {name} in {:?}", self.headers)).to_str().unwrap()
    }

    /// The body, decompressed if it has a `Content-Encoding`.
    #[track_caller]
    pub(crate) fn text(&self) -> String {
        if self.headers.contains_key(CONTENT_ENCODING) {
            read_to_string(GzDecoder::new(&*self.body)).unwrap()
        } else {
            String::from_utf8(self.body.to_vec()).unwrap()
        }
    }

    #[track_caller]
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.text()).unwrap_or_else(|error| panic!("{error} in {:?}", self.body))
    }

    #[track_caller]
    pub(crate) fn message_id(&self) -> u64 {
        self.header("tidegate-message-id").parse().unwrap()
    }
}

/// Dropping the endpoint closes its listener and connections.
pub(crate) struct MockEndpoint {
    pub(crate) addr: SocketAddr,
    server: Server,
    scheme: &'static str,
    shared: Arc<EndpointState>,
    pushed: mpsc::UnboundedReceiver<ReceivedPush>,
}

type Responder = Box<dyn Fn(&ReceivedPush) -> MockReply + Send>;

struct EndpointState {
    script: Mutex<VecDeque<MockReply>>,
    /// Used when the script is empty.
    responder: Mutex<Responder>,
    pushed: mpsc::UnboundedSender<ReceivedPush>,
    in_flight: AtomicUsize,
    max_in_flight: AtomicUsize,
}

impl MockEndpoint {
    /// Listens on a free port of 127.0.0.1 and responds with 204.
    pub(crate) async fn start() -> Self {
        Self::bind(([127, 0, 0, 1], 0).into(), None).await
    }

    /// Like [`Self::start`], with TLS.
    pub(crate) async fn start_tls(acceptor: TlsAcceptor) -> Self {
        Self::bind(([127, 0, 0, 1], 0).into(), Some(acceptor)).await
    }

    pub(crate) async fn bind(addr: SocketAddr, tls: Option<TlsAcceptor>) -> Self {
        let scheme = if tls.is_some() { "https" } else { "http" };
        let (sender, pushed) = mpsc::unbounded_channel();
        let shared = Arc::new(EndpointState {
            script: Mutex::default(),
            responder: Mutex::new(Box::new(|_| MockReply::Status(204))),
            pushed: sender,
            in_flight: AtomicUsize::new(0),
            max_in_flight: AtomicUsize::new(0),
        });
        let state = shared.clone();
        let serve = move |stream| {
            let state = state.clone();
            async move {
                let service = service_fn(move |request| respond(state.clone(), request));
                let _ = http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
            }
        };
        let server = Server::bind(addr, tls, serve).await;
        Self { addr: server.addr, server, scheme, shared, pushed }
    }

    pub(crate) fn url(&self, path: &str) -> String {
        format!("{}://{}{path}", self.scheme, self.addr)
    }

    /// Queues the replies to the next requests.
    pub(crate) fn script(&self, replies: impl IntoIterator<Item = MockReply>) {
        self.shared.script.lock().unwrap().extend(replies);
    }

    /// Sets the reply to use when the script is empty.
    pub(crate) fn set_default(&self, reply: MockReply) {
        self.respond_with(move |_| reply.clone());
    }

    /// Like [`Self::set_default`], for a reply that depends on the request.
    pub(crate) fn respond_with(&self, responder: impl Fn(&ReceivedPush) -> MockReply + Send + 'static) {
        *self.shared.responder.lock().unwrap() = Box::new(responder);
    }

    /// Waits for the next request.
    pub(crate) async fn next(&mut self) -> ReceivedPush {
        with_timeout("the next push", self.pushed.recv()).await.unwrap()
    }

    /// Waits for the next `count` requests.
    pub(crate) async fn take(&mut self, count: usize) -> Vec<ReceivedPush> {
        let mut pushed = Vec::with_capacity(count);
        for _ in 0..count {
            pushed.push(self.next().await);
        }
        pushed
    }

    /// Returns the received requests that have not been read yet.
    pub(crate) fn drain(&mut self) -> Vec<ReceivedPush> {
        std::iter::from_fn(|| self.pushed.try_recv().ok()).collect()
    }

    /// The number of requests still waiting for a response.
    pub(crate) fn in_flight(&self) -> usize {
        self.shared.in_flight.load(Ordering::SeqCst)
    }

    /// The highest number of concurrent requests so far.
    pub(crate) fn max_in_flight(&self) -> usize {
        self.shared.max_in_flight.load(Ordering::SeqCst)
    }

    /// The total number of connections accepted.
    pub(crate) fn connections(&self) -> usize {
        self.server.connections()
    }
}

/// Counts a request as in flight until it completes or is cancelled.
struct InFlightGuard(Arc<EndpointState>);

impl InFlightGuard {
    fn new(shared: Arc<EndpointState>) -> Self {
        let count = shared.in_flight.fetch_add(1, Ordering::SeqCst) + 1;
        shared.max_in_flight.fetch_max(count, Ordering::SeqCst);
        Self(shared)
    }
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Ordering::SeqCst);
    }
}

type Body = BoxBody<Bytes, !>;

async fn respond(shared: Arc<EndpointState>, request: Request<Incoming>) -> Result<Response<Body>, hyper::Error> {
    let _in_flight = InFlightGuard::new(shared.clone());
    let (parts, body) = request.into_parts();
    let body = body.collect().await?.to_bytes();
    let path = parts.uri.path_and_query().unwrap().to_string();
    let pushed = ReceivedPush { received_at: Instant::now(), path, headers: parts.headers, body };
    let scripted = shared.script.lock().unwrap().pop_front();
    let reply = scripted.unwrap_or_else(|| shared.responder.lock().unwrap()(&pushed));
    let _ = shared.pushed.send(pushed);
    let response = Response::builder();
    let response = match &reply {
        MockReply::Status(status) | MockReply::Text(status, _) => response.status(*status),
        MockReply::After(duration) => {
            tokio::time::sleep(*duration).await;
            response.status(204)
        }
        MockReply::OnSignal(signal) => {
            signal.cancelled().await;
            response.status(204)
        }
        MockReply::RetryAfter(value) => response.status(503).header(RETRY_AFTER, value),
        MockReply::RetryAt(duration) => {
            response.status(503).header(RETRY_AFTER, httpdate::fmt_http_date(SystemTime::now() + *duration))
        }
        MockReply::Challenge(realm) => {
            response.status(401).header(WWW_AUTHENTICATE, format!("Basic realm=\"{realm}\""))
        }
        MockReply::Header(status, name, value) => response.status(*status).header(*name, *value),
        MockReply::Redirect(location) => response.status(307).header(LOCATION, location),
        MockReply::Json(_) | MockReply::Endless => response.status(200),
        MockReply::NoReply => std::future::pending().await,
    };
    let body = match reply {
        MockReply::Endless => {
            StreamBody::new(stream::repeat_with(|| Ok(Frame::data(Bytes::from_static(&[b'x'; 8 << 10]))))).boxed()
        }
        MockReply::Json(body) => Full::from(body.to_string()).boxed(),
        MockReply::Text(_, body) => Full::from(body).boxed(),
        _ => Full::default().boxed(),
    };
    Ok(response.body(body).unwrap())
}
