//! Writes the table `forecast`, which lists the stored readings that become current later.

use tidegate_store::{Statement, Value};

use crate::device_data::object::Arrival;

/// Schedules a measurement, or a row of `value_change`.
pub(crate) fn schedule_statement(device: u64, time_ms: i64, id: u64, arrival: Arrival) -> Statement {
    let values = [time_ms, id.cast_signed(), device.cast_signed(), (!arrival.is_late).into()].map(Value::Int).to_vec();
    Statement { sql: "INSERT OR IGNORE INTO forecast(time, id, device, fires_rules) VALUES (?, ?, ?, ?)", values }
}

/// Keeps the stored forecasts of a device from becoming current.
pub(crate) fn cancel_statement(device: u64) -> Statement {
    Statement { sql: "DELETE FROM forecast WHERE device = ?", values: vec![Value::Int(device.cast_signed())] }
}
