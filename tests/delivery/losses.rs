//! Lost messages are a problem, with their exact count, until a person acknowledges them.

use serde_json::{Value, json};

use crate::harness::{Gateway, PASSWORD, eventually, measurement_subscription, value_of};

pub(crate) const LOSSES: &str = "/tidegate/v1/losses";
const QUEUE: &str = "/tidegate/v1/topics/persistent/Pumps";

/// The losses of the gateway's tenant, each as its receiver, reason and count.
pub(crate) async fn losses(gateway: &Gateway) -> Value {
    let list = gateway.get(LOSSES).await.expect(200).json();
    let describe = |loss: &Value| json!(["name", "reason", "count"].map(|field| &loss["messages"][field]));
    list["losses"].as_array().unwrap().iter().map(describe).collect()
}

pub(crate) async fn wait_for_losses(gateway: &Gateway, expected: Value) {
    eventually(&format!("the losses are {expected}"), async || (losses(gateway).await == expected).then_some(())).await;
}

/// Starts a gateway whose queue `Pumps` has these settings, and returns it with the queue's device.
async fn start(settings: Value) -> (Gateway, String) {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Pumps", &device)).await;
    gateway.put(QUEUE, &settings).await.expect(200);
    (gateway, device)
}

#[tokio::test]
async fn evictions_are_a_problem_through_a_crash_until_they_are_acknowledged() {
    let (mut gateway, device) = start(json!({"quotaBytes": 1_000, "onFull": "evict-oldest"})).await;
    gateway.consumer("Pumps", "away").await.close().await;
    for value in 10..30 {
        gateway.measure(&device, "t", value).await;
    }
    gateway.kill9();
    gateway.start_process().await;
    let kept = gateway.get(&format!("{QUEUE}/messages")).await.expect(200).json()["messages"].as_array().unwrap().len();
    let lost = 20 - kept;
    assert_eq!(losses(&gateway).await, json!([["away", "evicted", lost]]));
    let (is_healthy, output, _) = gateway.run(&["status"], "");
    assert!(!is_healthy && output.contains(&format!("away of Pumps lost {lost} messages from 20")), "{output}");

    // What is lost after a person has looked stays a problem.
    let seen = gateway.get(LOSSES).await.expect(200).json()["losses"][0]["id"].as_str().unwrap().to_owned();
    let acknowledge_seen = format!("{LOSSES}?id={seen}");
    gateway.measure(&device, "t", 30).await;
    let stranger = gateway.tenant("plant").await;
    assert_eq!(gateway.get(LOSSES).user(&stranger, PASSWORD).await.expect(200).json(), json!({"losses": []}));
    gateway.delete(&acknowledge_seen).user(&stranger, PASSWORD).await.expect(204);
    gateway.add_user("edge", "broker", "ROLE_TIDEGATE_MQTT_ADMIN").await;
    gateway.delete(LOSSES).user("edge/broker", PASSWORD).await.expect(204);
    gateway.delete(&format!("{LOSSES}?id=")).await.expect(204);
    assert_eq!(losses(&gateway).await, json!([["away", "evicted", lost + 1]]));
    for _ in 0..2 {
        gateway.delete(&acknowledge_seen).await.expect(204);
        assert_eq!(losses(&gateway).await, json!([["away", "evicted", 1]]));
    }

    assert_eq!(crate::access::audit::entries(&gateway, "kind=losses").await[0]["name"], "selected");

    gateway.add_user("edge", "viewer", "ROLE_TIDEGATE_METRICS_READ").await;
    let (is_healthy, output, errors) = gateway.run(&["status", "--acknowledge", "--user", "edge/viewer"], "");
    assert!(errors.contains("lacks the role to acknowledge this loss: away of Pumps"), "{errors}");
    assert!(!is_healthy && output.contains("away of Pumps lost 1 message"), "{output}");

    let (is_healthy, output, errors) = gateway.run(&["status", "--acknowledge"], "");
    assert!(is_healthy && errors.contains("acknowledged: away of Pumps lost 1 message "), "{output}{errors}");
    gateway.kill9();
    gateway.start_process().await;
    assert_eq!(losses(&gateway).await, json!([]));
}

#[tokio::test]
async fn expired_messages_are_a_problem() {
    let (gateway, device) = start(json!({"ttlSeconds": 1})).await;
    gateway.consumer("Pumps", "away").await.close().await;
    for value in 0..3 {
        gateway.measure(&device, "t", value).await;
    }
    wait_for_losses(&gateway, json!([["away", "expired", 3]])).await;
    assert!(gateway.wait_for_status("losses", "lost").await.contains("because the time to live ended"));
    assert!(gateway.stderr().contains("messages are lost"), "{}", gateway.stderr());
}

#[tokio::test]
async fn messages_that_a_slow_client_has_received_are_not_lost() {
    let (gateway, device) = start(json!({"quotaBytes": 1_000, "onFull": "evict-oldest", "gapMessages": true})).await;
    gateway.consumer("Pumps", "slow").await.close().await;
    gateway.measure(&device, "t", 10).await;
    let mut slow = gateway.reconnect("Pumps", "slow").await;
    // The client acknowledges nothing until the queue has dropped most of what it has received.
    let mut frames = Vec::new();
    for value in 10..30 {
        loop {
            frames.push(slow.next().await);
            let frame = frames.last().unwrap();
            if !frame.description.contains("/gap/") {
                assert_eq!(value_of(&frame.json()), value);
                break;
            }
            assert_eq!(frame.json()["missed"], 0);
        }
        if value < 29 {
            gateway.measure(&device, "t", value + 1).await;
        }
    }
    slow.ack_all(&frames[1..]).await;
    wait_for_losses(&gateway, json!([["slow", "evicted", 1]])).await;
    slow.ack(&frames[0]).await;
    wait_for_losses(&gateway, json!([])).await;
}

#[tokio::test]
async fn consumer_of_a_misspelt_queue_is_named() {
    let (gateway, _) = start(json!({})).await;
    let _consumers = [gateway.consumer("Pumps", "right").await, gateway.consumer("Pumsp", "wrong").await];
    let problem = "no subscription feeds its queue";
    let (is_healthy, output, _) = gateway.run(&["status"], "");
    assert!(
        !is_healthy && output.contains(&format!("wrong of Pumsp: {problem}")) && !output.contains("right"),
        "{output}"
    );
    for (consumer, is_named) in [("right", false), ("wrong", true)] {
        let (succeeded, output, errors) = gateway.run(&["consumer", "show", consumer], "");
        assert!(succeeded && output.contains(problem) == is_named, "{output}{errors}");
    }
}
