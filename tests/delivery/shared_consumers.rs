//! Shared consumers: clients that divide the messages of a topic by their source (Notifications 2.0, "Shared consumer
//! tokens").

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, Instant};

use serde_json::json;

use crate::harness::{
    Consumer, Frame, Gateway, drain_all, eventually, measurement, measurement_subscription, receive_shared,
    upgrade_status, value_of,
};

/// A gateway with devices whose measurements go to the topic `Sub1`, and a token for its shared consumer `crew`.
struct SharedConsumerFixture {
    gateway: Gateway,
    devices: Vec<String>,
    token: String,
}

impl SharedConsumerFixture {
    async fn new(count: usize, config: &str) -> Self {
        let gateway = Gateway::with_config(config).await;
        let mut devices = Vec::new();
        for _ in 0..count {
            let device = gateway.device("pump").await;
            gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
            devices.push(device);
        }
        let token = gateway.shared_token("Sub1", "crew").await;
        Self { gateway, devices, token }
    }

    async fn connect_member(&self, name: &str) -> Consumer {
        self.gateway.shared_consumer(&self.token, name).await.unwrap()
    }

    /// Connects a member as soon as the previous connection with its name has closed.
    async fn reconnect_member(&self, name: &str) -> Consumer {
        eventually("the previous connection has closed", async || {
            self.gateway.shared_consumer(&self.token, name).await.ok()
        })
        .await
    }

    /// Posts one measurement with this value for each device.
    async fn measure(&self, value: u64) {
        let all: Vec<_> = self.devices.iter().map(|device| measurement(device, "t", value)).collect();
        self.gateway.post("/measurement/measurements", &json!({"measurements": all})).await.expect(201);
    }
}

fn source(frame: &Frame) -> String {
    frame.description.rsplit('/').next().unwrap().to_owned()
}

fn sources(frames: &[Frame]) -> BTreeSet<String> {
    frames.iter().map(source).collect()
}

/// The values of each source, in the order of their arrival.
fn by_source(frames: &[Frame]) -> BTreeMap<String, Vec<u64>> {
    let mut values: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for frame in frames {
        values.entry(source(frame)).or_default().push(value_of(&frame.json()));
    }
    values
}

/// Enough devices that each of two or three clients gets some.
const DEVICES: usize = 12;

// Notifications 2.0, "Shared consumer tokens": "Each consumer client receives a non-overlapping subset (share) of the
// notifications […] Collectively, the set receives all." "All notifications for a given id are delivered to the same
// consumer." "They all operate independently."
#[tokio::test]
async fn members_divide_the_sources_and_other_consumers_get_all() {
    let fixture = SharedConsumerFixture::new(DEVICES, "").await;
    let mut members = [
        fixture.connect_member("one").await,
        fixture.connect_member("two").await,
        fixture.connect_member("three").await,
    ];
    let mut exclusive = fixture.gateway.consumer("Sub1", "alone").await;
    let others = fixture.gateway.shared_token("Sub1", "others").await;
    let mut other = fixture.gateway.consumer_with_token(&others).await.unwrap();
    for value in 1..=5 {
        fixture.measure(value).await;
    }
    let mut seen = BTreeSet::new();
    let divided = receive_shared(members.each_mut(), DEVICES * 5).await;
    for (member, share) in members.iter_mut().zip(&divided) {
        member.ack_all(share).await;
        for (source, values) in by_source(share) {
            assert_eq!(values, [1, 2, 3, 4, 5], "all messages of {source}, in order");
            assert!(seen.insert(source), "a source belongs to only one member");
        }
    }
    assert_eq!(seen.len(), DEVICES);
    assert_eq!(drain_all(&mut members).await, []);
    for consumer in [&mut exclusive, &mut other] {
        let frames = consumer.take(DEVICES * 5).await;
        assert!(by_source(&frames).values().all(|values| *values == [1, 2, 3, 4, 5]));
    }
    for member in members {
        member.close().await;
    }
    let mut reconnected = fixture.reconnect_member("one").await;
    assert_eq!(reconnected.drain().await, [], "all messages are acknowledged");
}

// Notifications 2.0, "Shared consumer tokens": collectively the clients receive everything. When a client leaves, its
// unacknowledged messages go to the others immediately, in order and before newer ones.
#[tokio::test]
async fn unacknowledged_messages_of_a_leaving_member_go_to_the_others() {
    let fixture = SharedConsumerFixture::new(DEVICES, "").await;
    let (mut a, mut b) = (fixture.connect_member("a").await, fixture.connect_member("b").await);
    for value in 1..=3 {
        fixture.measure(value).await;
    }
    let [frames_a, frames_b] = receive_shared([&mut a, &mut b], DEVICES * 3).await;
    a.ack_all(&frames_a).await;
    let (sources_of_a, sources_of_b) = (sources(&frames_a), sources(&frames_b));
    assert!(!sources_of_a.is_empty() && !sources_of_b.is_empty() && sources_of_a.is_disjoint(&sources_of_b));
    // b acknowledges the second message of each of its sources.
    for frame in frames_b.iter().filter(|frame| value_of(&frame.json()) == 2) {
        b.ack(frame).await;
    }
    b.ping().await;
    fixture.measure(4).await;
    // Disconnect without a close frame.
    drop(b);
    let taken_over = a.take(sources_of_a.len() + sources_of_b.len() * 3).await;
    for (source, values) in by_source(&taken_over) {
        let expected: &[u64] = if sources_of_b.contains(&source) { &[1, 3, 4] } else { &[4] };
        assert_eq!(values, expected, "{source}");
    }
    assert_eq!(sources(&taken_over).len(), DEVICES);
    assert_eq!(a.drain().await, []);
    let ids: HashMap<_, _> = frames_b.iter().map(|frame| (&frame.body, frame.message_id())).collect();
    for frame in taken_over.iter().filter(|frame| ids.contains_key(&frame.body)) {
        assert_eq!(ids[&frame.body], frame.message_id(), "a redelivered message keeps its id");
    }
}

// Notifications 2.0, "Shared consumer tokens": a single client gets everything; "as additional consumer clients connect
// […] the load is rebalanced". To preserve its order, a source moves only once its messages in flight are acknowledged
// or its old client has disconnected.
#[tokio::test]
async fn source_moves_to_a_new_member_once_nothing_is_in_flight() {
    let fixture = SharedConsumerFixture::new(DEVICES, "").await;
    let (mut a, mut b) = (fixture.connect_member("a").await, fixture.connect_member("b").await);
    fixture.measure(0).await;
    let [frames_a, frames_b] = receive_shared([&mut a, &mut b], DEVICES).await;
    let stayed = sources(&frames_a);
    assert!(!stayed.is_empty() && !frames_b.is_empty());
    a.ack_all(&frames_a).await;
    b.ack_all(&frames_b).await;
    b.close().await;
    fixture.measure(1).await;
    let in_flight = a.take(DEVICES).await;
    let mut b = fixture.reconnect_member("b").await;
    fixture.measure(2).await;
    assert_eq!(sources(&a.take(stayed.len()).await), stayed, "sources that do not move are still delivered");
    assert_eq!(drain_all([&mut a, &mut b]).await, [], "every source that should move has a message in flight");
    let moving: Vec<_> = in_flight.iter().filter(|frame| !stayed.contains(&source(frame))).collect();
    a.ack(moving[0]).await;
    let first = b.next().await;
    assert_eq!((source(&first), value_of(&first.json())), (source(moving[0]), 2), "one source has moved");
    assert_eq!(b.drain().await, []);
    drop(a);
    let rest = b.take((DEVICES - 1) * 2).await;
    for (source, values) in by_source(&rest) {
        let expected: &[u64] = if source == self::source(&first) { &[] } else { &[1, 2] };
        assert_eq!(values, expected, "{source}");
    }
    assert_eq!(sources(&rest).len(), DEVICES - 1);
    assert_eq!(b.drain().await, []);
}

// Notifications 2.0, "Shared consumer tokens": "To keep the messages from a given set of source ids 'sticky' to a
// specific consumer client".
#[tokio::test]
async fn member_name_keeps_its_sources_across_reconnects_and_restarts() {
    let mut fixture = SharedConsumerFixture::new(DEVICES, "").await;
    let mut sources_by_name: HashMap<&str, BTreeSet<String>> = HashMap::new();
    for (round, order) in [["a", "b", "c"], ["c", "a", "b"], ["b", "c", "a"]].into_iter().enumerate() {
        let [one, two, three] = order;
        let mut members =
            [fixture.connect_member(one).await, fixture.connect_member(two).await, fixture.connect_member(three).await];
        fixture.measure(round as u64).await;
        let divided = receive_shared(members.each_mut(), DEVICES).await;
        for ((name, mut member), share) in order.into_iter().zip(members).zip(divided) {
            member.ack_all(&share).await;
            let share = sources(&share);
            assert_eq!(*sources_by_name.entry(name).or_insert_with(|| share.clone()), share, "round {round}, {name}");
            member.close().await;
        }
        fixture.gateway.restart().await;
    }
    assert_eq!(sources_by_name.values().map(BTreeSet::len).sum::<usize>(), DEVICES);
}

// Notifications 2.0, "Notification acknowledgments": the window is per client.
#[tokio::test]
async fn member_that_does_not_acknowledge_blocks_only_its_sources() {
    let fixture = SharedConsumerFixture::new(DEVICES, "[consumer]\nwindow = 20").await;
    let (mut silent, mut busy) = (fixture.connect_member("a").await, fixture.connect_member("b").await);
    for value in 1..=30 {
        fixture.measure(value).await;
    }
    // These include at least one message of each of its sources.
    let mut silent_frames = silent.take(20).await;
    assert_eq!(silent.drain().await, [], "the window is full");
    let blocked = sources(&silent_frames).len();
    let receive = async |consumer: &mut Consumer, count: usize| {
        let mut frames = Vec::new();
        for _ in 0..count {
            frames.push(consumer.receive().await);
        }
        frames
    };
    let busy_values = by_source(&receive(&mut busy, (DEVICES - blocked) * 30).await);
    assert!(busy_values.values().all(|values| *values == (1..=30).collect::<Vec<_>>()), "{busy_values:?}");
    silent.ack_all(&silent_frames).await;
    silent_frames.extend(receive(&mut silent, blocked * 30 - 20).await);
    let silent_frames = by_source(&silent_frames);
    assert!(silent_frames.values().all(|values| *values == (1..=30).collect::<Vec<_>>()), "{silent_frames:?}");
    assert_eq!(busy_values.len() + silent_frames.len(), DEVICES);
    assert_eq!(drain_all([&mut silent, &mut busy]).await, []);
}

// The consumer looks past at most 10,000 messages that are blocked by one client.
#[tokio::test]
async fn look_ahead_is_limited_to_10000_blocked_messages() {
    let fixture = SharedConsumerFixture::new(DEVICES, "").await;
    let (mut silent, mut busy) = (fixture.connect_member("a").await, fixture.connect_member("b").await);
    fixture.measure(0).await;
    let [blocked, busy_frames] = receive_shared([&mut silent, &mut busy], DEVICES).await;
    busy.ack_all(&busy_frames).await;
    let (silent_source, busy_source) = (source(&blocked[0]), source(&busy_frames[0]));
    let post = async |device: &str, values: std::ops::Range<u64>| {
        let all: Vec<_> = values.map(|value| measurement(device, "t", value)).collect();
        fixture.gateway.post("/measurement/measurements", &json!({"measurements": all})).await.expect(201);
    };
    post(&silent_source, 1..5001).await;
    post(&busy_source, 1..2).await;
    assert_eq!(value_of(&busy.receive().await.json()), 1, "delivery continues past 5,000 blocked messages");
    post(&silent_source, 5001..10_001).await;
    post(&busy_source, 2..3).await;
    assert_eq!(busy.drain().await, [], "delivery stops at 10,000 blocked messages");
    drop(silent);
    let mut newest: HashMap<String, u64> = HashMap::new();
    for _ in 0..blocked.len() + 10_001 {
        let frame = busy.receive().await;
        let value = value_of(&frame.json());
        assert!(newest.insert(source(&frame), value).is_none_or(|before| before < value));
    }
    assert_eq!((newest[&silent_source], newest[&busy_source]), (10_000, 2));
}

// Notifications 2.0, "Consumer protocol": `consumer` is "a non blank unique name"; `limits.clients_per_consumer`.
#[tokio::test]
async fn member_names_must_be_valid_and_unique() {
    let fixture = SharedConsumerFixture::new(1, "[limits]\nclients_per_consumer = 3").await;
    let (gateway, token) = (&fixture.gateway, &fixture.token);
    let path = |name: &str| format!("/notification2/consumer/?token={token}&consumer={name}");
    for blank in ["", "%20", "+%09", "%0A"] {
        assert_eq!(upgrade_status(gateway.addr, &path(blank)).await, "HTTP/1.1 400 Bad Request", "{blank:?}");
    }
    for invalid in ["a%00", "a%0Ab", "%7F", &"x".repeat(256)] {
        assert_eq!(upgrade_status(gateway.addr, &path(invalid)).await, "HTTP/1.1 400 Bad Request", "{invalid}");
    }
    gateway.get(&path("%20")).anonymous().await.expect_error(400, "consumer");
    let first = fixture.connect_member("instance1").await;
    assert_eq!(upgrade_status(gateway.addr, &path("instance1")).await, "HTTP/1.1 409 Conflict");
    gateway.shared_consumer(token, &"x".repeat(255)).await.unwrap().close().await;
    // Two clients without a name do not conflict.
    let _two = [gateway.consumer_with_token(token).await.unwrap(), gateway.consumer_with_token(token).await.unwrap()];
    assert_eq!(gateway.shared_consumer(token, "fourth").await.err(), Some(503), "limits.clients_per_consumer");
    first.close().await;
    fixture.reconnect_member("instance1").await;
}

// Shared and exclusive clients cannot be connected at the same time. Once none is connected, the next client decides
// the mode and resumes at the same cursor.
#[tokio::test]
async fn shared_and_exclusive_clients_exclude_each_other() {
    let fixture = SharedConsumerFixture::new(1, "").await;
    let gateway = &fixture.gateway;
    let mut shared = fixture.connect_member("a").await;
    let exclusive = gateway.token("Sub1", "crew").await;
    assert_eq!(gateway.consumer_with_token(&exclusive).await.err(), Some(409));
    fixture.measure(1).await;
    shared.receive().await;
    shared.close().await;
    fixture.measure(2).await;
    let mut alone = gateway.reconnect("Sub1", "crew").await;
    assert_eq!(gateway.shared_consumer(&fixture.token, "a").await.err(), Some(409));
    assert_eq!(value_of(&alone.next().await.json()), 2, "the same cursor");
    alone.close().await;
    let mut shared = fixture.reconnect_member("a").await;
    assert_eq!(value_of(&shared.next().await.json()), 2);
}

// Notifications 2.0, "Shared consumer tokens": they are "a single logical consumer"; "Consumer lifecycle": it ends when
// it is unsubscribed.
#[tokio::test]
async fn one_client_unsubscribes_for_all() {
    let fixture = SharedConsumerFixture::new(DEVICES, "").await;
    for in_band in [true, false] {
        let (mut a, mut b) = (fixture.connect_member("a").await, fixture.connect_member("b").await);
        fixture.measure(1).await;
        if in_band {
            a.send("unsubscribe_subscriber").await;
        } else {
            assert_eq!(fixture.gateway.unsubscribe(&fixture.token).await.expect(200).json(), json!({"result": "DONE"}));
        }
        assert_eq!((a.wait_for_close().await, b.wait_for_close().await), (Some(1000), Some(1000)));
        assert!(fixture.gateway.unsubscribe(&fixture.token).await.status >= 500, "gone");
        let mut fresh = fixture.connect_member("a").await;
        assert_eq!(fresh.drain().await, [], "the new consumer has no backlog");
        fresh.send("unsubscribe_subscriber").await;
        assert_eq!(fresh.wait_for_close().await, Some(1000));
    }
}

// Kills under load. Every measurement that got a 201 reaches one of the clients, in order per source, and no message
// acknowledged well before a kill is redelivered.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kill_with_shared_clients_loses_nothing() {
    const ROUNDS: u64 = 3;
    let mut fixture = SharedConsumerFixture::new(DEVICES, "").await;
    let mut accepted: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    let mut first_deliveries: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    let mut committed_acks: BTreeSet<Message> = BTreeSet::new();
    let mut next = 1;
    for round in 0..=ROUNDS {
        let mut clients = tokio::task::JoinSet::new();
        for name in ["a", "b", "c"] {
            let mut member = fixture.connect_member(name).await;
            clients.spawn(async move {
                let (mut seen, mut acked) = (Vec::new(), Vec::new());
                while let Some(frame) = member.try_next().await {
                    let message = (source(&frame), value_of(&frame.json()));
                    seen.push((Instant::now(), message.clone()));
                    // The last round acknowledges every message, the other rounds two out of three.
                    if (round == ROUNDS || !message.1.is_multiple_of(3)) && member.try_ack(&frame).await {
                        acked.push((message, Instant::now()));
                    }
                }
                (seen, acked)
            });
        }
        let producer = fixture.gateway.producer();
        if round < ROUNDS {
            let mut posts = tokio::task::JoinSet::new();
            for device in fixture.devices.clone() {
                let producer = producer.clone();
                posts.spawn(async move {
                    let mut accepted = Vec::new();
                    let mut number = next;
                    while let Ok(status) = producer.post(&measurement(&device, "t", number), "TRANSIENT").await {
                        assert_eq!(status, 201);
                        accepted.push(number);
                        number += 1;
                    }
                    (device, accepted)
                });
            }
            tokio::time::sleep(Duration::from_millis(700)).await;
            eventually("the producers are running", async || {
                let appended = fixture.gateway.metric("tidegate_messages_appended_total").await;
                (appended >= 10.0 * DEVICES as f64).then_some(())
            })
            .await;
            let killed = Instant::now();
            fixture.gateway.kill9();
            for (device, numbers) in posts.join_all().await {
                accepted.entry(device).or_default().extend(numbers);
            }
            next = accepted.values().flatten().max().unwrap() + 2;
            let (seen, acked): (Vec<_>, Vec<_>) = clients.join_all().await.into_iter().unzip();
            record_deliveries(&mut first_deliveries, &committed_acks, &seen);
            let old_acks = acked.into_iter().flatten();
            let old_acks = old_acks.filter(|(_, at)| killed.duration_since(*at) >= Duration::from_millis(250));
            committed_acks.extend(old_acks.map(|(message, _)| message));
            fixture.gateway.start_process().await;
        } else {
            eventually("everything is acknowledged", async || {
                (fixture.gateway.metric("tidegate_backlog_messages").await == 0.0).then_some(())
            })
            .await;
            fixture.gateway.stop().await;
            let (seen, _): (Vec<_>, Vec<_>) = clients.join_all().await.into_iter().unzip();
            record_deliveries(&mut first_deliveries, &committed_acks, &seen);
        }
    }
    for (device, numbers) in &accepted {
        assert!(numbers.len() > 5, "no load");
        let missing: Vec<_> = numbers.iter().filter(|number| !first_deliveries[device].contains(number)).collect();
        assert!(missing.is_empty(), "{device} lost {missing:?}");
    }
    let mut database = fixture.gateway.database().await;
    let remaining: i64 = sqlx::query_scalar("SELECT count(*) FROM msg").fetch_one(&mut database).await.unwrap();
    assert_eq!(remaining, 0, "everything is acknowledged");
}

/// Identifies a message by its device and its number.
type Message = (String, u64);

/// Records first deliveries, and asserts that they are in order per source, even if the source moved between clients.
fn record_deliveries(
    first_deliveries: &mut BTreeMap<String, Vec<u64>>,
    committed_acks: &BTreeSet<Message>,
    seen: &[Vec<(Instant, Message)>],
) {
    let mut seen = seen.concat();
    seen.sort_by_key(|(at, _)| *at);
    for (_, message) in seen {
        assert!(!committed_acks.contains(&message), "{message:?} was redelivered after it was acknowledged");
        let (device, number) = message;
        let numbers = first_deliveries.entry(device).or_default();
        if !numbers.contains(&number) {
            assert!(
                numbers.last().is_none_or(|last| *last < number),
                "{number} was first delivered after {:?}",
                numbers.last()
            );
            numbers.push(number);
        }
    }
}
