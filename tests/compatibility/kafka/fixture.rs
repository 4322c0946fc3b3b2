//! A gateway with a stream, and MQTT clients of that stream.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use flowsdk::mqtt_serde::control_packet::MqttPacket;
use flowsdk::mqtt_serde::mqttv3::publish::MqttPublish;
use flowsdk::mqtt_serde::mqttv3::subscribe::{MqttSubscribe, SubscriptionTopic};
use serde_json::{Value, json};

use super::broker::broker;
use super::client::{KafkaClient, MARKER};
use crate::harness::{Gateway, MqttClient, TEST_TIMEOUT, TestRequest, eventually};

/// The id of the API client, which is the tenant in the envelopes of its publications.
pub(super) const API_CLIENT: &str = "plant";

/// A name that no other test uses on the shared broker.
pub(super) fn unique_name() -> String {
    static COUNT: AtomicUsize = AtomicUsize::new(0);
    format!("s{}", COUNT.fetch_add(1, Ordering::Relaxed))
}

/// A configuration without Kafka. It ends in the `[kafka]` section.
pub(super) const LOCAL_CONFIG: &str = "[dsh]\nmessages_per_second = 1000000\n[kafka]\ndiscovery_seconds = 1\n";

/// A configuration for the broker at `addr`, with further `settings` of the `[kafka]` section.
pub(super) fn config(addr: SocketAddr, settings: &str) -> String {
    format!("{LOCAL_CONFIG}bootstrap_servers = '{addr}'\n{settings}\n")
}

pub(super) fn default_config() -> String {
    config(broker().plaintext, "")
}

/// A reliable, retained record, in the format of both the records API and `client.py`.
pub(super) fn retained(key: &str, payload: &str) -> Value {
    json!({"key": key, "payload": payload, "retained": true, "qos": 1})
}

/// A reliable record that is not retained.
pub(super) fn transient(key: &str, payload: &str) -> Value {
    json!({"key": key, "payload": payload, "qos": 1})
}

/// A record that deletes the latest value.
pub(super) fn deletion(key: &str) -> Value {
    json!({"key": key, "retained": true, "qos": 1})
}

pub(super) fn numbers(range: std::ops::Range<usize>) -> Vec<String> {
    range.map(|number| number.to_string()).collect()
}

/// Records with the same key, and the numbers in `range` as payloads.
pub(super) fn numbered(key: &str, range: std::ops::Range<usize>) -> Vec<Value> {
    numbers(range).iter().map(|number| transient(key, number)).collect()
}

pub(super) struct StreamFixture {
    pub(super) gateway: Gateway,
    pub(super) stream: String,
    pub(super) api_key: String,
}

impl StreamFixture {
    /// Starts a gateway with a new stream that has the default settings.
    pub(super) async fn start(config: &str) -> Self {
        Self::with_stream(config, &unique_name(), &json!({})).await
    }

    pub(super) async fn with_stream(config: &str, stream: &str, settings: &Value) -> Self {
        let gateway = Gateway::with_config(config).await;
        let all_topics = format!("{stream}/#");
        gateway.put(&format!("/tidegate/v1/streams/{stream}"), settings).await.expect(201);
        let api_key = gateway.api_client(API_CLIENT, &[&all_topics], &[&all_topics]).await;
        Self { gateway, stream: stream.to_owned(), api_key }
    }

    /// Replaces the configuration for the next start.
    pub(super) fn configure(&self, config: &str) {
        fs::write(self.gateway.path("config.toml"), config).unwrap();
    }

    pub(super) async fn restart_with(&mut self, config: &str) {
        self.configure(config);
        self.gateway.restart().await;
    }

    /// The Kafka topic of a tenant, or of `dsh`.
    pub(super) fn topic(&self, origin: &str) -> String {
        format!("stream.{}.{origin}", self.stream)
    }

    /// The stream's path in the REST API, followed by `rest`.
    pub(super) fn path(&self, rest: &str) -> String {
        format!("/tidegate/v1/streams/{}{rest}", self.stream)
    }

    /// Posts records as a service of the tenant `edge`.
    pub(super) fn post(&self, records: &[Value]) -> TestRequest {
        self.gateway.post(&self.path("/records"), &json!(records))
    }

    pub(super) async fn write(&self, records: &[Value]) {
        self.post(records).await.expect(201);
    }

    /// The first 1,000 records in the gateway's log, except markers.
    pub(super) async fn local_records(&self) -> Vec<Value> {
        let page = self.gateway.get(&self.path("/records?max=1000")).await.expect(200).json();
        page["records"].as_array().unwrap().iter().filter(|record| !is_marker(record)).cloned().collect()
    }

    /// The latest values as sorted `KEY=PAYLOAD`, except markers.
    pub(super) async fn latest(&self) -> Vec<String> {
        let page = self.gateway.get(&self.path("/latest")).await.expect(200).json();
        let values = page["values"].as_array().unwrap().iter().filter(|value| !is_marker(value));
        let pair = |value: &Value| format!("{}={}", value["key"].as_str().unwrap(), value["payload"].as_str().unwrap());
        values.map(pair).collect::<BTreeSet<_>>().into_iter().collect()
    }

    pub(super) async fn token(&self, client_id: &str) -> String {
        self.gateway.mqtt_token(API_CLIENT, &self.api_key, client_id).await
    }

    pub(super) async fn connect(&self, token: &str) -> StreamClient {
        let mqtt = MqttClient::connect(self.gateway.listener_addr("mqtt"), "ignored", "any", token).await.unwrap();
        StreamClient { mqtt, prefix: format!("/tt/{}/", self.stream) }
    }

    pub(super) async fn publisher(&self) -> StreamClient {
        self.connect(&self.token("publisher").await).await
    }

    /// Connects a client that subscribes to `filter`, and to the markers.
    pub(super) async fn subscriber(&self, filter: &str) -> StreamClient {
        self.connect(&self.token(&unique_name()).await).await.subscribe(filter).await
    }

    pub(super) async fn wait_for_metric(&self, name: &str, expected: f64) {
        eventually(&format!("{name} is {expected}"), async || {
            (self.gateway.metric(name).await == expected).then_some(())
        })
        .await;
    }

    pub(super) async fn wait_for_empty_spool(&self) {
        self.wait_for_metric("tidegate_kafka_spool_records", 0.0).await;
    }

    /// Waits until Kafka has the spool and the gateway has read all of Kafka. Returns what `subscriber` has received
    /// until then, as `KEY=PAYLOAD`, so a message that is not in the result was not delivered.
    pub(super) async fn received(&self, subscriber: &mut StreamClient, kafka: &mut KafkaClient) -> Vec<String> {
        self.wait_for_empty_spool().await;
        let mut markers = kafka.write_markers(&self.stream).await;
        let mut messages = Vec::new();
        while !markers.is_empty() {
            let (key, payload) = subscriber.next_with_markers().await;
            markers.retain(|marker| *marker != key);
            if !key.starts_with(MARKER) {
                messages.push(format!("{key}={payload}"));
            }
        }
        messages
    }

    /// Waits until Kafka has the spool and the gateway has read all of Kafka.
    pub(super) async fn synchronize(&self, kafka: &mut KafkaClient) {
        self.received(&mut self.subscriber("nothing").await, kafka).await;
    }

    /// The value of `tidegate_kafka_records_dropped_total` for one reason.
    pub(super) async fn dropped(&self, reason: &str) -> u64 {
        let metrics = self.gateway.get("/metrics").await.expect(200).text();
        let sample = format!("tidegate_kafka_records_dropped_total{{reason=\"{reason}\"}} ");
        metrics.lines().find_map(|line| line.strip_prefix(&sample)).map_or(0, |value| value.parse().unwrap())
    }

    /// Waits for a status line of the part `kafka` that contains all `words`, ignoring case.
    pub(super) async fn wait_for_status(&self, words: &[&str]) {
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            let status = self.gateway.get("/tidegate/v1/status").await.expect(200).json();
            let lines = status["parts"].as_array().unwrap().iter().filter(|line| line["part"] == "kafka");
            let mut texts = lines.map(|line| line["about"].as_str().unwrap().to_lowercase());
            if texts.any(|text| words.iter().all(|word| text.contains(&word.to_lowercase()))) {
                return;
            }
            assert!(Instant::now() < deadline, "no line about Kafka has {words:?}: {status:#}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}

fn is_marker(record: &Value) -> bool {
    record["key"].as_str().is_some_and(|key| key.starts_with(MARKER))
}

/// An MQTT client whose topics are relative to one stream.
pub(super) struct StreamClient {
    pub(super) mqtt: MqttClient,
    prefix: String,
}

impl StreamClient {
    /// Subscribes to `filter` and to the markers, in one packet so that no latest value precedes the SUBACK.
    pub(super) async fn subscribe(mut self, filter: &str) -> Self {
        let topic = |filter: &str| SubscriptionTopic { topic_filter: format!("{}{filter}", self.prefix), qos: 0 };
        let packet = MqttSubscribe::new(1, vec![topic(filter), topic(&format!("{MARKER}#"))]);
        self.mqtt.send(&packet).await;
        assert!(matches!(self.mqtt.next().await, Some(MqttPacket::SubAck3(ack)) if ack.return_codes == [0, 0]));
        self
    }

    /// Publishes at QoS 1 without waiting for the acknowledgement.
    pub(super) async fn send(&mut self, id: u16, key: &str, payload: &str, retain: bool) {
        let topic = format!("{}{key}", self.prefix);
        self.mqtt.send(&MqttPublish::new(topic, 1, payload.into(), Some(id), retain, false)).await;
    }

    /// The packet id of the next acknowledgement, or `None` if the connection has ended.
    pub(super) async fn acknowledgement(&mut self) -> Option<u16> {
        match self.mqtt.next().await? {
            MqttPacket::PubAck3(ack) => Some(ack.message_id),
            other => panic!("expected PUBACK, got {other:?}"),
        }
    }

    pub(super) async fn publish(&mut self, key: &str, payload: &str, retain: bool) {
        self.send(1, key, payload, retain).await;
        assert_eq!(self.acknowledgement().await, Some(1));
    }

    /// The next message that is not a marker, as `KEY=PAYLOAD`.
    pub(super) async fn next(&mut self) -> String {
        loop {
            let (key, payload) = self.next_with_markers().await;
            if !key.starts_with(MARKER) {
                return format!("{key}={payload}");
            }
        }
    }

    async fn next_with_markers(&mut self) -> (String, String) {
        let message = self.mqtt.message().await;
        let key = message.topic_name.strip_prefix(&self.prefix).unwrap();
        (key.to_owned(), String::from_utf8(message.payload).unwrap())
    }
}
