//! With the default retention, deletes history beyond the guaranteed 60 days when space runs low.
//!
//! This old history has a lower priority than all other data, except for the queues of Tidegate's own outputs and
//! subscriptions. It is deleted early enough that no limit is reached because of it. The tenant that has the most of it
//! loses its oldest first, and that of its series from InfluxDB's API before that of its equipment.

use rusqlite::Connection;
use tidegate_base::config::StoreConfig;
use tidegate_core::App;
use tidegate_core::retention_period::YieldingHistory;
use tidegate_engine::writer::BackgroundJobError;
use tidegate_store::{DatabaseSize, StoreError};

use super::eviction_batch::EvictionBatch;
use super::history_size::{measure, measure_objects, retention_tenants};

/// Backlogs may take three quarters of what other data leaves. Below this percentage of the capacity, they have not
/// reached that limit, and the status does not warn.
const CAPACITY_PERCENT: u64 = 75;
/// A backup is built next to the database, and is often saved on the same disk. Below this percentage of the disk space
/// that the database could use, both copies fit.
const DISK_PERCENT: u64 = 30;
/// The space for a backup must be missing for this long. A backup itself, or another program, may take it for a while.
const DISK_GRACE_MS: i64 = 3_600_000;
/// How long the sizes of the tenants' old history are reused, because measuring them reads whole indexes.
const SIZES_REUSE_MS: i64 = 10_000;

fn immediate_limit(size: DatabaseSize, config: &StoreConfig) -> u64 {
    size.capacity(config) / 100 * CAPACITY_PERCENT
}

/// The size that old history lets the store grow to in the long run.
pub fn lasting_limit(size: DatabaseSize, kept_copy_bytes: u64, config: &StoreConfig) -> u64 {
    // Kept copies count as free space, so that a recovery or an upgrade does not evict history from a half-empty disk.
    let disk_bytes = size.disk_capacity(config).saturating_add(kept_copy_bytes);
    immediate_limit(size, config).min(disk_bytes / 100 * DISK_PERCENT)
}

/// Decides when old history is deleted, and whose. Its times are monotonic.
#[derive(Default)]
pub(crate) struct OldHistory {
    above_limit_since_ms: Option<i64>,
    /// The bytes of old history of each tenant that has any.
    sizes: Vec<(u64, String)>,
    measured_ms: i64,
}

impl OldHistory {
    /// The size above which old history must be deleted now.
    pub(crate) fn update_limit(
        &mut self,
        size: DatabaseSize,
        kept_copy_bytes: u64,
        config: &StoreConfig,
        now_ms: i64,
    ) -> u64 {
        let lasting = lasting_limit(size, kept_copy_bytes, config);
        if size.used() <= lasting {
            self.above_limit_since_ms = None;
            return immediate_limit(size, config);
        }
        let since_ms = *self.above_limit_since_ms.get_or_insert(now_ms);
        if now_ms - since_ms >= DISK_GRACE_MS { lasting } else { immediate_limit(size, config) }
    }

    /// Deletes up to about `bytes` in one commit. Returns whether it deleted anything. A full disk accepts no data
    /// until `min_bytes` are freed, so nothing is deleted if there is less old history than that.
    pub(crate) async fn evict(&mut self, app: &App, bytes: u64, min_bytes: u64) -> Result<bool, BackgroundJobError> {
        let history = app.retention.yielding_history(&app.clock);
        if self.sizes.is_empty() || app.clock.monotonic_ms() - self.measured_ms >= SIZES_REUSE_MS {
            let history = history.clone();
            self.sizes =
                app.long_reads.read_step(move |snapshot| measure_tenants(snapshot, &history, min_bytes > 0)).await?;
            self.measured_ms = app.clock.monotonic_ms();
        }
        if self.sizes.iter().map(|(size, _)| size).sum::<u64>() < min_bytes {
            return Ok(false);
        }
        self.sizes.sort();
        while let Some((size, tenant)) = self.sizes.pop() {
            let lock = app.history.lock().await;
            let name = tenant.clone();
            let history = history.clone();
            let batch = app
                .long_reads
                .read_step(move |snapshot| EvictionBatch::by_time(snapshot, &name, &history, bytes))
                .await?;
            // An operator may have set a time meanwhile.
            if !batch.is_empty() && app.retention.get().yields_space() {
                self.sizes.push((size.saturating_sub(batch.bytes()), tenant));
                batch.delete(app, &lock).await?;
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn measure_tenants(
    database: &Connection,
    history: &YieldingHistory,
    needs_total: bool,
) -> Result<Vec<(u64, String)>, StoreError> {
    let mut sizes = Vec::new();
    for tenant in retention_tenants(database)? {
        if EvictionBatch::exists_within(database, &tenant, history)? {
            sizes.push((0, tenant));
        }
    }
    // Otherwise the sizes only serve to compare tenants.
    if needs_total || sizes.len() > 1 {
        for (bytes, tenant) in &mut sizes {
            *bytes = measure(database, tenant, &history.ranges)?.bytes;
            for kind in &history.kinds {
                *bytes += measure_objects(database, tenant, *kind, &history.ranges)?.bytes;
            }
        }
    }
    Ok(sizes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kept_copies_cost_history_only_on_a_nearly_full_disk() {
        let config = StoreConfig { reserve_bytes: 0, ..StoreConfig::default() };
        let limit = |kept_copies: u64| {
            let size = DatabaseSize { database: 300, free: 0, wal: 0, available: Some(700 - kept_copies) };
            lasting_limit(size, kept_copies, &config)
        };
        assert_eq!([0, 300, 700].map(limit), [300, 300, 225]);
    }

    #[test]
    fn space_for_a_backup_is_freed_only_if_it_stays_missing() {
        let config = StoreConfig { max_bytes: 2_000, reserve_bytes: 0, ..StoreConfig::default() };
        let mut old_history = OldHistory::default();
        let mut limit = |available: u64, minute: i64| {
            let size = DatabaseSize { database: 400, free: 0, wal: 0, available: Some(available) };
            old_history.update_limit(size, 0, &config, minute * 60_000)
        };
        assert_eq!(limit(100_000, 0), 1_500, "store.max_bytes is the limit");
        assert_eq!(limit(600, 1), 750, "a backup is running");
        assert_eq!(limit(1_000, 30), 1_050, "it has finished");
        assert_eq!(limit(600, 70), 750);
        assert_eq!(limit(600, 129), 750);
        assert_eq!(limit(600, 130), 300);
    }
}
