//! Outputs to stand-ins for AWS IoT Core and Azure IoT Hub, with the options of the recipes in
//! `docs/reference/clouds.md`.

use std::fs;

use super::*;
use crate::harness::{AZURE_DEVICE_KEY, CLOUD_DEVICE, CloudService, MockCloud, USER, measurement};

fn cloud_ca() -> TestCa {
    let ca = TestCa::new();
    ca.issue_for("localhost");
    ca
}

fn ca_pem(ca: &TestCa) -> String {
    fs::read_to_string(ca.file("ca.pem")).unwrap()
}

fn aws_target(cloud: &MockCloud, ca: &TestCa) -> Value {
    let (certificate, key) = ca.client_pem(CLOUD_DEVICE);
    json!({
        "uri": cloud.uri("sites/box1/{api}/{type}"), "format": "raw", "clientId": CLOUD_DEVICE,
        "tls": {"certificate": certificate, "key": key, "ca": ca_pem(ca), "alpn": ["x-amzn-mqtt-ca"]},
        "maxPerSecond": 80, "maxInFlight": 20, "maxMessageBytes": 131_072,
    })
}

fn azure_target(cloud: &MockCloud, ca: &TestCa) -> Value {
    json!({
        "uri": cloud.uri("devices/box1/messages/events/$.ct=application%252Fjson&$.ce=utf-8"), "format": "raw",
        "clientId": CLOUD_DEVICE, "sasKey": AZURE_DEVICE_KEY, "tls": {"ca": ca_pem(ca)},
    })
}

/// Applies a JSON merge patch: null removes a field.
fn patched(target: &Value, patch: &Value) -> Value {
    let Some(changes) = patch.as_object() else { return patch.clone() };
    let mut fields = target.as_object().cloned().unwrap_or_default();
    for (name, change) in changes {
        let old = fields.remove(name).unwrap_or_default();
        if !change.is_null() {
            fields.insert(name.clone(), patched(&old, change));
        }
    }
    fields.into()
}

/// Creates an output of `Sub1` and returns its path.
async fn create_output(gateway: &Gateway, subscriber: &str, target: &Value, paused: bool) -> String {
    let request = json!({"subscription": "Sub1", "subscriber": subscriber, "push": target, "paused": paused});
    format!("{PATH}/{}", gateway.post(PATH, &request).await.expect(201).json()["id"].as_str().unwrap())
}

async fn resume(gateway: &Gateway, path: &str) {
    gateway.put(path, &json!({"paused": false})).await.expect(200);
}

/// Waits until the cloud has accepted the value `last`, and returns all accepted values.
async fn wait_for_value(cloud: &MockCloud, last: u64) -> Vec<u64> {
    eventually(&format!("the cloud has the value {last}"), async || {
        let values: Vec<_> = cloud.log().messages.iter().map(|message| value_of(&message.payload)).collect();
        values.contains(&last).then_some(values)
    })
    .await
}

async fn dead_letters(gateway: &Gateway, path: &str) -> Vec<Value> {
    gateway.get(&format!("{path}/dead-letters")).await.expect(200).json()["deadLetters"].as_array().unwrap().clone()
}

/// Creates an output for each patch of `target`, and checks the error that a test message gets.
async fn expect_errors(gateway: &Gateway, target: &Value, cases: &[(Value, &[&str])]) {
    for (patch, expected) in cases {
        let path = create_output(gateway, "faulty", &patched(target, patch), true).await;
        let result = gateway.post(&format!("{path}/test"), &json!({})).await.expect(200).json();
        let error = result["error"].as_str().unwrap_or_default();
        assert!(expected.iter().all(|text| error.contains(text)), "{expected:?}: {result}");
        gateway.delete(&path).await.expect(204);
    }
}

/// Checks that the recipes for AWS and Azure in `docs/reference/clouds.md` are valid parts of a site file.
async fn check_recipes(gateway: &Gateway, ca: &TestCa) {
    let page = include_str!(concat!(repository_root!(), "/docs/reference/clouds.md"));
    let site: String = page.split("```toml\n").skip(1).take(3).map(|rest| rest.split("```").next().unwrap()).collect();
    let site = site.replace("amazonaws.com", "localhost").replace("azure-devices.net", "localhost");
    let (certificate, key) = ca.client_pem(CLOUD_DEVICE);
    for (name, text) in [("site.toml", site), ("box1.crt", certificate), ("box1.key", key)] {
        fs::write(gateway.path(name), text).unwrap();
    }
    let (file, url) = (gateway.path("site.toml").display().to_string(), format!("http://{}", gateway.addr));
    let env = [("TIDEGATE_PASSWORD", PASSWORD), ("AZURE_DEVICE_KEY", AZURE_DEVICE_KEY)];
    let arguments = ["apply", &file, "--dry-run", "--url", &url, "--user", USER];
    let (succeeded, stdout, stderr) = gateway.command(&arguments, &env, "apply").await;
    assert!(succeeded && stdout.contains("aws") && stdout.contains("azure"), "{stdout}{stderr}");
}

#[tokio::test]
async fn aws_accepts_a_backlog_within_its_limits_over_one_connection() {
    let ((gateway, device), ca) = (start_gateway("").await, cloud_ca());
    let (cloud, flooded) =
        (MockCloud::start(CloudService::Aws, &ca).await, MockCloud::start(CloudService::Aws, &ca).await);
    let target = patched(&aws_target(&cloud, &ca), &json!({"headers": {"X-Site": "north"}}));
    let path = create_output(&gateway, "aws", &target, true).await;
    let unlimited = patched(&aws_target(&flooded, &ca), &json!({"maxPerSecond": null, "maxInFlight": null}));
    let unlimited = create_output(&gateway, "unlimited", &unlimited, true).await;
    measure(&gateway, &device, 1..=180).await;
    let mut oversized = measurement(&device, "t", 0);
    oversized["padding"] = "x".repeat(128 << 10).into();
    gateway.post_measurement(&oversized).await.expect(201);
    measure(&gateway, &device, 181..=181).await;

    resume(&gateway, &unlimited).await;
    eventually("the same backlog without limits breaks a rule", async || {
        flooded.log().violations.iter().any(|rule| rule.starts_with("100 ")).then_some(())
    })
    .await;
    gateway.delete(&unlimited).await.expect(204);

    resume(&gateway, &path).await;
    assert_eq!(wait_for_value(&cloud, 181).await, (1..=181).collect::<Vec<_>>());
    assert_eq!(dead_letters(&gateway, &path).await.len(), 1, "the oversized message");
    let first = cloud.log().messages[0].clone();
    assert_eq!(first.topic, "sites/box1/measurements/t");
    for (name, value) in [("Content-Type", "application/json"), ("Tidegate-Subscriber", "aws"), ("X-Site", "north")] {
        assert_eq!(first.properties[name], value);
    }

    // Without a client id, QoS 0 would get a dedicated connection.
    let qos_0 = create_output(&gateway, "qos0", &patched(&target, &json!({"qos": 0})), false).await;
    measure(&gateway, &device, 182..=182).await;
    eventually("both outputs have published", async || (cloud.log().messages.len() == 183).then_some(())).await;
    assert_eq!(cloud.log().logins.len(), 1);
    gateway.delete(&qos_0).await.expect(204);
    let conflict = (json!({"keepAliveSeconds": 60}), &["another output is connected with this clientId"][..]);
    expect_errors(&gateway, &target, &[conflict]).await;

    // The shown target has `***` for the key, which keeps the stored one.
    let shown = gateway.get(&path).await.expect(200).json()["push"].clone();
    assert_eq!(shown["tls"]["key"], "***");
    let edited = patched(&shown, &json!({"keepAliveSeconds": 1200, "mqttVersion": "mqtt3.1.1"}));
    gateway.put(&path, &json!({"push": edited})).await.expect(200);
    measure(&gateway, &device, 183..=183).await;
    wait_for_value(&cloud, 183).await;
    let log = cloud.log();
    assert_eq!((log.logins.len(), log.disconnects, &*log.violations), (2, 1, &[][..]));
}

#[tokio::test]
async fn connection_mistakes_say_what_to_change() {
    let ((gateway, _), ca) = (start_gateway("").await, cloud_ca());
    check_recipes(&gateway, &ca).await;
    let aws = MockCloud::start(CloudService::Aws, &ca).await;
    let target = aws_target(&aws, &ca);
    let (foreign_certificate, foreign_key) = TestCa::new().client_pem(CLOUD_DEVICE);
    for (patch, error) in [
        (json!({"tls": {"key": foreign_key}}), "tls.key: is not the key of the certificate"),
        (json!({"tls": {"key": foreign_key.replace("PRIVATE", "ENCRYPTED PRIVATE")}}), "tls.key: the key is encrypted"),
        (json!({"uri": aws.uri("t").replace("mqtts", "mqtt")}), "tls: needs a URI that begins with mqtts://"),
        (json!({"uri": aws.uri("t").replace("mqtts", "https"), "clientId": null, "maxInFlight": null}), "tls.alpn"),
        (json!({"proxy": {"url": "http://127.0.0.2:3128"}}), "proxy.url: the address 127.0.0.2 may not be reached"),
    ] {
        let request = json!({"subscription": "Sub1", "subscriber": "invalid", "push": patched(&target, &patch)});
        gateway.post(PATH, &request).await.expect_error(422, error);
    }
    for version in ["mqtt3.1.1", "mqtt5.0"] {
        let cases: [(Value, &[&str]); 8] = [
            (
                json!({"tls": {"certificate": null, "key": null}}),
                &["CertificateRequired", "tls.certificate and tls.key"],
            ),
            (json!({"tls": {"certificate": foreign_certificate, "key": foreign_key}}), &["alert", "is registered"]),
            (json!({"tls": {"alpn": ["mqtt"]}}), &["set tls.alpn"]),
            (json!({"tls": {"ca": foreign_certificate}}), &["UnknownIssuer", "tls.ca"]),
            (json!({"uri": aws.uri("t").replace("localhost", "127.0.0.1")}), &["the host in the URI must be a name"]),
            (json!({"tls": {"alpn": null}}), &["the login was not answered", "tls.alpn"]),
            (json!({"clientId": null}), &["the login was not answered", "clientId"]),
            (json!({"keepAliveSeconds": 29}), &["the login was not answered"]),
        ];
        expect_errors(&gateway, &patched(&target, &json!({"mqttVersion": version})), &cases).await;
    }
    expect_errors(&gateway, &target, &[(json!({"qos": 2}), &["a qos of at most 1"])]).await;
    expect_errors(&gateway, &target, &[(json!({"uri": aws.uri("1/2/3/4/5/6/7/8/9")}), &["closed"])]).await;
    let expected = ["ALPN", "client id", "keep-alive", "ALPN", "client id", "keep-alive", "7 slashes"];
    assert_eq!(aws.log().violations, expected);

    let azure = MockCloud::start(CloudService::AzureWebSocket, &ca).await;
    let target = patched(&azure_target(&azure, &ca), &json!({"webSocket": "/$iothub/websocket"}));
    let cases: [(Value, &[&str]); 4] = [
        (json!({"sasKey": "d3Jvbmc="}), &["NotAuthorized", "check sasKey"]),
        (json!({"clientId": "box2"}), &["NotAuthorized", "clientId is the device id"]),
        (json!({"webSocket": "/mqtt"}), &["404", "check the path in webSocket"]),
        (json!({"mqttVersion": "mqtt5.0"}), &["set mqttVersion"]),
    ];
    expect_errors(&gateway, &target, &cases).await;
    let log = gateway.stderr();
    assert!(![AZURE_DEVICE_KEY, "SharedAccessSignature", "PRIVATE KEY"].iter().any(|secret| log.contains(secret)));

    // The same options work over HTTP.
    let mut endpoint = MockEndpoint::start_tls(ca.mutual_acceptor(&[])).await;
    let (certificate, key) = ca.client_pem(CLOUD_DEVICE);
    let uri = format!("https://localhost:{}/in", endpoint.addr.port());
    let target = json!({"uri": uri, "tls": {"certificate": certificate, "key": key, "ca": ca_pem(&ca)}});
    let path = create_output(&gateway, "https", &target, true).await;
    let result = gateway.post(&format!("{path}/test"), &json!({})).await.expect(200).json();
    assert_eq!(result["delivered"], true, "{result}");
    assert_eq!(endpoint.next().await.path, "/in");
    let anonymous = patched(&target, &json!({"tls": {"certificate": null, "key": null}}));
    let path = create_output(&gateway, "anonymous", &anonymous, true).await;
    let result = gateway.post(&format!("{path}/test"), &json!({})).await.expect(200).json();
    assert_eq!(result["delivered"], false, "the other output's connection or TLS session must not be reused");
}

#[tokio::test]
async fn azure_tokens_are_renewed_without_a_failure_and_a_refused_message_is_set_aside() {
    let ((gateway, device), ca) = (start_gateway("").await, cloud_ca());
    let mut clouds = Vec::new();
    for (service, path) in [(CloudService::Azure, None), (CloudService::AzureWebSocket, Some("/$iothub/websocket"))] {
        let cloud = MockCloud::start(service, &ca).await;
        let target = patched(&azure_target(&cloud, &ca), &json!({"sasTokenSeconds": 6, "webSocket": path}));
        let output = create_output(&gateway, &format!("{service:?}"), &target, false).await;
        clouds.push((cloud, output));
    }
    // Messages keep arriving, so some are in flight when a token is due.
    let mut last = 0;
    eventually("each output has a second token", async || {
        last += 1;
        gateway.measure(&device, "t", last).await;
        clouds.iter().all(|(cloud, _)| cloud.log().logins.len() >= 2).then_some(())
    })
    .await;
    for (cloud, _) in &clouds {
        assert_eq!(wait_for_value(cloud, last).await, (1..=last).collect::<Vec<_>>());
        let log = cloud.log();
        assert_eq!(log.messages[0].topic, "devices/box1/messages/events/$.ct=application%2Fjson&$.ce=utf-8");
        assert!(log.logins[0] != log.logins[1] && log.disconnects >= 1);
        assert!(log.violations.is_empty(), "{:?}", log.violations);
    }
    assert!(!gateway.stderr().contains("delivery is failing"), "{}", gateway.stderr());
    for (_, output) in clouds {
        gateway.delete(&output).await.expect(204);
    }

    // IoT Hub closes the connection after a foreign topic. That message is in the middle of a backlog.
    let cloud = MockCloud::start(CloudService::Azure, &ca).await;
    let target = patched(&azure_target(&cloud, &ca), &json!({"uri": cloud.uri("devices/{type}/messages/events/")}));
    let path = create_output(&gateway, "topics", &target, true).await;
    for value in 1..=9 {
        gateway.measure(&device, if value == 4 { "box2" } else { CLOUD_DEVICE }, value).await;
    }
    resume(&gateway, &path).await;
    assert!(wait_for_value(&cloud, 9).await.ends_with(&[3, 5, 6, 7, 8, 9]));
    let letters = dead_letters(&gateway, &path).await;
    let [letter] = &letters[..] else { panic!("{letters:?}") };
    assert_eq!(value_of(&serde_json::from_str(letter["body"].as_str().unwrap()).unwrap()), 4);
    assert!(letter["error"].as_str().unwrap().contains("closed the connection 5 times in a row"), "{letter}");
}
