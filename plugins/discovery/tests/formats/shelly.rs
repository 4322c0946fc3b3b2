use super::*;

#[test]
fn gen1_is_found_by_its_readings() {
    let mut site = Site::new("shelly");
    assert_eq!(site.publish("shellies/plug/relay/0", "on"), json!({"plug/relay.0": true}));
    assert_eq!(site.publish("shellies/plug/relay/0", "overpower"), json!({"plug/relay.0": false}));
    assert_eq!(site.publish("shellies/plug/relay/0/power", 5.5), json!({"plug/relay.0_power": [5.5, "W"]}));
    assert_eq!(site.publish("shellies/plug/temperature", 31), json!({"plug/temperature": [31, "°C"]}));
    assert_eq!(site.publish("shellies/plug/relay/0/command", "on"), json!({}));
    assert_eq!(site.publish("shellies/plug/online", false), json!({"plug/online": false}));
    assert_eq!(site.description("relay.0"), ("Switch", false));
    assert_eq!(site.description("temperature"), ("Temperature", true));
    assert_eq!(site.set("relay.0", &OFF), "shellies/plug/relay/0/command off");

    site.publish("shellies/announce", json!({"id": "plug", "model": "SHPLG-S"}));
    let device = site.announcements["shellies/plug/announce"].device.as_ref().unwrap();
    assert_eq!((&*device.id, device.model.as_deref()), ("plug", Some("SHPLG-S")));

    let status = site.publish("shellies/lamp/light/0/status", json!({"ison": true, "brightness": 9}));
    assert_eq!(status, json!({"lamp/light.0_status_brightness": [9, "%"]}));
    assert_eq!(site.set("light.0_status_brightness", &FIFTY), r#"shellies/lamp/light/0/set {"brightness":50}"#);
}

#[test]
fn gen2_is_asked_for_its_state_and_answers_commands() {
    let mut site = Site::new("shelly");
    assert_eq!(site.publish("shelly1-a8/online", true), json!({"shelly1-a8/online": true}));
    assert_eq!(site.requests("shelly1-a8/online"), ["shelly1-a8/command status_update"]);
    let status = json!({"switch:1": {"id": 1, "output": false}, "sys": {"ram_free": 9}});
    let values = json!({"shelly1-a8/switch:1.output": false, "shelly1-a8/switch:1.errors_0": "none"});
    assert_eq!(site.publish("shelly1-a8/status", status), values);
    assert_eq!(
        site.set("switch:1.output", &ON),
        r#"shelly1-a8/rpc {"id":7,"method":"Switch.Set","params":{"id":1,"on":true},"src":"shelly1-a8/events"}"#
    );
    let refusal = br#"{"id":7,"src":"shelly1-a8","error":{"message":"overheated"}}"#;
    let reply = site.plugin.decode("shelly1-a8/events/rpc", refusal, &[]).reply.unwrap();
    assert_eq!((reply.id, reply.failure.as_deref()), (7, Some("the device replied: overheated")));
    let press = json!({"params": {"events": [{"component": "input:0", "event": "single_push"}]}});
    assert_eq!(site.publish("shelly1-a8/events/rpc", press), json!({"shelly1-a8/input:0": "single_push"}));
    let huge = Value::from_iter((0..257).map(|index| (index.to_string(), 1)));
    assert_mentions(&site.publish("shelly1-a8/status", huge), "more than 256 components");
}

#[test]
fn own_prefix_counts_once_a_notification_shows_a_shelly() {
    let mut site = Site::new("shelly");
    assert_eq!(site.publish("pump/online", true), json!({}));
    assert_eq!(site.publish("pump/status", json!({"level": 1})), json!({}));
    assert!(site.announcements.is_empty());
    let params = json!({"ts": 1.5, "switch:0": {"aenergy": {"total": 5, "by_minute": [1], "minute_ts": 1}}});
    let values = site.publish("pump/events/rpc", json!({"src": "shellyplus1pm-a8", "params": params}));
    assert_eq!(values, json!({"pump/switch:0.aenergy_total": [5, "Wh"]}));
    assert!(site.entity("switch:0.output").is_some());
    assert_eq!(site.publish("pump/online", true), json!({"pump/online": true}));
}

#[test]
fn gen2_switch_has_a_timer() {
    let mut site = Site::new("shelly");
    site.publish("shelly1-a8/status", json!({"switch:0": {"output": false}, "light:0": {"output": false}}));
    assert!(site.traits("switch:0.output").unwrap().timer);
    assert!(site.traits("light:0.output").is_none());
    let set = |timer| site.set_with_timer("switch:0.output", &ON, timer);
    assert!(set(TEN_MINUTES).contains(r#""params":{"id":0,"on":true,"toggle_after":600}"#));
    assert!(set(Some(TimerRequest::Start(1500))).contains(r#""toggle_after":1.5}"#));
    assert_eq!(set(CANCEL), set(None));
}

#[test]
fn error_codes_are_no_readings() {
    let mut site = Site::new("shelly");
    for (path, code, name) in [
        ("ext_temperature/0", "999", "ext_temperature.0"),
        ("ext_humidity/0", "999.0", "ext_humidity.0"),
        ("sensor/battery", "-1", "sensor.battery"),
        ("roller/0/pos", "-1", "roller.0_pos"),
    ] {
        let result = site.publish(&format!("shellies/a/{path}"), code);
        assert_eq!(result.get(format!("a/{name}")), Some(&Value::Null), "{path}");
        assert_mentions(&result["notice"], "is a Shelly's code");
    }
    assert_eq!(site.publish("shellies/a/relay/0/power", 999), json!({"a/relay.0_power": [999, "W"]}));
    assert_eq!(site.publish("shellies/a/ext_temperature/0", -1), json!({"a/ext_temperature.0": [-1, "°C"]}));

    let status = json!({"tmp": {"value": 0, "is_valid": false}, "lux": {"value": 9, "is_valid": true}});
    let result = site.publish("shellytrv/status", status);
    assert_eq!(result.get("shellytrv/tmp.value_"), Some(&Value::Null));
    assert_eq!(result["shellytrv/lux.value_"], 9);
    assert_mentions(&result["notice"], "`is_valid`");
}

#[test]
fn errors_end() {
    let mut site = Site::new("shelly");
    let mut notify = |method: &str, probe: Value| {
        site.publish("shelly1/events/rpc", json!({"method": method, "params": {"temperature:100": probe}}))
    };
    let errors = |text: &str| json!({"shelly1/temperature:100.errors_0": text});
    assert_eq!(notify("NotifyStatus", json!({"errors": ["read", "out_of_range"]})), errors("read, out_of_range"));
    assert_eq!(notify("NotifyStatus", json!({"tC": null})), json!({"shelly1/temperature:100.tC": null}));
    assert_eq!(notify("NotifyStatus", json!({"errors": null})), errors("none"));
    assert_eq!(notify("NotifyFullStatus", json!({"errors": ["read"]})), errors("read"));
    assert_eq!(notify("NotifyFullStatus", json!({})), errors("none"));
}

#[test]
fn totals_are_counters() {
    let mut site = Site::new("shelly");
    site.publish("shellies/plug/relay/0/energy", 5);
    site.publish("shellies/plug/relay/0/power", 5);
    let status = json!({
        "pm1:0": {"aenergy": {"total": 5}}, "em:0": {"total_act_power": 9}, "emdata:0": {"a_total_act_energy": 7},
    });
    site.publish("shellypro/status", status);
    assert!(site.facts.keys().eq(["emdata:0.a_total_act_energy", "pm1:0.aenergy_total", "relay.0_energy"]));
    assert_eq!(site.class("relay.0_energy"), Some(ValueClass::Counter));
}

#[test]
fn will_of_a_battery_model_is_ignored() {
    let mut site = Site::new("shelly");
    assert_eq!(site.publish("shellies/shellyht-A1/online", true), json!({"shellyht-A1/online": true}));
    assert_eq!(site.publish("shellies/shellyht-A1/online", false), json!({}));
    assert_eq!(site.publish("shellyplusht-08b61f/online", false), json!({}));
}
