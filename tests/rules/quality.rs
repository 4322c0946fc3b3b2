//! The quality of values, from a device's message to the API, the command line and the rules.
#![cfg(debug_assertions)]

use serde_json::{Value, json};

use super::administration::run;
use super::plug_site::{PlugSite, set_plug, thermostat};
use super::{MINUTE_MS, post_number, rule_status, wait_for_json, wait_for_rule};
use crate::devices::inputs::with_fields;

const NOON: &str = "2027-07-01T12:00:00Z";
const ROOM: &str = "/tidegate/v1/devices/room";

async fn get(site: &PlugSite, path: &str) -> Value {
    site.gateway.get(path).await.expect(200).json()
}

/// Returns the reading and the quality of a value of `room`.
async fn current(site: &PlugSite, name: &str) -> (Value, Value) {
    let value = &get(site, ROOM).await["values"][name];
    (value["value"].clone(), value["quality"].clone())
}

#[tokio::test]
async fn lost_probe_keeps_its_last_reading_and_takes_a_rule_to_its_safe_state() {
    let mut site = PlugSite::start(NOON, &["heater", "mat"]).await;
    site.add_rule("safe", &with_fields(thermostat(set_plug, "heater"), &json!({"safe": "else"}))).await;
    site.add_rule("plain", &thermostat(set_plug, "mat")).await;
    site.report("room", json!({"t": 18, "door": true, "h": 40})).await;
    site.expect(&["heater ON", "mat ON"]).await;
    let time = get(&site, ROOM).await["values"]["t"]["time"].clone();

    site.report("room", json!({"t": null, "door": null, "h": 41, "never": null})).await;
    site.report("ghost", json!({"t": null})).await;
    site.expect(&["heater OFF"]).await;
    site.gateway.get("/tidegate/v1/devices/ghost").await.expect(404);
    for is_restarted in [false, true] {
        if is_restarted {
            site.cut_power().await;
            site.boot().await;
            site.expect(&[]).await;
        }
        let values = get(&site, ROOM).await["values"].take();
        assert_eq!(values["t"], json!({"value": 18, "time": time, "quality": "unavailable"}));
        assert_eq!(values["door"], json!({"value": true, "time": time, "quality": "unavailable"}));
        assert_eq!(values.as_object().unwrap().len(), 3, "{values}");
        assert_eq!(current(&site, "h").await, (json!(41), Value::Null));
        let problem = rule_status(&site.gateway, "plain").await["problem"].take();
        assert!(problem.as_str().unwrap().starts_with("room/t is unavailable"), "{problem}");
    }
    let shown = run(&site.gateway, &["device", "show", "room"]).unwrap();
    assert!(shown.contains("18 (unavailable)"), "{shown}");

    site.report("room", json!({"t": 18, "door": true})).await;
    site.expect(&["heater ON"]).await;
    assert_eq!(current(&site, "t").await, (json!(18), Value::Null));
    assert_eq!(current(&site, "door").await, (json!(true), Value::Null));
    let changes = get(&site, &format!("{ROOM}/changes?value=door")).await["changes"].take();
    assert!(changes.as_array().unwrap().iter().all(|change| change["value"] == true), "{changes}");
}

#[tokio::test]
async fn ranges_leave_out_single_readings_and_silence_makes_only_expiring_values_stale() {
    let mut site = PlugSite::start(NOON, &["heater"]).await;
    site.apply("[devices.room]\nvalues.t = { min = -40, max = 80, maxAge = \"1h\" }");
    site.add_rule("safe", &with_fields(thermostat(set_plug, "heater"), &json!({"safe": "else"}))).await;
    site.report("room", json!({"t": -40, "h": 40})).await;
    site.expect(&["heater ON"]).await;
    site.report("room", json!({"t": -127, "h": 41})).await;
    site.expect(&["heater OFF"]).await;
    assert_eq!(current(&site, "t").await, (json!(-40), json!("unavailable")));
    assert_eq!(current(&site, "h").await, (json!(41), Value::Null));

    site.report("room", json!({"t": "error"})).await;
    assert_eq!(current(&site, "t").await, (json!(-40), json!("unavailable")));

    for _ in 0..9 {
        site.report("room", json!({"t": 999})).await;
    }
    let room = wait_for_json(&site.gateway, ROOM, "", &json!({"outOfRange": {"t": {"count": 10}}})).await;
    assert_eq!(room["outOfRange"]["t"]["value"], 999.0);
    let input = run(&site.gateway, &["input", "show", "plugs"]).unwrap();
    assert!(input.contains("above its max of 80") && input.contains("nearly every reading"), "{input}");
    let source = room["objectId"].as_str().unwrap();
    let stored = get(&site, &format!("/measurement/measurements?source={source}")).await["measurements"].take();
    let names = |measurement: &Value| ["t", "h"].map(|name| measurement[name].is_object());
    assert_eq!(stored.as_array().unwrap().iter().map(names).collect::<Vec<_>>(), [[false, true], [true, true]]);

    // A client's reading is stored as written.
    site.clock.advance(1);
    post_number(&site.gateway, source, "t", 999, site.clock.now()).await.expect(201);
    assert_eq!(current(&site, "t").await, (json!(999), Value::Null));

    site.expect_after(61 * MINUTE_MS, &[]).await;
    assert_eq!(current(&site, "t").await, (json!(999), json!("stale")));
    assert_eq!(current(&site, "h").await, (json!(41), Value::Null));
    site.report("room", json!({"online": false})).await;
    site.expect_after(3 * MINUTE_MS, &[]).await;
    assert_eq!(current(&site, "h").await, (json!(41), json!("stale")));
    assert_eq!(current(&site, "online").await, (json!(false), Value::Null));
}

#[tokio::test]
async fn offline_sensor_stops_the_heater_unless_it_flaps_or_sleeps() {
    let mut site = PlugSite::start(NOON, &["heater"]).await;
    site.add_rule("safe", &with_fields(thermostat(set_plug, "heater"), &json!({"safe": "else"}))).await;
    site.report("room", json!({"t": 18, "online": true})).await;
    site.expect(&["heater ON"]).await;
    site.report("room", json!({"online": false})).await;
    site.expect_after(MINUTE_MS, &[]).await;
    assert_eq!(current(&site, "t").await.1, Value::Null);
    site.expect_after(9 * MINUTE_MS, &["heater OFF"]).await;
    let (is_ok, status, _) = site.gateway.run(&["status"], "");
    assert!(!is_ok && status.contains("room/t is stale"), "{status}");
    site.report("room", json!({"online": true})).await;
    site.expect(&["heater ON"]).await;

    // After a second short visit, the device is known to sleep.
    site.report("room", json!({"online": false})).await;
    site.expect_after(10 * MINUTE_MS, &["heater OFF"]).await;
    site.report("room", json!({"t": 18, "online": true})).await;
    site.report("room", json!({"online": false})).await;
    site.expect_after(45 * MINUTE_MS, &["heater ON"]).await;
    assert_eq!(current(&site, "t").await.1, Value::Null);
    site.expect_after(10 * MINUTE_MS, &["heater OFF"]).await;
}

#[tokio::test]
async fn regular_sensor_that_dies_is_stale_for_every_reader() {
    let mut site = PlugSite::start(NOON, &["heater"]).await;
    let rule = with_fields(thermostat(set_plug, "heater"), &json!({"safe": "else"}));
    site.add_rule("safe", &rule).await;
    let values = json!({"t": "room/t", "n": "other/n"});
    site.add_rule("sum", &json!({"values": values, "then": [{"store": "computed/sum", "compute": "t + n"}]})).await;
    for minute in 0..60 {
        // `level` reports only changes, and `POWER` can be set.
        site.report("room", json!({"t": 4, "level": minute, "POWER": 1})).await;
        site.clock.advance(MINUTE_MS - 1);
    }
    site.report("other", json!({"n": 1})).await;
    site.expect(&["heater ON"]).await;
    site.expect_after(28 * MINUTE_MS, &[]).await;
    assert_eq!(current(&site, "t").await.1, Value::Null);
    site.expect_after(152 * MINUTE_MS, &["heater OFF"]).await;
    site.cut_power().await;
    site.boot().await;
    site.report("other", json!({"n": 2})).await;
    site.expect(&[]).await;
    assert_eq!(current(&site, "t").await, (json!(4), json!("stale")));
    assert_eq!([current(&site, "level").await.1, current(&site, "POWER").await.1], [Value::Null, Value::Null]);
    assert_eq!(get(&site, "/tidegate/v1/devices/computed").await["values"]["sum"]["value"], 5);
    let problem = rule_status(&site.gateway, "sum").await["problem"].take();
    assert!(problem.as_str().unwrap().starts_with("room/t is stale"), "{problem}");

    // The last reading is from 12:59, and holds until 13:29.
    for (from, hours) in [("12", 2), ("13", 1), ("14", 0)] {
        let period = format!("from=2027-07-01T{from}:00:00Z&to=2027-07-01T16:00:00Z");
        let path = format!("/tidegate/v1/history?value=room/t&{period}&step=1h&aggregate=average");
        let history = get(&site, &path).await;
        assert_eq!(history["rows"].as_array().unwrap().len(), hours, "{history}");
    }
    let record = run(&site.gateway, &["history", "room/t", "--month", "2027-07", "--above", "3"]).unwrap();
    assert!(record.contains("1 h 29 min") && record.contains("14 h 32 min"), "{record}");
    let request = json!({"rule": rule, "from": NOON, "to": "2027-07-01T16:00:00Z"});
    let trial = site.gateway.post("/tidegate/v1/rule-trials", &request).await.expect(200).json();
    let last = trial["firings"].as_array().unwrap().last().unwrap();
    assert!(last["cause"] == "unknown" && last["time"].as_str().unwrap().starts_with("2027-07-01T13:29"), "{trial}");

    site.expect_at_temperature(4, &["heater ON"]).await;
    assert_eq!(current(&site, "t").await.1, Value::Null);
}

#[tokio::test]
async fn reading_from_a_clock_that_was_ahead_gives_way_to_the_next() {
    let mut site = PlugSite::start(NOON, &["heater"]).await;
    site.gateway.stop().await;
    site.boot_showing("2028-07-01T12:00:00Z").await;
    site.report("room", json!({"t": 18, "slow": 1})).await;
    assert_eq!(current(&site, "t").await.0, 18);
    site.correct_clock().await;
    site.report("room", json!({"t": 23})).await;
    assert_eq!(current(&site, "t").await.0, 23);

    site.gateway.stop().await;
    site.boot().await;
    assert_eq!(current(&site, "t").await.0, 23);
    assert_eq!(current(&site, "slow").await.0, 1);
    let aged = json!({"values": {"t": "room/t", "slow": "room/slow"}, "maxAge": "1h"});
    site.add_rule("aged", &with_fields(thermostat(set_plug, "heater"), &aged)).await;
    let expected = json!({"values": {"t": 23}, "tooOld": ["room/slow"]});
    wait_for_rule(&site.gateway, "aged", "/instances/0", &expected).await;
}
