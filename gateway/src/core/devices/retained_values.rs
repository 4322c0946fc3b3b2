//! Current values without history, from the retained states that an input reads when it starts.
//!
//! Such a state can be months old. So it is no measurement and no sign of life, and it is current only while the device
//! has not reported that value. Reading the same state again writes nothing.

use std::collections::BTreeMap;

use futures_util::TryStreamExt as _;
use sqlx::SqlitePool;

use super::descriptions::MAX_DESCRIBED_VALUES;
use crate::base::reading::for_each_reading;
use crate::core::device_data::table_mapping::id_list;
use crate::core::error::ApiError;
use crate::core::measurements::value_search::CurrentValue;
use crate::core::paging::check_value_bytes;
use crate::core::reported::ReportedValues;
use crate::store::{Statement, Value};

/// Adds the statements that store the values.
pub(crate) fn write(device: u64, reported: ReportedValues<'_>, out: &mut Vec<Statement>) {
    match reported {
        ReportedValues::Measurement(measurement) => {
            let body = format!("{{{}}}", String::from_utf8_lossy(&measurement.body));
            let parsed = for_each_reading(device, measurement.time_ms, &body, |reading| {
                out.extend(CurrentValue::from_reading(&reading).map(|value| statement(device, value)));
                Ok(())
            });
            parsed.expect("invariant: the measurement has been validated");
        }
        ReportedValues::Discrete(report) => {
            for (name, value) in report.values.iter().cloned() {
                out.push(statement(device, CurrentValue::from_discrete(name, value, report.time_ms)));
            }
        }
    }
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
        let value = CurrentValue { fragment: name.clone(), series: name, data, unit, time_ms, is_retained: true };
        by_device.entry(device).or_default().push(value);
    }
    Ok(by_device)
}
