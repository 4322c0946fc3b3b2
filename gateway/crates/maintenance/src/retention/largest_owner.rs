//! Decides whose history `delete-oldest` deletes, so that a busy writer replaces its own history and not that of others.
//!
//! The tenant with the most history gives way. Within it, the *bulk* series from InfluxDB's API go before the history of
//! equipment. They keep a small part, or a store full of other history would delete each point as soon as it arrives.
//!
//! No index has one owner's history in the order of arrival. So each owner has a cursor into the history of all, and
//! what belongs to others is skipped only once.

use std::collections::BTreeMap;

use rusqlite::Connection;
use tidegate_core::App;
use tidegate_core::history::lock::HistoryLock;
use tidegate_engine::writer::BackgroundJobError;
use tidegate_store::StoreError;

use super::eviction_batch::{EvictionBatch, HistoryOwner, ITEM_OVERHEAD_BYTES};
use super::history_size::{history_tenants, tenants};

/// Bulk series give way first while they have more than this part of their tenant's history.
const BULK_KEPT_PERCENT: u64 = 10;
/// Measuring reads whole indexes, so the sizes are reused for this long.
const SIZES_REUSE_MS: i64 = 60_000;
/// They are measured earlier once this part of all history has been deleted.
const SIZES_REUSE_PERCENT: u64 = 3;
/// Limits how long skipping the history of others holds the history lock.
const MAX_READS_PER_STEP: usize = 20;

/// The tenant, whether the history is bulk, and its bytes. `?1` is the overhead of an item. Reading all rows would take
/// too long, so the newest row of a device stands for its others. Chunks are measured in two covering indexes.
const SIZES_SQL: &str = "
    SELECT tenant, is_bulk, sum(bytes) FROM (
      SELECT tenant, source IN (SELECT device FROM influx_series) AS is_bulk, items * (length(body) + ?1) AS bytes
        FROM (SELECT count(*) AS items, max(id) AS id FROM measurement_by_source GROUP BY source
              UNION ALL SELECT 1, id FROM measurement_recent
              UNION ALL SELECT 1, id FROM measurement_unindexed)
        CROSS JOIN measurement USING (id)
      UNION ALL SELECT tenant, source IN (SELECT device FROM influx_series), items * (length(body) + ?1)
        FROM (SELECT count(*) AS items, max(id) AS id FROM event GROUP BY source) CROSS JOIN event USING (id)
      UNION ALL SELECT event.tenant, source IN (SELECT device FROM influx_series), length
        FROM binary CROSS JOIN event ON event.id = binary.owner
      UNION ALL SELECT tenant, source IN (SELECT device FROM influx_series), items * (length(name) + length(json) + ?1)
        FROM (SELECT count(*) AS items, max(id) AS id FROM value_change GROUP BY source)
        CROSS JOIN value_change USING (id)
      UNION ALL SELECT tenant,
                       id IN (SELECT id FROM influx_series CROSS JOIN measurement_chunk ON source = device),
                       length(summary) + length(data) + ?1
        FROM measurement_chunk INDEXED BY measurement_chunk_by_end)
    GROUP BY tenant, is_bulk";

/// The estimated bytes of each owner that has history.
type OwnerSizes = BTreeMap<HistoryOwner, u64>;

/// What [`LargestOwner::evict`] has done.
pub(crate) enum EvictionStep {
    Deleted(HistoryOwner),
    /// It has only skipped the history of others, and continues with the next call.
    Searching,
    NoHistory,
}

/// Deletes the oldest history of the owner that has to give way.
#[derive(Default)]
pub(crate) struct LargestOwner {
    sizes: OwnerSizes,
    /// On the monotonic clock.
    measured_ms: i64,
    /// Since the sizes were measured.
    deleted_bytes: u64,
    /// For each owner, the id before which it has no history left.
    cursors: BTreeMap<HistoryOwner, i64>,
}

impl LargestOwner {
    /// Deletes up to about `bytes` in one commit.
    pub(crate) async fn evict(
        &mut self,
        app: &App,
        lock: &HistoryLock,
        bytes: u64,
    ) -> Result<EvictionStep, BackgroundJobError> {
        self.refresh_sizes(app).await?;
        let Some(owner) = choose_owner(&self.sizes) else { return Ok(EvictionStep::NoHistory) };
        for _ in 0..MAX_READS_PER_STEP {
            let from_id = self.cursors.get(&owner).copied().unwrap_or(0);
            let selected = owner.clone();
            let (batch, next_id) = app
                .long_reads
                .read_step(move |snapshot| EvictionBatch::by_arrival(snapshot, &selected, from_id, bytes))
                .await?;
            let Some(next_id) = next_id else {
                // Either the sizes are out of date, or a rewritten chunk has fallen behind the cursor.
                self.cursors.remove(&owner);
                self.sizes.clear();
                break;
            };
            if batch.is_empty() {
                self.cursors.insert(owner.clone(), next_id);
                continue;
            }
            batch.delete(app, lock).await?;
            self.cursors.insert(owner.clone(), next_id);
            self.deleted_bytes += batch.bytes();
            return Ok(EvictionStep::Deleted(owner));
        }
        Ok(EvictionStep::Searching)
    }

    async fn refresh_sizes(&mut self, app: &App) -> Result<(), StoreError> {
        let total: u64 = self.sizes.values().sum();
        let is_recent = app.clock.monotonic_ms() - self.measured_ms < SIZES_REUSE_MS;
        if is_recent && self.deleted_bytes < total * SIZES_REUSE_PERCENT / 100 {
            return Ok(());
        }
        self.sizes = app.long_reads.read_step(|snapshot| measure_owners(snapshot)).await?;
        self.measured_ms = app.clock.monotonic_ms();
        self.deleted_bytes = 0;
        Ok(())
    }
}

fn measure_owners(database: &Connection) -> Result<OwnerSizes, StoreError> {
    let mut tenants = history_tenants(database)?;
    for tenant in database.prepare_cached(tenants!("event"))?.query_map([], |row| row.get(0))? {
        tenants.push(tenant?);
    }
    tenants.dedup();
    let has_bulk = database.prepare_cached("SELECT 1 FROM influx_series")?.exists([])?;
    // The sizes only serve to compare owners, and most gateways have just one.
    if tenants.len() <= 1 && !has_bulk {
        return Ok(tenants.into_iter().map(|tenant| (HistoryOwner { tenant, is_bulk: false }, 0)).collect());
    }
    let mut query = database.prepare_cached(SIZES_SQL)?;
    let sizes = query.query_map([ITEM_OVERHEAD_BYTES.cast_signed()], |row| {
        let owner = HistoryOwner { tenant: row.get(0)?, is_bulk: row.get(1)? };
        Ok((owner, row.get::<_, i64>(2)?.unsigned_abs()))
    })?;
    Ok(sizes.collect::<Result<_, _>>()?)
}

fn choose_owner(sizes: &OwnerSizes) -> Option<HistoryOwner> {
    let mut totals = BTreeMap::<&str, u64>::new();
    for (owner, bytes) in sizes {
        *totals.entry(&owner.tenant).or_default() += bytes;
    }
    let (tenant, total) = totals.into_iter().max_by_key(|(_, total)| *total)?;
    let bulk = HistoryOwner { tenant: tenant.to_owned(), is_bulk: true };
    let is_bulk = sizes.get(&bulk).is_some_and(|bytes| *bytes > total * BULK_KEPT_PERCENT / 100);
    Some(HistoryOwner { is_bulk, ..bulk })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owner(tenant: &str, is_bulk: bool) -> HistoryOwner {
        HistoryOwner { tenant: tenant.to_owned(), is_bulk }
    }

    #[test]
    fn the_largest_tenant_gives_way_and_its_bulk_series_first() {
        let choose = |equipment, bulk, other| {
            let sizes = [(owner("a", false), equipment), (owner("a", true), bulk), (owner("b", true), other)];
            choose_owner(&sizes.into())
        };
        assert_eq!(choose(800, 200, 900), Some(owner("a", true)));
        assert_eq!(choose(900, 100, 900), Some(owner("a", false)));
        assert_eq!(choose(400, 400, 900), Some(owner("b", true)));
        assert_eq!(choose_owner(&OwnerSizes::new()), None);
    }
}
