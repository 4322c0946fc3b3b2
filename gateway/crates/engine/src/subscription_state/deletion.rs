//! Deletes the states and timers of sources that no longer exist.
//!
//! A [`SourceDeletion`] does that in the commit that deletes the sources. But a message that is held, or that a plugin is
//! evaluating at that moment, can give its source a state again. It needs that state for its results, and so do the
//! messages behind it. So each new entry is checked once, by `crate::orphaned_state`.

use std::collections::HashSet;
use std::sync::Arc;

use tidegate_base::message::SourceId;

use super::{StateScope, SubscriptionState};
use crate::plugin_state::{SourceState, StateKey, StateTable};

/// The sources that a change deletes, with the states that may have entries for them.
pub struct SourceDeletion {
    pub(super) states: Vec<Arc<SubscriptionState>>,
    sources: HashSet<SourceId>,
}

impl SourceDeletion {
    pub(crate) fn new(states: Vec<Arc<SubscriptionState>>, sources: HashSet<SourceId>) -> Self {
        Self { states, sources }
    }

    /// Replaces what `writes` do to the deleted sources with the deletion of their entries in `table`.
    pub(super) fn apply_to(&self, table: &StateTable, writes: &mut Vec<(StateKey, SourceState)>) {
        let is_deleted = |key: &StateKey| is_source(key) && self.sources.contains(&key.1);
        writes.retain(|(key, _)| !is_deleted(key));
        let deletion = |key: StateKey| (key, SourceState::default());
        if table.usage(|_| true).entries < self.sources.len().cast_signed() {
            writes.extend(table.iter_latest().map(|(key, _)| key).filter(|key| is_deleted(key)).cloned().map(deletion));
            return;
        }
        for scope in table.scopes() {
            let keys = self.sources.iter().map(|source| (scope, source.clone()));
            writes.extend(keys.filter(|key| is_source(key) && table.has_entry(key)).map(deletion));
        }
    }
}

/// Whether the entry is the state of a source, and not a key.
pub(super) fn is_source(key: &StateKey) -> bool {
    !StateScope::from_stored(key.0).1
}

impl SubscriptionState {
    /// Deletes the entries of all sources that `is_deleted` selects, with the next commit.
    pub(crate) fn delete_sources(self: &Arc<Self>, is_deleted: impl Fn(&SourceId) -> bool) {
        self.delete(|key| is_source(key) && is_deleted(&key.1));
    }

    /// Takes the entries of sources that have been added since the last call.
    pub(crate) fn take_new_sources(&self) -> Vec<StateKey> {
        std::mem::take(&mut self.entries.lock().new_sources)
    }

    /// Deletes these entries of deleted sources, unless `has_messages` says that messages of the source still wait.
    /// Returns those that must be checked again, because they existed and so may have been written once more.
    pub(crate) fn delete_orphans(
        self: &Arc<Self>,
        mut orphans: Vec<StateKey>,
        has_messages: impl Fn(&SourceId) -> bool,
    ) -> Vec<StateKey> {
        let idle: Vec<_> = orphans.iter().filter(|key| !has_messages(&key.1)).cloned().collect();
        self.accept_unsaved(|entries| {
            orphans.retain(|key| entries.table.has_entry(key));
            let existing = idle.into_iter().filter(|key| entries.table.has_entry(key));
            existing.map(|key| (key, SourceState::default())).collect()
        });
        orphans
    }
}
