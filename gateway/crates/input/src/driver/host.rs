//! Gives a running driver the address, the secrets and the key of its input.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_client::secret_filter::SecretFilter;
use tidegate_plugin::{Certificate, DriverHost, DriverKey, Fingerprint};
use tokio::time::Instant;

use super::identity::InputIdentity;
use super::link::{DriverSetup, PeerStatus};
use super::memory::DriverMemory;
use crate::queue::InputQueue;

/// It outlives the driver's instances, but not a change of the input or of its approval.
pub(crate) struct InputDriverHost {
    queue: Arc<InputQueue>,
    pub(crate) setup: DriverSetup,
    pub(crate) memory: DriverMemory,
    pub(crate) secret_filter: SecretFilter,
    /// Set before a driver that uses cryptography connects.
    pub(crate) identity: OnceLock<InputIdentity>,
    delayed_until: Mutex<Instant>,
}

impl InputDriverHost {
    pub(crate) fn new(queue: Arc<InputQueue>, setup: DriverSetup, memory: DriverMemory) -> Self {
        let secret_filter = SecretFilter::new(setup.secrets.values());
        Self {
            queue,
            setup,
            memory,
            secret_filter,
            identity: OnceLock::new(),
            delayed_until: Mutex::new(Instant::now()),
        }
    }

    /// Whether the driver has asked not to connect yet.
    pub(crate) fn is_delayed(&self) -> bool {
        Instant::now() < *self.delayed_until.lock()
    }
}

impl DriverHost for InputDriverHost {
    fn address(&self) -> &str {
        &self.setup.address
    }

    fn now_ms(&self) -> i64 {
        self.queue.clock.now_ms()
    }

    fn delay_next(&self, delay: Duration) {
        *self.delayed_until.lock() = Instant::now() + delay;
    }

    fn remember(&self, text: String) {
        self.memory.set(text);
    }

    fn recall(&self) -> String {
        self.memory.get()
    }

    fn secret(&self, setting: &str) -> Option<&str> {
        self.setup.secrets.get(setting).map(String::as_str)
    }

    fn redact(&self, text: &str) -> String {
        self.secret_filter.redact(text)
    }

    fn key(&self) -> Option<&DriverKey> {
        Some(&self.identity.get()?.key)
    }

    fn check_peer(&self, peer: Certificate, trusted: &[Fingerprint]) -> Result<(), String> {
        let approved = self.identity.get().and_then(|identity| identity.approved_peer.clone());
        let peer = PeerStatus { certificate: Arc::new(peer), approved, configured: trusted.into() };
        self.queue.driver.status.lock().peer = Some(peer.clone());
        if peer.is_trusted() {
            return Ok(());
        }
        let problem = if peer.has_changed() { "has changed" } else { "is not trusted yet" };
        let name = &self.queue.name;
        // The console recognizes this error by the command.
        Err(format!("the server's certificate {problem}; check and approve it with `tidegate input trust {name}`"))
    }
}
