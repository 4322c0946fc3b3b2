//! Push consumers with the URI `kafka:TOPIC`.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::client::KafkaClient;
use super::fixture::{StreamFixture, config, default_config, unique_name};
use super::proxy::BrokerProxy;
use crate::devices::inputs::find_device;
use crate::harness::{Gateway, PASSWORD, TestRequest, eventually, measurement_subscription, value_of};
use crate::operation::link::Site;

const CONSUMERS: &str = "/tidegate/v1/consumers";

/// Requests a push consumer of the topic `Pumps`.
fn create_consumer(gateway: &Gateway, name: &str, push: &Value) -> TestRequest {
    gateway.post(CONSUMERS, &json!({"subscription": "Pumps", "subscriber": name, "push": push}))
}

/// Creates a device whose measurements go to the topic `Pumps`.
async fn create_pump(gateway: &Gateway) -> String {
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Pumps", &device)).await;
    device
}

fn measured_value(body: &Value) -> u64 {
    value_of(&serde_json::from_str(body.as_str().unwrap()).unwrap())
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn messages_reach_a_plain_topic_in_order_and_wait_out_an_outage() {
    let (mut kafka, mut proxy) = (KafkaClient::start(), BrokerProxy::started().await);
    let gateway = Gateway::with_config(&(config(proxy.addr(), "") + "[push]\nretry_seconds = 1\n")).await;
    let (topic, pumps) = (unique_name(), [create_pump(&gateway).await, create_pump(&gateway).await]);
    kafka.create(&topic, 24).await;
    let push = json!({"uri": format!("kafka:{topic}"), "headers": {"X-Site": "north"}});
    create_consumer(&gateway, "uplink", &push).await.expect(201);
    let measure = async |values: std::ops::Range<u64>| {
        for value in values {
            for pump in &pumps {
                gateway.measure(pump, "t", value).await;
            }
        }
    };
    measure(0..10).await;
    gateway.wait_for_backlog("Pumps", "uplink", 0).await;
    assert_eq!(kafka.read(&topic).await.len(), 20);

    proxy.stop().await;
    measure(10..20).await;
    eventually("the outage is noticed", async || {
        (gateway.metric("tidegate_kafka_connected").await == 0.0).then_some(())
    })
    .await;
    gateway.wait_for_backlog("Pumps", "uplink", 20).await;
    proxy.start().await;
    gateway.wait_for_backlog("Pumps", "uplink", 0).await;

    let records = kafka.read(&topic).await;
    for pump in &pumps {
        let mut own: Vec<_> = records.iter().filter(|record| record["rawKey"] == **pump).collect();
        assert!(own.iter().all(|record| record["partition"] == own[0]["partition"]));
        // An attempt that timed out is repeated with the same id.
        let mut ids = BTreeSet::new();
        own.retain(|record| ids.insert(record["headers"]["Tidegate-Message-Id"].as_str().unwrap()));
        let values: Vec<_> = own.iter().map(|record| measured_value(&record["rawValue"])).collect();
        assert_eq!(values, (0..20).collect::<Vec<_>>());
        for (name, value) in [
            ("Content-Type", "application/json"),
            ("Tidegate-Notification", &format!("/edge/measurements/{pump}")),
            ("Tidegate-Action", "CREATE"),
            ("X-Site", "north"),
        ] {
            assert_eq!(own[0]["headers"][name], value, "{name}");
        }
    }
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn keys_of_a_centre_have_its_tags_and_the_site() {
    let mut kafka = KafkaClient::start();
    let centre = Gateway::with_config(&default_config()).await;
    let topic = unique_name();
    kafka.create(&topic, 1).await;
    let uri = format!("kafka:{topic}");
    let outputs =
        json!({"tagged": {"uri": uri, "format": "values", "tags": {"centre": "east"}}, "plain": {"uri": uri}});
    centre.put("/tidegate/v1/site", &json!({"outputs": outputs})).await.expect(200);
    let mut site = Site::install(&centre, "north", Gateway::builder()).await;
    site.connect(&centre, "").await;
    site.report(json!({"Heat": 21})).await;
    let pump = centre.device("pump").await;
    centre.measure(&pump, "t", 1).await;

    let fan = find_device(&centre, "north:device:fan").await.unwrap();
    let expected = [pump.clone(), format!("east:{pump}"), format!("north:{fan}"), format!("east:north:{fan}")];
    eventually(&format!("records have the keys {expected:?}"), async || {
        let records = kafka.read(&topic).await;
        expected.iter().all(|key| records.iter().any(|record| record["rawKey"] == **key)).then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn messages_reach_a_stream_topic_in_envelopes_and_tenants_are_confined() {
    let mut kafka = KafkaClient::start();
    let fixture = StreamFixture::start(&default_config()).await;
    let (gateway, topic) = (&fixture.gateway, fixture.topic("edge"));
    let (pump, mut subscriber) = (create_pump(gateway).await, fixture.subscriber("#").await);
    // A stream's first look at the cluster decides which records are too old to deliver.
    kafka.create(&fixture.topic("plant2"), 1).await;
    fixture.synchronize(&mut kafka).await;
    create_consumer(gateway, "uplink", &json!({"uri": format!("kafka:{topic}"), "retained": true})).await.expect(201);
    for value in 0..5 {
        gateway.measure(&pump, "t", value).await;
    }
    gateway.wait_for_backlog("Pumps", "uplink", 0).await;

    let records = kafka.read(&topic).await;
    assert_eq!(records.iter().map(|record| measured_value(&record["payload"])).collect::<Vec<_>>(), [0, 1, 2, 3, 4]);
    let envelope = ["key", "tenant", "publisher", "retained", "qos"].map(|field| &records[0][field]);
    assert_eq!(json!(envelope), json!([pump, "edge", "uplink", true, 1]));
    assert_eq!(records[0]["headers"]["Tidegate-Action"], "CREATE");
    assert_eq!(kafka.partitions(&topic).await, Some(4));
    let expected: Vec<_> =
        records.iter().map(|record| format!("{pump}={}", record["payload"].as_str().unwrap())).collect();
    assert_eq!(fixture.received(&mut subscriber, &mut kafka).await, expected);
    assert_eq!(fixture.latest().await, expected[4..]);
    let receipt = fixture.post(&[json!({"key": pump})]).await.expect(201).json();
    assert_eq!(records[0]["partition"], receipt["records"][0]["partition"], "the stream's partitioner applies");

    let tenant = gateway.tenant("plant1").await;
    let subscription =
        json!({"context": "tenant", "subscription": "Pumps", "subscriptionFilter": {"apis": ["alarms"]}});
    gateway.post("/notification2/subscriptions", &subscription).user(&tenant, PASSWORD).await.expect(201);
    for (topic, status) in [
        ("readings", 422),
        ("readings.edge", 422),
        ("readings-plant1", 422),
        (&topic, 422),
        (&fixture.topic("dsh"), 422),
        ("stream.missing.plant1", 422),
        ("scratch.readings.plant1", 201),
        (&fixture.topic("plant1"), 201),
    ] {
        let request = create_consumer(gateway, &unique_name(), &json!({"uri": format!("kafka:{topic}")}));
        let response = request.user(&tenant, PASSWORD).await;
        assert_eq!(response.status, status, "{topic}: {}", response.text());
    }
}
