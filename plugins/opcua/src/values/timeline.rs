//! Chooses the times of a node's readings.
//!
//! The gateway takes the reading with the latest time as current, and rules ignore old ones. A server reports only
//! changes, so a reading that loses against its predecessor would stay lost. Hence a node's times always rise. They are
//! not in the future either, where they would win against the readings and outages of the driver's next instance.

/// Clocks that differ by more count as wrong.
pub(crate) const MAX_SKEW_MS: i64 = 10_000;

/// When readings have arrived.
#[derive(Clone, Copy)]
pub(crate) struct Arrival {
    pub(crate) unix_ms: i64,
    pub(crate) elapsed_ms: u64,
}

#[derive(Default)]
pub(super) struct Timeline {
    latest: i64,
    awaits_first_value: bool,
}

impl Timeline {
    /// Call this on subscribing. The first value can be years old, but is known to hold from now on.
    pub(super) fn restart(&mut self, now: i64) {
        self.latest = self.latest.max(now);
        self.awaits_first_value = true;
    }

    pub(super) fn next(&mut self, source: Option<i64>, now: i64) -> i64 {
        if self.latest > now + 2 * MAX_SKEW_MS {
            // The gateway's clock has been set back.
            self.latest = now - 1;
        }
        let is_first = std::mem::take(&mut self.awaits_first_value);
        let time = match source {
            Some(source) if source > now => now,
            // An old first value, or a small step back, is moved below to just after `latest`. With `now`, it would
            // also displace the changes that are queued behind it.
            Some(source) if is_first || source > self.latest || source >= now - 2 * MAX_SKEW_MS => source,
            _ => now,
        };
        self.latest = time.max(self.latest + 1);
        self.latest
    }
}
