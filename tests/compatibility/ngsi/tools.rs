//! The gateway's tools for subscriptions, used by the URN of an NGSI-LD subscription.

use super::*;
use crate::delivery::named_subscriptions::succeed;
use crate::devices::inputs::upload_script;
use crate::harness::PASSWORD;
use crate::plugins::processors::wait_for_held;

const URN: &str = "urn:ngsi-ld:Subscription:S";
const TOOLS: &str = "/tidegate/v1/subscriptions/urn:ngsi-ld:Subscription:S";
const QUEUE: &str = "/tidegate/v1/topics/persistent/urn:ngsi-ld:Subscription:S";

/// Uploads a version of the filter `picky`, which fails on one temperature.
async fn upload_filter(gateway: &Gateway, failing: u64) {
    let script = format!(
        "export default ({{ values }}) => {{
          if (values.temperature === {failing}) throw new Error('unlucky');
          return true;
        }};"
    );
    upload_script(gateway, "picky&world=filter", &script).await.expect(201);
}

async fn start_with_filter(overrides: &Value) -> (Gateway, MockEndpoint) {
    let gateway = Gateway::with_config(PUSH_CONFIG).await;
    let endpoint = MockEndpoint::start().await;
    upload_filter(&gateway, 13).await;
    let filter = json!({"tidegate": {"filters": [{"plugin": "picky"}]}});
    subscribe(&gateway, &endpoint.url("/"), &deep_merge(filter, overrides)).await;
    (gateway, endpoint)
}

#[track_caller]
fn assert_prints(gateway: &Gateway, command: &str, text: &str) {
    let printed = succeed(gateway, command);
    assert!(printed.contains(text), "{command}: {printed}");
}

#[tokio::test]
async fn held_messages_are_operated_and_a_fix_is_rolled_out() {
    let (mut gateway, mut endpoint) = start_with_filter(&json!({})).await;
    upsert(&gateway, [1], 13).await;
    wait_for_held(&gateway, URN, 1).await;
    assert_prints(&gateway, &format!("subscription held {URN}"), "urn:ngsi-ld:Room:1");
    assert_prints(&gateway, &format!("subscription release {URN}"), "1 held");
    assert_prints(&gateway, &format!("plugin usage {URN}"), "picky");
    assert_prints(&gateway, "plugin logs picky", URN);
    eventually("the status names the subscription", async || {
        gateway.run(&["status"], "").1.contains(&format!("`tidegate plugin usage {URN}`")).then_some(())
    })
    .await;
    succeed(&gateway, &format!("subscription discard-held {URN} --all"));
    wait_for_held(&gateway, URN, 0).await;

    upload_filter(&gateway, 99).await;
    succeed(&gateway, &format!("plugin roll {URN} picky 2 --share 0.5"));
    let replacement = json!({"tidegate": {"filters": [{"plugin": "picky", "version": 2}]}});
    assert_problem(patch(&gateway, SUBSCRIPTION, &replacement).await, 400, "BadRequestData", "has a canary");
    gateway.restart().await;
    succeed(&gateway, &format!("plugin promote {URN}"));
    upsert(&gateway, [2], 13).await;
    assert_eq!(endpoint.next().await.json()["data"][0]["id"], "urn:ngsi-ld:Room:2");
    succeed(&gateway, &format!("plugin rollback {URN}"));
    assert_eq!(gateway.get(SUBSCRIPTION).await.expect(200).json()["tidegate"]["filters"][0]["version"], 1);
}

#[tokio::test]
async fn entities_are_explained_and_the_queue_is_read_with_the_roles_for_entities() {
    let (gateway, mut endpoint) =
        start_with_filter(&deep_merge(long_cooldown(), &json!({"q": "temperature>=0"}))).await;
    let entity = |temperature: i64| json!({"id": "urn:a:1", "type": "Room", "temperature": temperature});
    for (temperature, line) in [(20, "outcome: forwarded"), (13, "outcome: held"), (-1, "the subscription's 'q'")] {
        let (succeeded, printed, error) = gateway.run(&["explain", URN], &entity(temperature).to_string());
        assert!(succeeded && printed.contains(line), "{printed}{error}");
    }
    let explain = format!("{TOOLS}/explain");
    gateway.post(&explain, &json!({"body": {"id": "urn:a:1"}})).await.expect_error(422, "body.type: is missing");

    fail_once(&gateway, &mut endpoint).await;
    assert_prints(&gateway, &format!("queue show {URN}"), URN);
    assert_prints(&gateway, &format!("consumer list --queue {URN}"), "notifications");
    let messages = format!("{QUEUE}/messages");
    assert_eq!(gateway.get(&messages).await.expect(200).json()["messages"][0]["body"]["id"], "urn:ngsi-ld:Room:1");

    gateway.get(&format!("{QUEUE}/replay?from=1d")).await.expect_error(422, "keeps no history");
    gateway.get(&format!("{QUEUE}/consumers/notifications/dead-letters")).await.expect_error(422, "no dead letters");
    gateway.get(TOOLS).await.expect_error(422, SUBSCRIPTION);

    let read_roles = "ROLE_INVENTORY_READ,ROLE_MEASUREMENT_READ,ROLE_EVENT_READ,ROLE_ALARM_READ";
    gateway.add_user("edge", "courier", "ROLE_NOTIFICATION_2_ADMIN,ROLE_INVENTORY_ADMIN").await;
    gateway.add_user("edge", "reader", &format!("ROLE_NOTIFICATION_2_ADMIN,{read_roles}")).await;
    let held = format!("{TOOLS}/held");
    for (user, status) in [("courier", 403), ("reader", 200)] {
        gateway.get(&held).user(user, PASSWORD).await.expect(status);
        gateway.get(&messages).user(user, PASSWORD).await.expect(status);
        gateway.post(&explain, &json!({"body": entity(20)})).user(user, PASSWORD).await.expect(status);
        gateway.delete(&held).user(user, PASSWORD).await.expect(403);
        gateway.call("POST", &format!("{TOOLS}/release")).user(user, PASSWORD).await.expect(403);
        gateway.delete(&format!("{TOOLS}/canary")).user(user, PASSWORD).await.expect(403);
    }
}
