//! Splits a batch into calls, and finds the expression that has made a call fail.

use std::ops::Range;
use std::time::{Duration, Instant};

use super::batch::{ExpressionBatch, RowGroup};
use super::cells;
use crate::sandbox::cpu_time::CpuStopwatch;
use crate::sandbox::guest::LiveInstance;
use crate::workers::thread::Worker;
use crate::{DeviceValue, PluginFault, PluginInstance, PluginLimits, RuleMode};

/// The size of a call. It must fit in the time limit even if each expression has to be compiled first.
#[derive(Clone, Copy)]
struct CallSize {
    expressions: usize,
    rows: usize,
}

const FULL_CALL: CallSize = CallSize { expressions: 32, rows: 512 };
/// The interpreter is about twenty times slower.
const INTERPRETED_CALL: CallSize = CallSize { expressions: 2, rows: 32 };
const SINGLE_ROW: CallSize = CallSize { expressions: 1, rows: 1 };
/// A row is slow if this many like it would exceed the time limit.
const SLOW_ROWS_PER_CALL: u32 = 32;
/// A shared call is suspicious if it takes more than this part of the time limit, and if the following number of its rows
/// would exceed the limit.
const SUSPICIOUS_CALL_DIVISOR: u32 = 8;
const SUSPICIOUS_ROWS_PER_CALL: u32 = 256;
/// The expressions of a suspicious call run alone for this many rows, so that their meters show which of them is slow.
const PROBATION_ROWS: u32 = 64;

type RowResults = Vec<Result<DeviceValue, PluginFault>>;
/// The rows of a call.
type Selection<'a> = Vec<(&'a RowGroup, Range<usize>)>;

/// A batch that is being evaluated, group after group.
pub(super) struct Evaluation {
    mode: RuleMode,
    groups: Vec<RowGroup>,
    /// The current group, and its first row without a result.
    group: usize,
    row: usize,
    /// How many of the next rows were in a call that has failed.
    suspect_rows: usize,
    results: RowResults,
}

impl Evaluation {
    pub(super) fn new(batch: ExpressionBatch, mode: RuleMode) -> Self {
        let results = vec![Err(PluginFault::Stopped); batch.len()];
        Self { mode, groups: batch.groups, group: 0, row: 0, suspect_rows: 0, results }
    }

    pub(super) fn into_results(self) -> RowResults {
        self.results
    }

    /// Whether the next row belongs on the threads for slow uses.
    pub(super) fn is_next_slow(&self) -> bool {
        self.mode == RuleMode::Live && self.groups[self.group].expression.is_slow()
    }

    /// Fails the next rows as long as their expressions are suspended, or are slow and have had a row. Returns whether
    /// any rows are left.
    pub(super) fn skip_blocked(&mut self) -> bool {
        while let Some(group) = self.groups.get(self.group) {
            let postponement = || (self.row > 0 && self.is_next_slow()).then_some(PluginFault::Stopped);
            let Some(fault) = group.expression.suspension_cause().or_else(postponement) else { return true };
            self.fail_group(&fault);
        }
        false
    }

    /// Suspends all expressions that have rows left.
    pub(super) fn suspend_rest(&mut self, fault: &PluginFault, limits: &PluginLimits) {
        while let Some(group) = self.groups.get(self.group) {
            group.expression.suspend(fault, limits);
            self.fail_group(fault);
        }
    }

    /// Makes calls for about as long as one call may take, or until the next row belongs on another thread.
    pub(super) fn run_time_slice(&mut self, worker: &mut Worker, instance: &PluginInstance, is_slow: bool) {
        let started = Instant::now();
        let full_size = if instance.plugin().0.is_interpreted() { INTERPRETED_CALL } else { FULL_CALL };
        while self.skip_blocked() && self.is_next_slow() == is_slow {
            match worker.take_or_instantiate(instance) {
                Ok(mut live) => {
                    if self.call_next(&mut live, full_size, &worker.caller.limits) {
                        worker.cache.put(instance, live);
                    }
                }
                Err(fault) => self.suspend_rest(&fault, &worker.caller.limits),
            }
            if started.elapsed() >= worker.caller.limits.call_timeout() {
                break;
            }
        }
    }

    /// Makes one call. Returns whether the instance is still usable.
    fn call_next(&mut self, live: &mut LiveInstance, full_size: CallSize, limits: &PluginLimits) -> bool {
        let first = self.groups[self.group].expression.clone();
        let is_alone = self.suspect_rows > 0 || first.runs_alone();
        let selection = self.select(if is_alone { SINGLE_ROW } else { full_size });
        let rows = row_count(&selection);
        let stopwatch = CpuStopwatch::start_cached();
        match call(live, &selection, limits.call_timeout()) {
            Ok(results) => {
                record_cost(&selection, stopwatch, limits.call_timeout());
                results.into_iter().for_each(|result| self.finish_row(result));
                return true;
            }
            Err(fault) if is_alone => {
                first.pace().mark_slow(Instant::now());
                if let Some(counters) = first.counters() {
                    counters.record_messages(1, 0);
                    counters.record_cpu_time(stopwatch.elapsed());
                }
                first.suspend(&fault, limits);
                self.fail_group(&fault);
            }
            // Even a single row gets a second attempt, because others may have filled the instance's memory.
            Err(_) => self.suspect_rows = rows,
        }
        false
    }

    /// The next rows that fit in a call of this size.
    fn select(&self, size: CallSize) -> Selection<'_> {
        let mut selection = Selection::new();
        let mut remaining = size.rows;
        let mut start = self.row;
        for group in self.groups[self.group..].iter().take(size.expressions) {
            if remaining == 0 || (!selection.is_empty() && group.expression.runs_alone()) {
                break;
            }
            let rows = start..group.positions.len().min(start + remaining);
            remaining -= rows.len();
            selection.push((group, rows));
            start = 0;
        }
        selection
    }

    fn fail_group(&mut self, fault: &PluginFault) {
        let failed = self.group;
        while self.group == failed {
            self.finish_row(Err(fault.clone()));
        }
    }

    fn finish_row(&mut self, result: Result<DeviceValue, PluginFault>) {
        let RowGroup { expression, positions, .. } = &self.groups[self.group];
        if let Err(fault) = &result
            && let Some(counters) = expression.counters().filter(|_| fault.is_from_call())
        {
            counters.record_fault(fault, 1);
        }
        self.results[positions[self.row]] = result;
        self.suspect_rows = self.suspect_rows.saturating_sub(1);
        self.row += 1;
        if self.row == positions.len() {
            self.group += 1;
            self.row = 0;
        }
    }
}

fn row_count(selection: &Selection<'_>) -> usize {
    selection.iter().map(|(_, rows)| rows.len()).sum()
}

/// Charges a call to its expression. If it has several, a high cost makes all of them suspects.
fn record_cost(selection: &Selection<'_>, stopwatch: CpuStopwatch, timeout: Duration) {
    let now = Instant::now();
    let cpu_time = stopwatch.stop(now);
    let rows = row_count(selection);
    let row_time = cpu_time / rows as u32;
    for (group, rows) in selection {
        if let Some(counters) = group.expression.counters() {
            counters.record_messages(rows.len(), 0);
            counters.record_cpu_time(row_time * rows.len() as u32);
        }
    }
    if let [(RowGroup { expression, .. }, _)] = selection[..] {
        expression.pace().record(cpu_time, rows, now);
        let is_slow_row = row_time > timeout / SLOW_ROWS_PER_CALL;
        expression.set_solo_rows(expression.solo_rows().saturating_sub(1).max(is_slow_row.into()));
    } else if cpu_time > timeout / SUSPICIOUS_CALL_DIVISOR && row_time > timeout / SUSPICIOUS_ROWS_PER_CALL {
        selection.iter().for_each(|(group, _)| group.expression.set_solo_rows(PROBATION_ROWS));
    }
}

/// After an error, the instance is unusable.
fn call(live: &mut LiveInstance, selection: &Selection<'_>, timeout: Duration) -> Result<RowResults, PluginFault> {
    let jobs: Vec<_> = selection
        .iter()
        .map(|(group, rows)| (group.expression.source(), group.expression.parameters(), rows.len() as u32))
        .collect();
    let (kinds, numbers, texts) = cells::encode(selection.iter().flat_map(|(group, rows)| group.arguments_of(rows)));
    let arguments = (kinds.as_slice(), numbers.as_slice(), texts.as_slice());
    let output = live.call_expressions(timeout, |runner, store| runner.call_evaluate(store, &jobs, arguments))?;
    let results = cells::decode(&output);
    if results.len() != row_count(selection) {
        return Err(PluginFault::WrongLength { messages: row_count(selection), results: results.len() });
    }
    Ok(results)
}
