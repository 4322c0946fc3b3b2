//! The one rule for what the time of a reading means. It does no I/O.
//!
//! A reading's *offset* is its time minus that of its arrival. An offset that stays the same from one reading to the next
//! is an error of the source's clock, or of ours. The offsets of a backlog or a forecast differ from reading to reading.
//!
//! | The reading is | It counts |
//! |---|---|
//! | On time, or late | As it is dated |
//! | Off by its source's steady error | From its time minus that error |
//! | Ahead | From its time on, as a forecast |
//! | Ahead of a gateway's clock that may be behind, and nothing is known of its source | From its arrival |
//!
//! A wrong clock shows only with its second reading. So for rules, a reading that its decoder has marked as live is never
//! more than a few seconds old; see [`time_for_rules`].
//!
//! The history keeps the times of measurements as they are dated, except as `impossible_times.rs` says.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use parking_lot::Mutex;
use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::reading::{MAX_AHEAD_MS, MAX_BEHIND_MS};
use tidegate_base::time::timestamps::HOUR_MS;

use super::reading_order::ReadingOrder;
use crate::App;
use crate::device_data::object::{Arrival, DatedReading, Timing};
use crate::devices::pair::DevicePair;

/// A reading with such an offset gives no reason to doubt its source's clock.
const PLAUSIBLE_OFFSETS_MS: RangeInclusive<i64> = -MAX_BEHIND_MS..=MAX_AHEAD_MS;
/// Two offsets are compared only if their readings have arrived at least this far apart.
const MIN_SPAN_MS: i64 = 5_000;
/// How much the delay of readings may vary, for example because a sender collects them.
const MAX_JITTER_MS: i64 = 20_000;
/// A reading that is up to this much further ahead than the known error refines that error.
const MAX_REFINEMENT_MS: i64 = 1_000;
/// A daily forecast for the next day has a steady offset too, so further apart, two offsets ahead prove nothing.
const MAX_SPAN_AHEAD_MS: i64 = 12 * HOUR_MS;
/// The same limit for a source that is likely to send forecasts.
const MAX_FORECAST_SPAN_MS: i64 = HOUR_MS;
/// A reading that may have waited longer at another broker says nothing about its source's clock.
const MAX_DELAY_MS: u32 = 120_000;
/// At this many devices, those without an error are forgotten. Each takes about 100 bytes.
const MAX_DEVICES: usize = 50_000;

/// The time from which rules count a reading. `current_ms` is its time by the gateway's clock. The result keeps the order
/// of a source's readings.
pub fn time_for_rules(current_ms: i64, arrival: &Arrival) -> i64 {
    if arrival.is_live { current_ms.max(arrival.received_ms - MAX_BEHIND_MS) } else { current_ms }
}

/// What is known about the gateway's own clock.
#[derive(Clone, Copy)]
pub struct GatewayClock {
    /// The sum of all its jumps.
    pub jumps_ms: i64,
    /// False if it is not set, or may be behind.
    pub is_trusted: bool,
}

impl GatewayClock {
    pub(crate) fn of(app: &App) -> Self {
        Self { jumps_ms: app.topics.to_wall_ms(0), is_trusted: app.clock.is_trusted() }
    }
}

/// The times before which a live message cannot be dated.
#[derive(Clone, Copy)]
pub(super) struct ImpossibleTimes {
    /// For a clock whose steady error is known.
    pub(super) with_known_error_ms: i64,
    /// For a reading that stands alone.
    pub(super) otherwise_ms: i64,
}

/// The steady error of a source's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClockError {
    /// Negative for a slow clock.
    pub(crate) ahead_ms: i64,
    /// The hash of the names in the reading that has shown it. A device can have several sources.
    pub(crate) series: u64,
}

impl DatedReading<'_> {
    fn offset_ms(&self) -> i64 {
        self.time_ms - self.arrival.received_ms
    }

    fn has_time_of_source(&self) -> bool {
        // Without an arrival, the gateway has made the reading itself.
        self.arrival.received_ms != 0 && self.arrival.timing != Timing::Replaced
    }

    fn has_plausible_time(&self) -> bool {
        PLAUSIBLE_OFFSETS_MS.contains(&self.offset_ms())
    }

    fn is_fresh(&self) -> bool {
        !self.arrival.is_retained && !self.arrival.is_late && self.arrival.max_delay_ms <= MAX_DELAY_MS
    }

    /// Whether the reading would be on time without its known delay in transit.
    fn is_explained_by_delay(&self) -> bool {
        (-MAX_BEHIND_MS - i64::from(self.arrival.max_delay_ms)..0).contains(&self.offset_ms())
    }
}

/// A reading that was not on time, and that the next one is compared with.
#[derive(Clone, Copy)]
struct Sample {
    offset_ms: i64,
    received_ms: i64,
    series: u64,
}

#[derive(Default)]
struct SourceClock {
    error: Option<ClockError>,
    sample: Option<Sample>,
    /// The hash of the last reading that was on time or a forecast.
    known_series: Option<u64>,
    /// The latest time from which a corrected reading counts.
    corrected_ms: Option<i64>,
    /// Whether its last readings have arrived faster than they were measured, as those of a backlog do.
    is_catching_up: bool,
}

/// The clocks of all devices.
#[derive(Default)]
pub struct SourceClocks(Mutex<ClockTable>);

#[derive(Default)]
struct ClockTable {
    by_device: FastHashMap<u64, SourceClock>,
    order: ReadingOrder,
    /// Whether any clock has had an error, a sample or a correction since the start.
    has_doubtful_clocks: bool,
    /// The sum of the jumps of the gateway's clock that the errors include.
    jumps_ms: Option<i64>,
    /// The devices whose stored error is out of date.
    changed: BTreeSet<u64>,
}

impl SourceClocks {
    pub(super) fn new(errors: FastHashMap<u64, ClockError>, now_ms: i64) -> Self {
        let mut table = ClockTable { has_doubtful_clocks: !errors.is_empty(), ..ClockTable::default() };
        for (device, error) in errors {
            let clock = SourceClock { error: Some(error), corrected_ms: Some(now_ms), ..SourceClock::default() };
            table.by_device.insert(device, clock);
            table.order.assume_correction(device, error.series, now_ms);
        }
        Self(Mutex::new(table))
    }

    /// Sets the timing of readings that arrive together. It is harmless to show the same readings again.
    pub fn classify<'a>(&self, readings: impl Iterator<Item = DatedReading<'a>>, gateway: GatewayClock) {
        let mut table = self.0.lock();
        table.follow_jumps(gateway.jumps_ms);
        let mut on_time = Vec::new();
        let mut others = Vec::new();
        for reading in readings.filter(DatedReading::has_time_of_source) {
            if !reading.has_plausible_time() {
                others.push(reading);
            } else if reading.is_fresh() {
                // Without an offset, the gateway has dated the reading.
                if reading.offset_ms() != 0 {
                    table.update(reading.device, |clock| clock.note_on_time(reading.series));
                }
                on_time.push(reading);
            }
        }
        others.sort_by_key(|reading| (reading.device, reading.time_ms));
        for readings in others.chunk_by_mut(|left, right| left.device == right.device) {
            table.update(readings[0].device, |clock| {
                clock.learn(readings);
                for reading in readings {
                    reading.arrival.timing = clock.timing_of(reading, gateway);
                }
            });
        }
        for reading in &others {
            table.note_correction(reading);
        }
        if table.has_doubtful_clocks {
            for reading in others.iter_mut().chain(&mut on_time) {
                table.keep_order(reading);
            }
        }
    }

    /// If the time of a classified reading is impossible, marks the reading, and returns the time that it must get.
    pub(super) fn replace_impossible(&self, reading: &mut DatedReading<'_>, limits: ImpossibleTimes) -> Option<i64> {
        let mut table = self.0.lock();
        let clock = table.by_device.get(&reading.device);
        let offset_ms = reading.offset_ms();
        let may_be_backlog = !reading.is_fresh() || clock.is_some_and(|clock| clock.is_catching_up);
        // The known error cannot apply if it leaves the time impossible, as after the clock has started again.
        let applies = |error: &ClockError| may_be_backlog || reading.time_ms - error.ahead_ms >= limits.otherwise_ms;
        let ahead_ms = match clock.and_then(|clock| clock.error).filter(applies) {
            Some(ClockError { ahead_ms, .. })
                if offset_ms <= ahead_ms + MAX_JITTER_MS
                    && reading.arrival.received_ms + ahead_ms < limits.with_known_error_ms =>
            {
                ahead_ms.max(offset_ms)
            }
            _ if may_be_backlog => return None,
            _ if reading.time_ms < limits.otherwise_ms => offset_ms,
            _ => return None,
        };
        reading.arrival.timing = Timing::Corrected { ahead_ms };
        table.note_correction(reading);
        reading.arrival.timing = Timing::Replaced;
        Some(reading.time_ms - ahead_ms)
    }

    /// Gives each of two devices the clock of the other.
    pub(crate) fn exchange(&self, devices: DevicePair) {
        let mut table = self.0.lock();
        devices.swap_entries(&mut table.by_device);
        table.order.exchange(devices);
        table.changed.extend(devices.both());
    }

    /// The steady error of a device's clock, or 0.
    pub(super) fn ahead_ms(&self, device: u64) -> i64 {
        self.0.lock().by_device.get(&device).and_then(|clock| clock.error).map_or(0, |error| error.ahead_ms)
    }

    /// The errors that matter to users, by device.
    pub(super) fn errors(&self) -> Vec<(u64, i64)> {
        let table = self.0.lock();
        let errors = table.by_device.iter().filter_map(|(device, clock)| Some((*device, clock.error?.ahead_ms)));
        let mut errors: Vec<_> = errors.filter(|(_, ahead_ms)| ahead_ms.abs() > MAX_AHEAD_MS).collect();
        errors.sort_unstable();
        errors
    }

    /// The errors that have to be stored or deleted.
    pub(super) fn take_changes(&self) -> Vec<(u64, Option<ClockError>)> {
        let mut table = self.0.lock();
        let changed = std::mem::take(&mut table.changed);
        changed.into_iter().map(|device| (device, table.by_device.get(&device).and_then(|clock| clock.error))).collect()
    }

    /// Call this if the changes could not be stored.
    pub(super) fn restore_changes(&self, devices: impl Iterator<Item = u64>) {
        self.0.lock().changed.extend(devices);
    }
}

impl ClockTable {
    fn update(&mut self, device: u64, change: impl FnOnce(&mut SourceClock)) {
        if self.by_device.len() >= MAX_DEVICES {
            self.by_device.retain(|_, clock| clock.error.is_some());
            if self.by_device.len() >= MAX_DEVICES / 2 {
                self.by_device.clear();
            }
        }
        let clock = self.by_device.entry(device).or_default();
        let before = clock.error;
        change(clock);
        self.has_doubtful_clocks |= clock.error.is_some() || clock.sample.is_some() || clock.corrected_ms.is_some();
        let has_changed = match (before, clock.error) {
            (Some(before), Some(after)) => (before.ahead_ms - after.ahead_ms).abs() > MAX_JITTER_MS,
            (before, after) => before != after,
        };
        if has_changed {
            self.changed.insert(device);
        }
    }

    fn note_correction(&mut self, reading: &DatedReading<'_>) {
        let Timing::Corrected { ahead_ms } = reading.arrival.timing else { return };
        let current_ms = reading.time_ms - ahead_ms;
        self.update(reading.device, |clock| clock.corrected_ms = clock.corrected_ms.max(Some(current_ms)));
        self.order.note_correction(reading, current_ms);
    }

    fn keep_order(&mut self, reading: &mut DatedReading<'_>) {
        let Some(clock) = self.by_device.get(&reading.device) else { return };
        let may_be_hidden = clock.corrected_ms.is_some_and(|corrected_ms| reading.time_ms < corrected_ms);
        let may_precede_correction = reading.has_plausible_time() && (clock.error.is_some() || clock.sample.is_some());
        if (may_be_hidden || may_precede_correction) && reading.is_fresh() && reading.arrival.timing == Timing::AsDated
        {
            self.order.place_uncorrected(reading);
        }
    }

    /// A jump of our clock changes the offsets of all sources at once.
    fn follow_jumps(&mut self, jumps_ms: i64) {
        let jump_ms = jumps_ms - self.jumps_ms.replace(jumps_ms).unwrap_or(jumps_ms);
        if jump_ms == 0 {
            return;
        }
        for (device, clock) in &mut self.by_device {
            clock.sample = None;
            let before = clock.error.or(clock.known_series.map(|series| ClockError { ahead_ms: 0, series }));
            let after = before.map(|error| ClockError { ahead_ms: error.ahead_ms - jump_ms, ..error });
            clock.error = after.filter(|error| !PLAUSIBLE_OFFSETS_MS.contains(&error.ahead_ms));
            self.has_doubtful_clocks |= clock.error.is_some();
            self.changed.insert(*device);
        }
    }
}

impl SourceClock {
    fn note_on_time(&mut self, series: u64) {
        self.known_series = Some(series);
        self.error.take_if(|error| error.series == series);
        self.sample.take_if(|sample| sample.series == series);
    }

    /// Learns from the newest of the readings, which are sorted by time.
    fn learn(&mut self, readings: &[DatedReading<'_>]) {
        let Some(newest) = readings.last() else { return };
        let offset_ms = newest.offset_ms();
        self.is_catching_up = readings[0].offset_ms() < offset_ms - MAX_BEHIND_MS || self.continues_backlog(newest);
        if let Some(error) = self.error.as_mut().filter(|error| (offset_ms - error.ahead_ms).abs() <= MAX_BEHIND_MS) {
            // Following the shortest delay keeps the correction constant, and each change of it costs a write.
            if (error.ahead_ms..=error.ahead_ms + MAX_REFINEMENT_MS).contains(&offset_ms) {
                error.ahead_ms = offset_ms;
            }
            self.sample = None;
            return;
        }
        let is_earlier_forecast =
            |other: &DatedReading<'_>| (MAX_AHEAD_MS..offset_ms - MAX_AHEAD_MS).contains(&other.offset_ms());
        if readings.iter().any(is_earlier_forecast) {
            self.known_series = Some(newest.series);
            self.sample = None;
        } else if newest.is_fresh() && !newest.is_explained_by_delay() {
            self.compare(newest);
        }
    }

    fn continues_backlog(&self, reading: &DatedReading<'_>) -> bool {
        let Some(sample) = self.sample else { return false };
        let span_ms = reading.arrival.received_ms - sample.received_ms;
        let dated_span_ms = reading.time_ms - (sample.received_ms + sample.offset_ms);
        dated_span_ms.abs() > span_ms + MAX_BEHIND_MS || (self.is_catching_up && span_ms < MIN_SPAN_MS)
    }

    fn compare(&mut self, reading: &DatedReading<'_>) {
        let DatedReading { series, .. } = *reading;
        let new = Sample { offset_ms: reading.offset_ms(), received_ms: reading.arrival.received_ms, series };
        if let Some(old) = self.sample {
            let span_ms = new.received_ms - old.received_ms;
            let difference_ms = (new.offset_ms - old.offset_ms).abs();
            if span_ms < 0 || (span_ms < MIN_SPAN_MS && difference_ms <= MAX_JITTER_MS) {
                return;
            }
            // Times in whole seconds differ by one, and a clock drifts.
            let tolerance_ms = (1000 + span_ms / 4).min(MAX_JITTER_MS + span_ms / 1000);
            let max_span_ms = if self.expects_forecasts(reading) { MAX_FORECAST_SPAN_MS } else { MAX_SPAN_AHEAD_MS };
            let may_be_daily = new.offset_ms > 0 && span_ms > max_span_ms;
            if span_ms < MIN_SPAN_MS && new.offset_ms > 0 && old.offset_ms > 0 {
                self.known_series = Some(series);
            } else if difference_ms <= tolerance_ms && !may_be_daily {
                // The reading with the shorter delay is closer to the error.
                self.error = Some(ClockError { ahead_ms: old.offset_ms.max(new.offset_ms), series });
                self.sample = None;
                return;
            }
        }
        self.sample = Some(new);
    }

    fn expects_forecasts(&self, reading: &DatedReading<'_>) -> bool {
        self.known_series.is_some() || self.error.is_some() || reading.arrival.may_be_forecast
    }

    fn timing_of(&self, reading: &DatedReading<'_>, gateway: GatewayClock) -> Timing {
        let offset_ms = reading.offset_ms();
        let is_ahead = offset_ms > MAX_AHEAD_MS;
        let tolerance_ms = if is_ahead { MAX_AHEAD_MS } else { MAX_JITTER_MS };
        // A late reading with other names may be dated by another clock.
        let has_error = |error: &ClockError| {
            offset_ms <= error.ahead_ms + tolerance_ms
                && (is_ahead || error.series == reading.series || offset_ms >= error.ahead_ms - MAX_JITTER_MS)
        };
        match self.error.filter(has_error) {
            Some(error) => Timing::Corrected { ahead_ms: error.ahead_ms.max(offset_ms) },
            _ if !is_ahead => Timing::AsDated,
            _ if reading.arrival.is_current || !(gateway.is_trusted || self.expects_forecasts(reading)) => {
                Timing::Corrected { ahead_ms: offset_ms }
            }
            _ => Timing::Forecast,
        }
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::reading::StoredReadings;

    use super::*;

    const START_MS: i64 = 1_800_000_000_000;
    const HOUR: i64 = 3600;
    const YEAR: i64 = 365 * 24 * HOUR;

    /// What rules make of a reading.
    #[derive(Debug, PartialEq, Clone, Copy)]
    enum Outcome {
        Live,
        Late,
        Later,
    }
    use Outcome::{Late, Later, Live};

    struct Source {
        clocks: SourceClocks,
        arrival: Arrival,
        series: u64,
        jumps_s: i64,
        is_trusted: bool,
    }

    impl Source {
        fn new() -> Self {
            Self {
                clocks: SourceClocks::default(),
                arrival: Arrival::default(),
                series: 1,
                jumps_s: 0,
                is_trusted: true,
            }
        }

        /// Sends readings with these offsets at once. All numbers are seconds.
        fn send_all(&self, at: i64, offsets: &[i64]) -> Vec<Outcome> {
            let received_ms = START_MS + at * 1000 + 7;
            let time_of = |offset: &i64| START_MS + (at + offset) * 1000;
            let mut arrivals = vec![Arrival { received_ms, ..self.arrival }; offsets.len()];
            let readings = offsets.iter().zip(&mut arrivals);
            let readings = readings.map(|(offset, arrival)| DatedReading {
                device: 1,
                series: self.series,
                values: StoredReadings::Discrete(&[]),
                time_ms: time_of(offset),
                arrival,
            });
            self.clocks.classify(readings, GatewayClock { jumps_ms: self.jumps_s * 1000, is_trusted: self.is_trusted });
            let to_outcome = |(offset, arrival): (&i64, &Arrival)| match arrival.current_ms(time_of(offset)) {
                None => Later,
                Some(time_ms) if (received_ms - time_ms).abs() <= MAX_AHEAD_MS => Live,
                Some(_) => Late,
            };
            offsets.iter().zip(&arrivals).map(to_outcome).collect()
        }

        /// Sends readings with these offsets at once, as an input does with a retention time of two years. Returns the
        /// offsets with which they are stored.
        fn store(&self, at: i64, offsets: &[i64]) -> Vec<i64> {
            self.send_all(at, offsets);
            let received_ms = START_MS + at * 1000 + 7;
            let limits = ImpossibleTimes {
                with_known_error_ms: received_ms - YEAR * 1000,
                otherwise_ms: received_ms - 2 * YEAR * 1000,
            };
            let stored_offset = |offset: &i64| {
                let time_ms = START_MS + (at + offset) * 1000;
                let arrival = &mut Arrival { received_ms, ..self.arrival };
                let values = StoredReadings::Discrete(&[]);
                let mut reading = DatedReading { device: 1, series: self.series, values, time_ms, arrival };
                self.clocks.replace_impossible(&mut reading, limits).unwrap_or(time_ms) / 1000 - START_MS / 1000 - at
            };
            offsets.iter().map(stored_offset).collect()
        }

        /// Sends pairs of arrival and offset, one after another.
        fn send(&self, readings: &[(i64, i64)]) -> Vec<Outcome> {
            readings.iter().flat_map(|&(at, offset)| self.send_all(at, &[offset])).collect()
        }
    }

    #[test]
    fn a_steady_error_hides_no_reading_after_the_first() {
        for error in [-130, -HOUR, -50 * 365 * 24 * HOUR] {
            let source = Source::new();
            assert_eq!(
                source.send(&[(0, error), (140, error), (141, error - 8), (90_000, error + 2)]),
                [Late, Live, Live, Live]
            );
            assert_eq!(source.send(&[(90_010, error - 600)]), [Late], "a backlog of that source");
            assert_eq!(source.send(&[(90_020, 0), (90_030, error)]), [Live, Late], "after the clock was set");
            assert_eq!(source.clocks.take_changes(), [(1, None)]);
        }
        let source = Source::new();
        assert_eq!(source.send(&[(0, 2 * HOUR), (1, 2 * HOUR), (3 * HOUR, 2 * HOUR)]), [Later, Later, Live]);
        assert_eq!(source.clocks.errors(), [(1, 2 * HOUR * 1000 - 7)]);
    }

    #[test]
    fn a_backlog_stays_late_at_any_speed_but_that_of_the_clock() {
        for speed in [0, 2, 10, 1000] {
            let readings = Vec::from_iter((0..60).map(|at| (at, -1_000_000 + at * (speed - 1))));
            assert_eq!(Source::new().send(&readings), [Late; 60], "{speed}");
        }
        let bridged = Source { arrival: Arrival { max_delay_ms: u32::MAX, ..Arrival::default() }, ..Source::new() };
        assert_eq!(bridged.send(&[(0, -HOUR), (10, -HOUR), (20, -HOUR)]), [Late; 3]);
    }

    #[test]
    fn a_known_delay_is_no_error_of_the_clock() {
        let delayed = || Source { arrival: Arrival { max_delay_ms: 8_000, ..Arrival::default() }, ..Source::new() };
        for (offset, ahead_ms) in [(-8, 0), (-HOUR, -HOUR * 1000 - 7)] {
            let source = delayed();
            source.send(&[(0, offset), (10, offset)]);
            assert_eq!(source.clocks.ahead_ms(1), ahead_ms, "{offset}");
        }
    }

    #[test]
    fn the_error_follows_the_shortest_delay_but_not_an_outlier() {
        let source = Source::new();
        source.send(&[(0, -HOUR), (10, -HOUR), (20, 1 - HOUR), (30, -HOUR), (40, 4 - HOUR)]);
        assert_eq!(source.clocks.ahead_ms(1), (1 - HOUR) * 1000 - 7);
    }

    #[test]
    fn a_forecast_stays_in_the_future() {
        let source = Source::new();
        assert_eq!(source.send(&[(0, 0), (0, 24 * HOUR), (9, 70_000 * HOUR), (20, 0)]), [Live, Later, Later, Live]);
        for at in [60, 120, 180] {
            assert_eq!(source.send_all(at, &[0, HOUR]), [Live, Later]);
        }
        let hourly = Source::new();
        for at in [0, HOUR, 2 * HOUR] {
            assert_eq!(hourly.send_all(at, &[HOUR, 2 * HOUR, 48 * HOUR]), [Later; 3]);
        }
        assert_eq!(Source::new().send(&[(0, 20 * HOUR), (24 * HOUR, 20 * HOUR), (48 * HOUR, 20 * HOUR)]), [Later; 3]);
        let points = Source { arrival: Arrival { may_be_forecast: true, ..Arrival::default() }, ..Source::new() };
        assert_eq!(points.send(&[(0, 10 * HOUR), (6 * HOUR, 10 * HOUR), (12 * HOUR, 10 * HOUR)]), [Later; 3]);
        assert_eq!(Source::new().send(&[(0, HOUR), (1, 2 * HOUR), (1, 3 * HOUR)]), [Later; 3]);
    }

    #[test]
    fn a_gateways_clock_that_may_be_behind_hides_no_first_reading() {
        let source = Source { is_trusted: false, ..Source::new() };
        assert_eq!(source.send(&[(0, 20 * HOUR)]), [Live]);
        assert_eq!(source.clocks.errors(), [], "one reading proves no error");
    }

    #[test]
    fn an_impossible_time_becomes_that_of_the_arrival() {
        let source = Source::new();
        for at in [0, 1, 60, 120] {
            assert_eq!(source.store(at, &[-7 * YEAR]), [0], "{at}");
        }
        assert_eq!(source.store(130, &[-7 * YEAR - 600]), [-600], "a backlog of that clock stays late");
        assert_eq!(source.store(140, &[-3]), [-3], "after the clock was set");

        let stopped = Source::new();
        for at in [0, 60, 120] {
            assert_eq!(stopped.store(at, &[-7 * YEAR - at]), [0], "{at}");
        }
        // History keeps this time, so it is replaced only once the error is known.
        let within_retention = Source::new();
        let offset = -YEAR - HOUR;
        assert_eq!([0, 60].map(|at| within_retention.store(at, &[offset])[0]), [offset, 0]);
    }

    #[test]
    fn retention_deletes_no_reading_of_a_wrong_clock_that_starts_again() {
        let source = Source::new();
        for (at, offset) in [(0, -3 * YEAR), (60, -3 * YEAR), (120, -7 * YEAR), (180, -7 * YEAR), (240, -7 * YEAR)] {
            assert_eq!(source.store(at, &[offset]), [0], "{at}");
        }
    }

    #[test]
    fn a_delay_or_a_backlog_keeps_its_times() {
        let feed = Source::new();
        assert_eq!([0, 60, 120].map(|at| feed.store(at, &[-240 * HOUR])[0]), [-240 * HOUR; 3]);
        let source = Source::new();
        let old = -7 * YEAR;
        assert_eq!(source.store(0, &[old, old + 60]), [old, old + 60]);
        for (at, offset) in [(1, old + 119), (1, old + 119), (20, old + 900)] {
            assert_eq!(source.store(at, &[offset]), [offset], "{at}");
        }
        let retained = Source { arrival: Arrival { is_retained: true, ..Arrival::default() }, ..Source::new() };
        assert_eq!(retained.store(0, &[old]), [old]);
    }

    #[test]
    fn what_a_site_has_made_current_is_no_forecast() {
        let site = Source { arrival: Arrival { is_current: true, ..Arrival::default() }, ..Source::new() };
        assert_eq!(site.send(&[(0, 0), (1, HOUR)]), [Live, Live]);
    }

    #[test]
    fn another_source_of_the_device_does_not_hide_the_error() {
        let mut source = Source::new();
        let mut seen = Vec::new();
        for at in [0, 10, 20] {
            source.series = 1;
            assert_eq!(source.send(&[(at, 0)]), [Live]);
            source.series = 2;
            seen.extend(source.send(&[(at + 1, HOUR)]));
        }
        assert_eq!(seen, [Later, Live, Live]);
    }

    #[test]
    fn a_jump_of_the_gateways_clock_hides_no_reading() {
        for jump in [HOUR, -HOUR] {
            let mut source = Source::new();
            assert_eq!(source.send(&[(0, 0)]), [Live]);
            source.jumps_s = jump;
            assert_eq!(source.send(&[(jump + 10, -jump)]), [Live]);
            source.jumps_s = 0;
            assert_eq!(source.send(&[(20, 0)]), [Live]);
            assert_eq!(source.clocks.errors(), []);
        }
    }

    #[test]
    fn the_table_is_bounded() {
        let clocks = SourceClocks::default();
        let mut table = clocks.0.lock();
        for device in 0..=MAX_DEVICES as u64 {
            table.update(device, |clock| clock.note_on_time(1));
        }
        assert_eq!(table.by_device.len(), 1);
    }
}
