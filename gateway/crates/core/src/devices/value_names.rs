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
    if values.is_empty() {
        return Ok(Vec::new());
    }
    // Commands wait for this query, so it looks up primary keys instead of reading all series of each device.
    let mut by_fragment = BTreeMap::<&str, BTreeMap<&str, Vec<u64>>>::new();
    for (device, name) in values {
        for (fragment, series) in stored_forms(name) {
            by_fragment.entry(fragment).or_default().entry(series).or_default().push(*device);
        }
    }
    let sql = "SELECT DISTINCT source FROM json_each(?) AS fragments CROSS JOIN json_each(fragments.value) AS series
               CROSS JOIN json_each(series.value) AS device CROSS JOIN measurement_series
               ON source = device.value AND fragment = fragments.key AND name = series.key";
    sqlx::query_scalar(sql).bind(serde_json::json!(by_fragment).to_string()).fetch_all(store).await
}

/// Each pair of fragment and series that is displayed as `name`.
fn stored_forms(name: &str) -> impl Iterator<Item = (&str, &str)> {
    let splits = name.match_indices('.').map(|(dot, _)| (&name[..dot], &name[dot + 1..]));
    splits.filter(|(fragment, series)| fragment != series).chain([(name, name)])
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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use sqlx::{Connection as _, SqliteConnection};

    use super::*;

    #[tokio::test]
    async fn a_number_is_found_only_by_its_displayed_name() {
        let mut store = SqliteConnection::connect("sqlite::memory:").await.unwrap();
        let sql = "CREATE TABLE measurement_series(source INTEGER, fragment TEXT, name TEXT);
                   INSERT INTO measurement_series
                   VALUES (1, 'a', 'a'), (2, 'a', 'b.c'), (3, 'a.b', 'c'), (4, 'a.b.c', 'a.b.c'), (5, 'a', 'a')";
        sqlx::raw_sql(sql).execute(&mut store).await.unwrap();
        for (name, expected) in [("a", vec![1]), ("a.b.c", vec![2, 3, 4]), ("a.a", vec![]), ("c", vec![])] {
            let mut found = having_number(&mut store, &[1, 2, 3, 4].map(|device| (device, name))).await.unwrap();
            found.sort_unstable();
            assert_eq!(found, expected, "{name}");
        }
    }
}
