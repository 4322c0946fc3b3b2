//! The topics for dashboards: `notification2/NAME/json`.

use flowsdk::mqtt_serde::control_packet::MqttPacket;
use flowsdk::mqtt_serde::mqttv5::Property;
use flowsdk::mqtt_serde::mqttv5::subscribe::TopicSubscription;
use serde_json::{Value, json};
use tokio::net::TcpSocket;

use super::losses::losses;
use crate::harness::{
    Gateway, Mqtt5Client, Mqtt5Login, MqttClient, PASSWORD, USER, eventually, measurement, measurement_subscription,
    value_of,
};

const TOPIC: &str = "notification2/live/json";
const READER: &str = "edge/dashboard";

/// Starts a gateway with a read-only user, and a device whose measurements go to the topic `live`.
async fn start(config: &str) -> (Gateway, String) {
    let gateway = Gateway::with_config(config).await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("live", &device)).await;
    gateway.add_user("edge", "dashboard", "ROLE_TIDEGATE_NOTIFICATION_READ").await;
    (gateway, device)
}

fn reader_login(client_id: &str) -> Mqtt5Login {
    Mqtt5Login::new(client_id).user(READER, PASSWORD)
}

async fn next_json(client: &mut Mqtt5Client) -> Value {
    let message = client.message().await;
    assert_eq!((&*message.topic_name, message.qos), (TOPIC, 0));
    serde_json::from_slice(&message.payload).unwrap()
}

async fn wait_for_consumer_count(gateway: &Gateway, count: usize) {
    eventually(&format!("the topic has {count} consumers"), async || {
        let topic = gateway.get("/tidegate/v1/topics/persistent/live").await.expect(200).json();
        (topic["consumers"].as_array().unwrap().len() == count).then_some(())
    })
    .await;
}

async fn dropped(gateway: &Gateway, reason: &str) -> u64 {
    let series = format!("tidegate_messages_dropped_total{{reason=\"{reason}\"}} ");
    let metrics = gateway.get("/metrics").await.expect(200).text();
    metrics.lines().find_map(|line| line.strip_prefix(&series)).unwrap().parse().unwrap()
}

#[tokio::test]
async fn readers_get_plain_json_and_leave_durable_consumers_alone() {
    let (gateway, device) = start("").await;
    let addr = gateway.listener_addr("mqtt");
    gateway.consumer("live", "billing").await.close().await;
    gateway.measure(&device, "t", 1).await;

    // The client ids name the durable consumer, or would create one on `notification2/live`.
    let mut reader = reader_login("billing").connect(addr).await;
    for id in [4, 5] {
        let subscription = TopicSubscription::new_simple(TOPIC.into(), 2);
        assert_eq!(reader.subscribe_with(subscription, vec![Property::SubscriptionIdentifier(id)]).await, 0);
    }
    let mut persistent = reader_login("dash-1").persistent(60).connect(addr).await;
    assert_eq!(persistent.subscribe(TOPIC, 1).await, 0);
    let mut admin = MqttClient::connect(addr, "nodered4711", USER, PASSWORD).await.unwrap();
    assert_eq!(admin.subscribe(TOPIC, 1).await, 0);
    wait_for_consumer_count(&gateway, 4).await;

    let created = gateway.measure(&device, "t", 2).await;
    let message = reader.message().await;
    assert!(message.properties.contains(&Property::SubscriptionIdentifier(5)), "{message:?}");
    assert_eq!(admin.message().await.payload, message.payload);
    assert_eq!(value_of(&next_json(&mut persistent).await), 2);
    gateway.delete(&format!("/measurement/measurements/{}", created["id"].as_str().unwrap())).await.expect(204);
    assert_eq!(next_json(&mut reader).await, json!({"id": created["id"]}));

    assert_eq!([reader.unsubscribe(TOPIC).await, reader.unsubscribe(TOPIC).await], [0, 0x11]);
    drop((admin, persistent));
    wait_for_consumer_count(&gateway, 1).await;
    let mut billing = gateway.consumer("live", "billing").await;
    assert_eq!(value_of(&billing.next().await.json()), 1);

    // The topic is full, so it misses a row and reports a gap, which the reader does not get.
    assert_eq!(reader.subscribe(TOPIC, 0).await, 0);
    let settings = "/tidegate/v1/topics/persistent/live";
    gateway.put(settings, &json!({"quotaBytes": 1, "gapMessages": true})).await.expect(200);
    let external_id = json!({"type": "c8y_Serial", "externalId": "pump"});
    gateway.post(&format!("/identity/globalIds/{device}/externalIds"), &external_id).await.expect(201);
    assert_eq!(Mqtt5Login::new("pump").connect(addr).await.publish("s/us", 1, "211,3").await, 0);
    assert_eq!(billing.take(3).await[2].description, "/edge/gap/billing");
    gateway.put(settings, &json!({"quotaBytes": 100_000})).await.expect(200);
    gateway.measure(&device, "t", 4).await;
    assert_eq!(value_of(&next_json(&mut reader).await), 4);

    // Non-persistent subscriptions have a dashboard topic too.
    let mut non_persistent = measurement_subscription("memory", &device);
    non_persistent["nonPersistent"] = true.into();
    gateway.subscribe(&non_persistent).await;
    let mut other = reader_login("").connect(addr).await;
    assert_eq!(other.subscribe("notification2/memory/json", 0).await, 0);
    gateway.measure(&device, "t", 5).await;
    assert_eq!(value_of(&serde_json::from_slice(&other.message().await.payload).unwrap()), 5);
}

#[tokio::test]
async fn reader_can_do_nothing_else_and_leaves_places_for_durable_consumers() {
    let (gateway, device) = start("[limits]\nconsumers_per_topic = 4").await;
    let addr = gateway.listener_addr("mqtt");
    gateway.add_user("edge", "other", "ROLE_MEASUREMENT_READ").await;
    gateway.add_user("plant", "dashboard", "ROLE_TIDEGATE_NOTIFICATION_READ").await;
    let token = gateway.shared_token("live", "team").await;
    for (user, password, code) in
        [("edge/other", PASSWORD, 0x87), ("", &token, 0x87), ("plant/dashboard", PASSWORD, 0x8F)]
    {
        let mut client = Mqtt5Login::new("a").user(user, password).connect(addr).await;
        assert_eq!(client.subscribe(TOPIC, 0).await, code, "{user}");
    }
    let mut reader = reader_login("me").connect(addr).await;
    for (filter, code) in
        [("notification2/live", 0x87), ("notification2/typo/json", 0x8F), ("notification2/+/json", 0x8F), (TOPIC, 0)]
    {
        assert_eq!(reader.subscribe(filter, 0).await, code, "{filter}");
    }
    assert_eq!(reader.publish("s/us", 1, "211,1").await, 0x87);
    let request = json!({"subscription": "live", "subscriber": "me"});
    gateway.post("/notification2/token", &request).user(READER, PASSWORD).await.expect(403);

    let (mut second, mut third) = (reader_login("b").connect(addr).await, reader_login("c").connect(addr).await);
    assert_eq!([second.subscribe(TOPIC, 0).await, third.subscribe(TOPIC, 0).await], [0, 0x97]);
    let _durable = [gateway.consumer("live", "billing").await, gateway.consumer("live", "archive").await];

    // An administrator can remove a reader's consumer.
    let topic = gateway.get("/tidegate/v1/topics/persistent/live").await.expect(200).json();
    let mut names = topic["consumers"].as_array().unwrap().iter().map(|consumer| consumer["name"].as_str().unwrap());
    let name = names.find(|name| name.starts_with("b~")).unwrap();
    assert!(gateway.run(&["consumer", "--queue", "live", "delete", name], "").0);
    assert_eq!(second.disconnected().await.reason_code, 0x98);

    gateway.put("/user/edge/users/dashboard", &json!({"roles": []})).await.expect(200);
    gateway.measure(&device, "t", 1).await;
    assert!(matches!(
        reader.next().await,
        Some(MqttPacket::Disconnect5(packet)) if packet.reason_code == 0x87
    ));
    wait_for_consumer_count(&gateway, 2).await;
}

/// Connects a reader whose socket holds little data.
async fn connect_with_small_buffer(gateway: &Gateway) -> Mqtt5Client {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(32 << 10).unwrap();
    let stream = socket.connect(gateway.listener_addr("mqtt")).await.unwrap();
    let mut client = reader_login("slow").connect_over(Box::new(stream)).await.unwrap();
    assert_eq!(client.subscribe(TOPIC, 1).await, 0);
    client
}

/// The number of messages that [`flood`] sends. Together they exceed the topic's quota and all socket buffers.
const FLOOD_MESSAGES: u64 = 80;

async fn flood(gateway: &Gateway, device: &str) {
    for value in 1..=FLOOD_MESSAGES {
        let mut large = measurement(device, "t", value);
        large["c8y_Padding"] = json!("x".repeat(100_000));
        gateway.post_measurement(&large).await.expect(201);
    }
}

#[tokio::test]
async fn stalled_reader_blocks_no_producer() {
    let (mut gateway, device) = start("[mqtt]\nqueue_bytes = 300000").await;
    let mut reader = connect_with_small_buffer(&gateway).await;
    gateway.put("/tidegate/v1/topics/persistent/live", &json!({"quotaBytes": 2_000_000})).await.expect(200);
    flood(&gateway, &device).await;
    // The reader continues with the newest messages, and all others are counted.
    let mut values = Vec::new();
    while values.last() != Some(&FLOOD_MESSAGES) {
        values.push(value_of(&next_json(&mut reader).await));
    }
    let missed = FLOOD_MESSAGES - values.len() as u64;
    assert!(values.is_sorted() && missed > 0, "{values:?}");
    assert_eq!(dropped(&gateway, "slow_client").await, missed);
    assert_eq!(losses(&gateway).await, json!([["slow", "lag", missed]]));

    // A crash leaves no consumer behind, and a reader that never continues is disconnected.
    gateway.kill9();
    gateway.set_env("TIDEGATE_CONSUMER__IDLE_SECONDS", "1");
    gateway.start_process().await;
    wait_for_consumer_count(&gateway, 0).await;
    let _stalled = connect_with_small_buffer(&gateway).await;
    flood(&gateway, &device).await;
    wait_for_consumer_count(&gateway, 0).await;
    assert!(dropped(&gateway, "stalled_client").await > 0);
}
