//! The state of one input's driver that other tasks read and change.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_client::secret_filter::SecretFilter;
use tidegate_core::error::ApiError;
use tidegate_plugin::{Certificate, DriverKey, ExchangeEntry, ExchangeLine, Fingerprint, PluginInstance};
use tokio::sync::watch;

use super::commands::DriverCommands;
use super::frames::RecentFrames;
use super::queries::DriverQueries;

/// The counters start at 0 with the gateway.
#[derive(Clone, Default)]
pub struct DriverStatus {
    /// Whether the link to the equipment is open.
    pub is_connected: bool,
    /// What the driver has reported on its last connection. An outage replaces them.
    pub problems: Vec<String>,
    /// How often that link has been opened.
    pub connections: u64,
    /// How often the driver has failed.
    pub restarts: u64,
    /// Traffic to the equipment.
    pub sent_bytes: u64,
    /// Traffic from the equipment.
    pub received_bytes: u64,
    /// How often a rate limit has delayed the driver.
    pub throttled: u64,
    /// `None` unless the driver uses cryptography.
    pub key: Option<Arc<DriverKey>>,
    /// `None` until the equipment has presented a certificate.
    pub peer: Option<PeerStatus>,
}

/// Whether the equipment is the expected one.
#[derive(Clone)]
pub struct PeerStatus {
    /// The last one that it has presented.
    pub certificate: Arc<Certificate>,
    pub(super) approved: Option<Fingerprint>,
    /// From the driver's settings.
    pub(super) configured: Arc<[Fingerprint]>,
}

impl PeerStatus {
    /// Whether an operator or the settings have approved the certificate.
    pub fn is_trusted(&self) -> bool {
        self.expected().any(|expected| *expected == self.certificate.fingerprint)
    }

    /// Whether they have approved only other ones.
    pub fn has_changed(&self) -> bool {
        !self.is_trusted() && self.expected().next().is_some()
    }

    fn expected(&self) -> impl Iterator<Item = &Fingerprint> {
        self.configured.iter().chain(&self.approved)
    }
}

/// The parts of an input's definition that its driver depends on.
#[derive(Clone, PartialEq)]
pub(crate) struct DriverSetup {
    pub(crate) plugin: PluginInstance,
    pub(crate) address: String,
    pub(crate) secrets: BTreeMap<String, String>,
    pub(crate) is_enabled: bool,
}

/// Every input has one, because it can get a driver later.
#[derive(Default)]
pub struct DriverLink {
    /// `None` if the input has no driver.
    pub(crate) setup: watch::Sender<Option<DriverSetup>>,
    pub(crate) commands: Arc<DriverCommands>,
    pub(crate) queries: DriverQueries,
    pub(crate) status: Mutex<DriverStatus>,
    frames: Mutex<RecentFrames>,
}

impl DriverLink {
    pub(crate) fn status(&self) -> DriverStatus {
        self.status.lock().clone()
    }

    /// The last frames, oldest first.
    pub fn frames(&self) -> Vec<ExchangeLine> {
        self.frames.lock().list()
    }

    /// Asks the driver, and returns its answer as JSON text. Cancel-safe.
    pub async fn query(&self, request: String) -> Result<String, ApiError> {
        self.queries.ask(request).await
    }

    /// Restarts the driver if its setup has changed.
    pub(crate) fn configure(&self, setup: Option<DriverSetup>) {
        if *self.setup.borrow() != setup {
            self.commands.return_waiting();
            self.status.lock().key = None;
            self.status.lock().peer = None;
            self.setup.send_replace(setup);
        }
    }

    pub(super) fn restart(&self) {
        self.setup.send_modify(|_| {});
    }

    /// `secret_filter` applies to the frames that follow.
    pub(crate) fn clear_frames(&self, secret_filter: SecretFilter) {
        *self.frames.lock() = RecentFrames::new(secret_filter);
    }

    /// Adds to the last frames and to the counters.
    pub(crate) fn record(&self, entry: ExchangeEntry, time_ms: i64) {
        let mut status = self.status.lock();
        match &entry {
            ExchangeEntry::Opened { .. } => {
                status.is_connected = true;
                status.connections += 1;
            }
            ExchangeEntry::Closed => status.is_connected = false,
            ExchangeEntry::Sent(bytes) => status.sent_bytes += bytes.len() as u64,
            ExchangeEntry::Received(bytes) => status.received_bytes += bytes.len() as u64,
            _ => {}
        }
        self.frames.lock().push(entry, time_ms);
    }
}
