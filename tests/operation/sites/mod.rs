//! The sites of a central gateway (`docs/reference/sites.md`). Most tests speak the link's protocol themselves, so that
//! they can send what no gateway would.

mod commands;
mod isolation;
mod quotas;
mod rollouts;
mod shared_commits;
mod silence;

use std::sync::atomic::{AtomicU64, Ordering};

use serde_json::{Value, json};

use crate::harness::{Gateway, TestResponse};
use crate::rules::wait_for_json;

const SITES: &str = "/tidegate/v1/sites";
const LINK: &str = "/tidegate/v1/link";
const STAMP: &str = "tidegate-link";

pub(crate) struct MockSite {
    name: String,
    key: String,
}

impl MockSite {
    pub(crate) async fn enrol(centre: &Gateway, name: &str) -> Self {
        Self::enrol_with(centre, name, json!({})).await
    }

    async fn enrol_with(centre: &Gateway, name: &str, limits: Value) -> Self {
        let enrolment = centre.post(SITES, &json!({"name": name, "limits": limits})).await.expect(201).json();
        Self { name: name.to_owned(), key: enrolment["key"].as_str().unwrap().to_owned() }
    }

    fn path(&self, rest: &str) -> String {
        format!("{SITES}/{}{rest}", self.name)
    }

    async fn send(&self, centre: &Gateway, request: &Value) -> TestResponse {
        let greeting = centre.post(LINK, &json!({"results": []})).user(&self.name, &self.key).await;
        let Some(stamp) = greeting.header(STAMP) else { return greeting };
        centre.post(LINK, request).user(&self.name, &self.key).header(STAMP, stamp).await
    }

    pub(crate) async fn report(&self, centre: &Gateway, report: &Value) -> TestResponse {
        self.send(centre, &json!({"report": {"heartbeatSeconds": 60, "report": report}})).await
    }

    async fn heartbeat(&self, centre: &Gateway) -> TestResponse {
        self.report(centre, &json!({"version": "1.2.3"})).await
    }

    /// Each start of a site's output is another `instance`.
    async fn poll_as(&self, centre: &Gateway, instance: u64) {
        let poll = json!({"instance": instance, "session": 1, "open": [], "heartbeatSeconds": 60, "wait": false});
        self.send(centre, &json!({"poll": poll})).await.expect(200);
    }

    async fn data(&self, centre: &Gateway, device: &str, api: &str, bodies: &[Value]) -> TestResponse {
        static NEXT_ID: AtomicU64 = AtomicU64::new(1);
        let item = |body| {
            let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
            json!({"id": id, "device": device, "api": api, "waitedSeconds": 0, "body": body})
        };
        self.send(centre, &json!({"data": {"output": 1, "items": bodies.iter().map(item).collect::<Value>()}})).await
    }

    async fn reading(&self, centre: &Gateway, device: &str, name: &str) -> TestResponse {
        self.data(centre, device, "measurements", &[json!({"type": "t", name: {name: {"value": 1}}})]).await
    }

    async fn status(&self, centre: &Gateway) -> Value {
        centre.get(&self.path("")).await.expect(200).json()
    }

    async fn wait_for_state(&self, centre: &Gateway, state: &str) -> Value {
        wait_for_json(centre, &self.path(""), "", &json!({"state": state})).await
    }
}

async fn device(centre: &Gateway, address: &str) -> Value {
    centre.get(&format!("/tidegate/v1/devices/{address}")).await.expect(200).json()
}

/// Counts a device's objects of the kind `measurement` or `event`.
async fn count(centre: &Gateway, address: &str, kind: &str) -> u64 {
    let device = device(centre, address).await;
    let path =
        format!("/{kind}/{kind}s?source={}&pageSize=1&withTotalPages=true", device["objectId"].as_str().unwrap());
    centre.get(&path).await.expect(200).json()["statistics"]["totalPages"].as_u64().unwrap()
}
