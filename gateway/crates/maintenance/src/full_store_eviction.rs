//! Deletes history early when the store fills up. The old history of the default retention goes first
//! (`retention/old_history.rs`).
//!
//! With `retention.when_full = "delete-oldest"`, measurements, value changes and events follow in the order of arrival,
//! which is that of the ids. It does not depend on the devices' clocks, and it frees whole pages. For this, the queues
//! of MQTT sessions, topics and inputs, and dead letters, do not count, so they never push that history out.
//! `retention/watermark.rs` decides how much is deleted, and `retention/largest_owner.rs` whose history.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use tidegate_base::config::FullStorePolicy;
use tidegate_core::retention_period::GUARANTEED_DAYS;
use tidegate_engine::writer::BackgroundJobError;
use tidegate_feature::Gateway;
use tidegate_store::{DatabaseSize, estimate_table_bytes_without_rowid, kept_copy_bytes};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::retention::eviction_batch::{HistoryOwner, evictable_bytes};
use super::retention::largest_owner::{EvictionStep, LargestOwner};
use super::retention::old_history::OldHistory;
use super::retention::watermark::{Watermark, max_writable_bytes};

/// Producers add no more than this. Measuring the store slows down commits, so it is not done before they could have
/// reached a limit.
const MAX_BYTES_PER_MS: u64 = 100_000;
/// The time between two searches for old history, while there is none.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum time between two checks, which keeps eviction from crowding out producers.
const MIN_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum time between two checks: other programs can fill the disk, too.
const MAX_INTERVAL: Duration = Duration::from_secs(10);
/// How long the choice of a watermark is reused, because it reads rows of history.
const WATERMARK_REUSE: Duration = Duration::from_secs(10);
/// Limits that read. Deleting this much history is never in vain, because it makes space for new data.
const MAX_COUNTED_BYTES: u64 = 16 << 20;
/// A store that stays nearly full evicts continuously, so the warning is rate limited.
const LOG_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// The background task that evicts history.
pub(crate) struct Eviction {
    app: Arc<Gateway>,
    old_history: OldHistory,
    largest_owner: LargestOwner,
    next_search_at: Instant,
    /// The last result of [`Self::choose_watermark`], and its time.
    watermark: Option<(Option<Watermark>, Instant)>,
    old_history_logged_at: Option<Instant>,
    oldest_logged_at: Option<Instant>,
    in_vain_logged_at: Option<Instant>,
}

impl Eviction {
    /// Prepares the task. Nothing happens until [`Self::run`].
    pub(crate) fn new(app: Arc<Gateway>) -> Self {
        Self {
            app,
            old_history: OldHistory::default(),
            largest_owner: LargestOwner::default(),
            next_search_at: Instant::now(),
            watermark: None,
            old_history_logged_at: None,
            oldest_logged_at: None,
            in_vain_logged_at: None,
        }
    }

    /// Runs until `stop` is cancelled.
    pub(crate) fn run(mut self, stop: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let checks = async {
                loop {
                    match self.check().await {
                        Ok(None) => sleep(MIN_INTERVAL).await,
                        Ok(Some(delay)) => {
                            let delay = delay.clamp(MIN_INTERVAL, MAX_INTERVAL);
                            sleep(delay).await;
                            let _ = timeout(MAX_INTERVAL - delay, self.app.writer.wait_for_growth()).await;
                        }
                        Err(error) => {
                            tracing::warn!(%error, cause = ?error, "failed to delete the oldest measurements and events");
                            sleep(MAX_INTERVAL).await;
                        }
                    }
                }
            };
            stop.run_until_cancelled(checks).await;
        })
    }

    /// Deletes one batch if the store is above a limit. Otherwise returns how long the next check can wait.
    async fn check(&mut self) -> Result<Option<Duration>, BackgroundJobError> {
        let yielding_before = self.app.topics.yielding_disk_bytes();
        let size = DatabaseSize::measure(&self.app.store).await?;
        let time_to_reach = |limit: u64| Duration::from_millis(limit.saturating_sub(size.used()) / MAX_BYTES_PER_MS);
        let mut delay = MAX_INTERVAL;
        if self.app.retention.get().yields_space() {
            // These queues give way to history, so their space counts as free. They can grow or shrink while the store
            // is measured, so the larger of two readings counts.
            let yielding_bytes = yielding_before.max(self.app.topics.yielding_disk_bytes());
            let freed_bytes = yielding_bytes + self.deleted_attachment_bytes().await?;
            let size = DatabaseSize { free: size.free + freed_bytes.min(size.used()), ..size };
            let kept_bytes = kept_copy_bytes(&self.app.store);
            let now_ms = self.app.clock.monotonic_ms();
            let limit = self.old_history.update_limit(size, kept_bytes, &self.app.config.store, now_ms);
            if size.used() <= limit {
                delay = time_to_reach(limit);
            } else if self.evict_old_history(size, size.used() - limit + limit / 100).await? {
                return Ok(None);
            } else {
                delay = SEARCH_INTERVAL;
            }
        }
        if self.app.config.retention.when_full == FullStorePolicy::DeleteOldest {
            let limit = Watermark::High.bytes(size, &self.app.config.store);
            if size.used() >= limit && self.evict_oldest().await? {
                return Ok(None);
            }
            delay = delay.min(time_to_reach(limit));
        }
        Ok(Some(delay))
    }

    /// Returns whether it deleted anything.
    async fn evict_old_history(&mut self, size: DatabaseSize, bytes: u64) -> Result<bool, BackgroundJobError> {
        if Instant::now() < self.next_search_at {
            return Ok(false);
        }
        let min_bytes = size.used().saturating_sub(max_writable_bytes(size, &self.app.config.store));
        if !self.old_history.evict(&self.app, bytes, min_bytes).await? {
            self.next_search_at = Instant::now() + SEARCH_INTERVAL;
            return Ok(false);
        }
        if is_log_due(&mut self.old_history_logged_at) {
            tracing::warn!(
                "space is running low; deleting the oldest history beyond {GUARANTEED_DAYS} days; to keep it, raise \
                 store.max_bytes, free space on the disk, or choose a time with 'tidegate retention update'"
            );
        }
        Ok(true)
    }

    /// Deletes one batch if the store without its queues is above the watermark. Returns whether it made progress.
    async fn evict_oldest(&mut self) -> Result<bool, BackgroundJobError> {
        let lock = self.app.history.lock().await;
        // The queues can grow or shrink while the store is measured, so the larger of two readings counts.
        let queued_before = self.queued_bytes();
        let size = DatabaseSize::measure(&self.app.store).await?;
        let queued_bytes = queued_before.max(self.queued_bytes());
        let capacity = size.capacity(&self.app.config.store);
        let counted_bytes = size.used().saturating_sub(self.deleted_attachment_bytes().await? + queued_bytes);
        let Some(watermark) = self.choose_watermark(size, counted_bytes).await? else { return Ok(false) };
        let watermark_bytes = watermark.bytes(size, &self.app.config.store);
        let Some(excess) = counted_bytes.checked_sub(watermark_bytes) else { return Ok(false) };
        // One percent more than necessary, so that the next message does not cause the next deletion.
        let bytes = excess + capacity / 100;
        match self.largest_owner.evict(&self.app, &lock, bytes).await? {
            EvictionStep::Deleted(HistoryOwner { tenant, is_bulk }) => {
                if is_log_due(&mut self.oldest_logged_at) {
                    let history = if is_bulk { "points from InfluxDB's API" } else { "measurements and events" };
                    tracing::warn!(tenant, "the store is nearly full; deleting the oldest {history}");
                }
                Ok(true)
            }
            EvictionStep::Searching => Ok(true),
            EvictionStep::NoHistory => Ok(false),
        }
    }

    /// The watermark that deleting history can bring `counted_bytes` down to. `None` if there is nothing to gain.
    async fn choose_watermark(
        &mut self,
        size: DatabaseSize,
        counted_bytes: u64,
    ) -> Result<Option<Watermark>, BackgroundJobError> {
        let config = &self.app.config.store;
        let Some(excess) = counted_bytes.checked_sub(Watermark::High.bytes(size, config)) else { return Ok(None) };
        if let Some((watermark, chosen_at)) = self.watermark
            && chosen_at.elapsed() < WATERMARK_REUSE
        {
            return Ok(watermark);
        }
        let enough = excess.min(MAX_COUNTED_BYTES);
        let evictable = self.app.long_reads.read_step(move |snapshot| evictable_bytes(snapshot, enough)).await?;
        let watermark = if evictable >= enough {
            Some(Watermark::High)
        } else {
            Watermark::reachable(counted_bytes.saturating_sub(evictable), size, config)
        };
        if watermark.is_none() && is_log_due(&mut self.in_vain_logged_at) {
            tracing::warn!(
                "the store is nearly full, but deleting all history would not free enough space, so it is kept; free \
                 space on the disk, or raise store.max_bytes"
            );
        }
        self.watermark = Some((watermark, Instant::now()));
        Ok(watermark)
    }

    /// Deleted attachments are removed in the background; their space must not be freed a second time.
    async fn deleted_attachment_bytes(&self) -> sqlx::Result<u64> {
        let query = sqlx::query_scalar("SELECT ifnull(sum(length), 0) FROM binary WHERE owner IS NULL");
        query.fetch_one(&self.app.store).await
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
            + self.app.outputs.dead_letter_disk_bytes()
            + self.app.dead_letters.disk_bytes()
            + inputs.sum::<u64>()
    }
}

fn is_log_due(logged_at: &mut Option<Instant>) -> bool {
    let is_due = logged_at.is_none_or(|time| time.elapsed() >= LOG_INTERVAL);
    if is_due {
        *logged_at = Some(Instant::now());
    }
    is_due
}
