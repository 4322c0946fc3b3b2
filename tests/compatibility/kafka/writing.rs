//! What Kafka clients see of the records that the gateway writes.

use std::process::Command;

use serde_json::{Value, json};

use super::broker::{broker, jars, source};
use super::client::KafkaClient;
use super::fixture::{API_CLIENT, StreamFixture, default_config, deletion, retained, unique_name};
use crate::harness::{ChildProcess, PASSWORD};

/// The fields of each record's envelopes.
fn envelopes(records: &[Value]) -> Vec<Value> {
    let fields = ["key", "payload", "retained", "qos", "tenant", "publisher"];
    records.iter().map(|record| fields.iter().map(|field| record[field].clone()).collect()).collect()
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn publications_reach_their_topics_in_envelopes() {
    let mut kafka = KafkaClient::start();
    let settings = json!({"partitions": 3, "retention": {"seconds": 7200, "bytes": 30_000_000}});
    let fixture = StreamFixture::with_stream(&default_config(), &unique_name(), &settings).await;
    let (gateway, stream) = (&fixture.gateway, &fixture.stream);
    let mut subscriber = fixture.subscriber("a/#").await;

    let mut publisher = fixture.publisher().await;
    publisher.mqtt.publish(&format!("/tt/{stream}/a/mqtt"), 0, "0").await;
    assert_eq!(subscriber.next().await, "a/mqtt=0");
    publisher.publish("a/mqtt", "1", true).await;
    publisher.publish("a/mqtt", "", false).await;
    publisher.publish("a/mqtt", "", true).await;
    let (token, path) = (fixture.token("browser").await, format!("/data/v0/single/tt/{stream}/a/http"));
    gateway.call("POST", &path).bearer(&token).body("text/plain", "2").await.expect(200);
    gateway.delete(&path).bearer(&token).await.expect(200);
    let traced = json!({"key": "a/edge", "payload": "3 °C", "qos": 1, "tracing": {"traceparent": "00-1"}});
    fixture.write(&[traced]).await;
    let tenant = gateway.tenant("plant1").await;
    fixture.post(&[retained("a/plant1", "4")]).user(&tenant, PASSWORD).await.expect(201);

    let expected = ["a/mqtt=1", "a/mqtt=", "a/mqtt=", "a/http=2", "a/http=", "a/edge=3 °C", "a/plant1=4"];
    assert_eq!(fixture.received(&mut subscriber, &mut kafka).await, expected, "no message comes back from Kafka");
    let records = kafka.read(&fixture.topic("dsh")).await;
    let expected = [
        json!(["a/mqtt", "0", false, 0, API_CLIENT, "publisher"]),
        json!(["a/mqtt", "1", true, 1, API_CLIENT, "publisher"]),
        json!(["a/mqtt", "", false, 1, API_CLIENT, "publisher"]),
        json!(["a/mqtt", null, true, 1, API_CLIENT, "publisher"]),
        json!(["a/http", "2", true, 1, API_CLIENT, "browser"]),
        json!(["a/http", null, true, 1, API_CLIENT, "browser"]),
    ];
    assert_eq!(envelopes(&records), expected);
    for deletion in [&records[3], &records[5]] {
        assert_eq!(deletion["rawValue"], "", "a deletion has zero bytes, and is not null");
    }
    let records = kafka.read(&fixture.topic("edge")).await;
    assert_eq!(envelopes(&records), [json!(["a/edge", "3 °C", false, 1, "edge", "admin"])]);
    assert_eq!(records[0]["tracing"], json!({"traceparent": "00-1"}));
    let records = kafka.read(&fixture.topic("plant1")).await;
    assert_eq!(envelopes(&records), [json!(["a/plant1", "4", true, 1, "plant1", "keeper"])]);

    for topic in ["dsh", "edge", "plant1"].map(|origin| fixture.topic(origin)) {
        assert_eq!(kafka.partitions(&topic).await, Some(3), "{topic}");
        let settings = kafka.call("settings", json!({"topic": topic})).await;
        assert_eq!([&settings["retention.ms"], &settings["retention.bytes"]], ["7200000", "10000000"], "{topic}");
    }
    assert_eq!(gateway.metric("tidegate_kafka_records_sent_total").await, 8.0);
    assert_eq!(gateway.metric("tidegate_kafka_connected").await, 1.0);
    fixture.wait_for_metric("tidegate_kafka_spool_bytes", 0.0).await;
    fixture.wait_for_status(&[&format!("connected to {}", broker().plaintext), "spool empty", "lag 0"]).await;
}

/// Compiles `JavaClient.java`, runs its `commands`, and returns the lines that it printed, sorted.
async fn run_java_client(fixture: &StreamFixture, commands: &[String]) -> Vec<String> {
    let (directory, class_path) = (fixture.gateway.path("."), format!("{}/*:classes", jars()));
    let mut javac = Command::new("javac");
    javac.args(["-J-XX:TieredStopAtLevel=1", "-proc:none", "-cp", &class_path, "-d", "classes"]);
    javac.args([broker().file("generated/Envelopes.java"), source("tests/compatibility/kafka/JavaClient.java")]);
    let mut compiler = ChildProcess::spawn_command(javac, &[], &directory, "javac");
    assert!(compiler.wait().await.success());
    let mut java = Command::new("java");
    java.args(["-XX:TieredStopAtLevel=1", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", &class_path]);
    java.args(["JavaClient", &broker().plaintext.to_string()]).args(commands);
    let mut client = ChildProcess::spawn_command(java, &[], &directory, "java");
    assert!(client.wait().await.success());
    let mut lines: Vec<_> = client.stdout().lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn java_client_agrees_on_envelopes_and_partitions() {
    let mut kafka = KafkaClient::start();
    let mut fixture = StreamFixture::start(&default_config()).await;
    let (mut commands, mut expected) = (Vec::new(), Vec::new());
    // No key has 99 levels, so the Java client hashes all of it.
    for (partitioner, levels) in [
        (json!({"kind": "kafkaDefault"}), 99),
        (json!({"kind": "topicLevel", "topicLevel": 2}), 2),
        (json!({"kind": "topicLevel", "topicLevel": 1}), 1),
    ] {
        let stream = unique_name();
        let settings = json!({"partitions": 7, "partitioner": partitioner});
        fixture.gateway.put(&format!("/tidegate/v1/streams/{stream}"), &settings).await.expect(201);
        fixture.api_key = fixture.gateway.api_client(API_CLIENT, &[], &[&format!("{stream}/#")]).await;
        fixture.stream = stream;
        let topic = fixture.topic("edge");
        let keys: Vec<_> = (0..60).map(|number| format!("site{}/dev{}/{number}", number % 11, number % 5)).collect();
        let records = keys.iter().map(|key| retained(key, "v")).chain([deletion("short")]);
        fixture.write(&records.collect::<Vec<_>>()).await;
        expected.extend(keys.iter().map(|key| format!("{topic} edge true RELIABLE {key} v")));
        expected.push(format!("{topic} edge true RELIABLE short (deleted)"));
        commands.push(format!("read {topic} {levels}"));
    }
    let topic = fixture.topic("java");
    kafka.create(&topic, 7).await;
    fixture.synchronize(&mut kafka).await;
    let mut subscriber = fixture.subscriber("j/+").await;
    commands.extend(["j/kept 1", "j/deleted 2", "j/deleted"].map(|record| format!("write {topic} 1 {record}")));

    expected.sort();
    assert_eq!(run_java_client(&fixture, &commands).await, expected);
    assert_eq!(fixture.received(&mut subscriber, &mut kafka).await, ["j/kept=1", "j/deleted=2", "j/deleted="]);
    let latest = fixture.latest().await;
    assert_eq!(latest.iter().filter(|value| value.starts_with("j/")).collect::<Vec<_>>(), ["j/kept=1"]);
}
