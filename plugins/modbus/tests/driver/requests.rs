//! How registers are grouped into requests, and what a failed request costs.

use modbus::Modbus;
use modbus_client::Table;
use modbus_client::testing::{Bench, Random};
use serde_json::{Value, json};

use crate::{assert_contains, poll, settings, words_at};

/// The address and the count of each request.
fn spans(bench: &Bench<Modbus>) -> Vec<(u16, u16)> {
    let word = |bytes: &[u8]| u16::from_be_bytes([bytes[0], bytes[1]]);
    bench.requests.iter().map(|(_, _, pdu)| (word(&pdu[1..]), word(&pdu[3..]))).collect()
}

fn requests_for(map: &str, options: Value) -> Vec<(u16, u16)> {
    let mut bench = Bench::new(&settings(map, options));
    bench.set(1, Table::Holding, 0, &[1; 300]);
    bench.set(1, Table::Holding, 65533, &[1; 3]);
    bench.set(1, Table::Coil, 0, &[1; 2001]);
    assert_eq!(poll(&mut bench).as_object().unwrap().len(), map.lines().count() - 1);
    spans(&bench)
}

#[test]
fn neighbours_are_merged_within_the_limits() {
    assert_eq!(requests_for(&words_at([4, 1, 0, 8]), json!({})), [(0, 2), (4, 1), (8, 1)]);
    assert_eq!(requests_for(&words_at([4, 1, 0, 8]), json!({"maxGap": 2})), [(0, 5), (8, 1)]);
    assert_eq!(requests_for(&words_at(0..251), json!({})), [(0, 125), (125, 125), (250, 1)]);
    assert_eq!(requests_for(&(words_at([65533]) + "x,holding,65534,u32"), json!({})), [(65533, 3)]);
    let coils = words_at([]) + "a,coil,0\nb,coil,1999\nc,coil,2000";
    assert_eq!(requests_for(&coils, json!({"maxGap": 2000})), [(0, 2000), (2000, 1)]);
    assert_eq!(requests_for(&coils, json!({"maxGap": 2000, "maxBits": 8})), [(0, 1), (1999, 2)]);
}

#[test]
fn value_stays_whole_and_with_its_scale_register() {
    assert_eq!(requests_for(&(words_at(0..124) + "x,holding,124,u32"), json!({})), [(0, 124), (124, 2)]);
    assert_eq!(requests_for(&(words_at(0..124) + "x,holding,124,u16,125"), json!({})), [(0, 124), (124, 2)]);
    let mixed = words_at([0, 5]) + "x,holding,1,u64,5";
    assert_eq!(requests_for(&mixed, json!({"maxRegisters": 1})), [(0, 1), (1, 4), (5, 1)]);
}

#[test]
fn bad_register_is_isolated_and_merged_again_once_it_works() {
    let mut bench = Bench::new(&settings(words_at(0..8), json!({})));
    bench.set(1, Table::Holding, 0, &[1; 7]);
    assert_eq!(poll(&mut bench).as_object().unwrap().len(), 7);
    assert_eq!(bench.problems.len(), 1);
    assert_contains(&bench.problems[0], "`r7` at holding 7: exception 2, illegal data address");

    bench.set(1, Table::Holding, 7, &[5]);
    assert_eq!(poll(&mut bench)["r7"], 5);
    assert_eq!(spans(&bench), [(0, 4), (4, 2), (6, 1), (7, 1)]);
    assert!(bench.problems.is_empty());
    bench.run(100_000);
    poll(&mut bench);
    assert_eq!(spans(&bench), [(0, 8)]);
}

#[test]
fn every_poll_has_exactly_the_registers_that_exist() {
    let mut random = Random::new(1);
    for _ in 0..100 {
        let mapped: Vec<_> = (0..150).filter(|_| random.below(4) > 0).collect();
        let limit = 1 + random.below(125) as u16;
        let options = json!({"maxRegisters": limit, "maxGap": random.below(4)});
        let mut bench = Bench::new(&settings(words_at(mapped.clone()), options));
        let mut expected = json!({});
        for address in (0..150).filter(|_| random.below(10) > 0) {
            bench.set(1, Table::Holding, address, &[3 * address]);
            if mapped.contains(&address.into()) {
                expected[format!("r{address}")] = json!(3 * address);
            }
        }
        for _ in 0..2 {
            assert_eq!(poll(&mut bench), expected);
            assert!(spans(&bench).iter().all(|(_, count)| *count <= limit));
            assert!(bench.problems.len() <= 6, "{:?}", bench.problems);
        }
    }
}

#[test]
fn units_share_a_map_and_have_their_own_intervals() {
    let units = json!([
        {"id": 1, "device": "a", "map": "m"},
        {"id": 1, "device": "a", "seconds": 5, "registers": words_at([1])},
        {"id": 2, "device": "b", "seconds": 1, "map": "m", "registers": words_at([1])},
    ]);
    let mut bench =
        Bench::<Modbus>::new(&json!({"seconds": 0.1, "maps": {"m": words_at([0])}, "units": units}).to_string());
    bench.set(1, Table::Holding, 0, &[10, 11]);
    bench.set(2, Table::Holding, 0, &[20, 21]);
    bench.run(10_000);
    let count = |device, values: Value| bench.polls.iter().filter(|poll| poll.0 == device && poll.1 == values).count();
    assert_eq!(count("a", json!({"online": true, "r0": 10})), 100);
    assert_eq!(count("a", json!({"online": true, "r1": 11})), 2);
    assert_eq!(count("b", json!({"online": true, "r0": 20, "r1": 21})), 10);
}
