//! Accepts a listener's connections, plain and over TLS.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::dead_and_slow_peers::{MonitoredSocket, ReadRateCheck};
use crate::access::ClientConnection;
use crate::access::limits::{ConnectionMemory, ConnectionSlots};
use crate::access::refusal_history::LoginProtocol;
use crate::metrics;

/// Delay after a failed accept, for example when the process is out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// The limits on a listener's connections.
#[derive(Clone)]
pub struct ConnectionLimits {
    /// `limits.connections`, which includes upgraded connections.
    pub connections: usize,
    /// The memory budgets, which all listeners share.
    pub memory: ConnectionMemory,
    /// Timeout for a request head, from its first byte. The TLS handshake has the same timeout.
    pub head_timeout: Duration,
    /// Minimum rate at which a peer must read its responses. A peer that is slower over
    /// [`ConnectionLimits::head_timeout`] is disconnected.
    pub min_response_bytes_per_second: u64,
    /// A peer that does not respond on TCP for this long is considered dead.
    pub dead_peer_timeout: Duration,
}

/// A bound socket that accepts connections up to its limit.
pub(crate) struct Acceptor {
    listener: TcpListener,
    protocol: LoginProtocol,
    pub(crate) slots: Arc<ConnectionSlots>,
    limits: ConnectionLimits,
}

impl Acceptor {
    pub(crate) fn new(listener: TcpListener, protocol: LoginProtocol, limits: ConnectionLimits) -> Self {
        Self { listener, protocol, slots: ConnectionSlots::new(limits.connections), limits }
    }

    /// Waits for the next connection, then for its slot. Further connections wait in the kernel's queue meanwhile.
    pub(crate) async fn next(&self) -> (MonitoredSocket, ClientConnection) {
        loop {
            let (stream, address) = match self.listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                }
            };
            let memory = self.limits.memory.clone();
            let peer = ClientConnection::accepted(address.ip(), self.protocol, self.slots.clone(), memory);
            let slot = self.slots.acquire(peer.handle()).await;
            let read_rate = ReadRateCheck::new(self.limits.min_response_bytes_per_second, self.limits.head_timeout);
            match MonitoredSocket::new(stream, self.limits.dead_peer_timeout, read_rate, slot) {
                Ok(socket) => return (socket, peer),
                Err(error) => tracing::debug!(%error, "a connection closed before it was set up"),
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

/// Completes the TLS handshake within `timeout`. Failures are counted in the metrics.
pub(crate) async fn handshake(
    tls: &TlsAcceptor,
    socket: MonitoredSocket,
    timeout: Duration,
) -> io::Result<TlsStream<MonitoredSocket>> {
    let result = tokio::time::timeout(timeout, tls.accept(socket)).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
    result.inspect_err(|error| {
        metrics::TLS_HANDSHAKES_FAILED.increment(1);
        tracing::debug!(%error, "a TLS handshake failed");
    })
}
