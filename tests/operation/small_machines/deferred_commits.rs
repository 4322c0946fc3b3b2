//! Data that nobody waits for shares one commit a second, and delays nothing else.

use std::time::{Duration, Instant};

use flowsdk::mqtt_serde::control_packet::MqttPacket;
use flowsdk::mqtt_serde::mqttv5::Property;
use flowsdk::mqtt_serde::mqttv5::publish::MqttPublish;
use serde_json::json;

use super::{DELAY_POINT, commit_count, expect_no_wait, stored_count};
use crate::harness::{
    Gateway, MockEndpoint, Mqtt5Login, MqttClient, PASSWORD, USER, eventually, measurement, measurement_subscription,
    publication,
};
use crate::storage::crash::switches::FaultSwitches;

const ROW: &str = "211,21";
const JSON_TOPIC: &str = "measurement/measurements/create";

/// Connects a device, and stores one measurement. Also returns the device's id.
async fn connect_device(gateway: &Gateway) -> (MqttClient, String) {
    let mut client = MqttClient::connect(gateway.listener_addr("mqtt"), "d:pump", USER, PASSWORD).await.unwrap();
    publish_acknowledged(&mut client, "s/us", ROW).await;
    let identity = gateway.get("/identity/externalIds/c8y_Serial/pump").await.expect(200).json();
    (client, identity["managedObject"]["id"].as_str().unwrap().to_owned())
}

async fn connect_stream_client(gateway: &Gateway) -> MqttClient {
    gateway.put("/tidegate/v1/streams/s", &json!({})).await.expect(201);
    let key = gateway.api_client("plant", &["s/#"], &[]).await;
    let token = gateway.mqtt_token("plant", &key, "sender").await;
    MqttClient::connect(gateway.listener_addr("mqtt"), "sender", "anybody", &token).await.unwrap()
}

async fn publish_acknowledged(client: &mut MqttClient, topic: &str, payload: &str) {
    client.publish(topic, 1, payload).await;
    assert!(matches!(client.next().await, Some(MqttPacket::PubAck3(_))));
}

#[tokio::test]
async fn qos_0_measurements_and_records_share_commits() {
    const ROUNDS: usize = 20;
    let mut gateway = Gateway::start().await;
    let (mut device, id) = connect_device(&gateway).await;
    let mut stream_client = connect_stream_client(&gateway).await;
    let start = Instant::now();
    let before = commit_count(&gateway).await;
    for _ in 0..ROUNDS {
        device.publish("s/us", 0, ROW).await;
        device.publish(JSON_TOPIC, 0, measurement(&id, "t", 1).to_string()).await;
        stream_client.publish("/tt/s/a", 0, "1").await;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    eventually("all data", async || {
        let page = gateway.get("/tidegate/v1/streams/s/records?origin=dsh").await.expect(200).json();
        let has_records = page["records"].as_array().unwrap().len() == ROUNDS;
        (has_records && stored_count(&gateway).await == 1 + 2 * ROUNDS).then_some(())
    })
    .await;
    // On a busy machine, the records can miss the commit of the measurements.
    let commits = commit_count(&gateway).await - before;
    assert!(commits <= 2 * (start.elapsed().as_secs() + 2), "{commits} commits in {:?}", start.elapsed());

    // The SUBACK shows that the gateway has read the row.
    device.publish("s/us", 0, ROW).await;
    device.subscribe("s/e", 0).await;
    gateway.restart().await;
    assert_eq!(stored_count(&gateway).await, 2 + 2 * ROUNDS);
}

// This also shows that `expect_no_wait` holds the point at which a deferred commit waits.
#[cfg(debug_assertions)]
#[tokio::test]
async fn deferred_measurement_is_stored_when_its_delay_ends() {
    let switches = FaultSwitches::new();
    let gateway = switches.gateway().start().await;
    let (mut device, _) = connect_device(&gateway).await;
    switches.hold(DELAY_POINT);
    let mut sent = 1;
    // The commit of a background job can take a measurement along.
    eventually("a measurement waits", async || {
        if stored_count(&gateway).await == sent {
            device.publish("s/us", 0, ROW).await;
            sent += 1;
        }
        (switches.is_reached(DELAY_POINT) && stored_count(&gateway).await < sent).then_some(())
    })
    .await;
    switches.release(DELAY_POINT);
    eventually("it is stored", async || (stored_count(&gateway).await == sent).then_some(())).await;
}

#[tokio::test]
async fn later_packets_do_not_wait_for_a_deferred_measurement() {
    let switches = FaultSwitches::new();
    let gateway = switches.gateway().start().await;
    let (mut device, _) = connect_device(&gateway).await;
    for topic in ["s/us", "home/ordinary"] {
        expect_no_wait(&switches, "a prompt PUBACK", async || {
            device.publish("s/us", 0, ROW).await;
            publish_acknowledged(&mut device, topic, ROW).await;
        })
        .await;
    }
    // On `s/us`, the invalid measurement could join the batch of the valid one, and be deferred with it.
    for (topic, row, reply_topic) in [("s/us", "123", "s/ds"), ("q/us", "211,warm", "s/e")] {
        expect_no_wait(&switches, "a prompt reply", async || {
            device.publish("s/us", 0, ROW).await;
            device.subscribe(reply_topic, 0).await;
            device.publish(topic, 0, row).await;
            assert_eq!(device.message().await.topic_name, reply_topic);
        })
        .await;
    }
    expect_no_wait(&switches, "a prompt takeover", async || {
        device.publish("s/us", 0, ROW).await;
        device = MqttClient::connect(gateway.listener_addr("mqtt"), "d:pump", USER, PASSWORD).await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn consumers_get_qos_0_measurements_at_once() {
    let switches = FaultSwitches::new();
    let gateway = switches.gateway().start().await;
    let (mut device, id) = connect_device(&gateway).await;
    gateway.subscribe(&measurement_subscription("Sub1", &id)).await;
    let mut consumer = gateway.consumer("Sub1", "c").await;
    expect_no_wait(&switches, "a prompt notification", async || {
        device.publish("s/us", 0, ROW).await;
        consumer.next().await;
    })
    .await;
}

#[tokio::test]
async fn more_batches_than_a_device_may_defer_are_stored_in_order() {
    let gateway = Gateway::start().await;
    let (mut device, id) = connect_device(&gateway).await;
    gateway.subscribe(&measurement_subscription("Sub1", &id)).await;
    gateway.consumer("Sub1", "c").await.close().await;
    // Each change of the topic starts a batch.
    for (number, topic) in (0..300).zip(["s/us", "q/us"].into_iter().cycle()) {
        device.publish(topic, 0, format!("200,f,s,{number}")).await;
    }
    gateway.wait_for_backlog("Sub1", "c", 300).await;
    let mut consumer = gateway.reconnect("Sub1", "c").await;
    for number in 0..300 {
        assert_eq!(consumer.receive().await.json()["f"]["s"]["value"], number);
    }
}

#[tokio::test]
async fn wait_for_the_commit_counts_towards_the_batch_delay() {
    let gateway = Gateway::with_config("[push]\nallowed_networks = '127.0.0.1'").await;
    let (mut device, _) = connect_device(&gateway).await;
    let mut endpoint = MockEndpoint::start().await;
    let output = json!({"uri": endpoint.url("/write?db=home"), "format": "influx"});
    gateway.put("/tidegate/v1/site", &json!({"outputs": {"out": output}})).await.expect(200);
    eventually("a delivery in less than the batch delay", async || {
        // A delivery follows a commit, so the next commit is then half a second away.
        tokio::time::sleep(Duration::from_millis(500)).await;
        let started = Instant::now();
        device.publish("s/us", 0, ROW).await;
        endpoint.next().await;
        (started.elapsed() < Duration::from_secs(1)).then_some(())
    })
    .await;
}

#[tokio::test]
async fn deferred_measurement_that_cannot_be_stored_is_counted() {
    let faults = FaultSwitches::new();
    let gateway = faults.gateway().start().await;
    let (mut device, _) = connect_device(&gateway).await;
    faults.fail_commits();
    device.publish("s/us", 0, ROW).await;
    assert!(device.next().await.is_none());
    let lost = "tidegate_publications_refused_total";
    eventually("the count", async || (gateway.metric(lost).await > 0.0).then_some(())).await;
    faults.allow_commits();
}

#[tokio::test]
async fn client_under_backpressure_still_acknowledges_and_receives() {
    let faults = FaultSwitches::new();
    let gateway = faults.gateway().start().await;
    let addr = gateway.listener_addr("mqtt");
    let mut sender = Mqtt5Login::new("sender").connect(addr).await;
    let mut client = Mqtt5Login::new("both").property(Property::ReceiveMaximum(1)).connect(addr).await;
    client.subscribe("home/button", 1).await;
    faults.hold("before-commit");
    client.start_publishing(MqttPublish { retain: true, ..publication("home/image", 1, vec![0; 256 << 10]) }).await;
    faults.reached("before-commit").await;
    for payload in ["1", "2", "3"] {
        sender.publish("home/button", 1, payload).await;
        assert_eq!(client.receive().await.payload, payload.as_bytes());
    }
    faults.release("before-commit");
    assert!(matches!(client.response().await, Some(MqttPacket::PubAck5(ack)) if ack.reason_code < 0x80));
}
