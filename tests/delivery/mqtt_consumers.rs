//! MQTT consumers with several formats, with a small packet size, and with failures.

use std::collections::BTreeSet;

use flowsdk::mqtt_serde::mqttv5::Property;
use flowsdk::mqtt_serde::mqttv5::puback::MqttPubAck;
use serde_json::json;

use super::failing_clients::measure_on_new_devices;
use super::losses::{losses, wait_for_losses};
use super::plain_consumers::{CONSUMER, dead_letters, payload, set_up};
use crate::harness::{Gateway, Mqtt5Client, Mqtt5Login, measurement, value_of};
use crate::storage::crash::switches::FaultSwitches;

const MESSAGES: &str = "notification2/Sub1/message";
const BODIES: &str = "notification2/Sub1/body";
const SHARED: &str = "$share/me/notification2/Sub1/message";

async fn subscriber(gateway: &Gateway, login: Mqtt5Login, filter: &str) -> Mqtt5Client {
    let mut client = login.connect(gateway.listener_addr("mqtt")).await;
    assert_eq!(client.subscribe(filter, 1).await, 1);
    client
}

fn limited(client_id: &str, bytes: u32) -> Mqtt5Login {
    Mqtt5Login::new(client_id).property(Property::MaximumPacketSize(bytes))
}

async fn measure_padded(gateway: &Gateway, device: &str, value: u64, bytes: usize) {
    let mut padded = measurement(device, "t", value);
    padded["c8y_Padding"] = json!("x".repeat(bytes));
    gateway.post_measurement(&padded).await.expect(201);
}

async fn receive_value(client: &mut Mqtt5Client) -> u64 {
    value_of(&payload(&client.receive().await)["body"])
}

#[tokio::test]
async fn a_client_gets_each_format_that_it_has_subscribed_to() {
    let gateway = Gateway::shared().await;
    let [pump, _] = set_up(&gateway).await;
    let mut client = subscriber(&gateway, Mqtt5Login::new("me"), MESSAGES).await;
    assert_eq!(client.subscribe(BODIES, 1).await, 1);
    gateway.measure(&pump, "t", 1).await;
    gateway.measure(&pump, "t", 2).await;
    assert_eq!(client.receive().await.topic_name, MESSAGES);
    let body = client.message().await;
    assert_eq!((&*body.topic_name, value_of(&payload(&body))), (BODIES, 1));
    for topic in [MESSAGES, BODIES] {
        assert_eq!(client.receive().await.topic_name, topic);
    }
    // The first message lacks the acknowledgement of one format.
    gateway.wait_for_backlog("Sub1", "me", 1).await;
    assert_eq!(client.unsubscribe(BODIES).await, 0);
    client.acknowledge(&body).await;
    gateway.measure(&pump, "t", 3).await;
    assert_eq!(receive_value(&mut client).await, 3);
    gateway.wait_for_backlog("Sub1", "me", 0).await;
}

#[tokio::test]
async fn an_oversized_message_goes_to_a_member_that_accepts_it() {
    let gateway = Gateway::shared().await;
    let [pump, _] = set_up(&gateway).await;
    let mut small = subscriber(&gateway, limited("small", 1_500), SHARED).await;
    let mut large = subscriber(&gateway, limited("large", 5_000), SHARED).await;
    for value in 1..=12 {
        measure_padded(&gateway, &gateway.device("sensor").await, value, 2_000).await;
        assert_eq!(receive_value(&mut large).await, value);
    }
    measure_padded(&gateway, &pump, 13, 6_000).await;
    gateway.wait_for_backlog("Sub1", "me", 0).await;
    assert_eq!(Vec::from_iter(dead_letters(&gateway, CONSUMER).await.into_keys()), [13]);
    small.ping().await;
    assert_eq!(losses(&gateway).await, json!([]));
}

#[tokio::test]
async fn an_oversized_message_is_a_loss_for_a_client_that_keeps_nothing() {
    let gateway = Gateway::shared().await;
    let [pump, _] = set_up(&gateway).await;
    let mut client = subscriber(&gateway, limited("clean-1", 1_500), MESSAGES).await;
    // The message counts once, although neither of its two formats fits.
    assert_eq!(client.subscribe(BODIES, 1).await, 1);
    measure_padded(&gateway, &pump, 1, 2_000).await;
    gateway.measure(&pump, "t", 2).await;
    assert_eq!(receive_value(&mut client).await, 2);
    wait_for_losses(&gateway, json!([["clean-1", "too-large", 1]])).await;
}

#[tokio::test]
async fn a_hung_member_is_disconnected() {
    let gateway = Gateway::with_config("[consumer]\ndead_seconds = 2").await;
    set_up(&gateway).await;
    let mut hung = subscriber(&gateway, Mqtt5Login::new("hung"), SHARED).await;
    let mut healthy = subscriber(&gateway, Mqtt5Login::new("healthy"), SHARED).await;
    measure_on_new_devices(&gateway, 20).await;
    let mut values = BTreeSet::new();
    while values.len() < 20 {
        values.insert(receive_value(&mut healthy).await);
    }
    let disconnect = format!("{:?}", hung.disconnected().await);
    assert!(disconnect.contains("has stopped acknowledging"), "{disconnect}");
    gateway.wait_for_backlog("Sub1", "me", 0).await;
}

#[tokio::test]
async fn a_puback_with_an_error_code_also_rejects_a_message_with_header_lines() {
    let gateway = Gateway::shared().await;
    let [pump, _] = set_up(&gateway).await;
    let mut client = subscriber(&gateway, Mqtt5Login::new("me"), "$share/me/notification2/Sub1").await;
    gateway.measure(&pump, "t", 7).await;
    let message = client.message().await;
    client.send(&MqttPubAck { reason_code: 0x99, ..MqttPubAck::new_success(message.packet_id.unwrap()) }).await;
    gateway.wait_for_backlog("Sub1", "me", 0).await;
    assert_eq!(Vec::from_iter(dead_letters(&gateway, CONSUMER).await.into_keys()), [7]);
}

#[tokio::test]
async fn a_rejection_that_cannot_be_stored_holds_back_no_other_message() {
    let faults = FaultSwitches::new();
    let gateway = faults.gateway().start().await;
    set_up(&gateway).await;
    let mut client = subscriber(&gateway, Mqtt5Login::new("me").property(Property::ReceiveMaximum(1)), MESSAGES).await;
    measure_on_new_devices(&gateway, 10).await;
    let first = client.message().await;
    faults.fail_commits();
    client.send(&MqttPubAck { reason_code: 0x99, ..MqttPubAck::new_success(first.packet_id.unwrap()) }).await;
    for value in 2..=10 {
        assert_eq!(receive_value(&mut client).await, value);
    }
    assert!(gateway.stderr().contains("cannot set a message aside"));
    faults.allow_commits();
    gateway.wait_for_backlog("Sub1", "me", 1).await;
}
