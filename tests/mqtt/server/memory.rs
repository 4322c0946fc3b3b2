//! Connections together stay within their memory budgets and slots, while a client of another user keeps working.
//!
//! Each test prints the gateway's peak resident memory. `LOAD_FACTOR` multiplies the number of misbehaving connections:
//! 1 (the default) opens 50, 4 opens 200, and 40 opens 2,000, which is more than the small profile accepts.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use flowsdk::mqtt_serde::control_packet::MqttControlPacket as _;
use flowsdk::mqtt_serde::mqttv5::Property;
use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpSocket;
use tokio::task::JoinSet;

use super::*;
use crate::harness::{
    ADMIN_AUTH_HEADER, AsyncStream, Mqtt5Client, Mqtt5Login, leb128, open_upgrade, publication, with_timeout,
};

const SMALL_PROFILE: &str = "[limits]\nprofile = 'small'\n";
const MEGABYTE: usize = 1_000_000;
/// How far a load may raise the peak. The 50 connections would take at least 50 MB without the budgets.
const MAX_GROWTH_KIB: u64 = 36 << 10;
/// What a connection may hold outside the budgets. Only `limits.connections`, which is 512, limits the sum of that.
const FREE_BUFFER_KIB: u64 = 80;
const QUOTA_EXCEEDED: u8 = 0x97;

fn connection_count() -> usize {
    50 * std::env::var("LOAD_FACTOR").map_or(1, |factor| factor.parse().expect("LOAD_FACTOR is a number"))
}

/// A gateway with the user `hog`, who misbehaves, and a client of the administrator, which does not.
struct LoadTest {
    gateway: Gateway,
    bystander: Mqtt5Client,
    idle_kib: u64,
    /// The misbehaving connections.
    load: JoinSet<()>,
}

impl LoadTest {
    async fn start(config: &str) -> Self {
        let gateway = Gateway::with_config(config).await;
        gateway.add_user("edge", "hog", "").await;
        let addr = gateway.listener_addr("mqtt");
        // Checking a password takes more memory than the loads may, so do it before the measurement.
        hog("first").connect(addr).await.disconnect().await;
        let mut bystander = Mqtt5Login::new("bystander").connect(addr).await;
        assert_eq!(bystander.subscribe("good/#", 1).await, 1);
        fs::write(format!("/proc/{}/clear_refs", gateway.pid()), "5").unwrap();
        Self { idle_kib: gateway.rss_kib(), gateway, bystander, load: JoinSet::new() }
    }

    fn addr(&self) -> SocketAddr {
        self.gateway.listener_addr("mqtt")
    }

    /// Opens the connections with `open`, sends `bytes` on each, and keeps them open without reading.
    async fn send_load<F>(&mut self, bytes: Vec<u8>, open: impl Fn(usize) -> F)
    where
        F: Future<Output = Option<Box<dyn AsyncStream>>> + Send + 'static,
    {
        let bytes = Arc::new(bytes);
        let finished = Arc::new(AtomicUsize::new(0));
        for number in 0..connection_count() {
            let opening = open(number);
            let bytes = bytes.clone();
            let finished = finished.clone();
            self.load.spawn(async move {
                let mut stream = opening.await;
                let send = async {
                    let stream = stream.as_mut()?;
                    stream.write_all(&bytes).await.ok()?;
                    stream.flush().await.ok()
                };
                // The gateway may close the connection, or stop reading from it.
                let _ = tokio::time::timeout(Duration::from_secs(2), send).await;
                finished.fetch_add(1, Ordering::Relaxed);
                std::future::pending::<()>().await;
            });
            // A burst of connections would overflow the listener's queue, and the kernel retries only after seconds.
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        let is_sent = async || (finished.load(Ordering::Relaxed) == connection_count()).then_some(());
        eventually("the load is sent", is_sent).await;
    }

    /// A new client can send small and large messages, and the bystander receives them.
    async fn assert_others_work(&mut self) {
        let mut client = Mqtt5Login::new("newcomer").connect(self.addr()).await;
        for size in [10, MEGABYTE, 10] {
            assert_eq!(client.publish("good/x", 1, vec![7; size]).await, 0);
            assert_eq!(self.bystander.receive().await.payload.len(), size);
        }
    }

    fn assert_bounded(&self, load: &str) {
        let count = connection_count();
        let idle = self.idle_kib;
        let peak = self.gateway.peak_rss_kib();
        let report = format!("{load}, {count} connections: idle {} MiB, peak {} MiB\n", idle >> 10, peak >> 10);
        std::io::Write::write_all(&mut std::io::stderr(), report.as_bytes()).unwrap();
        let further_connections = count.min(512) as u64 - 50;
        assert!(peak.saturating_sub(idle) < MAX_GROWTH_KIB + further_connections * FREE_BUFFER_KIB, "{report}");
    }

    /// Waits until a `connections` problem in the status contains these texts.
    async fn assert_offender(&self, owner: &str, limit: &str) {
        let names_offender = |part: &Value| {
            let about = part["about"].as_str().unwrap();
            part["part"] == "connections"
                && part["state"] == "limited"
                && about.contains(owner)
                && about.contains(limit)
        };
        eventually("the status names the offender", async || {
            let status = self.gateway.get("/tidegate/v1/status").await.expect(200).json();
            status["parts"].as_array().unwrap().iter().any(names_offender).then_some(())
        })
        .await;
    }

    async fn allow_hog(&self) {
        let filters = json!({"publish": ["hog/#"], "subscribe": ["hog/#"]});
        self.gateway.put("/tidegate/v1/mqtt/permissions/hog", &filters).await.expect(200);
    }
}

fn hog(client_id: &str) -> Mqtt5Login {
    Mqtt5Login::new(client_id).user("hog", PASSWORD)
}

async fn tcp(addr: SocketAddr) -> Option<Box<dyn AsyncStream>> {
    Some(Box::new(TcpStream::connect(addr).await.unwrap()))
}

/// Opens a WebSocket, on which the test writes its own frames.
async fn websocket(addr: SocketAddr) -> Option<Box<dyn AsyncStream>> {
    let (status, socket) = open_upgrade(addr, "/mqtt").await;
    assert!(status.contains("101"), "{status}");
    Some(Box::new(socket))
}

/// A binary frame whose mask changes nothing.
fn frame(payload: &[u8]) -> Vec<u8> {
    [&[0x82, 0x80 | 127][..], &(payload.len() as u64).to_be_bytes(), &[0; 4], payload].concat()
}

fn without_last_byte(mut bytes: Vec<u8>) -> Vec<u8> {
    bytes.pop();
    bytes
}

fn large_publish(topic: &str, bytes: usize) -> Vec<u8> {
    publication(topic, 0, vec![0; bytes]).to_bytes().unwrap()
}

/// Writes `bytes` on a new connection.
async fn starting_with(stream: Option<Box<dyn AsyncStream>>, bytes: Vec<u8>) -> Option<Box<dyn AsyncStream>> {
    let mut stream = stream?;
    stream.write_all(&bytes).await.ok()?;
    Some(stream)
}

fn connect_packet(number: usize) -> Vec<u8> {
    hog(&format!("hog{number}")).0.to_bytes().unwrap()
}

#[tokio::test]
async fn unfinished_websocket_frames_without_a_login() {
    let mut test = LoadTest::start(SMALL_PROFILE).await;
    let addr = test.gateway.addr;
    let connect = [vec![0x10], leb128(1_100_000), vec![0; 1_100_000]].concat();
    test.send_load(without_last_byte(frame(&connect)), |_| websocket(addr)).await;
    test.assert_others_work().await;
    test.assert_bounded("unfinished frames without a login");
    wait_for_log(&test.gateway, "the CONNECT has 1100000 bytes, at most 81920 are allowed").await;
}

#[tokio::test]
async fn first_websocket_frame_can_hold_more_than_the_connect() {
    let mut test = LoadTest::start("").await;
    let packets = [Mqtt5Login::new("camera").0.to_bytes().unwrap(), large_publish("good/x", 200_000)].concat();
    let _socket = starting_with(websocket(test.gateway.addr).await, frame(&packets)).await;
    assert_eq!(test.bystander.receive().await.payload.len(), 200_000);
}

#[tokio::test]
async fn unfinished_publications_over_tcp() {
    let mut test = LoadTest::start(SMALL_PROFILE).await;
    let addr = test.addr();
    let open = |number| async move { starting_with(tcp(addr).await, connect_packet(number)).await };
    test.send_load(without_last_byte(large_publish("x", MEGABYTE)), open).await;
    test.assert_others_work().await;
    test.assert_bounded("unfinished publications over TCP");
    test.assert_offender("user edge/hog", "mqtt.memory_bytes").await;
    let (is_well, stdout, _) = test.gateway.run(&["status"], "");
    assert!(!is_well && stdout.contains("user edge/hog lost"), "{stdout}");
}

#[tokio::test]
async fn unfinished_publications_over_websocket_and_tls() {
    let ca = Arc::new(TestCa::new());
    let mut test =
        LoadTest::start(&format!("{SMALL_PROFILE}{}\n[mqtt]\nmqtts_addr = '127.0.0.1:0'", ca.config())).await;
    let (http, mqtts) = (test.gateway.addr, test.gateway.listener_addr("mqtts"));
    let packet = large_publish("x", MEGABYTE);
    let frame_header = frame(&packet)[..14].to_vec();
    let open = |number: usize| {
        let (ca, frame_header) = (ca.clone(), frame_header.clone());
        async move {
            if number.is_multiple_of(5) {
                let stream = ca.connect(mqtts, &[]).await.ok()?;
                return starting_with(Some(Box::new(stream)), connect_packet(number)).await;
            }
            starting_with(websocket(http).await, [frame(&connect_packet(number)), frame_header].concat()).await
        }
    };
    test.send_load(without_last_byte(packet), open).await;
    test.assert_others_work().await;
    test.assert_bounded("unfinished publications over WebSocket and TLS");
    test.assert_offender("user edge/hog", "mqtt.memory_bytes").await;
}

#[tokio::test]
async fn large_publications_take_turns_and_leave_no_large_buffers() {
    let test = LoadTest::start(SMALL_PROFILE).await;
    test.allow_hog().await;
    let mut clients = Vec::new();
    for number in 0..connection_count().min(500) {
        clients.push(hog(&number.to_string()).connect(test.addr()).await);
    }
    let packet = large_publish("hog/x", MEGABYTE);
    join_all(clients.iter_mut().map(async |client| {
        client.send_bytes(&packet).await;
        client.ping().await;
    }))
    .await;
    test.assert_bounded("complete publications");
}

#[tokio::test]
async fn stalled_packet_is_closed_but_a_slow_one_arrives() {
    let gateway = Gateway::with_config("[limits]\nrequest_seconds = 2").await;
    let addr = gateway.listener_addr("mqtt");
    let mut stalled = Mqtt5Login::new("stalled").connect(addr).await;
    let mut slow = Mqtt5Login::new("slow").connect(addr).await;
    let packet = large_publish("x", 100_000);
    stalled.send_bytes(&packet[..90_000]).await;
    // The whole packet takes longer than the timeout.
    for part in packet.chunks(4_000) {
        slow.send_bytes(part).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    slow.ping().await;
    assert_eq!(stalled.next().await, None);
    assert_eq!(gateway.metric("tidegate_connections_limited_total").await, 1.0);
}

/// Subscribes as `hog` on a socket with a small receive buffer.
async fn slow_subscriber(addr: SocketAddr, client_id: &str, filter: &str) -> Mqtt5Client {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(32 << 10).unwrap();
    let mut client = hog(client_id).connect_over(Box::new(socket.connect(addr).await.unwrap())).await.unwrap();
    assert_eq!(client.subscribe(filter, 0).await, 0);
    client
}

#[tokio::test]
async fn subscribers_that_do_not_read() {
    let mut test = LoadTest::start(SMALL_PROFILE).await;
    test.allow_hog().await;
    let mut subscribers = Vec::new();
    for number in 0..connection_count() {
        let topic = format!("hog/{number}");
        subscribers.push(slow_subscriber(test.addr(), &topic, &topic).await);
        assert_eq!(test.bystander.publish(&topic, 1, vec![0; MEGABYTE]).await, 0);
    }
    test.assert_others_work().await;
    test.assert_bounded("subscribers that do not read");
    test.assert_offender("user edge/hog", "limits.unsent_bytes").await;
}

#[tokio::test]
async fn slow_subscribers_share_one_copy_of_a_large_message() {
    let mut test = LoadTest::start(SMALL_PROFILE).await;
    test.allow_hog().await;
    let mut subscribers = Vec::new();
    for number in 0..connection_count().min(500) {
        subscribers.push(slow_subscriber(test.addr(), &number.to_string(), "hog/firmware").await);
    }
    let payload: Vec<u8> = (0..MEGABYTE).map(|index| (index % 251) as u8).collect();
    for payload in [&payload[..], b"done"] {
        assert_eq!(test.bystander.publish("hog/firmware", 1, payload).await, 0);
    }
    for mut subscriber in subscribers {
        assert!(subscriber.message().await.payload == payload);
        assert_eq!(subscriber.message().await.payload, b"done");
    }
    test.assert_bounded("one message for all subscribers");
}

#[tokio::test]
async fn long_topic_aliases() {
    let mut test = LoadTest::start(SMALL_PROFILE).await;
    let addr = test.addr();
    let set_alias = |alias| {
        let mut packet = publication(&"t".repeat(20_000), 0, "");
        packet.properties.push(Property::TopicAlias(alias));
        packet.to_bytes().unwrap()
    };
    let open = |number| async move { starting_with(tcp(addr).await, connect_packet(number)).await };
    test.send_load((1..=64).flat_map(set_alias).collect(), open).await;
    test.assert_offender("user edge/hog", "limits.unsent_bytes").await;
    test.assert_others_work().await;
    test.assert_bounded("topic aliases");
}

#[tokio::test]
async fn unfinished_request_heads() {
    let mut test = LoadTest::start(&format!("{SMALL_PROFILE}unsent_bytes = 1048576")).await;
    let addr = test.gateway.addr;
    let head = format!("GET / HTTP/1.1\r\nX-Padding: {}", "x".repeat(65_000));
    test.send_load(head.into(), |_| tcp(addr)).await;
    test.assert_offender("(not logged in)", "limits.unsent_bytes").await;
    test.assert_bounded("unfinished request heads");
}

#[tokio::test]
async fn unfinished_request_bodies() {
    let mut test = LoadTest::start(SMALL_PROFILE).await;
    let addr = test.gateway.addr;
    let head =
        format!("POST /event/events HTTP/1.1\r\nHost: x\r\n{ADMIN_AUTH_HEADER}Content-Length: {MEGABYTE}\r\n\r\n");
    test.send_load([head.into_bytes(), vec![b' '; MEGABYTE - 1]].concat(), |_| tcp(addr)).await;
    test.assert_others_work().await;
    test.assert_bounded("unfinished request bodies");
}

#[tokio::test]
async fn unfinished_frames_of_consumers() {
    let mut test = LoadTest::start(&format!("{SMALL_PROFILE}unsent_bytes = 1048576")).await;
    let addr = test.gateway.addr;
    let path = format!("/notification2/consumer?token={}", test.gateway.shared_token("pumps", "crowd").await);
    let open = |_| {
        let path = path.clone();
        async move { Some(Box::new(open_upgrade(addr, &path).await.1) as Box<dyn AsyncStream>) }
    };
    test.send_load(without_last_byte(frame(&vec![0; 65_000])), open).await;
    test.assert_offender("the consumers of edge/pumps", "limits.unsent_bytes").await;
    test.assert_bounded("unfinished frames of consumers");
}

#[tokio::test]
async fn one_user_cannot_take_all_connections() {
    let mut test = LoadTest::start("[limits]\nconnections = 16").await;
    let mut clients = Vec::new();
    for number in 0..15 {
        clients.push(hog(&number.to_string()).connect(test.addr()).await);
    }
    let refusal = hog("one too many").try_connect(test.addr()).await.err().unwrap();
    assert_eq!(refusal.reason_code, QUOTA_EXCEEDED);
    // A device can still replace its own connection.
    clients[14] = hog("14").connect(test.addr()).await;

    test.assert_others_work().await;
    assert_eq!(clients[14].disconnected().await.reason_code, QUOTA_EXCEEDED);
    clients[0].ping().await;
    test.assert_offender("user edge/hog", "limits.connections").await;
}

#[tokio::test]
async fn connections_without_a_login_cannot_take_all_slots() {
    let mut test = LoadTest::start("[limits]\nconnections = 16\nrequest_seconds = 600").await;
    let mut sockets = Vec::new();
    for addr in [test.addr(), test.gateway.addr] {
        for _ in 0..20 {
            sockets.push(TcpStream::connect(addr).await.unwrap());
        }
    }
    test.assert_others_work().await;
    test.assert_offender("(not logged in)", "limits.connections").await;
    assert_eq!(with_timeout("the oldest is closed", sockets[0].read(&mut [0])).await.unwrap(), 0);
}
