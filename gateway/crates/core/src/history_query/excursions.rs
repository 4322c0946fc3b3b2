//! Measures for how long a number was beyond a limit. A reading holds for as long as it does in the average.

use std::ops::Range;
use std::time::Instant;

use tidegate_store::chunk::{Point, SeriesStatistics};
use tidegate_store::{Snapshot, StoreError};

use super::average::AverageStep;
use super::page::EntryData;
use super::reader::{HistoryReader, StoredValue};

/// A number that is equal to its limit is within it.
#[derive(Clone, Copy, Debug)]
pub struct Limit {
    /// The limit, in the unit of the results.
    pub number: f64,
    /// True for an upper limit, and false for a lower one.
    pub is_upper: bool,
}

/// Reads every reading of one number, and adds up the time beyond each limit in consecutive periods.
pub struct Excursions {
    reader: HistoryReader,
    /// For each limit, an average that counts 1 for a reading beyond its limit, and 0 for any other.
    indicators: Vec<(Limit, AverageStep)>,
    /// The start of each period, and the end of the last.
    boundaries: Vec<i64>,
    last_reading_ms: i64,
    /// The periods that are complete.
    pub periods: Vec<PeriodDurations>,
    /// The longest time without a reading.
    pub longest_silence: Range<i64>,
}

/// What [`Excursions`] has found in one period.
pub struct PeriodDurations {
    /// The time beyond each limit.
    pub beyond_ms: Vec<u64>,
    /// The time in gaps, which counts for no limit.
    pub unknown_ms: u64,
}

impl Excursions {
    /// `starts` divides `whole` into periods. Returns `None` unless `value` is a number that is read for its average.
    pub fn new(value: StoredValue, limits: &[Limit], whole: &Range<i64>, starts: &[i64]) -> Option<Self> {
        let holding = value.holding().filter(|_| matches!(value, StoredValue::Number { .. }))?;
        Some(Self {
            reader: HistoryReader::new(vec![value], whole, None),
            indicators: limits
                .iter()
                .map(|limit| (*limit, AverageStep::new(holding, whole.start, whole.end)))
                .collect(),
            boundaries: starts.iter().copied().chain([whole.end.min(holding.now_ms)]).collect(),
            last_reading_ms: whole.start,
            periods: Vec::new(),
            longest_silence: whole.start..whole.start,
        })
    }

    /// Reads until `deadline`. Returns whether all periods are complete.
    pub fn advance(&mut self, snapshot: &Snapshot, deadline: Instant) -> Result<bool, StoreError> {
        while self.reader.fill(snapshot, deadline)? {
            let Some((entry, _)) = self.reader.pop() else {
                self.end_periods(i64::MAX);
                self.end_silence(self.boundaries[self.boundaries.len() - 1]);
                return Ok(true);
            };
            let time_ms = entry.position.time_ms;
            self.end_periods(time_ms);
            if matches!(entry.data, EntryData::Number { .. }) {
                self.end_silence(time_ms);
            }
            for (limit, indicator) in &mut self.indicators {
                match entry.data {
                    EntryData::Number { number, .. } => {
                        let is_beyond = if limit.is_upper { number > limit.number } else { number < limit.number };
                        indicator.add(&SeriesStatistics::new(Point { time_ms, number: is_beyond.into() }));
                    }
                    EntryData::Gap(event) => indicator.apply(time_ms, event),
                    _ => {}
                }
            }
        }
        Ok(false)
    }

    fn end_silence(&mut self, time_ms: i64) {
        if time_ms - self.last_reading_ms > self.longest_silence.end - self.longest_silence.start {
            self.longest_silence = self.last_reading_ms..time_ms;
        }
        self.last_reading_ms = self.last_reading_ms.max(time_ms);
    }

    fn end_periods(&mut self, time_ms: i64) {
        while let [start_ms, end_ms, ..] = self.boundaries[self.periods.len()..]
            && end_ms <= time_ms
        {
            let mut period = PeriodDurations { beyond_ms: Vec::new(), unknown_ms: 0 };
            for (_, indicator) in &mut self.indicators {
                indicator.count_until(end_ms);
                period.beyond_ms.push(indicator.area() as u64);
                period.unknown_ms = (end_ms - start_ms - indicator.known_ms()).max(0).cast_unsigned();
                indicator.start_next(end_ms);
            }
            self.periods.push(period);
        }
    }
}
