//! Reads and deletions that take several steps over many chunks.

use serde_json::{Value, json};

use super::{DAY_MS, MEASUREMENTS, compact, days_ago, post_all, reading, select_number, time_text};
use crate::harness::Gateway;

async fn get_json(gateway: &Gateway, path: &str) -> Value {
    gateway.get(path).await.expect(200).json()
}

#[tokio::test]
async fn value_last_seen_a_year_ago_is_current_until_it_is_deleted() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    let mut measurements =
        vec![reading(&device, "rare", days_ago(500), 1.5), reading(&device, "rare", days_ago(450), 2.5)];
    measurements.extend((1..14).map(|month| reading(&device, "flow", days_ago(31 * month), 0.5)));
    post_all(&gateway, &measurements).await;
    assert_eq!(compact(&gateway).await["sealed"], 15);
    // Released versions did not record the time of the measurement that a series points to.
    let forget_times = sqlx::raw_sql("UPDATE measurement_series SET time = 9223372036854775807");
    forget_times.execute(&mut gateway.database().await).await.unwrap();

    for expected in [Some(2.5), Some(1.5), None] {
        let status = get_json(&gateway, &format!("/tidegate/v1/devices/id:{device}")).await;
        assert_eq!(status["values"]["rare"]["value"], json!(expected), "{status}");
        assert_eq!(status["incomplete"], Value::Null);
        let supported = get_json(&gateway, &format!("/inventory/managedObjects/{device}/supportedMeasurements")).await;
        let names = if expected.is_some() { json!(["flow", "rare"]) } else { json!(["flow"]) };
        assert_eq!(supported["c8y_SupportedMeasurements"], names);
        let newest = get_json(&gateway, &format!("{MEASUREMENTS}?type=rare")).await;
        if let Some(id) = newest["measurements"][0]["id"].as_str() {
            gateway.call("DELETE", &format!("{MEASUREMENTS}/{id}")).await.expect(204);
        }
    }
}

#[tokio::test]
async fn bulk_deletion_continues_over_more_chunks_than_one_commit_takes() {
    let gateway = Gateway::start().await;
    let start_ms = days_ago(300);
    let mut measurements = Vec::new();
    for name in ["a", "b", "c", "d", "e"] {
        let device = gateway.device(name).await;
        for month in 0..8 {
            measurements
                .extend(["kept", "deleted"].map(|kind| reading(&device, kind, start_ms + 31 * month * DAY_MS, 1.0)));
        }
    }
    post_all(&gateway, &measurements).await;
    compact(&gateway).await;
    assert_eq!(select_number(&gateway, "SELECT count(*) FROM measurement_chunk").await, 40);

    let after_first_month = time_text(start_ms + 1);
    gateway.call("DELETE", &format!("{MEASUREMENTS}?type=deleted&dateFrom={after_first_month}")).await.expect(204);
    for (kind, total) in [("kept", 40), ("deleted", 5)] {
        let page = get_json(&gateway, &format!("{MEASUREMENTS}?type={kind}&withTotalElements=true")).await;
        assert_eq!(page["statistics"]["totalElements"], total, "{kind}");
    }
}
