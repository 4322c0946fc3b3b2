//! Exclusive consumers of a topic (Notifications 2.0, "Consumer protocol").

use std::time::Duration;

use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::harness::{
    Frame, Gateway, eventually, measurement, measurement_subscription, open_upgrade, upgrade_status, value_of,
};

/// Adds a device whose measurements go to the topic `Sub1`.
async fn set_up_topic(gateway: Gateway) -> (Gateway, String) {
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    (gateway, device)
}

fn values(frames: &[Frame]) -> Vec<u64> {
    frames.iter().map(|frame| value_of(&frame.json())).collect()
}

async fn measure(gateway: &Gateway, device: &str, values: std::ops::RangeInclusive<u64>) {
    for value in values {
        gateway.measure(device, "t", value).await;
    }
}

// Notifications 2.0, "Notification message header and content": acknowledgement id, description, action, further
// headers, a blank line, and the body as UTF-8. The body must be a single line, because clients take the last line of a
// frame.
#[tokio::test]
async fn frame_has_headers_and_the_stored_object() {
    let (gateway, device) = set_up_topic(Gateway::start().await).await;
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    let mut last_id = 0;
    for value in 1..=3 {
        let posted = gateway.measure(&device, "t", value).await;
        let frame = consumer.receive().await;
        assert!(!frame.ack.is_empty() && frame.ack.bytes().all(|byte| byte.is_ascii_graphic()), "{}", frame.ack);
        assert_eq!(frame.description, format!("/edge/measurements/{device}"));
        assert_eq!(frame.action, "CREATE");
        assert_eq!(frame.json(), posted);
        assert!(!frame.body.contains(['\n', '\r']));
        assert!(frame.message_id() > last_id, "message ids increase");
        last_id = frame.message_id();
    }
}

// Notifications 2.0, "Shared consumer tokens": only one client can connect as an exclusive consumer. While it is
// connected, other upgrades get 409, so that clients retry.
#[tokio::test]
async fn an_exclusive_consumer_has_one_connection() {
    let (gateway, device) = set_up_topic(Gateway::shared().await).await;
    let first = gateway.consumer("Sub1", "subA").await;
    let token = gateway.token("Sub1", "subA").await;
    let status = upgrade_status(gateway.addr, &format!("/notification2/consumer/?token={token}")).await;
    assert_eq!(status, "HTTP/1.1 409 Conflict");
    let mut other_name = gateway.consumer("Sub1", "subB").await;
    first.close().await;
    let mut second = gateway.reconnect("Sub1", "subA").await;
    gateway.measure(&device, "t", 1).await;
    assert_eq!(values(&[second.receive().await, other_name.receive().await]), [1, 1]);

    // A socket that ends without a close frame also releases the consumer.
    drop(second);
    gateway.reconnect("Sub1", "subA").await;
}

// Notifications 2.0, "Notification acknowledgments": the flow stops until some of the unacknowledged messages are
// acknowledged.
#[tokio::test]
async fn delivery_pauses_when_the_window_is_full() {
    let (gateway, device) = set_up_topic(Gateway::with_config("[consumer]\nwindow = 3").await).await;
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    measure(&gateway, &device, 1..=8).await;
    let first = consumer.take(3).await;
    assert_eq!(values(&first), [1, 2, 3]);
    assert_eq!(consumer.drain().await, [], "a full window");
    consumer.ack(&first[1]).await;
    assert_eq!(values(&[consumer.next().await]), [4], "one acknowledged, one sent");
    assert_eq!(consumer.drain().await, [], "full again");
    consumer.ack(&first[0]).await;
    consumer.ack(&first[2]).await;
    assert_eq!(values(&consumer.take(2).await), [5, 6]);
    assert_eq!(consumer.drain().await, []);
}

// Notifications 2.0, "Notification acknowledgments": "1000 by default".
#[tokio::test]
async fn default_window_is_1000_messages() {
    let (gateway, device) = set_up_topic(Gateway::shared().await).await;
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    let all: Vec<_> = (1..=1010).map(|value| crate::harness::measurement(&device, "t", value)).collect();
    gateway.post("/measurement/measurements", &json!({"measurements": all})).await.expect(201);
    let frames = consumer.take(1000).await;
    assert_eq!(consumer.drain().await, []);
    for frame in &frames {
        consumer.ack(frame).await;
    }
    assert_eq!(values(&consumer.take(10).await), (1001..=1010).collect::<Vec<_>>());
}

// Notifications 2.0, "Notification acknowledgments" and "Dealing with notification duplication": acknowledgements are
// not cumulative, and unacknowledged messages are redelivered in order.
#[tokio::test]
async fn unacked_messages_are_redelivered_after_reconnect() {
    let (gateway, device) = set_up_topic(Gateway::shared().await).await;
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    measure(&gateway, &device, 1..=10).await;
    let frames = consumer.take(10).await;
    for index in [8, 0, 5, 1, 5] {
        consumer.ack(&frames[index]).await;
    }
    consumer.close().await;
    measure(&gateway, &device, 11..=12).await;
    let mut consumer = gateway.reconnect("Sub1", "subA").await;
    let redelivered = consumer.take(8).await;
    assert_eq!(values(&redelivered), [3, 4, 5, 7, 8, 10, 11, 12]);
    for (index, frame) in [(2, 0), (3, 1), (4, 2), (6, 3), (7, 4), (9, 5)] {
        assert_eq!(frames[index].message_id(), redelivered[frame].message_id(), "a redelivered message keeps its id");
    }
    assert_eq!(consumer.drain().await, []);
}

// Notifications 2.0, "Persistent and non-persistent subscriptions": backlogs and cursors are stored on disk.
#[tokio::test]
async fn unacked_messages_are_redelivered_after_restart_or_kill() {
    let (mut gateway, device) = set_up_topic(Gateway::start().await).await;
    for kill in [false, true] {
        let consumer_name = if kill { "killed" } else { "stopped" };
        let mut consumer = gateway.consumer("Sub1", consumer_name).await;
        measure(&gateway, &device, 1..=10).await;
        let frames = consumer.take(10).await;
        for index in [9, 0, 1, 2, 6] {
            consumer.ack(&frames[index]).await;
        }
        gateway.wait_for_backlog("Sub1", consumer_name, 5).await;
        if kill {
            gateway.kill9();
            gateway.start_process().await;
        } else {
            gateway.restart().await;
        }
        let mut consumer = gateway.consumer("Sub1", consumer_name).await;
        measure(&gateway, &device, 11..=11).await;
        let redelivered = consumer.take(6).await;
        assert_eq!(values(&redelivered), [4, 5, 6, 8, 9, 11], "kill: {kill}");
        assert_eq!(redelivered[0].message_id(), frames[3].message_id());
        assert!(redelivered[5].message_id() > frames[9].message_id(), "new ids are larger than all earlier ones");
        for frame in &redelivered {
            consumer.ack(frame).await;
        }
        consumer.close().await;
        let mut consumer = gateway.reconnect("Sub1", consumer_name).await;
        assert_eq!(consumer.drain().await, [], "all messages are acknowledged");
    }
}

// Notifications 2.0, "Consumer lifecycle": a consumer and its backlog are created by its first connection, and each
// consumer has its own cursor.
#[tokio::test]
async fn each_consumer_has_its_own_cursor_from_first_connect() {
    let (gateway, device) = set_up_topic(Gateway::shared().await).await;
    gateway.token("Sub1", "subC").await;
    measure(&gateway, &device, 1..=2).await;
    let mut a = gateway.consumer("Sub1", "subA").await;
    measure(&gateway, &device, 3..=4).await;
    let mut b = gateway.consumer("Sub1", "subB").await;
    measure(&gateway, &device, 5..=6).await;
    assert_eq!(values(&[a.receive().await, a.receive().await]), [3, 4]);
    a.close().await;
    assert_eq!(values(&b.take(2).await), [5, 6]);
    b.close().await;
    let mut a = gateway.reconnect("Sub1", "subA").await;
    assert_eq!(values(&a.take(2).await), [5, 6]);
    let mut b = gateway.reconnect("Sub1", "subB").await;
    assert_eq!(values(&b.take(2).await), [5, 6]);
    let mut c = gateway.consumer("Sub1", "subC").await;
    measure(&gateway, &device, 7..=7).await;
    assert_eq!(values(&[c.next().await]), [7]);
}

// Notifications 2.0, "Notification acknowledgments": an acknowledgement covers one message on the connection that
// delivered it, and is "unique to a particular notification and consumer". Any other input affects neither the
// connection nor the store.
#[tokio::test]
async fn invalid_acks_are_ignored() {
    let (gateway, device) = set_up_topic(Gateway::start().await).await;
    let mut a = gateway.consumer("Sub1", "subA").await;
    let mut b = gateway.consumer("Sub1", "subB").await;
    measure(&gateway, &device, 1..=3).await;
    let (frames_a, frames_b) = (a.take(3).await, b.take(3).await);
    let acks: std::collections::BTreeSet<_> = frames_a.iter().chain(&frames_b).map(|frame| &frame.ack).collect();
    assert_eq!(acks.len(), 6, "unique to a message and a consumer");
    for garbage in ["", " ", "CAAQACAAMAE=", "\u{0}", "ä", "\"quoted\"", "unsubscribe", &"x".repeat(10_000)] {
        a.send(garbage).await;
    }
    a.send_binary(frames_a[0].ack.clone().into_bytes()).await;
    a.send_binary(vec![0; 10_000]).await;
    for frame in &frames_b {
        a.ack(frame).await;
    }
    let quoted = format!("\"{}\"", frames_a[0].ack);
    a.send(&quoted).await;
    for separator in ["\n", ",", ""] {
        a.send(&[&*frames_a[0].ack, &frames_a[1].ack].join(separator)).await;
    }
    a.ping().await;
    a.close().await;
    let mut a = gateway.reconnect("Sub1", "subA").await;
    assert_eq!(values(&a.take(3).await), [1, 2, 3], "the invalid input acknowledged nothing");
    // Acknowledgement ids of the previous connection are not valid on this one.
    for frame in &frames_a {
        a.ack(frame).await;
    }
    a.close().await;
    let mut a = gateway.reconnect("Sub1", "subA").await;
    let redelivered = a.take(3).await;
    assert_eq!(values(&redelivered), [1, 2, 3]);
    // A trailing newline is accepted.
    a.send(&format!("{}\n", redelivered[0].ack)).await;
    a.send(&format!("{}\r\n", redelivered[1].ack)).await;
    a.close().await;
    let mut a = gateway.reconnect("Sub1", "subA").await;
    assert_eq!(values(&[a.next().await]), [3]);
    drop(b);
    let mut b = gateway.reconnect("Sub1", "subB").await;
    assert_eq!(values(&b.take(3).await), [1, 2, 3], "the other consumer has lost nothing");
    assert!(gateway.metric("tidegate_acks_ignored_total").await >= 10.0);
}

#[tokio::test]
async fn oversized_frame_closes_only_that_connection() {
    let (gateway, device) = set_up_topic(Gateway::shared().await).await;
    let mut a = gateway.consumer("Sub1", "subA").await;
    let mut b = gateway.consumer("Sub1", "subB").await;
    // The gateway may close the connection before the whole frame is sent.
    if a.try_send(&"x".repeat(1 << 20)).await {
        a.wait_for_close().await;
    }
    let mut a = gateway.reconnect("Sub1", "subA").await;
    measure(&gateway, &device, 1..=1).await;
    assert_eq!(values(&[a.next().await, b.next().await]), [1, 1]);
}

// Notifications 2.0, "Consumer lifecycle": unsubscribing deletes the backlog but not the subscription. go-c8y and the
// Java client send `unsubscribe_subscriber`, with or without a newline.
#[tokio::test]
async fn a_consumer_unsubscribes_in_band() {
    let (gateway, device) = set_up_topic(Gateway::shared().await).await;
    for command in ["unsubscribe_subscriber", "unsubscribe_subscriber\n"] {
        let mut consumer = gateway.consumer("Sub1", "subA").await;
        measure(&gateway, &device, 1..=2).await;
        consumer.take(2).await;
        consumer.send(command).await;
        assert_eq!(consumer.wait_for_close().await, Some(1000), "{command:?}");
        let token = gateway.token("Sub1", "subA").await;
        eventually("the consumer is gone", async || (gateway.unsubscribe(&token).await.status >= 500).then_some(()))
            .await;
    }
    let list = gateway.get("/notification2/subscriptions").await.expect(200).json();
    assert_eq!(list["subscriptions"].as_array().unwrap().len(), 1);
    let mut recreated = gateway.reconnect("Sub1", "subA").await;
    measure(&gateway, &device, 3..=3).await;
    assert_eq!(values(&[recreated.next().await]), [3]);
}

// Notifications 2.0, "WebSocket timeouts". The server's `consumer_websocket_tests.rs` covers what keeps a connection
// alive.
#[tokio::test]
async fn idle_connections_are_closed() {
    let gateway = Gateway::with_config("[consumer]\nidle_seconds = 1").await;
    let idle = gateway.consumer("Sub1", "subA").await;
    assert_eq!(idle.wait_for_close_without_pongs().await, 1001);
}

/// Sends 24 MB to the topic.
async fn fill(gateway: &Gateway, device: &str) {
    for value in 1..=60 {
        let mut large = crate::harness::measurement(device, "t", value);
        large["c8y_Padding"] = json!("x".repeat(400_000));
        gateway.post_measurement(&large).await.expect(201);
    }
}

// Notifications 2.0, "WebSocket timeouts": clients ping to keep a connection alive. A client that has not read for a
// while gets the pong after the messages in flight, but before the queued ones.
#[tokio::test]
async fn pings_are_answered_ahead_of_queued_messages() {
    let (gateway, device) = set_up_topic(Gateway::start().await).await;
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    fill(&gateway, &device).await;
    assert!(consumer.try_ping(b"?").await);
    tokio::time::sleep(Duration::from_secs(1)).await;
    let first = consumer.wait_for_pong().await;
    assert!(first < 5, "{first} of 60 messages arrived before the pong");
    assert_eq!(values(&consumer.take(60).await), (1..=60).collect::<Vec<_>>());
}

// A client that is busy for longer than `consumer.dead_seconds` is not dead: its kernel still responds, although its
// receive window is full.
#[tokio::test]
async fn stalled_client_is_not_considered_dead() {
    let (gateway, device) = set_up_topic(Gateway::with_config("[consumer]\ndead_seconds = 1").await).await;
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    fill(&gateway, &device).await;
    tokio::time::sleep(Duration::from_secs(4)).await;
    assert_eq!(values(&consumer.take(60).await), (1..=60).collect::<Vec<_>>());
}

#[tokio::test]
async fn ping_flood_uses_bounded_memory() {
    let (gateway, _) = set_up_topic(Gateway::start().await).await;
    let mut flooding = gateway.consumer("Sub1", "subA").await;
    let mut other = gateway.consumer("Sub1", "subB").await;
    other.ping().await;
    let before = gateway.rss_kib();
    // The pongs would take 40 MB.
    for _ in 0..300_000 {
        if !flooding.try_ping(&[b'x'; 125]).await {
            break;
        }
    }
    other.ping().await;
    let growth_kib = gateway.rss_kib().saturating_sub(before);
    assert!(growth_kib < 10_000, "{growth_kib} KiB");
}

/// Stops the gateway and counts the messages on its disk.
async fn stop_and_count_messages(gateway: &mut Gateway) -> i64 {
    gateway.stop().await;
    let mut database = gateway.database().await;
    sqlx::query_scalar("SELECT count(*) FROM msg").fetch_one(&mut database).await.unwrap()
}

// Notifications 2.0, "Consumer lifecycle": a message is stored once, for as long as a backlog refers to it. Without a
// consumer, it is not stored at all.
#[tokio::test]
async fn messages_are_deleted_when_no_consumer_needs_them() {
    let (mut gateway, device) = set_up_topic(Gateway::start().await).await;
    measure(&gateway, &device, 1..=5).await;
    gateway.consumer("Sub1", "subA").await.close().await;
    gateway.consumer("Sub1", "subB").await.close().await;
    measure(&gateway, &device, 6..=10).await;
    assert_eq!(stop_and_count_messages(&mut gateway).await, 5, "each message is stored once for both consumers");
    gateway.start_process().await;
    let mut a = gateway.consumer("Sub1", "subA").await;
    for _ in 6..=10 {
        a.receive().await;
    }
    a.close().await;
    assert_eq!(stop_and_count_messages(&mut gateway).await, 5, "subB has not seen them");
    gateway.start_process().await;
    let token = gateway.token("Sub1", "subB").await;
    gateway.unsubscribe(&token).await.expect(200);
    measure(&gateway, &device, 11..=12).await;
    assert_eq!(stop_and_count_messages(&mut gateway).await, 2, "only what subA has not seen");
}

// The last consumer of a topic is unsubscribed while its connection closes. The two must not deadlock.
#[tokio::test]
async fn concurrent_unsubscribe_and_close_do_not_deadlock() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    let many: Vec<_> = (0..2000).map(|value| measurement(&device, "t", value)).collect();
    for round in 0..20 {
        let token = gateway.token("Sub1", "subA").await;
        let consumer = gateway.consumer_with_token(&token).await.unwrap();
        let bulk = gateway.post("/measurement/measurements", &json!({"measurements": many}));
        bulk.header("X-Cumulocity-Processing-Mode", "TRANSIENT").await.expect(201);
        let closing = async {
            tokio::time::sleep(Duration::from_micros(200 * round)).await;
            consumer.close().await;
        };
        let (response, ()) = tokio::join!(gateway.unsubscribe(&token), closing);
        response.expect(200);
        gateway.get("/health/live").await.expect(200);
    }
}

// RFC 6455, section 4.1: an upgrade must be an HTTP/1.1 GET.
#[tokio::test]
async fn invalid_upgrade_requests_get_400() {
    let gateway = Gateway::shared().await;
    let token = gateway.token("Sub1", "subA").await;
    let headers = format!(
        "Host: {}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
         Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n",
        gateway.addr
    );
    let path = format!("/notification2/consumer/?token={token}");
    for request in [
        format!("GET {path} HTTP/1.0\r\n{headers}\r\n"),
        format!("HEAD {path} HTTP/1.1\r\n{headers}\r\n"),
        format!("GET {path} HTTP/1.1\r\n{headers}Content-Length: 5\r\n\r\nhello"),
    ] {
        let mut socket = TcpStream::connect(gateway.addr).await.unwrap();
        socket.write_all(request.as_bytes()).await.unwrap();
        let mut status = [0; 12];
        socket.read_exact(&mut status).await.unwrap();
        assert_eq!(&status[9..], b"400", "{request}");
    }
    gateway.consumer_with_token(&token).await.unwrap();
}

// RFC 6455, section 7.4.1: close code 1009 means that a message is too big. The message is redelivered on every
// connection, so the operator needs to know.
#[tokio::test]
async fn close_code_1009_is_reported() {
    const ABRUPT_CLIENTS: usize = 10;
    let (gateway, device) = set_up_topic(Gateway::start().await).await;
    let refused_bytes = async |subscriber: &str| {
        let topic = gateway.get("/tidegate/v1/topics/persistent/Sub1").await.expect(200).json();
        let consumers = topic["consumers"].as_array().unwrap().clone();
        consumers.iter().find(|consumer| consumer["name"] == subscriber).unwrap()["refusedBytes"].as_u64()
    };
    for index in 0..ABRUPT_CLIENTS {
        gateway.consumer("Sub1", &format!("rude{index}")).await.close().await;
    }
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    let mut long = measurement(&device, "t", 1);
    long["c8y_Text"] = json!("x".repeat(300_000));
    for _ in 0..5 {
        gateway.post_measurement(&long).await.expect(201);
    }
    let frame = consumer.next().await;
    consumer.close_with(1009).await;
    let bytes = eventually("the refused size is reported", async || refused_bytes("subA").await).await;
    assert!(bytes > 300_000, "{bytes}");
    let (_, out, _) = gateway.run(&["consumer", "list", "--queue", "Sub1"], "");
    assert!(out.contains(&format!("refuses {bytes} bytes")), "{out}");
    let warned = async || gateway.stderr().contains("rejects a message of this size").then_some(());
    eventually("the warning is logged", warned).await;
    let mut consumer = gateway.reconnect("Sub1", "subA").await;
    assert_eq!(consumer.receive().await.message_id(), frame.message_id());
    eventually("the report is cleared", async || refused_bytes("subA").await.is_none().then_some(())).await;

    // A client that disconnects abruptly with unread data makes the gateway's write fail. Its close code must still be
    // read.
    for index in 0..ABRUPT_CLIENTS {
        let token = gateway.token("Sub1", &format!("rude{index}")).await;
        let (status, mut socket) = open_upgrade(gateway.addr, &format!("/notification2/consumer/?token={token}")).await;
        assert!(status.contains(" 101 "), "{status}");
        socket.read_exact(&mut [0; 20_000]).await.unwrap();
        socket.write_all(&[0x88, 0x82, 0, 0, 0, 0, 0x03, 0xf1]).await.unwrap();
    }
    for index in 0..ABRUPT_CLIENTS {
        eventually("the close code is recorded", async || refused_bytes(&format!("rude{index}")).await).await;
    }
}
