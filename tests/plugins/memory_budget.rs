//! All plugins and lookup tables share `plugins.total_memory_bytes`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::processors::{post_all, subscribe};
use crate::devices::inputs::upload_script;
use crate::harness::{Gateway, eventually, measurement, measurement_subscription, value_of};

const MIB: usize = 1 << 20;
const SETTING: &str = "(plugins.total_memory_bytes)";
/// Holds a table of 5 MiB from its start.
const LARGE: &str = "const table = new Uint8Array(5 << 20).fill(1);
export default (message, { n }) => table[n] === 1;";

/// Of 40 MiB, 24 can be reserved, which is enough for three uses of [`LARGE`].
async fn start() -> (Gateway, String) {
    let config = "[plugins]\nmemory_bytes = 8388608\nscript_memory_bytes = 8388608\ntotal_memory_bytes = 41943040\n";
    let gateway = Gateway::with_config(config).await;
    upload_script(&gateway, "large&world=filter", LARGE).await.expect(201);
    let pump = gateway.device("pump").await;
    (gateway, pump)
}

fn large_filter(number: usize) -> Value {
    json!([{"plugin": "large", "settings": {"n": number}}])
}

/// Takes about 6 MB.
fn large_table() -> String {
    let rows: String = (0..6_000).map(|key| format!("{key},{}\n", "x".repeat(1_000))).collect();
    format!("key,note\n{rows}")
}

fn subscription(number: usize, device: &str) -> Value {
    let mut subscription = measurement_subscription(&format!("Sub{number}"), device);
    subscription["tidegate"] = json!({"filters": large_filter(number), "onFault": "drop"});
    subscription
}

#[tokio::test]
async fn new_uses_are_refused_but_stored_ones_are_served_and_named() {
    let (mut gateway, pump) = start().await;
    for number in 0..3 {
        gateway.subscribe(&subscription(number, &pump)).await;
        gateway.consumer(&format!("Sub{number}"), "reader").await.close().await;
    }
    let refused = gateway.post("/notification2/subscriptions", &subscription(3, &pump)).await;
    let error = refused.expect_error(422, SETTING);
    assert!(error.contains("it needs 6.") && error.contains("is held by 'large' in subscription"), "{error}");
    assert!((0..3).any(|number| error.contains(&format!("(Sub{number}); free some memory"))), "{error}");
    let upload = gateway.call("PUT", "/tidegate/v1/tables/notes").body("text/csv", large_table());
    upload.await.expect_error(422, SETTING);

    // Without the part for one running call, 12 MiB remain, which hold two of the three instances.
    gateway.set_env("TIDEGATE_PLUGINS__TOTAL_MEMORY_BYTES", &(20 * MIB).to_string());
    gateway.restart().await;
    for value in 1..=3 {
        gateway.measure(&pump, "t", value).await;
    }
    for number in 0..3 {
        let mut consumer = gateway.reconnect(&format!("Sub{number}"), "reader").await;
        for value in 1..=3 {
            assert_eq!(value_of(&consumer.receive().await.json()), value);
        }
    }
    assert!(gateway.metric("tidegate_plugin_budget_used_bytes").await <= (20 * MIB) as f64);
    let names_use = |line: &str| line.contains("large version 1 in subscription") && line.contains(SETTING);
    eventually("the problem", async || gateway.run(&["status"], "").1.lines().any(names_use).then_some(())).await;
}

#[tokio::test]
async fn the_plan_of_a_site_file_counts_its_uses_together() {
    let (gateway, _) = start().await;
    let apply = async |numbers: &[usize]| {
        let mut site = json!({"subscriptions": {}});
        for (index, number) in numbers.iter().enumerate() {
            site["subscriptions"][format!("Sub{index}")] = json!({"filters": large_filter(*number)});
        }
        gateway.call("PUT", "/tidegate/v1/site").json(&site).await
    };
    let errors = apply(&[0, 1, 2, 3]).await.expect(422).json()["errors"].take();
    assert_eq!((&errors[0]["path"][1], &errors[1]), (&json!("Sub3"), &Value::Null), "{errors}");
    assert!(errors[0]["message"].as_str().unwrap().contains(SETTING), "{errors}");
    assert_eq!(gateway.get("/notification2/subscriptions").await.expect(200).json()["subscriptions"], json!([]));
    // Equal uses share an instance, and a use with new settings takes the place of the old one.
    apply(&[0, 1, 2, 2]).await.expect(200);
    apply(&[7, 1, 2, 2]).await.expect(200);
}

#[tokio::test]
async fn the_plan_of_a_site_file_counts_tables_and_uses_together() {
    let (gateway, _) = start().await;
    let mut site = json!({"tables": {"notes": {"file": "notes.csv", "contentBase64": STANDARD.encode(large_table())}}});
    for number in 0..3 {
        site["subscriptions"][format!("Sub{number}")] = json!({"filters": large_filter(number)});
    }
    let errors = gateway.put("/tidegate/v1/site", &site).await.expect(422).json()["errors"].take();
    assert_eq!((&errors[0]["path"][1], &errors[1]), (&json!("Sub2"), &Value::Null), "{errors}");
    assert!(errors[0]["message"].as_str().unwrap().contains(SETTING), "{errors}");
}

#[tokio::test]
async fn the_plan_of_a_site_file_counts_stateful_uses_without_those_that_it_ends() {
    let gateway = Gateway::with_config("[plugins]\ninstances = 3\n").await;
    upload_script(&gateway, "stateful&world=filter", "export default (message, settings, state) => true;")
        .await
        .expect(201);
    // Each subscription has a filter for each of its numbers.
    let apply = async |query: &str, subscriptions: Value| {
        let mut site = json!({"subscriptions": {}});
        for (name, numbers) in subscriptions.as_object().unwrap() {
            let filter = |number: &Value| json!({"plugin": "stateful", "settings": {"n": number}});
            let filters: Vec<_> = numbers.as_array().unwrap().iter().map(filter).collect();
            site["subscriptions"][name] = json!({"filters": filters});
        }
        gateway.put(&format!("/tidegate/v1/site{query}"), &site).await
    };
    let assert_refused = async |query: &str, subscriptions: Value, name: &str| {
        let errors = apply(query, subscriptions).await.expect(422).json()["errors"].take();
        assert_eq!(errors[0]["path"][1], name, "{errors}");
        assert!(errors[0]["message"].as_str().unwrap().contains("(plugins.instances)"), "{errors}");
    };
    assert_refused("", json!({"A": [1, 2], "B": [1], "C": [1]}), "C").await;
    assert_eq!(gateway.get("/notification2/subscriptions").await.expect(200).json()["subscriptions"], json!([]));
    apply("", json!({"A": [1, 2], "B": [1]})).await.expect(200);
    assert_refused("", json!({"A": [1, 2, 3], "B": [1]}), "A").await;
    apply("", json!({"A": [1, 3], "B": [1]})).await.expect(200);
    assert_refused("", json!({"A": [1, 3], "C": [1]}), "C").await;
    apply("?prune=true", json!({"A": [1, 3], "C": [1]})).await.expect(200);
}

async fn wait_for_problem(gateway: &Gateway, plugin: &str, problem: &str) {
    let names_use = |line: &str| line.contains(&format!("{plugin} version 1 in")) && line.contains(problem);
    eventually(problem, async || gateway.run(&["status"], "").1.lines().any(names_use).then_some(())).await;
}

#[tokio::test]
async fn a_leak_is_named_although_no_message_is_lost() {
    let config = "[plugins]\nscript_memory_bytes = 8388608\nstate_bytes = 1024\nstate_total_bytes = 1024\n";
    let gateway = Gateway::with_config(config).await;
    let memory = "const kept = []; export default () => kept.push(new Uint8Array(1 << 20)) > 0;";
    let keys = "import { keys } from 'tidegate';
    export default ({ body }) => { keys.set(`${body.c8y_Reading.R.value}`, 'x'); return true; };";
    upload_script(&gateway, "memory&world=filter", memory).await.expect(201);
    upload_script(&gateway, "keys&world=filter", keys).await.expect(201);
    let extension = |plugin: &str| json!({"filters": [{"plugin": plugin}], "onFault": "set-aside"});
    let (_, mut consumer) = subscribe(&gateway, "Memory", extension("memory")).await;
    let _keys = subscribe(&gateway, "Keys", extension("keys")).await;
    let pump = gateway.device("pump").await;
    post_all(&gateway, (0..10).map(|value| measurement(&pump, "t", value))).await;
    for value in 0..10 {
        assert_eq!(value_of(&consumer.receive().await.json()), value);
    }
    wait_for_problem(&gateway, "memory", "has exceeded its memory limit, and was restarted").await;
    wait_for_problem(&gateway, "keys", "has exceeded a limit on its state and keys").await;
}

#[tokio::test]
async fn a_canary_needs_memory_for_its_copy_of_the_state_and_a_new_version_does_not() {
    let gateway = Gateway::with_config("[plugins]\nstate_memory_bytes = 1048576\n").await;
    let first_only = "export default (message, settings, state) => !state.text && !!(state.text = 'x'.repeat(30000));";
    upload_script(&gateway, "first&world=filter", first_only).await.expect(201);
    let (path, mut consumer) = subscribe(&gateway, "First", json!({"filters": [{"plugin": "first"}]})).await;
    let mut devices = Vec::new();
    for number in 0..20 {
        devices.push(gateway.device(&format!("meter {number}")).await);
    }
    post_all(&gateway, devices.iter().map(|device| measurement(device, "t", 1))).await;
    consumer.take(20).await;

    upload_script(&gateway, "first&world=filter", first_only).await.expect(201);
    let start_canary =
        |share: f64| gateway.put(&format!("{path}/canary"), &json!({"plugin": "first", "version": 2, "share": share}));
    let error = start_canary(1.0).await.expect_error(422, "(plugins.state_memory_bytes)");
    assert!(error.contains("it needs 5") && error.contains("KiB more memory"), "{error}");
    start_canary(0.01).await.expect(200);
    gateway.call("POST", &format!("{path}/canary/promote")).await.expect(204);

    // Another state would not fit if the state of both versions counted.
    devices.push(gateway.device("new meter").await);
    post_all(&gateway, devices.iter().map(|device| measurement(device, "t", 2))).await;
    assert_eq!(consumer.receive().await.json()["source"]["id"], devices[20]);
}
