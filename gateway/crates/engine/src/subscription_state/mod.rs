//! The one owner of what a subscription's filters, transforms and processors keep: a state and a timer for each source,
//! and keys.
//!
//! ```text
//! plugin call ─▶ pending write of a StateTransaction ─▶ Change ─▶ writer ─▶ StateTable, in the message's commit
//! ```
//!
//! The pipeline evaluates a batch while earlier ones are still being committed, so a call reads the pending writes of
//! earlier requests. The writer may yet refuse such a request, for example because a queue is full. Its writes then
//! vanish, and the requests that have read them are refused too. No result is thus ever based on a refused message.
//! Only requests for the same source or key, in flight at the same time, depend on each other.
//!
//! Evaluating those requests again would save their producers a retry. But it would call plugins twice for a message,
//! and the cause of the refusal nearly always applies to them as well.
//!
//! Each plugin has a scope of its own, which is limited and charged separately (`crate::state_limits`).

mod call_store;
mod deletion;
mod inheritance;
mod inspection;
mod replay;
mod saving;
mod scope;
#[cfg(test)]
mod tests;
mod transaction;

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_base::fast_hash::FastHashMap;
use tidegate_plugin::{PluginFault, StateAccount};

pub use self::call_store::key_entry;
pub(crate) use self::call_store::{CallContext, CallStore, key_value};
pub use self::deletion::SourceDeletion;
use self::deletion::is_source;
pub use self::inspection::{ListedEntry, StateListing, StateSelection};
pub(crate) use self::replay::ReplayState;
pub use self::saving::StatePool;
pub use self::scope::StateScope;
pub use self::transaction::StateTransaction;
use self::transaction::Write;
pub(crate) use self::transaction::{SharedTransaction, TransactionKind, WriteOrigin};
use crate::plugin_state::{SourceState, StateChanges, StateKey, StateTable};
use crate::routing_table::SubscriptionRoute;
use crate::state_limits::{StateCharge, StateLimits, StateUsage, UsageByScope};

/// The state of one subscription's plugins. It outlives changes to the subscription's route.
pub struct SubscriptionState {
    id: u64,
    /// False for a non-persistent topic, whose state is only in memory.
    is_stored: bool,
    pool: Arc<StatePool>,
    entries: Mutex<Entries>,
}

struct Entries {
    /// What the writer has accepted.
    table: StateTable,
    /// The writes of open transactions, oldest first.
    pending: HashMap<StateKey, VecDeque<PendingWrite>>,
    pending_growth: UsageByScope,
    write_count: u64,
    /// The scopes of the route's filters and transforms. `None` until the route is known.
    derived_scopes: Option<Vec<StateScope>>,
    /// For each plugin that has used state.
    charges: FastHashMap<StateScope, StateCharge>,
    /// See [`SubscriptionState::take_new_sources`].
    new_sources: Vec<StateKey>,
}

/// The limits on the write of a plugin's call.
#[derive(Clone, Copy)]
struct WriteLimits<'a> {
    scope: StateScope,
    limits: StateLimits,
    /// Called at the plugin's first write.
    open_account: &'a dyn Fn() -> StateAccount,
}

struct PendingWrite {
    number: u64,
    transaction: Arc<SharedTransaction>,
    value: SourceState,
    growth: StateUsage,
}

impl SubscriptionState {
    pub(crate) fn new(table: StateTable, id: u64, is_stored: bool, pool: Arc<StatePool>) -> Arc<Self> {
        let entries = Entries {
            table,
            pending: HashMap::new(),
            pending_growth: UsageByScope::default(),
            write_count: 0,
            derived_scopes: None,
            charges: FastHashMap::default(),
            new_sources: Vec::new(),
        };
        Arc::new(Self { id, is_stored, pool, entries: Mutex::new(entries) })
    }

    /// Changes the entries, and frees the memory that they no longer need. Only [`StateCharge::admit`] may add any: at
    /// the end of a commit, a write briefly counts twice, and that would pass the budget unchecked.
    fn update<T>(&self, change: impl FnOnce(&mut Entries) -> T) -> T {
        let mut entries = self.entries.lock();
        let new_source_count = entries.new_sources.len();
        let result = change(&mut entries);
        for (scope, charge) in &entries.charges {
            charge.shrink_to(entries.usage(*scope));
        }
        if entries.new_sources.len() > new_source_count {
            self.pool.new_sources.notify_one();
        }
        result
    }

    /// Deletes the state of the filters and transforms that are not in this route, and charges the rest to its plugins.
    pub(crate) fn follow_route(self: &Arc<Self>, route: &SubscriptionRoute) {
        let plugins = StateScope::of_plugins(route);
        let scopes: Vec<_> = plugins.iter().map(|(scope, _)| *scope).filter(|scope| scope.is_derived()).collect();
        let previous = self.entries.lock().derived_scopes.replace(scopes.clone());
        if previous.as_ref() != Some(&scopes) {
            self.delete(|key| {
                let (scope, _) = StateScope::from_stored(key.0);
                scope.is_derived() && !scopes.contains(&scope)
            });
        }
        let mut entries = self.entries.lock();
        entries.charges.clear();
        for (scope, instance) in plugins {
            let usage = entries.usage(scope);
            if usage.entries > 0 {
                entries.charges.entry(scope).or_insert_with(|| StateCharge::new(instance.state_account(), usage));
            }
        }
    }

    /// Deletes a part of a plugin's state with the next commit. No transaction may be open.
    pub(crate) fn reset(self: &Arc<Self>, scope: StateScope, selection: &StateSelection) {
        self.delete(|key| selection.contains(scope, key));
    }

    fn delete(self: &Arc<Self>, is_deleted: impl Fn(&StateKey) -> bool) {
        self.accept_unsaved(|entries| {
            let deleted = entries.table.iter_latest().filter(|(key, _)| is_deleted(key));
            deleted.map(|(key, _)| (key.clone(), SourceState::default())).collect()
        });
    }

    /// Puts changes into the table, and leaves them to a later commit.
    fn accept_unsaved(self: &Arc<Self>, writes: impl FnOnce(&mut Entries) -> Vec<(StateKey, SourceState)>) {
        let needs_saving = self.update(|entries| {
            let writes = writes(entries);
            let needs_saving = self.is_stored && !writes.is_empty();
            let mut changes = StateChanges::default();
            for (key, value) in writes {
                if self.is_stored {
                    entries.table.stage(&mut changes, key, value, None).expect("invariant: no limits apply");
                } else if entries.table.set_in_memory(&key, value) && is_source(&key) {
                    entries.new_sources.push(key);
                }
            }
            entries.table.add_uncommitted(changes);
            needs_saving
        });
        if needs_saving {
            self.pool.mark_unsaved(self);
        }
    }

    /// Returns an entry as the earlier requests have left it. It is empty if there is none.
    fn read(&self, transaction: &Arc<SharedTransaction>, key: &StateKey) -> SourceState {
        self.entries.lock().visible(transaction, key)
    }

    /// Adds changes to a transaction, unless they exceed a limit. Each key occurs once.
    fn write(
        self: &Arc<Self>,
        transaction: &Arc<SharedTransaction>,
        origin: Option<WriteOrigin>,
        changes: Vec<(StateKey, SourceState)>,
        limits: Option<WriteLimits<'_>>,
    ) -> Result<(), PluginFault> {
        self.update(|entries| {
            let writes: Vec<_> =
                changes.into_iter().filter_map(|(key, value)| entries.difference(transaction, key, value)).collect();
            if let Some(WriteLimits { scope, limits, open_account }) = limits {
                let mut growth = StateUsage::default();
                writes.iter().for_each(|(.., added)| growth += *added);
                if growth != StateUsage::default() {
                    let usage = entries.usage(scope);
                    let charge =
                        entries.charges.entry(scope).or_insert_with(|| StateCharge::new(open_account(), usage));
                    charge.admit(limits, usage, growth)?;
                }
            }
            for (key, value, growth) in writes {
                entries.pending_growth.add(key.0, growth);
                entries.write_count += 1;
                let number = entries.write_count;
                let pending = PendingWrite { number, transaction: transaction.clone(), value: value.clone(), growth };
                entries.pending.entry(key.clone()).or_default().push_back(pending);
                transaction.data.lock().writes.push(Write { state: self.clone(), key, value, number, origin });
            }
            Ok(())
        })
    }

    fn remove_pending(&self, key: &StateKey, number: u64) {
        self.update(|entries| {
            let Entry::Occupied(mut entry) = entries.pending.entry(key.clone()) else { return };
            let writes = entry.get_mut();
            if let Some(removed) =
                writes.iter().position(|write| write.number == number).and_then(|at| writes.remove(at))
            {
                entries.pending_growth.add(key.0, StateUsage::default() - removed.growth);
            }
            if writes.is_empty() {
                entry.remove();
            }
        });
    }

    /// The number of sources for which the processor at `step` has a state or a timer.
    pub(crate) fn processor_source_count(&self, step: usize) -> usize {
        let stored = StateScope::of_processor(step).stored(false);
        self.entries.lock().table.usage(|scope| scope == stored).entries.max(0).cast_unsigned()
    }

    /// Moves the entries of each processor to `new_step`, or deletes them if that is `None`. No other transaction may be
    /// open.
    pub(crate) fn move_processors(
        self: &Arc<Self>,
        transaction: &StateTransaction,
        new_step: impl Fn(usize) -> Option<usize>,
    ) {
        let mut deletions = Vec::new();
        let mut insertions = Vec::new();
        for (key, value) in self.entries.lock().table.iter_latest() {
            let (scope, is_key) = StateScope::from_stored(key.0);
            let target = || new_step(scope.stored(false)).map(StateScope::of_processor);
            if !scope.is_derived() && target() != Some(scope) {
                deletions.push((key.clone(), SourceState::default()));
                insertions.extend(target().map(|target| ((target.stored(is_key), key.1.clone()), value.clone())));
            }
        }
        // Delete first, because a state may move to where another one was.
        for changes in [deletions, insertions] {
            self.write(transaction.handle(), None, changes, None).expect("invariant: no limits apply");
        }
    }

    /// The backlog time at which the next timer is due, or the next key expires.
    pub(crate) fn next_due_ms(&self) -> Option<i64> {
        Some(self.entries.lock().table.timers().next()?.0)
    }

    /// See [`StateTable::take_due`].
    pub(crate) fn take_due(&self, now_ms: i64, limit: usize) -> Vec<StateKey> {
        self.update(|entries| entries.table.take_due(now_ms, limit))
    }

    /// See [`StateTable::due_ms`].
    pub(crate) fn due_ms(&self, timer: &StateKey) -> Option<i64> {
        self.entries.lock().table.due_ms(timer)
    }

    /// See [`StateTable::keep_expired_keys`]. It leaves out a plugin whose expired keys could take the space of live ones.
    pub(crate) fn keep_expired_keys(&self, now_ms: i64, until_ms: i64, limits: StateLimits) {
        let mut entries = self.entries.lock();
        let has_capacity =
            |stored: &usize| limits.has_spare_capacity(entries.usage(StateScope::from_stored(*stored).0));
        let scopes: Vec<_> = entries.table.scopes().into_iter().filter(has_capacity).collect();
        entries.table.keep_expired_keys(now_ms, until_ms, &scopes);
    }

    /// See [`StateTable::postpone`].
    pub(crate) fn postpone(&self, timer: &StateKey, until_ms: i64) {
        self.entries.lock().table.postpone(timer, until_ms);
    }
}

impl Entries {
    /// What the states and keys of one plugin use.
    fn usage(&self, scope: StateScope) -> StateUsage {
        let is_own = |stored| StateScope::from_stored(stored).0 == scope;
        let mut usage = self.table.usage(is_own);
        usage += self.pending_growth.sum(is_own);
        usage
    }

    /// The latest value of an entry. If that is a pending write, `reader` comes to depend on its transaction.
    fn visible(&self, reader: &Arc<SharedTransaction>, key: &StateKey) -> SourceState {
        let is_valid =
            |write: &&PendingWrite| Arc::ptr_eq(&write.transaction, reader) || write.transaction.add_dependent(reader);
        let pending = self.pending.get(key).and_then(|writes| writes.iter().rev().find(is_valid));
        pending.map(|write| &write.value).or_else(|| self.table.latest(key)).cloned().unwrap_or_default()
    }

    /// Returns the change with its growth, unless the entry already has this value.
    fn difference(
        &self,
        writer: &Arc<SharedTransaction>,
        key: StateKey,
        value: SourceState,
    ) -> Option<(StateKey, SourceState, StateUsage)> {
        let before = self.visible(writer, &key);
        let growth = value.usage(&key) - before.usage(&key);
        (before != value).then_some((key, value, growth))
    }
}
