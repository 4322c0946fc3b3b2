//! The uses that exist. A use ends with the last handle that was configured for it, and its quarantine with it.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tidegate_base::message::Tenant;
use tokio::sync::mpsc::UnboundedSender;

use super::{PluginUse, UseItem, UseKey};
use crate::{QuarantineChange, QuarantineEntry};

type LeasedUse = (Arc<PluginUse>, Weak<UseLease>);

pub(crate) struct UseRegistry {
    uses: Mutex<HashMap<UseKey, LeasedUse>>,
    /// The stored quarantines of uses that have not been configured since the start.
    stored: Mutex<HashMap<UseKey, QuarantineEntry>>,
    changes: UnboundedSender<QuarantineChange>,
}

/// Keeps a use in the registry until it is dropped. Caches hold no lease, so a use ends when its item is deleted, even if
/// its instance is still cached.
pub(crate) struct UseLease {
    pub(crate) plugin_use: Arc<PluginUse>,
    registry: Arc<UseRegistry>,
}

impl UseRegistry {
    pub(crate) fn new(changes: UnboundedSender<QuarantineChange>) -> Arc<Self> {
        Arc::new(Self { uses: Mutex::default(), stored: Mutex::default(), changes })
    }

    /// Returns the use with this key, which is created unless it exists.
    pub(crate) fn lease(self: &Arc<Self>, key: UseKey) -> Arc<UseLease> {
        let mut uses = self.uses.lock();
        if let Some(lease) = uses.get(&key).and_then(|(_, lease)| lease.upgrade()) {
            return lease;
        }
        let plugin_use = Arc::new(PluginUse::new(key.clone()));
        let lease = Arc::new(UseLease { plugin_use: Arc::clone(&plugin_use), registry: Arc::clone(self) });
        if key.item != UseItem::Trial {
            let stored = self.stored.lock().remove(&key);
            plugin_use.set_quarantine(stored, || {});
            uses.insert(key, (plugin_use, Arc::downgrade(&lease)));
        }
        lease
    }

    /// The uses for whose key `is_selected` returns true, in no particular order.
    pub(crate) fn list(&self, is_selected: impl Fn(&UseKey) -> bool) -> Vec<Arc<PluginUse>> {
        let uses = self.uses.lock();
        uses.iter().filter(|(key, _)| is_selected(key)).map(|(_, (plugin_use, _))| Arc::clone(plugin_use)).collect()
    }

    /// Starts or ends a quarantine, and reports the change. Returns false if there is none.
    pub(crate) fn set_quarantine(&self, plugin_use: &PluginUse, entry: Option<QuarantineEntry>) -> bool {
        plugin_use.set_quarantine(entry.clone(), || self.report(plugin_use.key(), entry))
    }

    pub(crate) fn restore(&self, key: UseKey, entry: QuarantineEntry) {
        self.stored.lock().insert(key, entry);
    }

    /// Deletes a tenant's stored quarantines that no use has taken over.
    pub(crate) fn forget_stored(&self, tenant: &Tenant) {
        for (key, _) in self.stored.lock().extract_if(|key, _| key.tenant == *tenant) {
            self.report(&key, None);
        }
    }

    fn report(&self, key: &UseKey, entry: Option<QuarantineEntry>) {
        if key.item != UseItem::Trial {
            // The receiver is dropped when the gateway begins to stop, so that stopping ends no stored quarantine.
            let _ = self.changes.send((key.clone(), entry));
        }
    }
}

impl fmt::Debug for UseLease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.plugin_use.key().fmt(f)
    }
}

impl Drop for UseLease {
    fn drop(&mut self) {
        let mut uses = self.registry.uses.lock();
        let key = self.plugin_use.key();
        // A new use with the same key may have replaced this one already.
        if uses.get(key).is_some_and(|(listed, _)| Arc::ptr_eq(listed, &self.plugin_use)) {
            uses.remove(key);
        }
        self.registry.set_quarantine(&self.plugin_use, None);
    }
}
