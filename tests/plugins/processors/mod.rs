//! Processors: plugins that turn a message into any number of messages, and have durable state and timers. See
//! `docs/reference/processors.md`.

mod limits;
mod window;

use serde_json::{Value, json};

use crate::compatibility::ngsi::PUSH_CONFIG;
use crate::devices::inputs::upload_script;
use crate::harness::{Consumer, Gateway, MockEndpoint, eventually, measurement, tenant_subscription, value_of};

/// A subscription to all measurements, with `extension` as its `tidegate` field.
pub(super) fn subscription_with(topic: &str, extension: Value) -> Value {
    let mut subscription = tenant_subscription(topic, &["measurements"]);
    subscription["tidegate"] = extension;
    subscription
}

/// Creates a [`subscription_with`] this extension. Returns its path in the administration API, and a consumer.
pub(super) async fn subscribe(gateway: &Gateway, topic: &str, extension: Value) -> (String, Consumer) {
    let created = gateway.subscribe(&subscription_with(topic, extension)).await;
    let path = format!("/tidegate/v1/subscriptions/{}", created["id"].as_str().unwrap());
    (path, gateway.consumer(topic, "reader").await)
}

pub(super) async fn upload_processor(gateway: &Gateway, name: &str, script: &str) {
    upload_script(gateway, &format!("{name}&world=processor"), script).await.expect(201);
}

/// Posts measurements in one request.
pub(super) async fn post_all(gateway: &Gateway, measurements: impl IntoIterator<Item = Value>) {
    let body = json!({"measurements": measurements.into_iter().collect::<Vec<_>>()});
    gateway.post("/measurement/measurements", &body).await.expect(201);
}

/// The statistics of a subscription's first plugin.
async fn usage(gateway: &Gateway, subscription: &str) -> Value {
    gateway.get(&format!("{subscription}/usage")).await.expect(200).json()["plugins"][0].take()
}

/// Waits until a topic has exactly `count` held messages. A message is also held until it has been processed.
pub(crate) async fn wait_for_held(gateway: &Gateway, topic: &str, count: u64) {
    eventually(&format!("{topic} has {count} held messages"), async || {
        let topic = gateway.get(&format!("/tidegate/v1/topics/persistent/{topic}")).await.expect(200).json();
        (topic["figures"]["heldMessages"] == count).then_some(())
    })
    .await;
}

/// Emits a measurement for each digit of the value, and nothing for 0.
const DIGITS: &str = "
export function onMessage({ body }) {
  const digits = [...String(body.c8y_Reading.R.value || '')];
  return digits.map((digit) => ({ ...body, c8y_Reading: { R: { value: Number(digit) } } }));
}";

/// Adds the running total of the source to each measurement, and fails on the value 13.
const TOTAL: &str = "
export function onMessage({ body }, context) {
  const { value } = body.c8y_Reading.R;
  context.state.total = (context.state.total ?? 0) + value;
  if (value === 13) throw new Error('that is unlucky');
  return { ...body, total: context.state.total };
}";

/// Receives a result of [`TOTAL`]. Returns its value and its total.
async fn receive_total(consumer: &mut Consumer) -> (u64, u64) {
    let body = consumer.receive().await.json();
    (value_of(&body), body["total"].as_u64().unwrap_or_else(|| panic!("no total in {body}")))
}

#[tokio::test]
async fn processors_split_messages_and_chain_with_transforms() {
    let gateway = Gateway::with_config(PUSH_CONFIG).await;
    let (pump, valve) = (gateway.device("pump").await, gateway.device("valve").await);
    upload_processor(&gateway, "digits", DIGITS).await;
    upload_processor(&gateway, "total", TOTAL).await;
    let to_event = "export function onMessage(message) {
      return [message, { api: 'events', body: { type: 'seen', text: message.sourceName, time: message.time } }];
    }";
    upload_processor(&gateway, "to-event", to_event).await;
    let times = |factor: u32| {
        let settings = json!({"series": "/c8y_Reading/R", "factor": factor, "unit": "u"});
        json!({"plugin": "unit-conversion", "settings": settings})
    };
    let chain = json!({
        "filters": [{"plugin": "threshold", "settings": {"value": "/c8y_Reading/R/value", "below": 1000}}],
        "transforms": [times(2), {"plugin": "digits"}, {"plugin": "total"}, times(10)],
    });
    let (_, mut chained) = subscribe(&gateway, "Chain", chain).await;
    let (_, mut mixed) = subscribe(&gateway, "Mixed", json!({"transforms": [{"plugin": "to-event"}]})).await;
    let (_, mut plain) = subscribe(&gateway, "Plain", json!({})).await;
    let all = [(&pump, 62), (&pump, 0), (&pump, 5000), (&valve, 4), (&pump, 3)];
    post_all(&gateway, all.map(|(device, value)| measurement(device, "t", value))).await;

    // Only the order within a source is guaranteed.
    let frames = chained.take(5).await;
    assert!(frames.is_sorted_by(|a, b| a.message_id() < b.message_id()), "{frames:?}");
    for (device, expected) in [(&pump, &[(10., 1), (20., 3), (40., 7), (60., 13)][..]), (&valve, &[(80., 8)])] {
        let of_device = frames.iter().filter(|frame| frame.description == format!("/edge/measurements/{device}"));
        let summary = |body: Value| json!([body["c8y_Reading"]["R"]["value"].as_f64(), body["total"]]);
        assert_eq!(of_device.map(|frame| summary(frame.json())).collect::<Value>(), json!(expected));
    }
    wait_for_held(&gateway, "Chain", 0).await;
    assert_eq!(chained.drain().await, []);
    let originals = plain.take(5).await;
    assert_eq!(originals.iter().map(|frame| value_of(&frame.json())).collect::<Vec<_>>(), all.map(|(_, value)| value));
    assert_eq!(mixed.receive().await.body, originals[0].body);
    let event = mixed.receive().await;
    assert_eq!((&event.description, &event.json()["text"]), (&format!("/edge/events/{pump}"), &json!("pump")));
    let stored = gateway.get("/event/events").await.expect(200).json();
    assert_eq!(stored["events"], json!([]), "a processor's messages go only to its topic");

    // State and timers need a persistent topic of a Cumulocity subscription.
    let extension = json!({"transforms": [{"plugin": "total"}]});
    let mut in_memory = subscription_with("Memory", extension.clone());
    in_memory["nonPersistent"] = json!(true);
    gateway.post("/notification2/subscriptions", &in_memory).await.expect_error(422, "nonPersistent");
    let as_filter = subscription_with("Filter", json!({"filters": [{"plugin": "total"}]}));
    gateway.post("/notification2/subscriptions", &as_filter).await.expect_error(422, "is a processor");
    let endpoint = MockEndpoint::start().await;
    let entities = json!({
        "type": "Subscription", "entities": [{"type": "Room"}], "tidegate": extension,
        "notification": {"endpoint": {"uri": endpoint.url("/")}},
    });
    gateway.post("/ngsi-ld/v1/subscriptions", &entities).await.expect_error(400, "is a processor");
}

#[tokio::test]
async fn a_promoted_version_processes_held_messages_in_order_with_the_same_state() {
    let mut gateway = Gateway::start().await;
    let (pump, valve) = (gateway.device("pump").await, gateway.device("valve").await);
    upload_processor(&gateway, "total", TOTAL).await;
    let on_fault = |policy: &str| json!({"transforms": [{"plugin": "total"}], "onFault": policy});
    let (subscription, mut holding) = subscribe(&gateway, "Hold", on_fault("hold")).await;
    let (_, mut dropping) = subscribe(&gateway, "Drop", on_fault("drop")).await;
    let (_, mut passing) = subscribe(&gateway, "Pass", on_fault("pass")).await;
    post_all(&gateway, [1, 13, 2].map(|value| measurement(&pump, "t", value))).await;
    assert_eq!([receive_total(&mut dropping).await, receive_total(&mut dropping).await], [(1, 1), (2, 3)]);
    let passed: Vec<_> = passing.take(3).await.iter().map(|frame| frame.json()["total"].as_u64()).collect();
    assert_eq!(passed, [Some(1), None, Some(3)], "a fault leaves the state unchanged");
    assert_eq!(receive_total(&mut holding).await, (1, 1));
    gateway.measure(&pump, "t", 4).await;
    gateway.measure(&valve, "t", 100).await;
    assert_eq!(receive_total(&mut holding).await, (100, 100), "another source does not wait");
    wait_for_held(&gateway, "Hold", 3).await;
    let fault = usage(&gateway, &subscription).await["lastFault"].take();
    assert!(fault["reason"].as_str().unwrap().contains("that is unlucky"), "{fault}");

    gateway.wait_for_backlog("Hold", "reader", 0).await;
    gateway.kill9();
    gateway.start_process().await;
    let mut holding = gateway.reconnect("Hold", "reader").await;
    upload_processor(&gateway, "total", &TOTAL.replace("value === 13", "false")).await;
    // Another plugin could not read the state.
    upload_processor(&gateway, "digits", DIGITS).await;
    let canary = format!("{subscription}/canary");
    gateway.put(&canary, &json!({"plugin": "digits", "place": "transforms[0]", "share": 1})).await.expect(422);
    gateway.put(&canary, &json!({"plugin": "total", "version": 2, "share": 1})).await.expect(200);
    gateway.call("POST", &format!("{canary}/promote")).await.expect(204);
    gateway.measure(&pump, "t", 8).await;
    for expected in [(13, 14), (2, 16), (4, 20), (8, 28)] {
        assert_eq!(receive_total(&mut holding).await, expected);
    }
    gateway.measure(&valve, "t", 1).await;
    assert_eq!(receive_total(&mut holding).await, (1, 101));
    wait_for_held(&gateway, "Hold", 0).await;
}
