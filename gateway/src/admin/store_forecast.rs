//! Store usage, and a forecast of when the store will be full.
//!
//! Hourly growth is kept in the `meta` table, so the forecast survives restarts. The rows hold differences without
//! timestamps, so neither downtime nor a clock jump distorts them. Hours are measured in uptime and can span restarts.

use std::sync::Arc;
use std::time::Duration;

use sqlx::SqlitePool;

use crate::base::config::{Config, FullStorePolicy};
use crate::core::App;
use crate::engine::writer::BackgroundJobError;
use crate::store::{DatabaseSize, Statement, Value};

const HOUR: Duration = Duration::from_secs(3_600);
const DAY: Duration = Duration::from_secs(86_400);
/// The delay after startup before the partial hour is first saved.
const FIRST_SAVE_DELAY: Duration = Duration::from_secs(60);
/// Several days of history, so that daily patterns average out.
const HISTORY_HOURS: i64 = 72;
/// The minimum history needed for a forecast.
const MIN_HOURS: usize = 6;
/// The number of hours trimmed from each end of the sorted history. A short burst can span two.
const OUTLIER_HOURS: usize = 2;
/// How long the status and metrics endpoints wait for the database before omitting its statistics.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// A snapshot of the store's usage.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StoreUsage {
    pub(crate) size: DatabaseSize,
    /// Bytes of the pages in use.
    pub(crate) used: u64,
    /// The usable size, limited by `store.max_bytes` and the free disk space.
    pub(crate) capacity: u64,
    /// `None` if the store is not growing, will stop growing before it is full, or evicts old data.
    pub(crate) full_in: Option<Duration>,
    /// Whether `full_in` is the result of a forecast, which needs some hours of history.
    pub(crate) has_forecast: bool,
}

impl StoreUsage {
    /// Creates a snapshot without a forecast.
    pub(crate) fn new(size: DatabaseSize, config: &Config) -> Self {
        Self { size, used: size.used(), capacity: size.capacity(&config.store), full_in: None, has_forecast: false }
    }

    /// Reads the usage and the forecast. Returns `None` if the size cannot be read in time.
    pub(crate) async fn read(app: &App) -> Option<Self> {
        let size = tokio::time::timeout(READ_TIMEOUT, DatabaseSize::measure(&app.store)).await.ok()?.ok()?;
        let mut usage = Self::new(size, &app.config);
        if app.config.retention.when_full == FullStorePolicy::Refuse {
            // If it fails, the usage has no forecast.
            let _ = tokio::time::timeout(READ_TIMEOUT, usage.add_forecast(app)).await;
        }
        Some(usage)
    }

    async fn add_forecast(&mut self, app: &App) -> sqlx::Result<()> {
        let growth: Vec<i64> = read_growth(&app.store).await?.into_iter().map(|(_, bytes)| bytes).collect();
        if growth.len() < MIN_HOURS {
            return Ok(());
        }
        // Use the first measurement to arrive. The earliest timestamp could come from a device with a wrong clock.
        let query = sqlx::query_scalar("SELECT time FROM measurement ORDER BY id LIMIT 1");
        let oldest_ms: Option<i64> = query.fetch_optional(&app.store).await?;
        let retention = Duration::from_secs(app.config.retention.measurements_days.saturating_mul(DAY.as_secs()));
        let age = |ms: i64| Duration::from_millis(app.clock.now_ms().saturating_sub(ms).max(0).cast_unsigned());
        let expiry_starts_in = oldest_ms.map(|ms| retention.saturating_sub(age(ms)));
        self.full_in = time_until_full(&growth, self.capacity.saturating_sub(self.used), expiry_starts_in);
        self.has_forecast = true;
        Ok(())
    }
}

/// Estimates the time until `free` bytes are used up. `growth` holds the bytes added in each hour, oldest first.
///
/// Growth is assumed to stop when retention starts deleting measurements, in `expiry_starts_in`. After that, `growth`
/// already includes the effect.
fn time_until_full(growth: &[i64], free: u64, expiry_starts_in: Option<Duration>) -> Option<Duration> {
    // Growth that has ended should not raise an alarm for days.
    let last_day = &growth[growth.len().saturating_sub(24)..];
    let bytes_per_hour = trimmed_mean(growth)?.min(trimmed_mean(last_day)?);
    let bytes_per_hour = u64::try_from(bytes_per_hour).ok().filter(|bytes| *bytes > 0)?;
    let full_in = Duration::from_secs(free.saturating_mul(HOUR.as_secs()) / bytes_per_hour);
    let levels_off = expiry_starts_in.is_some_and(|start| start > HOUR && start < full_in);
    (!levels_off).then_some(full_in)
}

fn trimmed_mean(growth: &[i64]) -> Option<i64> {
    if growth.len() < MIN_HOURS {
        return None;
    }
    let mut sorted = growth.to_vec();
    sorted.sort_unstable();
    let trimmed = &sorted[OUTLIER_HOURS..sorted.len() - OUTLIER_HOURS];
    Some(trimmed.iter().copied().fold(0, i64::saturating_add) / trimmed.len() as i64)
}

/// Returns pairs of hour number and growth in bytes, oldest first.
async fn read_growth(store: &SqlitePool) -> sqlx::Result<Vec<(i64, i64)>> {
    let sql = "SELECT CAST(substr(k, 8) AS INTEGER) AS hour, v FROM meta WHERE k GLOB 'growth_*' ORDER BY hour";
    sqlx::query_as(sql).fetch_all(store).await
}

/// The part of an hour that has been measured so far.
#[derive(Clone, Copy, Debug, Default)]
struct PartialHour {
    elapsed: Duration,
    bytes: i64,
}

impl PartialHour {
    async fn load(store: &SqlitePool) -> sqlx::Result<Self> {
        let sql = "SELECT ifnull(max(v) FILTER (WHERE k = 'partial_growth_seconds'), 0),
                          ifnull(max(v) FILTER (WHERE k = 'partial_growth_bytes'), 0) FROM meta";
        let (seconds, bytes): (i64, i64) = sqlx::query_as(sql).fetch_one(store).await?;
        Ok(Self { elapsed: Duration::from_secs(seconds.try_into().unwrap_or_default()), bytes })
    }

    fn save_statement(self) -> Statement {
        Statement {
            sql: "INSERT OR REPLACE INTO meta(k, v) VALUES ('partial_growth_seconds', ?), ('partial_growth_bytes', ?)",
            values: vec![Value::Int(self.elapsed.as_secs().cast_signed()), Value::Int(self.bytes)],
        }
    }

    /// The delay until the next sample. It doubles after startup, so that at least half of a short run is saved, while
    /// a long run writes once an hour.
    fn next_interval(self, uptime: Duration) -> Duration {
        uptime.max(FIRST_SAVE_DELAY).min(HOUR.saturating_sub(self.elapsed))
    }
}

/// Records the growth of each hour until the gateway stops.
pub(crate) async fn record_growth(app: Arc<App>) {
    let record_hours = async {
        let mut partial = PartialHour::load(&app.store).await.unwrap_or_default();
        let mut previous_bytes = long_lived_bytes(&app).await;
        let mut uptime = Duration::ZERO;
        loop {
            let interval = partial.next_interval(uptime);
            tokio::time::sleep(interval).await;
            uptime += interval;
            let current_bytes = long_lived_bytes(&app).await;
            let Some((previous_bytes, current_bytes)) =
                std::mem::replace(&mut previous_bytes, current_bytes).zip(current_bytes)
            else {
                // The next interval may be zero, if the hour is already complete.
                tokio::time::sleep(FIRST_SAVE_DELAY).await;
                continue;
            };
            partial.elapsed += interval;
            partial.bytes = partial.bytes.saturating_add(current_bytes - previous_bytes);
            let result = if partial.elapsed >= HOUR {
                store_growth(&app, std::mem::take(&mut partial).bytes).await
            } else {
                app.writer.commit_bookkeeping(vec![partial.save_statement()]).await.map_err(BackgroundJobError::from)
            };
            if let Err(error) = result {
                tracing::debug!(%error, "failed to record the store's growth");
            }
        }
    };
    app.stopping.run_until_cancelled(record_hours).await;
}

/// The bytes in use, excluding backlogs, which are limited by quotas and drained by consumers.
async fn long_lived_bytes(app: &App) -> Option<i64> {
    let used = DatabaseSize::measure(&app.store).await.ok()?.used();
    let topics = app.topics.statistics(None);
    let backlog_bytes: u64 = topics.iter().filter(|topic| !topic.key.non_persistent).map(|topic| topic.bytes).sum();
    Some(used.cast_signed() - backlog_bytes.cast_signed())
}

async fn store_growth(app: &App, bytes: i64) -> Result<(), BackgroundJobError> {
    let hour = read_growth(&app.store).await?.last().map_or(0, |(hour, _)| hour + 1);
    let key = |hour: i64| Value::Text(format!("growth_{hour}"));
    let statements = vec![
        Statement {
            sql: "INSERT OR REPLACE INTO meta(k, v) VALUES (?, ?)",
            values: vec![key(hour), Value::Int(bytes)],
        },
        Statement { sql: "DELETE FROM meta WHERE k = ?", values: vec![key(hour - HISTORY_HOURS)] },
        PartialHour::default().save_statement(),
    ];
    Ok(app.writer.commit_bookkeeping(statements).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hours_left(growth: &[i64], expiry_in_hours: Option<u32>) -> Option<u64> {
        time_until_full(growth, 10_000, expiry_in_hours.map(|hours| HOUR * hours)).map(|time| time.as_secs() / 3_600)
    }

    #[test]
    fn partial_hour_is_saved_at_doubling_intervals() {
        let (mut partial, mut uptime) = (PartialHour::default(), Duration::ZERO);
        let minutes = [(); 9].map(|()| {
            let interval = partial.next_interval(uptime);
            uptime += interval;
            partial.elapsed = Some(partial.elapsed + interval).filter(|elapsed| *elapsed < HOUR).unwrap_or_default();
            uptime.as_secs() / 60
        });
        assert_eq!(minutes, [1, 2, 4, 8, 16, 32, 60, 120, 180]);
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
        assert_eq!(hours_left(&shifts, None), Some(111));
        assert_eq!(hours_left(&[&[300; 48][..], &[0; 24]].concat(), None), None);
    }

    #[test]
    fn retention_ends_the_growth_only_if_it_starts_in_time() {
        assert_eq!(hours_left(&[100; 24], Some(99)), None);
        assert_eq!(hours_left(&[100; 24], Some(101)), Some(100));
        assert_eq!(hours_left(&[100; 24], Some(0)), Some(100), "the store grows despite retention");
    }
}
