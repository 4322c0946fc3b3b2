//! Learns from the readings of a number for how long it may be silent.
//!
//! Only a sensor that reports at a steady interval can be missed. One that reports only changes looks the same while its
//! value keeps changing, as does the power of a solar inverter until dusk. A repeated number proves that the sensor
//! reports without a change. Without that proof, the interval must be steadier for longer, and the last reading must not
//! be one at which the quantity may have come to rest.
//!
//! The result depends only on stored readings. So it costs nothing while a sensor reports, needs no state, and is the
//! same for current values and for history.

const MINUTE_MS: i64 = 60_000;
const HOUR_MS: i64 = 60 * MINUTE_MS;

/// No value is guessed to be stale sooner.
pub const MIN_SILENCE_MS: i64 = 30 * MINUTE_MS;
/// A regular sensor is stale after this many intervals without a reading.
pub(super) const MISSED_READINGS: i64 = 5;
/// Only this many of the last readings count.
pub const MAX_READINGS: usize = 1024;
/// Readings that are this much older than the last one do not count.
pub(crate) const MAX_SPAN_MS: i64 = 14 * 24 * HOUR_MS;
/// The interval is taken from this many of the last ones, or from more if they cover less than [`MIN_SILENCE_MS`].
const RECENT_INTERVALS: usize = 48;
/// A sensor may pause for [`PAUSE_FACTOR`] times the longest of this many last intervals.
const LATEST_INTERVALS: usize = 12;
pub(crate) const PAUSE_FACTOR: i64 = 2;
/// A sensor that has paused twice within this time is expected to do so again. One pause may have been an outage.
const PAUSE_MEMORY_MS: i64 = 48 * HOUR_MS;

/// A time in ms since the epoch, and the number that was measured.
pub type TimedNumber = (i64, f64);

#[derive(Clone, Copy)]
struct Interval {
    start_ms: i64,
    length_ms: i64,
    is_repetition: bool,
}

/// How many intervals must be steady, and which share of the time they must cover.
struct Evidence {
    min_count: usize,
    min_percent: i64,
    /// An interval that is up to this many times the usual one is steady too, because messages get lost.
    max_multiple: i64,
}

const WITH_REPETITIONS: Evidence = Evidence { min_count: 12, min_percent: 70, max_multiple: 3 };
const WITHOUT_REPETITIONS: Evidence = Evidence { min_count: 40, min_percent: 90, max_multiple: 1 };

/// For how long the last of these readings holds, or `None` if silence says nothing. The readings are oldest first.
#[must_use]
pub fn max_silence_ms(readings: &[TimedNumber]) -> Option<i64> {
    let &(last_ms, _) = readings.last()?;
    let readings = &readings[readings.len().saturating_sub(MAX_READINGS)..];
    let readings = &readings[readings.partition_point(|(time_ms, _)| last_ms - time_ms > MAX_SPAN_MS)..];
    // The readings of a fast sensor fill the window sooner.
    let min_span_ms =
        if readings.len() == MAX_READINGS { MIN_SILENCE_MS.min(last_ms - readings[0].0) } else { MIN_SILENCE_MS };
    let to_interval = |pair: &[TimedNumber]| Interval {
        start_ms: pair[0].0,
        length_ms: pair[1].0 - pair[0].0,
        is_repetition: pair[0].1 == pair[1].1,
    };
    let newest_first: Vec<Interval> = readings.windows(2).rev().map(to_interval).collect();
    let recent_count = newest_first.partition_point(|interval| last_ms - interval.start_ms < MIN_SILENCE_MS);
    let mut recent = sorted_lengths(newest_first.iter().take(RECENT_INTERVALS.max(recent_count + 2)));
    // The longest may have been an outage.
    recent.pop();
    let usual_ms = median_by_time(&recent)?;

    let is_proof = |interval: &&Interval| interval.is_repetition && is_multiple(interval.length_ms, usual_ms, 1);
    let has_repetitions = newest_first.iter().filter(is_proof).count() >= 2;
    let is_regular = if has_repetitions {
        WITH_REPETITIONS.is_met(&recent, usual_ms, min_span_ms)
    } else {
        WITHOUT_REPETITIONS.is_met(&recent, usual_ms, min_span_ms) && !may_be_at_rest(readings)
    };
    let pause_ms = expected_pause_ms(&newest_first, last_ms);
    is_regular.then(|| MIN_SILENCE_MS.max(MISSED_READINGS * usual_ms).max(PAUSE_FACTOR * pause_ms))
}

fn sorted_lengths<'a>(intervals: impl Iterator<Item = &'a Interval>) -> Vec<i64> {
    let mut lengths: Vec<i64> = intervals.map(|interval| interval.length_ms).collect();
    lengths.sort_unstable();
    lengths
}

/// Half of the time is in shorter intervals. Unlike the plain median, this ignores bursts of messages.
fn median_by_time(sorted: &[i64]) -> Option<i64> {
    let mut remaining_ms = sorted.iter().sum::<i64>() / 2;
    for &length_ms in sorted {
        remaining_ms -= length_ms;
        if remaining_ms < 0 {
            return Some(length_ms);
        }
    }
    None
}

fn is_multiple(length_ms: i64, usual_ms: i64, max_multiple: i64) -> bool {
    const MIN_TOLERANCE_MS: i64 = 1000;
    let tolerance_ms = (usual_ms / 6).max(MIN_TOLERANCE_MS);
    (1..=max_multiple).any(|multiple| (length_ms - multiple * usual_ms).abs() <= tolerance_ms)
}

impl Evidence {
    fn is_met(&self, lengths: &[i64], usual_ms: i64, min_span_ms: i64) -> bool {
        let steady = || lengths.iter().filter(|length_ms| is_multiple(**length_ms, usual_ms, self.max_multiple));
        steady().count() >= self.min_count
            && 100 * steady().sum::<i64>() >= self.min_percent * min_span_ms.max(lengths.iter().sum())
    }
}

/// Whether the last number is 0 or an extreme, like that of a load on standby or of a counter that has stopped.
fn may_be_at_rest(readings: &[TimedNumber]) -> bool {
    let Some((&(_, last), earlier)) = readings.split_last() else { return true };
    last == 0.0
        || earlier.iter().all(|(_, number)| *number >= last)
        || earlier.iter().all(|(_, number)| *number <= last)
}

fn expected_pause_ms(newest_first: &[Interval], last_ms: i64) -> i64 {
    let latest_ms = newest_first.iter().take(LATEST_INTERVALS).map(|interval| interval.length_ms).max();
    let remembered = newest_first.iter().take_while(|interval| last_ms - interval.start_ms <= PAUSE_MEMORY_MS);
    let second_longest_ms = sorted_lengths(remembered).into_iter().nth_back(1);
    latest_ms.max(second_longest_ms).unwrap_or(0)
}

/// Follows readings cheaply, to tell which silences are too short to need [`max_silence_ms`].
#[derive(Clone, Copy, Debug, Default)]
pub struct SilenceBound {
    last_ms: Option<i64>,
    /// One of the last [`LATEST_INTERVALS`], and how many have followed it.
    pause_ms: i64,
    later_intervals: usize,
}

impl SilenceBound {
    /// Takes the next reading.
    pub fn add(&mut self, time_ms: i64) {
        let length_ms = self.last_ms.replace(time_ms).map_or(0, |last_ms| time_ms - last_ms);
        self.later_intervals += 1;
        if length_ms >= self.pause_ms || self.later_intervals >= LATEST_INTERVALS {
            self.pause_ms = length_ms;
            self.later_intervals = 0;
        }
    }

    /// A bound that knows only the last reading, and that the interval before it was at least `interval_ms`.
    #[must_use]
    pub fn after(time_ms: i64, interval_ms: i64) -> Self {
        Self { last_ms: Some(time_ms), pause_ms: interval_ms, later_intervals: 0 }
    }

    /// The time of the last reading.
    #[must_use]
    pub fn last_ms(&self) -> Option<i64> {
        self.last_ms
    }

    /// The last reading holds at least until then.
    #[must_use]
    pub fn holds_until_ms(&self) -> Option<i64> {
        Some(self.last_ms? + MIN_SILENCE_MS.max(PAUSE_FACTOR * self.pause_ms))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Readings with these runs of a count and an interval in seconds.
    fn readings(runs: &[(usize, i64)], number: impl Fn(usize) -> f64) -> Vec<TimedNumber> {
        let mut time_ms = 0;
        let intervals = runs.iter().flat_map(|(count, seconds)| std::iter::repeat_n(seconds * 1000, *count));
        let to_reading = |(index, interval_ms): (usize, i64)| {
            time_ms += interval_ms;
            (time_ms, number(index))
        };
        intervals.enumerate().map(to_reading).collect()
    }

    fn minutes(runs: &[(usize, i64)], number: impl Fn(usize) -> f64) -> Option<i64> {
        max_silence_ms(&readings(runs, number)).map(|ms| ms / MINUTE_MS)
    }

    fn constant(_: usize) -> f64 {
        4.0
    }

    fn noisy(index: usize) -> f64 {
        20.0 + (index as f64).sin()
    }

    #[test]
    fn a_regular_sensor_may_miss_five_readings_and_half_an_hour() {
        assert_eq!(minutes(&[(60, 60)], constant), Some(30));
        assert_eq!(minutes(&[(60, 60)], noisy), Some(30));
        assert_eq!(minutes(&[(5000, 1)], constant), Some(30));
        assert_eq!(minutes(&[(14, 3600)], constant), Some(300));
        assert_eq!(minutes(&[(14, 86_400)], constant), Some(5 * 24 * 60));
        assert_eq!(minutes(&[(6, 300), (1, 600), (1, 310), (1, 890)].repeat(5), constant), Some(30), "lost messages");
        assert_eq!(minutes(&[(1, 600), (1, 0)].repeat(20), constant), Some(50), "each message comes twice");
    }

    #[test]
    fn a_short_series_proves_nothing() {
        assert_eq!(minutes(&[], constant), None);
        assert_eq!(minutes(&[(2000, 0)], constant), None);
        assert_eq!(minutes(&[(100, 10)], constant), None);
        assert_eq!(minutes(&[(10, 3600)], constant), None);
        assert_eq!(minutes(&[(2, 3000), (60, 10)], constant), None, "a burst");
        assert_eq!(minutes(&[(30, 3600)], noisy), None);
    }

    #[test]
    fn a_sensor_that_reports_only_changes_is_never_missed() {
        let uneven = [(1, 60), (1, 420), (2, 120), (1, 1500), (1, 240), (1, 780)].repeat(20);
        assert_eq!(minutes(&uneven, noisy), None);
        assert_eq!(minutes(&uneven, constant), None, "another value of the message changes");
        assert_eq!(minutes(&[(500, 60)], |index| index as f64), None, "a counter stops");
        for rest in [0.0, 0.4, 100.0] {
            assert_eq!(minutes(&[(500, 60)], |index| if index < 499 { noisy(index) } else { rest }), None, "{rest}");
        }
    }

    #[test]
    fn a_changed_interval_is_learned_from_the_next_readings() {
        for count in 1..30 {
            let limit = minutes(&[(500, 60), (count, 3600)], constant);
            assert!(limit.is_none_or(|minutes| minutes >= 120), "{count}: {limit:?}");
        }
        assert_eq!(minutes(&[(500, 60), (13, 3600)], constant), Some(300));
        assert_eq!(minutes(&[(500, 3600), (60, 60)], constant), Some(120), "it may only be busy for a while");
        assert_eq!(minutes(&[(500, 3600), (1100, 60)], constant), Some(30));
    }

    #[test]
    fn one_outage_is_soon_forgotten() {
        assert_eq!(minutes(&[(60, 60), (1, 86_400), (12, 60)], constant), Some(30));
    }

    proptest! {
        #[test]
        fn the_bound_never_exceeds_the_limit(runs in prop::collection::vec((1..40usize, 0..200_000i64), 1..5)) {
            let readings = readings(&runs, constant);
            let mut bound = SilenceBound::default();
            for (index, (time_ms, _)) in readings.iter().enumerate() {
                bound.add(*time_ms);
                if let Some(limit_ms) = max_silence_ms(&readings[..=index]) {
                    prop_assert!(bound.holds_until_ms() <= Some(time_ms + limit_ms));
                }
            }
        }
    }
}
