//! The per-connection state that authentication and the connection limits need.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::limits::{BufferCharge, ConnectionHandle, ConnectionMemory, ConnectionOwner, ConnectionSlots};
use super::refusal_history::LoginProtocol;

/// One client connection. Clones refer to the same connection.
#[derive(Clone)]
pub struct ClientConnection(Arc<ConnectionState>);

struct ConnectionState {
    socket: SocketState,
    protocol: LoginProtocol,
    /// Part of the fingerprint of the credentials that were last accepted on this connection.
    accepted_fingerprint: AtomicU64,
    /// The metric label of the last refused login.
    refusal_reason: Mutex<Option<&'static str>>,
    /// Whether no successful login has been reported since the start or the last refusal.
    has_unreported_login: AtomicBool,
    is_over_limit: AtomicBool,
    closed: CancellationToken,
}

/// The part of the state that a protocol upgrade keeps.
#[derive(Clone)]
struct SocketState {
    address: IpAddr,
    handle: Arc<ConnectionHandle>,
    slots: Arc<ConnectionSlots>,
    memory: ConnectionMemory,
}

/// An IPv6 host can pick any address of its /64.
fn network_of(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
        IpAddr::V4(_) => address,
    }
}

impl ClientConnection {
    /// Creates the state for a connection from `address` to the listener that has these `slots`.
    pub(crate) fn accepted(
        address: IpAddr,
        protocol: LoginProtocol,
        slots: Arc<ConnectionSlots>,
        memory: ConnectionMemory,
    ) -> Self {
        // A dual-stack listener reports IPv4 clients as ::ffff:a.b.c.d, which all lie in one /64.
        let address = address.to_canonical();
        let handle = ConnectionHandle::new(network_of(address));
        Self::on_socket(SocketState { address, handle, slots, memory }, protocol, CancellationToken::new())
    }

    /// An HTTP connection that belongs to no listener.
    #[cfg(test)]
    pub(crate) fn new(address: IpAddr) -> Self {
        Self::accepted(address, LoginProtocol::Http, ConnectionSlots::new(1), ConnectionMemory::new(0, 0))
    }

    fn on_socket(socket: SocketState, protocol: LoginProtocol, closed: CancellationToken) -> Self {
        Self(Arc::new(ConnectionState {
            socket,
            protocol,
            accepted_fingerprint: AtomicU64::new(0),
            refusal_reason: Mutex::new(None),
            has_unreported_login: AtomicBool::new(true),
            is_over_limit: AtomicBool::new(false),
            closed,
        }))
    }

    /// Returns the state for the MQTT connection that continues this one after a protocol upgrade.
    pub(crate) fn upgraded_to_mqtt(&self) -> Self {
        Self::on_socket(self.0.socket.clone(), LoginProtocol::Mqtt, CancellationToken::new())
    }

    /// Returns the state for a request that opens the WebSocket of a consumer.
    pub fn for_consumer_websocket(&self) -> Self {
        Self::on_socket(self.0.socket.clone(), LoginProtocol::WebSocket, self.0.closed.clone())
    }

    /// The client's IP address.
    pub fn address(&self) -> IpAddr {
        self.0.socket.address
    }

    pub(crate) fn protocol(&self) -> LoginProtocol {
        self.0.protocol
    }

    pub(crate) fn handle(&self) -> &Arc<ConnectionHandle> {
        &self.0.socket.handle
    }

    pub(crate) fn memory(&self) -> &ConnectionMemory {
        &self.0.socket.memory
    }

    pub(crate) fn empty_buffer_charge(&self) -> BufferCharge {
        self.memory().buffers.empty_charge(self.handle().clone())
    }

    /// Counts the connection against the owner that has logged in on it. Returns `false` if the listener has no slot
    /// for that owner. See [`ConnectionSlots::log_in`].
    pub fn log_in(&self, owner: impl FnOnce() -> ConnectionOwner, is_replacement: bool) -> bool {
        if self.handle().is_logged_in() {
            return true;
        }
        let is_admitted = self.0.socket.slots.log_in(self.handle(), owner(), is_replacement);
        self.0.is_over_limit.store(!is_admitted, Ordering::Relaxed);
        is_admitted
    }

    /// Whether [`Self::log_in`] found no slot.
    pub(crate) fn is_over_limit(&self) -> bool {
        self.0.is_over_limit.load(Ordering::Relaxed)
    }

    pub(crate) fn set_refusal_reason(&self, reason: &'static str) {
        *self.0.refusal_reason.lock() = Some(reason);
        self.0.has_unreported_login.store(true, Ordering::Relaxed);
    }

    pub(crate) fn refusal_reason(&self) -> Option<&'static str> {
        *self.0.refusal_reason.lock()
    }

    /// Returns `true` for the first successful login on the connection, and for the first after a refusal.
    pub(crate) fn take_unreported_login(&self) -> bool {
        self.0.has_unreported_login.swap(false, Ordering::Relaxed)
    }

    /// Marks the connection as closed when the guard is dropped. Some requests outlive their connection, and must not
    /// keep their position in a login queue.
    pub(crate) fn close_on_drop(&self) -> DropGuard {
        self.0.closed.clone().drop_guard()
    }

    pub(super) async fn closed(&self) {
        self.0.closed.cancelled().await;
    }

    /// The address under which failed logins are counted.
    pub(crate) fn network(&self) -> IpAddr {
        network_of(self.address())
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
        self.address().fmt(f)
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
