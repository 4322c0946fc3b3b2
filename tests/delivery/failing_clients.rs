//! WebSocket clients that crash, hang or vanish cost no good message, and hold up no other client.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::plain_consumers::{CONSUMER, connect, dead_letters, expect, reply, set_up};
use crate::harness::{Consumer, Gateway, eventually, measurement, value_of};

/// Posts the values 1 to `count` in one request, each from its own device.
pub(super) async fn measure_on_new_devices(gateway: &Gateway, count: u64) {
    let mut readings = Vec::new();
    for value in 1..=count {
        readings.push(measurement(&gateway.device("sensor").await, "t", value));
    }
    gateway.post("/measurement/measurements", &json!({"measurements": readings})).await.expect(201);
}

fn value(message: &Value) -> u64 {
    value_of(&message["body"])
}

/// Follows the manual's advice. Returns whether the program must process the message.
async fn reject_by_count(client: &mut Consumer, message: &Value) -> bool {
    let is_poison = message["deliveryCount"].as_u64() > Some(3);
    if is_poison {
        reply(client, "reject", message).await;
    }
    !is_poison
}

#[tokio::test]
async fn a_message_that_crashes_a_sequential_program_costs_only_itself() {
    for parameters in ["", "&pipeline=true"] {
        let gateway = Gateway::start().await;
        set_up(&gateway).await;
        let mut client = connect(&gateway, "Sub1", parameters).await;
        measure_on_new_devices(&gateway, 10).await;
        let mut counts = Vec::new();
        while counts.len() < 9 {
            let message = client.next_json().await.unwrap();
            if !reject_by_count(&mut client, &message).await {
                continue;
            }
            if value(&message) == 2 {
                client.close().await;
                client = connect(&gateway, "Sub1", parameters).await;
            } else {
                counts.push(message["deliveryCount"].clone());
                reply(&mut client, "ack", &message).await;
            }
        }
        assert_eq!(counts, [1; 9]);
        assert_eq!(Vec::from_iter(dead_letters(&gateway, CONSUMER).await.into_keys()), [2]);
    }
}

#[tokio::test]
async fn a_message_that_crashes_a_concurrent_program_costs_only_itself() {
    let gateway = Gateway::shared().await;
    set_up(&gateway).await;
    let mut client = connect(&gateway, "Sub1", "").await;
    measure_on_new_devices(&gateway, 3).await;
    // The program starts on all that it gets, and the third message crashes it before the others are done.
    for count in 1..=2 {
        for (value, count) in [(1, count), (2, 1), (3, 1)] {
            expect(&mut client, value, count).await;
        }
        client.close().await;
        client = connect(&gateway, "Sub1", "").await;
    }
    for (value, count) in [(1, 3), (2, 1)] {
        let message = expect(&mut client, value, count).await;
        assert_eq!(client.drain_json().await, [] as [Value; 0]);
        reply(&mut client, "ack", &message).await;
    }
    for count in 1..=4 {
        expect(&mut client, 3, count).await;
        client.close().await;
        client = connect(&gateway, "Sub1", "").await;
    }
}

#[tokio::test]
async fn a_dead_letter_waits_until_its_device_has_no_unanswered_message() {
    let gateway = Gateway::shared().await;
    let [pump, _] = set_up(&gateway).await;
    let mut client = connect(&gateway, "Sub1", "").await;
    gateway.measure(&pump, "t", 1).await;
    gateway.measure(&pump, "t", 2).await;
    let rejected = expect(&mut client, 1, 1).await;
    reply(&mut client, "reject", &rejected).await;
    let unanswered = expect(&mut client, 2, 1).await;
    let path = format!("{CONSUMER}/dead-letters/{}/retry", rejected["id"].as_str().unwrap());
    let answer = async {
        // The gateway does not show when the retry has begun, but a few commits give it time.
        for _ in 0..5 {
            gateway.device("unrelated").await;
            assert_eq!(client.drain_json().await, [] as [Value; 0]);
        }
        reply(&mut client, "ack", &unanswered).await;
        let resent = expect(&mut client, 1, 1).await;
        reply(&mut client, "ack", &resent).await;
    };
    let (response, ()) = tokio::join!(async { gateway.call("POST", &path).await }, answer);
    assert_eq!(response.expect(200).json(), json!({"delivered": true}));
}

async fn join(gateway: &Gateway, name: &str, parameters: &str) -> Consumer {
    let token = gateway.shared_token("Sub1", "me").await;
    let query = format!("{token}&format=json&consumer={name}{parameters}");
    eventually("the name is free", async || gateway.consumer_with_token(&query).await.ok()).await
}

/// Reads, and so answers pings, but replies to no message. Returns the reason for which the gateway closes.
async fn hang(client: &mut Consumer) -> String {
    loop {
        if let Err(reason) = client.next_json().await {
            return reason;
        }
    }
}

#[tokio::test]
async fn a_hung_member_gives_up_its_devices() {
    for (config, parameters) in [("[consumer]\ndead_seconds = 2", ""), ("", "&ackTimeout=2s&maxDeliveries=1")] {
        let gateway = Gateway::with_config(config).await;
        set_up(&gateway).await;
        let mut hung = join(&gateway, "hung", parameters).await;
        let mut healthy = join(&gateway, "healthy", parameters).await;
        measure_on_new_devices(&gateway, 20).await;
        let mut values = BTreeSet::new();
        let consume = async {
            while values.len() < 20 {
                let message = healthy.next_json().await.unwrap();
                values.insert(value(&message));
                reply(&mut healthy, "ack", &message).await;
            }
        };
        let (reason, ()) = tokio::join!(hang(&mut hung), consume);
        assert!(reason.contains("has stopped answering"), "{reason}");
        gateway.wait_for_backlog("Sub1", "me", 0).await;
        assert_eq!(dead_letters(&gateway, CONSUMER).await, BTreeMap::new());
    }
}

#[tokio::test]
async fn a_message_on_which_every_member_hangs_becomes_a_dead_letter() {
    const PARAMETERS: &str = "&ackTimeout=100ms&maxDeliveries=2";
    let gateway = Gateway::shared().await;
    let [pump, _] = set_up(&gateway).await;
    let run_member = async |name: &str, mut client: Consumer| loop {
        hang(&mut client).await;
        drop(client);
        client = join(&gateway, name, PARAMETERS).await;
    };
    let one = run_member("one", join(&gateway, "one", PARAMETERS).await);
    let two = run_member("two", join(&gateway, "two", PARAMETERS).await);
    gateway.measure(&pump, "t", 1).await;
    tokio::select! {
        () = one => {}
        () = two => {}
        () = gateway.wait_for_backlog("Sub1", "me", 0) => {}
    }
    assert!(dead_letters(&gateway, CONSUMER).await[&1].contains("ackTimeout"));
}

// A proxy keeps the TCP connection of a vanished client alive, so the gateway sees a client that no longer reads.
#[tokio::test]
async fn a_client_that_has_vanished_behind_a_proxy_can_reconnect() {
    let gateway = Gateway::with_config("[consumer]\ndead_seconds = 1").await;
    let [pump, _] = set_up(&gateway).await;
    let mut vanished = gateway.consumer("Sub1", "me").await;
    vanished.answer_next_ping().await;
    gateway.measure(&pump, "t", 1).await;
    let mut client = gateway.reconnect("Sub1", "me").await;
    assert_eq!(value_of(&client.receive().await.json()), 1);
    assert!(gateway.stderr().contains("reason=unresponsive"));
}
