//! Types, byte orders, scaling, markers and the test read.

use modbus::Modbus;
use modbus_client::Table;
use modbus_client::testing::Bench;
use serde_json::{Value, json};

use crate::{assert_contains, poll, register, settings, single};

fn check(cases: &[(Value, &[u16], &str)]) {
    for (fields, words, expected) in cases {
        let mut bench = single(fields, words);
        assert_eq!(poll(&mut bench)["x"].to_string(), *expected, "{fields} of {words:x?}");
        assert_eq!(bench.unavailable.contains("x"), *expected == "null", "{fields} of {words:x?}");
    }
}

#[test]
fn types_and_orders_are_decoded() {
    check(&[
        (json!({"type": "u16"}), &[0xfffe], "65534"),
        (json!({"type": "i16", "order": "badc"}), &[0xfeff], "-2"),
        (json!({"type": "u32"}), &[0x4366, 0x199a], "1130764698"),
        (json!({"type": "f32"}), &[0x4366, 0x199a], "230.1"),
        (json!({"type": "f32", "order": "cdab"}), &[0x199a, 0x4366], "230.1"),
        (json!({"type": "f32", "order": "badc"}), &[0x6643, 0x9a19], "230.1"),
        (json!({"type": "f32", "order": "dcba"}), &[0x9a19, 0x6643], "230.1"),
        (json!({"type": "i32", "order": "cdab"}), &[0, 0x8000], "-2147483648"),
        (json!({"type": "u64"}), &[0xffff; 4], "18446744073709551615"),
        (json!({"type": "i64"}), &[0x8000, 0, 0, 1], "-9223372036854775807"),
        (json!({"type": "f64", "order": "cdab"}), &[0, 0, 0, 0x3ff8], "1.5"),
        (json!({"type": "u8", "byte": "low"}), &[0xfe81], "129"),
        (json!({"type": "i8", "byte": "high"}), &[0xfe81], "-2"),
        (json!({"bit": 15}), &[0x8000], "true"),
        (json!({"bit": 0}), &[0xfffe], "false"),
        (json!({"type": "bool"}), &[0xff00], "true"),
    ]);
}

#[test]
fn strings_lose_their_padding() {
    let string = json!({"type": "string", "length": 3});
    check(&[
        (string.clone(), &[0x4142, 0x4320, 0x2020], r#""ABC""#),
        (string.clone(), &[0x4142, 0x4300, 0x5858], r#""ABC""#),
        (string.clone(), &[0x0041, 0x4243, 0xffff], r#""ABC""#),
        (string.clone(), &[0x41, 0x42, 0x43], r#""ABC""#),
        (string.clone(), &[0x4100, 0x4200, 0x4300], r#""ABC""#),
        (string, &[0xb043, 0x1b41, 0], r#""°C A""#),
        (json!({"type": "string", "length": 2, "byte": "low"}), &[0x2041, 0x2042], r#""AB""#),
        (json!({"type": "string", "length": 2, "order": "dcba"}), &[0x4241, 0x0043], r#""ABC""#),
    ]);
}

#[test]
fn scaling_adds_no_digits() {
    check(&[
        (json!({"type": "u16", "scale": 0.1}), &[3], "0.3"),
        (json!({"type": "u16", "scale": 0.1, "offset": -273.15}), &[2932], "20.05"),
        (json!({"type": "u16", "scale": -1}), &[0], "0"),
        (json!({"type": "f32", "scale": 0.001}), &[0x4366, 0x199a], "0.2301"),
        (json!({"type": "u16", "scale": 0.001, "scaleRegister": 1}), &[7, 2], "0.7"),
    ]);
}

#[test]
fn markers_are_compared_before_scaling_and_make_a_value_unavailable() {
    check(&[
        (json!({"type": "i16", "scale": 0.1, "missing": "0x8000"}), &[0x8000], "null"),
        (json!({"type": "i16", "missing": [32767, -32768]}), &[0x8000], "null"),
        (json!({"type": "u16", "scale": 0.1, "missing": 999}), &[9990], "999"),
        (json!({"type": "u64", "missing": u64::MAX}), &[0xffff, 0xffff, 0xffff, 0xfffe], "18446744073709551614"),
        (json!({"type": "f32", "missing": 230.1}), &[0x4366, 0x199a], "null"),
        (json!({"type": "f32"}), &[0x7fc0, 0], "null"),
        (json!({"type": "f32", "scale": 0.1}), &[0x7f80, 0], "null"),
        (json!({"bit": 3, "missing": 65535}), &[0xffff], "null"),
        (json!({"type": "u16", "scaleRegister": 1}), &[5, 0x8000], "null"),
    ]);
}

#[test]
fn scale_register_counts_only_in_its_own_poll() {
    let mut bench = single(&json!({"type": "u16", "scaleRegister": 9}), &[1234]);
    for (exponent, expected) in [(-2_i16, json!(12.34)), (1, json!(12340))] {
        bench.set(1, Table::Holding, 9, &[exponent.cast_unsigned()]);
        assert_eq!(poll(&mut bench)["x"], expected);
    }
    bench.intercept = Box::new(|pdu| (pdu[2] == 9).then(|| vec![0x83, 4]));
    assert_eq!(poll(&mut bench), json!({}));
    assert!(bench.unavailable.contains("x"));
    assert_contains(&bench.problems[0], "the scale register at holding 9: exception 4");
}

#[test]
fn register_overrides_the_order_and_bits_can_lie_inside_it() {
    let map = [
        json!({"type": "u32"}),
        json!({"name": "flag", "address": 1, "bit": 1}),
        json!({"name": "y", "address": 2, "type": "u32", "order": "abcd"}),
    ];
    let mut bench = Bench::new(&settings(map.map(register), json!({"order": "cdab"})));
    bench.set(1, Table::Holding, 0, &[1, 2, 1, 2]);
    assert_eq!(poll(&mut bench), json!({"x": 0x2_0001, "flag": true, "y": 0x1_0002}));
}

#[test]
fn test_read_needs_no_units_and_shortens_a_refused_read() {
    let mut bench = Bench::<Modbus>::new("{}");
    bench.set(7, Table::Input, 50, &[0x7fc0, 0, 0x199a, 0x4366]);
    bench.set(7, Table::Input, 65535, &[9]);
    bench.set(7, Table::Coil, 3, &[1]);
    let mut read =
        |unit, table, address| bench.query(&json!({"unit": unit, "table": table, "address": address}).to_string());

    let all = read(7, "input", 50).unwrap()["values"].as_array().unwrap().clone();
    assert_eq!(all.len(), 34);
    assert!(all.contains(&json!({"type": "f32", "order": "abcd", "value": null})));
    let last = read(7, "input", 52).unwrap();
    assert_eq!(last["registers"], json!([0x199a, 0x4366]));
    assert!(last["values"].as_array().unwrap().contains(&json!({"type": "f32", "order": "cdab", "value": "230.1"})));
    assert!(!last.to_string().contains("u64"));
    assert_eq!(read(7, "input", 65535).unwrap()["registers"], json!([9]));
    assert_eq!(read(7, "coil", 3).unwrap()["values"][0]["value"], "on");

    assert_contains(&read(7, "input", 30053).unwrap_err(), "30053 means the table input and the address 52");
    assert_contains(&read(8, "input", 50).unwrap_err(), "unit 8: no answer");
    assert_contains(&read(256, "input", 50).unwrap_err(), "unit: `256` must be from 0 to 255");
}
