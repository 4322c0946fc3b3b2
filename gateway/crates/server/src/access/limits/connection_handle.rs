//! What the limits know about a connection: its owner, and how to close it.

use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use tokio_util::sync::CancellationToken;

use super::offenders::{ConnectionLimit, ConnectionOwner, record_offender};

/// Returns a number that is higher than all earlier ones.
pub(super) fn next_id() -> u64 {
    static NEXT_ID: AtomicU64 = AtomicU64::new(0);
    NEXT_ID.fetch_add(1, Ordering::Relaxed)
}

/// One socket, also after a protocol upgrade. The task that serves it must end when [`Self::evicted`] resolves.
pub(crate) struct ConnectionHandle {
    pub(super) id: u64,
    network: IpAddr,
    /// The first login on the connection.
    pub(super) login: OnceLock<ConnectionOwner>,
    eviction_reason: OnceLock<ConnectionLimit>,
    eviction: CancellationToken,
}

impl ConnectionHandle {
    pub(crate) fn new(network: IpAddr) -> Arc<Self> {
        Arc::new(Self {
            id: next_id(),
            network,
            login: OnceLock::new(),
            eviction_reason: OnceLock::new(),
            eviction: CancellationToken::new(),
        })
    }

    pub(super) fn owner(&self) -> ConnectionOwner {
        self.login.get().cloned().unwrap_or(ConnectionOwner::Address(self.network))
    }

    pub(crate) fn is_logged_in(&self) -> bool {
        self.login.get().is_some()
    }

    /// Signals the connection to close, and records its owner as an offender.
    pub(crate) fn evict(&self, limit: ConnectionLimit) {
        if self.eviction_reason.set(limit).is_ok() {
            record_offender(self.owner(), limit);
            self.eviction.cancel();
        }
    }

    pub(super) fn is_evicted(&self) -> bool {
        self.eviction_reason.get().is_some()
    }

    /// Resolves when the connection must close.
    pub(crate) async fn evicted(&self) -> ConnectionLimit {
        self.eviction.cancelled().await;
        *self.eviction_reason.get().expect("invariant: set before the token is cancelled")
    }

    /// Runs `future`. Returns `None` if the connection is evicted first.
    pub(crate) fn until_evicted<F: Future>(&self, future: F) -> impl Future<Output = Option<F::Output>> {
        self.eviction.run_until_cancelled(future)
    }

    /// A connection of this user of the default tenant.
    #[cfg(test)]
    pub(super) fn of_user(user: &str) -> Arc<Self> {
        let handle = Self::new(std::net::Ipv4Addr::LOCALHOST.into());
        handle.login.get_or_init(|| ConnectionOwner::User("edge".into(), user.into()));
        handle
    }
}
