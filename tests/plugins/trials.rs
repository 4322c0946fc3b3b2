//! Trying plugins on the gateway before they are used (`docs/reference/plugins.md#try-a-plugin`).

use std::cell::Cell;

use serde_json::{Value, json};

use crate::harness::{
    Gateway, PASSWORD, TestRequest, alarm, component, event, eventually, measurement, measurement_subscription,
    object_subscription, operation, tenant_subscription, value_of,
};
use crate::plugins::registry::{PATH, upload};

/// A request to try version 1 of a plugin.
fn try_plugin(gateway: &Gateway, plugin: &str, body: &Value) -> TestRequest {
    gateway.post(&format!("{PATH}/{plugin}/versions/1/try"), body)
}

fn verdicts(report: &Value) -> Vec<&str> {
    report["results"].as_array().unwrap().iter().map(|one| one["verdict"].as_str().unwrap()).collect()
}

/// The field `name` of each result's message.
fn message_fields<'a>(report: &'a Value, name: &str) -> Vec<&'a str> {
    report["results"].as_array().unwrap().iter().map(|one| one["message"][name].as_str().unwrap_or("-")).collect()
}

pub(crate) fn sample_of_type(kind: &str) -> Value {
    json!({"body": {"source": {"id": "7"}, "type": kind, "time": "2026-11-30T00:00:00Z"}})
}

#[tokio::test]
async fn trial_reports_a_verdict_per_sample() {
    let gateway = Gateway::start().await;
    upload(&gateway, "by-type", &component("type-filter")).await.expect(201);
    // The filter treats unquoted text as one exact type, so these settings match only the type `1.50`.
    let messages: Vec<_> = ["1.50", "1.5", "1.50"].map(sample_of_type).into();
    let body = format!(r#"{{"settings":1.50,"messages":{}}}"#, json!(messages));
    let call = gateway.call("POST", &format!("{PATH}/by-type/versions/1/try")).body("application/json", body);
    let report = call.await.expect(200).json();
    assert_eq!(verdicts(&report), ["pass", "drop", "pass"]);
    for (name, value) in [
        ("plugin", json!("by-type")),
        ("version", json!(1)),
        ("world", json!("filter")),
        ("messages", json!(3)),
        ("tried", json!(3)),
        ("verdicts", json!({"pass": 2, "drop": 1, "fault": 0})),
    ] {
        assert_eq!(report[name], value, "{name}");
    }
    let first = &report["results"][0];
    let expected = json!({
        "api": "measurements", "action": "CREATE", "source": "7", "type": "1.50", "time": "2026-11-30T00:00:00Z"});
    assert_eq!(first["message"], expected);
    assert!(first["memoryBytes"].as_u64() >= Some(65_536), "{first}");
    assert_eq!(first["memoryBytes"], report["memoryBytes"]);
    let micros = |value: &Value| value["processorMicroseconds"].as_u64().unwrap();
    assert_eq!(report["results"].as_array().unwrap().iter().map(micros).sum::<u64>(), micros(&report));
    assert!(report.get("truncated").is_none());

    let nothing = try_plugin(&gateway, "by-type", &json!({"settings": 1, "messages": []})).await.expect(200).json();
    assert_eq!((&nothing["tried"], &nothing["results"]), (&json!(0), &json!([])));
    assert_eq!(gateway.metric("tidegate_plugin_messages_total").await, 0.0, "trials are not counted");
}

#[tokio::test]
async fn gateway_plugins_are_tried_from_the_cli() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    let subscription = gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    let id = subscription["id"].as_str().unwrap();
    for value in [10, 30, 50] {
        gateway.measure(&device, "t", value).await;
    }
    let above = |limit| json!({"value": "/c8y_Reading/R/value", "above": limit}).to_string();
    let lines = |out: &str| -> Vec<Value> { out.lines().map(|line| serde_json::from_str(line).unwrap()).collect() };
    let run = |arguments: &[&str], input: &str| gateway.run(&[&["plugin", "try"], arguments].concat(), input);

    let (succeeded, out, error) =
        run(&["threshold", "--settings", &above(20), "--subscription", id, "--last", "2"], "this is not read");
    assert!(succeeded && error == "0 drop, 0 fault, 2 pass\n", "{out}{error}");
    assert_eq!(lines(&out).iter().map(|line| &line["message"]["source"]).collect::<Vec<_>>(), [&device, &device]);
    let (succeeded, out, error) = run(&["threshold", "--settings", &above(20), "--subscription", id], "");
    assert!(succeeded && lines(&out)[0]["verdict"] == "drop" && error == "1 drop, 0 fault, 2 pass\n", "{out}{error}");

    // Samples and bare bodies are read from standard input, as when trying a file.
    let input = format!("{}\n\n{}\n", measurement("7", "t", 21), json!({"body": measurement("8", "t", 19)}));
    let (succeeded, out, error) = run(&["threshold", "--settings", &above(20)], &input);
    assert!(succeeded && error == "1 drop, 0 fault, 1 pass\n", "{out}{error}");
    assert_eq!(lines(&out).iter().map(|line| &line["message"]["source"]).collect::<Vec<_>>(), ["7", "8"]);
    let (succeeded, out, _) = run(&["--json", "threshold", "--settings", &above(20)], &input);
    assert!(succeeded && lines(&out)[0]["tried"] == 2, "{out}");

    // Payloads cannot control the terminal, and the output is still the same JSON.
    let kind = "\u{1b}[2J\u{9b}\u{202e}";
    std::fs::write(gateway.path("copy.wasm"), component("fragments-to-copy")).unwrap();
    for plugin in ["fragments-to-copy", "copy.wasm"] {
        let (_, out, error) =
            run(&[plugin, "--settings", r#"["a"]"#], &json!({"body": {"a": kind, "b": 1}}).to_string());
        assert!(!out.contains(['\u{1b}', '\u{9b}', '\u{202e}']), "{out:?}");
        assert!(lines(&out)[0].to_string().contains(&json!(kind).to_string()), "{out}{error}");
    }

    // A local file with the plugin's name takes precedence, unless an option such as `--version` implies the gateway's
    // plugin.
    std::fs::write(gateway.path("broken"), component("faulty/trap-third")).unwrap();
    upload(&gateway, "broken", &component("faulty/loop")).await.expect(201);
    let (succeeded, out, error) = run(&["broken"], &"{}\n".repeat(3));
    assert!(!succeeded && lines(&out)[2]["fault"]["kind"] == "trap", "{out}{error}");
    let (succeeded, out, error) = run(&["broken", "--version", "1"], "{}\n");
    assert!(!succeeded && lines(&out)[0]["fault"]["kind"] == "deadline", "{out}{error}");
    assert!(error.contains("tidegate: the plugin failed on 1 message"), "{error}");

    for (arguments, input, text) in [
        (&["threshold"][..], "{}\n", "settings: missing field `value`"),
        (&["threshold", "--settings", "{"], "", "EOF while parsing an object at line 1 column 1"),
        (&["threshold", "--world", "filter"], "", "--world and --config only apply to a plugin in a file"),
        (&["threshold", "--subscription", "Sub9"], "", "There is no subscription 'Sub9'"),
        (&["threshold", "--subscription", "99"], "", "Finding subscription"),
        (&["none"], "{}\n", "there is no file 'none', and no plugin of that name could be found on the gateway: "),
        (&["none", "--world", "filter"], "", "There is no plugin 'none'."),
        (&["broken", "--version", "9"], "{}\n", " (POST "),
        (&["threshold"], "{}\n5\n", "line 2: must be a JSON object"),
    ] {
        let (succeeded, out, error) = run(arguments, input);
        assert!(!succeeded && out.is_empty() && error.contains(text), "{arguments:?}: {out}{error}");
    }
}

#[tokio::test]
async fn transform_output_is_returned_unchanged() {
    let gateway = Gateway::start().await;
    upload(&gateway, "garbage", &component("faulty/garbage")).await.expect(201);
    let body = r#"{"settings":["c8y_T"],"messages":[{"api":"events","body":{"id":"1","c8y_T":1.50,"c8y_S":2}}]}"#;
    let path = format!("{PATH}/fragments-to-copy/versions/latest/try");
    let response = gateway.call("POST", &path).body("application/json", body).await.expect(200);
    let report = response.json();
    assert_eq!((&report["verdicts"], report.get("version")), (&json!({"shaped": 1, "fault": 0}), None), "{report}");
    assert!(response.text().contains(r#""c8y_T":1.50"#), "{report}");
    assert_eq!(report["results"][0]["body"].get("c8y_S"), None);
    let report = try_plugin(&gateway, "garbage", &json!({"messages": [sample_of_type("t")]})).await.expect(200).json();
    assert_eq!(report["results"][0]["base64"], "//4KCnsibm90IjogSlNPTg0KAA==");
}

#[tokio::test]
async fn trial_starts_with_fresh_state_and_leaves_live_state_alone() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    let settings = json!({"value": "/c8y_Reading/R/value", "band": 5});
    let mut subscription = measurement_subscription("Sub1", &device);
    subscription["tidegate"] = json!({"filters": [{"plugin": "deadband", "settings": settings}]});
    gateway.subscribe(&subscription).await;
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    let sample = |source: &str, value: u64| json!({"body": measurement(source, "t", value)});
    let body = json!({"settings": settings, "messages": [
        sample(&device, 10), sample(&device, 14), sample("99", 14), sample(&device, 16), sample(&device, 11)]});
    for (live, passes) in [(10, true), (14, false), (16, true)] {
        let report = gateway.post(&format!("{PATH}/deadband/versions/latest/try"), &body).await.expect(200).json();
        assert_eq!(verdicts(&report), ["pass", "drop", "pass", "pass", "drop"]);
        gateway.measure(&device, "t", live).await;
        if passes {
            assert_eq!(value_of(&consumer.receive().await.json()), live);
        }
    }
}

#[tokio::test]
async fn invalid_request_error_names_the_field() {
    let gateway = Gateway::with_config("[limits]\nbulk_bytes = 50000\n").await;
    upload(&gateway, "by-type", &component("type-filter")).await.expect(201);
    upload(&gateway, "cut", &component("fragments-to-copy")).await.expect(201);
    for (plugin, body, text) in [
        ("by-type", json!({}), "messages: is missing"),
        ("by-type", json!({"messages": {}}), "messages: must be a JSON array"),
        ("by-type", json!({"messages": [{}]}), "messages[0].body: is missing"),
        (
            "by-type",
            json!({"messages": [sample_of_type("t"), {"body": []}]}),
            "messages[1].body: must be a JSON object",
        ),
        ("by-type", json!({"messages": [{"body": {}, "api": "x"}]}), "messages[0].api: must be one of measurements"),
        ("by-type", json!({"messages": [], "subscription": "1"}), "messages: cannot be combined with 'subscription'"),
        ("by-type", json!({"messages": [], "last": 1}), "last: is only for 'subscription'"),
        ("by-type", json!({"messages": [], "world": "filter"}), "world: is not a known field"),
        ("by-type", json!({"subscription": true}), "subscription: must be an id"),
        ("cut", json!({"messages": [sample_of_type("t")]}), "settings: fragmentsToCopy: an array of names is expected"),
    ] {
        try_plugin(&gateway, plugin, &body).await.expect_error(422, text);
    }
    try_plugin(&gateway, "by-type", &json!([])).await.expect_error(400, "must be a JSON object");
    let many = json!({"settings": 1, "messages": vec![json!({"body": {}}); 1001]});
    try_plugin(&gateway, "by-type", &many).await.expect_error(422, "messages: has more than 1000 elements");
    let large = json!({"messages": [{"body": {"a": "x".repeat(50_000)}}]});
    try_plugin(&gateway, "by-type", &large).await.expect_error(413, "at most 50000 bytes");
    let path = |plugin: &str, version: &str| format!("{PATH}/{plugin}/versions/{version}/try");
    for (plugin, version, reason) in [
        ("by-type", "2", "no plugin 'by-type' in version 2"),
        ("by-type", "x", "version must be a number"),
        ("other", "latest", "no plugin 'other'"),
        ("type-filter", "1", "no plugin 'type-filter' in version 1"),
    ] {
        gateway.post(&path(plugin, version), &json!({"messages": []})).await.expect_error(404, reason);
    }
    try_plugin(&gateway, "by-type", &json!({"subscription": "1"})).await.expect_error(404, "Finding subscription");
}

/// A request to try the type filter on the last `last` stored objects that the subscription selects.
fn last_stored(subscription: &Value, last_stored: u64) -> Value {
    json!({"settings": 1, "subscription": subscription["id"], "last": last_stored})
}

// An invalid pointer in the plugin's interest is reported at configuration, rather than silently matching nothing.
#[tokio::test]
async fn invalid_json_pointer_is_reported() {
    let gateway = Gateway::start().await;
    upload(&gateway, "look", &component("faulty/pointers")).await.expect(201);
    let body = json!({"settings": "c8y_T/value", "messages": [sample_of_type("t")]});
    let text = "settings: `c8y_T/value` is not a JSON pointer: it does not start with a slash";
    try_plugin(&gateway, "look", &body).await.expect_error(422, text);
    let mut subscription = measurement_subscription("Sub1", &gateway.device("pump").await);
    subscription["tidegate"] = json!({"filters": [{"plugin": "look", "settings": "c8y_T/value"}]});
    let response = gateway.post("/notification2/subscriptions", &subscription).await;
    response.expect_error(422, "tidegate.filters[0].settings: `c8y_T/value` is not a JSON pointer");
}

// A plugin's verdicts must not depend on the batch size.
#[tokio::test]
async fn verdicts_that_differ_in_a_batch_are_reported() {
    let gateway = Gateway::start().await;
    upload(&gateway, "first", &component("faulty/first-alone")).await.expect(201);
    upload(&gateway, "keep", &component("faulty/keeper")).await.expect(201);
    let try_types = async |plugin: &str, types: &[&str]| {
        let messages: Vec<_> = types.iter().map(|kind| sample_of_type(kind)).collect();
        try_plugin(&gateway, plugin, &json!({"messages": messages})).await.expect(200).json()
    };
    let short = try_types("first", &["short", "t", "t"]).await;
    assert_eq!(short["verdicts"], json!({"pass": 3, "drop": 0, "fault": 0}), "each message passes on its own");
    assert_eq!(short["batch"]["fault"], "the plugin returned 1 results for 3 messages");
    let other = try_types("first", &["t", "t", "t"]).await;
    assert_eq!(other["batch"]["fault"], "message 2 gives drop in a batch, but pass on its own");
    // The trial splits batches as the gateway does, at 256 messages per call.
    let many = try_types("first", &["t"; 257]).await;
    assert_eq!(many["batch"]["fault"], "message 2 gives drop in a batch, but pass on its own");
    assert_eq!(try_types("first", &["t"]).await.get("batch"), None, "a single message is not tried as a batch");
    // A stateful plugin starts afresh for the batch run. A fault that kills the instance is reported only for its
    // message.
    let stateful = try_types("keep", &["t"; 300]).await;
    assert_eq!((&stateful["verdicts"]["pass"], stateful.get("batch")), (&json!(1), None), "{}", stateful["verdicts"]);
    let trapped = try_types("keep", &["t", "trap", "t"]).await;
    assert_eq!((&trapped["verdicts"]["fault"], trapped.get("batch")), (&json!(1), None), "{trapped}");
}

#[tokio::test]
async fn plugin_log_is_included_in_the_results() {
    let gateway = Gateway::start().await;
    let text = "({ type }) => {
        if (type === 'loud') for (let n = 0; n < 30; n++) console.debug('ä'.repeat(400));
        console.error(`it is ${type}`);
        if (type === 'bad') throw new Error('that is bad');
        return true;
    }";
    let upload = gateway.call("POST", &format!("{PATH}?name=talk&world=filter")).body("text/javascript", text);
    upload.await.expect(201);
    let messages = ["t", "bad", "loud"].map(sample_of_type);
    let body = json!({"messages": messages});
    let report = try_plugin(&gateway, "talk", &body).await.expect(200).json();
    let log = |at: usize| &report["results"][at]["log"];
    assert_eq!(*log(0), json!([{"level": "error", "text": "it is t"}]));
    assert_eq!(*log(1), json!([{"level": "error", "text": "it is bad"}]), "a failing call's log is included too");
    let lines = log(2).as_array().unwrap();
    assert_eq!((lines.len(), lines[0]["level"].as_str()), (20, Some("debug")), "{report}");
    assert_eq!(lines[0]["text"], "ä".repeat(256), "lines are truncated to 512 bytes");
}

#[tokio::test]
async fn trial_uses_the_stored_objects_that_a_subscription_selects() {
    let gateway = Gateway::start().await;
    let (pump, valve) = (gateway.device("pump").await, gateway.device("valve").await);
    let child = json!({"managedObject": {"id": valve}});
    gateway.post(&format!("/inventory/managedObjects/{pump}/childDevices"), &child).await.expect(201);
    upload(&gateway, "by-type", &component("type-filter")).await.expect(201);
    let post = async |path: &str, object: Value| -> String {
        gateway.post(path, &object).await.expect(201).json()["id"].as_str().unwrap().to_owned()
    };
    let mut measured = Vec::new();
    for (minute, kind) in [(3, "1"), (1, "2"), (2, "1")] {
        let mut object = measurement(&pump, kind, 1);
        object["time"] = json!(format!("2026-03-01T12:0{minute}:00.000Z"));
        measured.push((minute, post("/measurement/measurements", object).await));
    }
    measured.sort_unstable();
    let measured: Vec<_> = measured.into_iter().map(|(_, id)| id).collect();
    let valve_measurement = post("/measurement/measurements", measurement(&valve, "1", 1)).await;
    let event_of_valve = post("/event/events", event(&valve, "1", "x")).await;
    let alarm_of_pump = post("/alarm/alarms", alarm(&pump, "2", "MAJOR")).await;
    let operation_of_pump = post("/devicecontrol/operations", operation(&pump)).await;

    let pump_subscription = gateway.subscribe(&measurement_subscription("Sub1", &pump)).await;
    let report = try_plugin(&gateway, "by-type", &last_stored(&pump_subscription, 1000)).await.expect(200).json();
    assert_eq!(
        (message_fields(&report, "id"), verdicts(&report)),
        (measured.iter().map(String::as_str).collect(), vec!["drop", "pass", "pass"])
    );
    let report = try_plugin(&gateway, "by-type", &last_stored(&pump_subscription, 1)).await.expect(200).json();
    assert_eq!(message_fields(&report, "id"), [&measured[2]], "the newest by time");

    // An object's subscription selects its own data in time order, and its children's data for the APIs that support
    // children.
    let everything = gateway.subscribe(&object_subscription("Sub2", &pump, &["*"])).await;
    let report = try_plugin(&gateway, "by-type", &last_stored(&everything, 1000)).await.expect(200).json();
    let ids = message_fields(&report, "id");
    let mut expected = measured.clone();
    expected.extend([event_of_valve.clone(), alarm_of_pump.clone()]);
    assert_eq!(ids[..5], expected, "{report}");
    assert!(ids[5..].contains(&&*operation_of_pump) && ids[5..].contains(&&*pump) && ids.len() == 7, "{ids:?}");
    assert!(!ids.contains(&&*valve_measurement));
    let object = report["results"].as_array().unwrap().iter().find(|one| one["message"]["id"] == *pump).unwrap();
    assert_eq!((&object["message"]["api"], &object["message"]["action"]), (&json!("managedobjects"), &json!("UPDATE")));

    let tenant_wide =
        gateway.subscribe(&tenant_subscription("Sub3", &["managedobjects", "events", "measurements"])).await;
    let report = try_plugin(&gateway, "by-type", &last_stored(&tenant_wide, 1000)).await.expect(200).json();
    let ids = message_fields(&report, "id");
    assert_eq!(ids.len(), 7, "{report}");
    assert!(ids.contains(&&*valve_measurement) && ids.contains(&&*valve) && !ids.contains(&&*alarm_of_pump), "{ids:?}");
    let report = try_plugin(&gateway, "by-type", &json!({"settings": 1, "subscription": tenant_wide["id"]})).await;
    assert_eq!(report.expect(200).json()["messages"], 7);
    for last in [json!(0), json!(1001), json!("1"), json!(1.5)] {
        let body = json!({"subscription": tenant_wide["id"], "last": last});
        try_plugin(&gateway, "by-type", &body).await.expect_error(422, "last: must be a number from 1 to 1000");
    }
}

#[tokio::test]
async fn trials_require_roles_and_are_per_tenant() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    upload(&gateway, "by-type", &component("type-filter")).await.expect(201);
    let subscription = gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    gateway.add_user("edge", "author", "ROLE_TIDEGATE_PLUGIN_ADMIN").await;
    gateway.add_user("edge", "subscriber", "ROLE_NOTIFICATION_2_ADMIN").await;
    let both = "ROLE_TIDEGATE_PLUGIN_ADMIN,ROLE_NOTIFICATION_2_ADMIN";
    gateway.add_user("edge", "both", both).await;
    gateway.add_user("edge", "reader", &format!("{both},ROLE_MEASUREMENT_READ")).await;
    let other = gateway.tenant("plant1").await;
    let samples = json!({"settings": 1, "messages": [sample_of_type("1")]});
    let stored = last_stored(&subscription, 10);
    for (user, samples_status, stored_status) in [
        ("edge/author", 200, 403),
        ("edge/subscriber", 403, 403),
        ("edge/both", 200, 403),
        ("edge/reader", 200, 200),
        (&other, 404, 404),
    ] {
        for (body, code) in [(&samples, samples_status), (&stored, stored_status)] {
            assert_eq!(try_plugin(&gateway, "by-type", body).user(user, PASSWORD).await.status, code, "{user} {body}");
        }
    }
}

#[tokio::test]
async fn faulty_plugins_are_tried_without_harm() {
    // Filling the default amount of memory can take longer than the time limit.
    let gateway = Gateway::with_config("[plugins]\nmemory_bytes = 16777216\n").await;
    let device = gateway.device("pump").await;
    for name in ["loop", "memory", "huge", "wrong-length", "trap-third"] {
        upload(&gateway, name, &component(&format!("faulty/{name}"))).await.expect(201);
    }
    for (name, fault) in
        [("loop", "deadline"), ("memory", "memory"), ("huge", "memory"), ("wrong-length", "wrong_length")]
    {
        let report = try_plugin(&gateway, name, &json!({"messages": [sample_of_type("a"), sample_of_type("b")]}))
            .await
            .expect(200)
            .json();
        assert_eq!((verdicts(&report), &report["verdicts"]["fault"]), (vec!["fault"; 2], &json!(2)), "{name}");
        let reported = &report["results"][1]["fault"];
        assert!(
            reported["reason"].as_str().is_some_and(|reason| reason.starts_with("the plugin ")),
            "{name}: {reported}"
        );
        assert!(reported["kind"] == fault || name == "huge" && reported["kind"] == "output", "{name}: {reported}");
    }
    // After a fault the trial continues on a new instance, which counts from zero.
    let report =
        try_plugin(&gateway, "trap-third", &json!({"messages": vec![sample_of_type("a"); 6]})).await.expect(200).json();
    assert_eq!(verdicts(&report), ["pass", "pass", "fault", "pass", "pass", "fault"]);

    // A looping plugin runs until the trial's time limit, and does not block other requests.
    let endless = json!({"messages": vec![sample_of_type("a"); 1000]});
    let ended = Cell::new(false);
    let trial = async {
        let report = try_plugin(&gateway, "loop", &endless).await.expect(200).json();
        ended.set(true);
        report
    };
    let others = async {
        for value in 0..20 {
            gateway.measure(&device, "t", value).await;
        }
        let report =
            try_plugin(&gateway, "trap-third", &json!({"messages": [sample_of_type("a")]})).await.expect(200).json();
        assert_eq!(verdicts(&report), ["pass"], "concurrent trials are interleaved");
        assert!(!ended.get(), "other requests waited for the looping trial");
    };
    let (report, ()) = tokio::join!(trial, others);
    assert_eq!(report["truncated"], "the time limit of 10 s was reached");
    let tried = report["tried"].as_u64().unwrap();
    assert!((1..1000).contains(&tried) && verdicts(&report).len() as u64 == tried, "{tried}");
}

#[tokio::test]
async fn concurrent_trials_are_limited() {
    let gateway = Gateway::start().await;
    upload(&gateway, "loop", &component("faulty/loop")).await.expect(201);
    let body = json!({"messages": vec![sample_of_type("a"); 100]});
    let one = async || {
        let response = try_plugin(&gateway, "loop", &body).await;
        (response.status, response)
    };
    let responses = tokio::join!(one(), one(), one());
    let mut codes = [responses.0.0, responses.1.0, responses.2.0];
    codes.sort_unstable();
    assert_eq!(codes, [200, 200, 503]);
    for (status, response) in [responses.0, responses.1, responses.2] {
        if status == 503 {
            response.expect_error(503, "Too many plugin trials are running.");
        }
    }
    try_plugin(&gateway, "loop", &json!({"messages": []})).await.expect(200);
}

#[tokio::test]
async fn trial_results_and_inputs_are_limited_in_size() {
    let gateway = Gateway::builder().long_plugin_calls().start().await;
    let device = gateway.device("pump").await;
    let script = gateway.call("POST", &format!("{PATH}?name=long&world=transform"));
    script.body("text/javascript", "() => 'x'.repeat(1000000)").await.expect(201);
    // On a busy machine, the trial may hit its time limit first.
    let report = eventually("a trial that hits the size limit", async || {
        let report = try_plugin(&gateway, "long", &json!({"messages": vec![json!({"body": {}}); 100]})).await;
        Some(report.expect(200).json()).filter(|report| report["truncated"] != "the time limit of 10 s was reached")
    })
    .await;
    assert_eq!(
        (&report["truncated"], &report["tried"]),
        (&json!("the size limit of 16777216 bytes was reached"), &json!(17))
    );

    upload(&gateway, "by-type", &component("type-filter")).await.expect(201);
    let mut large = measurement(&device, "1", 1);
    large["note"] = json!("x".repeat(1_000_000));
    for _ in 0..17 {
        gateway.post_measurement(&large).await.expect(201);
    }
    let subscription = gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    let refused = try_plugin(&gateway, "by-type", &last_stored(&subscription, 17)).await;
    refused.expect_error(422, "last: the objects have more than 16777216 bytes, ask for fewer");
    let report = try_plugin(&gateway, "by-type", &last_stored(&subscription, 16)).await.expect(200).json();
    assert_eq!(report["verdicts"]["pass"], 16);
}
