//! The MQTT broker: ordinary topics, MQTT 5 and persistent sessions. See `docs/reference/broker.md`.

mod durability;
mod limits;
#[cfg(debug_assertions)]
mod live_delivery;
mod malformed_packets;
mod memory;
mod mqtt5;
mod mqtt_users;
mod permissions;
pub(crate) mod qos2_clients;
mod replays;
mod retained;
mod routing;
mod sessions;
mod shared_limits;
mod shared_subscriptions;
mod system_topics;
mod upgrades;
mod wills;

use std::net::SocketAddr;

use flowsdk::mqtt_serde::control_packet::MqttPacket;
use flowsdk::mqtt_serde::mqttv3;
use flowsdk::mqtt_serde::mqttv5::Property;
use flowsdk::mqtt_serde::mqttv5::publish::MqttPublish;
use serde_json::{Value, json};
use sqlx::{AssertSqlSafe, Connection as _};

use crate::harness::{Gateway, Mqtt5Client, Mqtt5Login, MqttClient, PASSWORD, eventually, own_admin};

/// A session expiry interval that outlasts every test.
const HOUR: u32 = 3_600;
/// The result of [`TestBroker::drain`] if no message has arrived.
const NOTHING: [&str; 0] = [];
/// The reason code for a publication that was accepted, but matched no subscription.
const UNMATCHED: u8 = 0x10;
const NOT_AUTHORIZED: u8 = 0x87;
const QUOTA_EXCEEDED: u8 = 0x97;

/// A gateway, and a client with which the administrator publishes.
struct TestBroker {
    gateway: Gateway,
    publisher: Mqtt5Client,
    markers: u32,
}

impl TestBroker {
    async fn start() -> Self {
        Self::with_config("").await
    }

    async fn with_config(config: &str) -> Self {
        Self::connect_to(Gateway::with_config(config).await).await
    }

    async fn shared() -> Self {
        Self::connect_to(Gateway::shared().await).await
    }

    async fn connect_to(gateway: Gateway) -> Self {
        let publisher = Mqtt5Login::new("publisher").connect(gateway.listener_addr("mqtt")).await;
        Self { gateway, publisher, markers: 0 }
    }

    fn addr(&self) -> SocketAddr {
        self.gateway.listener_addr("mqtt")
    }

    async fn start_process(&mut self) {
        self.gateway.start_process().await;
        self.publisher = self.client("publisher").await;
    }

    async fn restart(&mut self) {
        self.gateway.stop().await;
        self.start_process().await;
    }

    async fn kill_and_restart(&mut self) {
        self.gateway.kill9();
        self.start_process().await;
    }

    // --- clients ---

    /// Connects with a clean session.
    async fn client(&self, id: &str) -> Mqtt5Client {
        Mqtt5Login::new(id).connect(self.addr()).await
    }

    /// Connects with a clean session, and subscribes.
    async fn subscriber(&self, id: &str, filter: &str, qos: u8) -> Mqtt5Client {
        let mut client = self.client(id).await;
        assert_eq!(client.subscribe(filter, qos).await, qos, "{filter}");
        client
    }

    /// Creates a persistent session with one subscription.
    async fn new_session(&self, id: &str, filter: &str, qos: u8) -> Mqtt5Client {
        let mut client = Mqtt5Login::new(id).persistent(HOUR).connect(self.addr()).await;
        assert!(!client.session_present, "{id} already has a session");
        assert_eq!(client.subscribe(filter, qos).await, qos, "{filter}");
        client
    }

    /// Connects to a persistent session, which must exist.
    async fn resume(&self, id: &str) -> Mqtt5Client {
        let client = Mqtt5Login::new(id).persistent(HOUR).connect(self.addr()).await;
        assert!(client.session_present, "{id} has no session");
        client
    }

    async fn mqtt3_client(&self, id: &str, clean_session: bool) -> MqttClient {
        MqttClient::connect_as(self.addr(), &mqtt3_login(id, clean_session)).await.unwrap()
    }

    // --- messages ---

    /// Publishes a message that must be accepted.
    async fn publish(&mut self, topic: &str, qos: u8, payload: impl Into<Vec<u8>>) {
        let code = self.publisher.publish(topic, qos, payload).await;
        assert!(matches!(code, 0 | UNMATCHED), "the publication to {topic} was refused with {code:#x}");
    }

    /// Publishes a retained message that must be accepted.
    async fn retain(&mut self, topic: &str, payload: impl Into<Vec<u8>>) {
        let code = self.publisher.retain(topic, payload).await;
        assert!(matches!(code, 0 | UNMATCHED), "the publication to {topic} was refused with {code:#x}");
    }

    /// Receives all messages that are queued for `client`. To find their end without waiting, this publishes a marker
    /// to `marker_topic`, to which the client must be subscribed.
    async fn drain_packets(&mut self, client: &mut Mqtt5Client, marker_topic: &str) -> Vec<MqttPublish> {
        self.markers += 1;
        let (marker, mut messages) = (format!("marker {}", self.markers), Vec::new());
        assert_eq!(self.publisher.publish(marker_topic, 1, &*marker).await, 0, "{marker_topic} has no subscriber");
        loop {
            let message = client.receive().await;
            if message.payload == marker.as_bytes() {
                return messages;
            } else if !message.payload.starts_with(b"marker ") {
                messages.push(message);
            }
        }
    }

    /// Like [`Self::drain_packets`], with each message as its [`line`].
    async fn drain(&mut self, client: &mut Mqtt5Client, marker_topic: &str) -> Vec<String> {
        self.drain_packets(client, marker_topic).await.iter().map(line).collect()
    }

    /// The retained messages that a new subscription to `filter` receives, sorted.
    async fn retained(&mut self, filter: &str) -> Vec<String> {
        let mut client = self.subscriber("retained-reader", filter, 1).await;
        let messages = self.drain_packets(&mut client, &filter.replace(['+', '#'], "marker")).await;
        client.disconnect().await;
        assert!(messages.iter().all(|message| message.retain), "{messages:?}");
        let mut lines: Vec<_> = messages.iter().map(line).collect();
        lines.sort();
        lines
    }

    // --- administration ---

    /// Replaces the filters of a user.
    async fn allow(&self, user: &str, publish: &[&str], subscribe: &[&str]) {
        let filters = json!({"publish": publish, "subscribe": subscribe});
        self.gateway.put(&format!("/tidegate/v1/mqtt/permissions/{user}"), &filters).await.expect(200);
    }

    /// The persistent session with this client id, as the REST API lists it.
    async fn session(&self, id: &str) -> Option<Value> {
        let list = self.gateway.get("/tidegate/v1/mqtt/sessions").await.expect(200).json();
        list["sessions"].as_array().unwrap().iter().find(|session| session["clientId"] == id).cloned()
    }

    async fn wait_until_offline(&self, id: &str) {
        eventually(&format!("{id} is offline"), async || self.session(id).await.filter(|it| it["connected"] == false))
            .await;
    }

    async fn wait_until_session_ends(&self, id: &str) {
        eventually(&format!("the session of {id} ends"), async || self.session(id).await.is_none().then_some(())).await;
    }

    async fn count_by_reason(&self, metric: &str, reason: &str) -> u64 {
        let (text, label) = (self.gateway.get("/metrics").await.expect(200).text(), format!("reason=\"{reason}\""));
        let samples = text.lines().filter(|line| line.starts_with(metric) && line.contains(&label));
        samples.map(|line| line.rsplit_once(' ').unwrap().1.parse::<u64>().unwrap()).sum()
    }

    async fn dropped(&self, reason: &str) -> u64 {
        self.count_by_reason("tidegate_mqtt_messages_dropped_total", reason).await
    }

    async fn wait_for_drops(&self, reason: &str, count: u64) {
        eventually(reason, async || (self.dropped(reason).await >= count).then_some(())).await;
        assert_eq!(self.dropped(reason).await, count, "{reason}");
    }

    async fn refused(&self, reason: &str) -> u64 {
        self.count_by_reason("tidegate_publications_refused_total", reason).await
    }

    /// Counts the committed rows of a table, which may be followed by a WHERE clause.
    async fn rows(&self, table: &str) -> i64 {
        let mut database = self.gateway.database().await;
        let query = AssertSqlSafe(format!("SELECT count(*) FROM {table}"));
        let count = sqlx::query_scalar(query).fetch_one(&mut database).await.unwrap();
        database.close().await.unwrap();
        count
    }

    async fn wait_for_rows(&self, table: &str, count: i64) {
        eventually(&format!("{table} has {count} rows"), async || (self.rows(table).await == count).then_some(()))
            .await;
    }
}

/// An MQTT 3.1.1 CONNECT of the administrator.
fn mqtt3_login(id: &str, clean_session: bool) -> mqttv3::connect::MqttConnect {
    let mut connect = mqttv3::connect::MqttConnect::new(id.to_owned(), 0, clean_session);
    (connect.username, connect.password) = (Some(own_admin().to_owned()), Some(PASSWORD.into()));
    connect
}

/// Publishes with QoS 1, and waits for the PUBACK.
async fn mqtt3_publish(client: &mut MqttClient, topic: &str, payload: impl Into<Vec<u8>>) {
    let id = client.publish(topic, 1, payload).await;
    let response = client.next().await;
    assert!(matches!(&response, Some(MqttPacket::PubAck3(ack)) if Some(ack.message_id) == id), "{response:?}");
}

/// The topic and the payload, as `mosquitto_sub -v` prints them.
fn line(message: &MqttPublish) -> String {
    format!("{} {}", message.topic_name, String::from_utf8_lossy(&message.payload))
}

/// The reason string among these properties.
fn explanation(properties: &[Property]) -> &str {
    let text = properties.iter().find_map(|property| match property {
        Property::ReasonString(text) => Some(text),
        _ => None,
    });
    text.unwrap_or_else(|| panic!("no reason string in {properties:?}"))
}

/// Encodes a packet that the codec would refuse.
fn raw_packet(first_byte: u8, body: &[u8]) -> Vec<u8> {
    let mut packet = vec![first_byte];
    packet.extend(crate::harness::leb128(body.len()));
    [&packet, body].concat()
}

/// Encodes a string with its length.
fn raw_string(text: &str) -> Vec<u8> {
    [&u16::try_from(text.len()).unwrap().to_be_bytes(), text.as_bytes()].concat()
}
