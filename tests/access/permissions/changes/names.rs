//! Changing what an item's names resolve to needs the rights for the item.

use serde_json::{Value, json};

use super::{SITE, log_in, set_roles, start};
use crate::harness::{Gateway, PASSWORD, TestRequest};

const LINK: &str = "the output 'link', which";

fn external_id(kind: &str, value: &str) -> Value {
    json!({"type": kind, "externalId": value})
}

async fn add_device(gateway: &Gateway, id: Value) -> String {
    let created = gateway
        .post("/inventory/managedObjects", &json!({"c8y_IsDevice": {}, "externalIds": [id]}))
        .await
        .expect(201)
        .json();
    created["id"].as_str().unwrap().to_owned()
}

fn bind(gateway: &Gateway, device: &str, serial: &str) -> TestRequest {
    gateway.post(&format!("/identity/globalIds/{device}/externalIds"), &external_id("c8y_Serial", serial))
}

#[tokio::test]
async fn moving_the_address_of_an_outputs_device_needs_the_rights_for_the_output() {
    let gateway = start().await;
    set_roles(&gateway, "INVENTORY_ADMIN IDENTITY_ADMIN").await;
    let heater = add_device(&gateway, external_id("c8y_Serial", "heater")).await;
    // No device has these addresses yet, and only a new one may take them.
    bind(&gateway, &heater, "lamp").user("ann", PASSWORD).await.expect_error(403, LINK);
    bind(&gateway, &heater, "room").user("ann", PASSWORD).await.expect_error(403, "affects the rule 'heat'");
    let lamp = gateway.device("lamp").await;
    bind(&gateway, &lamp, "lamp").user("ann", PASSWORD).await.expect(201);

    let replacement = || gateway.post("/tidegate/v1/devices/lamp/replacement", &json!({"with": "heater"}));
    for request in [
        gateway.delete("/identity/externalIds/c8y_Serial/lamp"),
        gateway.delete(&format!("/inventory/managedObjects/{lamp}")),
        bind(&gateway, &lamp, "other-hardware"),
        replacement(),
    ] {
        request.user("ann", PASSWORD).await.expect_error(403, LINK);
    }
    bind(&gateway, &heater, "unused").user("ann", PASSWORD).await.expect(201);
    replacement().bearer(&log_in(&gateway).await).await.expect_error(403, "needs your password");
    replacement().await.expect(200);
}

#[tokio::test]
async fn a_serial_number_does_not_take_the_address_of_an_outputs_device() {
    let gateway = start().await;
    let lamp = add_device(&gateway, external_id("imei", "lamp")).await;
    add_device(&gateway, external_id("c8y_Serial", "lamp")).await;
    assert_eq!(gateway.get("/tidegate/v1/devices/lamp").await.expect(200).json()["objectId"], lamp.as_str());
}

#[tokio::test]
async fn changing_a_table_needs_the_rights_for_the_outputs_that_can_read_it() {
    let gateway = start().await;
    set_roles(&gateway, "TIDEGATE_PLUGIN_ADMIN").await;
    let upload =
        |name: &str| gateway.call("PUT", &format!("/tidegate/v1/tables/{name}")).body("text/csv", "id,a\nb,1\n");
    upload("rows").await.expect(200);
    let with_plugins = |mut output: Value| {
        output["uri"] = "https://archive.example".into();
        output["apis"] = json!(["audit"]);
        output["paused"] = true.into();
        gateway.put(SITE, &json!({"outputs": {"log": output}}))
    };
    with_plugins(json!({"transforms": [{"plugin": "lookup", "settings": {"table": "rows"}}]})).await.expect(200);
    let other_rows = json!({"tables": {"rows": {"file": "a.csv", "contentBase64": "aWQsYQpiLDIK"}}});
    for request in [upload("rows"), gateway.delete("/tidegate/v1/tables/rows"), gateway.put(SITE, &other_rows)] {
        request.user("ann", PASSWORD).await.expect_error(403, "changing the table 'rows' of the output 'log'");
    }
    let prune = gateway.put(&format!("{SITE}?prune=true"), &json!({"tables": {}}));
    assert_eq!(prune.user("ann", PASSWORD).await.expect(200).json()["changes"], json!([]));
    upload("other").user("ann", PASSWORD).await.expect(200);

    for (imports, status) in [("keys", 200), ("lookup", 403)] {
        let script = format!(r#"import {{ {imports} }} from "tidegate"; export default () => true;"#);
        let request = gateway.call("POST", "/tidegate/v1/plugins?name=own&world=filter");
        request.body("text/javascript", script).await.expect(201);
        with_plugins(json!({"filters": [{"plugin": "own"}]})).await.expect(200);
        upload("other").user("ann", PASSWORD).await.expect(status);
    }
}
