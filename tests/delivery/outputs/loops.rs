//! Outputs and inputs that feed each other.

use super::*;
use crate::devices::inputs::{
    create_input, json_input, measurements_of, put_input, wait_for_measurements, wait_for_status, with_fields,
};
use crate::harness::{USER, tenant_subscription};

/// Each test gateway has its own loopback address.
const CONFIG: &str = "[push]\nallowed_networks = '127.0.0.0/8'\nretry_seconds = 1";
const WEBHOOK_SECRET: &str = "a-secret-of-some-length";

/// The output that sends to a gateway's broker.
fn to_broker(broker: &Gateway, topic: &str) -> Value {
    let uri = format!("mqtt://{}/{topic}", broker.listener_addr("mqtt"));
    json!({"uri": uri, "format": "raw", "user": USER, "password": PASSWORD})
}

/// Starts a loop with one measurement, and checks that it ends and is reported. The input `echo` must name its device
/// `copy`.
async fn expect_loop(gateway: &Gateway, push: Value) {
    gateway.subscribe(&tenant_subscription("Sub1", &["measurements"])).await;
    let path = create_output(gateway, "mirror", push).await;
    let device = gateway.device("pump").await;
    let wait_for_skipped = async |count: u64| {
        eventually("the loop has ended", async || (describe(gateway, &path).await["skipped"] == count).then_some(()))
            .await;
        gateway.wait_for_backlog("Sub1", "mirror", 0).await;
        measurements_of(gateway, "copy").await.len()
    };
    gateway.measure(&device, "t", 1).await;
    let copies = wait_for_skipped(1).await;
    assert!(copies < 10, "{copies} copies");
    let (is_healthy, status, _) = gateway.run(&["status"], "");
    let words = status.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(!is_healthy && words.contains("mirror") && words.contains("loop with the input 'echo'"), "{status}");

    // Real measurements are still sent.
    gateway.measure(&device, "t", 2).await;
    assert!((copies + 1..copies + 5).contains(&wait_for_skipped(2).await));

    put_input(gateway, "echo", &json_input("elsewhere/+")).await.expect(200);
    eventually("the report ends", async || (!gateway.run(&["status"], "").1.contains("loop")).then_some(())).await;
}

#[tokio::test]
async fn loop_through_the_own_broker_ends_and_is_reported() {
    let gateway = Gateway::with_config(CONFIG).await;
    create_input(&gateway, "echo", &json_input("site/+")).await;
    let mut push = to_broker(&gateway, "site/copy");
    push.as_object_mut().unwrap().remove("format");
    expect_loop(&gateway, push).await;
}

#[tokio::test]
async fn loop_through_another_broker_ends_and_is_reported() {
    let (gateway, remote) = tokio::join!(Gateway::with_config(CONFIG), Gateway::start());
    let url = format!("mqtt://{}", remote.listener_addr("mqtt"));
    let broker = json!({"broker": {"url": url, "user": USER, "password": PASSWORD}});
    create_input(&gateway, "echo", &with_fields(json_input("site/+"), &broker)).await;
    eventually("the input has subscribed", async || {
        (describe(&remote, "/tidegate/v1/mqtt/sessions").await["sessions"][0]["subscriptions"] == 1).then_some(())
    })
    .await;
    expect_loop(&gateway, to_broker(&remote, "site/copy")).await;
}

#[tokio::test]
async fn loop_through_a_webhook_ends_and_is_reported() {
    let gateway = Gateway::with_config(CONFIG).await;
    let webhook = json!({"webhook": {"secret": WEBHOOK_SECRET}});
    create_input(&gateway, "echo", &with_fields(json_input("site/+"), &webhook)).await;
    let uri = format!("http://{}/tidegate/v1/webhooks/edge/echo/site/copy", gateway.addr);
    expect_loop(&gateway, json!({"uri": uri, "headers": {"Authorization": format!("Bearer {WEBHOOK_SECRET}")}})).await;
}

#[tokio::test]
async fn loop_through_a_stream_ends_and_is_reported() {
    let gateway = Gateway::with_config(CONFIG).await;
    gateway.put("/tidegate/v1/streams/weather", &json!({"partitions": 1})).await.expect(201);
    create_input(&gateway, "echo", &with_fields(json_input("site/+"), &json!({"stream": "weather"}))).await;
    expect_loop(&gateway, json!({"uri": "stream:weather/site/copy", "format": "raw"})).await;
}

#[tokio::test]
async fn output_may_feed_an_input_without_a_cycle() {
    let gateway = Gateway::with_config(CONFIG).await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    create_input(&gateway, "echo", &json_input("site/+")).await;
    let path = create_output(&gateway, "mirror", to_broker(&gateway, "site/copy")).await;
    // This output also sends the input's results, but not to the input.
    gateway.subscribe(&tenant_subscription("All", &["measurements"])).await;
    let request = json!({"subscription": "All", "subscriber": "cloud", "push": to_broker(&gateway, "cloud/{device}")});
    let other_path = create(&gateway, &request).await;
    for count in 1..=10 {
        gateway.measure(&device, "t", 1).await;
        wait_for_measurements(&gateway, "copy", count).await;
    }
    wait_for_status(&gateway, "echo", &json!({"decoded": 10})).await;
    gateway.wait_for_backlog("All", "cloud", 0).await;
    for path in [path, other_path] {
        assert_eq!(describe(&gateway, &path).await["skipped"], 0);
    }
    assert!(!gateway.run(&["status"], "").1.contains("loop"));
}
