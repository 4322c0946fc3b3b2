#![allow(clippy::unwrap_used, reason = "tests")]

use tidegate_base::spec;
use tidegate_base::time::time_zones;
use tidegate_base::time::timestamps::format_ms;
use tidegate_core::csv_readings::Sample;

use super::*;

fn read(text: &str) -> Result<CsvTable<ValueRef>, String> {
    let rule = r#"{"values":{"t":"inside/temperature","b":"*/battery"},"when":"t > b","then":[{"alarm":"x"}]}"#;
    let rule = Rule::new("test", &spec::parse(rule).unwrap()).unwrap();
    parse(text, &rule, &time_zones::find("Europe/Berlin").unwrap(), 4)
}

/// Each sample with its time of day in UTC.
fn describe(text: &str) -> Vec<String> {
    let table = read(text).unwrap();
    let describe = |Sample { time_ms, series, value }: &Sample| {
        format!("{} {} {}", &format_ms(*time_ms)[11..16], table.series[*series], serde_json::json!(value))
    };
    table.samples.iter().map(describe).collect()
}

#[test]
fn dialects_give_the_same_samples() {
    for text in [
        "time,temperature\n2026-07-01T10:00:00Z,21.5\n2026-07-01T12:01:00+02:00,22",
        "\u{feff}Export\r\n\r\nZeit;T;\r\n01.07.2026 12:00;21,5;\r\n;;\r\n2026/07/01 12:01:00;22;\r\n",
        "Time (UTC),t\n2026-07-01 10:00,21.5\n2026-07-01 10:01,22",
        "entity_id,t,last_changed\nsensor.t,21.5,1782900000000000000\nsensor.t,22,2026-07-01T10:01:00.000Z",
        "inside/temperature\tnote\tTimestamp\r22\t\"a\t\"\"\nb\"\t1782900060\r \"21.5\" \t\t1782900000000\r",
    ] {
        assert_eq!(describe(text), ["10:00 inside/temperature 21.5", "10:01 inside/temperature 22"], "{text}");
    }
}

#[test]
fn columns_name_the_devices_of_a_wildcard_and_cells_can_be_missing() {
    let text = "time,a/b/battery,b\n2026-07-01 12:00,ON,N/A\n2026-07-01 12:01,,low\n2026-07-01 12:02";
    assert_eq!(describe(text), ["10:00 a/b/battery true", "10:01 device/battery \"low\""]);
}

#[test]
fn the_repeated_hour_follows_the_order_of_the_rows() {
    let samples = describe("time,b\n2026-10-25 02:30,1\n2026-10-25 02:00,2\n2026-10-25 02:30,3");
    assert_eq!(samples, ["00:30 device/battery 1", "01:00 device/battery 2", "01:30 device/battery 3"]);
    let hourly = describe("time,b\n2026-10-25 02:00,1\n2026-10-25 02:00,2\n2026-10-25 03:00,3");
    assert_eq!(hourly, ["00:00 device/battery 1", "01:00 device/battery 2", "02:00 device/battery 3"]);
    let duplicate = describe("time,b\n2026-10-25 02:00,1\n2026-10-25 02:00,1\n2026-10-25 02:30,2");
    assert_eq!(duplicate, ["00:00 device/battery 1", "00:00 device/battery 1", "00:30 device/battery 2"]);
    let row_per_value = describe("time,b,t\n2026-10-25 02:00,1,\n2026-10-25 02:00,,2");
    assert_eq!(row_per_value, ["00:00 device/battery 1", "00:00 inside/temperature 2"]);
}

#[test]
fn errors_and_warnings_name_the_line() {
    for (text, expected) in [
        ("time,x\n2026-07-01,1", "has no header that names a value of the rule; expected: time,b,t"),
        ("time,t\n", "line 1: the file ends without a value"),
        ("date,time,t\n", "line 1: has several columns for the time"),
        ("time,t,inside/temperature\n", "line 1: has two columns"),
        ("time,t\n\n01/07/2026,1", "line 3: '01/07/2026' is not a time"),
        ("time,t\n2026-07-01,21,5", "line 2: has more cells"),
        ("time,t\n2026-07-01,\"1,234\"", "line 2: '1,234' is ambiguous"),
        ("time;t\n2026-07-01;1,5\n2026-07-02;1.234", "line 3: '1.234' is ambiguous"),
        ("time,t\n2026-07-01,\"1", "line 2: has a quotation mark"),
        (&format!("time,t\n{}", "2026-07-01,1\n".repeat(5)), "line 6: exceeds the limit of 4 values"),
        (&format!("time,t\n{}", ",".repeat(10_000)), "line 2: has more than 10000 columns"),
        (&format!("time,t\n2026-07-01,{}", "x".repeat(1_025)), "line 2: inside/temperature is longer"),
    ] {
        let error = read(text).err().unwrap();
        assert!(error.starts_with(expected), "{error}");
    }
    let warnings = read("time,t\n2026-07-01,21 °C").unwrap().warnings;
    assert!(warnings[0].starts_with("line 2: inside/temperature is read as text"), "{warnings:?}");
    let warnings = read("time;t\n2026-07-01;999\n2026-07-02;1.002").unwrap().warnings;
    assert!(warnings[0].contains("if it separates thousands"), "{warnings:?}");
    assert!(read("time;t\n2026-07-01;1\n2026-07-02;1.002\n2026-07-03;1.01").unwrap().warnings.is_empty());
}
