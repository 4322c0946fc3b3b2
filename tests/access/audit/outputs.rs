//! Outputs that send the log.

use serde_json::json;

use crate::cumulocity::uplink::text;
use crate::harness::{Gateway, MockEndpoint, PASSWORD, event, eventually, tenant_subscription};

const OUTPUTS: &str = "/tidegate/v1/consumers";
const SITE: &str = "/tidegate/v1/site";
const ROLE: &str = "ROLE_TIDEGATE_AUDIT_READ";

#[tokio::test]
async fn only_an_output_that_asks_gets_the_log_and_only_with_the_role() {
    let mut gateway = Gateway::with_config(crate::access::read_only::CONFIG).await;
    gateway.add_user("edge", "ann", "ROLE_NOTIFICATION_2_ADMIN").await;
    let device = gateway.device("pump").await;
    let mut endpoint = MockEndpoint::start().await;
    let mut bystander = MockEndpoint::start().await;
    gateway.subscribe(&tenant_subscription("All", &["*"])).await;
    let all = json!({"subscription": "All", "subscriber": "all", "push": {"uri": bystander.url("/")}});
    gateway.post(OUTPUTS, &all).await.expect(201);
    gateway
        .post("/notification2/subscriptions", &tenant_subscription("Log", &["audit"]))
        .await
        .expect_error(422, "apis");

    let uri = endpoint.url("/");
    let output =
        json!({"subscriber": "log", "apis": ["audit"], "paused": true, "push": {"uri": uri, "format": "values"}});
    gateway.post(OUTPUTS, &output).user("ann", PASSWORD).await.expect_error(403, ROLE);
    let id = text(&gateway.post(OUTPUTS, &output).await.expect(201).json()["id"]);
    let path = format!("{OUTPUTS}/{id}");
    for request in [
        gateway.put(&path, &json!({"push": {"uri": bystander.url("/")}})),
        gateway.get(&format!("{path}/dead-letters")),
        gateway.get(&format!("/tidegate/v1/subscriptions/{id}/held")),
        gateway.get(&format!("/tidegate/v1/subscriptions/{id}/canary")),
        gateway.put(SITE, &json!({"outputs": {"log": {"uri": bystander.url("/")}}})),
        gateway.put(SITE, &json!({"outputs": {"own": {"uri": uri, "apis": ["audit"]}}})),
    ] {
        request.user("ann", PASSWORD).await.expect_error(403, ROLE);
    }
    let queue = "/tidegate/v1/topics/persistent/output.log/messages";
    eventually("the entry is queued", async || gateway.get(queue).await.json()["messages"].get(0).cloned()).await;
    gateway.get(queue).user("ann", PASSWORD).await.expect_error(403, ROLE);

    gateway.add_user("plant", "bob", "").await;
    gateway.kill9();
    let data = gateway.data_dir();
    assert!(gateway.command(&["user", "--data", data.to_str().unwrap(), "delete", "ann"], &[], "remove").await.0);
    gateway.start_process().await;
    gateway.put(&path, &json!({"paused": false})).await.expect(200);
    // The harness pins the ports at a restart, which changes the settings.
    for expected in ["create log", "create plant", "delete ann", "update settings", "update log"] {
        let entry = endpoint.next().await.json()["audit"].take();
        assert_eq!(format!("{} {}", text(&entry["action"]), text(&entry["name"])), expected);
    }
    gateway.post("/event/events", &event(&device, "door", "the first message")).await.expect(201);
    assert!(bystander.next().await.text().contains("the first message"));
}

#[tokio::test]
async fn an_output_that_has_sent_the_log_needs_the_role_until_it_is_deleted() {
    let mut gateway = Gateway::with_config(crate::access::read_only::CONFIG).await;
    gateway.add_user("edge", "ann", "ROLE_NOTIFICATION_2_ADMIN").await;
    let endpoint = MockEndpoint::start().await;
    let uri = endpoint.url("/");
    let output = json!({"subscriber": "log", "apis": ["events"], "paused": true, "push": {"uri": uri}});
    let id = text(&gateway.post(OUTPUTS, &output).user("ann", PASSWORD).await.expect(201).json()["id"]);
    let path = format!("{OUTPUTS}/{id}");
    let in_file = |api: &str| json!({"outputs": {"log": {"uri": uri, "apis": [api], "paused": true}}});
    for request in [gateway.put(&path, &json!({"apis": ["audit"]})), gateway.put(SITE, &in_file("audit"))] {
        request.user("ann", PASSWORD).await.expect_error(403, ROLE);
    }
    gateway.put(&path, &json!({"apis": ["audit"]})).await.expect(200);
    gateway.put(SITE, &in_file("events")).await.expect(200);
    gateway.put(&path, &json!({"apis": ["alarms"]})).await.expect(200);
    gateway.restart().await;

    for request in [
        gateway.put(&path, &json!({"push": {"uri": endpoint.url("/other")}})),
        gateway.put(SITE, &in_file("events")),
        gateway.get(&format!("{path}/dead-letters")),
        gateway.delete(&format!("{path}/dead-letters")),
        gateway.get(&format!("/tidegate/v1/subscriptions/{id}/state")),
        gateway.get("/tidegate/v1/topics/persistent/output.log/messages"),
        gateway.delete(&path),
    ] {
        request.user("ann", PASSWORD).await.expect_error(403, ROLE);
    }
    gateway.delete(&path).await.expect(204);
    let id = text(&gateway.post(OUTPUTS, &output).await.expect(201).json()["id"]);
    gateway.get(&format!("{OUTPUTS}/{id}/dead-letters")).user("ann", PASSWORD).await.expect(200);
}
