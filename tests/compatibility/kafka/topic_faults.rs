//! Kafka topics that do not fit the stream, or that lose their data.

use serde_json::json;

use super::broker::broker;
use super::client::KafkaClient;
use super::fixture::{StreamFixture, config, default_config, numbered, numbers, retained, transient, unique_name};
use super::proxy::BrokerProxy;
use crate::harness::eventually;

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn wrong_partition_count_fills_only_its_own_spool() {
    let (mut kafka, stream) = (KafkaClient::start(), unique_name());
    let topic = format!("stream.{stream}.edge");
    kafka.create(&topic, 2).await;
    let config = config(broker().plaintext, "spool_bytes = 65536\ntimeout_seconds = 1");
    let settings = json!({"partitions": 4, "retention": {"seconds": 1}});
    let fixture = StreamFixture::with_stream(&config, &stream, &settings).await;
    let (gateway, padding) = (&fixture.gateway, "x".repeat(8000));
    let mut accepted = Vec::new();
    loop {
        let payload = format!("{}{padding}", accepted.len());
        let response = fixture.post(&[transient("a", &payload)]).await;
        if response.status != 201 {
            response.expect_error(503, "spool");
            break;
        }
        accepted.push(payload);
        assert!(accepted.len() <= 9, "the spool has no limit");
    }
    assert!(accepted.len() >= 7, "{}", accepted.len());
    let mut publisher = fixture.publisher().await;
    publisher.send(1, "a", &padding.repeat(2), false).await;
    assert_eq!(publisher.acknowledgement().await, None);
    fixture.wait_for_status(&[&topic, "partitions"]).await;
    assert!(gateway.metric("tidegate_kafka_problems").await >= 1.0);

    let other = unique_name();
    let other_records = format!("/tidegate/v1/streams/{other}/records");
    gateway.put(&format!("/tidegate/v1/streams/{other}"), &settings).await.expect(201);
    gateway.post(&other_records, &transient("a", "1")).await.expect(201);
    // The spooled records are older, so the retention has had its chance to delete them too.
    eventually("the other stream's record expires", async || {
        (gateway.get(&other_records).await.expect(200).json()["records"] == json!([])).then_some(())
    })
    .await;
    assert_eq!(kafka.payloads(&format!("stream.{other}.edge")).await, ["1"]);
    assert_eq!(kafka.payloads(&topic).await, [""; 0]);

    kafka.call("add_partitions", json!({"topic": topic, "total": 4})).await;
    fixture.wait_for_metric("tidegate_kafka_spool_bytes", 0.0).await;
    fixture.write(&[transient("a", &padding)]).await;
    accepted.push(padding);
    fixture.wait_for_empty_spool().await;
    assert!(kafka.payloads(&topic).await == accepted, "Kafka has exactly the accepted records, in order");
    fixture.wait_for_metric("tidegate_kafka_problems", 0.0).await;
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn record_above_the_topic_limit_does_not_block_the_others() {
    let (mut kafka, mut proxy) = (KafkaClient::start(), BrokerProxy::stopped());
    let fixture = StreamFixture::start(&config(proxy.addr(), "")).await;
    let (topic, large) = (fixture.topic("edge"), [transient("a", &"x".repeat(3000))]);
    kafka.create_with(&topic, 4, json!({"max.message.bytes": "2000"})).await;
    // The limit applies to a batch, and the small records exceed it together.
    fixture.write(&numbered("a", 0..100)).await;
    fixture.write(&large).await;
    fixture.write(&numbered("a", 100..300)).await;
    proxy.start().await;
    fixture.wait_for_empty_spool().await;
    assert_eq!(kafka.payloads(&topic).await, numbers(0..300));
    assert_eq!(fixture.dropped("rejected").await, 1);
    fixture.wait_for_status(&[&fixture.stream, "rejected"]).await;
    assert_eq!(fixture.local_records().await.len(), 301, "the record stays in the local log");

    fixture.post(&large).await.expect_error(413, "max.message.bytes");
    fixture.write(&numbered("a", 300..600)).await;
    fixture.wait_for_metric("tidegate_kafka_spool_bytes", 0.0).await;
    assert_eq!(kafka.payloads(&topic).await, numbers(0..600));
    assert_eq!(fixture.dropped("rejected").await, 1);
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn deleted_topics_are_reported_and_used_from_their_start() {
    let mut kafka = KafkaClient::start();
    let fixture = StreamFixture::start(&default_config()).await;
    let (own, other) = (fixture.topic("edge"), fixture.topic("plant1"));
    kafka.create(&other, 1).await;
    kafka.write(&other, &numbered("old", 0..10)).await;
    fixture.write(&numbered("old", 0..10)).await;
    fixture.synchronize(&mut kafka).await;
    let mut subscriber = fixture.subscriber("new").await;

    kafka.delete(&own).await;
    fixture.write(&numbered("new", 0..3)).await;
    fixture.wait_for_status(&[&own, "deleted"]).await;
    assert_eq!(fixture.received(&mut subscriber, &mut kafka).await, ["new=0", "new=1", "new=2"]);
    assert_eq!(kafka.payloads(&own).await, numbers(0..3));
    assert_eq!(kafka.partitions(&own).await, Some(4));

    kafka.delete(&other).await;
    fixture.wait_for_status(&[&other, "deleted"]).await;
    assert_eq!(kafka.partitions(&other).await, None, "the gateway does not write to this topic");
    kafka.create(&other, 1).await;
    kafka.write(&other, &[retained("new", "3")]).await;
    assert_eq!(fixture.received(&mut subscriber, &mut kafka).await, ["new=3"]);
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn records_that_kafka_deleted_unread_are_counted() {
    let mut kafka = KafkaClient::start();
    let mut fixture = StreamFixture::start(&default_config()).await;
    let topic = fixture.topic("plant1");
    kafka.create(&topic, 1).await;
    kafka.write(&topic, &[retained("before", "1")]).await;
    fixture.synchronize(&mut kafka).await;
    fixture.gateway.stop().await;

    kafka.write(&topic, &numbered("lost", 0..10)).await;
    kafka.call("truncate", json!({"topic": topic})).await;
    kafka.write(&topic, &[retained("after", "2")]).await;
    fixture.gateway.start_process().await;
    fixture.synchronize(&mut kafka).await;
    assert_eq!(fixture.latest().await, ["after=2", "before=1"]);
    assert_eq!(fixture.dropped("expired").await, 10);
    fixture.wait_for_status(&[&fixture.stream, "expired"]).await;
}
