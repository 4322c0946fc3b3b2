//! The stored states and last firings of a tenant's rules.
//!
//! They share one [`StateTable`], so a step appends one row however many rules it concerns. The table is updated when a
//! step is staged, and loaded again if a commit fails.
//!
//! # Stored format
//!
//! | Section | Key | Contents |
//! |---|---|---|
//! | 0 | `RULE/INSTANCE` | The state and timers, as the logic encodes them |
//! | 1 | `RULE/NUMBER` | A [`FiringRecord`] as JSON. A rule's firings have ascending numbers. |
//! | 2 | empty | The sum of the clock's jumps that the states include, in ms, as a big-endian `i64` |
//! | 3 | `RULE/NUMBER` | A block of firing times (`firing_times.rs`). A rule's blocks are numbered from 0. |
//! | 4 | The target | A desired value, as the logic encodes it |
//! | 5 | `#NUMBER` | A step that a slow rule has not made yet, as the logic encodes it |

use std::collections::{BTreeMap, HashMap};
use std::mem;
use std::ops::Range;

use bytes::Bytes;
use sqlx::SqlitePool;
use tidegate_engine::plugin_state::{PreparedStates, SourceState, StateChanges, StateKey, StateTable};
use tidegate_store::{Statement, StoreError};

use super::firing_times::TimeBlocks;
use super::firings::{ActionOutcome, FiringRecord};
use crate::logic::StateChange;
use crate::spec::Name;

const INSTANCES: usize = 0;
const FIRINGS: usize = 1;
const CLOCK: usize = 2;
const TIMES: usize = 3;
const DESIRED: usize = 4;
const WAITING: usize = 5;

pub(super) const MAX_FIRINGS_PER_RULE: usize = 20;
/// While a tenant's firings exceed this size, a rule that fires keeps only its newest one.
const MAX_FIRING_BYTES: usize = 4 << 20;
/// Small, because each firing writes its block again.
const TIME_BLOCK_BYTES: usize = 256;
/// About 2,000 firings, or fewer if they name an instance.
const MAX_TIME_BLOCKS_PER_RULE: u64 = 128;
/// For each tenant, in equal shares for the rules that have fired. A rule shrinks to its share when it starts a block.
const MAX_TIME_BLOCKS: u64 = 2_048;

pub(super) struct StateStore {
    table: StateTable,
    changes: StateChanges,
    firing_numbers: HashMap<Name, Range<u64>>,
    firing_bytes: usize,
    time_blocks: HashMap<Name, Range<u64>>,
}

fn firing_key(rule: &str, number: u64) -> StateKey {
    (FIRINGS, format!("{rule}/{number}").as_str().into())
}

fn time_block_key(rule: &str, number: u64) -> StateKey {
    (TIMES, format!("{rule}/{number}").as_str().into())
}

/// The rule, the rest of the key and the contents of each entry in a section.
fn entries(table: &StateTable, section: usize) -> impl Iterator<Item = (&str, &str, &Bytes)> {
    table.iter().filter(move |(key, _)| key.0 == section).filter_map(|(key, bytes)| {
        let (rule, rest) = key.1.as_str().split_once('/')?;
        Some((rule, rest, bytes))
    })
}

/// The numbers of each rule's entries in a section.
fn number_ranges(table: &StateTable, section: usize) -> HashMap<Name, Range<u64>> {
    let mut by_rule = HashMap::<Name, Range<u64>>::new();
    for (rule, number, _) in entries(table, section) {
        let Ok(number) = number.parse::<u64>() else { continue };
        let numbers = by_rule.entry(rule.into()).or_insert(number..number);
        *numbers = numbers.start.min(number)..numbers.end.max(number + 1);
    }
    by_rule
}

impl StateStore {
    pub(super) async fn load(store: &SqlitePool, site_id: u64) -> Result<Self, StoreError> {
        Ok(Self::new(StateTable::load(store, site_id).await?))
    }

    fn new(table: StateTable) -> Self {
        let firing_numbers = number_ranges(&table, FIRINGS);
        let firing_bytes = entries(&table, FIRINGS).map(|(_, _, bytes)| bytes.len()).sum();
        let time_blocks = number_ranges(&table, TIMES);
        Self { table, changes: StateChanges::default(), firing_numbers, firing_bytes, time_blocks }
    }

    fn get(&self, key: &StateKey) -> Bytes {
        self.table.get_staged(&self.changes, key)
    }

    /// Empty contents delete the entry.
    fn set(&mut self, key: StateKey, bytes: Bytes) {
        self.table.stage(&mut self.changes, key, SourceState::from(bytes), None).expect("invariant: no limits apply");
    }

    /// Adds the statements that store the changes since the last call.
    pub(super) fn write(&mut self, statements: &mut Vec<Statement>) {
        let prepared = self.table.prepare(mem::take(&mut self.changes), statements);
        self.table.apply(prepared);
    }

    /// Like [`StateStore::write`], but the changes are kept unless the result goes to [`StateStore::mark_saved`].
    pub(super) fn prepare_save(&self, statements: &mut Vec<Statement>) -> PreparedStates {
        self.table.prepare(self.changes.clone(), statements)
    }

    /// Nothing may have changed since [`StateStore::prepare_save`].
    pub(super) fn mark_saved(&mut self, prepared: PreparedStates) {
        self.changes = StateChanges::default();
        self.table.apply(prepared);
    }

    pub(super) fn desired_values(&self) -> impl Iterator<Item = &Bytes> {
        self.table.iter().filter(|(key, _)| key.0 == DESIRED).map(|(_, bytes)| bytes)
    }

    pub(super) fn set_desired(&mut self, key: &str, bytes: Bytes) {
        self.set((DESIRED, key.into()), bytes);
    }

    /// By number.
    pub(super) fn waiting_steps(&self) -> BTreeMap<u64, Bytes> {
        let stored = self.table.iter().filter(|(key, _)| key.0 == WAITING);
        stored
            .filter_map(|(key, bytes)| Some((key.1.as_str().strip_prefix('#')?.parse().ok()?, bytes.clone())))
            .collect()
    }

    pub(super) fn set_waiting_step(&mut self, number: u64, bytes: Bytes) {
        self.set((WAITING, format!("#{number}").as_str().into()), bytes);
    }

    /// The instances of each rule, with their states.
    pub(super) fn instances(&self) -> HashMap<Name, Vec<(Name, Bytes)>> {
        let mut by_rule = HashMap::<_, Vec<_>>::new();
        for (rule, instance, bytes) in entries(&self.table, INSTANCES) {
            by_rule.entry(rule.into()).or_default().push((instance.into(), bytes.clone()));
        }
        by_rule
    }

    pub(super) fn set_instance(&mut self, StateChange { rule, instance, bytes }: StateChange) {
        self.set((INSTANCES, format!("{rule}/{instance}").as_str().into()), bytes);
    }

    pub(super) fn clock_offset_ms(&self) -> Option<i64> {
        self.get(&(CLOCK, "".into()))[..].try_into().ok().map(i64::from_be_bytes)
    }

    pub(super) fn set_clock_offset_ms(&mut self, offset_ms: i64) {
        self.set((CLOCK, "".into()), Bytes::copy_from_slice(&offset_ms.to_be_bytes()));
    }

    /// A rule's firings with their numbers, newest first.
    pub(super) fn firings(&self, rule: &str) -> impl Iterator<Item = (u64, FiringRecord)> {
        let numbers = self.firing_numbers.get(rule).cloned().unwrap_or_default();
        numbers.rev().filter_map(move |number| {
            let record = serde_json::from_slice(&self.get(&firing_key(rule, number))).ok()?;
            Some((number, record))
        })
    }

    fn set_firing(&mut self, rule: &str, number: u64, record: Option<&FiringRecord>) {
        let key = firing_key(rule, number);
        let json = record.map(|record| serde_json::to_vec(record).expect("invariant: all keys are text"));
        let json = json.unwrap_or_default().into_boxed_slice();
        self.firing_bytes = self.firing_bytes + json.len() - self.get(&key).len();
        self.set(key, json.into());
    }

    pub(super) fn add_firing(&mut self, rule: &Name, record: &FiringRecord) {
        let Range { start, end: newest } = self.firing_numbers.get(rule).cloned().unwrap_or_default();
        self.set_firing(rule, newest, Some(record));
        let kept = if self.firing_bytes > MAX_FIRING_BYTES { 1 } else { MAX_FIRINGS_PER_RULE as u64 };
        let oldest = start.max((newest + 1).saturating_sub(kept));
        for number in start..oldest {
            self.set_firing(rule, number, None);
        }
        self.firing_numbers.insert(rule.clone(), oldest..newest + 1);
    }

    /// Replaces the outcome of the action that has this command, if its firing is still kept.
    pub(super) fn set_outcome(&mut self, rule: &str, command: u64, outcome: &ActionOutcome) {
        let updated = self.firings(rule).find_map(|(number, mut record)| {
            let action = record.actions.iter_mut().find(|action| action.outcome.command == Some(command))?;
            action.outcome = outcome.clone();
            Some((number, record))
        });
        if let Some((number, record)) = updated {
            self.set_firing(rule, number, Some(&record));
        }
    }

    pub(super) fn add_firing_times(&mut self, rule: &Name, mut lines: impl Iterator<Item = String>) {
        while let Some(first) = lines.next() {
            let key = self.open_time_block(rule);
            let mut block = [&self.get(&key)[..], first.as_bytes()].concat();
            while block.len() < TIME_BLOCK_BYTES
                && let Some(line) = lines.next()
            {
                block.extend_from_slice(line.as_bytes());
            }
            self.set(key, block.into_boxed_slice().into());
        }
    }

    /// Returns the key of the rule's newest block, after starting another one if that is full.
    fn open_time_block(&mut self, rule: &Name) -> StateKey {
        let Range { start, end } = self.time_blocks.get(rule).cloned().unwrap_or_default();
        let newest = end.checked_sub(1).map(|number| time_block_key(rule, number));
        if let Some(key) = newest.filter(|key| self.get(key).len() < TIME_BLOCK_BYTES) {
            return key;
        }
        let share = MAX_TIME_BLOCKS / self.time_blocks.len().max(1) as u64;
        let oldest = start.max((end + 1).saturating_sub(share.clamp(2, MAX_TIME_BLOCKS_PER_RULE)));
        for number in start..oldest {
            self.set(time_block_key(rule, number), Bytes::new());
        }
        self.time_blocks.insert(rule.clone(), oldest..end + 1);
        time_block_key(rule, end)
    }

    pub(super) fn firing_times(&self, rule: &str) -> TimeBlocks {
        let numbers = self.time_blocks.get(rule).cloned().unwrap_or_default();
        let is_complete = numbers.start == 0;
        TimeBlocks { blocks: numbers.map(|number| self.get(&time_block_key(rule, number))).collect(), is_complete }
    }

    pub(super) fn remove_firings(&mut self, rule: &str) {
        for number in self.time_blocks.remove(rule).unwrap_or_default() {
            self.set(time_block_key(rule, number), Bytes::new());
        }
        for number in self.firing_numbers.remove(rule).unwrap_or_default() {
            self.set_firing(rule, number, None);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn record(text_bytes: usize) -> FiringRecord {
        let values = json!({"v": "x".repeat(text_bytes)});
        let record = json!({"time": "", "branch": "then", "cause": "arrival", "values": values, "actions": []});
        serde_json::from_value(record).expect("a valid record")
    }

    fn numbers(store: &StateStore, rule: &str) -> Vec<u64> {
        store.firings(rule).map(|(number, _)| number).collect()
    }

    #[test]
    fn firing_times_are_limited_to_the_share_of_a_rule_also_after_loading() {
        let half_block = "x".repeat(TIME_BLOCK_BYTES / 2);
        let fire = |store: &mut StateStore, rule: &str, count: usize| {
            store.add_firing_times(&rule.into(), std::iter::repeat_n(half_block.clone(), count));
            store.write(&mut Vec::new());
            let times = store.firing_times(rule);
            (times.blocks.len(), times.is_complete)
        };
        let mut store = StateStore::new(StateTable::new(1));
        assert_eq!(fire(&mut store, "busy", 256), (128, true));
        assert_eq!(fire(&mut store, "busy", 2), (128, false));

        let mut store = StateStore::new(store.table);
        for rule in 0..31 {
            fire(&mut store, &rule.to_string(), 1);
        }
        assert_eq!(fire(&mut store, "busy", 1), (64, false));
        store.remove_firings("busy");
        assert_eq!(fire(&mut store, "busy", 0), (0, true));
        assert_eq!(store.table.source_count(), 31);
    }

    #[test]
    fn firings_are_limited_per_rule_and_in_total_also_after_loading() {
        let mut store = StateStore::new(StateTable::new(1));
        for _ in 0..25 {
            store.add_firing(&"small".into(), &record(1));
        }
        store.add_firing(&"large".into(), &record(MAX_FIRING_BYTES));
        store.write(&mut Vec::new());

        let mut store = StateStore::new(store.table);
        assert_eq!(numbers(&store, "small"), Vec::from_iter((5..25).rev()));
        store.add_firing(&"small".into(), &record(1));
        assert_eq!(numbers(&store, "small"), [25]);
        store.remove_firings("large");
        store.add_firing(&"small".into(), &record(1));
        assert_eq!(numbers(&store, "small"), [26, 25]);
        store.write(&mut Vec::new());
        assert_eq!(store.table.source_count(), 2);
    }
}
