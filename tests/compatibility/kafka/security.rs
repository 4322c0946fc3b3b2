//! TLS, logins, permissions and the client's properties.

use std::fs;
use std::path::Path;

use serde_json::json;

use super::broker::{CERTIFICATE_USER, KAFKA_PASSWORD, PLAIN_USER, broker};
use super::client::KafkaClient;
use super::fixture::{LOCAL_CONFIG, StreamFixture, config, numbers, retained, transient, unique_name};
use crate::harness::{ChildProcess, Gateway, TestCa, eventually};

/// What the manual requires for a gateway that also creates its topics.
const PERMISSIONS: [&str; 4] = ["DESCRIBE", "READ", "WRITE", "CREATE"];
const WRONG_PASSWORD: &str = "wrong-secret-52c9";

fn tls_settings(ca: &Path) -> String {
    format!("tls = true\nca = '{}'\n", ca.display())
}

fn sasl_config(ca: &Path, mechanism: &str, user: &str, password: &str) -> String {
    let login = format!("sasl_mechanism = '{mechanism}'\nusername = '{user}'\npassword = '{password}'");
    config(broker().sasl_tls, &(tls_settings(ca) + &login))
}

async fn add_scram_user(kafka: &mut KafkaClient) -> String {
    let user = unique_name();
    kafka.call("add_user", json!({"user": user, "password": KAFKA_PASSWORD})).await;
    user
}

async fn assert_no_password_is_shown(gateway: &Gateway) {
    let status = gateway.get("/tidegate/v1/status").await.expect(200).text();
    let metrics = gateway.get("/metrics").await.expect(200).text();
    for text in [status, metrics, gateway.stdout(), gateway.stderr()] {
        assert!(!text.contains(KAFKA_PASSWORD) && !text.contains(WRONG_PASSWORD), "{text}");
    }
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn every_kind_of_login_works_over_tls() {
    let mut kafka = KafkaClient::start();
    let mut fixture = StreamFixture::start(LOCAL_CONFIG).await;
    let (user, ca) = (add_scram_user(&mut kafka).await, broker().file("ca.pem"));
    for user in [&user, PLAIN_USER, CERTIFICATE_USER] {
        kafka.grant(user, &fixture.stream, &PERMISSIONS).await;
    }
    let [certificate, key] = ["client.pem", "client-key.pem"].map(|name| broker().file(name).display().to_string());
    let identity = format!("client_cert = '{certificate}'\nclient_key = '{key}'");
    let properties = fixture.gateway.path("kafka.properties");
    fs::write(&properties, format!("compression.type=lz4\nsasl.password={KAFKA_PASSWORD}\n")).unwrap();
    let overrides = format!("properties_file = '{}'", properties.display());
    let configs = [
        sasl_config(&ca, "scram-sha-512", &user, KAFKA_PASSWORD),
        sasl_config(&ca, "scram-sha-256", &user, KAFKA_PASSWORD),
        sasl_config(&ca, "plain", PLAIN_USER, KAFKA_PASSWORD),
        config(broker().mutual_tls, &(tls_settings(&ca) + &identity)),
        sasl_config(&ca, "scram-sha-512", &user, WRONG_PASSWORD) + &overrides,
    ];
    fixture.gateway.set_env("TIDEGATE_LOG__FILTER", "debug");
    for (number, config) in configs.iter().enumerate() {
        fixture.restart_with(config).await;
        fixture.write(&[transient("a", &number.to_string())]).await;
        fixture.synchronize(&mut kafka).await;
        assert_no_password_is_shown(&fixture.gateway).await;
    }
    assert_eq!(kafka.payloads(&fixture.topic("edge")).await, numbers(0..configs.len()));
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn status_names_a_wrong_address_certificate_or_password() {
    let mut kafka = KafkaClient::start();
    let mut fixture = StreamFixture::start(LOCAL_CONFIG).await;
    let user = add_scram_user(&mut kafka).await;
    let ca = broker().file("ca.pem");
    let other_ca = TestCa::new();
    kafka.grant(&user, &fixture.stream, &PERMISSIONS).await;
    let failures = [
        (config(broker().unused, ""), "refused"),
        (sasl_config(&other_ca.file("ca.pem"), "scram-sha-512", &user, KAFKA_PASSWORD), "certificate"),
        (sasl_config(&ca, "scram-sha-512", &user, WRONG_PASSWORD), "authentication"),
        (sasl_config(&ca, "plain", PLAIN_USER, WRONG_PASSWORD), "authentication"),
    ];
    for (number, (config, cause)) in failures.iter().enumerate() {
        fixture.restart_with(config).await;
        fixture.write(&[transient("a", &number.to_string())]).await;
        fixture.wait_for_status(&["not connected", cause]).await;
        assert_no_password_is_shown(&fixture.gateway).await;
    }

    // The environment overrides the file.
    fixture.gateway.set_env("TIDEGATE_KAFKA__PASSWORD", KAFKA_PASSWORD);
    fixture.restart_with(&sasl_config(&ca, "scram-sha-512", &user, WRONG_PASSWORD)).await;
    fixture.wait_for_empty_spool().await;
    assert_eq!(kafka.payloads(&fixture.topic("edge")).await, numbers(0..failures.len()));
    assert_no_password_is_shown(&fixture.gateway).await;
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn missing_permissions_are_reported_until_they_are_granted() {
    let (mut kafka, stream) = (KafkaClient::start(), unique_name());
    let user = add_scram_user(&mut kafka).await;
    kafka.grant(&user, &stream, &["DESCRIBE"]).await;
    let config = sasl_config(&broker().file("ca.pem"), "scram-sha-512", &user, KAFKA_PASSWORD);
    let fixture = StreamFixture::with_stream(&config, &stream, &json!({})).await;
    let (own, other) = (fixture.topic("edge"), fixture.topic("plant1"));
    fixture.write(&[transient("a", "0")]).await;
    fixture.wait_for_status(&[&own, "created"]).await;

    kafka.grant(&user, &stream, &["CREATE"]).await;
    eventually("the topic is created", async || kafka.partitions(&own).await).await;
    fixture.wait_for_status(&[&own, "stay in the spool", "Write"]).await;
    fixture.write(&[transient("a", "1")]).await;

    let allowed = unique_name();
    kafka.grant(&user, &allowed, &PERMISSIONS).await;
    let path = format!("/tidegate/v1/streams/{allowed}");
    fixture.gateway.put(&path, &json!({})).await.expect(201);
    fixture.gateway.post(&format!("{path}/records"), &transient("a", "free")).await.expect(201);
    let allowed = format!("stream.{allowed}.edge");
    eventually("another stream is not held up", async || (kafka.payloads(&allowed).await == ["free"]).then_some(()))
        .await;
    fixture.wait_for_metric("tidegate_kafka_spool_records", 2.0).await;

    kafka.grant(&user, &stream, &["WRITE"]).await;
    fixture.wait_for_empty_spool().await;
    assert_eq!(kafka.payloads(&own).await, ["0", "1"]);

    kafka.create(&other, 1).await;
    kafka.write(&other, &[retained("b", "2")]).await;
    fixture.wait_for_status(&[&other, "permission Read"]).await;
    assert_eq!(fixture.gateway.metric("tidegate_kafka_lag_records").await, 3.0, "two echoes and the new record");
    assert_eq!(fixture.latest().await, [""; 0]);
    kafka.grant(&user, &stream, &["READ"]).await;
    fixture.synchronize(&mut kafka).await;
    assert_eq!(fixture.latest().await, ["b=2"]);
    fixture.wait_for_metric("tidegate_kafka_problems", 0.0).await;
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn bad_properties_file_prevents_the_start() {
    let mut fixture = StreamFixture::start(LOCAL_CONFIG).await;
    fixture.gateway.stop().await;
    let (gateway, file) = (&fixture.gateway, fixture.gateway.path("kafka.properties"));
    fixture.configure(&config(broker().plaintext, &format!("properties_file = '{}'", file.display())));
    for (content, expected) in [
        ("no.such.property=1", "no.such.property"),
        ("compression.type=zip", "compression"),
        ("compression.type=\"lz4\"", "remove the quotes"),
        ("security.protocol=ssl\nssl.ca.location=missing.pem", "kafka.ca must name a readable PEM file"),
        (&*format!("linger.ms=5\nsasl.password {KAFKA_PASSWORD}"), "line 2"),
    ] {
        fs::write(&file, content).unwrap();
        let mut process = ChildProcess::spawn(&gateway.serve_arguments(), &[], &gateway.path("."), &unique_name());
        assert!(!process.wait().await.success(), "{content:?}");
        let error = process.stderr();
        assert!(error.contains(expected) && !error.contains(KAFKA_PASSWORD), "{content:?}: {error}");
    }
}
