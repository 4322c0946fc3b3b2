//! `tidegate import csv`.

use std::fs;

use serde_json::{Value, json};

use super::query::{create_device, history};
use super::{DAY_MS, HOUR_MS, MEASUREMENTS, compact, days_ago, time_text};
use crate::harness::Gateway;

/// Starts a gateway whose device `hall/plug` has one reading of `t`, `ENERGY.Total` and `wind.km/h`.
async fn start() -> Gateway {
    let gateway = Gateway::start().await;
    let measurement = json!({
        "source": {"id": create_device(&gateway, "hall/plug").await}, "type": "t", "time": time_text(days_ago(1)),
        "t": {"t": {"value": 20}}, "ENERGY": {"Total": {"value": 9, "unit": "kWh"}}, "wind": {"km/h": {"value": 3}},
    });
    gateway.post(MEASUREMENTS, &measurement).await.expect(201);
    gateway
}

fn import(gateway: &Gateway, content: impl AsRef<[u8]>, options: &[&str]) -> Result<String, String> {
    fs::write(gateway.path("old.csv"), content).unwrap();
    let mut arguments = vec!["import", "csv", "old.csv"];
    arguments.extend(options);
    let (is_ok, output, errors) = gateway.run(&arguments, "");
    if is_ok { Ok(output) } else { Err(errors) }
}

#[tokio::test]
async fn an_import_adds_only_the_missing_readings() {
    let gateway = start().await;
    let start_ms = days_ago(100);
    let time = |hour: i64| time_text(start_ms + hour * HOUR_MS);
    let rows: Vec<_> = (0..1_100).rev().map(|hour| format!("{},{hour}.5", time(hour))).collect();
    let dense = format!("time,hall/plug/t\n{}", rows.join("\n"));
    assert!(import(&gateway, &dense, &["--dry-run"]).unwrap().contains("1100 new"));
    assert!(import(&gateway, &dense, &[]).unwrap().contains("1100 new"));
    compact(&gateway).await;

    // More than a page of stored readings lies between these rows.
    let sparse = format!("note;time;hall/plug/t;hall/plug/ENERGY.Total\n;{};7;1,5\n;{};7;error", time(0), time(1_099));
    // Excel saves Windows-1252.
    let sparse = [b"\xb0C ", sparse.as_bytes()].concat();
    let refusal = import(&gateway, &sparse, &[]).unwrap_err();
    assert!(refusal.contains("line 1 is not UTF-8") && refusal.contains("--encoding windows-1252"), "{refusal}");
    let report = import(&gateway, &sparse, &["--encoding", "windows-1252"]).unwrap();
    assert!(report.contains("1 new, 2 already present, 1 left out"), "{report}");
    let query = format!("value=hall/plug/t&value=hall/plug/ENERGY.Total&to={}", time(1_100));
    let table = history(&gateway, &query).await.expect(200).json();
    assert_eq!(table["rows"].as_array().unwrap().len(), 1_100);
    assert_eq!(table["rows"][0]["hall/plug/t"], 0.5);
    assert_eq!(table["rows"][0]["hall/plug/ENERGY.Total"], 1.5);
    assert_eq!(table["values"][1]["unit"], "kWh");
}

#[tokio::test]
async fn a_column_escapes_a_slash_in_the_name_of_its_value() {
    let gateway = start().await;
    import(&gateway, format!("time,hall/plug/wind.km%2Fh\n{},12", days_ago(5)), &[]).unwrap();
    let table = history(&gateway, "device=hall/plug&value=wind.km/h").await.expect(200).json();
    assert_eq!(table["rows"][0]["hall/plug/wind.km%2Fh"], 12);
}

#[tokio::test]
async fn keep_first_accepts_different_readings_with_one_time() {
    let gateway = start().await;
    let time_ms = days_ago(5);
    fs::write(gateway.path("old.csv"), format!("time,hall/plug/t,hall.t\n{time_ms},1,3\n{time_ms},2,")).unwrap();
    let (is_ok, report, warnings) = gateway.run(&["import", "csv", "old.csv", "--keep-first"], "");
    assert!(is_ok && report.contains("1 new, 0 already present"), "{report}{warnings}");
    assert!(warnings.contains("not DEVICE/VALUE: 'hall.t'") && warnings.contains("in their column: 1"), "{warnings}");
    let table = history(&gateway, "value=hall/plug/t").await.expect(200).json();
    assert_eq!(table["rows"][0]["hall/plug/t"], 1);
}

#[tokio::test]
async fn exports_are_matched_mapped_or_created() {
    let gateway = start().await;
    let time = time_text(days_ago(5));
    let first_row = async |value: &str| {
        let table = history(&gateway, &format!("value={value}")).await.expect(200).json();
        json!([table["rows"][0][value], table["values"][0]["unit"]])
    };
    let home_assistant =
        format!("entity_id,state,last_changed\nsensor.hall_plug_t,18.5,{time}\nsensor.attic_humidity,55,{time}");
    let preview = import(&gateway, &home_assistant, &["--dry-run", "--create"]).unwrap();
    for part in ["hall/plug/t", "attic/humidity (new)", "'18.5' is 18.5", &time, "times: ", "2 new"] {
        assert!(preview.contains(part), "{preview}");
    }
    gateway.get("/tidegate/v1/devices/attic").await.expect(404);
    assert!(import(&gateway, &home_assistant, &[]).unwrap().contains("1 new"));
    assert_eq!(first_row("hall/plug/t").await, json!([18.5, null]));
    let report = import(&gateway, &home_assistant, &["--create", "--unit", "sensor.attic_humidity=%"]).unwrap();
    assert!(report.contains("1 new, 1 already present"), "{report}");
    assert_eq!(first_row("attic/humidity").await, json!([55, "%"]));

    let rooms = format!("time,raum,t\n{time},hall,1\n{},bath,2", time_text(days_ago(4)));
    let error = import(&gateway, &rooms, &["--map", "t=hall/plug/t"]).unwrap_err();
    assert!(error.contains("'raum' may tell sensors apart; add --group-by 'raum'"), "{error}");

    let misspelled = format!("time,device,t\n{time},cellar,1\n{time},Cellar,2");
    assert!(import(&gateway, &misspelled, &["--create"]).unwrap_err().contains("cellar/t and Cellar/t may be one"));

    let shelly = format!("Date/time UTC,Active energy Wh (1),Min V\n{},1005,230", &time[..16]);
    assert!(import(&gateway, &shelly, &["--create"]).unwrap_err().contains("--device"));
    assert!(import(&gateway, &shelly, &["--map", "Active energy=hall/plug/ENERGY.Total"]).unwrap().contains("1 new"));
    assert_eq!(first_row("hall/plug/ENERGY.Total").await, json!([1.005, "kWh"]));
    assert!(import(&gateway, &shelly, &["--device", "meter", "--create"]).unwrap().contains("2 new"));
    assert_eq!(first_row("meter/active_energy").await, json!([1005, "Wh"]));

    // More readings than fit into one request, with a row across the boundary.
    let rows: String = (0..1_700).map(|second| format!("{},1,2,3\n", days_ago(9) + second * 1_000)).collect();
    let wide = format!("time,old/a,old/b,old/c\n{rows}");
    assert!(import(&gateway, &wide, &["--create"]).unwrap().contains("5100 new"));
    assert!(import(&gateway, &wide, &[]).unwrap().contains("0 new, 5100 already present"));

    let post = async |flags: &str, device: &str, name: &str, readings: Value| {
        let body = json!({"device": device, "values": [{"name": name, "readings": readings}]});
        gateway.post(&format!("/tidegate/v1/import/readings?{flags}"), &body).await
    };
    post("", "unknown", "t", json!([[1, 1]])).await.expect(404);
    for (name, readings, reason) in [
        ("t", Value::from_iter((0..5_001).map(|time_ms| [time_ms, 1])), "can have 5000 readings"),
        ("t", json!([[1, 1], [1, 2]]), "two readings with one time"),
        ("t", json!([[-1, 1]]), "1970 to 2261"),
        ("type", json!([[1, 1]]), "a field of every measurement"),
        (&"x".repeat(257), json!([[1, 1]]), "1 to 256 bytes"),
    ] {
        let error = post("createDevice=true", "unknown", name, readings).await.expect(422).json().to_string();
        assert!(error.contains(reason), "{error}");
    }
    gateway.get("/tidegate/v1/devices/unknown").await.expect(404);
}

#[tokio::test]
async fn rules_never_see_an_import_and_consumers_can_be_skipped() {
    let gateway = start().await;
    let rule =
        json!({"values": {"t": "hall/plug/t"}, "on": "t", "then": [{"store": "hall/plug/copy", "compute": "t"}]});
    gateway.put("/tidegate/v1/rules/copy", &rule).await.expect(201);
    let device = gateway.get("/tidegate/v1/devices/hall%2Fplug").await.expect(200).json()["objectId"].clone();
    gateway.subscribe(&json!({"subscription": "all", "context": "mo", "source": {"id": device}})).await;
    let mut consumer = gateway.consumer("all", "reader").await;

    // These readings are recent enough to trigger a rule.
    let now_ms = jiff::Timestamp::now().as_millisecond();
    import(&gateway, format!("time,hall/plug/t\n{now_ms},1"), &["--skip-outputs"]).unwrap();
    import(&gateway, format!("time,hall/plug/t\n{},2", now_ms + 1), &[]).unwrap();
    let message = consumer.next().await.json();
    assert_eq!(json!([message["type"], message["t"]]), json!(["import", {"t": {"value": 2}}]));
    let table = history(&gateway, "value=hall/plug/t").await.expect(200).json();
    assert_eq!(table["rows"].as_array().unwrap().len(), 3);
    history(&gateway, "value=hall/plug/copy").await.expect(404);
}

#[tokio::test]
async fn a_faulty_file_stores_nothing() {
    let gateway = start().await;
    gateway.put("/tidegate/v1/retention", &json!({"measurementsDays": 730})).await.expect(200);
    let time_ms = days_ago(5);
    let valid = format!("time,hall/plug/t\n{time_ms},1");
    for (content, reason) in [
        (format!("time,t\n{time_ms},1"), "DEVICE/VALUE"),
        (format!("time,hall/plug/t,hall/plug/typo\n{time_ms},1,2"), "no such value"),
        (format!("time,retired/t\n{time_ms},1"), "retired/t does not exist; add --create"),
        (format!("time,hall/plug/ENERGY.Total\n{time_ms},1 m³"), "is in m³ and hall/plug/ENERGY.Total in kWh"),
        (format!("time,sensor,hall/plug/t\n{time_ms},a,1\n{},b,2", time_ms + 1), "has two series for hall/plug/t"),
        (format!("{valid}\n{time_ms},2"), "hall/plug/t is both 1 and 2"),
        (format!("{valid}\n2026-07-01 12:00,1"), "the site has no time zone"),
        (format!("{valid}\nsoon,2"), "line 3"),
        (format!("{valid}\n{},2", time_ms + 9 * DAY_MS), "in the future"),
        (format!("{valid}\n{},2", days_ago(800)), "kept for 730 days"),
        (" ".repeat((64 << 20) + 1), "larger than 64 MiB"),
    ] {
        let errors = import(&gateway, &content, &[]).unwrap_err();
        assert!(errors.contains(reason), "{errors}");
    }
    let table = history(&gateway, "value=hall/plug/t").await.expect(200).json();
    assert_eq!(table["rows"].as_array().unwrap().len(), 1);
}

#[tokio::test]
async fn an_import_in_the_unit_that_the_device_sends_by_mistake_keeps_its_meaning() {
    let gateway = start().await;
    let settings = json!({"values": {"t": {"unit": "°C", "ignoredUnit": "°C", "assumedUnit": "°F"}}});
    gateway.put("/tidegate/v1/device-settings/hall%2Fplug", &settings).await.expect(200);
    import(&gateway, format!("time,hall/plug/t (°C)\n{},25", time_text(days_ago(2))), &[]).unwrap();
    let table = gateway.get("/tidegate/v1/history?value=hall/plug/t&from=7d").await.expect(200).json();
    assert_eq!(table["rows"][0]["hall/plug/t"].as_f64(), Some(25.0), "{table}");
}
