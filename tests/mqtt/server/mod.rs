//! The MQTT server: authentication, protocol rules, and Notifications 2.0 consumers.

mod certificates;
mod client_ids;
mod client_limits;
mod logins;
#[cfg(target_os = "linux")]
mod memory;
mod packet_ids;
mod protocol_rules;
mod version_3_1;
mod version_5;

use std::fs;

use flowsdk::mqtt_serde::control_packet::MqttPacket;
use flowsdk::mqtt_serde::mqttv3::connect::MqttConnect;
use flowsdk::mqtt_serde::mqttv3::pingreq::MqttPingReq;
use tokio::net::TcpStream;
use tokio_tungstenite::client_async;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;

use crate::harness::{
    Gateway, Mqtt5Login, MqttClient, PASSWORD, TestCa, USER, eventually, measurement_subscription, own_admin,
    with_timeout,
};

/// Protocol names and levels.
const V3_1: (&str, u8) = ("MQIsdp", 3);
const V3_1_1: (&str, u8) = ("MQTT", 4);

async fn wait_for_log(gateway: &Gateway, text: &str) {
    eventually(text, async || gateway.stderr().contains(text).then_some(())).await;
}

/// Adds a device whose measurements go to the topic `pumps`.
async fn set_up_topic(gateway: Gateway) -> (Gateway, String) {
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("pumps", &device)).await;
    (gateway, device)
}

async fn connect_as_admin(gateway: &Gateway, id: &str) -> MqttClient {
    MqttClient::connect(gateway.listener_addr("mqtt"), id, own_admin(), PASSWORD).await.unwrap()
}

#[tokio::test]
async fn refused_logins_get_the_right_return_code() {
    let gateway = Gateway::start().await;
    let addr = gateway.listener_addr("mqtt");
    assert_eq!(MqttClient::connect(addr, "me", USER, "wrong").await.err(), Some(4));
    assert_eq!(
        MqttClient::connect_as(addr, &MqttConnect::new("me".into(), 0, true)).await.err(),
        Some(4),
        "no credentials"
    );
    let no_id = MqttClient::connect_packet(V3_1_1, 0xC0, &["", USER, PASSWORD]);
    assert_eq!(MqttClient::connect_with_bytes(addr, &no_id).await.err(), Some(2));
    eventually("the reason is logged", async || {
        gateway.stderr().contains("an unknown user, a wrong password").then_some(())
    })
    .await;

    // A Mosquitto bridge sends level 4 with the highest bit set.
    let connect = |level: u8| {
        let mut connect = b"\x10\x24\x00\x04MQTT\x04\xc2\x00\x3c\x00\x03br1\x00\x0aedge/admin\x00".to_vec();
        connect[8] = level;
        connect.push(u8::try_from(PASSWORD.len()).unwrap());
        connect.extend(PASSWORD.bytes());
        connect[1] = u8::try_from(connect.len() - 2).unwrap();
        connect
    };
    for (level, code) in [(0x84, 0), (4, 0), (6, 1)] {
        let mut stream = TcpStream::connect(addr).await.unwrap();
        tokio::io::AsyncWriteExt::write_all(&mut stream, &connect(level)).await.unwrap();
        let mut connack = [0; 4];
        tokio::io::AsyncReadExt::read_exact(&mut stream, &mut connack).await.unwrap();
        assert_eq!(connack, [0x20, 2, 0, code], "level {level}");
    }
    eventually("the reason is logged", async || gateway.stderr().contains("use MQTT 5, 3.1.1 or 3.1").then_some(()))
        .await;
}

#[tokio::test]
async fn client_id_names_a_durable_consumer() {
    let (mut gateway, device) = set_up_topic(Gateway::start().await).await;
    let mut client = connect_as_admin(&gateway, "me").await;
    assert_eq!(client.subscribe("notification2/pumps", 2).await, 1, "QoS 2 is downgraded to 1");
    gateway.measure(&device, "t", 1).await;
    let frame = client.receive().await;
    assert_eq!((frame.description, &*frame.action), (format!("/edge/measurements/{device}"), "CREATE"));
    assert!(frame.headers[0].starts_with("message-id:") && frame.body.contains(r#""type":"t""#));

    // Unacknowledged messages are redelivered. A WebSocket client with the same name is the same consumer.
    gateway.measure(&device, "u", 2).await;
    assert!(String::from_utf8(client.message().await.payload).unwrap().contains(r#""type":"u""#));
    client.disconnect().await;
    gateway.measure(&device, "v", 3).await;
    gateway.restart().await;
    let mut consumer = gateway.consumer("pumps", "me").await;
    assert_eq!(consumer.receive().await.json()["type"], "u");
    let refused = connect_as_admin(&gateway, "me").await.subscribe("notification2/pumps", 1).await;
    assert_eq!(refused, 0x80, "the consumer is connected");
    consumer.close().await;
    let mut client = connect_as_admin(&gateway, "me").await;
    eventually("the previous connection is released", async || {
        (client.subscribe("notification2/pumps", 1).await == 1).then_some(())
    })
    .await;
    assert_eq!(client.receive().await.json()["type"], "v");
}

#[tokio::test]
async fn refused_subscriptions_are_logged_with_a_reason() {
    let (gateway, _) = set_up_topic(Gateway::start().await).await;
    gateway.add_user("edge", "reader", "ROLE_MEASUREMENT_READ").await;
    let addr = gateway.listener_addr("mqtt");
    let mut reader = MqttClient::connect(addr, "me", "edge/reader", PASSWORD).await.unwrap();
    assert_eq!(reader.subscribe("notification2/pumps", 1).await, 0x80);
    for filter in ["pumps", "#"] {
        assert_eq!(reader.subscribe(filter, 1).await, 0x80, "{filter}");
    }
    let mut client = connect_as_admin(&gateway, "mosq-1").await;
    for filter in ["notification2/#", "notification2/a b", "s/us", "/tt/s/#"] {
        assert_eq!(client.subscribe(filter, 1).await, 0x80, "{filter}");
    }
    let token = gateway.token("pumps", "billing").await;
    let mut consumer = MqttClient::connect(addr, "any-id", "", &token).await.unwrap();
    assert_eq!(consumer.subscribe("notification2/other", 1).await, 0x80);
    assert_eq!(consumer.subscribe("notification2/pumps", 1).await, 1);
    for reason in
        ["ROLE_NOTIFICATION_2_ADMIN", "without wildcards", "need an MQTT token", "only valid for notification2/pumps"]
    {
        eventually(reason, async || gateway.stderr().contains(reason).then_some(())).await;
    }
    // A consumer may not publish, except for the state messages of a bridge.
    consumer.publish("$SYS/broker/connection/edge/state", 1, "1").await;
    assert!(matches!(consumer.next().await, Some(MqttPacket::PubAck3(_))));
    consumer.publish("pumps", 1, "1").await;
    assert_eq!(consumer.next().await, None);
}

#[tokio::test]
async fn same_client_id_takes_over_and_others_are_refused() {
    let (gateway, device) = set_up_topic(Gateway::shared().await).await;
    let (addr, token) = (gateway.listener_addr("mqtt"), gateway.token("pumps", "billing").await);
    let mut first = MqttClient::connect(addr, "one", "", &token).await.unwrap();
    assert_eq!(first.subscribe("notification2/pumps", 1).await, 1);
    gateway.measure(&device, "t", 1).await;
    first.message().await;
    assert_eq!(MqttClient::connect(addr, "two", "", &token).await.err(), Some(5));
    assert_eq!(gateway.consumer_with_token(&token).await.err(), Some(409));

    let mut second = MqttClient::connect(addr, "one", "", &token).await.unwrap();
    assert_eq!(first.next().await, None);
    assert_eq!(second.subscribe("notification2/pumps", 1).await, 1);
    assert_eq!(second.receive().await.json()["type"], "t", "the unacknowledged message is redelivered");

    let mut device = connect_as_admin(&gateway, "d:pump1").await;
    let _other = connect_as_admin(&gateway, "d:pump2").await;
    let mut replacement = connect_as_admin(&gateway, "pump1").await;
    assert_eq!(device.next().await, None, "both client ids name the same device");
    let mut others = [connect_as_admin(&gateway, "a:pump1").await, connect_as_admin(&gateway, "b:pump1").await];
    for client in others.iter_mut().chain([&mut replacement]) {
        assert_eq!(client.subscribe("s/ds", 1).await, 1, "ids with other prefixes replace no connection");
    }
}

#[tokio::test]
async fn shared_member_without_subscription_blocks_nothing() {
    let (gateway, device) = set_up_topic(Gateway::shared().await).await;
    let (addr, token) = (gateway.listener_addr("mqtt"), &gateway.shared_token("pumps", "team").await);
    let _idle = MqttClient::connect(addr, "idle", "", token).await.unwrap();
    let mut busy = MqttClient::connect(addr, "busy", "", token).await.unwrap();
    assert_eq!(busy.subscribe("notification2/pumps", 1).await, 1);
    for value in 0..3 {
        gateway.measure(&device, "t", value).await;
        busy.receive().await;
    }
}

#[tokio::test]
async fn qos_0_messages_count_as_acknowledged_when_sent() {
    let (gateway, device) = set_up_topic(Gateway::start().await).await;
    let mut client = connect_as_admin(&gateway, "me").await;
    assert_eq!(client.subscribe("notification2/pumps", 0).await, 0);
    gateway.measure(&device, "t", 1).await;
    assert_eq!(client.message().await.message_id, None);
    gateway.wait_for_backlog("pumps", "me", 0).await;

    // After UNSUBSCRIBE, the consumer still exists and its backlog grows.
    client.unsubscribe("notification2/pumps").await;
    gateway.measure(&device, "u", 2).await;
    gateway.wait_for_backlog("pumps", "me", 1).await;
    assert_eq!(client.subscribe("notification2/pumps", 1).await, 1);
    assert_eq!(client.receive().await.json()["type"], "u");

    // Removing the consumer through the REST API disconnects the client.
    gateway.delete("/service/messaging-management/tenants/edge/namespaces/relnotif/topics/pumps/types/persistent/subscribers/me").await;
    assert_eq!(client.next().await, None);
}

// As with a token, a disconnected client misses the messages of a non-persistent topic.
#[tokio::test]
async fn user_can_consume_non_persistent_topics() {
    let (gateway, device) = set_up_topic(Gateway::shared().await).await;
    let mut non_persistent = measurement_subscription("live", &device);
    non_persistent["nonPersistent"] = true.into();
    gateway.subscribe(&non_persistent).await;
    let mut client = connect_as_admin(&gateway, "me").await;
    assert_eq!(client.subscribe("notification2/live", 1).await, 1);
    gateway.measure(&device, "t", 1).await;
    assert_eq!(client.receive().await.json()["type"], "t");
    assert_eq!(
        gateway.get("/tidegate/v1/topics/non-persistent/live").await.expect(200).json()["consumers"][0]["name"],
        "me"
    );
    client.unsubscribe("notification2/live").await;

    // If both kinds of topic have the name, the persistent one is used.
    gateway.subscribe(&measurement_subscription("live", &device)).await;
    assert_eq!(client.subscribe("notification2/live", 1).await, 1);
    gateway.measure(&device, "u", 2).await;
    client.message().await;
    gateway.wait_for_backlog("live", "me", 1).await;
}

#[tokio::test]
async fn idle_and_malformed_clients_are_disconnected() {
    let gateway = Gateway::builder().config("[limits]\nrequest_seconds = 1").start().await;
    let addr = gateway.listener_addr("mqtt");
    let mut connect = MqttConnect::new("me".into(), 1, true);
    (connect.username, connect.password) = (Some(USER.into()), Some(PASSWORD.into()));
    let mut client = MqttClient::connect_as(addr, &connect).await.unwrap();
    client.send(&MqttPingReq::new()).await;
    assert!(matches!(client.next().await, Some(MqttPacket::PingResp3(_))));
    assert_eq!(client.next().await, None, "the keep-alive time has passed");
    for malformed in [&b"\x00\x00"[..], b"\x10\x00", b"\x30\x03\x00\x01#", b"\x82\x02\x00\x00", b"\x20\x02\x00\x00"] {
        let mut client = connect_as_admin(&gateway, "me").await;
        client.send_bytes(malformed).await;
        assert_eq!(client.next().await, None, "{malformed:?}");
    }
    let mut stream = TcpStream::connect(addr).await.unwrap();
    let read = tokio::io::AsyncReadExt::read(&mut stream, &mut [0]).await;
    assert!(matches!(read, Ok(0) | Err(_)), "a connection without CONNECT times out");
}

#[tokio::test]
async fn mqtt_works_over_tls_and_websockets() {
    let ca = TestCa::new();
    let config = format!("{}\n[mqtt]\nmqtts_addr = '127.0.0.1:0'", ca.config());
    let gateway = Gateway::with_config(&config).await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("pumps", &device)).await;
    let mut connect = MqttConnect::new("tls".into(), 0, true);
    (connect.username, connect.password) = (Some(USER.into()), Some(PASSWORD.into()));
    let stream = ca.connect(gateway.listener_addr("mqtts"), &[]).await.unwrap();
    let mut client = MqttClient::connect_over(Box::new(stream), &connect).await.unwrap();
    assert_eq!(client.subscribe("notification2/pumps", 1).await, 1);
    gateway.measure(&device, "t", 1).await;
    assert_eq!(client.receive().await.json()["type"], "t");

    for (offered, selected) in [(Some("mqtt"), Some("mqtt")), (Some("mqttv3.1, mqtt"), Some("mqtt")), (None, None)] {
        let mut request = format!("ws://{}/mqtt", gateway.addr).into_client_request().unwrap();
        if let Some(offered) = offered {
            request.headers_mut().insert("Sec-WebSocket-Protocol", offered.parse().unwrap());
        }
        let stream = TcpStream::connect(gateway.addr).await.unwrap();
        let (mut socket, response) = client_async(request, stream).await.unwrap();
        let protocol = response.headers().get("Sec-WebSocket-Protocol").map(|value| value.to_str().unwrap());
        assert_eq!(protocol, selected);
        use flowsdk::mqtt_serde::control_packet::MqttControlPacket as _;
        use futures_util::{SinkExt as _, StreamExt as _};
        connect.client_id = "browser".into();
        // A packet may be split across WebSocket messages.
        for piece in connect.to_bytes().unwrap().chunks(20) {
            socket.send(Message::binary(piece.to_vec())).await.unwrap();
        }
        assert_eq!(socket.next().await.unwrap().unwrap(), Message::binary(vec![0x20, 2, 0, 0]));
    }
    gateway.get("/mqtt").await.expect(426);
}

#[tokio::test]
async fn websocket_answers_pings_and_the_closing_handshake() {
    use flowsdk::mqtt_serde::control_packet::MqttControlPacket as _;
    use futures_util::{SinkExt as _, StreamExt as _};

    let gateway = Gateway::shared().await;
    let stream = TcpStream::connect(gateway.addr).await.unwrap();
    let (mut socket, _) = client_async(format!("ws://{}/mqtt", gateway.addr), stream).await.unwrap();
    socket.send(Message::binary(Mqtt5Login::new("browser").0.to_bytes().unwrap())).await.unwrap();
    assert!(with_timeout("CONNACK", socket.next()).await.unwrap().unwrap().is_binary());
    socket.send(Message::Ping("hello".into())).await.unwrap();
    assert_eq!(with_timeout("the pong", socket.next()).await.unwrap().unwrap(), Message::Pong("hello".into()));
    socket.close(None).await.unwrap();
    assert_eq!(with_timeout("the close frame", socket.next()).await.unwrap().unwrap(), Message::Close(None));
}

#[tokio::test]
async fn invalid_listener_settings_stop_startup() {
    let gateway = Gateway::start().await;
    let ready = fs::read_to_string(gateway.path("ready.json")).unwrap();
    assert!(ready.contains(r#""mqtt":"127."#), "{ready}");
    let serve = |arguments: &'static [&str]| {
        let gateway = &gateway;
        async move {
            let all = [&["serve", "--data", "other", "--http", "127.0.0.1:0"], arguments].concat();
            let (succeeded, _, stderr) = gateway.command(&all, &[], "other").await;
            assert!(!succeeded);
            stderr
        }
    };
    let stderr = serve(&["--mqtt", "0.0.0.0:0"]).await;
    assert!(
        stderr.contains("plain MQTT exposes passwords to the network") && stderr.contains("mqtt.allow_plain"),
        "{stderr}"
    );
    let stderr = serve(&["--mqtts", "127.0.0.1:0"]).await;
    assert!(stderr.contains("http.tls_cert must name a PEM file, since mqtt.mqtts_addr is 127.0.0.1:0"), "{stderr}");
    let addr_in_use: &'static str = format!("--mqtt={}", gateway.listener_addr("mqtt")).leak();
    let stderr = serve(Box::leak(Box::new([addr_in_use]))).await;
    assert!(stderr.contains("(mqtt.addr or serve --mqtt)"), "{stderr}");
}
