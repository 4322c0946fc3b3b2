//! Devices that log in with a certificate.

use std::sync::Arc;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use serde_json::json;
use tokio::io::AsyncReadExt as _;
use tokio_rustls::TlsConnector;

use super::*;
use crate::harness::{ClientIdentity, TIME, TestResponse};

/// Expiry years for certificates.
const VALID_YEAR: i32 = 4000;
const EXPIRED_YEAR: i32 = 2000;

async fn start_gateway(authority: &TestCa, extra: &str) -> Gateway {
    let ca = authority.file("ca.pem").display().to_string();
    let mqtt = format!("[mqtt]\nmqtts_addr = '127.0.0.1:0'\nclient_ca = '{ca}'\n{extra}");
    Gateway::with_config(&format!("{}\n{mqtt}", authority.config())).await
}

/// Connects with a certificate and no user name.
async fn connect(gateway: &Gateway, authority: &TestCa, client: &ClientIdentity, id: &str) -> Result<MqttClient, u8> {
    connect_as(gateway, authority, client, &MqttConnect::new(id.into(), 0, true)).await
}

async fn connect_as(
    gateway: &Gateway,
    authority: &TestCa,
    client: &ClientIdentity,
    connect: &MqttConnect,
) -> Result<MqttClient, u8> {
    let stream = authority.connect_as(gateway.listener_addr("mqtts"), &[], Some(client)).await.unwrap();
    MqttClient::connect_over(Box::new(stream), connect).await
}

/// Sends an event, and waits for its acknowledgement.
async fn send_event(device: &mut MqttClient, extra: &str) {
    let event = format!(r#"{{"type":"e","text":"x","time":"{TIME}"{extra}}}"#);
    device.publish("event/events/create", 1, event).await;
    assert!(matches!(device.next().await, Some(MqttPacket::PubAck3(_))));
}

/// Requests a token for the REST API.
async fn request_token(device: &mut MqttClient) -> String {
    assert_eq!(device.subscribe("s/dat", 0).await, 0);
    device.publish("s/uat", 0, "").await;
    let row = String::from_utf8(device.message().await.payload).unwrap();
    row.strip_prefix("71,").unwrap().to_owned()
}

async fn current_user(gateway: &Gateway, token: &str) -> TestResponse {
    gateway.get("/user/currentUser").anonymous().header("Authorization", &format!("Bearer {token}")).await
}

#[tokio::test]
async fn certificate_authenticates_only_the_device_it_names() {
    let authority = TestCa::new();
    let gateway = start_gateway(&authority, "").await;
    let certificate = authority.client_identity("pump-17", VALID_YEAR);
    let mut device = connect(&gateway, &authority, &certificate, "d:pump-17").await.unwrap();
    send_event(&mut device, "").await;
    let found = gateway.get("/identity/externalIds/c8y_Serial/pump-17").await.expect(200).json();
    let id = found["managedObject"]["id"].as_str().unwrap();
    let object = gateway.get(&format!("/inventory/managedObjects/{id}")).await.expect(200).json();
    assert_eq!(object["owner"], "device_pump-17");

    send_event(&mut connect_as_admin(&gateway, "valve").await, "").await;
    assert_eq!(device.subscribe("error", 0).await, 0);
    let other = r#","externalSource":{"type":"c8y_Serial","externalId":"valve"}"#;
    device.publish("event/events/create", 1, format!(r#"{{"type":"e","text":"x","time":"{TIME}"{other}}}"#)).await;
    let mut replies = [device.next().await.unwrap(), device.next().await.unwrap()];
    replies.sort_by_key(|reply| matches!(reply, MqttPacket::PubAck3(_)));
    let [MqttPacket::Publish3(error), MqttPacket::PubAck3(_)] = &replies else { panic!("{replies:?}") };
    assert!(String::from_utf8_lossy(&error.payload).contains("Access is denied"), "{error:?}");
    assert_eq!(device.subscribe("notification2/pumps", 1).await, 0x80);

    // A password takes precedence over the certificate.
    let mut credentials = MqttConnect::new("someone".into(), 0, true);
    (credentials.username, credentials.password) = (Some(USER.into()), Some(PASSWORD.into()));
    connect_as(&gateway, &authority, &certificate, &credentials).await.unwrap();
    credentials.password = Some("wrong".into());
    assert_eq!(connect_as(&gateway, &authority, &certificate, &credentials).await.err(), Some(4));
    gateway.get("/user/currentUser").user("device_pump-17", "nobody is here!").await.expect(401);
}

#[tokio::test]
async fn device_owned_by_another_user_can_be_handed_over() {
    let authority = TestCa::new();
    let gateway = start_gateway(&authority, "").await;
    send_event(&mut connect_as_admin(&gateway, "pump-17").await, "").await;
    let mut device =
        connect(&gateway, &authority, &authority.client_identity("pump-17", VALID_YEAR), "pump-17").await.unwrap();
    assert_eq!(device.subscribe("s/e", 0).await, 0);
    device.publish("s/us", 0, "400,e,x").await;
    let error = String::from_utf8(device.message().await.payload).unwrap();
    assert!(error.contains("tidegate device register pump-17 --owner-only"), "{error}");

    let hand_over = |serial| gateway.run(&["device", "register", serial, "--owner-only"], "");
    assert_eq!(hand_over("pump-17").1.trim(), "pump-17 belongs to device_pump-17");
    send_event(&mut device, "").await;
    assert_eq!(gateway.get("/event/events").await.expect(200).json()["events"].as_array().unwrap().len(), 2);
    let (succeeded, _, stderr) = hand_over("pump-18");
    assert!(!succeeded && stderr.contains("there is no device pump-18"), "{stderr}");
}

#[tokio::test]
async fn refused_certificates_are_logged_with_a_reason() {
    let (authority, foreign) = (TestCa::new(), TestCa::new());
    let gateway = start_gateway(&authority, "client_tenant = 'plant1'\n[limits]\nusers_per_tenant = 2").await;
    let valid = authority.client_identity("pump-17", VALID_YEAR);
    for (certificate, id, reason) in [
        (&valid, "pump-18", "is for 'pump-17', so the client id has to be d:pump-17"),
        (&valid, "", "is for 'pump-17'"),
        (&authority.client_identity("", VALID_YEAR), "pump-17", "needs one common name (CN)"),
        (&valid, "pump-17", "there is no tenant 'plant1', which mqtt.client_tenant names"),
    ] {
        assert_eq!(connect(&gateway, &authority, certificate, id).await.err(), Some(5), "{reason}");
        eventually(reason, async || gateway.stderr().contains(reason).then_some(())).await;
    }
    gateway.tenant("plant1").await;
    connect(&gateway, &authority, &valid, "pump-17").await.unwrap();
    gateway.get("/user/plant1/users/device_pump-17").user("plant1/keeper", PASSWORD).await.expect(200);
    for (name, reason) in [("pump 17", "without whitespace"), ("pump-18", "at most 2 users in a tenant")] {
        let certificate = authority.client_identity(name, VALID_YEAR);
        assert_eq!(connect(&gateway, &authority, &certificate, name).await.err(), Some(5), "{reason}");
        eventually(reason, async || gateway.stderr().contains(reason).then_some(())).await;
    }

    for (certificate, reason) in [
        (foreign.client_identity("pump-17", VALID_YEAR), "it was not issued by a CA in mqtt.client_ca"),
        (authority.client_identity("pump-17", EXPIRED_YEAR), "certificate expired"),
    ] {
        // The client only sees the refusal when it reads.
        let mut stream = authority.connect_as(gateway.listener_addr("mqtts"), &[], Some(&certificate)).await.unwrap();
        assert!(stream.read(&mut [0]).await.is_err(), "{reason}");
        eventually(reason, async || gateway.stderr().contains(reason).then_some(())).await;
    }
}

#[tokio::test]
async fn deleting_a_device_user_locks_it_out_until_reregistered() {
    const REQUESTS: &str = "/devicecontrol/newDeviceRequests";
    let authority = TestCa::new();
    let mut gateway = start_gateway(&authority, "").await;
    let certificate = authority.client_identity("pump-17", VALID_YEAR);
    let mut device = connect(&gateway, &authority, &certificate, "pump-17").await.unwrap();
    send_event(&mut device, "").await;
    let token = request_token(&mut device).await;
    assert_eq!(current_user(&gateway, &token).await.expect(200).json()["userName"], "device_pump-17");
    gateway.delete("/user/edge/users/device_pump-17").await.expect(204);
    device.publish("event/events/create", 1, "{}").await;
    assert_eq!(device.next().await, None);
    gateway.restart().await;
    assert_eq!(connect(&gateway, &authority, &certificate, "pump-17").await.err(), Some(5));
    let reason = "The user of the device 'pump-17' was removed. Register the device again";
    eventually(reason, async || gateway.stderr().contains(reason).then_some(())).await;
    assert_eq!(gateway.get(REQUESTS).await.expect(200).json()["newDeviceRequests"], json!([]));
    gateway.get(&format!("{REQUESTS}/pump-17")).await.expect(404);

    gateway.post(REQUESTS, &json!({"id": "pump-17"})).await.expect(201);
    let mut device = connect(&gateway, &authority, &certificate, "pump-17").await.unwrap();
    send_event(&mut device, "").await;
    gateway.get(&format!("{REQUESTS}/pump-17")).await.expect(404);
    current_user(&gateway, &token).await.expect_error(401, "removed");

    // Creating the user manually also lifts the lockout.
    gateway.delete("/user/edge/users/device_pump-17").await.expect(204);
    assert_eq!(connect(&gateway, &authority, &certificate, "pump-17").await.err(), Some(5));
    gateway.add_user("edge", "device_pump-17", "").await;
    connect(&gateway, &authority, &certificate, "pump-17").await.unwrap();
}

#[tokio::test]
async fn sighup_reloads_the_client_cas() {
    let (first, second) = (TestCa::new(), TestCa::new());
    let gateway = start_gateway(&first, "").await;
    let [old, new] = [&first, &second].map(|authority| authority.client_identity("pump-17", VALID_YEAR));
    connect(&gateway, &first, &old, "pump-17").await.unwrap();
    let reload = async |file: &str, expected: &str| {
        fs::copy(second.file(file), first.file("ca.pem")).unwrap();
        gateway.signal("HUP");
        eventually(expected, async || gateway.stderr().contains(expected).then_some(())).await;
    };
    reload("key.pem", "mqtt.client_ca was not reloaded: mqtt.client_ca ").await;
    connect(&gateway, &first, &old, "pump-17").await.unwrap();
    reload("ca.pem", "mqtt.client_ca was reloaded").await;
    connect(&gateway, &first, &new, "pump-17").await.unwrap();
    let mut stream = first.connect_as(gateway.listener_addr("mqtts"), &[], Some(&old)).await.unwrap();
    assert!(stream.read(&mut [0]).await.is_err());
}

#[tokio::test]
async fn invalid_client_ca_file_stops_startup() {
    let authority = TestCa::new();
    let gateway = Gateway::shared().await;
    let file = |name: &str| authority.file(name).display().to_string();
    let (cert, key) = (file("cert.pem"), file("key.pem"));
    let env =
        [("TIDEGATE_HTTP__TLS_CERT", &*cert), ("TIDEGATE_HTTP__TLS_KEY", &key), ("TIDEGATE_MQTT__CLIENT_CA", &key)];
    let arguments = ["serve", "--data", "other", "--http", "127.0.0.1:0", "--mqtts", "127.0.0.1:0"];
    let (succeeded, _, stderr) = gateway.command(&arguments, &env, "other").await;
    assert!(
        !succeeded && stderr.contains("mqtt.client_ca ") && stderr.contains("contains no PEM certificate"),
        "{stderr}"
    );
}

#[tokio::test]
async fn a_tls_session_is_not_resumed_after_its_ca_was_removed() {
    for version in rustls::ALL_VERSIONS {
        let (first, second) = (TestCa::new(), TestCa::new());
        let gateway = start_gateway(&first, "").await;
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(first.file("ca.pem")).unwrap()).unwrap();
        let (certificate, key) = first.client_identity("pump-17", VALID_YEAR);
        let config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .with_protocol_versions(&[version])
            .unwrap()
            .with_root_certificates(roots)
            .with_client_auth_cert(vec![certificate], key)
            .unwrap();
        // The connector keeps sessions, and resumes them if the server agrees.
        let connector = TlsConnector::from(Arc::new(config));
        let handshake = async || {
            let socket = TcpStream::connect(gateway.listener_addr("mqtts")).await.unwrap();
            connector.connect(ServerName::try_from("127.0.0.1").unwrap(), socket).await
        };
        let connect = MqttConnect::new("pump-17".into(), 0, true);
        MqttClient::connect_over(Box::new(handshake().await.unwrap()), &connect).await.unwrap().disconnect().await;

        fs::copy(second.file("ca.pem"), first.file("ca.pem")).unwrap();
        gateway.signal("HUP");
        eventually("the reload", async || gateway.stderr().contains("client_ca was reloaded").then_some(())).await;
        // With TLS 1.3, the client learns of the refusal only when it reads.
        if let Ok(mut stream) = handshake().await {
            assert_ne!(stream.get_ref().1.handshake_kind(), Some(rustls::HandshakeKind::Resumed), "{version:?}");
            assert!(stream.read(&mut [0]).await.is_err());
        }
    }
}

#[tokio::test]
async fn a_self_signed_certificate_logs_in_if_it_is_listed() {
    let authority = TestCa::new();
    let (listed, listed_pem) = TestCa::self_signed("edge1", VALID_YEAR);
    let (expired, expired_pem) = TestCa::self_signed("edge2", EXPIRED_YEAR);
    let (same_name, _) = TestCa::self_signed("edge1", VALID_YEAR);
    let ca = fs::read_to_string(authority.file("ca.pem")).unwrap();
    fs::write(authority.file("ca.pem"), [ca, listed_pem, expired_pem].concat()).unwrap();
    let gateway = start_gateway(&authority, "").await;

    send_event(&mut connect(&gateway, &authority, &listed, "edge1").await.unwrap(), "").await;
    gateway.get("/identity/externalIds/c8y_Serial/edge1").await.expect(200);
    assert_eq!(connect(&gateway, &authority, &listed, "edge2").await.err(), Some(5));
    for (certificate, reason) in [(expired, "certificate expired"), (same_name, "is not listed in mqtt.client_ca")] {
        let mut stream = authority.connect_as(gateway.listener_addr("mqtts"), &[], Some(&certificate)).await.unwrap();
        assert!(stream.read(&mut [0]).await.is_err(), "{reason}");
        wait_for_log(&gateway, reason).await;
    }
}

#[tokio::test]
async fn an_empty_password_does_not_override_the_certificate() {
    let authority = TestCa::new();
    let gateway = start_gateway(&authority, "").await;
    let mut connect = MqttConnect::new("pump-17".into(), 0, true);
    (connect.username, connect.password) = (Some(String::new()), Some(Vec::new()));
    send_event(
        &mut connect_as(&gateway, &authority, &authority.client_identity("pump-17", VALID_YEAR), &connect)
            .await
            .unwrap(),
        "",
    )
    .await;
}

#[tokio::test]
async fn a_server_certificate_that_rustls_refuses_gets_a_warning() {
    const WARNING: &str = "is marked as a CA, so clients that use rustls refuse it";
    let authority = TestCa::new();
    let gateway = start_gateway(&authority, "").await;
    assert!(!gateway.stderr().contains(WARNING));
    let ((_, key), certificate) = TestCa::self_signed("localhost", VALID_YEAR);
    fs::write(authority.file("cert.pem"), certificate).unwrap();
    fs::write(authority.file("key.pem"), rcgen::KeyPair::try_from(&key).unwrap().serialize_pem()).unwrap();
    gateway.signal("HUP");
    wait_for_log(&gateway, WARNING).await;
}
