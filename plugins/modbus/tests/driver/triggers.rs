//! Write-only and self-clearing registers, and the writes that include them.

use modbus::Modbus;
use modbus_client::testing::Bench;
use modbus_client::wit::DeviceValue::{Number, OnOff, Text};
use modbus_client::{Profile, Table};
use serde_json::json;

use crate::{assert_contains, poll, register, settings};

const MAP: &str = "name,table,address,type,writable,bit,Self-clearing,Write only,block,length,choices
enable,holding,0,bool,yes,0
reset,holding,0,bool,yes,1,yes
limit,holding,1,i32,yes,,,,0..3
unlucky,holding,9,u16,yes,,,,9..10
mode,holding,10,raw,yes,,,yes,,2,0000 0005=charge";

fn bench() -> Bench<Modbus> {
    let mut bench = Bench::new(&settings(MAP, json!({})));
    bench.set(1, Table::Holding, 0, &[0b110; 12]);
    bench
}

fn writes(bench: &Bench<Modbus>) -> Vec<&[u8]> {
    bench.requests.iter().map(|(_, _, pdu)| &pdu[..]).filter(|pdu| pdu[0] != 3).collect()
}

#[test]
fn write_only_register_is_never_read() {
    let mut bench = bench();
    assert_eq!(poll(&mut bench).get("mode"), None);
    assert_eq!(bench.command("meter", "mode", Text("charge".into())), Ok(()));
    bench.run(5000);
    assert_eq!(writes(&bench), [[16, 0, 10, 0, 2, 4, 0, 0, 0, 5]]);
    assert!(bench.requests.iter().all(|(_, _, pdu)| pdu[0] != 3 || pdu[2] + pdu[4] <= 10));
    assert_eq!(bench.unconfirmed.len(), 1);
    assert!(bench.settables.iter().all(|settable| settable.at_most_once) && bench.traits.is_empty());

    let alone = register(json!({"type": "u16", "writable": true, "writeOnly": true}));
    assert_contains(&Modbus::configure(&settings([alone], json!({}))).unwrap_err(), "add one that can be read");
}

#[test]
fn requests_do_not_span_a_write_only_register() {
    let mut bench = Bench::new(&settings(format!("{MAP}\nlast,holding,12,u16"), json!({"maxGap": 20})));
    bench.set(1, Table::Holding, 0, &[0; 13]);
    poll(&mut bench);
    let reads: Vec<_> = bench.requests.iter().map(|(_, _, pdu)| (pdu[2], pdu[4])).collect();
    assert_eq!(reads, [(0, 10), (12, 1)]);
}

#[test]
fn self_clearing_register_is_polled_but_not_read_back() {
    let mut bench = bench();
    bench.set(1, Table::Holding, 0, &[0b101]);
    bench.intercept = Box::new(|pdu| (pdu[0] == 6).then(|| pdu.to_vec()));
    assert_eq!(bench.command("meter", "reset", OnOff(true)), Ok(()));
    assert_eq!(writes(&bench), [[6, 0, 0, 0, 0b111]]);
    assert_eq!(bench.unconfirmed.len(), 1);
    assert_eq!(poll(&mut bench)["reset"], false);
}

#[test]
fn lost_acknowledgement_repeats_nothing() {
    for (name, value) in [("reset", OnOff(true)), ("mode", Text("charge".into()))] {
        let mut bench = bench();
        bench.line = Box::new(|_, answer| if answer[7] == 3 { vec![(1, answer)] } else { vec![] });
        assert_contains(&bench.command("meter", name, value).unwrap_err(), "the result is unknown");
        bench.disconnect();
        bench.run(60_000);
        assert_eq!(writes(&bench).len(), 1);
    }
}

#[test]
fn rewriting_keeps_everything_but_a_trigger_that_is_still_set() {
    for (name, value, expected) in [
        ("enable", OnOff(true), &[6, 0, 0, 0, 0b101][..]),
        ("limit", Number(-256.0), &[16, 0, 0, 0, 4, 8, 0, 0b100, 0xff, 0xff, 0xff, 0, 0, 0b110]),
    ] {
        let mut bench = bench();
        assert_eq!(bench.command("meter", name, value), Ok(()));
        assert_eq!(writes(&bench), [expected]);
        assert!(bench.unconfirmed.is_empty());
    }
}

#[test]
fn block_that_includes_a_write_only_register_is_not_written() {
    let mut bench = bench();
    assert_contains(&bench.command("meter", "unlucky", Number(1.0)).unwrap_err(), "the write-only `mode`");
    assert!(writes(&bench).is_empty());
}
