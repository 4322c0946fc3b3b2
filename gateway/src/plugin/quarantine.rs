//! Quarantine for plugins that failed too often. They are not called until the quarantine is lifted.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::host::cut;
use super::{Fault, Instance, PluginId};
use crate::base::clock::Clock;
use crate::base::message::Tenant;

/// Why and since when a plugin is in quarantine.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Quarantined {
    /// Milliseconds since the epoch.
    pub since_ms: i64,
    /// The fault that triggered the quarantine.
    pub reason: Box<str>,
}

/// A plugin entered quarantine or, with `None`, left it.
pub type QuarantineChange = (Tenant, PluginId, Option<Quarantined>);

/// The plugins in quarantine, by tenant. A built-in plugin can be in quarantine for one tenant and not for another.
pub struct Quarantine {
    entries: Mutex<HashMap<(Tenant, PluginId), Quarantined>>,
    /// The number of entries. It is usually zero, and then lookups skip the lock.
    count: AtomicUsize,
    changes: UnboundedSender<QuarantineChange>,
    follower: Mutex<Option<UnboundedReceiver<QuarantineChange>>>,
}

impl Quarantine {
    pub(super) fn new() -> Self {
        let (changes, follower) = unbounded_channel();
        Self { entries: Mutex::default(), count: AtomicUsize::new(0), changes, follower: Mutex::new(Some(follower)) }
    }

    /// Returns the entry if this version is in quarantine for this tenant.
    #[must_use]
    pub fn is(&self, tenant: &Tenant, plugin: &PluginId) -> Option<Quarantined> {
        if self.count.load(Relaxed) == 0 {
            return None;
        }
        self.entries().get(&(tenant.clone(), plugin.clone())).cloned()
    }

    /// The entries of one tenant, or of all tenants.
    #[must_use]
    pub fn list(&self, tenant: Option<&Tenant>) -> Vec<(Tenant, PluginId, Quarantined)> {
        let entries = self.entries();
        let selected = entries.iter().filter(|((owner, _), _)| tenant.is_none_or(|tenant| tenant == owner));
        selected.map(|((tenant, plugin), why)| (tenant.clone(), plugin.clone(), why.clone())).collect()
    }

    /// Releases a plugin from quarantine. Returns false if it was not in quarantine.
    pub fn lift(&self, tenant: &Tenant, plugin: &PluginId) -> bool {
        let lifted = self.set(tenant, plugin, None);
        if lifted {
            tracing::info!(%plugin, %tenant, "plugin out of quarantine");
        }
        lifted
    }

    /// Restores a stored entry at startup, without reporting it as a change.
    pub fn restore(&self, tenant: Tenant, plugin: PluginId, why: Quarantined) {
        let mut entries = self.entries();
        entries.insert((tenant, plugin), why);
        self.count.store(entries.len(), Relaxed);
    }

    /// Takes the receiver of all changes since startup, for persisting them. Later calls return `None`.
    pub fn follow(&self) -> Option<UnboundedReceiver<QuarantineChange>> {
        self.follower.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    pub(super) fn impose(&self, instance: &Instance, fault: &Fault) {
        let (plugin, tenant, reason) = (instance.plugin().id(), instance.tenant(), cut(&fault.to_string()).into());
        tracing::error!(%plugin, %tenant, ?reason, "plugin put into quarantine: it has failed too often");
        self.set(tenant, plugin, Some(Quarantined { since_ms: Clock::system().now_ms(), reason }));
    }

    /// The fault for the instance's messages, if its plugin is in quarantine.
    pub(super) fn blocks(&self, instance: &Instance) -> Option<Fault> {
        self.is(instance.tenant(), instance.plugin().id()).map(|why| Fault::Quarantined(why.reason))
    }

    fn set(&self, tenant: &Tenant, plugin: &PluginId, why: Option<Quarantined>) -> bool {
        let mut entries = self.entries();
        let key = (tenant.clone(), plugin.clone());
        let changed = match why.clone() {
            Some(why) => entries.insert(key, why).is_none(),
            None => entries.remove(&key).is_some(),
        };
        self.count.store(entries.len(), Relaxed);
        if changed {
            // The receiver may have been dropped.
            let _ = self.changes.send((tenant.clone(), plugin.clone(), why));
        }
        changed
    }

    fn entries(&self) -> MutexGuard<'_, HashMap<(Tenant, PluginId), Quarantined>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
