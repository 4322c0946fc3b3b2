//! Measures the disk space of a site's data, and compares it with its share.

use tidegate_base::config::FullStorePolicy;
use tidegate_core::App;
use tidegate_core::device_data::table_mapping::id_list;
use tidegate_core::retention_period::{GUARANTEED_DAYS, RetainedKind, days_to_ms};
use tidegate_store::estimate_table_bytes;

/// Above this part of its share, a site's oldest history may be deleted.
const NEARLY_FULL_PERCENT: u64 = 90;
/// The status warns once the data that must stay takes this part of the share.
const WARNING_PERCENT: u64 = 80;
const INDEX_BYTES_PER_ROW: u64 = 80;
/// Keeps each read short.
const ROWS_PER_READ: u32 = 10_000;

/// The number and the size of some devices' measurements that are not in the index by source yet.
const RECENT_ROWS_SQL: &str =
    "SELECT count(*), ifnull(sum(length(type) + length(body)), 0) FROM measurement WHERE id IN (
    SELECT id FROM measurement_recent WHERE source IN (SELECT value FROM json_each(?1))
    UNION ALL SELECT id FROM measurement_unindexed WHERE source IN (SELECT value FROM json_each(?1)))";
/// The same for one device's indexed measurements after a position, with the position of the last one.
const INDEXED_ROWS_SQL: &str = "WITH step AS MATERIALIZED (
      SELECT time, id FROM measurement_by_source WHERE source = ? AND (time, id) > (?, ?) ORDER BY time, id LIMIT ?)
    SELECT (SELECT count(*) FROM step),
           (SELECT ifnull(sum(length(type) + length(body)), 0) FROM step CROSS JOIN measurement USING (id)), time, id
    FROM step ORDER BY time DESC, id DESC LIMIT 1";
/// The number and the size of a device's rows in each of the other tables, by whether they may be deleted. A column in
/// an index counts twice.
const HISTORY_SQL: &str = "
    SELECT true, count(*), sum(length(summary) + length(data))
      FROM measurement_chunk WHERE source = ?1 AND last_time < ?3
    UNION ALL SELECT ?2, count(*), sum(length(summary) + length(data))
      FROM measurement_chunk WHERE source = ?1 AND last_time >= ?3
    UNION ALL SELECT true, count(*), sum(2 * octet_length(name) + octet_length(json))
      FROM value_change WHERE source = ?1 AND time < ?3
    UNION ALL SELECT ?2, count(*), sum(2 * octet_length(name) + octet_length(json))
      FROM value_change WHERE source = ?1 AND time >= ?3
    UNION ALL SELECT true, count(*), sum(length(type) + length(body)) FROM event WHERE source = ?1 AND time < ?4
    UNION ALL SELECT ?2, count(*), sum(length(type) + length(body)) FROM event WHERE source = ?1 AND time >= ?4
    UNION ALL SELECT time < ?5 AND status = 'CLEARED', count(*), sum(2 * length(type) + length(body))
      FROM alarm WHERE source = ?1 GROUP BY 1";

/// The disk space of rows with their index entries.
pub(super) fn estimate_bytes(rows: u64, bytes: u64) -> u64 {
    estimate_table_bytes(rows, bytes) + rows * INDEX_BYTES_PER_ROW
}

#[derive(Clone, Copy, Default)]
pub(crate) struct DiskUsage {
    /// Measurements that sealing will shrink.
    unsealed_bytes: u64,
    history_bytes: u64,
    /// The part of the history that the retention settings give up for space.
    deletable_bytes: u64,
}

impl DiskUsage {
    pub(super) async fn measure(app: &App, devices: &[u64]) -> sqlx::Result<Self> {
        let query = sqlx::query_as(RECENT_ROWS_SQL).bind(id_list(devices));
        let (rows, bytes) = query.fetch_one(&mut *app.long_reads.begin_step().await?).await?;
        let mut usage = Self { unsealed_bytes: estimate_bytes(rows, bytes), ..Self::default() };
        for device in devices {
            usage.add_device(app, device.cast_signed()).await?;
        }
        Ok(usage)
    }

    async fn add_device(&mut self, app: &App, device: i64) -> sqlx::Result<()> {
        let deletes_all = app.config.retention.when_full == FullStorePolicy::DeleteOldest;
        let yields_space = app.retention.get().yields_space();
        let old_before_ms =
            if yields_space { app.clock.expiry_cutoff_ms(days_to_ms(GUARANTEED_DAYS)) } else { i64::MIN };
        let query = sqlx::query_as(HISTORY_SQL).bind(device).bind(deletes_all).bind(old_before_ms);
        let cutoff_of = |kind| if app.retention.own_days(kind).is_none() { old_before_ms } else { i64::MIN };
        let query = query.bind(cutoff_of(RetainedKind::Events)).bind(cutoff_of(RetainedKind::ClearedAlarms));
        let parts: Vec<(bool, u64, Option<u64>)> = query.fetch_all(&mut *app.long_reads.begin_step().await?).await?;
        for (is_deletable, rows, bytes) in parts {
            let bytes = estimate_bytes(rows, bytes.unwrap_or(0));
            self.history_bytes += bytes;
            if is_deletable {
                self.deletable_bytes += bytes;
            }
        }
        let mut after = (i64::MIN, i64::MIN);
        loop {
            let query = sqlx::query_as(INDEXED_ROWS_SQL).bind(device).bind(after.0).bind(after.1).bind(ROWS_PER_READ);
            let step = query.fetch_optional(&mut *app.long_reads.begin_step().await?).await?;
            let Some((rows, bytes, time_ms, id)) = step else { return Ok(()) };
            self.unsealed_bytes += estimate_bytes(rows, bytes);
            after = (time_ms, id);
        }
    }

    pub(super) fn total_bytes(&self) -> u64 {
        self.unsealed_bytes + self.history_bytes
    }

    /// History keeps at least half of the share. A backlog is large only until it is sealed, and can wait for that.
    fn reclaimable_bytes(&self, share_bytes: u64) -> u64 {
        self.deletable_bytes.min(self.history_bytes.saturating_sub(share_bytes / 2))
    }

    /// How much history to delete.
    pub(super) fn excess_history_bytes(&self, share_bytes: u64) -> u64 {
        let excess = self.total_bytes().saturating_sub(nearly_full_bytes(share_bytes));
        excess.min(self.reclaimable_bytes(share_bytes))
    }

    /// Whether the share is nearly full, and deleting history will not change that.
    pub(crate) fn is_filling(&self, share_bytes: u64) -> bool {
        self.total_bytes() - self.reclaimable_bytes(share_bytes) > share_bytes / 100 * WARNING_PERCENT
    }
}

pub(super) fn nearly_full_bytes(share_bytes: u64) -> u64 {
    share_bytes / 100 * NEARLY_FULL_PERCENT
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_gives_way_to_half_of_the_share_and_the_rest_is_warned_of() {
        let decide = |unsealed_bytes, history_bytes, deletable_bytes| {
            let usage = DiskUsage { unsealed_bytes, history_bytes, deletable_bytes };
            (usage.excess_history_bytes(1000), usage.is_filling(1000))
        };
        assert_eq!(decide(100, 700, 0), (0, false));
        assert_eq!(decide(100, 701, 0), (0, true));
        assert_eq!(decide(100, 850, 850), (50, false));
        assert_eq!(decide(100, 850, 20), (20, true));
        assert_eq!(decide(900, 600, 600), (100, true));
        assert_eq!(decide(5000, 400, 400), (0, true));
    }
}
