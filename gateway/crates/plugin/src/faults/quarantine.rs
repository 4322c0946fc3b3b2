//! The uses that failed too often, and worked for no source. `failure_tracker` decides when they are still called.

use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_base::clock::Clock;
use tidegate_base::message::Tenant;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use crate::host::functions::truncate;
use crate::uses::registry::UseRegistry;
use crate::{PluginFault, PluginId, PluginInstance, PluginUse, UseKey};

/// Why and since when a use is in quarantine.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct QuarantineEntry {
    /// Milliseconds since the epoch.
    pub since_ms: i64,
    /// The fault that triggered the quarantine.
    pub reason: Box<str>,
}

/// A use entered quarantine or, with `None`, left it.
pub type QuarantineChange = (UseKey, Option<QuarantineEntry>);

/// Starts and ends the quarantines of uses.
pub struct Quarantine {
    pub(crate) uses: Arc<UseRegistry>,
    change_receiver: Mutex<Option<UnboundedReceiver<QuarantineChange>>>,
}

impl Quarantine {
    pub(crate) fn new() -> Self {
        let (changes, change_receiver) = unbounded_channel();
        Self { uses: UseRegistry::new(changes), change_receiver: Mutex::new(Some(change_receiver)) }
    }

    /// The oldest quarantine among the tenant's uses of this version.
    #[must_use]
    pub fn get(&self, tenant: &Tenant, plugin: &PluginId) -> Option<QuarantineEntry> {
        let uses = self.uses_of(tenant, plugin);
        uses.iter().filter_map(|plugin_use| plugin_use.quarantine()).min_by_key(|entry| entry.since_ms)
    }

    /// The uses in quarantine, of one tenant or of all.
    #[must_use]
    pub fn list(&self, tenant: Option<&Tenant>) -> Vec<Arc<PluginUse>> {
        let mut uses = self.uses.list(|key| tenant.is_none_or(|tenant| key.tenant == *tenant));
        uses.retain(|plugin_use| plugin_use.is_quarantined());
        uses
    }

    /// Releases the tenant's uses of this version, for all sources. Returns false if none was in quarantine.
    pub fn lift(&self, tenant: &Tenant, plugin: &PluginId) -> bool {
        let mut is_lifted = false;
        for plugin_use in self.uses_of(tenant, plugin) {
            plugin_use.forget_failures();
            is_lifted |= self.uses.set_quarantine(&plugin_use, None);
        }
        if is_lifted {
            tracing::info!(%plugin, %tenant, "plugin released from quarantine");
        }
        is_lifted
    }

    /// Deletes what is stored about a deleted tenant. The quarantines of its uses end with them.
    pub fn remove_tenant(&self, tenant: &Tenant) {
        self.uses.forget_stored(tenant);
    }

    /// Restores a stored entry at startup, before its use is configured. That is not reported as a change.
    pub fn restore(&self, key: UseKey, entry: QuarantineEntry) {
        self.uses.restore(key, entry);
    }

    /// Takes the receiver of all changes since startup, for persisting them. Later calls return `None`.
    pub fn take_changes(&self) -> Option<UnboundedReceiver<QuarantineChange>> {
        self.change_receiver.lock().take()
    }

    /// Does nothing if the use is already in quarantine.
    pub(crate) fn impose(&self, plugin_use: &PluginUse, fault: &PluginFault) {
        if plugin_use.is_quarantined() {
            return;
        }
        let reason: Box<str> = truncate(&fault.to_string()).into();
        let UseKey { tenant, item, plugin, .. } = plugin_use.key();
        tracing::error!(%plugin, %tenant, ?item, ?reason, "plugin quarantined after too many failures");
        self.uses.set_quarantine(plugin_use, Some(QuarantineEntry { since_ms: Clock::system().now_ms(), reason }));
    }

    /// Ends the quarantine of a use that has succeeded. The sources on which it crashes stay excluded.
    pub(crate) fn end_after_success(&self, plugin_use: &PluginUse) {
        if plugin_use.is_quarantined() && self.uses.set_quarantine(plugin_use, None) {
            let UseKey { tenant, item, plugin, .. } = plugin_use.key();
            tracing::info!(%plugin, %tenant, ?item, "plugin released from quarantine, because it has succeeded");
        }
    }

    fn uses_of(&self, tenant: &Tenant, plugin: &PluginId) -> Vec<Arc<PluginUse>> {
        self.uses.list(|key| key.tenant == *tenant && key.plugin == *plugin)
    }
}

impl PluginInstance {
    /// The fault for this handle's messages, if its use is in quarantine.
    #[must_use]
    pub fn quarantine_fault(&self) -> Option<PluginFault> {
        self.plugin_use().quarantine().map(|entry| PluginFault::Quarantined(entry.reason))
    }
}
