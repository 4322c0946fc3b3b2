//! A message that is held, retried, refused or part of a burst gives the result that it would have given alone.

mod model;

use serde_json::{Value, json};

use super::contract::upload_old;
use super::processors::wait_for_held;
use crate::compatibility::ngsi;
use crate::devices::inputs::upload_script;
use crate::harness::{Consumer, Gateway, MockEndpoint, eventually, measurement, tenant_subscription, value_of};

const READING: &str = "c8y_Reading.R";

/// Fails on the readings above `settings.limit`, and leaves the others unchanged.
const GATE: &str = "export default function transform(message, settings) {
  if (message.values['c8y_Reading.R'] > settings.limit) throw new Error('too high');
  return message;
}";

fn plugin(name: &str, settings: Value) -> Value {
    Value::from_iter([("plugin", name.into()), ("settings", settings)])
}

fn subscription(topic: &str, filters: &[Value], transforms: &[Value]) -> Value {
    let mut subscription = tenant_subscription(topic, &["measurements"]);
    subscription["tidegate"] = json!({"filters": filters, "transforms": transforms});
    subscription
}

/// A subscription to all measurements, with a consumer.
struct Chain {
    path: String,
    topic: String,
    consumer: Consumer,
}

impl Chain {
    async fn new(gateway: &Gateway, topic: &str, filters: &[Value], transforms: &[Value]) -> Self {
        let created = gateway.subscribe(&subscription(topic, filters, transforms)).await;
        let path = format!("/tidegate/v1/subscriptions/{}", created["id"].as_str().unwrap());
        Self { path, topic: topic.to_owned(), consumer: gateway.consumer(topic, "reader").await }
    }

    async fn update(&self, gateway: &Gateway, filters: &[Value], transforms: &[Value]) {
        gateway.put(&self.path, &subscription(&self.topic, filters, transforms)).await.expect(200);
    }

    async fn retry(&self, gateway: &Gateway) {
        gateway.post(&format!("{}/release", self.path), &json!({})).await.expect(200);
    }

    async fn bodies(&mut self, gateway: &Gateway) -> Vec<Value> {
        wait_for_held(gateway, &self.topic, 0).await;
        self.consumer.drain().await.iter().map(|frame| frame.json()).collect()
    }

    async fn values(&mut self, gateway: &Gateway) -> Vec<u64> {
        self.bodies(gateway).await.iter().map(value_of).collect()
    }
}

async fn post_values(gateway: &Gateway, readings: &[(&str, u64)]) -> u16 {
    let all: Vec<_> = readings.iter().map(|(device, value)| measurement(device, "t", *value)).collect();
    gateway.post("/measurement/measurements", &json!({"measurements": all})).await.status
}

/// Makes the topic `Full` refuse all requests, or accept them again.
async fn set_full(gateway: &Gateway, is_full: bool) {
    let quota = if is_full { 1 } else { 1 << 30 };
    gateway.put("/tidegate/v1/topics/persistent/Full", &json!({"quotaBytes": quota})).await.expect(200);
}

async fn create_full_topic(gateway: &Gateway) {
    gateway.subscribe(&tenant_subscription("Full", &["measurements"])).await;
    gateway.consumer("Full", "away").await.close().await;
}

/// These keep their state where the gateway cannot undo it.
#[tokio::test]
async fn plugins_with_state_in_their_instance_see_each_message_once() {
    let gateway = Gateway::start().await;
    upload_old(&gateway, "1.4.0", "deadband").await;
    let first_time = "const seen = new Set();
        export default function filter({ body }) { return !seen.has(body.id) && !!seen.add(body.id) }";
    let count = "let count = 0; export default function transform({ body }) { return { ...body, count: ++count } }";
    for (name, script) in [("gate", GATE), ("first-time", first_time), ("count", count)] {
        upload_script(&gateway, name, script).await.expect(201);
    }
    let filters = [plugin("old-deadband", json!({"value": READING, "band": 5})), plugin("first-time", json!({}))];
    let transforms = |limit: u64| [plugin("count", json!({})), plugin("gate", json!({"limit": limit}))];
    let mut chain = Chain::new(&gateway, "Exact", &filters, &transforms(50)).await;
    create_full_topic(&gateway).await;
    let pump = gateway.device("pump").await;

    set_full(&gateway, true).await;
    assert_eq!(post_values(&gateway, &[(&pump, 10)]).await, 500);
    set_full(&gateway, false).await;
    assert_eq!(post_values(&gateway, &[(&pump, 10), (&pump, 95), (&pump, 96), (&pump, 20)]).await, 201);
    gateway.measure(&pump, "t", 40).await;
    chain.retry(&gateway).await;
    chain.retry(&gateway).await;
    chain.update(&gateway, &filters, &transforms(100)).await;
    let bodies = chain.bodies(&gateway).await;
    let counted: Vec<_> = bodies.iter().map(|body| (value_of(body), body["count"].as_u64().unwrap())).collect();
    assert_eq!(counted, [(10, 1), (95, 2), (20, 3), (40, 4)]);
    let usage = gateway.get(&format!("{}/usage", chain.path)).await.expect(200).json();
    assert_eq!(usage["plugins"][0]["stateInInstance"], true, "{usage}");
}

#[tokio::test]
async fn keys_of_a_held_message_are_undone_for_other_devices_too() {
    let gateway = Gateway::shared().await;
    let number = "import { keys } from 'tidegate';
        export default function transform({ body }) {
          keys.set('last', (keys.get('last') ?? 0) + 1);
          return { ...body, number: keys.get('last') };
        }";
    for (name, script) in [("gate", GATE), ("number", number)] {
        upload_script(&gateway, name, script).await.expect(201);
    }
    let transforms = |limit: u64| [plugin("number", json!({})), plugin("gate", json!({"limit": limit}))];
    let mut chain = Chain::new(&gateway, "Keys", &[], &transforms(50)).await;
    let (stuck, other) = (gateway.device("stuck").await, gateway.device("other").await);
    assert_eq!(post_values(&gateway, &[(&stuck, 95), (&other, 1), (&other, 2)]).await, 201);
    wait_for_held(&gateway, "Keys", 1).await;
    chain.update(&gateway, &[], &transforms(100)).await;
    let bodies = chain.bodies(&gateway).await;
    let numbered: Vec<_> = bodies.iter().map(|body| (value_of(body), body["number"].as_u64().unwrap())).collect();
    assert_eq!(numbered, [(1, 1), (2, 2), (95, 3)]);
}

#[tokio::test]
async fn held_message_does_not_pass_a_filter_twice_when_an_earlier_one_changes() {
    let gateway = Gateway::shared().await;
    let gate =
        "export default function filter(m, { limit }) { if (m.values['c8y_Reading.R'] > limit) throw 1; return true }";
    upload_script(&gateway, "gate", gate).await.expect(201);
    let filters = |limit: u64| {
        let gate = plugin("gate", json!({"limit": limit}));
        [plugin("gate", json!({"limit": limit + 100})), plugin("deadband", json!({"value": READING, "band": 5})), gate]
    };
    let mut chain = Chain::new(&gateway, "Twice", &filters(50), &[]).await;
    gateway.measure(&gateway.device("pump").await, "t", 95).await;
    chain.update(&gateway, &filters(100), &[]).await;
    assert_eq!(chain.values(&gateway).await, [95]);
}

/// A transient measurement that a filter drops stores nothing but the state.
#[tokio::test]
async fn state_alone_reaches_the_disk_and_ends_with_its_settings() {
    let mut gateway = Gateway::with_config(ngsi::PUSH_CONFIG).await;
    let filters = |every: u64| [plugin("sampling", json!({"every": every})), plugin("dedup", json!({"key": READING}))];
    let mut chain = Chain::new(&gateway, "Lazy", &filters(3), &[]).await;
    let mut endpoint = MockEndpoint::start().await;
    let every_other = json!({"tidegate": {"filters": [plugin("sampling", json!({"every": 2}))]}});
    ngsi::subscribe(&gateway, &endpoint.url("/"), &every_other).await;
    ngsi::upsert(&gateway, [1], 1).await;
    assert_eq!(ngsi::temperatures(&endpoint.next().await.json()), [1]);
    let pump = gateway.device("pump").await;
    gateway.measure(&pump, "t", 1).await;
    let first = chain.consumer.next().await;
    let last_segment = async |gateway: &Gateway| -> i64 {
        let sql = "SELECT max(segment) FROM plugin_state WHERE owner IN (SELECT id FROM subscription)";
        sqlx::query_scalar(sql).fetch_one(&mut gateway.database().await).await.unwrap()
    };
    let before = last_segment(&gateway).await;
    assert_eq!(gateway.producer().post(&measurement(&pump, "t", 2), "TRANSIENT").await.unwrap(), 201);
    eventually("the state is written", async || (last_segment(&gateway).await > before).then_some(())).await;
    gateway.kill9();
    gateway.start_process().await;

    chain.consumer = gateway.reconnect("Lazy", "reader").await;
    assert_eq!(chain.consumer.receive().await.body, first.body);
    // `sampling` passes the second and the last of these, and `dedup` still knows the value 1.
    assert_eq!(post_values(&gateway, &[3, 1, 4, 5, 6].map(|value| (&*pump, value))).await, 201);
    assert_eq!(chain.values(&gateway).await, [6]);
    chain.update(&gateway, &filters(4), &[]).await;
    chain.update(&gateway, &filters(3), &[]).await;
    assert_eq!(post_values(&gateway, &[7, 8, 9, 6].map(|value| (&*pump, value))).await, 201);
    assert_eq!(chain.values(&gateway).await, [7]);

    for temperature in [2, 3] {
        ngsi::upsert(&gateway, [1], temperature).await;
    }
    let mut pushed = vec![1];
    while pushed == [1] {
        pushed = ngsi::temperatures(&endpoint.next().await.json());
    }
    assert_eq!(pushed, [3]);
}

#[tokio::test]
async fn bytes_and_their_declared_type_reach_the_consumer() {
    let gateway = Gateway::shared().await;
    let encode = "import { withContentType } from 'tidegate';
        export default function transform(message, { type }) {
          const bytes = new TextEncoder().encode('\\n\\t123456789');
          return type ? withContentType(bytes, type) : bytes;
        }";
    upload_script(&gateway, "encode", encode).await.expect(201);
    let mut plain = Chain::new(&gateway, "Plain", &[], &[plugin("encode", json!({}))]).await;
    let mut typed =
        Chain::new(&gateway, "Typed", &[], &[plugin("encode", json!({"type": "application/x-protobuf"}))]).await;
    gateway.measure(&gateway.device("scanner").await, "t", 1).await;
    assert_eq!(plain.consumer.receive().await.body, "\n\t123456789");
    let frame = typed.consumer.receive().await;
    assert_eq!(frame.headers[..2], ["content-type:application/x-protobuf", "content-transfer-encoding:base64"]);
    assert_eq!(frame.body, "CgkxMjM0NTY3ODk=");
}

#[tokio::test]
async fn scripts_read_entities_and_build_their_metadata() {
    let gateway = Gateway::with_config(ngsi::PUSH_CONFIG).await;
    let hot =
        "export default function filter(message, settings) { return message.values.temperature > settings.limit }";
    let headers =
        "export default function metadata({ body, headers }) { return { ...headers, Count: body.data.length } }";
    for (name, script) in [("hot", hot), ("headers", headers)] {
        upload_script(&gateway, name, script).await.expect(201);
    }
    let mut endpoint = MockEndpoint::start().await;
    let extension = json!({"filters": [plugin("hot", json!({"limit": 30}))], "metadata": {"plugin": "headers"}});
    ngsi::subscribe(&gateway, &endpoint.url("/"), &json!({"tidegate": extension})).await;
    for temperature in [20, 45] {
        ngsi::upsert(&gateway, [1], temperature).await;
    }
    let pushed = endpoint.next().await;
    assert_eq!((ngsi::temperatures(&pushed.json()), pushed.header("count")), (vec![45], "1"));
}
