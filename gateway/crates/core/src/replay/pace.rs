//! Chooses how many replayed messages a receiver gets at a time.
//!
//! A live message waits behind at most one batch, so a batch should take little time. But a distant endpoint needs large
//! batches to get anything done. So batches grow while they take less than twice as long as the quickest one since
//! the last batch of one message. With a fast disk and a nearby receiver, large batches gain nothing, so their size is
//! also limited by what a batch costs.

use std::time::Duration;

const MAX_BATCH_MESSAGES: usize = 4096;
/// The limit if a batch has almost no fixed cost. Smaller batches would wear the disk.
const CHEAP_BATCH_MESSAGES: usize = 256;
/// How many messages a millisecond of fixed cost justifies.
const MESSAGES_PER_MS: u128 = 128;
/// A batch may always take this long.
const ACCEPTABLE_TIME: Duration = Duration::from_millis(50);

pub(super) struct Pace {
    batch_messages: usize,
    quickest: Duration,
    quickest_commit: Duration,
}

impl Pace {
    pub(super) fn new() -> Self {
        Self { batch_messages: 1, quickest: Duration::MAX, quickest_commit: Duration::MAX }
    }

    pub(super) fn batch_messages(&self) -> usize {
        self.batch_messages
    }

    /// Records how long a batch of `messages` took to commit, and how long the receiver took to acknowledge it.
    pub(super) fn record(&mut self, messages: usize, commit_time: Duration, time: Duration) {
        self.quickest_commit = self.quickest_commit.min(commit_time);
        // A batch of one message measures the fixed cost, so batches grow again after the round trip has become longer.
        self.quickest = if messages == 1 { time } else { self.quickest.min(time) };
        let target = ACCEPTABLE_TIME.max(self.quickest.saturating_mul(2));
        let fitting = messages as f64 * target.div_duration_f64(time);
        // Rounding down could keep a small batch from ever growing.
        let fitting = if time < target { fitting.ceil() } else { fitting };
        let justified = (self.quickest + self.quickest_commit).as_millis() * MESSAGES_PER_MS;
        let limit = (justified as usize).clamp(CHEAP_BATCH_MESSAGES, MAX_BATCH_MESSAGES);
        self.batch_messages = (fitting as usize).clamp(1, limit.min(4 * self.batch_messages));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The size of the batches for a receiver that needs these times for each batch and for each message.
    fn settled_size(pace: &mut Pace, per_batch: Duration, per_message: Duration) -> usize {
        for _ in 0..30 {
            let messages = pace.batch_messages();
            pace.record(messages, Duration::ZERO, per_batch + per_message * messages as u32);
        }
        pace.batch_messages()
    }

    #[test]
    fn batches_are_large_only_where_that_costs_live_messages_little() {
        let millis = Duration::from_millis;
        assert_eq!(settled_size(&mut Pace::new(), millis(1), Duration::from_micros(1)), CHEAP_BATCH_MESSAGES);
        assert_eq!(settled_size(&mut Pace::new(), millis(500), Duration::from_micros(10)), MAX_BATCH_MESSAGES);
        assert_eq!(settled_size(&mut Pace::new(), millis(0), millis(200)), 2);
        let mut pace = Pace::new();
        assert_eq!(settled_size(&mut pace, millis(0), Duration::from_micros(1)), CHEAP_BATCH_MESSAGES);
        let with_slow_receiver = settled_size(&mut pace, millis(0), millis(12));
        assert!((4..=5).contains(&with_slow_receiver), "{with_slow_receiver}");
        let mut on_slow_disk = Pace::new();
        for _ in 0..10 {
            on_slow_disk.record(on_slow_disk.batch_messages(), millis(32), millis(1));
        }
        assert_eq!(on_slow_disk.batch_messages(), MAX_BATCH_MESSAGES);
    }

    #[test]
    fn batches_grow_again_after_the_round_trip_has_become_long() {
        for round_trip_ms in [40, 60, 1000] {
            let mut pace = Pace::new();
            pace.record(1, Duration::ZERO, Duration::from_millis(20));
            let size = settled_size(&mut pace, Duration::from_millis(round_trip_ms), Duration::from_micros(10));
            assert!(size > CHEAP_BATCH_MESSAGES, "{size} messages with {round_trip_ms} ms");
        }
    }
}
