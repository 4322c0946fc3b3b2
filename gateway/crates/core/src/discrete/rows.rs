//! Reads and writes the tables `discrete_value`, `unavailable_value` and `value_change`.

use std::ops::Range;

use futures_util::TryStreamExt as _;
use tidegate_base::message::Tenant;
use tidegate_base::reading::DiscreteValue;
use tidegate_server::http::shared_state::SharedState;
use tidegate_store::{Statement, Value};

use super::device_state::{DiscreteStates, UpdateKind, ValueState, ValueUpdate};
use crate::current_values::schedule::schedule_statement;
use crate::device_data::list::ListResult;
use crate::device_data::object::Timing;
use crate::device_data::table_mapping::id_list;
use crate::error::ApiError;
use crate::paging::{PageRequest, check_value_bytes};

/// Loads the states of those devices that have discrete values.
pub(super) async fn load_states(app: &SharedState, devices: &[u64]) -> Result<DiscreteStates, ApiError> {
    let mut states = DiscreteStates::new();
    if devices.is_empty() {
        return Ok(states);
    }
    // A row without JSON is an outage.
    let sql = "SELECT source, name, time, json, 0 FROM discrete_value WHERE source IN (SELECT value FROM json_each(?1))
               UNION ALL SELECT source, name, time, NULL, EXISTS (
                 SELECT 1 FROM measurement_series
                 WHERE source = outage.source AND iif(fragment = name, name, fragment || '.' || name) = outage.name)
               FROM unavailable_value AS outage WHERE source IN (SELECT value FROM json_each(?1))";
    let query = sqlx::query_as::<_, (u64, String, i64, Option<String>, bool)>(sql);
    let mut rows = query.bind(id_list(devices)).fetch(&app.store);
    let mut bytes = 0;
    while let Some((device, name, time_ms, json, has_numbers)) = rows.try_next().await? {
        if let Some(json) = json {
            // The next report replaces a damaged row.
            let Ok(value) = serde_json::from_str(&json) else { continue };
            let state = ValueState::written(name, value, time_ms);
            bytes += state.bytes();
            states.entry(device).or_default().values.push(state);
        } else {
            bytes += size_of::<String>() + name.len();
            states.entry(device).or_default().outages.load(name, time_ms, has_numbers);
        }
        check_value_bytes(bytes)?;
    }
    Ok(states)
}

/// Adds the statements for an update that is written. `id` is for its row in the history.
pub(super) fn write(tenant: &Tenant, id: u64, update: ValueUpdate<'_>, kind: UpdateKind, out: &mut Vec<Statement>) {
    let source = Value::Int(update.device.cast_signed());
    let json = serde_json::to_string(update.value).expect("invariant: booleans and strings serialize");
    let mut values = vec![source, Value::Text(update.name.to_owned()), Value::Int(update.time_ms), Value::Text(json)];
    if kind == UpdateKind::Recovery {
        out.push(end_outage_statement(update.device, update.name));
    }
    if kind == UpdateKind::Outage {
        let sql = "INSERT INTO unavailable_value(source, name, time) VALUES (?, ?, ?)
                   ON CONFLICT DO UPDATE SET time = excluded.time";
        out.push(Statement { sql, values: values[..3].to_vec() });
    } else if kind == UpdateKind::Forecast {
        out.push(schedule_statement(update.device, update.time_ms, id, update.arrival));
    } else if kind != UpdateKind::BackDated {
        let sql = "INSERT INTO discrete_value(source, name, time, json) VALUES (?, ?, ?, ?)
                   ON CONFLICT DO UPDATE SET time = excluded.time, json = excluded.json";
        out.push(Statement { sql, values: values.clone() });
    }
    if let UpdateKind::Replacement(name) = kind {
        out.push(replace_statement(update.device, &name, None));
    }
    if update.arrival.timing == Timing::Due {
        return;
    }
    let dated = match update.arrival.timing {
        Timing::Corrected { ahead_ms } => Value::Int(update.time_ms + ahead_ms),
        _ => Value::Null,
    };
    values.extend([Value::Int(id.cast_signed()), Value::Text(tenant.as_str().to_owned()), dated]);
    let sql = "INSERT INTO value_change(source, name, time, json, id, tenant, dated) VALUES (?, ?, ?, ?, ?, ?, ?)";
    out.push(Statement { sql, values });
}

/// Gives a current value another time and JSON, or deletes it.
pub(crate) fn replace_statement(device: u64, name: &str, row: Option<(i64, String)>) -> Statement {
    let mut values = vec![Value::Int(device.cast_signed()), Value::Text(name.to_owned())];
    let Some((time_ms, json)) = row else {
        return Statement { sql: "DELETE FROM discrete_value WHERE source = ? AND name = ?", values };
    };
    values.extend([Value::Int(time_ms), Value::Text(json)]);
    Statement { sql: "UPDATE discrete_value SET time = ?3, json = ?4 WHERE source = ?1 AND name = ?2", values }
}

pub(crate) fn end_outage_statement(device: u64, name: &str) -> Statement {
    let values = vec![Value::Int(device.cast_signed()), Value::Text(name.to_owned())];
    Statement { sql: "DELETE FROM unavailable_value WHERE source = ? AND name = ?", values }
}

/// Returns the times and values on one page of a value's history, newest first, without its outages.
pub async fn list_changes(
    app: &SharedState,
    device: u64,
    name: &str,
    times: Range<i64>,
    page: PageRequest,
) -> sqlx::Result<ListResult<(i64, DiscreteValue)>> {
    let sql = "SELECT time, json FROM value_change WHERE source = ? AND name = ? AND time >= ? AND time < ?
               AND json != 'null' ORDER BY time DESC, id DESC LIMIT ? OFFSET ?";
    let mut connection = app.long_reads.begin().await?;
    let mut rows: Vec<(i64, String)> = sqlx::query_as(sql)
        .bind(device.cast_signed())
        .bind(name)
        .bind(times.start)
        .bind(times.end)
        .bind(i64::from(page.size) + 1)
        .bind(page.offset().cast_signed())
        .fetch_all(&mut *connection)
        .await?;
    let has_more = rows.len() > page.size as usize;
    rows.truncate(page.size as usize);
    let mut total = None;
    if page.wants_total() {
        let sql = "SELECT count(*) FROM value_change WHERE source = ? AND name = ? AND time >= ? AND time < ?
                   AND json != 'null'";
        let query = sqlx::query_scalar(sql).bind(device.cast_signed()).bind(name).bind(times.start).bind(times.end);
        let count: i64 = query.fetch_one(&mut *connection).await?;
        total = Some(count.cast_unsigned());
    }
    let changes = rows.into_iter().filter_map(|(time_ms, json)| Some((time_ms, serde_json::from_str(&json).ok()?)));
    Ok(ListResult { objects: changes.collect(), has_more, total })
}
