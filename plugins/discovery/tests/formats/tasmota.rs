use super::*;

const CONFIG: &str = "tasmota/discovery/A4CF12B3C4D5/config";

/// Announces a plug with factory settings, except for `changes`.
fn announce(changes: &Value) -> (Site, Value) {
    let mut config = json!({
        "dn": "Tasmota", "fn": ["Tasmota", null], "hn": "fan-1237", "md": "Plug", "if": 0, "onln": "Online",
        "ofln": "Offline", "state": ["OFF", "ON", "TOGGLE", "HOLD"], "t": "fan", "ft": "%prefix%/%topic%/",
        "tp": ["cmnd", "stat", "tele"], "rl": [1, 0, 0], "so": {"4": 0, "68": 0}, "lk": 0, "lt_st": 0, "ver": 1,
    });
    config.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    let mut site = Site::new("tasmota");
    let result = site.publish(CONFIG, config);
    (site, result)
}

#[test]
fn plug_reports_and_switches() {
    let (mut site, _) = announce(&json!({}));
    assert_eq!(site.announcements[CONFIG].device.as_ref().unwrap().name.as_deref(), Some("fan"));
    assert_eq!(site.requests(CONFIG), ["cmnd/fan/STATE "]);
    assert_eq!(site.publish("tele/fan/LWT", "Online"), json!({"fan/online": true}));
    let state = json!({"Heap": 25, "POWER": "ON", "Wifi": {"Signal": -60}});
    assert_eq!(site.publish("tele/fan/STATE", state), json!({"fan/POWER": true, "fan/Wifi.Signal": [-60, "dBm"]}));
    assert_eq!(site.publish("stat/fan/RESULT", json!({"POWER1": "OFF"})), json!({"fan/POWER": false}));
    assert_eq!(site.publish("stat/fan/RESULT", json!({"TelePeriod": 10})), json!({}));
    assert_eq!(site.publish("stat/fan/POWER", "ON"), json!({"fan/POWER": true}));
    assert_eq!(site.set("POWER", &OFF), "cmnd/fan/POWER OFF");
}

#[test]
fn sensors_describe_themselves() {
    let (mut site, _) = announce(&json!({}));
    let sensors = json!({
        "Time": "2026-10-25T03:10:00", "Switch1": "ON", "DS18B20": {"Id": "0316", "Temperature": 70.5},
        "ENERGY": {"Power": [8], "Voltage": 230}, "AM2301": {"Humidity": null}, "TempUnit": "F",
    });
    let expected = json!({
        "fan/Switch1": true, "fan/DS18B20.Temperature": [70.5, "°F"], "fan/ENERGY.Power_0": [8, "W"],
        "fan/ENERGY.Voltage": [230, "V"], "fan/AM2301.Humidity": null,
    });
    assert_eq!(site.publish("tasmota/discovery/A4CF12B3C4D5/sensors", json!({"sn": sensors, "ver": 1})), expected);
    assert_eq!(site.publish("tele/fan/SENSOR", sensors), expected);
    assert_eq!(site.description("DS18B20.Temperature"), ("Temperature (DS18B20)", false));
    assert_eq!(site.description("ENERGY.Voltage"), ("Voltage", true));
    assert_mentions(&site.publish("tele/fan/SENSOR", json!({"A": vec![1; 513]})), "first 512 values");
    assert_mentions(&site.publish("tele/fan/SENSOR", json!({"A".repeat(251): 1})), "more than 250 bytes");
}

#[test]
fn full_topic_is_expanded_like_the_firmware_does() {
    for (pattern, telemetry, command) in [
        ("home/%topic%/%prefix%", "home/fan/tele", "home/fan/cmnd"),
        ("%hostname%/%id%/", "fan-1237/A4CF12B3C4D5", "fan-1237/A4CF12B3C4D5/cmnd"),
    ] {
        let (mut site, _) = announce(&json!({"ft": pattern}));
        assert_eq!(site.publish(&format!("{telemetry}/LWT"), "Offline"), json!({"fan/online": false}));
        assert_eq!(site.set("POWER", &ON), format!("{command}/POWER ON"));
    }
}

#[test]
fn several_relays_are_numbered_and_shutters_are_listed() {
    let changes = json!({"rl": [1, 2, 3], "fn": ["Pump"], "state": ["AUS", "AN"], "lk": 1, "lt_st": 1, "so": {"4": 1}});
    let (mut site, result) = announce(&changes);
    assert_eq!(result, json!({"unusable POWER3": "shutters cannot be moved"}));
    assert_eq!([site.description("POWER1").0, site.description("POWER2").0], ["Pump", "Light 2"]);
    assert_eq!(site.publish("stat/fan/STATE", json!({"POWER2": "AN"})), json!({"fan/POWER2": true}));
    assert_eq!(site.publish("stat/fan/DIMMER", json!({"Dimmer": 5})), json!({"fan/Dimmer": [5, "%"]}));
    assert_eq!(site.set("POWER2", &OFF), "cmnd/fan/POWER2 AUS");
    assert_eq!(site.set("Dimmer", &FIFTY), "cmnd/fan/Dimmer 50");
    assert_mentions(&announce(&json!({"tp": ["cmnd"]})).1, "three prefixes");
    assert_mentions(&announce(&json!({"rl": vec![1; 33]})).1, "more than 32 relays");
}

#[test]
fn relay_has_a_timer_if_the_firmware_does() {
    for (version, has_timer) in
        [("9.5.0", false), ("13.3.0", false), ("", false), ("13.4.0", true), ("14.1.0(a)", true)]
    {
        let (site, _) = announce(&json!({"sw": version}));
        assert_eq!(site.traits("POWER").is_some_and(|traits| traits.timer), has_timer, "{version}");
        assert_eq!(site.set("POWER", &ON), "cmnd/fan/POWER ON");
    }
    let (old, _) = announce(&json!({"sw": "13.3.0"}));
    assert!(old.set_with_timer("POWER", &ON, TEN_MINUTES).contains("has not announced a timer"));
    assert_eq!(old.set_with_timer("POWER", &OFF, CANCEL), "cmnd/fan/POWER OFF");

    let (site, _) = announce(&json!({"sw": "14.1.0", "rl": vec![1; 10], "state": ["AUS; Restart 1", "AN"]}));
    assert_eq!(site.set_with_timer("POWER2", &ON, TEN_MINUTES), "cmnd/fan/TimedPower2 600000,ON");
    assert_eq!(site.set_with_timer("POWER10", &OFF, TEN_MINUTES), "cmnd/fan/TimedPower10 600000,OFF");
    assert_eq!(site.set_with_timer("POWER2", &OFF, CANCEL), "cmnd/fan/Backlog0 TimedPower2; Power2 OFF");
    assert!(site.traits("POWER1").is_none(), "cancelling its timer would cancel that of relay 10");
}

#[test]
fn totals_are_counters() {
    let (mut site, _) = announce(&json!({}));
    let energy = json!({"Total": 5, "Today": [1, 2], "Yesterday": 2, "Period": 1, "Power": 8});
    site.publish("tele/fan/SENSOR", json!({"ENERGY": energy, "COUNTER": {"C1": 7}, "SML": {"Total_in": 9}}));
    assert!(site.facts.keys().eq(["COUNTER.C1", "ENERGY.Today_0", "ENERGY.Today_1", "ENERGY.Total", "SML.Total_in"]));
    assert_eq!(site.class("ENERGY.Total"), Some(ValueClass::Counter));
}

#[test]
fn power_of_a_zigbee_device_is_its_switch() {
    let (mut site, _) = announce(&json!({}));
    let received = json!({"ZbReceived": {"plug": {"Power": 1, "Power2": 0}}});
    let expected = json!({"fan/ZbReceived.plug_Power": true, "fan/ZbReceived.plug_Power2": false});
    assert_eq!(site.publish("tele/fan/SENSOR", received), expected);
    assert_eq!(site.descriptions["ZbReceived.plug_Power"].unit, None);
    assert_eq!(site.publish("tele/fan/SENSOR", json!({"0x4773": {"Power": 1}})), json!({"fan/0x4773.Power": true}));
}

#[test]
fn will_of_a_sleeping_device_is_ignored() {
    for (deep_sleep, after_will) in [(1, json!({})), (0, json!({"fan/online": false}))] {
        let (mut site, _) = announce(&json!({"dslp": deep_sleep}));
        assert_eq!(site.publish("tele/fan/LWT", "Online"), json!({"fan/online": true}));
        assert_eq!(site.publish("tele/fan/LWT", "Offline"), after_will);
    }
}
