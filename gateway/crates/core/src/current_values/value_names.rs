//! Finds stored values by name, whichever input or API has stored them.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::TryStreamExt as _;
use sqlx::SqliteExecutor;
use tidegate_base::reading::ValueName;
use tidegate_store::Snapshot;

use crate::App;
use crate::device_data::table_mapping::id_list;
use crate::discrete::ONLINE;

/// A faulty device can have any number of values. Only this many are read.
const MAX_NAMES: i64 = 10_000;

/// The names of a device's values, each with whether the value is a text.
pub async fn of_device(store: impl SqliteExecutor<'_>, device: u64) -> sqlx::Result<Vec<(String, bool)>> {
    let sql = "SELECT name, json_type(json) = 'text' FROM discrete_value WHERE source = ?1 UNION ALL
               SELECT iif(fragment = name, name, fragment || '.' || name), 0 FROM measurement_series WHERE source = ?1
               UNION SELECT iif(fragment = name, name, fragment || '.' || name), 0 FROM current_number
               WHERE device = ?1 AND doubts = 0
               UNION SELECT name, json_type(json) = 'text' FROM retained_value WHERE device = ?1 LIMIT ?2";
    sqlx::query_as(sql).bind(device.cast_signed()).bind(MAX_NAMES).fetch_all(store).await
}

/// Calls `visit` for each name that is stored or described for one of these devices. A name can come more than once.
pub async fn for_each(app: &App, devices: &[u64], mut visit: impl FnMut(u64, ValueName<'_>)) -> sqlx::Result<()> {
    let sql = "WITH own AS (SELECT value FROM json_each(?))
               SELECT source, fragment, name FROM measurement_series WHERE source IN own
               UNION ALL SELECT source, name, name FROM discrete_value WHERE source IN own
               UNION ALL SELECT source, name, name FROM unavailable_value WHERE source IN own
               UNION ALL SELECT device, name, name FROM retained_value WHERE device IN own
               UNION ALL SELECT device, name, name FROM value_description WHERE device IN own";
    let mut rows = sqlx::query_as::<_, (u64, String, String)>(sql).bind(id_list(devices)).fetch(&app.store);
    while let Some((device, fragment, series)) = rows.try_next().await? {
        visit(device, ValueName { fragment: &fragment, series: &series });
    }
    Ok(())
}

/// The devices of all tenants that have a value with one of these names.
pub async fn devices_with(store: impl SqliteExecutor<'_>, names: &[&str]) -> sqlx::Result<Vec<u64>> {
    let sql = "SELECT source FROM measurement_series
               WHERE iif(fragment = name, name, fragment || '.' || name) IN (SELECT value FROM json_each(?1))
               UNION SELECT device FROM current_number
               WHERE iif(fragment = name, name, fragment || '.' || name) IN (SELECT value FROM json_each(?1))
               UNION SELECT device FROM retained_value WHERE name IN (SELECT value FROM json_each(?1))
               UNION SELECT source FROM discrete_value WHERE name IN (SELECT value FROM json_each(?1))";
    sqlx::query_scalar(sql).bind(serde_json::json!(names).to_string()).fetch_all(store).await
}

/// The value `online` of those devices that have it.
pub async fn reported_online(app: &App, devices: &[u64]) -> sqlx::Result<BTreeMap<u64, bool>> {
    let sql = "SELECT id, state = 'true' FROM (
                 SELECT wanted.value AS id, coalesce(
                   (SELECT own.json FROM discrete_value AS own WHERE source = wanted.value AND name = ?2),
                   (SELECT own.json FROM retained_value AS own WHERE device = wanted.value AND name = ?2)) AS state
                 FROM json_each(?1) AS wanted)
               WHERE state IN ('true', 'false')";
    let rows: Vec<(u64, bool)> = sqlx::query_as(sql).bind(id_list(devices)).bind(ONLINE).fetch_all(&app.store).await?;
    Ok(rows.into_iter().collect())
}

/// The on/off values that devices have announced. Their numbers, 1 and 0, are only copies for outputs.
pub async fn announced_on_off(
    store: impl SqliteExecutor<'_>,
    devices: &[u64],
) -> sqlx::Result<BTreeSet<(u64, String)>> {
    if devices.is_empty() {
        return Ok(BTreeSet::new());
    }
    let sql = "SELECT source, name FROM discrete_value AS own
               WHERE source IN (SELECT value FROM json_each(?)) AND own.json IN ('true', 'false')
               AND EXISTS (SELECT 1 FROM value_description WHERE device = own.source AND name = own.name)";
    let rows: Vec<(u64, String)> = sqlx::query_as(sql).bind(id_list(devices)).fetch_all(store).await?;
    Ok(rows.into_iter().collect())
}

/// The fragment and series of the saved numbers that are displayed as `name`. Their history may have expired.
pub(crate) async fn saved_series(app: &App, device: u64, name: &str) -> sqlx::Result<Vec<(String, String)>> {
    let sql = "SELECT fragment, name FROM current_number
               WHERE device = ? AND doubts = 0 AND iif(fragment = name, name, fragment || '.' || name) = ?";
    sqlx::query_as(sql).bind(device.cast_signed()).bind(name).fetch_all(&app.store).await
}

/// Whether the name has an on/off or text value, a change, an outage, a retained value, a description or a pin.
pub(crate) fn exists_outside_measurements(snapshot: &Snapshot, device: u64, name: &str) -> rusqlite::Result<bool> {
    let sql = "SELECT 1 FROM discrete_value WHERE source = ?1 AND name = ?2
               UNION ALL SELECT 1 FROM value_change WHERE source = ?1 AND name = ?2
               UNION ALL SELECT 1 FROM unavailable_value WHERE source = ?1 AND name = ?2
               UNION ALL SELECT 1 FROM retained_value WHERE device = ?1 AND name = ?2
               UNION ALL SELECT 1 FROM value_description WHERE device = ?1 AND name = ?2
               UNION ALL SELECT 1 FROM pinned_value WHERE device = ?1 AND name = ?2";
    snapshot.prepare_cached(sql)?.exists((device.cast_signed(), name))
}
