#![allow(clippy::unwrap_used, reason = "tests")]

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use sqlx::SqlitePool;
use tidegate_base::message::ApiName;
use tidegate_store::{ObjectRow, Statement, Store, Value};

use super::*;
use crate::backlog::quota_errors::FullTopicCause;
use crate::backlog::{BacklogLimits, BodyCache, HeldMetadata, OnFull, TopicMessage, TopicPolicy, TopicRegistry};
use crate::consumer::ConsumerKind;

pub(super) struct TestWriter {
    pub(super) writer: Writer,
    pub(super) topics: TopicRegistry,
    task: tokio::task::JoinHandle<Result<(), StoreError>>,
    pub(super) bodies: BodyCache,
    pub(super) readers: SqlitePool,
    pub(super) clock: Clock,
}

pub(super) const QUOTA: u64 = 1000;
pub(super) const TTL: u64 = 100;

impl TestWriter {
    pub(super) async fn open(dir: &Path) -> Self {
        Self::open_at(dir, Clock::system()).await
    }

    pub(super) async fn open_at(dir: &Path, clock: Clock) -> Self {
        let Store { writer: write_connection, readers, .. } =
            Store::open(dir, &tidegate_base::config::StoreConfig::default()).await.unwrap();
        let limits = BacklogLimits {
            quota_bytes: QUOTA,
            ttl_seconds: TTL,
            cache_bytes: 1 << 20,
            non_persistent_quota_bytes: 100,
            yields_to_history: false,
        };
        let consumers =
            ConsumerLimits { max_topics: 3, max_consumers: 3, group: GroupLimits { window: 10_000, max_members: 2 } };
        let WriterFixture { writer, task, topics, bodies } =
            WriterFixture::start_with(write_connection, &readers, &clock, limits, consumers).await.unwrap();
        Self { writer, topics, task, bodies, readers, clock }
    }

    pub(super) async fn close(self) {
        self.writer.stop().await;
        self.task.await.unwrap().unwrap();
        self.readers.close().await;
    }

    pub(super) async fn attach(
        &self,
        topic: &Arc<TopicKey>,
        consumer: &str,
    ) -> Result<ConsumerConnection, AttachError> {
        let (topic, consumer) = (topic.clone(), consumer.into());
        self.writer
            .attach(AttachRequest {
                topic,
                consumer,
                kind: ConsumerKind::Exclusive,
                member: "".into(),
                is_pipelined: true,
            })
            .await
    }

    pub(super) async fn count(&self, sql: &'static str) -> i64 {
        sqlx::query_scalar(sql).fetch_one(&self.readers).await.unwrap()
    }
}

pub(super) fn key(name: &str) -> Arc<TopicKey> {
    Arc::new(TopicKey { tenant: "t".into(), name: name.into(), non_persistent: false })
}

pub(super) fn message(topic: &Arc<TopicKey>, len: usize) -> TopicMessage {
    TopicMessage {
        topic: topic.clone(),
        slot: 7,
        body: Bytes::from(vec![b'x'; len]),
        record: None,
        held: None,
        missed: None,
    }
}

pub(super) fn held(subscription: u64) -> HeldMetadata {
    HeldMetadata {
        results: Vec::new(),
        record: None,
        subscription,
        step: 0,
        processors: 0,
        arrived_ms: None,
        error: None,
        set_aside: None,
        api: ApiName::new("measurements", 12),
        kind: None,
        time: "".into(),
    }
}

pub(super) fn change_with(messages: Vec<TopicMessage>) -> Change {
    Change { messages, ..Change::default() }
}

pub(super) fn insert_user(name: &str) -> Change {
    let text = |text: &str| Value::Text(text.to_owned());
    let statement = Statement {
        sql: "INSERT INTO user(tenant, name, hash, roles) VALUES (?, ?, ?, ?)",
        values: vec![text("t"), text(name), text(""), text("")],
    };
    Change { statements: vec![statement], ..Change::default() }
}

#[tokio::test]
async fn one_failing_change_does_not_fail_its_batch() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = TestWriter::open(dir.path()).await;
    fixture.writer.commit(insert_user("taken")).await.unwrap();
    let (changes, replies): (Vec<_>, Vec<_>) = (0..64)
        .map(|n| {
            let (reply, result) = oneshot::channel();
            let name = if n == 40 { "taken".to_owned() } else { format!("user{n}") };
            ((insert_user(&name), reply), result)
        })
        .unzip();
    fixture.writer.submit(changes, None).await;
    for (n, reply) in replies.into_iter().enumerate() {
        let expected = if n == 40 { Err(WriteError::Failed) } else { Ok(()) };
        assert_eq!(reply.await.unwrap(), expected, "change {n}");
    }
    assert_eq!(fixture.count("SELECT count(*) FROM user").await, 64);
    fixture.close().await;
}

#[tokio::test]
async fn a_shared_consumer_wakes_only_the_client_that_gets_the_message() {
    use futures_util::FutureExt as _;

    let dir = tempfile::tempdir().unwrap();
    let fixture = TestWriter::open(dir.path()).await;
    let topic = key("a");
    let mut clients = Vec::new();
    for member in ["one", "two"] {
        let request = AttachRequest {
            topic: topic.clone(),
            consumer: "c".into(),
            kind: ConsumerKind::Shared,
            member: member.into(),
            is_pipelined: false,
        };
        clients.push(fixture.writer.attach(request).await.unwrap());
    }
    let mut woken = || Vec::from_iter(clients.iter_mut().map(|client| client.changed().now_or_never().is_some()));
    assert_eq!(woken(), [true, false], "the first client learns of the second");
    fixture.writer.commit(change_with(vec![message(&topic, 10), message(&topic, 10)])).await.unwrap();
    let after_commit = woken();
    assert_ne!(after_commit[0], after_commit[1]);

    let owner = &clients[usize::from(after_commit[1])];
    let first = owner.claim(10, 1000);
    assert_eq!(owner.acknowledge_all(first).len(), 1);
    let after_ack = Vec::from_iter(clients.iter_mut().map(|client| client.changed().now_or_never().is_some()));
    assert_eq!(after_ack, after_commit, "the source's next message");
    drop(clients);
    fixture.close().await;
}

#[tokio::test]
async fn a_chain_ends_at_its_first_failure() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = TestWriter::open(dir.path()).await;
    let mut chain = CommitChain::default();
    let mut batch = Vec::new();
    let mut outcomes = Vec::new();
    for name in ["repeated", "repeated", "valid"] {
        let (link, outcome) = chain.extend();
        batch.push((Change { link: Some(link), ..insert_user(name) }, oneshot::channel().0));
        outcomes.push(outcome);
    }
    batch.push((insert_user("unrelated"), oneshot::channel().0));
    fixture.writer.submit(batch, None).await;
    for (outcome, is_committed) in outcomes.into_iter().zip([true, false, false]) {
        assert_eq!(outcome.await.is_ok(), is_committed);
    }
    assert!(chain.is_broken());

    // A change that never reaches the writer fails only those behind it.
    let mut chain = CommitChain::default();
    let [before, dropped, after] =
        ["before", "dropped", "after"].map(|name| Change { link: Some(chain.extend().0), ..insert_user(name) });
    drop(dropped);
    assert_eq!(fixture.writer.commit(before).await, Ok(()));
    assert_eq!(fixture.writer.commit(after).await, Err(WriteError::Failed));
    assert_eq!(fixture.count("SELECT count(*) FROM user").await, 3);
    fixture.close().await;
}

#[tokio::test]
async fn full_topic_rejects_messages_but_stores_objects() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = TestWriter::open(dir.path()).await;
    let (full, free) = (key("full"), key("free"));
    let consumer = fixture.attach(&full, "c").await.unwrap();
    let _other = fixture.attach(&free, "c").await.unwrap();
    fixture.writer.commit(change_with(vec![message(&full, 900)])).await.unwrap();
    let change = Change {
        measurements: vec![ObjectRow {
            id: 1,
            tenant: "t".into(),
            source: 2,
            kind: "k".into(),
            time_ms: 3,
            created_ms: 4,
            body: Bytes::from_static(b"\"a\":1"),
            series: 0,
            typed: None,
            current_ms: None,
        }],
        ..change_with(vec![message(&free, 10), message(&full, 60), message(&full, 60)])
    };
    let Err(WriteError::Rejected(rejection)) = fixture.writer.commit(change).await else {
        panic!("the request was not rejected")
    };
    assert_eq!((&rejection.topic, rejection.used, rejection.quota, rejection.needed), (&full, 900, QUOTA, 120));
    assert!(matches!(rejection.cause.unwrap(), FullTopicCause::Consumer { name, .. } if &*name == "c"));
    assert_eq!(fixture.count("SELECT count(*) FROM measurement").await, 1);
    assert_eq!(fixture.count("SELECT count(*) FROM msg").await, 1);
    // With `skip_full`, only the full topic misses the messages.
    let change =
        Change { skip_full: true, ..change_with(vec![message(&full, 101), message(&free, 10), message(&full, 101)]) };
    fixture.writer.commit(change).await.unwrap();
    assert_eq!(fixture.count("SELECT count(*) FROM msg").await, 2);
    // The quota can be used to the last byte, and an acknowledgement frees space.
    fixture.writer.commit(change_with(vec![message(&full, 100)])).await.unwrap();
    assert!(fixture.writer.commit(change_with(vec![message(&full, 1)])).await.is_err());
    let first = consumer.claim(1, 1);
    fixture.writer.acknowledge(consumer.topic().clone(), "c".into(), first).await;
    fixture.writer.commit(change_with(vec![])).await.unwrap();
    fixture.writer.commit(change_with(vec![message(&full, 900)])).await.unwrap();
    fixture.close().await;
}

#[tokio::test]
async fn steady_acknowledgements_do_not_postpone_the_wal_warm_up() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = TestWriter::open(dir.path()).await;
    let topic = key("steady");
    let consumer = fixture.attach(&topic, "c").await.unwrap();
    let wal = dir.path().join("tidegate.db-wal");
    let mut messages = 0;
    while std::fs::metadata(&wal).unwrap().len() < 4 << 20 {
        assert!(messages < 30, "the WAL is still short after {messages} messages");
        fixture.writer.commit(change_with(vec![message(&topic, 10)])).await.unwrap();
        fixture.writer.acknowledge(consumer.topic().clone(), "c".into(), consumer.claim(1, 1)).await;
        messages += 1;
        // At this interval, the writer becomes idle, but an acknowledgement is always waiting for a commit.
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    fixture.close().await;
}

#[tokio::test]
async fn consumers_and_topics_are_bounded() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = TestWriter::open(dir.path()).await;
    let mut connections = Vec::new();
    for consumer in ["a", "b", "c"] {
        connections.push(fixture.attach(&key("one"), consumer).await.unwrap());
    }
    let rejection = |result: Result<ConsumerConnection, AttachError>| result.err().map(|error| error.to_string());
    assert_eq!(
        rejection(fixture.attach(&key("one"), "d").await).unwrap().split(',').next(),
        Some("the queue has 3 consumers")
    );
    assert_eq!(rejection(fixture.attach(&key("one"), "a").await).unwrap(), "the consumer is already connected");
    for topic in ["two", "three"] {
        connections.push(fixture.attach(&key(topic), "a").await.unwrap());
    }
    assert_eq!(
        rejection(fixture.attach(&key("four"), "a").await).unwrap().split(',').next(),
        Some("the tenant has 3 queues with consumers")
    );
    // Removing the last consumer removes the topic.
    assert!(fixture.writer.unsubscribe(key("two"), "a").await.unwrap());
    assert!(!fixture.writer.unsubscribe(key("two"), "a").await.unwrap());
    fixture.attach(&key("four"), "a").await.unwrap();
    fixture.close().await;
}

#[tokio::test]
async fn unsubscribing_deletes_unneeded_messages() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = TestWriter::open(dir.path()).await;
    let topic = key("s");
    let removed = fixture.attach(&topic, "gone").await.unwrap();
    for _ in 0..5 {
        fixture.writer.commit(change_with(vec![message(&topic, 10)])).await.unwrap();
    }
    assert_eq!(fixture.count("SELECT count(*) FROM msg").await, 5);
    assert!(fixture.writer.unsubscribe(topic.clone(), "gone").await.unwrap());
    removed.unsubscribed().cancelled().await;
    assert!(removed.claim(9, 1000).is_empty(), "an unsubscribed connection can claim nothing");
    fixture.writer.commit(insert_user("next")).await.unwrap();
    assert_eq!(fixture.count("SELECT count(*) FROM msg").await, 0);
    fixture.close().await;
}

#[tokio::test]
async fn settings_apply_at_once_and_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = TestWriter::open(dir.path()).await;
    let topic = key("s");
    let _consumer = fixture.attach(&topic, "c").await.unwrap();
    let with_quota = |quota_bytes| TopicSettings { quota_bytes: Some(quota_bytes), ..TopicSettings::default() };
    let tenant = TopicSettings {
        ttl_seconds: Some(5),
        on_full: Some(OnFull::Park),
        gap_messages: Some(true),
        ..with_quota(100)
    };
    fixture.writer.set_tenant_settings("t".into(), tenant).await.unwrap();
    assert!(fixture.writer.commit(change_with(vec![message(&topic, 101)])).await.is_err());
    fixture.writer.set_topic_settings(topic.clone(), with_quota(101)).await.unwrap();
    fixture.writer.commit(change_with(vec![message(&topic, 101)])).await.unwrap();
    fixture.writer.set_topic_settings(key("later"), with_quota(7)).await.unwrap();
    fixture.writer.set_topic_settings(key("never"), with_quota(7)).await.unwrap();
    fixture.writer.set_topic_settings(key("never"), TopicSettings::default()).await.unwrap();
    // A quota below the current size drops nothing, but rejects new messages.
    let lower = TopicSettings { on_full: Some(OnFull::Reject), ..with_quota(10) };
    fixture.writer.set_topic_settings(topic.clone(), lower).await.unwrap();
    assert_eq!(fixture.topics.get(&topic).unwrap().bytes(), 101);
    assert!(fixture.writer.commit(change_with(vec![message(&topic, 1)])).await.is_err());
    fixture.close().await;

    let fixture = TestWriter::open(dir.path()).await;
    assert_eq!(fixture.topics.tenant_settings(&"t".into()), tenant);
    assert_eq!(fixture.topics.topic_settings(&topic), lower);
    let policy = TopicPolicy { gap_messages: true, ..TopicPolicy::cumulocity(10, 5) };
    assert_eq!(fixture.topics.policy(&topic), policy);
    assert_eq!(fixture.topics.topic_statistics(&topic).unwrap().policy, policy);
    assert_eq!(
        fixture.topics.policy(&key("later")),
        TopicPolicy { quota_bytes: Some(7), on_full: OnFull::Park, ..policy }
    );
    assert_eq!(fixture.topics.policy(&key("never")).quota_bytes, Some(100));
    fixture.close().await;
}

#[tokio::test]
async fn statistics_are_kept_per_consumer() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = TestWriter::open(dir.path()).await;
    let topic = key("s");
    let (fast, slow) = (fixture.attach(&topic, "fast").await.unwrap(), fixture.attach(&topic, "slow").await.unwrap());
    for len in [10, 20, 30] {
        fixture.writer.commit(change_with(vec![message(&topic, len)])).await.unwrap();
    }
    for id in fast.claim(9, 1000) {
        assert!(fast.acknowledge(id));
        fixture.writer.acknowledge(fast.topic().clone(), "fast".into(), vec![id]).await;
    }
    let ids = slow.claim(2, 1000);
    drop(slow);
    let slow = fixture.attach(&topic, "slow").await.unwrap();
    assert_eq!(slow.claim(9, 1000)[..2], ids);
    assert!(slow.acknowledge(ids[1]));
    fixture.writer.acknowledge(slow.topic().clone(), "slow".into(), vec![ids[1]]).await;
    fixture.writer.commit(Change::default()).await.unwrap();

    let statistics = fixture.topics.topic_statistics(&topic).unwrap();
    assert_eq!((statistics.messages, statistics.bytes, statistics.appended, statistics.delivered), (2, 40, 3, 8));
    assert!(statistics.rate_in > 0.0 && statistics.rate_out > statistics.rate_in);
    let oldest = statistics.oldest_age_ms.unwrap();
    assert!(oldest < 60_000 && statistics.expires_in_ms == Some(TTL * 1_000 - oldest));
    let [fast, slow_now] = &statistics.consumers[..] else { unreachable!() };
    assert_eq!((&*fast.name, fast.clients, fast.backlog_messages, fast.backlog_bytes), ("fast", 1, 0, 0));
    assert_eq!((fast.delivered, fast.redelivered, fast.acknowledged, fast.oldest_age_ms), (3, 0, 3, None));
    assert_eq!((slow_now.backlog_messages, slow_now.backlog_bytes), (2, 40));
    assert_eq!((slow_now.delivered, slow_now.redelivered, slow_now.acknowledged), (5, 2, 1));
    assert!(slow_now.oldest_age_ms.is_some() && slow_now.last_ack_ms.is_some());
    drop(slow);
    fixture.close().await;

    let fixture = TestWriter::open(dir.path()).await;
    let statistics = &fixture.topics.statistics(Some(&"t".into()))[0];
    assert_eq!((statistics.messages, statistics.bytes, statistics.appended), (2, 40, 0));
    let [fast, slow] = &statistics.consumers[..] else { unreachable!() };
    assert_eq!((fast.clients, fast.backlog_messages, fast.backlog_bytes), (0, 0, 0));
    assert_eq!((slow.clients, slow.backlog_messages, slow.backlog_bytes), (0, 2, 40));
    let before = slow_now.last_ack_ms.unwrap();
    assert!((before..before + 60_000).contains(&slow.last_ack_ms.unwrap()), "last_ack_ms should be the commit time");
    assert!(fixture.topics.statistics(Some(&"other".into())).is_empty());
    fixture.close().await;
}

/// Appends `count` messages of ten bytes.
async fn append(fixture: &TestWriter, topic: &Arc<TopicKey>, count: usize) {
    fixture.writer.commit(change_with(vec![message(topic, 10); count])).await.unwrap();
}

pub(super) const NOW: i64 = 1_800_000_000_000;

#[tokio::test]
async fn messages_expire_in_order_for_all_consumers() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = TestWriter::open_at(dir.path(), Clock::manual(NOW)).await;
    let topic = key("s");
    let consumer = fixture.attach(&topic, "c").await.unwrap();
    drop(fixture.attach(&topic, "away").await.unwrap());
    append(&fixture, &topic, 3).await;
    fixture.clock.advance(60_000);
    append(&fixture, &topic, 2).await;
    let ids = consumer.claim(9, 1000);
    assert!(consumer.acknowledge(ids[1]));
    fixture.writer.acknowledge(consumer.topic().clone(), "c".into(), vec![ids[1]]).await;

    fixture.clock.advance(i64::try_from(TTL).unwrap() * 1_000 - 60_000 - 1);
    fixture.writer.commit(Change::default()).await.unwrap();
    assert_eq!(fixture.count("SELECT count(*) FROM msg").await, 5, "not expired yet");
    fixture.clock.advance(1_001);
    fixture.writer.commit(Change::default()).await.unwrap();
    assert_eq!(fixture.count("SELECT count(*) FROM msg").await, 2);
    assert!(!consumer.acknowledge(ids[0]), "a late acknowledgement is ignored");
    assert!(consumer.acknowledge(ids[3]));
    fixture.writer.acknowledge(consumer.topic().clone(), "c".into(), vec![ids[0], ids[3]]).await;
    fixture.writer.commit(Change::default()).await.unwrap();
    let statistics = fixture.topics.topic_statistics(&topic).unwrap();
    assert_eq!((statistics.messages, statistics.bytes), (2, 20));
    let backlogs: Vec<_> = statistics.consumers.iter().map(|c| (c.backlog_messages, c.backlog_bytes)).collect();
    assert_eq!(backlogs, [(2, 20), (1, 10)]);
    drop(consumer);
    fixture.close().await;

    // Downtime counts towards the time to live.
    let fixture = TestWriter::open_at(dir.path(), Clock::manual(NOW + 160_000 + 1)).await;
    assert!(fixture.attach(&topic, "away").await.unwrap().claim(9, 1000).is_empty());
    assert_eq!(fixture.count("SELECT count(*) FROM msg").await, 0);
    assert_eq!(fixture.topics.topic_statistics(&topic).unwrap().bytes, 0);
    fixture.close().await;
}

#[tokio::test]
async fn expiry_is_batched_and_continues_when_idle() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = TestWriter::open_at(dir.path(), Clock::manual(NOW)).await;
    let quota = TopicSettings { quota_bytes: Some(1 << 20), ..TopicSettings::default() };
    fixture.writer.set_tenant_settings("t".into(), quota).await.unwrap();
    for name in ["a", "b"] {
        drop(fixture.attach(&key(name), "c").await.unwrap());
        append(&fixture, &key(name), 1_400).await;
    }
    fixture.clock.advance(200_000);
    fixture.writer.commit(Change::default()).await.unwrap();
    let remaining = fixture.topics.statistics(None).iter().map(|topic| topic.messages).sum::<u64>();
    assert!(
        (800..=1_800).contains(&remaining),
        "{remaining} of 2800 are left, but one or two commits should have deleted 1000 each"
    );
    let mut rounds = 0;
    while fixture.count("SELECT count(*) FROM msg").await > 0 {
        rounds += 1;
        assert!(rounds < 500, "the remaining messages were not deleted");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    fixture.close().await;
}

#[tokio::test]
async fn clock_jumps_do_not_affect_expiry() {
    let dir = tempfile::tempdir().unwrap();
    const YEARS: i64 = 10 * 365 * 86_400_000;
    let topic = key("s");
    let mut wall_ms = NOW;
    let mut fixture = TestWriter::open_at(dir.path(), Clock::manual(wall_ms)).await;
    drop(fixture.attach(&topic, "c").await.unwrap());
    append(&fixture, &topic, 1).await;
    for jump in [YEARS, -YEARS, -NOW, NOW] {
        fixture.clock.jump(jump);
        fixture.clock.advance(2_000);
        wall_ms += jump + 2_000;
        fixture.writer.commit(Change::default()).await.unwrap();
        fixture.close().await;
        fixture = TestWriter::open_at(dir.path(), Clock::manual(wall_ms)).await;
        fixture.writer.commit(Change::default()).await.unwrap();
        assert_eq!(fixture.count("SELECT count(*) FROM msg").await, 1, "{jump}");
    }
    let age = fixture.topics.topic_statistics(&topic).unwrap().oldest_age_ms.unwrap();
    assert_eq!(age, 8_000);
    fixture.clock.jump(-YEARS);
    fixture.clock.advance(100_000);
    fixture.writer.commit(Change::default()).await.unwrap();
    assert_eq!(fixture.count("SELECT count(*) FROM msg").await, 0);
    fixture.close().await;
}

fn settings_with(on_full: OnFull) -> TopicSettings {
    TopicSettings { quota_bytes: Some(100), on_full: Some(on_full), ..TopicSettings::default() }
}

async fn acknowledge(fixture: &TestWriter, consumer: &ConsumerConnection, count: usize) {
    let ids = consumer.claim(count, 1000);
    assert_eq!(ids.len(), count);
    assert!(ids.iter().all(|id| consumer.acknowledge(*id)));
    fixture.writer.acknowledge(consumer.topic().clone(), consumer.consumer_name().into(), ids).await;
}

fn backlog(fixture: &TestWriter, topic: &TopicKey) -> Vec<(u64, bool)> {
    let statistics = fixture.topics.topic_statistics(topic).unwrap();
    statistics.consumers.iter().map(|consumer| (consumer.backlog_messages, consumer.parked)).collect()
}

#[tokio::test]
async fn evict_oldest_frees_just_enough_space() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = TestWriter::open(dir.path()).await;
    let (topic, other) = (key("s"), key("other"));
    fixture.writer.set_topic_settings(topic.clone(), settings_with(OnFull::EvictOldest)).await.unwrap();
    let live = fixture.attach(&topic, "live").await.unwrap();
    drop(fixture.attach(&topic, "slow").await.unwrap());
    drop(fixture.attach(&other, "c").await.unwrap());
    append(&fixture, &topic, 10).await;
    acknowledge(&fixture, &live, 3).await;
    fixture.writer.commit(change_with(vec![message(&topic, 15)])).await.unwrap();
    assert_eq!(
        backlog(&fixture, &topic),
        [(8, false), (9, false)],
        "the live consumer had acknowledged the evicted messages"
    );
    assert_eq!(fixture.topics.topic_statistics(&topic).unwrap().bytes, 95);

    // The request alone exceeds the quota: nothing is evicted, and its other topic gets nothing either.
    let change = change_with(vec![message(&other, 10), message(&topic, 60), message(&topic, 41)]);
    assert!(matches!(fixture.writer.commit(change).await, Err(WriteError::Rejected(_))));
    assert_eq!(fixture.count("SELECT count(*) FROM msg").await, 9);

    // The requests together exceed the quota: later ones evict the messages of earlier ones.
    let (changes, replies): (Vec<_>, Vec<_>) = (0..30)
        .map(|_| {
            let (reply, result) = oneshot::channel();
            ((change_with(vec![message(&topic, 10)]), reply), result)
        })
        .unzip();
    fixture.writer.submit(changes, None).await;
    for reply in replies {
        reply.await.unwrap().unwrap();
    }
    assert_eq!(backlog(&fixture, &topic), [(10, false), (10, false)]);
    assert_eq!(fixture.count("SELECT sum(length(body)) FROM msg").await, 100);
    assert_eq!(live.claim(99, 1000).len(), 10, "evicted messages in flight leave the window");
    drop(live);
    fixture.close().await;
}

#[tokio::test]
async fn park_drops_the_slowest_consumer_until_it_connects() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = TestWriter::open(dir.path()).await;
    let topic = key("s");
    fixture.writer.set_topic_settings(topic.clone(), settings_with(OnFull::Park)).await.unwrap();
    let live = fixture.attach(&topic, "live").await.unwrap();
    drop(fixture.attach(&topic, "slow").await.unwrap());
    append(&fixture, &topic, 10).await;
    acknowledge(&fixture, &live, 9).await;
    append(&fixture, &topic, 2).await;
    assert_eq!(backlog(&fixture, &topic), [(3, false), (0, true)]);
    assert_eq!(fixture.topics.topic_statistics(&topic).unwrap().bytes, 30, "only needed messages count");
    fixture.writer.commit(Change::default()).await.unwrap();
    assert_eq!(fixture.count("SELECT count(*) FROM msg").await, 3);
    drop(live);
    fixture.close().await;

    let fixture = TestWriter::open(dir.path()).await;
    assert_eq!(backlog(&fixture, &topic), [(3, false), (0, true)]);
    append(&fixture, &topic, 1).await;
    let slow = fixture.attach(&topic, "slow").await.unwrap();
    assert!(slow.claim(9, 1000).is_empty());
    append(&fixture, &topic, 1).await;
    assert_eq!(backlog(&fixture, &topic), [(5, false), (1, false)]);
    assert_eq!(slow.claim(9, 1000).len(), 1);
    // Now `live` lags most, so the first append parks it. The second append also drops the backlog of `slow`, which is
    // connected and continues at once.
    append(&fixture, &topic, 7).await;
    assert_eq!(backlog(&fixture, &topic), [(0, true), (8, false)]);
    append(&fixture, &topic, 9).await;
    assert_eq!(backlog(&fixture, &topic), [(0, true), (9, false)]);
    assert_eq!(slow.claim(99, 1000).len(), 9);
    drop(slow);
    append(&fixture, &topic, 2).await;
    assert_eq!(backlog(&fixture, &topic), [(0, true), (0, true)], "all consumers are parked, so nothing is stored");
    append(&fixture, &topic, 99 / 10).await;
    fixture.writer.commit(Change::default()).await.unwrap();
    assert_eq!(fixture.count("SELECT count(*) FROM msg").await, 0);
    fixture.close().await;
}

/// Claims all messages. Returns their ids, and a summary of each: the length of a message, or the contents of a gap.
async fn claim_all(fixture: &TestWriter, consumer: &ConsumerConnection) -> (Vec<u64>, Vec<String>) {
    let ids = consumer.claim(99, 10_000);
    let bodies = consumer.read(&ids, &fixture.bodies).await.unwrap();
    assert_eq!(bodies.iter().map(|(id, _)| *id).collect::<Vec<_>>(), ids);
    let summarize = |(_, body): (u64, Bytes)| match std::str::from_utf8(&body).unwrap().strip_prefix("/t/gap/") {
        Some(gap) => {
            let (header, body) = gap.split_once("\n\n").unwrap();
            let body: serde_json::Value = serde_json::from_str(body).unwrap();
            let (from, to) = (body["from"].as_str().unwrap(), body["to"].as_str().unwrap());
            let seconds = |text| (tidegate_base::time::timestamps::parse(text).unwrap() - NOW) / 1_000;
            let [missed, reason] = ["missed", "reason"].map(|name| body[name].to_string());
            format!("{} {missed} {reason} {}-{}", header.replace('\n', " "), seconds(from), seconds(to))
        }
        None => body.len().to_string(),
    };
    (ids, bodies.into_iter().map(summarize).collect())
}

async fn acknowledge_ids(fixture: &TestWriter, consumer: &ConsumerConnection, ids: &[u64]) {
    for id in ids {
        assert!(consumer.acknowledge(*id));
    }
    fixture.writer.acknowledge(consumer.topic().clone(), consumer.consumer_name().into(), ids.to_vec()).await;
    fixture.writer.commit(Change::default()).await.unwrap();
}

#[tokio::test]
async fn dropped_message_is_not_lost_if_its_acknowledgement_is_late_or_uncommitted() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = TestWriter::open_at(dir.path(), Clock::manual(NOW)).await;
    let topic = key("s");
    let with_gaps = TopicSettings { gap_messages: Some(true), ..settings_with(OnFull::EvictOldest) };
    fixture.writer.set_topic_settings(topic.clone(), with_gaps).await.unwrap();
    let lost = |fixture: &TestWriter| fixture.topics.losses().list(None)[0].1.count;
    let live = fixture.attach(&topic, "live").await.unwrap();
    append(&fixture, &topic, 10).await;
    let ids = live.claim(4, usize::MAX);
    assert!(live.acknowledge(ids[0]), "the writer does not learn of this acknowledgement");
    append(&fixture, &topic, 6).await;
    assert_eq!(lost(&fixture), 5);
    for _ in 0..2 {
        live.acknowledge(ids[1]);
        assert_eq!(lost(&fixture), 4);
    }
    assert_eq!(claim_all(&fixture, &live).await.1[0], "live CREATE 4 \"evicted\" 0-0");
    drop(live);
    fixture.close().await;

    let fixture = TestWriter::open_at(dir.path(), Clock::manual(NOW)).await;
    assert_eq!(lost(&fixture), 4, "a stop saves the corrected count");
    fixture.close().await;
}

#[tokio::test]
async fn gap_precedes_newer_messages() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = TestWriter::open_at(dir.path(), Clock::manual(NOW)).await;
    let topic = key("s");
    let with_gaps = TopicSettings { gap_messages: Some(true), ..settings_with(OnFull::EvictOldest) };
    fixture.writer.set_topic_settings(topic.clone(), with_gaps).await.unwrap();
    let live = fixture.attach(&topic, "live").await.unwrap();
    drop(fixture.attach(&topic, "away").await.unwrap());
    for _ in 0..10 {
        append(&fixture, &topic, 1).await;
        fixture.clock.advance(1_000);
    }
    let (ids, _) = claim_all(&fixture, &live).await;
    acknowledge_ids(&fixture, &live, &[ids[0], ids[2]]).await;
    append(&fixture, &topic, 4).await;
    // `live` had acknowledged two of the four evicted messages, and `away` none. Newer messages stay, including those
    // in flight.
    let (gap, summaries) = claim_all(&fixture, &live).await;
    assert_eq!(summaries, ["live CREATE 2 \"evicted\" 1-3", "10", "10", "10", "10"]);
    assert!(!live.acknowledge(ids[3]), "a late acknowledgement of the lost message does not match its gap");
    // While that gap is in flight, further losses create a new one.
    append(&fixture, &topic, 2).await;
    let (next, summaries) = claim_all(&fixture, &live).await;
    assert_eq!(summaries, ["live CREATE 2 \"evicted\" 4-5", "10", "10"]);
    acknowledge_ids(&fixture, &live, &[gap[0]]).await;
    assert_eq!(fixture.count("SELECT count(*) FROM gap").await, 2, "one per consumer");
    assert_eq!(fixture.count("SELECT sum(length(body)) FROM msg").await, 100, "gaps do not count towards the quota");
    drop(live);
    fixture.close().await;

    let fixture = TestWriter::open_at(dir.path(), Clock::manual(NOW + 10_000)).await;
    let away = fixture.attach(&topic, "away").await.unwrap();
    let (ids, summaries) = claim_all(&fixture, &away).await;
    assert_eq!(summaries[..2], ["away CREATE 6 \"evicted\" 0-5", "10"], "the gap grew until it was delivered");
    assert!(ids[1..].iter().all(|id| *id > crate::backlog::message_id(ids[0])), "ids increase");
    let live = fixture.attach(&topic, "live").await.unwrap();
    assert_eq!(claim_all(&fixture, &live).await.0[0], next[0], "an unacknowledged gap is redelivered");
    acknowledge_ids(&fixture, &away, &ids[..1]).await;
    // Expiry also creates a gap.
    fixture.clock.advance(1_000_000);
    fixture.writer.commit(Change::default()).await.unwrap();
    assert_eq!(claim_all(&fixture, &away).await.1, ["away CREATE 10 \"expired\" 6-10"]);
    assert!(fixture.writer.unsubscribe(topic.clone(), "live").await.unwrap());
    assert_eq!(fixture.count("SELECT count(*) FROM gap").await, 1);
    drop((away, live));
    fixture.close().await;
}

#[tokio::test]
async fn parked_consumer_gets_a_gap_for_all_missed_messages() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = TestWriter::open_at(dir.path(), Clock::manual(NOW)).await;
    let topic = key("s");
    fixture.writer.set_topic_settings(topic.clone(), settings_with(OnFull::Park)).await.unwrap();
    fixture.topics.set_gap_messages_callback(|topic| &*topic.name == "s");
    drop(fixture.attach(&topic, "away").await.unwrap());
    let live = fixture.attach(&topic, "live").await.unwrap();
    append(&fixture, &topic, 10).await;
    acknowledge(&fixture, &live, 10).await;
    fixture.clock.advance(5_000);
    append(&fixture, &topic, 2).await;
    fixture.clock.advance(5_000);
    append(&fixture, &topic, 1).await;
    drop(live);
    fixture.close().await;
    let fixture = TestWriter::open_at(dir.path(), Clock::manual(NOW + 10_000)).await;
    fixture.topics.set_gap_messages_callback(|topic| &*topic.name == "s");
    append(&fixture, &topic, 1).await;
    let away = fixture.attach(&topic, "away").await.unwrap();
    append(&fixture, &topic, 1).await;
    assert_eq!(claim_all(&fixture, &away).await.1, ["away CREATE 14 \"parked\" 0-10", "10"]);
    drop(away);
    fixture.close().await;
}

#[tokio::test]
async fn no_gap_messages_by_default() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = TestWriter::open(dir.path()).await;
    let topic = key("s");
    fixture.writer.set_topic_settings(topic.clone(), settings_with(OnFull::EvictOldest)).await.unwrap();
    let consumer = fixture.attach(&topic, "c").await.unwrap();
    append(&fixture, &topic, 10).await;
    append(&fixture, &topic, 10).await;
    assert_eq!(claim_all(&fixture, &consumer).await.1, ["10"; 10]);
    assert_eq!(fixture.count("SELECT count(*) FROM gap").await, 0);
    drop(consumer);
    fixture.close().await;
}
