//! Records how much the store grows in each hour, for the forecast.
//!
//! Hourly growth is kept in the `meta` table, so the forecast survives restarts. The rows hold differences without
//! timestamps, so neither downtime nor a clock jump distorts them. Hours are measured in uptime and can span restarts.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use sqlx::SqlitePool;
use tidegate_core::App;
use tidegate_engine::writer::BackgroundJobError;
use tidegate_store::{DatabaseSize, Statement, Value, estimate_table_bytes};

const HOUR: Duration = Duration::from_secs(3_600);
/// The delay after startup before the partial hour is first saved.
const FIRST_SAVE_DELAY: Duration = Duration::from_secs(60);
/// Several days of history, so that daily patterns average out.
pub const HISTORY_HOURS: usize = 72;
/// Keeps each read short.
const ROWS_PER_READ: i64 = 10_000;

/// What one hour added to the store.
#[derive(Clone, Copy, Debug)]
pub struct HourlyGrowth {
    /// The change of the bytes in use.
    pub bytes: i64,
    /// The estimated size of the new measurements. Sealing frees most of it later.
    pub row_bytes: i64,
}

/// Returns the number and the growth of each hour, oldest first.
pub async fn read_growth(store: &SqlitePool) -> sqlx::Result<Vec<(i64, HourlyGrowth)>> {
    let sql =
        "SELECT CAST(substr(k, 8) AS INTEGER) AS hour, v, ifnull((SELECT v FROM meta WHERE k = 'row_' || total.k), 0)
               FROM meta AS total WHERE k GLOB 'growth_*' ORDER BY hour";
    let hours: Vec<(i64, i64, i64)> = sqlx::query_as(sql).fetch_all(store).await?;
    Ok(hours.into_iter().map(|(hour, bytes, row_bytes)| (hour, HourlyGrowth { bytes, row_bytes })).collect())
}

/// The part of an hour that has been measured so far.
#[derive(Clone, Copy, Debug, Default)]
struct PartialHour {
    elapsed: Duration,
    bytes: i64,
    row_bytes: i64,
}

impl PartialHour {
    async fn load(store: &SqlitePool) -> sqlx::Result<Self> {
        let sql = "SELECT ifnull(max(v) FILTER (WHERE k = 'partial_growth_seconds'), 0),
                          ifnull(max(v) FILTER (WHERE k = 'partial_growth_bytes'), 0),
                          ifnull(max(v) FILTER (WHERE k = 'partial_row_growth'), 0) FROM meta";
        let (seconds, bytes, row_bytes): (i64, i64, i64) = sqlx::query_as(sql).fetch_one(store).await?;
        Ok(Self { elapsed: Duration::from_secs(seconds.try_into().unwrap_or_default()), bytes, row_bytes })
    }

    fn save_statement(self) -> Statement {
        Statement {
            sql: "INSERT OR REPLACE INTO meta(k, v)
                  VALUES ('partial_growth_seconds', ?), ('partial_growth_bytes', ?), ('partial_row_growth', ?)",
            values: vec![
                Value::Int(self.elapsed.as_secs().cast_signed()),
                Value::Int(self.bytes),
                Value::Int(self.row_bytes),
            ],
        }
    }

    /// The delay until the next sample. It doubles after startup, so that at least half of a short run is saved, while
    /// a long run writes once an hour.
    fn next_interval(self, uptime: Duration) -> Duration {
        uptime.max(FIRST_SAVE_DELAY).min(HOUR.saturating_sub(self.elapsed))
    }
}

/// Records the growth of each hour until the gateway stops.
pub fn record_growth(app: Arc<App>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let record_hours = async {
            let mut partial = PartialHour::load(&app.store).await.unwrap_or_default();
            let mut previous_bytes = long_lived_bytes(&app).await;
            let query = sqlx::query_scalar("SELECT ifnull(max(id), 0) FROM measurement");
            let mut last_id: i64 = query.fetch_one(&app.store).await.unwrap_or_default();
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
                let row_bytes = measure_new_rows(&app.store, &mut last_id).await.unwrap_or_default();
                partial.row_bytes = partial.row_bytes.saturating_add_unsigned(row_bytes);
                let result = if partial.elapsed >= HOUR {
                    store_growth(&app, std::mem::take(&mut partial)).await
                } else {
                    app.writer
                        .commit_bookkeeping(vec![partial.save_statement()])
                        .await
                        .map_err(BackgroundJobError::from)
                };
                if let Err(error) = result {
                    tracing::debug!(%error, "failed to record the store's growth");
                }
            }
        };
        app.stopping.run_until_cancelled(record_hours).await;
    })
}

/// The bytes in use, excluding backlogs, which are limited by quotas and drained by consumers.
async fn long_lived_bytes(app: &App) -> Option<i64> {
    let used = DatabaseSize::measure(&app.store).await.ok()?.used();
    let topics = app.topics.statistics(None);
    let backlog_bytes: u64 = topics.iter().filter(|topic| !topic.key.non_persistent).map(|topic| topic.bytes).sum();
    Some(used.cast_signed() - backlog_bytes.cast_signed())
}

/// Estimates the size of the measurements after `last_id`, and advances it.
async fn measure_new_rows(store: &SqlitePool, last_id: &mut i64) -> sqlx::Result<u64> {
    let sql = "SELECT count(*), ifnull(sum(bytes), 0), ifnull(max(id), ?1)
               FROM (SELECT id, length(tenant) + length(type) + length(body) AS bytes FROM measurement
                     WHERE id > ?1 ORDER BY id LIMIT ?2)";
    let mut total = 0;
    loop {
        let query = sqlx::query_as(sql).bind(*last_id).bind(ROWS_PER_READ);
        let (rows, bytes, max_id): (i64, i64, i64) = query.fetch_one(store).await?;
        total += estimate_table_bytes(rows.unsigned_abs(), bytes.unsigned_abs());
        *last_id = max_id;
        if rows < ROWS_PER_READ {
            return Ok(total);
        }
    }
}

async fn store_growth(app: &App, growth: PartialHour) -> Result<(), BackgroundJobError> {
    let hour = read_growth(&app.store).await?.last().map_or(0, |(hour, _)| hour + 1);
    let mut statements = vec![PartialHour::default().save_statement()];
    for (name, bytes) in [("growth", growth.bytes), ("row_growth", growth.row_bytes)] {
        let key = |hour: i64| Value::Text(format!("{name}_{hour}"));
        let sql = "INSERT OR REPLACE INTO meta(k, v) VALUES (?, ?)";
        statements.push(Statement { sql, values: vec![key(hour), Value::Int(bytes)] });
        let sql = "DELETE FROM meta WHERE k = ?";
        statements.push(Statement { sql, values: vec![key(hour - HISTORY_HOURS as i64)] });
    }
    Ok(app.writer.commit_bookkeeping(statements).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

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
}
