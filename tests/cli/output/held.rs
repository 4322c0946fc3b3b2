//! Listing, releasing and discarding the held messages of outputs and subscriptions.

use serde_json::{Value, json};

use super::expect;
use super::own_queue::{OUTPUTS, create, expect_plain, get, request, start};
use crate::devices::inputs::upload_script;
use crate::harness::{Gateway, PASSWORD, eventually, measurement, tenant_subscription, value_of};

/// Uploads a filter that fails on odd values, and returns a list of filters with it.
async fn failing_filters(gateway: &Gateway) -> Value {
    let script = "export default (message) => {
        const { value } = message.body.c8y_Reading.R;
        if (value % 2) throw new Error(`${value} is odd`);
        return true;
    }";
    upload_script(gateway, "even&world=filter", script).await.expect(201);
    json!([{"plugin": "even"}])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn discarding_deletes_only_the_messages_that_fail() {
    let (gateway, mut endpoint) = start("").await;
    let fields = json!({"filters": failing_filters(&gateway).await, "onFault": "hold"});
    let id = create(&gateway, &request(&endpoint, &fields)).await;
    let device = gateway.device("pump").await;
    expect_plain(&gateway, "output held hook", 0, &["there are no held messages"]);
    for value in 1..=4 {
        gateway.measure(&device, "t", value).await;
    }
    expect_plain(&gateway, "output release hook", 0, &["0 passed, 0 dropped, 4 held"]);
    let listed = expect_plain(&gateway, "output held hook --limit 2", 0, &["1 is odd", "the oldest 2 of 4"]);
    assert_eq!(listed.matches("error: ").count(), 1, "the second message only waits: {listed}");
    expect_plain(&gateway, "status", 1, &["output hook: 4 messages pending", "tidegate output held hook"]);

    expect_plain(&gateway, "output discard-held hook", 0, &["2 discarded, 0 held"]);
    assert_eq!(gateway.metric("tidegate_messages_dropped_total").await, 2.0);
    gateway.measure(&device, "t", 5).await;
    assert_eq!(get(&gateway, &format!("{OUTPUTS}/{id}")).await["heldMessages"], 1);
    expect_plain(&gateway, "output update hook --reset filters", 0, &[]);
    for value in [2, 4, 5] {
        assert_eq!(value_of(&endpoint.next().await.json()), value);
    }
}

#[tokio::test]
async fn held_messages_of_a_subscription_survive_a_kill_until_they_are_discarded() {
    let mut gateway = Gateway::start().await;
    let mut subscription = tenant_subscription("Sub1", &["measurements"]);
    subscription["tidegate"] = json!({"filters": failing_filters(&gateway).await});
    let id = gateway.subscribe(&subscription).await["id"].as_str().unwrap().to_owned();
    let path = format!("/tidegate/v1/subscriptions/{id}/held");
    drop(gateway.consumer("Sub1", "subA").await);
    let device = gateway.device("pump").await;
    gateway.measure(&device, "t", 1).await;
    let mut large = measurement(&device, "t", 2);
    large["note"] = "x".repeat(500_000).into();
    for _ in 0..10 {
        gateway.post_measurement(&large).await.expect(201);
    }
    gateway.kill9();
    gateway.start_process().await;

    eventually("a retry records the error", async || {
        let oldest = get(&gateway, &format!("{path}?limit=1")).await;
        oldest["messages"][0]["error"].as_str()?.contains("1 is odd").then_some(())
    })
    .await;
    let held = get(&gateway, &path).await;
    assert_eq!((&held["total"], held["messages"].as_array().unwrap().len()), (&json!(11), 10), "a list ends at 4 MiB");
    assert_eq!(held["messages"][0]["source"], device);
    gateway.delete(&format!("{path}?all=yes")).await.expect_error(422, "all: must be true or false");
    let other_tenant = gateway.tenant("plant").await;
    gateway.get(&path).user(&other_tenant, PASSWORD).await.expect_error(404, "Finding subscription");

    expect(&gateway, &format!("subscription discard-held {id} --all"), 0, &["11 discarded, 0 held"]);
    gateway.measure(&device, "t", 4).await;
    assert_eq!(value_of(&gateway.consumer("Sub1", "subA").await.receive().await.json()), 4);
}
