//! Gateways that share a cluster.

use std::collections::BTreeMap;

use serde_json::json;

use super::client::KafkaClient;
use super::fixture::{StreamClient, StreamFixture, default_config, retained, transient};
use crate::harness::{Gateway, share_messaging_setup};

/// Starts two gateways that have the same stream and accept the same tokens.
async fn start_pair(kafka: &mut KafkaClient) -> [StreamFixture; 2] {
    let config = default_config();
    let (first, mut gateway) = tokio::join!(StreamFixture::start(&config), Gateway::with_config(&config));
    share_messaging_setup(&first.gateway, &mut gateway).await;
    let second = StreamFixture { gateway, stream: first.stream.clone(), api_key: first.api_key.clone() };
    // Subscribers do not get the records from before their gateway has first looked at the cluster.
    first.write(&[transient("start", "0")]).await;
    first.synchronize(kafka).await;
    second.synchronize(kafka).await;
    [first, second]
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn subscribers_see_every_message_once_and_latest_values_agree() {
    const KEYS: u16 = 1000;
    const ROUNDS: u16 = 2;
    let mut kafka = KafkaClient::start();
    let [first, second] = start_pair(&mut kafka).await;
    let (subscriber_token, publisher_token) = (first.token("subscriber").await, first.token("publisher").await);
    let mut subscribers = Vec::new();
    for fixture in [&first, &second] {
        subscribers.push((fixture, fixture.connect(&subscriber_token).await.subscribe("#").await));
        subscribers.push((fixture, fixture.subscriber("+/t").await));
    }

    let publish = async |mut publisher: StreamClient, name: &str| {
        for round in 0..ROUNDS {
            // Small windows interleave the two gateways' writes to the same keys.
            for window in (0..KEYS).step_by(50).map(|start| start..start + 50) {
                for key in window.clone() {
                    publisher.send(key + 1, &format!("{key}/t"), &format!("{name}{round}"), true).await;
                }
                for key in window {
                    assert_eq!(publisher.acknowledgement().await, Some(key + 1));
                }
            }
        }
    };
    let publishers = (first.connect(&publisher_token).await, second.connect(&publisher_token).await);
    tokio::join!(publish(publishers.0, "a"), publish(publishers.1, "b"));
    first.wait_for_empty_spool().await;
    second.wait_for_empty_spool().await;

    // A stable sort by key and publisher keeps the order in which each publisher's messages arrived.
    let by_key_and_publisher = |one: &String, other: &String| one[..one.len() - 1].cmp(&other[..other.len() - 1]);
    let mut expected = Vec::new();
    for round in 0..ROUNDS {
        expected.extend((0..KEYS).flat_map(|key| ["a", "b"].map(|name| format!("{key}/t={name}{round}"))));
    }
    expected.sort_by(by_key_and_publisher);
    for (fixture, subscriber) in &mut subscribers {
        let mut received = fixture.received(subscriber, &mut kafka).await;
        received.sort_by(by_key_and_publisher);
        assert_eq!(received.iter().zip(&expected).find(|(one, other)| one != other), None);
        assert_eq!(received.len(), expected.len());
    }

    let mut last_in_kafka = BTreeMap::new();
    for record in kafka.read(&first.topic("dsh")).await {
        last_in_kafka
            .insert(record["key"].as_str().unwrap().to_owned(), record["payload"].as_str().unwrap().to_owned());
    }
    let expected: Vec<_> = last_in_kafka.iter().map(|(key, payload)| format!("{key}={payload}")).collect();
    assert_eq!(expected.len(), usize::from(KEYS));
    assert_eq!(first.latest().await, expected);
    assert_eq!(second.latest().await, expected);
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn second_copy_of_a_record_is_not_delivered() {
    let mut kafka = KafkaClient::start();
    let [first, second] = start_pair(&mut kafka).await;
    let mut subscribers = [(&first, first.subscriber("a").await), (&second, second.subscriber("a").await)];
    first.write(&[retained("a", "1"), retained("a", "2")]).await;
    first.wait_for_empty_spool().await;
    let topic = first.topic("edge");
    let records = kafka.read(&topic).await;
    let copy = records.iter().find(|record| record["payload"] == "1").unwrap();
    kafka.write(&topic, std::slice::from_ref(copy)).await;

    let mut locations = Vec::new();
    for (fixture, subscriber) in &mut subscribers {
        assert_eq!(fixture.received(subscriber, &mut kafka).await, ["a=1", "a=2"]);
        assert_eq!(fixture.latest().await, ["a=2"]);
        let last = fixture.local_records().await.pop().unwrap();
        locations.push(json!([last["payload"], last["origin"], last["partition"], last["time"]]));
    }
    assert_eq!(locations[0], locations[1]);
}
