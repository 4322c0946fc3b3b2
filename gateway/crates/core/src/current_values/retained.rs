//! Current values without history, from the retained states that an input reads when it starts.
//!
//! Such a state can be months old. So it changes neither history nor `lastSeen`, and is current only while the device
//! has not reported that value. Reading the same state again writes nothing.

use std::collections::BTreeMap;

use futures_util::TryStreamExt as _;
use sqlx::SqlitePool;
use tidegate_base::reading::ValueName;
use tidegate_store::{Statement, Value};

use super::value::CurrentValue;
use crate::device_data::table_mapping::id_list;
use crate::devices::descriptions::MAX_DESCRIBED_VALUES;
use crate::error::ApiError;
use crate::paging::check_value_bytes;
use crate::reported::ReportedValues;

/// Stores only the last value of each name. Otherwise an on/off value and its number would replace each other.
pub(crate) fn statements<'a>(reported: impl Iterator<Item = (u64, ReportedValues<'a>)>) -> Vec<Statement> {
    let mut latest = BTreeMap::new();
    for (device, values) in reported {
        values.for_each(|reading| {
            if let Some(value) = CurrentValue::from_reading(reading, values.time_ms()) {
                latest.insert((device, reading.name.to_string()), statement(device, value));
            }
        });
    }
    latest.into_values().collect()
}

fn statement(device: u64, value: CurrentValue) -> Statement {
    let sql = "INSERT INTO retained_value(device, name, time, json, unit)
               SELECT * FROM (SELECT id, ? AS name, ?, ?, ? FROM managed_object WHERE id = ?) AS added
               WHERE (SELECT count(*) FROM retained_value WHERE device = added.id AND name != added.name) < ?
               ON CONFLICT DO UPDATE SET time = excluded.time, json = excluded.json, unit = excluded.unit
               WHERE (json, unit) != (excluded.json, excluded.unit)";
    let values = vec![
        Value::Text(value.name().to_string()),
        Value::Int(value.time_ms),
        Value::Text(serde_json::to_string(&value.data).expect("invariant: a value serializes")),
        Value::Text(value.unit),
        Value::Int(device.cast_signed()),
        Value::Int(MAX_DESCRIBED_VALUES as i64),
    ];
    Statement { sql, values }
}

pub(crate) fn delete_statement(device: u64, name: &str) -> Statement {
    let values = vec![Value::Int(device.cast_signed()), Value::Text(name.to_owned())];
    Statement { sql: "DELETE FROM retained_value WHERE device = ? AND name = ?", values }
}

/// Loads the retained values of those devices that have some.
pub(super) async fn load(store: &SqlitePool, devices: &[u64]) -> Result<BTreeMap<u64, Vec<CurrentValue>>, ApiError> {
    let sql = "SELECT device, name, time, json, unit FROM retained_value
               WHERE device IN (SELECT value FROM json_each(?))";
    let mut rows = sqlx::query_as::<_, (u64, String, i64, String, String)>(sql).bind(id_list(devices)).fetch(store);
    let mut by_device = BTreeMap::<u64, Vec<CurrentValue>>::new();
    let mut bytes = 0;
    while let Some((device, name, time_ms, json, unit)) = rows.try_next().await? {
        bytes += size_of::<CurrentValue>() + 2 * name.len() + json.len() + unit.len();
        check_value_bytes(bytes)?;
        // The input's next start replaces a damaged row.
        let Ok(data) = serde_json::from_str(&json) else { continue };
        let value = CurrentValue::new(ValueName { fragment: &name, series: &name }, data, unit, time_ms);
        by_device.entry(device).or_default().push(CurrentValue { is_retained: true, ..value });
    }
    Ok(by_device)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use tidegate_base::config::StoreConfig;
    use tidegate_base::reading::DiscreteValue;
    use tidegate_store::{Store, Transaction};

    use super::*;
    use crate::devices::descriptions::{self, ValueDescription, describe_statement, forget_statement};

    async fn commit(store: &mut Store, statements: Vec<Statement>) {
        store.writer.commit(&Transaction { statements, ..Transaction::default() }).await.unwrap();
    }

    fn retain(name: &str, is_on: bool, time_ms: i64) -> Statement {
        statement(1, CurrentValue::from_discrete(name, DiscreteValue::OnOff(is_on), time_ms))
    }

    #[tokio::test]
    async fn rows_are_limited_rewritten_only_for_a_change_and_deleted_with_their_device() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = Store::open(dir.path(), &StoreConfig::default()).await.unwrap();
        let plain = |sql| Statement { sql, values: Vec::new() };
        let describe = |name: &str| describe_statement(1, name, &ValueDescription::default());
        let mut statements = vec![plain("INSERT INTO managed_object VALUES (1, 'edge', NULL, 0, 0, x'')")];
        for index in 0..=MAX_DESCRIBED_VALUES {
            let name = format!("{index:04}");
            statements.extend([describe(&name), retain(&name, true, 10)]);
        }
        statements.extend([retain("0000", true, 20), retain("0001", false, 20), forget_statement(1, "0002")]);
        commit(&mut store, statements).await;
        let values = &load(&store.readers, &[1]).await.unwrap()[&1];
        assert_eq!((values.len(), values[0].time_ms, values[1].time_ms), (MAX_DESCRIBED_VALUES - 1, 10, 20));
        assert_eq!(descriptions::load_announced(&store.readers, &[1]).await.unwrap()[&1].values.len(), values.len());

        commit(&mut store, vec![plain("DELETE FROM managed_object"), describe("late"), retain("late", true, 30)]).await;
        assert!(load(&store.readers, &[1]).await.unwrap().is_empty());
        assert!(descriptions::load_announced(&store.readers, &[1]).await.unwrap().is_empty());
    }
}
