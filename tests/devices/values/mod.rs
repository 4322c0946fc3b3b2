//! `/tidegate/v1/devices` and the commands that use it: devices and their current values.

mod discrete_values;
mod first_page;
mod model;
mod pinned_charts;
mod settings;
mod times;
mod units;
mod watching;

use serde_json::{Value, json};

use crate::devices::inputs::{connect, create_input, json_input, publish};
use crate::harness::{Gateway, PASSWORD, eventually, object_subscription};
use crate::rules::{put_rule, wait_for_rule};

const DEVICES: &str = "/tidegate/v1/devices";
const MEASUREMENTS: &str = "/measurement/measurements";
const SERIAL: &str = "c8y_Serial";

fn path(address: &str) -> String {
    let encoded: String = address.bytes().map(|byte| format!("%{byte:02X}")).collect();
    format!("{DEVICES}/{encoded}")
}

async fn create_object(gateway: &Gateway, object: &Value) -> String {
    let created = gateway.post("/inventory/managedObjects", object).await.expect(201).json();
    created["id"].as_str().unwrap().to_owned()
}

/// Creates a device with one external id, and returns its object id.
async fn create_device(gateway: &Gateway, name: &str, kind: &str, external_id: &str) -> String {
    let ids = json!([{"type": kind, "externalId": external_id}]);
    create_object(gateway, &json!({"name": name, "c8y_IsDevice": {}, "externalIds": ids})).await
}

fn time(minute: u32) -> String {
    format!("2026-03-01T12:{minute:02}:00.000Z")
}

fn reading(device: &str, name: &str, value: u64, minute: u32) -> Value {
    json!({"source": {"id": device}, "type": "t", "time": time(minute), name: {name: {"value": value, "unit": "u"}}})
}

/// Stores a reading, and returns the path of its measurement.
async fn send(gateway: &Gateway, device: &str, name: &str, value: u64, minute: u32) -> String {
    let created = gateway.post(MEASUREMENTS, &reading(device, name, value, minute)).await.expect(201).json();
    format!("{MEASUREMENTS}/{}", created["id"].as_str().unwrap())
}

async fn get_device(gateway: &Gateway, address: &str) -> Value {
    gateway.get(&path(address)).await.expect(200).json()
}

/// The numbers of a device by name.
async fn numbers(gateway: &Gateway, address: &str) -> Value {
    let device = get_device(gateway, address).await;
    let values = device["values"].as_object().unwrap();
    values.iter().map(|(name, value)| (name.clone(), value["value"].clone())).collect()
}

async fn listed_ids(gateway: &Gateway, query: &str) -> Value {
    let page = gateway.get(&format!("{DEVICES}?{query}")).await.expect(200).json();
    page["devices"].as_array().unwrap().iter().map(|device| device["id"].clone()).collect()
}

#[tokio::test]
async fn long_numbers_keep_their_last_digit() {
    const DIGITS: &str = "1000.1842578461445";
    let gateway = Gateway::start().await;
    let id = create_device(&gateway, "Inside", SERIAL, "inside").await;
    let body = reading(&id, "pressure", 0, 0).to_string().replace("\"value\":0", &format!("\"value\":{DIGITS}"));
    gateway.call("POST", MEASUREMENTS).body("application/json", body).await.expect(201);
    for command in ["device show inside", "device show inside --json", "device list --values"] {
        let (_, output, errors) = gateway.run(&Vec::from_iter(command.split(' ')), "");
        assert!(output.contains(DIGITS), "{command}: {output}{errors}");
    }
}

#[tokio::test]
async fn newest_reading_wins_across_deletions_and_restarts() {
    let mut gateway = Gateway::start().await;
    let id = create_device(&gateway, "Inside", SERIAL, "inside").await;
    let mut expected =
        json!({"id": "inside", "objectId": id, "name": "Inside", "online": null, "lastSeen": null, "values": {}});
    assert_eq!(get_device(&gateway, "inside").await, expected);

    let newest = send(&gateway, &id, "temperature", 21, 30).await;
    send(&gateway, &id, "temperature", 19, 10).await;
    expected["lastSeen"] = json!(time(30));
    expected["values"] = json!({"temperature": {"value": 21, "unit": "u", "time": time(30)}});
    assert_eq!(get_device(&gateway, "inside").await, expected);

    send(&gateway, &id, "temperature", 20, 20).await;
    send(&gateway, &id, "battery", 90, 1).await;
    assert_eq!(numbers(&gateway, "inside").await, json!({"temperature": 21, "battery": 90}));
    gateway.delete(&newest).await.expect(204);
    assert_eq!(numbers(&gateway, "inside").await, json!({"temperature": 20, "battery": 90}));

    // The newer of two readings is deleted before any request has seen it.
    send(&gateway, &id, "battery", 80, 2).await;
    let unseen = send(&gateway, &id, "battery", 70, 3).await;
    gateway.delete(&unseen).await.expect(204);
    assert_eq!(numbers(&gateway, "inside").await, json!({"temperature": 20, "battery": 80}));

    gateway.restart().await;
    assert_eq!(numbers(&gateway, "inside").await, json!({"temperature": 20, "battery": 80}));
    gateway.delete(&format!("{MEASUREMENTS}?source={id}")).await.expect(204);
    assert_eq!(numbers(&gateway, "inside").await, json!({}));
}

#[tokio::test]
async fn last_number_of_a_repeated_name_is_current_also_after_a_deletion() {
    let gateway = Gateway::start().await;
    let room = create_device(&gateway, "Room", SERIAL, "room").await;
    let fragment = r#""t":{"t":{"value":1},"t":{"value":2}}"#;
    let body = format!(r#"{{"source":{{"id":"{room}"}},"type":"test","time":"{}",{fragment}}}"#, time(0));
    gateway.call("POST", MEASUREMENTS).body("application/json", body).await.expect(201);
    assert_eq!(numbers(&gateway, "room").await, json!({"t": 2}));
    let newer = send(&gateway, &room, "t", 3, 1).await;
    gateway.delete(&newer).await.expect(204);
    assert_eq!(numbers(&gateway, "room").await, json!({"t": 2}));
}

#[tokio::test]
async fn rare_value_is_current_behind_many_rows_after_a_kill_and_a_deletion() {
    let mut gateway = Gateway::start().await;
    let id = create_device(&gateway, "Meter", SERIAL, "meter").await;
    send(&gateway, &id, "battery", 90, 1).await;
    send(&gateway, &id, "battery", 80, 2).await;
    let batch = json!({"measurements": vec![reading(&id, "power", 5, 30); 1000]});
    for _ in 0..55 {
        gateway.post(MEASUREMENTS, &batch).await.expect(201);
    }
    gateway.kill9();
    gateway.start_process().await;
    assert_eq!(numbers(&gateway, "meter").await, json!({"power": 5, "battery": 80}));

    send(&gateway, &id, "battery", 70, 3).await;
    let spike = send(&gateway, &id, "battery", 999, 4).await;
    gateway.delete(&spike).await.expect(204);
    let rule =
        json!({"values": {"b": "meter/battery"}, "when": "b < 10", "then": [{"publish": "low", "payload": "1"}]});
    put_rule(&gateway, "low", &rule).await.expect(201);
    gateway.restart().await;
    let values = wait_for_rule(&gateway, "low", "/instances/0", &json!({"state": "inactive"})).await["values"].take();
    assert_eq!(values["b"].as_f64(), Some(70.0));
}

#[tokio::test]
async fn odd_names_are_addressed_searched_and_never_guessed() {
    let gateway = Gateway::shared().await;
    let kitchen = create_device(&gateway, "A", SERIAL, "haus//küche 1").await;
    let by_mac = create_device(&gateway, "B", "mac", "twin").await;
    let by_imei = create_device(&gateway, "C", "imei", "twin").await;
    create_device(&gateway, "D Pump", "mac", "aa:bb").await;
    let group = create_object(&gateway, &json!({"name": "A group"})).await;

    assert_eq!(get_device(&gateway, "haus//küche 1").await["objectId"], kitchen);
    assert_eq!(get_device(&gateway, &format!("id:{kitchen}")).await["id"], "haus//küche 1");
    let message = gateway.delete(&path("twin")).await.expect(409).text();
    assert!(message.contains(&format!("id:{by_mac}")) && message.contains(&format!("id:{by_imei}")), "{message}");
    for address in ["nobody", "id:x", &format!("id:{group}")] {
        gateway.get(&path(address)).await.expect_error(404, "no such device");
    }

    let all = json!(["haus//küche 1", format!("id:{by_mac}"), format!("id:{by_imei}"), "aa:bb"]);
    assert_eq!(listed_ids(&gateway, "").await, all);
    assert_eq!(listed_ids(&gateway, "pageSize=3&currentPage=2").await, json!(["aa:bb"]));
    assert_eq!(listed_ids(&gateway, "search=pump").await, json!(["aa:bb"]));
    assert_eq!(listed_ids(&gateway, "search=k%C3%BC").await, json!(["haus//küche 1"]));
    assert_eq!(listed_ids(&gateway, "search=%25").await, json!([]));
    let page = gateway.get(&format!("{DEVICES}?pageSize=3&withTotalElements=true")).await.expect(200).json();
    assert_eq!(page["statistics"]["totalElements"], 4);
    assert!(page["next"].is_string());
    gateway.get(&format!("{DEVICES}?pageSize=x")).await.expect_error(422, "pageSize: must be a whole number");

    let by_serial = create_device(&gateway, "E", SERIAL, "twin").await;
    assert_eq!(get_device(&gateway, "twin").await["objectId"], by_serial);

    let mut dotted = reading(&kitchen, "plain", 1, 0);
    dotted["a.b"] = json!({"c": {"value": 2}});
    dotted["a"] = json!({"b.c": {"value": 3}, "d": {"value": 4.5}});
    gateway.post(MEASUREMENTS, &dotted).await.expect(201);
    assert_eq!(numbers(&gateway, "haus//küche 1").await, json!({"plain": 1, "a.d": 4.5}));
    let expected = json!([
        {"fragment": "a", "series": "b.c", "value": 3, "time": time(0)},
        {"fragment": "a.b", "series": "c", "value": 2, "time": time(0)},
    ]);
    assert_eq!(get_device(&gateway, "haus//küche 1").await["ambiguousValues"], expected);
}

#[tokio::test]
async fn roles_owners_and_tenants_limit_access() {
    let gateway = Gateway::start().await;
    gateway.add_user("edge", "viewer", "ROLE_INVENTORY_READ").await;
    gateway.add_user("edge", "sensor", "").await;
    let stranger = gateway.tenant("other").await;
    let id = create_device(&gateway, "Pump", SERIAL, "pump").await;
    let monitored =
        json!({"owner": "sensor", "c8y_IsDevice": {}, "c8y_RequiredAvailability": {"responseInterval": 60}});
    let owned = create_object(&gateway, &monitored).await;
    send(&gateway, &id, "flow", 1, 0).await;
    send(&gateway, &owned, "flow", 2, 0).await;

    let page = gateway.get(&format!("{DEVICES}?search=pump")).user("viewer", PASSWORD).await.expect(200).json();
    assert_eq!(
        page["devices"],
        json!([{"id": "pump", "objectId": id, "name": "Pump", "online": null, "lastSeen": null}])
    );
    gateway.put(&path("pump"), &json!({"name": "x"})).user("viewer", PASSWORD).await.expect_error(403, "denied");
    gateway.delete(&path("pump")).user("viewer", PASSWORD).await.expect_error(403, "denied");

    let own = gateway.get(&path(&format!("id:{owned}"))).user("sensor", PASSWORD).await.expect(200).json();
    assert_eq!(own["values"]["flow"]["value"], 2);
    assert_eq!(own["online"], true);
    for forbidden in [DEVICES.to_owned(), path("pump"), path("nobody")] {
        gateway.get(&forbidden).user("sensor", PASSWORD).await.expect_error(403, "denied");
    }

    assert_eq!(gateway.get(DEVICES).user(&stranger, PASSWORD).await.expect(200).json()["devices"], json!([]));
    for foreign in [path("pump"), path(&format!("id:{id}"))] {
        gateway.get(&foreign).user(&stranger, PASSWORD).await.expect_error(404, "no such device");
        gateway.delete(&foreign).user(&stranger, PASSWORD).await.expect_error(404, "no such device");
    }
}

#[tokio::test]
async fn rename_and_delete_notify_like_the_inventory() {
    let gateway = Gateway::shared().await;
    let id = create_device(&gateway, "Pump", SERIAL, "pump").await;
    gateway.subscribe(&object_subscription("Changes", &id, &["managedobjects"])).await;
    let mut consumer = gateway.consumer("Changes", "reader").await;
    for (body, reason) in [
        (json!({}), "name: is required"),
        (json!({"name": ""}), "name: must not be empty"),
        (json!({"name": "x".repeat(1001)}), "longer than 1000 characters"),
        (json!({"name": "x", "owner": "y"}), "owner: cannot be changed here"),
    ] {
        gateway.put(&path("pump"), &body).await.expect_error(422, reason);
    }
    let renamed = gateway.put(&path("pump"), &json!({"name": "Well"})).await.expect(200).json();
    assert_eq!(renamed["id"], "pump");
    assert_eq!(renamed["name"], "Well");
    let object = format!("/inventory/managedObjects/{id}");
    assert_eq!(gateway.get(&object).await.expect(200).json()["name"], "Well");
    assert_eq!(consumer.receive().await.api_and_action(), "managedobjects UPDATE");

    gateway.delete(&path("pump")).await.expect(204);
    assert_eq!(consumer.receive().await.api_and_action(), "managedobjects DELETE");
    gateway.get(&object).await.expect(404);
    gateway.get(&path("pump")).await.expect_error(404, "no such device");
}

#[tokio::test]
async fn commands_show_values_from_smartrest_and_inputs() {
    let gateway = Gateway::shared().await;
    let run = |arguments: &[&str]| {
        let (succeeded, stdout, stderr) = gateway.run(&[&["device"], arguments].concat(), "");
        assert!(succeeded, "{stderr}");
        stdout
    };
    let mut pump = connect(&gateway, "d:pump1").await;
    publish(&mut pump, "s/us", "200,flow,flow,21.5,l").await;
    assert_eq!(get_device(&gateway, "pump1").await["online"], true);
    drop(pump);
    eventually("the closed connection no longer counts", async || {
        get_device(&gateway, "pump1").await["online"].is_null().then_some(())
    })
    .await;
    create_input(&gateway, "plugs", &json_input("plugs/+")).await;
    let mut publisher = connect(&gateway, "plug").await;
    publish(&mut publisher, "plugs/plug1", r#"{"power":7}"#).await;
    eventually("the input's value is shown", async || {
        let device = gateway.get(&path("plug1")).await.json();
        (device["values"]["power"]["value"] == 7).then_some(())
    })
    .await;

    let list = run(&["list", "--values"]);
    assert!(list.contains("flow=21.5 l") && list.contains("power=7"), "{list}");
    assert!(!run(&["list", "--no-values"]).contains("VALUES"));
    let listed: Value = serde_json::from_str(&run(&["list", "--values", "--json", "pump1"])).unwrap();
    let shown: Value = serde_json::from_str(&run(&["show", "pump1", "--json"])).unwrap();
    assert_eq!(shown, get_device(&gateway, "pump1").await);
    assert_eq!(listed, json!({"devices": [shown]}));

    let renamed = run(&["rename", "pump1", "Well\u{1b}[2J\nforged"]);
    let shown = run(&["show", "pump1"]);
    assert!(shown.contains("Well") && shown.contains("21.5 l"), "{shown}");
    for output in [renamed, shown, run(&["list", "--values"])] {
        assert!(!output.contains('\u{1b}') && !output.contains("\nforged"), "{output:?}");
    }
    assert_eq!(run(&["delete", "pump1", "--yes"]), "deleted pump1\n");
    let (succeeded, _, stderr) = gateway.run(&["device", "show", "pump1"], "");
    assert!(!succeeded && stderr.contains("no such device"), "{stderr}");
}

#[tokio::test]
async fn values_of_other_objects_are_shown_on_request_but_never_listed() {
    let gateway = Gateway::shared().await;
    let asset = create_object(&gateway, &json!({"name": "Tank"})).await;
    send(&gateway, &asset, "level", 3, 0).await;
    let shown = gateway.get(&format!("{DEVICES}/id:{asset}?anyObject=true")).await.expect(200).json();
    assert_eq!(shown["values"]["level"]["value"], 3);
    let pump = create_device(&gateway, "Pump", SERIAL, "pump").await;
    create_device(&gateway, "Valve", SERIAL, "valve").await;
    assert_eq!(listed_ids(&gateway, &format!("ids={asset},{pump}")).await, json!(["pump"]));
    gateway.get(&format!("{DEVICES}?ids=x")).await.expect_error(422, "ids: must be ids");
}
