//! Splits a batch into calls, and finds the expression that has made a call fail.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::batch::{ExpressionBatch, RowGroup};
use super::cells;
use crate::sandbox::cpu_time::CpuStopwatch;
use crate::sandbox::guest::LiveInstance;
use crate::workers::thread::Worker;
use crate::{DeviceValue, PluginFault, PluginInstance, PluginLimits, RuleMode};

/// The largest size of a call. It should fit in the time limit even if each expression has to be compiled first.
#[derive(Clone, Copy)]
struct CallSize {
    expressions: usize,
    rows: usize,
}

const FULL_CALL: CallSize = CallSize { expressions: 32, rows: 512 };
/// The interpreter is about twenty times slower.
const INTERPRETED_CALL: CallSize = CallSize { expressions: 2, rows: 32 };
const SINGLE_ROW: CallSize = CallSize { expressions: 1, rows: 1 };
/// A call for which other rules wait gets this part of the time limit. What needs more is repeated in the background.
const FOREGROUND_LIMIT_DIVISOR: u32 = 2;
/// A call is sized to take this part of the time limit.
const CALL_TIME_DIVISOR: u32 = 8;
/// A shared call that takes longer than planned is suspicious if this many of its rows would exceed the time limit.
const SUSPICIOUS_ROWS_PER_CALL: u32 = 256;
/// The expressions of a suspicious call run alone for this many rows, so that their meters show which of them is slow.
const PROBATION_ROWS: u32 = 64;

type RowResults = Vec<Result<DeviceValue, PluginFault>>;
/// The rows of a call.
type Selection<'a> = Vec<(&'a RowGroup, Range<usize>)>;

/// A batch that is being evaluated, group after group.
pub(super) struct Evaluation {
    mode: RuleMode,
    /// See [`ExpressionBatch::in_background`].
    source: Option<Arc<str>>,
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
        Self { mode, source: batch.source, groups: batch.groups, group: 0, row: 0, suspect_rows: 0, results }
    }

    pub(super) fn into_results(self) -> RowResults {
        self.results
    }

    /// Whether the batch belongs on the threads for slow uses.
    pub(super) fn is_in_background(&self) -> bool {
        self.source.is_some()
    }

    /// Whether other rules wait for the batch.
    fn is_in_foreground(&self) -> bool {
        self.mode == RuleMode::Live && !self.is_in_background()
    }

    /// Fails the next rows as long as their expressions are suspended, or too slow for the foreground. Returns whether
    /// any rows are left.
    pub(super) fn skip_blocked(&mut self) -> bool {
        while let Some(RowGroup { expression, .. }) = self.groups.get(self.group) {
            let postponement = (self.is_in_foreground() && expression.is_slow()).then_some(PluginFault::Stopped);
            let suspension = || expression.suspension_cause(self.source.as_ref());
            let Some(fault) = postponement.or_else(suspension) else { return true };
            self.fail_group(&fault);
        }
        false
    }

    /// Suspends all expressions that have rows left.
    pub(super) fn suspend_rest(&mut self, fault: &PluginFault, limits: &PluginLimits) {
        while let Some(group) = self.groups.get(self.group) {
            group.expression.suspend(None, fault, limits);
            self.fail_group(fault);
        }
    }

    /// Makes calls for about as long as one call may take.
    pub(super) fn run_time_slice(&mut self, worker: &mut Worker, instance: &PluginInstance) {
        let started = Instant::now();
        let full_size = if instance.plugin().0.is_interpreted() { INTERPRETED_CALL } else { FULL_CALL };
        while self.skip_blocked() {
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
        let is_suspect = self.suspect_rows > 0;
        let is_alone = is_suspect || first.runs_alone();
        let timeout = limits.call_timeout();
        let planned_time = timeout / CALL_TIME_DIVISOR;
        let selection = self.select(if is_alone { SINGLE_ROW } else { full_size }, planned_time);
        let rows = row_count(&selection);
        let stopwatch = CpuStopwatch::start_cached();
        let limit = if self.is_in_foreground() { timeout / FOREGROUND_LIMIT_DIVISOR } else { timeout };
        match call(live, &selection, limit) {
            Ok(results) => {
                record_cost(&selection, stopwatch, timeout);
                // The others have already waited for the call that has failed, so one costly row is proof enough.
                if is_suspect && first.row_time() > planned_time {
                    first.pace().mark_slow(Instant::now());
                }
                results.into_iter().for_each(|result| self.finish_row(result));
                return true;
            }
            Err(fault) if is_alone || (rows == 1 && fault == PluginFault::Deadline) => {
                first.pace().mark_slow(Instant::now());
                if let Some(counters) = first.counters() {
                    counters.record_messages(usize::from(!self.is_in_foreground()), 0);
                    counters.record_cpu_time(stopwatch.elapsed());
                }
                if !self.is_in_foreground() {
                    first.suspend(self.source.clone(), &fault, limits);
                    self.fail_group(&fault);
                }
            }
            // Even a single row gets a second attempt, because others may have filled the instance's memory.
            Err(_) => self.suspect_rows = rows,
        }
        false
    }

    /// The next rows that fit in a call of this size and time, but at least one.
    fn select(&self, size: CallSize, mut remaining_time: Duration) -> Selection<'_> {
        let mut selection = Selection::new();
        let mut remaining_rows = size.rows;
        let mut start = self.row;
        for group in self.groups[self.group..].iter().take(size.expressions) {
            let row_time = group.expression.row_time();
            let fitting = remaining_rows.min(remaining_time.div_duration_f64(row_time) as usize);
            if !selection.is_empty() && (fitting == 0 || group.expression.runs_alone()) {
                break;
            }
            let rows = start..group.positions.len().min(start + fitting.max(1));
            let is_complete = rows.end == group.positions.len();
            remaining_rows -= rows.len();
            remaining_time = remaining_time.saturating_sub(row_time * rows.len() as u32);
            selection.push((group, rows));
            if !is_complete {
                break;
            }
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
        group.expression.set_row_time(row_time);
        if let Some(counters) = group.expression.counters() {
            counters.record_messages(rows.len(), 0);
            counters.record_cpu_time(row_time * rows.len() as u32);
        }
    }
    if let [(RowGroup { expression, .. }, _)] = selection[..] {
        expression.pace().record(cpu_time, rows, now);
        expression.set_solo_rows(expression.solo_rows().saturating_sub(1));
    } else if cpu_time > timeout / CALL_TIME_DIVISOR && row_time > timeout / SUSPICIOUS_ROWS_PER_CALL {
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
