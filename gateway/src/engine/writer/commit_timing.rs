//! Decides when a batch is committed. The callers pass in the time.

use std::time::Duration;

use tokio::time::Instant;

/// The interval between the commits of changes that nobody waits for.
const DEFERRED_INTERVAL: Duration = Duration::from_secs(1);

/// A component that collects changes in memory submits them this long before [`super::Writer::deferred_commit_at`], so
/// that they reach the writer in time to share that commit.
pub const DEFERRED_LEAD_TIME: Duration = Duration::from_millis(50);

/// The times of deferred commits. They are evenly spaced, so all components agree on them without coordination.
#[derive(Clone, Copy)]
pub(super) struct DeferredSchedule {
    pub(super) origin: Instant,
}

impl DeferredSchedule {
    pub(super) fn next_after(self, now: Instant) -> Instant {
        let elapsed = now.saturating_duration_since(self.origin);
        let since_previous = elapsed.as_nanos() % DEFERRED_INTERVAL.as_nanos();
        now + DEFERRED_INTERVAL - Duration::from_nanos(since_previous as u64)
    }
}
