//! Counts the polls of an input that have failed in a row. One fails if it cannot be fetched or decoded.

use std::sync::atomic::{AtomicU32, Ordering};

const UNAVAILABLE_AFTER: u32 = 3;
/// Stands for any count, once the outage has been reported.
const REPORTED: u32 = u32::MAX;

#[derive(Default)]
pub(crate) struct FailedPolls(AtomicU32);

impl FailedPolls {
    pub(crate) fn add(&self) {
        let _ = self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, |count| count.checked_add(1));
    }

    pub(crate) fn reset(&self) {
        self.0.store(0, Ordering::Relaxed);
    }

    /// Whether there is an outage that has not been reported yet.
    pub(crate) fn is_report_due(&self) -> bool {
        (UNAVAILABLE_AFTER..REPORTED).contains(&self.0.load(Ordering::Relaxed))
    }

    pub(crate) fn mark_reported(&self) {
        self.0.store(REPORTED, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_run_of_three_failures_is_reported_once() {
        let polls = FailedPolls::default();
        let fail = || {
            polls.add();
            polls.is_report_due()
        };
        for _ in 0..2 {
            assert_eq!([fail(), fail(), fail(), fail()], [false, false, true, true]);
            polls.mark_reported();
            assert!(!fail());
            polls.reset();
        }
    }
}
