//! The plain or TLS listener behind the mock broker and the mock endpoint.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use super::{AsyncStream, eventually};

/// Dropping it closes the listener and its connections.
pub(super) struct Server {
    pub(super) addr: SocketAddr,
    connections: Arc<AtomicUsize>,
    stop: CancellationToken,
}

impl Server {
    /// Serves each connection in its own task.
    pub(super) async fn bind<F>(
        addr: SocketAddr,
        tls: Option<TlsAcceptor>,
        serve: impl Fn(Box<dyn AsyncStream>) -> F + Clone + Send + 'static,
    ) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        // The previous listener may need a moment to release the address.
        let listener = eventually("the address is free", async || TcpListener::bind(addr).await.ok()).await;
        let server =
            Self { addr: listener.local_addr().unwrap(), connections: Arc::default(), stop: CancellationToken::new() };
        let (connections, stop) = (server.connections.clone(), server.stop.clone());
        let accept = async move {
            loop {
                let (socket, _) = listener.accept().await.unwrap();
                connections.fetch_add(1, Ordering::SeqCst);
                let (tls, serve) = (tls.clone(), serve.clone());
                tokio::spawn(stop.clone().run_until_cancelled_owned(async move {
                    let stream: Box<dyn AsyncStream> = match tls {
                        None => Box::new(socket),
                        // A client that does not trust the certificate aborts the handshake.
                        Some(tls) => match tls.accept(socket).await {
                            Ok(stream) => Box::new(stream),
                            Err(_) => return,
                        },
                    };
                    serve(stream).await;
                }));
            }
        };
        tokio::spawn(server.stop.clone().run_until_cancelled_owned(accept));
        server
    }

    /// The total number of connections accepted.
    pub(super) fn connections(&self) -> usize {
        self.connections.load(Ordering::SeqCst)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}
