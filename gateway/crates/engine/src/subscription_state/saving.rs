//! Adds the state of plugins to the writer's commits.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tidegate_store::Transaction;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::{SourceDeletion, StateTransaction, SubscriptionState, TransactionKind, is_source};
use crate::plugin_state::{PreparedStates, SourceState, StateKey};
use crate::writer::DEFERRED_INTERVAL;

/// What the states of all subscriptions share.
#[derive(Default)]
pub struct StatePool {
    /// Notified when a source gets its first state.
    pub(crate) new_sources: Notify,
    unsaved: Mutex<UnsavedStates>,
}

/// The states with accepted changes that are not on disk, by subscription.
#[derive(Default)]
struct UnsavedStates {
    states: BTreeMap<u64, Weak<SubscriptionState>>,
    due: Option<Instant>,
}

/// The state changes of one commit. It must be finished or rolled back.
#[derive(Default)]
pub(crate) struct StateCommit<'a> {
    transactions: &'a [&'a StateTransaction],
    tables: Vec<(Arc<SubscriptionState>, PendingSave)>,
}

enum PendingSave {
    /// The commit writes them.
    Prepared(PreparedStates),
    /// A later commit writes them, if the state is stored at all.
    Postponed(Vec<(StateKey, SourceState)>),
}

impl StatePool {
    pub(super) fn mark_unsaved(&self, state: &Arc<SubscriptionState>) {
        let mut unsaved = self.unsaved.lock();
        unsaved.states.insert(state.id, Arc::downgrade(state));
        unsaved.due.get_or_insert_with(|| Instant::now() + DEFERRED_INTERVAL);
    }

    /// When the writer must commit, even if it has nothing else to write.
    pub(crate) fn save_due(&self) -> Option<Instant> {
        self.unsaved.lock().due
    }

    /// Adds the changes of `transactions`, the `deletions` and the unsaved changes to `rows`. If nothing else needs the
    /// disk, they may be left to a later commit.
    pub(crate) fn prepare<'a>(
        &self,
        transactions: &'a [&'a StateTransaction],
        deletions: &[Arc<SourceDeletion>],
        rows: &mut Transaction,
    ) -> StateCommit<'a> {
        let due = self.save_due();
        if transactions.is_empty() && deletions.is_empty() && due.is_none() {
            return StateCommit::default();
        }
        let saves = !rows.is_empty()
            || due.is_some_and(|due| due <= Instant::now())
            || transactions.iter().any(|transaction| transaction.0.kind == TransactionKind::Internal);
        let mut by_subscription: BTreeMap<u64, (Arc<SubscriptionState>, Vec<_>)> = BTreeMap::new();
        if saves {
            let unsaved = std::mem::take(&mut *self.unsaved.lock()).states;
            by_subscription
                .extend(unsaved.into_iter().filter_map(|(id, state)| Some((id, (state.upgrade()?, Vec::new())))));
        }
        for transaction in transactions {
            for write in &transaction.0.data.lock().writes {
                let (_, writes) =
                    by_subscription.entry(write.state.id).or_insert_with(|| (write.state.clone(), Vec::new()));
                writes.push((write.key.clone(), write.value.clone()));
            }
        }
        for deletion in deletions {
            for state in &deletion.states {
                let (_, writes) = by_subscription.entry(state.id).or_insert_with(|| (state.clone(), Vec::new()));
                deletion.apply_to(&state.entries.lock().table, writes);
            }
        }
        let mut tables = Vec::with_capacity(by_subscription.len());
        for (state, writes) in by_subscription.into_values() {
            let changes = if saves && state.is_stored {
                let table = &mut state.entries.lock().table;
                PendingSave::Prepared(table.prepare_uncommitted_and(writes.into_iter(), &mut rows.statements))
            } else {
                PendingSave::Postponed(writes)
            };
            tables.push((state, changes));
        }
        StateCommit { transactions, tables }
    }
}

impl StateCommit<'_> {
    /// Call this after the commit has succeeded.
    pub(crate) fn finish(self) {
        for (state, changes) in self.tables {
            match changes {
                PendingSave::Prepared(prepared) => state.update(|entries| {
                    let new_keys = entries.table.apply(prepared);
                    entries.new_sources.extend(new_keys.into_iter().filter(is_source));
                }),
                PendingSave::Postponed(writes) => state.accept_unsaved(|_| writes),
            }
        }
        self.transactions.iter().for_each(|transaction| transaction.withdraw_writes());
    }

    /// Call this after the commit has failed. The transactions stay open, because the writer may try them again.
    pub(crate) fn roll_back(self) {
        for (state, changes) in self.tables {
            if let PendingSave::Prepared(_) = changes
                && state.entries.lock().table.keep_uncommitted()
            {
                state.pool.mark_unsaved(&state);
            }
        }
    }
}
