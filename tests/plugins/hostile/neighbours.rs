//! Well-behaved uses of plugins get exactly their model's results beside uses that fail, loop, and fill memory and keys,
//! in the same tenant and in another. `NEIGHBOURS_SEED` selects another run.

use std::collections::HashMap;

use super::*;
use crate::harness::{SeededRng, tenant_subscription};

const REQUESTS: usize = 30;
const MAX_DEVICES: usize = 25;
const BAD_MODES: [&str; 6] = ["throw", "loop", "slow", "exhaust", "leak", "keys"];

/// Passes every third message, unless its settings name a misbehaviour.
const SCRIPT: &str = r#"import { keys } from "tidegate";
const hoard = [];
export default function filter(message, { mode }) {
  if (mode === "throw") throw new Error("broken");
  if (mode === "loop") for (;;);
  if (mode === "slow") for (let i = 0; i < 50_000; i++);
  if (mode === "exhaust") for (;;) hoard.push(new ArrayBuffer(1 << 20));
  if (mode === "leak") hoard.push(new Uint8Array(200_000).fill(1));
  const count = (keys.get("count") ?? 0) + 1;
  keys.set("count", count);
  if (mode === "keys") for (let i = 0; i < 30; i++) keys.set(`${count}/${i}`, "x".repeat(1000));
  return count % 3 === 0;
}"#;

/// A device and its value.
type Reading = (String, u64);
type Model = fn(&[Reading]) -> Vec<Reading>;

fn every_third(readings: &[Reading]) -> Vec<Reading> {
    readings.iter().skip(2).step_by(3).cloned().collect()
}

fn above_fifty(readings: &[Reading]) -> Vec<Reading> {
    readings.iter().filter(|(_, value)| *value > 50).cloned().collect()
}

fn changes_above_twenty(readings: &[Reading]) -> Vec<Reading> {
    let mut sent: HashMap<&str, u64> = HashMap::new();
    let mut changes = Vec::new();
    for (device, value) in readings {
        if sent.get(device.as_str()).is_none_or(|last| last.abs_diff(*value) > 20) {
            sent.insert(device, *value);
            changes.push((device.clone(), *value));
        }
    }
    changes
}

/// A tenant with good subscriptions, and what it has sent.
struct Site<'a> {
    tenant: Tenant<'a>,
    good: Vec<(&'static str, Model, Consumer)>,
    bad: Vec<Consumer>,
    devices: Vec<String>,
    readings: Vec<Reading>,
}

impl<'a> Site<'a> {
    async fn new(gateway: &'a Gateway, name: &str, rng: &mut SeededRng) -> Self {
        let tenant = Tenant::new(gateway, name).await;
        tenant.script("third&world=filter", SCRIPT).await.expect(201);
        let mut site = Self { tenant, good: Vec::new(), bad: Vec::new(), devices: Vec::new(), readings: Vec::new() };
        let good: [(&str, Value, Model); 3] = [
            ("third", json!({}), every_third),
            ("threshold", json!({"value": "/c8y_Reading/R/value", "above": 50}), above_fifty),
            ("deadband", json!({"value": "c8y_Reading.R", "band": 20.5}), changes_above_twenty),
        ];
        for (plugin, settings, model) in good {
            let consumer = site.subscribe(plugin, json!({"plugin": plugin, "settings": settings}), rng).await;
            site.good.push((plugin, model, consumer));
        }
        site
    }

    async fn subscribe(&self, topic: &str, filter: Value, rng: &mut SeededRng) -> Consumer {
        let mut subscription = tenant_subscription(topic, &["measurements"]);
        subscription["tidegate"] = json!({"filters": [filter], "onFault": rng.choose(&["drop", "hold", "pass"])});
        let create = self.tenant.gateway.post("/notification2/subscriptions", &subscription);
        self.tenant.authenticate(create).await.expect(201);
        self.tenant.consumer(topic).await
    }

    /// Posts a few readings. New devices keep appearing, so the good uses need more state while the bad ones fill it.
    async fn send(&mut self, rng: &mut SeededRng) {
        let Tenant { gateway, .. } = self.tenant;
        if self.devices.len() < MAX_DEVICES {
            let create = gateway.post("/inventory/managedObjects", &json!({"name": "pump", "c8y_IsDevice": {}}));
            let created = self.tenant.authenticate(create).await.expect(201).json();
            self.devices.push(created["id"].as_str().unwrap().to_owned());
        }
        let readings: Vec<Reading> =
            (0..=rng.below(6)).map(|_| (rng.choose(&self.devices).clone(), rng.below(100))).collect();
        let measurements: Vec<Value> =
            readings.iter().map(|(device, value)| measurement(device, "t", *value)).collect();
        let post = gateway.post("/measurement/measurements", &json!({"measurements": measurements}));
        self.tenant.authenticate(post).await.expect(201);
        self.readings.extend(readings);
    }

    async fn assert_good_uses_match_their_models(&mut self, seed: u64) {
        for (plugin, model, consumer) in &mut self.good {
            let path = format!("/tidegate/v1/topics/persistent/{plugin}");
            eventually(&format!("seed {seed}: {plugin} of {} holds nothing", self.tenant.user), async || {
                let topic = self.tenant.authenticate(self.tenant.gateway.get(&path)).await.expect(200).json();
                (topic["figures"]["heldMessages"] == 0).then_some(())
            })
            .await;
            let to_reading = |body: Value| (body["source"]["id"].as_str().unwrap().to_owned(), value_of(&body));
            let received: Vec<Reading> = consumer.drain().await.iter().map(|frame| to_reading(frame.json())).collect();
            assert_eq!(received, model(&self.readings), "seed {seed}: {plugin} of {}", self.tenant.user);
        }
    }
}

#[tokio::test]
async fn good_uses_get_the_results_of_their_models_beside_bad_ones() {
    let mut rng = SeededRng::with_default("NEIGHBOURS_SEED", 103);
    let seed = rng.seed();
    let gateway = Gateway::with_config("[plugins]\nstate_memory_bytes = 1048576\n").await;
    let mut troubled = Site::new(&gateway, "troubled", &mut rng).await;
    let mut quiet = Site::new(&gateway, "quiet", &mut rng).await;
    for mode in BAD_MODES {
        let consumer = troubled.subscribe(mode, json!({"plugin": "third", "settings": {"mode": mode}}), &mut rng).await;
        troubled.bad.push(consumer);
    }
    for _ in 0..REQUESTS {
        troubled.send(&mut rng).await;
        quiet.send(&mut rng).await;
    }
    troubled.assert_good_uses_match_their_models(seed).await;
    quiet.assert_good_uses_match_their_models(seed).await;
    for mode in ["throw", "loop", "exhaust", "keys"] {
        let path = format!("/tidegate/v1/subscriptions/{mode}/usage");
        eventually(&format!("seed {seed}: the use that has the mode {mode} fails"), async || {
            let usage = troubled.tenant.authenticate(gateway.get(&path)).await.expect(200).json();
            usage["plugins"].as_array()?.iter().find(|plugin| plugin["lastFault"].is_object()).map(drop)
        })
        .await;
    }
}
