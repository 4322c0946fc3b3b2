//! Delivery ahead of the commit, and acknowledgement without one. Most tests block the disk, so they need no timing.

use flowsdk::mqtt_serde::control_packet::{MqttControlPacket as _, MqttPacket};
use flowsdk::mqtt_serde::mqttv5::Property;
use flowsdk::mqtt_serde::mqttv5::puback::MqttPubAck;
use flowsdk::mqtt_serde::mqttv5::publish::MqttPublish;
use flowsdk::mqtt_serde::mqttv5::will::Will;
use serde_json::json;

use super::{HOUR, NOTHING, TestBroker, UNMATCHED, line, raw_packet};
use crate::harness::{Mqtt5Client, Mqtt5Login, eventually, publication};
use crate::storage::crash::switches::FaultSwitches;

const DISK: &str = "before-commit";
const STORED: &str = "tidegate_mqtt_messages_stored_total";
const RECEIVED: &str = "tidegate_mqtt_messages_received_total";
const COMMITS: &str = "tidegate_commit_seconds_count";

async fn start(config: &str) -> (TestBroker, FaultSwitches) {
    let faults = FaultSwitches::new();
    let gateway = faults.gateway().config(config).start().await;
    let publisher = Mqtt5Login::new("publisher").connect(gateway.listener_addr("mqtt")).await;
    (TestBroker { gateway, publisher, markers: 0 }, faults)
}

async fn add_input(broker: &TestBroker) {
    let input = json!({"topic": "rooms/+", "decoder": {"plugin": "json"}});
    broker.gateway.put("/tidegate/v1/inputs/rooms", &input).await.expect(201);
}

async fn send(client: &mut Mqtt5Client, topic: &str, qos: u8, payload: &str) -> Option<u16> {
    client.start_publishing(publication(topic, qos, payload)).await
}

async fn send_retained(client: &mut Mqtt5Client, topic: &str, qos: u8, payload: &str) -> Option<u16> {
    client.start_publishing(MqttPublish { retain: true, ..publication(topic, qos, payload) }).await
}

async fn expect_ack(client: &mut Mqtt5Client, id: Option<u16>) {
    match client.response().await {
        Some(MqttPacket::PubAck5(ack)) if ack.reason_code <= UNMATCHED => assert_eq!(Some(ack.packet_id), id),
        Some(MqttPacket::PubRec5(ack)) if ack.reason_code <= UNMATCHED => assert_eq!(Some(ack.packet_id), id),
        other => panic!("expected the acknowledgement of {id:?}, got {other:?}"),
    }
}

/// A ping fails on any other response. The first one could overtake an acknowledgement that is due.
async fn expect_no_ack(client: &mut Mqtt5Client) {
    client.ping().await;
    client.ping().await;
}

async fn expect_lines(client: &mut Mqtt5Client, lines: &[&str]) {
    for expected in lines {
        assert_eq!(line(&client.receive().await), *expected);
    }
}

#[tokio::test]
async fn subscribers_do_not_wait_for_the_disk_but_publishers_do() {
    let (mut broker, faults) = start("").await;
    add_input(&broker).await;
    broker.new_session("archive", "log", 1).await.disconnect().await;
    let mut persistent = broker.new_session("panel", "#", 1).await;
    let mut clean = broker.subscriber("clean", "#", 0).await;
    let mut sensor = broker.client("sensor").await;
    let mut logger = broker.client("logger").await;
    let will = Will::new("status".into(), "offline".into(), 1, true);
    let dying = Mqtt5Login::new("dying").will(will).connect(broker.addr()).await;
    faults.hold(DISK);
    let reading = send(&mut sensor, "rooms/hall", 1, "21").await;
    expect_no_ack(&mut sensor).await;
    let logged = send(&mut logger, "log", 1, "started").await;
    expect_no_ack(&mut logger).await;
    let retained = send_retained(&mut broker.publisher, "state", 1, "on").await;
    send(&mut broker.publisher, "rooms/attic", 0, "18").await;
    let pressed = send(&mut broker.publisher, "button", 1, "pressed").await;
    expect_no_ack(&mut broker.publisher).await;
    drop(dying);
    for client in [&mut persistent, &mut clean] {
        let lines = ["rooms/hall 21", "log started", "state on", "rooms/attic 18", "button pressed", "status offline"];
        expect_lines(client, &lines).await;
        client.ping().await;
    }
    for client in [&mut sensor, &mut logger, &mut broker.publisher] {
        expect_no_ack(client).await;
    }
    faults.release(DISK);
    expect_ack(&mut sensor, reading).await;
    expect_ack(&mut logger, logged).await;
    expect_ack(&mut broker.publisher, retained).await;
    expect_ack(&mut broker.publisher, pressed).await;
}

#[tokio::test]
async fn the_last_puback_releases_the_publisher_during_the_flush_of_another_client() {
    let (mut broker, faults) = start("").await;
    let mut panel = broker.new_session("panel", "jobs", 2).await;
    let mut worker = broker.new_session("worker", "$share/workers/jobs", 1).await;
    broker.new_session("spare", "$share/workers/jobs", 1).await.disconnect().await;
    let mut sender = broker.new_session("sender", "jobs", 1).await;
    faults.hold(DISK);
    let retained = send_retained(&mut broker.publisher, "state", 1, "on").await;
    expect_no_ack(&mut broker.publisher).await;
    faults.reached(DISK).await;
    for _ in 0..3 {
        let id = send(&mut sender, "jobs", 1, "sweep").await;
        for client in [&mut sender, &mut panel] {
            expect_lines(client, &["jobs sweep"]).await;
            client.ping().await;
        }
        expect_no_ack(&mut sender).await;
        expect_lines(&mut worker, &["jobs sweep"]).await;
        expect_ack(&mut sender, id).await;
    }
    faults.release(DISK);
    expect_ack(&mut broker.publisher, retained).await;
    broker.retain("state", "off").await;
    assert_eq!(broker.gateway.metric(STORED).await, 0.0);
}

#[tokio::test]
async fn a_puback_releases_the_publisher_even_if_a_protocol_error_follows_it() {
    const PUBACK: u8 = 0x40;
    const PUBCOMP: u8 = 0x70;
    const PROTOCOL_ERROR: u8 = 0x82;
    let (mut broker, faults) = start("").await;
    let mut panel = broker.new_session("panel", "jobs", 1).await;
    faults.hold(DISK);
    let first = send(&mut broker.publisher, "jobs", 1, "sweep").await;
    let second = send(&mut broker.publisher, "jobs", 1, "mop").await;
    let mut acks = Vec::new();
    for kind in [PUBACK, PUBCOMP] {
        let packet_id = panel.message().await.packet_id.unwrap();
        acks.extend(raw_packet(kind, &packet_id.to_be_bytes()));
    }
    panel.send_bytes(&acks).await;
    assert_eq!(panel.disconnected().await.reason_code, PROTOCOL_ERROR);
    expect_ack(&mut broker.publisher, first).await;
    expect_no_ack(&mut broker.publisher).await;
    faults.release(DISK);
    expect_ack(&mut broker.publisher, second).await;
}

#[tokio::test]
async fn a_burst_of_several_batches_is_delivered_and_acknowledged_in_order() {
    let (broker, _switches) = start("").await;
    let mut subscriber = broker.new_session("display", "burst", 1).await;
    let mut publisher = Mqtt5Login::new("sensor").connect(broker.addr()).await;
    let ids = 1..=500u16;
    let packet = |id: u16| MqttPublish { packet_id: Some(id), ..publication("burst", 1, id.to_string()) };
    let burst: Vec<u8> = ids.clone().flat_map(|id| packet(id).to_bytes().unwrap()).collect();
    publisher.send_bytes(&burst).await;
    for id in ids.clone() {
        expect_lines(&mut subscriber, &[&format!("burst {id}")]).await;
    }
    for id in ids {
        expect_ack(&mut publisher, Some(id)).await;
    }
}

#[tokio::test]
async fn a_session_that_was_slow_needs_no_commit_once_it_is_prompt() {
    let (broker, _faults) = start("").await;
    // It acknowledges its own message only after the PUBACK, so the wait for it must end.
    let mut client = broker.new_session("echo", "hall", 1).await;
    assert_eq!(client.publish("hall", 1, "late").await, 0);
    assert_eq!(broker.gateway.metric(STORED).await, 1.0);
    expect_lines(&mut client, &["hall late"]).await;
    eventually("five messages pass without a commit", async || {
        let before = broker.gateway.metric(COMMITS).await;
        for _ in 0..5 {
            send(&mut client, "hall", 1, "prompt").await;
            for _ in 0..2 {
                if let MqttPacket::Publish5(message) = client.next().await.unwrap() {
                    client.acknowledge(&message).await;
                }
            }
        }
        (broker.gateway.metric(COMMITS).await == before).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_qos_0_reading_delays_neither_pubacks_nor_the_end_of_its_connection() {
    let (mut broker, faults) = start("").await;
    add_input(&broker).await;
    let mut sensor = broker.client("sensor").await;
    faults.hold(DISK);
    send(&mut sensor, "rooms/hall", 0, "21").await;
    assert_eq!(sensor.publish("other", 1, "").await, UNMATCHED);
    let mut successor = broker.client("sensor").await;
    send(&mut successor, "rooms/hall", 0, "22").await;
    successor.disconnect().await;
    faults.release(DISK);
    broker.restart().await;
    broker.wait_for_rows("measurement", 2).await;
}

#[tokio::test]
async fn qos_2_holds_back_only_its_own_publisher() {
    let (mut broker, faults) = start("").await;
    broker.new_session("archive", "log", 2).await.disconnect().await;
    let mut panel = broker.new_session("panel", "log", 1).await;
    let mut other = broker.client("other").await;
    // A longer queue is read in larger spans, so that one of them has both a held and a live message.
    for _ in 0..12 {
        faults.hold(DISK);
        let held = send(&mut broker.publisher, "log", 2, "held").await;
        send(&mut broker.publisher, "log", 0, "behind").await;
        expect_no_ack(&mut broker.publisher).await;
        faults.reached(DISK).await;
        let live = send(&mut other, "log", 1, "live").await;
        expect_lines(&mut panel, &["log live"]).await;
        faults.release(DISK);
        expect_lines(&mut panel, &["log held", "log behind"]).await;
        expect_ack(&mut broker.publisher, held).await;
        expect_ack(&mut other, live).await;
    }
    broker.kill_and_restart().await;
    let mut archive = broker.resume("archive").await;
    assert_eq!(broker.drain(&mut archive, "log").await, ["log live", "log held"].repeat(12));
}

#[tokio::test]
async fn a_retained_message_does_not_overtake_the_one_that_it_replaces() {
    let (mut broker, faults) = start("").await;
    let mut panel = broker.subscriber("panel", "relay", 0).await;
    let mut other = broker.client("other").await;
    faults.hold(DISK);
    for (client, qos, payload) in [(&mut broker.publisher, 2, "off"), (&mut other, 1, "on")] {
        send_retained(client, "relay", qos, payload).await;
        expect_no_ack(client).await;
    }
    faults.release(DISK);
    expect_lines(&mut panel, &["relay off", "relay on"]).await;
}

#[tokio::test]
async fn retained_messages_with_qos_0_neither_overtake_nor_are_overtaken() {
    let (mut broker, faults) = start("").await;
    let mut panel = broker.subscriber("panel", "+", 0).await;
    let mut second = broker.client("second").await;
    let mut third = broker.client("third").await;
    faults.hold(DISK);
    // While the commit of this message is stuck, the others gather in the next one.
    send_retained(&mut broker.publisher, "door", 2, "open").await;
    expect_no_ack(&mut broker.publisher).await;
    send_retained(&mut broker.publisher, "relay", 2, "off").await;
    expect_no_ack(&mut broker.publisher).await;
    send_retained(&mut second, "relay", 0, "on").await;
    send_retained(&mut second, "lamp", 0, "off").await;
    expect_no_ack(&mut second).await;
    send_retained(&mut third, "lamp", 1, "on").await;
    expect_no_ack(&mut third).await;
    faults.release(DISK);
    expect_lines(&mut panel, &["door open", "relay off", "relay on", "lamp off", "lamp on"]).await;
}

#[tokio::test]
async fn a_live_message_follows_the_backlog_and_survives_a_takeover() {
    let (mut broker, faults) = start("").await;
    broker.new_session("panel", "log", 1).await.disconnect().await;
    for payload in ["1", "2"] {
        broker.publish("log", 1, payload).await;
    }
    let login = Mqtt5Login::new("panel").persistent(HOUR).property(Property::ReceiveMaximum(1));
    let mut panel = login.connect(broker.addr()).await;
    faults.hold(DISK);
    let third = send(&mut broker.publisher, "log", 1, "3").await;
    let fourth = send(&mut broker.publisher, "log", 1, "4").await;
    expect_no_ack(&mut broker.publisher).await;
    expect_lines(&mut panel, &["log 1", "log 2"]).await;
    let unacknowledged = panel.message().await;
    let (mut successor, ()) = tokio::join!(login.connect(broker.addr()), async {
        assert_eq!(panel.disconnected().await.reason_code, 0x8E);
        expect_no_ack(&mut broker.publisher).await;
        faults.release(DISK);
    });
    assert_eq!(successor.message().await, MqttPublish { dup: true, ..unacknowledged });
    expect_ack(&mut broker.publisher, third).await;
    expect_ack(&mut broker.publisher, fourth).await;
    broker.kill_and_restart().await;
    let mut panel = broker.resume("panel").await;
    assert_eq!(broker.drain(&mut panel, "log").await, ["log 3", "log 4"]);
}

#[tokio::test]
async fn a_message_that_is_acknowledged_during_its_commit_is_not_sent_again() {
    let (mut broker, faults) = start("").await;
    let mut panel = broker.new_session("panel", "relay", 1).await;
    faults.hold(DISK);
    let id = send(&mut broker.publisher, "relay", 1, "on").await;
    faults.reached(DISK).await;
    expect_lines(&mut panel, &["relay on"]).await;
    expect_ack(&mut broker.publisher, id).await;
    faults.release(DISK);
    broker.retain("state", "after that commit").await;
    broker.wait_for_rows("mqtt_message", 0).await;
    broker.kill_and_restart().await;
    let mut panel = broker.resume("panel").await;
    assert_eq!(broker.drain(&mut panel, "relay").await, NOTHING);
}

#[tokio::test]
async fn a_crash_does_not_leave_a_subscriber_with_an_older_state() {
    let (mut broker, faults) = start("").await;
    broker.new_session("panel", "relay", 1).await.disconnect().await;
    broker.publish("relay", 1, "on").await;
    let mut panel = broker.resume("panel").await;
    faults.hold(DISK);
    let id = send(&mut broker.publisher, "relay", 1, "off").await;
    expect_lines(&mut panel, &["relay on", "relay off"]).await;
    panel.ping().await;
    expect_no_ack(&mut broker.publisher).await;
    faults.release(DISK);
    expect_ack(&mut broker.publisher, id).await;
    broker.kill_and_restart().await;
    let mut panel = broker.resume("panel").await;
    assert_ne!(broker.drain(&mut panel, "relay").await, ["relay on"]);
}

#[tokio::test]
async fn a_puback_from_before_a_crash_confirms_no_new_message() {
    let (mut broker, faults) = start("").await;
    let mut panel = broker.new_session("panel", "relay", 1).await;
    faults.hold(DISK);
    send(&mut broker.publisher, "relay", 1, "before").await;
    let stale_id = panel.message().await.packet_id.unwrap();
    broker.gateway.kill9();
    faults.release(DISK);
    broker.start_process().await;
    let mut panel = broker.resume("panel").await;
    broker.publish("relay", 1, "after").await;
    panel.message().await;
    panel.send(&MqttPubAck::new_success(stale_id)).await;
    panel.disconnect().await;
    let mut panel = broker.resume("panel").await;
    assert_eq!(broker.drain(&mut panel, "relay").await, ["relay after"]);
}

#[tokio::test]
async fn a_message_that_its_subscriber_drops_is_counted_and_acknowledged() {
    let (mut broker, _faults) = start("").await;
    let login = Mqtt5Login::new("tiny").persistent(HOUR).property(Property::MaximumPacketSize(200));
    let mut tiny = login.connect(broker.addr()).await;
    assert_eq!(tiny.subscribe("hall", 1).await, 1);
    broker.publish("hall", 1, [b'x'; 500]).await;
    broker.wait_for_drops("too_large", 1).await;
    let id = send(&mut broker.publisher, "hall", 1, "its session ends").await;
    tiny.message().await;
    broker.client("tiny").await;
    expect_ack(&mut broker.publisher, id).await;
    broker.wait_for_rows("mqtt_message", 0).await;
}

#[tokio::test]
async fn retries_of_a_message_that_never_fits_are_not_delivered() {
    let (mut broker, _faults) = start("[store]\nmax_bytes = 4194304\n[mqtt]\npayload_bytes = 5000000").await;
    broker.new_session("archive", "log", 1).await.disconnect().await;
    let mut watcher = broker.subscriber("watcher", "log", 0).await;
    for attempt in 0..2 {
        let mut camera = broker.client("camera").await;
        send(&mut camera, "log", 1, &"x".repeat(4_300_000)).await;
        assert_eq!(camera.disconnected().await.reason_code, super::QUOTA_EXCEEDED);
        // The marker is a small write that succeeds.
        let delivered = broker.drain_packets(&mut watcher, "log").await.len();
        assert!(attempt == 0 || delivered == 0);
    }
}

#[tokio::test]
async fn a_reading_shares_one_commit_with_the_rows_of_the_broker() {
    let (mut broker, _faults) = start("").await;
    add_input(&broker).await;
    broker.new_session("archive", "rooms/+", 1).await.disconnect().await;
    let mut sensor = broker.new_session("sensor", "unused", 1).await;
    let mut count = 0;
    for qos in [1, 2] {
        eventually("a reading costs one commit", async || {
            let before = broker.gateway.metric(COMMITS).await;
            count += 1;
            let id = send_retained(&mut sensor, "rooms/hall", qos, &count.to_string()).await;
            expect_ack(&mut sensor, id).await;
            broker.wait_for_rows("measurement", count).await;
            (broker.gateway.metric(COMMITS).await == before + 1.0).then_some(())
        })
        .await;
    }
    broker.kill_and_restart().await;
    assert_eq!(broker.rows("mqtt_message").await, count);
    assert!(broker.rows("mqtt_received").await > 0);
    let mut sensor = broker.client("sensor").await;
    sensor.retain("rooms/hall", count.to_string()).await;
    let input = broker.gateway.get("/tidegate/v1/inputs/rooms").await.expect(200).json();
    assert_eq!(input["status"]["received"], 0, "the stored retained message shows that this is a replay");
}

#[tokio::test]
async fn readings_stay_in_order_whichever_way_they_reach_their_input() {
    let (mut broker, _faults) = start("").await;
    add_input(&broker).await;
    for number in 100..160 {
        let reading = publication("rooms/hall", number % 3, number.to_string());
        broker.publisher.start_publishing(MqttPublish { retain: number % 4 == 0, ..reading }).await;
        if number % 7 == 0 {
            send_retained(&mut broker.publisher, "state", 1, "no input reads this").await;
        }
    }
    broker.wait_for_rows("measurement", 60).await;
    assert_eq!(broker.rows("measurement a, measurement b WHERE a.id < b.id AND a.body >= b.body").await, 0);
}

#[tokio::test]
async fn a_stuck_disk_pauses_a_flood_of_qos_0_readings_and_loses_none() {
    const READINGS: i64 = 60;
    let (mut broker, faults) = start("[mqtt]\nmemory_bytes = 1048576\npayload_bytes = 2000").await;
    add_input(&broker).await;
    let mut sensor = broker.client("sensor").await;
    faults.hold(DISK);
    for _ in 0..READINGS {
        send(&mut sensor, "rooms/hall", 0, &format!("{{\"t\":1{}}}", " ".repeat(800))).await;
    }
    eventually("the readings arrive", async || (broker.gateway.metric(RECEIVED).await > 20.0).then_some(())).await;
    broker.publish("other", 1, "needs no disk").await;
    faults.reached(DISK).await;
    assert!(broker.gateway.metric(RECEIVED).await < READINGS as f64);
    faults.release(DISK);
    broker.wait_for_rows("measurement", READINGS).await;
}

#[tokio::test]
async fn messages_behind_an_uncommitted_one_obey_the_queue_limit() {
    let (mut broker, faults) = start("[mqtt]\nqueue_bytes = 1024\nin_flight = 1").await;
    let mut panel = broker.new_session("panel", "a", 1).await;
    faults.hold(DISK);
    for payload in ["in flight", "pending"] {
        send(&mut broker.publisher, "a", 1, payload).await;
    }
    for _ in 0..10 {
        send(&mut broker.publisher, "a", 0, &"x".repeat(800)).await;
    }
    broker.wait_for_drops("queue_full", 9).await;
    expect_lines(&mut panel, &["a in flight", "a pending"]).await;
    faults.release(DISK);
}
