//! Cumulocity devices and consumers over MQTT 5.

use flowsdk::mqtt_serde::control_packet::MqttControlPacket as _;
use flowsdk::mqtt_serde::mqttv5::Property;
use flowsdk::mqtt_serde::mqttv5::pingreq::MqttPingReq;
use flowsdk::mqtt_serde::mqttv5::publish::MqttPublish;
use flowsdk::mqtt_serde::mqttv5::subscribe::TopicSubscription;
use flowsdk::mqtt_serde::mqttv5::will::Will;
use serde_json::{Value, json};

use super::*;
use crate::delivery::plain_consumers::dead_letters;
use crate::harness::{Mqtt5Client, Mqtt5Login, TIME, measurement, publication, tenant_subscription, value_of};

const MEASUREMENTS: &str = "measurement/measurements/create";
const TOPIC: &str = "notification2/pumps";

fn reason_string(properties: &[Property]) -> &str {
    let text = properties.iter().find_map(|property| match property {
        Property::ReasonString(text) => Some(text.as_str()),
        _ => None,
    });
    text.unwrap_or_default()
}

/// The body of a notification.
fn body(message: &MqttPublish) -> Value {
    serde_json::from_str(str::from_utf8(&message.payload).unwrap().split_once("\n\n").unwrap().1).unwrap()
}

/// Sends all payloads in one write, so that the gateway batches them. Checks each PUBACK's code and reason string.
async fn assert_acks(client: &mut Mqtt5Client, topic: &str, cases: &[(&str, u8, &str)]) {
    let packet = |((payload, ..), id): (&(&str, u8, &str), u16)| {
        MqttPublish { packet_id: Some(id), ..publication(topic, 1, *payload) }.to_bytes().unwrap()
    };
    client.send_bytes(&cases.iter().zip(1..).flat_map(packet).collect::<Vec<_>>()).await;
    for ((_, code, text), id) in cases.iter().zip(1..) {
        let Some(MqttPacket::PubAck5(ack)) = client.response().await else { panic!("no PUBACK {id} for {topic}") };
        let reason = reason_string(&ack.properties);
        assert_eq!((ack.packet_id, ack.reason_code), (id, *code), "{topic}: {reason}");
        assert!(reason.contains(text) && reason.is_empty() == text.is_empty(), "{topic} {id}: {reason}");
    }
}

async fn assert_disconnected(client: &mut Mqtt5Client, code: u8, text: &str) {
    let disconnect = client.disconnected().await;
    assert!(disconnect.reason_code == code && reason_string(&disconnect.properties).contains(text), "{disconnect:?}");
}

#[tokio::test]
async fn exactly_the_refused_publications_get_a_reason() {
    let gateway = Gateway::start().await;
    let addr = gateway.listener_addr("mqtt");
    let mut device = Mqtt5Login::new("d:pump1").connect(addr).await;
    let valid = json!({"type": "t", "time": TIME, "text": "x", "severity": "MAJOR", "f": {"s": {"value": 1}}});
    let (valid, too_large) = (valid.to_string(), " ".repeat(131_073));
    let ok = (&*valid, 0, "");
    // More publications than fit into one batch.
    let mut cases = vec![ok; 70];
    (cases[1], cases[40], cases[69]) =
        ((r#"{"type":"t"}"#, 0x99, "time"), ("{", 0x99, "EOF"), (&*too_large, 0x97, "131072"));
    for topic in [MEASUREMENTS, "alarm/alarms/create"] {
        assert_acks(&mut device, topic, &cases).await;
    }
    let stored = gateway.get("/measurement/measurements?pageSize=100").await.expect(200).json();
    assert_eq!(stored["measurements"].as_array().unwrap().len(), 67);

    let rows = [
        ("211,1", 0, ""),
        ("211,2\n211,warm\n999", 0x99, "'warm' is not a number (row 2)"),
        // Neither an existing device nor a warning is a refusal.
        ("100\n200,c8y_Temperature,T,21,1", 0, ""),
        (&too_large, 0x97, "send fewer rows"),
        ("211,3", 0, ""),
    ];
    assert_acks(&mut device, "s/us", &rows).await;
    assert_acks(&mut device, "event/events/delete/999999", &[("", 0x83, "Finding event")]).await;
    assert_acks(&mut device, "s/typo", &[("1", 0x90, "Devices cannot publish to 's/typo'")]).await;
    // A refusal ends a QoS 2 handshake.
    assert_eq!([device.publish("s/us", 2, "999").await, device.publish("s/us", 2, "211,4").await], [0x99, 0]);

    // This user may add events, but no measurements. The measurement fails only when its batch is ingested, which is
    // after the next row was found to be invalid.
    gateway.add_user("edge", "limited", "ROLE_INVENTORY_READ,ROLE_IDENTITY_READ,ROLE_EVENT_ADMIN").await;
    let mut limited = Mqtt5Login::new("pump1").user("edge/limited", PASSWORD).connect(addr).await;
    let rows = [("400,door,open", 0, ""), ("211,1\n999", 0x87, "(row 1)"), ("400,door,closed", 0, "")];
    assert_acks(&mut limited, "s/us", &rows).await;
    assert_acks(&mut limited, MEASUREMENTS, &[("{", 0x99, "EOF"), (&valid, 0x87, "Access is denied")]).await;
    assert_acks(&mut limited, "s/us/child", &[("211,1", 0x87, "Access is denied"); 2]).await;
    // A device that cannot use ordinary topics learns about its typos on `error`.
    assert_eq!(limited.subscribe("error", 0).await, 0);
    assert!(limited.publish("measurements/create", 1, "{}").await >= 0x80);
    let error = String::from_utf8(limited.message().await.payload).unwrap();
    assert!(error.contains("'measurements/create'") && error.contains("tidegate mqtt allow"), "{error}");

    // The data is stored although a topic is full.
    gateway.subscribe(&tenant_subscription("full", &["measurements", "events"])).await;
    gateway.consumer("full", "away").await.close().await;
    gateway.put("/tidegate/v1/topics/persistent/full", &json!({"quotaBytes": 1})).await.expect(200);
    assert_eq!(device.subscribe("error", 0).await, 0);
    assert_acks(&mut device, MEASUREMENTS, &[ok; 2]).await;
    assert_acks(&mut device, "s/us", &[("211,5", 0, ""), ("211,6\n999", 0x99, "(row 2)")]).await;
    assert!(String::from_utf8(device.message().await.payload).unwrap().contains("backlog quota"));

    gateway.delete("/user/edge/users/limited").await.expect(204);
    assert_disconnected(&mut limited, 0x87, "removed").await;
}

#[tokio::test]
async fn device_gets_replies_and_operations_and_leaves_a_will() {
    let gateway = Gateway::start().await;
    gateway.subscribe(&tenant_subscription("events", &["events"])).await;
    let mut events = gateway.consumer("events", "me").await;
    let login = Mqtt5Login::new("pump1").property(Property::ReceiveMaximum(1));
    let will = Will::new("s/us".into(), "400,offline,gone".into(), 1, true);
    let mut device = login.will(will).connect(gateway.listener_addr("mqtt")).await;
    for (topic, id) in [("s/e", 7), ("s/ds", 8)] {
        let subscription = TopicSubscription::new_simple(topic.into(), 2);
        assert_eq!(device.subscribe_with(subscription, vec![Property::SubscriptionIdentifier(id)]).await, 1);
    }
    assert_eq!(device.publish("s/us", 1, "999").await, 0x99);
    let error = device.message().await;
    assert!(error.topic_name == "s/e" && error.properties.contains(&Property::SubscriptionIdentifier(7)), "{error:?}");

    // The operation waits for the acknowledgement of the error, but publications do not.
    let found = gateway.get("/identity/externalIds/c8y_Serial/pump1").await.expect(200).json();
    let restart = json!({"deviceId": found["managedObject"]["id"], "c8y_Restart": {}});
    gateway.post("/devicecontrol/operations", &restart).await.expect(201);
    let id = device.start_publishing(publication("s/us", 1, "211,1")).await;
    assert!(matches!(device.next().await, Some(MqttPacket::PubAck5(ack)) if Some(ack.packet_id) == id));
    device.acknowledge(&error).await;
    let operation = device.receive().await;
    assert_eq!(operation.payload, b"510,pump1");
    assert!(operation.properties.contains(&Property::SubscriptionIdentifier(8)), "{operation:?}");

    assert_eq!([device.unsubscribe("s/ds").await, device.unsubscribe("s/ds").await], [0, 0x11]);
    drop(device);
    assert_eq!(events.receive().await.json()["text"], "gone");
}

#[tokio::test]
async fn consumer_gets_no_more_than_it_accepts() {
    let (gateway, device) = set_up_topic(Gateway::start().await).await;
    let login =
        Mqtt5Login::new("me").property(Property::ReceiveMaximum(2)).property(Property::MaximumPacketSize(2_000));
    let mut consumer = login.connect(gateway.listener_addr("mqtt")).await;
    let subscription = TopicSubscription::new_simple(TOPIC.into(), 1);
    assert_eq!(consumer.subscribe_with(subscription, vec![Property::SubscriptionIdentifier(300)]).await, 1);
    let mut in_flight = Vec::new();
    for value in 1..=2 {
        gateway.measure(&device, "t", value).await;
        in_flight.push(consumer.message().await);
    }
    assert!(in_flight[0].properties.contains(&Property::SubscriptionIdentifier(300)));
    let mut large = measurement(&device, "t", 3);
    large["c8y_Padding"] = json!("x".repeat(2_000));
    gateway.post_measurement(&large).await.expect(201);
    for value in 4..=9 {
        gateway.measure(&device, "t", value).await;
    }
    assert_eq!(gateway.metric("tidegate_messages_delivered_total").await, 2.0, "the others stay in the topic");

    // Each acknowledgement releases one message. The large one becomes a dead letter.
    for value in 4..=9 {
        consumer.send(&MqttPingReq::new()).await;
        assert!(matches!(consumer.next().await, Some(MqttPacket::PingResp5(_))), "before {value}");
        consumer.acknowledge(&in_flight.remove(0)).await;
        in_flight.push(consumer.message().await);
        assert_eq!(value_of(&body(&in_flight[1])), value);
    }
    for message in &in_flight {
        consumer.acknowledge(message).await;
    }
    gateway.wait_for_backlog("pumps", "me", 0).await;
    let letters = dead_letters(&gateway, "/tidegate/v1/topics/persistent/pumps/consumers/me").await;
    assert_eq!(letters, [(3, "the message exceeds the client's maximum packet size".to_owned())].into());
}

#[tokio::test]
async fn consumers_follow_the_session_expiry_and_learn_why_they_are_refused() {
    let gateway = Gateway::with_config("[limits]\nconsumers_per_topic = 4").await;
    let addr = gateway.listener_addr("mqtt");
    let token = gateway.token("pumps", "billing").await;
    let mut clients = Vec::new();
    for login in [
        Mqtt5Login::new("one").user("", &token),
        Mqtt5Login::new("dash-1").persistent(60),
        Mqtt5Login::new("dash-2"),
        Mqtt5Login::new("").persistent(60),
    ] {
        let mut client = login.connect(addr).await;
        assert_eq!(client.subscribe(TOPIC, 1).await, 1);
        clients.push(client);
    }
    let refusal = Mqtt5Login::new("two").user("", &token).try_connect(addr).await.err().unwrap();
    assert_eq!(refusal.reason_code, 0x87, "the consumer is connected");
    let mut late = Mqtt5Login::new("late").connect(addr).await;
    for (filter, code) in [(TOPIC, 0x97), ("notification2/+", 0x8F), ("s/us", 0x8F)] {
        assert_eq!(late.subscribe(filter, 1).await, code, "{filter}");
    }
    assert_eq!(clients[0].subscribe("notification2/other", 1).await, 0x87);
    clients[0].start_publishing(publication("s/us", 1, "211,1")).await;
    assert_disconnected(&mut clients[0], 0x87, "consumers cannot publish").await;
    drop(clients);
    super::client_ids::wait_for_consumers(&gateway, &["billing", "dash-1"]).await;

    assert_eq!(late.subscribe(TOPIC, 1).await, 1);
    assert!(gateway.run(&["consumer", "--queue", "pumps", "delete", "late"], "").0);
    assert_disconnected(&mut late, 0x98, "notification2/pumps was unsubscribed").await;
}
