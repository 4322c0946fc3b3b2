//! Which clients receive a publication, and with which QoS.

use std::net::SocketAddr;

use flowsdk::mqtt_serde::control_packet::{MqttControlPacket as _, MqttPacket};
use flowsdk::mqtt_serde::mqttv3;
use flowsdk::mqtt_serde::mqttv5::pubcomp::MqttPubComp;
use flowsdk::mqtt_serde::mqttv5::publish::MqttPublish;
use flowsdk::mqtt_serde::mqttv5::pubrel::MqttPubRel;
use futures_util::{SinkExt as _, StreamExt as _};
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_tungstenite::client_async;
use tokio_tungstenite::tungstenite::Message;

use super::{NOTHING, TestBroker, UNMATCHED, line, mqtt3_publish};
use crate::harness::{
    AsyncStream, Mqtt5Login, MqttClient, PASSWORD, TestCa, measurement_subscription, own_admin, publication,
};

async fn managed_objects(broker: &TestBroker) -> Vec<Value> {
    let list = broker.gateway.get("/inventory/managedObjects").await.expect(200).json();
    list["managedObjects"].as_array().unwrap().clone()
}

#[tokio::test]
async fn filters_match_within_a_tenant_and_create_no_device() {
    const TOPICS: [&str; 7] = ["hall", "hall/", "hall/temp", "hall/temp/max", "Hall/temp", "/hall", "küche/°C 1"];
    let cases: [(&str, &[&str]); 9] = [
        ("hall/temp", &["hall/temp"]),
        ("hall/+", &["hall/", "hall/temp"]),
        ("hall/#", &["hall", "hall/", "hall/temp", "hall/temp/max"]),
        ("+", &["hall"]),
        ("+/temp", &["hall/temp", "Hall/temp"]),
        ("+/+/#", &TOPICS[1..]),
        ("/+", &["/hall"]),
        ("küche/#", &["küche/°C 1"]),
        ("#", &TOPICS),
    ];
    let mut broker = TestBroker::start().await;
    assert_eq!(broker.publisher.publish("hall/temp", 1, "").await, UNMATCHED);
    assert_eq!(broker.publisher.publish("hall/temp", 2, "").await, UNMATCHED);
    let mut clients = Vec::new();
    for (index, (filter, _)) in cases.iter().enumerate() {
        clients.push(broker.subscriber(&format!("client{index}"), filter, 1).await);
    }
    // The same client id in another tenant takes nothing over.
    let login = Mqtt5Login::new("client0").user(&broker.gateway.tenant("plant").await, PASSWORD);
    let mut stranger = login.connect(broker.addr()).await;
    assert_eq!(stranger.subscribe("#", 1).await, 1);
    for topic in TOPICS {
        broker.publish(topic, 1, "1").await;
    }
    broker.retain("attic/lamp/state/now", "on").await;
    stranger.retain("hall/temp", "plant").await;
    assert_eq!(line(&stranger.receive().await), "hall/temp plant");

    for ((filter, expected), client) in cases.iter().zip(&mut clients) {
        let messages = broker.drain_packets(client, expected[0]).await;
        let topics = messages.iter().map(|message| &*message.topic_name).filter(|topic| !topic.starts_with("attic"));
        assert_eq!(topics.collect::<Vec<_>>(), *expected, "{filter}");
    }
    assert_eq!(broker.retained("#").await, ["attic/lamp/state/now on"]);
    assert_eq!(managed_objects(&broker).await, [] as [Value; 0]);
}

#[tokio::test]
async fn delivery_uses_the_lower_qos_and_happens_once() {
    let mut broker = TestBroker::shared().await;
    for granted in 0..=2 {
        let mut client = broker.subscriber("reader", "qos", granted).await;
        for published in 0..=2 {
            broker.publish("qos", published, [published]).await;
            let message = client.receive().await;
            assert_eq!((message.qos, message.dup, message.payload), (granted.min(published), false, vec![published]));
        }
        client.disconnect().await;
    }

    // Overlapping subscriptions deliver one copy, with the highest QoS.
    let mut client = broker.subscriber("overlap", "hall/#", 0).await;
    assert_eq!((client.subscribe("hall/+", 2).await, client.subscribe("+/temp", 1).await), (2, 1));
    let levels = async |broker: &mut TestBroker, client: &mut _| {
        broker.publish("hall/temp", 2, "21").await;
        broker.drain_packets(client, "hall/temp").await.iter().map(|message| message.qos).collect::<Vec<_>>()
    };
    assert_eq!(levels(&mut broker, &mut client).await, [2]);
    assert_eq!((client.unsubscribe("hall/+").await, client.unsubscribe("hall/+").await), (0, 0x11));
    assert_eq!(levels(&mut broker, &mut client).await, [1]);
    assert_eq!(client.subscribe("+/temp", 0).await, 0, "a repeated subscription replaces the old one");
    assert_eq!(levels(&mut broker, &mut client).await, [0]);

    // A QoS 2 publication is a duplicate until its PUBREL.
    let mut sender = broker.client("sender").await;
    for payload in ["first", "second"] {
        for dup in [false, true] {
            sender.send(&MqttPublish { packet_id: Some(7), dup, ..publication("hall/door", 2, payload) }).await;
            assert!(matches!(sender.next().await, Some(MqttPacket::PubRec5(ack)) if ack.packet_id == 7));
        }
        sender.send(&MqttPubRel::new_success(7)).await;
        assert_eq!(sender.next().await, Some(MqttPacket::PubComp5(MqttPubComp::new_success(7))));
    }
    assert_eq!(broker.drain(&mut client, "hall/door").await, ["hall/door first", "hall/door second"]);
    sender.send(&MqttPubRel::new_success(7)).await;
    assert!(matches!(sender.next().await, Some(MqttPacket::PubComp5(ack)) if ack.reason_code == 0x92));

    // MQTT 3.1 and 3.1.1 clients use the same topics, also with QoS 2.
    for protocol in [("MQIsdp", 3), ("MQTT", 4)] {
        let connect = MqttClient::connect_packet(protocol, 0xC2, &["old", own_admin(), PASSWORD]);
        let mut old = MqttClient::connect_with_bytes(broker.addr(), &connect).await.unwrap();
        mqtt3_publish(&mut old, "hall/door", protocol.0).await;
        assert_eq!(client.receive().await.payload, protocol.0.as_bytes());
        assert_eq!(old.subscribe("cellar/+", 2).await, 2);
        broker.publish("cellar/pump", 2, "on").await;
        let message = old.message().await;
        assert_eq!((&*message.topic_name, message.qos, &*message.payload), ("cellar/pump", 2, &b"on"[..]));
        let id = message.message_id.unwrap();
        old.send(&mqttv3::pubrec::MqttPubRec::new(id)).await;
        assert_eq!(old.next().await, Some(MqttPacket::PubRel3(mqttv3::pubrel::MqttPubRel::new(id))));
        old.send(&mqttv3::pubcomp::MqttPubComp::new(id)).await;
        old.disconnect().await;
    }
}

/// Opens a byte stream over WebSocket. Each write becomes one message.
async fn websocket(addr: SocketAddr) -> Box<dyn AsyncStream> {
    let (mut socket, _) =
        client_async(format!("ws://{addr}/mqtt"), TcpStream::connect(addr).await.unwrap()).await.unwrap();
    let (near, mut far) = tokio::io::duplex(2 << 20);
    tokio::spawn(async move {
        let mut buffer = vec![0; 2 << 20];
        loop {
            tokio::select! {
                Ok(length @ 1..) = far.read(&mut buffer) => {
                    socket.send(Message::binary(buffer[..length].to_vec())).await.unwrap();
                }
                Some(Ok(message)) = socket.next() => far.write_all(&message.into_data()).await.unwrap(),
                else => break,
            }
        }
    });
    Box::new(near)
}

#[tokio::test]
async fn a_binary_payload_of_one_mib_passes_every_transport() {
    let ca = TestCa::new();
    let broker = TestBroker::with_config(&format!("{}\n[mqtt]\nmqtts_addr = '127.0.0.1:0'", ca.config())).await;
    let streams: [Box<dyn AsyncStream>; 3] = [
        Box::new(TcpStream::connect(broker.addr()).await.unwrap()),
        Box::new(ca.connect(broker.gateway.listener_addr("mqtts"), &[]).await.unwrap()),
        websocket(broker.gateway.addr).await,
    ];
    let mut clients = Vec::new();
    for (id, stream) in ["tcp", "tls", "websocket"].into_iter().zip(streams) {
        let mut client = Mqtt5Login::new(id).connect_over(stream).await.unwrap();
        assert_eq!(client.subscribe("camera/frame", 1).await, 1);
        clients.push(client);
    }
    for sender in 0..clients.len() {
        // The period is prime, so a block in the wrong position changes the payload.
        let large: Vec<u8> = (sender..sender + (1 << 20)).map(|index| (index % 257) as u8).collect();
        for payload in [large, Vec::new()] {
            assert_eq!(clients[sender].publish("camera/frame", 1, payload.clone()).await, 0);
            for (receiver, client) in clients.iter_mut().enumerate() {
                assert!(client.receive().await.payload == payload, "from client {sender} to client {receiver}");
            }
        }
    }
}

#[tokio::test]
async fn one_connection_uses_reserved_and_ordinary_topics() {
    let mut broker = TestBroker::start().await;
    broker.new_session("archive", "stored/#", 1).await.disconnect().await;
    let mut watcher = broker.subscriber("watcher", "#", 1).await;
    let mut device = broker.subscriber("pump1", "cmnd/pump1", 1).await;
    assert_eq!(device.subscribe("s/e", 1).await, 1);

    // The topics take different paths with different delays, but are acknowledged in order.
    let event = r#"{"type":"door","text":"open","time":"2026-01-01T00:00:00Z"}"#;
    let round = [
        ("s/us", "200,c8y_Temperature,T,21"),
        ("live/a", "1"),
        ("stored/a", "2"),
        ("$SYS/broker/connection/x/state", "1"),
        ("live/b", "3"),
        ("event/events/create", event),
        ("t/us", "200,c8y_Temperature,T,22"),
    ];
    let (mut packets, count) = (Vec::new(), 5 * round.len() as u16);
    for (id, (topic, payload)) in (1..=count).zip(round.iter().cycle()) {
        packets.extend(MqttPublish { packet_id: Some(id), ..publication(topic, 1, *payload) }.to_bytes().unwrap());
    }
    device.send_bytes(&packets).await;
    for id in 1..=count {
        let response = device.next().await;
        assert!(matches!(&response, Some(MqttPacket::PubAck5(ack)) if ack.packet_id == id), "{id}: {response:?}");
    }
    let ordinary = ["live/a 1", "stored/a 2", "live/b 3"].repeat(5);
    assert_eq!(broker.drain(&mut watcher, "live/a").await, ordinary, "# matches only ordinary topics");
    let objects = managed_objects(&broker).await;
    assert_eq!(objects.len(), 1, "{objects:?}");
    let id = objects[0]["id"].as_str().unwrap();
    let events = broker.gateway.get(&format!("/event/events?source={id}&pageSize=100")).await.expect(200).json();
    assert_eq!(events["events"].as_array().unwrap().len(), 5);

    // The connection also receives on both kinds of topic.
    broker.publish("cmnd/pump1", 1, "on").await;
    assert_eq!(line(&device.receive().await), "cmnd/pump1 on");
    assert_eq!(line(&watcher.receive().await), "cmnd/pump1 on");
    device.publish("s/us", 1, "211,warm").await;
    assert_eq!(device.receive().await.topic_name, "s/e");
    broker.gateway.subscribe(&measurement_subscription("pumps", id)).await;
    assert_eq!(device.subscribe("notification2/pumps", 1).await, 1);
    broker.gateway.measure(id, "t", 1).await;
    assert_eq!(device.receive().await.topic_name, "notification2/pumps");

    // Whatever the other APIs make of a reserved topic, it is never routed. Similar names are ordinary.
    for topic in [
        "s/x",
        "t/x",
        "q/x",
        "c/x",
        "alarm/alarms/x",
        "/event/events/x",
        "/t/measurement/measurements/x",
        "/q/inventory/managedObjects/x",
        "/c/alarm/alarms/x",
        "error",
        "devicecontrol/notifications",
        "notification/operations",
        "notification2/pumps",
        "/tt/weather/x",
        "$share/g/x",
    ] {
        let mut client = broker.client("pump2").await;
        client.start_publishing(publication(topic, 1, "x")).await;
        let response = client.next().await;
        assert!(matches!(response, Some(MqttPacket::PubAck5(_) | MqttPacket::Disconnect5(_))), "{topic}: {response:?}");
    }
    assert_eq!(broker.drain(&mut watcher, "live/a").await, NOTHING);
    for topic in
        ["shellies/x", "tele/x", "alarm/hall", "event/door", "error/x", "notification/x", "/t/x", "tt/x", "a/$x"]
    {
        broker.publish(topic, 1, "x").await;
        assert_eq!(broker.drain(&mut watcher, "live/a").await, [format!("{topic} x")]);
    }

    // A client that logs in with a token cannot use ordinary topics.
    let token = broker.gateway.token("pumps", "billing").await;
    let mut consumer = Mqtt5Login::new("billing").user("", &token).connect(broker.addr()).await;
    assert!(consumer.subscribe("#", 1).await >= 0x80);
    consumer.start_publishing(publication("live/a", 1, "token")).await;
    assert!(consumer.disconnected().await.reason_code >= 0x80);
    assert_eq!(broker.drain(&mut watcher, "live/a").await, NOTHING);
}

#[tokio::test]
async fn a_leading_wildcard_does_not_match_topics_that_start_with_a_dollar() {
    let mut broker = TestBroker::shared().await;
    let mut watcher = broker.subscriber("watcher", "#", 1).await;
    assert_eq!(watcher.subscribe("+/things/pump", 1).await, 1);
    let mut shadow = broker.subscriber("shadow", "$aws/#", 1).await;
    broker.retain("$aws/things/pump", "on").await;
    assert_eq!(broker.drain(&mut shadow, "$aws/marker").await, ["$aws/things/pump on"]);
    assert_eq!(broker.drain(&mut watcher, "marker").await, NOTHING);
    assert_eq!(broker.retained("$aws/+/pump").await, ["$aws/things/pump on"]);
    assert_eq!(broker.retained("#").await, NOTHING);
    assert_eq!(broker.retained("+/things/pump").await, NOTHING);
}
