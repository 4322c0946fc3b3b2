//! Standard MQTT server behaviour, on both device topics and consumer topics.

use std::time::Duration;

use flowsdk::mqtt_serde::control_packet::MqttControlPacket as _;
use flowsdk::mqtt_serde::mqttv3::disconnect::MqttDisconnect;
use flowsdk::mqtt_serde::mqttv3::puback::MqttPubAck;
use flowsdk::mqtt_serde::mqttv3::publish::MqttPublish;
use flowsdk::mqtt_serde::mqttv3::pubrel::MqttPubRel;
use flowsdk::mqtt_serde::mqttv3::subscribe::{MqttSubscribe, SubscriptionTopic};
use flowsdk::mqtt_serde::mqttv3::unsubscribe::MqttUnsubscribe;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::*;
use crate::harness::{TIME, own_admin, tenant_subscription, with_timeout};

const MEASUREMENTS: &str = "measurement/measurements/create";

/// Connects a device and a consumer of all measurements.
async fn connect_clients(gateway: Gateway) -> (Gateway, MqttClient, MqttClient) {
    gateway.subscribe(&tenant_subscription("all", &["measurements"])).await;
    let device = connect_as_admin(&gateway, "pump1").await;
    let consumer = connect_consumer(&gateway, "first").await;
    (gateway, device, consumer)
}

async fn connect_consumer(gateway: &Gateway, name: &str) -> MqttClient {
    let token = gateway.token("all", name).await;
    let mut consumer = MqttClient::connect(gateway.listener_addr("mqtt"), name, "", &token).await.unwrap();
    assert_eq!(consumer.subscribe("notification2/all", 1).await, 1);
    consumer
}

fn measurement(value: u32) -> String {
    json!({"type": "t", "time": TIME, "c8y_T": {"T": {"value": value}}}).to_string()
}

async fn next_value(consumer: &mut MqttClient) -> Value {
    consumer.receive().await.json()["c8y_T"]["T"]["value"].clone()
}

// MQTT 3.1.1, section 4.3: the packet exchange for each QoS level.
#[tokio::test]
async fn each_qos_level_is_acknowledged_correctly() {
    let (_gateway, mut device, mut consumer) = connect_clients(Gateway::shared().await).await;
    device.publish(MEASUREMENTS, 0, measurement(0)).await;
    let id = device.publish(MEASUREMENTS, 1, measurement(1)).await;
    assert!(matches!(device.next().await, Some(MqttPacket::PubAck3(ack)) if Some(ack.message_id) == id));
    // A QoS 2 message that is repeated before PUBREL is processed once.
    for repeated in [false, true] {
        let publish = MqttPublish::new(MEASUREMENTS.into(), 2, measurement(2).into(), Some(9), false, repeated);
        device.send(&publish).await;
        assert!(matches!(device.next().await, Some(MqttPacket::PubRec3(ack)) if ack.message_id == 9));
    }
    for _ in 0..2 {
        device.send(&MqttPubRel::new(9)).await;
        assert!(matches!(device.next().await, Some(MqttPacket::PubComp3(ack)) if ack.message_id == 9));
    }
    device.publish(MEASUREMENTS, 1, measurement(3)).await;
    for expected in 0..4 {
        assert_eq!(next_value(&mut consumer).await, expected);
    }
}

#[tokio::test]
async fn retain_flag_is_ignored() {
    let (gateway, mut device, mut first) = connect_clients(Gateway::shared().await).await;
    device.send(&MqttPublish::new(MEASUREMENTS.into(), 1, measurement(1).into(), Some(1), true, false)).await;
    assert!(matches!(device.next().await, Some(MqttPacket::PubAck3(_))));
    let message = first.message().await;
    assert!(!message.retain && String::from_utf8(message.payload).unwrap().contains("\"value\":1"));
    // A later subscriber only gets later messages.
    let mut second = connect_consumer(&gateway, "second").await;
    assert_eq!(
        device.subscribe(MEASUREMENTS, 1).await,
        0x80,
        "devices cannot subscribe to the topics that they publish to"
    );
    device.publish(MEASUREMENTS, 1, measurement(2)).await;
    assert_eq!(next_value(&mut second).await, 2);
}

#[tokio::test]
async fn empty_client_ids_do_not_take_over_each_other() {
    let (gateway, mut device, _) = connect_clients(Gateway::start().await).await;
    let addr = gateway.listener_addr("mqtt");
    let token = gateway.shared_token("all", "team").await;
    for (name, password) in [(USER, PASSWORD), ("", &*token)] {
        let mut clients = [
            MqttClient::connect(addr, "", name, password).await.unwrap(),
            MqttClient::connect(addr, "", name, password).await.unwrap(),
        ];
        for client in &mut clients {
            client.send(&MqttPingReq::new()).await;
            assert!(matches!(client.next().await, Some(MqttPacket::PingResp3(_))));
        }
        let [client, other] = &mut clients;
        if name.is_empty() {
            assert_eq!(client.subscribe("notification2/all", 1).await, 1);
            device.publish(MEASUREMENTS, 1, measurement(1)).await;
            assert_eq!(next_value(client).await, 1);
        } else {
            // A device needs a client id.
            other.publish(MEASUREMENTS, 1, measurement(1)).await;
            assert_eq!(other.next().await, None);
        }
    }
    wait_for_log(&gateway, "so set one, as with mosquitto_pub -i").await;
    assert!(gateway.metric("tidegate_publications_refused_total").await >= 1.0);
}

#[tokio::test]
async fn subscribe_grants_only_supported_topics() {
    let (gateway, _, mut consumer) = connect_clients(Gateway::start().await).await;
    // This user has no permission for ordinary topics.
    gateway.add_user("edge", "pump", "ROLE_INVENTORY_CREATE").await;
    let mut device = MqttClient::connect(gateway.listener_addr("mqtt"), "pump2", "edge/pump", PASSWORD).await.unwrap();
    let filters_for =
        |topic: &str| [topic, "test/nosubscribe", "$SYS/#", "$SYS/broker/uptime", "+/+", "#"].map(str::to_owned);
    for (client, topic) in [(&mut device, "error"), (&mut consumer, "notification2/all")] {
        let topics = filters_for(topic).map(|topic_filter| SubscriptionTopic { topic_filter, qos: 2 });
        client.send(&MqttSubscribe::new(77, topics.into())).await;
        let Some(MqttPacket::SubAck3(ack)) = client.next().await else { panic!("no SUBACK") };
        assert_eq!((ack.message_id, ack.return_codes), (77, vec![1, 0x80, 0x80, 0x80, 0x80, 0x80]));
    }
    // A bridge's state messages are acknowledged and ignored.
    for client in [&mut device, &mut consumer] {
        client.publish("$SYS/broker/connection/a/state", 1, "1").await;
        assert!(matches!(client.next().await, Some(MqttPacket::PubAck3(_))));
    }
    device.publish(MEASUREMENTS, 1, measurement(1)).await;
    assert!(matches!(device.next().await, Some(MqttPacket::PubAck3(_))), "no error is published");
    assert_eq!(next_value(&mut consumer).await, 1);
}

#[tokio::test]
async fn ack_just_before_unsubscribe_prevents_redelivery() {
    let (gateway, mut device, _) = connect_clients(Gateway::shared().await).await;
    let mut consumer = connect_as_admin(&gateway, "me").await;
    assert_eq!(consumer.subscribe("notification2/all", 1).await, 1);
    device.publish(MEASUREMENTS, 0, measurement(1)).await;
    let acknowledgement = MqttPubAck::new(consumer.message().await.message_id.unwrap());
    let unsubscribe = MqttUnsubscribe::new(9, vec!["notification2/all".to_owned()]);
    consumer.send_bytes(&[acknowledgement.to_bytes().unwrap(), unsubscribe.to_bytes().unwrap()].concat()).await;
    assert!(matches!(consumer.next().await, Some(MqttPacket::UnsubAck3(_))));
    device.publish(MEASUREMENTS, 0, measurement(2)).await;
    assert_eq!(consumer.subscribe("notification2/all", 1).await, 1);
    assert_eq!(next_value(&mut consumer).await, 2);
}

#[tokio::test]
async fn unsubscribe_affects_only_that_topic() {
    let (gateway, mut device, _) = connect_clients(Gateway::shared().await).await;
    gateway.subscribe(&tenant_subscription("again", &["measurements"])).await;
    let mut consumer = connect_as_admin(&gateway, "me").await;
    for topic in ["notification2/all", "notification2/again"] {
        assert_eq!(consumer.subscribe(topic, 1).await, 1);
    }
    consumer.unsubscribe("notification2/all").await;
    consumer.unsubscribe("never/had").await;
    for value in 1..=2 {
        device.publish(MEASUREMENTS, 0, measurement(value)).await;
        let message = consumer.message().await;
        consumer.acknowledge(&message).await;
        assert_eq!(message.topic_name, "notification2/again");
    }

    for topic in ["error", "s/e"] {
        assert_eq!(device.subscribe(topic, 0).await, 0);
    }
    device.unsubscribe("error").await;
    device.publish(MEASUREMENTS, 0, "no JSON").await;
    device.publish("s/us", 0, "999").await;
    assert_eq!(device.message().await.topic_name, "s/e");
}

#[tokio::test]
async fn acknowledged_rows_arrive_after_devices_drop_their_connections() {
    const DEVICES: usize = 50;
    const ROWS: usize = 10;
    let (gateway, device, mut consumer) = connect_clients(Gateway::start().await).await;
    device.disconnect().await;
    let mut sending = JoinSet::new();
    for number in 0..DEVICES {
        let mut device = connect_as_admin(&gateway, &format!("d:device{number}")).await;
        let row = move |row| format!("200,c8y_T,T,{},C", number * 100 + row);
        sending.spawn(async move {
            for index in 0..ROWS {
                device.publish("s/us", 1, row(index)).await;
                assert!(matches!(device.next().await, Some(MqttPacket::PubAck3(_))));
            }
            // Drop the connection without waiting for the last PUBACK or sending DISCONNECT.
            device.publish("s/us", 1, row(ROWS)).await;
        });
    }
    sending.join_all().await;
    let mut rows = [0; DEVICES];
    while rows.iter().any(|rows| *rows < ROWS) {
        let value = next_value(&mut consumer).await.as_u64().unwrap() as usize;
        assert_eq!(rows[value / 100], value % 100, "device {}", value / 100);
        rows[value / 100] += 1;
    }
    eventually("only the consumer is connected", async || {
        let metrics = gateway.get("/metrics").await.expect(200).text();
        metrics.contains("tidegate_connections{kind=\"mqtt\"} 1\n").then_some(())
    })
    .await;
}

// Devices that connect for each message, such as a loop of `mosquitto_pub`, reconnect before the gateway has read what
// they sent.
#[tokio::test]
async fn takeover_loses_no_unread_messages() {
    send_and_reconnect(20, 50, 1000).await;
}

#[tokio::test]
async fn takeover_loses_no_messages_beyond_the_connection_buffer() {
    send_and_reconnect(3, 100, 10_000).await;
}

async fn send_and_reconnect(times: u32, messages: u32, padding: usize) {
    let (gateway, mut device, mut consumer) = connect_clients(Gateway::start().await).await;
    let padding = " ".repeat(padding);
    for time in 0..times {
        let mut sent = Vec::new();
        for index in 0..messages {
            let payload = measurement(time * messages + index) + &padding;
            sent.extend(
                MqttPublish::new(MEASUREMENTS.into(), 0, payload.into(), None, false, false).to_bytes().unwrap(),
            );
        }
        sent.extend(MqttDisconnect::new().to_bytes().unwrap());
        device.send_bytes(&sent).await;
        device = connect_as_admin(&gateway, "pump1").await;
    }
    for expected in 0..times * messages {
        assert_eq!(next_value(&mut consumer).await, expected);
    }
}

#[tokio::test]
async fn continuously_sending_client_can_be_taken_over() {
    let gateway = Gateway::start().await;
    let mut stream = TcpStream::connect(gateway.listener_addr("mqtt")).await.unwrap();
    let mut connect = MqttConnect::new("pump1".into(), 0, true);
    (connect.username, connect.password) = (Some(USER.into()), Some(PASSWORD.into()));
    stream.write_all(&connect.to_bytes().unwrap()).await.unwrap();
    with_timeout("CONNACK", stream.read_exact(&mut [0; 4])).await.unwrap();
    // A PUBACK for an unknown id gets no reply and fills no queue.
    let acknowledgements = MqttPubAck::new(1).to_bytes().unwrap().repeat(16 << 10);
    let sending = tokio::spawn(async move { while stream.write_all(&acknowledgements).await.is_ok() {} });
    connect_as_admin(&gateway, "pump1").await;
    with_timeout("the end of the first connection", sending).await.unwrap();
}

/// Opens a connection with small socket buffers, and sends CONNECT.
async fn connect_with_small_buffers(gateway: &Gateway, keep_alive: u16) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(4096).unwrap();
    socket.set_send_buffer_size(4096).unwrap();
    let mut stream = socket.connect(gateway.listener_addr("mqtt")).await.unwrap();
    let mut connect = MqttConnect::new("me".into(), keep_alive, true);
    (connect.username, connect.password) = (Some(own_admin().into()), Some(PASSWORD.into()));
    stream.write_all(&connect.to_bytes().unwrap()).await.unwrap();
    stream
}

// Without backpressure, the replies would fill the gateway's memory.
#[tokio::test]
async fn backpressure_applies_to_a_client_that_does_not_read() {
    const MAX_BYTES: usize = 16 << 20;
    let gateway = Gateway::shared().await;
    let mut stream = connect_with_small_buffers(&gateway, 0).await;
    let pings = [0xC0, 0].repeat(2048);
    let mut sent = 0;
    while let Ok(written) = timeout(Duration::from_millis(500), stream.write(&pings[sent % 2..])).await {
        sent += written.unwrap();
        assert!(sent < MAX_BYTES, "the gateway keeps reading");
    }
    let mut replies = vec![0; 4 + sent / 2 * 2];
    with_timeout("all replies", stream.read_exact(&mut replies)).await.unwrap();
    assert_eq!(replies[..4], [0x20, 2, 0, 0]);
    assert!(replies[4..].chunks(2).all(|reply| reply == [0xD0, 0]));
}

#[tokio::test]
async fn client_that_stalls_under_backpressure_is_disconnected() {
    let gateway = Gateway::start().await;
    let mut stream = connect_with_small_buffers(&gateway, 2).await;
    // Send pings until the gateway cannot buffer more replies, and then closes the connection.
    let pings = [0xC0, 0].repeat(2048);
    with_timeout("the end of the connection", async { while stream.write_all(&pings).await.is_ok() {} }).await;
    assert!(gateway.stderr().contains("the client has read nothing for too long"));
}

#[tokio::test]
async fn client_that_publishes_without_acknowledging_is_disconnected() {
    let gateway = Gateway::start().await;
    let mut client = connect_as_admin(&gateway, "me").await;
    assert_eq!(client.subscribe("s/ds", 1).await, 1);
    let requests = MqttPublish::new("s/us".into(), 0, "600\n".repeat(4_000).into(), None, false, false);
    let requests = requests.to_bytes().unwrap();
    // Reach the limit of unacknowledged replies.
    for _ in 0..5 {
        client.send_bytes(&requests).await;
        for _ in 0..4_000 {
            client.message().await;
        }
    }
    // Then exceed the limit of publications that may queue behind them.
    client.send_bytes(&requests.repeat(17)).await;
    assert_eq!(client.next().await, None);
    assert!(gateway.stderr().contains("too many messages wait for its acknowledgement"));
}

#[tokio::test]
async fn client_is_limited_to_100_topics() {
    let gateway = Gateway::shared().await;
    let mut client = connect_as_admin(&gateway, "me").await;
    let topic = |number| SubscriptionTopic { topic_filter: format!("notification2/topic{number}"), qos: 1 };
    client.send(&MqttSubscribe::new(1, (0..101).map(topic).collect())).await;
    let Some(MqttPacket::SubAck3(ack)) = client.next().await else { panic!("no SUBACK") };
    assert_eq!(ack.return_codes, [vec![1; 100], vec![0x80]].concat());
    client.unsubscribe("notification2/topic0").await;
    assert_eq!(client.subscribe("notification2/topic100", 1).await, 1);
}
