//! Keeps control correct while readings that rules have seen wait for a deferred commit, and so are not in the store.

use std::sync::{Arc, Weak};

use tidegate_base::fast_hash::FastHashMap;
use tidegate_core::reported::{Arrival, OwnedReading, ValueReport};

/// At this limit the table is cleared, which only costs commits.
const MAX_CONTROLLED_DEVICES: usize = 4_096;

/// By device, the last deferred readings of the values that rules set. A command counts as confirmed if the store shows
/// that the device has its value already. So only a repetition of such a value may wait, and not a change.
#[derive(Default)]
pub(super) struct ControlledValues(FastHashMap<u64, Vec<OwnedReading>>);

impl ControlledValues {
    /// Returns whether the reading may differ from the stored one.
    pub(super) fn update(&mut self, device: u64, reading: &OwnedReading) -> bool {
        if self.0.len() >= MAX_CONTROLLED_DEVICES {
            self.0.clear();
        }
        let known = self.0.entry(device).or_default();
        if known.contains(reading) {
            return false;
        }
        known.retain(|earlier| earlier.name != reading.name);
        known.push(reading.clone());
        true
    }

    /// Call this for a report that is not deferred.
    pub(super) fn forget(&mut self, device: u64) {
        self.0.remove(&device);
    }
}

/// After a failed step, rules are loaded from the store and from these, because a sensor may never repeat a reading.
/// Oldest first. The callers own the reports, and drop them when their commit ends.
#[derive(Default)]
pub(super) struct UncommittedReports(Vec<Weak<Vec<ValueReport>>>);

impl UncommittedReports {
    pub(super) fn add(&mut self, reports: &Arc<Vec<ValueReport>>) {
        if self.0.len() == self.0.capacity() {
            self.0.retain(|reports| reports.strong_count() > 0);
        }
        self.0.push(Arc::downgrade(reports));
    }

    /// Returns them as late readings, which update values but fire no rule.
    pub(super) fn to_late_reports(&self) -> Vec<ValueReport> {
        let reports = self.0.iter().filter_map(Weak::upgrade).flat_map(Arc::unwrap_or_clone);
        reports.map(|report| ValueReport { arrival: Arrival { is_late: true, ..report.arrival }, ..report }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_controlled_value_counts_as_changed_once_it_is_forgotten() {
        let reading = OwnedReading::unavailable("relay".into());
        let mut values = ControlledValues::default();
        assert!(values.update(0, &reading));
        assert!(!values.update(0, &reading));
        for device in 1..=MAX_CONTROLLED_DEVICES as u64 {
            values.update(device, &reading);
        }
        assert!(values.update(0, &reading));
    }

    #[test]
    fn only_reports_that_a_caller_still_holds_are_kept() {
        let reports = |device| Arc::new(vec![ValueReport::new(device, 0, Vec::new())]);
        let mut uncommitted = UncommittedReports::default();
        let held = reports(7);
        uncommitted.add(&held);
        for _ in 0..1_000 {
            uncommitted.add(&reports(8));
        }
        assert!(uncommitted.0.len() < 10);
        let late = uncommitted.to_late_reports();
        assert_eq!(Vec::from_iter(late.iter().map(|report| (report.device, report.arrival.is_late))), [(7, true)]);
    }
}
