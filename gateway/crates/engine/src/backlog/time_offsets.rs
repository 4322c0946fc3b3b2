//! How far the times of a topic's messages lie from the times at which they were queued.
//!
//! When messages are dropped, only the time of their queueing is known, but a replay selects by the time of the data.
//! The two differ for a device that sends a backlog or a forecast, or whose clock is wrong.

use tidegate_store::{Statement, Value};

const MINUTE_MS: i64 = 60_000;
const HOUR_MS: i64 = 60 * MINUTE_MS;
/// The period that is suggested for a replay has a margin for this much.
const TOLERATED_DELAY_MS: i64 = 30_000;
/// Keeps the end of a period within the range of dates.
const MAX_AHEAD_MS: i64 = 366 * 24 * HOUR_MS;

/// Upper bounds for the messages that were queued before `until_ms`. Later messages were on time. The values are rounded
/// up, so that a device with a steady error causes only one write per hour.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct TimeOffsets {
    pub(super) behind_ms: i64,
    pub(super) ahead_ms: i64,
    pub(super) until_ms: i64,
}

impl TimeOffsets {
    /// Returns `None` for a message that is on time.
    pub(super) fn of_message(time_ms: i64, now_ms: i64) -> Option<Self> {
        let delay_ms = now_ms - time_ms;
        let round_up = |ms: i64, unit_ms: i64| (ms.max(0) + unit_ms - 1) / unit_ms * unit_ms;
        (!(0..=TOLERATED_DELAY_MS).contains(&delay_ms)).then(|| Self {
            behind_ms: round_up(delay_ms, MINUTE_MS),
            ahead_ms: round_up(-delay_ms, MINUTE_MS).min(MAX_AHEAD_MS),
            until_ms: round_up(now_ms + 1, HOUR_MS),
        })
    }

    /// The bounds for the messages that were queued at `queued_ms` or later.
    pub(super) fn since(self, queued_ms: i64) -> Self {
        if queued_ms < self.until_ms { self } else { Self::default() }
    }

    pub(super) fn merge(self, other: Self) -> Self {
        Self {
            behind_ms: self.behind_ms.max(other.behind_ms),
            ahead_ms: self.ahead_ms.max(other.ahead_ms),
            until_ms: self.until_ms.max(other.until_ms),
        }
    }

    /// Adds the offsets of new messages, and forgets old ones once their messages have left the topic.
    pub(super) fn update(self, new: Self, oldest_queued_ms: i64) -> Self {
        self.since(oldest_queued_ms).merge(new)
    }

    pub(super) fn save_statement(self, topic: i64) -> Statement {
        let values = [self.behind_ms, self.ahead_ms, self.until_ms, topic].map(Value::Int).to_vec();
        Statement { sql: "UPDATE topic SET behind = ?, ahead = ?, offsets_until = ? WHERE id = ?", values }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn offsets_last_as_long_as_their_messages() {
        let late = |minutes: i64, now_ms| TimeOffsets::of_message(now_ms - minutes * MINUTE_MS, now_ms).unwrap();
        assert_eq!(TimeOffsets::of_message(HOUR_MS - TOLERATED_DELAY_MS, HOUR_MS), None);
        assert_eq!(late(-5, 0), TimeOffsets { behind_ms: 0, ahead_ms: 5 * MINUTE_MS, until_ms: HOUR_MS });

        let backlog = late(600, 0);
        assert_eq!(backlog.update(late(2, 30 * MINUTE_MS), 30 * MINUTE_MS), backlog, "nothing is written");
        let next_hour = late(2, 60 * MINUTE_MS);
        assert_eq!(backlog.update(next_hour, 0), TimeOffsets { until_ms: 2 * HOUR_MS, ..backlog });
        assert_eq!(backlog.update(next_hour, 60 * MINUTE_MS), next_hour);
        assert_eq!(backlog.since(HOUR_MS), TimeOffsets::default());
    }
}
