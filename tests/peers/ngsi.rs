//! NGSI-LD notifications sent to real brokers: Mosquitto and rumqttd.

use std::net::SocketAddr;

use serde_json::{Value, json};

use super::mosquitto::{Mosquitto, spawn_shell, start_watcher};
use super::rumqtt::start_rumqttd;
use crate::compatibility::ngsi::broker_tap::{BrokerTap, StartBroker};
use crate::compatibility::ngsi::{
    PUSH_CONFIG, SUBSCRIPTION, crash, subscribe, temperatures, upsert, vectors, wait_for_failures, wait_for_queued,
    with_qos,
};
use crate::harness::{ChildProcess, Gateway, TestCa, eventually};

const MOSQUITTO: StartBroker = |gateway, addrs| start_mosquitto(gateway, addrs, "");
const RUMQTTD: StartBroker = |gateway, addrs| start_rumqttd(gateway, addrs, "");

fn start_mosquitto(gateway: &Gateway, addrs: [SocketAddr; 2], extra_config: &str) -> ChildProcess {
    let listeners = addrs.map(|addr| format!("listener {} {}\n", addr.port(), addr.ip())).concat();
    let config = format!("user root\nallow_anonymous true\n{extra_config}\n{listeners}");
    std::fs::write(gateway.path("mosquitto.conf"), config).unwrap();
    spawn_shell(gateway, "mosquitto", "mosquitto -c mosquitto.conf")
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn mosquitto_receives_the_test_vectors() {
    vectors::run(Some(MOSQUITTO)).await;
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn rumqttd_receives_the_test_vectors() {
    vectors::run(Some(RUMQTTD)).await;
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn mosquitto_receives_every_change_across_three_kills() {
    crash::run(Some(MOSQUITTO)).await;
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn rumqttd_receives_every_change_across_three_kills() {
    crash::run(Some(RUMQTTD)).await;
}

// Mosquitto announces `max_packet_size` when a client connects, but reveals `message_size_limit` only when a message
// exceeds it.
#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn only_notifications_too_large_for_mosquitto_are_dropped() {
    let announced: StartBroker = |gateway, addrs| start_mosquitto(gateway, addrs, "max_packet_size 1000");
    let hidden: StartBroker = |gateway, addrs| start_mosquitto(gateway, addrs, "message_size_limit 1000");
    for (broker, qos) in [(announced, 1), (hidden, 1), (hidden, 2)] {
        let gateway = Gateway::with_config(PUSH_CONFIG).await;
        subscribe(&gateway, &format!("mqtt://{}/t", gateway.addr.ip()), &with_qos(qos)).await;
        // The notifications are queued until the broker starts, and then sent together.
        for (rooms, value) in [(1, 1), (1, 2), (20, 3), (1, 4), (1, 5)] {
            upsert(&gateway, 0..rooms, value).await;
        }
        wait_for_failures(&gateway, SUBSCRIPTION, 1).await;
        let mut wire = BrokerTap::start(&gateway, Some(broker)).await;
        wait_for_queued(&gateway, 0).await;
        for value in [1, 2, 4, 5] {
            // The other notifications may be delivered twice.
            while temperatures(&wire.notification().await) != [value] {}
        }
    }
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn mosquitto_receives_notifications_in_each_version_and_qos() {
    let test_ca = TestCa::new();
    let ca = test_ca.file("ca.pem").display().to_string();
    let gateway = Gateway::with_config(&format!("[push]\nallowed_networks = '127.0.0.1'\nca = '{ca}'\n")).await;
    let mut broker = Mosquitto::start(&gateway, &test_ca).await;
    let mut watcher = start_watcher(&gateway, &broker).await;
    let mut topics = Vec::new();
    for version in ["mqtt3.1.1", "mqtt5.0"] {
        for (scheme, port) in [("mqtt", broker.plain), ("mqtts", broker.secure)] {
            for qos in 0..=2 {
                let topic = format!("ok/{version}/{scheme}/{qos}");
                let info = [("MQTT-Version", version.to_owned()), ("MQTT-QoS", qos.to_string())];
                let info = info.map(|(key, value)| json!({"key": key, "value": value}));
                let uri = format!("{scheme}://edge:p%40ss@127.0.0.1:{port}/{topic}");
                let subscription = json!({
                    "type": "Subscription", "entities": [{"type": "Room"}],
                    "notification": {"format": "simplified", "endpoint": {"uri": uri, "notifierInfo": info}},
                });
                gateway.post("/ngsi-ld/v1/subscriptions", &subscription).await.expect(201);
                topics.push((topic, qos));
            }
        }
    }
    let room = json!({"id": "urn:ngsi-ld:Room:1", "type": "Room", "name": "Größe"});
    gateway.post("/ngsi-ld/v1/entities", &room).await.expect(201);
    for (topic, qos) in &topics {
        let line = eventually(topic, async || {
            let stdout = watcher.stdout();
            let mut lines = stdout.split_inclusive('\n').filter(|line| line.ends_with('\n'));
            lines.find_map(|line| line.strip_prefix(topic)?.strip_prefix(' ').map(str::to_owned))
        })
        .await;
        let (received_qos, message) = line.split_once(' ').unwrap();
        let message: Value = serde_json::from_str(message).unwrap();
        assert_eq!((received_qos, &message["body"]["data"]), (&*qos.to_string(), &json!([room])), "{topic}");
    }
    // Mosquitto logs the protocol versions as p2 and p5.
    let log = broker.program.stderr();
    let connections: Vec<_> =
        log.lines().filter(|line| line.contains(" as tidegate") && line.contains("u'edge'")).collect();
    assert!(
        ["(p2,", "(p5,"].iter().all(|version| connections.iter().any(|line| line.contains(version))),
        "{connections:?}"
    );
    for program in [&mut watcher, &mut broker.program] {
        program.signal("TERM");
        program.wait().await;
    }
}
