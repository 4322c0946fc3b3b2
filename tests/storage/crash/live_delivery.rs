//! Kills and failed commits between the live delivery of a message and the publisher's PUBACK.

use flowsdk::mqtt_serde::control_packet::MqttPacket;
use flowsdk::mqtt_serde::mqttv5::publish::MqttPublish;

use super::switches::FaultSwitches;
use crate::devices::inputs::{connect, publish};
use crate::harness::{Gateway, Mqtt5Client, Mqtt5Login, publication};

const TOPIC: &str = "hall/relay";
const COMMIT: &str = "before-commit";

struct LiveTest {
    gateway: Gateway,
    faults: FaultSwitches,
    publisher: Mqtt5Client,
}

impl LiveTest {
    async fn start() -> Self {
        let faults = FaultSwitches::new();
        let gateway = faults.gateway().start().await;
        let publisher = connect(&gateway, "button").await;
        Self { gateway, faults, publisher }
    }

    /// Resumes or creates a persistent session that is subscribed to [`TOPIC`].
    async fn session(&self, id: &str) -> Mqtt5Client {
        let mut client = Mqtt5Login::new(id).persistent(3_600).connect(self.gateway.listener_addr("mqtt")).await;
        if !client.session_present {
            assert_eq!(client.subscribe(TOPIC, 1).await, 1);
        }
        client
    }

    /// Blocks the disk, publishes, and returns the message as `subscriber` receives it.
    async fn deliver_live(&mut self, subscriber: &mut Mqtt5Client, payload: &str) -> MqttPublish {
        self.faults.hold(COMMIT);
        self.publisher.start_publishing(publication(TOPIC, 1, payload)).await;
        let message = subscriber.message().await;
        assert_eq!(message.payload, payload.as_bytes());
        message
    }

    /// Waits for the gateway's response, or the end of the connection.
    async fn is_accepted(&mut self) -> bool {
        matches!(self.publisher.next().await, Some(MqttPacket::PubAck5(ack)) if ack.reason_code < 0x80)
    }

    async fn kill_and_restart(&mut self) {
        self.gateway.kill9();
        self.gateway.start_process().await;
        self.publisher = connect(&self.gateway, "button").await;
    }

    /// The payloads in a session's queue.
    async fn queue_of(&mut self, id: &str) -> Vec<String> {
        publish(&mut self.publisher, TOPIC, "end").await;
        let mut client = self.session(id).await;
        assert!(client.session_present);
        let mut payloads = Vec::new();
        loop {
            match String::from_utf8(client.receive().await.payload).unwrap() {
                payload if payload == "end" => return payloads,
                payload => payloads.push(payload),
            }
        }
    }
}

#[tokio::test]
async fn a_message_is_stored_for_a_subscriber_that_leaves_without_acknowledging() {
    let mut test = LiveTest::start().await;
    let mut prompt = test.session("prompt").await;
    let mut leaving = test.session("leaving").await;
    test.deliver_live(&mut leaving, "on").await;
    drop(leaving);
    prompt.receive().await;
    test.faults.release(COMMIT);
    assert!(test.is_accepted().await);
    test.kill_and_restart().await;
    assert_eq!(test.queue_of("leaving").await, ["on"]);
}

#[tokio::test]
async fn a_live_delivery_that_a_kill_erases_is_not_confirmed_and_harms_no_later_message() {
    let mut test = LiveTest::start().await;
    let mut relay = test.session("relay").await;
    test.deliver_live(&mut relay, "erased").await;
    drop(relay);
    test.faults.reached(COMMIT).await;
    test.gateway.kill9();
    assert!(!test.is_accepted().await);
    test.faults.release(COMMIT);
    test.kill_and_restart().await;

    publish(&mut test.publisher, TOPIC, "later").await;
    assert_eq!(test.queue_of("relay").await, ["later"]);
}

#[tokio::test]
async fn retries_after_a_failed_commit_are_delivered_only_once_they_are_stored() {
    let mut test = LiveTest::start().await;
    test.session("away").await.disconnect().await;
    let mut relay = test.session("relay").await;
    let message = test.deliver_live(&mut relay, "first try").await;
    relay.acknowledge(&message).await;
    test.faults.fail_commits();
    test.faults.release(COMMIT);
    assert!(!test.is_accepted().await, "the offline session does not have the message");

    test.publisher = connect(&test.gateway, "button").await;
    test.publisher.start_publishing(publication(TOPIC, 1, "second try")).await;
    assert!(!test.is_accepted().await);

    test.faults.allow_commits();
    test.publisher = connect(&test.gateway, "button").await;
    publish(&mut test.publisher, TOPIC, "third try").await;
    assert_eq!(relay.message().await.payload, b"third try");
    test.kill_and_restart().await;
    for id in ["relay", "away"] {
        assert_eq!(test.queue_of(id).await, ["third try"], "{id}");
    }
}
