//! Shared consumers: clients that divide the messages of a topic by their source (Notifications 2.0, "Shared consumer tokens").

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, Instant};

use serde_json::json;

use crate::harness::{
    Consumer, Frame, Gateway, eventually, forwarded, measurement, rest_of_all, shares, upgrade, value_of,
};

/// A gateway with devices whose measurements go to the topic `Sub1`, and a token for its shared consumer `crew`.
struct Scene {
    gateway: Gateway,
    devices: Vec<String>,
    token: String,
}

impl Scene {
    async fn new(count: usize, config: &str) -> Self {
        let gateway = Gateway::with(config).await;
        let mut devices = Vec::new();
        for _ in 0..count {
            let device = gateway.device("pump").await;
            gateway.subscribe(&forwarded("Sub1", &device)).await;
            devices.push(device);
        }
        let token = gateway.shared_token("Sub1", "crew").await;
        Self { gateway, devices, token }
    }

    async fn member(&self, name: &str) -> Consumer {
        self.gateway.member(&self.token, name).await.unwrap()
    }

    /// Connects a member as soon as the previous connection with its name has closed.
    async fn member_again(&self, name: &str) -> Consumer {
        eventually("the previous connection has closed", async || self.gateway.member(&self.token, name).await.ok())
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
// notifications […] Collectively, the set receives all." "All notifications for a given id are delivered to the same consumer."
// "They all operate independently."
#[tokio::test]
async fn clients_divide_the_sources_and_every_other_consumer_gets_all_of_them() {
    let scene = Scene::new(DEVICES, "").await;
    let mut members = [scene.member("one").await, scene.member("two").await, scene.member("three").await];
    let mut exclusive = scene.gateway.consumer("Sub1", "alone").await;
    let others = scene.gateway.shared_token("Sub1", "others").await;
    let mut other = scene.gateway.consumer_with(&others).await.unwrap();
    for value in 1..=5 {
        scene.measure(value).await;
    }
    let mut seen = BTreeSet::new();
    let divided = shares(members.each_mut(), DEVICES * 5).await;
    for (member, share) in members.iter_mut().zip(&divided) {
        member.ack_all(share).await;
        for (source, values) in by_source(share) {
            assert_eq!(values, [1, 2, 3, 4, 5], "all messages of {source}, in order");
            assert!(seen.insert(source), "a source belongs to only one member");
        }
    }
    assert_eq!(seen.len(), DEVICES);
    assert_eq!(rest_of_all(&mut members).await, []);
    for consumer in [&mut exclusive, &mut other] {
        let frames = consumer.take(DEVICES * 5).await;
        assert!(by_source(&frames).values().all(|values| *values == [1, 2, 3, 4, 5]));
    }
    for member in members {
        member.close().await;
    }
    let mut again = scene.member_again("one").await;
    assert_eq!(again.rest().await, [], "all messages are acknowledged");
}

// Notifications 2.0, "Shared consumer tokens": collectively the clients receive everything. When a client leaves, its
// unacknowledged messages go to the others immediately, in order and before newer ones.
#[tokio::test]
async fn what_a_client_leaves_unacknowledged_goes_to_the_others_in_order() {
    let scene = Scene::new(DEVICES, "").await;
    let (mut a, mut b) = (scene.member("a").await, scene.member("b").await);
    for value in 1..=3 {
        scene.measure(value).await;
    }
    let [of_a, of_b] = shares([&mut a, &mut b], DEVICES * 3).await;
    a.ack_all(&of_a).await;
    let (sources_of_a, sources_of_b) = (sources(&of_a), sources(&of_b));
    assert!(!sources_of_a.is_empty() && !sources_of_b.is_empty() && sources_of_a.is_disjoint(&sources_of_b));
    // b acknowledges the second message of each of its sources.
    for frame in of_b.iter().filter(|frame| value_of(&frame.json()) == 2) {
        b.ack(frame).await;
    }
    b.ping().await;
    scene.measure(4).await;
    // Disconnect without a close frame.
    drop(b);
    let taken_over = a.take(sources_of_a.len() + sources_of_b.len() * 3).await;
    for (source, values) in by_source(&taken_over) {
        let expected: &[u64] = if sources_of_b.contains(&source) { &[1, 3, 4] } else { &[4] };
        assert_eq!(values, expected, "{source}");
    }
    assert_eq!(sources(&taken_over).len(), DEVICES);
    assert_eq!(a.rest().await, []);
    let ids: HashMap<_, _> = of_b.iter().map(|frame| (&frame.body, frame.message_id())).collect();
    for frame in taken_over.iter().filter(|frame| ids.contains_key(&frame.body)) {
        assert_eq!(ids[&frame.body], frame.message_id(), "a redelivered message keeps its id");
    }
}

// Notifications 2.0, "Shared consumer tokens": a single client gets everything; "as additional consumer clients connect
// […] the load is rebalanced". To preserve its order, a source moves only once its messages in flight are acknowledged
// or its old client has disconnected.
#[tokio::test]
async fn a_client_that_joins_gets_a_source_when_nothing_of_it_is_in_flight() {
    let scene = Scene::new(DEVICES, "").await;
    let (mut a, mut b) = (scene.member("a").await, scene.member("b").await);
    scene.measure(0).await;
    let [of_a, of_b] = shares([&mut a, &mut b], DEVICES).await;
    let stayed = sources(&of_a);
    assert!(!stayed.is_empty() && !of_b.is_empty());
    a.ack_all(&of_a).await;
    b.ack_all(&of_b).await;
    b.close().await;
    scene.measure(1).await;
    let in_flight = a.take(DEVICES).await;
    let mut b = scene.member_again("b").await;
    scene.measure(2).await;
    assert_eq!(sources(&a.take(stayed.len()).await), stayed, "sources that do not move are still delivered");
    assert_eq!(rest_of_all([&mut a, &mut b]).await, [], "every source that should move has a message in flight");
    let moving: Vec<_> = in_flight.iter().filter(|frame| !stayed.contains(&source(frame))).collect();
    a.ack(moving[0]).await;
    let first = b.next().await;
    assert_eq!((source(&first), value_of(&first.json())), (source(moving[0]), 2), "one source has moved");
    assert_eq!(b.rest().await, []);
    drop(a);
    let rest = b.take((DEVICES - 1) * 2).await;
    for (source, values) in by_source(&rest) {
        let expected: &[u64] = if source == self::source(&first) { &[] } else { &[1, 2] };
        assert_eq!(values, expected, "{source}");
    }
    assert_eq!(sources(&rest).len(), DEVICES - 1);
    assert_eq!(b.rest().await, []);
}

// Notifications 2.0, "Shared consumer tokens": "To keep the messages from a given set of source ids 'sticky' to a specific
// consumer client".
#[tokio::test]
async fn a_name_keeps_its_sources_over_connections_and_restarts() {
    let mut scene = Scene::new(DEVICES, "").await;
    let mut known: HashMap<&str, BTreeSet<String>> = HashMap::new();
    for (round, order) in [["a", "b", "c"], ["c", "a", "b"], ["b", "c", "a"]].into_iter().enumerate() {
        let [one, two, three] = order;
        let mut members = [scene.member(one).await, scene.member(two).await, scene.member(three).await];
        scene.measure(round as u64).await;
        let divided = shares(members.each_mut(), DEVICES).await;
        for ((name, mut member), share) in order.into_iter().zip(members).zip(divided) {
            member.ack_all(&share).await;
            let share = sources(&share);
            assert_eq!(*known.entry(name).or_insert_with(|| share.clone()), share, "round {round}, {name}");
            member.close().await;
        }
        scene.gateway.restart().await;
    }
    assert_eq!(known.values().map(BTreeSet::len).sum::<usize>(), DEVICES);
}

// Notifications 2.0, "Notification acknowledgments": the window is per client.
#[tokio::test]
async fn a_client_that_does_not_acknowledge_holds_up_its_own_sources_only() {
    let scene = Scene::new(DEVICES, "[consumer]\nwindow = 20").await;
    let (mut silent, mut busy) = (scene.member("a").await, scene.member("b").await);
    for value in 1..=30 {
        scene.measure(value).await;
    }
    // These include at least one message of each of its sources.
    let mut of_silent = silent.take(20).await;
    assert_eq!(silent.rest().await, [], "the window is full");
    let held_up = sources(&of_silent).len();
    let receive = async |consumer: &mut Consumer, count: usize| {
        let mut frames = Vec::new();
        for _ in 0..count {
            frames.push(consumer.receive().await);
        }
        frames
    };
    let of_busy = by_source(&receive(&mut busy, (DEVICES - held_up) * 30).await);
    assert!(of_busy.values().all(|values| *values == (1..=30).collect::<Vec<_>>()), "{of_busy:?}");
    silent.ack_all(&of_silent).await;
    of_silent.extend(receive(&mut silent, held_up * 30 - 20).await);
    let of_silent = by_source(&of_silent);
    assert!(of_silent.values().all(|values| *values == (1..=30).collect::<Vec<_>>()), "{of_silent:?}");
    assert_eq!(of_busy.len() + of_silent.len(), DEVICES);
    assert_eq!(rest_of_all([&mut silent, &mut busy]).await, []);
}

// The consumer looks past at most 10,000 messages that are blocked by one client.
#[tokio::test]
async fn the_look_ahead_ends_at_10000_messages_until_the_silent_client_is_gone() {
    let scene = Scene::new(DEVICES, "").await;
    let (mut silent, mut busy) = (scene.member("a").await, scene.member("b").await);
    scene.measure(0).await;
    let [held_up, taken] = shares([&mut silent, &mut busy], DEVICES).await;
    busy.ack_all(&taken).await;
    let (of_silent, of_busy) = (source(&held_up[0]), source(&taken[0]));
    let post = async |device: &str, values: std::ops::Range<u64>| {
        let all: Vec<_> = values.map(|value| measurement(device, "t", value)).collect();
        scene.gateway.post("/measurement/measurements", &json!({"measurements": all})).await.expect(201);
    };
    post(&of_silent, 1..5001).await;
    post(&of_busy, 1..2).await;
    assert_eq!(value_of(&busy.receive().await.json()), 1, "delivery continues past 5,000 blocked messages");
    post(&of_silent, 5001..10_001).await;
    post(&of_busy, 2..3).await;
    assert_eq!(busy.rest().await, [], "delivery stops at 10,000 blocked messages");
    drop(silent);
    let mut newest: HashMap<String, u64> = HashMap::new();
    for _ in 0..held_up.len() + 10_001 {
        let frame = busy.receive().await;
        let value = value_of(&frame.json());
        assert!(newest.insert(source(&frame), value).is_none_or(|before| before < value));
    }
    assert_eq!((newest[&of_silent], newest[&of_busy]), (10_000, 2));
}

// Notifications 2.0, "Consumer protocol": `consumer` is "a non blank unique name"; `limits.clients_per_consumer`.
#[tokio::test]
async fn names_are_checked_and_nobody_gets_one_that_is_connected() {
    let scene = Scene::new(1, "[limits]\nclients_per_consumer = 3").await;
    let (gateway, token) = (&scene.gateway, &scene.token);
    let path = |name: &str| format!("/notification2/consumer/?token={token}&consumer={name}");
    for blank in ["", "%20", "+%09", "%0A"] {
        assert_eq!(upgrade(gateway.addr, &path(blank)).await, "HTTP/1.1 400 Bad Request", "{blank:?}");
    }
    for odd in ["a%00", "a%0Ab", "%7F", &"x".repeat(256)] {
        assert_eq!(upgrade(gateway.addr, &path(odd)).await, "HTTP/1.1 400 Bad Request", "{odd}");
    }
    gateway.get(&path("%20")).anonymous().await.error(400, "consumer");
    let first = scene.member("instance1").await;
    assert_eq!(upgrade(gateway.addr, &path("instance1")).await, "HTTP/1.1 409 Conflict");
    gateway.member(token, &"x".repeat(255)).await.unwrap().close().await;
    // Two clients without a name do not conflict.
    let _two = [gateway.consumer_with(token).await.unwrap(), gateway.consumer_with(token).await.unwrap()];
    assert_eq!(gateway.member(token, "fourth").await.err(), Some(503), "limits.clients_per_consumer");
    first.close().await;
    scene.member_again("instance1").await;
}

// Shared and exclusive clients cannot be connected at the same time. Once none is connected, the next client decides
// the mode and resumes at the same cursor.
#[tokio::test]
async fn a_subscriber_is_shared_or_exclusive_while_it_is_connected() {
    let scene = Scene::new(1, "").await;
    let gateway = &scene.gateway;
    let mut shared = scene.member("a").await;
    let exclusive = gateway.token("Sub1", "crew").await;
    assert_eq!(gateway.consumer_with(&exclusive).await.err(), Some(409));
    scene.measure(1).await;
    shared.receive().await;
    shared.close().await;
    scene.measure(2).await;
    let mut alone = gateway.reconnect("Sub1", "crew").await;
    assert_eq!(gateway.member(&scene.token, "a").await.err(), Some(409));
    assert_eq!(value_of(&alone.next().await.json()), 2, "the same cursor");
    alone.close().await;
    let mut shared = scene.member_again("a").await;
    assert_eq!(value_of(&shared.next().await.json()), 2);
}

// Notifications 2.0, "Shared consumer tokens": they are "a single logical consumer"; "Consumer lifecycle": it ends when it is
// unsubscribed.
#[tokio::test]
async fn one_client_unsubscribes_for_all() {
    let scene = Scene::new(DEVICES, "").await;
    for in_band in [true, false] {
        let (mut a, mut b) = (scene.member("a").await, scene.member("b").await);
        scene.measure(1).await;
        if in_band {
            a.send("unsubscribe_subscriber").await;
        } else {
            assert_eq!(scene.gateway.unsubscribe(&scene.token).await.expect(200).json(), json!({"result": "DONE"}));
        }
        assert_eq!((a.closed().await, b.closed().await), (Some(1000), Some(1000)));
        assert!(scene.gateway.unsubscribe(&scene.token).await.status >= 500, "gone");
        let mut anew = scene.member("a").await;
        assert_eq!(anew.rest().await, [], "the new consumer has no backlog");
        anew.send("unsubscribe_subscriber").await;
        assert_eq!(anew.closed().await, Some(1000));
    }
}

// Kills under load. Every measurement that got a 201 reaches one of the clients, in order per source, and no message
// acknowledged well before a kill is redelivered.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kill_9_with_clients_that_share_loses_nothing() {
    const ROUNDS: u64 = 3;
    let mut scene = Scene::new(DEVICES, "").await;
    let mut accepted: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    let mut first: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    let mut settled: BTreeSet<Message> = BTreeSet::new();
    let mut next = 1;
    for round in 0..=ROUNDS {
        let mut clients = tokio::task::JoinSet::new();
        for name in ["a", "b", "c"] {
            let mut member = scene.member(name).await;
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
        let producer = scene.gateway.producer();
        if round < ROUNDS {
            let mut posts = tokio::task::JoinSet::new();
            for device in scene.devices.clone() {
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
                let appended = scene.gateway.metric("tidegate_messages_appended_total").await;
                (appended >= 10.0 * DEVICES as f64).then_some(())
            })
            .await;
            let killed = Instant::now();
            scene.gateway.kill9();
            for (device, numbers) in posts.join_all().await {
                accepted.entry(device).or_default().extend(numbers);
            }
            next = accepted.values().flatten().max().unwrap() + 2;
            let (seen, acked): (Vec<_>, Vec<_>) = clients.join_all().await.into_iter().unzip();
            note(&mut first, &settled, &seen);
            let held = acked.into_iter().flatten();
            let held = held.filter(|(_, at)| killed.duration_since(*at) >= Duration::from_millis(250));
            settled.extend(held.map(|(message, _)| message));
            scene.gateway.restart_process().await;
        } else {
            eventually("everything is acknowledged", async || {
                (scene.gateway.metric("tidegate_backlog_messages").await == 0.0).then_some(())
            })
            .await;
            scene.gateway.stop().await;
            let (seen, _): (Vec<_>, Vec<_>) = clients.join_all().await.into_iter().unzip();
            note(&mut first, &settled, &seen);
        }
    }
    for (device, numbers) in &accepted {
        assert!(numbers.len() > 5, "no load");
        let missing: Vec<_> = numbers.iter().filter(|number| !first[device].contains(number)).collect();
        assert!(missing.is_empty(), "{device} lost {missing:?}");
    }
    let mut database = scene.gateway.database().await;
    let kept: i64 = sqlx::query_scalar("SELECT count(*) FROM msg").fetch_one(&mut database).await.unwrap();
    assert_eq!(kept, 0, "everything is acknowledged");
}

/// Identifies a message by its device and its number.
type Message = (String, u64);

/// Records first deliveries, and asserts that they are in order per source, even if the source moved between clients.
fn note(first: &mut BTreeMap<String, Vec<u64>>, settled: &BTreeSet<Message>, seen: &[Vec<(Instant, Message)>]) {
    let mut seen = seen.concat();
    seen.sort_by_key(|(at, _)| *at);
    for (_, message) in seen {
        assert!(!settled.contains(&message), "{message:?} was redelivered after it was acknowledged");
        let (device, number) = message;
        let numbers = first.entry(device).or_default();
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
