//! Inputs: raw messages that a decoder turns into measurements, events, alarms and inventory updates. See
//! `docs/reference/inputs.md`.

mod administration;
mod common_devices;
mod definitions;
mod devices;
pub(crate) mod durability;
mod fairness;
mod faults;
mod identity;
pub(crate) mod limits;
mod notices;
mod odd_payloads;
mod other_brokers;
mod repetitions;
mod routing;
mod set_aside;
mod single_commit;
mod slow_commits;
mod sources;

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::harness::{
    Gateway, Mqtt5Client, Mqtt5Login, PASSWORD, TEST_TIMEOUT, TestRequest, USER, eventually, value_of,
};
use crate::plugins::registry;

pub(crate) const INPUTS: &str = "/tidegate/v1/inputs";

/// A decoder whose payload is its result, a JSON array of [`decoded_object`]s.
const VERBATIM: &str = "export function onMessage(msg) { return JSON.parse(new TextDecoder().decode(msg.payload)) }";

/// A decoder for a number. It hangs on `loop`, takes some milliseconds for `slow`, and overflows its stack on deeply
/// nested arrays.
const FRAGILE: &str = "
export function onMessage(msg) {
  const text = new TextDecoder().decode(msg.payload);
  while (text === 'loop');
  if (text === 'slow') { for (let i = 0; i < 300000; i++); return []; }
  const payload = { type: 't', c8y_Reading: { R: { value: JSON.parse(text) } } };
  return [{ cumulocityType: 'measurement', externalSource: [{ externalId: msg.wildcards[0] }], payload }];
}";

/// An object as a JavaScript decoder returns it.
fn decoded_object(kind: &str, external_id: &str, payload: &Value) -> Value {
    let source = json!([{"externalId": external_id, "type": "c8y_Serial"}]);
    json!({"cumulocityType": kind, "externalSource": source, "payload": payload})
}

/// A [`decoded_object`] for a measurement that [`value_of`] can read.
fn decoded_measurement(external_id: &str, value: u64) -> Value {
    decoded_object("measurement", external_id, &json!({"type": "t", "c8y_Reading": {"R": {"value": value}}}))
}

/// A payload that the `json` decoder turns into a measurement that [`value_of`] can read.
pub(crate) fn reading(value: u64) -> String {
    json!({"c8y_Reading": {"R": value}}).to_string()
}

/// An input that decodes the gateway's own topics with `plugin`.
pub(crate) fn input(filter: &str, plugin: &str) -> Value {
    json!({"topic": filter, "decoder": {"plugin": plugin}})
}

/// An input with the built-in `json` decoder. The first wildcard of `filter` names the device.
pub(crate) fn json_input(filter: &str) -> Value {
    json!({"topic": filter, "decoder": {"plugin": "json", "settings": {"device": "{1}"}}})
}

/// Adds the top-level `fields` to an input.
pub(crate) fn with_fields(mut input: Value, fields: &Value) -> Value {
    input.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    input
}

pub(crate) fn put_input(gateway: &Gateway, name: &str, input: &Value) -> TestRequest {
    gateway.put(&format!("{INPUTS}/{name}"), input)
}

/// Creates an input, and returns it as the gateway renders it.
pub(crate) async fn create_input(gateway: &Gateway, name: &str, input: &Value) -> Value {
    put_input(gateway, name, input).await.expect(201).json()
}

/// Uploads a script. `query` is the plugin name, optionally followed by more parameters, as in `mine&world=decoder`.
pub(crate) fn upload_script(gateway: &Gateway, query: &str, script: &str) -> TestRequest {
    gateway.call("POST", &format!("{}?name={query}", registry::PATH)).body("text/javascript", script.to_owned())
}

/// The `status` of an input.
pub(crate) async fn input_status(gateway: &Gateway, name: &str) -> Value {
    gateway.get(&format!("{INPUTS}/{name}")).await.expect(200).json()["status"].take()
}

/// Waits until the status of an input has all fields of `expected`, and returns the status. Nested objects may also
/// have further fields.
pub(crate) async fn wait_for_status(gateway: &Gateway, name: &str, expected: &Value) -> Value {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let status = input_status(gateway, name).await;
        if has_fields(&status, expected) {
            return status;
        }
        assert!(Instant::now() < deadline, "timed out waiting for {expected} in the status of {name}: {status}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

pub(crate) fn has_fields(value: &Value, expected: &Value) -> bool {
    match expected.as_object() {
        Some(fields) => fields.iter().all(|(name, expected)| has_fields(&value[name], expected)),
        None => value == expected,
    }
}

/// Waits until an input has a notice with this subject, whose text contains `part`.
pub(crate) async fn assert_notice(gateway: &Gateway, name: &str, subject: &str, part: &str) {
    eventually(&format!("the notice {subject} of {name} with {part:?}"), async || {
        let status = input_status(gateway, name).await;
        let notice = status["notices"].as_array()?.iter().find(|notice| notice["subject"] == subject)?;
        notice["text"].as_str()?.contains(part).then_some(())
    })
    .await;
}

/// The first 100 held messages of an input.
pub(crate) async fn held_messages(gateway: &Gateway, name: &str) -> Vec<Value> {
    gateway.get(&format!("{INPUTS}/{name}/held")).await.expect(200).json()["messages"].as_array().unwrap().clone()
}

/// The id of the device with this external id of the type `c8y_Serial`.
pub(crate) async fn find_device(gateway: &Gateway, external_id: &str) -> Option<String> {
    let response = gateway.get(&format!("/identity/externalIds/c8y_Serial/{}", external_id.replace('/', "%2F"))).await;
    (response.status != 404).then(|| response.expect(200).json()["managedObject"]["id"].as_str().unwrap().to_owned())
}

/// Creates a device with an external id of the type `c8y_Serial`, and returns its id.
pub(crate) async fn register_device(gateway: &Gateway, name: &str, external_id: &str) -> String {
    let device = gateway.device(name).await;
    let body = json!({"externalId": external_id, "type": "c8y_Serial"});
    gateway.post(&format!("/identity/globalIds/{device}/externalIds"), &body).await.expect(201);
    device
}

/// The stored measurements of the device with this external id, oldest first. Empty if there is no such device.
pub(crate) async fn measurements_of(gateway: &Gateway, external_id: &str) -> Vec<Value> {
    const PAGE_SIZE: usize = 2000;
    let Some(device) = find_device(gateway, external_id).await else { return Vec::new() };
    let mut all = Vec::new();
    for page in 1.. {
        let path = format!("/measurement/measurements?source={device}&pageSize={PAGE_SIZE}&currentPage={page}");
        let found = gateway.get(&path).await.expect(200).json()["measurements"].as_array().unwrap().clone();
        let is_last = found.len() < PAGE_SIZE;
        all.extend(found);
        if is_last {
            break;
        }
    }
    // Ids follow the order of creation, whereas the list is sorted by the measurements' own times.
    all.sort_by_key(|measurement| measurement["id"].as_str().unwrap().parse::<u64>().unwrap());
    all
}

/// Waits until the device with this external id has at least `count` measurements. Returns all, oldest first.
pub(crate) async fn wait_for_measurements(gateway: &Gateway, external_id: &str, count: usize) -> Vec<Value> {
    eventually(&format!("{count} measurements of {external_id}"), async || {
        Some(measurements_of(gateway, external_id).await).filter(|all| all.len() >= count)
    })
    .await
}

/// Connects to the gateway's broker as the administrator.
pub(crate) async fn connect(gateway: &Gateway, client_id: &str) -> Mqtt5Client {
    Mqtt5Login::new(client_id).connect(gateway.listener_addr("mqtt")).await
}

/// Publishes with QoS 1. The message must be accepted, and an input counts as a subscriber.
pub(crate) async fn publish(client: &mut Mqtt5Client, topic: &str, payload: impl Into<Vec<u8>>) {
    assert_eq!(client.publish(topic, 1, payload).await, 0, "the reason code for {topic}");
}

/// Like [`wait_for_measurements`], but returns the values of [`reading`]s.
pub(crate) async fn wait_for_values(gateway: &Gateway, external_id: &str, count: usize) -> Vec<u64> {
    wait_for_measurements(gateway, external_id, count).await.iter().map(value_of).collect()
}

/// Publishes to an idle input with `onFault: "drop"`, and waits until the message is decoded. Returns the reason if it
/// is dropped instead.
async fn try_decode(gateway: &Gateway, name: &str, topic: &str, payload: impl Into<Vec<u8>>) -> Result<(), String> {
    let before = input_status(gateway, name).await;
    publish(&mut connect(gateway, "").await, topic, payload).await;
    eventually(&format!("{name} decodes or drops the message to {topic}"), async || {
        let status = input_status(gateway, name).await;
        if status["dropped"]["fault"] != before["dropped"]["fault"] {
            return Some(Err(status["lastFault"]["reason"].as_str().unwrap().to_owned()));
        }
        (status["decoded"] != before["decoded"]).then_some(Ok(()))
    })
    .await
}

/// Asserts that [`try_decode`] has failed for a reason that contains `text`.
#[track_caller]
fn assert_fault(result: Result<(), String>, text: &str) {
    let reason = result.expect_err(text);
    assert!(reason.contains(text), "{text:?} is not in {reason:?}");
}

/// Makes an input drop the messages that its decoder fails on.
fn dropping(input: Value) -> Value {
    with_fields(input, &json!({"onFault": "drop"}))
}

/// Makes the later messages of a source wait behind one that the decoder fails on.
pub(crate) fn holding(input: Value) -> Value {
    with_fields(input, &json!({"onFault": "hold"}))
}

/// The lines of one part of the status that `user` sees, each as its state and description.
async fn status_lines(gateway: &Gateway, part: &str, user: &str) -> String {
    let status = gateway.get("/tidegate/v1/status").user(user, PASSWORD).await.expect(200).json();
    let lines = status["parts"].as_array().unwrap().iter().filter(|line| line["part"] == part);
    let format = |line: &Value| [&line["state"], &line["about"]].map(|cell| cell.as_str().unwrap()).join(": ");
    lines.map(format).collect::<Vec<_>>().join("\n")
}

/// The objects in a collection such as `/event/events`. `path` includes a query.
async fn list(gateway: &Gateway, path: &str, field: &str) -> Vec<Value> {
    gateway.get(&format!("{path}&pageSize=2000")).await.expect(200).json()[field].as_array().unwrap().clone()
}
