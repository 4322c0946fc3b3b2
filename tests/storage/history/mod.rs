//! Sealed history, its retention, and the history query.

mod damage;
mod equivalence;
mod export;
mod import;
mod mending;
pub(crate) mod query;
mod random_requests;
mod reads;
mod record;
mod retention;
pub(crate) mod sample;
mod sealing;
mod statistics;

use jiff::Timestamp;
use serde_json::{Value, json};

use crate::harness::Gateway;

pub(crate) const MEASUREMENTS: &str = "/measurement/measurements";
pub(crate) const HOUR_MS: i64 = 3_600_000;
pub(crate) const DAY_MS: i64 = 24 * HOUR_MS;

/// Midnight UTC, `days` before today, in milliseconds since 1970.
pub(crate) fn days_ago(days: i64) -> i64 {
    (Timestamp::now().as_millisecond() / DAY_MS - days) * DAY_MS
}

/// Formats a time as `2021-09-03T12:29:01.664Z`.
pub(crate) fn time_text(time_ms: i64) -> String {
    format!("{:.3}", Timestamp::from_millisecond(time_ms).unwrap())
}

/// A measurement with one value. Its type, fragment and series are all `name`.
pub(crate) fn reading(device: &str, name: &str, time_ms: i64, number: f64) -> Value {
    json!({"source": {"id": device}, "type": name, "time": time_text(time_ms), name: {name: {"value": number}}})
}

/// Stores measurements with bulk requests.
pub(crate) async fn post_all(gateway: &Gateway, measurements: &[Value]) {
    for batch in measurements.chunks(1000) {
        gateway.post(MEASUREMENTS, &json!({"measurements": batch})).await.expect(201);
    }
}

/// Seals all measurements that are older than a day, and returns the last line of the progress report.
pub(crate) async fn compact(gateway: &Gateway) -> Value {
    let report = gateway.call("POST", "/tidegate/v1/compact").await.expect(200).text();
    let result: Value = serde_json::from_str(report.lines().last().unwrap()).unwrap();
    assert_eq!(result["phase"], "done", "{report}");
    result
}

/// Runs a query that returns one integer, such as `SELECT count(*) FROM measurement_chunk`.
pub(crate) async fn select_number(gateway: &Gateway, sql: &'static str) -> i64 {
    sqlx::query_scalar(sql).fetch_one(&mut gateway.database().await).await.unwrap()
}
