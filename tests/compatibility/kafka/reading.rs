//! What subscribers and the latest values get of the records in Kafka.

use serde_json::json;

use super::client::KafkaClient;
use super::fixture::{
    StreamFixture, config, default_config, deletion, numbered, numbers, retained, transient, unique_name,
};
use super::proxy::BrokerProxy;

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn kafka_client_publishes_retains_and_deletes() {
    let mut kafka = KafkaClient::start();
    // The list of tenants does not apply to Kafka clients.
    let fixture = StreamFixture::with_stream(&default_config(), &unique_name(), &json!({"tenants": ["edge"]})).await;
    let (stream, topic) = (&fixture.stream, fixture.topic("plant1"));
    let (mut everything, mut kitchen) = (fixture.subscriber("#").await, fixture.subscriber("house/kitchen").await);
    fixture.write(&[transient("local", "0")]).await;
    assert_eq!(fixture.received(&mut everything, &mut kafka).await, ["local=0"]);

    for other in
        [format!("internal.{stream}.plant1"), format!("scratch.{stream}.plant1"), format!("stream.{stream}x.plant1")]
    {
        kafka.create(&other, 1).await;
        kafka.write(&other, &[retained("house/kitchen", "secret")]).await;
    }
    // The gateway finds this topic later than the others, and must also deliver the records from before that moment.
    kafka.create(&topic, 2).await;
    let records = [
        retained("house/hall", "1"),
        transient("house/hall", "2"),
        retained("house/attic", "3"),
        deletion("house/attic"),
        retained("house/empty", ""),
        transient("house/#", "4"),
    ];
    kafka.write(&topic, &records).await;
    let expected = ["house/hall=1", "house/hall=2", "house/attic=3", "house/attic=", "house/empty="];
    assert_eq!(fixture.received(&mut everything, &mut kafka).await, expected);
    assert_eq!(fixture.received(&mut kitchen, &mut kafka).await, ["house/kitchen=4"]);
    assert_eq!(fixture.latest().await, ["house/empty=", "house/hall=1"]);

    let call = fixture.gateway.get(&format!("/data/v0/single/tt/{stream}/house/hall"));
    assert_eq!(call.bearer(&fixture.token("browser").await).await.expect(200).text(), "1");
    assert_eq!(fixture.subscriber("house/hall").await.next().await, "house/hall=1");
    let log = fixture.local_records().await;
    assert_eq!(log.len(), 1 + records.len(), "{log:#?}");
    assert_eq!([&log[1]["origin"], &log[1]["publisher"]], ["plant1", "confluent-kafka"]);
    assert_eq!(kafka.read(&topic).await.len(), records.len(), "the gateway does not send these records back");
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn compressed_and_transactional_batches_are_read() {
    let mut kafka = KafkaClient::start();
    let fixture = StreamFixture::start(&default_config()).await;
    let topic = fixture.topic("plant1");
    kafka.create(&topic, 1).await;
    fixture.synchronize(&mut kafka).await;
    let mut subscriber = fixture.subscriber("#").await;
    let mut expected = Vec::new();
    for codec in ["gzip", "snappy", "lz4", "zstd"] {
        kafka.call("write", json!({"topic": topic, "records": numbered(codec, 0..50), "compression": codec})).await;
        expected.extend((0..50).map(|number| format!("{codec}={number}")));
    }
    // The partition then ends with offsets for which a consumer gets no record.
    for outcome in ["abort", "commit", "abort"] {
        kafka.call("write", json!({"topic": topic, "records": [retained(outcome, "1")], "transaction": outcome})).await;
    }
    expected.push("commit=1".to_owned());
    for message in expected {
        assert_eq!(subscriber.next().await, message);
    }
    // Finding a new topic shows that the gateway has listed the offsets again.
    kafka.create(&fixture.topic("plant2"), 1).await;
    kafka.write(&fixture.topic("plant2"), &[retained("later", "2")]).await;
    assert_eq!(subscriber.next().await, "later=2");
    fixture.wait_for_metric("tidegate_kafka_lag_records", 0.0).await;
    assert_eq!(fixture.latest().await, ["commit=1", "later=2"]);
    fixture.synchronize(&mut kafka).await;
    assert_eq!(fixture.gateway.metric("tidegate_kafka_records_dropped_total").await, 0.0, "a gap is not a loss");
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn invalid_records_are_dropped_and_counted() {
    let mut kafka = KafkaClient::start();
    let fixture = StreamFixture::start(&default_config().replace("[dsh]", "[dsh]\nrecord_bytes = 2048")).await;
    let topic = fixture.topic("plant1");
    kafka.create(&topic, 1).await;
    fixture.synchronize(&mut kafka).await;
    let mut subscriber = fixture.subscriber("#").await;
    let invalid = [
        ("key", json!({"rawKey": "\u{ff}\u{ff}", "payload": "bad"})),
        ("data", json!({"key": "a", "retained": true, "rawValue": "\n\u{7f}truncated"})),
        ("null_value", json!({"key": "a", "retained": true, "rawValue": null})),
        ("foreign", json!({"key": "a", "retained": true, "payload": "bad", "tenant": "plant2"})),
        ("anonymous", json!({"key": "a", "retained": true, "payload": "bad", "tenant": ""})),
        ("topic", retained("a/+/b", "bad")),
        ("too_large", retained("a", &"x".repeat(2048))),
    ];
    let mut records = vec![retained("a", "before")];
    records.extend(invalid.iter().map(|(_, record)| record.clone()));
    records.push(transient("b", "after"));
    kafka.write(&topic, &records).await;

    assert_eq!(fixture.received(&mut subscriber, &mut kafka).await, ["a=before", "b=after"]);
    assert_eq!(fixture.latest().await, ["a=before"], "no invalid record replaces or deletes the value");
    for (reason, _) in invalid {
        assert_eq!(fixture.dropped(reason).await, 1, "{reason}");
    }
    fixture.wait_for_status(&[&fixture.stream, "dropped"]).await;

    kafka.write(&topic, &[json!({"rawKey": null, "payload": "bad"}), transient("b", "last")]).await;
    assert_eq!(fixture.received(&mut subscriber, &mut kafka).await, ["b=last"]);
    assert_eq!(fixture.gateway.metric("tidegate_kafka_records_dropped_total").await, 8.0);
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn new_values_above_the_memory_limit_are_delivered_but_not_kept() {
    const VALUES: usize = 15;
    let mut kafka = KafkaClient::start();
    let fixture = StreamFixture::start(&default_config().replace("[dsh]", "[dsh]\nlatest_bytes = 1048576")).await;
    let topic = fixture.topic("plant1");
    kafka.create(&topic, 1).await;
    fixture.synchronize(&mut kafka).await;
    let mut subscriber = fixture.subscriber("#").await;
    let records: Vec<_> = (0..VALUES).map(|number| retained(&number.to_string(), &"x".repeat(100_000))).collect();
    kafka.write(&topic, &records).await;
    assert_eq!(fixture.received(&mut subscriber, &mut kafka).await.len(), VALUES);
    assert_eq!((fixture.latest().await.len(), fixture.dropped("latest_full").await), (10, 5));
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn restart_continues_without_gaps_or_repeats() {
    let mut kafka = KafkaClient::start();
    let mut fixture = StreamFixture::start(&default_config()).await;
    let topic = fixture.topic("plant1");
    kafka.create(&topic, 1).await;
    fixture.write(&[retained("own", "1")]).await;
    kafka.write(&topic, &[retained("other", "2")]).await;
    fixture.synchronize(&mut kafka).await;

    kafka.write(&topic, &numbered("n", 0..100)).await;
    fixture.synchronize(&mut kafka).await;
    fixture.gateway.stop().await;
    kafka.write(&topic, &numbered("n", 100..200)).await;
    fixture.gateway.start_process().await;
    kafka.write(&topic, &numbered("n", 200..800)).await;
    fixture.gateway.kill9();
    fixture.gateway.start_process().await;
    fixture.synchronize(&mut kafka).await;

    let log = fixture.local_records().await;
    let payloads: Vec<_> = log.iter().filter(|record| record["key"] == "n").map(|record| &record["payload"]).collect();
    assert_eq!(json!(payloads), json!(numbers(0..800)));
    assert_eq!(log.len(), 802);
    assert_eq!(fixture.latest().await, ["other=2", "own=1"]);
    assert_eq!(kafka.payloads(&fixture.topic("edge")).await, ["1"], "a restart sends nothing again");
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn new_gateway_and_recreated_stream_rebuild_the_latest_values() {
    let mut kafka = KafkaClient::start();
    let first = StreamFixture::start(&default_config()).await;
    let topic = first.topic("plant1");
    kafka.create(&topic, 1).await;
    // Each topic deletes a value of the other, so the rebuild meets a deletion first whichever topic it starts with.
    first.write(&[retained("own", "old"), retained("own", "1"), retained("x", "gone"), transient("news", "old")]).await;
    first.publisher().await.publish("device", "2", true).await;
    kafka.write(&topic, &[retained("other", "3"), retained("y", "gone"), deletion("x")]).await;
    first.synchronize(&mut kafka).await;
    first.write(&[deletion("y")]).await;

    let mut subscriber = first.subscriber("own").await;
    kafka.write(&topic, &[json!({"key": "own", "payload": "stale", "retained": true, "timestamp": 1000})]).await;
    assert_eq!(first.received(&mut subscriber, &mut kafka).await, ["own=1", "own=stale"], "it loses, but is delivered");
    let expected = ["device=2", "other=3", "own=1"];
    assert_eq!(first.latest().await, expected);

    // The new gateway cannot read anything before its subscriber is connected.
    let mut proxy = BrokerProxy::stopped();
    let second = StreamFixture::with_stream(&config(proxy.addr(), ""), &first.stream, &json!({})).await;
    let mut subscriber = second.subscriber("news").await;
    proxy.start().await;
    assert_eq!(second.received(&mut subscriber, &mut kafka).await, [""; 0], "old records are not delivered");
    assert_eq!(second.latest().await, expected);

    first.gateway.delete(&first.path("")).await.expect(204);
    first.gateway.put(&first.path(""), &json!({})).await.expect(201);
    first.synchronize(&mut kafka).await;
    assert_eq!(first.latest().await, expected);
    first.write(&[retained("own", "4")]).await;
    first.wait_for_empty_spool().await;
    second.synchronize(&mut kafka).await;
    assert_eq!(second.latest().await, ["device=2", "other=3", "own=4"]);
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn headers_of_other_producers_do_not_hide_their_records() {
    let mut kafka = KafkaClient::start();
    let fixture = StreamFixture::start(&default_config()).await;
    let (topic, mut subscriber) = (fixture.topic("edge"), fixture.subscriber("a").await);
    fixture.write(&[transient("a", "original")]).await;
    fixture.wait_for_empty_spool().await;
    let original = kafka.read(&topic).await.remove(0);
    // Stream processors copy the headers of their input. The second header's name is not UTF-8.
    let records = [
        ("derived", original["headers"].clone()),
        ("binary", json!({"\u{ff}": "1"})),
        ("long", json!({"tidegate-record": "1".repeat(1000)})),
    ]
    .map(|(payload, headers)| {
        json!({"key": "a", "payload": payload, "headers": headers, "partition": original["partition"]})
    });
    kafka.write(&topic, &records).await;
    assert_eq!(fixture.received(&mut subscriber, &mut kafka).await, ["a=original", "a=derived", "a=binary", "a=long"]);
}
