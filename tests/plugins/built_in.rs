//! The built-in filters and transforms, `typeFilter`, `fragmentsToCopy`, and the format of outgoing bodies.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::harness::{
    Gateway, MockEndpoint, eventually, measurement, measurement_subscription, tenant_subscription, typed_subscription,
    value_of,
};
use crate::plugins::faults::start_with_faulty_plugin;

const PATH: &str = "/measurement/measurements";

// Two subscriptions with equal settings do not share plugin state.
#[tokio::test]
async fn built_in_filters_keep_state_per_source_and_subscription() {
    let gateway = Gateway::shared().await;
    let [one, two] = [gateway.device("one").await, gateway.device("two").await];
    let value = "/c8y_Reading/R/value";
    let filters = json!([
        {"plugin": "threshold", "settings": {"value": value, "above": 80, "hysteresis": 5}},
        {"plugin": "deadband", "settings": {"value": value, "band": 3}},
    ]);
    let mut consumers = Vec::new();
    for topic in ["Sub1", "Sub2"] {
        let mut subscription = tenant_subscription(topic, &["measurements"]);
        subscription["tidegate"] = json!({"filters": filters});
        let created = gateway.subscribe(&subscription).await;
        assert_eq!(created["tidegate"]["filters"], filters, "built-in plugins have no version");
        consumers.push(gateway.consumer(topic, "subA").await);
    }
    let measured = [
        (&one, 70, false),
        (&one, 81, true),
        (&two, 79, false),
        // The value falls by less than the hysteresis, and by no more than the deadband.
        (&one, 78, false),
        (&one, 77, true),
        (&two, 84, true),
        // The value falls by the full hysteresis, so the threshold applies again.
        (&one, 75, false),
        (&one, 79, false),
        (&two, 83, false),
        (&two, 90, true),
        (&one, 81, true),
    ];
    for (device, value, _) in measured {
        gateway.measure(device, "t", value).await;
    }
    for consumer in &mut consumers {
        for (device, value, _) in measured.iter().filter(|(_, _, passes)| *passes) {
            let body = consumer.receive().await.json();
            assert_eq!((&body["source"]["id"], value_of(&body)), (&json!(device), *value));
        }
        assert_eq!(consumer.drain().await, []);
    }
}

// `plugins.instances`: a subscription is rejected if its filter's state cannot be kept. Subscriptions that are already
// in the database keep working, and the log says which setting to raise.
#[tokio::test]
async fn stateful_filters_are_limited_by_plugin_instances() {
    const DEVICES: usize = 300;
    let mut gateway = Gateway::builder().env("TIDEGATE_PLUGINS__INSTANCES", &DEVICES.to_string()).start().await;
    // This version keeps its state in its instance.
    super::contract::upload_old(&gateway, "1.4.0", "deadband").await;
    let mut devices = Vec::new();
    for number in 0..=DEVICES {
        devices.push(gateway.device(&format!("pump{number}")).await);
    }
    let deadband = |device: &str| {
        let settings = json!({"value": "/c8y_Reading/R/value", "band": 0.5});
        let mut subscription = measurement_subscription("Sub1", device);
        subscription["tidegate"] = json!({"filters": [{"plugin": "old-deadband", "settings": settings}]});
        subscription
    };
    let (one_more, devices) = devices.split_last().unwrap();
    for device in devices {
        gateway.subscribe(&deadband(device)).await;
    }
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    let send = async |gateway: &Gateway, value: u64| {
        let all: Vec<_> = devices.iter().map(|device| measurement(device, "t", value)).collect();
        gateway.post(PATH, &json!({"measurements": all})).await.expect(201);
    };
    for value in [1, 1, 1, 2] {
        send(&gateway, value).await;
    }
    for at in 0..2 * DEVICES {
        let value = if at < DEVICES { 1 } else { 2 };
        assert_eq!(value_of(&consumer.receive().await.json()), value, "{at}: each value is delivered once per device");
    }
    assert_eq!(gateway.metric("tidegate_plugin_state_lost_total").await, 0.0);

    let refused = gateway.post("/notification2/subscriptions", &deadband(one_more)).await;
    let error = refused.expect_error(422, "tidegate.filters[0]: ");
    assert!(error.contains("at most 300 such plugins are allowed (plugins.instances)"), "{error}");
    let first_subscription = format!("/notification2/subscriptions?source={}", devices[0]);
    gateway.delete(&first_subscription).await.expect(204);
    gateway.subscribe(&deadband(one_more)).await;

    gateway.set_env("TIDEGATE_PLUGINS__INSTANCES", "30");
    gateway.restart().await;
    let mut consumer = gateway.reconnect("Sub1", "subA").await;
    send(&gateway, 3).await;
    for _ in 1..DEVICES {
        assert_eq!(value_of(&consumer.receive().await.json()), 3);
    }
    let warned = async || gateway.stderr().contains("raise plugins.instances to 300").then_some(());
    eventually("the warning", warned).await;
    gateway.post("/notification2/subscriptions", &deadband(&devices[0])).await.expect_error(422, "(plugins.instances)");
}

// Notifications 2.0, "Subscription filters": a single value, or an OData expression that uses only `or`. A value may be
// unquoted, as in the OpenAPI document.
#[tokio::test]
async fn type_filters_pass_matching_types() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    let mut consumers = Vec::new();
    for (topic, filter, expected) in [
        ("One", "'temperature'", &[1, 5][..]),
        ("Two", "'temperature' or 'pressure'", &[1, 2, 5]),
        ("Three", "'temperature' or 'pressure' or 'x y'", &[1, 2, 4, 5]),
        ("Bare", "temperature", &[1, 5]),
        ("None", "'Temperature'", &[]),
    ] {
        gateway.subscribe(&typed_subscription(topic, &device, filter)).await;
        consumers.push((topic, gateway.consumer(topic, "subA").await, expected));
    }
    for (value, kind) in [(1, "temperature"), (2, "pressure"), (3, "humidity"), (4, "x y"), (5, "temperature")] {
        gateway.measure(&device, kind, value).await;
    }
    for (topic, consumer, expected) in &mut consumers {
        let mut sentinel = measurement_subscription(topic, &gateway.device("sentinel").await);
        sentinel["subscriptionFilter"]["typeFilter"] = json!("'sentinel'");
        gateway.subscribe(&sentinel).await;
        gateway.measure(sentinel["source"]["id"].as_str().unwrap(), "sentinel", 99).await;
        for value in expected.iter().chain(&[99]) {
            assert_eq!(value_of(&consumer.receive().await.json()), *value, "{topic}");
        }
    }
}

// Notifications 2.0, "Subscription filters": typeFilter looks at "the original message's type". Objects without one do
// not match, and do not make the request fail.
#[tokio::test]
async fn objects_without_a_type_match_no_type_filter() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    let mut subscription = typed_subscription("Sub1", &device, "'c8y_Pump'");
    subscription["subscriptionFilter"]["apis"] = json!(["managedobjects"]);
    gateway.subscribe(&subscription).await;
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    let object = format!("/inventory/managedObjects/{device}");
    gateway.put(&object, &json!({"name": "no type"})).await.expect(200);
    gateway.put(&object, &json!({"type": "c8y_Pump"})).await.expect(200);
    gateway.put(&object, &json!({"type": null})).await.expect(200);
    gateway.put(&object, &json!({"type": "c8y_Pump", "name": "again"})).await.expect(200);
    gateway.delete(&object).await.expect(204);
    assert_eq!(consumer.receive().await.json()["type"], "c8y_Pump");
    assert_eq!(consumer.receive().await.json()["name"], "again");
    assert_eq!(consumer.receive().await.action, "DELETE", "a deletion is filtered by the object's last type");
}

// Notifications 2.0, "Creating subscriptions": "only a specific subset of the fragments". This is a projection, not a
// filter. Fields that are not fragments are kept.
#[tokio::test]
async fn fragments_to_copy_keeps_named_fragments_and_standard_fields() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    let mut subscription = measurement_subscription("Sub1", &device);
    subscription["subscriptionFilter"]["apis"] = json!(["measurements", "managedobjects"]);
    subscription["fragmentsToCopy"] = json!(["c8y_Reading", "c8y_Missing"]);
    gateway.subscribe(&subscription).await;
    let mut consumer = gateway.consumer("Sub1", "subA").await;

    let mut input = measurement(&device, "t", 1);
    input["c8y_Other"] = json!({"O": {"value": 2}});
    let posted = gateway.post_measurement(&input).await.expect(201).json();
    let mut expected = posted.clone();
    expected.as_object_mut().unwrap().remove("c8y_Other");
    assert_eq!(consumer.receive().await.json(), expected);

    let mut without_fragments = measurement(&device, "t", 1);
    without_fragments["c8y_Other"] = without_fragments["c8y_Reading"].take();
    without_fragments.as_object_mut().unwrap().remove("c8y_Reading");
    gateway.post_measurement(&without_fragments).await.expect(201);
    let bare = consumer.receive().await.json();
    let mut names: Vec<_> = bare.as_object().unwrap().keys().map(String::as_str).collect();
    names.sort_unstable();
    assert_eq!(names, ["id", "self", "source", "time", "type"], "sent although no fragment is left");

    gateway
        .put(&format!("/inventory/managedObjects/{device}"), &json!({"type": "c8y_Pump", "c8y_X": {}}))
        .await
        .expect(200);
    let updated = consumer.receive().await;
    assert_eq!(updated.action, "UPDATE");
    let body = updated.json();
    assert_eq!((&body["id"], &body["name"], &body["type"]), (&json!(device), &json!("pump"), &json!("c8y_Pump")));
    assert_eq!((body.get("c8y_X"), body.get("c8y_IsDevice")), (None, None));
    gateway.delete(&format!("/inventory/managedObjects/{device}")).await.expect(204);
    assert_eq!(consumer.receive().await.json(), json!({"id": device}));
}

// Notifications 2.0, "Topics and subscriptions": "multiple subscriptions can forward messages to the same topic", each
// with its own transform.
#[tokio::test]
async fn overlapping_subscriptions_each_produce_a_message() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    let mut device_subscription = typed_subscription("Sub1", &device, "'t'");
    device_subscription["fragmentsToCopy"] = json!(["c8y_A"]);
    gateway.subscribe(&device_subscription).await;
    gateway
        .subscribe(&json!({
            "context": "tenant", "subscription": "Sub1", "fragmentsToCopy": ["c8y_B"],
            "subscriptionFilter": {"apis": ["measurements"]},
        }))
        .await;
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    let mut input = measurement(&device, "t", 1);
    input["c8y_A"] = json!({"A": {"value": 1}});
    input["c8y_B"] = json!({"B": {"value": 2}});
    let posted = gateway.post_measurement(&input).await.expect(201).json();
    let frames = consumer.take(2).await;
    assert_ne!(frames[0].ack, frames[1].ack);
    assert!(frames[0].message_id() < frames[1].message_id());
    let mut kept: Vec<String> = Vec::new();
    for frame in &frames {
        let body = frame.json();
        assert_eq!(body["id"], posted["id"]);
        kept.extend(body.as_object().unwrap().keys().filter(|name| name.starts_with("c8y_")).cloned());
        consumer.ack(frame).await;
    }
    kept.sort_unstable();
    assert_eq!(kept, ["c8y_A", "c8y_B"]);
    gateway.measure(&device, "u", 7).await;
    let other = consumer.receive().await;
    assert_eq!((other.json()["type"].as_str(), other.json().get("c8y_A")), (Some("u"), None));
    gateway.measure(&device, "t", 8).await;
    assert_eq!(consumer.take(2).await.len(), 2);
}

// Notifications 2.0, "Notification message header and content": UTF-8 text after a blank line. The body must be a
// single line, because clients split at every Unicode line break. The decoded text is unchanged.
#[tokio::test]
async fn body_is_always_a_single_line() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Plain", &device)).await;
    let mut projected = measurement_subscription("Projected", &device);
    projected["fragmentsToCopy"] = json!(["note"]);
    gateway.subscribe(&projected).await;
    let mut consumers = [gateway.consumer("Plain", "subA").await, gateway.consumer("Projected", "subA").await];
    let text = "a\u{2028}b\u{2029}c\u{85}d\u{b}e\u{c}f\u{1c}g\u{1d}h\u{1e}i\u{7f}j\u{feff}k ä 😀 \\ \" \n\r\t";
    let escaped: String = text
        .chars()
        .map(|character| match character {
            '"' => "\\\"".to_owned(),
            '\\' => "\\\\".to_owned(),
            control if control < ' ' => format!("\\u{:04x}", control as u32),
            other => other.to_string(),
        })
        .collect();
    // The request escapes only what JSON requires, and spans several lines.
    let raw = format!(
        "\u{20}{{\r\n\t\"source\" : {{ \"id\" : \"{device}\" }},\n\"type\":\"t\",\n\"time\":\"2026-03-01T12:00:00Z\",\n\
         \"note\": {{\n\"text\": \"{escaped}\",\n\"a\u{2028}b\": [ 1 ,\n 2 ]\n}}\n}}\r\n"
    );
    gateway.call("POST", PATH).body("application/json", raw).await.expect(201);
    for consumer in &mut consumers {
        let frame = consumer.receive().await;
        let is_line_break =
            |character: char| character < ' ' || matches!(character, '\u{85}' | '\u{2028}' | '\u{2029}');
        assert!(!frame.body.contains(is_line_break), "{:?}", frame.body);
        assert_eq!(frame.json()["note"]["text"], text);
        assert_eq!(frame.json()["note"]["a\u{2028}b"], json!([1, 2]));
        assert!(frame.body.contains("\\u2028") && frame.body.contains("\\u0085"), "{}", frame.body);
    }
    let listed = gateway.get(&format!("{PATH}?source={device}")).await.expect(200).json();
    assert_eq!(listed["measurements"][0]["note"]["text"], text);
}

// The transform copies text, so it preserves key order and the digits of numbers.
#[tokio::test]
async fn key_order_and_number_text_are_preserved() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Plain", &device)).await;
    let mut projected = measurement_subscription("Projected", &device);
    projected["fragmentsToCopy"] = json!(["zeta", "c8y_N", "alpha"]);
    gateway.subscribe(&projected).await;
    let mut consumers = [gateway.consumer("Plain", "subA").await, gateway.consumer("Projected", "subA").await];
    let fragments = r#""zeta":{"y":{"value":1.0e5},"x":{"value":12345678901234567890.123},"b":-0.0,"a":1E400}"#;
    let more = r#""c8y_N":{"n":{"value":1.10,"unit":"C"}},"alpha":[1e-7,0.1000,100]"#;
    let body = format!(
        r#"{{{fragments},"type":"t","drop":1,"time":"2026-03-01T12:00:00.0000000Z","source":{{"id":"{device}"}},{more}}}"#
    );
    gateway.call("POST", PATH).body("application/json", body).await.expect(201);
    for (consumer, dropped) in consumers.iter_mut().zip([false, true]) {
        let body = consumer.receive().await.body;
        assert!(body.contains(fragments), "{body}");
        assert!(body.contains(more), "{body}");
        assert_eq!(body.contains("\"drop\""), !dropped);
        let position_of = |text: &str| body.find(text).unwrap_or_else(|| panic!("no {text} in {body}"));
        assert!(
            position_of("\"zeta\"") < position_of("\"type\"") && position_of("\"type\"") < position_of("\"c8y_N\""),
            "{body}"
        );
        assert!(body.contains(r#""time":"2026-03-01T12:00:00.000Z""#), "{body}");
    }
}

#[tokio::test]
async fn subscriptions_filter_correctly_with_few_instances() {
    // Fewer instances than distinct settings, so instances are evicted and recreated.
    let gateway = Gateway::with_config("[plugins]\ninstances = 8").await;
    let device = gateway.device("pump").await;
    for number in 0..64 {
        gateway
            .subscribe(&typed_subscription(&format!("Sub{number}"), &device, &format!("'t{number}' or 'all'")))
            .await;
    }
    let mut consumers = Vec::new();
    for number in 0..64 {
        consumers.push(gateway.consumer(&format!("Sub{number}"), "subA").await);
    }
    let all: Vec<Value> = (0..64)
        .map(|number| measurement(&device, &format!("t{number}"), number))
        .chain([measurement(&device, "all", 99)])
        .collect();
    gateway.post(PATH, &json!({"measurements": all})).await.expect(201);
    for (number, consumer) in (0..64).zip(&mut consumers) {
        assert_eq!(value_of(&consumer.receive().await.json()), number);
        assert_eq!(value_of(&consumer.receive().await.json()), 99);
    }
}

// Notifications 2.0: "If the notification is binary data or includes binary data then it will be Base64-encoded."
#[tokio::test]
async fn binary_output_is_base64_in_frames_and_raw_in_pushes() {
    const BINARY_OUTPUT: &[u8] = b"\xff\xfe\n\n{\"not\": JSON\r\n\0";
    let push = "[push]\nallowed_networks = '127.0.0.1'\n";
    let (gateway, _components) = start_with_faulty_plugin("fragments-to-copy", "garbage", push).await;
    let device = gateway.device("pump").await;
    let mut subscription = measurement_subscription("Sub1", &device);
    subscription["fragmentsToCopy"] = json!(["c8y_Reading"]);
    gateway.subscribe(&subscription).await;
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    let mut endpoint = MockEndpoint::start().await;
    let pushed = json!({"subscription": "Sub1", "subscriber": "subB", "push": {"uri": endpoint.url("/in")}});
    gateway.post("/tidegate/v1/consumers", &pushed).await.expect(201);
    gateway.measure(&device, "t", 1).await;

    let frame = consumer.receive().await;
    assert_eq!(frame.headers[0], "content-transfer-encoding:base64");
    assert_eq!(STANDARD.decode(&frame.body).unwrap(), BINARY_OUTPUT);
    assert!(frame.message_id() > 0);
    let request = endpoint.next().await;
    assert_eq!(request.header("content-type"), "application/octet-stream");
    assert_eq!(request.body, BINARY_OUTPUT);
}

#[tokio::test]
async fn filters_for_readings_pass_alarms() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("freezer").await;
    let fence =
        json!({"latitude": "lat", "longitude": "lon", "circle": {"lat": 0, "lng": 0, "meters": 1}, "pass": "inside"});
    // The messages are a reading of another value, an event, an alarm and its clearing.
    let cases = [
        ("threshold", json!({"value": "t", "above": 1}), "events alarms alarms"),
        ("threshold", json!({"value": "t", "above": 1, "missing": "drop"}), ""),
        ("geofence", fence, "events alarms alarms"),
        ("deadband", json!({"value": "t", "band": 1}), "events alarms alarms"),
        ("deadband", json!({"value": "t", "band": 1, "missing": "pass"}), "measurements events alarms alarms"),
        ("dedup", json!({"key": ["source", "type", "time"]}), "measurements events alarms alarms"),
        ("rate-limit", json!({"seconds": 3600}), "measurements alarms alarms"),
        ("rate-limit", json!({"seconds": 3600, "limitAlarms": true}), "measurements"),
        ("sampling", json!({"every": 10}), "measurements alarms alarms"),
        ("sampling", json!({"share": 0}), "alarms alarms"),
    ];
    let mut consumers = Vec::new();
    for (index, (plugin, settings, _)) in cases.iter().enumerate() {
        let topic = format!("Sub{index}");
        let mut subscription = tenant_subscription(&topic, &["measurements", "events", "alarms"]);
        subscription["tidegate"] = json!({"filters": [{"plugin": plugin, "settings": settings}]});
        gateway.subscribe(&subscription).await;
        consumers.push(gateway.consumer(&topic, "subA").await);
    }
    let time = gateway.measure(&device, "other", 1).await["time"].take();
    let mut object = json!({"source": {"id": device}, "type": "warm", "time": time, "text": "Too warm"});
    gateway.post("/event/events", &object).await.expect(201);
    object["severity"] = "MAJOR".into();
    let alarm = gateway.post("/alarm/alarms", &object).await.expect(201).json();
    let alarm_path = format!("/alarm/alarms/{}", alarm["id"].as_str().unwrap());
    gateway.put(&alarm_path, &json!({"status": "CLEARED"})).await.expect(200);

    for ((plugin, settings, expected), consumer) in cases.iter().zip(&mut consumers) {
        let mut frames = consumer.take(expected.split_whitespace().count()).await;
        frames.extend(consumer.drain().await);
        let apis: Vec<_> = frames.iter().map(|frame| frame.description.split('/').nth(2).unwrap()).collect();
        assert_eq!(apis.join(" "), *expected, "{plugin} {settings}");
    }
}
