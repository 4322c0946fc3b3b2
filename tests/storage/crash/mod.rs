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
mod fault_points;
#[cfg(debug_assertions)]
mod live_delivery;
#[cfg(debug_assertions)]
mod readings;
#[cfg(debug_assertions)]
mod sealing;
pub(crate) mod switches;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::harness::{
    Consumer, Frame, Gateway, GatewayBuilder, Producer, SeededRng, eventually, measurement, measurement_subscription,
    tenant_subscription, value_of,
};

/// The environment variable that sets the random seed.
const SEED_VAR: &str = "TIDEGATE_CRASH_SEED";
const PRODUCERS: usize = 16;
const SOURCES_PER_PRODUCER: usize = 2;
/// Acknowledgements sent at least this long before the kill must survive it, because under load they join the next
/// commit.
const ACK_DURABLE_AFTER: Duration = Duration::from_millis(250);
/// How long a producer waits after a refusal.
const REFUSED_BACKOFF: Duration = Duration::from_millis(10);

/// Identifies a message by its device id and sequence number.
type MessageKey = (String, u64);

/// Every third measurement has the type that the topic `CrashB` selects.
fn measurement_type(number: u64) -> &'static str {
    if number.is_multiple_of(3) { "b" } else { "a" }
}

fn message_key(frame: &Frame) -> MessageKey {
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
async fn produce(producer: Producer, mut sources: Vec<Source>, padding: usize) -> (Vec<Source>, Instant) {
    let mut last_alive = Instant::now();
    loop {
        for source in &mut sources {
            let number = source.next;
            source.next += 1;
            let mut body = measurement(&source.id, measurement_type(number), number);
            body["c8y_Ballast"] = json!("x".repeat(padding));
            let sent = Instant::now();
            match producer.post(&body, source.mode).await {
                Ok(201) => source.accepted.push(number),
                Ok(507) => {
                    source.refused.push(number);
                    tokio::time::sleep(REFUSED_BACKOFF).await;
                }
                Ok(status) => panic!("a measurement was refused with {status}"),
                Err(_) => return (sources, last_alive),
            }
            last_alive = sent;
        }
    }
}

/// Tracks the deliveries to one consumer, and records violations of the invariants.
#[derive(Default)]
struct DeliveryChecker {
    topic: &'static str,
    name: &'static str,
    ids: HashMap<MessageKey, u64>,
    newest_id: u64,
    newest_of_source: HashMap<String, u64>,
    acknowledged: HashMap<MessageKey, Instant>,
    durably_acked: HashSet<MessageKey>,
    violations: Vec<String>,
}

impl DeliveryChecker {
    fn new(topic: &'static str, name: &'static str) -> Self {
        Self { topic, name, ..Self::default() }
    }

    fn report(&mut self, what: &str) {
        self.violations.push(format!("{}/{}: {what}", self.topic, self.name));
    }

    /// `last_id` is the id of the previous message on the same connection.
    fn on_delivery(&mut self, key: &MessageKey, id: u64, last_id: u64) {
        if id <= last_id {
            self.report(&format!("order: {key:?} with id {id} came after id {last_id}"));
        }
        if self.durably_acked.contains(key) {
            self.report(&format!("redelivered after acknowledgement: {key:?}"));
        }
        match self.ids.get(key) {
            Some(known) if *known == id => {}
            Some(known) => self.report(&format!("duplicate: {key:?} as {known} and as {id}")),
            None => self.on_first_delivery(key, id),
        }
    }

    fn on_first_delivery(&mut self, key: &MessageKey, id: u64) {
        if id <= self.newest_id {
            self.report(&format!("order: {key:?} with id {id} was first delivered after id {}", self.newest_id));
        }
        let newest = self.newest_of_source.insert(key.0.clone(), key.1);
        if newest.is_some_and(|newest| newest >= key.1) {
            self.report(&format!("order of the source: {key:?} came after {newest:?}"));
        }
        self.newest_id = self.newest_id.max(id);
        self.ids.insert(key.clone(), id);
    }

    fn on_kill(&mut self, at: Instant) {
        for (key, written) in self.acknowledged.drain() {
            if at.duration_since(written) >= ACK_DURABLE_AFTER {
                self.durably_acked.insert(key);
            }
        }
    }

    /// Checks that all accepted messages, and no refused ones, were delivered.
    fn check_complete(&mut self, sources: &[Source]) {
        let is_selected = |number: &u64| self.topic == "CrashAll" || measurement_type(*number) == "b";
        let keys = |source: &Source, numbers: &[u64]| -> Vec<MessageKey> {
            numbers.iter().copied().filter(is_selected).map(|number| (source.id.clone(), number)).collect()
        };
        let accepted = sources.iter().flat_map(|source| keys(source, &source.accepted));
        let lost = accepted.filter(|key| !self.ids.contains_key(key)).map(|key| format!("lost: {key:?}"));
        let refused = sources.iter().flat_map(|source| keys(source, &source.refused));
        let unexpected =
            refused.filter(|key| self.ids.contains_key(key)).map(|key| format!("refused but delivered: {key:?}"));
        let found: Vec<_> = lost.chain(unexpected).collect();
        found.iter().for_each(|found| self.report(found));
    }
}

/// Reads until the connection ends. Acknowledges 60 % of the messages at once, 30 % later in random order, and 10 %
/// never.
async fn consume(mut consumer: Consumer, mut checker: DeliveryChecker, mut rng: SeededRng) -> DeliveryChecker {
    let mut last_id = 0;
    let mut delayed: Vec<(MessageKey, Frame)> = Vec::new();
    while let Some(frame) = consumer.try_next().await {
        let key = message_key(&frame);
        checker.on_delivery(&key, frame.message_id(), last_id);
        last_id = frame.message_id();
        let due = match rng.below(10) {
            0 => None,
            1..4 => {
                delayed.push((key, frame));
                let any = usize::try_from(rng.below(delayed.len() as u64)).unwrap();
                (delayed.len() > 20).then(|| delayed.swap_remove(any))
            }
            _ => Some((key, frame)),
        };
        if let Some((key, frame)) = due {
            if !consumer.try_ack(&frame).await {
                break;
            }
            checker.acknowledged.insert(key, Instant::now());
        }
    }
    checker
}

/// Acknowledges everything up to the message from the device `last`.
async fn drain(mut consumer: Consumer, mut checker: DeliveryChecker, last: &str) -> DeliveryChecker {
    let mut last_id = 0;
    loop {
        let frame = consumer.receive().await;
        let key = message_key(&frame);
        checker.on_delivery(&key, frame.message_id(), last_id);
        last_id = frame.message_id();
        if key.0 == last {
            consumer.close().await;
            return checker;
        }
    }
}

/// The known state of a short-lived consumer.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TempConsumerState {
    Unknown,
    Subscribed,
    Unsubscribed,
}

struct CrashTest {
    gateway: Gateway,
    rng: SeededRng,
    sources: Vec<Source>,
    /// A device whose only message marks the end of the test.
    end_marker: String,
    checkers: Vec<DeliveryChecker>,
    temp_consumers: Vec<(String, TempConsumerState)>,
    violations: Vec<String>,
    /// Extra bytes in each measurement.
    padding: usize,
    /// Consumers with this name do not connect.
    offline: Option<&'static str>,
}

/// The tasks that run until the gateway is killed.
struct Load {
    consumers: JoinSet<DeliveryChecker>,
    producers: JoinSet<(Vec<Source>, Instant)>,
}

impl CrashTest {
    /// Creates two topics: one with all messages, and one with a single type, whose messages pass through a filter and
    /// a transform.
    async fn new(builder: GatewayBuilder) -> Self {
        let gateway = builder.start().await;
        let mut sources = Vec::new();
        for number in 0..PRODUCERS * SOURCES_PER_PRODUCER {
            let id = gateway.device("source").await;
            gateway.subscribe(&filtered_subscription(&id)).await;
            let mode = if number % 2 == 0 { "TRANSIENT" } else { "PERSISTENT" };
            sources.push(Source { id, mode, next: 1, accepted: Vec::new(), refused: Vec::new() });
        }
        let end_marker = gateway.device("last").await;
        gateway.subscribe(&filtered_subscription(&end_marker)).await;
        gateway.subscribe(&tenant_subscription("CrashAll", &["measurements"])).await;
        let checkers = [("CrashAll", "one"), ("CrashAll", "two"), ("CrashB", "one")];
        let checkers = checkers.map(|(topic, name)| DeliveryChecker::new(topic, name)).into();
        let (temp_consumers, violations) = (Vec::new(), Vec::new());
        Self {
            gateway,
            rng: SeededRng::new(SEED_VAR),
            sources,
            end_marker,
            checkers,
            temp_consumers,
            violations,
            padding: 0,
            offline: None,
        }
    }

    /// Runs load, and kills the gateway in the middle of it.
    async fn round(&mut self) {
        self.round_with(|| ()).await;
    }

    /// Like [`CrashTest::round`], but calls `halfway` in the middle of the load.
    async fn round_with(&mut self, halfway: impl FnOnce()) {
        let half = Duration::from_millis(150 + self.rng.below(450));
        let load = self.start_load().await;
        let _ = tokio::time::timeout(half, self.churn_consumers()).await;
        halfway();
        let _ = tokio::time::timeout(half, self.churn_consumers()).await;
        self.gateway.kill9();
        self.join_load(load).await;
        self.gateway.start_process().await;
        self.check_temp_consumers().await;
    }

    async fn start_load(&mut self) -> Load {
        let mut load = Load { consumers: JoinSet::new(), producers: JoinSet::new() };
        let offline = self.offline;
        for checker in self.checkers.extract_if(.., |checker| offline != Some(checker.name)) {
            let consumer = self.gateway.consumer(checker.topic, checker.name).await;
            load.consumers.spawn(consume(consumer, checker, self.rng.split()));
        }
        let producer = self.gateway.producer();
        while !self.sources.is_empty() {
            let assigned = self.sources.split_off(self.sources.len() - SOURCES_PER_PRODUCER);
            load.producers.spawn(produce(producer.clone(), assigned, self.padding));
        }
        load
    }

    /// Collects the tasks after a kill, and marks the acknowledgements that must have survived it.
    async fn join_load(&mut self, load: Load) {
        let mut last_alive = None;
        for (sources, last) in load.producers.join_all().await {
            self.sources.extend(sources);
            last_alive = last_alive.max(Some(last));
        }
        self.checkers.extend(load.consumers.join_all().await);
        self.checkers.iter_mut().for_each(|checker| checker.on_kill(last_alive.unwrap()));
    }

    /// Until the gateway is down, repeatedly connects a new consumer to the busiest topic, receives one message and
    /// unsubscribes.
    async fn churn_consumers(&mut self) -> Option<()> {
        loop {
            let name = format!("guest{}", self.rng.below(u64::from(u32::MAX)));
            self.temp_consumers.push((name.clone(), TempConsumerState::Unknown));
            let request = json!({"subscription": "CrashAll", "subscriber": name});
            let token = self.gateway.post("/notification2/token", &request).send().await.ok()?;
            let token = token.expect(200).json()["token"].as_str().unwrap().to_owned();
            let mut consumer = self.gateway.try_consumer(&token).await?;
            self.temp_consumers.last_mut().unwrap().1 = TempConsumerState::Subscribed;
            consumer.try_next().await?;
            self.temp_consumers.last_mut().unwrap().1 = TempConsumerState::Unknown;
            let unsubscribe = format!("/notification2/unsubscribe?token={token}");
            self.gateway.call("POST", &unsubscribe).send().await.ok()?.expect(200);
            self.temp_consumers.last_mut().unwrap().1 = TempConsumerState::Unsubscribed;
        }
    }

    /// Checks that exactly the expected short-lived consumers exist, then unsubscribes them.
    async fn check_temp_consumers(&mut self) {
        let topic = self.gateway.get("/tidegate/v1/topics/persistent/CrashAll").await.expect(200).json();
        let existing: BTreeSet<_> =
            topic["consumers"].as_array().unwrap().iter().map(|consumer| consumer["name"].as_str().unwrap()).collect();
        for (name, known) in std::mem::take(&mut self.temp_consumers) {
            match (known, existing.contains(&*name)) {
                (TempConsumerState::Subscribed, false) => {
                    self.violations.push(format!("connected but missing: {name}"));
                }
                (TempConsumerState::Unsubscribed, true) => {
                    self.violations.push(format!("unsubscribed but still exists: {name}"));
                }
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
        for checker in self.checkers.drain(..) {
            let (consumer, last) = (self.gateway.consumer(checker.topic, checker.name).await, self.end_marker.clone());
            drains.spawn(async move { drain(consumer, checker, &last).await });
        }
        let last = measurement(&self.end_marker, "b", 0);
        eventually("the last message is accepted", async || {
            (self.gateway.post_measurement(&last).await.status == 201).then_some(())
        })
        .await;
        let mut violations = std::mem::take(&mut self.violations);
        for mut checker in drains.join_all().await {
            checker.check_complete(&self.sources);
            violations.append(&mut checker.violations);
            let mut reconnected = self.gateway.reconnect(checker.topic, checker.name).await;
            if !reconnected.drain().await.is_empty() {
                violations.push(format!("{}/{}: redelivered after acknowledgement", checker.topic, checker.name));
            }
        }
        for source in self.sources.iter().filter(|source| source.mode == "PERSISTENT") {
            let stored = self.stored(&source.id).await;
            let lost = source.accepted.iter().filter(|number| !stored.contains(number));
            violations.extend(lost.map(|number| format!("lost from the store: {:?}", (&source.id, number))));
            let unexpected = source.refused.iter().filter(|number| stored.contains(number));
            violations.extend(unexpected.map(|number| format!("refused but stored: {:?}", (&source.id, number))));
        }
        self.gateway.stop().await;
        let data = self.gateway.data_dir().into_os_string().into_string().unwrap();
        let (valid, found, _) = self.gateway.command(&["check", "--data", &data], &[], "check").await;
        if !valid {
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

fn filtered_subscription(source: &str) -> Value {
    let mut subscription = measurement_subscription("CrashB", source);
    subscription["subscriptionFilter"]["typeFilter"] = json!("'b' or 'c'");
    subscription["fragmentsToCopy"] = json!(["c8y_Reading"]);
    subscription
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kill_under_load_loses_nothing_and_preserves_order() {
    let rounds: usize = std::env::var("TIDEGATE_CRASH_ROUNDS").map_or(5, |rounds| rounds.parse().unwrap());
    let mut run = CrashTest::new(Gateway::builder()).await;
    let seed = run.rng.seed();
    for round in 1..=rounds {
        let before = run.accepted();
        run.round().await;
        assert!(run.accepted() > before, "round {round} accepted no messages");
    }
    let accepted = run.accepted();
    assert_no_violations(seed, accepted, &run.finish().await);
}

// With `store.durability = "second"`, accepted messages survive the end of the process even if they were not flushed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kill_loses_no_unflushed_writes() {
    let mut run = CrashTest::new(Gateway::builder().config("[store]\ndurability = 'second'")).await;
    let seed = run.rng.seed();
    for _ in 0..2 {
        run.round().await;
    }
    let accepted = run.accepted();
    assert!(accepted > 0, "no messages were accepted");
    assert_no_violations(seed, accepted, &run.finish().await);
}

#[track_caller]
fn assert_no_violations(seed: u64, accepted: usize, violations: &[String]) {
    let shown = &violations[..violations.len().min(20)];
    assert!(violations.is_empty(), "seed {seed}, {accepted} accepted, {} violations: {shown:#?}", violations.len());
}

/// Tests the checker itself: it must catch a gateway that responds before the commit.
#[cfg(debug_assertions)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn checker_detects_a_response_before_the_commit() {
    let mut run = CrashTest::new(Gateway::builder().env("TIDEGATE_FAULT", "answer-before-commit")).await;
    for _ in 0..10 {
        run.round().await;
    }
    let violations = run.finish().await;
    assert!(violations.iter().any(|violation| violation.contains("lost")), "nothing was lost: {violations:?}");
}

#[tokio::test]
async fn gateway_starts_after_a_kill_during_startup() {
    let mut gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    let mut rng = SeededRng::new(SEED_VAR);
    for _ in 0..5 {
        gateway.kill9();
        let arguments = gateway.serve_arguments();
        let started = crate::harness::ChildProcess::spawn(&arguments, &[], &gateway.path("."), "killed");
        tokio::time::sleep(Duration::from_millis(rng.below(150))).await;
        drop(started);
        gateway.start_process().await;
        eventually("the device exists", async || {
            (gateway.get(&format!("/inventory/managedObjects/{device}")).await.status == 200).then_some(())
        })
        .await;
    }
}
