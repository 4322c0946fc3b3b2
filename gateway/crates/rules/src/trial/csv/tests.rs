#![allow(clippy::unwrap_used, reason = "tests")]

use tidegate_base::spec;
use tidegate_base::time::time_zones;
use tidegate_base::time::timestamps::format_ms;

use super::*;

fn read(text: &str) -> Result<CsvValues, String> {
    read_mapped(text, &[])
}

fn read_mapped(text: &str, map: &[(&str, &str)]) -> Result<CsvValues, String> {
    let map = map.iter().map(|(series, value)| (series.to_string(), value.to_string())).collect();
    let rule = r#"{"values":{"t":"inside/temperature","b":"*/battery"},"when":"t > b","then":[{"alarm":"x"}]}"#;
    let rule = Rule::new("test", &spec::parse(rule).unwrap()).unwrap();
    parse(text, &CsvOptions { map, ..CsvOptions::default() }, &rule, &time_zones::find("Europe/Berlin").unwrap(), 4)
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
fn labels_choose_among_the_sensors_of_a_file() {
    for text in [
        "entity_id,state,last_changed\nsensor.outside_temperature,5,1782900000\nsensor.inside_temperature,21,1782900000\n\
         sensor.door_battery,80,1782900000",
        "time,device,temperature,battery\n1782900000,outside,5,\n1782900000,inside,21,\n1782900000,door,,80",
        ",_time,_value,_field,topic\n,1782900000,5,temperature,home/outside\n,1782900000,21,temperature,home/inside\n\
         ,1782900000,80,battery,door",
    ] {
        assert_eq!(describe(text), ["10:00 inside/temperature 21", "10:00 door/battery 80"], "{text}");
        assert!(read(text).unwrap().warnings[0].contains("outside"), "{text}");
    }
}

#[test]
fn the_column_state_does_not_make_each_entity_the_value_state() {
    let rule = r#"{"values":{"door":"door/state"},"when":"door","then":[{"alarm":"x"}]}"#;
    let rule = Rule::new("test", &spec::parse(rule).unwrap()).unwrap();
    let read = |second: &str| {
        let text = format!("Entity Id,State,Last Changed\nsensor.t,18,1782900000\n{second}");
        parse(&text, &CsvOptions::default(), &rule, &TimeZone::UTC, 4).map(|values| values.samples[0].value.clone())
    };
    assert_eq!(read("binary_sensor.door,on,1782900001"), Ok(Some(DeviceValue::OnOff(true))));
    assert!(read("sensor.rh,55,1782900001").unwrap_err().contains("--map"));
}

#[test]
fn two_sensors_are_never_read_as_one_value() {
    let text = "entity_id,t,last_changed\nsensor.a,18.5,1782900000\nsensor.b,55,1782900001";
    assert!(read(text).err().unwrap().contains("'sensor.a t' and 'sensor.b t'; choose one with --map 'sensor.a t="));
    for map in [("sensor.b t", "inside/temperature"), ("sensor.b", "t"), ("sensor.a", "")] {
        let samples = read_mapped(text, &[map]).unwrap().samples;
        assert_eq!(Vec::from_iter(samples.into_iter().filter_map(|sample| sample.value)), [DeviceValue::Number(55.0)]);
    }
    assert!(read_mapped(text, &[("sensor.a", "t"), ("sensor.b", "t")]).err().unwrap().contains("has two series"));
    assert!(read_mapped(text, &[("sensor.a", "x")]).err().unwrap().contains("the rule does not read 'x'"));
}

#[test]
fn the_repeated_hour_follows_the_order_of_the_rows() {
    let samples = describe("time,b\n2026-10-25 02:30,1\n2026-10-25 02:00,2\n2026-10-25 02:30,3");
    assert_eq!(samples, ["00:30 device/battery 1", "01:00 device/battery 2", "01:30 device/battery 3"]);
    let hourly = describe("time,b\n2026-10-25 02:00,1\n2026-10-25 02:00,2\n2026-10-25 03:00,3");
    assert_eq!(hourly, ["00:00 device/battery 1", "01:00 device/battery 2", "02:00 device/battery 3"]);
    // Neither a duplicate nor a row for another value shows where the second pass starts.
    for unsettled in [
        "time,b\n2026-10-25 02:00,1\n2026-10-25 02:00,1\n2026-10-25 02:30,2",
        "time,b,t\n2026-10-25 02:00,1,\n2026-10-25 02:00,,2",
    ] {
        let error = read(unsettled).err().unwrap();
        assert!(error.starts_with("line 2: this time occurs twice"), "{error}");
    }
}

#[test]
fn errors_and_warnings_name_the_line() {
    for (text, expected) in [
        ("time,x\n2026-07-01,1", "has no header that names a value of the rule; expected: time,b,t"),
        ("time,t\n", "line 1: the file ends without a value"),
        ("time,t,inside/temperature\n2026-07-01,1,2", "has two series for inside/temperature"),
        ("time,t\n\n01/07/2026,1", "line 3: '01/07/2026' is ambiguous"),
        ("time,t\n2026-07-01,21,5", "line 2: has more cells"),
        ("time,t\n2026-07-01,\"1,234\"", "line 2: '1,234' is ambiguous"),
        ("time;t\n2026-07-01;999\n2026-07-02;1.002", "line 3: '1.002' is ambiguous"),
        ("time,t\n2026-07-01,\"1", "line 2: has a quotation mark"),
        (&format!("time,t\n{}", "2026-07-01,1\n".repeat(5)), "line 6: exceeds the limit of 4 values"),
        (&format!("time,t\n{}", ",".repeat(10_000)), "line 2: has more than 10000 columns"),
        (&format!("time,t\n2026-07-01,{}", "x".repeat(1_025)), "line 2: t is longer"),
    ] {
        let error = read(text).err().unwrap();
        assert!(error.starts_with(expected), "{error}");
    }
    for (rows, expected) in [
        ("2026-07-01,21 degrees", "line 2: '21 degrees' in t is read as text"),
        ("2026-07-01,900 W\n2026-07-02,1.2 kW", "t is read in W"),
        ("2026-07-01,1\n2026-07-01,2", "inside/temperature has different numbers at one time"),
    ] {
        let warnings = read(&format!("time,t\n{rows}")).unwrap().warnings;
        assert!(warnings[0].starts_with(expected), "{warnings:?}");
    }
    assert!(read("time;t\n2026-07-01;1\n2026-07-02;1.002\n2026-07-03;1.01").unwrap().warnings.is_empty());
}
