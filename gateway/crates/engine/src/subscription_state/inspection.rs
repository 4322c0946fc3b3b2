//! Shows the state of a plugin to its user.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use tidegate_base::message::SourceId;
use tidegate_plugin::StateStore;

use super::call_store::{ReadOnlyStore, key_value};
use super::{StateScope, SubscriptionState};
use crate::plugin_state::{StateKey, StateTable};

/// A part of a plugin's state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StateSelection {
    /// The states of all sources, and all keys.
    All,
    /// The state of one source.
    Source(SourceId),
    /// One key.
    Key(SourceId),
}

impl StateSelection {
    /// Whether an entry is selected, of the plugin that has this scope.
    #[must_use]
    pub fn contains(&self, scope: StateScope, (stored, name): &StateKey) -> bool {
        let (own_scope, is_key) = StateScope::from_stored(*stored);
        own_scope == scope
            && match self {
                Self::All => true,
                Self::Source(source) => !is_key && source == name,
                Self::Key(key) => is_key && key == name,
            }
    }
}

/// The selected part of a plugin's state.
#[derive(Clone, Debug, Default)]
pub struct StateListing {
    /// The number of sources with a state or a timer.
    pub source_count: usize,
    /// The number of keys.
    pub key_count: usize,
    /// What they count towards `plugins.state_total_bytes`.
    pub bytes: usize,
    /// The first sources, in the order of their ids.
    pub sources: BTreeMap<SourceId, ListedEntry>,
    /// The first keys, in order.
    pub keys: BTreeMap<SourceId, ListedEntry>,
}

/// The state of a source, or the value of a key.
#[derive(Clone, Debug)]
pub struct ListedEntry {
    /// What the plugin has stored.
    pub value: Bytes,
    /// The time until the source's timer is due, or until the key expires.
    pub remaining_ms: Option<i64>,
}

impl StateListing {
    /// Lists up to `limit` sources and `limit` keys. `now_ms` is the backlog time.
    #[must_use]
    pub fn of(table: &StateTable, scope: StateScope, selection: &StateSelection, limit: usize, now_ms: i64) -> Self {
        let mut listing = Self::default();
        for (key, state) in table.iter_latest().filter(|(key, _)| selection.contains(scope, key)) {
            let (value, count, listed) = match StateScope::from_stored(key.0) {
                (_, true) => (key_value(state, now_ms), &mut listing.key_count, &mut listing.keys),
                (_, false) => (Some(state.bytes.clone()), &mut listing.source_count, &mut listing.sources),
            };
            let Some(value) = value else { continue };
            *count += 1;
            listing.bytes += state.usage(key).bytes.cast_unsigned();
            let remaining_ms = state.wake_ms.map(|due_ms| (due_ms - now_ms).max(0));
            listed.insert(key.1.clone(), ListedEntry { value, remaining_ms });
            if listed.len() > limit {
                listed.pop_last();
            }
        }
        listing
    }
}

impl SubscriptionState {
    /// See [`StateListing::of`].
    #[must_use]
    pub fn list(&self, scope: StateScope, selection: &StateSelection, limit: usize, now_ms: i64) -> StateListing {
        StateListing::of(&self.entries.lock().table, scope, selection, limit, now_ms)
    }

    /// Returns a store with the plugin's state, which ignores changes.
    #[must_use]
    pub fn read_only_store(self: Arc<Self>, scope: StateScope, now_ms: i64) -> Arc<dyn StateStore> {
        Arc::new(ReadOnlyStore { state: self, scope, now_ms })
    }
}
