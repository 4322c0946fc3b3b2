//! The packet ids of a consumer that acknowledges after processing, and loses its connection meanwhile.

use flowsdk::mqtt_serde::mqttv5::publish::MqttPublish;
use serde_json::Value;

use super::*;
use crate::harness::{Mqtt5Client, value_of};

const TOPIC: &str = "notification2/pumps/message";

/// The value, packet id and DUP flag.
fn summary(message: &MqttPublish) -> (u64, Option<u16>, bool) {
    let payload: Value = serde_json::from_slice(&message.payload).unwrap();
    (value_of(&payload["body"]), message.packet_id, message.dup)
}

async fn connect(gateway: &Gateway, login: &Mqtt5Login) -> Mqtt5Client {
    let mut client = login.connect(gateway.listener_addr("mqtt")).await;
    if !client.session_present {
        assert_eq!(client.subscribe(TOPIC, 1).await, 1);
    }
    client
}

/// Sends the readings 1 to 3, acknowledges the first, and returns the other two.
async fn leave_two_in_flight(gateway: &Gateway, device: &str, client: &mut Mqtt5Client) -> [MqttPublish; 2] {
    for value in 1..=3 {
        gateway.measure(device, "t", value).await;
    }
    client.receive().await;
    let in_flight = [client.message().await, client.message().await];
    gateway.wait_for_backlog("pumps", "worker", 2).await;
    in_flight
}

#[tokio::test]
async fn a_late_puback_acknowledges_its_own_message() {
    let clean = Mqtt5Login::new("worker");
    for (login, has_session) in [(clean.clone().persistent(3_600), true), (clean, false)] {
        let (gateway, device) = set_up_topic(Gateway::start().await).await;
        let mut client = connect(&gateway, &login).await;
        let [second, third] = leave_two_in_flight(&gateway, &device, &mut client).await;
        drop(client);

        let mut client = connect(&gateway, &login).await;
        assert_eq!(summary(&client.message().await), (2, second.packet_id, has_session));
        assert_eq!(summary(&client.message().await), (3, third.packet_id, has_session));
        client.acknowledge(&second).await;
        gateway.measure(&device, "t", 4).await;
        let fourth = client.message().await;
        assert!(!fourth.dup);
        // The worker also answers the redelivery.
        client.acknowledge(&second).await;
        client.disconnect().await;

        let mut client = connect(&gateway, &login).await;
        assert_eq!(summary(&client.receive().await), (3, third.packet_id, has_session));
        assert_eq!(summary(&client.receive().await), (4, fourth.packet_id, has_session));
    }
}

#[tokio::test]
async fn packet_ids_survive_a_restart_and_are_not_reused_after_a_kill() {
    let (mut gateway, device) = set_up_topic(Gateway::start().await).await;
    let login = Mqtt5Login::new("worker").persistent(3_600);
    let mut client = connect(&gateway, &login).await;
    let [second, third] = leave_two_in_flight(&gateway, &device, &mut client).await;
    gateway.restart().await;

    let mut client = connect(&gateway, &login).await;
    assert_eq!(summary(&client.message().await), (2, second.packet_id, true));
    assert_eq!(summary(&client.message().await), (3, third.packet_id, true));
    gateway.measure(&device, "t", 4).await;
    let fourth = client.message().await;
    gateway.kill9();
    gateway.start_process().await;

    let mut client = connect(&gateway, &login).await;
    let resent = [client.message().await, client.message().await, client.message().await];
    let range_of = |message: &MqttPublish| (message.packet_id.unwrap() - 4_097) / 20_479;
    assert_eq!([&second, &fourth, &resent[0]].map(range_of), [1, 2, 0], "each run has its own ids");
    for late in [&second, &third, &fourth] {
        client.acknowledge(late).await;
    }
    client.disconnect().await;
    let mut client = connect(&gateway, &login).await;
    for message in &resent {
        assert_eq!(client.receive().await.packet_id, message.packet_id);
    }
    gateway.wait_for_backlog("pumps", "worker", 0).await;
}
