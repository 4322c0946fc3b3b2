//! The average over time: each reading holds until the next, unless a gap begins first.
//!
//! A gap begins when the value becomes unavailable, its device goes offline other than to sleep, or its reading exceeds
//! its maximum age or the silence that `current_values/cadence.rs` allows. The next reading ends it. So does the device's
//! return, because a sensor that reports only changes may have nothing new.

use tidegate_store::chunk::{CompensatedSum, Point, SeriesStatistics};
use tidegate_store::{Snapshot, StoreError};

use crate::discrete::ONLINE;

/// For each name and page.
const MAX_BREAKS: usize = 256;

/// For how long the readings of a value hold.
#[derive(Clone, Copy, Debug)]
pub struct Holding {
    /// The age at which every reading ends.
    pub max_age_ms: Option<i64>,
    /// Whether a long silence after regular readings ends the last one.
    pub learns_interval: bool,
    /// Nothing holds beyond this time.
    pub now_ms: i64,
}

/// What begins or ends a gap, apart from readings and their maximum age.
#[derive(Clone, Copy, Debug)]
pub enum GapEvent {
    /// The source has said that it has no value.
    Unavailable,
    /// The device has gone offline.
    Offline,
    /// The device has gone offline to sleep.
    Asleep {
        /// From then on, it is missed.
        until_ms: i64,
    },
    /// The device is back.
    Online,
    /// A regular sensor has stopped reporting.
    Expires {
        /// Its last reading holds until then.
        until_ms: i64,
    },
}

/// The times at which a gap may begin or end. Readings on both sides of one must not be summarized together.
pub(super) struct GapEvents {
    /// Ascending.
    times: Vec<i64>,
    /// Later ones have not been loaded.
    known_until_ms: i64,
}

impl GapEvents {
    pub(super) fn load(
        snapshot: &Snapshot,
        device: u64,
        values: &[(String, Holding)],
        from_ms: i64,
    ) -> Result<Self, StoreError> {
        let mut breaks = Self { times: Vec::new(), known_until_ms: i64::MAX };
        let Some((_, holding)) = values.first() else { return Ok(breaks) };
        let sql = "SELECT time FROM value_change WHERE source = ? AND name = ? AND time >= ? ORDER BY time LIMIT ?";
        let mut statement = snapshot.prepare_cached(sql)?;
        for name in values.iter().map(|(name, _)| name.as_str()).chain([ONLINE]) {
            let rows =
                statement.query_map((device.cast_signed(), name, from_ms, MAX_BREAKS as i64), |row| row.get(0))?;
            let times = rows.collect::<rusqlite::Result<Vec<i64>>>()?;
            if times.len() == MAX_BREAKS {
                breaks.known_until_ms = breaks.known_until_ms.min(times[MAX_BREAKS - 1]);
            }
            breaks.times.extend(times);
        }
        breaks.times.push(holding.now_ms);
        breaks.times.sort_unstable();
        Ok(breaks)
    }

    /// A time before which there is no break, from `time_ms` on.
    pub(super) fn next(&self, time_ms: i64) -> i64 {
        let index = self.times.partition_point(|other_ms| *other_ms < time_ms);
        self.times.get(index).copied().unwrap_or(i64::MAX).min(self.known_until_ms)
    }
}

/// The average of one value in the current step.
pub(super) struct AverageStep {
    max_age_ms: Option<i64>,
    /// The end of the period, but not in the future.
    end_ms: i64,
    /// The last reading, unless the value has become unavailable since.
    held: Option<Point>,
    /// When `held` becomes stale by silence.
    expiry_ms: i64,
    /// From when the device is missed.
    offline_ms: i64,
    counted_until_ms: i64,
    area: CompensatedSum,
    known_ms: i64,
    /// The largest absolute number that may be in `area`.
    magnitude: f64,
    /// The last reading within the step.
    latest: Option<f64>,
}

impl AverageStep {
    pub(super) fn new(holding: Holding, from_ms: i64, to_ms: i64) -> Self {
        Self {
            max_age_ms: holding.max_age_ms,
            end_ms: to_ms.min(holding.now_ms),
            held: None,
            expiry_ms: i64::MAX,
            offline_ms: i64::MAX,
            counted_until_ms: from_ms,
            area: CompensatedSum::new(0.0),
            known_ms: 0,
            magnitude: 0.0,
            latest: None,
        }
    }

    pub(super) fn start_next(&mut self, start_ms: i64) {
        self.counted_until_ms = start_ms;
        self.area = CompensatedSum::new(0.0);
        self.known_ms = 0;
        self.magnitude = 0.0;
        self.latest = None;
    }

    /// Adds readings between which no gap begins.
    pub(super) fn add(&mut self, readings: &SeriesStatistics) {
        let SeriesStatistics { first, last, min, max, .. } = *readings;
        self.count_until(first.time_ms);
        if let Some(course) = readings.course.filter(|_| last.time_ms <= self.end_ms) {
            self.area.merge(course.area);
            self.known_ms += last.time_ms - first.time_ms;
        }
        self.counted_until_ms = self.counted_until_ms.max(last.time_ms);
        self.magnitude = self.magnitude.max(min.abs()).max(max.abs());
        self.held = Some(last);
        self.expiry_ms = i64::MAX;
        self.latest = Some(last.number);
        self.offline_ms = i64::MAX;
    }

    pub(super) fn apply(&mut self, time_ms: i64, event: GapEvent) {
        self.count_until(time_ms);
        match event {
            GapEvent::Unavailable => self.held = None,
            GapEvent::Offline => self.offline_ms = i64::MIN,
            GapEvent::Asleep { until_ms } => self.offline_ms = until_ms,
            GapEvent::Online => self.offline_ms = i64::MAX,
            GapEvent::Expires { until_ms } => self.expiry_ms = until_ms,
        }
    }

    /// The number that holds, and until when at most.
    fn holding(&self) -> Option<(f64, i64)> {
        let held = self.held.filter(|_| self.offline_ms > self.counted_until_ms)?;
        let expiry_ms = self.max_age_ms.map_or(self.expiry_ms, |max_age_ms| held.time_ms.saturating_add(max_age_ms));
        Some((held.number, expiry_ms.min(self.offline_ms).min(self.end_ms)))
    }

    pub(super) fn holds_at(&self, time_ms: i64) -> bool {
        self.holding().is_some_and(|(_, until_ms)| time_ms < until_ms)
    }

    pub(super) fn count_until(&mut self, time_ms: i64) {
        if let Some((number, until_ms)) = self.holding() {
            let duration_ms = time_ms.min(until_ms) - self.counted_until_ms;
            if duration_ms > 0 {
                self.area.add_product(number, duration_ms);
                self.known_ms += duration_ms;
                self.magnitude = self.magnitude.max(number.abs());
            }
        }
        self.counted_until_ms = self.counted_until_ms.max(time_ms);
    }

    /// For how long a number has held in the step.
    pub(super) fn known_ms(&self) -> i64 {
        self.known_ms
    }

    /// The sum of each number times the milliseconds for which it has held.
    pub(super) fn area(&self) -> f64 {
        self.area.total()
    }

    /// The average, and the magnitude of its operands. A reading that has not held for any time is still shown.
    pub(super) fn get(&self) -> Option<(f64, f64)> {
        let average = if self.known_ms > 0 { self.area.total() / self.known_ms as f64 } else { self.latest? };
        Some((average, self.magnitude))
    }
}
