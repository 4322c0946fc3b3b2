//! Decides when a batch is committed. The callers pass in the time.
//!
//! Each change has a deadline, and a batch is due at the earliest one. A change that somebody waits for is due at once,
//! or after `store.max_commit_delay_ms`. The others are due at the next time of the [`DeferredSchedule`].

use std::time::Duration;

use tokio::time::Instant;

use super::change::Change;

/// The interval between the commits of changes that nobody waits for.
const DEFERRED_INTERVAL: Duration = Duration::from_secs(1);

/// A component that collects changes in memory submits them this long before [`super::Writer::deferred_commit_at`], so
/// that they reach the writer in time to share that commit.
pub const DEFERRED_LEAD_TIME: Duration = Duration::from_millis(50);

/// A batch with this many changes or bytes is due at once, since a larger one would save few page writes.
const MAX_WAITING_CHANGES: usize = 256;
const MAX_WAITING_BYTES: usize = 64 << 10;

/// The times of deferred commits. They are evenly spaced, so all components agree on them without coordination.
#[derive(Clone, Copy)]
pub(super) struct DeferredSchedule {
    origin: Instant,
    interval: Duration,
}

impl DeferredSchedule {
    /// `max_delay` is `store.max_commit_delay_ms`, which can ask for even fewer commits.
    pub(super) fn new(origin: Instant, max_delay: Duration) -> Self {
        Self { origin, interval: DEFERRED_INTERVAL.max(max_delay) }
    }

    pub(super) fn next_after(self, now: Instant) -> Instant {
        let elapsed = now.saturating_duration_since(self.origin);
        let since_previous = elapsed.as_nanos() % self.interval.as_nanos();
        now + self.interval.saturating_sub(Duration::from_nanos(since_previous as u64))
    }
}

/// The size and the deadline of the batch that is being collected.
pub(super) struct BatchTiming {
    /// `store.max_commit_delay_ms`
    max_delay: Duration,
    deadline: Option<Instant>,
    changes: usize,
    bytes: usize,
}

impl BatchTiming {
    pub(super) fn new(max_delay: Duration) -> Self {
        Self { max_delay, deadline: None, changes: 0, bytes: 0 }
    }

    /// Adds a change that arrived at `now`. `has_live_reader` takes locks, so it is only called if its result matters.
    pub(super) fn add(&mut self, change: &Change, now: Instant, has_live_reader: impl FnOnce() -> bool) {
        self.changes += 1;
        self.bytes += change.bytes();
        if self.deadline.is_some_and(|deadline| deadline <= now) {
            return;
        }
        let awaited_deadline = if change.is_urgent || change.updates_in_place() { now } else { now + self.max_delay };
        let deadline = match change.defer_until {
            _ if self.changes >= MAX_WAITING_CHANGES || self.bytes >= MAX_WAITING_BYTES => now,
            Some(until) if has_live_reader() => until.min(awaited_deadline),
            Some(until) => until,
            None => awaited_deadline,
        };
        self.deadline = Some(self.deadline.map_or(deadline, |earlier| earlier.min(deadline)));
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Until when the batch waits for more changes, or `None` if it is due.
    pub(super) fn waits_until(&self, now: Instant) -> Option<Instant> {
        self.deadline.filter(|deadline| now < *deadline)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tidegate_store::{Statement, Value};

    use super::*;

    fn ms(milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds)
    }

    fn append(bytes: usize, defer_until: Option<Instant>) -> Change {
        let statements = vec![Statement { sql: "", values: vec![Value::Text("x".repeat(bytes))] }];
        Change { statements, only_appends: true, defer_until, ..Change::default() }
    }

    #[test]
    fn deadline_depends_on_what_waits_for_the_change() {
        let now = Instant::now();
        let deferred = Some(now + ms(700));
        for (case, max_delay, defer_until, only_appends, has_reader, expected_ms) in [
            ("a sender", 0, None, true, false, None),
            ("a sender, with a delay", 200, None, true, false, Some(200)),
            ("an update, with a delay", 200, None, false, false, None),
            ("nobody", 0, deferred, true, false, Some(700)),
            ("nobody, for an update", 0, deferred, false, false, Some(700)),
            ("nobody, with a delay", 1000, deferred, true, false, Some(700)),
            ("a reader, with a long delay", 5000, deferred, true, true, Some(700)),
            ("nobody, but overdue", 0, Some(now), true, false, None),
            ("a reader", 0, deferred, true, true, None),
            ("a reader, with a delay", 200, deferred, true, true, Some(200)),
        ] {
            let mut timing = BatchTiming::new(ms(max_delay));
            timing.add(&Change { only_appends, ..append(1, defer_until) }, now, || has_reader);
            assert_eq!(timing.waits_until(now), expected_ms.map(|expected| now + ms(expected)), "{case}");
        }
    }

    #[test]
    fn large_batch_stops_waiting() {
        let now = Instant::now();
        for (bytes, limit) in [(1, MAX_WAITING_CHANGES), (MAX_WAITING_BYTES / 4, 4)] {
            let mut timing = BatchTiming::new(Duration::ZERO);
            for count in 1..=limit {
                timing.add(&append(bytes, Some(now + ms(700))), now, || false);
                assert_eq!(timing.waits_until(now).is_some(), count < limit, "{count} changes of {bytes} bytes");
            }
        }
    }

    #[test]
    fn long_commit_delay_stretches_the_schedule() {
        let origin = Instant::now();
        assert_eq!(DeferredSchedule::new(origin, ms(5000)).next_after(origin + ms(6000)), origin + ms(10_000));
    }

    proptest! {
        #[test]
        fn all_times_of_one_second_share_a_commit(second in 0..100_000_000u64, nanos in 0..1_000_000_000u32) {
            let origin = Instant::now();
            let next = DeferredSchedule::new(origin, Duration::ZERO).next_after(origin + Duration::new(second, nanos));
            prop_assert_eq!(next, origin + Duration::from_secs(second + 1));
        }

        #[test]
        fn earliest_deadline_wins(delays in prop::collection::vec(prop::option::weighted(0.9, 1..1000u64), 1..10)) {
            let now = Instant::now();
            let deadlines = delays.iter().map(|delay| delay.map(|delay| now + ms(delay)));
            let mut timing = BatchTiming::new(Duration::ZERO);
            for defer_until in deadlines.clone() {
                timing.add(&append(1, defer_until), now, || false);
            }
            // `None`, a change that is not deferred, sorts first.
            prop_assert_eq!(timing.waits_until(now), deadlines.min().flatten());
        }
    }
}
