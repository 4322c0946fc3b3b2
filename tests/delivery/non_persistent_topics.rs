//! Non-persistent topics (Notifications 2.0, "Persistent and non-persistent subscriptions").

use serde_json::{Value, json};

use crate::harness::{
    Consumer, Frame, Gateway, eventually, measurement, measurement_subscription, receive_shared, value_of,
};

fn non_persistent_subscription(topic: &str, device: &str) -> Value {
    let mut subscription = measurement_subscription(topic, device);
    subscription["nonPersistent"] = json!(true);
    subscription
}

/// Adds a device whose measurements go to the non-persistent topic `Sub1`.
async fn set_up_topic(gateway: Gateway) -> (Gateway, String) {
    let device = gateway.device("pump").await;
    let created = gateway.subscribe(&non_persistent_subscription("Sub1", &device)).await;
    assert_eq!(created["nonPersistent"], true);
    (gateway, device)
}

async fn create_token(gateway: &Gateway, subscriber: &str, shared: bool) -> String {
    let request = json!({"subscription": "Sub1", "subscriber": subscriber, "nonPersistent": true, "shared": shared});
    gateway.request_token(&request).await
}

/// Connects as soon as the consumer's previous connection has closed.
async fn connect(gateway: &Gateway, subscriber: &str) -> Consumer {
    let token = create_token(gateway, subscriber, false).await;
    eventually("the previous connection has closed", async || gateway.consumer_with_token(&token).await.ok()).await
}

fn values(frames: &[Frame]) -> Vec<u64> {
    frames.iter().map(|frame| value_of(&frame.json())).collect()
}

async fn stored_row_counts(gateway: &mut Gateway) -> Vec<i64> {
    gateway.stop().await;
    let mut database = gateway.database().await;
    let mut rows = Vec::new();
    for table in ["SELECT count(*) FROM msg", "SELECT count(*) FROM topic", "SELECT count(*) FROM consumer"] {
        rows.push(sqlx::query_scalar(table).fetch_one(&mut database).await.unwrap());
    }
    rows
}

// Notifications 2.0, "Persistent and non-persistent subscriptions": "only buffered in memory".
#[tokio::test]
async fn messages_reach_connected_consumers_and_are_not_stored() {
    let (mut gateway, device) = set_up_topic(Gateway::with_config("[consumer]\nwindow = 3").await).await;
    let (mut a, mut b) = (connect(&gateway, "subA").await, connect(&gateway, "subB").await);
    let mut posted = Vec::new();
    for value in 1..=5 {
        posted.push(gateway.measure(&device, "t", value).await);
    }
    let mut last_id = 0;
    for posted in &posted {
        let frame = a.receive().await;
        assert_eq!(
            (frame.description.as_str(), frame.action.as_str()),
            (&*format!("/edge/measurements/{device}"), "CREATE")
        );
        assert_eq!(frame.json(), *posted);
        assert!(frame.message_id() > last_id, "message ids increase");
        last_id = frame.message_id();
    }
    let first = b.take(3).await;
    assert_eq!(b.drain().await, [], "the window applies as for persistent topics");
    b.ack(&first[1]).await;
    assert_eq!(values(&[b.next().await]), [4]);
    a.ping().await;
    gateway.restart().await;
    let mut a = connect(&gateway, "subA").await;
    gateway.measure(&device, "t", 6).await;
    let frame = a.next().await;
    assert_eq!(value_of(&frame.json()), 6);
    assert!(frame.message_id() > last_id, "message ids increase across a restart");
    assert_eq!(stored_row_counts(&mut gateway).await, [0, 0, 0]);
}

// Notifications 2.0, "Persistent and non-persistent subscriptions": "They will start receiving notifications from the
// most recent message of the subscription, missing all other notifications that occurred during the connection outage
// […] even if other consumers are still receiving older messages".
#[tokio::test]
async fn returning_consumer_resumes_with_the_newest_message() {
    let (gateway, device) = set_up_topic(Gateway::shared().await).await;
    gateway.measure(&device, "t", 1).await;
    let mut other = connect(&gateway, "other").await;
    gateway.measure(&device, "t", 2).await;
    let mut a = connect(&gateway, "subA").await;
    gateway.measure(&device, "t", 3).await;
    assert_eq!(values(&[a.next().await]), [3], "unacknowledged");
    a.close().await;
    gateway.measure(&device, "t", 4).await;
    gateway.measure(&device, "t", 5).await;
    let mut a = connect(&gateway, "subA").await;
    gateway.measure(&device, "t", 6).await;
    assert_eq!(values(&[a.receive().await, a.receive().await]), [5, 6]);
    a.close().await;
    assert_eq!(connect(&gateway, "subA").await.drain().await, [], "the newest message is already acknowledged");
    assert_eq!(connect(&gateway, "new").await.drain().await, [], "a new consumer gets no earlier message");
    assert_eq!(values(&other.take(5).await), [2, 3, 4, 5, 6]);
}

#[tokio::test]
async fn newest_message_is_kept_while_no_client_is_connected() {
    let (gateway, device) = set_up_topic(Gateway::shared().await).await;
    connect(&gateway, "subA").await.close().await;
    for value in 1..=3 {
        gateway.measure(&device, "t", value).await;
    }
    let mut a = connect(&gateway, "subA").await;
    assert_eq!(values(&[a.receive().await]), [3]);
    a.close().await;
    assert_eq!(connect(&gateway, "subA").await.drain().await, [], "the newest message is already acknowledged");
    assert_eq!(connect(&gateway, "new").await.drain().await, [], "a new consumer gets no earlier message");
}

// Notifications 2.0, "Creating subscriptions": "Subscriptions with the same subscription field value, but different
// nonPersistent values forward to two different topics". So `nonPersistent` is part of a subscription's identity.
#[tokio::test]
async fn persistent_topic_of_the_same_name_is_separate() {
    let (gateway, device) = set_up_topic(Gateway::shared().await).await;
    let valve = gateway.device("valve").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    gateway.subscribe(&measurement_subscription("Sub1", &valve)).await;
    for duplicate in [non_persistent_subscription("Sub1", &device), measurement_subscription("Sub1", &device)] {
        gateway.post("/notification2/subscriptions", &duplicate).await.expect_error(409, "already exists");
    }
    let mut persistent = gateway.consumer("Sub1", "subA").await;
    let mut non_persistent = connect(&gateway, "subA").await;
    gateway.measure(&device, "t", 1).await;
    gateway.measure(&valve, "t", 2).await;
    assert_eq!(values(&persistent.take(2).await), [1, 2]);
    assert_eq!(values(&[non_persistent.next().await]), [1]);
    assert_eq!(non_persistent.drain().await, []);
    assert_eq!(gateway.unsubscribe(&create_token(&gateway, "subA", false).await).await.status, 200);
    assert_eq!(non_persistent.wait_for_close().await, Some(1000));
    assert_eq!(persistent.drain().await, [], "still connected");
}

// `backlog.volatile_bytes`: the oldest messages are dropped and counted. Producers get no error, even with a quota of
// one byte.
#[tokio::test]
async fn lagging_consumer_loses_the_oldest_messages_without_producer_errors() {
    let (mut gateway, device) = set_up_topic(
        Gateway::with_config("[consumer]\nwindow = 2\n[backlog]\nquota_bytes = 1\nvolatile_bytes = 2000").await,
    )
    .await;
    let (mut slow, mut fast) = (connect(&gateway, "slow").await, connect(&gateway, "fast").await);
    let mut seen = Vec::new();
    for value in 1..=50 {
        gateway.measure(&device, "t", value).await;
        seen.push(fast.receive().await);
    }
    assert_eq!(values(&seen), (1..=50).collect::<Vec<_>>(), "a consumer that keeps up loses nothing");
    let first = slow.take(2).await;
    assert_eq!(values(&first), [1, 2], "these were delivered before they were evicted");
    slow.ack(&first[0]).await;
    slow.ack(&first[1]).await;
    let mut rest = Vec::new();
    while rest.last() != Some(&50) {
        rest.push(value_of(&slow.receive().await.json()));
    }
    let gap = rest[0] - 3;
    assert!(gap > 20, "{rest:?}");
    assert_eq!(rest, (rest[0]..=50).collect::<Vec<_>>(), "the remaining messages have no gaps");
    assert_eq!(gateway.metric("tidegate_messages_dropped_total").await, f64::from(u32::try_from(gap).unwrap()));
    assert_eq!(super::losses::losses(&gateway).await, json!([["slow", "lag", gap]]));
    assert_eq!(stored_row_counts(&mut gateway).await, [0, 0, 0]);
}

#[tokio::test]
async fn message_larger_than_the_ring_buffer_is_delivered() {
    let (gateway, device) = set_up_topic(Gateway::with_config("[backlog]\nvolatile_bytes = 1").await).await;
    let mut consumer = connect(&gateway, "subA").await;
    for value in 1..=3 {
        gateway.measure(&device, "t", value).await;
        assert_eq!(values(&[consumer.receive().await]), [value]);
    }
}

// A request is atomic across its topics: if the persistent topic is full, the non-persistent one gets nothing either.
#[tokio::test]
async fn request_rejected_by_a_full_topic_reaches_no_other() {
    let (gateway, device) = set_up_topic(Gateway::with_config("[backlog]\nquota_bytes = 1").await).await;
    gateway.subscribe(&measurement_subscription("Full", &device)).await;
    let mut consumer = connect(&gateway, "subA").await;
    gateway.measure(&device, "t", 1).await;
    let full = gateway.consumer("Full", "subA").await;
    gateway.post_measurement(&measurement(&device, "t", 2)).await.expect_error(500, "Full");
    full.close().await;
    assert_eq!(gateway.unsubscribe(&gateway.token("Full", "subA").await).await.status, 200);
    gateway.measure(&device, "t", 3).await;
    assert_eq!(values(&consumer.take(2).await), [1, 3]);
}

#[tokio::test]
async fn shared_clients_divide_the_topic_and_fail_over() {
    let gateway = Gateway::shared().await;
    let mut devices = Vec::new();
    for _ in 0..12 {
        let device = gateway.device("pump").await;
        gateway.subscribe(&non_persistent_subscription("Sub1", &device)).await;
        devices.push(device);
    }
    let token = create_token(&gateway, "crew", true).await;
    let (mut a, mut b) =
        (gateway.shared_consumer(&token, "a").await.unwrap(), gateway.shared_consumer(&token, "b").await.unwrap());
    assert_eq!(gateway.shared_consumer(&token, "a").await.err(), Some(409));
    for (value, device) in (1..).zip(&devices) {
        gateway.measure(device, "t", value).await;
    }
    let [frames_a, frames_b] = receive_shared([&mut a, &mut b], 12).await;
    assert!(!frames_a.is_empty() && !frames_b.is_empty());
    drop(a);
    let taken_over = b.take(frames_a.len()).await;
    assert_eq!(values(&taken_over), values(&frames_a));
    let mut all = values(&[frames_a, frames_b].concat());
    all.sort_unstable();
    assert_eq!(all, (1..=12).collect::<Vec<_>>());
}

#[tokio::test]
async fn consumer_is_exclusive_and_deleted_on_disconnect() {
    let (gateway, device) = set_up_topic(Gateway::with_config("[limits]\ntopics_per_tenant = 1").await).await;
    let token = create_token(&gateway, "subA", false).await;
    assert!(gateway.unsubscribe(&token).await.status >= 500, "never connected");
    let mut consumer = gateway.consumer_with_token(&token).await.unwrap();
    assert_eq!(gateway.consumer_with_token(&token).await.err(), Some(409));
    let persistent = gateway.token("Sub1", "subA").await;
    assert_eq!(
        gateway.consumer_with_token(&persistent).await.err(),
        Some(503),
        "the non-persistent topic counts towards the limit"
    );
    consumer.send("unsubscribe_subscriber").await;
    assert_eq!(consumer.wait_for_close().await, Some(1000));
    let consumer = connect(&gateway, "subA").await;
    drop(consumer);
    eventually("the consumer is deleted", async || (gateway.unsubscribe(&token).await.status >= 500).then_some(()))
        .await;
    gateway.consumer_with_token(&persistent).await.unwrap();
    gateway.measure(&device, "t", 1).await;
}

// `backlog.ttl_seconds` also applies to messages in memory.
#[tokio::test]
async fn messages_in_memory_expire() {
    let (gateway, device) =
        set_up_topic(Gateway::with_config("[consumer]\nwindow = 1\n[backlog]\nttl_seconds = 1").await).await;
    let mut slow = connect(&gateway, "slow").await;
    for value in 1..=3 {
        gateway.measure(&device, "t", value).await;
    }
    let first = slow.next().await;
    eventually("the undelivered messages expire", async || {
        (gateway.metric("tidegate_messages_dropped_total").await >= 2.0).then_some(())
    })
    .await;
    gateway.measure(&device, "t", 4).await;
    slow.ack(&first).await;
    assert_eq!(values(&[slow.next().await]), [4]);
}
