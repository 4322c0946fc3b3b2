//! Random outages of days, with late readings, sealing, faults of a plugin and kills. Each receiver must get what a
//! simple model gives, and nothing twice unless a kill has come between its acknowledgement and the commit.
//!
//! `REFILL_SEED` selects another run.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::*;
use crate::harness::SeededRng;
use crate::storage::history::{HOUR_MS, compact};

const START: &str = "2027-01-05T12:00:00Z";
const STEPS: usize = 24;

/// Drops every third level, and fails on one in fifty.
const PICKY: &str = "export default function filter({ values }) {
  if (values.level % 50 == 7) throw new Error('unexpected');
  return values.level % 3 != 0;
}";
const FIXED: &str = "export default ({ values }) => values.level % 3 != 0";
/// Makes the queue much larger than the history.
const PAD: &str = "export default ({ body }, settings) => ({ ...body, pad: 'x'.repeat(settings.bytes) })";
const TENTH: &str = "export default ({ values }) => values.level % 10 == 0";
const EVERY_OTHER: &str = "export default (message, settings, state) => (state.passes = !state.passes)";

/// A reading. Its level is its number in the order of arrival.
#[derive(Clone, Copy)]
struct Sent {
    device: usize,
    is_late: bool,
}

/// What one receiver should get, and has got.
#[derive(Default)]
struct Ledger {
    expected: BTreeSet<u32>,
    received: BTreeSet<u32>,
    /// The levels whose acknowledgements a kill could still undo, and those for which one may have.
    unconfirmed: BTreeSet<u32>,
    repeatable: BTreeSet<u32>,
    /// By device, the last level that was sent on time.
    newest: BTreeMap<usize, u32>,
    refilled: usize,
}

struct Run {
    gateway: Gateway,
    clock: StoppedClock,
    now_ms: i64,
    rng: SeededRng,
    devices: Vec<String>,
    sent: Vec<Sent>,
    /// By queue and consumer.
    ledgers: BTreeMap<(&'static str, &'static str), Ledger>,
    /// The state of `EVERY_OTHER` for each device.
    passes: Vec<bool>,
    is_endpoint_up: Arc<AtomicBool>,
    pushed: Arc<Mutex<Vec<Value>>>,
    _endpoint: MockEndpoint,
}

const OUTPUT: (&str, &str) = ("output.db", "db");

impl Ledger {
    fn record(&mut self, message: &Value, sent: &[Sent], context: &str) {
        let level = level(message);
        assert!(self.expected.contains(&level), "{context}: {level} should not arrive");
        self.unconfirmed.insert(level);
        if !self.received.insert(level) {
            assert!(self.repeatable.contains(&level), "{context}: {level} has arrived twice");
            return;
        }
        self.refilled += usize::from(message["replayed"] == true);
        let Sent { device, is_late } = sent[level as usize];
        if !is_late && level % 50 != 7 {
            let previous = self.newest.insert(device, level);
            assert!(previous < Some(level), "{context}: {level} has arrived after {previous:?}");
        }
    }

    fn missing(&self) -> usize {
        self.expected.len() - self.received.len()
    }
}

impl Run {
    async fn start(config: &str, has_state: bool) -> Self {
        let clock = StoppedClock::at(START);
        let gateway = clock.gateway().config(&format!("{PUSH_SETTINGS}{config}")).start().await;
        for (name, script) in [("picky", PICKY), ("pad", PAD), ("tenth", TENTH), ("other", EVERY_OTHER)] {
            fs::write(gateway.path(&format!("{name}.js")), script).unwrap();
        }
        let pad = |bytes: usize| format!(r#"--transform pad.js={{"bytes":{}}}"#, if has_state { 1 } else { bytes });
        succeed(&gateway, "subscription create plain");
        succeed(&gateway, &format!("subscription create chain --filter picky.js {}", pad(6_000)));
        let mut receivers = vec![("plain", "a"), ("chain", "a"), ("chain", "b")];
        if has_state {
            succeed(&gateway, &format!("subscription create state --filter other.js {}", pad(1)));
            receivers.push(("state", "a"));
        }
        for (queue, name) in &receivers {
            gateway.consumer(queue, name).await.close().await;
        }

        let endpoint = MockEndpoint::start().await;
        let is_endpoint_up = Arc::new(AtomicBool::new(false));
        let pushed = Arc::<Mutex<Vec<Value>>>::default();
        let (is_up, accepted) = (is_endpoint_up.clone(), pushed.clone());
        endpoint.respond_with(move |request| {
            if !is_up.load(Ordering::Relaxed) {
                return MockReply::Status(503);
            }
            accepted.lock().push(request.json());
            MockReply::Status(204)
        });
        let uri = endpoint.url("/");
        succeed(&gateway, &format!("output create db --uri {uri} --format values --filter tenth.js {}", pad(40_000)));
        receivers.push(OUTPUT);

        let mut devices = Vec::new();
        for name in ["a", "b", "c", "d"] {
            devices.push(named_device(&gateway, name).await);
        }
        Self {
            gateway,
            clock,
            now_ms: START.parse::<Timestamp>().unwrap().as_millisecond(),
            rng: SeededRng::with_default("REFILL_SEED", 1),
            passes: vec![false; devices.len()],
            devices,
            sent: Vec::new(),
            ledgers: receivers.into_iter().map(|receiver| (receiver, Ledger::default())).collect(),
            is_endpoint_up,
            pushed,
            _endpoint: endpoint,
        }
    }

    /// Lets hours pass, and sends readings, some of which are days late.
    async fn send(&mut self) {
        let hours_ms = (1 + self.rng.below(16) as i64) * HOUR_MS;
        self.clock.advance(hours_ms);
        self.now_ms += hours_ms;
        let count = 40 + self.rng.below(80);
        let mut readings = Vec::new();
        for index in 0..count {
            let level = self.sent.len() as u32;
            let sent =
                Sent { device: self.rng.below(self.devices.len() as u64) as usize, is_late: self.rng.one_in(15) };
            let age_ms =
                if sent.is_late { HOUR_MS + self.rng.below(9 * DAY_MS as u64) as i64 } else { (count - index) as i64 };
            readings.push(reading(&self.devices[sent.device], "level", self.now_ms - age_ms, level.into()));
            self.sent.push(sent);
            self.passes[sent.device] ^= true;
            for ((queue, _), ledger) in &mut self.ledgers {
                let passes = match *queue {
                    "chain" => !level.is_multiple_of(3) && level % 50 != 7,
                    "state" => self.passes[sent.device],
                    "output.db" => level.is_multiple_of(10),
                    _ => true,
                };
                if passes {
                    ledger.expected.insert(level);
                }
            }
        }
        for request in readings.chunks(25) {
            post_all(&self.gateway, request).await;
        }
    }

    /// Lets a receiver get up to `limit` further messages.
    async fn receive(&mut self, receiver: (&'static str, &'static str), limit: usize) {
        let context = format!("seed {}, {receiver:?}", self.rng.seed());
        let ledger = self.ledgers.get_mut(&receiver).unwrap();
        let missing_after = ledger.missing().saturating_sub(limit);
        if receiver == OUTPUT {
            self.is_endpoint_up.store(true, Ordering::Relaxed);
            eventually(&format!("{context} gets its messages"), async || {
                for message in self.pushed.lock().drain(..) {
                    ledger.record(&message, &self.sent, &context);
                }
                (ledger.missing() <= missing_after).then_some(())
            })
            .await;
            self.is_endpoint_up.store(false, Ordering::Relaxed);
            return;
        }
        let query = format!("{}&format=json&pipeline=true", self.gateway.token(receiver.0, receiver.1).await);
        let connecting = async || self.gateway.consumer_with_token(&query).await.ok();
        let mut client = eventually("the previous connection has ended", connecting).await;
        while ledger.missing() > missing_after {
            ledger.record(&receive(&mut client).await, &self.sent, &context);
        }
        client.close().await;
    }

    async fn kill(&mut self) {
        self.gateway.kill9();
        for message in self.pushed.lock().drain(..) {
            self.ledgers.get_mut(&OUTPUT).unwrap().record(&message, &self.sent, "the output");
        }
        for ledger in self.ledgers.values_mut() {
            ledger.repeatable.append(&mut ledger.unconfirmed);
        }
        self.gateway.start_process().await;
    }

    async fn run(mut self) -> Self {
        let receivers = Vec::from_iter(self.ledgers.keys().copied());
        for step in 0..STEPS {
            self.send().await;
            // The first half is an outage of most receivers.
            if step >= STEPS / 2 || self.rng.one_in(4) {
                let receiver = *self.rng.choose(&receivers);
                let limit = self.rng.below(600) as usize;
                self.receive(receiver, limit).await;
            }
            match step % 8 {
                3 => drop(compact(&self.gateway).await),
                5 => {
                    self.gateway.restart().await;
                    self.ledgers.values_mut().for_each(|ledger| ledger.unconfirmed.clear());
                }
                7 => self.kill().await,
                _ => {}
            }
        }
        for receiver in &receivers {
            self.receive(*receiver, usize::MAX).await;
        }

        // A new version gives the readings on which the filter has failed, and a last reading shows that nothing follows.
        fs::write(self.gateway.path("picky.js"), FIXED).unwrap();
        succeed(&self.gateway, "subscription update chain --filter picky.js");
        let set_aside = (0..self.sent.len() as u32).filter(|level| level % 50 == 7 && !level.is_multiple_of(3));
        for (_, ledger) in self.ledgers.iter_mut().filter(|((queue, _), _)| *queue == "chain") {
            ledger.expected.extend(set_aside.clone());
        }
        wait_for_json(&self.gateway, "/tidegate/v1/topics/persistent/chain", "/figures", &json!({"heldMessages": 0}))
            .await;
        let first_late = self.sent.len();
        self.send().await;
        for (_, ledger) in self.ledgers.iter_mut().filter(|((queue, _), _)| *queue == "chain") {
            let fixed = (first_late as u32..self.sent.len() as u32).filter(|level| !level.is_multiple_of(3));
            ledger.expected.extend(fixed);
        }
        for receiver in &receivers {
            self.receive(*receiver, usize::MAX).await;
        }
        assert_eq!(losses(&self.gateway).await, json!([]), "seed {}", self.rng.seed());
        self
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_chain_gives_the_results_of_the_model_while_its_share_suffices() {
    let run = Run::start("", true).await.run().await;
    assert!(run.ledgers.values().all(|ledger| ledger.refilled == 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stateless_chains_give_the_results_of_the_model_in_a_store_that_must_refill() {
    let run = Run::start("[store]\nmax_bytes = 8388608\n", false).await.run().await;
    for receiver in [("chain", "a"), ("chain", "b"), OUTPUT] {
        assert!(run.ledgers[&receiver].refilled > 0, "seed {}: {receiver:?} needed no refill", run.rng.seed());
    }
}
