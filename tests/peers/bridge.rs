//! Bridges to a real Mosquitto, with MQTT 5 and with its bridge flag.

use std::collections::BTreeMap;
use std::fs;
use std::future::pending;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicIsize, Ordering};

use flowsdk::mqtt_serde::mqttv5::publish::MqttPublish;
use flowsdk::mqtt_serde::mqttv5::subscribe::TopicSubscription;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};

use super::mosquitto::spawn_shell;
use crate::harness::{ChildProcess, Gateway, Mqtt5Client, Mqtt5Login, eventually, loopback, publication};
use crate::mqtt::bridges::{CONFIG, put_bridge, wait_for_bridge};

/// Each is the name of a bridge, and the first level of its topics.
const VERSIONS: [&str; 2] = ["mqtt5.0", "mqtt3.1.1"];
/// The messages per round for each bridge, direction and QoS.
const BATCH: usize = 10;

/// A network that swallows everything once it has carried its budget of bytes, so that handshakes stay half done.
struct Network {
    addr: SocketAddr,
    budget: Arc<AtomicIsize>,
}

impl Network {
    async fn start(upstream: SocketAddr) -> Self {
        let listener = TcpListener::bind(loopback()).await.unwrap();
        let network = Self { addr: listener.local_addr().unwrap(), budget: Arc::new(isize::MAX.into()) };
        let budget = network.budget.clone();
        tokio::spawn(async move {
            loop {
                let (mut client, _) = listener.accept().await.unwrap();
                let Ok(mut server) = TcpStream::connect(upstream).await else { continue };
                let budget = budget.clone();
                tokio::spawn(async move {
                    let (from_client, to_client) = client.split();
                    let (from_server, to_server) = server.split();
                    tokio::select! {
                        () = relay(from_client, to_server, &budget) => {}
                        () = relay(from_server, to_client, &budget) => {}
                    }
                });
            }
        });
        network
    }

    fn allow(&self, bytes: isize) {
        self.budget.store(bytes, Ordering::SeqCst);
    }

    async fn wait_until_stalled(&self) {
        eventually("the network stalls", async || (self.budget.load(Ordering::SeqCst) < 0).then_some(())).await;
    }
}

async fn relay(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, budget: &AtomicIsize) {
    to.as_ref().set_nodelay(true).unwrap();
    let mut buffer = [0; 64];
    while let Ok(count @ 1..) = from.read(&mut buffer).await {
        if budget.fetch_sub(count.cast_signed(), Ordering::SeqCst) < 0 {
            pending::<()>().await;
        }
        if to.write_all(&buffer[..count]).await.is_err() {
            return;
        }
    }
}

async fn start_mosquitto(gateway: &Gateway, addr: SocketAddr) -> ChildProcess {
    let config = format!(
        "user root\nallow_anonymous true\npersistence true\nset_tcp_nodelay true\nlistener {} {}\n",
        addr.port(),
        addr.ip()
    );
    fs::write(gateway.path("mosquitto.conf"), config).unwrap();
    let program = spawn_shell(gateway, "mosquitto", "mosquitto -c mosquitto.conf");
    eventually("Mosquitto listens", async || TcpStream::connect(addr).await.ok()).await;
    program
}

/// Resumes the session that collects everything that one broker delivers.
async fn watcher(broker: SocketAddr) -> Mqtt5Client {
    Mqtt5Login::new("watcher").persistent(3_600).connect(broker).await
}

async fn publish_round(broker: SocketAddr, origin: &str, round: usize) {
    let mut client = Mqtt5Login::new("publisher").connect(broker).await;
    for number in round * BATCH..(round + 1) * BATCH {
        for (version, qos) in VERSIONS.into_iter().flat_map(|version| [(version, 1), (version, 2)]) {
            assert_eq!(client.publish(&format!("{version}/{origin}/{qos}"), qos, number.to_string()).await, 0);
        }
    }
}

/// Checks the messages of both origins, up to the retained ones that end each of the four streams.
async fn check_deliveries(broker: SocketAddr, own_origin: &str, count: usize) {
    let mut watcher = watcher(broker).await;
    let mut numbers = BTreeMap::<String, Vec<usize>>::new();
    let mut ends = 0;
    while ends < 4 {
        let MqttPublish { topic_name: topic, payload, qos, retain, .. } = watcher.receive().await;
        if retain {
            assert_eq!(payload, [0, 0xff], "{topic}");
            ends += 1;
            continue;
        }
        assert!(topic.ends_with(&format!("/{qos}")), "{topic} has QoS {qos}, and no retain flag");
        let may_repeat = qos == 1 && !topic.contains(own_origin);
        let number = String::from_utf8(payload).unwrap().parse().unwrap();
        let received = numbers.entry(topic).or_default();
        if !(may_repeat && received.contains(&number)) {
            received.push(number);
        }
    }
    assert_eq!(numbers.len(), 8);
    for (topic, received) in numbers {
        assert_eq!(received, Vec::from_iter(0..count), "{topic} at {own_origin}");
    }
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn bridge_loses_nothing_over_an_outage_and_kills_and_repeats_no_qos_2_message() {
    let mut gateway = Gateway::with_config(CONFIG).await;
    let remote = TcpListener::bind(loopback()).await.unwrap().local_addr().unwrap();
    let mut mosquitto = start_mosquitto(&gateway, remote).await;
    let network = Network::start(remote).await;
    let brokers = |gateway: &Gateway| [(gateway.listener_addr("mqtt"), "gateway"), (remote, "mosquitto")];
    for (broker, _) in brokers(&gateway) {
        let subscription =
            TopicSubscription { retain_as_published: true, ..TopicSubscription::new_simple("#".to_owned(), 2) };
        watcher(broker).await.subscribe_with(subscription, Vec::new()).await;
    }
    for version in VERSIONS {
        let filters = [format!("{version}/#")];
        let bridge =
            json!({"uri": format!("mqtt://{}", network.addr), "mqttVersion": version, "out": filters, "in": filters});
        put_bridge(&gateway, version, &bridge).await.expect(201);
        wait_for_bridge(&gateway, version, json!({"subscribed": true})).await;
    }

    mosquitto.signal("TERM");
    mosquitto.wait().await;
    publish_round(gateway.listener_addr("mqtt"), "gateway", 0).await;
    let _mosquitto = start_mosquitto(&gateway, remote).await;
    publish_round(remote, "mosquitto", 0).await;

    // A round has about 2,700 bytes. Each kill interrupts the backlog at another point.
    network.allow(600);
    for (round, next_budget) in [(1, 2_400), (2, isize::MAX)] {
        let [(local, _), _] = brokers(&gateway);
        tokio::join!(publish_round(local, "gateway", round), publish_round(remote, "mosquitto", round));
        network.wait_until_stalled().await;
        gateway.kill9();
        network.allow(next_budget);
        gateway.start_process().await;
    }

    for version in VERSIONS {
        wait_for_bridge(&gateway, version, json!({"subscribed": true, "queued": 0, "dropped": 0})).await;
        for (broker, origin) in brokers(&gateway) {
            let end = MqttPublish { retain: true, ..publication(&format!("{version}/{origin}/end"), 2, [0, 0xff]) };
            Mqtt5Login::new("publisher").connect(broker).await.publish_packet(end).await;
        }
    }
    for (broker, origin) in brokers(&gateway) {
        check_deliveries(broker, origin, 3 * BATCH).await;
    }
}
