//! The faults, quarantine and cost of a plugin belong to one use: its settings in one item.

use serde_json::{Value, json};

use super::processors::wait_for_held;
use crate::devices::inputs::upload_script;
use crate::harness::{Consumer, Gateway, eventually, measurement, measurement_subscription, value_of};

/// Fails on readings from 100, or on all with `broken`, and loops on 13.
const PICKY: &str = "export default function filter({ body }, { broken }) {
  const { value } = body.c8y_Reading.R;
  if (broken || value >= 100) throw new Error('refused');
  while (value === 13);
  return true;
}";

async fn start() -> (Gateway, String) {
    let gateway = Gateway::with_config("[plugins]\nquarantine_faults = 3\n").await;
    upload_script(&gateway, "picky", PICKY).await.expect(201);
    let pump = gateway.device("pump").await;
    (gateway, pump)
}

/// Returns the subscription's id.
async fn subscribe(
    gateway: &Gateway,
    queue: &str,
    device: &str,
    settings: Value,
    on_fault: &str,
) -> (String, Consumer) {
    let mut subscription = measurement_subscription(queue, device);
    subscription["tidegate"] = json!({"filters": [{"plugin": "picky", "settings": settings}], "onFault": on_fault});
    let id = gateway.subscribe(&subscription).await["id"].as_str().unwrap().to_owned();
    (id, gateway.consumer(queue, "reader").await)
}

async fn post(gateway: &Gateway, readings: impl IntoIterator<Item = (&String, u64)>) {
    let all: Vec<_> = readings.into_iter().map(|(device, value)| measurement(device, "t", value)).collect();
    gateway.post("/measurement/measurements", &json!({"measurements": all})).await.expect(201);
}

async fn assert_receives(consumer: &mut Consumer, values: impl IntoIterator<Item = u64>) {
    for value in values {
        assert_eq!(value_of(&consumer.receive().await.json()), value);
    }
}

/// The lines of `tidegate status` that name the plugin.
fn plugin_problems(gateway: &Gateway) -> Vec<String> {
    let (_, status, _) = gateway.run(&["status"], "");
    status.lines().filter(|line| line.contains("picky version 1")).map(str::to_owned).collect()
}

#[tokio::test]
async fn bad_settings_quarantine_only_their_use_until_it_is_deleted() {
    let (mut gateway, pump) = start().await;
    let (bad, _) = subscribe(&gateway, "Bad", &pump, json!({"broken": true}), "hold").await;
    let (_, mut good) = subscribe(&gateway, "Good", &pump, json!({}), "drop").await;
    let quarantined = async |gateway: &Gateway| gateway.metric("tidegate_plugin_quarantined").await;
    gateway.measure(&pump, "t", 0).await;
    assert_receives(&mut good, [0]).await;
    good.close().await;
    eventually("the quarantine", async || (quarantined(&gateway).await == 1.0).then_some(())).await;
    let problems = plugin_problems(&gateway);
    assert!(matches!(&problems[..], [line] if line.contains(&format!("in subscription {bad} (Bad)"))), "{problems:?}");

    gateway.restart().await;
    let mut good = gateway.reconnect("Good", "reader").await;
    post(&gateway, (1..5).map(|value| (&pump, value))).await;
    while value_of(&good.receive().await.json()) != 1 {}
    assert_receives(&mut good, 2..5).await;
    assert_eq!(quarantined(&gateway).await, 1.0);
    wait_for_held(&gateway, "Bad", 5).await;
    gateway.call("DELETE", &format!("/notification2/subscriptions/{bad}")).await.expect(204);
    eventually("its end", async || (quarantined(&gateway).await == 0.0).then_some(())).await;
}

#[tokio::test]
async fn bad_messages_cost_no_good_one_under_drop_or_pass_and_show_in_the_status() {
    let (gateway, pump) = start().await;
    let (_, mut dropping) = subscribe(&gateway, "Drop", &pump, json!({}), "drop").await;
    let (_, mut passing) = subscribe(&gateway, "Pass", &pump, json!({}), "pass").await;
    post(&gateway, (100..120).chain(0..10).map(|value| (&pump, value))).await;
    assert_receives(&mut dropping, 0..10).await;
    assert_receives(&mut passing, (100..120).chain(0..10)).await;
    let problems = plugin_problems(&gateway);
    assert_eq!(problems.len(), 2, "{problems:?}");
    assert!(problems[0].contains("(Drop) fails on messages, which are dropped; recent faults: 20"), "{problems:?}");
    assert!(problems[1].contains("(Pass) fails on messages, which pass without it"), "{problems:?}");
}

#[tokio::test]
async fn a_loop_in_a_shared_call_is_blamed_only_on_the_use_of_its_message() {
    // The message can crash up to three instances. Counting it twice would quarantine the use.
    let gateway = Gateway::with_config("[plugins]\nquarantine_faults = 2\n").await;
    upload_script(&gateway, "picky", PICKY).await.expect(201);
    let pump = gateway.device("pump").await;
    let fan = gateway.device("fan").await;
    let (_, mut good) = subscribe(&gateway, "Good", &fan, json!({}), "set-aside").await;
    let (looping, _consumer) = subscribe(&gateway, "Loops", &pump, json!({}), "set-aside").await;
    post(&gateway, [(&fan, 1), (&pump, 13), (&fan, 2)]).await;
    assert_receives(&mut good, [1, 2]).await;
    wait_for_held(&gateway, "Loops", 1).await;
    // The message is also held while it waits for its second call.
    let problems = eventually("the status names the plugin", async || {
        Some(plugin_problems(&gateway)).filter(|problems| !problems.is_empty())
    })
    .await;
    let expected = format!("in subscription {looping} (Loops) has exceeded its time limit");
    assert!(matches!(&problems[..], [line] if line.contains(&expected)), "{problems:?}");
}

#[tokio::test]
async fn uses_are_ranked_by_their_cost() {
    let (gateway, pump) = start().await;
    let mut subscription = measurement_subscription("Changes", &pump);
    let deadband = json!({"plugin": "deadband", "settings": {"value": "c8y_Reading.R", "band": 1}});
    subscription["tidegate"] = json!({"filters": [deadband]});
    gateway.subscribe(&subscription).await;
    let mut changes = gateway.consumer("Changes", "reader").await;
    let (looping, mut consumer) = subscribe(&gateway, "Loops", &pump, json!({}), "drop").await;
    post(&gateway, [(&pump, 13), (&pump, 1)]).await;
    assert_receives(&mut changes, [13, 1]).await;
    assert_receives(&mut consumer, [1]).await;

    let ranking = gateway.get("/tidegate/v1/plugin-uses").await.expect(200).json();
    let first = &ranking["uses"][0];
    assert_eq!(first["usedBy"], json!({"kind": "subscription", "id": looping, "name": "Loops"}), "{ranking}");
    assert_eq!((&ranking["count"], &first["messages"], &first["cost"]["faults"]), (&json!(2), &json!(2), &json!(1)));
    assert!(first["cost"]["processorMicroseconds"].as_u64() > Some(10_000), "{ranking}");
    assert!(first["cost"]["memoryBytes"].as_u64() > Some(0), "{ranking}");
    let by_state = gateway.get("/tidegate/v1/plugin-uses?sortBy=state").await.expect(200).json();
    assert_eq!(by_state["uses"][0]["plugin"], "deadband", "{by_state}");
    gateway.get("/tidegate/v1/plugin-uses?sortBy=name").await.expect_error(422, "must be cost, cpu");

    let (succeeded, out, error) = gateway.run(&["plugin", "list"], "");
    assert!(succeeded, "{error}");
    let ranks: Vec<_> = out.lines().skip_while(|line| !line.starts_with("RANK")).skip(1).collect();
    assert!(matches!(ranks[..], [first, second] if first.contains("(Loops)") && second.contains("(Changes)")), "{out}");
}

#[tokio::test]
async fn a_non_persistent_queue_keeps_good_messages_while_its_plugin_is_suspended() {
    // Six timeouts use up the share of the time in which a suspended plugin is still called.
    let gateway = Gateway::with_config("[plugins]\nquarantine_faults = 1\nquarantine_seconds = 3\n").await;
    upload_script(&gateway, "picky", PICKY).await.expect(201);
    let pump = gateway.device("pump").await;
    let mut subscription = measurement_subscription("Live", &pump);
    subscription["nonPersistent"] = json!(true);
    subscription["tidegate"] = json!({"filters": [{"plugin": "picky"}]});
    gateway.subscribe(&subscription).await;
    let request = json!({"subscription": "Live", "subscriber": "reader", "nonPersistent": true});
    let mut consumer = gateway.consumer_with_token(&gateway.request_token(&request).await).await.unwrap();
    post(&gateway, [13; 8].into_iter().chain([1, 2]).map(|value| (&pump, value))).await;
    assert_receives(&mut consumer, [1, 2]).await;
    assert!(gateway.metric("tidegate_plugin_faults_total").await > 8.0, "the plugin was never suspended");
}

#[tokio::test]
async fn an_error_about_the_settings_does_not_quote_their_secret() {
    const ECHO: &str =
        "export function configure(settings) { if (settings.isBad) throw new Error(JSON.stringify(settings)); }
    export default function filter() { return true; }";
    let gateway = Gateway::shared().await;
    upload_script(&gateway, "echo", ECHO).await.expect(201);
    let mut subscription = measurement_subscription("Echo", &gateway.device("pump").await);
    subscription["tidegate"] = json!({"filters": [{"plugin": "echo", "settings": {"token": "open-sesame"}}]});
    let path = format!("/tidegate/v1/subscriptions/{}", gateway.subscribe(&subscription).await["id"].as_str().unwrap());
    subscription["tidegate"]["filters"][0]["settings"] = json!({"token": "***", "isBad": true});
    let error = gateway.put(&path, &subscription).await.expect_error(422, "isBad");
    assert!(!error.contains("open-sesame"), "{error}");
}
