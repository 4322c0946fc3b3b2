//! Splits a batch into calls, and finds the expression that has made a call fail.

use std::ops::Range;
use std::time::{Duration, Instant};

use super::batch::{ExpressionBatch, RowGroup};
use super::cells;
use crate::sandbox::cpu_time::CpuStopwatch;
use crate::sandbox::guest::LiveInstance;
use crate::workers::thread::Worker;
use crate::{DeviceValue, PluginFault, PluginInstance, PluginLimits};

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

type RowResults = Vec<Result<DeviceValue, PluginFault>>;
/// The rows of a call.
type Selection<'a> = Vec<(&'a RowGroup, Range<usize>)>;

/// A batch that is being evaluated, group after group.
pub(super) struct Evaluation {
    groups: Vec<RowGroup>,
    /// The current group, and its first row without a result.
    group: usize,
    row: usize,
    /// How many of the next rows were in a call that has failed.
    suspect_rows: usize,
    results: RowResults,
}

impl Evaluation {
    pub(super) fn new(batch: ExpressionBatch) -> Self {
        let results = vec![Err(PluginFault::Stopped); batch.len()];
        Self { groups: batch.groups, group: 0, row: 0, suspect_rows: 0, results }
    }

    pub(super) fn into_results(self) -> RowResults {
        self.results
    }

    /// Fails the next rows as long as their expressions are suspended. Returns whether any rows are left.
    pub(super) fn skip_suspended(&mut self) -> bool {
        while let Some(group) = self.groups.get(self.group) {
            let Some(fault) = group.expression.suspension_cause() else { return true };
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

    /// Makes calls for about as long as one call may take, but at least one.
    pub(super) fn run_time_slice(&mut self, worker: &mut Worker, instance: &PluginInstance) {
        let started = Instant::now();
        let full_size = if instance.plugin().0.is_interpreted() { INTERPRETED_CALL } else { FULL_CALL };
        while self.skip_suspended() {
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
                if is_alone {
                    first.set_runs_alone(stopwatch.elapsed() > limits.call_timeout() / SLOW_ROWS_PER_CALL);
                }
                results.into_iter().for_each(|result| self.finish_row(result));
                return true;
            }
            Err(fault) if is_alone => {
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
        let positions = &self.groups[self.group].positions;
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
