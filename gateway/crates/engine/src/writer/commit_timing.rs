//! Decides when a batch is committed. The callers pass in the time.
//!
//! Each change has a deadline, and a batch is due at the earliest one. A change that somebody waits for is due at once,
//! or after `store.max_commit_delay_ms`. The others are due at the next time of the [`DeferredSchedule`].

use std::time::Duration;

use tokio::time::Instant;

use super::change::Change;
use super::gathering::Gathering;

/// The interval between the commits of changes that nobody waits for.
pub const DEFERRED_INTERVAL: Duration = Duration::from_secs(1);

/// A component that collects changes in memory submits them this long before [`super::Writer::deferred_commit_at`], so
/// that they reach the writer in time to share that commit.
pub const DEFERRED_LEAD_TIME: Duration = Duration::from_millis(50);

/// A batch with this many changes or bytes is due at once, since a larger one would save few page writes. Within
/// [`DEFERRED_LEAD_TIME`] of its deadline it still waits, because other components are submitting their changes.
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
    /// Gathering can delay the batch beyond its deadline, but not beyond this.
    gathering_limit: Option<Instant>,
    awaited_messages: usize,
    changes: usize,
    bytes: usize,
}

impl BatchTiming {
    pub(super) fn new(max_delay: Duration) -> Self {
        Self { max_delay, deadline: None, gathering_limit: None, awaited_messages: 0, changes: 0, bytes: 0 }
    }

    /// Adds a change that arrived at `now`. `has_prompt_reader` takes locks, so it is called only when needed.
    pub(super) fn add(&mut self, change: &Change, now: Instant, has_prompt_reader: impl FnOnce() -> bool) {
        self.changes += 1;
        self.bytes += change.bytes();
        self.awaited_messages += change.awaited_messages;
        if self.gathering_limit.is_some_and(|limit| limit <= now) {
            return;
        }
        let awaited_deadline = if change.is_urgent || change.updates_in_place() { now } else { now + self.max_delay };
        let deadline = match change.defer_until {
            Some(until) if has_prompt_reader() => until.min(awaited_deadline),
            Some(until) => until,
            None => awaited_deadline,
        };
        if change.awaited_messages == 0 || change.is_urgent {
            self.gathering_limit = Some(earliest(self.gathering_limit, deadline));
        }
        let is_large = self.changes >= MAX_WAITING_CHANGES || self.bytes >= MAX_WAITING_BYTES;
        let is_in_lead_time = change.defer_until.is_some_and(|until| until <= now + DEFERRED_LEAD_TIME);
        self.deadline = Some(earliest(self.deadline, if is_large && !is_in_lead_time { now } else { deadline }));
    }

    /// Until when the batch waits for messages that are about to arrive, even if it is due.
    pub(super) fn gathers_until(&self, gathering: &Gathering, now: Instant) -> Option<Instant> {
        let until = gathering.writer_waits_until(self.awaited_messages, now)?;
        Some(earliest(self.gathering_limit, until)).filter(|until| now < *until)
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Until when the batch waits for more changes, or `None` if it is due.
    pub(super) fn waits_until(&self, now: Instant) -> Option<Instant> {
        self.deadline.filter(|deadline| now < *deadline)
    }
}

fn earliest(first: Option<Instant>, second: Instant) -> Instant {
    first.map_or(second, |first| first.min(second))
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
    fn large_batch_waits_out_the_lead_time() {
        let now = Instant::now();
        let mut timing = BatchTiming::new(Duration::ZERO);
        timing.add(&append(MAX_WAITING_BYTES, Some(now + DEFERRED_LEAD_TIME)), now, || false);
        assert_eq!(timing.waits_until(now), Some(now + DEFERRED_LEAD_TIME));
    }

    #[test]
    fn only_counted_messages_and_deferred_changes_wait_for_gathering() {
        let now = Instant::now();
        let gathering = Gathering::default();
        for _ in 0..2 {
            gathering.end_commit(100, ms(30), now);
        }
        let reading = || Change { awaited_messages: 1, ..append(1, None) };
        for (case, change, has_reader, gathers) in [
            ("a reading", reading(), false, true),
            ("a large deferred change", append(MAX_WAITING_BYTES, Some(now + ms(700))), false, true),
            ("a reading with a command", Change { is_urgent: true, ..reading() }, false, false),
            ("another request", append(1, None), false, false),
            ("a deferred change with a reader", append(1, Some(now + ms(700))), true, false),
            ("an overdue change", append(1, Some(now)), false, false),
        ] {
            let mut timing = BatchTiming::new(Duration::ZERO);
            timing.add(&reading(), now, || false);
            timing.add(&change, now, || has_reader);
            assert_eq!(timing.gathers_until(&gathering, now).is_some(), gathers, "{case}");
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
