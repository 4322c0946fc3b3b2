//! The durable state and timers of the decoder of one input, the plugins of one subscription, or the rules of one
//! tenant.
//!
//! All states are in memory. On disk they are a log, because updating a row per source would write a page per source
//! in each commit.
//!
//! # Stored format
//!
//! `plugin_state(owner, segment, records)`: each commit appends segments with the states that it changes. The last
//! record of a source counts, and one without state and timer deletes the source. Once more than half of the log is
//! outdated, a commit also deletes the oldest segments and appends their current records again.

use std::collections::{BTreeSet, HashMap, VecDeque};

use bytes::Bytes;
use futures_util::TryStreamExt;
use prost::Message as _;
use sqlx::SqlitePool;
use tidegate_base::message::SourceId;
use tidegate_plugin::{PluginFault, StateAccount};
use tidegate_store::{Statement, StoreError, Value};

use crate::state_limits::{ENTRY_OVERHEAD_BYTES, StateCharge, StateLimits, StateUsage, UsageByScope};

/// A segment is closed once it has this size.
const SEGMENT_BYTES: usize = 32 << 10;
/// A log is not compacted for fewer outdated bytes than this.
const MIN_OUTDATED_BYTES: usize = 4 << 10;
/// Roughly what a record takes in the log besides its name and value.
const RECORD_OVERHEAD_BYTES: usize = 32;

/// The scopes from this one on hold the state of filters and transforms, and keys. See
/// [`crate::subscription_state::StateScope`].
pub(crate) const FIRST_DERIVED_SCOPE: usize = 1 << 30;
/// Set in the scope of a plugin's keys. The other bits are those of the scope of its sources.
pub(crate) const KEY_SCOPE_FLAG: usize = FIRST_DERIVED_SCOPE << 1;

/// A scope, and a source or a key in it. A decoder's scope is 0, and a processor's its index among the transforms.
pub type StateKey = (usize, SourceId);

/// The state and timer of one source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceState {
    /// What the plugin returned.
    pub bytes: Bytes,
    /// When to wake the plugin, or when a key expires, in backlog time.
    pub wake_ms: Option<i64>,
    /// For a decoder, whose sources are not devices: identifies the device with which the state is deleted.
    pub device: u64,
}

impl From<Bytes> for SourceState {
    fn from(bytes: Bytes) -> Self {
        Self { bytes, ..Self::default() }
    }
}

impl SourceState {
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty() && self.wake_ms.is_none()
    }

    fn record_bytes(&self, (_, source): &StateKey) -> usize {
        RECORD_OVERHEAD_BYTES + source.as_str().len() + self.bytes.len()
    }

    /// What this counts as towards the limits.
    pub(crate) fn usage(&self, (scope, name): &StateKey) -> StateUsage {
        if self.is_empty() {
            return StateUsage::default();
        }
        if scope & KEY_SCOPE_FLAG != 0 {
            return StateUsage::of_key(name.as_str().len(), self.bytes.len());
        }
        let sources = isize::from(*scope < FIRST_DERIVED_SCOPE);
        StateUsage { sources, ..StateUsage::of_state(name.as_str().len(), self.bytes.len()) }
    }
}

/// Changes that are not committed yet.
#[derive(Clone, Default)]
pub struct StateChanges {
    states: HashMap<StateKey, SourceState>,
    growth: UsageByScope,
}

/// Changes whose statements are being committed.
pub struct PreparedStates {
    states: HashMap<StateKey, SourceState>,
    deleted_segments: usize,
    new_segments: Vec<Segment>,
}

impl PreparedStates {
    /// The scope of each state that the commit writes.
    pub fn scopes(&self) -> impl Iterator<Item = usize> {
        self.states.keys().map(|(scope, _)| *scope)
    }
}

struct Segment {
    number: i64,
    keys: Vec<StateKey>,
    bytes: usize,
}

/// `plugin_state.records`. The tags must never change.
#[derive(prost::Message)]
struct RecordList {
    #[prost(message, repeated, tag = "1")]
    records: Vec<StateRecord>,
}

#[derive(prost::Message)]
struct StateRecord {
    #[prost(uint32, tag = "1")]
    step: u32,
    #[prost(string, tag = "2")]
    source: String,
    #[prost(bytes = "bytes", tag = "3")]
    state: Bytes,
    #[prost(int64, optional, tag = "4")]
    wake_ms: Option<i64>,
    #[prost(fixed64, tag = "5")]
    device: u64,
}

/// The states of one input or subscription. Only one set of changes may be staged, and one be committed, at a time.
pub struct StateTable {
    owner: u64,
    /// Each state with the number of the segment that has its current record.
    states: HashMap<StateKey, (SourceState, i64)>,
    timers: BTreeSet<(i64, StateKey)>,
    /// The times in `timers` that are later than those of their states.
    postponed: HashMap<StateKey, i64>,
    segments: VecDeque<Segment>,
    committed_usage: UsageByScope,
    /// Set if all entries belong to one use of a plugin.
    charge: Option<StateCharge>,
    /// The size of the current records in the log.
    current_bytes: usize,
    log_bytes: usize,
    /// Staging builds on these changes: those that are being committed, and those that wait for the next commit.
    committing: StateChanges,
    uncommitted: StateChanges,
}

impl StateTable {
    /// Creates an empty table for the input or subscription with this id.
    #[must_use]
    pub fn new(owner: u64) -> Self {
        let states = HashMap::new();
        let timers = BTreeSet::new();
        let segments = VecDeque::new();
        Self {
            owner,
            states,
            timers,
            postponed: HashMap::new(),
            segments,
            committed_usage: UsageByScope::default(),
            charge: None,
            current_bytes: 0,
            log_bytes: 0,
            committing: StateChanges::default(),
            uncommitted: StateChanges::default(),
        }
    }

    /// Reads the stored states.
    ///
    /// # Errors
    /// Fails if the database cannot be read.
    pub async fn load(store: &SqlitePool, owner: u64) -> Result<Self, StoreError> {
        let mut table = Self::new(owner);
        let query = sqlx::query_as("SELECT segment, records FROM plugin_state WHERE owner = ? ORDER BY segment");
        let mut rows = query.bind(owner.cast_signed()).fetch(store);
        while let Some((number, records)) = rows.try_next().await? {
            let records: Vec<u8> = records;
            table.replay(number, &records);
        }
        Ok(table)
    }

    fn replay(&mut self, number: i64, records: &[u8]) {
        let RecordList { records } = RecordList::decode(records).unwrap_or_else(|error| {
            tracing::error!(%error, owner = self.owner, "a part of the stored state of a plugin is damaged, and lost");
            RecordList::default()
        });
        let mut segment = Segment { number, keys: Vec::with_capacity(records.len()), bytes: 0 };
        for StateRecord { step, source, state, wake_ms, device } in records {
            let key = (step as usize, source.as_str().into());
            let state = SourceState { bytes: state, wake_ms, device };
            segment.bytes += state.record_bytes(&key);
            self.set(&key, state, number);
            segment.keys.push(key);
        }
        self.log_bytes += segment.bytes;
        self.segments.push_back(segment);
    }

    /// Charges all entries to one account from now on.
    pub fn charge_to(&mut self, account: StateAccount) {
        self.charge = Some(StateCharge::new(account, self.usage(|_| true)));
    }

    fn update_charge(&self) {
        if let Some(charge) = &self.charge {
            charge.set(self.usage(|_| true));
        }
    }

    /// Checks that a table with one use may grow from `usage` by `growth`.
    ///
    /// # Errors
    /// The fault names the setting.
    pub fn admit(&self, limits: StateLimits, usage: StateUsage, growth: StateUsage) -> Result<(), PluginFault> {
        match &self.charge {
            Some(charge) => charge.admit(limits, usage, growth),
            None => limits.check(usage, growth),
        }
    }

    /// The committed state of a source, which is empty if it has none.
    #[must_use]
    pub fn get(&self, key: &StateKey) -> Bytes {
        self.states.get(key).map(|(state, _)| state.bytes.clone()).unwrap_or_default()
    }

    /// Like [`StateTable::get`], as if `changes` were committed.
    #[must_use]
    pub fn get_staged(&self, changes: &StateChanges, key: &StateKey) -> Bytes {
        self.find_staged(changes, key).map(|state| state.bytes.clone()).unwrap_or_default()
    }

    /// The entry as if `changes` were committed. It is empty if they delete it.
    #[must_use]
    pub fn find_staged<'a>(&'a self, changes: &'a StateChanges, key: &StateKey) -> Option<&'a SourceState> {
        changes.states.get(key).or_else(|| self.latest(key))
    }

    /// Returns a state with the changes that are not committed yet. It is empty if they delete it.
    pub(crate) fn latest(&self, key: &StateKey) -> Option<&SourceState> {
        let changed = [&self.uncommitted, &self.committing].into_iter().find_map(|layer| layer.states.get(key));
        changed.or_else(|| self.states.get(key).map(|(state, _)| state))
    }

    pub(crate) fn has_entry(&self, key: &StateKey) -> bool {
        self.latest(key).is_some_and(|state| !state.is_empty())
    }

    /// Returns all states with the changes that are not committed yet, in no particular order.
    pub fn iter_latest(&self) -> impl Iterator<Item = (&StateKey, &SourceState)> {
        let is_uncommitted = |key: &StateKey| self.uncommitted.states.contains_key(key);
        let committing = self.committing.states.iter().filter(move |(key, _)| !is_uncommitted(key));
        let committed = self.states.iter().map(|(key, (state, _))| (key, state));
        let committed =
            committed.filter(move |(key, _)| !is_uncommitted(key) && !self.committing.states.contains_key(key));
        self.uncommitted.states.iter().chain(committing).chain(committed).filter(|(_, state)| !state.is_empty())
    }

    /// Returns all states as if `changes` were committed, in no particular order.
    pub fn iter_staged<'a>(
        &'a self,
        changes: &'a StateChanges,
    ) -> impl Iterator<Item = (&'a StateKey, &'a SourceState)> {
        let unchanged = self.iter_latest().filter(|(key, _)| !changes.states.contains_key(key));
        changes.states.iter().filter(|(_, state)| !state.is_empty()).chain(unchanged)
    }

    /// What the table would use if `changes` were committed.
    #[must_use]
    pub fn staged_usage(&self, changes: &StateChanges) -> StateUsage {
        let mut usage = self.usage(|_| true);
        usage += changes.growth.sum(|_| true);
        usage
    }

    /// What the selected scopes use, with the changes that are not committed yet.
    pub(crate) fn usage(&self, is_selected: impl Fn(usize) -> bool) -> StateUsage {
        let mut usage = self.committed_usage.sum(&is_selected);
        for layer in [&self.uncommitted, &self.committing] {
            usage += layer.growth.sum(&is_selected);
        }
        usage
    }

    /// The scopes that may have entries.
    pub(crate) fn scopes(&self) -> BTreeSet<usize> {
        let changed = self.uncommitted.growth.scopes().chain(self.committing.growth.scopes());
        self.committed_usage.scopes().chain(changed).collect()
    }

    /// The number of sources with a state or a timer.
    #[must_use]
    pub fn source_count(&self) -> usize {
        self.committed_usage.sum(|_| true).sources.cast_unsigned()
    }

    /// All committed states, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = (&StateKey, &Bytes)> {
        self.states.iter().map(|(key, (state, _))| (key, &state.bytes))
    }

    /// The timers, earliest first.
    pub(crate) fn timers(&self) -> impl Iterator<Item = &(i64, StateKey)> {
        self.timers.iter()
    }

    /// Drops the keys that have expired, and returns up to `limit` timers that are due. A stored key has its time of
    /// expiry, so dropping it needs no commit.
    pub fn take_due(&mut self, now_ms: i64, limit: usize) -> Vec<StateKey> {
        let mut expired = Vec::new();
        let mut timers = Vec::new();
        for (_, key) in self.timers.iter().take_while(|(due_ms, _)| *due_ms <= now_ms) {
            if key.0 & KEY_SCOPE_FLAG != 0 {
                expired.push(key.clone());
            } else if timers.len() < limit {
                timers.push(key.clone());
            } else {
                break;
            }
        }
        for key in &expired {
            self.set_in_memory(key, SourceState::default());
        }
        self.update_charge();
        timers
    }

    /// The time from which [`StateTable::take_due`] returns a timer.
    pub(crate) fn due_ms(&self, key: &StateKey) -> Option<i64> {
        self.postponed.get(key).copied().or_else(|| self.states.get(key)?.0.wake_ms)
    }

    /// Keeps [`StateTable::take_due`] from seeing a timer or an expiry before `until_ms`. The state keeps its own time.
    pub(crate) fn postpone(&mut self, key: &StateKey, until_ms: i64) {
        let Some(wake_ms) = self.states.get(key).and_then(|(state, _)| state.wake_ms) else { return };
        let before_ms = self.postponed.insert(key.clone(), until_ms).unwrap_or(wake_ms);
        self.timers.remove(&(before_ms, key.clone()));
        self.timers.insert((until_ms, key.clone()));
    }

    /// Postpones the dropping of the keys in the selected scopes that have expired by `now_ms`.
    pub(crate) fn keep_expired_keys(&mut self, now_ms: i64, until_ms: i64, scopes: &[usize]) {
        let due = self.timers.iter().take_while(|(due_ms, _)| *due_ms <= now_ms).map(|(_, key)| key);
        let expired: Vec<StateKey> =
            due.filter(|key| key.0 & KEY_SCOPE_FLAG != 0 && scopes.contains(&key.0)).cloned().collect();
        expired.iter().for_each(|key| self.postpone(key, until_ms));
    }

    /// Changes a state in memory only: for a table that is never stored, or to drop a record that has expired. Returns
    /// whether the entry is new.
    pub(crate) fn set_in_memory(&mut self, key: &StateKey, state: SourceState) -> bool {
        self.set(key, state, 0)
    }

    /// Adds a change to `changes`. With `limits`, a change that grows the table beyond them is refused.
    ///
    /// # Errors
    /// The fault names the setting.
    pub fn stage(
        &self,
        changes: &mut StateChanges,
        key: StateKey,
        state: SourceState,
        limits: Option<StateLimits>,
    ) -> Result<(), PluginFault> {
        let Some(growth) = self.growth(changes, &key, &state) else { return Ok(()) };
        if let Some(limits) = limits {
            self.admit(limits, self.staged_usage(changes), growth)?;
        }
        changes.growth.add(key.0, growth);
        changes.states.insert(key, state);
        Ok(())
    }

    /// Like [`StateTable::stage`], for all of `entries` or none. Each key occurs once. `check` gets the table's usage
    /// and its growth, which is also returned.
    ///
    /// # Errors
    /// The error of `check`.
    pub fn stage_all<E>(
        &self,
        changes: &mut StateChanges,
        mut entries: Vec<(StateKey, SourceState)>,
        check: impl FnOnce(StateUsage, StateUsage) -> Result<(), E>,
    ) -> Result<StateUsage, E> {
        let mut by_scope = UsageByScope::default();
        entries.retain(|(key, state)| {
            let growth = self.growth(changes, key, state);
            by_scope.add(key.0, growth.unwrap_or_default());
            growth.is_some()
        });
        let total = by_scope.sum(|_| true);
        check(self.staged_usage(changes), total)?;
        changes.growth.merge(&by_scope);
        changes.states.extend(entries);
        Ok(total)
    }

    /// Returns by how much `state` would grow the table, or `None` if it would change nothing.
    fn growth(&self, changes: &StateChanges, key: &StateKey, state: &SourceState) -> Option<StateUsage> {
        let empty = SourceState::default();
        let before = self.find_staged(changes, key).unwrap_or(&empty);
        (before != state).then(|| state.usage(key) - before.usage(key))
    }

    /// Keeps staged changes for a later commit. Further changes are staged on top of them.
    pub fn add_uncommitted(&mut self, changes: StateChanges) {
        self.uncommitted.states.extend(changes.states);
        self.uncommitted.growth.merge(&changes.growth);
        self.update_charge();
    }

    /// Like [`StateTable::prepare`] for the kept changes. If the commit fails, call
    /// [`StateTable::discard_uncommitted`].
    pub fn prepare_uncommitted(&mut self, statements: &mut Vec<Statement>) -> PreparedStates {
        self.committing = std::mem::take(&mut self.uncommitted);
        self.prepare(self.committing.clone(), statements)
    }

    /// Like [`StateTable::prepare_uncommitted`], with `further` changes that are not kept if the commit fails. Call
    /// [`StateTable::keep_uncommitted`] then.
    pub(crate) fn prepare_uncommitted_and(
        &mut self,
        further: impl Iterator<Item = (StateKey, SourceState)>,
        statements: &mut Vec<Statement>,
    ) -> PreparedStates {
        self.committing = std::mem::take(&mut self.uncommitted);
        let mut changes = self.committing.clone();
        for (key, state) in further {
            self.stage(&mut changes, key, state, None).expect("invariant: no limits apply");
        }
        self.prepare(changes, statements)
    }

    /// Keeps the changes of a failed commit for the next one. Returns whether there are any.
    pub(crate) fn keep_uncommitted(&mut self) -> bool {
        let newer = std::mem::replace(&mut self.uncommitted, std::mem::take(&mut self.committing));
        self.add_uncommitted(newer);
        !self.uncommitted.states.is_empty()
    }

    /// Returns to the committed states.
    pub fn discard_uncommitted(&mut self) {
        self.committing = StateChanges::default();
        self.uncommitted = StateChanges::default();
        self.update_charge();
    }

    /// Adds the statements that store `changes`. Pass the result to [`StateTable::apply`] once they are committed.
    pub fn prepare(&self, changes: StateChanges, statements: &mut Vec<Statement>) -> PreparedStates {
        let StateChanges { mut states, growth } = changes;
        let growth = growth.sum(|_| true);
        // This ignores that small states are rounded up, which is close enough for compaction.
        let log_growth = growth.bytes - growth.entries * (ENTRY_OVERHEAD_BYTES - RECORD_OVERHEAD_BYTES).cast_signed();
        let deleted_segments = self.plan_compaction(&mut states, self.current_bytes.saturating_add_signed(log_growth));
        let owner = || Value::Int(self.owner.cast_signed());
        if let Some(last) = deleted_segments.checked_sub(1) {
            let values = vec![owner(), Value::Int(self.segments[last].number)];
            statements.push(Statement { sql: "DELETE FROM plugin_state WHERE owner = ? AND segment <= ?", values });
        }
        let (mut remaining, mut new_segments) = (states.iter(), Vec::new());
        let mut number = self.segments.back().map_or(0, |segment| segment.number);
        while remaining.len() > 0 {
            number += 1;
            let (mut segment, mut list) = (Segment { number, keys: Vec::new(), bytes: 0 }, RecordList::default());
            while segment.bytes < SEGMENT_BYTES
                && let Some((key, state)) = remaining.next()
            {
                segment.bytes += state.record_bytes(key);
                segment.keys.push(key.clone());
                let step = key.0 as u32;
                let source = key.1.as_str().to_owned();
                let SourceState { bytes, wake_ms, device } = state.clone();
                list.records.push(StateRecord { step, source, state: bytes, wake_ms, device });
            }
            statements.push(Statement {
                // The owner may have been deleted while its plugin ran.
                sql: "INSERT INTO plugin_state(owner, segment, records) SELECT ?1, ?2, ?3
                      WHERE EXISTS (SELECT 1 FROM subscription WHERE id = ?1)
                         OR EXISTS (SELECT 1 FROM ngsi_subscription WHERE id = ?1)
                         OR EXISTS (SELECT 1 FROM input WHERE id = ?1)
                         OR EXISTS (SELECT 1 FROM rule_site WHERE id = ?1)
                         OR EXISTS (SELECT 1 FROM replay WHERE ?1 BETWEEN id AND last_owner)",
                values: vec![owner(), Value::Int(number), Value::Blob(list.encode_to_vec().into())],
            });
            new_segments.push(segment);
        }
        PreparedStates { states, deleted_segments, new_segments }
    }

    /// Returns how many of the oldest segments to delete, and adds their current records to `states`. The work is
    /// proportional to the size of the changes.
    fn plan_compaction(&self, states: &mut HashMap<StateKey, SourceState>, current_bytes: usize) -> usize {
        let changed_bytes: usize = states.iter().map(|(key, state)| state.record_bytes(key)).sum();
        let mut log_bytes = self.log_bytes + changed_bytes;
        let mut copied_bytes = 0;
        let mut deleted = 0;
        while log_bytes + copied_bytes > 2 * current_bytes + MIN_OUTDATED_BYTES
            && copied_bytes < 2 * changed_bytes
            && let Some(segment) = self.segments.get(deleted)
        {
            for key in &segment.keys {
                if let Some((state, _)) = self.states.get(key).filter(|(_, number)| *number == segment.number)
                    && !states.contains_key(key)
                {
                    copied_bytes += state.record_bytes(key);
                    states.insert(key.clone(), state.clone());
                }
            }
            log_bytes -= segment.bytes;
            deleted += 1;
        }
        deleted
    }

    /// Updates the table after the commit, and returns the keys of the new entries.
    pub fn apply(&mut self, prepared: PreparedStates) -> Vec<StateKey> {
        let PreparedStates { mut states, deleted_segments, new_segments } = prepared;
        self.committing = StateChanges::default();
        self.log_bytes -= self.segments.drain(..deleted_segments).map(|segment| segment.bytes).sum::<usize>();
        let mut new_keys = Vec::new();
        for segment in new_segments {
            for key in &segment.keys {
                if self.set(key, states.remove(key).unwrap_or_default(), segment.number) {
                    new_keys.push(key.clone());
                }
            }
            self.log_bytes += segment.bytes;
            self.segments.push_back(segment);
        }
        self.update_charge();
        new_keys
    }

    /// Returns whether the entry is new.
    fn set(&mut self, key: &StateKey, state: SourceState, segment: i64) -> bool {
        let wake_ms = state.wake_ms;
        let mut growth = state.usage(key);
        let replaced = if state.is_empty() {
            self.states.remove(key)
        } else {
            self.current_bytes += state.record_bytes(key);
            self.states.insert(key.clone(), (state, segment))
        };
        if let Some((before, _)) = replaced {
            growth = growth - before.usage(key);
            self.current_bytes -= before.record_bytes(key);
            if let Some(wake_ms) = before.wake_ms {
                self.timers.remove(&(self.postponed.remove(key).unwrap_or(wake_ms), key.clone()));
            }
        }
        self.timers.extend(wake_ms.map(|wake_ms| (wake_ms, key.clone())));
        self.committed_usage.add(key.0, growth);
        growth.entries > 0
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    /// A source, the length of its state, and its timer.
    fn change() -> impl Strategy<Value = (u8, usize, Option<i64>)> {
        (0..40u8, prop_oneof![Just(0), 0..300usize, 0..20_000usize], proptest::option::of(0..9i64))
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn the_log_stays_small_and_replays_to_the_committed_states(
            commits in prop::collection::vec((prop::collection::vec(change(), 0..8), prop::bool::weighted(0.9)), 0..150),
        ) {
            let mut table = StateTable::new(1);
            let mut rows = BTreeMap::new();
            let mut expected = HashMap::new();
            let mut peak_bytes = 0;
            for (round, (batch, succeeds)) in commits.into_iter().enumerate() {
                let mut changes = StateChanges::default();
                let mut statements = Vec::new();
                let mut after = expected.clone();
                for (source, length, wake_ms) in batch {
                    let key: StateKey = (usize::from(source % 2), (source / 2).to_string().as_str().into());
                    let state = SourceState { bytes: vec![round as u8; length].into(), wake_ms, device: round as u64 };
                    table.stage(&mut changes, key.clone(), state.clone(), None).unwrap();
                    after.insert(key, state);
                }
                let prepared = table.prepare(changes, &mut statements);
                if !succeeds {
                    continue;
                }
                for statement in statements {
                    match &statement.values[1..] {
                        [Value::Int(last)] => rows.retain(|number, _| number > last),
                        [Value::Int(number), Value::Blob(records)] => {
                            prop_assert!(rows.insert(*number, records.clone()).is_none());
                        }
                        _ => unreachable!(),
                    }
                }
                table.apply(prepared);
                expected = after;
                peak_bytes = table.current_bytes.max(peak_bytes);
                prop_assert!(rows.values().map(Bytes::len).sum::<usize>() <= 3 * peak_bytes + 4 * SEGMENT_BYTES);
            }
            let mut replayed = StateTable::new(1);
            rows.iter().for_each(|(number, records)| replayed.replay(*number, records));
            expected.retain(|_, state| !state.is_empty());
            for table in [table, replayed] {
                prop_assert_eq!(table.timers().count(), expected.values().filter(|state| state.wake_ms.is_some()).count());
                let states: HashMap<_, _> = table.states.into_iter().map(|(key, (state, _))| (key, state)).collect();
                prop_assert_eq!(&states, &expected);
            }
        }
    }
}
