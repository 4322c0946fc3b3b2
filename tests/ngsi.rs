//! NGSI-LD: entities, subscriptions to them, and notifications over MQTT and HTTP.

mod contexts;
mod discovery;
mod entities;
pub(crate) mod kills;
mod limits;
mod many;
mod metadata;
mod mirror;
mod notifications;
mod purge;
mod queries;
mod queue;
mod timing;
pub(crate) mod vectors;
pub(crate) mod wire;

use serde_json::{Value, json};

use crate::harness::{Answer, Endpoint, Gateway, Reply, eventually};

/// No test waits as long as the timeout, so none passes or fails because of it.
pub(crate) const PUSHES: &str =
    "[push]\nallowed_networks = '127.0.0.0/8,::1'\nretry_seconds = 1\ntimeout_seconds = 600\n";
const CORE: &str = "https://uri.etsi.org/ngsi-ld/v1/ngsi-ld-core-context-v1.8.jsonld";
const CONTEXTS: &str = "/ngsi-ld/v1/jsonldContexts";
const UPSERT: &str = "/ngsi-ld/v1/entityOperations/upsert";
const ENTITIES: &str = "/ngsi-ld/v1/entities";
const SUBSCRIPTIONS: &str = "/ngsi-ld/v1/subscriptions";
/// Where [`subscription`] is found.
pub(crate) const SUBSCRIPTION: &str = "/ngsi-ld/v1/subscriptions/urn:ngsi-ld:Subscription:S";

/// A room that is in a house.
fn room() -> Value {
    json!({
        "id": "urn:ngsi-ld:Room:1", "type": "Room", "temperature": {"type": "Property", "value": 21.5, "unitCode": "CEL"},
        "isIn": {"type": "Relationship", "object": "urn:ngsi-ld:House:9"},
    })
}

/// A subscription to rooms that is notified at `uri`.
fn subscription(uri: &str) -> Value {
    json!({
        "id": "urn:ngsi-ld:Subscription:S", "type": "Subscription", "entities": [{"type": "Room"}],
        "notification": {"endpoint": {"uri": uri}},
    })
}

async fn patch(gateway: &Gateway, path: &str, body: &Value) -> Answer {
    gateway.call("PATCH", path).json(body).await
}

/// Expects problem details of this type, whose text holds `text`.
#[track_caller]
fn problem(answer: Answer, status: u16, kind: &str, text: &str) {
    let body = answer.expect(status).json();
    assert_eq!(body["type"], format!("https://uri.etsi.org/ngsi-ld/errors/{kind}"), "{body}");
    assert!(body["detail"].as_str().unwrap().contains(text) && body["title"].is_string(), "{body}");
}

fn link(url: &str) -> String {
    format!("<{url}>; rel=\"http://www.w3.org/ns/json-ld#context\"; type=\"application/ld+json\"")
}

/// One value laid over another, as deep as it goes.
fn laid_over(mut value: Value, over: &Value) -> Value {
    let Some(members) = over.as_object().filter(|_| value.is_object()) else { return over.clone() };
    for (name, over) in members {
        value[name] = laid_over(value[name].take(), over);
    }
    value
}

pub(crate) fn with_qos(qos: u8) -> Value {
    json!({"notification": {"endpoint": {"notifierInfo": [{"key": "MQTT-QoS", "value": qos.to_string()}]}}})
}

/// After a failure it waits for longer than any test.
fn patient() -> Value {
    json!({"notification": {"endpoint": {"cooldown": 3_600_000}}})
}

/// Creates [`subscription`] with `more` laid over it.
pub(crate) async fn subscribe(gateway: &Gateway, uri: &str, more: &Value) {
    gateway.post(SUBSCRIPTIONS, &laid_over(subscription(uri), more)).await.expect(201);
}

/// Asks for [`subscription`] with a context in its body.
async fn subscribe_in(gateway: &Gateway, uri: &str, context: &Value) -> Answer {
    let body = laid_over(subscription(uri), &json!({"@context": context}));
    gateway.call("POST", SUBSCRIPTIONS).body("application/ld+json", body.to_string()).await
}

/// A gateway with [`subscription`], and the endpoint of that.
async fn scene(config: &str, more: &Value) -> (Gateway, Endpoint) {
    let (gateway, endpoint) = (Gateway::with(&format!("{PUSHES}{config}")).await, Endpoint::start().await);
    subscribe(&gateway, &endpoint.url("/"), more).await;
    (gateway, endpoint)
}

async fn amend(gateway: &Gateway, members: &Value) {
    patch(gateway, SUBSCRIPTION, members).await.expect(204);
}

/// Gives rooms a temperature, in one request.
pub(crate) async fn upsert(gateway: &Gateway, rooms: impl IntoIterator<Item = u64>, temperature: u64) {
    let room = |number| json!({"id": format!("urn:ngsi-ld:Room:{number}"), "type": "Room", "temperature": temperature});
    let answer = gateway.post(UPSERT, &rooms.into_iter().map(room).collect()).await;
    assert!(matches!(answer.status, 201 | 204), "{}", answer.text());
}

pub(crate) fn temperatures(notification: &Value) -> Vec<u64> {
    notification["data"]
        .as_array()
        .unwrap()
        .iter()
        .map(|room| room["temperature"]["value"].as_f64().unwrap() as u64)
        .collect()
}

/// Waits until so many notifications are queued. They are queued before a change is answered, so with 0 no more will come.
pub(crate) async fn queued(gateway: &Gateway, count: u32) {
    eventually(&format!("{count} notifications are queued"), async || {
        (gateway.metric("tidegate_backlog_messages").await == f64::from(count)).then_some(())
    })
    .await;
}

/// The temperatures in each notification of the changes so far.
async fn heard(gateway: &Gateway, endpoint: &mut Endpoint) -> Vec<Vec<u64>> {
    queued(gateway, 0).await;
    endpoint.rest().iter().map(|one| temperatures(&one.json())).collect()
}

/// `timesSent` and `timesFailed`.
async fn counts(gateway: &Gateway, path: &str) -> (u64, u64) {
    let shown = gateway.get(path).await.expect(200).json();
    ["timesSent", "timesFailed"].map(|name| shown["notification"][name].as_u64().unwrap_or_default()).into()
}

pub(crate) async fn has_failed(gateway: &Gateway, path: &str, times: u64) {
    eventually(&format!("{times} failures"), async || (counts(gateway, path).await.1 >= times).then_some(())).await;
}

/// Has the first notification, of the temperature 0, fail.
async fn fail_once(gateway: &Gateway, endpoint: &mut Endpoint) {
    endpoint.script([Reply::Status(503)]);
    upsert(gateway, [1], 0).await;
    endpoint.next().await;
    has_failed(gateway, SUBSCRIPTION, 1).await;
}

/// Waits for a line of the log with all these words.
async fn logged(gateway: &Gateway, words: &[&str]) {
    eventually(&format!("{words:?} in the log"), async || {
        gateway.stderr().lines().any(|line| words.iter().all(|word| line.contains(word))).then_some(())
    })
    .await;
}
