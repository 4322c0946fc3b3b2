//! Compares the backlog with a simple model, under random requests, acknowledgements, policies, expiry, connections and
//! restarts.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::tests::{NOW, TestWriter, change_with, key, message};
use super::*;
use crate::backlog::{OnFull, TopicMessage, message_id};

const TTL_MS: i64 = super::tests::TTL.cast_signed() * 1_000;

#[derive(Clone, Debug)]
enum ModelStep {
    /// Requests that are queued together. Each message is (topic, length, held).
    Append(Vec<Vec<(usize, usize, bool)>>),
    /// Releases the oldest held messages with these new lengths. `None` drops one.
    Release(usize, Vec<Option<usize>>),
    Connect(usize, usize),
    Disconnect(usize, usize),
    /// (topic, consumer, count, index): claims `count` messages or, if that is 0, acknowledges the one in flight at
    /// `index`.
    ClaimOrAcknowledge(usize, usize, usize, usize),
    Unsubscribe(usize, usize),
    Policy(usize, OnFull, u64),
    AdvanceClock(i64),
    Restart,
}

fn step() -> impl Strategy<Value = ModelStep> {
    let (topic, consumer) = (0usize..2, 0usize..3);
    let request = prop::collection::vec((0usize..2, 1usize..60, prop::bool::weighted(0.25)), 1..4);
    let releases = prop::collection::vec(prop::option::weighted(0.7, 1usize..90), 1..4);
    let on_full = prop::sample::select(vec![OnFull::Reject, OnFull::EvictOldest, OnFull::Park]);
    prop_oneof![
        12 => prop::collection::vec(request, 1..5).prop_map(ModelStep::Append),
        4 => (topic.clone(), releases).prop_map(|(t, releases)| ModelStep::Release(t, releases)),
        5 => (topic.clone(), consumer.clone()).prop_map(|(t, c)| ModelStep::Connect(t, c)),
        2 => (topic.clone(), consumer.clone()).prop_map(|(t, c)| ModelStep::Disconnect(t, c)),
        14 => (topic.clone(), consumer.clone(), 0usize..3, 0usize..60)
            .prop_map(|(t, c, n, i)| ModelStep::ClaimOrAcknowledge(t, c, n, i)),
        1 => (topic.clone(), consumer).prop_map(|(t, c)| ModelStep::Unsubscribe(t, c)),
        3 => (topic, on_full, 50u64..400).prop_map(|(t, on_full, quota)| ModelStep::Policy(t, on_full, quota)),
        3 => (1i64..60).prop_map(|seconds| ModelStep::AdvanceClock(seconds * 1_000)),
        1 => Just(ModelStep::Restart),
    ]
}

#[derive(Clone)]
struct ModelTopic {
    on_full: OnFull,
    quota: u64,
    /// Length and time of each message that a consumer needs.
    messages: BTreeMap<u64, (u64, i64)>,
    /// Length and time of each held message.
    held: BTreeMap<u64, (u64, i64)>,
    consumers: BTreeMap<usize, ModelConsumer>,
}

#[derive(Clone, Default)]
struct ModelConsumer {
    backlog: BTreeSet<u64>,
    parked: bool,
    connected: bool,
    /// Delivered and not acknowledged.
    in_flight: BTreeSet<DeliveredId>,
    /// Number of missed messages, by gap id.
    gaps: BTreeMap<u64, u64>,
}

/// An id, and whether it belongs to a gap.
type DeliveredId = (u64, bool);

impl ModelConsumer {
    /// Records `count` missed messages, the newest of which is `id`.
    fn record_missed(&mut self, id: u64, count: u64) {
        let undelivered_gap = self.gaps.keys().copied().rfind(|id| !self.in_flight.contains(&(*id, true)));
        let (previous_id, missed) =
            undelivered_gap.and_then(|undelivered_gap| self.gaps.remove_entry(&undelivered_gap)).unwrap_or_default();
        self.gaps.insert(previous_id.max(id), missed + count);
    }
}

impl ModelTopic {
    fn new() -> Self {
        Self {
            on_full: OnFull::Reject,
            quota: super::tests::QUOTA,
            messages: BTreeMap::new(),
            held: BTreeMap::new(),
            consumers: BTreeMap::new(),
        }
    }

    fn has_active_consumers(&self) -> bool {
        self.consumers.values().any(|consumer| !consumer.parked)
    }

    fn forget_unneeded(&mut self) {
        self.messages.retain(|id, _| self.consumers.values().any(|consumer| consumer.backlog.contains(id)));
    }

    fn bytes(&self) -> u64 {
        self.messages.values().chain(self.held.values()).map(|(len, _)| len).sum()
    }

    fn oldest(&self) -> Option<(u64, i64)> {
        let firsts = [&self.messages, &self.held].into_iter().filter_map(BTreeMap::first_key_value);
        firsts.map(|(id, (_, created_ms))| (*id, *created_ms)).min()
    }

    /// Drops the oldest message while `should_drop` is true. Each consumer gets one gap for all of them.
    fn drop_oldest(&mut self, should_drop: impl Fn(&Self) -> bool) {
        let mut missed: BTreeMap<usize, (u64, u64)> = BTreeMap::new();
        while should_drop(self)
            && let Some((id, _)) = self.oldest()
        {
            self.messages.remove(&id);
            let held = self.held.remove(&id).is_some();
            for (number, consumer) in &mut self.consumers {
                if consumer.backlog.remove(&id) || held && !consumer.parked {
                    let (last, count) = missed.entry(*number).or_default();
                    (*last, *count) = (id, *count + 1);
                }
            }
        }
        for (number, (last, count)) in missed {
            self.consumers.get_mut(&number).unwrap().record_missed(last, count);
        }
    }

    fn append(&mut self, next_id: &mut u64, len: usize, now_ms: i64) {
        for consumer in self.consumers.values_mut().filter(|consumer| consumer.parked) {
            consumer.record_missed(0, 1);
        }
        if self.has_active_consumers() {
            self.messages.insert(*next_id, (len as u64, now_ms));
            for consumer in self.consumers.values_mut().filter(|consumer| !consumer.parked) {
                consumer.backlog.insert(*next_id);
            }
            *next_id += 1;
        }
    }

    /// Returns false if the policy cannot free `needed` bytes.
    fn free_space(&mut self, needed: u64) -> bool {
        if self.bytes() + needed > self.quota && (self.on_full == OnFull::Reject || needed > self.quota) {
            return false;
        }
        while self.bytes() + needed > self.quota {
            match self.on_full {
                OnFull::EvictOldest | OnFull::Refill => self.drop_oldest(|topic| topic.bytes() + needed > topic.quota),
                _ => {
                    let lagging = self.consumers.values_mut().filter(|consumer| !consumer.backlog.is_empty());
                    let lagging = lagging.min_by_key(|consumer| consumer.backlog.first().copied());
                    // Parking does not free held messages.
                    let Some(consumer) = lagging else { return false };
                    let dropped = std::mem::take(&mut consumer.backlog);
                    consumer.record_missed(*dropped.last().unwrap(), dropped.len() as u64);
                    consumer.parked = !consumer.connected;
                    self.forget_unneeded();
                }
            }
        }
        true
    }

    fn expire(&mut self, now_ms: i64) {
        self.drop_oldest(|topic| topic.oldest().is_some_and(|(_, created_ms)| created_ms + TTL_MS <= now_ms));
    }
}

struct ModelTest {
    dir: tempfile::TempDir,
    /// `None` only during a restart.
    fixture: Option<TestWriter>,
    connections: BTreeMap<(usize, usize), ConsumerConnection>,
    topics: [ModelTopic; 2],
    next_id: u64,
}

fn topic_key(topic: usize) -> Arc<TopicKey> {
    key(&format!("t{topic}"))
}

fn consumer_name(consumer: usize) -> String {
    format!("c{consumer}")
}

impl ModelTest {
    async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let fixture = TestWriter::open_at(dir.path(), Clock::manual(NOW)).await;
        let gaps = TopicSettings { gap_messages: Some(true), ..TopicSettings::default() };
        fixture.writer.set_tenant_settings("t".into(), gaps).await.unwrap();
        Self {
            dir,
            fixture: Some(fixture),
            connections: BTreeMap::new(),
            topics: [ModelTopic::new(), ModelTopic::new()],
            next_id: 1,
        }
    }

    fn fixture(&self) -> &TestWriter {
        self.fixture.as_ref().unwrap()
    }

    async fn run(mut self, steps: Vec<ModelStep>) -> Result<(), TestCaseError> {
        for step in steps {
            self.step(step).await?;
            self.check().await?;
        }
        self.connections.clear();
        self.fixture.take().unwrap().close().await;
        Ok(())
    }

    async fn step(&mut self, step: ModelStep) -> Result<(), TestCaseError> {
        match step {
            ModelStep::Append(requests) => self.append(requests).await?,
            ModelStep::Release(topic, releases) => self.release(topic, releases).await,
            ModelStep::Connect(topic, consumer) => self.connect(topic, consumer).await,
            ModelStep::Disconnect(topic, consumer) => {
                if self.connections.remove(&(topic, consumer)).is_some() {
                    let consumer = self.topics[topic].consumers.get_mut(&consumer).unwrap();
                    (consumer.connected, consumer.in_flight) = (false, BTreeSet::new());
                }
            }
            ModelStep::ClaimOrAcknowledge(topic, consumer, max_messages, index) => {
                self.claim_or_acknowledge(topic, consumer, max_messages, index).await?;
            }
            ModelStep::Unsubscribe(topic, consumer) => {
                let removed =
                    self.fixture().writer.unsubscribe(topic_key(topic), &consumer_name(consumer)).await.unwrap();
                prop_assert_eq!(removed, self.topics[topic].consumers.remove(&consumer).is_some());
                self.connections.remove(&(topic, consumer));
                self.topics[topic].forget_unneeded();
                if self.topics[topic].consumers.is_empty() {
                    self.topics[topic].held.clear();
                }
            }
            ModelStep::Policy(topic, on_full, quota) => {
                let settings =
                    TopicSettings { quota_bytes: Some(quota), on_full: Some(on_full), ..TopicSettings::default() };
                self.fixture().writer.set_topic_settings(topic_key(topic), settings).await.unwrap();
                (self.topics[topic].on_full, self.topics[topic].quota) = (on_full, quota);
            }
            ModelStep::AdvanceClock(ms) => self.fixture().clock.advance(ms),
            ModelStep::Restart => {
                self.connections.clear();
                for consumer in self.topics.iter_mut().flat_map(|topic| topic.consumers.values_mut()) {
                    (consumer.connected, consumer.in_flight) = (false, BTreeSet::new());
                }
                let clock = self.fixture().clock.clone();
                self.fixture.take().unwrap().close().await;
                self.fixture = Some(TestWriter::open_at(self.dir.path(), clock).await);
            }
        }
        Ok(())
    }

    async fn append(&mut self, requests: Vec<Vec<(usize, usize, bool)>>) -> Result<(), TestCaseError> {
        let to_message = |(topic, len, held): &(usize, usize, bool)| TopicMessage {
            held: held.then(|| super::tests::held(7)),
            ..message(&topic_key(*topic), *len)
        };
        let change = |request: &Vec<_>| change_with(request.iter().map(to_message).collect());
        let (changes, replies): (Vec<_>, Vec<_>) = requests
            .iter()
            .map(|request| {
                let (reply, result) = oneshot::channel();
                ((change(request), reply), result)
            })
            .unzip();
        self.fixture().writer.submit(changes, None).await;
        for (request, reply) in requests.into_iter().zip(replies) {
            let reply = reply.await.unwrap();
            let mut after = self.topics.clone();
            let mut fits = true;
            for topic in (0..2).filter(|topic| self.topics[*topic].has_active_consumers()) {
                let needed = request.iter().filter(|(t, ..)| *t == topic).map(|(_, len, _)| *len as u64).sum();
                fits = fits && (needed == 0 || after[topic].free_space(needed));
            }
            prop_assert_eq!(reply.is_ok(), fits, "{:?}", reply);
            if !fits {
                continue;
            }
            self.topics = after;
            let now_ms = self.fixture().clock.now_ms();
            for (topic, len, held) in request {
                let topic = &mut self.topics[topic];
                if held && topic.has_active_consumers() {
                    topic.held.insert(self.next_id, (len as u64, now_ms));
                    self.next_id += 1;
                } else {
                    topic.append(&mut self.next_id, len, now_ms);
                }
            }
        }
        Ok(())
    }

    async fn release(&mut self, topic: usize, releases: Vec<Option<usize>>) {
        let Some(real_topic) = self.fixture().topics.get(&topic_key(topic)) else { return };
        let now_ms = self.fixture().clock.now_ms();
        let mut held_releases = Vec::new();
        for (id, len) in self.topics[topic].held.clone().into_keys().zip(releases) {
            held_releases.push(HeldRelease {
                id,
                body: len.map(|len| vec![b'y'; len].into()),
                held: None,
                record: None,
            });
            self.topics[topic].held.remove(&id);
            if let Some(len) = len {
                self.topics[topic].append(&mut self.next_id, len, now_ms);
            }
        }
        self.fixture().writer.release(real_topic.clone(), held_releases.clone()).await.unwrap();
        // Releasing the same messages again has no effect.
        self.fixture().writer.release(real_topic, held_releases).await.unwrap();
    }

    async fn connect(&mut self, topic: usize, consumer: usize) {
        if !self.connections.contains_key(&(topic, consumer)) {
            let connection = self.fixture().attach(&topic_key(topic), &consumer_name(consumer)).await.unwrap();
            self.connections.insert((topic, consumer), connection);
            let consumer = self.topics[topic].consumers.entry(consumer).or_default();
            (consumer.connected, consumer.parked) = (true, false);
        }
    }

    async fn claim_or_acknowledge(
        &mut self,
        topic: usize,
        consumer: usize,
        max_messages: usize,
        index: usize,
    ) -> Result<(), TestCaseError> {
        let Some(connection) = self.connections.get(&(topic, consumer)) else { return Ok(()) };
        let model = &self.topics[topic].consumers[&consumer];
        if max_messages > 0 || model.in_flight.is_empty() {
            let mut expected: Vec<DeliveredId> = model.backlog.iter().map(|id| (*id, false)).collect();
            expected.extend(model.gaps.keys().map(|id| (*id, true)));
            expected.retain(|delivered| !model.in_flight.contains(delivered));
            expected.sort_unstable();
            expected.truncate(max_messages);
            let ids = connection.claim(max_messages, usize::MAX);
            let claimed: Vec<DeliveredId> = ids.iter().map(|id| (message_id(*id), message_id(*id) != *id)).collect();
            prop_assert_eq!(&claimed, &expected);
            for ((_, body), (id, is_gap)) in
                connection.read(&ids, &self.fixture().bodies).await.unwrap().iter().zip(&claimed)
            {
                if *is_gap {
                    let missed = format!("{{\"missed\":{},", model.gaps[id]);
                    prop_assert!(
                        String::from_utf8_lossy(body).contains(&missed),
                        "{:?} does not contain {}",
                        body,
                        missed
                    );
                }
            }
            self.topics[topic].consumers.get_mut(&consumer).unwrap().in_flight.extend(claimed);
            return Ok(());
        }
        let (id, is_gap) = *model.in_flight.iter().nth(index % model.in_flight.len()).unwrap();
        let delivered = if is_gap { id | 1 << 63 } else { id };
        let accepted = connection.acknowledge(delivered);
        self.fixture()
            .writer
            .acknowledge(connection.topic().clone(), consumer_name(consumer).as_str().into(), vec![delivered])
            .await;
        let model = self.topics[topic].consumers.get_mut(&consumer).unwrap();
        model.in_flight.remove(&(id, is_gap));
        let was_needed = if is_gap { model.gaps.remove(&id).is_some() } else { model.backlog.remove(&id) };
        prop_assert_eq!(accepted, was_needed, "only messages in the backlog can be acknowledged");
        self.topics[topic].forget_unneeded();
        Ok(())
    }

    /// Checks that memory, disk and the model agree.
    async fn check(&mut self) -> Result<(), TestCaseError> {
        let Self { fixture: Some(fixture), topics, .. } = self else { unreachable!() };
        // Garbage is deleted by the next commit.
        for _ in 0..2 {
            fixture.writer.commit(Change::default()).await.unwrap();
        }
        let now_ms = fixture.clock.now_ms();
        for (index, topic) in topics.iter_mut().enumerate() {
            topic.expire(now_ms);
            let Some(statistics) = fixture.topics.topic_statistics(&topic_key(index)) else {
                prop_assert!(topic.consumers.is_empty());
                continue;
            };
            let row = fixture.topics.get(&topic_key(index)).unwrap().row_id();
            let sql = format!(
                "SELECT coalesce(json_group_array(id), '[]'), coalesce(sum(length(body)), 0) FROM msg WHERE topic = \
                 {row}"
            );
            let (ids, bytes): (String, i64) =
                sqlx::query_as(sqlx::AssertSqlSafe(sql)).fetch_one(&fixture.readers).await.unwrap();
            let ids: BTreeSet<u64> = serde_json::from_str(&ids).unwrap();
            prop_assert_eq!(&ids, &topic.messages.keys().chain(topic.held.keys()).copied().collect());
            prop_assert_eq!((statistics.bytes, statistics.messages), (bytes.cast_unsigned(), ids.len() as u64));
            let held: Vec<_> = statistics.held.values().map(|held| (held.messages, held.bytes)).collect();
            let expected = (topic.held.len() as u64, topic.held.values().map(|(len, _)| len).sum::<u64>());
            prop_assert_eq!(held, if topic.held.is_empty() { vec![] } else { vec![expected] });
            prop_assert_eq!(statistics.bytes, topic.bytes());
            prop_assert_eq!(statistics.consumers.len(), topic.consumers.len());
            for (statistics, (consumer, model)) in statistics.consumers.iter().zip(&topic.consumers) {
                prop_assert_eq!(&*statistics.name, consumer_name(*consumer));
                let bytes: u64 = model.backlog.iter().map(|id| topic.messages[id].0).sum();
                prop_assert_eq!(
                    (statistics.backlog_messages, statistics.backlog_bytes, statistics.parked),
                    (model.backlog.len() as u64, bytes, model.parked)
                );
            }
        }
        Ok(())
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// Checks these properties, also across restarts:
    ///
    /// - A consumer gets, in order, every message that it has not acknowledged and that was not dropped.
    /// - Gaps report how many messages were dropped.
    /// - No consumer gets a held message before it is released.
    /// - The byte counts match the stored bytes.
    /// - A request is appended completely or not at all.
    /// - No unneeded message stays stored.
    #[test]
    fn memory_disk_and_model_agree(steps in prop::collection::vec(step(), 1..60)) {
        let test = async { ModelTest::new().await.run(steps).await };
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(test)?;
    }
}

// If the newest message is held and then dropped, no row records its id. The id must not be reused after a restart.
#[tokio::test]
async fn id_of_a_dropped_held_message_is_not_reused() {
    let append = |held| ModelStep::Append(vec![vec![(1, 1, held)]]);
    let steps = vec![
        ModelStep::Connect(1, 0),
        append(true),
        ModelStep::Release(1, vec![None]),
        ModelStep::Restart,
        append(false),
    ];
    ModelTest::new().await.run(steps).await.unwrap();
}

// Dropping a held message creates a gap older than the one in flight. Later losses must merge into that older gap, in
// the same commit or a later one.
#[tokio::test]
async fn gap_older_than_one_in_flight_still_grows() {
    let append = |len, held| ModelStep::Append(vec![vec![(0, len, held)]]);
    let steps = vec![
        ModelStep::Connect(0, 0),
        ModelStep::Policy(0, OnFull::Park, 100),
        append(30, true),
        append(50, false),
        append(50, false),
        ModelStep::ClaimOrAcknowledge(0, 0, 2, 0),
        ModelStep::Policy(0, OnFull::EvictOldest, 100),
        append(40, false),
        append(40, false),
        ModelStep::ClaimOrAcknowledge(0, 0, 2, 0),
    ];
    ModelTest::new().await.run(steps).await.unwrap();
}
