//! The entities that have several values, and presses.

use discovery::wit::{Confirmation, Settable, SettableKind};

use super::*;

/// A site with one entity of the device `d`, whose base topic is `d`.
fn site_with(kind: &str, object: &str, options: Value) -> Site {
    let mut site = Site::new("homeassistant");
    assert_eq!(announce(&mut site, kind, object, options), json!({}));
    site
}

fn announce(site: &mut Site, kind: &str, object: &str, mut options: Value) -> Value {
    options["~"] = json!("d");
    site.publish(&format!("homeassistant/{kind}/d/{object}/config"), options)
}

fn names(site: &Site) -> Vec<&str> {
    site.announcements.values().flat_map(|known| &known.entities).map(|entity| &*entity.value.name).collect()
}

fn settable<'a>(site: &'a Site, name: &str) -> &'a Settable {
    &site.entity(name).unwrap().command.as_ref().unwrap().settable
}

fn range(site: &Site, name: &str) -> [f64; 3] {
    let SettableKind::Number(range) = &settable(site, name).kind else { panic!("{name} is no number") };
    [range.min, range.max, range.step].map(Option::unwrap)
}

fn number(number: f64) -> Option<DeviceValue> {
    Some(DeviceValue::Number(number))
}

fn text(text: &str) -> Option<DeviceValue> {
    Some(DeviceValue::Text(text.to_owned()))
}

#[test]
fn zigbee_radiator_has_a_target_a_mode_and_readings() {
    let options = json!({
        "name": null, "min_temp": "5", "max_temp": "30", "temp_step": 0.5, "modes": ["off", "heat"],
        "temperature_state_topic": "~", "temperature_state_template": "{{ value_json['setpoint'] }}",
        "temperature_command_topic": "~/set/setpoint",
        "current_temperature_topic": "~", "current_temperature_template": "{{ value_json['local'] }}",
        "mode_state_topic": "~", "mode_state_template": "{{ value_json['mode'] }}", "mode_command_topic": "~/set/mode",
        "action_topic": "~",
        "action_template": "{% set words = {None:None,'heat':'heating'} %}{{ words[value_json['running']] }}",
    });
    let mut site = site_with("climate", "climate", options);
    assert_eq!(
        site.publish("d", json!({"setpoint": 21, "local": 19.5, "mode": "off", "running": "heat"})),
        json!({
            "d/climate.target": [21, "°C"], "d/climate.temperature": [19.5, "°C"], "d/climate.mode": "off",
            "d/climate.activity": "heating",
        })
    );
    assert_eq!(names(&site).len(), 4);
    assert_eq!(site.description("climate.target"), ("Target temperature", false));
    assert_eq!(range(&site, "climate.target"), [5.0, 30.0, 0.5]);
    assert_eq!(site.set("climate.target", &number(21.5)), "d/set/setpoint 21.5");
    assert_eq!(site.set("climate.mode", &text("heat")), "d/set/mode heat");
    assert!(site.entity("climate.temperature").unwrap().command.is_none());
}

#[test]
fn thermostat_shares_its_template_and_loses_only_a_broken_value() {
    let options = json!({
        "name": "Hall", "temp_unit": "F", "val_tpl": "{{ value_json.value }}", "temp_lo_stat_t": "~/low",
        "temp_lo_cmd_t": "~/set", "temp_lo_cmd_tpl": "TT={{ value }}", "pow_cmd_t": "~/power",
        "pr_mode_cmd_t": "~/preset", "pr_modes": ["eco"], "curr_hum_t": "~/rh", "curr_hum_tpl": "{{",
    });
    let mut site = Site::new("homeassistant");
    assert!(announce(&mut site, "climate", "hall", options)["unusable hall.humidity"].is_string());
    assert_eq!(names(&site), ["hall.target_low", "hall.preset", "hall.on"]);
    assert_eq!(site.publish("d/low", json!({"value": 60})), json!({"d/hall.target_low": [60, "°F"]}));
    assert_eq!(site.description("hall.target_low").0, "Hall lower target temperature");
    assert_eq!(site.set("hall.target_low", &FIFTY), "d/set TT=50");
    assert_eq!(site.set("hall.on", &OFF), "d/power OFF");
    assert!(matches!(&settable(&site, "hall.preset").kind, SettableKind::Choice(all) if *all == ["eco", "none"]));
}

#[test]
fn esphome_thermostat_names_its_device_like_a_sensor() {
    let mut site = Site::new("homeassistant");
    let topic = "homeassistant/climate/bed/heater/config";
    site.publish(topic, json!({"mode_cmd_t": "bed/climate/heater/mode/command", "dev": {"ids": "a4", "name": "Bed"}}));
    assert_eq!(site.announcements[topic].device.as_ref().unwrap().external_id, "bed");
}

#[test]
fn new_kinds_never_propose_the_name_of_a_sensor() {
    let options = json!({"stat_t": "s", "cmd_t": "c", "pos_t": "p", "temp_stat_t": "t", "pct_stat_t": "f"});
    for kind in ["climate", "cover", "valve", "fan", "lock", "update", "event"] {
        for object in ["position", "open", "target", "on", "unlocked", "a.b"] {
            let site = site_with(kind, object, options.clone());
            assert!(names(&site).iter().all(|name| name.contains('.')), "{:?}", names(&site));
        }
    }
    assert_eq!(names(&site_with("sensor", "cover.position", options)), ["cover_position"]);
}

#[test]
fn zigbee_cover_is_open_by_its_state_or_else_its_position() {
    let options = json!({
        "state_topic": "~", "value_template": "{{ value_json.state }}", "command_topic": "~/set",
        "state_open": "OPEN", "state_closed": "CLOSE", "state_stopped": "STOP",
        "position_topic": "~", "position_template": "{{ value_json.position }}",
        "set_position_topic": "~/set", "set_position_template": "{ \"position\": {{ position }} }",
        "tilt_command_topic": "~/set/tilt", "tilt_max": 180,
    });
    let mut site = site_with("cover", "cover", options);
    for (state, position, is_open) in
        [(json!("OPEN"), 0, true), (json!("STOP"), 40, true), (json!("STOP"), 0, false), (Value::Null, 0, false)]
    {
        assert_eq!(
            site.publish("d", json!({"state": state, "position": position})),
            json!({"d/cover.open": is_open, "d/cover.position": [position, "%"]})
        );
    }
    assert_eq!(site.publish("d", json!({"state": "closing"})), json!({}));
    assert_eq!(site.publish("d", json!({"state": null})), json!({"d/cover.open": null}));
    assert_eq!(site.set("cover.open", &OFF), "d/set CLOSE");
    assert_eq!(site.set("cover.position", &FIFTY), r#"d/set { "position": 50 }"#);
    assert_eq!(site.set("cover.tilt", &FIFTY), "d/set/tilt 90");
    assert_eq!(site.set("cover.stop", &None), "d/set STOP");
    assert!(matches!(settable(&site, "cover.stop").kind, SettableKind::Button));
    let open = settable(&site, "cover.open");
    assert_eq!((open.confirmation, open.timeout_seconds), (Confirmation::Report, Some(120)));
}

#[test]
fn stopped_cover_follows_its_separate_position_topic() {
    let mut site = site_with("cover", "cover", json!({"stat_t": "~/state", "pos_t": "~/position"}));
    assert_eq!(site.publish("d/state", "open"), json!({"d/cover.open": true}));
    for (position, is_open) in [(0, false), (40, true)] {
        let expected = json!({"d/cover.open": is_open, "d/cover.position": [position, "%"]});
        assert_eq!(site.publish("d/position", position), expected);
        assert_eq!(site.publish("d/state", "stopped"), json!({}));
    }
    assert_eq!(site.publish("d/position", "null"), json!({"d/cover.position": null}));
}

#[test]
fn position_is_a_percentage_whatever_the_devices_range() {
    for (closed, open, reported, percent, sent, confirmation) in [
        (0, 99, 99, 100, 20, Confirmation::Sending),
        (255, 0, 51, 80, 204, Confirmation::Report),
        (0, 100, 252, 100, 20, Confirmation::Report),
    ] {
        let options = json!({"pos_t": "~", "set_pos_t": "~/set", "pos_clsd": closed, "pos_open": open});
        let mut site = site_with("cover", "position", options);
        let expected = json!({"d/position.open": true, "d/cover.position": [percent, "%"]});
        assert_eq!(site.publish("d", reported), expected);
        assert_eq!(site.set("cover.position", &number(20.0)), format!("d/set {sent}"));
        assert_eq!(settable(&site, "cover.position").confirmation, confirmation);
    }
}

#[test]
fn gate_is_opened_at_most_once_and_has_no_disabled_command() {
    let options = json!({"dev_cla": "gate", "stat_t": "~", "cmd_t": "~/set", "set_pos_t": "~/to", "pl_stop": null});
    let site = site_with("cover", "gate", options);
    assert_eq!(names(&site), ["gate.open", "gate.position"]);
    assert!(site.traits("gate.open").unwrap().optimistic);
    assert!(settable(&site, "gate.position").at_most_once);
    assert_eq!(settable(&site, "gate.open").timeout_seconds, None);
    let site = site_with("cover", "gate", json!({"stat_t": "~", "cmd_t": "~/set", "pl_open": null}));
    assert!(site.entity("gate.open").unwrap().command.is_none());
}

#[test]
fn valve_has_a_state_or_a_position() {
    let mut site = site_with("valve", "water", json!({"stat_t": "~", "cmd_t": "~/set"}));
    assert_eq!(names(&site), ["water.open"]);
    assert_eq!(site.publish("d", json!({"state": "closed"})), json!({"d/water.open": false}));
    assert_eq!(site.set("water.open", &ON), "d/set OPEN");

    let mut site = site_with("valve", "water", json!({"stat_t": "~", "cmd_t": "~/set", "pos": true, "pos_open": 200}));
    let expected = json!({"d/water.open": true, "d/water.position": [25, "%"]});
    assert_eq!(site.publish("d", 50), expected);
    assert_eq!(site.publish("d", json!({"state": "closing", "position": 50})), expected);
    assert_eq!(site.publish("d", "closing"), json!({}));
    assert_mentions(&site.publish("d", "stuck"), "`stuck` is not a number");
    assert_eq!([&ON, &OFF].map(|value| site.set("water.open", value)), ["d/set 200", "d/set 0"]);
}

#[test]
fn lock_is_off_only_while_it_is_locked() {
    let mut site = site_with("lock", "lock", json!({"stat_t": "~", "cmd_t": "~/set", "pl_open": "UNLATCH"}));
    for (state, is_unlocked) in [("LOCKED", false), ("UNLOCKED", true), ("JAMMED", true), ("LOCKING", true)] {
        assert_eq!(site.publish("d", state), json!({"d/lock.unlocked": is_unlocked}));
    }
    assert_eq!([&ON, &OFF].map(|value| site.set("lock.unlocked", value)), ["d/set UNLOCK", "d/set LOCK"]);
    assert!(site.details["lock.unlocked"].on_at_most_once);
    assert_eq!(site.set("lock.open", &None), "d/set UNLATCH");

    let with_code = json!({"stat_t": "~", "cmd_t": "~/set", "cod_form": "\\d+"});
    assert_mentions(&announce(&mut site, "lock", "lock", with_code), "needs a code");
    assert!(site.entity("lock.unlocked").unwrap().command.is_none());
}

#[test]
fn fan_has_its_own_steps() {
    let options = json!({
        "stat_t": "~", "stat_val_tpl": "{{ value_json.state }}", "cmd_t": "~/set", "spd_rng_max": 2,
        "pct_stat_t": "~", "pct_val_tpl": "{{ {'low':1, 'high':2}[value_json.mode] | default('None') }}",
        "pct_cmd_t": "~/mode", "pct_cmd_tpl": "{{ {1:'low', 2:'high'}[value] | default('') }}",
        "osc_cmd_t": "~/swing", "dir_cmd_t": "~/direction", "pr_mode_stat_t": "~/preset",
    });
    let mut site = site_with("fan", "fan", options);
    assert_eq!(site.publish("d", json!({"state": "ON", "mode": "high"})), json!({"d/fan.on": true, "d/fan.speed": 2}));
    assert_eq!(site.publish("d/preset", "None"), json!({"d/fan.preset": "none"}));
    assert_eq!(range(&site, "fan.speed"), [1.0, 2.0, 1.0]);
    assert_eq!(site.set("fan.speed", &number(1.2)), "d/mode low");
    assert_eq!(site.set("fan.oscillating", &ON), "d/swing oscillate_on");
    assert_eq!(site.set("fan.direction", &text("reverse")), "d/direction reverse");
}

#[test]
fn json_light_takes_and_reports_a_colour_in_its_own_coordinates() {
    for (mode, coordinates) in [
        ("rgb", r#"{"r":255,"g":136,"b":0}"#),
        ("rgbww", r#"{"r":255,"g":136,"b":0,"c":0,"w":0}"#),
        ("hs", r#"{"h":32,"s":100}"#),
        ("xy", r#"{"x":0.601,"y":0.3837}"#),
    ] {
        let options = json!({"schema": "json", "stat_t": "~", "cmd_t": "~/set", "sup_clrm": [mode]});
        let mut site = site_with("light", "light", options);
        let command = format!(r#"d/set {{"state":"ON","color":{coordinates}}}"#);
        assert_eq!(site.set("light.color", &text("#FF8800")), command);
        assert_eq!(site.publish("d", format!(r#"{{"color":{coordinates}}}"#)), json!({"d/light.color": "#ff8800"}));
        assert_eq!(site.publish("d", json!({"color": {}})), json!({}));
        assert!(site.details["light.color"].is_color);
        assert_eq!(settable(&site, "light.color").confirmation, Confirmation::Sending);
        for invalid in ["orange", "#000000", "#+f8800", "#ff88"] {
            assert!(site.set("light.color", &text(invalid)).contains("such as #ff8800"), "{invalid}");
        }
    }
}

#[test]
fn colour_temperature_is_in_kelvin() {
    let options = json!({
        "schema": "json", "stat_t": "~", "cmd_t": "~/set", "sup_clrm": ["color_temp"], "min_mirs": 250, "max_mirs": 500,
    });
    let mut site = site_with("light", "light", options);
    assert_eq!(range(&site, "light.color_temperature"), [2000.0, 4000.0, 1.0]);
    assert_eq!(site.publish("d", json!({"color_temp": 400})), json!({"d/light.color_temperature": [2500, "K"]}));
    assert_eq!(site.publish("d", json!({"color_temp": 0})), json!({}));
    assert_eq!(site.set("light.color_temperature", &number(2700.0)), r#"d/set {"state":"ON","color_temp":370}"#);

    let options = json!({"cmd_t": "~/set", "clr_temp_k": true, "clr_temp_cmd_t": "~/k", "clr_temp_stat_t": "~"});
    let mut site = site_with("light", "light", options);
    assert_eq!(site.publish("d", 2700), json!({"d/light.color_temperature": [2700, "K"]}));
    assert_eq!(site.set("light.color_temperature", &number(2700.0)), "d/k 2700");
}

#[test]
fn z_wave_dimmer_is_switched_on_by_its_brightness() {
    let options = json!({
        "cmd_t": "~/set", "bri_cmd_t": "~/set", "on_cmd_type": "brightness", "bri_scl": 99,
        "rgb_cmd_t": "~/rgb", "rgb_cmd_tpl": "{{ red }}/{{ blue }}/{{ value }}", "rgb_stat_t": "~",
    });
    let mut site = site_with("light", "dimmer", options);
    assert_eq!([&ON, &OFF].map(|value| site.set("dimmer", value)), ["d/set 99", "d/set OFF"]);
    assert_eq!(site.set("dimmer.color", &text("#010203")), "d/rgb 1/3/1,2,3");
    assert_eq!(site.publish("d", "1,2,3"), json!({"d/dimmer.color": "#010203"}));
    assert_mentions(&site.publish("d", "red"), "`red` is not a colour");
}

#[test]
fn triggers_of_a_button_share_a_value() {
    let mut site = Site::new("homeassistant");
    for action in ["single", "double"] {
        let trigger = json!({"type": "action", "subtype": action, "payload": action, "topic": "~/action"});
        announce(&mut site, "device_automation", action, trigger);
    }
    assert_eq!(site.publish("d/action", "double"), json!({"d/action": "double"}));
    assert_eq!(site.publish("d/action", "hold"), json!({}));

    let any_payload = json!({"type": "button_short_release", "stype": "button_1", "t": "~/button"});
    announce(&mut site, "device_automation", "BTN", any_payload);
    assert_eq!(site.publish("d/button", 7), json!({"d/button_1.action": "short_release"}));
    assert_eq!(site.publish("d/button", ""), json!({}), "this only clears a retained message");
}

#[test]
fn event_gives_its_type_and_for_zigbee_the_text_of_the_triggers() {
    let mut site = site_with("event", "bell", json!({"stat_t": "~"}));
    assert_eq!(site.publish("d", json!({"event_type": "ring"})), json!({"d/bell.action": "ring"}));
    for payload in ["{}", "", "None", r#"{"event_type":null}"#] {
        assert_eq!(site.publish("d", payload), json!({}), "{payload}");
    }
    let template = "{% set full = value_json.action|default('') %}{{ {'event_type': full.split('_')[-1]}|to_json }}";
    let mut site = site_with("event", "action", json!({"stat_t": "~", "val_tpl": template}));
    assert_eq!(site.publish("d", json!({"action": "button_1_press"})), json!({"d/action": "button_1_press"}));
    assert_eq!(site.publish("d", json!({"action": "", "battery": 90})), json!({}));
}

#[test]
fn update_shows_its_versions() {
    let mut site = site_with("update", "update", json!({"stat_t": "~"}));
    assert_eq!(
        site.publish("d", json!({"installed_version": "1.10", "latest_version": "2"})),
        json!({"d/update.installed_version": "1.10", "d/update.latest_version": "2"})
    );
}
