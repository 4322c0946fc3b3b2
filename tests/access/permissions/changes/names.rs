//! Changing what an item's names resolve to needs the rights for the item.

use serde_json::{Value, json};

use super::{SITE, log_in, set_roles, start};
use crate::devices::inputs::{create_input, upload_script};
use crate::harness::{Gateway, PASSWORD, TestRequest};

const LINK: &str = "the output 'link', which";
const HEAT: &str = "which affects the rule 'heat'";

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
    // No device has these addresses yet, and only a new one may take them, by itself.
    bind(&gateway, &heater, "lamp").user("ann", PASSWORD).await.expect_error(403, LINK);
    bind(&gateway, &heater, "room").user("ann", PASSWORD).await.expect_error(403, HEAT);
    let lamp = gateway.device("lamp").await;
    bind(&gateway, &lamp, "lamp").user("ann", PASSWORD).await.expect_error(403, LINK);
    bind(&gateway, &lamp, "lamp").await.expect(201);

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
async fn an_id_by_which_an_input_can_find_a_device_needs_the_rights_for_its_rules() {
    let gateway = start().await;
    set_roles(&gateway, "IDENTITY_ADMIN INVENTORY_ADMIN").await;
    let room = add_device(&gateway, external_id("c8y_Serial", "room")).await;
    let add = |kind, value| gateway.post(&format!("/identity/globalIds/{room}/externalIds"), &external_id(kind, value));
    add("mac", "first").user("ann", PASSWORD).await.expect(201);
    let decoder = json!({"plugin": "json", "settings": {"device": "{1}", "idType": "mac"}});
    create_input(&gateway, "macs", &json!({"topic": "macs/+", "decoder": decoder})).await;
    for request in [
        add("mac", "second"),
        gateway.delete("/identity/externalIds/mac/first"),
        gateway.put(&format!("/inventory/managedObjects/{room}"), &json!({"owner": "ann"})),
    ] {
        request.user("ann", PASSWORD).await.expect_error(403, HEAT);
    }
    add("erp_id", "first").user("ann", PASSWORD).await.expect(201);

    // A script can use any type.
    upload_script(&gateway, "own&world=decoder", "export function onMessage() { return []; }").await.expect(201);
    create_input(&gateway, "own", &json!({"topic": "own", "decoder": {"plugin": "own"}})).await;
    add("erp_id", "second").user("ann", PASSWORD).await.expect_error(403, HEAT);
    add("erp_id", "second").await.expect(201);
}

#[tokio::test]
async fn a_device_registers_itself_under_a_rules_address_unless_another_owner_had_it() {
    let mut gateway = start().await;
    set_roles(&gateway, "INVENTORY_ADMIN IDENTITY_ADMIN MEASUREMENT_ADMIN NOTIFICATION_2_ADMIN").await;
    gateway.add_user("edge", "sensor", "ROLE_INVENTORY_CREATE").await;
    let register = |gateway: &Gateway, user: &str, owner: &str| {
        let device = json!({"owner": owner, "externalIds": [external_id("c8y_Serial", "room")]});
        gateway.post("/inventory/managedObjects", &device).user(user, PASSWORD)
    };
    register(&gateway, "ann", "sensor").await.expect_error(403, HEAT);
    let subscription = gateway.put(SITE, &json!({"subscriptions": {"Room": {"device": "room"}}}));
    subscription.user("ann", PASSWORD).await.expect_error(403, HEAT);

    let room = register(&gateway, "sensor", "sensor").await.expect(201).json();
    gateway.delete(&format!("/inventory/managedObjects/{}", room["id"].as_str().unwrap())).await.expect(204);
    gateway.restart().await;
    register(&gateway, "ann", "ann").await.expect_error(403, HEAT);
    register(&gateway, "sensor", "sensor").await.expect(201);

    // Removing an address frees it too.
    let lamp = add_device(&gateway, external_id("c8y_Serial", "lamp")).await;
    gateway.delete("/identity/externalIds/c8y_Serial/lamp").await.expect(204);
    let own = gateway.post("/inventory/managedObjects", &json!({})).user("ann", PASSWORD).await.expect(201).json();
    bind(&gateway, own["id"].as_str().unwrap(), "lamp").user("ann", PASSWORD).await.expect_error(403, LINK);
    bind(&gateway, &lamp, "lamp").await.expect(201);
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
