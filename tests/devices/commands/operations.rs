//! Commands as operations: through Cumulocity's routes, and from the uplink.

use serde_json::{Value, json};

use super::{FAN, Fan, expect_result, put_value, set};
use crate::cumulocity::uplink::{OPERATIONS, Site, create, text};
use crate::harness::{Gateway, PASSWORD, operation};

fn set_value(device: &str, name: &str, value: i32, timeout: &str) -> Value {
    json!({"deviceId": device, "tidegate_SetValue": {"name": name, "value": value, "timeout": timeout}})
}

#[tokio::test]
async fn every_route_checks_the_role_and_records_the_user() {
    let gateway = Gateway::start().await;
    Fan::install(&gateway).await.0.disconnect().await;
    let device = text(&gateway.get(FAN).await.json()["objectId"]);
    gateway.add_user("edge", "owner", "ROLE_DEVICE_CONTROL_ADMIN").await;
    gateway.add_user("edge", "ann", "ROLE_TIDEGATE_VALUE_SET").await;
    gateway.put(&format!("/inventory/managedObjects/{device}"), &json!({"owner": "owner"})).await.expect(200);
    let power_on = set_value(&device, "POWER", 1, "10m");
    let id = create(&gateway, OPERATIONS, &power_on).await;
    let path = format!("{OPERATIONS}/{id}");
    let command = format!("{FAN}/commands/{id}");
    let ordinary = format!("{OPERATIONS}/{}", create(&gateway, OPERATIONS, &operation(&device)).await);
    for request in [
        gateway.put(&ordinary, &json!({"status": "PENDING", "tidegate_SetValue": {}})),
        put_value(&gateway, "POWER", &json!({"value": true})),
        gateway.delete(&command),
        gateway.post(OPERATIONS, &power_on),
        gateway.put(&path, &json!({"status": "FAILED"})),
        gateway.delete(&format!("{OPERATIONS}?deviceId={device}")),
    ] {
        request.user("edge/owner", PASSWORD).await.expect_error(403, "ROLE_TIDEGATE_VALUE_SET");
    }
    let stranger = gateway.tenant("plant").await;
    let by_id = format!("/tidegate/v1/devices/id:{device}/commands/{id}");
    gateway.delete(&by_id).user(&stranger, PASSWORD).await.expect_error(404, "no such device");
    gateway.post(OPERATIONS, &power_on).user(&stranger, PASSWORD).await.expect_error(422, "no managed object");
    let transient = gateway.post(OPERATIONS, &power_on).header("X-Cumulocity-Processing-Mode", "TRANSIENT");
    transient.await.expect_error(422, "processing mode");

    // A client can neither invent a command, nor change or restart one.
    gateway.put(&ordinary, &json!({"status": "PENDING", "tidegate_Command": {}})).await.expect_error(422, "written by");
    gateway
        .post(OPERATIONS, &json!({"deviceId": device, "tidegate_Command": {}}))
        .await
        .expect_error(422, "written by");
    let cancelled = gateway.put(&path, &json!({"status": "FAILED"})).await.expect(200).json();
    assert_eq!(cancelled["tidegate_SetValue"], power_on["tidegate_SetValue"]);
    expect_result(&gateway, &command, "cancelled").await;
    gateway.put(&path, &json!({"status": "PENDING"})).await.expect_error(409, "only cancel");

    set(&gateway, "Mode", json!("eco")).await;
    gateway.delete(&format!("{OPERATIONS}?deviceId={device}")).await.expect(204);
    let of_ann = put_value(&gateway, "White", &json!({"value": 3, "timeout": "10m"})).user("edge/ann", PASSWORD).await;
    assert_eq!(of_ann.expect(202).json()["by"], json!({"user": "ann"}));
    assert_eq!(Fan::connect(&gateway).await.drain(&gateway).await, ["White 3"]);
}

#[tokio::test]
async fn uplink_sets_values_only_after_opting_in_and_reports_the_result() {
    let site = Site::start(&[], &["measurements"], PASSWORD).await;
    let Site { gateway, cloud, output, .. } = &site;
    let mut fan = Fan::install(gateway).await;
    site.drain().await;
    let device = site.cloud_id("box1:device:fan").await;
    let refused = create(cloud, OPERATIONS, &set_value(&device, "White", 1, "10m")).await;
    assert!(text(&site.wait_for_status(&refused, "FAILED").await["failureReason"]).contains("setValues"));

    let mut opted_in = gateway.get(output).await.expect(200).json();
    opted_in["push"]["setValues"] = true.into();
    gateway.add_user("edge", "bob", "ROLE_NOTIFICATION_2_ADMIN,ROLE_INVENTORY_READ,ROLE_DEVICE_CONTROL_ADMIN").await;
    gateway.put(output, &opted_in).user("edge/bob", PASSWORD).await.expect_error(403, "ROLE_TIDEGATE_VALUE_SET");
    gateway.put(output, &opted_in).await.expect(200);

    let late = create(cloud, OPERATIONS, &set_value(&device, "White", 2, "1ms")).await;
    let executed = create(cloud, OPERATIONS, &set_value(&device, "POWER", 1, "10m")).await;
    let withdrawn = create(cloud, OPERATIONS, &set_value(&device, "White", 3, "10m")).await;
    assert_eq!(fan.receive().await, "POWER ON");
    fan.report(json!({"POWER": "ON"})).await;
    fan.receive_until("White 3").await;
    cloud.put(&format!("{OPERATIONS}/{withdrawn}"), &json!({"status": "FAILED"})).await.expect(200);
    site.wait_for_status(&executed, "SUCCESSFUL").await;
    assert!(text(&site.wait_for_status(&late, "FAILED").await["failureReason"]).contains("before it reached"));
    let newest = text(&gateway.get(&format!("{FAN}/commands")).await.json()["commands"][0]["id"]);
    let cancelled = expect_result(gateway, &format!("{FAN}/commands/{newest}"), "cancelled").await;
    assert_eq!(cancelled["by"], json!({"uplink": "edge/box1"}));
    let commands = crate::access::audit::entries(gateway, "action=command").await;
    assert_eq!(commands.len(), 2);
    assert_eq!([&commands[0]["via"], &commands[0]["from"]], [&json!("output"), &opted_in["subscriber"]]);
}
