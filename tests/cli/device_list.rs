//! What `tidegate device list` shows.

use serde_json::{Value, json};

use super::shell::{assert_fails, assert_prints, run};
use crate::devices::inputs::register_device;
use crate::harness::Gateway;

#[tokio::test]
async fn list_shows_the_start_of_the_values_unless_an_option_says_otherwise() {
    let gateway = Gateway::shared().await;
    let id = register_device(&gateway, "Pump", "p1").await;
    let measurement = gateway.measure(&id, "t", 7).await;

    let table = run(&gateway, "device list --no-values");
    assert!(table.starts_with(&format!("ID SERIAL NAME TYPE AVAILABILITY LAST MESSAGE\n{id} p1 Pump")), "{table}");
    assert!(table.ends_with("Z\n"), "the row ends with the time of the reading: {table}");
    assert_prints(&gateway, "device list", "c8y_Reading.R=7");

    let series: Value = (0..1000).map(|number| (format!("s{number}"), json!({"value": 1}))).collect();
    let wide = json!({"source": {"id": id}, "type": "t", "time": measurement["time"], "n".repeat(100): series});
    gateway.post_measurement(&wide).await.expect(201);
    assert_prints(&gateway, "device list --values", "…\n");
    let shown = run(&gateway, "device list");
    assert!(shown.ends_with("…\n") && shown.len() < 300, "{shown}");
}

#[tokio::test]
async fn number_from_the_list_selects_a_device_only_for_reading() {
    let gateway = Gateway::shared().await;
    let id = register_device(&gateway, "Pump", "p1").await;
    assert_prints(&gateway, &format!("device show {id}"), "name: Pump");

    register_device(&gateway, "Meter", &id).await;
    assert_prints(&gateway, &format!("device show {id}"), "name: Meter");
    assert_fails(&gateway, &format!("device delete {id}"), "with its history and alarms; add --yes");
    run(&gateway, &format!("device delete {id} --yes"));
    assert_fails(&gateway, &format!("device delete {id} --yes"), "number as in id:42");
}
