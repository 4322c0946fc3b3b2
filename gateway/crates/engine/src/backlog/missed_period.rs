//! The period in which a consumer has missed messages. It is stored, so that a replay can fill the gap weeks later.

use tidegate_store::{Statement, Value};

/// Both ends are rounded to this, so that a topic that keeps dropping messages writes the period only once a minute.
const RESOLUTION_MS: i64 = 60_000;
/// An older period is forgotten.
const MAX_AGE_MS: i64 = 30 * 86_400_000;

/// When the missed messages were queued, in ms since the epoch. It spans all outages since it was last forgotten.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MissedPeriod {
    /// At or before the oldest message.
    pub from_ms: i64,
    /// After the newest message.
    pub to_ms: i64,
}

impl MissedPeriod {
    /// Returns the period that also covers messages from `first_ms` to `last_ms`, or `None` if `before` already does.
    pub(super) fn widen(before: Option<Self>, first_ms: i64, last_ms: i64) -> Option<Self> {
        let round_down = |time_ms: i64| time_ms - time_ms.rem_euclid(RESOLUTION_MS);
        let mut period = Self { from_ms: round_down(first_ms), to_ms: round_down(last_ms) + RESOLUTION_MS };
        if let Some(before) = before.filter(|before| before.is_recent(first_ms)) {
            period.from_ms = period.from_ms.min(before.from_ms);
            period.to_ms = period.to_ms.max(before.to_ms);
        }
        (before != Some(period)).then_some(period)
    }

    pub(super) fn is_recent(self, now_ms: i64) -> bool {
        now_ms - self.to_ms < MAX_AGE_MS
    }

    /// Reads the columns `missed_from` and `missed_to`.
    pub(super) fn from_stored(from_ms: i64, to_ms: i64) -> Option<Self> {
        (from_ms < to_ms).then_some(Self { from_ms, to_ms })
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

    #[test]
    fn period_grows_by_whole_minutes_and_starts_anew_after_a_month() {
        let first = MissedPeriod::widen(None, 61_000, 125_000);
        assert_eq!(first, Some(MissedPeriod { from_ms: 60_000, to_ms: 180_000 }));
        assert_eq!(MissedPeriod::widen(first, 126_000, 179_999), None);
        let widened = MissedPeriod::widen(first, 600_000, 600_000);
        assert_eq!(widened, Some(MissedPeriod { from_ms: 60_000, to_ms: 660_000 }));
        let later_ms = 180_000 + MAX_AGE_MS;
        let later = MissedPeriod::widen(first, later_ms, later_ms);
        assert_eq!(later, Some(MissedPeriod { from_ms: later_ms, to_ms: later_ms + 60_000 }));
    }
}
