//! Remembers when history was last deleted early, for the status. Like the count of evicted objects, this belongs to the
//! process.

use std::time::Duration;

use parking_lot::Mutex;
use tidegate_core::App;
use tidegate_core::retention_period::RetentionPeriod;

/// Eviction frees a percent of the store at a time, so hours can pass between two deletions.
const REPORTING_PERIOD: Duration = Duration::from_secs(24 * 3600);

/// The monotonic time, and the retention time that was cut short.
static LAST_EVICTION: Mutex<Option<(i64, RetentionPeriod)>> = Mutex::new(None);

pub(super) fn record_eviction(app: &App) {
    *LAST_EVICTION.lock() = Some((app.clock.monotonic_ms(), app.retention.get()));
}

/// The time since the last eviction. `None` if that is long ago, or if an operator has since chosen another retention
/// time, which is one of the remedies.
pub fn time_since_eviction(app: &App) -> Option<Duration> {
    let (evicted_ms, period) = (*LAST_EVICTION.lock())?;
    let elapsed = Duration::from_millis(app.clock.monotonic_ms().abs_diff(evicted_ms));
    (elapsed < REPORTING_PERIOD && period == app.retention.get()).then_some(elapsed)
}
