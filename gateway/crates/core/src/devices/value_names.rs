//! Finds stored values by name, whichever input or API has stored them.

use std::collections::{BTreeMap, BTreeSet};

use sqlx::SqliteExecutor;

use crate::device_data::table_mapping::id_list;

/// A faulty device can have any number of values. Only this many are read.
const MAX_NAMES: i64 = 10_000;

/// The names of a device's values, each with whether the value is a text.
pub async fn of_device(store: impl SqliteExecutor<'_>, device: u64) -> sqlx::Result<Vec<(String, bool)>> {
    let sql = "SELECT name, json_type(json) = 'text' FROM discrete_value WHERE source = ?1 UNION ALL
               SELECT iif(fragment = name, name, fragment || '.' || name), 0 FROM measurement_series WHERE source = ?1
               UNION SELECT name, json_type(json) = 'text' FROM retained_value WHERE device = ?1 LIMIT ?2";
    sqlx::query_as(sql).bind(device.cast_signed()).bind(MAX_NAMES).fetch_all(store).await
}

/// The devices of all tenants that have a value with one of these names.
pub async fn devices_with(store: impl SqliteExecutor<'_>, names: &[&str]) -> sqlx::Result<Vec<u64>> {
    let sql = "SELECT source FROM measurement_series
               WHERE iif(fragment = name, name, fragment || '.' || name) IN (SELECT value FROM json_each(?1))
               UNION SELECT device FROM retained_value WHERE name IN (SELECT value FROM json_each(?1))
               UNION SELECT source FROM discrete_value WHERE name IN (SELECT value FROM json_each(?1))";
    sqlx::query_scalar(sql).bind(serde_json::json!(names).to_string()).fetch_all(store).await
}

/// The devices that have stored a number under the name that they are listed with.
pub(super) async fn having_number(store: impl SqliteExecutor<'_>, values: &[(u64, &str)]) -> sqlx::Result<Vec<u64>> {
    // With a list of pairs, SQLite would parse a pair again for each series of its device.
    let mut devices_by_name = BTreeMap::<&str, Vec<u64>>::new();
    for (device, name) in values {
        devices_by_name.entry(name).or_default().push(*device);
    }
    let sql = "SELECT DISTINCT source FROM json_each(?) AS wanted CROSS JOIN json_each(wanted.value) AS device
               CROSS JOIN measurement_series ON source = device.value
               WHERE iif(fragment = name, name, fragment || '.' || name) = wanted.key";
    sqlx::query_scalar(sql).bind(serde_json::json!(devices_by_name).to_string()).fetch_all(store).await
}

/// The on/off values that devices have announced. Their numbers, 1 and 0, are only copies for outputs.
pub async fn announced_on_off(
    store: impl SqliteExecutor<'_>,
    devices: &[u64],
) -> sqlx::Result<BTreeSet<(u64, String)>> {
    let sql = "SELECT source, name FROM discrete_value AS own
               WHERE source IN (SELECT value FROM json_each(?)) AND own.json IN ('true', 'false')
               AND EXISTS (SELECT 1 FROM value_description WHERE device = own.source AND name = own.name)";
    let rows: Vec<(u64, String)> = sqlx::query_as(sql).bind(id_list(devices)).fetch_all(store).await?;
    Ok(rows.into_iter().collect())
}
