//! Setting registers.

use modbus::Modbus;
use modbus_client::Table;
use modbus_client::testing::Bench;
use modbus_client::wit::DeviceValue::{Number, OnOff, Text};
use serde_json::{Value, json};

use crate::{assert_contains, poll, register, settings, single};

/// Register 1 is also a scale register with -2.
fn writable(mut fields: Value, options: Value) -> Bench<Modbus> {
    fields["writable"] = true.into();
    let mut bench = Bench::new(&settings([register(fields)], options));
    bench.set(1, Table::Holding, 0, &[0x1234, 0xfffe]);
    bench.set(1, Table::Coil, 0, &[0]);
    bench
}

/// The time and the function of each write.
fn writes(bench: &Bench<Modbus>) -> Vec<(u64, u8)> {
    bench.requests.iter().map(|(time, _, pdu)| (*time, pdu[0])).filter(|(_, function)| *function > 4).collect()
}

#[test]
fn values_are_encoded_and_leave_other_bits_alone() {
    for (fields, value, expected) in [
        (json!({"type": "u16", "scale": 0.1, "max": 0.3}), Number(0.3), [3, 0xfffe]),
        (json!({"type": "u16", "offset": -40}), Number(21.6), [62, 0xfffe]),
        (json!({"type": "u16", "scaleRegister": 1}), Number(50.0), [5000, 0xfffe]),
        (json!({"type": "i32", "order": "cdab"}), Number(-3.0), [0xfffd, 0xffff]),
        (json!({"type": "f32", "order": "dcba"}), Number(230.1), [0x9a19, 0x6643]),
        (json!({"type": "i8", "byte": "low"}), Number(-128.0), [0x1280, 0xfffe]),
        (json!({"type": "u16", "mask": "0x00f0"}), Number(12.0), [0x12c4, 0xfffe]),
        (json!({"type": "i16", "mask": "0x0070", "order": "badc"}), Number(-2.0), [0x6234, 0xfffe]),
        (json!({"type": "i16", "mask": "0x0f00", "choices": "-2=eco"}), Text("eco".into()), [0x1e34, 0xfffe]),
        (json!({"type": "raw", "length": 2}), Text("00Ab 7fff".into()), [0xab, 0x7fff]),
        (json!({"type": "u16", "scaleRegister": 1, "block": "0..1"}), Number(1.0), [100, 0xfffe]),
        (json!({"bit": 2}), OnOff(false), [0x1230, 0xfffe]),
        (json!({"bit": 15, "order": "badc"}), OnOff(true), [0x12b4, 0xfffe]),
        (json!({"type": "string", "length": 2}), Text("ABC".into()), [0x4142, 0x4300]),
    ] {
        let mut bench = writable(fields.clone(), json!({}));
        assert_eq!(bench.command("meter", "x", value), Ok(()), "{fields}");
        assert_eq!([0, 1].map(|address| bench.get(1, Table::Holding, address)), expected, "{fields}");
    }
}

#[test]
fn only_the_own_bits_of_a_value_must_read_back() {
    for (fields, changing_byte, is_confirmed) in [
        (json!({"type": "u16", "mask": 15}), 0, true),
        (json!({"type": "u16", "mask": 15}), 1, false),
        (json!({"type": "u16", "address": 1, "block": "0..1"}), 1, true),
        (json!({"type": "u16", "block": "0..1"}), 1, false),
    ] {
        let mut bench = writable(fields.clone(), json!({}));
        bench.line = Box::new(move |_, mut answer| {
            if answer[7] == 3 {
                answer[9 + changing_byte] ^= 1;
            }
            vec![(1, answer)]
        });
        assert_eq!(bench.command("meter", "x", Number(5.0)).is_ok(), is_confirmed, "{fields}");
    }
}

#[test]
fn impossible_values_are_never_sent() {
    for (fields, value, reason) in [
        (json!({"type": "u16", "scale": 0.1}), Number(6553.6), "from 0 to 6553.5"),
        (json!({"type": "u16"}), Number(-1.0), "from 0 to 65535"),
        (json!({"type": "i16"}), Number(32768.0), "from -32768 to 32767"),
        (json!({"type": "u64"}), Number(1e16), "to 9007199254740991"),
        (json!({"type": "f32"}), Number(1e39), "takes a number from"),
        (json!({"type": "u16", "min": 5}), Number(4.0), "below the register's min of 5"),
        (json!({"type": "u16", "scale": 10, "max": 16}), Number(16.0), "after rounding, 20 is above"),
        (json!({"type": "u16", "address": 1, "scaleRegister": 0}), Number(1.0), "no valid power of ten"),
        (json!({"type": "u16", "mask": "0x00f0"}), Number(16.0), "from 0 to 15"),
        (json!({"type": "u16", "choices": "1=eco"}), Text("2".into()), "not one of the register's choices"),
        (json!({"type": "u16", "choices": "1=eco"}), Number(2.0), "another kind of value"),
        (json!({"type": "raw", "length": 2}), Text("0001".into()), "must be 2 groups"),
        (json!({"type": "u16"}), OnOff(true), "another kind of value"),
        (json!({"type": "string", "length": 1}), Text("ABC".into()), "at most 2 bytes"),
    ] {
        let mut bench = writable(fields, json!({}));
        assert_contains(&bench.command("meter", "x", value).unwrap_err(), reason);
        assert_eq!(writes(&bench), []);
    }
}

#[test]
fn register_must_be_marked_as_writable() {
    let mut bench = single(&json!({"type": "u16"}), &[1]);
    poll(&mut bench);
    assert!(bench.settables.is_empty());
    assert_contains(&bench.command("meter", "x", Number(2.0)).unwrap_err(), "marked as writable");
    assert_eq!(writes(&bench), []);
}

#[test]
fn settings_choose_the_function_and_the_rate() {
    for (table, options, function, seconds) in [
        ("holding", json!({}), 6, 5),
        ("holding", json!({"writeMultiple": true, "writeSeconds": 60}), 16, 60),
        ("coil", json!({"writeSeconds": 0}), 5, 0),
        ("coil", json!({"writeMultiple": true}), 15, 5),
    ] {
        let mut bench = writable(json!({"table": table, "type": "bool"}), options);
        assert_eq!(bench.command("meter", "x", OnOff(true)), Ok(()));
        assert_eq!(bench.command("meter", "x", OnOff(false)), Ok(()));
        let [first, second] = writes(&bench).try_into().unwrap();
        assert_eq!([first.1, second.1], [function; 2]);
        assert_eq!((second.0 - first.0) / 1000, seconds);
    }
}

#[test]
fn register_is_absolute_only_if_marked() {
    for is_absolute in [false, true] {
        let mut bench = writable(json!({"type": "u16", "absolute": is_absolute}), json!({}));
        poll(&mut bench);
        assert_eq!(bench.traits.iter().any(|traits| traits.name == "x" && traits.absolute), is_absolute);
    }
    let read_only = settings([register(json!({"type": "u16", "absolute": true}))], json!({}));
    assert_contains(&modbus_client::Driver::<Modbus>::configure(&read_only).unwrap_err(), "add `writable`");
}
