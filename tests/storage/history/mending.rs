//! Deleting readings of one value, and removing a value.

use std::time::Duration;

use rusqlite::Connection;
use serde_json::{Value, json};

use super::query::{create_device, history};
use super::sample::{SUPERSEDED_ROWS, assert_passes_check, list, sample_day};
use super::{HOUR_MS, MEASUREMENTS, compact, post_all, reading, select_number, time_text};
use crate::devices::inputs::{connect, create_input, json_input, publish, wait_for_status};
use crate::harness::{Gateway, PASSWORD, TestRequest, eventually};
use crate::storage::capacity::restart_without_space;
use crate::storage::crash::switches::FaultSwitches;
use crate::storage::recover::{assert_contains, database};

const DEVICES: &str = "/tidegate/v1/devices";

/// `target` is as in `gas/values/total/readings?above=1`.
fn deletion(gateway: &Gateway, target: &str) -> TestRequest {
    gateway.delete(&format!("{DEVICES}/{target}"))
}

/// Returns the final report.
async fn delete(gateway: &Gateway, target: &str) -> Value {
    let lines = deletion(gateway, target).await.expect(200).text();
    let report: Value = serde_json::from_str(lines.lines().last().unwrap()).unwrap();
    assert_eq!(report["done"], true, "{lines}");
    report
}

async fn device(gateway: &Gateway, address: &str) -> Value {
    gateway.get(&format!("{DEVICES}/{address}")).await.expect(200).json()
}

async fn cells(gateway: &Gateway, query: &str) -> Vec<String> {
    let csv = history(gateway, &format!("{query}&format=csv")).await.expect(200).text();
    csv.lines().skip(1).map(|row| row.split_once(',').unwrap().1.to_owned()).collect()
}

/// Runs `tidegate device`, and returns whether it succeeded and all that it printed.
fn run(gateway: &Gateway, command: &str) -> (bool, String) {
    let arguments: Vec<&str> = ["device"].into_iter().chain(command.split(' ')).collect();
    let (succeeded, stdout, stderr) = gateway.run(&arguments, "");
    (succeeded, stdout + &stderr)
}

/// A measurement with the values `a` and `b`.
fn pair(device: &str, time_ms: i64, number: f64) -> Value {
    let mut measurement = reading(device, "a", time_ms, number);
    measurement["b"] = json!({"b": {"value": number}});
    measurement
}

#[tokio::test]
async fn wrong_reading_is_deleted_and_the_other_values_keep_their_bytes() {
    let gateway = Gateway::start().await;
    for (serial, is_sealed) in [("rows", false), ("chunks", true)] {
        let id = create_device(&gateway, serial).await;
        let total = |number: &str| format!(r#""total":{{"total":{{"value":{number},"unit":"m³"}}}},"#);
        for (hour, number) in (0..).zip(["2400", "2400.5", "4200.5", "2401", "2401.5", "9999"]) {
            let time = time_text(sample_day(0) + hour * HOUR_MS);
            let other = if hour == 1 { "" } else { r#""pipe":{"T":{"value":1.50E1,"note":"\u00e9"}},"# };
            let body = format!(r#"{{"source":{{"id":"{id}"}},{}{other}"type":"t","time":"{time}"}}"#, total(number));
            gateway.call("POST", MEASUREMENTS).body("application/json", body).await.expect(201);
        }
        if is_sealed {
            compact(&gateway).await;
        }
        let stored = async || gateway.get(&format!("{MEASUREMENTS}?source={id}&pageSize=10")).await.expect(200).text();
        let before = stored().await;
        assert_eq!(device(&gateway, serial).await["values"]["total"]["value"], 9999);

        let (succeeded, output) = run(&gateway, &format!("delete-readings {serial} total --above 3000"));
        assert!(!succeeded);
        assert_contains(&output, &["2026-01-10T02:00:00.000Z  4200.5 m³", "would delete 2 readings; add --yes"]);
        assert_eq!(stored().await, before);
        let command = format!("delete-readings {serial} total --at 2026-01-10T02:00:00.000Z --yes");
        assert_eq!(run(&gateway, &command), (true, "deleted 1 reading\n".to_owned()));
        let report = delete(&gateway, &format!("{serial}/values/total/readings?above=3000&below=-5")).await;
        assert_eq!(report["examples"], json!([{"time": "2026-01-10T05:00:00.000Z", "value": 9999, "unit": "m³"}]));

        assert_eq!(stored().await, before.replace(&total("4200.5"), "").replace(&total("9999"), ""));
        let statistics = format!("value={serial}/total&step=1y&aggregate=increase,max,count");
        assert_eq!(cells(&gateway, &statistics).await, ["1.5,2401.5,4"]);
        assert_eq!(device(&gateway, serial).await["values"]["total"]["value"], 2401.5);

        // One of the measurements has no other value.
        let (succeeded, output) = run(&gateway, &format!("delete-value {serial} total"));
        assert!(!succeeded && output.contains("would remove total with 4 readings; add --yes"), "{output}");
        assert!(run(&gateway, &format!("delete-value {serial} total --yes")).0);
        assert_eq!(list(&gateway, &format!("&source={id}")).await.len(), 5);
        history(&gateway, &statistics).await.expect_error(404, "no such value");
        let series = gateway.get(&format!("/inventory/managedObjects/{id}/supportedSeries")).await.expect(200).json();
        assert_eq!(series["c8y_SupportedSeries"], json!(["pipe.T"]));
        assert_eq!(device(&gateway, serial).await["values"].get("total"), None);

        // The writer has recorded this combination of series before.
        post_all(&gateway, &[reading(&id, "total", sample_day(1), 7.5)]).await;
        assert_eq!(device(&gateway, serial).await["values"]["total"]["value"], 7.5);
    }
    assert_passes_check(&gateway).await;

    let id = create_device(&gateway, "dots").await;
    let mut measurement = reading(&id, "x", sample_day(0), 1.0);
    measurement["a.b"] = json!({"c": {"value": 2}});
    measurement["a"] = json!({"b.c": {"value": 3}});
    gateway.post_measurement(&measurement).await.expect(201);
    for (target, status, reason) in [
        ("x/readings", 422, "is required"),
        ("x/readings?above=0&dryrun=true", 422, "dryrun: is not a parameter"),
        ("x/readings?above=0&dryRun=yes", 422, "must be true or false"),
        ("x/readings?above=0&above=5", 422, "more than once"),
        ("x/readings?above=NaN", 422, "must be a number"),
        ("x/readings?from=", 422, "from: "),
        ("x/readings?from=2026-02&to=2026-01", 422, "must be after from"),
        ("x/readings?at=2026-01&to=2026-02", 422, "cannot be combined"),
        ("x?above=5", 422, "above: is not a parameter"),
        ("y", 404, "no such value"),
        ("x?fragment=y", 404, "no such value"),
        ("a.b.c", 409, "several values"),
    ] {
        deletion(&gateway, &format!("dots/values/{target}")).await.expect_error(status, reason);
    }
    delete(&gateway, "dots/values/c?fragment=a.b").await;
    assert_eq!(device(&gateway, "dots").await["values"]["a.b.c"]["value"], 3);

    gateway.add_user("edge", "blind", "ROLE_MEASUREMENT_ADMIN").await;
    let report = deletion(&gateway, "dots/values/x?dryRun=true").user("blind", PASSWORD).await.expect(200).text();
    assert_contains(&report, &[r#""readings":1,"#, r#""examples":[]"#]);
}

#[tokio::test]
async fn long_deletion_survives_sealing_a_kill_damage_and_a_full_disk() {
    let switches = FaultSwitches::new();
    let mut gateway = switches.gateway().config("[store]\nseal_interval_seconds = 0").start().await;
    let id = create_device(&gateway, "pump").await;
    // More chunks, and then more rows, than one step takes. The rows lie inside the first chunk.
    let month = |index: i64| sample_day(index - 20);
    let sealed: Vec<Value> = (0..40).map(|index| pair(&id, month(index / 2) + index % 2 * HOUR_MS, 1.0)).collect();
    post_all(&gateway, &sealed).await;
    switches.hold("seal-committed");
    let delete_superseded = async {
        switches.reached("seal-committed").await;
        assert!(select_number(&gateway, SUPERSEDED_ROWS).await > 0);
        assert_eq!(delete(&gateway, &format!("pump/values/a/readings?at={}", month(0))).await["readings"], 1);
        let oldest = list(&gateway, "").await.into_iter().find(|measurement| measurement.get("a").is_none()).unwrap();
        let by_id = gateway.get(&format!("{MEASUREMENTS}/{}", oldest["id"].as_str().unwrap())).await.expect(200);
        assert_eq!(by_id.json(), oldest);
        switches.release("seal-committed");
    };
    tokio::join!(compact(&gateway), delete_superseded);
    assert!(select_number(&gateway, "SELECT count(*) FROM measurement_chunk").await > 16);
    let late: Vec<Value> = (1..=1100).map(|index| pair(&id, month(0) + index, (index % 500) as f64)).collect();
    post_all(&gateway, &late).await;

    let preview = delete(&gateway, "pump/values/a?dryRun=true").await;
    assert_eq!((&preview["readings"], &preview["lastTime"]), (&json!(1139), &json!(time_text(month(19) + HOUR_MS))));
    let examples: Vec<&Value> = preview["examples"].as_array().unwrap().iter().map(|it| &it["value"]).collect();
    assert_eq!(json!(examples), json!([1, 2, 3, 4, 5, 6, 7, 8, 499, 0]));

    switches.hold("chunk-rewrite");
    let request = tokio::spawn(deletion(&gateway, "pump/values/a").send());
    switches.reached("chunk-rewrite").await;
    gateway.kill9();
    assert!(request.await.unwrap().is_err());
    assert_passes_check(&gateway).await;
    let damage =
        "UPDATE measurement_chunk SET data = x'01' WHERE last_time = (SELECT max(last_time) FROM measurement_chunk)";
    assert_eq!(Connection::open(database(&gateway)).unwrap().execute(damage, []).unwrap(), 1);
    switches.release("chunk-rewrite");
    gateway.start_process().await;
    restart_without_space(&mut gateway).await;

    // The first step has been committed. The pause makes the response a stream.
    switches.hold("chunk-rewrite");
    let mut command = gateway.cli_command(&["device", "delete-value", "pump", "a", "--yes"], "");
    let output = tokio::task::spawn_blocking(move || command.output().unwrap());
    switches.reached("chunk-rewrite").await;
    tokio::time::sleep(Duration::from_millis(1200)).await;
    switches.release("chunk-rewrite");
    let output = output.await.unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "removed a with 137 readings\n", "{output:?}");
    assert!(!output.status.success());
    assert_contains(&String::from_utf8_lossy(&output.stderr), &["damaged history", "`tidegate recover`"]);
    assert_eq!(cells(&gateway, "value=pump/a&skipDamaged=true").await, [""; 0]);
    assert_eq!(cells(&gateway, "value=pump/b&skipDamaged=true").await.len(), 1138);
}

#[tokio::test]
async fn states_are_mended_and_a_removed_value_returns_when_it_is_reported() {
    let mut gateway = Gateway::start().await;
    create_input(&gateway, "site", &json_input("site/+")).await;
    let mut client = connect(&gateway, "lamp").await;
    let mut report = async |gateway: &Gateway, payload: Value| {
        // Each message has its own millisecond.
        tokio::time::sleep(Duration::from_millis(2)).await;
        publish(&mut client, "site/lamp", payload.to_string()).await;
        wait_for_status(gateway, "site", &json!({"waitingMessages": 0})).await;
    };
    for mode in ["eco", "boost", "fault"] {
        report(&gateway, json!({"mode": mode, "level": 1, "note": "kept"})).await;
    }
    assert_eq!(delete(&gateway, "lamp/values/mode/readings?above=-1").await["changes"], 0);
    let preview = delete(&gateway, "lamp/values/mode/readings?from=1h&dryRun=true").await;
    assert_eq!((&preview["changes"], &preview["examples"][2]["value"]), (&json!(3), &json!("fault")));
    let time = preview["examples"][2]["time"].as_str().unwrap();
    assert_eq!(run(&gateway, &format!("delete-readings lamp mode --at {time} --yes")).1, "deleted 1 change\n");
    assert_eq!(cells(&gateway, "value=lamp/mode").await, ["eco", "boost"]);
    assert_eq!(device(&gateway, "lamp").await["values"]["mode"]["value"], "boost");
    report(&gateway, json!({"mode": "fault"})).await;
    assert_eq!(cells(&gateway, "value=lamp/mode").await, ["eco", "boost", "fault"]);

    report(&gateway, json!({"mode": null, "level": null})).await;
    assert_eq!(device(&gateway, "lamp").await["values"]["mode"]["quality"], "unavailable");
    let pins = json!({"pins": [{"device": "lamp", "value": "mode"}, {"device": "lamp", "value": "note"}]});
    gateway.put("/tidegate/v1/pins", &pins).await.expect(200);
    assert_eq!(delete(&gateway, "lamp/values/mode").await["changes"], 3);
    assert_eq!(delete(&gateway, "lamp/values/level").await["readings"], 3);
    let leftovers = "SELECT (SELECT count(*) FROM value_change WHERE name != 'note')
        + (SELECT count(*) FROM unavailable_value) + (SELECT count(*) FROM measurement_series)
        + (SELECT count(*) FROM pinned_value WHERE name != 'note')";
    assert_eq!(select_number(&gateway, leftovers).await, 0);
    assert_eq!(gateway.get("/tidegate/v1/pins").await.json()["pins"][0]["value"], "note");
    let names = |device: Value| Vec::from_iter(device["values"].as_object().unwrap().keys().cloned());
    assert_eq!(names(device(&gateway, "lamp").await), ["note"]);
    report(&gateway, json!({"mode": "fault", "level": 1})).await;
    assert_eq!(cells(&gateway, "value=lamp/mode").await, ["fault"]);
    assert_eq!(names(device(&gateway, "lamp").await), ["level", "mode", "note"]);

    // An announced value keeps its description until its input is gone.
    let announcement = json!({"name": "Level", "stat_t": "tank/level", "unit_of_meas": "cm",
        "dev": {"ids": ["tank-01"], "name": "tank"}});
    client.retain("homeassistant/sensor/tank/level/config", announcement.to_string()).await;
    client.retain("tank/level", "40").await;
    assert!(gateway.run(&["input", "create", "home", "--discovery", "homeassistant"], "").0);
    let tank = async || gateway.get(&format!("{DEVICES}/tank")).await.json();
    eventually("the retained value is read", async || tank().await["values"].get("level").map(drop)).await;
    delete(&gateway, "tank/values/level").await;
    let emptied = tank().await;
    assert_eq!((&emptied["values"], &emptied["descriptions"]["level"]["unit"]), (&json!({}), &json!("cm")));
    gateway.delete("/tidegate/v1/inputs/home").await.expect(204);
    delete(&gateway, "tank/values/level").await;
    assert_eq!(tank().await["descriptions"]["level"], Value::Null);

    // More changes than one step takes, and a current value whose change has expired.
    gateway.stop().await;
    let sql = "WITH RECURSIVE number(n) AS (VALUES (1) UNION ALL SELECT n + 1 FROM number WHERE n < 1001)
        INSERT INTO value_change(id, tenant, source, name, time, json)
               SELECT 1000000 + n, tenant, source, name, time - 1, json
          FROM number, value_change WHERE name = 'note';
        DELETE FROM value_change WHERE name = 'note' AND id < 1000000";
    Connection::open(database(&gateway)).unwrap().execute_batch(sql).unwrap();
    gateway.start_process().await;
    assert_eq!(delete(&gateway, "lamp/values/note?dryRun=true").await["changes"], 1002);
}
