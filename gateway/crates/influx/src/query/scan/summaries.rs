//! Decides whether the statistics of a chunk can stand in for its points.

use tidegate_base::units::Conversion;
use tidegate_influxql::{FieldSummary, FieldType};
use tidegate_store::chunk::{SeriesStatistics, Summary};

use super::locator::FieldLocator;

const MAX_EXACT_INTEGER: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;

/// What a chunk's summary says about the requested fields.
pub(super) enum SummaryVerdict {
    /// The chunk has none of them.
    Absent,
    Exact(Vec<Option<FieldSummary>>),
    /// Within a millisecond, own readings merge, and written points are in any order.
    ExactIfTimesDiffer(Vec<Option<FieldSummary>>),
    Unusable,
}

pub(super) fn examine(summary: &Summary, locator: &FieldLocator) -> SummaryVerdict {
    if summary.kinds.iter().all(|(kind, _)| **kind != *locator.kind()) {
        return SummaryVerdict::Absent;
    }
    if locator.may_read_aggregates || !locator.fields.iter().all(|field| field.field_type.is_numeric()) {
        return SummaryVerdict::Unusable;
    }
    let mut fields = vec![None; locator.fields.len()];
    let mut times_differ = true;
    for series in &summary.series {
        let Some(index) = locator.field_of(series.name()) else { continue };
        // An older chunk has only its last unit, which is taken for that of all readings.
        if series.has_one_unit == Some(false) || locator.conversion(series.name(), &series.unit) != Conversion::Identity
        {
            return SummaryVerdict::Unusable;
        }
        let SeriesStatistics { count, min, max, first, last, .. } = series.statistics;
        let sum = series.statistics.sum();
        let limit =
            if locator.fields[index].field_type == FieldType::Float { f64::INFINITY } else { MAX_EXACT_INTEGER };
        let is_exact = [sum, min, max].iter().all(|number| number.abs() < limit);
        // Statistics cover all types of a device, and two values can have one name in InfluxDB.
        if !is_exact || summary.kinds.len() > 1 || fields[index].is_some() {
            return SummaryVerdict::Unusable;
        }
        times_differ &= has_no_equal_times(&series.statistics);
        fields[index] = Some(FieldSummary { count, sum, min, max, first: first.number, last: last.number });
    }
    if fields.iter().all(Option::is_none) {
        SummaryVerdict::Absent
    } else if times_differ {
        SummaryVerdict::Exact(fields)
    } else {
        SummaryVerdict::ExactIfTimesDiffer(fields)
    }
}

/// Recognises a regular series: if one of its intervals were 0, the others could not add up to its duration.
fn has_no_equal_times(statistics: &SeriesStatistics) -> bool {
    let Some(other_intervals) = statistics.count.checked_sub(2) else { return true };
    let duration_ms = statistics.last.time_ms.abs_diff(statistics.first.time_ms);
    statistics
        .course
        .is_some_and(|course| course.max_interval_ms.unsigned_abs().saturating_mul(other_intervals) < duration_ms)
}
