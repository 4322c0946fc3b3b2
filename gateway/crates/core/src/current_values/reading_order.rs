//! Keeps a corrected reading from hiding the next reading of the same value.
//!
//! A corrected reading counts from about its arrival, because its delay in transit cannot be told from its clock's
//! error. A reading with a correct time can be a few seconds old, and would then look older than the corrected one before
//! it. So the later reading counts from the corrected time too, with all its values. Readings that share no value with a
//! corrected one keep their own times, and so does a reading that is certainly outdated for one of its values.

use std::hash::BuildHasher as _;

use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::reading::MAX_BEHIND_MS;

use crate::device_data::object::{DatedReading, Timing};
use crate::devices::pair::DevicePair;

/// The table is cleared when it reaches this size. An entry takes about 50 bytes.
const MAX_VALUES: usize = 50_000;

/// The id of a device, and the hash of a value's name or of all names in a reading.
type ValueKey = (u64, u64);

#[derive(Clone, Copy)]
struct NewestReading {
    /// The time from which the reading counts.
    current_ms: i64,
    /// A reading that is dated before this time is really older.
    earliest_successor_ms: i64,
}

impl NewestReading {
    fn corrected(current_ms: i64) -> Self {
        Self { current_ms, earliest_successor_ms: current_ms - MAX_BEHIND_MS }
    }
}

/// The newest reading of each value, for devices that may have a wrong clock.
#[derive(Default)]
pub(super) struct ReadingOrder(FastHashMap<ValueKey, NewestReading>);

impl ReadingOrder {
    /// Assumes that readings with the hash `series` have been corrected up to `now_ms`. After a restart, only that hash
    /// is known, and not their names.
    pub(super) fn assume_correction(&mut self, device: u64, series: u64, now_ms: i64) {
        self.insert((device, series), NewestReading::corrected(now_ms));
    }

    /// Records that the reading counts from `current_ms`.
    pub(super) fn note_correction(&mut self, reading: &DatedReading<'_>, current_ms: i64) {
        self.record(keys_of(reading), reading, NewestReading::corrected(current_ms));
    }

    /// Records a reading that has needed no correction, and moves it if a corrected one would hide it.
    pub(super) fn place_uncorrected(&mut self, reading: &mut DatedReading<'_>) {
        let keys = keys_of(reading);
        let all_keys = keys.iter().copied().chain([(reading.device, reading.series)]);
        let known: Vec<_> = all_keys.filter_map(|key| self.get(key, reading)).collect();
        let is_outdated = known.iter().any(|newest| reading.time_ms < newest.earliest_successor_ms);
        let mut current_ms = reading.time_ms;
        if !is_outdated {
            current_ms = known.iter().map(|newest| newest.current_ms).fold(current_ms, i64::max);
        }
        if current_ms > reading.time_ms {
            reading.arrival.timing = Timing::Corrected { ahead_ms: reading.time_ms - current_ms };
        }
        self.record(keys, reading, NewestReading { current_ms, earliest_successor_ms: reading.time_ms });
    }

    /// Gives each of two devices the entries of the other.
    pub(super) fn exchange(&mut self, devices: DevicePair) {
        let moved: Vec<_> = self.0.extract_if(|(device, _), _| devices.both().contains(device)).collect();
        self.0.extend(moved.into_iter().map(|((device, hash), newest)| ((devices.swap(device), hash), newest)));
    }

    /// Skips the values that have a newer reading.
    fn record(&mut self, keys: Vec<ValueKey>, reading: &DatedReading<'_>, newest: NewestReading) {
        for key in keys {
            if self.get(key, reading).is_none_or(|known| known.current_ms <= newest.current_ms) {
                self.insert(key, newest);
            }
        }
    }

    /// Ignores an entry that lies after the reading's arrival, because the gateway's clock has been set back since.
    fn get(&self, key: ValueKey, reading: &DatedReading<'_>) -> Option<NewestReading> {
        self.0.get(&key).copied().filter(|newest| newest.current_ms <= reading.arrival.received_ms)
    }

    fn insert(&mut self, key: ValueKey, newest: NewestReading) {
        if self.0.len() >= MAX_VALUES {
            self.0.clear();
        }
        self.0.insert(key, newest);
    }
}

fn keys_of(reading: &DatedReading<'_>) -> Vec<ValueKey> {
    let hasher = foldhash::fast::FixedState::default();
    let mut keys = Vec::new();
    reading.values.for_each(|value| keys.push((reading.device, hasher.hash_one(value.name))));
    keys
}

#[cfg(test)]
mod tests {
    use tidegate_base::reading::{DiscreteValue, StoredReadings};

    use super::*;
    use crate::current_values::source_clocks::{ClockError, GatewayClock, SourceClocks};
    use crate::device_data::object::Arrival;

    struct Device(SourceClocks);

    impl Device {
        /// Its readings of `a` have been eight seconds behind. The last of them counts from 20,000 ms.
        fn with_slow_clock() -> Self {
            let device = Self(SourceClocks::default());
            assert_eq!(device.send(10_000, [("a", 2_000)]), [2_000]);
            assert_eq!(device.send(20_000, [("a", 12_000)]), [20_000]);
            device
        }

        /// Sends readings at once, and returns the times from which they count. Each has one letter for each of its
        /// values, and a time.
        fn send<const N: usize>(&self, received_ms: i64, readings: [(&str, i64); N]) -> [i64; N] {
            let to_value = |name: char| (name.to_string(), DiscreteValue::OnOff(true));
            let values = readings.map(|(names, _)| Vec::from_iter(names.chars().map(to_value)));
            let mut arrivals = [Arrival { received_ms, ..Arrival::default() }; N];
            let dated = arrivals.iter_mut().enumerate().map(|(index, arrival)| DatedReading {
                device: 1,
                series: readings[index].0.bytes().map(u64::from).sum(),
                values: StoredReadings::Discrete(&values[index]),
                time_ms: readings[index].1,
                arrival,
            });
            self.0.classify(dated, GatewayClock { jumps_ms: 0, is_trusted: true });
            std::array::from_fn(|index| arrivals[index].current_ms(readings[index].1).expect("it is no forecast"))
        }
    }

    #[test]
    fn the_order_moves_with_the_hardware() {
        let device = Device::with_slow_clock();
        device.0.exchange(DevicePair { kept: 2, retired: 1 });
        // The other hardware has a late reading, so its next ones are checked against the order.
        assert_eq!(device.send(20_500, [("b", 1_000)]), [1_000]);
        assert_eq!(device.send(21_000, [("a", 19_000)]), [19_000]);
    }

    #[test]
    fn readings_keep_their_order_when_a_slow_clock_catches_up() {
        // Only a reading with the same names ends the error.
        for names in ["a", "ab"] {
            let device = Device::with_slow_clock();
            assert_eq!(device.send(20_100, [(names, 17_000)]), [20_000]);
            assert_eq!(device.send(20_200, [(names, 18_000)]), [20_000]);
            assert_eq!(device.send(22_000, [(names, 21_000)]), [21_000]);
        }
    }

    #[test]
    fn other_values_keep_their_times_and_do_not_affect_the_order() {
        let device = Device::with_slow_clock();
        assert_eq!(device.send(20_100, [("b", 19_000)]), [19_000]);
        assert_eq!(device.send(20_200, [("a", 17_000)]), [20_000]);
    }

    #[test]
    fn value_that_shared_a_moved_reading_is_not_hidden_either() {
        let device = Device::with_slow_clock();
        assert_eq!(device.send(20_100, [("ab", 17_000)]), [20_000]);
        assert_eq!(device.send(20_200, [("b", 18_000)]), [20_000]);
    }

    #[test]
    fn slightly_late_reading_follows_the_corrected_one() {
        let device = Device::with_slow_clock();
        assert_eq!(device.send(20_100, [("a", 17_000)]), [20_000]);
        assert_eq!(device.send(23_500, [("a", 18_000)]), [20_000]);
    }

    #[test]
    fn reading_follows_a_corrected_one_in_its_own_batch() {
        assert_eq!(Device::with_slow_clock().send(30_000, [("a", 22_000), ("ab", 27_000)]), [30_000, 30_000]);
    }

    #[test]
    fn backlog_does_not_replace_the_newest_correction() {
        let device = Device::with_slow_clock();
        assert_eq!(device.send(20_050, [("a", 1_000)]), [9_000]);
        assert_eq!(device.send(20_100, [("ab", 17_000)]), [20_000]);
    }

    #[test]
    fn reading_that_arrives_out_of_order_stays_older() {
        assert_eq!(Device::with_slow_clock().send(20_100, [("a", 19_000), ("a", 17_000)]), [20_000, 17_000]);
    }

    #[test]
    fn moving_a_reading_never_replaces_a_value_that_is_certainly_newer() {
        // The second time is that of the arrival, as for a reading that the gateway has dated.
        for time_ms in [29_000, 29_500] {
            let device = Device::with_slow_clock();
            assert_eq!(device.send(29_500, [("b", time_ms)]), [time_ms]);
            assert_eq!(device.send(30_000, [("a", 22_000)]), [30_000]);
            assert_eq!(device.send(30_100, [("ab", 27_000)]), [27_000]);
        }
    }

    #[test]
    fn reading_from_just_before_a_restart_follows_the_stored_values() {
        let error = ClockError { ahead_ms: -8_000, series: b'a'.into() };
        let device = Device(SourceClocks::new([(1, error)].into_iter().collect(), 20_000));
        assert_eq!(device.send(20_050, [("b", 18_000)]), [18_000]);
        assert_eq!(device.send(20_100, [("a", 17_000)]), [20_000]);
        assert_eq!(device.send(22_000, [("a", 21_000)]), [21_000]);
    }

    #[test]
    fn the_table_is_bounded() {
        let mut order = ReadingOrder::default();
        (0..=MAX_VALUES as u64).for_each(|device| order.assume_correction(device, 0, 0));
        assert_eq!(order.0.len(), 1);
    }
}
