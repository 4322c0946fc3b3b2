//! The measurements that may be newer than the table `current_number`.
//!
//! For each device, a commit keeps the newest measurement of each combination of series in memory. It parses and writes
//! nothing for that. The writer saves their numbers in batches, together with the watermark `saved_measurement`. After
//! a crash, the measurements above that id are read again, so a start takes no longer with more history.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tidegate_base::fast_hash::FastHashMap;

use super::corrections::{TimeCorrection, TimeCorrections, prune_statement};
use super::current_numbers::{NumberSource, is_on_time, save_newest_statements};
use crate::chunk::Position;
use crate::{ObjectRow, Statement, Transaction, Value};

/// A save is due after this many measurements for each one that it would write, so it adds little to their cost.
const MEASUREMENTS_PER_SAVED: usize = 64;
/// The bounds on the measurements between two saves. A start after a crash reads that many.
const MIN_MEASUREMENTS: usize = 16_384;
const MAX_MEASUREMENTS: usize = 131_072;
/// A save is also due at this much memory, or with this many combinations of one device, which are searched linearly.
const MAX_BYTES: usize = 8 << 20;
const MAX_COMBINATIONS: usize = 128;
/// The estimated memory of a measurement, without its body.
const ENTRY_BYTES: usize = 200;
/// Limits the memory of one commit of a save, which has a statement for each number in these bodies.
const BODY_BYTES_PER_COMMIT: usize = 384 << 10;
/// Sealing takes no measurement that is younger than this.
const SEALABLE_AGE_MS: i64 = 30 * 60_000;
/// While history is being sealed or deleted, how often younger measurements are saved.
const HISTORY_SAVE_INTERVAL: Duration = Duration::from_secs(60);

/// Shared by the writer and the readers of current values. Cheap to clone.
#[derive(Clone, Default)]
pub struct UnsavedMeasurements(Arc<Mutex<UnsavedState>>);

#[derive(Default)]
struct UnsavedState {
    /// Each measurement has the hash of its series.
    by_device: FastHashMap<u64, Vec<(u64, NumberSource)>>,
    corrections: TimeCorrections,
    entry_count: usize,
    bytes: usize,
    /// The stored watermark. `None` until the measurements above it have been read; nothing is kept or saved then.
    watermark: Option<u64>,
    max_id: u64,
    /// The measurements that have been committed since the last save.
    committed: usize,
    is_save_requested: bool,
    has_sealable: bool,
    saved_at: Option<Instant>,
}

impl UnsavedMeasurements {
    /// Adds a measurement that the previous run has left unsaved. Call this in the order of their ids.
    pub fn restore(&self, series: u64, source: NumberSource) {
        let mut state = self.0.lock();
        state.count(source.position.id);
        state.add(series, source);
    }

    /// Starts to follow the commits. Call this after the last [`UnsavedMeasurements::restore`]. `corrections` has the
    /// last row of each device in `time_correction`.
    pub fn start(&self, watermark: u64, corrections: FastHashMap<u64, TimeCorrection>) {
        let mut state = self.0.lock();
        state.watermark = Some(watermark);
        state.corrections = TimeCorrections::new(corrections);
    }

    /// The measurements of these devices, in the order in which to apply them. Call this before reading the table, so
    /// that a save in between loses none.
    #[must_use]
    pub fn of_devices(&self, devices: &[u64]) -> Vec<NumberSource> {
        let state = self.0.lock();
        let entries = devices.iter().filter_map(|device| state.by_device.get(device)).flatten();
        let mut sources: Vec<_> = entries.map(|(_, source)| source.clone()).collect();
        drop(state);
        sources.sort_unstable_by_key(|source| (source.device, source.position.id));
        sources
    }

    /// Marks the measurements that a commit is about to delete or change.
    pub fn doubt(&self, is_affected: impl Fn(&NumberSource) -> bool) {
        let state = &mut *self.0.lock();
        for (_, source) in state.by_device.values_mut().flatten().filter(|(_, source)| is_affected(source)) {
            source.is_doubtful = true;
            // Only the table can keep the result of the search.
            state.is_save_requested = true;
        }
    }

    /// What must be committed with `measurements`, so that a start after a crash restores them. Usually nothing.
    pub(crate) fn statements_for(&self, measurements: &[ObjectRow]) -> Vec<Statement> {
        let mut statements = self.0.lock().corrections.prepare(measurements);
        statements.extend(self.lower_watermark_for(measurements).map(watermark_statement));
        statements
    }

    /// Ids are allocated before their commits, so one may be below the watermark. Returns the watermark that
    /// `measurements` need, if that is lower.
    fn lower_watermark_for(&self, measurements: &[ObjectRow]) -> Option<u64> {
        let min_id = measurements.iter().map(|row| row.id).min()?;
        (min_id <= self.0.lock().watermark?).then(|| min_id.saturating_sub(1))
    }

    /// Call this after the commit, and before it is acknowledged.
    pub(crate) fn record(&self, measurements: &[ObjectRow]) {
        let mut state = self.0.lock();
        let Some(mut watermark) = state.watermark else { return };
        state.corrections.record(measurements);
        for row in measurements {
            watermark = watermark.min(row.id.saturating_sub(1));
            state.count(row.id);
            let Some(time_ms) = row.live_time_ms() else { continue };
            let source = NumberSource {
                device: row.source,
                position: Position { time_ms: row.time_ms, id: row.id },
                time_ms,
                arrival_ms: row.created_ms,
                is_on_time: is_on_time(time_ms, row.created_ms),
                body: row.body.clone(),
                is_doubtful: false,
            };
            state.add(row.series, source);
        }
        state.watermark = Some(watermark);
    }

    /// Makes the writer save the current numbers after its next batch.
    pub fn request_save(&self) {
        let mut state = self.0.lock();
        state.is_save_requested |= state.committed > 0;
    }

    pub(crate) fn is_save_due(&self) -> bool {
        let state = self.0.lock();
        let limit = (MEASUREMENTS_PER_SAVED * state.entry_count).clamp(MIN_MEASUREMENTS, MAX_MEASUREMENTS);
        state.is_save_requested || state.committed >= limit || state.bytes >= MAX_BYTES
    }

    /// A start finds only those measurements again that are still rows.
    pub(crate) fn must_precede_history_change(&self) -> bool {
        let state = self.0.lock();
        state.has_sealable || state.saved_at.is_none_or(|saved_at| saved_at.elapsed() >= HISTORY_SAVE_INTERVAL)
    }

    /// Starts a save, unless there is nothing to save. No measurement may be committed until it has ended.
    pub(crate) fn begin_save(&self) -> Option<NumberSave> {
        let mut state = self.0.lock();
        if state.watermark.is_none() || state.committed == 0 {
            return None;
        }
        state.is_save_requested = false;
        let mut sources: Vec<_> = state.by_device.values().flatten().map(|(_, source)| source.clone()).collect();
        let watermark = state.max_id;
        drop(state);
        sources.sort_unstable_by_key(|source| (source.device, source.position.id));
        Some(NumberSave { sources, saved: 0, watermark: Some(watermark) })
    }

    /// Call this once all commits of the save have succeeded.
    pub(crate) fn finish_save(&self) {
        let mut state = self.0.lock();
        let max_id = state.max_id;
        let mut corrections = std::mem::take(&mut state.corrections);
        // The previous watermark is used, because a late commit can be below the new one.
        corrections.forget_ended(state.watermark.unwrap_or_default());
        let saved = UnsavedState {
            watermark: Some(max_id),
            max_id,
            corrections,
            saved_at: Some(Instant::now()),
            ..Default::default()
        };
        let previous = std::mem::replace(&mut *state, saved);
        // Readers need not wait until the bodies are freed.
        drop(state);
        drop(previous);
    }
}

impl UnsavedState {
    fn count(&mut self, id: u64) {
        self.committed += 1;
        self.max_id = self.max_id.max(id);
    }

    fn add(&mut self, series: u64, source: NumberSource) {
        self.has_sealable |= source.position.time_ms < source.arrival_ms.saturating_sub(SEALABLE_AGE_MS);
        let entries = self.by_device.entry(source.device).or_insert_with(|| Vec::with_capacity(1));
        match entries.iter_mut().find(|(other, _)| *other == series) {
            Some((_, previous)) if source.supersedes(previous.time_ms, previous.position.id, previous.position.id) => {
                self.bytes = self.bytes - previous.body.len() + source.body.len();
                *previous = source;
            }
            Some(_) => {}
            None => {
                self.bytes += ENTRY_BYTES + source.body.len();
                self.entry_count += 1;
                entries.push((series, source));
                self.is_save_requested |= entries.len() >= MAX_COMBINATIONS;
            }
        }
    }
}

/// The commits of one save. Repeating one is harmless, and the last one moves the watermark.
pub(crate) struct NumberSave {
    sources: Vec<NumberSource>,
    saved: usize,
    watermark: Option<u64>,
}

impl Iterator for NumberSave {
    type Item = Transaction;

    fn next(&mut self) -> Option<Transaction> {
        self.watermark?;
        let start = self.saved;
        let mut bytes = 0;
        while let Some(source) = self.sources.get(self.saved).filter(|_| bytes < BODY_BYTES_PER_COMMIT) {
            bytes += source.body.len();
            self.saved += 1;
        }
        let mut statements = save_newest_statements(&self.sources[start..self.saved]);
        if self.saved == self.sources.len() {
            statements.push(prune_statement());
            statements.extend(self.watermark.take().map(watermark_statement));
        }
        Some(Transaction { statements, ..Transaction::default() })
    }
}

fn watermark_statement(id: u64) -> Statement {
    let sql = "INSERT INTO meta(k, v) VALUES ('saved_measurement', ?) ON CONFLICT DO UPDATE SET v = excluded.v";
    Statement { sql, values: vec![Value::Int(id.cast_signed())] }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use bytes::Bytes;

    use super::*;
    use crate::measurements::empty_row;

    fn row(id: u64, source: u64, series: u64) -> ObjectRow {
        let body = Bytes::from_static(br#""a":{"a":{"value":1}},"b":{"b":{"value":2}}"#);
        ObjectRow { current_ms: Some(0), body, series, ..empty_row(id, source) }
    }

    fn started() -> UnsavedMeasurements {
        let unsaved = UnsavedMeasurements::default();
        unsaved.start(0, FastHashMap::default());
        unsaved
    }

    #[test]
    fn a_save_is_due_at_each_limit() {
        let count_until_due = |devices: u64, combinations: u64| {
            let unsaved = started();
            let is_due_after = |id: &u64| {
                unsaved.record(&[row(*id, id % devices, 1 + id % combinations)]);
                unsaved.is_save_due()
            };
            (1..).find(is_due_after).unwrap() as usize
        };
        assert_eq!(count_until_due(1, 1), MIN_MEASUREMENTS);
        assert_eq!(count_until_due(1000, 1), 1000 * MEASUREMENTS_PER_SAVED);
        assert_eq!(count_until_due(10_000, 1), MAX_MEASUREMENTS);
        assert_eq!(count_until_due(1_000_000, 1), MAX_BYTES.div_ceil(ENTRY_BYTES + row(0, 0, 0).body.len()));
        assert_eq!(count_until_due(1, 1000), MAX_COMBINATIONS);
    }

    #[test]
    fn a_save_leaves_out_the_numbers_that_later_measurements_replace() {
        let unsaved = started();
        let reports = [(1, 10, "ab"), (2, 10, "aa"), (1, 20, "bc"), (1, 30, "aa"), (1, 15, "cd")];
        for (id, (device, time_ms, names)) in (1..).zip(reports) {
            let fields =
                names.char_indices().map(|(index, name)| format!(r#""{name}":{{"{name}":{{"value":{id}{index}}}}}"#));
            let body = Vec::from_iter(fields).join(",").into();
            unsaved.record(&[ObjectRow {
                time_ms,
                created_ms: time_ms,
                current_ms: Some(time_ms),
                body,
                ..row(id, device, id)
            }]);
        }
        let statements = unsaved.begin_save().unwrap().flat_map(|commit| commit.statements);
        let saved = statements.filter_map(|statement| match &statement.values[..] {
            [_, _, Value::Text(name), Value::Text(number), .., Value::Int(earliest_ms), _] => {
                Some(format!("{name}={number} {earliest_ms}"))
            }
            _ => None,
        });
        // The last measurement is late, so both numbers of `c` are saved. `a` and `b` get the horizon of the first one.
        let first_device = ["b=30 5010", "c=31 5020", "a=40 5030", "a=41 5010", "c=50 5015", "d=51 5015"];
        assert_eq!(Vec::from_iter(saved), [&first_device[..], &["a=20 5010", "a=21 5010"]].concat());
    }

    #[test]
    fn a_correction_is_written_only_when_it_changes() {
        let unsaved = started();
        let count_writes = |corrections: &[i64]| {
            let rows = Vec::from_iter(corrections.iter().map(|ms| ObjectRow { time_ms: *ms, ..row(1, 1, 1) }));
            let count = unsaved.statements_for(&rows).len();
            unsaved.record(&rows);
            count
        };
        assert_eq!(count_writes(&[0, 0]), 0);
        assert_eq!(count_writes(&[90_000, 90_000]), 1);
        assert_eq!(count_writes(&[90_000]), 0);
        assert_eq!(count_writes(&[90_001]), 1);
        assert_eq!(count_writes(&[0, -90_000]), 2);
    }

    #[test]
    fn only_the_last_commit_of_a_save_moves_the_watermark_and_a_late_id_lowers_it() {
        let unsaved = started();
        unsaved.record(&Vec::from_iter((1..=10_000).map(|id| row(id + 5, id, 1))));
        let sql = watermark_statement(0).sql;
        let moves_watermark = |commit: Transaction| commit.statements.iter().any(|statement| statement.sql == sql);
        assert_eq!(Vec::from_iter(unsaved.begin_save().unwrap().map(moves_watermark)), [false, true]);
        unsaved.finish_save();
        assert!(unsaved.begin_save().is_none());
        assert_eq!(unsaved.lower_watermark_for(&[row(10_006, 1, 1)]), None);
        assert_eq!(unsaved.lower_watermark_for(&[row(10_006, 1, 1), row(3, 1, 1)]), Some(2));
    }
}
