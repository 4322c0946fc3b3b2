//! Messages that a sender repeats with QoS 1, because it has not received the acknowledgement.

use flowsdk::mqtt_serde::mqttv5::publish::MqttPublish;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::{connect, create_input, json_input, measurements_of};
use crate::harness::{Gateway, publication, tenant_subscription};

#[tokio::test]
async fn repetition_with_the_dup_flag_is_stored_and_delivered_once() {
    let mut gateway = Gateway::start().await;
    let mut input = json_input("meters/+");
    input["decoder"]["settings"]["time"] = "/at".into();
    create_input(&gateway, "meters", &input).await;
    gateway.subscribe(&tenant_subscription("All", &["measurements"])).await;
    gateway.consumer("All", "me").await.close().await;
    let at = Timestamp::from_second(Timestamp::now().as_second() - 60).unwrap();
    let pulse = |litres: u64, dup: bool| MqttPublish {
        dup,
        ..publication("meters/water", 1, json!({"at": at.to_string(), "litres": litres}).to_string())
    };

    // Without waiting for acknowledgements, a repetition shares a batch with its first attempt, or follows its commit.
    let mut meter = connect(&gateway, "meter").await;
    let burst = [(10, false), (10, true), (10, true), (20, true), (20, true), (30, false), (30, false)];
    for (litres, dup) in burst {
        meter.start_publishing(pulse(litres, dup)).await;
    }
    for _ in burst {
        meter.response().await.unwrap();
    }
    gateway.restart().await;
    let mut meter = connect(&gateway, "meter").await;
    for litres in [30, 30, 30, 40, 40] {
        assert_eq!(meter.publish_packet(pulse(litres, true)).await.0, 0);
    }

    assert_eq!(gateway.metric("tidegate_input_repetitions_total").await, 2.0);

    // Each first attempt explains one resent message. The other resent ones are pulses whose first attempt never arrived.
    let expected = [10, 10, 20, 20, 30, 30, 30, 40, 40];
    let litres_of = |body: &Value| body["litres"]["litres"]["value"].as_u64().unwrap();
    let frames = gateway.consumer("All", "me").await.take(expected.len()).await;
    assert_eq!(Vec::from_iter(frames.iter().map(|frame| litres_of(&frame.json()))), expected);
    assert_eq!(Vec::from_iter(measurements_of(&gateway, "water").await.iter().map(litres_of)), expected);
}
