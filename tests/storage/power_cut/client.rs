//! The administrator's client. It returns errors, because a gateway may die under load or lack data after a cut.

use std::panic::AssertUnwindSafe;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use flowsdk::mqtt_serde::control_packet::MqttPacket;
use flowsdk::mqtt_serde::mqttv5::publish::MqttPublish;
use futures_util::FutureExt as _;
use serde_json::Value;

use crate::harness::{
    Consumer, Gateway, Mqtt5Client, Mqtt5Login, MqttClient, TestRequest, TestResponse, USER, eventually, publication,
    with_timeout,
};

/// The expiry interval of persistent MQTT sessions.
pub(super) const SESSION_SECONDS: u32 = 86_400;

pub(super) struct Client<'a> {
    pub(super) gateway: &'a Gateway,
    pub(super) password: String,
}

/// Sends a request, and fails unless the status is 2xx.
pub(super) async fn send_ok(call: TestRequest) -> Result<TestResponse> {
    let response = with_timeout("a response", call.send()).await.map_err(|error| anyhow!(error))?;
    ensure!((200..300).contains(&response.status), "status {}: {:.300}", response.status, response.text());
    Ok(response)
}

/// Turns a panic into an error. The harness panics when a connection fails or a response times out.
pub(super) async fn catch_panic(work: impl Future<Output = Result<()>>) -> Result<()> {
    AssertUnwindSafe(work).catch_unwind().await.unwrap_or_else(|_| Err(anyhow!("panicked; see the test's output")))
}

/// Publishes with QoS 1, and waits for the PUBACK.
pub(super) async fn publish(mqtt: &mut MqttClient, topic: &str, payload: String) -> Result<()> {
    mqtt.try_publish(topic, payload).await;
    match mqtt.next().await {
        Some(MqttPacket::PubAck3(_)) => Ok(()),
        other => bail!("expected PUBACK, got {other:?}"),
    }
}

/// Like [`publish`], for MQTT 5. The message must have a subscriber.
pub(super) async fn publish_number(mqtt: &mut Mqtt5Client, topic: &str, number: u64) -> Result<()> {
    mqtt.start_publishing(publication(topic, 1, number.to_string())).await;
    match mqtt.response().await {
        Some(MqttPacket::PubAck5(ack)) if ack.reason_code == 0 => Ok(()),
        other => bail!("expected a successful PUBACK for {topic}, got {other:?}"),
    }
}

/// The numbers that a resumed session receives before `end`.
pub(super) async fn receive_until(mqtt: &mut Mqtt5Client, end: u64) -> Result<Vec<u64>> {
    ensure!(mqtt.session_present, "a session is lost");
    let mut numbers = Vec::new();
    loop {
        match number_in(&mqtt.receive().await)? {
            number if number == end => return Ok(numbers),
            number => numbers.push(number),
        }
    }
}

/// The number that is the payload of a message.
pub(super) fn number_in(message: &MqttPublish) -> Result<u64> {
    str::from_utf8(&message.payload)?.parse().with_context(|| format!("no number in {message:?}"))
}

/// A string field of a JSON object.
pub(super) fn string_field(object: &Value, field: &str) -> Result<String> {
    Ok(object[field].as_str().with_context(|| format!("no {field} in {object}"))?.to_owned())
}

impl Client<'_> {
    /// Returns the response body, or null if it is empty.
    pub(super) async fn send(&self, call: TestRequest, description: &str) -> Result<Value> {
        let response = send_ok(call.user(USER, &self.password)).await.with_context(|| description.to_owned())?;
        Ok(if response.body.is_empty() { Value::Null } else { response.json() })
    }

    pub(super) async fn get(&self, path: &str) -> Result<Value> {
        self.send(self.gateway.get(path), path).await
    }

    pub(super) async fn post(&self, path: &str, body: &Value) -> Result<Value> {
        self.send(self.gateway.post(path, body), path).await
    }

    pub(super) async fn put(&self, path: &str, body: &Value) -> Result<Value> {
        self.send(self.gateway.put(path, body), path).await
    }

    pub(super) async fn delete(&self, path: &str) -> Result<Value> {
        self.send(self.gateway.delete(path), path).await
    }

    /// Gets `path` and returns the array at this JSON pointer in the response.
    pub(super) async fn list(&self, path: &str, pointer: &str) -> Result<Vec<Value>> {
        match self.get(path).await?.pointer_mut(pointer).map(Value::take) {
            Some(Value::Array(items)) => Ok(items),
            other => bail!("{path}: expected an array, got {other:?}"),
        }
    }

    /// Creates a device, and returns its id.
    pub(super) async fn device(&self) -> Result<String> {
        string_field(&self.post("/inventory/managedObjects", &serde_json::json!({"c8y_IsDevice": {}})).await?, "id")
    }

    pub(super) async fn mqtt(&self, client_id: &str, password: &str) -> Result<MqttClient> {
        let connected = MqttClient::connect(self.gateway.listener_addr("mqtt"), client_id, USER, password).await;
        connected.map_err(|code| anyhow!("the MQTT connection was refused with code {code}"))
    }

    /// Connects with MQTT 5, and resumes the client's session if it has one.
    pub(super) async fn mqtt5(&self, client_id: &str, session_seconds: u32) -> Result<Mqtt5Client> {
        let login = Mqtt5Login::new(client_id).user(USER, &self.password).persistent(session_seconds);
        let connected = login.try_connect(self.gateway.listener_addr("mqtt")).await;
        connected.map_err(|refusal| anyhow!("the MQTT connection was refused: {refusal:?}"))
    }

    /// Creates a persistent MQTT session with one subscription, and leaves it offline.
    pub(super) async fn create_session(&self, client_id: &str, filter: &str, qos: u8) -> Result<()> {
        let mut mqtt = self.mqtt5(client_id, SESSION_SECONDS).await?;
        ensure!(mqtt.subscribe(filter, qos).await == qos, "the subscription to {filter} was refused");
        mqtt.disconnect().await;
        Ok(())
    }

    /// Connects as soon as the gateway has closed the consumer's previous connection.
    pub(super) async fn consumer(&self, token: &str) -> Result<Consumer> {
        let connect = async || Some(self.gateway.consumer_with_token(token).await).filter(|it| !matches!(it, Err(409)));
        eventually("the consumer connects", connect).await.map_err(|status| anyhow!("the consumer got status {status}"))
    }
}
