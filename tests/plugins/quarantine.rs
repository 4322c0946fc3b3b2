//! A plugin that fails too often is not called again until it is released. Its held messages are then delivered in
//! order.

use serde_json::{Value, json};

use crate::devices::inputs::{connect, create_input, publish, upload_script};
use crate::harness::{
    Gateway, PASSWORD, USER, component, eventually, measurement, measurement_subscription, tenant_subscription,
    typed_subscription, value_of,
};
use crate::plugins::faults::start_with_faulty_plugin;
use crate::plugins::held_messages::{quarantine_gateway, restore_plugin};
use crate::plugins::registry::{PATH, upload};

/// Starts a gateway that quarantines a plugin after `quarantine_faults` failed calls. The returned device's
/// measurements go to `Sub1` through version 1 of the uploaded plugin `mine`.
async fn start_with_faulty_filter(guest: &str, quarantine_faults: u32) -> (Gateway, String) {
    let gateway = Gateway::with_config(&format!("[plugins]\nquarantine_faults = {quarantine_faults}\n")).await;
    upload(&gateway, "mine", &component(&format!("faulty/{guest}"))).await.expect(201);
    let device = gateway.device("pump").await;
    let mut subscription = measurement_subscription("Sub1", &device);
    subscription["tidegate"] = json!({"filters": [{"plugin": "mine"}]});
    gateway.subscribe(&subscription).await;
    (gateway, device)
}

async fn get_plugin(gateway: &Gateway, path: &str) -> Value {
    gateway.get(&format!("{PATH}/{path}")).await.expect(200).json()
}

async fn release(gateway: &Gateway, path: &str) -> Value {
    gateway.call("POST", &format!("{PATH}/{path}/release")).await.expect(200).json()
}

// A quarantined plugin is not called, even after a restart.
#[tokio::test]
async fn quarantine_survives_a_restart() {
    let (mut gateway, _components) =
        start_with_faulty_plugin("type-filter", "wrong-length", "quarantine_faults = 5").await;
    let device = gateway.device("pump").await;
    let mut subscription = typed_subscription("Sub1", &device, "'t'");
    subscription["tidegate"] = json!({"onFault": "drop"});
    gateway.subscribe(&subscription).await;
    let _consumer = gateway.consumer("Sub1", "subA").await;
    for value in 0..8 {
        assert_eq!(gateway.metric("tidegate_plugin_quarantined").await, f64::from(u8::from(value >= 5)), "{value}");
        gateway.measure(&device, "t", value).await;
    }
    assert_eq!(gateway.metric("tidegate_plugin_calls_total").await, 8.0, "only evaluated messages are dropped");
    gateway.restart().await;
    gateway.measure(&device, "t", 8).await;
    assert_eq!(gateway.metric("tidegate_plugin_quarantined").await, 1.0);
    assert_eq!(gateway.metric("tidegate_plugin_calls_total").await, 0.0);
    assert_eq!(get_plugin(&gateway, "type-filter").await["heldMessages"], 1, "an unevaluated message is not dropped");
}

#[tokio::test]
async fn plugin_that_keeps_failing_is_quarantined_again() {
    // A release retries only the first held message of a device, and so causes one fault.
    let (gateway, device) = start_with_faulty_filter("wrong-length", 1).await;
    gateway.consumer("Sub1", "subA").await.close().await;
    let path = "mine/versions/1";
    let before = get_plugin(&gateway, path).await;
    assert_eq!((&before["usage"]["calls"], &before["heldMessages"]), (&json!(0), &json!(0)), "{before}");
    assert_eq!((before.get("quarantine"), &before["usage"]["faults"]), (None, &json!({})), "{before}");
    for value in 0..5 {
        // The first message is held and the others queue behind it.
        gateway.measure(&device, "t", value).await;
    }
    let quarantined =
        async || Some(get_plugin(&gateway, path).await).filter(|plugin| plugin.get("quarantine").is_some());
    // The fault that triggers the quarantine is counted slightly later.
    let is_counted = |plugin: &Value| plugin["usage"]["faults"]["wrong_length"].as_u64() >= Some(1);
    let first = eventually("the quarantine", async || quarantined().await.filter(is_counted)).await;
    assert!(first["quarantine"]["reason"].as_str().unwrap().contains("results for"), "{first}");
    assert_eq!((&first["heldMessages"], &first["subscriptions"]), (&json!(5), &json!(1)), "{first}");
    let usage = &first["usage"];
    for field in ["calls", "messages", "processorMicroseconds", "memoryBytes"] {
        assert!(usage[field].as_u64() > Some(0), "{field} of {first}");
    }
    let released = release(&gateway, path).await;
    for (field, value) in
        [("lifted", json!(true)), ("subscriptions", json!(1)), ("passed", json!(0)), ("held", json!(5))]
    {
        assert_eq!(released[field], value, "{field} of {released}");
    }
    assert!(
        released["quarantine"]["reason"].as_str().unwrap().contains("results for"),
        "the plugin is quarantined again: {released}"
    );
    let fault = &released["lastFault"];
    assert_eq!(
        [&fault["plugin"], &fault["version"], &fault["kind"]],
        [&json!("mine"), &json!(1), &json!("wrong_length")]
    );
    let second = eventually("the quarantine again", quarantined).await;
    assert!(
        second["usage"]["calls"].as_u64() > usage["calls"].as_u64(),
        "the plugin was called after its release: {second}"
    );
    assert_ne!(second["quarantine"]["since"], first["quarantine"]["since"], "{second}");
}

// A script that throws on every message is quarantined. One that throws only on one device's messages is not, however
// many there are.
#[tokio::test]
async fn script_that_throws_on_everything_is_quarantined() {
    let gateway = Gateway::with_config("[plugins]\nquarantine_faults = 5\n").await;
    let good = gateway.device("good").await;
    let text = format!("({{ source }}) => {{ if (source !== '{good}') throw new Error('no reading'); return true }}");
    for (name, text) in [("bad-device", &*text), ("broken", "() => { throw new Error('no such setting') }")] {
        let upload = gateway.call("POST", &format!("{PATH}?name={name}&world=filter"));
        upload.body("text/javascript", text.to_owned()).await.expect(201);
        let mut subscription = tenant_subscription(&name.replace('-', ""), &["measurements"]);
        subscription["tidegate"] = json!({"filters": [{"plugin": name}], "onFault": "hold"});
        gateway.subscribe(&subscription).await;
    }
    let mut consumer = gateway.consumer("baddevice", "subA").await;
    let _other = gateway.consumer("broken", "subA").await;
    gateway.measure(&good, "t", 0).await;
    for value in 1..10 {
        gateway.measure(&gateway.device(&format!("bad{value}")).await, "t", value).await;
    }
    gateway.measure(&good, "t", 30).await;
    for value in [0, 30] {
        assert_eq!(value_of(&consumer.receive().await.json()), value);
    }
    let healthy = get_plugin(&gateway, "bad-device/versions/1").await;
    assert_eq!((healthy.get("quarantine"), &healthy["heldMessages"]), (None, &json!(9)), "{healthy}");
    let broken = get_plugin(&gateway, "broken/versions/1").await;
    assert_eq!(broken["heldMessages"], 11, "{broken}");
    let reason = broken["quarantine"]["reason"].as_str().unwrap();
    assert!(reason.contains("Error: no such setting (line 1, column"), "{broken}");
    assert_eq!(broken["usage"]["lastFault"]["reason"], broken["quarantine"]["reason"], "{broken}");
}

// This plugin traps on every third message of an instance, so a new instance works at first.
#[tokio::test]
async fn release_delivers_held_messages_in_order() {
    const COUNT: u64 = 12;
    let (gateway, device) = start_with_faulty_filter("trap-third", 2).await;
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    for value in 0..COUNT {
        gateway.measure(&device, &format!("t{value}"), value).await;
    }
    let held = get_plugin(&gateway, "mine/versions/1").await["heldMessages"].as_u64().unwrap();
    assert_eq!(held, COUNT - 4, "the fifth message causes the second fault, and all later ones queue behind it");
    let released = release(&gateway, "mine").await;
    let expected = json!({"lifted": true, "subscriptions": 1, "inputs": 0, "passed": held, "dropped": 0, "held": 0});
    assert_eq!(released, expected);
    for value in 0..COUNT {
        assert_eq!(value_of(&consumer.receive().await.json()), value);
    }
    assert_eq!(consumer.drain().await, []);
}

#[tokio::test]
async fn fixed_built_in_plugin_is_released_from_the_cli() {
    let (mut gateway, components) =
        start_with_faulty_plugin("type-filter", "wrong-length", "quarantine_faults = 2").await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&typed_subscription("Sub1", &device, "'t'")).await;
    gateway.consumer("Sub1", "subA").await.close().await;
    for value in 0..4 {
        gateway.measure(&device, if value == 2 { "other" } else { "t" }, value).await;
    }
    let quarantined = async || get_plugin(&gateway, "type-filter").await.get("quarantine").map(drop);
    eventually("the quarantine", quarantined).await;
    restore_plugin(&components, "type-filter");
    gateway.restart().await;
    let plugin = get_plugin(&gateway, "type-filter").await;
    assert_eq!((&plugin["heldMessages"], &plugin["subscriptions"]), (&json!(4), &json!(1)), "{plugin}");
    assert_eq!(gateway.metric("tidegate_plugin_calls_total").await, 0.0, "a restart does not release the plugin");

    let url = format!("http://{}", gateway.addr);
    let env = [("TIDEGATE_URL", &*url), ("TIDEGATE_USER", USER), ("TIDEGATE_PASSWORD", PASSWORD)];
    let (succeeded, out, error) = gateway.command(&["plugin", "release", "type-filter"], &env, "plugin").await;
    assert!(succeeded && out.contains("lifted: true\n") && out.contains("dropped: 1\n"), "{out}{error}");
    assert!(out.contains("passed: 3\n") && out.contains("held: 0\n"), "{out}");
    let mut consumer = gateway.reconnect("Sub1", "subA").await;
    for value in [0, 1, 3] {
        assert_eq!(value_of(&consumer.receive().await.json()), value);
    }
    // The release is persistent.
    let is_released = async || (gateway.metric("tidegate_plugin_quarantined").await == 0.0).then_some(());
    eventually("the quarantine is lifted", is_released).await;
    gateway.restart().await;
    assert_eq!(get_plugin(&gateway, "type-filter").await.get("quarantine"), None);
}

// Most installations have one subscription per device. A commit for each of them would delay incoming messages.
#[tokio::test]
async fn release_of_many_subscriptions_is_batched() {
    const DEVICES: u64 = 100;
    const HELD: u64 = 4;
    let (mut gateway, components, devices) = quarantine_gateway(DEVICES as usize).await;
    let all = (0..HELD).flat_map(|value| devices.iter().map(move |device| measurement(device, "t", value)));
    let all = json!({"measurements": all.collect::<Vec<_>>()});
    gateway.post("/measurement/measurements", &all).await.expect(201);
    restore_plugin(&components, "type-filter");
    gateway.restart().await;
    let plugin = get_plugin(&gateway, "type-filter").await;
    assert_eq!(
        (&plugin["heldMessages"], &plugin["subscriptions"]),
        (&json!(DEVICES * HELD), &json!(DEVICES)),
        "{plugin}"
    );
    let commits = async || gateway.metric("tidegate_commit_seconds_count").await;
    let before = commits().await;
    let expected = json!({
        "lifted": true, "subscriptions": DEVICES, "inputs": 0, "passed": DEVICES * HELD, "dropped": 0, "held": 0,
    });
    assert_eq!(release(&gateway, "type-filter").await, expected);
    let commit_count = commits().await - before;
    assert!(commit_count < 20.0, "a release commits 256 messages at a time, but took {commit_count} commits");
    let mut consumer = gateway.reconnect("Sub1", "subA").await;
    for value in 0..HELD {
        for device in &devices {
            let body = consumer.receive().await.json();
            assert_eq!((&body["source"]["id"], value_of(&body)), (&json!(device), value), "the oldest comes first");
        }
    }
    assert_eq!(consumer.drain().await, []);
}

#[tokio::test]
async fn release_is_per_tenant_and_requires_a_role() {
    let (gateway, components) = start_with_faulty_plugin("type-filter", "wrong-length", "quarantine_faults = 1").await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&typed_subscription("Sub1", &device, "'t'")).await;
    gateway.consumer("Sub1", "subA").await.close().await;
    gateway.measure(&device, "t", 1).await;
    let plugin = get_plugin(&gateway, "type-filter").await;
    assert!(plugin.get("quarantine").is_some() && plugin["usage"]["calls"] == 1, "{plugin}");
    // Another tenant uses the same built-in plugin, but has its own quarantine.
    let tenant_admin = gateway.tenant("plant1").await;
    let foreign = gateway.get(&format!("{PATH}/type-filter")).user(&tenant_admin, PASSWORD).await.expect(200).json();
    assert_eq!((foreign.get("quarantine"), &foreign["usage"]["calls"]), (None, &json!(0)), "{foreign}");
    let path = format!("{PATH}/type-filter/release");
    let released = gateway.call("POST", &path).user(&tenant_admin, PASSWORD).await.expect(200).json();
    assert_eq!((&released["lifted"], &released["subscriptions"]), (&json!(false), &json!(0)), "{released}");
    assert!(get_plugin(&gateway, "type-filter").await.get("quarantine").is_some());
    gateway.add_user("edge", "subscriber", "ROLE_NOTIFICATION_2_ADMIN").await;
    gateway.call("POST", &path).user("edge/subscriber", PASSWORD).await.expect_error(403, "ROLE_TIDEGATE_PLUGIN_ADMIN");
    for (path, reason) in [
        ("none", "no plugin 'none'."),
        ("type-filter/versions/1", "no plugin 'type-filter' in version 1"),
        ("none/versions/1", "no plugin 'none' in version 1"),
        ("type-filter/versions/x", "version must be a number"),
    ] {
        gateway.call("POST", &format!("{PATH}/{path}/release")).await.expect_error(404, reason);
    }
    drop(components);
}

#[tokio::test]
async fn devices_that_crash_a_plugin_do_not_stop_it_for_others() {
    const PLUGINS: [(&str, &str, &str); 3] = [
        ("filter", "filters", "(m) => { while (m.type === 'loop'); return true }"),
        ("transform", "transforms", "(m) => { while (m.type === 'loop'); return m.body }"),
        ("processor", "transforms", "export function onMessage(m) { while (m.type === 'loop'); return m }"),
    ];
    let gateway = Gateway::with_config("[plugins]\nquarantine_faults = 2\n").await;
    let good = gateway.device("good").await;
    let bad = [gateway.device("bad1").await, gateway.device("bad2").await];
    let mut consumers = Vec::new();
    for (world, list, text) in PLUGINS {
        let upload = gateway.call("POST", &format!("{PATH}?name=my-{world}&world={world}"));
        upload.body("text/javascript", text).await.expect(201);
        let mut subscription = tenant_subscription(world, &["measurements"]);
        subscription["tidegate"] = json!({list: [{"plugin": format!("my-{world}")}], "onFault": "hold"});
        gateway.subscribe(&subscription).await;
        consumers.push(gateway.consumer(world, "reader").await);
    }
    // At first the plugins have worked for no device, and later they have.
    for value in 0..2 {
        for device in bad.iter().cycle().take(10) {
            gateway.measure(device, "loop", 99).await;
        }
        gateway.measure(&good, "t", value).await;
        for consumer in &mut consumers {
            assert_eq!(value_of(&consumer.receive().await.json()), value);
        }
        assert_eq!(gateway.metric("tidegate_plugin_quarantined").await, 0.0);
    }
    for (world, ..) in PLUGINS {
        let faults = &get_plugin(&gateway, &format!("my-{world}/versions/1")).await["usage"]["faults"];
        assert!(faults["deadline"].as_u64() <= Some(4), "the bad devices are excluded: {faults}");
    }

    // A release also ends their exclusion.
    let timeouts = async || get_plugin(&gateway, "my-filter/versions/1").await["usage"]["faults"]["deadline"].as_u64();
    let before = timeouts().await;
    release(&gateway, "my-filter").await;
    assert!(timeouts().await > before);
}

#[tokio::test]
async fn releasing_the_plugin_of_a_rule_needs_the_rights_for_the_rule() {
    let gateway = Gateway::with_config("[plugins]\nquarantine_faults = 1\n").await;
    gateway.add_user("edge", "ann", "ROLE_TIDEGATE_PLUGIN_ADMIN,ROLE_MEASUREMENT_READ").await;
    upload_script(&gateway, "mine&world=rule", "export function decide() { for (;;); }").await.expect(201);
    let decoder = json!({"plugin": "json", "settings": {"device": "hall"}});
    create_input(&gateway, "hall", &json!({"topic": "hall", "decoder": decoder})).await;
    let rule = json!({"values": {"t": "hall/t"}, "plugin": {"plugin": "mine"}, "actions": {"fan": {"set": "fan/on"}}});
    gateway.put("/tidegate/v1/rules/airing", &rule).await.expect(201);
    let mut sensor = connect(&gateway, "sensor").await;
    eventually("the plugin is in quarantine", async || {
        publish(&mut sensor, "hall", r#"{"t":20}"#).await;
        get_plugin(&gateway, "mine/versions/1").await.get("quarantine").map(drop)
    })
    .await;

    for path in ["mine", "mine/versions/1"] {
        let request = gateway.call("POST", &format!("{PATH}/{path}/release"));
        request.user("ann", PASSWORD).await.expect_error(403, "ROLE_TIDEGATE_VALUE_SET");
    }
    assert_eq!(release(&gateway, "mine").await["lifted"], true);
}
