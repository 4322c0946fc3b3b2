//! Test vectors: the messages that a broker receives for a subscription and some requests
//! (`tests/vectors/ngsi-notifications.json`), and the subscriptions that are accepted or refused
//! (`ngsi-subscriptions.json`). `peers::ngsi` runs the same vectors against real brokers.

use super::wire::{Start, Wire};
use super::*;
use crate::harness::{Authority, Published};

/// Compares a value with an expected value that may contain placeholders.
#[track_caller]
fn check(found: &Value, expected: &Value, what: &str) {
    match (found, expected) {
        (Value::String(found), Value::String(expected)) => match expected.as_str() {
            "$ID" => assert!(found.starts_with("urn:ngsi-ld:Notification:"), "{what}: {found}"),
            "$TIME" => assert!(found.ends_with('Z') && found.contains('T'), "{what}: {found}"),
            "C" => assert_eq!(found, CORE, "{what}"),
            "L(C)" => assert_eq!(*found, link(CORE), "{what}"),
            _ if expected.starts_with("L(") => assert_eq!(*found, link(&expected[2..expected.len() - 1]), "{what}"),
            _ => assert_eq!(found, expected, "{what}"),
        },
        (Value::Object(members), Value::Object(wanted)) => {
            let names = |map: &serde_json::Map<String, Value>| map.keys().cloned().collect::<Vec<_>>();
            assert_eq!(names(members), names(wanted), "{what}: {found}");
            wanted.iter().for_each(|(name, wanted)| check(&members[name], wanted, what));
        }
        (Value::Array(elements), Value::Array(wanted)) => {
            assert_eq!(elements.len(), wanted.len(), "{what}: {found}");
            elements.iter().zip(wanted).for_each(|(element, wanted)| check(element, wanted, what));
        }
        _ => assert_eq!(found, expected, "{what}"),
    }
}

/// Checks a whole publication. Fields that `expected` omits default to those for [`room`] and a default subscription.
#[track_caller]
fn check_message(Published { login, topic, qos, retain, message }: &Published, expected: &Value, what: &str) {
    let or = |name: &str, default: Value| expected.get(name).cloned().unwrap_or(default);
    let found = json!([topic, qos, retain, login.level, login.user, login.password]);
    let (topic, qos, level) = (or("topic", json!("gw/room")), or("qos", json!(0)), or("level", json!(5)));
    assert_eq!(found, json!([topic, qos, false, level, expected["user"], expected["password"]]), "{what}");
    let metadata = or("metadata", json!({"Content-Type": "application/json", "Link": "L(C)"}));
    let body = json!({
        "id": "$ID", "type": "Notification", "subscriptionId": "urn:ngsi-ld:Subscription:S", "notifiedAt": "$TIME",
        "data": or("data", json!([room()])),
    });
    check(message, &json!({"metadata": metadata, "body": body}), what);
}

struct Scene {
    gateway: Gateway,
    wire: Wire,
}

impl Scene {
    async fn new(broker: Option<Start>) -> Self {
        let (contexts, authority) = (tempfile::tempdir().unwrap(), Authority::new());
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
        let (ca, folder) = (authority.file("ca.pem"), contexts.path());
        let gateway =
            Gateway::with(&format!("{PUSH_OUTCOMES}ca = {ca:?}\n[ngsi]\nauth = 'none'\ncontexts = {folder:?}")).await;
        let mut wire = Wire::start(&gateway, broker).await;
        wire.listen_everywhere(&authority).await;
        Self { gateway, wire }
    }

    async fn send(&self, step: &Value, tenant: Option<&str>) -> Answer {
        let step = if step == "POST E1" {
            json!({"method": "POST", "path": "/entities", "body": room()})
        } else {
            step.clone()
        };
        let path = format!("/ngsi-ld/v1{}", step["path"].as_str().unwrap());
        let mut call = self.gateway.call(step["method"].as_str().unwrap(), &path).anonymous();
        if let Some(body) = step.get("body") {
            call = call.body("application/json", self.wire.fill(&body.to_string()));
        }
        if let Some(url) = step["link"].as_str() {
            call = call.header("Link", &link(url));
        }
        if let Some(tenant) = tenant {
            call = call.header("NGSILD-Tenant", tenant);
        }
        call.await
    }

    async fn play(&mut self, vector: &Value) {
        let (what, tenant) = (vector["what"].as_str().unwrap(), vector["tenant"].as_str());
        let steps = |name: &str| vector[name].as_array().cloned().unwrap_or_default();
        let body = wanted(vector.get("subscription").unwrap_or(&json!({})));
        let creation = json!({"method": "POST", "path": "/subscriptions", "body": body, "link": vector["link"]});
        for step in [steps("before"), vec![creation], steps("then")].concat() {
            let answer = self.send(&step, tenant).await;
            assert!(matches!(answer.status, 201 | 204), "{what}: {step}: {}", answer.text());
        }
        for expected in steps("expected") {
            check_message(&self.wire.next().await, &expected, what);
        }
        if body.get("timeInterval").is_none() {
            queued(&self.gateway, 0).await;
            let shown = self.send(&json!({"method": "GET", "path": OWN}), tenant).await.expect(200).json();
            assert_eq!(
                shown["notification"]["timesSent"],
                steps("expected").len(),
                "{what}: unexpected number of notifications"
            );
        }
        for path in [OWN, "/entities?local=true"] {
            self.send(&json!({"method": "DELETE", "path": path}), tenant).await.expect(204);
        }
    }
}

const OWN: &str = "/subscriptions/urn:ngsi-ld:Subscription:S";

fn wanted(more: &Value) -> Value {
    laid_over(subscription("mqtt://$HOST/gw/room"), more)
}

/// Reads a list of subscription fields with their expected outcomes. As shorthands, a string stands for the endpoint
/// URI, and `endpoint` stands for `notification.endpoint`.
fn rows(list: &str) -> Vec<(Value, Value)> {
    let lists: Value = serde_json::from_str(include_str!("../vectors/ngsi-subscriptions.json")).unwrap();
    let members = |short: &Value| match short {
        Value::String(uri) => json!({"notification": {"endpoint": {"uri": uri}}}),
        _ if short.get("endpoint").is_some() => json!({"notification": short}),
        _ => short.clone(),
    };
    lists[list].as_array().unwrap().iter().map(|row| (members(&row[0]), row[1].clone())).collect()
}

pub(crate) async fn run(broker: Option<Start>) {
    let mut scene = Scene::new(broker).await;
    for (members, expected) in rows("accepted") {
        let what = members.to_string();
        scene.play(&json!({"what": what, "subscription": members, "then": ["POST E1"], "expected": [expected]})).await;
    }
    let vectors: Vec<Value> = serde_json::from_str(include_str!("../vectors/ngsi-notifications.json")).unwrap();
    for vector in vectors {
        scene.play(&vector).await;
    }
}

#[tokio::test]
async fn a_broker_gets_what_each_vector_says() {
    run(None).await;
}

#[tokio::test]
async fn what_is_wrong_is_refused_with_its_cause_and_changes_nothing() {
    let mut scene = Scene::new(None).await;
    scene
        .send(&json!({"method": "POST", "path": "/subscriptions/", "body": wanted(&json!({}))}), None)
        .await
        .expect(201);
    for (members, cause) in rows("refused") {
        for (method, path) in [("PATCH", OWN), ("POST", "/subscriptions")] {
            let answer = scene.send(&json!({"method": method, "path": path, "body": wanted(&members)}), None).await;
            assert_eq!(answer.status, 400, "{method} {members}");
            problem(answer, 400, "BadRequestData", cause.as_str().unwrap());
        }
    }
    scene.gateway.post(ENTITIES, &room()).await.expect(201);
    check_message(&scene.wire.next().await, &json!({}), "the subscription is unchanged");
}
