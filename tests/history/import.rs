//! `tidegate import csv`.

use std::fs;

use serde_json::json;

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
    let report = import(&gateway, &sparse, &[]).unwrap();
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
    fs::write(gateway.path("old.csv"), format!("time,hall/plug/t,hall.t\n{time_ms},1,\n{time_ms},2,")).unwrap();
    let (is_ok, report, warnings) = gateway.run(&["import", "csv", "old.csv", "--keep-first"], "");
    assert!(is_ok && report.contains("1 new, 0 already present"), "{report}{warnings}");
    assert!(warnings.contains("not DEVICE/VALUE: hall.t") && warnings.contains("in their column: 1"), "{warnings}");
    let table = history(&gateway, "value=hall/plug/t").await.expect(200).json();
    assert_eq!(table["rows"][0]["hall/plug/t"], 1);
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
