//! Retained messages, and the subscription options that affect them.

use flowsdk::mqtt_serde::mqttv3;
use flowsdk::mqtt_serde::mqttv5::Property;
use flowsdk::mqtt_serde::mqttv5::publish::MqttPublish;
use flowsdk::mqtt_serde::mqttv5::subscribe::TopicSubscription;

use super::{NOTHING, TestBroker, line};
use crate::harness::{eventually, publication};

fn retained_publication(topic: &str, qos: u8, payload: &str) -> MqttPublish {
    MqttPublish { retain: true, ..publication(topic, qos, payload) }
}

#[tokio::test]
async fn a_new_subscription_receives_the_last_retained_message() {
    let mut broker = TestBroker::shared().await;
    let mut live = broker.subscriber("live", "hall/#", 1).await;
    broker.retain("hall/temp", "20").await;
    broker.retain("hall/temp", "21").await;
    broker.publish("hall/temp", 1, "not retained").await;
    broker.retain("hall/door", "open").await;
    broker.retain("hall/door", "").await;
    let messages = broker.drain_packets(&mut live, "hall/marker").await;
    assert_eq!(messages.len(), 5, "a deletion is also delivered");
    assert!(messages.iter().all(|message| !message.retain), "live messages have no retain flag");
    broker.retain("hall", "root").await;
    broker.retain("cellar/temp", "9").await;
    assert_eq!(broker.retained("hall/#").await, ["hall root", "hall/temp 21"]);
    assert_eq!(broker.retained("+/temp").await, ["cellar/temp 9", "hall/temp 21"]);
    assert_eq!(broker.retained("hall/door").await, NOTHING);

    for (published, granted) in [(0, 2), (1, 2), (2, 2), (2, 1), (1, 0)] {
        broker.publisher.publish_packet(retained_publication("qos", published, "x")).await;
        // QoS 0 has no acknowledgement, but publications are processed in order.
        broker.publish("other", 1, "").await;
        let message = broker.subscriber("reader", "qos", granted).await.receive().await;
        assert_eq!((message.qos, message.retain), (published.min(granted), true));
    }

    let mut old = broker.mqtt3_client("old", true).await;
    old.send(&mqttv3::publish::MqttPublish::new("attic".into(), 1, "dry".into(), Some(1), true, false)).await;
    old.next().await.unwrap();
    assert_eq!(old.subscribe("attic", 1).await, 1, "SUBACK comes before the retained message");
    let message = old.message().await;
    assert_eq!((&*message.payload, message.retain), (&b"dry"[..], true));

    // Retain handling 0 sends at every SUBSCRIBE, 1 only for a new subscription, and 2 never.
    for (handling, expected) in [(0, [1, 1]), (1, [1, 0]), (2, [0, 0])] {
        let mut client = broker.client("options").await;
        for count in expected {
            client.subscribe_with(TopicSubscription::new("hall/temp".into(), 1, false, false, handling), vec![]).await;
            assert_eq!(broker.drain(&mut client, "hall/temp").await.len(), count, "retain handling {handling}");
        }
    }
    let mut bridge = broker.client("bridge").await;
    bridge.subscribe_with(TopicSubscription::new("roof".into(), 1, false, true, 0), vec![]).await;
    broker.retain("roof", "wet").await;
    broker.publish("roof", 1, "windy").await;
    assert_eq!((bridge.receive().await.retain, bridge.receive().await.retain), (true, false), "retain as published");

    // A subscription receives more retained messages than can be in flight.
    for number in 0..600 {
        broker.publisher.start_publishing(retained_publication(&format!("many/{number:03}"), 1, "x")).await;
    }
    for _ in 0..600 {
        broker.publisher.next().await.unwrap();
    }
    let expected: Vec<_> = (0..600).map(|number| format!("many/{number:03} x")).collect();
    let mut reader = broker.subscriber("reader", "many/+", 1).await;
    // The standard orders the messages of a topic, so this one must not overtake the retained one.
    broker.publish("many/599", 1, "newer").await;
    let mut lines = Vec::new();
    for _ in 0..=600 {
        lines.push(line(&reader.receive().await));
    }
    let last_topic: Vec<_> = lines.iter().filter(|line| line.starts_with("many/599")).collect();
    assert_eq!(last_topic, ["many/599 x", "many/599 newer"]);
    lines.retain(|line| line != "many/599 newer");
    lines.sort();
    assert_eq!(lines, expected);
}

#[tokio::test]
async fn retained_messages_survive_a_crash_until_they_expire() {
    let mut broker = TestBroker::start().await;
    broker.publisher.publish_packet(retained_publication("hall/lazy", 0, "QoS 0")).await;
    broker.wait_for_rows("mqtt_retained", 1).await;
    let properties = vec![Property::ContentType("text/plain".into())];
    let typed = MqttPublish { properties: properties.clone(), ..retained_publication("hall/typed", 2, "a") };
    broker.publisher.publish_packet(typed).await;
    let expiry = vec![Property::MessageExpiryInterval(1)];
    broker.publisher.publish_packet(MqttPublish { properties: expiry, ..retained_publication("brief", 1, "a") }).await;
    for (topic, payload) in [("hall/temp", "20"), ("hall/door", "open"), ("hall/temp", "21"), ("hall/door", "")] {
        broker.retain(topic, payload).await;
    }
    broker.kill_and_restart().await;
    assert_eq!(broker.retained("hall/#").await, ["hall/lazy QoS 0", "hall/temp 21", "hall/typed a"]);
    let message = broker.subscriber("reader", "hall/typed", 2).await.receive().await;
    assert_eq!((&*line(&message), message.qos, message.properties), ("hall/typed a", 2, properties));
    eventually("the message expires", async || broker.retained("brief").await.is_empty().then_some(())).await;

    // A clean stop does not lose the last second.
    broker.publisher.publish_packet(retained_publication("hall/lazy", 0, "at the end")).await;
    broker.publisher.ping().await;
    broker.restart().await;
    assert_eq!(broker.retained("hall/lazy").await, ["hall/lazy at the end"]);
}
