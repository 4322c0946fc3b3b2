//! Backlog quotas, time to live and gap messages.

use serde_json::json;

use crate::harness::{
    Consumer, Frame, Gateway, GatewayBuilder, drain_all, eventually, measurement, measurement_subscription,
    receive_shared, value_of,
};
use crate::storage::crash::switches::FaultSwitches;

/// A gateway with a device whose measurements go to the topic `Sub1`.
async fn start_with_topic(config: &str) -> (Gateway, String) {
    let gateway = Gateway::with_config(config).await;
    let device = subscribed_device(&gateway).await;
    (gateway, device)
}

async fn subscribed_device(gateway: &Gateway) -> String {
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    device
}

fn values(frames: &[Frame]) -> Vec<u64> {
    frames.iter().map(|frame| value_of(&frame.json())).collect()
}

/// The number of messages on disk.
async fn stored_messages(gateway: &Gateway) -> i64 {
    let mut database = gateway.database().await;
    sqlx::query_scalar("SELECT count(*) FROM msg").fetch_one(&mut database).await.unwrap()
}

/// The total size of the message bodies on disk.
async fn stored_bytes(gateway: &Gateway) -> i64 {
    let mut database = gateway.database().await;
    sqlx::query_scalar("SELECT coalesce(sum(length(body)), 0) FROM msg").fetch_one(&mut database).await.unwrap()
}

const QUOTA: i64 = 3_000;

/// Sets the quota of the topic `Sub1` and its policy when full. The topic may already be in use.
async fn set_on_full(gateway: &Gateway, on_full: &str) {
    let settings = json!({"quotaBytes": QUOTA, "onFull": on_full});
    gateway.put("/tidegate/v1/topics/persistent/Sub1", &settings).await.expect(200);
}

/// Creates an offline consumer `away`, and returns a connected consumer `live`.
async fn live_and_offline_consumers(gateway: &Gateway) -> Consumer {
    gateway.consumer("Sub1", "away").await.close().await;
    gateway.consumer("Sub1", "live").await
}

/// Posts measurements, and checks that the connected consumer receives and acknowledges each one.
async fn send_and_receive(
    gateway: &Gateway,
    device: &str,
    live: &mut Consumer,
    numbers: std::ops::RangeInclusive<u64>,
) {
    for value in numbers {
        gateway.measure(device, "t", value).await;
        assert_eq!(values(&[live.receive().await]), [value]);
    }
}

// Notifications 2.0, "Message backlog quota": "no new messages can be added to the backlog until some older messages
// have been delivered".
#[tokio::test]
async fn quota_is_exact_across_restarts() {
    let (mut gateway, device) = start_with_topic(&format!("[backlog]\nquota_bytes = {QUOTA}")).await;
    let (live, away) = (gateway.consumer("Sub1", "live").await, gateway.consumer("Sub1", "away").await);
    live.close().await;
    away.close().await;
    let is_full = async |gateway: &Gateway, value| {
        gateway.post_measurement(&measurement(&device, "t", value)).await.status == 500
    };
    let mut count = 0;
    while !is_full(&gateway, 10 + count).await {
        count += 1;
    }
    let (bytes, message_bytes) =
        (stored_bytes(&gateway).await, stored_bytes(&gateway).await / i64::try_from(count).unwrap());
    assert!((QUOTA - message_bytes + 1..=QUOTA).contains(&bytes), "{bytes} of {QUOTA}, {message_bytes} each");
    gateway.restart().await;
    assert!(is_full(&gateway, 10).await);
    // A message is deleted once both consumers have acknowledged it, which frees space for one more.
    let mut live = gateway.consumer("Sub1", "live").await;
    live.receive().await;
    live.close().await;
    assert!(is_full(&gateway, 10).await);
    let mut away = gateway.consumer("Sub1", "away").await;
    away.receive().await;
    away.close().await;
    assert!(!is_full(&gateway, 10).await);
    assert!(is_full(&gateway, 10).await);
    assert!((QUOTA - message_bytes + 1..=QUOTA).contains(&stored_bytes(&gateway).await));
}

#[tokio::test]
async fn evict_oldest_does_not_affect_producers_or_live_consumers() {
    let (mut gateway, device) = start_with_topic("").await;
    set_on_full(&gateway, "evict-oldest").await;
    let mut live = live_and_offline_consumers(&gateway).await;
    send_and_receive(&gateway, &device, &mut live, 101..=140).await;
    let (bytes, message_bytes) =
        (stored_bytes(&gateway).await, stored_bytes(&gateway).await / stored_messages(&gateway).await);
    assert!(
        (QUOTA - message_bytes + 1..=QUOTA).contains(&bytes),
        "no more than necessary is evicted: {bytes} of {QUOTA}, {message_bytes} each"
    );
    let remaining = u64::try_from(stored_messages(&gateway).await).unwrap();
    assert_eq!(
        gateway.metric("tidegate_messages_dropped_total").await,
        40.0 - f64::from(u32::try_from(remaining).unwrap())
    );
    gateway.restart().await;
    let mut away = gateway.consumer("Sub1", "away").await;
    let rest = away.take(usize::try_from(remaining).unwrap()).await;
    assert_eq!(values(&rest), (141 - remaining..=140).collect::<Vec<_>>(), "the newest messages remain, in order");
}

#[tokio::test]
async fn parked_consumer_resumes_at_the_newest_message() {
    let (mut gateway, device) = start_with_topic("").await;
    set_on_full(&gateway, "park").await;
    let mut live = live_and_offline_consumers(&gateway).await;
    send_and_receive(&gateway, &device, &mut live, 101..=140).await;
    eventually("the parked consumer's backlog is deleted", async || {
        (stored_messages(&gateway).await == 0).then_some(())
    })
    .await;
    live.close().await;
    gateway.restart().await;
    let mut live = gateway.consumer("Sub1", "live").await;
    send_and_receive(&gateway, &device, &mut live, 141..=143).await;
    let mut away = gateway.consumer("Sub1", "away").await;
    assert_eq!(away.drain().await, []);
    send_and_receive(&gateway, &device, &mut live, 144..=144).await;
    assert_eq!(values(&[away.receive().await]), [144]);
}

// Notifications 2.0, "Message time-to-live": "Any undelivered messages will be automatically deleted if they have been
// on the backlog for longer than the TTL limit."
#[tokio::test]
async fn expired_messages_are_deleted_even_if_unacknowledged() {
    let (gateway, device) = start_with_topic("[backlog]\nttl_seconds = 2").await;
    let (mut live, away) = (gateway.consumer("Sub1", "here").await, gateway.consumer("Sub1", "away").await);
    away.close().await;
    for value in 1..=3 {
        gateway.measure(&device, "t", value).await;
    }
    let frames = live.take(3).await;
    live.ack(&frames[1]).await;
    eventually("the messages are deleted", async || (stored_messages(&gateway).await == 0).then_some(())).await;
    assert_eq!(
        gateway.metric("tidegate_messages_dropped_total").await,
        5.0,
        "two for one consumer, three for the other"
    );
    let mut away = gateway.consumer("Sub1", "away").await;
    gateway.measure(&device, "t", 4).await;
    assert_eq!(values(&[live.receive().await, away.receive().await]), [4, 4]);
}

// The clock of an edge device is often set while it is running.
#[cfg(debug_assertions)]
#[tokio::test]
async fn clock_jump_neither_causes_nor_prevents_expiry() {
    const YEARS: i64 = 10 * 365 * 86_400_000;
    let clock = tempfile::NamedTempFile::new().unwrap();
    let set_clock = |ms: i64| std::fs::write(clock.path(), ms.to_string()).unwrap();
    let switches = FaultSwitches::new();
    let mut gateway = switches.gateway().env("TIDEGATE_FAULT_CLOCK", clock.path().to_str().unwrap()).start().await;
    let device = subscribed_device(&gateway).await;
    gateway.consumer("Sub1", "subA").await.close().await;
    gateway.measure(&device, "t", 1).await;
    for jump in [YEARS, 0, -YEARS] {
        set_clock(jump);
        switches.wait_for_full_run("expiry-check").await;
        gateway.restart().await;
        assert_eq!(stored_messages(&gateway).await, 1, "{jump}");
    }
    std::fs::write(gateway.path("config.toml"), "[backlog]\nttl_seconds = 1").unwrap();
    gateway.restart().await;
    eventually("the message expires", async || (stored_messages(&gateway).await == 0).then_some(())).await;
}

/// Starts a gateway whose topic evicts the oldest messages, and whose subscription enables gap messages.
async fn start_with_gap_messages() -> (Gateway, String) {
    start_with_gap_messages_from(Gateway::builder()).await
}

async fn start_with_gap_messages_from(builder: GatewayBuilder) -> (Gateway, String) {
    let gateway = builder.start().await;
    let device = gateway.device("pump").await;
    let mut subscription = measurement_subscription("Sub1", &device);
    subscription["tidegate"] = json!({"gapMessages": true});
    let created = gateway.subscribe(&subscription).await;
    assert_eq!(created["tidegate"], json!({"gapMessages": true}));
    set_on_full(&gateway, "evict-oldest").await;
    (gateway, device)
}

#[tokio::test]
async fn gap_message_comes_first_until_acknowledged() {
    let (mut gateway, device) = start_with_gap_messages().await;
    let mut live = live_and_offline_consumers(&gateway).await;
    send_and_receive(&gateway, &device, &mut live, 101..=140).await;
    let remaining = u64::try_from(stored_messages(&gateway).await).unwrap();
    let missed = 40 - remaining;
    for _ in 0..2 {
        gateway.restart().await;
        let mut away = gateway.consumer("Sub1", "away").await;
        let frames = away.take(usize::try_from(remaining).unwrap() + 1).await;
        let (gap, rest) = frames.split_first().unwrap();
        assert_eq!((gap.description.as_str(), gap.action.as_str()), ("/edge/gap/away", "CREATE"));
        assert_eq!((&gap.json()["missed"], &gap.json()["reason"]), (&json!(missed), &json!("evicted")));
        let time = |name: &str| gap.json()[name].as_str().unwrap().to_owned();
        assert!(time("from") <= time("to") && time("to").ends_with('Z'), "{gap:?}");
        assert_eq!(values(rest), (101 + missed..=140).collect::<Vec<_>>());
        assert!(frames.is_sorted_by_key(Frame::message_id));
        away.close().await;
    }
    let mut away = gateway.reconnect("Sub1", "away").await;
    away.receive().await;
    away.close().await;
    let mut away = gateway.reconnect("Sub1", "away").await;
    assert_eq!(values(&[away.next().await]), [101 + missed], "a gap message is acknowledged like any other");
    // A consumer that kept up gets no gap message.
    let mut live = gateway.consumer("Sub1", "live").await;
    send_and_receive(&gateway, &device, &mut live, 141..=141).await;
}

// A gap message takes the id of the newest lost message. If that message was in flight, its window slot must be freed.
#[tokio::test]
async fn evicted_in_flight_messages_free_their_window_slots() {
    let builder = Gateway::builder().config("[consumer]\nwindow = 10");
    let (gateway, device) = start_with_gap_messages_from(builder).await;
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    for round in 1..=4 {
        let first = round * 1000;
        for value in first..first + 5 {
            gateway.measure(&device, "t", value).await;
        }
        let in_flight = consumer.take(5).await;
        for value in first + 5..first + 60 {
            gateway.measure(&device, "t", value).await;
        }
        for frame in &in_flight {
            consumer.ack(frame).await;
        }
        // The newest message arrives last, after the gap messages.
        loop {
            let frame = consumer.receive().await;
            if frame.description != "/edge/gap/subA" && value_of(&frame.json()) == first + 59 {
                break;
            }
        }
    }
}

#[tokio::test]
async fn shared_consumer_gets_one_gap_message() {
    let (gateway, device) = start_with_gap_messages().await;
    let token = gateway.shared_token("Sub1", "crew").await;
    gateway.shared_consumer(&token, "a").await.unwrap().close().await;
    for value in 101..=140 {
        gateway.measure(&device, "t", value).await;
    }
    let remaining = usize::try_from(stored_messages(&gateway).await).unwrap();
    let (mut a, mut b) =
        (gateway.shared_consumer(&token, "a").await.unwrap(), gateway.shared_consumer(&token, "b").await.unwrap());
    let [frames_a, frames_b] = receive_shared([&mut a, &mut b], remaining + 1).await;
    a.ack_all(&frames_a).await;
    b.ack_all(&frames_b).await;
    assert_eq!([frames_a, frames_b].concat().iter().filter(|frame| frame.description == "/edge/gap/crew").count(), 1);
    assert_eq!(drain_all([&mut a, &mut b]).await, []);
}

// Gap messages are opt-in, so that clients that expect only Cumulocity's messages get nothing else.
#[tokio::test]
async fn invalid_extension_fields_are_refused() {
    let (gateway, device) = start_with_topic("").await;
    for (extension, message) in [
        (json!({"gapMessage": true}), "tidegate.gapMessage: is not a known field"),
        (json!({"gapMessages": "yes"}), "tidegate.gapMessages: must be true or false"),
        (json!(true), "tidegate: must be a JSON object"),
    ] {
        let mut subscription = measurement_subscription("Sub2", &device);
        subscription["tidegate"] = extension;
        gateway.post("/notification2/subscriptions", &subscription).await.expect_error(422, message);
    }
    assert!(gateway.subscribe(&measurement_subscription("Sub2", &device)).await.get("tidegate").is_none());
}
