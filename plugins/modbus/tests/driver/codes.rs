//! Names for codes, bit fields and valid ranges.

use modbus_client::wit::SettableKind;
use serde_json::json;

use crate::{poll, single};

#[test]
fn fields_and_codes_are_read() {
    for (fields, expected) in [
        (json!({"type": "u16", "mask": "0x0ff0", "scale": 0.5}), json!(0xe2 / 2)),
        (json!({"type": "i16", "mask": "0x0f00"}), json!(-2)),
        (json!({"type": "u16", "mask": 15, "choices": "0=off | 0x4 = eco mode"}), json!("eco mode")),
        (json!({"type": "u16", "mask": 15, "choices": {"0": "off"}}), json!("4")),
        (json!({"type": "i16", "address": 1, "choices": {"0xffff": "fault"}}), json!("fault")),
        (json!({"type": "raw", "length": 2}), json!("1e24 ffff")),
        (json!({"type": "raw", "length": 2, "choices": "1E24 FFFF=hold"}), json!("hold")),
        (json!({"type": "u16", "mask": 15, "scale": 0.1, "validMin": 0.4, "validMax": 0.4}), json!(0.4)),
        (json!({"type": "u16", "validMax": 100}), json!(null)),
        (json!({"type": "i16", "address": 1, "validMin": 0}), json!(null)),
    ] {
        let mut bench = single(&fields, &[0x1e24, 0xffff]);
        assert_eq!(poll(&mut bench)["x"], expected, "{fields}");
        assert_eq!(bench.unavailable.contains("x"), expected.is_null(), "{fields}");
    }
}

#[test]
fn names_are_offered_as_choices() {
    let mut bench = single(&json!({"type": "u16", "choices": "0=off|2=eco", "writable": true}), &[0]);
    poll(&mut bench);
    assert!(matches!(&bench.settables[0].kind, SettableKind::Choice(names) if names == &["off", "eco"]));
}
