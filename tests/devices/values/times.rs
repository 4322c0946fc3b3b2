//! What the time of a reading means: forecasts, wrong clocks, expired history, and values that never arrive.
#![cfg(debug_assertions)]

use jiff::Timestamp;

use super::*;
use crate::devices::inputs::{assert_notice, measurements_of, wait_for_measurements};
use crate::rules::{StoppedClock, connect_devices, expect_message, post_number, rule_status};
use crate::storage::crash::switches::FaultSwitches;
use crate::storage::history::select_number;
use crate::storage::upgrades::write_database;

const START: &str = "2027-07-01T12:00:00Z";
const HOUR: i64 = 3600;
const STATUS: &str = "/tidegate/v1/status";

/// This many seconds after [`START`].
fn at(seconds: i64) -> Timestamp {
    Timestamp::from_second(START.parse::<Timestamp>().unwrap().as_second() + seconds).unwrap()
}

async fn echo(gateway: &Gateway, value: &str) {
    let rule = json!({"values": {"v": value}, "on": "v", "then": [{"publish": "down/echo", "payload": "{v}"}]});
    put_rule(gateway, "echo", &rule).await.expect(201);
}

async fn values_lines(gateway: &Gateway) -> Vec<Value> {
    let mut parts = gateway.get(STATUS).await.expect(200).json()["parts"].as_array().unwrap().clone();
    parts.retain(|part| part["part"] == "values");
    parts
}

#[tokio::test]
async fn a_forecast_becomes_current_at_its_time_also_after_a_kill() {
    let mut clock = StoppedClock::at(START);
    let mut gateway = clock.gateway().start().await;
    let mut devices = connect_devices(&gateway).await;
    echo(&gateway, "grid:price/price.value").await;
    gateway.call("POST", "/influx/query?q=CREATE+DATABASE+grid").await.expect(200);
    let point =
        |price: u32, seconds: i64| format!("price value={price},tier=\"t{price}\" {}\n", at(seconds).as_second());
    for lines in [point(3, 24 * HOUR), point(21, 70_000 * HOUR) + &point(9, HOUR), point(40, 0)] {
        gateway.call("POST", "/influx/write?db=grid&precision=s").body("text/plain", lines).await.expect(204);
    }
    expect_message(&mut devices, "down/echo", "40").await;
    let current = json!({"price.value": 40, "price.tier": "t40"});
    assert_eq!(numbers(&gateway, "grid:price").await, current);
    assert_eq!(get_device(&gateway, "grid:price").await["lastSeen"], "2027-07-01T12:00:00.000Z");
    assert_eq!(select_number(&gateway, "SELECT count(*) FROM measurement").await, 4);

    gateway.kill9();
    gateway.start_process().await;
    let mut devices = connect_devices(&gateway).await;
    assert_eq!(numbers(&gateway, "grid:price").await, current);
    for (seconds, price) in [(HOUR, 9), (23 * HOUR, 3)] {
        clock.advance(seconds * 1000);
        let mut message = devices.receive().await;
        // The kill may have come before the first message was recorded as delivered.
        if seconds == HOUR && message.payload == b"40" {
            message = devices.receive().await;
        }
        assert_eq!(message.payload, price.to_string().as_bytes());
        let expected = json!({"price.value": price, "price.tier": format!("t{price}")});
        eventually("the forecast is current", async || {
            (numbers(&gateway, "grid:price").await == expected).then_some(())
        })
        .await;
    }
    assert_eq!(select_number(&gateway, "SELECT count(*) FROM value_change").await, 4);
}

#[tokio::test]
async fn a_wrong_clock_hides_no_reading_and_is_shown() {
    for error in [-130, 2 * HOUR] {
        let mut clock = StoppedClock::at(START);
        let mut gateway = clock.gateway().start().await;
        let tank = create_device(&gateway, "Tank", SERIAL, "tank").await;
        post_number(&gateway, &tank, "level", 10, at(error)).await.expect(201);
        echo(&gateway, "tank/level").await;
        let mut devices = connect_devices(&gateway).await;
        clock.advance(140_000);
        post_number(&gateway, &tank, "level", 95, at(140 + error)).await.expect(201);
        expect_message(&mut devices, "down/echo", "95").await;
        let problem = rule_status(&gateway, "echo").await["problem"].take();
        assert!(problem.as_str().unwrap().starts_with("acts on readings of tank that are dated 2"), "{problem}");
        let notice = values_lines(&gateway).await[0]["about"].take();
        assert!(notice.as_str().unwrap().starts_with("notice: 1 device with a wrong clock: Tank is 2"), "{notice}");

        let is_stored =
            async || (select_number(&gateway, "SELECT count(*) FROM source_clock").await == 1).then_some(());
        eventually("the error is stored", is_stored).await;
        gateway.kill9();
        gateway.start_process().await;
        let mut devices = connect_devices(&gateway).await;
        let level = get_device(&gateway, "tank").await["values"]["level"].take();
        assert_eq!((&level["value"], &level["time"]), (&json!(95), &json!("2027-07-01T12:02:20.000Z")));
        assert_eq!(level["clockErrorSeconds"], error);
        clock.advance(60_000);
        post_number(&gateway, &tank, "level", 1, at(200 + error - 600)).await.expect(201);
        post_number(&gateway, &tank, "level", 50, at(200 + error)).await.expect(201);
        expect_message(&mut devices, "down/echo", "50").await;

        // The device's clock is set.
        clock.advance(60_000);
        post_number(&gateway, &tank, "level", 60, at(259)).await.expect(201);
        expect_message(&mut devices, "down/echo", "60").await;
        assert_eq!(numbers(&gateway, "tank").await, json!({"level": 60}));
        assert_eq!(get_device(&gateway, "tank").await["values"]["level"].get("clockErrorSeconds"), None);
        assert_eq!(rule_status(&gateway, "echo").await["problem"], Value::Null);
    }
}

async fn create_dated_input(gateway: &Gateway, name: &str, trusts_time: bool) {
    let settings = json!({"device": name, "time": "/at", "trustTime": trusts_time});
    create_input(gateway, name, &json!({"topic": name, "decoder": {"plugin": "json", "settings": settings}})).await;
}

#[tokio::test]
async fn a_device_whose_clock_says_2020_has_a_history() {
    const ERROR: i64 = -7 * 365 * 24 * HOUR;
    let mut clock = StoppedClock::at(START);
    let gateway = clock.gateway().default_retention().start().await;
    create_dated_input(&gateway, "tank", false).await;
    create_dated_input(&gateway, "archive", true).await;
    let mut sensor = connect(&gateway, "sensor").await;
    // The last reading is from the device's backlog.
    for (level, seconds) in [(1, 0), (2, 60), (3, 30)] {
        let reading = json!({"at": at(ERROR + seconds).to_string(), "level": level, "full": level == 2});
        publish(&mut sensor, "tank", reading.to_string()).await;
        wait_for_measurements(&gateway, "tank", level).await;
        clock.advance(60_000);
    }
    let stored = measurements_of(&gateway, "tank").await;
    let mut times: Vec<_> =
        stored.iter().map(|it| it["time"].as_str().unwrap().parse::<Timestamp>().unwrap()).collect();
    times.sort();
    assert_eq!(times, [0, 30, 60].map(at));
    assert_eq!(select_number(&gateway, "SELECT min(time) FROM value_change").await, at(0).as_millisecond());
    assert_eq!(numbers(&gateway, "tank").await, json!({"level": 2, "full": true}));
    assert_notice(&gateway, "tank", "replaced time", "2020-").await;

    publish(&mut sensor, "archive", json!({"at": at(ERROR).to_string(), "level": 1}).to_string()).await;
    assert_notice(&gateway, "archive", "expired time", "2020-").await;
}

#[tokio::test]
async fn a_reading_from_the_future_waits_until_a_second_one_proves_a_fast_clock() {
    let mut clock = StoppedClock::at(START);
    let gateway = clock.gateway().start().await;
    create_dated_input(&gateway, "cellar", false).await;
    let mut sensor = connect(&gateway, "sensor").await;
    let first = json!({"at": at(20 * HOUR).to_string(), "t": 9, "battery": 80, "leak": true});
    publish(&mut sensor, "cellar", first.to_string()).await;
    wait_for_measurements(&gateway, "cellar", 1).await;
    let values = get_device(&gateway, "cellar").await["values"].take();
    assert!(values.as_object().is_none_or(serde_json::Map::is_empty), "{values}");

    clock.advance(10_000);
    publish(&mut sensor, "cellar", json!({"at": at(20 * HOUR + 10).to_string(), "t": 8}).to_string()).await;
    let expected = json!({"t": 8, "battery": 80, "leak": true});
    eventually("both are current", async || (numbers(&gateway, "cellar").await == expected).then_some(())).await;
    let leak = json!({"value": true, "time": "2027-07-01T12:00:00.000Z", "clockErrorSeconds": 20 * HOUR});
    assert_eq!(get_device(&gateway, "cellar").await["values"]["leak"], leak);
}

#[tokio::test]
async fn a_kill_keeps_the_reading_that_follows_the_setting_of_a_clock() {
    let mut clock = StoppedClock::at(START);
    let mut gateway = clock.gateway().start().await;
    let slow = create_device(&gateway, "Slow", SERIAL, "slow").await;
    let fast = create_device(&gateway, "Fast", SERIAL, "fast").await;
    for seconds in [10, 20] {
        clock.advance(10_000);
        post_number(&gateway, &slow, "level", 1, at(seconds - 8)).await.expect(201);
        post_number(&gateway, &fast, "level", 1, at(seconds + 30)).await.expect(201);
    }
    clock.advance(1_000);
    for device in [&slow, &fast] {
        post_number(&gateway, device, "level", 2, at(16)).await.expect(201);
        post_number(&gateway, device, "level", 3, at(19)).await.expect(201);
    }
    // The second reading is older by its date, and the restart falls on that date.
    let ahead = create_device(&gateway, "Ahead", SERIAL, "ahead").await;
    post_number(&gateway, &ahead, "level", 3, at(60)).await.expect(201);
    post_number(&gateway, &ahead, "level", 2, at(31)).await.expect(201);
    let levels = async |gateway: &Gateway| {
        let mut levels = Vec::new();
        for device in ["slow", "fast", "ahead"] {
            levels.push(get_device(gateway, device).await["values"]["level"].take());
        }
        levels
    };
    let before = levels(&gateway).await;
    assert!(before.iter().all(|level| level["value"] == 3), "{before:?}");
    gateway.kill9();
    clock.advance(10_000);
    gateway.start_process().await;
    assert_eq!(levels(&gateway).await, before);
}

#[tokio::test]
async fn a_value_outlasts_its_history_until_it_is_deleted() {
    let clock = StoppedClock::at(START);
    let mut gateway = clock.gateway().default_retention().start().await;
    let boiler = create_device(&gateway, "Boiler", SERIAL, "boiler").await;
    for name in ["setpoint", "limit"] {
        post_number(&gateway, &boiler, name, 60, at(-2000 * HOUR)).await.expect(201);
    }
    gateway.put("/tidegate/v1/retention", &json!({"measurementsDays": 30})).await.expect(200);
    let is_expired =
        async || gateway.get(MEASUREMENTS).await.json()["measurements"].as_array()?.is_empty().then_some(());
    eventually("the history has expired", is_expired).await;
    gateway.kill9();
    gateway.start_process().await;
    assert_eq!(numbers(&gateway, "boiler").await, json!({"setpoint": 60, "limit": 60}));

    gateway.delete(&format!("{DEVICES}/boiler/values/limit")).await.expect(200);
    gateway.delete(&format!("{MEASUREMENTS}?source={boiler}&type=other")).await.expect(204);
    assert_eq!(numbers(&gateway, "boiler").await, json!({"setpoint": 60}));
    gateway.delete(&format!("{MEASUREMENTS}?source={boiler}")).await.expect(204);
    assert_eq!(numbers(&gateway, "boiler").await, json!({}));
}

#[tokio::test]
async fn an_upgrade_finds_the_current_values_and_leaves_out_those_in_the_future() {
    let mut gateway = Gateway::start().await;
    gateway.stop().await;
    let now_ms = Timestamp::now().as_millisecond();
    let mut rows = r#"INSERT OR REPLACE INTO tenant(name, created, rest) VALUES ('edge', 0, 1);
        INSERT INTO user(tenant, name, hash, roles, profile)
        VALUES ('edge', 'admin', 'HASH', 'ROLE_INVENTORY_READ,ROLE_MEASUREMENT_READ', '{}');
        INSERT INTO managed_object VALUES (7, 'edge', NULL, 0, 0, CAST('"c8y_IsDevice":{}' AS BLOB));"#
        .to_owned();
    for (id, name, number, hours) in
        [(11, "a", 1, -9), (12, "a", 2, -2), (13, "a", 3, -5), (14, "a", 4, 24), (15, "b", 5, -90)]
    {
        let time_ms = now_ms + hours * HOUR * 1000;
        rows += &format!(
            r#"INSERT INTO measurement(id, tenant, source, type, time, body)
               VALUES ({id}, 'edge', 7, 't', {time_ms}, CAST('"{name}":{{"{name}":{{"value":{number}}}}}' AS BLOB));
               INSERT OR IGNORE INTO measurement_series(source, fragment, name, measurement) VALUES (7, '{name}', '{name}', {id});"#
        );
    }
    write_database(&gateway, 54, &rows).await;
    gateway.start_process().await;
    assert_eq!(numbers(&gateway, "id:7").await, json!({"a": 2, "b": 5}));
    let sql = "SELECT count(*) FROM current_number WHERE doubts = 0";
    eventually("the search is saved", async || (select_number(&gateway, sql).await == 2).then_some(())).await;
    assert_eq!(select_number(&gateway, "SELECT id FROM forecast WHERE NOT fires_rules").await, 14);
}

#[tokio::test]
async fn rules_do_not_wait_until_an_upgrade_has_searched_all_values() {
    let switches = FaultSwitches::new();
    let mut gateway = switches.gateway().start().await;
    let room = create_device(&gateway, "Room", SERIAL, "room").await;
    let meter = create_device(&gateway, "Meter", SERIAL, "meter").await;
    post_number(&gateway, &room, "setpoint", 21, Timestamp::now()).await.expect(201);
    post_number(&gateway, &meter, "energy", 5, Timestamp::now()).await.expect(201);
    let values = json!({"t": "room/t", "setpoint": "room/setpoint"});
    let rule = json!({"values": values, "on": "t", "then": [{"publish": "down/echo", "payload": "{setpoint}"}]});
    put_rule(&gateway, "echo", &rule).await.expect(201);
    gateway.stop().await;
    // Migration 0059 leaves the numbers like this.
    let doubt = sqlx::query("UPDATE current_number SET json = '0', doubts = 1");
    assert_eq!(doubt.execute(&mut gateway.database().await).await.unwrap().rows_affected(), 2);

    switches.hold("value-search");
    gateway.start_process().await;
    switches.reached("value-search").await;
    let mut devices = connect_devices(&gateway).await;
    post_number(&gateway, &room, "t", 18, Timestamp::now()).await.expect(201);
    expect_message(&mut devices, "down/echo", "21").await;
    let sql = "SELECT doubts FROM current_number WHERE name = 'energy'";
    assert_eq!(select_number(&gateway, sql).await, 1);
    switches.release("value-search");
    eventually("the search is saved", async || (select_number(&gateway, sql).await == 0).then_some(())).await;
}

#[tokio::test]
async fn a_forecast_replaces_a_reading_that_has_arrived_after_it() {
    let mut clock = StoppedClock::at(START);
    let mut gateway = clock.gateway().start().await;
    let grid = create_device(&gateway, "Grid", SERIAL, "grid").await;
    for (price, seconds) in [(1, -2), (3, HOUR), (2, -1)] {
        post_number(&gateway, &grid, "price", price, at(seconds)).await.expect(201);
    }
    clock.advance(HOUR * 1000);
    let expected = json!({"price": 3});
    eventually("the forecast is current", async || (numbers(&gateway, "grid").await == expected).then_some(())).await;
    gateway.restart().await;
    assert_eq!(numbers(&gateway, "grid").await, expected);
}

#[tokio::test]
async fn a_declared_value_that_never_arrives_is_a_problem() {
    let mut clock = StoppedClock::at(START);
    let gateway = clock.gateway().start().await;
    let settings = json!({"values": {"temperature": {"maxAge": "1m"}}});
    gateway.put("/tidegate/v1/device-settings/coldroom", &settings).await.expect(200);
    assert_eq!(values_lines(&gateway).await, Vec::<Value>::new());
    clock.advance(61_000);
    let line = values_lines(&gateway).await.remove(0);
    assert_eq!(
        (&line["state"], &line["summary"]),
        (&json!("missing"), &json!("The device coldroom has never reported a value."))
    );
    assert_eq!(gateway.get(STATUS).await.json()["isWell"], false);

    let room = create_device(&gateway, "Cold room", SERIAL, "coldroom").await;
    post_number(&gateway, &room, "temperature", 4, at(61)).await.expect(201);
    assert_eq!(values_lines(&gateway).await, Vec::<Value>::new());
}

#[tokio::test]
async fn a_reading_on_time_replaces_one_that_is_slightly_ahead() {
    let clock = StoppedClock::at(START);
    let mut gateway = clock.gateway().start().await;
    let room = create_device(&gateway, "Room", SERIAL, "room").await;
    for (t, seconds) in [(35, 50), (21, -1)] {
        post_number(&gateway, &room, "t", t, at(seconds)).await.expect(201);
        gateway.restart().await;
        assert_eq!(numbers(&gateway, "room").await, json!({"t": t}));
    }
}

#[tokio::test]
async fn a_forecast_of_replaced_hardware_never_becomes_current() {
    let mut clock = StoppedClock::at(START);
    let mut gateway = clock.gateway().start().await;
    let room = create_device(&gateway, "Room", SERIAL, "room").await;
    create_device(&gateway, "New", SERIAL, "new").await;
    for (t, seconds) in [(20, -1), (99, HOUR)] {
        post_number(&gateway, &room, "t", t, at(seconds)).await.expect(201);
    }
    gateway.post("/tidegate/v1/devices/room/replacement", &json!({"with": "new"})).await.expect(200);
    assert_eq!(select_number(&gateway, "SELECT count(*) FROM forecast").await, 0);
    clock.advance(10_000);
    post_number(&gateway, &room, "t", 21, at(9)).await.expect(201);
    gateway.kill9();
    clock.advance(2 * HOUR * 1000);
    gateway.start_process().await;
    assert_eq!(numbers(&gateway, "room").await, json!({"t": 21}));
}
