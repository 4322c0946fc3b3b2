//! Seeded property tests.

use modbus_client::testing::Random;
use sparkplug::testing::fuzz;

use super::*;

const METRICS: u64 = 5;

/// The metric `mN` always has the value N, and its alias changes with each birth.
#[test]
fn no_value_is_filed_under_a_stale_alias() {
    let mut read_count = 0;
    for seed in 0..40 {
        let mut random = Random::new(seed);
        let mut input = ModelInput::default();
        let mut seq = 0;
        let mut shifts = [0; 2];
        // Whether the input has all that it needs for the node, and for its device.
        let mut is_readable = [false; 2];
        for _ in 0..200 {
            let owner = random.below(2);
            let is_birth = random.below(5) == 0;
            if is_birth {
                shifts[owner] = random.below(5) as u64;
            }
            let metric = |number: u64| {
                let alias = METRICS * owner as u64 + (number + shifts[owner]) % METRICS;
                let value = [int(number)];
                if is_birth { named(&format!("m{number}"), alias, INT32, &value) } else { aliased(alias, &value) }
            };
            let message = payload(seq, &Vec::from_iter((0..METRICS).map(metric)));
            if random.below(12) == 0 {
                // After an interruption, the sequence number can match by chance.
                if random.below(2) == 0 {
                    input.connection_id += 1;
                } else {
                    seq += 1;
                }
                is_readable = [false; 2];
                continue;
            }
            seq += 1;
            input.refuses = random.below(8) == 0;
            let topics = if is_birth { ["NBIRTH/n", "DBIRTH/n/d"] } else { ["NDATA/n", "DDATA/n/d"] };
            let outcome = input.receive(topics[owner], &message);
            if is_birth {
                is_readable[1] = false;
                is_readable[owner] = !input.refuses;
            }
            if is_readable[owner] || !outcome.objects.is_empty() {
                assert_eq!(values(&outcome), json!({"m0": 0, "m1": 1, "m2": 2, "m3": 3, "m4": 4}), "seed {seed}");
                read_count += 1;
            } else {
                assert!(is_birth || asks_for_rebirth(&outcome), "seed {seed}");
            }
        }
    }
    assert!(read_count > 2000, "{read_count}");
}

#[test]
fn every_metric_gets_a_value_of_its_own() {
    const PARTS: [&str; 12] = ["a", "z", "/", ".", " ", "_", "é", "\"", "\\", "value", "type", "online"];
    for seed in 0..80 {
        let mut random = Random::new(seed);
        let name = |_| (0..=random.below(3)).map(|_| PARTS[random.below(PARTS.len())]).collect();
        let names: std::collections::BTreeSet<String> = (0..40).map(name).collect();
        let mut input = ModelInput::default();
        let birth: Vec<_> = (0..).zip(&names).map(|(alias, name)| named(name, alias, INT32, &[int(alias)])).collect();
        let birth = input.receive("NBIRTH/n", &payload(0, &birth));
        let data: Vec<_> = (0..names.len() as u64).map(|alias| aliased(alias, &[int(alias)])).collect();
        let data = values(&input.receive("NDATA/n", &payload(1, &data)));
        let (_, descriptions) = birth.descriptions.unwrap();
        assert_eq!(descriptions.len(), names.len(), "seed {seed}");
        for (alias, description) in descriptions.iter().enumerate() {
            assert_eq!(data[&description.name], alias, "seed {seed}: {description:?}");
        }
    }
}

#[test]
fn damaged_messages_give_valid_results() {
    let nested = instance("d", 3, &[instance("e", 1, &[named("f", 1, INT32, &[int(1)])])]);
    let birth = [
        named("a/b", 1, 10, &[(13, Double(1.5)), ago(1)]),
        named("c", 2, STRING, &[(15, Bytes(b"x"))]),
        nested.clone(),
    ];
    let data = [aliased(1, &[(13, Double(2.5))]), aliased(2, &[HISTORICAL, ago(9), (15, Bytes(b"y"))]), nested];
    let mut stream = Vec::new();
    for (seq, (topic, metrics)) in (0..).zip([(0, &birth), (3, &birth), (1, &data), (4, &data), (2, &birth)]) {
        let message = payload(seq, metrics);
        stream.extend([topic, message.len() as u8]);
        stream.extend(message);
    }
    let mut random = Random::new(1);
    for _ in 0..3000 {
        let mut damaged = stream.clone();
        for _ in 0..=random.below(4) {
            damaged[random.below(stream.len())] = random.below(256) as u8;
        }
        fuzz(&damaged);
    }
}
