//! The copies of a subscription's plugins with which history is replayed.
//!
//! A copy shares only the compiled code with the original. It has its own instance and statistics, and runs on the
//! low-priority trial thread, so it cannot delay live messages. Its faults never lead to a quarantine.

use std::collections::HashMap;
use std::sync::Arc;

use tidegate_base::random::random;
use tokio::runtime::Handle;

use crate::configured_plugin::InstanceKey;
use crate::{PluginInstance, PluginUse, Plugins};

/// The instances of one replay. Drop it after the copies that it has returned, so that their memory is freed at once.
pub struct ReplayInstances {
    plugins: Plugins,
    runtime: Handle,
    /// By original. Subscriptions that share a live instance also share its copy.
    copies: HashMap<PluginInstance, PluginInstance>,
}

impl ReplayInstances {
    /// Call this within the runtime.
    pub fn new(plugins: Plugins) -> Self {
        Self { plugins, runtime: Handle::current(), copies: HashMap::new() }
    }

    /// Returns the copy of a filter, transform or processor.
    pub fn copy(&mut self, original: &PluginInstance) -> PluginInstance {
        let copy = self.copies.entry(original.without_permit()).or_insert_with(|| new_copy(&original.0));
        copy.clone().with_tables_of(original)
    }

    /// The number of distinct copies.
    pub fn count(&self) -> usize {
        self.copies.len()
    }
}

fn new_copy(original: &InstanceKey) -> PluginInstance {
    // The cache keeps an instance with an owner for as long as it has a handle.
    let owner = Some(u64::from_be_bytes(random()));
    let key = InstanceKey {
        is_replay: true,
        usage: Arc::default(),
        plugin_use: Arc::new(PluginUse::new(original.plugin_use.key().clone())),
        configured_for: original.configured_for,
        uses_store: original.uses_store,
        takes_batches: original.takes_batches,
        is_slow_to_configure: original.is_slow_to_configure,
        ..InstanceKey::new(
            &Default::default(),
            &original.budget,
            &original.tenant,
            &original.plugin,
            &original.settings,
            owner,
        )
    };
    let copy = PluginInstance::new(key, None);
    if original.plugin_use.counters.has_instance_state() {
        copy.record_instance_state();
    }
    copy
}

impl Drop for ReplayInstances {
    fn drop(&mut self) {
        self.copies.clear();
        let plugins = self.plugins.clone();
        self.runtime.spawn(async move { plugins.0.pool.drop_ended_replays().await });
    }
}
