//! When values are unavailable and units offline.

use modbus::Modbus;
use modbus_client::testing::Bench;
use modbus_client::wit::DeviceValue::Number;
use modbus_client::wit::ValueClass;
use modbus_client::{Driver, Table};
use serde_json::json;

use crate::{assert_contains, register, settings, single, words_at};

fn unavailable(bench: &Bench<Modbus>) -> Vec<&str> {
    bench.unavailable.iter().map(String::as_str).collect()
}

fn online_states(bench: &Bench<Modbus>) -> Vec<bool> {
    bench.polls.iter().filter_map(|(_, values)| values["online"].as_bool()).collect()
}

/// Each register needs a request of its own.
fn four_requests() -> Bench<Modbus> {
    let mut bench = Bench::new(&settings(words_at([0, 2, 4, 6]), json!({"timeoutMs": 10})));
    bench.set(1, Table::Holding, 0, &[1; 7]);
    bench.run(3000);
    bench
}

#[test]
fn exception_makes_only_its_register_unavailable() {
    let mut bench = Bench::new(&settings(words_at(0..8), json!({})));
    bench.set(1, Table::Holding, 0, &[1; 7]);
    bench.run(1000);
    assert_eq!(unavailable(&bench), ["r7"]);
    assert_eq!(online_states(&bench), [true]);
}

#[test]
fn register_is_unavailable_once_three_polls_have_missed_it() {
    let mut bench = four_requests();
    // The second timeout ends the poll, so the last register is not even asked for.
    bench.line = Box::new(|request, answer| if matches!(request[9], 2 | 4) { vec![] } else { vec![(1, answer)] });
    bench.run(2000);
    assert_eq!(unavailable(&bench), [""; 0]);
    bench.run(1000);
    assert_eq!(unavailable(&bench), ["r2", "r4", "r6"]);
    assert_eq!(online_states(&bench), [true; 6]);
}

#[test]
fn line_that_loses_another_frame_in_each_poll_makes_nothing_unavailable() {
    let mut bench = four_requests();
    for lost in [0, 2, 4, 6, 0, 0, 2] {
        bench.line = Box::new(move |request, answer| if request[9] == lost { vec![] } else { vec![(1, answer)] });
        bench.run(1000);
        assert_eq!(unavailable(&bench), [""; 0], "{lost}");
    }
}

#[test]
fn outage_makes_values_unavailable_with_the_third_poll_and_ends_with_a_poll() {
    let mut bench = Bench::new(&settings(words_at([0]), json!({})).replace(r#""seconds":1"#, r#""seconds":60"#));
    bench.set(1, Table::Holding, 0, &[1]);
    bench.run(1000);
    bench.make_unreachable(200_000);
    bench.run(170_000);
    assert_eq!(unavailable(&bench), [""; 0]);
    bench.run(20_000);
    assert_eq!(unavailable(&bench), ["r0"]);
    bench.run(10_100);
    assert_eq!(online_states(&bench), [true, false, false, false, true]);
    assert!(bench.unavailable.is_empty() && bench.problems.is_empty());
}

#[test]
fn new_connection_causes_no_poll() {
    let mut bench = Bench::new(&settings(words_at([0]), json!({})).replace(r#""seconds":1"#, r#""seconds":300"#));
    bench.set(1, Table::Holding, 0, &[1]);
    for _ in 0..130 {
        bench.run(2500);
        bench.disconnect();
    }
    assert_eq!(online_states(&bench), [true; 2]);
}

#[test]
fn unit_that_answers_only_with_errors_is_offline_but_can_be_written() {
    let mut bench = single(&json!({"type": "u16", "writable": true}), &[1]);
    bench.run(1000);
    bench.intercept = Box::new(|pdu| (pdu[0] == 3).then(|| vec![0x83, 4]));
    bench.run(3000);
    assert_eq!(online_states(&bench), [true, false, false]);
    assert_eq!(unavailable(&bench), ["x"]);
    assert_contains(&bench.command("meter", "x", Number(7.0)).unwrap_err(), "cannot be read back");
    assert_eq!(bench.get(1, Table::Holding, 0), 7);
}

#[test]
fn device_with_several_entries_is_online_while_one_delivers() {
    let units = json!([
        {"id": 1, "device": "a", "seconds": 1, "registers": words_at([9])},
        {"id": 1, "device": "a", "seconds": 1, "registers": words_at([0])},
        {"id": 1, "device": "a", "seconds": 3600, "registers": words_at([2])},
    ]);
    let mut bench = Bench::<Modbus>::new(&json!({"units": units}).to_string());
    bench.set(1, Table::Holding, 0, &[1; 3]);
    bench.run(10_000);
    assert!(!online_states(&bench).contains(&false));
    assert_eq!(unavailable(&bench), ["r9"]);
    bench.line = Box::new(|request, answer| if request[9] == 9 { vec![] } else { vec![(1, answer)] });
    bench.run(60_000);
    assert!(!online_states(&bench).contains(&false));
    bench.line = Box::new(|_, answer| vec![(1, answer)]);
    bench.run(60_000);
    bench.intercept = Box::new(|_| Some(vec![0x83, 4]));
    bench.run(3000);
    assert_eq!(online_states(&bench).last(), Some(&false));
    assert_eq!(unavailable(&bench), ["r0", "r2", "r9"]);
}

#[test]
fn register_declares_its_class() {
    let mut bench = single(&json!({"type": "u16", "class": "Counter"}), &[1]);
    bench.run(1000);
    assert_eq!(bench.classes["x"], ValueClass::Counter);
    for (fields, error) in [
        (json!({"type": "u16", "class": "energy"}), "class: `energy` must be gauge, counter or state"),
        (json!({"type": "bool", "class": "counter"}), "class: only a number"),
    ] {
        assert_contains(&Driver::<Modbus>::configure(&settings([register(fields)], json!({}))).unwrap_err(), error);
    }
}
