//! The state that a subscription's plugins have in a replay.
//!
//! A replay evaluates many batches between two commits, and needs their timers at once. So its plugins work on a state
//! in memory, and a replay that must survive a restart also collects the changes for its next commit.

use std::collections::BTreeMap;
use std::sync::Arc;

use sqlx::SqlitePool;
use tidegate_store::{Statement, StoreError};

use super::transaction::Write;
use super::{StatePool, StateTransaction, SubscriptionState};
use crate::plugin_state::{StateChanges, StateTable};

pub(crate) struct ReplayState {
    pub(crate) current: Arc<SubscriptionState>,
    /// The state at the last commit, and the changes since.
    stored: Option<(StateTable, StateChanges)>,
}

impl ReplayState {
    /// An empty state that is never stored.
    pub(crate) fn in_memory(subscription: u64, pool: Arc<StatePool>) -> Self {
        let table = StateTable::new(subscription);
        Self { current: SubscriptionState::new(table, subscription, false, pool), stored: None }
    }

    /// Continues with the rows of `owner`.
    pub(crate) async fn load(
        store: &SqlitePool,
        subscription: u64,
        owner: u64,
        pool: Arc<StatePool>,
    ) -> Result<Self, StoreError> {
        let state = Self::in_memory(subscription, pool);
        let stored = StateTable::load(store, owner).await?;
        for (key, value) in stored.iter_latest() {
            state.current.entries.lock().table.set_in_memory(key, value.clone());
        }
        Ok(Self { stored: Some((stored, StateChanges::default())), ..state })
    }

    /// Applies the changes of a transaction to `states`, which are by subscription.
    pub(crate) fn accept(states: &mut BTreeMap<u64, Self>, transaction: &StateTransaction) {
        let copy = |write: &Write| (write.state.id, write.key.clone(), write.value.clone());
        let writes: Vec<_> = transaction.0.data.lock().writes.iter().map(copy).collect();
        transaction.withdraw_writes();
        for (subscription, key, value) in writes {
            let Some(state) = states.get_mut(&subscription) else { continue };
            state.current.update(|entries| entries.table.set_in_memory(&key, value.clone()));
            if let Some((table, changes)) = &mut state.stored {
                table.stage(changes, key, value, None).expect("invariant: no limits apply");
            }
        }
    }

    /// Adds the statements that store the changes since the last call. The caller must commit them or give up.
    pub(crate) fn save(&mut self, now_ms: i64, statements: &mut Vec<Statement>) {
        let Some((table, changes)) = &mut self.stored else { return };
        let prepared = table.prepare(std::mem::take(changes), statements);
        table.apply(prepared);
        // This drops the keys that have expired. The timers stay.
        table.take_due(now_ms, usize::MAX);
    }
}
