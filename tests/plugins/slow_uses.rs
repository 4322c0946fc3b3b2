//! A slow plugin delays only its own topic. The tests stop its steps in the background, so they need no timing.

use serde_json::{Value, json};

use super::processors::wait_for_held;
use crate::delivery::named_subscriptions::succeed;
use crate::devices::inputs::upload_script;
use crate::harness::{Consumer, Gateway, measurement, tenant_subscription, value_of};
use crate::storage::crash::switches::FaultSwitches;

const STEP: &str = "slow-step";
/// Takes about 10 ms.
const WORK: &str = "for (let i = 0; i < 250_000; i++);";
const READINGS: u64 = 24;

/// Passes every second message of the subscription, whatever its device.
fn slow_filter() -> String {
    format!(
        "import {{ keys }} from 'tidegate';
        export default function filter() {{
          {WORK}
          const count = (keys.get('count') ?? 0) + 1;
          keys.set('count', count);
          return count % 2 === 0;
        }}"
    )
}

struct Site {
    gateway: Gateway,
    switches: FaultSwitches,
    devices: [String; 2],
    /// The consumer of a subscription with a quick plugin.
    other: Consumer,
}

impl Site {
    async fn start(script: &str) -> Self {
        let switches = FaultSwitches::new();
        let gateway = switches.gateway().long_plugin_calls().start().await;
        upload_script(&gateway, "slow", script).await.expect(201);
        let quick = json!({"plugin": "threshold", "settings": {"value": "/c8y_Reading/R/value", "above": -1}});
        gateway.subscribe(&subscription("other", json!({"filters": [quick]}))).await;
        let other = gateway.consumer("other", "reader").await;
        let devices = [gateway.device("pump").await, gateway.device("fan").await];
        switches.hold(STEP);
        Self { gateway, switches, devices, other }
    }

    /// Posts readings in one request, and checks that the producer and the other subscription do not wait.
    async fn post(&mut self, values: impl IntoIterator<Item = u64>) {
        let values = Vec::from_iter(values);
        let to_measurement =
            |value: &u64| measurement(&self.devices[usize::from(value.is_multiple_of(3))], "t", *value);
        let body = json!({"measurements": Vec::from_iter(values.iter().map(to_measurement))});
        self.gateway.post("/measurement/measurements", &body).await.expect(201);
        assert_eq!(receive(&mut self.other, values.len()).await, values);
    }
}

fn subscription(topic: &str, extension: Value) -> Value {
    let mut subscription = tenant_subscription(topic, &["measurements"]);
    subscription["tidegate"] = extension;
    subscription
}

async fn receive(consumer: &mut Consumer, count: usize) -> Vec<u64> {
    let mut values = Vec::new();
    for _ in 0..count {
        values.push(value_of(&consumer.receive().await.json()));
    }
    values
}

fn even_values(last: u64) -> Vec<u64> {
    (2..=last).step_by(2).collect()
}

#[tokio::test]
async fn messages_of_a_slow_filter_wait_on_disk_and_outlast_a_kill() {
    let mut site = Site::start(&slow_filter()).await;
    site.gateway.subscribe(&subscription("slow", json!({"filters": [{"plugin": "slow"}], "onFault": "drop"}))).await;
    site.gateway.consumer("slow", "reader").await.close().await;
    site.post(1..=READINGS).await;
    site.switches.reached(STEP).await;
    site.post([READINGS + 1, READINGS + 2]).await;
    let topic = site.gateway.get("/tidegate/v1/topics/persistent/slow").await.expect(200).json();
    assert!(topic["figures"]["heldMessages"].as_u64() > Some(2), "{topic}");

    site.gateway.kill9();
    site.switches.release(STEP);
    site.gateway.start_process().await;
    let (_, status, _) = site.gateway.run(&["status"], "");
    assert!(!status.is_empty() && !status.contains("a plugin is failing"), "{status}");
    let mut consumer = site.gateway.consumer("slow", "reader").await;
    let expected = even_values(READINGS + 2);
    assert_eq!(receive(&mut consumer, expected.len()).await, expected);
    wait_for_held(&site.gateway, "slow", 0).await;
    assert!(consumer.drain().await.is_empty());
}

#[tokio::test]
async fn waiting_messages_do_not_overtake_those_that_an_earlier_version_has_set_aside() {
    let mut site = Site::start(&format!("export default function filter() {{ {WORK} throw new Error('no'); }}")).await;
    upload_script(&site.gateway, "slow", "export default function filter() { return true; }").await.expect(201);
    let with_version = |version| {
        subscription("slow", json!({"filters": [{"plugin": "slow", "version": version}], "onFault": "set-aside"}))
    };
    let created = site.gateway.subscribe(&with_version(1)).await;
    let mut consumer = site.gateway.consumer("slow", "reader").await;
    site.switches.release(STEP);
    // The first version needs seconds for these.
    site.post(1..=300).await;
    let path = format!("/tidegate/v1/subscriptions/{}", created["id"].as_str().unwrap());
    site.gateway.put(&path, &with_version(2)).await.expect(200);
    assert_eq!(receive(&mut consumer, 300).await, Vec::from_iter(1..=300));
}

#[tokio::test]
async fn waiting_messages_stay_in_a_full_queue_and_are_a_loss_if_their_subscription_is_deleted() {
    let mut site = Site::start(&slow_filter()).await;
    succeed(&site.gateway, "subscription create slow --filter slow");
    site.gateway.put("/tidegate/v1/topics/persistent/slow", &json!({"quotaBytes": 1024})).await.expect(200);
    let _consumer = site.gateway.consumer("slow", "reader").await;
    site.post(1..=READINGS).await;
    site.switches.reached(STEP).await;
    site.switches.wait_for_full_run("held-scan").await;
    let held = site.gateway.get("/tidegate/v1/subscriptions/slow/held").await.expect(200).json();
    let topic = site.gateway.get("/tidegate/v1/topics/persistent/slow").await.expect(200).json();
    let waiting = held["messages"].as_array().unwrap().len();
    assert_eq!(topic["figures"]["heldMessages"], waiting, "none waits in history");

    let id = site.gateway.get("/tidegate/v1/subscriptions/slow").await.expect(200).json()["id"].take();
    site.gateway.delete(&format!("/notification2/subscriptions/{}", id.as_str().unwrap())).await.expect(204);
    let problem = site.gateway.wait_for_status("losses", "lost").await;
    assert!(problem.contains(&format!("{waiting} messages")) && problem.contains("was deleted"), "{problem}");
    site.switches.release(STEP);
}

#[tokio::test]
async fn a_release_returns_while_a_slow_filter_is_behind() {
    let mut site = Site::start(&slow_filter()).await;
    site.gateway.subscribe(&subscription("slow", json!({"filters": [{"plugin": "slow"}]}))).await;
    let mut consumer = site.gateway.consumer("slow", "reader").await;
    site.post(1..=READINGS).await;
    site.switches.reached(STEP).await;
    let released = site.gateway.post("/tidegate/v1/subscriptions/slow/release", &json!({})).await.expect(200).json();
    assert!(released["held"].as_u64() > Some(0), "{released}");
    site.switches.release(STEP);
    let expected = even_values(READINGS);
    assert_eq!(receive(&mut consumer, expected.len()).await, expected);
}

#[tokio::test]
async fn messages_of_a_non_persistent_topic_wait_in_memory() {
    let mut site = Site::start(&slow_filter()).await;
    let mut slow = subscription("slow", json!({"filters": [{"plugin": "slow"}]}));
    slow["nonPersistent"] = json!(true);
    site.gateway.subscribe(&slow).await;
    let request = json!({"subscription": "slow", "subscriber": "reader", "nonPersistent": true});
    let mut consumer = site.gateway.consumer_with_token(&site.gateway.request_token(&request).await).await.unwrap();
    site.post(1..=READINGS).await;
    site.switches.reached(STEP).await;
    site.post([READINGS + 1, READINGS + 2]).await;
    site.switches.release(STEP);
    let expected = even_values(READINGS + 2);
    assert_eq!(receive(&mut consumer, expected.len()).await, expected);
}

#[tokio::test]
async fn slow_processor_keeps_its_timers_and_can_be_changed() {
    let script = format!(
        "export const intervalSeconds = 1;
        export function onMessage({{ body }}, {{ state }}) {{
          {WORK}
          state.body = body;
          state.sum = (state.sum ?? 0) + body.c8y_Reading.R.value;
        }}
        export function onInterval(time, context) {{
          {WORK}
          const {{ body, sum }} = context.state;
          if (body.c8y_Reading.R.value !== {READINGS}) return [];
          context.state = {{}};
          return {{ ...body, c8y_Reading: {{ R: {{ value: sum }} }} }};
        }}"
    );
    let mut site = Site::start(&script).await;
    let mut slow = subscription("slow", json!({"transforms": [{"plugin": "slow"}]}));
    let created = site.gateway.subscribe(&slow).await;
    let mut consumer = site.gateway.consumer("slow", "reader").await;
    site.post(1..READINGS).await;
    site.switches.reached(STEP).await;

    let problem = site.gateway.wait_for_status("plugins", "behind").await;
    assert!(problem.starts_with("slow") && problem.contains("ms for a message, and is behind by"), "{problem}");

    // The change waits for the step, and other messages do not wait for the change.
    slow["tidegate"]["onFault"] = json!("set-aside");
    let change = site.gateway.put(&format!("/tidegate/v1/subscriptions/{}", created["id"].as_str().unwrap()), &slow);
    let (changed, ()) = tokio::join!(change.send(), async {
        site.post([READINGS]).await;
        site.switches.release(STEP);
    });
    changed.unwrap().expect(200);
    assert_eq!(receive(&mut consumer, 1).await, [(3..=READINGS).step_by(3).sum::<u64>()]);
}
