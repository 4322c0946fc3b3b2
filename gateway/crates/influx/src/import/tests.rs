#![allow(clippy::unwrap_used, reason = "tests")]

use serde_json::{Value, json};
use tidegate_core::history::sealing::backfill::{MeasurementRef, PastMeasurement};
use tidegate_store::chunk::Position;

use super::document::{ImportedSeries, MAX_COPIES, MAX_SERIES};
use super::merging::{reconcile_copies, reconcile_points};
use super::points::{check, parse, to_measurement};
use crate::line_protocol::{Precision, parse_line};

fn measurement(line: &str) -> PastMeasurement {
    let line = parse_line(line.as_bytes(), Precision::NANOSECONDS).unwrap();
    to_measurement(line.time_ns.unwrap(), &line.measurement, &line.fields, "")
}

fn stored<'a>(kind: &'a str, measurement: &'a PastMeasurement) -> MeasurementRef<'a> {
    MeasurementRef { position: Position { time_ms: 0, id: 7 }, source: 0, kind, body: &measurement.body }
}

#[test]
fn stored_fields_stay_and_missing_ones_are_added() {
    let mut points = ["m a=1 1", "m a=1,b=\"x\" 2", "m a=1 3"].map(measurement);
    for line in ["m a=9,c=9 2", "m a=9,c=9 3", "m a=9 4"] {
        reconcile_points(&mut points, stored("influx", &measurement(line)));
    }
    assert_eq!(points.each_ref().map(|point| point.new_values), [1, 1, 0]);
    assert_eq!([points[0].replaces, points[1].replaces], [None, Some(7)]);
    assert_eq!(points[1].body, measurement("m a=9,b=\"x\",c=9 2").body);
}

#[test]
fn a_copy_gives_way_only_to_a_reading_of_its_own_value() {
    let mut copies = [measurement("m a=1 5")];
    for (kind, line, new_values) in [("own", "m b=2 0", 1), ("own", "m a=2 0", 0), ("influx", "m b=2 5", 0)] {
        reconcile_copies(&mut copies, stored(kind, &measurement(line)));
        assert_eq!(copies[0].new_values, new_values, "{kind} {line}");
    }
}

#[test]
fn points_need_ascending_times_and_the_types_of_their_fields() {
    for (field_type, bad) in [
        ("integer", "[2,1.5]"),
        ("integer", "[2,9223372036854775808]"),
        ("unsigned", "[2,-1]"),
        ("float", "[2,1e999]"),
        ("float", "[2,\"1\"]"),
        ("float", "[2,1,1]"),
        ("float", "[2,null]"),
        ("float", "[1,2]"),
        ("float", "[9223372036854775807,1]"),
    ] {
        let fields = json!([{"name": "f", "type": field_type}]);
        let text = format!(r#"{{"measurement":"m","tags":{{}},"fields":{fields},"points":[[1,1],{bad}]}}"#);
        let series: ImportedSeries = serde_json::from_str(&text).unwrap();
        let error = parse(&series).unwrap().find_map(Result::err).unwrap();
        assert!(error.starts_with(&format!("the point {bad} ")), "{error}");
    }
}

#[test]
fn requests_have_limits() {
    let series =
        |tag: &str, fields: Value| json!({"measurement": "m", "tags": {"t": tag}, "fields": fields, "points": []});
    let field = |name: &str| json!({"name": name, "type": "float", "copyTo": "a/b"});
    for (all, reason) in [
        (vec![series("a", json!([])); MAX_SERIES + 1], "200 series"),
        (vec![series("a", vec![field("f"); MAX_COPIES + 1].into())], "200 copies"),
        (vec![series("a", json!([])); 2], "twice"),
        (vec![series("", json!([]))], "empty tag"),
        (vec![series("a", json!([field("g"), field("f")]))], "sorted"),
        (vec![series("a", json!([field(&"f".repeat(70_000))]))], "255 characters"),
    ] {
        let import = serde_json::from_str(&json!({"database": "db", "series": all}).to_string()).unwrap();
        assert!(check(&import).unwrap_err().contains(reason), "{reason}");
    }
}
