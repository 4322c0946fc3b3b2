//! The limits on the results, state and timers of processors, and processors that misbehave.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::*;
use crate::devices::inputs::limits::SMALL_LIMITS;
use crate::harness::{PASSWORD, USER};
use crate::plugins::registry::PATH;

/// Emits as many copies of a measurement as its `copies` says, and keeps about `bytes` of state.
const GREEDY: &str = "
export function onMessage({ body }, context) {
  if (body.type !== context.settings.type) return [];
  context.state.ballast = body.bytes ? 'x'.repeat(body.bytes) : undefined;
  return Array(body.copies).fill(body);
}";

/// A subscription to a chain of [`GREEDY`] processors that handle the measurements whose type is the topic's name.
struct GreedyChain<'a> {
    gateway: &'a Gateway,
    topic: &'a str,
    path: String,
    consumer: Consumer,
}

impl<'a> GreedyChain<'a> {
    async fn new(gateway: &'a Gateway, topic: &'a str, length: usize) -> Self {
        let transforms = vec![json!({"plugin": "greedy", "settings": {"type": topic}}); length];
        let (path, consumer) = subscribe(gateway, topic, json!({"transforms": transforms, "onFault": "drop"})).await;
        Self { gateway, topic, path, consumer }
    }

    async fn send(&self, device: &str, copies: u32, bytes: u32) {
        let mut body = measurement(device, self.topic, 0);
        (body["copies"], body["bytes"]) = (json!(copies), json!(bytes));
        post_all(self.gateway, [body]).await;
    }

    async fn assert_emits(&mut self, device: &str, copies: u32, bytes: u32, results: usize) {
        self.send(device, copies, bytes).await;
        for frame in self.consumer.take(results).await {
            let body = frame.json();
            assert!(body["source"]["id"] == device && body["copies"] == copies && body["bytes"] == bytes, "{body}");
        }
    }

    async fn assert_exceeds(&self, device: &str, copies: u32, bytes: u32, setting: &str) {
        self.send(device, copies, bytes).await;
        eventually(&format!("a fault that names {setting}"), async || {
            let usage = self.gateway.get(&format!("{}/usage", self.path)).await.expect(200).json();
            let mut reasons = usage["plugins"].as_array()?.iter().filter_map(|it| it["lastFault"]["reason"].as_str());
            reasons.any(|reason| reason.contains(setting)).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn results_state_and_wake_ups_of_a_processor_are_limited() {
    let gateway = Gateway::with_config(&format!("{SMALL_LIMITS}wakeups_per_second = 2")).await;
    upload_processor(&gateway, "greedy", GREEDY).await;
    let mut devices = Vec::new();
    for name in ["a", "b", "c", "d"] {
        devices.push(gateway.device(name).await);
    }
    let [a, b, c, d] = &devices[..] else { unreachable!() };

    let mut many = GreedyChain::new(&gateway, "Many", 1).await;
    many.assert_emits(a, 5, 0, 5).await;
    many.assert_exceeds(a, 6, 0, "plugins.results_per_message").await;
    many.assert_exceeds(a, 1, 1025, "plugins.state_bytes").await;
    for device in [a, b, c] {
        many.assert_emits(device, 1, 10, 1).await;
    }
    many.assert_exceeds(d, 1, 10, "plugins.state_sources").await;
    many.assert_emits(a, 1, 0, 1).await;
    many.assert_emits(d, 1, 11, 1).await;

    let mut large = GreedyChain::new(&gateway, "Large", 1).await;
    for device in [a, b, a] {
        large.assert_emits(device, 1, 900, 1).await;
    }
    large.assert_exceeds(c, 1, 900, "plugins.state_total_bytes").await;
    large.assert_emits(c, 1, 10, 1).await;

    // Three sources ask for ten wake-ups per second each. Together they get two, and none starves.
    let ticker = "export const intervalSeconds = 0.1;
      export function onMessage(message, context) { context.state.on = true }
      export function onInterval(time) { return { type: 'tick', time } }";
    upload_processor(&gateway, "ticker", ticker).await;
    let (_, mut ticks) = subscribe(&gateway, "Ticks", json!({"transforms": [{"plugin": "ticker"}]})).await;
    let started = Instant::now();
    post_all(&gateway, [a, b, c].map(|device| measurement(device, "t", 0))).await;
    let sources: BTreeSet<_> = ticks.take(6).await.into_iter().map(|frame| frame.description).collect();
    assert!(started.elapsed() >= Duration::from_secs(2), "{:?}", started.elapsed());
    assert_eq!(sources.len(), 3, "{sources:?}");

    // Each processor stays below the limit, but the chain does not. No part of that message is forwarded.
    let mut chain = GreedyChain::new(&gateway, "Chain", 2).await;
    chain.assert_exceeds(a, 3, 0, "plugins.results_per_message").await;
    chain.assert_emits(a, 2, 0, 4).await;
}

/// Misbehaves as the measurement's type says.
const HOSTILE: &str = "
export function onMessage(message, context) {
  const hoard = [];
  if (message.type === 'loop') for (;;);
  if (message.type === 'memory') for (;;) hoard.push(new Uint8Array(8 << 20));
  if (message.type === 'timer') context.state.armed = true;
  return message;
}
export const intervalSeconds = 0.1;
export function onInterval() { for (;;); }";

#[tokio::test]
async fn a_hostile_processor_is_quarantined_and_harms_no_other_subscription_or_tenant() {
    let gateway = Gateway::with_config("[plugins]\nquarantine_faults = 3").await;
    let neighbour = gateway.tenant("plant").await;
    let (hostile, mut devices) = (json!({"transforms": [{"plugin": "hostile"}], "onFault": "drop"}), Vec::new());
    let mut consumers = Vec::new();
    for user in [USER, &neighbour] {
        let post = |path: &str, body: Value| gateway.post(path, &body).user(user, PASSWORD);
        upload_script(&gateway, "hostile", HOSTILE).user(user, PASSWORD).await.expect(201);
        let created = post("/inventory/managedObjects", json!({"name": "pump"})).await.expect(201).json();
        devices.push(created["id"].as_str().unwrap().to_owned());
        post("/notification2/subscriptions", subscription_with("Hostile", hostile.clone())).await.expect(201);
        let token = post("/notification2/token", json!({"subscription": "Hostile", "subscriber": "reader"})).await;
        let token = token.expect(200).json();
        consumers.push(gateway.consumer_with_token(token["token"].as_str().unwrap()).await.unwrap());
    }
    let ([pump, neighbour_pump], [own, neighbours]) = (&devices[..], &mut consumers[..]) else { unreachable!() };
    upload_processor(&gateway, "total", TOTAL).await;
    let (_, mut totals) = subscribe(&gateway, "Totals", json!({"transforms": [{"plugin": "total"}]})).await;
    let mut rounds = 0;
    // The other tenant uses the same script, with harmless measurements.
    let mut attack = async |kind: &str| {
        rounds += 1;
        gateway.measure(pump, kind, 1).await;
        let harmless = gateway.post_measurement(&measurement(neighbour_pump, "t", rounds));
        harmless.user(&neighbour, PASSWORD).await.expect(201);
        assert_eq!(receive_total(&mut totals).await, (1, rounds));
        assert_eq!(value_of(&neighbours.receive().await.json()), rounds);
    };
    let version = async || gateway.get(&format!("{PATH}/hostile/versions/1")).await.expect(200).json();
    for kind in ["loop", "memory", "harmless", "timer"] {
        attack(kind).await;
    }
    for kind in ["harmless", "timer"] {
        assert_eq!(own.receive().await.json()["type"], kind);
    }
    // The timer fails again and again.
    eventually("the quarantine", async || version().await.get("quarantine").cloned()).await;
    attack("quarantined").await;
    assert_eq!(own.receive().await.json()["type"], "quarantined", "a good message is still evaluated");
    wait_for_held(&gateway, "Hostile", 0).await;

    gateway.call("POST", &format!("{PATH}/hostile/release")).await.expect(200);
    attack("released").await;
    assert_eq!(own.receive().await.json()["type"], "released");
}
