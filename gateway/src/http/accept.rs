//! New connections of a listener, plain and over TLS.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::socket::{Pace, Socket};
use crate::access::ClientConnection;
use crate::base::telemetry::tls_handshakes_failed;

/// Pause after a failed accept, as when the process is out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Bounds on connections.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    /// Open connections, upgraded ones too; the next ones wait in the kernel.
    pub connections: usize,
    /// A request's head has to arrive within this time, once it has begun; the handshake of TLS before it as well.
    pub head: Duration,
    /// Bytes per second that a peer has to take of what there is for it; one that takes less over [`ConnectionLimits::head`] is left.
    pub answer_bytes_per_second: u64,
    /// A peer whose TCP does not answer for this long is gone.
    pub dead: Duration,
}

/// A bound socket that takes as many connections as its limits say.
pub(crate) struct Accept {
    listener: TcpListener,
    /// One for each connection that may be open.
    pub(crate) places: Arc<Semaphore>,
    limits: ConnectionLimits,
}

impl Accept {
    pub(crate) fn new(listener: TcpListener, limits: ConnectionLimits) -> Self {
        Self { listener, places: Arc::new(Semaphore::new(limits.connections)), limits }
    }

    /// The next connection. Waits while all places are taken.
    pub(crate) async fn next(&self) -> (Socket, ClientConnection) {
        loop {
            let accepted = async {
                let place = self.places.clone().acquire_owned().await.map_err(io::Error::other)?;
                Ok::<_, io::Error>((self.listener.accept().await?, place))
            };
            let ((stream, address), place) = match accepted.await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "a connection could not be accepted");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            let pace = Pace::new(self.limits.answer_bytes_per_second, self.limits.head);
            match Socket::new(stream, self.limits.dead, pace, place) {
                Ok(socket) => return (socket, ClientConnection::new(address.ip())),
                Err(error) => tracing::debug!(%error, "a connection was gone at once"),
            }
        }
    }
}

/// Binds `addr`; port 0 picks a free one.
pub(crate) async fn bind(addr: SocketAddr) -> io::Result<(TcpListener, SocketAddr)> {
    let listener = TcpListener::bind(addr).await?;
    let addr = listener.local_addr()?;
    Ok((listener, addr))
}

/// Completes the TLS handshake within `timeout`, and counts a failure.
pub(crate) async fn handshake(tls: &TlsAcceptor, socket: Socket, timeout: Duration) -> io::Result<TlsStream<Socket>> {
    let result = tokio::time::timeout(timeout, tls.accept(socket)).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
    result.inspect_err(|error| {
        tls_handshakes_failed().increment(1);
        tracing::debug!(%error, "a TLS handshake failed");
    })
}
