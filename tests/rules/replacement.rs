//! `tidegate device replace`: a device moves to new hardware.
#![cfg(debug_assertions)]

use serde_json::{Value, json};

use super::plug_site::{PlugSite, set_plug, thermostat};
use super::{wait_for_json, wait_until_settable};
use crate::harness::{Gateway, PASSWORD, TestRequest};

const START: &str = "2027-01-10T12:00:00Z";
const DEVICES: &str = "/tidegate/v1/devices";
const PINS: &str = "/tidegate/v1/pins";

fn replace(gateway: &Gateway, old: &str, new: &str) -> TestRequest {
    gateway.post(&format!("{DEVICES}/{old}/replacement"), &json!({"with": new}))
}

async fn get_device(gateway: &Gateway, address: &str) -> Value {
    gateway.get(&format!("{DEVICES}/{address}")).await.expect(200).json()
}

/// Newest first.
async fn temperatures(gateway: &Gateway, address: &str) -> Value {
    let id = get_device(gateway, address).await["objectId"].take();
    let path = format!("/measurement/measurements?source={}&valueFragmentType=t&pageSize=100", id.as_str().unwrap());
    let list = gateway.get(&path).await.expect(200).json();
    list["measurements"].as_array().unwrap().iter().map(|measurement| measurement["t"]["t"]["value"].clone()).collect()
}

#[tokio::test]
async fn a_new_sensor_keeps_the_history_settings_and_rules() {
    let mut site = PlugSite::start(START, &["heater"]).await;
    site.apply("[devices.room]\nname = 'Cellar'\nvalues.t = { unit = 'K' }\n[devices.0x51]\nname = 'New sensor'");
    site.add_rule("heat", &thermostat(set_plug, "heater")).await;
    site.expect_at_temperature(18, &["heater ON"]).await;
    site.report("room", json!({"battery": 3})).await;
    site.report("0x51", json!({"t": 25})).await;
    site.expect(&[]).await;
    let retired = format!("id:{}", get_device(&site.gateway, "0x51").await["objectId"].as_str().unwrap());
    site.gateway.put(PINS, &json!({"pins": [{"device": "0x51", "value": "t"}]})).await.expect(200);

    let (succeeded, stdout, stderr) = site.gateway.run(&["device", "replace", "room", "0x51"], "");
    assert!(succeeded && stdout.contains("rules that use it: heat") && stdout.contains(&retired), "{stdout}{stderr}");
    assert!(stdout.contains("has never reported battery\n"), "{stdout}");
    site.expect(&[]).await;
    assert_eq!(get_device(&site.gateway, &retired).await["values"]["t"]["quality"], "unavailable");
    assert_eq!(get_device(&site.gateway, "room").await["values"]["t"]["quality"], "unavailable");
    assert_eq!(get_device(&site.gateway, &retired).await["name"], "Cellar (retired)");
    assert_eq!(site.gateway.get(PINS).await.expect(200).json()["pins"][0]["device"], "room");
    site.report("0x51", json!({"t": 22})).await;
    site.expect(&["heater OFF"]).await;

    site.cut_power().await;
    site.boot().await;
    // The old sensor has not quite died.
    site.expect_at_temperature(5, &[]).await;
    site.report("0x51", json!({"t": 17})).await;
    site.expect(&["heater ON"]).await;
    for address in ["room", "0x51"] {
        let device = get_device(&site.gateway, address).await;
        assert_eq!(
            json!([device["id"], device["name"], device["values"]["t"]["unit"]]),
            json!(["room", "Cellar", "K"])
        );
    }
    assert_eq!(temperatures(&site.gateway, "room").await, json!([17, 22, 18]));
    assert_eq!(temperatures(&site.gateway, &retired).await, json!([5, 25]));
    let (_, audit, _) = site.gateway.run(&["audit"], "");
    assert!(audit.lines().any(|line| line.contains("replace") && line.contains("room")), "{audit}");

    replace(&site.gateway, "heater", "0x51").await.expect_error(422, "has already replaced the hardware of 'room'");

    // It can be replaced again, also once the retired hardware is deleted.
    site.gateway.delete(&format!("{DEVICES}/{retired}")).await.expect(204);
    site.report("0x52", json!({"t": 25})).await;
    site.expect(&[]).await;
    replace(&site.gateway, "room", "0x52").await.expect(200);
    site.report("0x52", json!({"t": 23})).await;
    site.expect(&["heater OFF"]).await;
}

#[tokio::test]
async fn a_new_plug_gets_the_desired_state_and_the_old_one_is_switched_off() {
    for loses_power in [false, true] {
        let mut site = PlugSite::start(START, &["heater", "spare"]).await;
        wait_until_settable(&site.gateway, "spare", "POWER").await;
        site.add_rule("heat", &thermostat(set_plug, "heater")).await;
        site.expect_at_temperature(18, &["heater ON"]).await;
        if loses_power {
            site.disconnect_plug("heater").await;
        }
        replace(&site.gateway, "heater", "spare").await.expect(200);
        if loses_power {
            site.expect(&["spare ON"]).await;
            site.cut_power().await;
            site.boot().await;
            site.connect_plug("heater").await;
            site.report("heater", json!({"POWER": true})).await;
            site.expect_after(60_000, &["heater OFF"]).await;
        } else {
            site.expect(&["heater OFF", "spare ON"]).await;
        }
        site.expect_at_temperature(22, &["spare OFF"]).await;
        wait_for_json(&site.gateway, &format!("{DEVICES}/heater"), "/values/POWER", &json!({"value": false})).await;
        site.expect_at_temperature(18, &["spare ON"]).await;
    }
}

#[tokio::test]
async fn a_replacement_needs_the_rights_of_the_rules_and_two_suitable_devices() {
    let mut site = PlugSite::start(START, &["heater"]).await;
    site.add_rule("heat", &thermostat(set_plug, "heater")).await;
    site.report("spare", json!({"t": 1})).await;
    site.expect_at_temperature(22, &[]).await;
    let gateway = &site.gateway;
    let base = "ROLE_INVENTORY_READ,ROLE_INVENTORY_ADMIN,ROLE_IDENTITY_ADMIN,ROLE_MEASUREMENT_READ";
    for (user, roles, missing) in [
        ("clerk", "ROLE_INVENTORY_READ,ROLE_INVENTORY_ADMIN".to_owned(), "ROLE_IDENTITY_ADMIN"),
        ("fitter", base.to_owned(), "ROLE_TIDEGATE_RULE_ADMIN"),
        ("author", format!("{base},ROLE_TIDEGATE_RULE_ADMIN"), "ROLE_TIDEGATE_VALUE_SET"),
    ] {
        gateway.add_user("edge", user, &roles).await;
        replace(gateway, "room", "spare").user(user, PASSWORD).await.expect_error(403, missing);
    }
    replace(gateway, "room", "room").await.expect_error(422, "the same device");
    replace(gateway, "room", "nobody").await.expect_error(404, "The new device cannot be used");
    replace(gateway, "spare", "room").await.expect_error(422, "The rule 'heat' names the new device");
    let unnamed = format!("id:{}", gateway.device("unnamed").await);
    replace(gateway, "room", &unnamed).await.expect_error(422, "has no external id");

    site.report("spare", json!({"t": 2})).await;
    site.expect(&[]).await;
    site.expect_at_temperature(18, &["heater ON"]).await;
}

#[tokio::test]
async fn a_rule_for_all_devices_leaves_the_new_hardware_safe() {
    let mut site = PlugSite::start(START, &["old", "new"]).await;
    let rule = json!({
        "values": {"load": "*/load"}, "when": "load > 5",
        "then": [set_plug("*", true), {"alarm": "Loaded"}], "else": [set_plug("*", false)],
    });
    site.add_rule("all", &rule).await;
    site.report("new", json!({"load": 9})).await;
    site.expect(&["new ON"]).await;
    replace(&site.gateway, "old", "new").await.expect(200);
    site.expect(&["new OFF"]).await;
    assert_eq!(site.gateway.get("/alarm/alarms?resolved=false").await.json()["alarms"], json!([]));
    site.report("new", json!({"load": 8})).await;
    site.expect(&["new ON"]).await;
    site.gateway.delete("/tidegate/v1/rules/all").await.expect(204);
    site.expect(&["new OFF"]).await;
}
