//! Replaces the times that a live message of an input cannot have, before anything is stored or sent. Retention would
//! otherwise delete the readings of a device whose clock was never set, or they would be filed years in the past.
//!
//! A smaller error is only corrected for current values and rules, because it may be a real delay. Imports and the APIs of
//! other protocols store times as written, and a central gateway stores those of its sites.

use tidegate_base::time::timestamps::DAY_MS;

use super::source_clocks::ImpossibleTimes;
use crate::App;
use crate::discrete::cache::DiscreteReport;
use crate::mixed_batch::{ParsedObject, classify_times};
use crate::retention_period::days_to_ms;

/// A reading that is younger than this keeps its time, however short the retention time is.
const MIN_AGE_MS: i64 = 7 * DAY_MS;
/// No source is steadily late by this much.
const MAX_STEADY_DELAY_MS: i64 = 365 * DAY_MS;

/// Returns one of the times that it has replaced. Call it only once for a message.
pub fn replace_impossible_times(
    app: &App,
    objects: &mut [(u64, ParsedObject)],
    reports: &mut [(u64, DiscreteReport)],
) -> Option<i64> {
    let recent_ms = app.clock.now_ms() - MIN_AGE_MS;
    let object_times = objects.iter_mut().filter_map(|(_, object)| Some(object.as_live_object()?.time_ms));
    if object_times.chain(reports.iter().map(|(_, report)| report.time_ms)).all(|time_ms| time_ms >= recent_ms) {
        return None;
    }
    classify_times(app, objects, reports);
    let retention_ms = days_to_ms(app.retention.get().days);
    // These cutoffs leave out the jumps of the gateway's clock, so that a wrong one does not replace correct times.
    let limits = ImpossibleTimes {
        with_known_error_ms: app.clock.expiry_cutoff_ms(retention_ms.clamp(MIN_AGE_MS, MAX_STEADY_DELAY_MS)),
        otherwise_ms: app.clock.expiry_cutoff_ms(retention_ms.max(MAX_STEADY_DELAY_MS)),
    };
    let clocks = &app.current_values.clocks;
    let mut replaced_ms = None;
    for (device, object) in objects {
        if let Some(new) = object.as_live_object()
            && let Some(time_ms) = clocks.replace_impossible(&mut new.as_dated_reading(*device), limits)
        {
            replaced_ms = Some(new.time_ms);
            new.set_time(time_ms);
        }
    }
    for (device, report) in reports {
        if let Some(time_ms) = clocks.replace_impossible(&mut report.as_dated_reading(*device), limits) {
            replaced_ms = Some(report.time_ms);
            report.time_ms = time_ms;
        }
    }
    replaced_ms
}
