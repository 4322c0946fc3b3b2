//! JavaScript functions as plugins, per-source plugin state, and usage statistics.

use serde_json::{Value, json};

use crate::harness::{
    Gateway, TIME, TestRequest, drain_all, measurement, measurement_subscription, object_subscription,
    tenant_subscription, value_of,
};
use crate::plugins::registry::PATH;

/// Uploads a script. `query` is the plugin name, optionally followed by more parameters.
fn upload(gateway: &Gateway, query: &str, text: &str) -> TestRequest {
    gateway.call("POST", &format!("{PATH}?name={query}")).body("text/javascript; charset=utf-8", text.to_owned())
}

fn subscription_with(topic: &str, device: &str, extension: Value) -> Value {
    let mut subscription = measurement_subscription(topic, device);
    subscription["tidegate"] = extension;
    subscription
}

const ABOVE: &str = "
export default function (message, settings) {
  const { value } = message.body.c8y_Reading.R;
  console.log('the reading is', value);
  return value > settings.limit;
}";

/// A transform that adds a fragment with the message's API and type.
const STAMP: &str = "(message, settings) => ({ ...message.body, [settings.name]: [message.api, message.type] })";

async fn assert_scripts_filter_and_transform(config: &str) {
    let gateway = Gateway::with_config(config).await;
    let device = gateway.device("pump").await;
    let created = upload(&gateway, "above&world=filter", ABOVE).await.expect(201).json();
    assert_eq!((&created["world"], &created["language"]), (&json!("filter"), &json!("javascript")), "{created}");
    upload(&gateway, "stamp&world=transform", STAMP).await.expect(201);
    let downloaded = gateway.get(&format!("{PATH}/above/versions/1/wasm")).await.expect(200);
    assert_eq!((downloaded.header("content-type"), downloaded.text().as_str()), (Some("text/javascript"), ABOVE));
    let extension = json!({
        "filters": [{"plugin": "above", "settings": {"limit": 10}}],
        "transforms": [{"plugin": "stamp", "settings": {"name": "c8y_Stamp"}}],
    });
    gateway.subscribe(&subscription_with("Sub1", &device, extension)).await;
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    for value in [9, 11, 10, 12] {
        gateway.measure(&device, "t", value).await;
    }
    for value in [11, 12] {
        let body = consumer.receive().await.json();
        assert_eq!((value_of(&body), &body["c8y_Stamp"]), (value, &json!(["measurements", "t"])), "{body}");
    }
    assert_eq!(gateway.metric("tidegate_plugin_faults_total").await, 0.0);
    let log = gateway.stderr();
    assert!(log.contains("the reading is 9") && log.contains("above"), "{log}");
    let usage = &gateway.get(&format!("{PATH}/above/versions/1")).await.json()["usage"];
    assert_eq!((&usage["messages"], &usage["dropped"]), (&json!(4), &json!(2)), "{usage}");
    assert!(usage["memoryBytes"].as_u64() > Some(1 << 16), "{usage}");
}

#[tokio::test]
async fn scripts_filter_and_transform() {
    assert_scripts_filter_and_transform("").await;
}

#[tokio::test]
async fn scripts_run_in_the_interpreter() {
    // The interpreter is slow in a debug build.
    assert_scripts_filter_and_transform("[plugins]\nengine = 'pulley'\ncall_ms = 5000\n").await;
}

#[tokio::test]
async fn script_errors_are_reported_with_their_location() {
    let gateway = Gateway::shared().await;
    for (text, found) in [
        ("(message) => {\n  return message.body +;\n}", "SyntaxError: unexpected token"),
        ("(message) => {\n  return message.body +;\n}", "(line 2, column "),
        ("export default function (message) {\n\n  let let = 1;\n}", "(line 3, column "),
        ("(message) => {", "the script ends too early"),
        ("while (true) {}\nexport default () => true", "exceeded its time limit while the script was compiled"),
        ("42", "the script is no function"),
        ("", "the script is empty"),
    ] {
        let message =
            upload(&gateway, "mine&world=filter", text).await.expect_error(422, "The plugin cannot be used: ");
        assert!(message.contains(found), "{found:?} is not in {message:?}");
    }
    gateway.get(&format!("{PATH}/mine")).await.expect_error(404, "no plugin 'mine'");
}

#[tokio::test]
async fn script_can_reject_settings_with_its_own_message() {
    let gateway = Gateway::shared().await;
    let text = "export function configure({ limit }) {
        if (typeof limit !== 'number') throw new Error('limit: a number is expected');
    }
    export default ({ body }, { limit }) => body.c8y_Reading.R.value > limit";
    let created = upload(&gateway, "above&world=filter", text).await.expect(201).json();
    assert_eq!(created["configure"], "limit: a number is expected", "the result of configure with {{}}: {created}");
    upload(&gateway, "above&world=filter&settings=%7B%22limit%22%3A%22x%22%7D", text)
        .await
        .expect_error(422, "settings: limit: a");
    let device = gateway.device("pump").await;
    let using =
        |settings| subscription_with("Sub1", &device, json!({"filters": [{"plugin": "above", "settings": settings}]}));
    let refused = gateway.post("/notification2/subscriptions", &using(json!({"limits": 3}))).await;
    refused.expect_error(422, "tidegate.filters[0].settings: limit: a number is expected");
    gateway.subscribe(&using(json!({"limit": 3}))).await;
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    for value in [3, 4] {
        gateway.measure(&device, "t", value).await;
    }
    assert_eq!(value_of(&consumer.receive().await.json()), 4);
}

// An exception in the script is a fault of that message. It does not kill the instance.
#[tokio::test]
async fn exception_affects_only_its_message() {
    // One more than the number of subscriptions that evaluate the bad message.
    let gateway = Gateway::with_config("[plugins]\nquarantine_faults = 4\n").await;
    let (device, other) = (gateway.device("pump").await, gateway.device("other").await);
    let text = "({ type }) => { if (type === 'bad') throw new Error('that is bad'); return true }";
    upload(&gateway, "mine&world=filter", text).await.expect(201);
    let (mut consumers, mut subscription_ids) = (Vec::new(), Vec::new());
    for (topic, on_fault) in [("Hold", "hold"), ("Drop", "drop"), ("Pass", "pass")] {
        for source in [&device, &other] {
            let extension = json!({"filters": [{"plugin": "mine"}], "onFault": on_fault});
            let created = gateway.subscribe(&subscription_with(topic, source, extension)).await;
            subscription_ids.push(created["id"].as_str().unwrap().to_owned());
        }
        consumers.push(gateway.consumer(topic, "subA").await);
    }
    let all = [(&device, "t", 0), (&device, "bad", 1), (&device, "t", 2), (&other, "t", 3)];
    let all = all.map(|(source, kind, value)| measurement(source, kind, value));
    gateway.post("/measurement/measurements", &json!({"measurements": all})).await.expect(201);
    for (consumer, values) in consumers.iter_mut().zip([&[0, 3][..], &[0, 2, 3], &[0, 1, 2, 3]]) {
        for value in values {
            assert_eq!(value_of(&consumer.receive().await.json()), *value, "expected {values:?}");
        }
        assert_eq!(consumer.drain().await, [], "nothing follows {values:?}");
    }
    let version = gateway.get(&format!("{PATH}/mine/versions/1")).await.expect(200).json();
    assert_eq!((&version["heldMessages"], version.get("quarantine")), (&json!(2), None), "{version}");
    assert_eq!(version["usage"]["faults"].as_object().unwrap().keys().collect::<Vec<_>>(), ["refused"], "{version}");
    assert!(gateway.stderr().contains("that is bad"), "{}", gateway.stderr());
    let fault = &version["usage"]["lastFault"];
    let reason = fault["reason"].as_str().unwrap();
    assert!(fault["kind"] == "refused" && reason.starts_with("the plugin refused: Error: that is bad"), "{fault}");
    let last_fault = async |subscription: &str| {
        let path = format!("/tidegate/v1/subscriptions/{subscription}/usage");
        gateway.get(&path).await.expect(200).json()["plugins"][0]["lastFault"]["reason"].clone()
    };
    assert_eq!(last_fault(&subscription_ids[0]).await, fault["reason"]);
    assert_eq!(last_fault(&subscription_ids[1]).await, Value::Null, "the other device sent nothing bad");
    let released = gateway.call("POST", &format!("{PATH}/mine/release")).await.expect(200).json();
    assert_eq!((&released["held"], &released["lastFault"]["reason"]), (&json!(2), &fault["reason"]), "{released}");
}

// The output fits `plugins.output_bytes`, but its Base64 form exceeds `limits.frame_bytes`. Producers and other
// subscriptions are unaffected.
#[tokio::test]
async fn oversized_transform_output_affects_only_its_message() {
    let gateway = Gateway::builder().long_plugin_calls().start().await;
    let device = gateway.device("pump").await;
    let text = "(message) => message.type === 'bad' ? new Uint8Array(800000).fill(200) : message";
    upload(&gateway, "mine&world=transform", text).await.expect(201);
    gateway.subscribe(&measurement_subscription("Plain", &device)).await;
    let mut consumers = vec![gateway.consumer("Plain", "subA").await];
    let mut subscription_ids = Vec::new();
    for (topic, on_fault) in [("Hold", "hold"), ("Drop", "drop"), ("Pass", "pass")] {
        let extension = json!({"transforms": [{"plugin": "mine"}], "onFault": on_fault});
        subscription_ids.push(
            gateway.subscribe(&subscription_with(topic, &device, extension)).await["id"].as_str().unwrap().to_owned(),
        );
        consumers.push(gateway.consumer(topic, "subA").await);
    }
    let all = [("t", 0), ("bad", 1), ("t", 2)].map(|(kind, value)| measurement(&device, kind, value));
    gateway.post("/measurement/measurements", &json!({"measurements": all})).await.expect(201);
    for (consumer, values) in consumers.iter_mut().zip([&[0, 1, 2][..], &[0], &[0, 2], &[0, 1, 2]]) {
        for value in values {
            assert_eq!(value_of(&consumer.receive().await.json()), *value, "expected {values:?}");
        }
        assert_eq!(consumer.drain().await, [], "nothing follows {values:?}");
    }
    let version = gateway.get(&format!("{PATH}/mine/versions/1")).await.expect(200).json();
    let faults = &version["usage"]["faults"]["output"];
    assert!(faults.as_u64() >= Some(3), "one fault per subscription, plus the retries of the held message: {version}");
    for (id, outcome) in subscription_ids.iter().zip(["held", "dropped", "forwarded"]) {
        let subscription = format!("/tidegate/v1/subscriptions/{id}");
        let usage = gateway.get(&format!("{subscription}/usage")).await.expect(200).json();
        assert!(usage["plugins"][0]["faults"]["output"].as_u64() >= Some(1), "{usage}");
        let message = json!({"body": measurement(&device, "bad", 3)});
        let explained = gateway.post(&format!("{subscription}/explain"), &message).await.expect(200).json();
        let reason = explained["steps"][0]["fault"]["reason"].as_str().unwrap_or_default();
        let too_large = reason.starts_with("the plugin returned a body that makes a notification of 10667")
            && reason.ends_with(" bytes, above the limit of 1048576 (limits.frame_bytes)");
        assert!(too_large && explained["outcome"] == outcome, "{explained}");
    }
    assert!(gateway.stderr().contains("(limits.frame_bytes)"), "{}", gateway.stderr());
}

// `plugins.configure_ms` applies to loading a script, which here takes far longer than `plugins.call_ms`.
#[tokio::test]
async fn slow_loading_script_works_after_a_restart() {
    const LONG_TIMEOUT: &str = "[plugins]\nconfigure_ms = 30000\nretry_seconds = 1\n";
    let mut gateway = Gateway::with_config(LONG_TIMEOUT).await;
    let (device, other) = (gateway.device("pump").await, gateway.device("other").await);
    let text = "let n = 0;\nfor (let i = 0; i < 5_000_000; i++) n += i;\nexport default (message) => n > 0";
    upload(&gateway, "mine&world=filter", text).await.expect(201);
    for (topic, source, on_fault) in [("Drop", &device, "drop"), ("Hold", &other, "hold")] {
        let extension = json!({"filters": [{"plugin": "mine"}], "onFault": on_fault});
        gateway.subscribe(&subscription_with(topic, source, extension)).await;
        gateway.consumer(topic, "subA").await.close().await;
    }
    gateway.measure(&device, "t", 1).await;
    gateway.restart().await;
    gateway.measure(&device, "t", 2).await;
    let mut consumer = gateway.reconnect("Drop", "subA").await;
    for value in [1, 2] {
        assert_eq!(value_of(&consumer.receive().await.json()), value);
    }
    assert_eq!(gateway.metric("tidegate_plugin_faults_total").await, 0.0, "{}", gateway.stderr());

    // With a shorter timeout the plugin is unavailable. It recovers when the timeout is raised again.
    std::fs::write(gateway.path("config.toml"), "[plugins]\nconfigure_ms = 1\ncall_ms = 1\n").unwrap();
    gateway.restart().await;
    gateway.measure(&other, "t", 3).await;
    assert_eq!(gateway.metric("tidegate_messages_held").await, 1.0, "{}", gateway.stderr());
    upload(&gateway, "mine&world=filter", text)
        .await
        .expect_error(422, "exceeded its time limit while the script was compiled");
    std::fs::write(gateway.path("config.toml"), LONG_TIMEOUT).unwrap();
    gateway.restart().await;
    assert_eq!(value_of(&gateway.reconnect("Hold", "subA").await.receive().await.json()), 3);
}

// If the transform returns the message unchanged, its size is the producer's error.
#[tokio::test]
async fn oversized_input_returns_413_with_a_transform_too() {
    let gateway = Gateway::with_config("[limits]\nframe_bytes = 2000\n").await;
    let device = gateway.device("pump").await;
    upload(&gateway, "mine&world=transform", "(m) => m.type === 'less' ? 'less' : m").await.expect(201);
    gateway
        .subscribe(&subscription_with("Sub1", &device, json!({"transforms": [{"plugin": "mine"}], "onFault": "drop"})))
        .await;
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    let large = |kind: &str| {
        let mut large = measurement(&device, kind, 1);
        large["c8y_Text"] = json!("x".repeat(2000));
        large
    };
    gateway.post_measurement(&large("t")).await.expect_error(413, "2000");
    gateway.post_measurement(&large("less")).await.expect(201);
    assert_eq!(consumer.receive().await.body, "less");
}

// Both subscriptions share an instance and its calls. The cost is attributed to each.
#[tokio::test]
async fn plugin_usage_is_reported_per_subscription() {
    let gateway = Gateway::start().await;
    upload(&gateway, "above&world=filter", ABOVE).await.expect(201);
    upload(&gateway, "stamp&world=transform", STAMP).await.expect(201);
    let (mut subscription_ids, mut all) = (Vec::new(), Vec::new());
    for (topic, values) in [("Sub1", 5..15), ("Sub2", 9..14)] {
        let device = gateway.device(topic).await;
        let mut subscription = subscription_with(
            topic,
            &device,
            json!({
                "filters": [{"plugin": "above", "settings": {"limit": 10}}],
                "transforms": [{"plugin": "stamp", "settings": {"name": "c8y_Stamp"}}],
            }),
        );
        subscription["subscriptionFilter"]["typeFilter"] = json!("'t'");
        subscription_ids.push(gateway.subscribe(&subscription).await["id"].as_str().unwrap().to_owned());
        gateway.consumer(topic, "subA").await.close().await;
        all.extend(values.map(|value| measurement(&device, "t", value)));
    }
    gateway.post("/measurement/measurements", &json!({"measurements": all})).await.expect(201);
    let mut cpu_time = 0;
    for (id, messages, dropped) in [(&subscription_ids[0], 10, 6), (&subscription_ids[1], 5, 2)] {
        let usage = gateway.get(&format!("/tidegate/v1/subscriptions/{id}/usage")).await.expect(200).json();
        let counts = |at: usize| {
            let plugin = &usage["plugins"][at];
            ["plugin", "version", "messages", "dropped"].map(|field| plugin[field].clone())
        };
        assert_eq!(counts(0), [json!("type-filter"), Value::Null, json!(messages), json!(0)], "{usage}");
        assert_eq!(counts(1), [json!("above"), json!(1), json!(messages), json!(dropped)], "{usage}");
        assert_eq!(counts(2), [json!("stamp"), json!(1), json!(messages - dropped), json!(0)], "{usage}");
        assert_eq!((usage["plugins"].as_array().unwrap().len(), &usage["heldMessages"]), (3, &json!(0)), "{usage}");
        let time = usage["plugins"][1]["processorMicroseconds"].as_u64().unwrap();
        assert!(time > 0, "{usage}");
        cpu_time += time;
    }
    let total_usage = &gateway.get(&format!("{PATH}/above/versions/1")).await.json()["usage"];
    assert_eq!((&total_usage["messages"], &total_usage["dropped"]), (&json!(15), &json!(8)), "{total_usage}");
    let total_time = total_usage["processorMicroseconds"].as_u64().unwrap();
    assert!((cpu_time..cpu_time + 3).contains(&total_time), "{cpu_time} of {total_time}");
    gateway.get("/tidegate/v1/subscriptions/1/usage").await.expect_error(404, "Finding subscription");
}

// Subscriptions with the same type filter share one evaluation.
#[tokio::test]
async fn type_filter_drops_are_reported_per_subscription() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    let subscribe = async |topic: &str, filter: &str| {
        let mut subscription = tenant_subscription(topic, &["measurements"]);
        subscription["subscriptionFilter"]["typeFilter"] = json!(filter);
        let created = gateway.subscribe(&subscription).await;
        (created["id"].as_str().unwrap().to_owned(), gateway.consumer(topic, "subA").await)
    };
    let mut subscribed =
        vec![subscribe("Sub1", "'t'").await, subscribe("Sub2", "'t'").await, subscribe("Sub3", "'t' or 'u'").await];
    for (value, kind) in ["u", "u", "t", "u"].into_iter().enumerate() {
        gateway.measure(&device, kind, value as u64).await;
    }
    subscribed.push(subscribe("Sub4", "'t'").await);
    for (value, kind) in ["u", "t"].into_iter().enumerate() {
        gateway.measure(&device, kind, value as u64 + 4).await;
    }
    for ((id, consumer), (messages, passed)) in
        subscribed.iter_mut().zip([(6, &[2, 5][..]), (6, &[2, 5]), (6, &[0, 1, 2, 3, 4, 5]), (2, &[5])])
    {
        for value in passed {
            assert_eq!(value_of(&consumer.receive().await.json()), *value);
        }
        let usage = gateway.get(&format!("/tidegate/v1/subscriptions/{id}/usage")).await.expect(200).json();
        let filter = &usage["plugins"][0];
        assert_eq!((&filter["messages"], &filter["dropped"]), (&json!(messages), &json!(messages - passed.len())));
    }
    assert_eq!(drain_all(subscribed.iter_mut().map(|(_, consumer)| consumer)).await, []);
}

#[tokio::test]
async fn script_has_state_per_source() {
    let gateway = Gateway::shared().await;
    let devices = [gateway.device("a").await, gateway.device("b").await];
    // Passes the first of every `settings.of` messages.
    let text = "(message, settings, state) => (state.seen = (state.seen ?? 0) + 1) % settings.of === 1";
    upload(&gateway, "first&world=filter", text).await.expect(201);
    let mut subscription =
        subscription_with("Sub1", "", json!({"filters": [{"plugin": "first", "settings": {"of": 3}}]}));
    subscription["context"] = json!("tenant");
    subscription.as_object_mut().unwrap().remove("source");
    gateway.subscribe(&subscription).await;
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    for value in 0..7 {
        // The second device starts later.
        for (device, from) in devices.iter().zip([0, 2]) {
            if value >= from {
                gateway.measure(device, "t", value).await;
            }
        }
    }
    for (device, value) in [(0, 0), (1, 2), (0, 3), (1, 5), (0, 6)] {
        let body = consumer.receive().await.json();
        assert_eq!((&body["source"]["id"], value_of(&body)), (&json!(devices[device]), value), "{body}");
    }
    assert_eq!(consumer.drain().await, []);
}

// A stateful instance belongs to one subscription, and is not shared even if the settings are equal.
#[tokio::test]
async fn subscriptions_with_equal_settings_have_separate_rate_limits() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    let mut consumers = Vec::new();
    for topic in ["Sub1", "Sub2"] {
        let extension = json!({"filters": [{"plugin": "rate-limit", "settings": {"seconds": 60}}]});
        gateway.subscribe(&subscription_with(topic, &device, extension)).await;
        consumers.push(gateway.consumer(topic, "subA").await);
    }
    for (value, second) in [(0, 0), (1, 30), (2, 60), (3, 119), (4, 120)] {
        let mut body = measurement(&device, "t", value);
        body["time"] = json!(format!("2026-03-01T12:{:02}:{:02}.000Z", second / 60, second % 60));
        gateway.post_measurement(&body).await.expect(201);
    }
    for consumer in &mut consumers {
        for value in [0, 2, 4] {
            assert_eq!(value_of(&consumer.receive().await.json()), value);
        }
        assert_eq!(consumer.drain().await, []);
    }
}

// 36.6 °C is exactly 97.88 °F, and a long serial number stays intact although JavaScript would round it.
#[tokio::test]
async fn plugins_preserve_the_digits_of_numbers() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    let settings = json!({"series": "/c8y_Temperature/T", "factor": 1.8, "offset": 32, "unit": "F"});
    let extension = json!({"transforms": [{"plugin": "unit-conversion", "settings": settings}]});
    gateway.subscribe(&subscription_with("Fahrenheit", &device, extension)).await;
    upload(&gateway, "site&world=transform", "(message) => ({ ...message.body, site: 'north' })").await.expect(201);
    let mut events = object_subscription("Sites", &device, &["events"]);
    events["tidegate"] = json!({"transforms": [{"plugin": "site"}]});
    gateway.subscribe(&events).await;
    let mut temperatures = gateway.consumer("Fahrenheit", "subA").await;
    let mut sites = gateway.consumer("Sites", "subA").await;
    for (celsius, fahrenheit) in [("36.6", "97.88"), ("37.8", "100.04"), ("-40", "-40.0")] {
        let body = format!(
            r#"{{"source":{{"id":"{device}"}},"type":"t","time":"{TIME}","c8y_Temperature":{{"T":{{"value":{celsius}}}}}}}"#
        );
        gateway.call("POST", "/measurement/measurements").body("application/json", body).await.expect(201);
        let body = temperatures.receive().await.body;
        assert!(body.contains(&format!(r#"{{"value":{fahrenheit},"unit":"F"}}"#)), "{celsius} °C: {body}");
    }
    let iccid = r#""c8y_Sim":{"iccid":8949020000012345678}"#;
    let body = format!(r#"{{"source":{{"id":"{device}"}},"type":"sim","text":"x","time":"{TIME}",{iccid}}}"#);
    gateway.call("POST", "/event/events").body("application/json", body).await.expect(201);
    let body = sites.receive().await.body;
    assert!(body.contains(iccid) && body.contains(r#""site":"north""#), "{body}");
}
