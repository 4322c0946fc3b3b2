//! The period of which a consumer has missed messages. It is stored, so that a replay can fill the gap weeks later.

use std::ops::Range;

use tidegate_store::{Statement, Value};

use super::time_offsets::TimeOffsets;

/// Both ends are rounded to this, so that a topic that keeps dropping messages writes the period only once a minute.
const RESOLUTION_MS: i64 = 60_000;
/// An older period is forgotten.
const MAX_AGE_MS: i64 = 30 * 86_400_000;

/// The times of the missed messages, in ms since the epoch. It spans all outages since it was last forgotten.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MissedPeriod {
    /// At most half a minute after the time of the oldest message.
    pub from_ms: i64,
    /// After the time of the newest message.
    pub to_ms: i64,
    /// Like `to_ms`, but not rounded.
    exact_to_ms: i64,
    /// When the last message was queued.
    last_queued_ms: i64,
}

impl MissedPeriod {
    /// The period of messages that were queued from `first_ms` to `last_ms`.
    pub(super) fn new(first_ms: i64, last_ms: i64, offsets: TimeOffsets) -> Self {
        let TimeOffsets { behind_ms, ahead_ms, .. } = offsets.since(first_ms);
        let round_down = |time_ms: i64| time_ms - time_ms.rem_euclid(RESOLUTION_MS);
        Self {
            from_ms: round_down(first_ms - behind_ms),
            to_ms: round_down(last_ms + ahead_ms) + RESOLUTION_MS,
            exact_to_ms: last_ms + ahead_ms + 1,
            last_queued_ms: last_ms,
        }
    }

    /// Also covers an earlier period, unless that has been forgotten.
    pub(super) fn including(self, earlier: Option<Self>) -> Self {
        let Some(earlier) = earlier.filter(|earlier| earlier.is_recent(self.last_queued_ms)) else { return self };
        Self {
            from_ms: self.from_ms.min(earlier.from_ms),
            to_ms: self.to_ms.max(earlier.to_ms),
            exact_to_ms: self.exact_to_ms.max(earlier.exact_to_ms),
            last_queued_ms: self.last_queued_ms.max(earlier.last_queued_ms),
        }
    }

    pub(super) fn is_recent(self, now_ms: i64) -> bool {
        now_ms - self.to_ms < MAX_AGE_MS
    }

    /// Whether a replay that ends at `end_ms`, and was started at `started_ms`, has read the newest missed messages.
    pub fn ends_before(self, end_ms: i64, started_ms: i64) -> bool {
        self.exact_to_ms <= end_ms && self.last_queued_ms < started_ms
    }

    /// Reads the columns `missed_from` and `missed_to`.
    pub(super) fn from_stored(from_ms: i64, to_ms: i64, now_ms: i64) -> Option<Self> {
        (from_ms < to_ms).then_some(Self { from_ms, to_ms, exact_to_ms: to_ms, last_queued_ms: to_ms.min(now_ms) - 1 })
    }

    pub(super) fn stored_part(self) -> Range<i64> {
        self.from_ms..self.to_ms
    }

    pub(super) fn save_statement(self, consumer: i64) -> Statement {
        self.statement("UPDATE consumer SET missed_from = ?, missed_to = ? WHERE id = ?", consumer)
    }

    pub(super) fn clear_statement(self, consumer: i64) -> Statement {
        let sql =
            "UPDATE consumer SET missed_from = 0, missed_to = 0 WHERE missed_from = ? AND missed_to = ? AND id = ?";
        self.statement(sql, consumer)
    }

    fn statement(self, sql: &'static str, consumer: i64) -> Statement {
        Statement { sql, values: vec![Value::Int(self.from_ms), Value::Int(self.to_ms), Value::Int(consumer)] }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn on_time(first_ms: i64, last_ms: i64) -> MissedPeriod {
        MissedPeriod::new(first_ms, last_ms, TimeOffsets::default())
    }

    #[test]
    fn period_grows_by_whole_minutes_and_starts_anew_after_a_month() {
        let first = on_time(61_000, 125_000);
        assert_eq!(first.stored_part(), 60_000..180_000);
        assert_eq!(on_time(126_000, 179_999).including(Some(first)).stored_part(), 60_000..180_000);
        assert_eq!(on_time(600_000, 600_000).including(Some(first)).stored_part(), 60_000..660_000);
        let later = on_time(180_000 + MAX_AGE_MS, 180_000 + MAX_AGE_MS);
        assert_eq!(later.including(Some(first)), later);
    }

    #[test]
    fn replay_must_start_after_the_last_message_and_reach_its_time() {
        let offsets = TimeOffsets { behind_ms: 120_000, ahead_ms: 60_000, until_ms: 3_600_000 };
        let period = MissedPeriod::new(600_000, 610_000, offsets);
        assert_eq!(period.stored_part(), 480_000..720_000);
        assert!(period.ends_before(670_001, 610_001));
        assert!(!period.ends_before(670_000, 900_000));
        assert!(!period.ends_before(900_000, 610_000));
    }
}
