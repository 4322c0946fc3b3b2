//! The HTTP and HTTPS listeners, which run a hyper connection for each accepted socket.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::response::Response;
use futures_util::FutureExt as _;
use hyper::body::{Body as _, Incoming};
use hyper::http::uri::Scheme;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::accept::{self, Accept, ConnectionLimits, handshake};
use super::keep_alive::{GoesOn, IDLE, KeptAlive, Never, Patience, Requests};
use super::meant_method::take_meant_method;
use super::paths::drop_empty_segments;
use super::shortcuts::Handlers;
use super::unread_answers::Unsent;
use crate::access::ClientConnection;
use crate::base::telemetry::{ConnectionGuard, counters};

/// Size of a connection's read buffer. A request head that does not fit gets 431.
const HEAD_BYTES: usize = 64 << 10;
/// How long requests may take to finish when the gateway stops.
const DRAIN_WAIT: Duration = Duration::from_secs(3);

/// A bound listener.
pub struct Http {
    listener: TcpListener,
    tls: Option<TlsAcceptor>,
    /// The bound address.
    pub addr: SocketAddr,
}

impl Http {
    /// Binds `addr`; port 0 picks a free one. Uses TLS if `tls` is given.
    pub async fn bind(addr: SocketAddr, tls: Option<TlsAcceptor>) -> io::Result<Self> {
        let (listener, addr) = accept::bind(addr).await?;
        Ok(Self { listener, tls, addr })
    }

    /// Serves until `stop` is cancelled, then closes the listener and waits for the requests in flight, but not for
    /// upgraded connections. Each request carries its [`ClientConnection`] as an extension, and over TLS also its
    /// [`Scheme`].
    pub async fn serve(self, handlers: Handlers, limits: ConnectionLimits, unsent: Unsent, stop: CancellationToken) {
        let is_secure = self.tls.is_some();
        // These steps are not router layers, because each layer would cost every request several allocations.
        let service = service_fn(move |mut request: Request<Incoming>| {
            drop_empty_segments(request.uri_mut());
            take_meant_method(&mut request);
            if is_secure {
                request.extensions_mut().insert(Scheme::HTTPS);
            }
            let (unsent, may_be_repeated) = (unsent.clone(), request.method().is_safe());
            let has_body = !request.body().is_end_stream();
            let answer = handlers.call(request);
            async move {
                let response = answer.await;
                // hyper closes a connection whose request body was left unread, but sends `Connection: close` only if
                // it notices before writing the response. Yield so that it can. A handler that returns 201 has read the
                // body.
                if has_body && response.status() != StatusCode::CREATED {
                    tokio::task::yield_now().await;
                }
                let response = unsent.hold(response, may_be_repeated);
                counters().count_response(response.status());
                Ok(response)
            }
        });
        let connections = TaskTracker::new();
        let accept = Accept::new(self.listener, limits);
        loop {
            let (socket, peer) = tokio::select! {
                () = stop.cancelled() => break,
                accepted = accept.next() => accepted,
            };
            let (service, tls, places) = (service.clone(), self.tls.clone(), accept.places.clone());
            let patience =
                Patience { head: limits.head, places, upgraded: socket.upgraded(), stop: stop.child_token() };
            let connected = ConnectionGuard::new(if is_secure { "https" } else { "http" });
            connections.spawn(async move {
                let _connected = connected;
                match tls {
                    None => speak(socket, peer, service, patience).await,
                    Some(tls) => {
                        let secured = patience.stop.run_until_cancelled(handshake(&tls, socket, limits.head)).await;
                        if let Some(Ok(stream)) = secured {
                            speak(stream, peer, service, patience).await;
                        }
                    }
                }
            });
        }
        drop(accept);
        connections.close();
        if tokio::time::timeout(DRAIN_WAIT, connections.wait()).await.is_err() {
            tracing::warn!("some requests were not finished in time");
        }
    }
}

/// Serves one connection until it closes, or until the gateway stops and the request in flight is finished.
async fn speak<S, V>(stream: S, peer: ClientConnection, service: V, patience: Patience)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    V: Service<Request<Incoming>, Response = Response, Error = Infallible>,
{
    let (requests, upgraded, stop) = (Requests::default(), patience.upgraded.clone(), patience.stop.clone());
    let mut server = http1::Builder::new();
    server.timer(Never).header_read_timeout(IDLE).max_buf_size(HEAD_BYTES);
    let stream = KeptAlive::new(stream, requests.clone(), patience);
    let closing = peer.close_on_drop();
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(peer.clone());
        requests.turn();
        let requests = requests.clone();
        service.call(request).inspect(move |answer| {
            if !answer.as_ref().is_ok_and(|answer| answer.extensions().get::<GoesOn>().is_some()) {
                requests.turn();
            }
        })
    });
    // Responses are short, so copying them into one buffer is cheaper than a vectored write.
    server.writev(false);
    let mut connection = pin!(server.serve_connection(TokioIo::new(stream), service).with_upgrades());
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        () = stop.cancelled() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    drop(closing);
    // If the socket is still in use now, it is a WebSocket.
    upgraded.store(true, Ordering::Relaxed);
    if let Err(error) = ended {
        tracing::debug!(%error, "a connection ended");
    }
}
