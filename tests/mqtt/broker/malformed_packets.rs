//! A malformed packet closes its own connection, with a reason code and one log line.

use flowsdk::mqtt_serde::control_packet::{MqttControlPacket as _, MqttPacket};
use flowsdk::mqtt_serde::parser::ParseOk;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::{NOTHING, TestBroker, explanation, raw_packet};
use crate::harness::{Mqtt5Login, eventually, with_timeout};
use flowsdk::mqtt_serde::mqttv5::Property;

const MALFORMED: u8 = 0x81;
const PROTOCOL_ERROR: u8 = 0x82;

/// The first byte and the body of a packet, the reason code, and a part of the explanation.
const CASES: [(u8, &[u8], u8, &str); 17] = [
    (0x00, b"", MALFORMED, "invalid first byte"),
    (0x36, b"\x00\x01a\x00\x01\x00", MALFORMED, "QoS 3"),
    (0x30, b"\x00\x09a", MALFORMED, "topic"),
    (0x30, b"\x00\x01\xff\x00", MALFORMED, "UTF-8"),
    (0x30, b"\x00\x01a\x02\x7f\x00", MALFORMED, "property 0x7f"),
    (0x30, b"\x00\x01a\x04\x01\x00\x01\x00", PROTOCOL_ERROR, "repeats the property"),
    (0x30, b"\x00\x00\x00", PROTOCOL_ERROR, "is empty"),
    (0x30, b"\x00\x03a/#\x00", 0x90, "wildcard"),
    (0x30, b"\x00\x01a\x03\x23\x00\x41", 0x94, "alias 65"),
    (0x30, b"\x00\x00\x03\x23\x00\x01", PROTOCOL_ERROR, "has not been set"),
    (0x80, b"\x00\x01\x00\x00\x01a\x00", MALFORMED, "invalid first byte"),
    (0x82, b"\x00\x01\x00", PROTOCOL_ERROR, "no topic filter"),
    (0x82, b"\x00\x01\x00\x00\x03#/a\x00", MALFORMED, "whole last level"),
    (0x82, b"\x00\x01\x00\x00\x0a$share/g/a\x04", PROTOCOL_ERROR, "No Local"),
    (0xC0, b"\x00", MALFORMED, "PINGREQ"),
    (0x10, b"", PROTOCOL_ERROR, "unexpected CONNECT"),
    (0xF0, b"", PROTOCOL_ERROR, "unexpected AUTH"),
];

/// Waits for the log line about a client, and asserts that it is the only one.
async fn assert_logged_once(broker: &TestBroker, client_id: &str, text: &str) {
    let log = eventually(client_id, async || Some(broker.gateway.stderr()).filter(|log| log.contains(client_id))).await;
    let lines: Vec<_> = log.lines().filter(|line| line.contains(client_id)).collect();
    assert!(matches!(lines[..], [line] if line.contains(text)), "{text}: {lines:#?}");
}

// The number of cases stays below the 20 disconnections that are logged per second.
#[tokio::test]
async fn a_malformed_packet_closes_only_its_connection() {
    let mut broker = TestBroker::start().await;
    let mut watcher = broker.subscriber("watcher", "#", 1).await;
    for (index, (first_byte, body, code, text)) in CASES.into_iter().enumerate() {
        let mut client = broker.client(&format!("broken{index:02}")).await;
        // Nothing that follows the malformed packet is processed.
        client.send_bytes(&[raw_packet(first_byte, body), raw_packet(0x30, b"\x00\x05after\x00")].concat()).await;
        let disconnect = client.disconnected().await;
        assert_eq!(disconnect.reason_code, code, "{text}: {disconnect:?}");
        assert!(explanation(&disconnect.properties).contains(text), "{text}: {disconnect:?}");
    }
    let mut old = broker.mqtt3_client("broken-mqtt3", true).await;
    old.send_bytes(&raw_packet(0x30, b"\x00\x03a/#")).await;
    assert_eq!(old.next().await, None, "MQTT 3 has no DISCONNECT from the server");
    assert_logged_once(&broker, "broken-mqtt3", "wildcard").await;
    for (index, (.., text)) in CASES.into_iter().enumerate() {
        assert_logged_once(&broker, &format!("broken{index:02}"), text).await;
    }

    // A malformed CONNECT gets its reason code in CONNACK.
    let mut connect = Mqtt5Login::new("a").anonymous().0.to_bytes().unwrap();
    let flags = 9;
    connect[flags] |= 1;
    let (mut socket, mut response) = (TcpStream::connect(broker.addr()).await.unwrap(), Vec::new());
    socket.write_all(&connect).await.unwrap();
    with_timeout("the connection closes", socket.read_to_end(&mut response)).await.unwrap();
    let response = MqttPacket::from_bytes_v5(&response);
    let Ok(ParseOk::Packet(MqttPacket::ConnAck5(ack), _)) = response else { panic!("{response:?}") };
    assert_eq!(ack.reason_code, MALFORMED);
    assert_logged_once(&broker, "an MQTT client was refused", "reserved flag").await;

    assert_eq!(broker.drain(&mut watcher, "marker").await, NOTHING);
}

#[tokio::test]
async fn a_client_that_breaks_a_rule_learns_why() {
    let mut broker = TestBroker::shared().await;
    // The QoS of a message, and the first byte of an acknowledgement that does not fit it.
    for (qos, first_byte) in [(1, 0x50), (1, 0x70), (2, 0x40), (2, 0x70)] {
        let mut client = broker.subscriber("confused", "a", qos).await;
        broker.publish("a", qos, "x").await;
        let packet_id = client.message().await.packet_id.unwrap();
        client.send_bytes(&raw_packet(first_byte, &packet_id.to_be_bytes())).await;
        assert_eq!(client.disconnected().await.reason_code, PROTOCOL_ERROR, "QoS {qos}, {first_byte:#x}");
    }
    // The connection is not reset, although the client is still sending when the gateway ends it.
    let mut client = broker.client("busy").await;
    client.send_bytes(&vec![0; 8 << 20]).await;
    assert_eq!(client.disconnected().await.reason_code, MALFORMED);

    let login = Mqtt5Login::new("tiny").property(Property::MaximumPacketSize(8));
    assert_eq!(login.try_connect(broker.addr()).await.err().map(|ack| ack.reason_code), Some(0x95));
}
