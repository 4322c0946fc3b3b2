//! The objects that an input stores, and the devices that it creates for them.

use super::*;
use crate::harness::{object_subscription, tenant_subscription};

fn alarm(external_id: &str, status: &str) -> Value {
    let alarm = json!({"type": "dry", "text": "Runs dry", "severity": "MAJOR", "status": status});
    decoded_object("alarm", external_id, &alarm)
}

/// An event, an alarm, an inventory update and a measurement.
fn one_of_each(external_id: &str, firmware: &str) -> Vec<Value> {
    vec![
        decoded_object("event", external_id, &json!({"type": "boot", "text": "Started"})),
        alarm(external_id, "ACTIVE"),
        decoded_object("managedObject", external_id, &json!({"c8y_Firmware": {"version": firmware}})),
        decoded_measurement(external_id, 1),
    ]
}

#[tokio::test]
async fn a_message_stores_all_its_objects_or_none() {
    let gateway = Gateway::start().await;
    upload_script(&gateway, "verbatim&world=decoder", VERBATIM).await.expect(201);
    create_input(&gateway, "pumps", &dropping(input("pumps", "verbatim"))).await;
    let decode = async |objects: &[Value]| try_decode(&gateway, "pumps", "pumps", json!(objects).to_string()).await;
    let apis = ["measurements", "events", "alarms", "managedobjects"];
    gateway.subscribe(&tenant_subscription("All", &apis)).await;
    let mut consumer = gateway.consumer("All", "reader").await;

    decode(&one_of_each("p1", "1.0")).await.unwrap();
    let device = find_device(&gateway, "p1").await.unwrap();
    let mut expect = async |api: &str, action: &str| {
        let frame = consumer.receive().await;
        assert_eq!((&frame.description, &*frame.action), (&format!("/edge/{api}/{device}"), action), "{frame:?}");
        frame.json()
    };
    assert_eq!(expect("managedobjects", "CREATE").await["name"], "p1");
    assert_eq!(expect("events", "CREATE").await["text"], "Started");
    let raised = expect("alarms", "CREATE").await;
    assert_eq!(value_of(&expect("measurements", "CREATE").await), 1);
    let firmware = async || {
        let object = gateway.get(&format!("/inventory/managedObjects/{device}")).await.expect(200).json();
        object["c8y_Firmware"]["version"].clone()
    };
    assert_eq!(firmware().await, "1.0");

    // One invalid object refuses the whole message, for a known device and for a new one.
    for (kind, body, reason) in [
        ("measurement", json!({"type": "t", "c8y_Reading": {"R": {"value": "21.5"}}}), "value"),
        ("event", json!({"type": "boot"}), "text"),
        ("alarm", json!({"type": "hot", "text": "Too hot", "severity": "AWFUL"}), "severity"),
    ] {
        let invalid = vec![decoded_object(kind, "p3", &body)];
        assert_fault(decode(&[one_of_each("p1", "2.0"), one_of_each("p2", "2.0"), invalid].concat()).await, reason);
    }
    assert_eq!((find_device(&gateway, "p2").await, find_device(&gateway, "p3").await), (None, None));
    assert_eq!(list(&gateway, "/inventory/managedObjects?fragmentType=c8y_IsDevice", "managedObjects").await.len(), 1);
    assert_eq!((firmware().await, measurements_of(&gateway, "p1").await.len()), (json!("1.0"), 1));
    assert_eq!(list(&gateway, &format!("/event/events?source={device}"), "events").await.len(), 1);

    // An open alarm is de-duplicated, and the status CLEARED clears it.
    decode(&[alarm("p1", "ACTIVE")]).await.unwrap();
    let repeated = expect("alarms", "UPDATE").await;
    assert_eq!((&repeated["id"], &repeated["count"]), (&raised["id"], &json!(2)), "{repeated}");
    decode(&[alarm("p1", "CLEARED")]).await.unwrap();
    let cleared = expect("alarms", "UPDATE").await;
    assert_eq!((&cleared["id"], &cleared["status"]), (&raised["id"], &json!("CLEARED")), "{cleared}");
    decode(&[alarm("p1", "ACTIVE")]).await.unwrap();
    assert_ne!(expect("alarms", "CREATE").await["id"], raised["id"]);
    assert_eq!(list(&gateway, &format!("/alarm/alarms?source={device}"), "alarms").await.len(), 2);

    // An inventory update keeps the other fields, and reaches the subscribers of the device.
    gateway.subscribe(&object_subscription("Inventory", &device, &["managedobjects"])).await;
    let mut inventory = gateway.consumer("Inventory", "reader").await;
    decode(&[decoded_object("managedObject", "p1", &json!({"name": "Well pump"}))]).await.unwrap();
    let updated = inventory.receive().await.json();
    assert_eq!((&updated["name"], &updated["c8y_Firmware"]["version"]), (&json!("Well pump"), &json!("1.0")));

    decode(&[]).await.unwrap();
    let counts = json!({"received": 9, "decoded": 6, "objects": 8, "faults": 3, "createdDevices": 1, "bytes": 0});
    wait_for_status(&gateway, "pumps", &counts).await;
}

#[tokio::test]
async fn an_input_creates_devices_only_within_its_limits() {
    let mut gateway = Gateway::with_config("[plugins]\nretry_seconds = 1").await;
    let at_most = |devices: u32| with_fields(json_input("open/+"), &json!({"maxDevices": devices}));
    create_input(&gateway, "open", &at_most(2)).await;
    create_input(&gateway, "closed", &with_fields(json_input("closed/+"), &json!({"createDevices": false}))).await;
    let known = register_device(&gateway, "Boiler", "known").await;
    let mut client = connect(&gateway, "sensors").await;
    for (value, name) in (0..).zip(["known", "a", "a", "b", "c"]) {
        publish(&mut client, &format!("open/{name}"), reading(value)).await;
    }
    wait_for_status(&gateway, "open", &json!({"decoded": 4, "createdDevices": 2, "heldMessages": 1})).await;
    assert_eq!(wait_for_measurements(&gateway, "known", 1).await[0]["source"]["id"], known);
    assert_eq!(wait_for_values(&gateway, "a", 2).await, [1, 2]);
    let path = format!("/inventory/managedObjects/{}", find_device(&gateway, "a").await.unwrap());
    let created = gateway.get(&path).await.expect(200).json();
    assert_eq!((&created["name"], &created["type"]), (&json!("a"), &json!("c8y_GeneratedDeviceType")), "{created}");
    assert!(created["c8y_IsDevice"].is_object(), "{created}");
    let held = held_messages(&gateway, "open").await;
    assert!(held[0]["error"].as_str().unwrap().contains("maxDevices"), "{held:?}");

    // The count of created devices survives a restart.
    gateway.restart().await;
    let mut client = connect(&gateway, "sensors").await;
    publish(&mut client, "open/d", reading(5)).await;
    wait_for_status(&gateway, "open", &json!({"createdDevices": 2, "heldMessages": 2})).await;
    assert_eq!((find_device(&gateway, "c").await, find_device(&gateway, "d").await), (None, None));
    put_input(&gateway, "open", &at_most(5)).await.expect(200);
    assert_eq!((wait_for_values(&gateway, "c", 1).await, wait_for_values(&gateway, "d", 1).await), (vec![4], vec![5]));

    // A deleted device is created again, with a new id.
    publish(&mut client, "open/a", reading(6)).await;
    wait_for_values(&gateway, "a", 3).await;
    gateway.delete(&path).await.expect(204);
    publish(&mut client, "open/a", reading(7)).await;
    assert_eq!(wait_for_values(&gateway, "a", 1).await, [7]);
    assert_ne!(find_device(&gateway, "a").await.unwrap(), created["id"]);

    // Messages of an unknown device wait until somebody creates it.
    for (value, name) in (10..).zip(["new", "new", "known"]) {
        publish(&mut client, &format!("closed/{name}"), reading(value)).await;
    }
    assert_eq!(wait_for_values(&gateway, "known", 2).await, [0, 12]);
    let held = held_messages(&gateway, "closed").await;
    let error = held[0]["error"].as_str().unwrap();
    assert!(held.len() == 2 && error.contains("new") && error.contains("createDevices"), "{held:?}");
    let registered = register_device(&gateway, "Heat pump", "new").await;
    assert_eq!(wait_for_values(&gateway, "new", 2).await, [10, 11]);

    // An external id that moves to another device takes the later messages with it.
    gateway.delete("/identity/externalIds/c8y_Serial/new").await.expect(204);
    assert_ne!(register_device(&gateway, "Replacement", "new").await, registered);
    publish(&mut client, "closed/new", reading(13)).await;
    assert_eq!(wait_for_values(&gateway, "new", 1).await, [13]);
    wait_for_status(&gateway, "closed", &json!({"createdDevices": 0, "heldMessages": 0})).await;
}
