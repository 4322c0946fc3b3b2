//! A change of the set-up needs the rights for its effects, by every route. [`CASES`] says by hand which those are.
//!
//! Each change is tried with all roles but one, for each role that it needs, and then with exactly those roles.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::all_roles;
use crate::harness::{Gateway, PASSWORD, TestRequest};

const SITE: &str = "/tidegate/v1/site";
const OUTPUTS: &str = "/tidegate/v1/consumers";
const THERMOSTAT: &str = "TIDEGATE_RULE_ADMIN MEASUREMENT_READ ALARM_ADMIN TIDEGATE_MQTT_ADMIN";
const SCHEDULE: &str = "TIDEGATE_RULE_ADMIN EVENT_ADMIN";
const LINK: &str = "NOTIFICATION_2_ADMIN INVENTORY_READ DEVICE_CONTROL_ADMIN TIDEGATE_VALUE_SET";
const AUDIT_OUTPUT: &str = "NOTIFICATION_2_ADMIN TIDEGATE_AUDIT_READ";
const PLUGS: &str = "TIDEGATE_INPUT_ADMIN TIDEGATE_MQTT_ADMIN";
const SETTINGS: &str = "INVENTORY_ADMIN";

/// The item, a field of it, the new value as JSON, and the roles. An empty field deletes the item.
const CASES: &[(&str, &str, &str, &[&str])] = &[
    ("devices/room", "name", r#""Room""#, &[SETTINGS]),
    ("devices/room", "area", r#""Cellar""#, &[SETTINGS]),
    ("devices/room", "hidden", "true", &[SETTINGS]),
    ("devices/room", "values/t/class", r#""gauge""#, &[SETTINGS]),
    ("devices/room", "values/t/unit", r#""°C""#, &[SETTINGS]),
    ("devices/room", "values/t/label", r#""Air""#, &[SETTINGS]),
    ("devices/room", "values/t/maxAge", r#""1h""#, &[SETTINGS]),
    ("devices/room", "values/t/hidden", "true", &[SETTINGS]),
    ("devices/room", "values/t/min", "10", &[SETTINGS, THERMOSTAT]),
    ("devices/room", "values/t/max", "20", &[SETTINGS, THERMOSTAT]),
    ("devices/room", "values/t/fromInflux", r#""db:cpu/cpu.t""#, &[SETTINGS, THERMOSTAT, "MEASUREMENT_ADMIN"]),
    ("devices/room", "values/unused/max", "20", &[SETTINGS]),
    ("devices/room", "", "", &[SETTINGS, THERMOSTAT]),
    ("devices/attic", "values/smoke/max", "1", &[SETTINGS, "TIDEGATE_RULE_ADMIN MEASUREMENT_READ EVENT_ADMIN"]),
    ("rules/heat", "when", r#""t < 30""#, &[THERMOSTAT]),
    ("rules/heat", "enabled", "false", &[THERMOSTAT]),
    ("rules/heat", "then", r#"[{"event": "cold"}]"#, &[THERMOSTAT, "EVENT_ADMIN"]),
    ("rules/heat", "", "", &[THERMOSTAT]),
    ("site", "name", r#""north""#, &["TIDEGATE_RULE_ADMIN"]),
    ("site", "timeZone", r#""Asia/Tokyo""#, &[SCHEDULE]),
    ("outputs/link", "device", "null", &[LINK]),
    ("outputs/link", "ttlSeconds", "60", &[LINK]),
    ("outputs/link", "", "", &[LINK]),
    ("outputs/log", "apis", r#"["alarms"]"#, &[AUDIT_OUTPUT]),
    ("outputs/log", "", "", &[AUDIT_OUTPUT]),
    ("inputs/plugs", "enabled", "false", &[PLUGS]),
    ("inputs/plugs", "decoder", r#"{"plugin": "json"}"#, &[PLUGS]),
    ("inputs/plugs", "", "", &[PLUGS]),
];

fn base_site() -> Value {
    let commands = json!({"level": {"topic": "plugs/{1}/set", "payload": "{value}"}});
    json!({
        "site": {"name": "south", "timeZone": "Europe/Berlin"},
        "devices": {"room": {"values": {"t": {"min": -40}}}, "attic": {"area": "Attic"}},
        "inputs": {"plugs": {
            "topic": "plugs/+",
            "enabled": true,
            "decoder": {"plugin": "json", "settings": {"device": "{1}", "commands": commands}},
        }},
        "rules": {
            "heat": {
                "values": {"t": "room/t"},
                "when": "t < 5",
                "then": [{"publish": "heater", "payload": "ON"}, {"alarm": "cold"}],
            },
            "fire": {"values": {"smoke": "*/smoke"}, "when": "smoke > 1", "then": [{"event": "fire"}]},
            "noon": {"at": "12:00", "then": [{"event": "noon"}]},
        },
        "outputs": {
            "link": {
                "uri": "https://centre.example", "format": "tidegate", "user": "south", "password": "the-key",
                "setValues": true, "device": "lamp", "paused": true,
            },
            "log": {"uri": "https://log.example", "apis": ["audit"], "paused": true},
        },
    })
}

fn set(document: &mut Value, path: &str, value: Value) {
    let (parents, name) = path.rsplit_once('/').unwrap();
    let parent = parents.split('/').fold(document, |parent, name| &mut parent[name]);
    if value.is_null() {
        parent.as_object_mut().unwrap().remove(name);
    } else {
        parent[name] = value;
    }
}

async fn output_path(gateway: &Gateway, name: &str) -> String {
    let list = gateway.get(OUTPUTS).await.expect(200).json();
    let output = list["consumers"].as_array().unwrap().iter().find(|output| output["subscriber"] == name).unwrap();
    format!("{OUTPUTS}/{}", output["id"].as_str().unwrap())
}

async fn set_roles(gateway: &Gateway, roles: impl IntoIterator<Item = &String>) {
    gateway.put("/user/edge/users/ann", &json!({"roles": Vec::from_iter(roles)})).await.expect(200);
}

fn role_names(lists: &[&str]) -> BTreeSet<String> {
    lists.iter().flat_map(|list| list.split(' ')).map(|role| format!("ROLE_{role}")).collect()
}

/// The requests that make a change: that of the item's own route first.
async fn requests(gateway: &Gateway, item: &str, field: &str, value: &str) -> Vec<TestRequest> {
    let (section, name) = item.split_once('/').unwrap_or((item, ""));
    let path = match section {
        "devices" => format!("/tidegate/v1/device-settings/{name}"),
        "outputs" => output_path(gateway, name).await,
        "site" => format!("{SITE}/settings"),
        _ => format!("/tidegate/v1/{item}"),
    };
    if field.is_empty() {
        let mut requests = vec![gateway.delete(&path)];
        if section == "outputs" {
            let topic = format!("/service/messaging-management/tenants/edge/namespaces/relnotif/topics/output.{name}");
            requests.push(gateway.delete(&format!("{topic}/types/persistent/subscribers/{name}")));
        }
        return requests;
    }
    let value: Value = serde_json::from_str(value).unwrap();
    let mut site = base_site();
    set(&mut site, &format!("{item}/{field}"), value.clone());
    let changed = site.pointer(&format!("/{item}")).unwrap();
    let own_body = if section == "outputs" { json!({field: value}) } else { changed.clone() };
    let file = if name.is_empty() { json!({section: changed}) } else { json!({section: {name: changed}}) };
    vec![gateway.put(&path, &own_body), gateway.put(SITE, &file)]
}

async fn start() -> (Gateway, Vec<String>) {
    let mut gateway = Gateway::start().await;
    gateway.reuse_connections();
    gateway.add_user("edge", "ann", "").await;
    gateway.put(SITE, &base_site()).await.expect(200);
    let mut roles = all_roles(&gateway, "edge/admin").await;
    // It opens the route that removes any consumer.
    roles.retain(|role| role != "ROLE_TENANT_MANAGEMENT_ADMIN");
    (gateway, roles)
}

#[tokio::test]
async fn each_change_needs_exactly_its_roles_by_every_route() {
    let (gateway, roles) = start().await;
    let export = async || gateway.get(SITE).await.expect(200).json();
    let before = export().await;
    let mut mismatches = Vec::new();
    for (item, field, value, needed) in CASES {
        let needed = role_names(needed);
        for missing in &needed {
            set_roles(&gateway, roles.iter().filter(|role| *role != missing)).await;
            // A permission for the topic would do too, so the refusal names that.
            let reason = if missing == "ROLE_TIDEGATE_MQTT_ADMIN" { "may not publish to" } else { missing };
            for (route, request) in requests(&gateway, item, field, value).await.into_iter().enumerate() {
                let response = request.user("ann", PASSWORD).await;
                if response.status != 403 || !response.text().contains(reason) {
                    mismatches
                        .push(format!("{item} '{field}' by route {route} without {missing}: {}", response.status));
                    gateway.put(SITE, &base_site()).await.expect(200);
                }
            }
        }
        assert_eq!(export().await, before, "a refused change of {item} '{field}' has changed something");
        set_roles(&gateway, &needed).await;
        let response = requests(&gateway, item, field, value).await.remove(0).user("ann", PASSWORD).await;
        assert!(response.status < 300, "{item} '{field}': {}", response.text());
        gateway.put(SITE, &base_site()).await.expect(200);
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

#[tokio::test]
async fn each_field_of_device_settings_has_a_case() {
    let gateway = Gateway::shared().await;
    let document = gateway.get("/openapi.json").await.expect(200).json();
    let fields = &document["components"]["schemas"]["NewDeviceSettings"]["properties"];
    let names = |fields: &Value| Vec::from_iter(fields.as_object().unwrap().keys().cloned());
    let of_values = names(&fields["values"]["additionalProperties"]["properties"]);
    let of_device = names(fields).into_iter().filter(|name| name != "values");
    for field in of_device.chain(of_values.iter().map(|name| format!("values/t/{name}"))) {
        assert!(CASES.iter().any(|case| (case.0, case.1) == ("devices/room", &*field)), "decide what {field} needs");
    }
}

#[tokio::test]
async fn pruning_keeps_what_the_user_may_not_delete() {
    let (gateway, roles) = start().await;
    for (item, _, _, needed) in CASES.iter().filter(|case| case.1.is_empty()) {
        for missing in role_names(needed) {
            set_roles(&gateway, roles.iter().filter(|role| **role != missing)).await;
            let file = if missing == "ROLE_INVENTORY_ADMIN" { json!({}) } else { json!({"devices": {}}) };
            let plan = gateway.put(&format!("{SITE}?prune=true&dryRun=true"), &file).user("ann", PASSWORD).await;
            let plan = plan.expect(200).json();
            let is_deleted = |change: &Value| item.ends_with(&format!("/{}", change["name"].as_str().unwrap()));
            assert!(!plan["changes"].as_array().unwrap().iter().any(is_deleted), "{item} without {missing}: {plan}");
        }
    }
}

#[tokio::test]
async fn taking_a_sensor_from_a_rule_needs_the_rights_for_the_rule() {
    let (gateway, _) = start().await;
    set_roles(&gateway, &role_names(&["INVENTORY_ADMIN IDENTITY_ADMIN"])).await;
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
    let (gateway, _) = start().await;
    let login = gateway.call("POST", "/tidegate/v1/login").await.expect(200).json();
    let token = login["token"].as_str().unwrap();
    let link = output_path(&gateway, "link").await;
    let push =
        json!({"uri": "https://other.example", "format": "tidegate", "user": "a", "password": "b", "setValues": true});
    for request in [
        gateway.post(OUTPUTS, &json!({"subscriber": "other", "paused": true, "push": push})),
        gateway.put(SITE, &json!({"outputs": {"other": push}})),
        gateway.put(&link, &json!({"push": push})),
        gateway.put(&link, &json!({"device": null})),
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
