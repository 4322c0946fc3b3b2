//! A person's commands while the store takes no writes.

use serde_json::json;

use super::{FAN, Fan, expect_result, put_value, set};
use crate::cumulocity::uplink::{OPERATIONS, text};
use crate::harness::{Gateway, PASSWORD, event, eventually};
use crate::storage::crash::switches::FaultSwitches;

#[tokio::test]
async fn person_can_switch_on_a_read_only_store() {
    let switches = FaultSwitches::new();
    let mut gateway = switches.gateway().start().await;
    Fan::install(&gateway).await.0.disconnect().await;
    let stranger = gateway.tenant("plant").await;
    // After a start, even an object id needs a write.
    gateway.restart().await;
    let mut fan = Fan::connect(&gateway).await;
    let device = text(&gateway.get(FAN).await.json()["objectId"]);
    switches.fail_commits();
    gateway.call("POST", "/tidegate/v1/login").await.expect(200);

    put_value(&gateway, "Beep", &json!({"value": true})).await.expect_error(503, "rejects writes");
    let power = set(&gateway, "POWER", json!(true)).await;
    assert_eq!(fan.receive().await, "POWER ON");
    fan.0.publish("stat/fan/RESULT", 0, r#"{"POWER":"ON"}"#).await;
    assert_eq!(expect_result(&gateway, &power, "confirmed").await["recorded"], false);
    gateway.get(&power).user(&stranger, PASSWORD).await.expect(404);

    let operation = json!({"deviceId": device, "tidegate_SetValue": {"name": "White", "value": 3, "timeout": "10m"}});
    let operation = gateway.post(OPERATIONS, &operation).await.expect(201).json();
    assert_eq!(operation["tidegate_Command"]["recorded"], false);
    assert_eq!(fan.receive().await, "White 3");
    let white = format!("{FAN}/commands/{}", text(&operation["id"]));
    assert_eq!(gateway.delete(&white).await.expect(200).json()["state"], "cancelled");

    let (succeeded, _, stderr) =
        gateway.run(&["device", "set", "fan", "White", "4", "--no-wait", "--timeout", "10m"], "");
    assert!(succeeded && stderr.contains("not recorded"), "{stderr}");
    assert_eq!(fan.receive().await, "White 4");

    // A stored command replaces an unrecorded one, although its id is lower.
    let unrecorded = set(&gateway, "Mode", json!("eco")).await;
    assert_eq!(fan.receive().await, "Mode eco");
    switches.allow_commits();
    let stored = set(&gateway, "Mode", json!("boost")).await;
    assert_eq!(fan.receive().await, "Mode boost");
    expect_result(&gateway, &unrecorded, "replaced").await;
    assert_eq!(gateway.get(&stored).await.json().get("recorded"), None);
}

#[tokio::test]
async fn person_can_switch_on_a_full_store() {
    let gateway = Gateway::with_config("[store]\nmax_bytes = 1048576").await;
    let mut fan = Fan::install(&gateway).await;
    let device = gateway.device("pump").await;
    for bytes in [50_000, 1_000] {
        let ballast = event(&device, "ballast", &"x".repeat(bytes));
        while gateway.post("/event/events", &ballast).await.status == 201 {}
    }
    // The last pages may still take a few commands.
    let command = eventually("a command is not recorded", async || {
        let command = put_value(&gateway, "Mode", &json!({"value": "eco"})).await.expect(202).json();
        (command["recorded"] == false).then_some(command)
    })
    .await;
    assert_eq!(command["state"], "pending");
    let power = set(&gateway, "POWER", json!(true)).await;
    fan.receive_until("POWER ON").await;
    fan.0.publish("stat/fan/RESULT", 0, r#"{"POWER":"ON"}"#).await;
    expect_result(&gateway, &power, "confirmed").await;
    let newest = crate::access::audit::entries(&gateway, "action=command").await.remove(0);
    assert_eq!(newest["changes"], json!([{"field": "POWER", "new": true}]), "the audit log has its own reserve");
}
