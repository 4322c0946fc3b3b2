//! The gateway keeps to the maximum packet size and the receive maximum of an MQTT 5 client, without starving it.

use flowsdk::mqtt_serde::mqttv5::Property;
use flowsdk::mqtt_serde::mqttv5::publish::MqttPublish;
use flowsdk::mqtt_serde::mqttv5::subscribe::{MqttSubscribe, TopicSubscription};
use flowsdk::mqtt_serde::mqttv5::unsubscribe::MqttUnsubscribe;

use super::*;
use crate::harness::{Mqtt5Client, Mqtt5Login};

const PACKET_TOO_LARGE: u8 = 0x95;
const NOTIFICATIONS: &str = "notification2/pumps";
const ORDINARY: &str = "hall/door";

#[tokio::test]
async fn subscription_whose_response_is_too_large_ends_the_connection() {
    let gateway = Gateway::shared().await;
    let addr = gateway.listener_addr("mqtt");
    let login = Mqtt5Login::new("tiny").persistent(60).property(Property::MaximumPacketSize(30));
    let filters = |count: usize| (0..count).map(|number| format!("f/{number}"));
    let subscribe = |count| {
        MqttSubscribe::new(
            1,
            filters(count).map(|filter| TopicSubscription::new_simple(filter, 0)).collect(),
            Vec::new(),
        )
    };
    let mut client = login.connect(addr).await;
    client.send(&subscribe(25)).await;
    assert!(matches!(client.next().await, Some(MqttPacket::SubAck5(_))), "a SUBACK of 30 bytes fits");
    client.send(&subscribe(26)).await;
    client.send(&MqttPingReq::new()).await;
    assert_eq!(client.disconnected().await.reason_code, PACKET_TOO_LARGE);

    let mut client = login.connect(addr).await;
    client.send(&MqttUnsubscribe::new(1, filters(26).collect(), Vec::new())).await;
    client.send(&MqttPingReq::new()).await;
    assert_eq!(client.disconnected().await.reason_code, PACKET_TOO_LARGE);

    // Neither packet has changed the session.
    let mut client = login.connect(addr).await;
    assert_eq!([client.unsubscribe("f/24").await, client.unsubscribe("f/25").await], [0, 0x11]);
}

#[tokio::test]
async fn client_too_small_for_a_connack_does_not_replace_its_connection() {
    let gateway = Gateway::shared().await;
    let addr = gateway.listener_addr("mqtt");
    let mut first = Mqtt5Login::new("pump").connect(addr).await;
    let second = Mqtt5Login::new("pump").property(Property::MaximumPacketSize(8));
    assert_eq!(second.try_connect(addr).await.err().map(|ack| ack.reason_code), Some(PACKET_TOO_LARGE));
    first.ping().await;
}

/// A client that subscribes to both kinds of messages, and what is needed to send them.
struct MixedSubscriber {
    gateway: Gateway,
    device: String,
    publisher: Mqtt5Client,
    client: Mqtt5Client,
}

impl MixedSubscriber {
    async fn start(receive_maximum: u16) -> Self {
        let (gateway, device) = set_up_topic(Gateway::start().await).await;
        let addr = gateway.listener_addr("mqtt");
        let publisher = Mqtt5Login::new("publisher").connect(addr).await;
        let mut client = Mqtt5Login::new("me").property(Property::ReceiveMaximum(receive_maximum)).connect(addr).await;
        assert_eq!([client.subscribe(NOTIFICATIONS, 1).await, client.subscribe(ORDINARY, 1).await], [1, 1]);
        Self { gateway, device, publisher, client }
    }

    async fn send(&mut self, topic: &str, count: u64) {
        for value in 0..count {
            if topic == NOTIFICATIONS {
                self.gateway.measure(&self.device, "t", value).await;
            } else {
                assert_eq!(self.publisher.publish(topic, 1, "open").await, 0);
            }
        }
    }

    /// Receives messages without acknowledging them.
    async fn take(&mut self, count: usize) -> Vec<MqttPublish> {
        let mut messages = Vec::new();
        for _ in 0..count {
            messages.push(self.client.message().await);
        }
        messages
    }
}

#[tokio::test]
async fn backlog_of_one_kind_leaves_part_of_the_receive_maximum_to_the_other() {
    let mut subscriber = MixedSubscriber::start(4).await;
    for (backlogged, other) in [(NOTIFICATIONS, ORDINARY), (ORDINARY, NOTIFICATIONS)] {
        subscriber.send(backlogged, 6).await;
        let mut in_flight = subscriber.take(3).await;
        subscriber.send(other, 1).await;
        in_flight.extend(subscriber.take(1).await);
        let topics: Vec<_> = in_flight.iter().map(|message| message.topic_name.as_str()).collect();
        assert_eq!(topics, [backlogged, backlogged, backlogged, other]);
        for message in &in_flight {
            subscriber.client.acknowledge(message).await;
        }
        for _ in 0..3 {
            assert_eq!(subscriber.client.receive().await.topic_name, backlogged);
        }
    }
}

#[tokio::test]
async fn both_kinds_alternate_with_a_receive_maximum_of_one() {
    let mut subscriber = MixedSubscriber::start(1).await;
    subscriber.send(NOTIFICATIONS, 4).await;
    let first = subscriber.client.message().await;
    subscriber.send(ORDINARY, 3).await;
    subscriber.client.acknowledge(&first).await;
    for topic in [ORDINARY, NOTIFICATIONS].repeat(3) {
        assert_eq!(subscriber.client.receive().await.topic_name, topic);
    }
}
