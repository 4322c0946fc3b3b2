//! A record of forward jumps of the wall clock. Data from before a jump is younger than its timestamp suggests, by the
//! size of the jump.

use serde::{Deserialize, Serialize};

/// Maximum number of recorded jumps. Above it, the oldest jumps are merged.
const MAX_JUMPS: usize = 500;

/// A forward jump of the wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ClockJump {
    /// When the jump happened, in ms since the epoch according to the clock's current setting.
    at_ms: i64,
    by_ms: i64,
}

/// The recorded jumps, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct ClockJumps(Vec<ClockJump>);

impl ClockJumps {
    /// Records that the clock jumped by `by_ms` (backward if negative) to `now_ms`.
    pub(super) fn add(&mut self, by_ms: i64, now_ms: i64) {
        for jump in &mut self.0 {
            jump.at_ms = jump.at_ms.saturating_add(by_ms);
        }
        if by_ms > 0 {
            self.0.push(ClockJump { at_ms: now_ms, by_ms });
        }
        // A backward jump cancels the most recent forward jumps.
        let mut backward_ms = by_ms.min(0).saturating_neg();
        while backward_ms > 0
            && let Some(last) = self.0.last_mut()
        {
            let cancelled_ms = last.by_ms.min(backward_ms);
            (last.by_ms, backward_ms) = (last.by_ms - cancelled_ms, backward_ms - cancelled_ms);
            if last.by_ms == 0 {
                self.0.pop();
            }
        }
        if self.0.len() > MAX_JUMPS {
            let first = self.0.remove(0);
            self.0[0].by_ms = self.0[0].by_ms.saturating_add(first.by_ms);
        }
    }

    /// The time to which the last forward jump set the clock, if that jump was at least `min_ms`.
    pub(super) fn last_target_ms(&self, min_ms: i64) -> Option<i64> {
        self.0.last().filter(|jump| jump.by_ms >= min_ms).map(|jump| jump.at_ms)
    }

    /// The total of the forward jumps in the `within_ms` before `now_ms`.
    pub(super) fn forward_jump_ms(&self, now_ms: i64, within_ms: i64) -> i64 {
        let recent = self.0.iter().rev().take_while(|jump| jump.at_ms > now_ms.saturating_sub(within_ms));
        recent.fold(0, |sum: i64, jump| sum.saturating_add(jump.by_ms))
    }

    /// The total of the forward jumps since the clock showed `then_ms`.
    pub(super) fn forward_jump_since_ms(&self, then_ms: i64) -> i64 {
        // `at_ms` includes this jump and all later ones. Subtracting them gives the time that the clock showed just
        // before this jump.
        let mut total_ms: i64 = 0;
        for jump in self.0.iter().rev() {
            let with_jump_ms = total_ms.saturating_add(jump.by_ms);
            if jump.at_ms.saturating_sub(with_jump_ms) < then_ms {
                break;
            }
            total_ms = with_jump_ms;
        }
        total_ms
    }

    /// Moves a deadline behind each jump that skipped it, by the time that was left before that jump, but by at most
    /// `max_left_ms`.
    pub(super) fn postpone(&self, mut deadline_ms: i64, max_left_ms: i64) -> i64 {
        let mut later_jumps_ms = self.0.iter().fold(0, |sum: i64, jump| sum.saturating_add(jump.by_ms));
        for jump in &self.0 {
            let before_ms = jump.at_ms.saturating_sub(later_jumps_ms);
            let after_ms = before_ms.saturating_add(jump.by_ms);
            if before_ms < deadline_ms && deadline_ms <= after_ms {
                let left_ms = deadline_ms.saturating_sub(before_ms).min(max_left_ms);
                deadline_ms = after_ms.saturating_add(left_ms);
            }
            later_jumps_ms = later_jumps_ms.saturating_sub(jump.by_ms);
        }
        deadline_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400_000;
    const YEAR: i64 = 365 * DAY;

    #[test]
    fn jump_counts_only_within_the_window() {
        let mut jumps = ClockJumps::default();
        jumps.add(YEAR, 50 * YEAR);
        assert_eq!(jumps.forward_jump_ms(50 * YEAR + DAY, DAY + 1), YEAR);
        assert_eq!(jumps.forward_jump_ms(50 * YEAR + DAY, DAY), 0);
    }

    #[test]
    fn only_later_jumps_count() {
        let mut jumps = ClockJumps::default();
        jumps.add(YEAR, 51 * YEAR);
        jumps.add(DAY, 51 * YEAR + 3 * DAY);
        assert_eq!(jumps.forward_jump_since_ms(50 * YEAR - 1), YEAR + DAY);
        assert_eq!(jumps.forward_jump_since_ms(51 * YEAR), DAY);
        assert_eq!(jumps.forward_jump_since_ms(51 * YEAR + 3 * DAY), 0);
    }

    #[test]
    fn backward_jump_cancels_the_latest_jumps() {
        let mut jumps = ClockJumps::default();
        jumps.add(YEAR, 50 * YEAR);
        jumps.add(2 * YEAR, 52 * YEAR + DAY);
        assert_eq!(jumps.forward_jump_ms(52 * YEAR + 2 * DAY, 3 * DAY), 3 * YEAR, "the first jump was two days ago");
        jumps.add(-2 * YEAR, 50 * YEAR + 3 * DAY);
        assert_eq!(jumps.forward_jump_ms(50 * YEAR + 3 * DAY, 4 * DAY), YEAR);
        assert_eq!(jumps.forward_jump_ms(50 * YEAR + 3 * DAY, 3 * DAY), 0);
        jumps.add(-9 * YEAR, 41 * YEAR);
        assert_eq!(jumps, ClockJumps::default());
    }

    #[test]
    fn excess_jumps_are_merged() {
        let mut jumps = ClockJumps::default();
        let count = MAX_JUMPS as i64 + 100;
        for nth in 1..=count {
            jumps.add(DAY, nth * 2 * DAY);
        }
        assert_eq!(jumps.0.len(), MAX_JUMPS);
        assert_eq!(jumps.forward_jump_ms(count * 2 * DAY, i64::MAX), count * DAY);
        assert_eq!(jumps.forward_jump_ms(count * 2 * DAY, 10 * DAY), 10 * DAY, "jumps are one day apart");
    }

    #[test]
    fn only_a_skipped_deadline_is_postponed() {
        let mut jumps = ClockJumps::default();
        jumps.add(YEAR, 51 * YEAR);
        let postpone = |jumps: &ClockJumps, deadline_ms| jumps.postpone(deadline_ms, 30 * DAY);
        assert_eq!(postpone(&jumps, 50 * YEAR), 50 * YEAR, "it had passed before the jump");
        assert_eq!(postpone(&jumps, 50 * YEAR + 2 * DAY), 51 * YEAR + 2 * DAY);
        assert_eq!(postpone(&jumps, 51 * YEAR), 51 * YEAR + 30 * DAY);
        assert_eq!(postpone(&jumps, 51 * YEAR + DAY), 51 * YEAR + DAY, "it is still ahead");
        jumps.add(YEAR, 52 * YEAR + DAY);
        assert_eq!(postpone(&jumps, 50 * YEAR + 2 * DAY), 52 * YEAR + 2 * DAY);
        jumps.add(-2 * YEAR, 50 * YEAR + DAY);
        assert_eq!(postpone(&jumps, 50 * YEAR + 2 * DAY), 50 * YEAR + 2 * DAY, "the clock was corrected");
    }
}
