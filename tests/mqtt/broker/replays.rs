//! Retained messages that a client repeats after reconnecting reach subscribers, but are no new readings for inputs.

use flowsdk::mqtt_serde::control_packet::MqttPacket;
use flowsdk::mqtt_serde::mqttv5::will::Will;
use serde_json::json;

use super::{TestBroker, raw_packet, raw_string};
use crate::harness::{Mqtt5Login, PASSWORD, own_admin};

async fn received(broker: &TestBroker) -> u64 {
    let input = broker.gateway.get("/tidegate/v1/inputs/rooms").await.expect(200).json();
    input["status"]["received"].as_u64().unwrap_or_else(|| panic!("{input}"))
}

/// Connects with Mosquitto's bridge flag in the protocol level, and retains one message with QoS 1.
async fn retain_as_bridge(broker: &TestBroker, payload: &str) {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let login = [raw_string("bridge"), raw_string(own_admin()), raw_string(PASSWORD)].concat();
    let connect = raw_packet(0x10, &[&raw_string("MQTT")[..], &[0x84, 0xC2, 0, 0], &login].concat());
    let publish = raw_packet(0x33, &[&raw_string("rooms/hall")[..], &[0, 1], payload.as_bytes()].concat());
    let mut socket = tokio::net::TcpStream::connect(broker.addr()).await.unwrap();
    socket.write_all(&[connect, publish].concat()).await.unwrap();
    let mut responses = [0; 8];
    socket.read_exact(&mut responses).await.unwrap();
    assert_eq!(responses, [0x20, 2, 0, 0, 0x40, 2, 0, 1], "CONNACK and PUBACK");
}

#[tokio::test]
async fn inputs_skip_replays_but_not_repeated_readings() {
    let mut broker = TestBroker::start().await;
    let input = json!({"topic": "rooms/+", "decoder": {"plugin": "json"}});
    broker.gateway.put("/tidegate/v1/inputs/rooms", &input).await.expect(201);
    let mut watcher = broker.subscriber("watcher", "rooms/hall", 0).await;
    for _ in 0..3 {
        retain_as_bridge(&broker, "21.5").await;
        assert!(matches!(watcher.next().await, Some(MqttPacket::Publish5(_))));
    }
    assert_eq!(received(&broker).await, 1);
    retain_as_bridge(&broker, "22").await;
    assert_eq!(received(&broker).await, 2);

    // With MQTT 5, only its will identifies a bridge.
    let will = Will::new("$SYS/broker/connection/shed/state".into(), "0".into(), 1, true);
    Mqtt5Login::new("shed").will(will).connect(broker.addr()).await.retain("rooms/hall", "22").await;
    assert_eq!(received(&broker).await, 2);

    for _ in 0..3 {
        broker.client("sleeper").await.retain("rooms/attic", "18").await;
    }
    assert_eq!(received(&broker).await, 5, "a sensor that connects for each reading loses none");

    let mut steady = broker.client("steady").await;
    for _ in 0..2 {
        steady.retain("rooms/cellar", "12").await;
    }
    assert_eq!(received(&broker).await, 7);
    broker.restart().await;
    let before = received(&broker).await;
    retain_as_bridge(&broker, "22").await;
    let mut steady = broker.client("steady").await;
    steady.retain("rooms/cellar", "12").await;
    assert_eq!(received(&broker).await, before, "both have only reconnected");
    steady.retain("rooms/cellar", "12").await;
    assert_eq!(received(&broker).await, before + 1);
}
