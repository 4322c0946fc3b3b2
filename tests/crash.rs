//! Kills the gateway under load, at random moments and at named points between the engine's stages, and checks these
//! invariants:
//!
//! - Every message whose POST returned 201 reaches the consumers, and no refused message does.
//! - First deliveries keep the order of the topic and of each source, and message ids increase on each connection.
//! - A message that was acknowledged long enough before the kill is not redelivered.
//! - Persistent measurements are stored.
//! - A consumer exists once it has connected, and no longer exists once it has unsubscribed.
//! - `tidegate check` passes at the end.
//!
//! `TIDEGATE_CRASH_ROUNDS` sets the number of kills. `TIDEGATE_CRASH_SEED` reproduces a failed run.

#[cfg(debug_assertions)]
mod points;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::harness::{
    Consumer, Dice, Frame, Gateway, Producer, Setup, eventually, forwarded, measurement, of_tenant, value_of,
};

/// The environment variable that sets the random seed.
const SEED: &str = "TIDEGATE_CRASH_SEED";
const PRODUCERS: usize = 16;
const SOURCES_EACH: usize = 2;
/// Acknowledgements sent at least this long before the kill must survive it, because under load they join the next
/// commit.
const ACK_HOLDS_AFTER: Duration = Duration::from_millis(250);
/// How long a producer waits after a refusal.
const REFUSED_PAUSE: Duration = Duration::from_millis(10);

/// Identifies a message by its device id and sequence number.
type Key = (String, u64);

/// Every third measurement has the type that the topic `CrashB` selects.
fn kind(number: u64) -> &'static str {
    if number.is_multiple_of(3) { "b" } else { "a" }
}

fn key(frame: &Frame) -> Key {
    let body = frame.json();
    (body["source"]["id"].as_str().unwrap().to_owned(), value_of(&body))
}

/// A device, and the outcome of each message that its producer has sent.
struct Source {
    id: String,
    mode: &'static str,
    /// The next sequence number. A failed message is never resent, because it may have arrived.
    next: u64,
    accepted: Vec<u64>,
    /// Messages that were refused because the store was full.
    refused: Vec<u64>,
}

/// Posts for its sources round-robin, one request at a time, until the gateway is down. Also returns the last moment at
/// which the gateway was known to be up.
async fn produce(producer: Producer, mut sources: Vec<Source>, ballast: usize) -> (Vec<Source>, Instant) {
    let mut alive = Instant::now();
    loop {
        for source in &mut sources {
            let number = source.next;
            source.next += 1;
            let mut body = measurement(&source.id, kind(number), number);
            body["c8y_Ballast"] = json!("x".repeat(ballast));
            let sent = Instant::now();
            match producer.post(&body, source.mode).await {
                Ok(201) => source.accepted.push(number),
                Ok(507) => {
                    source.refused.push(number);
                    tokio::time::sleep(REFUSED_PAUSE).await;
                }
                Ok(status) => panic!("a measurement was refused with {status}"),
                Err(_) => return (sources, alive),
            }
            alive = sent;
        }
    }
}

/// Tracks the deliveries to one consumer, and records violations of the invariants.
#[derive(Default)]
struct Ledger {
    topic: &'static str,
    name: &'static str,
    ids: HashMap<Key, u64>,
    newest_id: u64,
    newest_of_source: HashMap<String, u64>,
    acknowledged: HashMap<Key, Instant>,
    settled: HashSet<Key>,
    violations: Vec<String>,
}

impl Ledger {
    fn new(topic: &'static str, name: &'static str) -> Self {
        Self { topic, name, ..Self::default() }
    }

    fn violated(&mut self, what: &str) {
        self.violations.push(format!("{}/{}: {what}", self.topic, self.name));
    }

    /// `last_id` is the id of the previous message on the same connection.
    fn delivered(&mut self, key: &Key, id: u64, last_id: u64) {
        if id <= last_id {
            self.violated(&format!("order: {key:?} with id {id} came after id {last_id}"));
        }
        if self.settled.contains(key) {
            self.violated(&format!("redelivered after acknowledgement: {key:?}"));
        }
        match self.ids.get(key) {
            Some(known) if *known == id => {}
            Some(known) => self.violated(&format!("duplicate: {key:?} as {known} and as {id}")),
            None => self.delivered_first(key, id),
        }
    }

    fn delivered_first(&mut self, key: &Key, id: u64) {
        if id <= self.newest_id {
            self.violated(&format!("order: {key:?} with id {id} was first delivered after id {}", self.newest_id));
        }
        let newest = self.newest_of_source.insert(key.0.clone(), key.1);
        if newest.is_some_and(|newest| newest >= key.1) {
            self.violated(&format!("order of the source: {key:?} came after {newest:?}"));
        }
        self.newest_id = self.newest_id.max(id);
        self.ids.insert(key.clone(), id);
    }

    fn killed(&mut self, at: Instant) {
        for (key, written) in self.acknowledged.drain() {
            if at.duration_since(written) >= ACK_HOLDS_AFTER {
                self.settled.insert(key);
            }
        }
    }

    /// Checks that all accepted messages, and no refused ones, were delivered.
    fn finished(&mut self, sources: &[Source]) {
        let wanted = |number: &u64| self.topic == "CrashAll" || kind(*number) == "b";
        let keys = |source: &Source, numbers: &[u64]| -> Vec<Key> {
            numbers.iter().copied().filter(wanted).map(|number| (source.id.clone(), number)).collect()
        };
        let accepted = sources.iter().flat_map(|source| keys(source, &source.accepted));
        let lost = accepted.filter(|key| !self.ids.contains_key(key)).map(|key| format!("lost: {key:?}"));
        let refused = sources.iter().flat_map(|source| keys(source, &source.refused));
        let half_done =
            refused.filter(|key| self.ids.contains_key(key)).map(|key| format!("refused but delivered: {key:?}"));
        let found: Vec<_> = lost.chain(half_done).collect();
        found.iter().for_each(|found| self.violated(found));
    }
}

/// Reads until the connection ends. Acknowledges 60 % of the messages at once, 30 % later in random order, and 10 %
/// never.
async fn consume(mut consumer: Consumer, mut ledger: Ledger, mut dice: Dice) -> Ledger {
    let mut last_id = 0;
    let mut held: Vec<(Key, Frame)> = Vec::new();
    while let Some(frame) = consumer.try_next().await {
        let key = key(&frame);
        ledger.delivered(&key, frame.message_id(), last_id);
        last_id = frame.message_id();
        let due = match dice.below(10) {
            0 => None,
            1..4 => {
                held.push((key, frame));
                let any = usize::try_from(dice.below(held.len() as u64)).unwrap();
                (held.len() > 20).then(|| held.swap_remove(any))
            }
            _ => Some((key, frame)),
        };
        if let Some((key, frame)) = due {
            if !consumer.try_ack(&frame).await {
                break;
            }
            ledger.acknowledged.insert(key, Instant::now());
        }
    }
    ledger
}

/// Acknowledges everything up to the message from the device `last`.
async fn drain(mut consumer: Consumer, mut ledger: Ledger, last: &str) -> Ledger {
    let mut last_id = 0;
    loop {
        let frame = consumer.receive().await;
        let key = key(&frame);
        ledger.delivered(&key, frame.message_id(), last_id);
        last_id = frame.message_id();
        if key.0 == last {
            consumer.close().await;
            return ledger;
        }
    }
}

/// The known state of a short-lived consumer.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Guest {
    Unknown,
    Here,
    Gone,
}

struct Run {
    gateway: Gateway,
    dice: Dice,
    sources: Vec<Source>,
    /// A device whose only message marks the end of the test.
    last: String,
    ledgers: Vec<Ledger>,
    guests: Vec<(String, Guest)>,
    violations: Vec<String>,
    /// Extra bytes in each measurement.
    ballast: usize,
    /// Consumers with this name do not connect.
    away: Option<&'static str>,
}

/// The tasks that run until the gateway is killed.
struct Load {
    consumers: JoinSet<Ledger>,
    producers: JoinSet<(Vec<Source>, Instant)>,
}

impl Run {
    /// Creates two topics: one with all messages, and one with a single type, whose messages pass through a filter and
    /// a transform.
    async fn new(setup: Setup) -> Self {
        let gateway = setup.start().await;
        let mut sources = Vec::new();
        for number in 0..PRODUCERS * SOURCES_EACH {
            let id = gateway.device("source").await;
            gateway.subscribe(&filtered(&id)).await;
            let mode = if number % 2 == 0 { "TRANSIENT" } else { "PERSISTENT" };
            sources.push(Source { id, mode, next: 1, accepted: Vec::new(), refused: Vec::new() });
        }
        let last = gateway.device("last").await;
        gateway.subscribe(&filtered(&last)).await;
        gateway.subscribe(&of_tenant("CrashAll", &["measurements"])).await;
        let ledgers = [("CrashAll", "one"), ("CrashAll", "two"), ("CrashB", "one")];
        let ledgers = ledgers.map(|(topic, name)| Ledger::new(topic, name)).into();
        let (guests, violations) = (Vec::new(), Vec::new());
        Self { gateway, dice: Dice::new(SEED), sources, last, ledgers, guests, violations, ballast: 0, away: None }
    }

    /// Runs load, and kills the gateway in the middle of it.
    async fn round(&mut self) {
        self.round_with(|| ()).await;
    }

    /// Like [`CrashTest::round`], but calls `halfway` in the middle of the load.
    async fn round_with(&mut self, halfway: impl FnOnce()) {
        let half = Duration::from_millis(150 + self.dice.below(450));
        let load = self.load().await;
        let _ = tokio::time::timeout(half, self.come_and_go()).await;
        halfway();
        let _ = tokio::time::timeout(half, self.come_and_go()).await;
        self.gateway.kill9();
        self.unload(load).await;
        self.gateway.restart_process().await;
        self.judge_guests().await;
    }

    async fn load(&mut self) -> Load {
        let mut load = Load { consumers: JoinSet::new(), producers: JoinSet::new() };
        let away = self.away;
        for ledger in self.ledgers.extract_if(.., |ledger| away != Some(ledger.name)) {
            let consumer = self.gateway.consumer(ledger.topic, ledger.name).await;
            load.consumers.spawn(consume(consumer, ledger, self.dice.split()));
        }
        let producer = self.gateway.producer();
        while !self.sources.is_empty() {
            let own = self.sources.split_off(self.sources.len() - SOURCES_EACH);
            load.producers.spawn(produce(producer.clone(), own, self.ballast));
        }
        load
    }

    /// Collects the tasks after a kill, and marks the acknowledgements that must have survived it.
    async fn unload(&mut self, load: Load) {
        let mut alive = None;
        for (sources, last) in load.producers.join_all().await {
            self.sources.extend(sources);
            alive = alive.max(Some(last));
        }
        self.ledgers.extend(load.consumers.join_all().await);
        self.ledgers.iter_mut().for_each(|ledger| ledger.killed(alive.unwrap()));
    }

    /// Until the gateway is down, repeatedly connects a new consumer to the busiest topic, receives one message and
    /// unsubscribes.
    async fn come_and_go(&mut self) -> Option<()> {
        loop {
            let name = format!("guest{}", self.dice.below(u64::from(u32::MAX)));
            self.guests.push((name.clone(), Guest::Unknown));
            let wanted = json!({"subscription": "CrashAll", "subscriber": name});
            let token = self.gateway.post("/notification2/token", &wanted).send().await.ok()?;
            let token = token.expect(200).json()["token"].as_str().unwrap().to_owned();
            let mut consumer = self.gateway.try_consumer(&token).await?;
            self.guests.last_mut().unwrap().1 = Guest::Here;
            consumer.try_next().await?;
            self.guests.last_mut().unwrap().1 = Guest::Unknown;
            let unsubscribe = format!("/notification2/unsubscribe?token={token}");
            self.gateway.call("POST", &unsubscribe).send().await.ok()?.expect(200);
            self.guests.last_mut().unwrap().1 = Guest::Gone;
        }
    }

    /// Checks that exactly the expected short-lived consumers exist, then unsubscribes them.
    async fn judge_guests(&mut self) {
        let topic = self.gateway.get("/tidegate/v1/topics/persistent/CrashAll").await.expect(200).json();
        let there: BTreeSet<_> =
            topic["consumers"].as_array().unwrap().iter().map(|one| one["name"].as_str().unwrap()).collect();
        for (name, known) in std::mem::take(&mut self.guests) {
            match (known, there.contains(&*name)) {
                (Guest::Here, false) => self.violations.push(format!("connected but missing: {name}")),
                (Guest::Gone, true) => self.violations.push(format!("unsubscribed but still exists: {name}")),
                (_, false) => {}
                (_, true) => {
                    let token = self.gateway.token("CrashAll", &name).await;
                    self.gateway.unsubscribe(&token).await.expect(200);
                }
            }
        }
    }

    /// Lets the consumers catch up, and returns all violations.
    async fn finish(mut self) -> Vec<String> {
        let mut drains = JoinSet::new();
        for ledger in self.ledgers.drain(..) {
            let (consumer, last) = (self.gateway.consumer(ledger.topic, ledger.name).await, self.last.clone());
            drains.spawn(async move { drain(consumer, ledger, &last).await });
        }
        let last = measurement(&self.last, "b", 0);
        eventually("the last message is accepted", async || {
            (self.gateway.post_measurement(&last).await.status == 201).then_some(())
        })
        .await;
        let mut violations = std::mem::take(&mut self.violations);
        for mut ledger in drains.join_all().await {
            ledger.finished(&self.sources);
            violations.append(&mut ledger.violations);
            let mut again = self.gateway.reconnect(ledger.topic, ledger.name).await;
            if !again.rest().await.is_empty() {
                violations.push(format!("{}/{}: redelivered after acknowledgement", ledger.topic, ledger.name));
            }
        }
        for source in self.sources.iter().filter(|source| source.mode == "PERSISTENT") {
            let stored = self.stored(&source.id).await;
            let lost = source.accepted.iter().filter(|number| !stored.contains(number));
            violations.extend(lost.map(|number| format!("lost from the store: {:?}", (&source.id, number))));
            let half_done = source.refused.iter().filter(|number| stored.contains(number));
            violations.extend(half_done.map(|number| format!("refused but stored: {:?}", (&source.id, number))));
        }
        self.gateway.stop().await;
        let data = self.gateway.data().into_os_string().into_string().unwrap();
        let (sound, found, _) = self.gateway.command(&["check", "--data", &data], &[], "check").await;
        if !sound {
            violations.push(found);
        }
        violations
    }

    async fn stored(&self, source: &str) -> BTreeSet<u64> {
        let mut stored = BTreeSet::new();
        for page in 1.. {
            let path = format!("/measurement/measurements?source={source}&pageSize=2000&currentPage={page}");
            let list = self.gateway.get(&path).await.expect(200).json();
            let values: Vec<_> = list["measurements"].as_array().unwrap().iter().map(value_of).collect();
            if values.is_empty() {
                break;
            }
            stored.extend(values);
        }
        stored
    }

    #[cfg(debug_assertions)]
    fn refused(&self) -> usize {
        self.sources.iter().map(|source| source.refused.len()).sum()
    }

    fn accepted(&self) -> usize {
        self.sources.iter().map(|source| source.accepted.len()).sum()
    }
}

fn filtered(source: &str) -> Value {
    let mut subscription = forwarded("CrashB", source);
    subscription["subscriptionFilter"]["typeFilter"] = json!("'b' or 'c'");
    subscription["fragmentsToCopy"] = json!(["c8y_Reading"]);
    subscription
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kill_9_under_load_loses_nothing_and_keeps_every_order() {
    let rounds: usize = std::env::var("TIDEGATE_CRASH_ROUNDS").map_or(5, |rounds| rounds.parse().unwrap());
    let mut run = Run::new(Gateway::setup()).await;
    let seed = run.dice.seed();
    for round in 1..=rounds {
        let before = run.accepted();
        run.round().await;
        assert!(run.accepted() > before, "round {round} accepted no messages");
    }
    let accepted = run.accepted();
    nothing_violated(seed, accepted, &run.finish().await);
}

// With `store.durability = "second"`, accepted messages survive the end of the process even if they were not flushed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kill_9_loses_nothing_that_was_only_written() {
    let mut run = Run::new(Gateway::setup().config("[store]\ndurability = 'second'")).await;
    let seed = run.dice.seed();
    for _ in 0..2 {
        run.round().await;
    }
    let accepted = run.accepted();
    assert!(accepted > 0, "no messages were accepted");
    nothing_violated(seed, accepted, &run.finish().await);
}

#[track_caller]
fn nothing_violated(seed: u64, accepted: usize, violations: &[String]) {
    let shown = &violations[..violations.len().min(20)];
    assert!(violations.is_empty(), "seed {seed}, {accepted} accepted, {} violations: {shown:#?}", violations.len());
}

/// Tests the checker itself: it must catch a gateway that responds before the commit.
#[cfg(debug_assertions)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gateway_that_answers_before_the_commit_is_found_out() {
    let mut run = Run::new(Gateway::setup().env("TIDEGATE_FAULT", "answer-before-commit")).await;
    for _ in 0..10 {
        run.round().await;
    }
    let violations = run.finish().await;
    assert!(violations.iter().any(|violation| violation.contains("lost")), "nothing was lost: {violations:?}");
}

#[tokio::test]
async fn a_start_after_a_kill_while_starting_works() {
    let mut gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    let mut dice = Dice::new(SEED);
    for _ in 0..5 {
        gateway.kill9();
        let arguments = gateway.serve_arguments();
        let started = crate::harness::Program::spawn(&arguments, &[], &gateway.path("."), "killed");
        tokio::time::sleep(Duration::from_millis(dice.below(150))).await;
        drop(started);
        gateway.restart_process().await;
        eventually("the device exists", async || {
            (gateway.get(&format!("/inventory/managedObjects/{device}")).await.status == 200).then_some(())
        })
        .await;
    }
}
