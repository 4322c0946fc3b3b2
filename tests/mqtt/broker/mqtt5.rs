//! The features that MQTT 5 adds.

use std::collections::HashMap;

use flowsdk::mqtt_serde::control_packet::{MqttControlPacket as _, MqttPacket};
use flowsdk::mqtt_serde::mqttv5::Property;
use flowsdk::mqtt_serde::mqttv5::publish::MqttPublish;
use flowsdk::mqtt_serde::mqttv5::subscribe::TopicSubscription;

use super::{HOUR, NOTHING, TestBroker, explanation, line, mqtt3_login};
use crate::harness::{Mqtt5Login, MqttClient, USER, measurement_subscription, publication};

fn with_properties(topic: &str, payload: &str, properties: &[Property]) -> MqttPublish {
    MqttPublish { properties: properties.to_vec(), ..publication(topic, 1, payload) }
}

fn assigned_id(properties: &[Property]) -> Option<String> {
    properties.iter().find_map(|property| match property {
        Property::AssignedClientIdentifier(id) => Some(id.clone()),
        _ => None,
    })
}

#[tokio::test]
async fn connack_announces_limits_and_explains_refusals() {
    let broker = TestBroker::with_config("[mqtt]\nkeep_alive_seconds = 600").await;
    let addr = broker.addr();
    let announced = &broker.publisher.properties;
    for property in [Property::TopicAliasMaximum(64), Property::ReceiveMaximum(1024)] {
        assert!(announced.contains(&property), "{announced:?}");
    }
    for missing in [Property::WildcardSubscriptionAvailable(0), Property::SharedSubscriptionAvailable(0)] {
        assert!(!announced.contains(&missing), "{announced:?}");
    }
    assert_eq!(assigned_id(announced), None);
    for (requested, is_limited) in [(0, true), (601, true), (600, false), (60, false)] {
        let mut login = Mqtt5Login::new("sensor");
        login.0.keep_alive = requested;
        let properties = login.connect(addr).await.properties;
        assert_eq!(properties.contains(&Property::ServerKeepAlive(600)), is_limited, "{requested}: {properties:?}");
    }

    // An assigned client id is unique, and names the session.
    let mut first = Mqtt5Login::new("").property(Property::SessionExpiryInterval(HOUR)).connect(addr).await;
    assert_eq!(first.subscribe("hall", 1).await, 1);
    let id = assigned_id(&first.properties).unwrap();
    assert_ne!(assigned_id(&broker.client("").await.properties).unwrap(), id);
    first.disconnect().await;
    broker.resume(&id).await;

    for (login, code, text) in [
        (Mqtt5Login::new("a").user(USER, "wrong"), 0x86, "wrong password"),
        (Mqtt5Login::new("a").anonymous(), 0x86, "mqtt.anonymous_user"),
        (Mqtt5Login::new("a").property(Property::AuthenticationMethod("SCRAM-SHA-1".into())), 0x8C, "not supported"),
    ] {
        let refusal = login.try_connect(addr).await.err().unwrap();
        assert_eq!(refusal.reason_code, code, "{refusal:?}");
        assert!(explanation(refusal.properties.as_ref().unwrap()).contains(text), "{refusal:?}");
    }

    // Cumulocity devices learn why a publication is refused, unless they decline explanations.
    let invalid = || publication("s/us", 1, "211,warm");
    let (code, properties) = broker.client("pump1").await.publish_packet(invalid()).await;
    assert!(code >= 0x80 && explanation(&properties).contains("'warm' is not a number"), "{code:#x} {properties:?}");
    let mut terse = Mqtt5Login::new("pump1").property(Property::RequestProblemInformation(0)).connect(addr).await;
    assert_eq!(terse.publish_packet(invalid()).await, (code, Vec::new()));
    assert_eq!(terse.publish("s/us", 2, "211,21").await, 0);
}

#[tokio::test]
async fn the_keep_alive_limit_applies_only_to_mqtt_5() {
    let broker = TestBroker::with_config("[mqtt]\nkeep_alive_seconds = 1").await;
    let mut connect = mqtt3_login("old", true);
    connect.keep_alive = 600;
    let mut old = MqttClient::connect_as(broker.addr(), &connect).await.unwrap();
    assert_eq!(broker.client("silent").await.disconnected().await.reason_code, 0x8D);
    assert_eq!(old.subscribe("hall", 1).await, 1);
}

#[tokio::test]
async fn properties_identifiers_and_aliases_reach_the_subscriber() {
    let mut broker = TestBroker::start().await;
    let user = |name: &str, value: &str| Property::UserProperty(name.into(), value.into());
    let properties = [
        Property::PayloadFormatIndicator(1),
        Property::ContentType("text/plain".into()),
        Property::ResponseTopic("replies/7".into()),
        Property::CorrelationData(vec![0, 255, 7]),
        user("b", "1"),
        user("a", "2"),
        user("b", "3"),
    ];
    broker.new_session("stored", "requests", 1).await.disconnect().await;
    let mut live = broker.subscriber("live", "requests", 1).await;
    let mut old = broker.mqtt3_client("old", true).await;
    assert_eq!(old.subscribe("requests", 0).await, 0);
    broker.publisher.publish_packet(with_properties("requests", "ping", &properties)).await;
    assert_eq!(live.receive().await.properties, properties);
    assert_eq!(old.message().await.payload, b"ping");
    broker.kill_and_restart().await;
    assert_eq!(broker.resume("stored").await.receive().await.properties, properties);

    // A message has the identifiers of all matching subscriptions. No Local excludes the client's own messages.
    let mut client = broker.client("options").await;
    broker.retain("hall/door", "open").await;
    for (filter, no_local, id) in [("hall/+", true, 1), ("+/temp", false, 268_435_455)] {
        let subscription = TopicSubscription::new(filter.into(), 1, no_local, false, 0);
        assert_eq!(client.subscribe_with(subscription, vec![Property::SubscriptionIdentifier(id)]).await, 1);
    }
    let [first, second] = [1, 268_435_455].map(Property::SubscriptionIdentifier);
    assert_eq!(client.receive().await.properties, std::slice::from_ref(&first), "the retained message");
    broker.publish("hall/temp", 1, "21").await;
    let both = client.receive().await.properties;
    assert!(both.len() == 2 && both.contains(&first) && both.contains(&second), "{both:?}");
    client.publish("hall/door", 1, "shut").await;
    client.publish("hall/temp", 1, "22").await;
    let own = client.receive().await;
    assert_eq!((&*line(&own), own.properties), ("hall/temp 22", vec![second]));

    // Aliases belong to one connection and one direction.
    let mut plain = broker.subscriber("plain", "alias/+", 1).await;
    for topic in ["alias/a", "", "alias/b", ""] {
        broker.publisher.publish_packet(with_properties(topic, "x", &[Property::TopicAlias(64)])).await;
    }
    let messages = broker.drain_packets(&mut plain, "alias/marker").await;
    assert_eq!(messages.iter().map(line).collect::<Vec<_>>(), ["alias/a x", "alias/a x", "alias/b x", "alias/b x"]);
    assert!(messages.iter().all(|message| message.properties.is_empty()), "{messages:?}");
    for (accepted, expected) in [(2, 2), (1000, 64)] {
        let mut client =
            Mqtt5Login::new("aliases").property(Property::TopicAliasMaximum(accepted)).connect(broker.addr()).await;
        assert_eq!(client.subscribe("many/+", 0).await, 0);
        let (mut aliases, mut abbreviated) = (HashMap::new(), 0);
        for topic in (0..140).map(|number| format!("many/{}", number % 70)) {
            broker.publish(&topic, 0, "").await;
            let message = client.message().await;
            abbreviated += usize::from(message.topic_name.is_empty());
            let resolved = match message.properties[..] {
                [Property::TopicAlias(alias)] if message.topic_name.is_empty() => &aliases[&alias],
                [Property::TopicAlias(alias)] => aliases.entry(alias).insert_entry(message.topic_name).into_mut(),
                _ => &message.topic_name,
            };
            assert_eq!(*resolved, topic);
        }
        assert_eq!((aliases.keys().max().copied(), abbreviated), (Some(expected), expected.into()));
    }
}

#[tokio::test]
async fn messages_expire_in_the_queue() {
    let mut broker = TestBroker::start().await;
    broker.new_session("display", "hall/#", 1).await.disconnect().await;
    for (topic, seconds) in [("hall/brief", 1), ("hall/long", HOUR)] {
        broker.publisher.publish_packet(with_properties(topic, "x", &[Property::MessageExpiryInterval(seconds)])).await;
    }
    tokio::time::sleep(std::time::Duration::from_millis(1_100)).await;
    let mut client = broker.resume("display").await;
    let messages = broker.drain_packets(&mut client, "hall/marker").await;
    assert_eq!(messages.iter().map(line).collect::<Vec<_>>(), ["hall/long x"]);
    let properties = &messages[0].properties[..];
    assert!(matches!(properties, [Property::MessageExpiryInterval(3_000..HOUR)]), "{properties:?}");
    broker.wait_for_drops("message_expired", 1).await;
}

#[tokio::test]
async fn the_limits_of_a_client_are_respected() {
    let mut broker = TestBroker::start().await;
    let fitting = MqttPublish { packet_id: Some(1), ..publication("hall", 1, [b'x'; 100]) };
    let limit = Property::MaximumPacketSize(fitting.to_bytes().unwrap().len() as u32);
    let login = Mqtt5Login::new("small").persistent(HOUR).property(limit).property(Property::ReceiveMaximum(1));
    let mut small = login.connect(broker.addr()).await;
    assert_eq!(small.subscribe("hall", 1).await, 1);
    let mut large = broker.subscriber("large", "hall", 1).await;
    for bytes in [101, 100] {
        broker.publish("hall", 1, vec![b'x'; bytes]).await;
        assert_eq!(large.receive().await.payload.len(), bytes);
    }
    assert_eq!(small.receive().await.payload.len(), 100);
    broker.wait_for_drops("too_large", 1).await;
    small.disconnect().await;
    let mut small = broker.resume("small").await;
    assert_eq!(broker.drain(&mut small, "hall").await, NOTHING, "the dropped message has left the queue");

    // The receive maximum counts ordinary and reserved topics together.
    let device = broker.gateway.device("pump").await;
    broker.gateway.subscribe(&measurement_subscription("pumps", &device)).await;
    let mut slow = Mqtt5Login::new("slow").property(Property::ReceiveMaximum(2)).connect(broker.addr()).await;
    assert_eq!((slow.subscribe("jobs", 1).await, slow.subscribe("notification2/pumps", 1).await), (1, 1));
    for number in 0..3 {
        broker.publish("jobs", 1, number.to_string()).await;
        broker.gateway.measure(&device, "t", number).await;
    }
    for _ in 0..3 {
        let messages = [slow.message().await, slow.message().await];
        slow.send_bytes(b"\xC0\x00").await;
        assert!(matches!(slow.next().await, Some(MqttPacket::PingResp5(_))), "a third message is in flight");
        for message in &messages {
            slow.acknowledge(message).await;
        }
    }
}
