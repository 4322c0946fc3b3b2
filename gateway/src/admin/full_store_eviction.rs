//! Deletes the oldest measurements and events when the store is nearly full (`retention.when_full = "delete-oldest"`).
//!
//! "Oldest" is the order of arrival, which is that of the ids. It does not depend on the devices' clocks, and it frees
//! whole pages. The queues of MQTT sessions, topics and inputs, and dead letters, do not count, so they never push
//! history out. The changes of on/off and text values are deleted like measurements.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::AdminState;
use crate::base::telemetry::counters;
use crate::engine::writer::BackgroundJobError;
use crate::store::{DatabaseSize, Statement, StoreError, Value, estimate_table_bytes_without_rowid};

/// Eviction keeps the store below this percentage of its capacity.
const HIGH_WATERMARK_PERCENT: u64 = 90;
/// Limit on the rows deleted per commit.
const MAX_ROWS: u32 = 1000;
/// Limit on the body bytes deleted per commit. The last row may exceed it.
const MAX_BYTES: u64 = 4 << 20;
/// Minimum time between two checks, which keeps eviction from crowding out producers.
const MIN_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum time between two checks: other programs can fill the disk, too.
const MAX_INTERVAL: Duration = Duration::from_secs(10);
/// A store that stays nearly full evicts continuously, so the warning is rate limited.
const LOG_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// The background task that evicts history.
pub struct Eviction {
    /// The store, and all queues in it.
    pub app: Arc<AdminState>,
}

impl Eviction {
    /// Runs until `stop` is cancelled.
    pub async fn run(self, stop: CancellationToken) {
        let mut logged_at: Option<Instant> = None;
        let checks = async {
            loop {
                match self.evict_batch().await {
                    Ok(true) if logged_at.is_none_or(|time| time.elapsed() >= LOG_INTERVAL) => {
                        logged_at = Some(Instant::now());
                        tracing::warn!("the store is nearly full; deleting the oldest measurements and events");
                    }
                    Ok(true) => {}
                    Ok(false) => drop(timeout(MAX_INTERVAL, self.app.writer.wait_for_growth()).await),
                    Err(error) => {
                        tracing::warn!(%error, cause = ?error, "failed to delete the oldest measurements and events");
                        sleep(MAX_INTERVAL).await;
                    }
                }
                sleep(MIN_INTERVAL).await;
            }
        };
        stop.run_until_cancelled(checks).await;
    }

    /// Deletes one batch if the store is above the watermark. Returns whether it deleted anything.
    async fn evict_batch(&self) -> Result<bool, BackgroundJobError> {
        let size = DatabaseSize::measure(&self.app.store).await?;
        if size.used() < size.capacity(&self.app.config.store) / 100 * HIGH_WATERMARK_PERCENT {
            return Ok(false);
        }
        // The queues can grow or shrink while the store is measured, so the larger of two readings counts.
        let queued_before = self.queued_bytes();
        let size = DatabaseSize::measure(&self.app.store).await?;
        let queued_bytes = queued_before.max(self.queued_bytes());
        let capacity = size.capacity(&self.app.config.store);
        // Deleted attachments are removed in the background; their space must not be freed a second time.
        let query = sqlx::query_scalar("SELECT ifnull(sum(length), 0) FROM binary WHERE owner IS NULL");
        let pending_bytes: i64 = query.fetch_one(&self.app.store).await?;
        let watermark_bytes = capacity / 100 * HIGH_WATERMARK_PERCENT + pending_bytes.unsigned_abs() + queued_bytes;
        let Some(excess) = size.used().checked_sub(watermark_bytes) else { return Ok(false) };
        // One percent more than necessary, so that the next message does not cause the next deletion.
        let ids = self.oldest_ids((excess + capacity / 100).min(MAX_BYTES)).await?;
        let Some(last_id) = ids.last() else { return Ok(false) };
        let delete = |sql| Statement { sql, values: vec![Value::Int(*last_id)] };
        let statements = [
            "DELETE FROM measurement WHERE id <= ?",
            "DELETE FROM event WHERE id <= ?",
            "DELETE FROM value_change WHERE id <= ?",
        ]
        .map(delete);
        self.app.writer.delete_rows(statements.into()).await?;
        counters().objects_evicted.increment(ids.len() as u64);
        Ok(true)
    }

    /// The disk space of all queued messages.
    fn queued_bytes(&self) -> u64 {
        let inputs = self.app.inputs.list(None).into_iter().map(|input| {
            let statistics = input.queue.statistics();
            let messages = statistics.waiting_messages + statistics.held_messages;
            estimate_table_bytes_without_rowid(messages as u64, statistics.bytes)
        });
        self.app.topics.disk_bytes()
            + self.app.broker.queued_disk_bytes()
            + self.app.push_manager.dead_letter_disk_bytes()
            + inputs.sum::<u64>()
    }

    /// Returns the ids of just enough of the oldest objects to free `bytes`. An event's size includes its attachment.
    async fn oldest_ids(&self, bytes: u64) -> Result<Vec<i64>, StoreError> {
        let sql = "SELECT id, length(body) FROM measurement
                   UNION ALL
                   SELECT id, length(body) + ifnull((SELECT length FROM binary WHERE owner = event.id), 0) FROM event
                   UNION ALL
                   SELECT id, length(name) + length(json) FROM value_change
                   ORDER BY id LIMIT ?";
        let rows: Vec<(i64, i64)> = sqlx::query_as(sql).bind(MAX_ROWS).fetch_all(&self.app.store).await?;
        let mut total = 0;
        let needed = rows.into_iter().take_while(|(_, length)| {
            let is_needed = total < bytes;
            total += length.unsigned_abs();
            is_needed
        });
        Ok(needed.map(|(id, _)| id).collect())
    }
}
