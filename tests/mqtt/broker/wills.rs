//! When a client's will is published, and when it is not.

use std::time::{Duration, Instant};

use flowsdk::mqtt_serde::mqttv3;
use flowsdk::mqtt_serde::mqttv5::Property;
use flowsdk::mqtt_serde::mqttv5::disconnect::MqttDisconnect;
use flowsdk::mqtt_serde::mqttv5::will::Will;

use super::{HOUR, NOTHING, TestBroker, line, mqtt3_login};
use crate::harness::{Mqtt5Login, MqttClient, eventually};

/// A will with QoS 1 for the topic `status/ID`.
fn will(id: &str) -> Will {
    Will::new(format!("status/{id}"), "offline".into(), 1, false)
}

fn login(id: &str) -> Mqtt5Login {
    Mqtt5Login::new(id).will(will(id))
}

fn login_with_delay(id: &str, seconds: u32) -> Mqtt5Login {
    let mut will = will(id);
    will.properties.will_delay_interval = Some(seconds);
    Mqtt5Login::new(id).will(will)
}

#[tokio::test]
async fn a_will_is_published_unless_the_client_disconnects_normally() {
    let mut broker = TestBroker::shared().await;
    let (addr, mut watcher) = (broker.addr(), broker.subscriber("watcher", "status/+", 2).await);
    login("polite").connect(addr).await.disconnect().await;
    assert_eq!(broker.drain(&mut watcher, "status/marker").await, NOTHING);

    // The will follows the client's last publication, and keeps its QoS, retain flag and properties.
    let mut detailed = Will { will_qos: 2, will_retain: true, ..will("dropped") };
    detailed.properties.content_type = Some("text/plain".into());
    let mut client = Mqtt5Login::new("dropped").will(detailed).connect(addr).await;
    client.publish("status/dropped", 0, "online").await;
    drop(client);
    assert_eq!(line(&watcher.receive().await), "status/dropped online");
    let message = watcher.receive().await;
    assert_eq!((&*line(&message), message.qos), ("status/dropped offline", 2));
    assert_eq!(message.properties, [Property::ContentType("text/plain".into())]);
    assert_eq!(broker.retained("status/dropped").await, ["status/dropped offline"]);
    broker.drain(&mut watcher, "status/marker").await;

    let mut client = login("asked").connect(addr).await;
    client.send(&MqttDisconnect::new_with_will_message()).await;
    assert_eq!(line(&watcher.receive().await), "status/asked offline");

    let mut client = login("broken").connect(addr).await;
    client.send_bytes(b"\x00\x00").await;
    assert_eq!(line(&watcher.receive().await), "status/broken offline");

    let mut silent = login("silent");
    silent.0.keep_alive = 1;
    assert_eq!(silent.connect(addr).await.disconnected().await.reason_code, 0x8D);
    assert_eq!(line(&watcher.receive().await), "status/silent offline");

    // After a takeover, the old will must not overwrite what the new connection publishes.
    let mut old = login("twin").connect(addr).await;
    let mut new = login("twin").connect(addr).await;
    new.publish("status/twin", 1, "online").await;
    assert_eq!(old.disconnected().await.reason_code, 0x8E);
    assert_eq!(broker.drain(&mut watcher, "status/marker").await, ["status/twin offline", "status/twin online"]);

    let mut connect = mqtt3_login("tasmota", true);
    let (topic, message) = ("status/tasmota".to_owned(), b"Offline".to_vec());
    connect.will = Some(mqttv3::connect::Will { retain: true, qos: 1, topic, message });
    drop(MqttClient::connect_as(addr, &connect).await.unwrap());
    assert_eq!(line(&watcher.receive().await), "status/tasmota Offline");
    assert_eq!(broker.retained("status/tasmota").await, ["status/tasmota Offline"]);
}

#[tokio::test]
async fn a_will_that_cannot_be_retained_still_reaches_subscribers() {
    let mut broker = TestBroker::with_config("[mqtt]\nretained_bytes = 1024").await;
    let mut watcher = broker.subscriber("watcher", "status/+", 1).await;
    let large = Will::new("status/camera".into(), vec![b'x'; 4_000], 1, true);
    drop(Mqtt5Login::new("camera").will(large).connect(broker.addr()).await);
    assert_eq!(watcher.receive().await.payload.len(), 4_000);
    assert_eq!(broker.retained("status/camera").await, NOTHING);
}

#[tokio::test]
async fn a_delayed_will_waits_for_its_delay_or_the_end_of_the_session() {
    let mut broker = TestBroker::shared().await;
    let (addr, mut watcher) = (broker.addr(), broker.subscriber("watcher", "status/+", 1).await);
    let client = login_with_delay("late", 1).persistent(HOUR).connect(addr).await;
    let dropped_at = Instant::now();
    drop(client);
    assert_eq!(line(&watcher.receive().await), "status/late offline");
    assert!(dropped_at.elapsed() >= Duration::from_millis(950), "after {:?}", dropped_at.elapsed());

    // A session that is resumed forgets the will, so ending it later publishes nothing.
    drop(login_with_delay("back", HOUR).persistent(HOUR).connect(addr).await);
    broker.wait_until_offline("back").await;
    broker.resume("back").await.disconnect().await;
    broker.client("back").await.disconnect().await;
    assert_eq!(broker.drain(&mut watcher, "status/marker").await, NOTHING);

    drop(login_with_delay("clean", HOUR).connect(addr).await);
    assert_eq!(line(&watcher.receive().await), "status/clean offline");
    drop(login_with_delay("expired", HOUR).persistent(1).connect(addr).await);
    assert_eq!(line(&watcher.receive().await), "status/expired offline");
    drop(login_with_delay("replaced", HOUR).persistent(HOUR).connect(addr).await);
    broker.wait_until_offline("replaced").await;
    broker.client("replaced").await;
    assert_eq!(line(&watcher.receive().await), "status/replaced offline");
    assert_eq!(broker.drain(&mut watcher, "status/marker").await, NOTHING);
}

#[tokio::test]
async fn a_stop_publishes_wills_and_a_crash_keeps_the_waiting_ones() {
    let mut broker = TestBroker::start().await;
    broker.new_session("watcher", "status/+", 1).await.disconnect().await;
    let retained = Will { will_retain: true, ..will("stopped") };
    let mut client = Mqtt5Login::new("stopped").will(retained).connect(broker.addr()).await;
    broker.restart().await;
    assert_eq!(client.disconnected().await.reason_code, 0x8B);
    let mut watcher = broker.resume("watcher").await;
    assert_eq!(broker.drain(&mut watcher, "status/marker").await, ["status/stopped offline"]);
    assert_eq!(broker.retained("status/+").await, ["status/stopped offline"]);
    broker.drain(&mut watcher, "status/marker").await;
    watcher.disconnect().await;
    broker.wait_for_rows("mqtt_message", 0).await;

    drop(login_with_delay("waiting", 3).persistent(HOUR).connect(broker.addr()).await);
    // On a slow machine, the delay may already have passed.
    let stored = "mqtt_session WHERE will_due NOT NULL OR EXISTS (SELECT * FROM mqtt_message)";
    eventually("the will is stored", async || (broker.rows(stored).await > 0).then_some(())).await;
    broker.kill_and_restart().await;
    let mut watcher = broker.resume("watcher").await;
    assert_eq!(line(&watcher.receive().await), "status/waiting offline");
    assert_eq!(broker.drain(&mut watcher, "status/marker").await, NOTHING);
    watcher.disconnect().await;

    broker.restart().await;
    let mut watcher = broker.resume("watcher").await;
    assert_eq!(broker.drain(&mut watcher, "status/marker").await, NOTHING, "a will is published once");
}

#[tokio::test]
async fn a_crash_publishes_the_wills_of_the_connected_clients() {
    let mut broker = TestBroker::start().await;
    let addr = broker.addr();
    broker.new_session("watcher", "status/+", 1).await.disconnect().await;
    let _clean = Mqtt5Login::new("clean").will(Will { will_retain: true, ..will("clean") }).connect(addr).await;
    let _persistent = login("persistent").persistent(HOUR).connect(addr).await;
    let _returning = login_with_delay("returning", HOUR).persistent(HOUR).connect(addr).await;
    let polite = [login("polite").connect(addr).await, login("polite2").persistent(HOUR).connect(addr).await];
    broker.wait_for_rows("mqtt_session WHERE will NOT NULL", 5).await;
    for client in polite {
        client.disconnect().await;
    }
    broker.retain("acknowledged", "after the DISCONNECT").await;
    broker.kill_and_restart().await;

    assert_eq!(broker.retained("status/clean").await, ["status/clean offline"]);
    broker.resume("returning").await.disconnect().await;
    broker.client("returning").await.disconnect().await;
    let mut watcher = broker.resume("watcher").await;
    let mut wills = broker.drain(&mut watcher, "status/marker").await;
    wills.sort();
    assert_eq!(wills, ["status/clean offline", "status/persistent offline"]);
    watcher.disconnect().await;
    broker.wait_for_rows("mqtt_message", 0).await;
    broker.kill_and_restart().await;
    let mut watcher = broker.resume("watcher").await;
    assert_eq!(broker.drain(&mut watcher, "status/marker").await, NOTHING, "a will is published once");
}
