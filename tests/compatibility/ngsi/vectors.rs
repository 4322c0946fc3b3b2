//! Test vectors: the messages that a broker receives for a subscription and some requests
//! (`tests/vectors/ngsi-notifications.json`), and the subscriptions that are accepted or refused
//! (`ngsi-subscriptions.json`). `peers::ngsi` runs the same vectors against real brokers.

use super::broker_tap::{BrokerTap, StartBroker};
use super::*;
use crate::harness::{ReceivedPublish, TestCa};

/// Compares a value with an expected value that may contain placeholders.
#[track_caller]
fn assert_matches(found: &Value, expected: &Value, label: &str) {
    match (found, expected) {
        (Value::String(found), Value::String(expected)) => match expected.as_str() {
            "$ID" => assert!(found.starts_with("urn:ngsi-ld:Notification:"), "{label}: {found}"),
            "$TIME" => assert!(found.ends_with('Z') && found.contains('T'), "{label}: {found}"),
            "C" => assert_eq!(found, CORE_CONTEXT, "{label}"),
            "L(C)" => assert_eq!(*found, context_link(CORE_CONTEXT), "{label}"),
            _ if expected.starts_with("L(") => {
                assert_eq!(*found, context_link(&expected[2..expected.len() - 1]), "{label}");
            }
            _ => assert_eq!(found, expected, "{label}"),
        },
        (Value::Object(fields), Value::Object(expected_value)) => {
            let names = |map: &serde_json::Map<String, Value>| map.keys().cloned().collect::<Vec<_>>();
            assert_eq!(names(fields), names(expected_value), "{label}: {found}");
            expected_value
                .iter()
                .for_each(|(name, expected_value)| assert_matches(&fields[name], expected_value, label));
        }
        (Value::Array(elements), Value::Array(expected_value)) => {
            assert_eq!(elements.len(), expected_value.len(), "{label}: {found}");
            elements
                .iter()
                .zip(expected_value)
                .for_each(|(element, expected_value)| assert_matches(element, expected_value, label));
        }
        _ => assert_eq!(found, expected, "{label}"),
    }
}

/// Checks a whole publication. Fields that `expected` omits default to those for [`room`] and a default subscription.
#[track_caller]
fn assert_message(
    ReceivedPublish { login, topic, qos, retain, message }: &ReceivedPublish,
    expected: &Value,
    label: &str,
) {
    let or = |name: &str, default: Value| expected.get(name).cloned().unwrap_or(default);
    let found = json!([topic, qos, retain, login.level, login.user, login.password]);
    let topic = or("topic", json!("gw/room"));
    let qos = or("qos", json!(0));
    let level = or("level", json!(5));
    assert_eq!(found, json!([topic, qos, false, level, expected["user"], expected["password"]]), "{label}");
    let metadata = or("metadata", json!({"Content-Type": "application/json", "Link": "L(C)"}));
    let body = json!({
        "id": "$ID", "type": "Notification", "subscriptionId": "urn:ngsi-ld:Subscription:S", "notifiedAt": "$TIME",
        "data": or("data", json!([room()])),
    });
    assert_matches(message, &json!({"metadata": metadata, "body": body}), label);
}

struct VectorRunner {
    gateway: Gateway,
    tap: BrokerTap,
}

impl VectorRunner {
    async fn new(broker: Option<StartBroker>) -> Self {
        let (contexts, test_ca) = (tempfile::tempdir().unwrap(), TestCa::new());
        // With a byte order mark, as editors on Windows save files.
        let write =
            |name: &str, text: &Value| std::fs::write(contexts.path().join(name), format!("\u{feff}{text}")).unwrap();
        write(
            "index.json",
            &json!({"http://ctx.example/a.jsonld": "a.jsonld", "http://ctx.example/b.jsonld": "b.jsonld"}),
        );
        let (room, temperature) = ("https://ex.org/Room", "https://ex.org/temp");
        write("a.jsonld", &json!({"@context": {"Room": room, "temperature": temperature}}));
        write("b.jsonld", &json!({"@context": {"Zimmer": room, "temp": temperature}}));
        let (ca, dir) = (test_ca.file("ca.pem"), contexts.path());
        let gateway =
            Gateway::with_config(&format!("{PUSH_CONFIG}ca = {ca:?}\n[ngsi]\nauth = 'none'\ncontexts = {dir:?}")).await;
        let mut tap = BrokerTap::start(&gateway, broker).await;
        tap.listen_everywhere(&test_ca).await;
        Self { gateway, tap }
    }

    async fn send(&self, step: &Value, tenant: Option<&str>) -> TestResponse {
        let step = if step == "POST E1" {
            json!({"method": "POST", "path": "/entities", "body": room()})
        } else {
            step.clone()
        };
        let path = format!("/ngsi-ld/v1{}", step["path"].as_str().unwrap());
        let mut call = self.gateway.call(step["method"].as_str().unwrap(), &path).anonymous();
        if let Some(body) = step.get("body") {
            call = call.body("application/json", self.tap.substitute(&body.to_string()));
        }
        if let Some(url) = step["link"].as_str() {
            call = call.header("Link", &context_link(url));
        }
        if let Some(tenant) = tenant {
            call = call.header("NGSILD-Tenant", tenant);
        }
        call.await
    }

    async fn play(&mut self, vector: &Value) {
        let (label, tenant) = (vector["what"].as_str().unwrap(), vector["tenant"].as_str());
        let steps = |name: &str| vector[name].as_array().cloned().unwrap_or_default();
        let body = subscription_with(vector.get("subscription").unwrap_or(&json!({})));
        let creation = json!({"method": "POST", "path": "/subscriptions", "body": body, "link": vector["link"]});
        for step in [steps("before"), vec![creation], steps("then")].concat() {
            let response = self.send(&step, tenant).await;
            assert!(matches!(response.status, 201 | 204), "{label}: {step}: {}", response.text());
        }
        for expected in steps("expected") {
            assert_message(&self.tap.next().await, &expected, label);
        }
        if body.get("timeInterval").is_none() {
            wait_for_queued(&self.gateway, 0).await;
            let shown =
                self.send(&json!({"method": "GET", "path": SUBSCRIPTION_PATH}), tenant).await.expect(200).json();
            assert_eq!(
                shown["notification"]["timesSent"],
                steps("expected").len(),
                "{label}: unexpected number of notifications"
            );
        }
        for path in [SUBSCRIPTION_PATH, "/entities?local=true"] {
            self.send(&json!({"method": "DELETE", "path": path}), tenant).await.expect(204);
        }
    }
}

const SUBSCRIPTION_PATH: &str = "/subscriptions/urn:ngsi-ld:Subscription:S";

fn subscription_with(overrides: &Value) -> Value {
    deep_merge(subscription("mqtt://$HOST/gw/room"), overrides)
}

/// Reads a list of subscription fields with their expected outcomes. As shorthands, a string stands for the endpoint
/// URI, and `endpoint` stands for `notification.endpoint`.
fn rows(list: &str) -> Vec<(Value, Value)> {
    let lists: Value =
        serde_json::from_str(include_str!(concat!(repository_root!(), "/tests/vectors/ngsi-subscriptions.json")))
            .unwrap();
    let fields = |short: &Value| match short {
        Value::String(uri) => json!({"notification": {"endpoint": {"uri": uri}}}),
        _ if short.get("endpoint").is_some() => json!({"notification": short}),
        _ => short.clone(),
    };
    lists[list].as_array().unwrap().iter().map(|row| (fields(&row[0]), row[1].clone())).collect()
}

pub(crate) async fn run(broker: Option<StartBroker>) {
    let mut runner = VectorRunner::new(broker).await;
    for (fields, expected) in rows("accepted") {
        let label = fields.to_string();
        runner.play(&json!({"what": label, "subscription": fields, "then": ["POST E1"], "expected": [expected]})).await;
    }
    let vectors: Vec<Value> =
        serde_json::from_str(include_str!(concat!(repository_root!(), "/tests/vectors/ngsi-notifications.json")))
            .unwrap();
    for vector in vectors {
        runner.play(&vector).await;
    }
}

#[tokio::test]
async fn broker_receives_the_expected_messages() {
    run(None).await;
}

#[tokio::test]
async fn invalid_subscriptions_are_refused_and_change_nothing() {
    let mut runner = VectorRunner::new(None).await;
    runner
        .send(&json!({"method": "POST", "path": "/subscriptions/", "body": subscription_with(&json!({}))}), None)
        .await
        .expect(201);
    for (fields, cause) in rows("refused") {
        for (method, path) in [("PATCH", SUBSCRIPTION_PATH), ("POST", "/subscriptions")] {
            let response =
                runner.send(&json!({"method": method, "path": path, "body": subscription_with(&fields)}), None).await;
            assert_eq!(response.status, 400, "{method} {fields}");
            assert_problem(response, 400, "BadRequestData", cause.as_str().unwrap());
        }
    }
    runner.gateway.post(ENTITIES, &room()).await.expect(201);
    assert_message(&runner.tap.next().await, &json!({}), "the subscription is unchanged");
}
