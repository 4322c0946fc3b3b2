//! Builds the stream of each function call of a statement.

mod accumulator;
mod collect;
mod fill;
mod fold;
mod integral;
mod transform;

use self::fold::SharedFolds;
use super::groups::GroupScan;
use super::merge::argument_rows;
use super::rows::Rows;
use crate::plan::calls::{Call, Collect, Reduction};
use crate::plan::time_range::TimeRange;
use crate::storage::{Direction, Result};

pub(super) fn open_calls(scan: GroupScan<'_>) -> Result<Vec<Rows<'_>>> {
    let calls = &scan.group.plan.projection.calls;
    let mut folds = SharedFolds::default();
    let mut streams = Vec::new();
    for call in calls {
        let scan = GroupScan { range: input_range(scan, call), ..scan };
        let own_scan = scan.shared_by(calls.len());
        let points = || argument_rows(own_scan, &scan.group.members, call);
        let mut rows = match &call.reduction {
            Reduction::None => points()?,
            Reduction::Integral { unit } => integral::open(scan, points()?, *unit),
            Reduction::Fold(fold) => fill::open(scan, call, || Ok(folds.add(scan, &call.argument, *fold)))?,
            Reduction::Collect(function @ (Collect::Distinct | Collect::Extremes { .. })) => {
                collect::open(own_scan, call, function)?
            }
            Reduction::Collect(function) => fill::open(scan, call, || collect::open(own_scan, call, function))?,
        };
        for transform in &call.transforms {
            rows = transform::open(rows, *transform, scan.budget);
        }
        streams.push(rows);
    }
    Ok(streams)
}

/// A transformation of buckets starts early enough to have a result for the first one.
fn input_range(scan: GroupScan<'_>, call: &Call) -> TimeRange {
    let mut range = scan.range;
    if let Some(buckets) = &scan.timing().buckets {
        let lead = buckets.interval.saturating_mul(call.leading_buckets());
        match scan.timing().direction {
            Direction::Ascending => range.start = range.start.saturating_sub(lead),
            Direction::Descending => range.end = range.end.saturating_add(lead),
        }
    }
    range.intersect(TimeRange::ALL)
}
