//! The totals that need the database: devices, open alarms and the store's usage.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use sqlx::SqlitePool;
use tidegate_base::message::Tenant;
use tidegate_feature::Gateway;
use tidegate_monitoring::status;
use tidegate_monitoring::store_forecast::StoreUsage;
use tidegate_server::access::{Principal, Role};
use tidegate_store::refresh_damaged_chunks;
use tokio::time::timeout;

/// Totals are reused for this multiple of the time that reading them took. So a small site sees changes at once, and
/// a large one spends about half a percent of a core.
const REUSE_FACTOR: u32 = 200;
const MAX_REUSE: Duration = Duration::from_secs(10);
/// The overview must also work when the database does not respond.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Reads only an index.
const COUNT_DEVICES: &str = r#"SELECT count(*) FROM managed_object_key WHERE tenant = ?1 AND shape IN
    (SELECT id FROM managed_object_shape WHERE tenant = ?1 AND instr(names, '"c8y_IsDevice"') > 0)"#;
/// The index has only open alarms. The one by tenant also has the cleared ones, which can be millions.
const COUNT_OPEN_ALARMS: &str = "SELECT count(*) FILTER (WHERE severity = 'CRITICAL'),
        count(*) FILTER (WHERE severity = 'MAJOR'), count(*) FILTER (WHERE severity = 'MINOR'),
        count(*) FILTER (WHERE severity = 'WARNING')
    FROM alarm INDEXED BY alarm_open_severity WHERE status <> 'CLEARED' AND tenant = ?";

/// A total is `None` if the user may not see it, or if it could not be read.
#[derive(Clone, Copy, Default)]
pub(super) struct StoredTotals {
    pub(super) devices: Option<u64>,
    /// By severity, most severe first.
    pub(super) open_alarms: Option<[u64; 4]>,
    pub(super) usage: Option<StoreUsage>,
}

/// The totals of each tenant, with the time until which they are reused.
#[derive(Default)]
pub(super) struct StoredTotalsCache(Mutex<HashMap<Tenant, (StoredTotals, Instant)>>);

impl StoredTotalsCache {
    pub(super) async fn get(&self, app: &Gateway, user: &Principal) -> StoredTotals {
        let (sees_devices, sees_alarms) = (user.allows(Role::InventoryRead), user.allows(Role::AlarmRead));
        let sees_usage = status::sees_all_tenants(user);
        if !(sees_devices || sees_alarms || sees_usage) {
            return StoredTotals::default();
        }
        let StoredTotals { devices, open_alarms, usage } = self.get_or_read(app, &user.tenant).await;
        StoredTotals {
            devices: devices.filter(|_| sees_devices),
            open_alarms: open_alarms.filter(|_| sees_alarms),
            usage: usage.filter(|_| sees_usage),
        }
    }

    async fn get_or_read(&self, app: &Gateway, tenant: &Tenant) -> StoredTotals {
        let started = Instant::now();
        {
            let mut cached = self.0.lock();
            cached.retain(|_, (_, until)| started < *until);
            if let Some((totals, _)) = cached.get(tenant) {
                return *totals;
            }
        }
        let counts = timeout(READ_TIMEOUT, read_counts(&app.store, tenant)).await.ok().and_then(Result::ok);
        let (devices, open_alarms) = counts.unzip();
        refresh_damaged_chunks(&app.store).await;
        let totals = StoredTotals { devices, open_alarms, usage: StoreUsage::read(app).await };
        let until = Instant::now() + MAX_REUSE.min(started.elapsed() * REUSE_FACTOR);
        self.0.lock().insert(tenant.clone(), (totals, until));
        totals
    }
}

async fn read_counts(store: &SqlitePool, tenant: &Tenant) -> sqlx::Result<(u64, [u64; 4])> {
    let mut connection = store.acquire().await?;
    let devices = sqlx::query_scalar(COUNT_DEVICES).bind(tenant.as_str()).fetch_one(&mut *connection).await?;
    let alarms: (u64, u64, u64, u64) =
        sqlx::query_as(COUNT_OPEN_ALARMS).bind(tenant.as_str()).fetch_one(&mut *connection).await?;
    Ok((devices, alarms.into()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use tidegate_base::config::StoreConfig;
    use tidegate_store::Store;

    use super::*;

    #[tokio::test]
    async fn counts_use_their_indexes() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), &StoreConfig::default()).await.unwrap();
        for (sql, expected) in [
            (COUNT_DEVICES, "COVERING INDEX managed_object_key_shape (tenant=? AND shape=?)"),
            (COUNT_OPEN_ALARMS, "INDEX alarm_open_severity"),
        ] {
            let query = sqlx::query_as(sqlx::AssertSqlSafe(format!("EXPLAIN QUERY PLAN {sql}"))).bind("edge");
            let plan: Vec<(i64, i64, i64, String)> = query.fetch_all(&store.readers).await.unwrap();
            assert!(plan.iter().any(|step| step.3.contains(expected)), "{plan:?}");
        }
    }
}
