//! Persistent sessions: what they keep, and when they end.

use flowsdk::mqtt_serde::control_packet::MqttPacket;
use flowsdk::mqtt_serde::mqttv5::Property;
use flowsdk::mqtt_serde::mqttv5::disconnect::MqttDisconnect;
use flowsdk::mqtt_serde::mqttv5::pubcomp::MqttPubComp;
use flowsdk::mqtt_serde::mqttv5::publish::MqttPublish;
use flowsdk::mqtt_serde::mqttv5::pubrec::MqttPubRec;
use flowsdk::mqtt_serde::mqttv5::pubrel::MqttPubRel;
use flowsdk::mqtt_serde::mqttv5::subscribe::TopicSubscription;

use super::{HOUR, NOTHING, TestBroker, UNMATCHED, line};
use crate::harness::{Mqtt5Login, PASSWORD, measurement_subscription, publication};

#[tokio::test]
async fn a_session_belongs_to_a_user_and_a_client_id() {
    let mut broker = TestBroker::start().await;
    broker.new_session("display", "hall/#", 2).await.disconnect().await;
    for qos in 0..=2 {
        broker.publish("hall/temp", qos, format!("QoS {qos}")).await;
    }
    broker.gateway.add_user("edge", "ann", "ROLE_TIDEGATE_MQTT_ADMIN").await;
    let mut ann = Mqtt5Login::new("display").user("ann", PASSWORD).persistent(HOUR).connect(broker.addr()).await;
    assert!(!ann.session_present, "another user has its own session");
    let mut first = broker.resume("display").await;
    assert_eq!(broker.drain(&mut first, "hall/marker").await, ["hall/temp QoS 1", "hall/temp QoS 2"]);
    ann.ping().await;

    // A takeover keeps the session, and a clean start discards it.
    let mut second = broker.resume("display").await;
    assert_eq!(first.disconnected().await.reason_code, 0x8E);
    assert_eq!(broker.drain(&mut second, "hall/marker").await, NOTHING);
    second.disconnect().await;
    broker.publish("hall/temp", 1, "discarded").await;
    let mut clean = broker.subscriber("display", "other", 1).await;
    assert!(!clean.session_present);
    assert_eq!(broker.publisher.publish("hall/temp", 1, "").await, UNMATCHED);
    assert_eq!(broker.drain(&mut clean, "other").await, NOTHING);
    clean.disconnect().await;
    assert!(!Mqtt5Login::new("display").persistent(HOUR).connect(broker.addr()).await.session_present);

    // MQTT 3 asks for a session by clearing the clean-session flag.
    let mut old = broker.mqtt3_client("old", false).await;
    assert!(!old.session_present);
    assert_eq!(old.subscribe("cellar/#", 1).await, 1);
    old.disconnect().await;
    broker.publish("cellar/pump", 1, "on").await;
    let mut old = broker.mqtt3_client("old", false).await;
    assert!(old.session_present);
    assert_eq!(old.message().await.payload, b"on");
    assert!(!broker.mqtt3_client("old", true).await.session_present);
    assert!(!broker.mqtt3_client("old", false).await.session_present);
}

#[tokio::test]
async fn unfinished_deliveries_resume_with_their_packet_ids() {
    let mut broker = TestBroker::start().await;
    let mut client = broker.new_session("display", "hall/#", 2).await;
    let mut sent = Vec::new();
    for (qos, topic) in [(1, "hall/unacknowledged"), (1, "hall/done"), (2, "hall/unreceived"), (2, "hall/released")] {
        broker.publish(topic, qos, "x").await;
        sent.push(client.message().await);
    }
    assert_eq!(sent.iter().map(|message| message.packet_id.unwrap()).collect::<Vec<_>>(), [1, 2, 3, 4]);
    assert!(sent.iter().all(|message| !message.dup));
    client.acknowledge(&sent[1]).await;
    client.send(&MqttPubRec::new_success(4)).await;
    let release = MqttPacket::PubRel5(MqttPubRel::new_success(4));
    assert_eq!(client.next().await.unwrap(), release);

    let duplicate = |index: usize| MqttPacket::Publish5(MqttPublish { dup: true, ..sent[index].clone() });
    for after_restart in [false, true] {
        drop(client);
        if after_restart {
            broker.restart().await;
        }
        client = broker.resume("display").await;
        let mut resent = Vec::new();
        for _ in 0..3 {
            resent.push(client.next().await.unwrap());
        }
        // The standard orders the PUBLISH packets only among themselves.
        resent.sort_by_key(|packet| *packet == release);
        assert_eq!(resent, [duplicate(0), duplicate(2), release.clone()], "after a restart: {after_restart}");
    }
    client.acknowledge(&sent[0]).await;
    client.acknowledge(&sent[2]).await;
    client.send(&MqttPubComp::new_success(4)).await;

    // A PUBREC with an error ends the delivery without a PUBREL.
    broker.publish("hall/declined", 2, "x").await;
    let id = client.message().await.packet_id.unwrap();
    client.send(&MqttPubRec::new_error(id, 0x80, Vec::new())).await;
    client.disconnect().await;
    let mut client = broker.resume("display").await;
    assert_eq!(broker.drain(&mut client, "hall/marker").await, NOTHING);
}

#[tokio::test]
async fn offline_sessions_expire() {
    let mut broker = TestBroker::start().await;
    let addr = broker.addr();
    let mut connected = Mqtt5Login::new("connected").persistent(1).connect(addr).await;
    assert_eq!(connected.subscribe("attic", 1).await, 1);
    broker.new_session("long", "cellar", 1).await.disconnect().await;
    let mut brief = Mqtt5Login::new("brief").persistent(1).connect(addr).await;
    assert_eq!(brief.subscribe("hall", 1).await, 1);
    broker.publish("hall", 1, "never acknowledged").await;
    brief.disconnect().await;
    broker.wait_until_session_ends("brief").await;
    assert_eq!(broker.publisher.publish("hall", 1, "").await, UNMATCHED);
    broker.wait_for_drops("session_ended", 1).await;
    let lost = broker.gateway.wait_for_status("losses", "lost").await;
    assert!(lost.contains("lost 1 message from") && lost.contains("the session expired"), "{lost}");
    assert_eq!(broker.drain(&mut connected, "attic").await, NOTHING, "a connected session does not expire");

    // DISCONNECT can change the interval, unless it was 0.
    let expiry = |seconds| MqttDisconnect::new(0, vec![Property::SessionExpiryInterval(seconds)]);
    connected.send(&expiry(0)).await;
    assert_eq!(connected.next().await, None);
    assert!(!Mqtt5Login::new("connected").persistent(0).connect(addr).await.session_present);
    let mut clean = broker.client("clean").await;
    clean.send(&expiry(HOUR)).await;
    assert_eq!(clean.disconnected().await.reason_code, 0x82);
    broker.resume("long").await.disconnect().await;

    // The setting limits every session, also across a restart.
    broker.gateway.set_env("TIDEGATE_MQTT__SESSION_SECONDS", "1");
    broker.restart().await;
    let client = broker.new_session("capped", "hall", 1).await;
    assert!(client.properties.contains(&Property::SessionExpiryInterval(1)), "{:?}", client.properties);
    client.disconnect().await;
    let mut old = broker.mqtt3_client("old", false).await;
    assert_eq!(old.subscribe("hall", 1).await, 1);
    old.disconnect().await;
    for id in ["long", "capped", "old"] {
        broker.wait_until_session_ends(id).await;
    }
    for table in ["mqtt_session", "mqtt_subscription", "mqtt_message"] {
        broker.wait_for_rows(table, 0).await;
    }
}

#[tokio::test]
async fn a_long_queue_is_read_back_from_disk_in_order() {
    const MESSAGES: usize = 400;
    let payload = |number: usize| format!("{number:04}").repeat(2_500);
    let mut broker = TestBroker::start().await;
    for id in ["before", "after"] {
        broker.new_session(id, "log", 1).await.disconnect().await;
    }
    for number in 0..MESSAGES {
        broker.publisher.start_publishing(publication("log", 1, payload(number))).await;
    }
    for _ in 0..MESSAGES {
        assert!(matches!(broker.publisher.next().await, Some(MqttPacket::PubAck5(ack)) if ack.reason_code == 0));
    }
    for id in ["before", "after"] {
        let mut client = broker.resume(id).await;
        if id == "before" {
            // A live message does not overtake the queue.
            broker.publish("log", 1, payload(MESSAGES)).await;
        }
        for number in 0..=MESSAGES {
            assert!(client.receive().await.payload == payload(number).as_bytes(), "{id}: message {number}");
        }
        client.disconnect().await;
        if id == "before" {
            broker.kill_and_restart().await;
        }
    }
}

#[tokio::test]
async fn subscriptions_survive_a_crash_with_their_options() {
    let mut broker = TestBroker::start().await;
    let device = broker.gateway.device("pump").await;
    broker.gateway.subscribe(&measurement_subscription("pumps", &device)).await;
    broker.new_session("reserved5", "s/e", 1).await.disconnect().await;
    for (id, filters) in [("reserved3", &["s/e"][..]), ("mixed3", &["s/e", "cellar"])] {
        let mut old = broker.mqtt3_client(id, false).await;
        for filter in filters {
            assert_eq!(old.subscribe(filter, 1).await, 1);
        }
        old.disconnect().await;
    }
    let mut client = broker.new_session("display", "notification2/pumps", 1).await;
    let options = TopicSubscription::new("hall/#".into(), 1, true, true, 0);
    assert_eq!(client.subscribe_with(options, vec![Property::SubscriptionIdentifier(42)]).await, 1);
    assert_eq!((client.subscribe("attic", 1).await, client.unsubscribe("attic").await), (1, 0));
    broker.kill_and_restart().await;

    assert_eq!(broker.publisher.publish("attic", 1, "").await, UNMATCHED);
    broker.gateway.measure(&device, "t", 1).await;
    let mut client = broker.resume("display").await;
    assert_eq!(client.receive().await.topic_name, "notification2/pumps");
    client.publish("hall/temp", 1, "its own").await;
    broker.publisher.publish_packet(MqttPublish { retain: true, ..publication("hall/temp", 2, "21") }).await;
    let message = client.receive().await;
    assert_eq!((&*line(&message), message.qos, message.retain), ("hall/temp 21", 1, true));
    assert_eq!(message.properties, [Property::SubscriptionIdentifier(42)]);

    // An invalid row shows whether the subscription to errors is active.
    let mut client = broker.resume("reserved5").await;
    client.publish("s/us", 0, "211,warm").await;
    assert_eq!(client.receive().await.topic_name, "s/e");
    let mut mixed = broker.mqtt3_client("mixed3", false).await;
    assert!(mixed.session_present);
    mixed.publish("s/us", 0, "211,warm").await;
    assert_eq!(mixed.message().await.topic_name, "s/e");
    assert!(!broker.mqtt3_client("reserved3", false).await.session_present, "it has only reserved subscriptions");
}

#[tokio::test]
async fn a_client_that_has_stopped_reading_can_be_disconnected() {
    let mut broker = TestBroker::shared().await;
    let _stalled = broker.new_session("stalled", "bulk", 0).await;
    // More than the socket buffers hold, so that messages stay in the queue.
    for _ in 0..30 {
        broker.publish("bulk", 1, vec![0; 1 << 20]).await;
    }
    assert_ne!(broker.session("stalled").await.unwrap()["queued"], 0);
    broker.gateway.delete("/tidegate/v1/mqtt/clients/stalled").await.expect(204);
    broker.wait_until_offline("stalled").await;
}
