//! The gateway loses its connection to Kafka, or crashes.

use std::collections::BTreeMap;

use super::client::KafkaClient;
use super::fixture::{StreamFixture, config, default_config, numbered, numbers, retained, transient};
use super::proxy::BrokerProxy;
use crate::harness::eventually;

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn spool_bridges_an_outage_and_a_crash() {
    let (mut kafka, mut proxy) = (KafkaClient::start(), BrokerProxy::started().await);
    let mut fixture = StreamFixture::start(&config(proxy.addr(), "")).await;
    let (mut subscriber, mut publisher) = (fixture.subscriber("a").await, fixture.publisher().await);
    publisher.publish("a", "0", false).await;
    assert_eq!(fixture.received(&mut subscriber, &mut kafka).await, ["a=0"]);

    proxy.stop().await;
    for number in numbers(1..20) {
        publisher.publish("a", &number, false).await;
        assert_eq!(subscriber.next().await, format!("a={number}"));
    }
    fixture.wait_for_status(&["not connected", "19 records in the spool"]).await;
    assert_eq!(fixture.gateway.metric("tidegate_kafka_connected").await, 0.0);
    kafka.write(&fixture.topic("dsh"), &[transient("a", "remote")]).await;
    proxy.start().await;
    assert_eq!(fixture.received(&mut subscriber, &mut kafka).await, ["a=remote"], "nothing is delivered twice");

    proxy.stop().await;
    for number in numbers(20..40) {
        publisher.publish("a", &number, false).await;
    }
    fixture.gateway.kill9();
    fixture.gateway.start_process().await;
    fixture.wait_for_metric("tidegate_kafka_spool_records", 20.0).await;
    let mut subscriber = fixture.subscriber("a").await;
    fixture.publisher().await.publish("a", "40", false).await;
    proxy.start().await;
    assert_eq!(fixture.received(&mut subscriber, &mut kafka).await, ["a=40"]);
    let mut payloads = kafka.payloads(&fixture.topic("dsh")).await;
    payloads.retain(|payload| payload != "remote");
    assert_eq!(payloads, numbers(0..41));
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn lost_responses_cause_no_duplicates() {
    let (mut kafka, mut proxy) = (KafkaClient::start(), BrokerProxy::started().await);
    let mut fixture = StreamFixture::start(&config(proxy.addr(), "")).await;
    let (topic, mut subscriber) = (fixture.topic("edge"), fixture.subscriber("a").await);
    for round in 0..3 {
        proxy.lose_produce_responses(1);
        fixture.write(&numbered("a", round * 50..(round + 1) * 50)).await;
        eventually("a response is lost", async || (proxy.responses_to_lose() == 0).then_some(())).await;
    }
    let expected: Vec<_> = (0..150).map(|number| format!("a={number}")).collect();
    assert_eq!(fixture.received(&mut subscriber, &mut kafka).await, expected);
    assert_eq!(kafka.payloads(&topic).await, numbers(0..150));

    // A new process is a new producer, so Kafka's idempotence cannot recognize what the old one has sent.
    proxy.mute_at_next_produce();
    fixture.write(&numbered("a", 150..200)).await;
    eventually("Kafka has some of the records", async || (kafka.read(&topic).await.len() > 150).then_some(())).await;
    fixture.write(&numbered("a", 200..250)).await;
    fixture.gateway.kill9();
    proxy.stop().await;
    fixture.gateway.start_process().await;
    let mut subscriber = fixture.subscriber("a").await;
    proxy.start().await;
    assert_eq!(fixture.received(&mut subscriber, &mut kafka).await, [""; 0]);
    assert_eq!(kafka.payloads(&topic).await, numbers(0..250));
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn acknowledged_publications_survive_kills_under_load() {
    const MESSAGES: u16 = 1000;
    const KEYS: u16 = 10;
    let mut kafka = KafkaClient::start();
    let mut fixture = StreamFixture::start(&default_config()).await;
    let mut acknowledged = Vec::new();
    for round in 0..3 {
        // Once the spool is empty, the producer is connected, so the kill interrupts it.
        let mut publisher = fixture.publisher().await;
        publisher.publish("start", "0", false).await;
        fixture.wait_for_empty_spool().await;
        let first = round * MESSAGES + 1;
        for number in first..first + MESSAGES {
            publisher.send(number, &format!("{}/t", number % KEYS), &number.to_string(), true).await;
        }
        while let Some(number) = publisher.acknowledgement().await {
            acknowledged.push(number);
            if number == first + MESSAGES / 2 {
                fixture.gateway.kill9();
            }
        }
        fixture.gateway.start_process().await;
    }
    fixture.synchronize(&mut kafka).await;

    // A request of the killed process can arrive late. Its records then have the same header as their copies.
    let (mut ids, mut last) = (BTreeMap::new(), BTreeMap::new());
    for record in kafka.read(&fixture.topic("dsh")).await.iter().filter(|record| record["key"] != "start") {
        let number: u16 = record["payload"].as_str().unwrap().parse().unwrap();
        let id = record["headers"]["tidegate-record"].as_str().unwrap().to_owned();
        if let Some(earlier) = ids.insert(number, id.clone()) {
            assert_eq!(earlier, id, "the copies of {number}");
            continue;
        }
        let previous = last.insert(record["key"].as_str().unwrap().to_owned(), number);
        assert!(previous < Some(number), "{number} follows {previous:?}");
    }
    acknowledged.retain(|number| !ids.contains_key(number));
    assert_eq!(acknowledged, [0; 0], "these are missing in Kafka");
    let expected: Vec<_> = last.iter().map(|(key, number)| format!("{key}={number}")).collect();
    assert_eq!(fixture.latest().await, expected);
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn acknowledgements_can_wait_for_the_cluster() {
    let (mut kafka, mut proxy) = (KafkaClient::start(), BrokerProxy::started().await);
    let mut fixture =
        StreamFixture::start(&config(proxy.addr(), "acknowledge = 'cluster'\ntimeout_seconds = 50")).await;
    fixture.write(&[retained("a", "0")]).await;
    assert_eq!(kafka.payloads(&fixture.topic("edge")).await, ["0"]);
    fixture.publisher().await.publish("a", "0", true).await;
    assert_eq!(kafka.payloads(&fixture.topic("dsh")).await, ["0"]);

    // Local subscribers get the message while its publisher is still waiting.
    let (mut subscriber, mut publisher) = (fixture.subscriber("b").await, fixture.publisher().await);
    proxy.stop().await;
    publisher.send(7, "b", "1", false).await;
    assert_eq!(subscriber.next().await, "b=1");
    proxy.start().await;
    assert_eq!(publisher.acknowledgement().await, Some(7));

    proxy.stop().await;
    fixture.restart_with(&config(proxy.addr(), "acknowledge = 'cluster'\ntimeout_seconds = 1")).await;
    fixture.post(&[retained("a", "2")]).await.expect_error(503, "Kafka");
    let call = fixture.gateway.call("POST", &format!("/data/v0/single/tt/{}/b", fixture.stream));
    call.bearer(&fixture.token("browser").await).body("text/plain", "3").await.expect_error(503, "Kafka");
    let mut publisher = fixture.publisher().await;
    publisher.send(8, "b", "4", false).await;
    assert_eq!(publisher.acknowledgement().await, None);

    proxy.start().await;
    fixture.wait_for_empty_spool().await;
    assert_eq!(kafka.payloads(&fixture.topic("edge")).await, ["0", "2"], "refused records are still sent");
    let mut payloads = kafka.payloads(&fixture.topic("dsh")).await;
    payloads.retain(|payload| payload != "0");
    assert_eq!(payloads, ["1", "3", "4"]);
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn deleting_a_stream_releases_writers_that_wait_for_kafka() {
    let mut proxy = BrokerProxy::started().await;
    proxy.stop().await;
    let settings = "acknowledge = 'cluster'\ntimeout_seconds = 600\nspool_bytes = 65536";
    let fixture = StreamFixture::start(&config(proxy.addr(), settings)).await;
    let post = async || {
        fixture.post(&[transient("a", &"x".repeat(70_000))]).await.expect_error(503, "deleted");
    };
    let post_again_and_delete = async {
        fixture.wait_for_metric("tidegate_kafka_spool_records", 1.0).await;
        // The second request waits for space in the spool, which nothing shows. If it is late, it gets 404.
        let (records, path) = ([transient("a", "1")], fixture.path(""));
        let delete = async {
            fixture.wait_for_status(&["spool"]).await;
            fixture.gateway.delete(&path).await.expect(204);
        };
        let (second, ()) = tokio::join!(fixture.post(&records).into_future(), delete);
        assert!(matches!(second.status, 503 | 404), "{}", second.status);
    };
    tokio::join!(post(), post_again_and_delete);
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn records_whose_timestamps_are_refused_get_the_current_time() {
    let (mut kafka, mut proxy) = (KafkaClient::start(), BrokerProxy::started().await);
    proxy.stop().await;
    let fixture = StreamFixture::start(&config(proxy.addr(), "")).await;
    let topic = fixture.topic("edge");
    kafka.create_with(&topic, 4, serde_json::json!({"message.timestamp.before.max.ms": "3000"})).await;
    fixture.write(&numbered("a", 0..5)).await;
    // The records' age is the condition here.
    tokio::time::sleep(std::time::Duration::from_millis(3100)).await;
    proxy.start().await;
    fixture.wait_for_empty_spool().await;
    assert_eq!(kafka.payloads(&topic).await, numbers(0..5));
}
