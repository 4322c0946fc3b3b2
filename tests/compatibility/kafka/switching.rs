//! Turning Kafka on and off for a gateway that has data.

use serde_json::json;

use super::client::KafkaClient;
use super::fixture::{LOCAL_CONFIG, StreamFixture, config, default_config, retained, transient};
use super::proxy::BrokerProxy;

/// The payloads in the services' topic, sorted.
async fn sent(fixture: &StreamFixture, kafka: &mut KafkaClient) -> Vec<String> {
    let mut payloads = kafka.payloads(&fixture.topic("edge")).await;
    payloads.sort();
    payloads
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn gateway_switches_to_kafka_and_back_and_again() {
    let (mut kafka, mut proxy) = (KafkaClient::start(), BrokerProxy::started().await);
    let mut fixture = StreamFixture::start(LOCAL_CONFIG).await;
    let (token, other) = (fixture.token("device").await, fixture.topic("plant1"));
    kafka.create(&other, 1).await;
    fixture.write(&[retained("a", "replaced"), retained("a", "1"), transient("b", "local")]).await;
    fixture.connect(&token).await.publish("device", "2", true).await;

    fixture.restart_with(&config(proxy.addr(), "")).await;
    fixture.write(&[transient("b", "3")]).await;
    kafka.write(&other, &[retained("c", "4")]).await;
    fixture.synchronize(&mut kafka).await;
    assert_eq!(sent(&fixture, &mut kafka).await, ["1", "3"]);
    assert_eq!(kafka.payloads(&fixture.topic("dsh")).await, ["2"]);
    proxy.stop().await;
    fixture.write(&[transient("b", "5")]).await;

    fixture.restart_with(LOCAL_CONFIG).await;
    assert_eq!(fixture.latest().await, ["a=1", "c=4", "device=2"]);
    assert!(!fixture.gateway.get("/metrics").await.expect(200).text().contains("tidegate_kafka"));
    assert!(fixture.local_records().await.iter().any(|record| record["payload"] == "local"));
    fixture.write(&[retained("d", "6"), transient("b", "local again")]).await;
    kafka.write(&other, &[retained("e", "7")]).await;

    fixture.restart_with(&default_config()).await;
    fixture.connect(&token).await.publish("device", "8", true).await;
    fixture.synchronize(&mut kafka).await;
    assert_eq!(sent(&fixture, &mut kafka).await, ["1", "3", "5", "6"]);
    let expected = ["a=1", "c=4", "d=6", "device=8", "e=7"];
    assert_eq!(fixture.latest().await, expected);
    let log = fixture.local_records().await;
    assert_eq!(log.iter().filter(|record| record["origin"] == "plant1").count(), 2, "nothing is read twice: {log:#?}");

    let new = StreamFixture::with_stream(&default_config(), &fixture.stream, &json!({})).await;
    new.synchronize(&mut kafka).await;
    assert_eq!(new.latest().await, expected);
}
