//! The InfluxDB API. `tests/peers/` compares it with InfluxDB, and runs InfluxDB's clients.

mod access;
mod devices;
pub(crate) mod import;
mod policies;
mod queries;
mod writes;

use serde_json::Value;

use crate::harness::{Gateway, GatewayBuilder, TestRequest};

/// Starts a gateway with the database `db`.
pub(crate) async fn start(builder: GatewayBuilder) -> Gateway {
    let gateway = builder.start().await;
    rows(&gateway, "CREATE DATABASE db").await;
    gateway
}

/// Writes lines with times in nanoseconds to `db`.
pub(crate) fn write(gateway: &Gateway, lines: &str) -> TestRequest {
    gateway.call("POST", "/influx/write?db=db").body("text/plain", lines.to_owned())
}

/// Queries `db`, with times in nanoseconds.
pub(crate) fn query(gateway: &Gateway, text: &str) -> TestRequest {
    let encoded: String = text.bytes().map(|byte| format!("%{byte:02X}")).collect();
    gateway
        .call("POST", "/influx/query?db=db&epoch=ns")
        .body("application/x-www-form-urlencoded", format!("q={encoded}"))
}

/// The values of the first series of a query that succeeds, or null if it has none.
pub(crate) async fn rows(gateway: &Gateway, text: &str) -> Value {
    let result = query(gateway, text).await.expect(200).json()["results"][0].take();
    assert!(result["error"].is_null(), "{text}: {result}");
    result["series"][0]["values"].clone()
}

/// Midnight some days ago, in nanoseconds.
pub(crate) fn days_ago_ns(days: i64) -> i64 {
    crate::storage::history::days_ago(days) * 1_000_000
}
