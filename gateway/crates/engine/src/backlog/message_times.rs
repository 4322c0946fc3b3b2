//! Approximate creation times of the messages of all topics.
//!
//! Message ids form one sequence and their times never decrease, so one short list can replace an 8-byte timestamp per
//! message.

use std::collections::VecDeque;

/// Resolution of the times, until the list reaches `MAX_STEPS`.
const STEP_MS: i64 = 1_000;
/// Limit on entries, which take 16 bytes each. At the limit the older ones are merged into steps of equal length.
const MAX_STEPS: usize = 1 << 17;
/// These are never merged, so that a backlog of many months does not delay the expiry of another topic's messages.
const RECENT_STEPS: usize = MAX_STEPS / 4;

/// Maps message ids to backlog time in ms.
#[derive(Default)]
pub(super) struct MessageTimes {
    /// Each entry is (id, time). The messages after the previous entry, up to this id, are no newer than this time.
    steps: VecDeque<(u64, i64)>,
    /// When the newest step started.
    step_start_ms: i64,
    /// The length of the merged steps, or 0 if there are none.
    merged_step_ms: i64,
}

impl MessageTimes {
    /// Records that the newest message, `id`, was created at `ms`. Times are clamped so that they never decrease.
    pub(super) fn push(&mut self, id: u64, ms: i64) {
        if let Some(newest) = self.steps.back_mut() {
            let ms = ms.max(newest.1);
            if ms - self.step_start_ms < STEP_MS {
                *newest = (id, ms);
                return;
            }
        }
        if self.steps.len() >= MAX_STEPS {
            self.merge_steps();
        }
        self.step_start_ms = ms;
        self.steps.push_back((id, ms));
    }

    /// Keeps the last step of each interval. The intervals are aligned powers of two, so that errors do not add up when
    /// steps are merged again.
    fn merge_steps(&mut self) {
        let span_ms = self.newest_ms() - self.steps[0].1;
        let interval_ms = (span_ms.cast_unsigned() / (MAX_STEPS as u64 / 2)).next_power_of_two().cast_signed();
        let mut steps = Vec::from(std::mem::take(&mut self.steps));
        let recent = steps.split_off(steps.len() - RECENT_STEPS);
        steps.dedup_by(|later, earlier| {
            let is_same_interval = later.1 / interval_ms == earlier.1 / interval_ms;
            if is_same_interval {
                *earlier = *later;
            }
            is_same_interval
        });
        steps.extend(recent);
        self.steps = steps.into();
        self.merged_step_ms = self.merged_step_ms.max(interval_ms);
    }

    /// How much later than the real time [`MessageTimes::time_of`] can be.
    pub(super) fn max_error_ms(&self) -> i64 {
        STEP_MS + self.merged_step_ms
    }

    /// An upper bound on the creation time of message `id`. `None` if the id is newer than all recorded ones.
    pub(super) fn time_of(&self, id: u64) -> Option<i64> {
        self.steps.get(self.steps.partition_point(|(last_id, _)| *last_id < id)).map(|(_, ms)| *ms)
    }

    /// All messages below the returned id were created at or before `ms`.
    pub(super) fn first_id_after(&self, ms: i64) -> u64 {
        let steps = self.steps.partition_point(|(_, step_ms)| *step_ms <= ms);
        steps.checked_sub(1).map_or(0, |last| self.steps[last].0 + 1)
    }

    /// Creation time of the newest message, or 0 if there is none.
    pub(super) fn newest_ms(&self) -> i64 {
        self.steps.back().map_or(0, |(_, ms)| *ms)
    }

    /// Drops the times of messages below `id`.
    pub(super) fn forget_below(&mut self, id: u64) {
        let obsolete = self.steps.partition_point(|(last_id, _)| *last_id < id);
        // Keep the newest step, so that times never decrease.
        self.steps.drain(..obsolete.min(self.steps.len().saturating_sub(1)));
        if self.steps.len() <= 1 {
            self.merged_step_ms = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_never_early_and_at_most_one_step_late() {
        let mut times = MessageTimes::default();
        for (id, ms) in [(5, 10_000), (6, 10_900), (9, 11_000), (10, 9_000), (12, 60_000)] {
            times.push(id, ms);
        }
        assert_eq!([4, 5, 6].map(|id| times.time_of(id)), [Some(10_900); 3]);
        assert_eq!([7, 9, 10].map(|id| times.time_of(id)), [Some(11_000); 3]);
        assert_eq!([11, 12].map(|id| times.time_of(id)), [Some(60_000); 2]);
        assert_eq!(times.time_of(13), None);
        assert_eq!([10_899, 10_900, 11_000, 59_999, 60_000].map(|ms| times.first_id_after(ms)), [0, 7, 11, 11, 13]);
        times.forget_below(8);
        assert_eq!((times.steps.len(), times.time_of(8)), (2, Some(11_000)));
        times.forget_below(99);
        times.push(14, 5_000);
        assert_eq!((times.steps.len(), times.time_of(14)), (1, Some(60_000)));
    }

    #[test]
    fn recent_times_stay_exact_beside_a_backlog_of_a_year() {
        let mut times = MessageTimes::default();
        let time = |id: u64| id.cast_signed() * 60_000;
        for id in 1..=365 * 1_440 {
            times.push(id, time(id));
            let recent = id.saturating_sub(1_000).max(1);
            assert_eq!(times.time_of(recent), Some(time(recent)));
        }
    }

    #[test]
    fn times_stay_accurate_through_a_week_of_messages() {
        let mut times = MessageTimes::default();
        let ids = 1..=7 * 86_400_u64;
        for id in ids.clone() {
            times.push(id, id.cast_signed() * STEP_MS);
            assert!(times.steps.len() <= MAX_STEPS);
        }
        assert!(times.max_error_ms() < 20_000, "{}", times.max_error_ms());
        for id in ids.step_by(97) {
            let bounds = times.time_of(id).map(|latest| latest - times.max_error_ms()..=latest);
            assert!(
                bounds.as_ref().is_some_and(|bounds| bounds.contains(&(id.cast_signed() * STEP_MS))),
                "{id}: {bounds:?}"
            );
        }
    }
}
