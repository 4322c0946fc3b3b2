//! The variants of CONNECT that real clients send, and the log messages for refused ones.

use super::*;

#[tokio::test]
async fn harmless_variants_of_connect_are_accepted() {
    let (gateway, _) = set_up_topic(Gateway::start().await).await;
    let token = gateway.shared_token("pumps", "team").await;
    let (from_file, from_c) = (format!("{token}\r\n"), format!("{token}\0"));
    let variants: [(&str, u8, &[&str]); 7] = [
        ("a password without the user name flag", 0x42, &["a", &token]),
        ("an empty user name", 0xC2, &["a", "", &token]),
        ("a token with a line break", 0xC2, &["a", "x", &from_file]),
        ("a token with a NUL", 0xC2, &["a", "x", &from_c]),
        ("a token, no client id and no clean session", 0xC0, &["", "x", &token]),
        ("will QoS and retain without a will", 0xEA, &["a", USER, PASSWORD]),
        ("a will with an empty topic", 0xC6, &["a", "", "", USER, PASSWORD]),
    ];
    for (variant, flags, fields) in variants {
        let connect = MqttClient::connect_packet(V3_1_1, flags, fields);
        let mut client = MqttClient::connect_with_bytes(gateway.listener_addr("mqtt"), &connect).await.expect(variant);
        assert_eq!(client.subscribe("notification2/pumps", 1).await, 1, "{variant}");
        client.disconnect().await;
    }
}

#[tokio::test]
async fn incomplete_credentials_are_refused_with_the_reason() {
    let gateway = Gateway::start().await;
    let logins: [(u8, &[&str], &str); 3] = [
        (0x02, &["a"], "no user name, password or certificate"),
        (0x42, &["a", PASSWORD], "no user name, and its password is not a token"),
        (0x82, &["a", USER], "a user name but no password"),
    ];
    for (flags, fields, reason) in logins {
        let connect = MqttClient::connect_packet(V3_1_1, flags, fields);
        assert_eq!(
            MqttClient::connect_with_bytes(gateway.listener_addr("mqtt"), &connect).await.err(),
            Some(4),
            "{reason}"
        );
        wait_for_log(&gateway, reason).await;
    }
    assert!(!gateway.stderr().contains(PASSWORD));
}

#[tokio::test]
async fn a_malformed_first_packet_is_closed_at_once_and_logged() {
    // The login timeout must not be what closes the connections.
    let gateway = Gateway::with_config("[limits]\nrequest_seconds = 3600").await;
    let connect = |flags, fields: &[&str]| MqttClient::connect_packet(V3_1_1, flags, fields);
    for (packet, reason) in [
        (b"\x10\x00".to_vec(), "too short for the protocol name"),
        (b"\x10\x06\x00\x04MQTT".to_vec(), "too short for the protocol level"),
        (connect(0xC2, &["a", USER]), "too short for the password"),
        (connect(0x02, &["a", "b"]), "3 bytes more than its flags announce"),
        (connect(0x03, &["a"]), "has a reserved flag set"),
        (connect(0x02, &["a\0"]), "client id contains a NUL character"),
        (b"\x10\x0d\x00\x04MQTT\x04\x02\x00\x3c\x00\x01\xff".to_vec(), "client id is not UTF-8"),
        (connect(0x06, &["a", "s/#", ""]), "will topic has a wildcard"),
        (connect(0x1E, &["a", "s/us", ""]), "will has QoS 3"),
        (b"\x10\xff\xff\x7f".to_vec(), "at most 81920 are allowed"),
        (b"\xc0\x00".to_vec(), "the first packet is not a CONNECT"),
        (b"\x16\x03\x01\x02\x00".to_vec(), "the client started a TLS handshake"),
        (b"GET /mqtt HTTP/1.1\r\n".to_vec(), "the client sent HTTP"),
    ] {
        let mut client = MqttClient::open_socket(gateway.listener_addr("mqtt")).await;
        client.send_bytes(&packet).await;
        assert_eq!(client.next().await, None, "{reason}");
        wait_for_log(&gateway, reason).await;
    }
}

#[tokio::test]
async fn an_unfinished_connect_is_logged_but_a_health_check_is_not() {
    let gateway = Gateway::with_config("[limits]\nrequest_seconds = 1").await;
    let addr = gateway.listener_addr("mqtt");
    drop(MqttClient::open_socket(addr).await);
    MqttClient::open_socket(addr).await.send_bytes(b"\x10\x20\x00").await;
    wait_for_log(&gateway, "ended in the middle of its CONNECT").await;
    let mut slow = MqttClient::open_socket(addr).await;
    slow.send_bytes(b"\x10\x20\x00").await;
    wait_for_log(&gateway, "not complete within limits.request_seconds").await;
    assert_eq!(gateway.stderr().matches("an MQTT client was refused").count(), 2);
}

#[tokio::test]
async fn a_failed_tls_handshake_is_logged_with_its_cause() {
    let ca = TestCa::new();
    let gateway = Gateway::with_config(&format!("{}\n[mqtt]\nmqtts_addr = '127.0.0.1:0'", ca.config())).await;
    let addr = gateway.listener_addr("mqtts");
    let mut plain = MqttClient::open_socket(addr).await;
    plain.send_bytes(&MqttClient::connect_packet(V3_1_1, 0xC2, &["a", USER, PASSWORD])).await;
    wait_for_log(&gateway, "the client does not use TLS").await;
    assert!(TestCa::new().connect(addr, &[]).await.is_err());
    wait_for_log(&gateway, "check that it trusts the gateway's certificate").await;
}

#[tokio::test]
async fn the_will_of_a_bridge_is_not_counted_as_refused() {
    let gateway = Gateway::start().await;
    let fields = ["bridge", "$SYS/broker/connection/bridge/state", "0", USER, PASSWORD];
    let connect = MqttClient::connect_packet(V3_1_1, 0xC6, &fields);
    let _first = MqttClient::connect_with_bytes(gateway.listener_addr("mqtt"), &connect).await.unwrap();
    // The second connection is accepted once the first one has ended and its will is handled.
    let _second = MqttClient::connect_with_bytes(gateway.listener_addr("mqtt"), &connect).await.unwrap();
    assert_eq!(gateway.metric("tidegate_publications_refused_total").await, 0.0);
}
