//! The HTTP and HTTPS listeners, which run a hyper connection for each accepted socket.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::response::Response;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use hyper::body::{Body as _, Incoming};
use hyper::header::{CONNECTION, HeaderValue};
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

use super::accept::{self, Acceptor, ConnectionLimits, handshake};
use super::keep_alive::{
    EndlessResponse, IDLE_TIMEOUT, KeepAliveOptions, KeepAliveStream, MAX_HEAD_BYTES, NoopTimer, RequestPhase,
};
use super::method_override::apply_method_override;
use super::path_normalization::drop_empty_segments;
use super::response_budget::ResponseBudget;
use super::router_bypass::HttpHandlers;
use crate::access::ClientConnection;
use crate::access::refusal_history::LoginProtocol;
use crate::metrics;

/// How long requests may take to finish when the gateway stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// A bound listener.
pub struct HttpListener {
    listener: TcpListener,
    tls: Option<TlsAcceptor>,
    /// The bound address.
    pub addr: SocketAddr,
}

impl HttpListener {
    /// Binds `addr`; port 0 picks a free one. Uses TLS if `tls` is given.
    pub async fn bind(addr: SocketAddr, tls: Option<TlsAcceptor>) -> io::Result<Self> {
        let (listener, addr) = accept::bind(addr).await?;
        Ok(Self { listener, tls, addr })
    }

    /// Serves until `stop` is cancelled, then closes the listener and waits for the requests in flight, but not for
    /// upgraded connections. Each request carries its [`ClientConnection`] as an extension, and over TLS also its
    /// [`Scheme`].
    pub fn serve(
        self,
        handlers: HttpHandlers,
        limits: ConnectionLimits,
        response_budget: ResponseBudget,
        stop: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let is_secure = self.tls.is_some();
            // These steps are not router layers, because each layer would cost every request several allocations.
            let service = service_fn(move |mut request: Request<Incoming>| {
                drop_empty_segments(request.uri_mut());
                apply_method_override(&mut request);
                if is_secure {
                    request.extensions_mut().insert(Scheme::HTTPS);
                }
                let (response_budget, is_retryable) = (response_budget.clone(), request.method().is_safe());
                let has_body = !request.body().is_end_stream();
                let pending_response = handlers.call(request);
                async move {
                    let response = pending_response.await;
                    // hyper closes a connection whose request body was left unread, but sends `Connection: close` only if
                    // it notices before writing the response. Yield so that it can. A handler that returns 201 has read the
                    // body.
                    if has_body && response.status() != StatusCode::CREATED {
                        tokio::task::yield_now().await;
                    }
                    let response = response_budget.reserve(response, is_retryable);
                    metrics::count_response(response.status());
                    Ok(response)
                }
            });
            let connections = TaskTracker::new();
            let head_timeout = limits.head_timeout;
            let acceptor = Acceptor::new(self.listener, LoginProtocol::Http, limits);
            loop {
                let (socket, peer) = tokio::select! {
                    () = stop.cancelled() => break,
                    accepted = acceptor.next() => accepted,
                };
                let (service, tls) = (service.clone(), self.tls.clone());
                let options = KeepAliveOptions {
                    head_timeout,
                    slots: acceptor.slots.clone(),
                    upgraded: socket.upgraded_flag(),
                    stop: stop.child_token(),
                };
                let connection_guard =
                    metrics::CONNECTIONS.add_until_dropped(if is_secure { "https" } else { "http" }, 1);
                connections.spawn(async move {
                    let _connection_guard = connection_guard;
                    match tls {
                        None => serve_connection(socket, peer, service, options).await,
                        Some(tls) => {
                            let handshake_result = tokio::select! {
                                result = handshake(&tls, socket, head_timeout) => result,
                                () = options.stop.cancelled() => return,
                                _ = peer.handle().evicted() => return,
                            };
                            if let Ok(stream) = handshake_result {
                                serve_connection(stream, peer, service, options).await;
                            }
                        }
                    }
                });
            }
            drop(acceptor);
            connections.close();
            if tokio::time::timeout(DRAIN_TIMEOUT, connections.wait()).await.is_err() {
                tracing::warn!("some requests did not finish in time");
            }
        })
    }
}

/// Serves one connection until it closes, or until the gateway stops and the request in flight is finished.
async fn serve_connection<S, V>(stream: S, peer: ClientConnection, service: V, options: KeepAliveOptions)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    V: Service<Request<Incoming>, Response = Response, Error = !>,
{
    let phase = RequestPhase::default();
    let upgraded = options.upgraded.clone();
    let stop = options.stop.clone();
    let mut server = http1::Builder::new();
    server.timer(NoopTimer).header_read_timeout(IDLE_TIMEOUT).max_buf_size(MAX_HEAD_BYTES);
    let stream = KeepAliveStream::new(stream, phase.clone(), peer.empty_buffer_charge(), options);
    let handle = peer.handle().clone();
    let close_guard = peer.close_on_drop();
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(peer.clone());
        phase.toggle();
        let (phase, peer) = (phase.clone(), peer.clone());
        service.call(request).map(move |Ok(mut response)| {
            if response.extensions().get::<EndlessResponse>().is_none() {
                phase.toggle();
            }
            // The request was served from the listener's reserve, which must become free for the next client.
            if peer.is_over_limit() && response.status() != StatusCode::SWITCHING_PROTOCOLS {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            Ok::<_, !>(response)
        })
    });
    // Responses are short, so copying them into one buffer is cheaper than a vectored write.
    server.writev(false);
    let mut connection = pin!(server.serve_connection(TokioIo::new(stream), service).with_upgrades());
    let result = tokio::select! {
        result = connection.as_mut() => result,
        _ = handle.evicted() => return,
        () = stop.cancelled() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    drop(close_guard);
    // If the socket is still in use now, it is a WebSocket.
    upgraded.store(true, Ordering::Relaxed);
    if let Err(error) = result {
        tracing::debug!(%error, "a connection ended");
    }
}
