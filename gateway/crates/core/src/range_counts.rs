//! Counts, in memory, the readings that the range of each value has accepted and excluded.

use std::collections::BTreeMap;

use lru::LruCache;
use parking_lot::Mutex;

/// Beyond this many devices, the counts of the least active one are forgotten.
const MAX_COUNTED_DEVICES: usize = 10_000;
/// A range is probably wrong once it has excluded this many readings, and nine in ten.
const MIN_SUSPICIOUS_REJECTIONS: u64 = 10;

/// A number that has been compared with the range of its value.
pub struct CheckedReading {
    /// The id of the device.
    pub device: u64,
    /// The name of the value.
    pub name: String,
    /// The reading.
    pub number: f64,
    /// When it was measured, in ms since the epoch.
    pub time_ms: i64,
    /// The lowest and the highest allowed number.
    pub range: (Option<f64>, Option<f64>),
}

impl CheckedReading {
    /// Whether the number lies outside the range.
    pub fn is_rejected(&self) -> bool {
        let (min, max) = self.range;
        min.is_some_and(|min| self.number < min) || max.is_some_and(|max| self.number > max)
    }
}

/// What the range of one value has excluded since the gateway started or the range changed.
#[derive(Clone, Copy, Debug, Default)]
pub struct RangeCount {
    range: (Option<f64>, Option<f64>),
    accepted: u64,
    /// How many readings were left out.
    pub rejected: u64,
    /// The last of them.
    pub last_number: f64,
    /// When that was measured, in ms since the epoch.
    pub last_time_ms: i64,
}

impl RangeCount {
    /// Whether the range excludes nearly every reading.
    pub fn is_suspicious(&self) -> bool {
        self.rejected >= MIN_SUSPICIOUS_REJECTIONS && self.rejected >= 9 * self.accepted
    }
}

/// The counts of all values that have a range.
pub struct RangeCounts(Mutex<LruCache<u64, BTreeMap<String, RangeCount>>>);

impl Default for RangeCounts {
    fn default() -> Self {
        Self(Mutex::new(LruCache::unbounded()))
    }
}

impl RangeCounts {
    /// Counts a reading, and returns the new count of its value.
    pub fn record(&self, reading: &CheckedReading) -> RangeCount {
        let mut devices = self.0.lock();
        if devices.len() >= MAX_COUNTED_DEVICES && !devices.contains(&reading.device) {
            devices.pop_lru();
        }
        let count = devices.get_or_insert_mut(reading.device, BTreeMap::new).entry(reading.name.clone()).or_default();
        if count.range != reading.range {
            *count = RangeCount { range: reading.range, ..RangeCount::default() };
        }
        if reading.is_rejected() {
            count.rejected += 1;
            count.last_number = reading.number;
            count.last_time_ms = reading.time_ms;
        } else {
            count.accepted += 1;
        }
        *count
    }

    pub(crate) fn forget(&self, device: u64, name: &str) {
        if let Some(counts) = self.0.lock().peek_mut(&device) {
            counts.remove(name);
        }
    }

    /// The values of a device that have lost readings, by name.
    pub fn of_device(&self, device: u64) -> BTreeMap<String, RangeCount> {
        let mut counts = self.0.lock().peek(&device).cloned().unwrap_or_default();
        counts.retain(|_, count| count.rejected > 0);
        counts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reading(device: u64, number: f64, max: f64) -> CheckedReading {
        CheckedReading { device, name: "t".to_owned(), number, time_ms: 1, range: (None, Some(max)) }
    }

    #[test]
    fn a_range_is_suspicious_until_it_accepts_readings_or_changes() {
        let counts = RangeCounts::default();
        let suspicious: Vec<_> = (0..10).map(|_| counts.record(&reading(1, 9.0, 5.0)).is_suspicious()).collect();
        assert_eq!(suspicious.iter().position(|is_suspicious| *is_suspicious), Some(9));
        assert!(counts.record(&reading(1, 5.0, 5.0)).is_suspicious());
        assert!(!counts.record(&reading(1, 5.0, 5.0)).is_suspicious());
        assert_eq!(counts.record(&reading(1, 9.0, 8.0)).rejected, 1);
    }

    #[test]
    fn the_least_active_device_loses_its_counts_at_the_limit() {
        let counts = RangeCounts::default();
        for device in 0..=MAX_COUNTED_DEVICES as u64 {
            counts.record(&reading(device, 9.0, 5.0));
        }
        assert!(counts.of_device(0).is_empty());
        assert_eq!(counts.of_device(1)["t"].rejected, 1);
    }
}
