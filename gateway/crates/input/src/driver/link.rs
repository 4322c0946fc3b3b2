//! The state of one input's driver that other tasks read and change.

use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_core::error::ApiError;
use tidegate_plugin::{ExchangeEntry, ExchangeLine, PluginInstance};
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
}

/// Every input has one, because it can get a driver later.
#[derive(Default)]
pub struct DriverLink {
    /// `None` if the input has no driver.
    pub(crate) plugin: watch::Sender<Option<PluginInstance>>,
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

    /// Restarts the driver if the plugin, its version or its settings have changed.
    pub(crate) fn configure(&self, plugin: Option<PluginInstance>) {
        if *self.plugin.borrow() != plugin {
            self.commands.return_waiting();
            self.plugin.send_replace(plugin);
        }
    }

    pub(crate) fn clear_frames(&self) {
        *self.frames.lock() = RecentFrames::default();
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
