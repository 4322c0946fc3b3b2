//! Switching plugin versions without losing messages: canaries, promotion and rollback (`docs/reference/plugins.md`).

mod load;

use std::cell::Cell;
use std::collections::HashSet;

use serde_json::{Value, json};

use crate::harness::{
    Consumer, Gateway, PASSWORD, TestRequest, USER, component, eventually, measurement, measurement_subscription,
    tenant_subscription, value_of,
};
use crate::plugins::registry::{PATH, upload};
use crate::storage::crash::switches::FaultSwitches;

/// Settings for a threshold filter on the measurement's value.
fn above(limit: u64) -> Value {
    json!({"value": "/c8y_Reading/R/value", "above": limit})
}

/// A subscription whose only filter is version 1 of the plugin `hot`, uploaded from the component `guest`.
struct RolloutFixture {
    gateway: Gateway,
    device: String,
    subscription: String,
    consumer: Consumer,
}

impl RolloutFixture {
    async fn new(guest: &str, settings: Value) -> Self {
        Self::with_config("", guest, settings).await
    }

    async fn with_config(config: &str, guest: &str, settings: Value) -> Self {
        Self::set_up(Gateway::with_config(config).await, guest, settings).await
    }

    async fn set_up(gateway: Gateway, guest: &str, settings: Value) -> Self {
        let device = gateway.device("pump").await;
        upload(&gateway, "hot", &component(guest)).await.expect(201);
        let mut request = measurement_subscription("Sub1", &device);
        request["tidegate"] = json!({"filters": [{"plugin": "hot", "settings": settings}]});
        let subscription = gateway.subscribe(&request).await["id"].as_str().unwrap().to_owned();
        let consumer = gateway.consumer("Sub1", "subA").await;
        Self { gateway, device, subscription, consumer }
    }

    fn canary_path(&self) -> String {
        format!("/tidegate/v1/subscriptions/{}/canary", self.subscription)
    }

    fn put_canary(&self, canary: &Value) -> TestRequest {
        self.gateway.put(&self.canary_path(), canary)
    }

    fn promote(&self) -> TestRequest {
        self.gateway.call("POST", &format!("{}/promote", self.canary_path()))
    }

    async fn canary(&self) -> Value {
        self.gateway.get(&self.canary_path()).await.expect(200).json()
    }

    async fn measure(&self, values: impl IntoIterator<Item = u64>) {
        for value in values {
            self.gateway.measure(&self.device, "t", value).await;
        }
    }

    async fn assert_receives(&mut self, values: &[u64]) {
        for expected in values {
            assert_eq!(value_of(&self.consumer.receive().await.json()), *expected);
        }
    }

    /// The filter that the subscription names.
    async fn filter(&self) -> Value {
        let path = format!("/notification2/subscriptions/{}", self.subscription);
        self.gateway.get(&path).await.expect(200).json()["tidegate"]["filters"][0].clone()
    }

    /// Waits until the canary is rolled back, and returns its state.
    async fn wait_for_rollback(&self) -> Value {
        let poll = async || Some(self.canary().await).filter(|canary| canary.get("rolledBack").is_some());
        eventually("the canary is rolled back", poll).await
    }
}

#[tokio::test]
async fn canary_decides_and_is_compared_until_rollback_or_promotion() {
    let mut fixture = RolloutFixture::new("threshold", above(50)).await;
    fixture.gateway.get(&fixture.canary_path()).await.expect_error(404, "has no canary");
    upload(&fixture.gateway, "hot", &component("threshold")).await.expect(201);
    let created =
        fixture.put_canary(&json!({"plugin": "hot", "settings": above(70), "share": 1})).await.expect(200).json();
    for (name, value) in [
        ("plugin", json!("hot")),
        ("version", json!(2)),
        ("settings", above(70)),
        ("share", json!(1.0)),
        ("place", json!("filters[0]")),
        ("current", json!({"plugin": "hot", "version": 1, "settings": above(50)})),
        ("self", json!(format!("http://{}{}", fixture.gateway.addr, fixture.canary_path()))),
    ] {
        assert_eq!(created[name], value, "{name}");
    }
    assert!(created.get("replaced").is_none() && created["since"].as_str().unwrap().ends_with('Z'), "{created}");
    assert_eq!(fixture.filter().await["version"], 1, "the subscription still shows the active version");
    fixture.measure([40, 60, 80]).await;
    fixture.assert_receives(&[80]).await;
    let comparison = fixture.canary().await["comparison"].clone();
    let counts = ["messages", "equal", "passesMore", "dropsMore", "bodiesDiffer"];
    assert_eq!(counts.map(|name| comparison[name].as_u64().unwrap()), [3, 2, 0, 1, 0], "{comparison}");
    for side in ["current", "canary"] {
        assert_eq!(comparison[side]["faults"], 0, "{comparison}");
        assert!(comparison[side]["processorMicroseconds"].as_u64().unwrap() > 0, "{comparison}");
    }

    // A new canary replaces the old one and resets the comparison.
    let created = fixture
        .put_canary(&json!({"plugin": "hot", "version": 2, "settings": above(20), "share": 1}))
        .await
        .expect(200);
    assert_eq!(created.json()["replaced"], json!({"plugin": "hot", "version": 2, "settings": above(70)}));
    fixture.measure([40, 60]).await;
    fixture.assert_receives(&[40, 60]).await;
    let comparison = fixture.canary().await["comparison"].clone();
    assert_eq!(counts.map(|name| comparison[name].as_u64().unwrap()), [2, 1, 1, 0, 0], "{comparison}");

    // The canary survives a restart, and its version cannot be deleted.
    fixture.gateway.restart().await;
    fixture.consumer = fixture.gateway.reconnect("Sub1", "subA").await;
    let after = fixture.canary().await;
    assert_eq!((&after["settings"], &after["comparison"]["messages"]), (&above(20), &json!(0)), "{after}");
    let version = |number: u64| format!("{PATH}/hot/versions/{number}");
    fixture.gateway.delete(&version(2)).await.expect_error(409, &fixture.subscription);
    fixture.measure([30]).await;
    fixture.assert_receives(&[30]).await;

    fixture.gateway.delete(&fixture.canary_path()).await.expect(204);
    fixture.gateway.delete(&fixture.canary_path()).await.expect_error(404, "has no canary");
    fixture.promote().await.expect_error(404, "has no canary");
    fixture.measure([30, 60]).await;
    fixture.assert_receives(&[60]).await;

    fixture.put_canary(&json!({"plugin": "hot", "version": 2, "settings": above(70), "share": 1})).await.expect(200);
    fixture.promote().await.expect(204);
    assert_eq!(fixture.filter().await, json!({"plugin": "hot", "version": 2, "settings": above(70)}));
    fixture.gateway.get(&fixture.canary_path()).await.expect_error(404, "has no canary");
    fixture.gateway.delete(&version(1)).await.expect(204);
    fixture.gateway.restart().await;
    fixture.consumer = fixture.gateway.reconnect("Sub1", "subA").await;
    fixture.measure([60, 80]).await;
    fixture.assert_receives(&[80]).await;
}

#[tokio::test]
async fn usage_and_explain_show_the_canary_and_the_active_version() {
    let mut fixture = RolloutFixture::new("threshold", above(50)).await;
    upload(&fixture.gateway, "hot", &component("threshold")).await.expect(201);
    upload(&fixture.gateway, "hot", &component("faulty/wrong-length")).await.expect(201);
    fixture.put_canary(&json!({"plugin": "hot", "version": 2, "settings": above(70), "share": 1})).await.expect(200);
    fixture.measure([40, 60, 80]).await;
    fixture.assert_receives(&[80]).await;
    let path = |what: &str| format!("/tidegate/v1/subscriptions/{}/{what}", fixture.subscription);
    let usage = fixture.gateway.get(&path("usage")).await.expect(200).json();
    for (share, version, dropped) in [(&usage["plugins"][0], 1, 1), (&usage["canary"], 2, 2)] {
        let counts = ["version", "messages", "dropped"].map(|name| share[name].as_u64().unwrap());
        assert_eq!(counts, [version, 3, dropped], "{usage}");
    }
    assert_eq!((&usage["canary"]["place"], usage["plugins"].as_array().unwrap().len()), (&json!("filters[0]"), 1));

    let message = json!({"body": measurement(&fixture.device, "t", 60)});
    let explain = async || fixture.gateway.post(&path("explain"), &message).await.expect(200).json();
    let explained = explain().await;
    let steps = |explained: &Value| {
        let steps = explained["steps"].as_array().unwrap().iter();
        steps.map(|step| (step["version"].clone(), step["canary"] == true, step["verdict"].clone())).collect::<Vec<_>>()
    };
    assert_eq!(steps(&explained), [(json!(2), true, json!("drop"))], "{explained}");
    assert_eq!(explained["outcome"], "dropped");
    // If the canary faults, the active version decides.
    fixture.put_canary(&json!({"plugin": "hot", "version": 3, "share": 1})).await.expect(200);
    let explained = explain().await;
    assert_eq!(steps(&explained), [(json!(3), true, json!("fault")), (json!(1), false, json!("pass"))], "{explained}");
    assert_eq!(explained["outcome"], "forwarded");
    fixture.gateway.delete(&fixture.canary_path()).await.expect(204);
    assert_eq!(steps(&explain().await), [(json!(1), false, json!("pass"))]);
    assert!(fixture.gateway.get(&path("usage")).await.expect(200).json().get("canary").is_none());
}

#[tokio::test]
async fn canary_share_is_stable_and_nested_in_larger_shares() {
    const DEVICES: usize = 40;
    let gateway = Gateway::shared().await;
    upload(&gateway, "hot", &component("threshold")).await.expect(201);
    let mut devices = Vec::new();
    for _ in 0..DEVICES {
        devices.push(gateway.device("pump").await);
    }
    let mut request = tenant_subscription("Sub1", &["measurements"]);
    request["tidegate"] = json!({"filters": [{"plugin": "hot", "settings": above(0)}]});
    let subscription = gateway.subscribe(&request).await["id"].as_str().unwrap().to_owned();
    let path = format!("/tidegate/v1/subscriptions/{subscription}/canary");
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    // The canary drops every message except the last, which marks that all earlier ones have been filtered.
    let mut unaffected_sources = async |share: f64| -> HashSet<String> {
        gateway.put(&path, &json!({"plugin": "hot", "settings": above(1000), "share": share})).await.expect(200);
        let all: Vec<_> = devices.iter().map(|device| measurement(device, "t", 1)).collect();
        gateway.post("/measurement/measurements", &json!({"measurements": all})).await.expect(201);
        gateway.measure(&devices[0], "t", 1001).await;
        let mut unaffected_sources = HashSet::new();
        loop {
            let body = consumer.receive().await.json();
            if value_of(&body) == 1001 {
                return unaffected_sources;
            }
            assert!(
                unaffected_sources.insert(body["source"]["id"].as_str().unwrap().to_owned()),
                "one message per device"
            );
        }
    };
    let at_30 = unaffected_sources(0.3).await;
    let at_30_again = unaffected_sources(0.3).await;
    let at_80 = unaffected_sources(0.8).await;
    let at_100 = unaffected_sources(1.0).await;
    assert!((15..DEVICES).contains(&at_30.len()), "{} of {DEVICES} devices are outside the share", at_30.len());
    assert_eq!(at_30, at_30_again);
    assert!(at_80.is_subset(&at_30) && at_80.len() < at_30.len() && at_100.is_empty(), "{at_80:?}");
}

// The active version evaluates the canary's messages too, so that its state is current after a rollback.
#[tokio::test]
async fn rollback_keeps_the_state_of_the_active_version() {
    // All measurements have the same time, so that each source passes once.
    let mut fixture = RolloutFixture::new("rate-limit", json!({"seconds": 60})).await;
    let other = fixture.gateway.device("other").await;
    let mut request = measurement_subscription("Sub1", &other);
    request["tidegate"] = json!({"filters": [{"plugin": "hot", "version": 1, "settings": {"seconds": 60}}]});
    fixture.gateway.subscribe(&request).await;
    upload(&fixture.gateway, "hot", &component("rate-limit")).await.expect(201);
    let canary = json!({"plugin": "hot", "share": 1});
    fixture.put_canary(&canary).await.expect(200);
    // For both versions, this is the first message of the source.
    fixture.measure([1, 2]).await;
    fixture.assert_receives(&[1]).await;
    fixture.gateway.delete(&fixture.canary_path()).await.expect(204);
    fixture.measure([3]).await;
    fixture.gateway.measure(&other, "t", 4).await;
    fixture.assert_receives(&[4]).await;
}

#[tokio::test]
async fn faulty_canary_falls_back_and_is_rolled_back() {
    let mut fixture = RolloutFixture::new("threshold", above(50)).await;
    upload(&fixture.gateway, "hot", &component("faulty/wrong-length")).await.expect(201);
    let broken = json!({"plugin": "hot", "version": 2, "share": 1});
    fixture.put_canary(&broken).await.expect(200);
    fixture.measure([40, 60]).await;
    fixture.assert_receives(&[60]).await;
    let comparison = fixture.canary().await["comparison"].clone();
    assert_eq!((&comparison["messages"], &comparison["canary"]["faults"]), (&json!(2), &json!(2)), "{comparison}");
    assert!(comparison["lastFault"].as_str().unwrap().contains("results for"), "{comparison}");
    fixture.measure(100..120).await;
    fixture.assert_receives(&(100..120).collect::<Vec<_>>()).await;
    let canary_state = fixture.wait_for_rollback().await;
    let rolled_back = &canary_state["rolledBack"];
    assert_eq!((&rolled_back["plugin"], &rolled_back["version"]), (&json!("hot"), &json!(2)));
    let reason = rolled_back["reason"].as_str().unwrap();
    assert!(reason.starts_with("it failed on ") && reason.contains(" of "), "{reason}");
    assert!(canary_state.get("plugin").is_none() && canary_state.get("comparison").is_none(), "{canary_state}");
    assert_eq!(fixture.gateway.metric("tidegate_canaries_rolled_back_total").await, 1.0);
    assert!(fixture.gateway.stderr().contains("canary rolled back"), "{}", fixture.gateway.stderr());
    fixture.gateway.delete(&format!("{PATH}/hot/versions/2")).await.expect(204);

    // The rollback is still reported after a restart, until the next canary starts.
    fixture.gateway.restart().await;
    assert_eq!(fixture.canary().await, canary_state);
    let rollback = format!("/tidegate/v1/subscriptions/{}/rollback", fixture.subscription);
    fixture.gateway.call("POST", &rollback).await.expect_error(409, "has already rolled back 'hot'");
    fixture.gateway.delete(&fixture.canary_path()).await.expect_error(404, "has no canary");
    fixture.put_canary(&json!({"plugin": "hot", "settings": above(70), "share": 0.5})).await.expect(200);
    assert!(fixture.canary().await.get("rolledBack").is_none());
}

#[tokio::test]
async fn automatic_rollback_waits_for_its_thresholds() {
    let config = "[plugins]\ncanary_messages = 30\ncanary_fault_percent = 100\n";
    let switches = FaultSwitches::new();
    let gateway = switches.gateway().config(config).start().await;
    let mut fixture = RolloutFixture::set_up(gateway, "threshold", above(50)).await;
    upload(&fixture.gateway, "hot", &component("faulty/wrong-length")).await.expect(201);
    fixture.put_canary(&json!({"plugin": "hot", "version": 2, "share": 1})).await.expect(200);
    // Too few faults for a quarantine.
    fixture.measure(100..110).await;
    fixture.assert_receives(&(100..110).collect::<Vec<_>>()).await;
    switches.wait_for_full_run("canaries-checked").await;
    assert_eq!(fixture.canary().await["comparison"]["canary"]["faults"], 10);
}

// A promotion releases the subscription's held messages immediately, not at the next retry.
#[tokio::test]
async fn promotion_releases_held_messages() {
    let switches = FaultSwitches::new();
    switches.hold("held-retry");
    let gateway = switches.gateway().start().await;
    let mut fixture = RolloutFixture::set_up(gateway, "faulty/wrong-length", above(50)).await;
    upload(&fixture.gateway, "hot", &component("threshold")).await.expect(201);
    fixture.measure([60]).await;
    switches.reached("held-retry").await;
    fixture.measure([40, 70]).await;
    let topic = fixture.gateway.get("/tidegate/v1/topics/persistent/Sub1").await.expect(200).json();
    assert_eq!(topic["figures"]["heldMessages"], 3, "{topic}");
    fixture.put_canary(&json!({"plugin": "hot", "version": 2, "share": 1})).await.expect(200);
    fixture.promote().await.expect(204);
    fixture.measure([80]).await;
    fixture.assert_receives(&[60, 70, 80]).await;
    eventually("nothing is held", async || {
        let topic = fixture.gateway.get("/tidegate/v1/topics/persistent/Sub1").await.expect(200).json();
        (topic["figures"]["heldMessages"] == 0).then_some(())
    })
    .await;
}

// Oversized transform output is a fault for held messages, just as for new ones.
#[tokio::test]
async fn held_message_stays_held_if_the_new_version_oversizes_it() {
    let gateway = Gateway::with_config("[limits]\nframe_bytes = 2000\n").await;
    let device = gateway.device("pump").await;
    for text in ["() => { throw new Error('broken') }", "() => 'x'.repeat(2000)", "(message) => message"] {
        let script = gateway.call("POST", &format!("{PATH}?name=mine&world=transform"));
        script.body("text/javascript", text.to_owned()).await.expect(201);
    }
    let mut request = measurement_subscription("Sub1", &device);
    request["tidegate"] = json!({"transforms": [{"plugin": "mine", "version": 1}]});
    let subscription = gateway.subscribe(&request).await["id"].as_str().unwrap().to_owned();
    let mut fixture =
        RolloutFixture { device, subscription, consumer: gateway.consumer("Sub1", "subA").await, gateway };
    fixture.measure(0..3).await;
    for (version, held, faults) in [(2, json!(3), Some(1)), (3, json!(0), None)] {
        fixture.put_canary(&json!({"plugin": "mine", "version": version, "share": 1})).await.expect(200);
        fixture.promote().await.expect(204);
        fixture.gateway.call("POST", &format!("{PATH}/mine/release")).await.expect(200);
        let path = format!("/tidegate/v1/subscriptions/{}/usage", fixture.subscription);
        let usage = fixture.gateway.get(&path).await.expect(200).json();
        assert_eq!((&usage["plugins"][0]["version"], &usage["heldMessages"]), (&json!(version), &held), "{usage}");
        assert!(usage["plugins"][0]["faults"]["output"].as_u64() >= faults, "{usage}");
    }
    fixture.assert_receives(&[0, 1, 2]).await;
    assert!(fixture.gateway.stderr().contains("(limits.frame_bytes)"), "{}", fixture.gateway.stderr());
}

// The version was deleted from the database externally.
#[tokio::test]
async fn missing_version_can_be_replaced_by_a_rollout() {
    let mut fixture = RolloutFixture::new("threshold", above(50)).await;
    upload(&fixture.gateway, "hot", &component("threshold")).await.expect(201);
    fixture.gateway.stop().await;
    let mut database = fixture.gateway.database().await;
    sqlx::query("DELETE FROM plugin WHERE version = 1").execute(&mut database).await.unwrap();
    drop(database);
    fixture.gateway.start_process().await;
    fixture.consumer = fixture.gateway.reconnect("Sub1", "subA").await;
    fixture.measure([60]).await;
    fixture.put_canary(&json!({"plugin": "hot", "version": 2, "share": 1})).await.expect(200);
    fixture.promote().await.expect(204);
    fixture.assert_receives(&[60]).await;
}

#[tokio::test]
async fn transform_canaries_compare_bodies() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    for _ in 0..2 {
        upload(&gateway, "cut", &component("fragments-to-copy")).await.expect(201);
    }
    let mut request = measurement_subscription("Sub1", &device);
    request["subscriptionFilter"]["typeFilter"] = json!("'t'");
    request["tidegate"] = json!({"transforms": [{"plugin": "cut", "version": 1, "settings": ["c8y_Reading"]}]});
    let subscription = gateway.subscribe(&request).await["id"].as_str().unwrap().to_owned();
    let path = format!("/tidegate/v1/subscriptions/{subscription}/canary");
    let canary = json!({"plugin": "cut", "version": 2, "settings": ["c8y_Other"], "share": 1});
    assert_eq!(gateway.put(&path, &canary).await.expect(200).json()["place"], "transforms[0]");
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    gateway.measure(&device, "t", 1).await;
    gateway.measure(&device, "u", 1).await;
    let mut other = measurement(&device, "t", 1);
    other.as_object_mut().unwrap().remove("c8y_Reading");
    other["c8y_More"] = json!({"M": {"value": 1}});
    gateway.post_measurement(&other).await.expect(201);
    assert!(consumer.receive().await.json().get("c8y_Reading").is_none());
    consumer.receive().await;
    let comparison = gateway.get(&path).await.expect(200).json()["comparison"].clone();
    let counts = ["messages", "equal", "bodiesDiffer"].map(|name| comparison[name].as_u64().unwrap());
    assert_eq!(counts, [2, 1, 1], "{comparison}");
}

#[tokio::test]
async fn invalid_canary_requests_change_nothing() {
    let fixture = RolloutFixture::new("threshold", above(50)).await;
    let gateway = &fixture.gateway;
    for (name, guest) in [("cut", "fragments-to-copy"), ("hot", "threshold"), ("other", "type-filter")] {
        upload(gateway, name, &component(guest)).await.expect(201);
    }
    let good = json!({"plugin": "hot", "version": 2, "share": 0.5});
    for (changes, expected) in [
        (json!({"version": 7}), "canary.plugin: There is no plugin 'hot' in version 7."),
        (json!({"version": 1}), "version: is already the subscription's version at filters[0]"),
        (json!({"plugin": "none"}), "plugin: the subscription does not use 'none'"),
        (json!({"plugin": "none", "place": "filters[0]"}), "canary.plugin: There is no plugin 'none'"),
        (
            json!({"plugin": "cut", "version": 1, "place": "filters[0]"}),
            "'cut' is a transform, but a filter is required here",
        ),
        (json!({"place": "filters[1]"}), "place: the subscription has no plugin at filters[1]"),
        (json!({"place": "filters"}), "place: must be like 'filters[0]'"),
        (json!({"settings": {"above": true}}), "canary.settings: "),
        (json!({"share": 0}), "share: must be more than 0 and at most 1"),
        (json!({"share": 2}), "share: must be more than 0 and at most 1"),
        (json!({"share": null}), "share: is required"),
        (json!({"colour": 1}), "colour: is not a known field"),
    ] {
        let mut canary = good.clone();
        canary.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        fixture.put_canary(&canary).await.expect_error(422, expected);
        gateway.get(&fixture.canary_path()).await.expect_error(404, "has no canary");
    }
    assert_eq!(fixture.filter().await["version"], 1);

    // Another tenant's subscription, a missing role, and unknown ids.
    let tenant_admin = gateway.tenant("plant1").await;
    gateway.add_user("edge", "reader", "ROLE_TIDEGATE_PLUGIN_ADMIN").await;
    fixture.put_canary(&good).await.expect(200);
    let calls = |path: &str| {
        [
            gateway.get(path),
            gateway.put(path, &good),
            gateway.delete(path),
            gateway.call("POST", &format!("{path}/promote")),
        ]
    };
    for call in calls(&fixture.canary_path()) {
        call.user(&tenant_admin, PASSWORD).await.expect_error(404, "Finding subscription from database failed");
    }
    for call in calls(&fixture.canary_path()) {
        call.user("edge/reader", PASSWORD).await.expect_error(403, "ROLE_NOTIFICATION_2_ADMIN");
    }
    for (id, text) in [("4711", "Finding subscription from database failed"), ("x", "There is no subscription 'x'")] {
        for call in calls(&format!("/tidegate/v1/subscriptions/{id}/canary")) {
            call.await.expect_error(404, text);
        }
    }
    assert_eq!(fixture.canary().await["version"], 2, "the canary is unchanged");
    // If a subscription uses a plugin twice, the request must say which use it means.
    let mut twice = tenant_subscription("Sub2", &["measurements"]);
    twice["tidegate"] =
        json!({"filters": [{"plugin": "hot", "settings": above(1)}, {"plugin": "hot", "settings": above(2)}]});
    let id = gateway.subscribe(&twice).await["id"].as_str().unwrap().to_owned();
    let path = format!("/tidegate/v1/subscriptions/{id}/canary");
    let mut canary = json!({"plugin": "hot", "version": 1, "share": 1});
    gateway.put(&path, &canary).await.expect_error(422, "place: is required");
    canary["place"] = json!("filters[1]");
    assert_eq!(gateway.put(&path, &canary).await.expect(200).json()["settings"], above(2));
    // The canary is deleted with its subscription.
    gateway.delete(&format!("/notification2/subscriptions/{id}")).await.expect(204);
    gateway.get(&path).await.expect_error(404, "Finding subscription");
    gateway.delete(&format!("{PATH}/hot/versions/1")).await.expect_error(409, &fixture.subscription);
}

#[tokio::test]
async fn versions_are_rolled_out_from_the_cli() {
    let fixture = RolloutFixture::new("threshold", above(50)).await;
    upload(&fixture.gateway, "hot", &component("threshold")).await.expect(201);
    let url = format!("http://{}", fixture.gateway.addr);
    let env = [("TIDEGATE_URL", &*url), ("TIDEGATE_USER", USER), ("TIDEGATE_PASSWORD", PASSWORD)];
    let run = async |command: &str, arguments_after: &[&str]| {
        let arguments = [&["plugin", command, &fixture.subscription], arguments_after].concat();
        fixture.gateway.command(&arguments, &env, "plugin").await
    };
    let (succeeded, out, error) = run("roll", &["hot", "2", "--share", "0.1"]).await;
    let line = format!("subscription {} uses hot 2 for 0.1 of its sources, hot 1 for the rest\n", fixture.subscription);
    assert!(succeeded && out == line, "{out}{error}");
    let (succeeded, out, error) = run("canary", &["--json"]).await;
    assert!(succeeded && out.contains("\"share\":0.1"), "{out}{error}");
    assert!(run("rollback", &[]).await.0);
    assert_eq!(fixture.filter().await["version"], 1);
    let settings = r#"{"value":"/c8y_Reading/R/value","above":70.50}"#;
    assert!(run("roll", &["hot", "latest", "--share", "1", "--settings", settings]).await.0);
    assert!(run("promote", &[]).await.0);
    assert_eq!(
        (&fixture.filter().await["version"], &fixture.filter().await["settings"]["above"]),
        (&json!(2), &json!(70.5))
    );
    let (succeeded, _, error) = run("promote", &[]).await;
    assert!(!succeeded && error.contains("has no canary"), "{error}");
    // Without `--share`, the new version is promoted immediately.
    let line = format!("subscription {} uses hot 1 (was hot 2)\n", fixture.subscription);
    let (succeeded, out, error) = run("roll", &["hot", "1"]).await;
    assert!(succeeded && out == line, "{out}{error}");
    assert_eq!(fixture.filter().await["version"], 1);
    fixture.gateway.get(&fixture.canary_path()).await.expect_error(404, "has no canary");
}

#[tokio::test]
async fn rollback_undoes_a_roll_after_a_restart() {
    let mut fixture = RolloutFixture::new("threshold", above(50)).await;
    let id = fixture.subscription.clone();
    let original = fixture.filter().await;
    let path = format!("/tidegate/v1/subscriptions/{id}/rollback");
    fixture.gateway.call("POST", &path).await.expect_error(404, "no roll to undo");
    let settings = above(70).to_string();
    let roll = ["plugin", "roll", &id, "threshold", "latest", "--place", "filters[0]", "--settings", &settings];
    let (succeeded, _, error) = fixture.gateway.run(&roll, "");
    assert!(succeeded, "{error}");

    fixture.gateway.restart().await;
    fixture.consumer = fixture.gateway.reconnect("Sub1", "subA").await;
    let (_, out, error) = fixture.gateway.run(&["plugin", "rollback", &id], "");
    assert!(out.starts_with(&format!("subscription {id} uses hot 1 (was threshold")), "{out}{error}");
    assert_eq!(fixture.filter().await, original);
    fixture.measure([40, 60]).await;
    fixture.assert_receives(&[60]).await;
    fixture.gateway.call("POST", &path).await.expect_error(404, "no roll to undo");

    assert!(fixture.gateway.run(&roll, "").0);
    fixture.gateway.delete(&format!("{PATH}/hot/versions/1")).await.expect(204);
    fixture.gateway.call("POST", &path).await.expect_error(409, "1 of 'hot', has been deleted");
}

#[tokio::test]
async fn a_quarantine_ends_when_its_version_is_replaced() {
    let config = "[plugins]\nquarantine_faults = 1\n";
    let mut fixture = RolloutFixture::with_config(config, "threshold", above(50)).await;
    upload(&fixture.gateway, "hot", &component("faulty/wrong-length")).await.expect(201);
    fixture.put_canary(&json!({"plugin": "hot", "version": 2, "share": 1})).await.expect(200);
    fixture.promote().await.expect(204);
    fixture.measure([60]).await;
    let is_quarantined = async || (fixture.gateway.metric("tidegate_plugin_quarantined").await == 1.0).then_some(());
    eventually("the quarantine", is_quarantined).await;

    let (succeeded, _, error) = fixture.gateway.run(&["plugin", "rollback", &fixture.subscription], "");
    assert!(succeeded, "{error}");
    fixture.assert_receives(&[60]).await;
    fixture.gateway.restart().await;
    let (_, status, _) = fixture.gateway.run(&["status"], "");
    assert!(status.contains("no plugins quarantined"), "{status}");
    assert_eq!(fixture.gateway.metric("tidegate_plugin_quarantined").await, 0.0);
}
