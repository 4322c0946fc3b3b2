//! Makes the clocks of all drivers reach their whole seconds together. Drivers that poll on those seconds then share
//! their wake-ups. Only monotonic time is involved.

use std::sync::OnceLock;
use std::time::Duration;

use tokio::time::Instant;

/// A second begins this long before a deferred commit, so that most polls are stored soon after their answer.
const LEAD_TIME: Duration = Duration::from_millis(400);

/// Holds the start of some past second.
#[derive(Default)]
pub(crate) struct DriverClock(OnceLock<Instant>);

impl DriverClock {
    /// The time from which a new instance counts: the start of the current second.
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
