//! Calls every writing route, and compares the entries with `routes.txt`.

use std::collections::BTreeSet;
use std::fs;

use serde_json::{Value, json};

use super::entries;
use crate::cumulocity::uplink::text;
use crate::harness::{Gateway, MockEndpoint, MockReply, Mqtt5Client, Mqtt5Login, PASSWORD, component, eventually};

/// Every secret in `routes.txt` contains this.
const SECRET: &str = "s3cret";

/// The writing routes of `/tidegate/v1` and the user API, as the gateway describes them.
async fn writing_routes(gateway: &Gateway) -> BTreeSet<String> {
    let document = gateway.get("/openapi.json").await.expect(200).json();
    let mut routes = BTreeSet::new();
    for (path, item) in document["paths"].as_object().unwrap() {
        if path.starts_with("/tidegate/v1/") || path.starts_with("/user/") {
            let methods = ["post", "put", "patch", "delete"].into_iter().filter(|method| item.get(method).is_some());
            routes.extend(methods.map(|method| format!("{} {path}", method.to_uppercase())));
        }
    }
    routes
}

fn is_call_of(route: &str, request: &str) -> bool {
    let expected: Vec<_> = route.split('/').collect();
    let actual: Vec<_> = request.split('?').next().unwrap().split('/').collect();
    expected.len() == actual.len() && expected.iter().zip(actual).all(|(a, b)| a.starts_with('{') || *a == b)
}

struct RouteWalk {
    gateway: Gateway,
    client: Mqtt5Client,
    /// The routes that have neither left an entry nor are exempt.
    missing: BTreeSet<String>,
    variables: Vec<(String, String)>,
    response: Value,
    /// The size of the log after the previous request.
    count: usize,
    failures: Vec<String>,
}

impl RouteWalk {
    async fn run(&mut self, line: &str) {
        let line = self.variables.iter().fold(line.to_owned(), |line, (name, value)| line.replace(name, value));
        let (step, outcome) = line.split_once(" => ").unwrap_or((&line, ""));
        let mut words = step.splitn(3, ' ');
        let [verb, target, rest] = [(); 3].map(|()| words.next().unwrap_or_default());
        match verb {
            "exempt" => assert!(self.missing.remove(&format!("{target} {rest}")) && !outcome.is_empty(), "{line}"),
            "let" => self.variables.push((target.to_owned(), text(self.response.pointer(rest).expect(&line)))),
            "publish" => drop(self.client.publish(target, 1, rest.to_owned()).await),
            "consume" => self.gateway.consumer(target, rest).await.close().await,
            "await" => {
                let probe =
                    async || Some(self.gateway.get(target).await.json()).filter(|it| it.pointer(rest).is_some());
                self.response = eventually(&line, probe).await;
            }
            method => self.call(method, target, rest, outcome).await,
        }
    }

    async fn call(&mut self, method: &str, path: &str, body: &str, expected: &str) {
        let request = self.gateway.call(method, path).header("accept", "application/json");
        let response = match body.strip_suffix(".wasm") {
            Some(name) => request.body("application/wasm", component(name)).await,
            None if body.is_empty() => request.await,
            None => request.json(&serde_json::from_str(body).expect(body)).await,
        };
        let line = format!("{method} {path}");
        assert!((200..300).contains(&response.status), "{line}: {}\n{:#?}", response.text(), self.failures);
        self.response = serde_json::from_slice(&response.body).unwrap_or_default();
        let log = entries(&self.gateway, "").await;
        let added = &log[..log.len() - self.count];
        self.count = log.len();
        let summary = |entry: &Value| format!("{} {}", text(&entry["action"]), text(&entry["kind"]));
        let actual = added.iter().rev().map(summary).collect::<Vec<_>>().join(", ");
        let has_origin = added.iter().all(|entry| entry["user"] == "admin" && entry["from"] == "127.0.0.1");
        if actual != expected || !has_origin {
            self.failures.push(format!("{line} has left {}", json!(added)));
        }
        if !added.is_empty() {
            self.missing.retain(|route| !is_call_of(route, &line));
        }
    }
}

#[tokio::test]
async fn every_writing_route_leaves_an_entry_without_secrets_or_is_exempt() {
    let gateway = Gateway::with_config(crate::access::read_only::CONFIG).await;
    let endpoint = MockEndpoint::start().await;
    endpoint.respond_with(|pushed| MockReply::Status(if pushed.text().contains("refused") { 422 } else { 204 }));
    let now_ms = jiff::Timestamp::now().as_millisecond().to_string();
    let variables =
        [("~", "/tidegate/v1"), ("$mock", &endpoint.addr.to_string()), ("$own", PASSWORD), ("$now", &now_ms)]
            .map(|(name, value)| (name.to_owned(), value.to_owned()));
    let mut walk = RouteWalk {
        client: Mqtt5Login::new("plug").persistent(3_600).connect(gateway.listener_addr("mqtt")).await,
        missing: writing_routes(&gateway).await,
        count: entries(&gateway, "").await.len(),
        gateway,
        variables: variables.into(),
        response: Value::Null,
        failures: Vec::new(),
    };
    let script = fs::read_to_string(concat!(repository_root!(), "/tests/access/audit/routes.txt")).unwrap();
    for line in script.replace("\n  ", " ").lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        walk.run(line).await;
    }
    assert!(walk.failures.is_empty(), "{}", walk.failures.join("\n"));
    assert!(walk.missing.is_empty(), "call or exempt these routes in routes.txt: {:#?}", walk.missing);
    let (succeeded, log, _) = walk.gateway.run(&["audit", "--limit", "1000"], "");

    assert!(succeeded && log.contains("headers.x-key: \"***\" -> \"***\""), "{log}");
    let generated = walk.variables.iter().filter(|(name, _)| name.ends_with("Secret")).map(|(_, value)| value.as_str());
    for secret in generated.chain([SECRET, PASSWORD, "argon2"]) {
        assert!(!log.contains(secret), "the log has {secret}: {log}");
    }
}
