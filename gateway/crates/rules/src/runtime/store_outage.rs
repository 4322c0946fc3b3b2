//! Tells a store that stays full from one that is full for a moment.

/// Retention may free space within this time.
const GRACE_MS: i64 = 60_000;
/// A full store still accepts a small write now and then, so an outage ends only after this long without a refusal.
const RECOVERY_MS: i64 = 10_000;

/// Its times are monotonic.
#[derive(Default)]
pub(super) struct StoreOutage {
    since_ms: Option<i64>,
    last_full_ms: i64,
}

impl StoreOutage {
    /// Returns whether the outage has outlasted the grace period.
    pub(super) fn update(&mut self, is_full: bool, now_ms: i64) -> bool {
        if is_full {
            self.since_ms.get_or_insert(now_ms);
            self.last_full_ms = now_ms;
        } else if now_ms - self.last_full_ms >= RECOVERY_MS {
            self.since_ms = None;
        }
        self.since_ms.is_some_and(|since_ms| now_ms - since_ms >= GRACE_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outage_counts_after_a_minute_despite_short_gaps() {
        let mut outage = StoreOutage::default();
        let polls = [(true, 0), (false, 5), (true, 59), (true, 60), (false, 69), (false, 70), (true, 71)];
        let results = polls.map(|(is_full, seconds)| outage.update(is_full, seconds * 1000));
        assert_eq!(results, [false, false, false, true, true, false, false]);
    }
}
