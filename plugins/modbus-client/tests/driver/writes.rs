//! A write is sent at most once, and confirmed by reading it back.

use modbus_client::Table;
use modbus_client::testing::Bench;
use modbus_client::wit::DeviceValue::{Number, OnOff};
use modbus_client::wit::Link;

use crate::{SERIAL, ThreeRegisters, bench};

fn writes(bench: &Bench<ThreeRegisters>) -> Vec<&[u8]> {
    bench.requests.iter().map(|(_, _, pdu)| pdu.as_slice()).filter(|pdu| pdu[0] > 4).collect()
}

#[test]
fn all_four_functions_can_be_chosen() {
    for (name, value, pdu) in [
        ("single", OnOff(true), &[5, 0, 0, 0xff, 0][..]),
        ("single", Number(7.0), &[6, 0, 0, 0, 7]),
        ("multiple", OnOff(true), &[15, 0, 0, 0, 1, 1, 1]),
        ("multiple", Number(7.0), &[16, 0, 0, 0, 1, 2, 0, 7]),
    ] {
        let mut bench = bench("{}", SERIAL);
        bench.set(1, Table::Coil, 0, &[0]);
        assert_eq!(bench.command("d1", name, value), Ok(()));
        assert_eq!(writes(&bench), [pdu]);
        bench.run(100);
        assert_eq!(bench.polls.len(), 2, "a poll follows at once");
    }
}

#[test]
fn refused_or_ignored_write_fails_despite_its_echo() {
    for (answer, reason) in [
        (&[0x86, 1][..], "try `writeMultiple = true`"),
        (&[0x86, 6], "busy"),
        (&[6, 0, 0, 0, 7], "holding 0 reads back as [10] after writing [7]"),
    ] {
        let mut bench = bench(r#"{"echo": true}"#, SERIAL);
        bench.line = Box::new(|request, answer| vec![(1, request.to_vec()), (2, answer)]);
        bench.intercept = Box::new(move |pdu| (pdu[0] == 6).then(|| answer.to_vec()));
        let error = bench.command("d1", "r0", Number(7.0)).expect_err(reason);
        assert!(error.contains(reason), "{error}");
        assert_eq!(writes(&bench).len(), 1);
    }
}

#[test]
fn reading_back_decides_when_answers_are_lost() {
    let unknown = Some("the result is unknown");
    for (lost, failure, count) in [(1..=1, Some("nothing was written"), 0), (2..=5, None, 1), (2..=6, unknown, 1)] {
        let mut bench = bench("{}", Link::Tcp);
        bench.run(100);
        let mut request = 0;
        bench.line = Box::new(move |_, answer| {
            request += 1;
            if lost.contains(&request) { vec![] } else { vec![(1, answer)] }
        });
        let error = bench.command("d1", "r0", Number(7.0)).err();
        assert_eq!(error.as_ref().and_then(|error| error.split(',').next()), failure);
        assert_eq!(writes(&bench).len(), count);
    }
}

#[test]
fn write_is_sent_once_whenever_the_connection_ends() {
    for delay in 0..8 {
        let mut bench = bench("{}", Link::Tcp);
        bench.submit("d1", "r0", Number(7.0));
        bench.run(delay);
        bench.disconnect();
        bench.run(20_000);
        assert_eq!(writes(&bench).len(), 1, "{delay}");
    }
}

#[test]
fn command_that_is_withdrawn_during_its_reads_is_not_written() {
    let mut bench = bench("{}", Link::Tcp);
    bench.run(100);
    bench.submit("d1", "r0", Number(7.0));
    bench.run(1);
    assert_eq!(bench.requests.len(), 4);
    bench.commands.clear();
    assert_eq!(bench.command("d1", "r0", Number(8.0)), Ok(()));
    assert_eq!(writes(&bench), [[6, 0, 0, 0, 8]]);
}

#[test]
fn rate_limit_delays_only_the_same_value() {
    let mut bench = bench("{}", Link::Tcp);
    bench.run(100);
    for (name, value) in [("a", 1.0), ("a", 2.0), ("b", 3.0)] {
        bench.submit("d1", name, Number(value));
    }
    bench.run(5000);
    assert_eq!(bench.get(1, Table::Holding, 0), 3);
    assert_eq!(bench.commands.len(), 1);
    bench.run(10);
    assert_eq!(bench.get(1, Table::Holding, 0), 2);
}

#[test]
fn command_waits_while_its_unit_is_offline() {
    let mut bench = bench("{}", SERIAL);
    bench.line = Box::new(|_, _| vec![]);
    assert_eq!(bench.command("d1", "r0", Number(7.0)), Err("expired".to_owned()));
    assert!(writes(&bench).is_empty());
}
