//! What the broker writes to disk, and what survives `kill -9`. The power-cut test covers unflushed writes.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;

use anyhow::Result;
use flowsdk::mqtt_serde::control_packet::MqttPacket;
use flowsdk::mqtt_serde::mqttv5::publish::MqttPublish;
use futures_util::FutureExt as _;

use super::qos2_clients::{Qos2Publisher, Qos2Subscriber, Step, TOPIC};
use super::{HOUR, TestBroker, UNMATCHED, line};
use crate::harness::{Mqtt5Login, eventually, publication};

const STORED: &str = "tidegate_mqtt_messages_stored_total";
const COMMITS: &str = "tidegate_commit_seconds_count";

/// A broker with the sessions of a [`Qos2Publisher`] and a [`Qos2Subscriber`].
struct Qos2Test {
    broker: TestBroker,
    steps: Vec<Step>,
    last_number: u64,
}

/// Resumes both clients from `steps`, and passes one new message. Returns all that the subscriber has ever received.
async fn exchange(addr: SocketAddr, steps: &[Step], number: u64, record: &dyn Fn(Step)) -> Result<Vec<u64>> {
    let connect = async |id| Mqtt5Login::new(id).persistent(HOUR).connect(addr).await;
    let mut subscriber = Qos2Subscriber::resume(connect("receiver").await, steps, record)?;
    Qos2Publisher::resume(connect("sender").await, steps, record).await?.publish(number).await?;
    subscriber.receive(number).await?;
    subscriber.complete().await?;
    Ok(subscriber.delivered)
}

impl Qos2Test {
    async fn new() -> Self {
        let broker = TestBroker::start().await;
        broker.new_session("sender", "unused", 2).await.disconnect().await;
        broker.new_session("receiver", TOPIC, 2).await.disconnect().await;
        Self { broker, steps: Vec::new(), last_number: 0 }
    }

    /// Runs an [`exchange`], and kills the gateway at the first step for which `is_fatal` is true. Returns `None` if
    /// the gateway has died.
    async fn try_exchange(&mut self, is_fatal: impl Fn(Step) -> bool) -> Option<Vec<u64>> {
        self.last_number += 1;
        let addr = self.broker.addr();
        let (gateway, new_steps) = (RefCell::new(&mut self.broker.gateway), RefCell::new(Vec::new()));
        let record = |step| {
            new_steps.borrow_mut().push(step);
            if is_fatal(step) {
                gateway.borrow_mut().kill9();
            }
        };
        // The client panics if the gateway dies before its CONNACK.
        let result = AssertUnwindSafe(exchange(addr, &self.steps, self.last_number, &record)).catch_unwind().await;
        self.steps.extend(new_steps.take());
        result.ok()?.ok()
    }

    /// Restarts the gateway, and asserts that each message so far arrives exactly once and in order.
    async fn recover(&mut self, case: &str) {
        self.broker.gateway.set_env("TIDEGATE_FAULT", "");
        self.broker.kill_and_restart().await;
        self.last_number += 1;
        let new_steps = RefCell::new(Vec::new());
        let record = |step| new_steps.borrow_mut().push(step);
        let delivered = exchange(self.broker.addr(), &self.steps, self.last_number, &record).await;
        self.steps.extend(new_steps.take());
        let published = self.steps.iter().filter_map(|step| match step {
            Step::Publishing(number) => Some(*number),
            _ => None,
        });
        assert_eq!(delivered.unwrap(), published.collect::<Vec<_>>(), "{case}: {:?}", self.steps);
    }
}

#[tokio::test]
async fn qos_2_is_exactly_once_after_a_kill_at_each_packet() {
    let mut test = Qos2Test::new().await;
    for packet in ["PUBREC", "PUBCOMP", "PUBLISH", "PUBREL"] {
        test.try_exchange(|step| match step {
            Step::Publishing(_) => false,
            Step::Accepted(_) => packet == "PUBREC",
            Step::Completed(_) => packet == "PUBCOMP",
            Step::Delivered { .. } => packet == "PUBLISH",
            Step::Released { .. } => packet == "PUBREL",
        })
        .await;
        test.recover(&format!("killed after the gateway's {packet}")).await;
    }
}

/// Kills the gateway at `point` of the first commit of an exchange, then of the second, and so on.
#[cfg(debug_assertions)]
async fn kill_at_each_commit(point: &str) {
    let mut test = Qos2Test::new().await;
    for commit in 1.. {
        let fault = format!("kill-at:{point}:{commit}");
        test.broker.gateway.stop().await;
        test.broker.gateway.set_env("TIDEGATE_FAULT", &fault);
        test.broker.gateway.start_process().await;
        if test.try_exchange(|_| false).await.is_some() {
            assert!(commit > 3, "PUBLISH, PUBREL and PUBREC each need a commit, but {fault} was not reached");
            return test.recover("killed at the end").await;
        }
        assert_eq!(test.broker.gateway.wait_for_failure().await.0, None, "{fault}");
        test.recover(&fault).await;
    }
}

#[cfg(debug_assertions)]
#[tokio::test]
async fn qos_2_is_exactly_once_after_a_kill_before_each_commit() {
    kill_at_each_commit("mqtt-staged").await;
}

#[cfg(debug_assertions)]
#[tokio::test]
async fn qos_2_is_exactly_once_after_a_kill_after_each_commit() {
    kill_at_each_commit("mqtt-committed").await;
}

#[tokio::test]
async fn a_message_is_stored_once_and_deleted_after_its_last_delivery() {
    let mut broker = TestBroker::start().await;
    for (id, filter, qos) in [("a", "hall/temp", 1), ("b", "hall/#", 2), ("c", "+/temp", 1)] {
        broker.new_session(id, filter, qos).await.disconnect().await;
    }
    broker.publish("hall/temp", 1, "21").await;
    broker.publish("hall/temp", 2, "22").await;
    assert_eq!((broker.gateway.metric(STORED).await, broker.rows("mqtt_message").await), (2.0, 2));
    broker.kill_and_restart().await;
    for id in ["a", "b", "c"] {
        assert_eq!(broker.rows("mqtt_message").await, 2, "{id} still needs both");
        let mut client = broker.resume(id).await;
        assert_eq!([line(&client.receive().await), line(&client.receive().await)], ["hall/temp 21", "hall/temp 22"]);
        if id == "c" {
            // Acknowledgements reach the disk although the client stays connected and silent.
            broker.wait_for_rows("mqtt_message", 0).await;
            broker.kill_and_restart().await;
        } else {
            client.disconnect().await;
        }
    }
    for id in ["a", "b", "c"] {
        let mut client = broker.resume(id).await;
        // A lost PUBCOMP may repeat a PUBREL, but never a message.
        broker.publish("hall/temp", 0, "next").await;
        let message = loop {
            if let MqttPacket::Publish5(message) = client.next().await.unwrap() {
                break message;
            }
        };
        assert_eq!(line(&message), "hall/temp next", "{id}");
    }
}

#[tokio::test]
async fn what_nobody_needs_stored_is_never_committed() {
    let mut broker = TestBroker::start().await;
    let mut at_qos_0 = broker.new_session("qos0", "low", 0).await;
    let mut at_qos_2 = broker.new_session("qos2", "high", 2).await;
    let mut clean = broker.subscriber("clean", "#", 2).await;
    let before = broker.gateway.metric(COMMITS).await;
    assert!(before > 0.0);
    // Background tasks also commit, but far less often than once per round.
    const ROUNDS: u32 = 30;
    for round in 0..ROUNDS {
        for (topic, qos) in [("other", 1), ("other", 2), ("low", 1), ("low", 2), ("high", 0)] {
            broker.publish(topic, qos, "x").await;
            clean.receive().await;
        }
        for message in [at_qos_0.message().await, at_qos_0.message().await, at_qos_2.message().await] {
            assert_eq!(message.qos, 0);
        }
        broker.subscriber(&format!("visitor{round}"), "other", 2).await.disconnect().await;
    }
    let commits = broker.gateway.metric(COMMITS).await - before;
    assert!(commits < 5.0, "{commits} commits");
    assert_eq!(broker.gateway.metric(STORED).await, 0.0);
    assert_eq!((broker.rows("mqtt_message").await, broker.rows("mqtt_session").await), (0, 2));
}

#[tokio::test]
async fn a_full_store_acknowledges_nothing_and_can_be_drained() {
    let payload = |number: usize| format!("{number:04}").repeat(5_000);
    let mut broker = TestBroker::with_config("[store]\nmax_bytes = 2097152").await;
    broker.new_session("archive", "log", 1).await.disconnect().await;
    let try_publish = async |broker: &TestBroker, message: MqttPublish| {
        let mut client = broker.client("logger").await;
        client.start_publishing(message).await;
        match client.next().await {
            Some(MqttPacket::PubAck5(ack)) if ack.reason_code < 0x80 => true,
            Some(MqttPacket::Disconnect5(_)) => false,
            other => panic!("expected PUBACK or DISCONNECT, got {other:?}"),
        }
    };
    let mut accepted = 0;
    while try_publish(&broker, publication("log", 1, payload(accepted))).await {
        accepted += 1;
        assert!(accepted < 105, "the store is larger than its limit");
    }
    assert!(accepted > 10, "{accepted}");
    // In another table, a message of the same size may need one page less.
    let state = publication("state", 1, payload(0).repeat(2));
    assert!(!try_publish(&broker, MqttPublish { retain: true, ..state }).await);
    let mut old = broker.mqtt3_client("old", true).await;
    old.try_publish("log", payload(0)).await;
    assert_eq!(old.next().await, None);
    assert_eq!(broker.publisher.publish("live", 1, "needs no disk").await, UNMATCHED);

    let mut archive = broker.resume("archive").await;
    for number in 0..accepted {
        assert!(archive.receive().await.payload == payload(number).as_bytes(), "message {number}");
    }
    eventually("the store has free space", async || {
        try_publish(&broker, publication("log", 1, "again")).await.then_some(())
    })
    .await;
    assert_eq!(line(&archive.receive().await), "log again", "no unacknowledged message was queued");
}

#[tokio::test]
async fn a_retained_message_that_does_not_fit_the_store_blocks_no_other() {
    let mut broker = TestBroker::with_config("[store]\nmax_bytes = 2097152\n[mqtt]\npayload_bytes = 3000000").await;
    for (topic, bytes) in [("a", 1), ("big", 2_500_000), ("z", 1)] {
        broker
            .publisher
            .start_publishing(MqttPublish { retain: true, ..publication(topic, 0, vec![b'x'; bytes]) })
            .await;
    }
    broker.wait_for_rows("mqtt_retained", 2).await;
    broker.retain("later", "y").await;
    broker.gateway.signal("TERM");
    let is_reported = |line: &str| line.contains("retained MQTT messages could not be stored") && line.contains("big");
    eventually("the loss is logged", async || broker.gateway.stderr().lines().any(is_reported).then_some(())).await;
    broker.gateway.wait_for_exit().await;
    broker.start_process().await;
    assert_eq!(broker.retained("#").await, ["a x", "later y", "z x"]);
}

#[tokio::test]
async fn unacknowledged_retained_messages_are_sent_again_after_a_kill() {
    let mut broker = TestBroker::start().await;
    broker.retain("hall/temp", "21").await;
    let mut client = broker.new_session("panel", "hall/#", 1).await;
    client.message().await;
    broker.kill_and_restart().await;
    let mut client = broker.resume("panel").await;
    assert_eq!(broker.drain(&mut client, "hall/marker").await, ["hall/temp 21"]);
    client.ping().await;
    broker.restart().await;
    let mut client = broker.resume("panel").await;
    assert!(broker.drain(&mut client, "hall/marker").await.is_empty(), "it was acknowledged");
}
