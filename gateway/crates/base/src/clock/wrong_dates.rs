//! The times that the system clock showed while it was not set. Other programs on the device timestamp their messages
//! with the same clock, so these timestamps must not count as old.

use std::ops::Range;

use serde::{Deserialize, Serialize};

/// Another program may have read the clock up to this long before the gateway started.
const MARGIN_BEFORE_MS: i64 = 3_600_000;
/// Covers the time between the last checkpoint and a power cut, for which there is no record.
const MARGIN_AFTER_MS: i64 = 60_000;
/// Maximum number of disjoint spans. There are several if the clock starts at a different time on each boot.
const MAX_SPANS: usize = 10;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct WrongDateSpan {
    from_ms: i64,
    to_ms: i64,
    /// The last time that the system clock showed.
    shown_ms: i64,
    /// The gateway's wall-clock time when the system clock showed `shown_ms`, adjusted for later clock jumps.
    at_ms: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct WrongDates(Vec<WrongDateSpan>);

impl WrongDates {
    /// Records that the system clock showed `shown_ms` at the actual time `now_ms`.
    pub(super) fn add(&mut self, shown_ms: i64, now_ms: i64) {
        let from_ms = shown_ms - MARGIN_BEFORE_MS;
        if let Some(span) = self.0.iter_mut().find(|span| span.from_ms <= shown_ms && from_ms <= span.to_ms) {
            (span.from_ms, span.to_ms) = (span.from_ms.min(from_ms), span.to_ms.max(shown_ms));
            (span.shown_ms, span.at_ms) = (shown_ms, now_ms);
            return;
        }
        if self.0.len() == MAX_SPANS {
            self.0.remove(0);
        }
        self.0.push(WrongDateSpan { from_ms, to_ms: shown_ms, shown_ms, at_ms: now_ms });
    }

    /// Adjusts the spans after the clock has jumped by `by_ms`.
    pub(super) fn shift(&mut self, by_ms: i64) {
        for span in &mut self.0 {
            span.at_ms = span.at_ms.saturating_add(by_ms);
        }
    }

    /// Returns the ranges of expired timestamps: everything before `end_ms`, except the times that the unset system
    /// clock showed within the last `age_ms`.
    pub(super) fn expired_ranges(&self, end_ms: i64, now_ms: i64, age_ms: i64) -> Vec<Range<i64>> {
        let unexpired_range = |span: &WrongDateSpan| {
            let from_ms = span.shown_ms.saturating_add(now_ms - span.at_ms).saturating_sub(age_ms);
            span.from_ms.max(from_ms)..span.to_ms + MARGIN_AFTER_MS
        };
        let mut unexpired_ranges: Vec<_> =
            self.0.iter().map(unexpired_range).filter(|unexpired| !unexpired.is_empty()).collect();
        unexpired_ranges.sort_by_key(|unexpired| unexpired.start);
        let (mut expired, mut from_ms) = (Vec::new(), i64::MIN);
        for unexpired in unexpired_ranges {
            expired.push(from_ms..unexpired.start.min(end_ms));
            from_ms = from_ms.max(unexpired.end);
        }
        expired.push(from_ms..end_ms);
        expired.retain(|range| !range.is_empty());
        expired
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;
    const DAY: i64 = 24 * HOUR;
    const NOW: i64 = 20_000 * DAY;

    fn all_before(ms: i64) -> Vec<Range<i64>> {
        std::iter::once(i64::MIN..ms).collect()
    }

    #[test]
    fn wrong_dates_expire_at_the_normal_rate() {
        let mut dates = WrongDates::default();
        assert_eq!(dates.expired_ranges(NOW - DAY, NOW, DAY), all_before(NOW - DAY));
        for hour in 0..=30 {
            dates.add(hour * HOUR, NOW + hour * HOUR);
        }
        let now = NOW + 30 * HOUR;
        let recent = [i64::MIN..6 * HOUR, 30 * HOUR + MARGIN_AFTER_MS..now - DAY];
        assert_eq!(dates.expired_ranges(now - DAY, now, DAY), recent);
        dates.shift(500 * DAY);
        let now = now + 500 * DAY + HOUR;
        let recent = [i64::MIN..7 * HOUR, 30 * HOUR + MARGIN_AFTER_MS..now - DAY];
        assert_eq!(dates.expired_ranges(now - DAY, now, DAY), recent, "an hour later");
        let now = now + DAY;
        assert_eq!(dates.expired_ranges(now - DAY, now, DAY), all_before(now - DAY));
    }

    #[test]
    fn restarted_clock_expires_nothing() {
        let mut dates = WrongDates::default();
        for hour in 0..=48 {
            dates.add(hour * HOUR, NOW + hour * HOUR);
        }
        dates.add(0, NOW + 4 * DAY);
        assert_eq!(dates.0.len(), 1);
        let now = NOW + 4 * DAY;
        assert!(dates.expired_ranges(now - DAY, now, DAY).iter().all(|range| !range.contains(&0)));
        for nth in 0..100 {
            dates.add(nth * 10 * DAY, now);
        }
        assert_eq!(dates.0.len(), MAX_SPANS);
    }
}
