//! The per-connection state that authentication needs.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio_util::sync::{CancellationToken, DropGuard};

/// One client connection. Clones refer to the same connection.
#[derive(Clone)]
pub struct ClientConnection(Arc<ConnectionState>);

struct ConnectionState {
    address: IpAddr,
    /// Part of the fingerprint of the credentials that were last accepted on this connection.
    accepted_fingerprint: AtomicU64,
    closed: CancellationToken,
}

impl ClientConnection {
    /// Creates the state for a new connection from `address`.
    #[must_use]
    pub fn new(address: IpAddr) -> Self {
        // A dual-stack listener reports IPv4 clients as ::ffff:a.b.c.d, which all lie in one /64.
        let address = address.to_canonical();
        Self(Arc::new(ConnectionState {
            address,
            accepted_fingerprint: AtomicU64::new(0),
            closed: CancellationToken::new(),
        }))
    }

    /// Returns the state for the connection that continues this one after a protocol upgrade.
    pub(crate) fn upgraded(&self) -> Self {
        Self::new(self.0.address)
    }

    /// Marks the connection as closed when the guard is dropped. Some requests outlive their connection, and must not
    /// keep their position in a login queue.
    pub(crate) fn close_on_drop(&self) -> DropGuard {
        self.0.closed.clone().drop_guard()
    }

    pub(super) async fn closed(&self) {
        self.0.closed.cancelled().await;
    }

    /// The address under which failed logins are counted. An IPv6 host can pick any address of its /64.
    pub(crate) fn network(&self) -> IpAddr {
        match self.0.address {
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
            address @ IpAddr::V4(_) => address,
        }
    }

    pub(super) fn set_accepted(&self, fingerprint: u128) {
        self.0.accepted_fingerprint.store(fingerprint as u64, Ordering::Relaxed);
    }

    pub(super) fn has_accepted(&self, fingerprint: u128) -> bool {
        self.0.accepted_fingerprint.load(Ordering::Relaxed) == fingerprint as u64
    }
}

/// Displays the client's IP address.
impl fmt::Display for ClientConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.address.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn ipv6_is_grouped_by_prefix_and_ipv4_by_address() {
        let network = |address: &str| ClientConnection::new(address.parse().unwrap()).network();
        assert_eq!(network("2001:db8:0:1::1"), network("2001:db8:0:1:ffff::2"));
        assert_ne!(network("2001:db8:0:1::1"), network("2001:db8:0:2::1"));
        assert_eq!(network("::ffff:192.0.2.1"), network("192.0.2.1"));
        assert_ne!(network("::ffff:192.0.2.1"), network("::ffff:192.0.2.2"));
    }
}
