//! The limits that all clients share: the largest user pays, and the status names it.

use flowsdk::mqtt_serde::control_packet::MqttPacket;
use flowsdk::mqtt_serde::mqttv5::subscribe::{MqttSubscribe, TopicSubscription};

use super::{HOUR, QUOTA_EXCEEDED, TestBroker, UNMATCHED, line};
use crate::harness::{Mqtt5Client, Mqtt5Login, PASSWORD, eventually, measurement, publication};

async fn start(config: &str) -> TestBroker {
    let broker = TestBroker::with_config(config).await;
    broker.gateway.add_user("edge", "greedy", "").await;
    broker.allow("greedy", &["load/#"], &["load/#"]).await;
    broker
}

fn greedy(id: &str) -> Mqtt5Login {
    Mqtt5Login::new(id).user("greedy", PASSWORD)
}

async fn leave_greedy_session(broker: &TestBroker, id: &str) {
    let mut client = greedy(id).persistent(HOUR).connect(broker.addr()).await;
    assert_eq!(client.subscribe(&format!("load/{id}"), 1).await, 1);
    client.disconnect().await;
}

fn assert_status_names_greedy(broker: &TestBroker, limit: &str) {
    let status = broker.gateway.run(&["status"], "").1;
    let is_named = |line: &str| line.contains(&format!("({limit})")) && line.contains("user \"greedy\"");
    assert!(status.lines().any(is_named), "{status}");
}

/// Subscribes to new filters until one is refused. Returns how many were granted.
async fn subscribe_until_refused(client: &mut Mqtt5Client) -> usize {
    for number in 0..200 {
        if client.subscribe(&format!("load/{number}/{}", "x".repeat(4_000)), 1).await == QUOTA_EXCEEDED {
            return number;
        }
    }
    panic!("no filter was refused");
}

#[tokio::test]
async fn the_user_with_the_most_sessions_gives_up_its_oldest() {
    let broker = start("[mqtt]\nsessions_per_tenant = 4").await;
    for id in ["a", "b", "c", "d"] {
        leave_greedy_session(&broker, id).await;
    }
    assert!(greedy("e").persistent(HOUR).try_connect(broker.addr()).await.is_err());
    broker.new_session("first", "hall", 1).await.disconnect().await;
    assert!(broker.session("a").await.is_none() && broker.session("b").await.is_some());
    assert_status_names_greedy(&broker, "sessions");
    broker.new_session("second", "hall", 1).await.disconnect().await;
    for login in [greedy("e"), Mqtt5Login::new("third")] {
        assert!(login.persistent(HOUR).try_connect(broker.addr()).await.is_err(), "both users have half");
    }
}

#[tokio::test]
async fn the_user_with_the_most_filters_is_refused_and_then_evicted() {
    let mut broker = start("[mqtt]\nmemory_bytes = 2097152").await;
    let mut hog = greedy("hog").persistent(HOUR).connect(broker.addr()).await;
    assert!(subscribe_until_refused(&mut hog).await > 40, "one user can have the whole limit");
    assert_status_names_greedy(&broker, "session_memory");
    hog.disconnect().await;

    // A lower limit deletes nothing, but loads only what fits.
    broker.new_session("display", "hall", 1).await.disconnect().await;
    broker.gateway.set_env("TIDEGATE_MQTT__MEMORY_BYTES", "1048576");
    let stored = broker.rows("mqtt_subscription").await;
    broker.restart().await;
    assert_eq!(broker.session("hog").await.unwrap()["subscriptions"], 0);
    assert_eq!(broker.publisher.publish("hall", 1, "still subscribed").await, 0);
    assert_status_names_greedy(&broker, "session_memory");
    broker.gateway.set_env("TIDEGATE_MQTT__MEMORY_BYTES", "2097152");
    broker.restart().await;
    assert_eq!(broker.rows("mqtt_subscription").await, stored);

    let mut hog = greedy("hog").persistent(HOUR).connect(broker.addr()).await;
    assert!(hog.session_present);
    let mut display = broker.resume("display").await;
    assert_eq!(display.subscribe(&"y".repeat(8_000), 1).await, 1);
    hog.disconnected().await;
    broker.wait_until_session_ends("hog").await;
}

#[tokio::test]
async fn a_user_can_retain_after_another_has_filled_the_quota() {
    let mut broker = start("[mqtt]\nretained_bytes = 20000").await;
    let mut hog = greedy("hog").connect(broker.addr()).await;
    let mut accepted = 0;
    while hog.retain(&format!("load/{accepted}"), [b'x'; 1_000]).await == UNMATCHED {
        accepted += 1;
    }
    assert!(accepted >= 15, "one user can have the whole limit, but got {accepted}");
    for round in 0..2 {
        broker.retain(&format!("hall/{round}"), [b'x'; 1_000]).await;
        let mut hog = greedy("hog").connect(broker.addr()).await;
        assert_eq!(hog.retain("load/more", "x").await, QUOTA_EXCEEDED);
        assert_status_names_greedy(&broker, "retained");
        broker.restart().await;
    }
    assert_eq!(broker.publisher.retain("hall/large", [b'x'; 9_000]).await, QUOTA_EXCEEDED, "more than half");
    assert_eq!(broker.retained("load/#").await.len(), accepted);
}

#[tokio::test]
async fn retained_messages_of_all_tenants_have_a_limit() {
    let broker = TestBroker::with_config("[mqtt]\nretained_bytes = 200000\nmemory_bytes = 1048576").await;
    let mut codes = Vec::new();
    for (tenant, bytes) in [("a", 190_000), ("b", 190_000), ("c", 190_000), ("d", 190_000), ("e", 50_000)] {
        let admin = broker.gateway.tenant(&format!("plant{tenant}")).await;
        let mut client = Mqtt5Login::new("sensor").user(&admin, PASSWORD).connect(broker.addr()).await;
        codes.push(client.retain("state", vec![b'x'; bytes]).await);
    }
    assert_eq!(codes, [UNMATCHED, UNMATCHED, UNMATCHED, QUOTA_EXCEEDED, UNMATCHED]);
}

#[tokio::test]
async fn queues_neither_fill_the_store_nor_evict_history() {
    let mut broker = start("[store]\nmax_bytes = 16777216\n[retention]\nwhen_full = 'delete-oldest'").await;
    let device = broker.gateway.device("pump").await;
    broker.gateway.measure(&device, "t", 1).await;
    broker.new_session("display", "hall", 1).await.disconnect().await;
    broker.publish("hall", 1, "the oldest message").await;
    for id in ["0", "1", "2"] {
        leave_greedy_session(&broker, id).await;
    }
    let mut flood = greedy("flood").connect(broker.addr()).await;
    for number in 0..240_u8 {
        assert_eq!(flood.publish(&format!("load/{}", number % 3), 1, vec![number; 100_000]).await, 0);
    }
    broker.gateway.post_measurement(&measurement(&device, "t", 2)).await.expect(201);
    let list = broker.gateway.get("/measurement/measurements?withTotalElements=true").await.expect(200).json();
    assert_eq!(list["statistics"]["totalElements"], 2);
    assert_status_names_greedy(&broker, "queue_disk");
    eventually("the queues fit a quarter of the store", async || {
        let rows = broker.rows("mqtt_message").await as u64;
        (rows <= 42 && rows + broker.dropped("all_queues_full").await == 241).then_some(())
    })
    .await;

    broker.restart().await;
    let mut display = broker.resume("display").await;
    assert_eq!(line(&display.receive().await), "hall the oldest message");
    let queued = broker.session("2").await.unwrap()["queued"].as_u64().unwrap() as u8;
    assert!(queued >= 10, "{queued}");
    let mut client = greedy("2").persistent(HOUR).connect(broker.addr()).await;
    for remaining in (0..queued).rev() {
        assert_eq!(client.receive().await.payload[0], 239 - 3 * remaining, "the newest messages remain");
    }
}

// A publisher with many matches lets other tasks run in between. That must not cost it a commit each time.
#[tokio::test]
async fn publications_with_many_matches_share_their_commits() {
    const MESSAGES: usize = 200;
    let mut broker = TestBroker::with_config("[store]\nmax_commit_delay_ms = 1000").await;
    let mut client = broker.new_session("groups", "hall", 1).await;
    let filters = (0..1_000).map(|group| TopicSubscription::new_simple(format!("$share/g{group}/hall"), 1));
    client.send(&MqttSubscribe::new_simple(1, filters.collect())).await;
    assert!(matches!(client.next().await, Some(MqttPacket::SubAck5(_))));
    client.disconnect().await;
    let commits_before = broker.gateway.metric("tidegate_commit_seconds_count").await;
    for _ in 0..MESSAGES {
        broker.publisher.start_publishing(publication("hall", 1, "x")).await;
    }
    for _ in 0..MESSAGES {
        assert!(matches!(broker.publisher.next().await, Some(MqttPacket::PubAck5(ack)) if ack.reason_code == 0));
    }
    // The publisher yields 11 times.
    let commits = broker.gateway.metric("tidegate_commit_seconds_count").await - commits_before;
    assert!(commits < 9.0, "{commits} commits");
}

// The rows of a rarely used session lie far apart, between those of a busy one that also shares them.
#[tokio::test]
async fn interleaved_queues_are_read_back_and_deleted() {
    let mut broker = TestBroker::start().await;
    for (id, filter) in [("busy", "log/#"), ("rare", "log/rare"), ("removed", "log/#")] {
        broker.new_session(id, filter, 1).await.disconnect().await;
    }
    let topic = |number: usize| if number.is_multiple_of(37) { "log/rare" } else { "log/other" };
    for half in [0..750, 750..1_500] {
        for number in half.clone() {
            broker.publisher.start_publishing(publication(topic(number), 1, number.to_string())).await;
        }
        for _ in half {
            assert!(matches!(broker.publisher.next().await, Some(MqttPacket::PubAck5(_))));
        }
        broker.kill_and_restart().await;
    }
    broker.gateway.delete("/tidegate/v1/mqtt/sessions/removed").await.expect(204);
    for (id, step, remaining_rows) in [("busy", 1, 41), ("rare", 37, 0)] {
        let mut client = broker.resume(id).await;
        for number in (0..1_500).step_by(step) {
            assert_eq!(line(&client.receive().await), format!("{} {number}", topic(number)));
        }
        broker.wait_for_rows("mqtt_message", remaining_rows).await;
    }
    eventually("no disk space is counted", async || {
        (broker.gateway.metric("tidegate_mqtt_queue_disk_bytes").await == 0.0).then_some(())
    })
    .await;
}
