use discovery::wit::Confirmation;

use super::*;

fn announce_zigbee(site: &mut Site, kind: &str, object: &str, mut options: Value) {
    let availability = |topic| json!({"topic": topic, "value_template": "{{ value_json.state }}"});
    options["availability"] = ["z/bridge/state", "z/inside/availability"].map(availability).into();
    options["availability_mode"] = json!("all");
    options["device"] = json!({"identifiers": ["zigbee2mqtt_0x01"], "name": "inside"});
    options["state_topic"] = json!("z/inside");
    options["command_topic"] = json!("z/inside/set");
    options["value_template"] = json!(format!("{{{{ value_json[\"{object}\"] }}}}"));
    assert_eq!(site.publish(&format!("homeassistant/{kind}/0x01/{object}/config"), options), json!({}));
}

#[test]
fn binary_sensor_has_words_for_its_states() {
    let cases = [
        (json!({"device_class": "door"}), "Door", Some(("Closed", "Open"))),
        (json!({"dev_cla": "lock", "name": "Gate"}), "Gate", Some(("Unlocked", "Locked"))),
        (json!({"device_class": "other"}), "Contact", None),
    ];
    for (options, label, words) in cases {
        let mut site = Site::new("homeassistant");
        announce_zigbee(&mut site, "binary_sensor", "contact", options);
        assert_eq!(site.description("contact").0, label);
        let EntityDetails { on_label, off_label, .. } = &site.details["contact"];
        assert_eq!(on_label.as_deref().zip(off_label.as_deref()), words);
    }
}

#[test]
fn contact_is_on_when_closed_unless_the_setting_keeps_the_announced_meaning() {
    for (name, is_kept, when_closed) in [("contact", false, true), ("contact", true, false), ("window", false, false)] {
        let mut site = Site::new("homeassistant");
        let settings = json!({"format": "homeassistant", "contactOnWhenOpen": is_kept});
        site.plugin = discovery::Discovery::parse(&settings.to_string()).unwrap();
        let options = json!({"device_class": "door", "payload_on": false, "payload_off": true});
        announce_zigbee(&mut site, "binary_sensor", name, options);
        assert_eq!(site.publish("z/inside", json!({name: true})), json!({format!("inside/{name}"): when_closed}));
        assert_eq!(site.details[name].on_label.as_deref(), Some(if when_closed { "Closed" } else { "Open" }));
    }
}

#[test]
fn zigbee_entities_share_one_state() {
    let mut site = Site::new("homeassistant");
    announce_zigbee(&mut site, "sensor", "temperature", json!({"unit_of_measurement": "°C", "sug_dsp_prc": 1.0}));
    assert_eq!(site.entity("temperature").unwrap().value.decimals, Some(1));
    announce_zigbee(&mut site, "binary_sensor", "contact", json!({"payload_on": false, "payload_off": true}));
    announce_zigbee(&mut site, "select", "mode", json!({"options": ["none", "off"], "entity_category": "config"}));
    announce_zigbee(&mut site, "number", "time", json!({"name": "Run time"}));
    assert_eq!(
        site.publish("z/inside", json!({"temperature": 21.5, "contact": false, "mode": "none", "time": 3})),
        json!({"inside/temperature": [21.5, "°C"], "inside/contact": false, "inside/mode": "none", "inside/time_": 3})
    );
    assert_eq!(
        site.publish("z/inside", json!({"temperature": null, "contact": null, "mode": null})),
        json!({"inside/temperature": null, "inside/contact": null, "inside/mode": null})
    );
    assert_eq!(
        site.publish("z/inside", json!({"temperature": "hot", "mode": "off"})),
        json!({"inside/mode": "off", "notice": "`inside/temperature` is left out: `hot` is not a number"})
    );
    assert_mentions(&site.publish("z/inside", r#"{"temperature":2"#), "is not valid JSON");
    assert_mentions(&site.publish("z/inside", "1".repeat(65 << 10)), "more than 64 KiB");
    assert_eq!(site.description("mode"), ("Mode", true));
    assert_eq!(site.description("time_"), ("Run time", false));
    assert_eq!(site.set("time_", &FIFTY), "z/inside/set 50");
    assert_eq!(site.set("mode", &Some(DeviceValue::Text("off".into()))), "z/inside/set off");
}

#[test]
fn lights_switch_and_dim() {
    let mut site = Site::new("homeassistant");
    announce_zigbee(&mut site, "light", "light", json!({"schema": "json", "supported_color_modes": ["xy"]}));
    let state = json!({"state": "ON", "brightness": 254});
    assert_eq!(site.publish("z/inside", state), json!({"inside/light": true, "inside/brightness": 254}));
    assert_eq!(site.set("light", &OFF), r#"z/inside/set {"state":"OFF"}"#);
    assert_eq!(site.set("brightness", &FIFTY), r#"z/inside/set {"state":"ON","brightness":50}"#);
    announce_zigbee(&mut site, "light", "light", json!({"schema": "json", "supported_color_modes": ["onoff"]}));
    assert!(site.entity("brightness").is_none());

    let basic = json!({"~": "desk", "cmd_t": "~/set", "pl_on": 1, "bri_cmd_t": "dim/~", "bri_stat_t": "~/level"});
    site.publish("homeassistant/light/desk/lamp/config", basic);
    assert_eq!(site.publish("desk/level", 9), json!({"desk/lamp_brightness": 9}));
    assert_eq!(site.set("lamp", &ON), "desk/set 1");
    assert_eq!(site.set("lamp_brightness", &FIFTY), "dim/desk 50");
    let confirmation = |name| site.entity(name).unwrap().command.as_ref().unwrap().settable.confirmation;
    assert_eq!(["lamp", "lamp_brightness"].map(confirmation), [Confirmation::Sending, Confirmation::Report]);
}

#[test]
fn esphome_node_names_the_device() {
    let mut site = Site::new("homeassistant");
    let topic = "homeassistant/sensor/bed/soil/config";
    let state = "bed/sensor/soil/state";
    let device = json!({"ids": "a4cf12", "name": "Raised bed", "mdl": "esp32dev"});
    site.publish(
        topic,
        json!({"name": "", "unit_of_meas": "%", "stat_t": state, "avty_t": "bed/status", "dev": device}),
    );
    assert_eq!(site.publish(state, "41.5"), json!({"bed/soil": [41.5, "%"]}));
    assert_eq!(site.publish(state, "nan"), json!({"bed/soil": null}));
    assert_eq!(site.publish("bed/status", "offline"), json!({"available bed": false}));
    let device = site.announcements[topic].device.as_ref().unwrap();
    assert_eq!((&*device.id, device.model.as_deref()), ("a4cf12", Some("esp32dev")));
    for removal in ["", r#"{"migrate_discovery":true}"#] {
        assert_eq!(site.publish(topic, removal), json!({}));
        assert!(site.announcements[topic].device.is_none());
    }
}

#[test]
fn components_share_topics_and_fail_alone() {
    let mut site = Site::new("homeassistant");
    let components = json!({
        "boiler_pump": {"p": "switch", "stat_on": "running", "cmd_tpl": "pump={{ value | lower }}"},
        "reset": {"p": "button", "cmd_t": "~/reset"},
        "horn": {"p": "switch", "stat_t": "", "pl_on": "TOGGLE", "pl_off": "TOGGLE"},
        "removed": {"p": "sensor"},
        "broken": 5,
    });
    let device = json!({"dev": {"ids": "boiler"}, "~": "b", "stat_t": "~/state", "cmd_t": "~/set", "cmps": components});
    assert_eq!(
        site.publish("homeassistant/device/1/config", device),
        json!({"unusable broken": "it has no `platform`"})
    );
    assert_eq!(site.publish("b/state", "running"), json!({"boiler/pump": true}));
    assert_mentions(&site.publish("b/state", "ON"), "`ON` is neither `running` nor `OFF`");
    assert_eq!(site.set("pump", &ON), "b/set pump=on");
    assert_eq!(site.set("reset", &None), "b/reset PRESS");
    assert!(site.entity("horn").unwrap().command.as_ref().unwrap().settable.at_most_once);
}

#[test]
fn unusable_announcement_gives_its_reason() {
    let fields = |count: u32| Value::from_iter((0..count).map(|index| (index.to_string(), 1)));
    let cases = [
        ("vacuum", json!({}), "kind `vacuum`"),
        ("climate", json!({}), "no topic to read or set"),
        ("cover", json!({"pos_open": 0}), "must differ"),
        ("device_automation", json!({"t": "t"}), "no `type`"),
        ("light", json!({"cmd_t": "a", "schema": "json", "color_temp": true, "min_k": 9000}), "9000 to 6535 K"),
        ("sensor", json!([]), "not a JSON object"),
        ("sensor", json!({}), "no `state_topic`"),
        ("sensor", json!({"stat_t": ["t"]}), "must be a text"),
        ("sensor", json!({"stat_t": "t".repeat(1025)}), "more than 1024 bytes"),
        ("sensor", json!({"stat_t": "t", "val_tpl": "t".repeat(2049)}), "at most 2048 bytes"),
        ("sensor", json!({"name": "t".repeat(256 << 10)}), "more than 256 KiB"),
        ("sensor", json!({"stat_t": "t", "avty": vec![json!({"t": "a"}); 17]}), "more than 16 topics"),
        ("sensor", fields(257), "more than 256 options"),
        ("device", json!({"cmps": fields(513)}), "1 to 512 entries"),
        ("switch", json!({"stat_t": "t"}), "no `command_topic`"),
        ("number", json!({"min": "low"}), "`min` must be a number"),
        ("binary_sensor", json!({"off_dly": 5}), "`off_delay`"),
        ("text", json!({"mode": "password"}), "is a password"),
        ("light", json!({"schema": "template"}), "schema `template`"),
        ("light", json!({"on_cmd_type": "brightness", "cmd_t": "a", "bri_cmd_t": "b"}), "must be the same"),
    ];
    let mut site = Site::new("homeassistant");
    for (kind, options, reason) in cases {
        assert_mentions(&site.publish(&format!("homeassistant/{kind}/x/config"), options), reason);
    }
    assert_mentions(&site.publish("homeassistant/sensor/x/config", "{")["unusable x"], "not valid JSON");
}

#[test]
fn optimistic_switch_expects_no_report() {
    for (kind, options, is_optimistic) in [
        ("switch", json!({"opt": true}), true),
        ("switch", json!({"optimistic": false}), false),
        ("light", json!({"optimistic": true}), true),
        ("light", json!({"opt": true, "schema": "json"}), true),
    ] {
        let mut site = Site::new("homeassistant");
        announce_zigbee(&mut site, kind, "gate", options);
        assert_eq!(site.traits("gate").is_some_and(|traits| traits.optimistic), is_optimistic);
        let settable = &site.entity("gate").unwrap().command.as_ref().unwrap().settable;
        assert_eq!(settable.confirmation == discovery::wit::Confirmation::Sending, is_optimistic);
        assert!(!settable.at_most_once, "off stays repeatable");
        assert!(site.set("gate", &OFF).contains("OFF"));
    }
}

/// Returns what an entity of the device `d` makes of a payload.
fn read(kind: &str, name: &str, mut options: Value, payload: &str) -> Value {
    let mut site = Site::new("homeassistant");
    options["stat_t"] = json!("state");
    options["cmd_t"] = json!("set");
    assert_eq!(site.publish(&format!("homeassistant/{kind}/d/{name}/config"), options), json!({}));
    site.publish("state", payload)
}

#[test]
fn lack_of_a_value_is_reported_but_a_missing_field_is_not() {
    let number = |template: &str| json!({"unit_of_meas": "%", "val_tpl": template});
    let branch = json!({"val_tpl": "{% if value_json.v %}ON{% else %}OFF{% endif %}"});
    let text = json!({"val_tpl": "{{ value_json.v | default('',True) | string }}"});
    let unavailable = json!({"d/v": null});
    let nothing = json!({});
    let cases = [
        ("sensor", number("{{value}}"), &["", "None", "unknown", "unavailable", "-inf"][..], &unavailable),
        ("sensor", number("{{value_json.v|float|round(1)}}"), &[r#"{"v":null}"#, r#"{"v":NaN}"#], &unavailable),
        ("sensor", number("{{value_json.v|int}}"), &[r#"{"v":""}"#], &unavailable),
        ("sensor", number("{{value_json.v}}"), &["{}", ""], &nothing),
        ("sensor", number("{{value_json.v|default('')}}"), &["{}"], &nothing),
        ("sensor", json!({}), &["nan", "None", "unavailable"], &unavailable),
        ("sensor", json!({}), &[""], &nothing),
        ("sensor", text.clone(), &[r#"{"v":null}"#], &unavailable),
        ("sensor", text, &["{}", r#"{"v":""}"#], &nothing),
        ("binary_sensor", json!({}), &["None", "unknown"], &unavailable),
        ("binary_sensor", json!({}), &[""], &nothing),
        ("binary_sensor", branch.clone(), &[r#"{"v":null}"#], &unavailable),
        ("binary_sensor", branch, &["{}"], &nothing),
        ("binary_sensor", json!({"pl_off": "unknown"}), &["unknown"], &json!({"d/v": false})),
        ("select", json!({"ops": ["unknown"]}), &["unknown"], &json!({"d/v": "unknown"})),
    ];
    for (kind, options, payloads, expected) in cases {
        for payload in payloads {
            assert_eq!(read(kind, "v", options.clone(), payload), *expected, "{options} {payload}");
        }
    }
}

#[test]
fn null_is_no_failure_of_an_action_or_of_the_availability() {
    let mut site = Site::new("homeassistant");
    announce_zigbee(&mut site, "sensor", "action", json!({}));
    announce_zigbee(&mut site, "sensor", "action_rate", json!({"unit_of_meas": "%"}));
    assert_eq!(site.publish("z/inside", json!({"action": null, "action_rate": null})), json!({}));
    assert_eq!(site.publish("z/inside/availability", json!({"state": null})), json!({}));
}

#[test]
fn lost_probe_is_no_reading() {
    let result = read("sensor", "freezer", json!({"unit_of_meas": "°C"}), "-127.00");
    assert_eq!(result.get("d/freezer"), Some(&Value::Null));
    assert_mentions(&result["notice"], "`d/freezer` is left out: `-127.00` is what a DS18B20 gives");
    assert_eq!(read("sensor", "grid", json!({"unit_of_meas": "W"}), "-127"), json!({"d/grid": [-127, "W"]}));
}

#[test]
fn ids_and_versions_stay_text() {
    for (name, payload, expected) in [
        ("card", "12A4", json!("12A4")),
        ("code", "12E4", json!("12E4")),
        ("card", "1234", json!("1234")),
        ("last_tag_id", "1234", json!("1234")),
        ("serial_number", "89490200001234567890", json!("89490200001234567890")),
        ("boot_number", "1234", json!(1234)),
        ("firmware_version", "2.10", json!("2.10")),
        ("ratio", "2.10", json!(2.1)),
        ("ratio", "1e-05", json!(1e-5)),
    ] {
        assert_eq!(read("sensor", name, json!({}), payload)[format!("d/{name}")], expected);
    }
}

#[test]
fn class_and_expiry_are_passed_on() {
    let mut site = Site::new("homeassistant");
    let components = json!({
        "gas": {"p": "sensor", "stat_cla": "total_increasing", "exp_aft": 3600},
        "net": {"p": "sensor", "state_class": "total", "expire_after": "soon"},
        "power": {"p": "sensor", "stat_cla": "measurement", "exp_aft": 0},
        "phase": {"p": "sensor", "dev_cla": "enum"},
        "mode": {"p": "select", "ops": ["a"]},
        "door": {"p": "binary_sensor", "expire_after": "90"},
        "plain": {"p": "sensor"},
    });
    site.publish("homeassistant/device/d/config", json!({"stat_t": "t", "cmd_t": "set", "cmps": components}));
    site.publish("homeassistant/sensor/d/water/config", json!({"stat_t": "t", "stat_cla": "total"}));
    let facts: Vec<_> = site.facts.values().map(|facts| (&*facts.name, facts.class, facts.max_age_seconds)).collect();
    let expected = [
        ("door", None, Some(90)),
        ("gas", Some(ValueClass::Counter), Some(3600)),
        ("mode", Some(ValueClass::State), None),
        ("net", Some(ValueClass::Counter), None),
        ("phase", Some(ValueClass::State), None),
        ("power", Some(ValueClass::Gauge), None),
        ("water", Some(ValueClass::Counter), None),
    ];
    assert_eq!(facts, expected);
}
