//! Clients that are stuck, slow or have vanished: they do not affect others, their resources are released, and they use
//! little memory.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::harness::{
    ADMIN_AUTH_HEADER, Consumer, Gateway, eventually, measurement, measurement_subscription, open_upgrade, value_of,
    with_timeout,
};

/// Starts a gateway with a device whose measurements go to the topic `Sub1`.
async fn start_gateway(config: &str) -> (Gateway, String) {
    let gateway = Gateway::with_config(&format!("[backlog]\nquota_bytes = 1073741824\n{config}")).await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    (gateway, device)
}

fn padded(device: &str, value: u64, bytes: usize) -> Value {
    let mut padded = measurement(device, "t", value);
    padded["c8y_Padding"] = json!("x".repeat(bytes));
    padded
}

/// Posts measurements with `bytes` of padding.
async fn post_padded(gateway: &Gateway, device: &str, values: std::ops::RangeInclusive<u64>, bytes: usize) {
    for value in values {
        gateway.post_measurement(&padded(device, value, bytes)).await.expect(201);
    }
}

/// Connects a WebSocket client that never reads.
async fn connect_stuck(gateway: &Gateway, token: &str) -> TcpStream {
    let (status, socket) = open_upgrade(gateway.addr, &format!("/notification2/consumer/?token={token}")).await;
    assert_eq!(status, "HTTP/1.1 101 Switching Protocols");
    socket
}

/// Clients that read one byte per second, until this is dropped.
#[derive(Default)]
struct TricklingClients(JoinSet<()>);

impl TricklingClients {
    async fn connect(&mut self, gateway: &Gateway, token: &str) {
        let mut socket = connect_stuck(gateway, token).await;
        self.0.spawn(async move {
            while socket.read_u8().await.is_ok() {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        });
    }
}

/// Measures how long `MESSAGES` messages take from four producers to a consumer that acknowledges each.
async fn time_delivery(gateway: &Gateway, device: &str, consumer: &mut Consumer) -> Duration {
    const MESSAGES: u64 = 200;
    let started = Instant::now();
    let mut producers = JoinSet::new();
    for _ in 0..4 {
        let (producer, measurement) = (gateway.producer(), padded(device, 1, 4_000));
        producers.spawn(async move {
            for _ in 0..MESSAGES / 4 {
                assert_eq!(producer.post(&measurement, "TRANSIENT").await.unwrap(), 201);
            }
        });
    }
    for _ in 0..MESSAGES {
        consumer.receive().await;
    }
    with_timeout("the producers", producers.join_all()).await;
    started.elapsed()
}

/// The best time of up to `rounds` rounds, stopping early below `enough`. Other tests share the machine, so single
/// rounds are noisy.
async fn best_delivery_time(
    gateway: &Gateway,
    device: &str,
    consumer: &mut Consumer,
    rounds: usize,
    enough: Duration,
) -> Duration {
    let mut best = Duration::MAX;
    for _ in 0..rounds {
        best = best.min(time_delivery(gateway, device, consumer).await);
        if best < enough {
            break;
        }
    }
    best
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_clients_do_not_slow_producers_or_other_consumers() {
    let (gateway, device) = start_gateway("").await;
    let mut fast = gateway.consumer("Sub1", "fast").await;
    let alone = best_delivery_time(&gateway, &device, &mut fast, 4, Duration::ZERO).await;
    let (mut sockets, mut trickle) = (Vec::new(), TricklingClients::default());
    #[cfg(target_os = "linux")]
    let mut vanished = Vec::new();
    for number in 0..12 {
        let token = async |kind: &str| gateway.token("Sub1", &format!("{kind}{number}")).await;
        sockets.push(connect_stuck(&gateway, &token("stuck").await).await);
        trickle.connect(&gateway, &token("slow").await).await;
        #[cfg(target_os = "linux")]
        vanished.push(crate::harness::VanishingConsumer::connect(&gateway, &token("gone").await).await);
    }
    #[cfg(target_os = "linux")]
    vanished.iter().for_each(crate::harness::VanishingConsumer::vanish);
    let all = async {
        for _ in 0..40 {
            fast.receive().await;
        }
    };
    // More than the socket buffers hold.
    tokio::join!(post_padded(&gateway, &device, 1..=40, 200_000), all);
    let with_slow_clients = best_delivery_time(&gateway, &device, &mut fast, 20, alone * 4).await;
    assert!(with_slow_clients < alone * 4, "{alone:?} alone, {with_slow_clients:?} with clients that do not read");
    assert!(gateway.metric("tidegate_consumer_lag_messages").await >= 24.0 * 200.0, "the slow clients have a backlog");
}

// Notifications 2.0, "WebSocket timeouts": nothing reaches a client that does not read, so it counts as idle.
// Disconnecting it does not wait for it to read the close frame.
#[tokio::test]
async fn stuck_client_is_disconnected_after_the_idle_timeout() {
    let (gateway, device) = start_gateway("[consumer]\nidle_seconds = 2").await;
    let token = async |subscriber: &str| gateway.token("Sub1", subscriber).await;
    let _socket = connect_stuck(&gateway, &token("stuck").await).await;
    let mut trickle = TricklingClients::default();
    trickle.connect(&gateway, &token("slow").await).await;
    post_padded(&gateway, &device, 1..=40, 200_000).await;
    for subscriber in ["stuck", "slow"] {
        let mut reconnected = gateway.reconnect("Sub1", subscriber).await;
        for value in 1..=40 {
            assert_eq!(value_of(&reconnected.receive().await.json()), value, "{subscriber}");
        }
    }
}

/// Posts one measurement for each of many devices to the topic `Shared`. Returns the number of devices.
async fn post_from_many_devices(gateway: &Gateway, bytes: usize) -> usize {
    const DEVICES: usize = 40;
    for number in 0..DEVICES {
        let device = gateway.device(&format!("pump {number}")).await;
        gateway.subscribe(&measurement_subscription("Shared", &device)).await;
        gateway.post_measurement(&padded(&device, 1, bytes)).await.expect(201);
    }
    DEVICES
}

/// Receives messages until it has one from each of `devices` devices. Pings meanwhile, to avoid the idle timeout.
async fn receive_all(consumer: &mut Consumer, devices: usize) {
    let mut seen = BTreeSet::new();
    let receiving = async {
        while seen.len() < devices {
            // Only the wait has a timeout. Cancelling the acknowledgement would lose the message.
            match timeout(Duration::from_millis(500), consumer.next()).await {
                Ok(frame) => {
                    consumer.ack(&frame).await;
                    seen.insert(frame.description);
                }
                Err(_) => assert!(consumer.try_ping(b"?").await),
            }
        }
    };
    with_timeout("the messages of all devices", receiving).await;
}

#[tokio::test]
async fn share_of_a_stuck_client_moves_to_the_others() {
    let (gateway, _) = start_gateway("[consumer]\nidle_seconds = 4").await;
    let token = gateway.shared_token("Shared", "crew").await;
    // Posting can take longer than the idle timeout, so both clients connect afterwards.
    gateway.shared_consumer(&token, "first").await.unwrap().close().await;
    let devices = post_from_many_devices(&gateway, 400_000).await;
    let _socket = connect_stuck(&gateway, &format!("{token}&consumer=a")).await;
    let has_messages = async || (gateway.metric("tidegate_messages_delivered_total").await > 0.0).then_some(());
    eventually("the stuck client holds messages", has_messages).await;
    let mut other = gateway.shared_consumer(&token, "b").await.unwrap();
    receive_all(&mut other, devices).await;
}

// `consumer.dead_seconds`.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn share_of_a_vanished_client_moves_to_the_others() {
    let (gateway, _) = start_gateway("[consumer]\ndead_seconds = 2").await;
    let token = gateway.shared_token("Shared", "crew").await;
    let gone = crate::harness::VanishingConsumer::connect(&gateway, &format!("{token}&consumer=a")).await;
    let mut other = gateway.shared_consumer(&token, "b").await.unwrap();
    gone.vanish();
    let devices = post_from_many_devices(&gateway, 100).await;
    receive_all(&mut other, devices).await;
}

#[tokio::test]
async fn stuck_client_uses_little_memory() {
    const CLIENTS: u64 = 40;
    let (gateway, device) = start_gateway("").await;
    let connect = async |number: u64| {
        let token = gateway.token("Sub1", &format!("stuck{number}")).await;
        connect_stuck(&gateway, &token).await
    };
    let mut sockets = Vec::new();
    for number in 0..=CLIENTS {
        sockets.push(connect(number).await);
    }
    // All consumers are registered before the first message. Only one stays connected, so that the gateway's own
    // buffers grow before the baseline is taken.
    drop(sockets.split_off(1));
    let are_disconnected = async || (gateway.metric("tidegate_consumer_clients").await == 1.0).then_some(());
    eventually("the other clients have disconnected", are_disconnected).await;
    post_padded(&gateway, &device, 1..=100, 100_000).await;
    let before = gateway.rss_kib();
    for number in 1..=CLIENTS {
        sockets.push(connect(number).await);
    }
    let all_have_received = async || {
        // One page of messages per client, plus whatever the socket buffers hold.
        (gateway.metric("tidegate_messages_delivered_total").await >= 2.0 * CLIENTS as f64).then_some(())
    };
    eventually("every client has been sent messages", all_have_received).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let kib_per_client = gateway.rss_kib().saturating_sub(before) / CLIENTS;
    // Each client has a backlog of 10 MB.
    assert!(kib_per_client < 1_000, "{kib_per_client} KiB per client");
}

/// A limit on unsent bytes that holds two responses to [`request_large_list`].
const UNSENT_LIMIT_CONFIG: &str = "[limits]\nunsent_bytes = 10485760\n";
/// The path of a 4 MB listing.
const LARGE_LIST: &str = "/measurement/measurements?pageSize=40";

/// Starts a gateway with enough measurements to fill [`LARGE_LIST`].
async fn start_with_large_list(config: &str) -> Gateway {
    let (gateway, device) = start_gateway(config).await;
    post_padded(&gateway, &device, 1..=40, 100_000).await;
    gateway
}

/// Requests the large listing on a socket with a small receive buffer.
async fn request_large_list(gateway: &Gateway) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(16 << 10).unwrap();
    let mut socket = socket.connect(gateway.addr).await.unwrap();
    let request = format!("GET {LARGE_LIST} HTTP/1.1\r\nHost: x\r\n{ADMIN_AUTH_HEADER}Connection: close\r\n\r\n");
    socket.write_all(request.as_bytes()).await.unwrap();
    socket
}

// `limits.unsent_bytes`: unread responses use no more memory than this, do not affect small responses, and are freed on
// disconnect.
#[tokio::test]
async fn memory_for_unread_responses_is_limited() {
    let gateway = start_with_large_list(UNSENT_LIMIT_CONFIG).await;
    gateway.get(LARGE_LIST).await.expect(200);
    let before = gateway.rss_kib();
    let mut sockets = Vec::new();
    for _ in 0..60 {
        sockets.push(request_large_list(&gateway).await);
    }
    let lost = async || gateway.metric("tidegate_answers_lost_total").await;
    // The limit holds two of the 60 responses.
    eventually("responses beyond the limit are dropped", async || (lost().await >= 58.0).then_some(())).await;
    // All 60 responses would take 240 MB. The allocator keeps the memory of the dropped ones for a moment.
    let peak_kib = gateway.peak_rss_kib() - before;
    assert!(peak_kib < 160_000, "a peak of {peak_kib} KiB");
    let is_released = async || (gateway.rss_kib().saturating_sub(before) < 60_000).then_some(());
    eventually("the memory of the dropped responses is released", is_released).await;
    let unsent = gateway.metric("tidegate_unsent_bytes").await;
    assert!((4e6..=10_485_760.0).contains(&unsent), "{unsent} B");
    gateway.get(LARGE_LIST).await.expect_error(503, "Too many large responses");
    gateway.get("/measurement/measurements?pageSize=1&type=none").await.expect(200);
    let device = gateway.device("pump").await;
    let many: Vec<_> = (1..=40).map(|value| padded(&device, value, 100_000)).collect();
    let response = gateway.post("/measurement/measurements", &json!({"measurements": many})).await.expect(201);
    assert!(response.text().is_empty(), "the request succeeds, but its response body does not fit the budget");
    drop(sockets);
    eventually("the budget has space again", async || (gateway.get(LARGE_LIST).await.status == 200).then_some(()))
        .await;
    eventually("nothing unsent", async || (gateway.metric("tidegate_unsent_bytes").await == 0.0).then_some(())).await;
}

// `limits.answer_bytes_per_second` is averaged over `limits.request_seconds`, and applies only while the gateway waits
// for the client.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn trickling_reader_is_disconnected_and_a_steady_one_is_not() {
    const CONFIG: &str =
        "[limits]\nrequest_seconds = 1\nanswer_bytes_per_second = 65536\n[consumer]\ndead_seconds = 1\n";
    let gateway = start_with_large_list(CONFIG).await;
    let read = async |delay: Duration, bytes: usize| {
        let mut socket = request_large_list(&gateway).await;
        let mut buffer = vec![0; bytes];
        let mut total = 0;
        while let Ok(read @ 1..) = socket.read(&mut buffer).await {
            total += read;
            tokio::time::sleep(delay).await;
        }
        total
    };
    let both =
        async { tokio::join!(read(Duration::from_millis(100), 2048), read(Duration::from_millis(20), 32 << 10)) };
    let (trickled, steady) = with_timeout("both responses", both).await;
    assert!(trickled < 1_000_000, "{trickled} B");
    assert!(steady > 4_000_000, "{steady} B");
    assert_eq!(gateway.metric("tidegate_answers_lost_total").await, 1.0);
}
