//! Types, names, quality and times.

use super::*;

#[test]
fn data_gets_the_type_of_its_birth() {
    for (datatype, value, expected) in [
        (1, int(244), json!(-12)),
        (1, int(4_294_967_284), json!(-12)),
        (2, int(0x8000), json!(-32768)),
        (3, int(4_294_967_284), json!(-12)),
        (3, int(u64::MAX), json!(-1)),
        (4, (11, Varint(1 << 63)), json!(i64::MIN)),
        (5, int(255), json!(255)),
        (6, int(65535), json!(65535)),
        (7, int(4_294_967_284), json!(4_294_967_284_u32)),
        (7, (11, Varint(4_294_967_284)), json!(4_294_967_284_u32)),
        (8, (11, Varint(u64::MAX)), json!(u64::MAX)),
        (9, (12, Float(21.1)), json!(21.1)),
        (9, (12, Float(f32::NAN)), json!(null)),
        (10, (13, Double(-1e20)), json!(-1e20)),
        (10, (13, Double(f64::INFINITY)), json!(null)),
        (10, int(1), json!(null)),
        (11, (14, Varint(1)), json!(true)),
        (12, (15, Bytes(b"12")), json!("12")),
        (13, (11, Varint(1000)), json!("1970-01-01T00:00:01.000Z")),
        (13, (11, Varint(u64::MAX)), json!(null)),
        (14, (15, Bytes(&[b'"'; 300])), json!("\"".repeat(255))),
        (15, (15, Bytes(b"a-b")), json!("a-b")),
    ] {
        let mut input = ModelInput::default();
        let birth = input.receive("NBIRTH/n", &payload(0, &[named("a", 0, datatype, &[value])]));
        let data = input.receive("NDATA/n", &payload(1, &[aliased(0, &[value])]));
        assert_eq!(values(&birth), json!({"a": expected}), "{datatype}");
        assert_eq!(values(&data), json!({"a": expected}), "{datatype}");
    }
}

#[test]
fn unit_is_remembered_and_null_or_bad_quality_is_unavailable() {
    let mut input = ModelInput::default();
    let unit = property("engUnit", (8, Bytes("°C".as_bytes())));
    input.receive("NBIRTH/n", &payload(0, &[named("a", 1, INT32, &[int(1), (9, Bytes(&unit))])]));
    let mut send =
        |seq, field: (u64, Field<'_>)| input.receive("NDATA/n", &payload(seq, &[aliased(1, &[int(5), field])]));
    let quality = |code| property("Quality", (3, Varint(code)));
    assert_eq!(values(&send(1, (7, Varint(1)))), json!({"a": null}));
    assert_eq!(values(&send(2, (9, Bytes(&quality(0))))), json!({"a": null}));
    assert_eq!(values(&send(3, (9, Bytes(&quality(500))))), json!({"a": null}));
    assert_eq!(bodies(&send(4, (9, Bytes(&quality(192)))))[0]["a"]["a"], json!({"value": 5, "unit": "°C"}));
}

#[test]
fn unusable_metrics_cost_only_themselves() {
    let mut input = ModelInput::default();
    let long = "x".repeat(201);
    let metrics = [
        ("good", 1, INT32),
        ("table", 2, 16),
        ("file", 3, 18),
        ("array", 4, 24),
        ("a\nb", 5, INT32),
        (&long, 6, INT32),
        ("twin1", 7, INT32),
        ("twin2", 7, INT32),
        ("twice", 8, INT32),
        ("twice", 9, 7),
        ("Node Control/Rebirth", 10, 11),
    ];
    let metrics = metrics.map(|(name, alias, datatype)| named(name, alias, datatype, &[int(1)]));
    let birth = input.receive("NBIRTH/n", &payload(0, &metrics));
    assert_eq!(unusable(&birth), ["a\nb", "array", "file", "table", "twice", &long[..200], "(alias 7)"]);
    let by_name = input.receive("NDATA/n", &payload(1, &metrics));
    assert_eq!(values(&by_name), json!({"good": 1, "twin1": 1, "twin2": 1}));
    let metrics: Vec<_> = (1..=10).map(|alias| aliased(alias, &[int(2)])).collect();
    let by_alias = input.receive("NDATA/n", &payload(2, &metrics));
    assert_eq!(values(&by_alias), json!({"good": 2}));
    assert!(!asks_for_rebirth(&by_name) && !asks_for_rebirth(&by_alias));
}

#[test]
fn names_are_valid_and_do_not_depend_on_the_order() {
    let names = ["Motor 1/Drive/Speed", "online", "time", "a b", "a.b"];
    let mut metrics: Vec<_> = (0..).zip(names).map(|(alias, name)| named(name, alias, INT32, &[int(alias)])).collect();
    let expected =
        json!({"Motor_1.Drive_Speed": 0, "online_": 1, "time_.time": 2, "a_b_04833892": 3, "a_b_0466522c": 4});
    let mut input = ModelInput::default();
    assert_eq!(values(&input.receive("NBIRTH/n", &payload(0, &metrics))), expected);
    metrics.reverse();
    input.refuses = true;
    assert_eq!(values(&input.receive("NBIRTH/n", &payload(0, &metrics))), expected);
}

#[test]
fn historical_values_are_kept_apart() {
    let mut input = ModelInput::default();
    input.receive("NBIRTH/n", &payload(0, &[named("a", 1, 11, &[]), named("b", 2, STRING, &[])]));
    let metrics = [
        aliased(1, &[HISTORICAL, ago(1000), (14, Varint(1))]),
        aliased(1, &[HISTORICAL, ago(2000), (7, Varint(1))]),
        aliased(1, &[HISTORICAL, ago(NOW), (14, Varint(0))]),
        aliased(2, &[HISTORICAL, ago(0), (15, Bytes(b"idle"))]),
    ];
    let data = input.receive("NDATA/n", &payload(1, &metrics));
    let measurement =
        json!({"type": "tidegate_Historical", "time": "2027-01-15T07:59:59.000Z", "a": {"a": {"value": 1}}});
    assert_eq!(bodies(&data), [measurement, json!({"type": "b", "time": "2027-01-15T08:00:00.000Z", "text": "idle"})]);
    assert!(data.reports.is_empty());
    assert_notice(&data, "invalid time");
}

#[test]
fn live_times_rise_and_do_not_pass_the_arrival() {
    const HOUR: i64 = 3_600_000;
    // The arrival, the metric's times and the stored ones, all from `NOW`.
    let cases: [(&str, i64, &[i64], &[i64]); 7] = [
        ("NBIRTH/n", 0, &[-30_000], &[0]),
        ("NDATA/n", 1000, &[400, 900], &[400, 900]),
        ("NDATA/n", 2000, &[-HOUR, 100 - HOUR], &[1900, 2000]),
        ("NDATA/n", 3000, &[HOUR], &[3000]),
        ("NDATA/n", 9000, &[-NOW], &[9000]),
        ("NDATA/n", 4000, &[9500], &[4000]),
        ("NBIRTH/n", 5000, &[HOUR], &[5000]),
    ];
    let stored_times = |outcome: &Outcome| -> Vec<_> {
        let time_of = |body: &Value| readings::time::parse(body["time"].as_str().unwrap()).unwrap() - NOW;
        bodies(outcome).iter().map(time_of).collect()
    };
    let mut input = ModelInput::default();
    for (seq, (topic, arrival, times, expected)) in (0..).zip(cases) {
        input.elapsed_ms = arrival;
        let metrics: Vec<_> = times.iter().map(|time| named("a", 1, INT32, &[int(1), ago(-time)])).collect();
        let unset_clock = encode(&[(1, Varint(5000))]);
        let outcome = input.receive(topic, &[unset_clock, payload(seq, &metrics)].concat());
        assert_eq!(stored_times(&outcome), expected, "{seq}");
        assert_notice(&outcome, "check both clocks");
    }
    input.receive("NDATA/n", &payload(7, &[aliased(1, &[(7, Varint(1))])]));
    assert_eq!(stored_times(&input.receive("NDATA/n", &payload(8, &[aliased(1, &[int(1)])]))), [5001]);
}
