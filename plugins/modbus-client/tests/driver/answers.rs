//! Late, truncated and noisy answers never become a value.

use modbus_client::testing::{Bench, Random};
use modbus_client::wit::{Event, Link};
use modbus_client::{Driver, fuzzing};
use serde_json::json;

use crate::{SERIAL, ThreeRegisters, all_values, bench, polls_of};

const TCP: &str = r#"{"timeoutMs": 100}"#;
const RTU: &str = r#"{"timeoutMs": 100, "framing": "rtu"}"#;
const FRAMINGS: [(&str, Link); 3] = [(TCP, Link::Tcp), (RTU, Link::Tcp), (RTU, SERIAL)];

fn disturb_first(bench: &mut Bench<ThreeRegisters>, disturb: impl FnOnce(Vec<u8>) -> (u64, Vec<u8>) + 'static) {
    let mut disturb = Some(disturb);
    bench.line = Box::new(move |_, answer| match disturb.take() {
        Some(disturb) => vec![disturb(answer)],
        None => vec![(20, answer)],
    });
}

/// Runs with the disturbed line, and then with a good one.
fn assert_only_gaps_and_recovery(mut bench: Bench<ThreeRegisters>, case: &str) {
    bench.run(10_000);
    bench.line = Box::new(|_, answer| vec![(1, answer)]);
    bench.run(15_000);
    let polls = polls_of(&bench, "d1");
    let expected = all_values();
    for (name, value) in polls.iter().flat_map(|values| values.as_object().expect("values")) {
        assert!(name == "online" || *value == expected[name], "{case}: {name} is {value}");
    }
    assert_eq!(polls.last(), Some(&expected), "{case}");
    assert_eq!(bench.problems, [""; 0], "{case}");
}

#[test]
fn frames_follow_the_standard() {
    let first = |settings| {
        Driver::<ThreeRegisters>::configure(settings).expect("valid").handle(Event::Opened(Link::Tcp), 0, &[])
    };
    assert_eq!(first(TCP).send, [0, 1, 0, 0, 0, 6, 1, 3, 0, 0, 0, 1]);
    assert_eq!(first(RTU).send, [1, 3, 0, 0, 0, 1, 0x84, 0x0a]);
}

#[test]
fn one_late_answer_is_one_gap() {
    for (settings, link) in FRAMINGS {
        for delay in 120..500 {
            let mut bench = bench(settings, link);
            disturb_first(&mut bench, move |answer| (delay, answer));
            bench.run(1000);
            assert_eq!(polls_of(&bench, "d1"), [json!({"online": true, "r1": 11, "r2": 12})], "{settings} {delay}");
            assert_eq!(bench.reopens, [""; 0]);
        }
    }
}

#[test]
fn unit_that_is_always_late_gives_no_wrong_value() {
    for (settings, link) in FRAMINGS {
        for delay in (90..500).step_by(7) {
            let mut bench = bench(settings, link);
            bench.line = Box::new(move |_, answer| vec![(delay, answer)]);
            assert_only_gaps_and_recovery(bench, &format!("{settings} {delay}"));
        }
    }
}

#[test]
fn truncated_answer_is_not_completed_by_the_next() {
    for (settings, link) in FRAMINGS {
        for (missing, delay) in (1..7).flat_map(|missing| [(missing, 1), (missing, 110)]) {
            let mut bench = bench(settings, link);
            disturb_first(&mut bench, move |answer| (delay, answer[..answer.len() - missing].to_vec()));
            assert_only_gaps_and_recovery(bench, &format!("{settings} {missing} {delay}"));
        }
    }
}

#[test]
fn tcp_noise_reopens_the_connection() {
    for noise in [&b"xyz"[..], b"HTTP/1.1 400 Bad Request"] {
        let mut bench = bench(TCP, Link::Tcp);
        disturb_first(&mut bench, |answer| (1, [&answer[..9], noise].concat()));
        bench.run(500);
        assert!(bench.reopens[0].contains("not a whole Modbus TCP frame"));
        assert_only_gaps_and_recovery(bench, "noise");
    }
}

#[test]
fn tcp_answer_with_another_unit_function_or_count_is_a_gap() {
    for index in 6..9 {
        let mut bench = bench(TCP, Link::Tcp);
        disturb_first(&mut bench, move |mut answer| {
            answer[index] += 1;
            (1, answer)
        });
        bench.run(500);
        assert_eq!(polls_of(&bench, "d1"), [json!({"online": true, "r1": 11, "r2": 12})]);
    }
}

#[test]
fn rtu_answer_is_found_byte_by_byte_among_noise_and_echo() {
    for settings in ["{}", r#"{"echo": true}"#] {
        let mut bench = bench(settings, SERIAL);
        bench.line = Box::new(|request, answer| {
            let bytes = [&[0], request, &[1, 0x83, 1, 3, 2], &answer, &[0xff]].concat();
            (1..).zip(bytes).map(|(index, byte)| (10 * index, vec![byte])).collect()
        });
        bench.run(1000);
        assert_eq!(polls_of(&bench, "d1"), [all_values()]);
    }
}

#[test]
fn endless_noise_shows_as_offline() {
    let mut bench = bench(RTU, SERIAL);
    bench.line = Box::new(|_, _| (1..1000).map(|delay| (delay, vec![0x55])).collect());
    bench.run(900);
    assert_eq!(polls_of(&bench, "d1"), [json!({"online": false})]);
    assert!(bench.problems[0].contains("check the baud rate"));
}

#[test]
fn random_faults_give_only_gaps() {
    for (settings, link) in FRAMINGS {
        for seed in 0..200 {
            let mut random = Random::new(seed);
            let mut bench = bench(settings, link);
            bench.line = Box::new(move |_, mut answer| {
                let cut = random.below(answer.len());
                match random.below(12) {
                    0 => return vec![],
                    1 => return vec![(random.below(500) as u64, answer)],
                    2 => answer.truncate(cut),
                    3 => answer = [random.bytes(300), answer, random.bytes(5)].concat(),
                    4 if settings == RTU => answer[cut] ^= 1 << random.below(8),
                    _ => {}
                }
                vec![(5, answer[..cut].to_vec()), (5, answer[cut..].to_vec())]
            });
            assert_only_gaps_and_recovery(bench, &format!("{settings} seed {seed}"));
        }
    }
}

#[test]
fn frame_parsers_keep_their_invariants() {
    let mut random = Random::new(0);
    for _ in 0..3000 {
        let data = random.bytes(600);
        fuzzing::check_tcp(&data);
        fuzzing::check_rtu(&data);
    }
}
