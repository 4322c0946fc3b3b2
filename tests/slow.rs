//! Clients that are stuck, slow or have vanished: they do not affect others, their resources are released, and they use
//! little memory.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::harness::{BASIC, Consumer, Gateway, eventually, forwarded, in_time, measurement, upgraded, value_of};

/// Starts a gateway with a device whose measurements go to the topic `Sub1`.
async fn line(config: &str) -> (Gateway, String) {
    let gateway = Gateway::with(&format!("[backlog]\nquota_bytes = 1073741824\n{config}")).await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&forwarded("Sub1", &device)).await;
    (gateway, device)
}

fn padded(device: &str, value: u64, bytes: usize) -> Value {
    let mut padded = measurement(device, "t", value);
    padded["c8y_Padding"] = json!("x".repeat(bytes));
    padded
}

/// Posts measurements with `bytes` of padding.
async fn fill(gateway: &Gateway, device: &str, values: std::ops::RangeInclusive<u64>, bytes: usize) {
    for value in values {
        gateway.post_measurement(&padded(device, value, bytes)).await.expect(201);
    }
}

/// Connects a WebSocket client that never reads.
async fn stuck(gateway: &Gateway, token: &str) -> TcpStream {
    let (status, socket) = upgraded(gateway.addr, &format!("/notification2/consumer/?token={token}")).await;
    assert_eq!(status, "HTTP/1.1 101 Switching Protocols");
    socket
}

/// Clients that read one byte per second, until this is dropped.
#[derive(Default)]
struct Trickle(JoinSet<()>);

impl Trickle {
    async fn connect(&mut self, gateway: &Gateway, token: &str) {
        let mut socket = stuck(gateway, token).await;
        self.0.spawn(async move {
            while socket.read_u8().await.is_ok() {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        });
    }
}

/// Measures how long `MESSAGES` messages take from four producers to a consumer that acknowledges each.
async fn pace(gateway: &Gateway, device: &str, consumer: &mut Consumer) -> Duration {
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
    in_time("the producers", producers.join_all()).await;
    started.elapsed()
}

/// The best time of up to `rounds` rounds, stopping early below `enough`. Other tests share the machine, so single
/// rounds are noisy.
async fn best_pace(
    gateway: &Gateway,
    device: &str,
    consumer: &mut Consumer,
    rounds: usize,
    enough: Duration,
) -> Duration {
    let mut best = Duration::MAX;
    for _ in 0..rounds {
        best = best.min(pace(gateway, device, consumer).await);
        if best < enough {
            break;
        }
    }
    best
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn producers_and_other_consumers_keep_their_pace() {
    let (gateway, device) = line("").await;
    let mut fast = gateway.consumer("Sub1", "fast").await;
    let alone = best_pace(&gateway, &device, &mut fast, 4, Duration::ZERO).await;
    let (mut sockets, mut trickle) = (Vec::new(), Trickle::default());
    #[cfg(target_os = "linux")]
    let mut vanished = Vec::new();
    for number in 0..12 {
        let token = async |kind: &str| gateway.token("Sub1", &format!("{kind}{number}")).await;
        sockets.push(stuck(&gateway, &token("stuck").await).await);
        trickle.connect(&gateway, &token("slow").await).await;
        #[cfg(target_os = "linux")]
        vanished.push(crate::harness::Mortal::connect(&gateway, &token("gone").await).await);
    }
    #[cfg(target_os = "linux")]
    vanished.iter().for_each(crate::harness::Mortal::vanish);
    let all = async {
        for _ in 0..40 {
            fast.receive().await;
        }
    };
    // More than the socket buffers hold.
    tokio::join!(fill(&gateway, &device, 1..=40, 200_000), all);
    let beside = best_pace(&gateway, &device, &mut fast, 20, alone * 4).await;
    assert!(beside < alone * 4, "{alone:?} alone, {beside:?} with clients that do not read");
    assert!(gateway.metric("tidegate_consumer_lag_messages").await >= 24.0 * 200.0, "the slow clients have a backlog");
}

// Notifications 2.0, "WebSocket timeouts": nothing reaches a client that does not read, so it counts as idle.
// Disconnecting it does not wait for it to read the close frame.
#[tokio::test]
async fn the_place_of_a_client_that_does_not_read_is_free_after_the_idle_time() {
    let (gateway, device) = line("[consumer]\nidle_seconds = 2").await;
    let token = async |subscriber: &str| gateway.token("Sub1", subscriber).await;
    let _socket = stuck(&gateway, &token("stuck").await).await;
    let mut trickle = Trickle::default();
    trickle.connect(&gateway, &token("slow").await).await;
    fill(&gateway, &device, 1..=40, 200_000).await;
    for subscriber in ["stuck", "slow"] {
        let mut back = gateway.reconnect("Sub1", subscriber).await;
        for value in 1..=40 {
            assert_eq!(value_of(&back.receive().await.json()), value, "{subscriber}");
        }
    }
}

/// Posts one measurement for each of many devices to the topic `Shared`. Returns the number of devices.
async fn shared(gateway: &Gateway, bytes: usize) -> usize {
    const DEVICES: usize = 40;
    for number in 0..DEVICES {
        let device = gateway.device(&format!("pump {number}")).await;
        gateway.subscribe(&forwarded("Shared", &device)).await;
        gateway.post_measurement(&padded(&device, 1, bytes)).await.expect(201);
    }
    DEVICES
}

/// Receives messages until it has one from each of `devices` devices. Pings meanwhile, to avoid the idle timeout.
async fn receive_all(consumer: &mut Consumer, devices: usize) {
    let mut seen = BTreeSet::new();
    let receiving = async {
        while seen.len() < devices {
            match timeout(Duration::from_millis(500), consumer.receive()).await {
                Ok(frame) => drop(seen.insert(frame.description)),
                Err(_) => assert!(consumer.try_ping(b"?").await),
            }
        }
    };
    in_time("the messages of all devices", receiving).await;
}

#[tokio::test]
async fn the_share_of_a_client_that_does_not_read_passes_to_the_others() {
    let (gateway, _) = line("[consumer]\nidle_seconds = 4").await;
    let token = gateway.shared_token("Shared", "crew").await;
    let _socket = stuck(&gateway, &format!("{token}&consumer=a")).await;
    let mut other = gateway.member(&token, "b").await.unwrap();
    let devices = shared(&gateway, 400_000).await;
    receive_all(&mut other, devices).await;
}

// `consumer.dead_seconds`.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn the_share_of_a_client_that_has_vanished_passes_to_the_others() {
    let (gateway, _) = line("[consumer]\ndead_seconds = 2").await;
    let token = gateway.shared_token("Shared", "crew").await;
    let gone = crate::harness::Mortal::connect(&gateway, &format!("{token}&consumer=a")).await;
    let mut other = gateway.member(&token, "b").await.unwrap();
    gone.vanish();
    let devices = shared(&gateway, 100).await;
    receive_all(&mut other, devices).await;
}

#[tokio::test]
async fn a_client_that_does_not_read_costs_little_memory() {
    const CLIENTS: u64 = 40;
    let (gateway, device) = line("").await;
    let connect = async |number: u64| {
        let token = gateway.token("Sub1", &format!("stuck{number}")).await;
        stuck(&gateway, &token).await
    };
    let mut sockets = Vec::new();
    for number in 0..=CLIENTS {
        sockets.push(connect(number).await);
    }
    // All consumers are registered before the first message. Only one stays connected, so that the gateway's own
    // buffers grow before the baseline is taken.
    drop(sockets.split_off(1));
    let away = async || (gateway.metric("tidegate_consumer_clients").await == 1.0).then_some(());
    eventually("the other clients have disconnected", away).await;
    fill(&gateway, &device, 1..=100, 100_000).await;
    let before = gateway.rss_kib();
    for number in 1..=CLIENTS {
        sockets.push(connect(number).await);
    }
    let full = async || {
        // One page of messages per client, plus whatever the socket buffers hold.
        (gateway.metric("tidegate_messages_delivered_total").await >= 2.0 * CLIENTS as f64).then_some(())
    };
    eventually("every client has been sent messages", full).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let each = gateway.rss_kib().saturating_sub(before) / CLIENTS;
    // Each client has a backlog of 10 MB.
    assert!(each < 1_000, "{each} KiB per client");
}

/// A limit on unsent bytes that holds two responses to [`request_large_list`].
const ROOM: &str = "[limits]\nunsent_bytes = 10485760\n";
/// The path of a 4 MB listing.
const LARGE: &str = "/measurement/measurements?pageSize=40";

/// Starts a gateway with enough measurements to fill [`LARGE_LIST`].
async fn large_list(config: &str) -> Gateway {
    let (gateway, device) = line(config).await;
    fill(&gateway, &device, 1..=40, 100_000).await;
    gateway
}

/// Requests the large listing on a socket with a small receive buffer.
async fn asking(gateway: &Gateway) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(16 << 10).unwrap();
    let mut socket = socket.connect(gateway.addr).await.unwrap();
    let request = format!("GET {LARGE} HTTP/1.1\r\nHost: x\r\n{BASIC}Connection: close\r\n\r\n");
    socket.write_all(request.as_bytes()).await.unwrap();
    socket
}

// `limits.unsent_bytes`: unread responses use no more memory than this, do not affect small responses, and are freed on
// disconnect.
#[tokio::test]
async fn answers_that_are_not_read_have_bounded_room() {
    let gateway = large_list(ROOM).await;
    gateway.get(LARGE).await.expect(200);
    let before = gateway.rss_kib();
    let mut sockets = Vec::new();
    for _ in 0..60 {
        sockets.push(asking(&gateway).await);
    }
    let lost = async || gateway.metric("tidegate_answers_lost_total").await;
    eventually("responses beyond the limit are dropped", async || (lost().await >= 20.0).then_some(())).await;
    let grown = gateway.rss_kib().saturating_sub(before);
    assert!(grown < 80_000, "{grown} KiB");
    let unsent = gateway.metric("tidegate_unsent_bytes").await;
    assert!((4e6..=10_485_760.0).contains(&unsent), "{unsent} B");
    gateway.get(LARGE).await.error(503, "Too many large responses");
    gateway.get("/measurement/measurements?pageSize=1&type=none").await.expect(200);
    let device = gateway.device("pump").await;
    let many: Vec<_> = (1..=40).map(|value| padded(&device, value, 100_000)).collect();
    let done = gateway.post("/measurement/measurements", &json!({"measurements": many})).await.expect(201);
    assert!(done.text().is_empty(), "the request succeeds, but its response body does not fit the budget");
    drop(sockets);
    eventually("the budget has space again", async || (gateway.get(LARGE).await.status == 200).then_some(())).await;
    eventually("nothing unsent", async || (gateway.metric("tidegate_unsent_bytes").await == 0.0).then_some(())).await;
}

// `limits.answer_bytes_per_second` is averaged over `limits.request_seconds`, and applies only while the gateway waits
// for the client.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_trickles_is_cut_off_and_one_that_reads_on_is_not() {
    const CONFIG: &str =
        "[limits]\nrequest_seconds = 1\nanswer_bytes_per_second = 65536\n[consumer]\ndead_seconds = 1\n";
    let gateway = large_list(CONFIG).await;
    let read = async |pause: Duration, bytes: usize| {
        let (mut socket, mut piece, mut taken) = (asking(&gateway).await, vec![0; bytes], 0);
        while let Ok(read @ 1..) = socket.read(&mut piece).await {
            taken += read;
            tokio::time::sleep(pause).await;
        }
        taken
    };
    let both =
        async { tokio::join!(read(Duration::from_millis(100), 2048), read(Duration::from_millis(20), 32 << 10)) };
    let (trickled, steady) = in_time("both responses", both).await;
    assert!(trickled < 1_000_000, "{trickled} B");
    assert!(steady > 4_000_000, "{steady} B");
    assert_eq!(gateway.metric("tidegate_answers_lost_total").await, 1.0);
}
