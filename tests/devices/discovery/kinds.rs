//! Thermostats, covers, locks and buttons, as Zigbee2MQTT announces them.

use super::*;
use crate::harness::own_admin;

/// Announces an entity of the device `name`, whose state is on `z/NAME`.
async fn announce(hub: &mut Mqtt5Client, name: &str, kind: &str, object: &str, mut options: Value) {
    options["~"] = json!(format!("z/{name}"));
    options["device"] = json!({"identifiers": [format!("0x{name}")], "name": name});
    if name == "vent" {
        options["device"]["suggested_area"] = json!("Greenhouse");
    }
    hub.retain(&format!("homeassistant/{kind}/0x{name}/{object}/config"), options.to_string()).await;
}

/// A trigger is announced only when its press has happened.
async fn press(hub: &mut Mqtt5Client, action: &str) {
    hub.publish("z/button", 1, json!({"action": action}).to_string()).await;
    let trigger = json!({"type": "action", "subtype": action, "payload": action, "topic": "~/action"});
    announce(hub, "button", "device_automation", &format!("action_{action}"), trigger).await;
    hub.publish("z/button/action", 1, action).await;
}

/// Sets a value, checks the hub's message, answers with `state`, and waits for the confirmation.
async fn set(gateway: &Gateway, hub: &mut Mqtt5Client, target: &str, value: Value, payload: &str, state: Value) {
    let (device, name) = target.split_once('/').unwrap();
    let command = gateway.put(&format!("{DEVICES}/{device}/values/{name}"), &json!({"value": value})).await;
    let id = command.expect(202).json()["id"].take();
    assert_eq!(hub.receive().await.payload, payload.as_bytes());
    hub.publish(&format!("z/{device}"), 1, state.to_string()).await;
    let path = format!("{DEVICES}/{device}/commands/{}", id.as_str().unwrap());
    crate::devices::commands::expect_result(gateway, &path, "confirmed").await;
}

#[tokio::test]
async fn radiator_vent_and_lock_can_be_set_and_each_press_toggles_a_lamp_once() {
    let gateway = Gateway::shared().await;
    let mut hub = connect(&gateway, own_admin()).await;
    let climate = json!({
        "min_temp": "5", "max_temp": "30", "temp_step": 0.5, "temperature_state_topic": "~",
        "temperature_state_template": "{{ value_json.setpoint }}", "temperature_command_topic": "~/set/setpoint",
    });
    announce(&mut hub, "radiator", "climate", "climate", climate).await;
    let cover = json!({
        "state_topic": "~", "value_template": "{{ value_json.state }}", "state_open": "OPEN", "state_closed": "CLOSE",
        "command_topic": "~/set", "position_topic": "~", "position_template": "{{ value_json.position }}",
    });
    announce(&mut hub, "vent", "cover", "cover", cover).await;
    announce(&mut hub, "vent", "vacuum", "cleaner", json!({})).await;
    let lock = json!({"state_topic": "~", "value_template": "{{ value_json.state }}", "command_topic": "~/set"});
    announce(&mut hub, "door", "lock", "lock", lock).await;
    let light =
        json!({"schema": "json", "state_topic": "~", "command_topic": "~/set", "supported_color_modes": ["xy"]});
    announce(&mut hub, "lamp", "light", "light", light).await;
    let battery = json!({"state_topic": "~", "value_template": "{{ value_json.battery }}", "avty_t": "~/available"});
    announce(&mut hub, "button", "sensor", "battery", battery).await;
    press(&mut hub, "hold").await;
    hub.retain("z/button/action", "hold").await;
    hub.subscribe("z/+/set/#", 1).await;
    create_input(&gateway, "home", &json!({"discovery": "homeassistant"})).await;
    wait_for_counts(&gateway, json!({"devices": 5, "unusable": 1})).await;

    set(&gateway, &mut hub, "radiator/climate.target", json!(21.5), "21.5", json!({"setpoint": 21.5})).await;
    set(&gateway, &mut hub, "vent/cover.open", json!(true), "OPEN", json!({"state": "OPEN", "position": 90})).await;
    set(&gateway, &mut hub, "door/lock.unlocked", json!(false), "LOCK", json!({"state": "LOCKED"})).await;
    let vent = json!({
        "area": "Greenhouse",
        "values": {"cover.position": {"value": 90, "unit": "%"}},
        "descriptions": {"cover.open": {"label": "Cover", "onLabel": "Open", "offLabel": "Closed"}},
        "unusable": [{"name": "cleaner", "reason": "entities of the kind `vacuum` are not supported"}],
    });
    wait_for_device(&gateway, "vent", vent).await;
    wait_for_device(&gateway, "lamp", json!({"descriptions": {"light.color": {"color": true}}})).await;
    let found = gateway.get(&format!("{DEVICES}?search=greenh")).await.json()["devices"].take();
    assert_eq!((found.as_array().unwrap().len(), &found[0]["id"]), (1, &json!("vent")));
    assert_prints(&gateway, "device show door", "(Locked)");
    assert_prints(&gateway, "device show vent", "`vacuum` are not supported");
    let late_unlock = json!({
        "values": {"t": "radiator/climate.target"}, "when": "t > 25",
        "then": [{"set": "door/lock.unlocked", "to": true, "safe": true}],
    });
    gateway.put("/tidegate/v1/rules/unlock", &late_unlock).await.expect_error(422, "at most once");

    let button = gateway.get(&format!("{DEVICES}/button")).await.json();
    assert_eq!(button["values"]["action"], Value::Null, "the retained press is not read");
    hub.publish("z/lamp", 1, r#"{"state":"OFF"}"#).await;
    wait_for_device(&gateway, "lamp", json!({"values": {"light": {"value": false}}})).await;
    let toggle = json!({
        "values": {"action": "button/action", "lit": "lamp/light"}, "on": "action", "when": "action == 'single'",
        "then": [{"set": "lamp/light", "compute": "!lit"}, {"publish": "z/log/set", "payload": "pressed"}],
    });
    gateway.put("/tidegate/v1/rules/toggle", &toggle).await.expect(201);
    let event = json!({"state_topic": "~", "value_template": "{{ value_json.action }}", "event_types": ["single"]});
    for (state, further_kind) in [("ON", None), ("OFF", None), ("ON", Some("event")), ("OFF", Some("sensor"))] {
        if let Some(kind) = further_kind {
            announce(&mut hub, "button", kind, "action", event.clone()).await;
        }
        press(&mut hub, "single").await;
        let state = json!({"state": state}).to_string();
        let mut payloads = [hub.receive().await.payload, hub.receive().await.payload];
        payloads.sort();
        assert_eq!(payloads, [&b"pressed"[..], state.as_bytes()], "{further_kind:?}");
        hub.publish("z/lamp", 1, state).await;
    }
    // A second run of the rule would come before this command.
    set(&gateway, &mut hub, "vent/cover.open", json!(false), "CLOSE", json!({"state": "CLOSE"})).await;
    hub.publish("z/button/available", 1, "offline").await;
    wait_for_device(&gateway, "button", json!({"online": false, "values": {"action_2": null}})).await;
}
