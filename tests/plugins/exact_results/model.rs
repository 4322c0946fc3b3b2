//! Runs random chains of stateful plugins through bursts, faults, holds, rolls, a full queue and kills. The consumers
//! must get exactly what a model gives that takes each accepted reading through the chain on its own.
//!
//! The plugins are those of release 6aa8d681, so `TEST_BINARY` can show that it fails.

use std::collections::BTreeMap;

use futures_util::future::join_all;

use super::*;
use crate::harness::SeededRng;

const CHAINS: usize = 6;
const DEVICES: usize = 3;
const ROUNDS: usize = 40;

/// A reading with `poison` makes the gates fail until they are rolled to that number.
const SCRIPTS: [(&str, &str); 6] = [
    ("filter-gate", "export default function filter(m, { fixed }) { if (m.body.poison > fixed) throw 1; return true }"),
    (
        "transform-gate",
        "export default function transform(m, { fixed }) { if (m.body.poison > fixed) throw 1; return m }",
    ),
    (
        "changed",
        "export default function filter(m, { step }, state) {
          const before = state.level;
          state.level = Math.floor(m.values['c8y_Reading.R'] / step);
          return state.level !== before;
        }",
    ),
    (
        "sum",
        "export default function transform({ body }, { step }, state) {
          state.sum = (state.sum ?? 0) + body.c8y_Reading.R.value + step;
          return { ...body, trace: [...body.trace, state.sum] };
        }",
    ),
    (
        "pairs&world=processor",
        "export function onMessage({ body }, { state }) {
          state.count = (state.count ?? 0) + 1;
          return state.count % 2 ? [] : [0, state.count].map((mark) => ({ ...body, trace: [...body.trace, mark] }));
        }",
    ),
    ("unchanged", "export default function transform(message) { return message }"),
];

#[derive(Clone, Copy, PartialEq, Debug)]
enum Kind {
    Crossings,
    Deadband,
    Sampling,
    Changed,
    FilterGate,
    Sum,
    Pairs,
    Unchanged,
    TransformGate,
}

#[derive(Clone, PartialEq, Debug)]
struct Reading {
    value: u64,
    /// The reading's own number, and what the transforms have appended.
    trace: Vec<u64>,
}

#[derive(Debug)]
struct Stage {
    kind: Kind,
    /// The plugin's setting. A roll changes it.
    step: u64,
    states: BTreeMap<usize, u64>,
}

impl Stage {
    fn is_filter(&self) -> bool {
        matches!(self.kind, Kind::Crossings | Kind::Deadband | Kind::Sampling | Kind::Changed | Kind::FilterGate)
    }

    fn plugin(&self, fixed: u64) -> Value {
        let step = self.step;
        match self.kind {
            Kind::Crossings => plugin("threshold", json!({"value": READING, "above": 40 + step, "pass": "crossings"})),
            Kind::Deadband => plugin("deadband", json!({"value": READING, "band": step})),
            Kind::Sampling => plugin("sampling", json!({"every": 1 + step % 3})),
            Kind::Changed => plugin("changed", json!({"step": step})),
            Kind::FilterGate => plugin("filter-gate", json!({"fixed": fixed})),
            Kind::Sum => plugin("sum", json!({"step": step})),
            Kind::Pairs => plugin("pairs", json!({})),
            Kind::Unchanged => plugin("unchanged", json!({})),
            Kind::TransformGate => plugin("transform-gate", json!({"fixed": fixed})),
        }
    }

    fn apply(&mut self, device: usize, reading: &Reading) -> Vec<Reading> {
        let before = self.states.get(&device).copied();
        let value = reading.value;
        let marked = |mark| Reading { value, trace: [&reading.trace[..], &[mark]].concat() };
        let pass_if = |passes| if passes { vec![reading.clone()] } else { Vec::new() };
        let count = before.unwrap_or(0) + 1;
        let (state, results) = match self.kind {
            Kind::Crossings => {
                let side = u64::from(value > 40 + self.step);
                (side, pass_if(before != Some(side)))
            }
            Kind::Deadband => match before {
                Some(last) if last.abs_diff(value) <= self.step => (last, Vec::new()),
                _ => (value, pass_if(true)),
            },
            Kind::Sampling => (count, pass_if((count - 1) % (1 + self.step % 3) == 0)),
            Kind::Changed => (value / self.step, pass_if(before != Some(value / self.step))),
            Kind::Sum => {
                let sum = before.unwrap_or(0) + value + self.step;
                (sum, vec![marked(sum)])
            }
            Kind::Pairs => (count, if count % 2 == 0 { vec![marked(0), marked(count)] } else { Vec::new() }),
            Kind::FilterGate | Kind::Unchanged | Kind::TransformGate => (0, pass_if(true)),
        };
        self.states.insert(device, state);
        results
    }
}

struct ModelChain {
    stages: Vec<Stage>,
    path: String,
    topic: String,
    expected: [Vec<Reading>; DEVICES],
}

/// Each kind occurs at most once, so that a roll cannot make two stages equal. Every chain has one gate.
fn random_stages(rng: &mut SeededRng) -> Vec<Stage> {
    use Kind::*;
    let mut kinds = vec![*rng.choose(&[FilterGate, TransformGate])];
    for kind in [Crossings, Deadband, Sampling, Changed, Sum, Pairs, Unchanged] {
        if rng.below(5) < 2 {
            kinds.insert(rng.below(kinds.len() as u64 + 1) as usize, kind);
        }
    }
    let mut stages: Vec<_> =
        kinds.into_iter().map(|kind| Stage { kind, step: 5 + rng.below(10), states: BTreeMap::new() }).collect();
    stages.sort_by_key(|stage| !stage.is_filter());
    stages
}

fn to_subscription(topic: &str, stages: &[Stage], fixed: u64) -> Value {
    let plugins = |is_filter| -> Vec<Value> {
        stages.iter().filter(|stage| stage.is_filter() == is_filter).map(|stage| stage.plugin(fixed)).collect()
    };
    subscription(topic, &plugins(true), &plugins(false))
}

struct Site {
    gateway: Gateway,
    rng: SeededRng,
    seed: u64,
    devices: Vec<String>,
    chains: Vec<ModelChain>,
    fixed: u64,
    reading_count: u64,
}

impl Site {
    async fn start() -> Self {
        // A gate that fails on purpose must not end up in quarantine.
        let gateway = Gateway::with_config("[plugins]\nquarantine_faults = 1000000").await;
        let mut rng = SeededRng::with_default("EXACT_RESULTS_SEED", 84);
        let seed = rng.seed();
        for (name, script) in SCRIPTS {
            upload_script(&gateway, name, script).await.expect(201);
        }
        create_full_topic(&gateway).await;
        let mut chains = Vec::new();
        for number in 0..CHAINS {
            let topic = format!("Chain{number}");
            let stages = random_stages(&mut rng);
            let created = gateway.subscribe(&to_subscription(&topic, &stages, 0)).await;
            gateway.consumer(&topic, "reader").await.close().await;
            let path = format!("/tidegate/v1/subscriptions/{}", created["id"].as_str().unwrap());
            chains.push(ModelChain { stages, path, topic, expected: Default::default() });
        }
        let mut devices = Vec::new();
        for number in 0..DEVICES {
            devices.push(gateway.device(&format!("device {number}")).await);
        }
        Self { gateway, rng, seed, devices, chains, fixed: 0, reading_count: 0 }
    }

    /// Returns a request for one device, whose measurements have a type of their own, and its readings.
    fn random_request(&mut self, device: usize) -> (Value, Vec<Reading>) {
        let kind = format!("request{}", self.reading_count);
        let mut measurements = Vec::new();
        let mut readings = Vec::new();
        for _ in 0..*self.rng.choose(&[1, 1, 3, 12]) {
            self.reading_count += 1;
            let reading = Reading { value: self.rng.below(100), trace: vec![self.reading_count] };
            let mut body = measurement(&self.devices[device], &kind, reading.value);
            body["trace"] = json!(reading.trace);
            body["poison"] = json!(if self.rng.one_in(15) { self.fixed + 1 } else { 0 });
            measurements.push(body);
            readings.push(reading);
        }
        (json!({"measurements": measurements}), readings)
    }

    /// Sends a request for each device at once. With `kills`, the gateway is killed while they are in flight.
    async fn burst(&mut self, expected_status: u16, kills: bool) {
        let requests: Vec<_> = (0..DEVICES).map(|device| self.random_request(device)).collect();
        let post = |(body, _): &(Value, _)| tokio::spawn(self.gateway.post("/measurement/measurements", body).send());
        let mut posts: Vec<_> = requests.iter().map(post).collect();
        let first = posts.remove(0).await;
        if kills {
            self.gateway.kill9();
        }
        let responses: Vec<_> = [first].into_iter().chain(join_all(posts).await).collect();
        if kills {
            self.gateway.start_process().await;
        }
        for (device, ((body, readings), response)) in requests.into_iter().zip(responses).enumerate() {
            let is_accepted = match response.unwrap() {
                Ok(response) => response.expect(expected_status).status == 201,
                Err(_) if kills => {
                    let path =
                        format!("/measurement/measurements?type={}", body["measurements"][0]["type"].as_str().unwrap());
                    self.gateway.get(&path).await.expect(200).json()["measurements"] != json!([])
                }
                Err(error) => panic!("{error:?}"),
            };
            if is_accepted {
                self.accept(device, &readings);
            }
        }
    }

    fn accept(&mut self, device: usize, readings: &[Reading]) {
        for chain in &mut self.chains {
            for reading in readings {
                let mut results = vec![reading.clone()];
                for stage in &mut chain.stages {
                    results = results.into_iter().flat_map(|result| stage.apply(device, &result)).collect();
                }
                chain.expected[device].extend(results);
            }
        }
    }

    async fn update(&self, chain: &ModelChain) {
        self.gateway.put(&chain.path, &to_subscription(&chain.topic, &chain.stages, self.fixed)).await.expect(200);
    }

    /// Rolls the gates, which releases all held messages, and must not affect the state of their neighbours.
    async fn fix_gates(&mut self) {
        self.fixed += 1;
        for chain in &self.chains {
            self.update(chain).await;
        }
        for chain in &self.chains {
            wait_for_held(&self.gateway, &chain.topic, 0).await;
        }
    }

    /// Gives a plugin other settings, which ends its state unless it is a processor.
    async fn roll_a_stage(&mut self) {
        self.fix_gates().await;
        let index = self.rng.below(CHAINS as u64) as usize;
        let stages = &mut self.chains[index].stages;
        let position = self.rng.below(stages.len() as u64) as usize;
        if stages[position].kind != Kind::Pairs {
            stages[position].step += 1;
            stages[position].states.clear();
        }
        self.update(&self.chains[index]).await;
    }
}

#[tokio::test]
async fn consumers_get_what_one_message_at_a_time_gives() {
    let mut site = Site::start().await;
    for round in 1..=ROUNDS {
        site.burst(201, round % 13 == 0).await;
        match site.rng.below(8) {
            0 => site.fix_gates().await,
            1 => site.roll_a_stage().await,
            2 | 3 => {
                set_full(&site.gateway, true).await;
                site.burst(500, false).await;
                set_full(&site.gateway, false).await;
            }
            4 | 5 => {
                for chain in &site.chains {
                    site.gateway.post(&format!("{}/release", chain.path), &json!({})).await.expect(200);
                }
            }
            _ => {}
        }
    }
    site.fix_gates().await;
    for ModelChain { stages, topic, expected, .. } in &site.chains {
        let mut consumer = site.gateway.reconnect(topic, "reader").await;
        let mut received: [Vec<Reading>; DEVICES] = Default::default();
        let figures = site.gateway.get(&format!("/tidegate/v1/topics/persistent/{topic}")).await.expect(200).json();
        for _ in 0..figures["figures"]["messages"].as_u64().unwrap() {
            let body = consumer.receive().await.json();
            let device = site.devices.iter().position(|device| body["source"]["id"] == **device).unwrap();
            let trace = serde_json::from_value(body["trace"].clone()).unwrap();
            received[device].push(Reading { value: value_of(&body), trace });
        }
        assert_eq!(&received, expected, "seed {}: {stages:?}", site.seed);
    }
}
