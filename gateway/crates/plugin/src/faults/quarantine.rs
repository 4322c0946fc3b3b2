//! The plugins that failed too often, and worked for no source. `failure_tracker` decides when they are still called.

use std::collections::HashMap;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};
use tidegate_base::clock::Clock;
use tidegate_base::message::Tenant;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::usage_and_failures::TenantUsage;
use crate::host::functions::truncate;
use crate::{PluginFault, PluginId, PluginInstance};

/// Why and since when a plugin is in quarantine.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct QuarantineEntry {
    /// Milliseconds since the epoch.
    pub since_ms: i64,
    /// The fault that triggered the quarantine.
    pub reason: Box<str>,
}

/// A plugin entered quarantine or, with `None`, left it.
pub type QuarantineChange = (Tenant, PluginId, Option<QuarantineEntry>);

/// The plugins in quarantine, by tenant. A built-in plugin can be in quarantine for one tenant and not for another.
pub struct Quarantine {
    entries: Mutex<HashMap<(Tenant, PluginId), QuarantineEntry>>,
    /// The number of entries. It is usually zero, and then lookups skip the lock.
    count: AtomicUsize,
    /// The plugins that have failed, so that a release also reaches those that exclude only some sources.
    tracked: Mutex<HashMap<(Tenant, PluginId), Weak<TenantUsage>>>,
    changes: UnboundedSender<QuarantineChange>,
    change_receiver: Mutex<Option<UnboundedReceiver<QuarantineChange>>>,
}

impl Quarantine {
    pub(crate) fn new() -> Self {
        let (changes, change_receiver) = unbounded_channel();
        Self {
            entries: Mutex::default(),
            count: AtomicUsize::new(0),
            tracked: Mutex::default(),
            changes,
            change_receiver: Mutex::new(Some(change_receiver)),
        }
    }

    /// Returns the entry if this version is in quarantine for this tenant.
    #[must_use]
    pub fn get(&self, tenant: &Tenant, plugin: &PluginId) -> Option<QuarantineEntry> {
        if self.count.load(Relaxed) == 0 {
            return None;
        }
        self.entries().get(&(tenant.clone(), plugin.clone())).cloned()
    }

    /// The entries of one tenant, or of all tenants.
    #[must_use]
    pub fn list(&self, tenant: Option<&Tenant>) -> Vec<(Tenant, PluginId, QuarantineEntry)> {
        let entries = self.entries();
        let selected =
            entries.iter().filter(|((entry_tenant, _), _)| tenant.is_none_or(|tenant| tenant == entry_tenant));
        selected.map(|((tenant, plugin), entry)| (tenant.clone(), plugin.clone(), entry.clone())).collect()
    }

    /// Releases a plugin from quarantine, for all sources. Returns false if it was not in quarantine.
    pub fn lift(&self, tenant: &Tenant, plugin: &PluginId) -> bool {
        let usage = self.tracked.lock().remove(&(tenant.clone(), plugin.clone()));
        if let Some(usage) = usage.and_then(|usage| usage.upgrade()) {
            usage.failures().forget_failures();
        }
        let lifted = self.set(tenant, plugin, None);
        if lifted {
            tracing::info!(%plugin, %tenant, "plugin released from quarantine");
        }
        lifted
    }

    /// Restores a stored entry at startup, without reporting it as a change.
    pub fn restore(&self, tenant: Tenant, plugin: PluginId, entry: QuarantineEntry) {
        let mut entries = self.entries();
        entries.insert((tenant, plugin), entry);
        self.count.store(entries.len(), Relaxed);
    }

    /// Takes the receiver of all changes since startup, for persisting them. Later calls return `None`.
    pub fn take_changes(&self) -> Option<UnboundedReceiver<QuarantineChange>> {
        self.change_receiver.lock().take()
    }

    /// Does nothing if the plugin is already in quarantine.
    pub(crate) fn impose(&self, instance: &PluginInstance, fault: &PluginFault) {
        let (plugin, tenant) = (instance.plugin().id(), instance.tenant());
        if self.get(tenant, plugin).is_some() {
            return;
        }
        let reason = truncate(&fault.to_string()).into();
        tracing::error!(%plugin, %tenant, ?reason, "plugin quarantined after too many failures");
        self.set(tenant, plugin, Some(QuarantineEntry { since_ms: Clock::system().now_ms(), reason }));
    }

    /// Ends the quarantine of a plugin that has succeeded. The sources on which it crashes stay excluded.
    pub(crate) fn end_after_success(&self, instance: &PluginInstance) {
        let (plugin, tenant) = (instance.plugin().id(), instance.tenant());
        if self.get(tenant, plugin).is_some() && self.set(tenant, plugin, None) {
            tracing::info!(%plugin, %tenant, "plugin released from quarantine, because it has succeeded");
        }
    }

    /// Call this for a plugin that has failed, so that [`Quarantine::lift`] can forget its failures.
    pub(crate) fn track(&self, instance: &PluginInstance) {
        let key = (instance.tenant().clone(), instance.plugin().id().clone());
        self.tracked.lock().insert(key, Arc::downgrade(&instance.0.usage));
    }

    /// The fault for the instance's messages, if its plugin is in quarantine.
    pub(crate) fn fault_for(&self, instance: &PluginInstance) -> Option<PluginFault> {
        self.get(instance.tenant(), instance.plugin().id()).map(|entry| PluginFault::Quarantined(entry.reason))
    }

    fn set(&self, tenant: &Tenant, plugin: &PluginId, entry: Option<QuarantineEntry>) -> bool {
        let mut entries = self.entries();
        let key = (tenant.clone(), plugin.clone());
        let changed = match entry.clone() {
            Some(entry) => entries.insert(key, entry).is_none(),
            None => entries.remove(&key).is_some(),
        };
        self.count.store(entries.len(), Relaxed);
        if changed {
            // The receiver may have been dropped.
            let _ = self.changes.send((tenant.clone(), plugin.clone(), entry));
        }
        changed
    }

    fn entries(&self) -> MutexGuard<'_, HashMap<(Tenant, PluginId), QuarantineEntry>> {
        self.entries.lock()
    }
}
