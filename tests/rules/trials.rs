//! Trying rules on stored history and on CSV files.

use std::fs;

use serde_json::{Value, json};

use super::administration::{assert_contains, run};
use crate::harness::{Gateway, PASSWORD, eventually};

const TRIALS: &str = "/tidegate/v1/rule-trials";
/// 2026-07-01T00:00:00Z.
const START_MS: i64 = 1_782_864_000_000;

fn time(minute: i64) -> String {
    format!("{:.3}", jiff::Timestamp::from_millisecond(START_MS + minute * 60_000).unwrap())
}

async fn trial(gateway: &Gateway, request: Value) -> Value {
    gateway.post(TRIALS, &request).await.expect(200).json()
}

/// The given fields of each firing.
fn firings(report: &Value, fields: &[&str]) -> Value {
    let select = |firing: &Value| fields.iter().map(|field| firing[field].clone()).collect::<Value>();
    report["firings"].as_array().unwrap().iter().map(select).collect()
}

#[tokio::test]
async fn the_values_of_a_row_arrive_together() {
    let gateway = Gateway::start().await;
    let alarm = json!([{"event": "hot"}]);
    let values = json!({"t": "room/t", "door": "door/state"});
    let on_arrival = json!({"values": values, "on": "t", "when": "door == 'open'", "then": alarm});
    // The condition holds only between the two values of the second row.
    let condition = json!({"values": {"t": "*/t", "limit": "outside/limit"}, "when": "t > limit", "then": alarm});
    for (rule, rows, minutes) in [
        (on_arrival, [["t", "door"], ["1", "closed"], ["2", "open"], ["3", "closed"]], vec![1]),
        (condition, [["room/t", "limit"], ["1", "2"], ["5", "6"], ["5", "4"]], vec![2]),
    ] {
        for [left, right] in [[0, 1], [1, 0]] {
            let times = ["time".to_owned(), time(0), time(1), time(2)];
            let lines = times.iter().zip(rows).map(|(time, row)| format!("{time},{},{}\n", row[left], row[right]));
            let report = trial(&gateway, json!({"rule": rule, "csv": lines.collect::<String>()})).await;
            assert_eq!(firings(&report, &["time"]), Value::from_iter(minutes.iter().map(|minute| [time(*minute)])));
        }
    }

    let rule = json!({"values": {"t": "room/t"}, "when": "t > 1000", "then": alarm});
    let mut request = json!({"rule": rule, "csv": "Datum;Zähler\n01/07/2026;1.234"});
    assert_contains(&gateway.post(TRIALS, &request).await.expect(422).json().to_string(), &["--map 'Zähler=t'"]);
    request["csvOptions"] = json!({"map": {"Zähler": "t"}, "dateOrder": "dmy", "decimalMark": "comma"});
    assert_eq!(firings(&trial(&gateway, request).await, &["time"]), json!([[time(0)]]));
}

#[tokio::test]
async fn history_and_csv_give_the_expected_firings_for_a_week() {
    const MINUTES: i64 = 7 * 24 * 60;
    // Rises from 20 to 39 and drops, every 20 minutes.
    let temperature = |minute: i64| 20 + minute % 20;
    let gateway = Gateway::start().await;
    let device = gateway.device("inside").await;
    let measurement = |minute| {
        let air = json!({"T": {"value": temperature(minute)}});
        json!({"source": {"id": device}, "type": "t", "time": time(minute), "air": air})
    };
    // The later half is stored first.
    for minutes in [MINUTES / 2..MINUTES, 0..MINUTES / 2] {
        let measurements: Vec<_> = minutes.map(measurement).collect();
        gateway.post_measurement(&json!({"measurements": measurements})).await.expect(201);
    }
    let values = json!({"t": format!("id:{device}/air.T")});
    let mut rule = json!({"values": values, "when": "t > 30", "for": "2m", "then": [{"alarm": "Hot"}]});
    let report = trial(&gateway, json!({"rule": rule, "from": time(0), "to": time(MINUTES - 1)})).await;
    let cycle = |start| [json!([time(start + 13), "then"]), json!([time(start + 20), "else"])];
    let expected: Value = (0..MINUTES).step_by(20).flat_map(cycle).take(1000).collect();
    assert_eq!(firings(&report, &["time", "branch"]), expected);
    assert_eq!(report["firingCount"], 1007);
    assert_eq!(report["valueCount"], MINUTES);
    assert_eq!(report["series"][0]["points"].as_array().unwrap().len(), 2000);
    let activations = report["activity"].as_array().unwrap().iter().map(|bucket| bucket[1].as_u64().unwrap());
    assert_eq!(activations.sum::<u64>(), 504);

    let rows: String = (0..MINUTES).rev().map(|minute| format!("{},{}\n", time(minute), temperature(minute))).collect();
    assert_eq!(trial(&gateway, json!({"rule": rule, "csv": format!("time,t\n{rows}")})).await, report);
    assert_eq!(gateway.get("/alarm/alarms").await.json()["alarms"], json!([]));

    let foreign = gateway.tenant("plant").await;
    rule["values"]["all"] = "*/air.T".into();
    let request = gateway.post(TRIALS, &json!({"rule": rule, "from": time(0), "to": time(MINUTES)}));
    let response = request.user(&foreign, PASSWORD).await.expect(200);
    assert_contains(&response.text(), &["\"valueCount\":0", "there are no values of */air.T"]);
}

#[tokio::test]
async fn history_has_the_on_off_and_text_values_of_each_device() {
    let gateway = Gateway::start().await;
    let settings = json!({"device": "{topic}", "trustTime": true, "time": "/at"});
    let input = json!({"webhook": {}, "decoder": {"plugin": "json", "settings": settings}});
    let input = gateway.put("/tidegate/v1/inputs/rooms", &input).await.expect(201).json();
    for (minute, room, mut message) in [
        (0, "hall", json!({"open": false, "mode": "heat", "t": 15})),
        (20, "attic", json!({"open": true, "mode": "heat", "t": 10})),
        (30, "hall", json!({"open": true})),
        // The values of one message change together, so the rule does not clear in between.
        (40, "attic", json!({"mode": "cool", "t": 30})),
        (50, "hall", json!({"mode": "away"})),
    ] {
        message["at"] = time(minute).into();
        let request = gateway.post(&format!("/tidegate/v1/webhooks/edge/rooms/{room}"), &message);
        assert!(request.bearer(input["webhook"]["secret"].as_str().unwrap()).await.status < 300);
    }
    let is_decoded = async || gateway.get("/tidegate/v1/devices/hall").await.text().contains("away").then_some(());
    eventually("the last message", is_decoded).await;
    let rule = json!({
        "enabled": false,
        "values": {"open": "*/open", "mode": "*/mode", "t": "*/t"},
        "when": "open && mode == (t < 20 ? 'heat' : 'cool')",
        "then": [{"alarm": "Close the window"}],
    });
    gateway.put("/tidegate/v1/rules/window", &rule).await.expect(201);
    let report = trial(&gateway, json!({"name": "window", "from": time(10), "to": time(60)})).await;
    assert_eq!(
        firings(&report, &["time", "device", "branch"]),
        json!([[time(20), "attic", "then"], [time(30), "hall", "then"], [time(50), "hall", "else"]])
    );
}

#[tokio::test]
async fn an_unavailable_value_takes_the_rule_to_its_safe_state() {
    let gateway = Gateway::start().await;
    let settings = json!({"device": "{topic}", "trustTime": true, "time": "/at"});
    let input = json!({"webhook": {}, "decoder": {"plugin": "json", "settings": settings}});
    let input = gateway.put("/tidegate/v1/inputs/rooms", &input).await.expect(201).json();
    for (minute, device, mut message) in [
        (0, "outside", json!({"limit": 20})),
        (0, "hall", json!({"t": 15})),
        (10, "hall", json!({"t": null})),
        (16, "outside", json!({"limit": 21})),
        (20, "hall", json!({"t": 16})),
    ] {
        message["at"] = time(minute).into();
        let request = gateway.post(&format!("/tidegate/v1/webhooks/edge/rooms/{device}"), &message);
        assert!(request.bearer(input["webhook"]["secret"].as_str().unwrap()).await.status < 300);
    }
    let rows = [(0, "15,20"), (10, "unavailable,20"), (16, ",21"), (20, "16,")];
    let csv = format!("time,t,limit\n{}", rows.map(|(minute, cells)| format!("{},{cells}\n", time(minute))).concat());
    let t = async || gateway.get("/tidegate/v1/devices/hall").await.json()["values"]["t"]["value"].take();
    eventually("the last message", async || (t().await == 16).then_some(())).await;
    let rule = json!({
        "values": {"t": "hall/t", "limit": "outside/limit"}, "when": "t < limit", "safe": "else",
        "then": [{"set": "heater/on", "to": true}], "else": [{"set": "heater/on", "to": false}],
    });
    for csv in [Value::Null, json!(csv)] {
        let starting_at = async |minute| {
            let report = trial(&gateway, json!({"rule": rule, "csv": csv, "from": time(minute), "to": time(30)})).await;
            firings(&report, &["time", "branch"])
        };
        assert_eq!(starting_at(0).await, json!([[time(0), "then"], [time(10), "else"], [time(20), "then"]]), "{csv}");
        // With the last good reading, the new limit would switch the heater on.
        assert_eq!(starting_at(15).await, json!([[time(16), "else"], [time(20), "then"]]), "{csv}");
    }
}

#[tokio::test]
async fn report_limits_its_charts_and_the_size_of_its_firings() {
    let gateway = Gateway::start().await;
    let columns: Vec<_> = (0..20).map(|number| format!("room{number}/t")).collect();
    let rows: String = (0..30).map(|minute| format!("{}{}\n", time(minute), ",1".repeat(20))).collect();
    let mut actions = vec![json!({"publish": "out", "payload": "x".repeat(250)}); 10];
    actions.push(json!({"store": "*/double", "compute": "2 * t"}));
    let rule = json!({"values": {"t": "*/t"}, "on": "t", "then": actions});
    let report = trial(&gateway, json!({"rule": rule, "csv": format!("time,{}\n{rows}", columns.join(","))})).await;
    assert_eq!(report["firingCount"], 600);
    assert_eq!(report["series"].as_array().unwrap().len(), 12 + 4);
    let firing_bytes = report["firings"].to_string().len();
    assert!((1 << 20..(1 << 20) + 8_192).contains(&firing_bytes), "{firing_bytes}");
}

#[tokio::test]
async fn command_tries_the_rules_of_a_site_file() {
    let gateway = Gateway::start().await;
    let site = r#"site.timeZone = "Europe/Berlin"
        outputs.cloud.password = { env = "NOT_SET" }
        rules.lights = { at = "07:00", then = [{ publish = "house/mode", payload = "day" }] }
        rules.broken = { values = { t = "a/t" }, when = "t >", then = [{ alarm = "x" }] }
        rules.throws = { values = { t = "a/t" }, when = "t.a.b", then = [{ alarm = "x" }] }
        [rules.ventilate]
        values = { t = "inside/temperature" }
        when = "t > 30"
        for = "2m"
        then = [{ set = "fan/POWER", to = true }]
        else = [{ set = "fan/POWER", to = false }]"#;
    fs::write(gateway.path("site.toml"), site).unwrap();
    fs::write(gateway.path("a.csv"), "time,t\n2026-07-01 12:00,25\n2026-07-01 12:01,31\n2026-07-01 12:10,26\n")
        .unwrap();
    let command = |arguments: &[&str]| run(&gateway, &[&["rule", "try", "--site", "site.toml"], arguments].concat());
    let timeline = command(&["ventilate", "--csv", "a.csv"]).unwrap();
    assert_contains(
        include_str!(concat!(repository_root!(), "/docs/reference/rules.md")),
        &[&format!("```text\n{timeline}```")],
    );
    let timeline = command(&["lights", "--from", "2026-10-24", "--to", "2026-10-26"]).unwrap();
    assert_contains(&timeline, &["2026-10-24 07:00:00 CEST", "2026-10-25 07:00:00 CET", "2 firings"]);
    let timeline = command(&["ventilate", "--csv", "a.csv", "--from", "9m", "--to", "2m"]).unwrap();
    assert_contains(&timeline, &["from 2026-07-01 12:01:00 CEST to 2026-07-01 12:08:00 CEST"]);
    assert_contains(&command(&["throws", "--csv", "a.csv"]).unwrap(), &["0 firings", "when: cannot read property 'b'"]);
    assert_contains(&command(&["broken"]).unwrap_err(), &["site.toml:4: rules.broken.when:"]);
    assert_contains(&command(&["ligths"]).unwrap_err(), &["did you mean 'lights'?"]);
    assert_contains(&command(&["lights", "--from", "2200-01-01"]).unwrap_err(), &["must not be after the end"]);
    assert_eq!(gateway.get("/tidegate/v1/rules").await.json()["rules"], json!([]));
}

#[tokio::test]
async fn long_trial_excludes_others_until_its_client_leaves() {
    let gateway = Gateway::start().await;
    gateway
        .put("/tidegate/v1/rules/tick", &json!({"enabled": false, "every": "1s", "then": [{"publish": "tick"}]}))
        .await
        .expect(201);
    let mut client = gateway.cli_command(&["rule", "try", "tick", "--from", "1980-01-01"], "");
    let mut process = client.spawn().unwrap();
    let status = async || gateway.post(TRIALS, &json!({"name": "tick", "from": "1s"})).await.status;
    eventually("a refused trial", async || {
        // The long trial is itself refused if it starts during a short one.
        if process.try_wait().unwrap().is_some() {
            process = client.spawn().unwrap();
        }
        (status().await == 503).then_some(())
    })
    .await;
    process.kill().unwrap();
    process.wait().unwrap();
    eventually("the end of the long trial", async || (status().await == 200).then_some(())).await;
}
