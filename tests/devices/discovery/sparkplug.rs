//! Sparkplug's sessions, history and rights. See also the plugin's own tests, and `peers/sparkplug.rs`.

use std::time::{Duration, Instant};

use flowsdk::mqtt_serde::control_packet::MqttControlPacket as _;
use jiff::{SignedDuration, Timestamp};
use prost::Message as _;

use super::*;
use crate::devices::inputs::{measurements_of, register_device, with_fields};
use crate::harness::{own_admin, publication};
use crate::rules::put_rule;

const NODE: &str = "plant%2Fline";
const COMMANDS: &str = "spBv1.0/plant/NCMD/line";
const INT32: u32 = 3;

#[derive(prost::Message)]
struct Payload {
    #[prost(uint64, optional, tag = "1")]
    timestamp: Option<u64>,
    #[prost(message, repeated, tag = "2")]
    metrics: Vec<Metric>,
    #[prost(uint64, optional, tag = "3")]
    seq: Option<u64>,
}

#[derive(Clone, prost::Message)]
struct Metric {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(uint64, tag = "2")]
    alias: u64,
    #[prost(int64, tag = "3")]
    timestamp: i64,
    #[prost(uint32, tag = "4")]
    datatype: u32,
    #[prost(bool, tag = "5")]
    is_historical: bool,
    #[prost(uint32, optional, tag = "10")]
    value: Option<u32>,
}

fn aliased(alias: u64, value: u32) -> Metric {
    Metric { alias, value: Some(value), ..Metric::default() }
}

fn named(name: &str, alias: u64, value: u32) -> Metric {
    Metric { name: name.to_owned(), datatype: INT32, ..aliased(alias, value) }
}

fn payload(seq: u64, metrics: &[Metric]) -> Vec<u8> {
    Payload { timestamp: None, metrics: metrics.to_vec(), seq: Some(seq) }.encode_to_vec()
}

async fn send(node: &mut Mqtt5Client, kind: &str, seq: u64, metrics: &[Metric]) {
    node.publish(&format!("spBv1.0/plant/{kind}/line"), 1, payload(seq, metrics)).await;
}

async fn connect_node(gateway: &Gateway, user: &str) -> Mqtt5Client {
    let mut node = connect(gateway, user).await;
    node.subscribe(COMMANDS, 1).await;
    node
}

async fn expect_rebirth_request(node: &mut Mqtt5Client) {
    let message = node.receive().await;
    assert_eq!(message.qos, 0);
    let request = Payload::decode(&*message.payload).unwrap();
    assert_eq!(request.metrics[0].name, "Node Control/Rebirth");
    assert!(request.timestamp.is_some() && request.seq.is_none());
}

fn input(fields: &Value) -> Value {
    with_fields(json!({"discovery": "sparkplug"}), fields)
}

async fn start(config: &str) -> (Gateway, Mqtt5Client) {
    let gateway = Gateway::with_config(config).await;
    create_input(&gateway, "home", &input(&json!({}))).await;
    let node = connect_node(&gateway, own_admin()).await;
    (gateway, node)
}

/// The stored readings of one of the node's values, in the order of arrival.
async fn history(gateway: &Gateway, name: &str) -> Vec<u64> {
    let measurements = measurements_of(gateway, NODE).await;
    measurements.iter().filter_map(|measurement| measurement[name][name]["value"].as_u64()).collect()
}

#[tokio::test]
async fn each_message_is_read_with_its_own_birth_or_asks_for_one() {
    let (mut gateway, mut node) = start("").await;
    // These arrive in one batch, and each birth swaps the aliases.
    let mut packets = Vec::new();
    for (alias, level) in [(1, 10), (2, 20), (1, 30)] {
        let birth = payload(0, &[named("level", alias, level), named("flow", 3 - alias, 0)]);
        let data = payload(1, &[aliased(alias, level + 1)]);
        packets.extend(publication("spBv1.0/plant/NBIRTH/line", 0, birth).to_bytes().unwrap());
        packets.extend(publication("spBv1.0/plant/NDATA/line", 0, data).to_bytes().unwrap());
    }
    node.send_bytes(&packets).await;
    wait_for_level(&gateway, NODE, 31).await;

    // The sequence numbers continue by chance, although the gateway has missed messages.
    gateway.restart().await;
    let mut node = connect_node(&gateway, USER).await;
    send(&mut node, "NDATA", 2, &[aliased(1, 99)]).await;
    expect_rebirth_request(&mut node).await;
    assert_notice(&gateway, "home", "rebirth:plant/line", "messages were missed").await;
    send(&mut node, "NBIRTH", 0, &[named("level", 1, 40)]).await;
    wait_for_level(&gateway, NODE, 40).await;
    assert_eq!(history(&gateway, "level").await, [10, 11, 20, 21, 30, 31, 40]);
    wait_for_status(&gateway, "home", &json!({"dropped": {"decoder": 1}})).await;
    let status = gateway.get("/tidegate/v1/status").await.text();
    assert!(status.contains("decoded, 1 dropped"), "{status}");
}

#[tokio::test]
async fn failed_birth_or_a_disabled_input_ends_the_session() {
    for disables in [false, true] {
        let (gateway, mut node) = start("[plugins]\nresults_per_message = 1").await;
        send(&mut node, "NBIRTH", 0, &[named("level", 1, 1)]).await;
        wait_for_level(&gateway, NODE, 1).await;
        if disables {
            put_input(&gateway, "home", &input(&json!({"enabled": false}))).await.expect(200);
            wait_for_device(&gateway, NODE, json!({"online": false, "values": {"level": {"quality": "unavailable"}}}))
                .await;
            put_input(&gateway, "home", &input(&json!({"enabled": true}))).await.expect(200);
        } else {
            let historical = Metric { is_historical: true, ..named("level", 1, 2) };
            send(&mut node, "NBIRTH", 0, &[named("level", 1, 2), historical]).await;
        }
        send(&mut node, "NDATA", 1, &[aliased(1, 99)]).await;
        expect_rebirth_request(&mut node).await;
        assert_notice(&gateway, "home", "rebirth:plant/line", "messages were missed").await;
        assert_eq!(history(&gateway, "level").await, [1]);
    }
}

#[tokio::test]
async fn unknown_nodes_are_asked_one_after_another() {
    let (gateway, mut nodes) = start("").await;
    nodes.subscribe("spBv1.0/other/NCMD/+", 0).await;
    let started = Instant::now();
    for node in 0..6 {
        nodes.publish(&format!("spBv1.0/other/NDATA/{node}"), 0, payload(5, &[aliased(1, 1)])).await;
    }
    for _ in 0..6 {
        expect_rebirth_request(&mut nodes).await;
    }
    assert!(started.elapsed() >= Duration::from_millis(500));
    for (fields, error) in [(json!({"webhook": {}}), "own broker"), (json!({"sourceKey": "{topic}"}), "is fixed")] {
        put_input(&gateway, "new", &input(&fields)).await.expect_error(422, error);
    }
}

#[tokio::test]
async fn historical_values_only_enter_the_history() {
    let (gateway, mut node) = start("").await;
    send(&mut node, "NBIRTH", 0, &[named("level", 1, 1)]).await;
    wait_for_level(&gateway, NODE, 1).await;
    let newer =
        Metric { timestamp: Timestamp::now().as_millisecond() + 600_000, is_historical: true, ..aliased(1, 90) };
    send(&mut node, "NDATA", 1, &[newer, aliased(1, 2)]).await;
    wait_for_level(&gateway, NODE, 2).await;

    let then = json!([{"publish": "alerts", "payload": "{level}"}]);
    let rule = json!({"values": {"level": "plant/line/level"}, "on": "level", "when": "level > 50", "then": then});
    put_rule(&gateway, "high", &rule).await.expect(201);
    node.subscribe("alerts", 0).await;
    send(&mut node, "NBIRTH", 0, &[named("level", 1, 3)]).await;
    send(&mut node, "NDATA", 1, &[Metric { is_historical: true, ..aliased(1, 91) }]).await;
    send(&mut node, "NDATA", 2, &[aliased(1, 60)]).await;
    assert_eq!(node.receive().await.payload, b"60");
    assert_eq!(history(&gateway, "level").await, [1, 2, 90, 3, 91, 60]);
}

#[tokio::test]
async fn death_or_a_birth_without_the_metric_starts_the_safe_state() {
    let (gateway, mut node) = start("").await;
    node.subscribe("pump", 0).await;
    send(&mut node, "NBIRTH", 0, &[named("level", 1, 1)]).await;
    wait_for_level(&gateway, NODE, 1).await;
    let rule = json!({
        "values": {"level": "plant/line/level"}, "when": "level > 50", "safe": "else",
        "then": [{"publish": "pump", "payload": "ON"}], "else": [{"publish": "pump", "payload": "OFF"}],
    });
    put_rule(&gateway, "pump", &rule).await.expect(201);
    for (kind, is_online) in [("NDEATH", false), ("NBIRTH", true)] {
        send(&mut node, "NBIRTH", 0, &[named("level", 1, 60)]).await;
        while node.receive().await.payload != b"ON" {}
        send(&mut node, kind, 0, &[named("flow", 1, 1)]).await;
        assert_eq!(node.receive().await.payload, b"OFF");
        let level = json!({"value": 60, "quality": "unavailable"});
        wait_for_device(&gateway, NODE, json!({"online": is_online, "values": {"level": level}})).await;
    }

    // When a node takes over its own connection, the broker publishes the last will just before the birth.
    let mut packets = publication("spBv1.0/plant/NDEATH/line", 0, Vec::new()).to_bytes().unwrap();
    packets.extend(publication("spBv1.0/plant/NBIRTH/line", 0, payload(0, &[named("flow", 1, 2)])).to_bytes().unwrap());
    node.send_bytes(&packets).await;
    wait_for_device(&gateway, NODE, json!({"online": true, "values": {"flow": {"value": 2, "quality": null}}})).await;
}

#[tokio::test]
async fn sealed_historical_measurements_give_no_current_value() {
    let gateway = Gateway::start().await;
    let source = json!({"id": register_device(&gateway, "tank", "tank").await});
    let start = Timestamp::now() - SignedDuration::from_hours(72);
    for level in 0..50 {
        let kind = if level <= 2 { "telemetry" } else { "tidegate_Historical" };
        let time = format!("{:.3}", start + SignedDuration::from_millis(level));
        let body = json!({"source": source, "type": kind, "time": time, "level": {"level": {"value": level}}});
        gateway.post("/measurement/measurements", &body).await.expect(201);
    }
    assert_prints(&gateway, "compact", "sealed 50 measurements");
    wait_for_level(&gateway, "tank", 2).await;
}

#[tokio::test]
async fn node_can_have_thousands_of_metrics() {
    let (gateway, mut node) = start("").await;
    let birth: Vec<_> = (1..=5000).map(|alias| named(&format!("temperature_{alias}"), alias, 1)).collect();
    send(&mut node, "NBIRTH", 0, &birth).await;
    send(&mut node, "NDATA", 1, &[aliased(1, 2), aliased(5000, 3)]).await;
    wait_for_device(&gateway, NODE, json!({"values": {"temperature_1": {"value": 2}}})).await;
    assert_eq!(history(&gateway, "temperature_5000").await, [1, 3]);
}

#[tokio::test]
async fn births_and_requests_need_rights() {
    let gateway = Gateway::start().await;
    gateway.add_user("edge", "author", "ROLE_TIDEGATE_INPUT_ADMIN").await;
    gateway.add_user("edge", "line", "").await;
    put_input(&gateway, "home", &input(&json!({}))).user("author", PASSWORD).await.expect(201);
    allow(&gateway, "line", &["spBv1.0/plant/NBIRTH/+", "spBv1.0/plant/NDATA/+"], &[]).await;
    let mut node = connect(&gateway, "line").await;
    send(&mut node, "NBIRTH", 0, &[named("level", 1, 1)]).await;
    send(&mut node, "NDATA", 1, &[aliased(1, 2)]).await;
    assert_notice(&gateway, "home", "discovery:request", "with the rights of 'author'").await;
    assert_prints(&gateway, "input entities home", "may not publish to 'spBv1.0/plant/NDEATH/line'");
    gateway.get(&format!("{DEVICES}/{NODE}")).await.expect(404);

    allow(&gateway, "author", &["spBv1.0/+/NCMD/+"], &[]).await;
    node.publish("spBv1.0/plant/NDATA/other", 1, payload(1, &[])).await;
    assert_notice(&gateway, "home", "discovery:request", "'line' may not subscribe").await;
    allow(&gateway, "line", &["spBv1.0/plant/+/{user}/#"], &["spBv1.0/plant/+/{user}/#"]).await;
    send(&mut node, "NBIRTH", 0, &[named("level", 1, 3)]).await;
    wait_for_level(&gateway, NODE, 3).await;
}

#[tokio::test]
async fn device_moves_between_brokers_only_with_an_approval() {
    let ((gateway, mut local), broker) =
        tokio::join!(start("[push]\nallowed_networks = '127.0.0.0/8'"), Gateway::start());
    let url = format!("mqtt://{}", broker.listener_addr("mqtt"));
    let source = json!({"broker": {"url": url, "user": USER, "password": PASSWORD}, "topic": "spBv1.0/plant/#"});
    create_input(&gateway, "remote", &input(&source)).await;
    let mut remote = connect_node(&broker, USER).await;
    let birth = |level| payload(0, &[named("level", 1, level)]);
    eventually("the input has subscribed", async || {
        (remote.publish("spBv1.0/plant/NBIRTH/far", 1, birth(1)).await == 0).then_some(())
    })
    .await;
    wait_for_level(&gateway, "plant%2Ffar", 1).await;
    send(&mut local, "NBIRTH", 0, &[named("level", 1, 2)]).await;
    wait_for_level(&gateway, NODE, 2).await;

    local.publish("spBv1.0/plant/NBIRTH/far", 1, birth(99)).await;
    send(&mut remote, "NBIRTH", 0, &[named("level", 1, 99)]).await;
    for name in ["home", "remote"] {
        wait_for_status(&gateway, name, &json!({"discovery": {"active": 1, "waiting": 1}, "decoded": 2})).await;
    }
    wait_for_level(&gateway, "plant%2Ffar", 1).await;
    assert_prints(&gateway, "input approve remote", "1 approved");
    expect_rebirth_request(&mut remote).await;
    send(&mut remote, "NBIRTH", 0, &[named("level", 1, 3)]).await;
    wait_for_level(&gateway, NODE, 3).await;
    assert_eq!(history(&gateway, "level").await, [2, 3]);

    // Without the broker, the node cannot answer a request.
    drop(broker);
    wait_for_device(&gateway, "plant%2Ffar", json!({"online": false, "values": {"level": {"quality": "unavailable"}}}))
        .await;
    assert_notice(&gateway, "remote", "timeout:plant/far", "has not answered").await;
}

#[tokio::test]
async fn first_message_of_a_node_with_a_slow_clock_reaches_rules() {
    let (gateway, mut node) = start("").await;
    let rule = json!({"values": {"v": "*/level"}, "on": "v", "then": [{"publish": "echo", "payload": "{v}"}]});
    put_rule(&gateway, "echo", &rule).await.expect(201);
    node.subscribe("echo", 0).await;
    let timestamp = Timestamp::now().as_millisecond() - 130_000;
    send(&mut node, "NBIRTH", 0, &[Metric { timestamp, ..named("level", 1, 7) }]).await;
    assert_eq!(node.receive().await.payload, b"7");
}
