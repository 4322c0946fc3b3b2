//! The Messaging API over MQTT.

mod crash;
mod logins;
mod protocol_rules;
mod rate_limit;
mod slow_clients;
mod wildcards;

use flowsdk::mqtt_serde::control_packet::MqttPacket;
use flowsdk::mqtt_serde::mqttv3::connect::MqttConnect;
use flowsdk::mqtt_serde::mqttv3::pingreq::MqttPingReq;
use flowsdk::mqtt_serde::mqttv3::publish::MqttPublish;
use flowsdk::mqtt_serde::mqttv3::subscribe::{MqttSubscribe, SubscriptionTopic};
use serde_json::json;

use crate::harness::{Gateway, GatewayBuilder, MqttClient};

/// A rate limit that no test reaches.
const HIGH_RATE_LIMIT: &str = "[dsh]\nmessages_per_second = 1000000\n";

/// A gateway with the stream `s`, and an API client with full access to it.
struct MqttFixture {
    gateway: Gateway,
    key: String,
}

impl MqttFixture {
    async fn start() -> Self {
        Self::from_builder(Gateway::builder().config(HIGH_RATE_LIMIT)).await
    }

    async fn from_builder(builder: GatewayBuilder) -> Self {
        let gateway = builder.start().await;
        gateway.put("/tidegate/v1/streams/s", &json!({})).await.expect(201);
        let key = gateway.api_client("plant", &["s/#"], &["s/#"]).await;
        Self { gateway, key }
    }

    async fn token(&self, client_id: &str) -> String {
        self.gateway.mqtt_token("plant", &self.key, client_id).await
    }

    async fn client(&self, id: &str) -> MqttClient {
        let token = self.token(id).await;
        MqttClient::connect(self.gateway.listener_addr("mqtt"), id, "anybody", &token).await.unwrap()
    }
}

async fn publish(client: &mut MqttClient, topic: &str, payload: &str, retain: bool) {
    let packet = MqttPublish::new(topic.to_owned(), 1, payload.into(), Some(7), retain, false);
    client.send(&packet).await;
    assert!(matches!(client.next().await, Some(MqttPacket::PubAck3(ack)) if ack.message_id == 7));
}

/// The topic, payload and retain flag of the next message.
async fn next_message(client: &mut MqttClient) -> (String, String, bool) {
    let message = client.message().await;
    assert_eq!(message.qos, 0, "delivery always uses QoS 0");
    (message.topic_name, String::from_utf8(message.payload).unwrap(), message.retain)
}

fn message(topic: &str, payload: &str, retained: bool) -> (String, String, bool) {
    (topic.to_owned(), payload.to_owned(), retained)
}

/// Asserts that no message is in flight to the client: the reply to a ping must come first.
async fn assert_no_message(client: &mut MqttClient) {
    client.send(&MqttPingReq::new()).await;
    assert!(matches!(client.next().await, Some(MqttPacket::PingResp3(_))));
}

#[tokio::test]
async fn messages_reach_all_matching_subscribers() {
    let fixture = MqttFixture::start().await;
    let (mut sender, mut receiver) = (fixture.client("sender").await, fixture.client("receiver").await);
    for (filter, qos) in [("/tt/s/house/#", 0), ("/tt/s/+/kitchen", 1), ("/tt/s/exact", 2)] {
        assert_eq!(receiver.subscribe(filter, qos).await, 0, "{filter}");
    }
    for (topic, qos) in [("/tt/s/house/kitchen", 0), ("/tt/s/house", 1), ("/tt/s/exact", 0)] {
        let id = sender.publish(topic, qos, topic).await;
        if qos == 1 {
            assert!(matches!(sender.next().await, Some(MqttPacket::PubAck3(ack)) if Some(ack.message_id) == id));
        }
        assert_eq!(next_message(&mut receiver).await, message(topic, topic, false));
    }
    receiver.unsubscribe("/tt/s/house/#").await;
    publish(&mut sender, "/tt/s/house", "", false).await;
    publish(&mut sender, "/tt/s/house/kitchen", "", false).await;
    assert_eq!(next_message(&mut receiver).await, message("/tt/s/house/kitchen", "", false));
    assert_no_message(&mut receiver).await;
}

#[tokio::test]
async fn qos_0_messages_share_commits_and_survive_a_restart() {
    const MESSAGES: usize = 200;
    let mut fixture = MqttFixture::start().await;
    let (mut sender, mut receiver) = (fixture.client("sender").await, fixture.client("receiver").await);
    receiver.subscribe("/tt/s/a", 0).await;
    let before = fixture.gateway.metric("tidegate_commit_seconds_count").await;
    for number in 0..MESSAGES {
        sender.publish("/tt/s/a", 0, number.to_string()).await;
        assert_eq!(next_message(&mut receiver).await.1, number.to_string());
    }
    let commits = fixture.gateway.metric("tidegate_commit_seconds_count").await - before;
    assert!(commits < MESSAGES as f64 * 0.9, "{commits} commits");
    fixture.gateway.restart().await;
    let records = fixture.gateway.get(&format!("/tidegate/v1/streams/s/records?origin=dsh&max={MESSAGES}")).await;
    assert_eq!(records.expect(200).json()["records"].as_array().unwrap().len(), MESSAGES);
}

#[tokio::test]
async fn latest_value_comes_first_with_the_retain_flag() {
    let mut fixture = MqttFixture::start().await;
    let (mut a, mut b) = (fixture.client("a").await, fixture.client("b").await);
    a.subscribe("/tt/s/a", 0).await;
    publish(&mut b, "/tt/s/a", "1", true).await;
    assert_eq!(next_message(&mut a).await, message("/tt/s/a", "1", false));
    publish(&mut b, "/tt/s/a", "not kept", false).await;
    publish(&mut b, "/tt/s/a", "", false).await;
    // Also after a restart.
    for restarted in [false, true] {
        if restarted {
            fixture.gateway.restart().await;
            b = fixture.client("b").await;
        }
        let mut c = fixture.client("c").await;
        c.subscribe("/tt/s/#", 1).await;
        assert_eq!(next_message(&mut c).await, message("/tt/s/a", "1", true));
        c.subscribe("/tt/s/#", 1).await;
        assert_eq!(next_message(&mut c).await, message("/tt/s/a", "1", true), "each subscribe sends the latest value");
        assert_no_message(&mut c).await;
    }

    let mut a = fixture.client("a").await;
    a.subscribe("/tt/s/a", 0).await;
    assert_eq!(next_message(&mut a).await, message("/tt/s/a", "1", true));
    publish(&mut b, "/tt/s/a", "", true).await;
    assert_eq!(next_message(&mut a).await, message("/tt/s/a", "", false), "subscribers see that the value is cleared");
    let mut d = fixture.client("d").await;
    d.subscribe("/tt/s/a", 0).await;
    assert_no_message(&mut d).await;
}

#[tokio::test]
async fn overlapping_subscriptions_deliver_once() {
    let fixture = MqttFixture::start().await;
    let (mut client, mut sender) = (fixture.client("client").await, fixture.client("sender").await);
    publish(&mut sender, "/tt/s/a", "1", true).await;
    let topic = |filter: &str| SubscriptionTopic { topic_filter: filter.to_owned(), qos: 1 };
    client.send(&MqttSubscribe::new(5, ["/tt/s/+", "/tt/s/a", "/tt/s/a/#"].map(topic).into())).await;
    let Some(MqttPacket::SubAck3(ack)) = client.next().await else { panic!("no SUBACK") };
    assert_eq!(ack.return_codes, [0, 0, 0]);
    assert_eq!(next_message(&mut client).await, message("/tt/s/a", "1", true));
    publish(&mut sender, "/tt/s/a", "2", false).await;
    assert_eq!(next_message(&mut client).await, message("/tt/s/a", "2", false));
    assert_no_message(&mut client).await;
}
