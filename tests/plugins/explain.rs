//! The explain API and command, which show how a subscription would process a message.

use serde_json::{Value, json};

use crate::harness::{
    Gateway, PASSWORD, TestRequest, alarm, component, event, eventually, measurement, measurement_subscription,
    object_subscription, operation, tenant_subscription, typed_subscription, value_of,
};
use crate::plugins::registry::upload;
use crate::plugins::trials::sample_of_type;

fn explain(gateway: &Gateway, subscription: &Value, message: &Value) -> TestRequest {
    let id = subscription["id"].as_str().unwrap();
    gateway.post(&format!("/tidegate/v1/subscriptions/{id}/explain"), message)
}

#[tokio::test]
async fn explain_traces_a_message_to_its_frame() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    let mut spec = typed_subscription("Sub1", &device, "'t'");
    spec["fragmentsToCopy"] = json!(["c8y_Reading"]);
    let subscription = gateway.subscribe(&spec).await;
    let message = json!({"body": measurement(&device, "t", 21)});

    let explained = explain(&gateway, &subscription, &message).await.expect(200).json();
    assert_eq!(explained["index"], json!({"types": ["measurements"]}));
    let steps: Vec<_> =
        explained["steps"].as_array().unwrap().iter().map(|step| (&step["plugin"], &step["verdict"])).collect();
    assert_eq!(steps, [(&json!("type-filter"), &json!("pass")), (&json!("fragments-to-copy"), &json!("shaped"))]);
    assert_eq!((&explained["outcome"], &explained["instances"]), (&json!("forwarded"), &json!("fresh")));
    assert_eq!(explained["frames"][0]["headers"], json!([format!("/edge/measurements/{device}"), "CREATE"]));
    assert_eq!(
        (&explained["wanted"], &explained["fits"]),
        (&json!(false), &json!(true)),
        "the topic has no consumer yet"
    );
    assert_eq!(value_of(&explained["body"]), 21);
    assert_eq!(explained["topic"]["name"], "Sub1");

    // The explanation matches what is actually delivered.
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    gateway.measure(&device, "t", 21).await;
    let frame = consumer.receive().await;
    let explained = explain(&gateway, &subscription, &json!({"body": frame.json()})).await.expect(200).json();
    assert_eq!((&explained["body"], &explained["wanted"]), (&frame.json(), &json!(true)));
    assert_eq!(explained["topic"]["consumers"][0]["name"], "subA");
    let (dropped, message) = ("dropped", json!({"body": measurement(&device, "u", 21)}));
    let explained = explain(&gateway, &subscription, &message).await.expect(200).json();
    assert_eq!((&explained["outcome"], &explained["frames"]), (&json!(dropped), &json!([])));
    assert_eq!(explained["steps"].as_array().unwrap().len(), 1);
    assert!(explained.get("body").is_none());
    eventually("nothing was sent", async || (gateway.metric("tidegate_backlog_messages").await == 0.0).then_some(()))
        .await;
}

#[tokio::test]
async fn explain_says_why_the_index_does_not_match() {
    let gateway = Gateway::start().await;
    let (pump, valve) = (gateway.device("pump").await, gateway.device("valve").await);
    let child = json!({"managedObject": {"id": valve}});
    gateway.post(&format!("/inventory/managedObjects/{pump}/childDevices"), &child).await.expect(201);
    let subscription = gateway.subscribe(&object_subscription("Sub1", &pump, &["events", "eventsWithChildren"])).await;
    let message_for = |api: &str, source: &str| json!({"api": api, "source": source, "body": {}});
    for (message, types, reason) in [
        (message_for("events", &pump), json!(["events", "eventsWithChildren"]), ""),
        (message_for("events", &valve), json!(["eventsWithChildren"]), ""),
        (message_for("events", "99"), json!([]), "its source '99' is neither the subscription's source"),
        (message_for("alarms", &valve), json!([]), "and the filter does not name 'alarmsWithChildren'"),
        (message_for("measurements", &pump), json!([]), "does not name 'measurements'"),
    ] {
        let explained = explain(&gateway, &subscription, &message).await.expect(200).json();
        assert_eq!(explained["index"]["types"], types, "{message}");
        let actual_reason = explained["index"]["reason"].as_str().unwrap_or_default();
        assert!(
            actual_reason.contains(reason) && actual_reason.is_empty() == reason.is_empty(),
            "{message}: {actual_reason}"
        );
        assert_eq!(explained["outcome"] == "not-selected", !reason.is_empty());
        assert_eq!(explained["frames"].as_array().unwrap().len(), types.as_array().unwrap().len());
    }
    explain(&gateway, &subscription, &json!({"body": {}, "api": "x"})).await.expect_error(422, "api: must be one of");
    explain(&gateway, &json!({"id": "99"}), &sample_of_type("t")).await.expect_error(404, "Finding subscription");
}

#[tokio::test]
async fn explain_shows_the_outcome_of_a_plugin_fault() {
    let gateway = Gateway::with_config("[plugins]\nquarantine_faults = 1\n").await;
    let device = gateway.device("pump").await;
    upload(&gateway, "loop", &component("faulty/loop")).await.expect(201);
    for (number, (on_fault, outcome)) in
        [("drop", "dropped"), ("pass", "forwarded"), ("hold", "held")].into_iter().enumerate()
    {
        let mut subscription = measurement_subscription(&format!("Sub{number}"), &device);
        subscription["tidegate"] = json!({"filters": [{"plugin": "loop"}], "onFault": on_fault});
        let subscription = gateway.subscribe(&subscription).await;
        let explained = explain(&gateway, &subscription, &json!({"body": measurement(&device, "t", 1)})).await;
        let explained = explained.expect(200).json();
        assert_eq!((&explained["onFault"], &explained["outcome"]), (&json!(on_fault), &json!(outcome)));
        let step = &explained["steps"][0];
        assert_eq!((&step["version"], &step["fault"]["kind"]), (&json!(1), &json!("deadline")), "{step}");
        if on_fault == "hold" {
            assert_eq!(explained["waits"], false);
            let _consumer = gateway.consumer("Sub2", "subA").await;
            gateway.measure(&device, "t", 1).await;
            let explained = explain(&gateway, &subscription, &json!({"body": measurement(&device, "t", 2)})).await;
            let explained = explained.expect(200).json();
            assert_eq!(explained["waits"], true);
            let fault = json!({
                "kind": "quarantined", "reason": "the plugin is in quarantine: the plugin exceeded its time limit"});
            assert_eq!(explained["steps"][0]["fault"], fault, "the engine does not call a quarantined plugin");
        }
    }
}

#[tokio::test]
async fn explain_reports_oversized_frames_and_exceeded_quotas() {
    let gateway = Gateway::with_config("[limits]\nframe_bytes = 70000\n[backlog]\nquota_bytes = 65536\n").await;
    let device = gateway.device("pump").await;
    let subscription = gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    for (bytes, outcome, fits) in
        [(1000, "forwarded", true), (66_000, "forwarded", false), (80_000, "too-large", false)]
    {
        let mut body = measurement(&device, "t", 1);
        body["note"] = json!("x".repeat(bytes));
        let explained = explain(&gateway, &subscription, &json!({"body": body})).await.expect(200).json();
        assert_eq!((&explained["outcome"], &explained["fits"]), (&json!(outcome), &json!(fits)), "{bytes}");
        assert!(explained["frames"][0]["bytes"].as_u64() > Some(bytes as u64));
    }
}

#[tokio::test]
async fn explain_requires_a_role_and_is_tenant_scoped() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    let subscription = gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    gateway.add_user("edge", "author", "ROLE_TIDEGATE_PLUGIN_ADMIN").await;
    gateway.add_user("edge", "subscriber", "ROLE_NOTIFICATION_2_ADMIN").await;
    let other = gateway.tenant("plant1").await;
    for (user, code) in [("edge/author", 403), ("edge/subscriber", 200), (&other, 404)] {
        let call = explain(&gateway, &subscription, &sample_of_type("t")).user(user, PASSWORD);
        assert_eq!(call.await.status, code, "{user}");
    }
}

#[tokio::test]
async fn explain_command_prints_each_step() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    upload(&gateway, "hot", &component("threshold")).await.expect(201);
    let mut spec = typed_subscription("Sub1", &device, "'t'");
    spec["tidegate"] = json!({
        "filters": [{"plugin": "hot", "settings": {"value": "/c8y_Reading/R/value", "above": 20}}],
        "transforms": [{"plugin": "unit-conversion", "settings": {"series": "/c8y_Reading/R", "factor": 2, "unit": "u"}}]});
    let subscription = gateway.subscribe(&spec).await;
    let id = subscription["id"].as_str().unwrap();
    let run = |message: &Value| gateway.run(&["plugin", "explain", id], &format!("{message:#}\n"));
    let (succeeded, out, error) = run(&measurement(&device, "t", 21));
    assert!(succeeded, "{error}");
    let lines: Vec<&str> = out.lines().collect();
    assert_eq!(lines.len(), 9, "{out}");
    for (line, (start, end)) in lines.iter().zip([
        ("message: measurements CREATE of ", "Z"),
        ("selected: as measurements", ""),
        ("filter type-filter: pass (", " µs)"),
        ("filter hot 1: pass (", " µs)"),
        ("transform unit-conversion: shaped (", " µs)"),
        ("outcome: forwarded", ""),
        ("body: {", "}"),
        ("frame: /edge/measurements/", " bytes"),
        ("queue Sub1: not stored: the queue has no consumer", ""),
    ]) {
        assert!(line.starts_with(start) && line.ends_with(end), "{line}");
    }
    assert!(lines[6].contains("\"value\":42") && lines[7].contains(&format!("/{device} CREATE, ")), "{out}");
    let (_, out, _) = run(&json!({"body": measurement(&device, "t", 19)}));
    assert!(out.contains("filter hot 1: drop (") && out.ends_with("outcome: dropped\n"), "{out}");
    let (succeeded, out, _) = gateway.run(&["explain"], &measurement(&device, "u", 21).to_string());
    assert!(succeeded && out.starts_with(&format!("subscription {id} to the queue Sub1:\nmessage: ")), "{out}");
    assert!(
        out.contains("filter type-filter: drop (") && out.contains(", because it requires the type 't'\n"),
        "{out}"
    );
    let (succeeded, _, error) = gateway.run(&["explain", "--queue", "Sub2"], "{}");
    assert!(!succeeded && error.contains("no subscription could forward the message"), "{error}");
    let (succeeded, _, error) = gateway.run(&["explain", id], "{\"body\":5}");
    assert!(!succeeded && error.starts_with("tidegate: body: must be a JSON object"), "{error}");
    assert!(error.ends_with(": 422 Unprocessable Entity)\n"), "{error}");
    let saved =
        json!({"measurements": [measurement(&device, "t", 21), measurement(&device, "u", 21)], "statistics": {}});
    let (succeeded, out, _) = gateway.run(&["explain", id], &format!("{saved:#}"));
    assert!(succeeded && out.matches("outcome: ").count() == 2 && out.contains("outcome: dropped"), "{out}");
    let (_, out, _) = run(&json!({"source": "99", "body": {}}));
    assert!(out.contains("validated: no, ") && out.contains("selected: no, its source '99' is neither"), "{out}");
    let (succeeded, out, _) = gateway.run(&["plugin", "explain", id, "--json"], "{}");
    assert!(succeeded && serde_json::from_str::<Value>(&out).unwrap()["outcome"] == "refused", "{out}");
    let (succeeded, _, error) = gateway.run(&["plugin", "explain", id], "\n");
    assert!(!succeeded && error.contains("standard input is empty"), "{error}");
    let (succeeded, _, error) = gateway.run(&["plugin", "explain", id], "none");
    assert!(!succeeded && error.contains("must be a JSON object"), "{error}");
}

#[tokio::test]
async fn explain_rejects_a_message_exactly_as_its_api_does() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    let subscription = gateway.subscribe(&tenant_subscription("Sub1", &["measurements"])).await;
    let with_field = |mut body: Value, field: &str, value: Value| {
        body[field] = value;
        body
    };
    let text_value = with_field(measurement(&device, "t", 1), "c8y_T", json!({"T": {"value": "25"}}));
    let tasmota = json!({"Time": "2026-11-01T12:00:00", "AM2301": {"Temperature": 21.5}});
    let with_serial = json!({"externalIds": [{"type": "c8y_Serial", "externalId": "P-1"}]});
    for (api, path, valid, invalid) in [
        (
            "measurements",
            "/measurement/measurements",
            measurement(&device, "t", 1),
            [text_value.clone(), tasmota, measurement("99", "t", 1)],
        ),
        (
            "events",
            "/event/events",
            event(&device, "t", "x"),
            [
                measurement(&device, "t", 1),
                with_field(event(&device, "t", "x"), "time", json!("noon")),
                event("99", "t", "x"),
            ],
        ),
        (
            "alarms",
            "/alarm/alarms",
            alarm(&device, "t", "MAJOR"),
            [event(&device, "t", "x"), alarm(&device, "t", "LOUD"), alarm("99", "t", "MAJOR")],
        ),
        (
            "operations",
            "/devicecontrol/operations",
            operation(&device),
            [json!({}), operation("pump"), operation("99")],
        ),
        (
            "managedobjects",
            "/inventory/managedObjects",
            with_serial.clone(),
            [json!({"name": {}}), json!({"creationTime": "noon"}), with_serial],
        ),
    ] {
        let explained = async |body: &Value| {
            explain(&gateway, &subscription, &json!({"api": api, "body": body})).await.expect(200).json()
        };
        let before = explained(&valid).await;
        let stored = gateway.post(path, &valid).await.expect(201).json();
        for body in &invalid {
            let (explained, response) = (explained(body).await, gateway.post(path, body).await);
            let error = response.json();
            let refusal = json!({"status": response.status, "error": error["error"], "message": error["message"]});
            assert_eq!((&explained["outcome"], &explained["refusal"]), (&json!("refused"), &refusal), "{body}");
            assert_eq!((&explained["steps"], &explained["frames"]), (&json!([]), &json!([])));
        }
        for accepted in [before, explained(&stored).await] {
            assert_eq!((&accepted["validated"], accepted.get("refusal")), (&json!(true), None), "{accepted}");
        }
    }
    let (succeeded, out, _) = gateway.run(&["explain"], &text_value.to_string());
    let last = out.lines().last().unwrap();
    assert!(succeeded && last.starts_with("outcome: refused, the API would answer 422: c8y_T.T.value"), "{out}");
}
