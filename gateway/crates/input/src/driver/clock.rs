//! Aligns the monotonic clocks of all drivers to a common one-second tick, so that their polls share wake-ups.

use std::sync::OnceLock;
use std::time::Duration;

use tokio::time::Instant;

/// The tick comes this long before a deferred commit, so that most readings are stored soon after they arrive.
const LEAD_TIME: Duration = Duration::from_millis(400);

/// Holds the time of a past tick.
#[derive(Default)]
pub(crate) struct DriverClock(OnceLock<Instant>);

impl DriverClock {
    /// The time from which a new instance counts: the latest tick.
    pub(crate) fn origin(&self, now: Instant, next_commit: Instant) -> Instant {
        let reference = *self.0.get_or_init(|| {
            let seconds_ahead = (next_commit - now).as_secs() + 1;
            next_commit - LEAD_TIME - Duration::from_secs(seconds_ahead)
        });
        reference + Duration::from_secs((now - reference).as_secs())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origins_are_recent_and_whole_seconds_apart() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let clock = DriverClock::default();
        for (now, next_commit, origin) in [(1_000, 3_900, 500), (1_499, 3_900, 500), (9_500, 9_777, 9_500)] {
            assert_eq!(clock.origin(at(now), at(next_commit)), at(origin));
        }
    }
}
