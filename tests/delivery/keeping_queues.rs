//! The queues of outputs and of Tidegate's own subscriptions: what they keep, and what they give way to.

use serde_json::{Value, json};

use super::losses::wait_for_losses;
use super::named_subscriptions::succeed;
use super::plain_consumers::{connect, named_device, reply};
use crate::compatibility::ngsi::PUSH_CONFIG;
use crate::harness::{
    Gateway, MockEndpoint, Mqtt5Login, PASSWORD, USER, event, eventually, measurement, tenant_subscription, value_of,
};
use crate::rules::{StoppedClock, wait_for_json};

const HOUR_MS: i64 = 3_600_000;
const SITE: &str = "/tidegate/v1/site";
const BALLAST_BYTES: usize = 100_000;

fn queue_path(name: &str) -> String {
    format!("/tidegate/v1/topics/persistent/{name}")
}

async fn queue(gateway: &Gateway, name: &str) -> Value {
    gateway.get(&queue_path(name)).await.expect(200).json()
}

async fn message_count(gateway: &Gateway, name: &str) -> u64 {
    queue(gateway, name).await["figures"]["messages"].as_u64().unwrap()
}

/// Posts large measurements that are queued, but not stored as history.
async fn queue_ballast(gateway: &Gateway, device: &str, kind: &str, count: u64) {
    for value in 0..count {
        let mut large = measurement(device, kind, value);
        large["c8y_Ballast"] = json!("x".repeat(BALLAST_BYTES));
        gateway.post_measurement(&large).header("X-Cumulocity-Processing-Mode", "TRANSIENT").await.expect(201);
    }
}

#[tokio::test]
async fn only_cumulocitys_queues_and_explicit_times_to_live_expire() {
    let mut clock = StoppedClock::at("2027-03-01T12:00:00Z");
    let mut gateway = clock.gateway().config(PUSH_CONFIG).start().await;
    let mut endpoint = MockEndpoint::start().await;
    let pump = named_device(&gateway, "pump").await;
    succeed(&gateway, &format!("output create hook --uri {} --format raw --disabled", endpoint.url("/")));
    succeed(&gateway, "subscription create ours");
    let site = json!({
        "subscriptions": {"file": {"apis": ["measurements"]}, "brief": {"apis": ["measurements"]}},
        "topics": {"brief": {"ttlSeconds": 3_600}},
    });
    gateway.put(SITE, &site).await.expect(200);
    gateway.subscribe(&tenant_subscription("foreign", &["measurements"])).await;
    gateway.consumer("foreign", "me").await.close().await;
    // A reset of the settings does not turn the queue into one of Cumulocity's.
    gateway.delete(&queue_path("ours")).await.expect(204);
    gateway.measure(&pump, "t", 1).await;
    gateway.restart().await;
    let expiring = ["foreign", "brief"];
    for name in expiring {
        assert_eq!(message_count(&gateway, name).await, 1, "{name}");
    }

    clock.advance(62 * HOUR_MS);
    for name in expiring {
        wait_for_json(&gateway, &queue_path(name), "/figures/messages", &json!(0)).await;
    }
    for name in ["ours", "file", "output.hook"] {
        let queue = queue(&gateway, name).await;
        assert_eq!(queue["policy"], json!({"onFull": "refill", "gapMessages": true}), "{name}");
        assert_eq!([&queue["figures"]["messages"], &queue["figures"]["expiresInSeconds"]], [&json!(1), &Value::Null]);
    }
    let (is_healthy, status, _) = gateway.run(&["status"], "");
    let words = status.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(!is_healthy && words.contains("ours: 1 message pending for 2 d 14 h, and no consumer"), "{status}");
    assert!(words.contains("brief") && !words.contains("(first consumer)"), "{status}");
    succeed(&gateway, "output enable hook");
    assert_eq!(value_of(&endpoint.next().await.json()), 1);
    // The first consumer learns what it has missed before it connected.
    assert_eq!(connect(&gateway, "brief", "").await.next_json().await.unwrap()["api"], "gap");
}

#[tokio::test]
async fn a_command_expires_between_readings_that_stay() {
    let mut clock = StoppedClock::at("2027-03-01T12:00:00Z");
    let mut gateway = clock.gateway().start().await;
    let pump = named_device(&gateway, "pump").await;
    let command = async |gateway: &Gateway, text: &str| {
        let operation = json!({"deviceId": pump, "c8y_Command": {"text": text}});
        gateway.post("/devicecontrol/operations", &operation).await.expect(201);
    };
    succeed(&gateway, "subscription create all --device pump --apis measurements,operations");
    gateway.measure(&pump, "t", 1).await;
    command(&gateway, "before the restart").await;
    gateway.restart().await;
    gateway.measure(&pump, "t", 2).await;
    command(&gateway, "after the restart").await;
    // The first reading is in flight, and the other messages wait behind it.
    let mut client = connect(&gateway, "all", "").await;
    let mut message = client.next_json().await.unwrap();
    clock.advance(30 * HOUR_MS);
    command(&gateway, "fresh").await;
    clock.advance(7 * HOUR_MS);
    wait_for_losses(&gateway, json!([["me", "expired", 2]])).await;

    let mut received = Vec::new();
    while message["api"] != "operations" {
        reply(&mut client, "ack", &message).await;
        if message["api"] == "measurements" {
            received.push(value_of(&message["body"]));
        }
        message = client.next_json().await.unwrap();
    }
    assert_eq!((received, &message["body"]["c8y_Command"]["text"]), (vec![1, 2], &json!("fresh")));
    reply(&mut client, "ack", &message).await;
    gateway.wait_for_backlog("all", "me", 0).await;
    assert_eq!(queue(&gateway, "all").await["consumers"][0]["bytes"], 0);

    // The ids of expired commands are not used again, although no message is left to show them.
    client.close().await;
    command(&gateway, "one").await;
    command(&gateway, "two").await;
    clock.advance(37 * HOUR_MS);
    wait_for_losses(&gateway, json!([["me", "expired", 4]])).await;
    gateway.restart().await;
    let mut client = connect(&gateway, "all", "&pipeline=true").await;
    assert_eq!(client.next_json().await.unwrap()["api"], "gap");
    command(&gateway, "three").await;
    assert_eq!(client.next_json().await.unwrap()["body"]["c8y_Command"]["text"], "three");
}

#[tokio::test]
async fn a_subscription_of_cumulocitys_api_does_not_inherit_the_origin_of_a_deleted_one() {
    let gateway = Gateway::start().await;
    succeed(&gateway, "subscription create pumps");
    succeed(&gateway, "subscription delete pumps");
    gateway.subscribe(&tenant_subscription("pumps", &["measurements"])).await;
    gateway.consumer("pumps", "me").await.close().await;
    assert_eq!(queue(&gateway, "pumps").await["policy"]["onFull"], "reject");
}

#[tokio::test]
async fn the_queues_of_a_deleted_tenant_expire() {
    let mut clock = StoppedClock::at("2027-03-01T12:00:00Z");
    let gateway = clock.gateway().config(PUSH_CONFIG).start().await;
    let endpoint = MockEndpoint::start().await;
    let keeper = gateway.tenant("plant").await;
    let output = json!({"uri": endpoint.url("/"), "format": "raw", "paused": true});
    let site = json!({"outputs": {"hook": output}, "subscriptions": {"unread": {"apis": ["measurements"]}}});
    gateway.put(SITE, &site).user(&keeper, PASSWORD).await.expect(200);
    let device = gateway.post("/inventory/managedObjects", &json!({})).user(&keeper, PASSWORD).await.expect(201).json();
    let reading = measurement(device["id"].as_str().unwrap(), "t", 1);
    gateway.post_measurement(&reading).user(&keeper, PASSWORD).await.expect(201);
    gateway.delete("/tidegate/v1/tenants/plant").await.expect(204);
    assert_eq!(message_count(&gateway, "unread?tenant=plant").await, 0);
    assert_eq!(message_count(&gateway, "output.hook?tenant=plant").await, 1);
    wait_for_json(&gateway, &queue_path("output.hook?tenant=plant"), "/policy/ttlSeconds", &json!(129_600)).await;
    clock.advance(37 * HOUR_MS);
    wait_for_json(&gateway, &queue_path("output.hook?tenant=plant"), "/figures/consumers", &json!(0)).await;
}

#[tokio::test]
async fn the_first_consumer_starts_at_the_creation_of_the_subscription() {
    let mut gateway = Gateway::with_config(PUSH_CONFIG).await;
    let pump = named_device(&gateway, "pump").await;
    gateway.measure(&pump, "t", 1).await;
    for name in ["program", "endpoint", "unwanted"] {
        succeed(&gateway, &format!("subscription create {name}"));
    }
    gateway.subscribe(&tenant_subscription("foreign", &["measurements"])).await;
    gateway.measure(&pump, "t", 2).await;
    assert_eq!(message_count(&gateway, "foreign").await, 0);
    assert!(succeed(&gateway, "consumer list").contains("there are no consumers"));

    // A client with a clean session gets new messages, and leaves the kept ones alone.
    let mut visitor = Mqtt5Login::new("visitor").user(USER, PASSWORD).connect(gateway.listener_addr("mqtt")).await;
    assert_eq!(visitor.subscribe("notification2/program/json", 0).await, 0);
    gateway.measure(&pump, "t", 3).await;
    assert_eq!(value_of(&serde_json::from_slice(&visitor.message().await.payload).unwrap()), 3);
    gateway.kill9();
    gateway.start_process().await;

    let mut first = connect(&gateway, "program", "").await;
    gateway.consumer("program", "second").await.close().await;
    let message = first.next_json().await.unwrap();
    assert_eq!(value_of(&message["body"]), 2);
    reply(&mut first, "ack", &message).await;
    gateway.wait_for_backlog("program", "me", 1).await;
    gateway.restart().await;
    gateway.wait_for_backlog("program", "me", 1).await;
    gateway.wait_for_backlog("program", "second", 0).await;

    let mut endpoint = MockEndpoint::start().await;
    succeed(&gateway, &format!("output create hook --subscription endpoint --uri {} --format raw", endpoint.url("/")));
    assert_eq!(value_of(&endpoint.next().await.json()), 2);

    assert_eq!(message_count(&gateway, "unwanted").await, 2);
    succeed(&gateway, "subscription delete unwanted");
    assert_eq!(message_count(&gateway, "unwanted").await, 0);
}

#[tokio::test]
async fn a_forgotten_subscription_gives_way_to_other_queues_and_to_history() {
    let gateway = Gateway::with_config(&format!("[store]\nmax_bytes = 8388608\n{PUSH_CONFIG}")).await;
    let endpoint = MockEndpoint::start().await;
    let pump = gateway.device("pump").await;
    succeed(&gateway, "subscription create forgotten --type-filter a");
    succeed(
        &gateway,
        &format!("output create hook --uri {} --format raw --type-filter b --disabled", endpoint.url("/")),
    );
    queue_ballast(&gateway, &pump, "a", 60).await;
    let kept = message_count(&gateway, "forgotten").await;
    assert!((45..60).contains(&kept), "{kept}");

    // This is more than half of what the two queues may have together.
    queue_ballast(&gateway, &pump, "b", 40).await;
    assert_eq!(message_count(&gateway, "output.hook").await, 40);
    assert!(message_count(&gateway, "forgotten").await < 35);

    // Neither queue gets a message from now on.
    for _ in 0..50 {
        gateway.post("/event/events", &event(&pump, "t", &"x".repeat(BALLAST_BYTES))).await.expect(201);
    }
    eventually("both queues have shrunk", async || {
        (message_count(&gateway, "forgotten").await < 3 && message_count(&gateway, "output.hook").await < 25)
            .then_some(())
    })
    .await;
}

#[tokio::test]
async fn an_export_keeps_the_origin_of_each_queue() {
    let gateway = Gateway::start().await;
    gateway.subscribe(&tenant_subscription("foreign", &["events"])).await;
    succeed(&gateway, "subscription create ours");
    succeed(&gateway, "subscription create strict");
    succeed(&gateway, "queue update strict --on-full reject");
    let site = gateway.get(SITE).await.expect(200).json();
    let topics = json!({"foreign": {"origin": "cumulocity"}, "strict": {"origin": "tidegate", "onFull": "reject"}});
    assert_eq!(site["topics"], topics);
    assert_eq!(gateway.put(SITE, &site).await.expect(200).json()["changes"], json!([]));

    // Version 0.5.0 exported one of Cumulocity's queues like this.
    let old_export = json!({"topics": {"old": {"onFull": "reject", "gapMessages": false}}});
    gateway.put(SITE, &old_export).await.expect(200);
    assert_eq!(queue(&gateway, "old").await["policy"], queue(&gateway, "foreign").await["policy"]);
    let origin = json!({"origin": "tidegate"});
    gateway.put("/tidegate/v1/tenants/edge/backlog", &origin).await.expect_error(422, "is only for a queue");
}
