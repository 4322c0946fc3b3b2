//! Births, deaths and rebirths.

use sparkplug::wit::Binding;
use sparkplug::{Message, decode};

use super::*;

fn bd_seq(number: u64) -> Vec<u8> {
    named("bdSeq", 99, 4, &[(11, Varint(number))])
}

/// The node has `a` with the alias 1, and its device `b` with 2. The next sequence number is 0.
fn born() -> ModelInput {
    let mut input = ModelInput::default();
    let node = input.receive("NBIRTH/n", &payload(254, &[bd_seq(7), named("a", 1, INT32, &[int(0)])]));
    let device = input.receive("DBIRTH/n/d", &payload(255, &[named("b", 2, INT32, &[int(0)])]));
    assert_eq!([online(&node), online(&device)], [json!({"g/n": true}), json!({"g/n/d": true})]);
    input
}

#[test]
fn aliases_are_not_read_after_anything_may_have_been_missed() {
    type Disturbance = fn(&mut ModelInput);
    let cases: [(u64, Disturbance); 8] = [
        (1, |_| {}),
        (0, |input| input.connection_id += 1),
        (0, |input| input.elapsed_ms = -1),
        (0, |input| input.state = vec![0xff]),
        (0, |input| assert_notice(&input.receive("DBIRTH/n/d", b"{}"), "not Sparkplug B")),
        (0, |input| assert_notice(&input.receive("NBIRTH/n", b"\x22\x12SPBV1.0_COMPRESSED"), "compression")),
        (1, |input| assert_notice(&input.receive("NDATA/n", &payload(0, &[aliased(2, &[])])), "the alias 2")),
        (1, |input| assert_eq!(online(&input.receive("DDEATH/n/d", &payload(0, &[]))), json!({"g/n/d": false}))),
    ];
    let data = |seq| payload(seq, &[aliased(2, &[int(5)])]);
    assert_eq!(values(&born().receive("DDATA/n/d", &data(0))), json!({"b": 5}));
    for (index, (seq, disturb)) in cases.into_iter().enumerate() {
        let mut input = born();
        disturb(&mut input);
        for seq in [seq, seq + 1] {
            let outcome = input.receive("DDATA/n/d", &data(seq));
            assert!(asks_for_rebirth(&outcome) && outcome.objects.is_empty(), "{index}: {outcome:?}");
            assert!(counts_as_dropped(&outcome), "{index}");
        }
    }
}

#[test]
fn unknown_alias_or_changed_type_voids_the_message_and_an_unknown_name_only_itself() {
    for (other, expected) in [
        (aliased(3, &[]), json!({})),
        (aliased(1, &[(4, Varint(7))]), json!({})),
        (named("c", 3, 3, &[]), json!({"a": 5})),
    ] {
        let outcome = born().receive("NDATA/n", &payload(0, &[aliased(1, &[int(5)]), other]));
        assert_eq!(values(&outcome), expected);
        assert!(asks_for_rebirth(&outcome));
    }
}

#[test]
fn metric_with_name_and_type_survives_a_gap() {
    let outcome = born().receive("NDATA/n", &payload(9, &[named("a", 1, INT32, &[int(5)])]));
    assert_eq!(values(&outcome), json!({"a": 5}));
    assert!(asks_for_rebirth(&outcome) && !counts_as_dropped(&outcome));
}

#[test]
fn death_must_match_the_birth() {
    let mut input = born();
    assert_eq!(online(&input.receive("NDEATH/n", &payload(0, &[bd_seq(6)]))), json!({}));
    input.receive("NCMD/n", b"not for us");
    assert!(!asks_for_rebirth(&input.receive("NDATA/n", &payload(0, &[]))));
    let offline = json!({"g/n": false, "g/n/d": false});
    assert_eq!(online(&input.receive("NDEATH/n", &payload(0, &[bd_seq(7)]))), offline);
    assert!(asks_for_rebirth(&input.receive("NDATA/n", &payload(1, &[]))));
    assert_eq!(online(&born().receive("NDEATH/n", b"")), offline);
}

#[test]
fn timeout_counts_only_while_a_birth_is_missing() {
    let bindings = &[Binding { device: "g/n".to_owned(), name: String::new(), data: String::new() }];
    for (seq, connection_id, is_offline) in [(0, 0, false), (0, 1, true), (9, 0, true)] {
        let mut input = born();
        input.receive("NDATA/n", &payload(seq, &[]));
        let topic = "spBv1.0/g/NCMD/n";
        let timeout = Message { topic, payload: &[], arrival: NOW, connection_id, is_timeout: true, bindings };
        assert_eq!(online(&decode(&timeout, &mut input.state))["g/n"] == false, is_offline);
        assert_eq!(online(&decode(&timeout, &mut input.state)), json!({}));
    }
}

#[test]
fn device_whose_new_birth_is_refused_goes_offline() {
    let mut input = born();
    input.refuses = true;
    input.receive("DBIRTH/n/d", &payload(0, &[]));
    assert_eq!(online(&input.receive("DDATA/n/d", &payload(1, &[]))), json!({"g/n/d": false}));
}

#[test]
fn device_goes_offline_unless_it_is_born_again() {
    let reconnected = born().receive("NBIRTH/n", &payload(0, &[bd_seq(8)]));
    assert_eq!(online(&reconnected), json!({"g/n": true, "g/n/d": false}));
    for (topic, expected) in [("DBIRTH/n/d", json!({})), ("DBIRTH/n/other", json!({"g/n/d": false}))] {
        let mut input = born();
        assert_eq!(online(&input.receive("NBIRTH/n", &payload(0, &[bd_seq(7)]))), json!({"g/n": true}));
        input.receive(topic, &payload(1, &[]));
        assert_eq!(online(&input.receive("NDATA/n", &payload(2, &[]))), expected);
    }
}

#[test]
fn unknown_node_takes_no_state() {
    let mut input = ModelInput::default();
    for topic in ["NDATA/n", "NDEATH/n", "DDEATH/n/d"] {
        input.receive(topic, &payload(1, &[]));
        assert!(input.state.is_empty());
    }
}

#[test]
fn deaths_and_births_within_a_millisecond_keep_their_order() {
    let mut input = born();
    for time in [NOW, NOW + 1] {
        assert_eq!(input.receive("NDEATH/n", b"").reports[0].time, time);
        let birth = input.receive("NBIRTH/n", &payload(0, &[named("a", 1, INT32, &[int(0)])]));
        assert_eq!(bodies(&birth)[0]["time"], readings::time::format(time + 1));
    }
}
