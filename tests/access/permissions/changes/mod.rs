//! A change of the set-up needs the rights for its effects, by every route.

mod fields;
mod names;
mod table;

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde_json::{Value, json};

use crate::harness::{Gateway, PASSWORD, eventually};
use crate::rules::post_number;

const SITE: &str = "/tidegate/v1/site";
const OUTPUTS: &str = "/tidegate/v1/consumers";
const THERMOSTAT: &str = "TIDEGATE_RULE_ADMIN MEASUREMENT_READ ALARM_ADMIN TIDEGATE_MQTT_ADMIN";

fn base_site() -> Value {
    let sensors = |name: &str| json!({"topic": format!("{name}/+"), "decoder": {"plugin": "json", "settings": {"device": "{1}"}}});
    json!({
        "inputs": {"indoors": sensors("indoors"), "outdoors": sensors("outdoors")},
        "rules": {"heat": {
            "values": {"t": "room/t"},
            "when": "t < 5",
            "then": [{"publish": "heater", "payload": "ON"}, {"alarm": "cold"}],
        }},
        "outputs": {"link": {
            "uri": "https://centre.example", "format": "tidegate", "user": "south", "password": "the-key",
            "setValues": true, "device": "lamp", "paused": true,
        }},
    })
}

async fn output_path(gateway: &Gateway, name: &str) -> String {
    let list = gateway.get(OUTPUTS).await.expect(200).json();
    let output = list["consumers"].as_array().unwrap().iter().find(|output| output["subscriber"] == name).unwrap();
    format!("{OUTPUTS}/{}", output["id"].as_str().unwrap())
}

async fn set_roles(gateway: &Gateway, roles: &str) {
    let roles: Vec<_> = roles.split(' ').map(|role| format!("ROLE_{role}")).collect();
    gateway.put("/user/edge/users/ann", &json!({"roles": roles})).await.expect(200);
}

async fn start() -> Gateway {
    let gateway = Gateway::start().await;
    gateway.add_user("edge", "ann", "").await;
    gateway.put(SITE, &base_site()).await.expect(200);
    gateway
}

#[tokio::test]
async fn changing_the_input_of_a_rules_sensor_needs_the_rights_for_the_rule() {
    let mut gateway = start().await;
    for (topic, device) in [("indoors/room", "room"), ("outdoors/garden", "garden")] {
        gateway.post("/tidegate/v1/mqtt/messages", &json!({"topic": topic, "payload": r#"{"t": 20}"#})).await;
        let path = format!("/identity/externalIds/c8y_Serial/{device}");
        eventually("the device", async || (gateway.get(&path).await.status == 200).then_some(())).await;
    }
    gateway.restart().await;
    set_roles(&gateway, "TIDEGATE_INPUT_ADMIN").await;
    let disabled = |name: &str| {
        let mut input = base_site()["inputs"][name].take();
        input["enabled"] = false.into();
        input
    };
    for request in [
        gateway.put("/tidegate/v1/inputs/indoors", &disabled("indoors")),
        gateway.put(SITE, &json!({"inputs": {"indoors": disabled("indoors")}})),
        gateway.delete("/tidegate/v1/inputs/indoors"),
    ] {
        request.user("ann", PASSWORD).await.expect_error(403, "the input 'indoors', which affects the rule 'heat'");
    }
    let pruned = gateway.put(&format!("{SITE}?prune=true"), &json!({})).user("ann", PASSWORD).await.expect(200).json();
    assert_eq!(pruned["changes"], json!([{"action": "delete", "kind": "input", "name": "outdoors", "fields": []}]));
    set_roles(&gateway, &format!("TIDEGATE_INPUT_ADMIN {THERMOSTAT}")).await;
    gateway.delete("/tidegate/v1/inputs/indoors").user("ann", PASSWORD).await.expect(204);
}

async fn log_in(gateway: &Gateway) -> String {
    let login = gateway.call("POST", "/tidegate/v1/login").await.expect(200).json();
    login["token"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn a_token_cannot_let_another_broker_publish() {
    let gateway = Gateway::start().await;
    let token = log_in(&gateway).await;
    let path = "/tidegate/v1/bridges/cloud";
    let mut bridge = json!({"uri": "mqtts://cloud.example", "out": ["tele/#"]});
    gateway.put(path, &bridge).bearer(&token).await.expect(201);
    bridge["in"] = json!(["cmnd/#"]);
    for request in [gateway.put(path, &bridge), gateway.put(SITE, &json!({"bridges": {"cloud": bridge}}))] {
        request.bearer(&token).await.expect_error(403, "lets another broker publish here. This needs your password");
    }
    gateway.put(path, &bridge).await.expect(200);
    bridge["enabled"] = false.into();
    gateway.put(path, &bridge).bearer(&token).await.expect(200);
}

#[tokio::test]
async fn taking_a_sensor_from_a_rule_needs_the_rights_for_the_rule() {
    let gateway = start().await;
    set_roles(&gateway, "INVENTORY_ADMIN IDENTITY_ADMIN").await;
    for (name, status) in [("room", 403), ("hall", 204)] {
        let id = gateway.device(name).await;
        let external_id = json!({"type": "c8y_Serial", "externalId": name});
        gateway.post(&format!("/identity/globalIds/{id}/externalIds"), &external_id).await.expect(201);
        for path in [format!("/identity/externalIds/c8y_Serial/{name}"), format!("/inventory/managedObjects/{id}")] {
            let response = gateway.delete(&path).user("ann", PASSWORD).await.expect(status);
            assert_eq!(response.text().contains("which affects the rule 'heat'"), status == 403);
        }
    }
}

#[tokio::test]
async fn changing_the_queue_that_an_output_reads_needs_the_rights_for_the_output() {
    let gateway = Gateway::start().await;
    gateway.add_user("edge", "ann", "ROLE_NOTIFICATION_2_ADMIN").await;
    let site = json!({
        "streams": {"archive": {}},
        "subscriptions": {"All": {"apis": ["events"]}},
        "outputs": {"archive": {"uri": "stream:archive/all", "subscription": "All"}},
    });
    gateway.put(SITE, &site).await.expect(200);
    let subscription = gateway.get("/tidegate/v1/subscriptions/All").await.expect(200).json();
    let of_device = json!({"context": "mo", "subscription": "All", "source": {"id": gateway.device("pump").await}});
    let token =
        |subscriber| gateway.post("/notification2/token", &json!({"subscription": "All", "subscriber": subscriber}));
    for request in [
        token("archive"),
        gateway.post("/notification2/subscriptions", &of_device),
        gateway.put("/tidegate/v1/subscriptions/All", &subscription),
        gateway.delete(&format!("/notification2/subscriptions/{}", subscription["id"].as_str().unwrap())),
        gateway.delete("/notification2/subscriptions?context=tenant"),
        gateway.put(&format!("/tidegate/v1/subscriptions/{}/canary", subscription["id"].as_str().unwrap()), &json!({})),
        gateway.put(SITE, &json!({"subscriptions": {"All": {"apis": ["alarms"]}}})),
    ] {
        request.user("ann", PASSWORD).await.expect_error(403, "the output 'archive', which writes records");
    }
    token("other").user("ann", PASSWORD).await.expect(200);
    let pruned = gateway.put(&format!("{SITE}?prune=true"), &json!({})).user("ann", PASSWORD).await.expect(200);
    assert_eq!(pruned.json()["changes"], json!([]));
}

#[tokio::test]
async fn a_token_cannot_let_another_machine_set_values() {
    let gateway = start().await;
    let token = &log_in(&gateway).await;
    let link = output_path(&gateway, "link").await;
    let uplink = json!({
        "uri": "https://cloud.example", "format": "cumulocity", "user": "t/u", "password": "p", "setValues": true,
        "gatewayId": "box", "subscription": "Lamp", "paused": true,
    });
    let of_lamp = json!({"subscriptions": {"Lamp": {"device": "lamp"}}, "outputs": {"cloud": uplink}});
    gateway.put(SITE, &of_lamp).await.expect(200);
    let push =
        json!({"uri": "https://other.example", "format": "tidegate", "user": "a", "password": "b", "setValues": true});
    for request in [
        gateway.post(OUTPUTS, &json!({"subscriber": "other", "paused": true, "push": push})),
        gateway.put(SITE, &json!({"outputs": {"other": push}})),
        gateway.put(&link, &json!({"push": push})),
        gateway.put(&link, &json!({"device": null})),
        gateway.put(SITE, &json!({"subscriptions": {"Lamp": {}}})),
        gateway.post("/notification2/subscriptions", &json!({"context": "tenant", "subscription": "Lamp"})),
    ] {
        request
            .bearer(token)
            .await
            .expect_error(403, "which lets another machine set values. This needs your password");
    }
    gateway.put(&link, &json!({"ttlSeconds": 60})).bearer(token).await.expect(200);
    gateway.delete(&link).bearer(token).await.expect(204);
}

#[tokio::test]
async fn maintenance_is_audited() {
    let gateway = Gateway::shared().await;
    let path = format!("/inventory/managedObjects/{}", gateway.device("boiler").await);
    for minutes in [10, -1, 0, 10] {
        gateway.put(&path, &json!({"c8y_RequiredAvailability": {"responseInterval": minutes}})).await.expect(200);
    }
    let log = gateway.get("/tidegate/v1/audit").await.expect(200).json();
    let entries = log["entries"].as_array().unwrap().iter().filter(|entry| entry["kind"] == "device");
    let changes: BTreeSet<_> = entries.map(|entry| entry["changes"].to_string()).collect();
    let expected = ["new", "old"].map(|side| json!([{"field": "maintenance", side: true}]).to_string());
    assert_eq!(changes, expected.into());
}

#[tokio::test]
async fn the_audit_log_shows_whom_a_driver_trusts_but_not_its_path() {
    let gateway = Gateway::start().await;
    for security in ["best", "none"] {
        let driver = json!({"plugin": "opcua", "settings": {"device": "press", "security": security}});
        let input = json!({"enabled": false, "connect": "opc.tcp://plc.example/s3cret", "driver": driver});
        gateway
            .put(SITE, &json!({"destinations": {"plc.example:4840": {}}, "inputs": {"plc": input}}))
            .await
            .expect(200);
    }
    let log = gateway.get("/tidegate/v1/audit").await.expect(200).json().to_string();
    let change = json!({"field": "driver.settings.security", "old": "best", "new": "none"});
    assert!(log.contains(&change.to_string()) && !log.contains("s3cret"), "{log}");
}

#[tokio::test]
async fn a_device_cannot_get_a_range_or_lose_a_subscription_by_a_detour() {
    let gateway = start().await;
    let with_serial = |name: &str| json!({"externalIds": [{"type": "c8y_Serial", "externalId": name}]});
    let room = gateway.post("/inventory/managedObjects", &with_serial("room")).await.expect(201).json();
    let room = room["id"].as_str().unwrap();
    post_number(&gateway, room, "t", 20, Timestamp::now()).await.expect(201);
    let site = json!({
        "streams": {"archive": {}},
        "subscriptions": {"Pump": {"device": "pump"}},
        "outputs": {"archive": {"uri": "stream:archive/all", "subscription": "Pump"}},
    });
    gateway.put(SITE, &site).await.expect(200);
    set_roles(&gateway, "INVENTORY_ADMIN IDENTITY_ADMIN").await;

    let range = json!({"values": {"t": {"max": 5}}});
    gateway.put("/tidegate/v1/device-settings/alias", &range).user("ann", PASSWORD).await.expect(200);
    let binding =
        gateway.post(&format!("/identity/globalIds/{room}/externalIds"), &with_serial("alias")["externalIds"][0]);
    binding.user("ann", PASSWORD).await.expect_error(403, "the settings of 'alias', which affects the rule 'heat'");

    let pump = gateway.get("/identity/externalIds/c8y_Serial/pump").await.expect(200).json();
    let deletion =
        gateway.delete(&format!("/inventory/managedObjects/{}", pump["managedObject"]["id"].as_str().unwrap()));
    deletion.user("ann", PASSWORD).await.expect_error(403, "the output 'archive', which writes records");
}
