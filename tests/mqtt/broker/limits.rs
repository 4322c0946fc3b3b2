//! Each limit of the broker, and what a client gets when it reaches one.

use flowsdk::mqtt_serde::control_packet::{MqttControlPacket as _, MqttPacket};
use flowsdk::mqtt_serde::mqttv3;
use flowsdk::mqtt_serde::mqttv5::Property;
use flowsdk::mqtt_serde::mqttv5::publish::MqttPublish;
use flowsdk::mqtt_serde::mqttv5::subscribe::{MqttSubscribe, TopicSubscription};

use super::{
    HOUR, NOTHING, QUOTA_EXCEEDED, TestBroker, UNMATCHED, explanation, line, mqtt3_login, mqtt3_publish, raw_packet,
    raw_string,
};
use crate::harness::{Mqtt5Login, MqttClient, PASSWORD, leb128, publication};

#[tokio::test]
async fn payloads_and_topics_have_size_limits() {
    let mut broker = TestBroker::with_config("[mqtt]\npayload_bytes = 1024").await;
    let mut watcher = broker.subscriber("watcher", "#", 1).await;
    let mut client = broker.client("sensor").await;
    assert_eq!(client.publish("hall", 1, [b'x'; 1024]).await, 0);
    assert_eq!(watcher.receive().await.payload.len(), 1024);
    for qos in [1, 2] {
        let (code, properties) = client.publish_packet(publication("hall", qos, [b'x'; 1025])).await;
        assert_eq!(code, QUOTA_EXCEEDED);
        assert!(explanation(&properties).contains("mqtt.payload_bytes"), "{properties:?}");
    }
    let mut old = broker.mqtt3_client("old", true).await;
    mqtt3_publish(&mut old, "hall", vec![b'x'; 1 << 20]).await;
    assert_eq!(broker.refused("too_large").await, 3);
    assert_eq!(broker.drain(&mut watcher, "marker").await, NOTHING);

    let (long, deep) = ("x".repeat(16 << 10), "x/".repeat(127) + "x");
    for topic in [&long, &deep] {
        assert_eq!(client.subscribe(topic, 1).await, 1);
        assert_eq!(client.publish(topic, 1, "").await, 0);
        assert_eq!(client.receive().await.topic_name, *topic);
        assert_eq!(watcher.receive().await.topic_name, *topic);
    }
    for (topic, cause) in
        [(long + "x", "16 KiB"), (deep + "/x", "128 levels"), ("a\u{1b}b".into(), "control character")]
    {
        // Packet id 9, and no properties.
        let (name, header) = (raw_string(&topic), [0, 9, 0]);
        client.send_bytes(&raw_packet(0x32, &[&name[..], &header].concat())).await;
        let Some(MqttPacket::PubAck5(ack)) = client.next().await else { panic!("no PUBACK for {cause}") };
        assert!(ack.reason_code == 0x90 && explanation(&ack.properties).contains(cause), "{ack:?}");
        client.send_bytes(&raw_packet(0x82, &[&header, &name[..], &[1]].concat())).await;
        let Some(MqttPacket::SubAck5(ack)) = client.next().await else { panic!("no SUBACK for {cause}") };
        assert!(ack.reason_codes == [0x8F] && explanation(&ack.properties).contains(cause), "{ack:?}");
    }
    mqtt3_publish(&mut old, &"x/".repeat(200), "").await;
    assert_eq!(broker.refused("unknown_topic").await, 4);
    assert_eq!(broker.drain(&mut watcher, "marker").await, NOTHING);

    // The fixed header is enough to see that a packet is above the announced maximum.
    let maximum = client.properties.iter().find_map(|property| match property {
        Property::MaximumPacketSize(bytes) => Some(*bytes as usize),
        _ => None,
    });
    client.send_bytes(&[vec![0x30], leb128(maximum.unwrap())].concat()).await;
    assert_eq!(client.disconnected().await.reason_code, 0x95);
}

#[tokio::test]
async fn retained_messages_have_a_quota_per_tenant() {
    let mut broker = TestBroker::with_config("[mqtt]\nretained_bytes = 10000").await;
    let mut watcher = broker.subscriber("watcher", "new", 1).await;
    for topic in ["a", "b", "c"] {
        broker.retain(topic, [b'x'; 2_900]).await;
    }
    for after_restart in [false, true] {
        if after_restart {
            broker.restart().await;
            watcher = broker.subscriber("watcher", "new", 1).await;
        }
        let message = MqttPublish { retain: true, ..publication("new", 1, [b'x'; 2_900]) };
        let (code, properties) = broker.publisher.publish_packet(message).await;
        assert_eq!(code, QUOTA_EXCEEDED);
        assert!(explanation(&properties).contains("mqtt.retained_bytes"), "{properties:?}");
        assert_eq!(broker.drain(&mut watcher, "new").await, NOTHING);
    }
    let mut old = broker.mqtt3_client("old", true).await;
    let retained = |qos, id| mqttv3::publish::MqttPublish::new("new".into(), qos, vec![b'x'; 2_900], id, true, false);
    old.send(&retained(0, None)).await;
    mqtt3_publish(&mut old, "other", "QoS 0 awaits no acknowledgement").await;
    old.send(&retained(1, Some(9))).await;
    assert_eq!(old.next().await, None);
    assert_eq!(broker.refused("latest_full").await, 3);

    let admin = broker.gateway.tenant("plant").await;
    let mut stranger = Mqtt5Login::new("stranger").user(&admin, PASSWORD).connect(broker.addr()).await;
    assert_eq!(stranger.retain("new", [b'x'; 2_900]).await, UNMATCHED);

    // Existing topics can use twice the limit, and a deletion frees its share.
    broker.retain("a", [b'x'; 12_000]).await;
    assert_eq!(broker.publisher.retain("b", [b'x'; 6_000]).await, QUOTA_EXCEEDED);
    broker.retain("a", "").await;
    broker.retain("new", [b'x'; 2_900]).await;
    let lengths: Vec<_> = broker.retained("#").await.iter().map(String::len).collect();
    assert_eq!(lengths, [2_902, 2_902, 2_904], "b, c and new");
}

#[tokio::test]
async fn sessions_and_subscriptions_are_limited() {
    let mut broker = TestBroker::with_config("[mqtt]\nsessions_per_tenant = 2\nsubscriptions_per_client = 3").await;
    let addr = broker.addr();
    broker.new_session("first", "hall", 1).await.disconnect().await;
    let idle = broker.new_session("idle", "s/ds", 1).await;
    let assert_full = async || {
        let refusal = Mqtt5Login::new("third").persistent(HOUR).try_connect(addr).await.err().unwrap();
        assert_eq!(refusal.reason_code, QUOTA_EXCEEDED);
        assert!(explanation(refusal.properties.as_ref().unwrap()).contains("mqtt.sessions_per_tenant"), "{refusal:?}");
        assert_eq!(MqttClient::connect_as(addr, &mqtt3_login("third", false)).await.err(), Some(3));
    };
    assert_full().await;
    idle.disconnect().await;
    broker.new_session("second", "hall", 1).await.disconnect().await;
    assert_eq!(broker.session("idle").await, None, "it was offline, and had no ordinary subscription");
    assert_full().await;

    // Clean sessions, existing sessions and other tenants are not affected.
    broker.resume("first").await;
    let admin = broker.gateway.tenant("plant").await;
    Mqtt5Login::new("third").user(&admin, PASSWORD).persistent(HOUR).connect(addr).await;
    let mut client = broker.client("third").await;

    let filters = ["a", "b", "$share/group/c", "d", "a"].map(|filter| TopicSubscription::new_simple(filter.into(), 1));
    client.send(&MqttSubscribe::new_simple(9, filters.into())).await;
    let Some(MqttPacket::SubAck5(ack)) = client.next().await else { panic!("no SUBACK") };
    assert_eq!(ack.reason_codes, [1, 1, 1, QUOTA_EXCEEDED, 1]);
    assert!(explanation(&ack.properties).contains("mqtt.subscriptions_per_client"), "{ack:?}");
    assert_eq!(broker.publisher.publish("d", 1, "").await, UNMATCHED);
    assert_eq!((client.unsubscribe("b").await, client.subscribe("d", 1).await), (0, 1));
}

#[tokio::test]
async fn a_queue_drops_its_oldest_messages() {
    // Each message counts as 1 + 127 + 128 bytes, so four fit exactly.
    let payload = |number: u8| [b'0' + number; 127];
    let numbers = |messages: &[MqttPublish]| messages.iter().map(|it| it.payload[0] - b'0').collect::<Vec<_>>();
    let mut broker = TestBroker::with_config("[mqtt]\nqueue_bytes = 1024").await;
    broker.new_session("away", "a", 1).await.disconnect().await;
    let mut present = broker.new_session("present", "a", 1).await;
    for number in 0..10 {
        broker.publish("a", 1, payload(number)).await;
        assert_eq!(present.receive().await.payload, payload(number));
    }
    present.disconnect().await;
    broker.wait_for_drops("queue_full", 6).await;
    broker.wait_for_rows("mqtt_message", 4).await;
    broker.kill_and_restart().await;
    let mut away = broker.resume("away").await;
    let mut messages = Vec::new();
    for _ in 0..4 {
        messages.push(away.receive().await);
    }
    assert_eq!(numbers(&messages), [6, 7, 8, 9]);
    away.disconnect().await;

    // A message that is larger than the whole queue still reaches a connected client.
    let mut live = broker.subscriber("live", "large", 1).await;
    broker.publish("large", 1, [b'x'; 5_000]).await;
    assert_eq!(live.receive().await.payload.len(), 5_000);

    broker.gateway.set_env("TIDEGATE_MQTT__QUEUE_SECONDS", "1");
    broker.restart().await;
    broker.publish("a", 1, "too old").await;
    broker.wait_for_drops("queue_age", 2).await;
    broker.wait_for_rows("mqtt_message", 0).await;
    let mut away = broker.resume("away").await;
    assert_eq!(broker.drain(&mut away, "a").await, NOTHING);
}

#[tokio::test]
async fn a_subscriber_that_does_not_read_affects_nobody() {
    const MESSAGES: usize = 300;
    let mut broker = TestBroker::with_config("[mqtt]\nqueue_bytes = 1048576").await;
    let _stalled = broker.subscriber("stalled", "video", 0).await;
    let mut reader = broker.subscriber("reader", "video", 1).await;
    // Far more than the socket buffers and the queue can hold.
    for number in 0..MESSAGES {
        broker.publish("video", 1, vec![number as u8; 100_000]).await;
        assert_eq!(reader.receive().await.payload[0], number as u8);
    }
    assert!(broker.dropped("queue_full").await > 0);
}

#[tokio::test]
async fn messages_in_flight_are_limited_in_both_directions() {
    let mut broker = TestBroker::with_config("[mqtt]\nin_flight = 3").await;
    let mut client = broker.subscriber("slow", "jobs", 1).await;
    for number in 0..5 {
        broker.publish("jobs", 1, number.to_string()).await;
    }
    let mut in_flight = vec![client.message().await, client.message().await, client.message().await];
    for expected in ["jobs 3", "jobs 4"] {
        client.send_bytes(b"\xC0\x00").await;
        assert!(matches!(client.next().await, Some(MqttPacket::PingResp5(_))), "a fourth message is in flight");
        client.acknowledge(&in_flight.remove(1)).await;
        in_flight.push(client.message().await);
        assert_eq!(line(&in_flight[2]), expected);
    }

    let burst = |qos: u8, ids: std::ops::RangeInclusive<u16>| -> Vec<u8> {
        let message = |id| MqttPublish { packet_id: Some(id), ..publication("burst", qos, "x") };
        ids.flat_map(|id| message(id).to_bytes().unwrap()).collect()
    };
    // With QoS 1, the gateway only slows the client down.
    broker.new_session("archive", "burst", 1).await.disconnect().await;
    let mut sender = broker.client("sender").await;
    sender.send_bytes(&burst(1, 1..=3_000)).await;
    for id in 1..=3_000 {
        assert!(matches!(sender.next().await, Some(MqttPacket::PubAck5(ack)) if ack.packet_id == id), "{id}");
    }
    sender.send_bytes(&burst(2, 1..=1_024)).await;
    for id in 1..=1_024 {
        assert!(matches!(sender.next().await, Some(MqttPacket::PubRec5(ack)) if ack.packet_id == id), "{id}");
    }
    sender.send_bytes(&burst(2, 1_025..=1_025)).await;
    assert_eq!(sender.disconnected().await.reason_code, 0x93);
}
