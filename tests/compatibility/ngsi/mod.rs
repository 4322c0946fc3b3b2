//! NGSI-LD: entities, subscriptions to them, and notifications over MQTT and HTTP.

pub(crate) mod broker_tap;
mod contexts;
pub(crate) mod crash;
mod discovery;
mod entities;
mod large_queries;
mod limits;
mod mirror;
mod notifications;
mod plugins;
mod purge;
mod queries;
mod queue;
mod site_file;
mod timing;
mod tools;
pub(crate) mod vectors;

use serde_json::{Value, json};

use crate::harness::{Gateway, MockEndpoint, MockReply, TestResponse, eventually};

/// The timeout is longer than any test, so that it never decides a result.
pub(crate) const PUSH_CONFIG: &str =
    "[push]\nallowed_networks = '127.0.0.0/8,::1'\nretry_seconds = 1\ntimeout_seconds = 600\n";
const CORE_CONTEXT: &str = "https://uri.etsi.org/ngsi-ld/v1/ngsi-ld-core-context-v1.8.jsonld";
const CONTEXTS: &str = "/ngsi-ld/v1/jsonldContexts";
const UPSERT: &str = "/ngsi-ld/v1/entityOperations/upsert";
const ENTITIES: &str = "/ngsi-ld/v1/entities";
const SUBSCRIPTIONS: &str = "/ngsi-ld/v1/subscriptions";
/// The path of [`subscription`].
pub(crate) const SUBSCRIPTION: &str = "/ngsi-ld/v1/subscriptions/urn:ngsi-ld:Subscription:S";

/// A room entity with a relationship to a house.
fn room() -> Value {
    json!({
        "id": "urn:ngsi-ld:Room:1", "type": "Room", "temperature": {"type": "Property", "value": 21.5, "unitCode": "CEL"},
        "isIn": {"type": "Relationship", "object": "urn:ngsi-ld:House:9"},
    })
}

/// A subscription to rooms that sends notifications to `uri`.
fn subscription(uri: &str) -> Value {
    json!({
        "id": "urn:ngsi-ld:Subscription:S", "type": "Subscription", "entities": [{"type": "Room"}],
        "notification": {"endpoint": {"uri": uri}},
    })
}

async fn patch(gateway: &Gateway, path: &str, body: &Value) -> TestResponse {
    gateway.call("PATCH", path).json(body).await
}

/// Asserts that the response has problem details of type `kind`, whose detail contains `text`.
#[track_caller]
fn assert_problem(response: TestResponse, status: u16, kind: &str, text: &str) {
    let body = response.expect(status).json();
    assert_eq!(body["type"], format!("https://uri.etsi.org/ngsi-ld/errors/{kind}"), "{body}");
    assert!(body["detail"].as_str().unwrap().contains(text) && body["title"].is_string(), "{body}");
}

fn context_link(url: &str) -> String {
    format!("<{url}>; rel=\"http://www.w3.org/ns/json-ld#context\"; type=\"application/ld+json\"")
}

/// Recursively merges `overlay` into `value`.
fn deep_merge(mut value: Value, overlay: &Value) -> Value {
    let Some(fields) = overlay.as_object().filter(|_| value.is_object()) else { return overlay.clone() };
    for (name, overlay) in fields {
        value[name] = deep_merge(value[name].take(), overlay);
    }
    value
}

pub(crate) fn with_qos(qos: u8) -> Value {
    json!({"notification": {"endpoint": {"notifierInfo": [{"key": "MQTT-QoS", "value": qos.to_string()}]}}})
}

/// Subscription fields that delay the retry after a failure for longer than any test runs.
fn long_cooldown() -> Value {
    json!({"notification": {"endpoint": {"cooldown": 3_600_000}}})
}

/// Creates [`subscription`], merged with `overrides`.
pub(crate) async fn subscribe(gateway: &Gateway, uri: &str, overrides: &Value) {
    gateway.post(SUBSCRIPTIONS, &deep_merge(subscription(uri), overrides)).await.expect(201);
}

/// Posts [`subscription`] with a context in its body.
async fn subscribe_with_context(gateway: &Gateway, uri: &str, context: &Value) -> TestResponse {
    let body = deep_merge(subscription(uri), &json!({"@context": context}));
    gateway.call("POST", SUBSCRIPTIONS).body("application/ld+json", body.to_string()).await
}

/// Starts a gateway with [`subscription`], and the endpoint that it notifies.
async fn start_with_subscription(config: &str, overrides: &Value) -> (Gateway, MockEndpoint) {
    let (gateway, endpoint) =
        (Gateway::with_config(&format!("{PUSH_CONFIG}{config}")).await, MockEndpoint::start().await);
    subscribe(&gateway, &endpoint.url("/"), overrides).await;
    (gateway, endpoint)
}

async fn update_subscription(gateway: &Gateway, fields: &Value) {
    patch(gateway, SUBSCRIPTION, fields).await.expect(204);
}

/// Sets the temperature of these rooms in one request.
pub(crate) async fn upsert(gateway: &Gateway, rooms: impl IntoIterator<Item = u64>, temperature: u64) {
    let room = |number| json!({"id": format!("urn:ngsi-ld:Room:{number}"), "type": "Room", "temperature": temperature});
    let response = gateway.post(UPSERT, &rooms.into_iter().map(room).collect()).await;
    assert!(matches!(response.status, 201 | 204), "{}", response.text());
}

pub(crate) fn temperatures(notification: &Value) -> Vec<u64> {
    notification["data"]
        .as_array()
        .unwrap()
        .iter()
        .map(|room| room["temperature"]["value"].as_f64().unwrap() as u64)
        .collect()
}

/// Waits until exactly `count` notifications are queued. They are queued before the response to a change, so a count of
/// 0 means that all have been sent.
pub(crate) async fn wait_for_queued(gateway: &Gateway, count: u32) {
    eventually(&format!("{count} notifications are queued"), async || {
        (gateway.metric("tidegate_backlog_messages").await == f64::from(count)).then_some(())
    })
    .await;
}

/// Waits for the queue to empty, and returns the temperatures in each new notification.
async fn received_temperatures(gateway: &Gateway, endpoint: &mut MockEndpoint) -> Vec<Vec<u64>> {
    wait_for_queued(gateway, 0).await;
    endpoint.drain().iter().map(|pushed| temperatures(&pushed.json())).collect()
}

/// Returns `timesSent` and `timesFailed`.
async fn delivery_counts(gateway: &Gateway, path: &str) -> (u64, u64) {
    let shown = gateway.get(path).await.expect(200).json();
    ["timesSent", "timesFailed"].map(|name| shown["notification"][name].as_u64().unwrap_or_default()).into()
}

pub(crate) async fn wait_for_failures(gateway: &Gateway, path: &str, times: u64) {
    eventually(&format!("{times} failures"), async || (delivery_counts(gateway, path).await.1 >= times).then_some(()))
        .await;
}

/// Makes the first notification, with temperature 0, fail once.
async fn fail_once(gateway: &Gateway, endpoint: &mut MockEndpoint) {
    endpoint.script([MockReply::Status(503)]);
    upsert(gateway, [1], 0).await;
    endpoint.next().await;
    wait_for_failures(gateway, SUBSCRIPTION, 1).await;
}

/// Waits for a log line that contains all these words.
async fn wait_for_log(gateway: &Gateway, words: &[&str]) {
    eventually(&format!("{words:?} in the log"), async || {
        gateway.stderr().lines().any(|line| words.iter().all(|word| line.contains(word))).then_some(())
    })
    .await;
}
