//! Store usage, and a forecast of when the store will be full.
//!
//! The size of the store is a sawtooth: measurements arrive as rows all day, and sealing shrinks a day of them at once.
//! So the forecast has three parts. The rows level off after two days. The history grows until retention deletes it.
//! Whatever else the store grows by is extrapolated.

use std::time::Duration;

use tidegate_base::config::{Config, FullStorePolicy};
use tidegate_base::time::timestamps::{DAY_MS, HOUR_MS};
use tidegate_core::App;
use tidegate_core::retention_period::days_to_ms;
use tidegate_maintenance::retention::history_size::HistoryStatistics;
use tidegate_maintenance::retention::old_history::lasting_limit;
use tidegate_maintenance::retention::watermark::HIGH_WATERMARK_PERCENT;
use tidegate_maintenance::store_growth::{HISTORY_HOURS, HourlyGrowth, read_growth};
use tidegate_store::{DatabaseSize, StoreError, kept_copy_bytes};

const HOURS_PER_DAY: usize = 24;
/// A day is sealed one day after its end.
const MAX_UNSEALED_DAYS: u64 = 2;
/// How much sealing shrinks rows, until there are chunks to measure. Most data shrinks more.
const ASSUMED_COMPRESSION: u64 = 25;
/// The size of new rows is an estimate. Growth up to this percentage of it is attributed to them.
const ROW_TOLERANCE_PERCENT: i64 = 125;
/// The minimum history needed for a forecast.
const MIN_HOURS: usize = 6;
/// The number of hours trimmed from each end of the sorted history. A short burst can span two.
const OUTLIER_HOURS: usize = 2;
/// How long the status and metrics endpoints wait for the database before omitting its statistics.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// A snapshot of the store's usage.
#[derive(Clone, Copy, Debug)]
pub struct StoreUsage {
    /// The sizes of the database and its disk.
    pub size: DatabaseSize,
    /// Bytes of the pages in use.
    pub used: u64,
    /// The usable size, limited by `store.max_bytes` and the free disk space.
    pub capacity: u64,
    /// `None` if the store is not growing, will stop growing before it is full, or evicts old data.
    pub full_in: Option<Duration>,
    /// Whether `full_in` is the result of a forecast, which needs some hours of history.
    pub has_forecast: bool,
    /// How far back the history goes, and will go.
    pub history: HistoryOutlook,
}

/// What the history takes. A field is `None` until there is enough data.
#[derive(Clone, Copy, Debug, Default)]
pub struct HistoryOutlook {
    /// The time of the oldest stored reading.
    pub oldest_ms: Option<i64>,
    /// The size of a day, once it is sealed.
    pub bytes_per_day: Option<u64>,
    /// How many more days fit before history is deleted early or data is refused, if nothing expires.
    pub space_for_days: Option<u64>,
}

impl StoreUsage {
    /// Creates a snapshot without a forecast.
    pub(crate) fn new(size: DatabaseSize, config: &Config) -> Self {
        Self {
            size,
            used: size.used(),
            capacity: size.capacity(&config.store),
            full_in: None,
            has_forecast: false,
            history: HistoryOutlook::default(),
        }
    }

    /// Reads the usage and the forecast. Returns `None` if the size cannot be read in time.
    pub async fn read(app: &App) -> Option<Self> {
        let mut usage = Self::read_size(app).await?;
        // If it fails, the usage has no forecast.
        let _ = tokio::time::timeout(READ_TIMEOUT, usage.add_forecast(app)).await;
        Some(usage)
    }

    /// Like [`Self::read`], without the costly forecast.
    pub async fn read_size(app: &App) -> Option<Self> {
        let size = tokio::time::timeout(READ_TIMEOUT, DatabaseSize::measure(&app.store)).await.ok()?.ok()?;
        Some(Self::new(size, &app.config))
    }

    async fn add_forecast(&mut self, app: &App) -> Result<(), StoreError> {
        let hours: Vec<_> = read_growth(&app.store).await?.into_iter().map(|(_, growth)| growth).collect();
        let now_ms = app.clock.now_ms();
        let history = app.long_reads.read_step(move |snapshot| HistoryStatistics::read(snapshot, now_ms)).await?;
        let period = app.retention.get();
        let until_age = |time_ms: i64, days: u64| time_ms.saturating_sub(app.clock.expiry_cutoff_ms(days_to_ms(days)));
        let row_days = MAX_UNSEALED_DAYS.min(period.days);
        let forecast = GrowthForecast {
            hours: &hours,
            history,
            seals: app.config.store.seal_interval_seconds > 0,
            rows_level_off_in_ms: history
                .first_row_ms
                .filter(|_| !history.is_sealed_early)
                .map_or(0, |time_ms| until_age(time_ms, row_days).min(days_to_ms(row_days))),
            expiry_in_ms: history
                .first_arrival_ms
                .map_or(i64::MAX, |time_ms| until_age(time_ms, period.guaranteed_days())),
            yields_space: period.yields_space(),
        };
        let mut limit = self.capacity;
        if app.config.retention.when_full == FullStorePolicy::DeleteOldest {
            limit = self.capacity / 100 * HIGH_WATERMARK_PERCENT;
        } else if hours.len() >= MIN_HOURS {
            self.full_in = forecast.time_until_full(self.capacity.saturating_sub(self.used));
            self.has_forecast = true;
        }
        let old_history_limit = lasting_limit(self.size, kept_copy_bytes(&app.store), &app.config.store);
        self.history = forecast.outlook(limit.saturating_sub(self.used), old_history_limit.saturating_sub(self.used));
        Ok(())
    }
}

/// All rates are bytes per day.
#[derive(Clone, Copy, Default)]
struct GrowthForecast<'a> {
    /// Oldest first.
    hours: &'a [HourlyGrowth],
    history: HistoryStatistics,
    /// Whether measurements are sealed in the background.
    seals: bool,
    rows_level_off_in_ms: i64,
    /// The time until the first measurement may be deleted. Negative if that is in the past.
    expiry_in_ms: i64,
    /// Whether history stays after that time, for as long as there is space.
    yields_space: bool,
}

impl GrowthForecast<'_> {
    fn rate_of(&self, bytes: fn(&HourlyGrowth) -> i64) -> u64 {
        let growth: Vec<i64> = self.hours.iter().map(bytes).collect();
        // Growth that has ended should not raise an alarm for days.
        let last_day = &growth[growth.len().saturating_sub(HOURS_PER_DAY)..];
        let per_hour = trimmed_mean(&growth).min(trimmed_mean(last_day)).unwrap_or(0);
        per_hour.max(0).unsigned_abs().saturating_mul(HOURS_PER_DAY as u64)
    }

    fn row_rate(&self) -> u64 {
        self.rate_of(|hour| hour.row_bytes)
    }

    fn history_rate(&self) -> u64 {
        let sealed = self.history.chunk_bytes_per_day;
        let measurements = if !self.seals {
            self.row_rate().max(sealed)
        } else if sealed == 0 || self.hours.len() < HISTORY_HOURS {
            // The chunks of a new gateway hold imported readings, which say little about its devices.
            (self.row_rate() / ASSUMED_COMPRESSION).max(sealed)
        } else {
            sealed
        };
        measurements + self.history.change_bytes_per_day
    }

    fn is_before_expiry(&self) -> bool {
        self.expiry_in_ms > HOUR_MS
    }

    /// The growth that new history does not explain.
    fn other_rate(&self) -> u64 {
        let besides_rows =
            self.rate_of(|hour| hour.bytes.saturating_sub(hour.row_bytes.saturating_mul(ROW_TOLERANCE_PERCENT) / 100));
        let other = besides_rows.saturating_sub(self.history.change_bytes_per_day);
        if self.hours.len() < HISTORY_HOURS {
            return other;
        }
        // Growth on three days in a row is real, whatever its cause. For example, sealing may be failing.
        let days = self.hours.rchunks_exact(HOURS_PER_DAY);
        let sustained =
            days.map(|day| day.iter().map(|hour| hour.bytes).fold(0, i64::saturating_add)).min().unwrap_or(0);
        let explained = if self.is_before_expiry() || self.yields_space { self.history_rate() } else { 0 };
        other.max(sustained.max(0).unsigned_abs().saturating_sub(explained))
    }

    /// What the rows will add before they level off.
    fn pending_row_bytes(&self) -> u64 {
        if self.seals { bytes_within(self.row_rate(), self.rows_level_off_in_ms) } else { 0 }
    }

    /// Estimates the time until `free` bytes are used up. Growth is assumed to stop when retention starts deleting
    /// measurements. After that, the recorded growth already includes the effect.
    fn time_until_full(&self, mut free: u64) -> Option<Duration> {
        if self.yields_space {
            free = free.saturating_add(bytes_within(self.history_rate(), self.expiry_in_ms.saturating_neg()));
        }
        let Some(free_after_rows) = free.checked_sub(self.pending_row_bytes()) else {
            return time_to_fill(free, self.row_rate() + self.other_rate());
        };
        if !self.is_before_expiry() {
            return time_to_fill(free_after_rows, self.other_rate());
        }
        let full_in = time_to_fill(free_after_rows, self.history_rate() + self.other_rate())?;
        (full_in <= Duration::from_millis(self.expiry_in_ms.unsigned_abs())).then_some(full_in)
    }

    /// History that yields its space may use only `free_for_old_history` of the `free` bytes.
    fn outlook(&self, free: u64, free_for_old_history: u64) -> HistoryOutlook {
        let is_known = self.hours.len() >= MIN_HOURS;
        let bytes_per_day = Some(self.history_rate()).filter(|rate| is_known && *rate > 0);
        let space_for_days = bytes_per_day.map(|rate| {
            let days_in = |bytes: u64| bytes.saturating_sub(self.pending_row_bytes()) / (rate + self.other_rate());
            if !self.yields_space {
                return days_in(free);
            }
            let guaranteed_days = (self.expiry_in_ms.max(0) / DAY_MS).unsigned_abs();
            days_in(free_for_old_history).max(guaranteed_days).min(days_in(free))
        });
        HistoryOutlook { oldest_ms: self.history.oldest_ms, bytes_per_day, space_for_days }
    }
}

/// Zero for a negative time.
fn bytes_within(bytes_per_day: u64, ms: i64) -> u64 {
    (bytes_per_day as f64 * ms as f64 / DAY_MS as f64) as u64
}

fn time_to_fill(free: u64, bytes_per_day: u64) -> Option<Duration> {
    free.saturating_mul(DAY_MS.unsigned_abs() / 1_000).checked_div(bytes_per_day).map(Duration::from_secs)
}

fn trimmed_mean(growth: &[i64]) -> Option<i64> {
    if growth.len() < MIN_HOURS {
        return None;
    }
    let mut sorted = growth.to_vec();
    sorted.sort();
    let trimmed = &sorted[OUTLIER_HOURS..sorted.len() - OUTLIER_HOURS];
    Some(trimmed.iter().copied().fold(0, i64::saturating_add) / trimmed.len() as i64)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hours_until_full(forecast: GrowthForecast<'_>, free: u64) -> Option<u64> {
        forecast.time_until_full(free).map(|time| time.as_secs() / 3_600)
    }

    fn hours_left(growth: &[i64], expiry_in_hours: Option<i64>) -> Option<u64> {
        let hours: Vec<_> = growth.iter().map(|&bytes| HourlyGrowth { bytes, row_bytes: 0 }).collect();
        let expiry_in_ms = expiry_in_hours.map_or(i64::MAX, |hours| hours * HOUR_MS);
        hours_until_full(GrowthForecast { hours: &hours, expiry_in_ms, ..GrowthForecast::default() }, 10_000)
    }

    /// The rows take a tenth more than estimated.
    const ROWS: HourlyGrowth = HourlyGrowth { bytes: 1_100, row_bytes: 1_000 };

    #[test]
    fn rows_of_a_new_gateway_count_only_until_they_are_sealed() {
        let forecast = GrowthForecast {
            hours: &[ROWS; 12],
            seals: true,
            rows_level_off_in_ms: 36 * HOUR_MS,
            expiry_in_ms: 59 * DAY_MS,
            yields_space: true,
            ..GrowthForecast::default()
        };
        assert_eq!(hours_until_full(forecast, 100_000), None);
        assert_eq!(hours_until_full(forecast, 40_000), Some(100), "60 sealed days do not fit");
        assert_eq!(hours_until_full(forecast, 30_000), Some(30), "two days of rows do not fit");
        assert_eq!(hours_until_full(GrowthForecast { seals: false, ..forecast }, 100_000), Some(100));
        assert_eq!(forecast.outlook(200_000, 132_000).space_for_days, Some(100));
        assert_eq!(forecast.outlook(200_000, 0).space_for_days, Some(59));
    }

    #[test]
    fn sealed_history_fills_the_store_only_if_it_must_be_kept() {
        let mut day = [ROWS; 24];
        day[3].bytes -= 24 * ROWS.bytes - 480;
        let hours = day.repeat(3);
        let history = HistoryStatistics { chunk_bytes_per_day: 480, ..HistoryStatistics::default() };
        let chosen = GrowthForecast {
            hours: &hours,
            history,
            seals: true,
            expiry_in_ms: 100 * DAY_MS,
            ..GrowthForecast::default()
        };
        assert_eq!(hours_until_full(chosen, 2_000), Some(100));
        let default = GrowthForecast { expiry_in_ms: -100 * DAY_MS, yields_space: true, ..chosen };
        assert_eq!(hours_until_full(default, 2_000), None);
        let sealing_fails = GrowthForecast { hours: &[ROWS; 72], ..default };
        assert_eq!(hours_until_full(sealing_fails, 60_000), Some(100), "the old history adds 48,000 bytes");
    }

    #[test]
    fn a_sparse_import_does_not_hide_the_rate_of_the_devices() {
        let history = HistoryStatistics { chunk_bytes_per_day: 10, ..HistoryStatistics::default() };
        let bytes_per_day = |hours: &[HourlyGrowth]| {
            GrowthForecast { hours, history, seals: true, ..GrowthForecast::default() }.outlook(0, 0).bytes_per_day
        };
        assert_eq!(bytes_per_day(&[]), None);
        assert_eq!(bytes_per_day(&[ROWS; 6]), Some(24_000 / ASSUMED_COMPRESSION));
    }

    #[test]
    fn steady_growth_is_extrapolated_after_six_hours() {
        assert_eq!(hours_left(&[100; 5], None), None);
        assert_eq!(hours_left(&[100; 6], None), Some(100));
        assert_eq!(hours_left(&[0; 72], None), None);
        assert_eq!(hours_left(&[-100; 72], None), None);
    }

    #[test]
    fn bursts_and_deletions_are_ignored() {
        assert_eq!(hours_left(&[0, 0, 0, 0, 9_000, 9_000], None), None);
        assert_eq!(hours_left(&[100, 9_000, 9_000, 100, 100, 100, -50_000, 100], None), Some(100));
    }

    #[test]
    fn daily_growth_counts_but_past_growth_does_not() {
        let shifts: Vec<i64> = (0..72).map(|hour| if hour % 24 < 8 { 300 } else { 0 }).collect();
        assert_eq!(hours_left(&shifts, None), Some(100));
        assert_eq!(hours_left(&[&[300; 48][..], &[0; 24]].concat(), None), None);
    }

    #[test]
    fn retention_ends_the_growth_only_if_it_starts_in_time() {
        assert_eq!(hours_left(&[100; 24], Some(99)), None);
        assert_eq!(hours_left(&[100; 24], Some(101)), Some(100));
        assert_eq!(hours_left(&[100; 24], Some(0)), Some(100), "the store grows despite retention");
    }
}
