//! The MQTT server: authentication, protocol rules, and Notifications 2.0 consumers.

mod certificates;
mod client_ids;
mod logins;
mod manners;
mod version_3_1;

use std::fs;

use flowsdk::mqtt_serde::control_packet::MqttPacket;
use flowsdk::mqtt_serde::mqttv3::connect::MqttConnect;
use flowsdk::mqtt_serde::mqttv3::pingreq::MqttPingReq;
use tokio::net::TcpStream;
use tokio_tungstenite::client_async;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;

use crate::harness::{Authority, Gateway, Mqtt, PASSWORD, USER, eventually, forwarded};

/// Protocol names and levels.
const V3_1: (&str, u8) = ("MQIsdp", 3);
const V3_1_1: (&str, u8) = ("MQTT", 4);

async fn logged(gateway: &Gateway, text: &str) {
    eventually(text, async || gateway.stderr().contains(text).then_some(())).await;
}

/// Starts a gateway with a device whose measurements go to the topic `pumps`.
async fn pumps() -> (Gateway, String) {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&forwarded("pumps", &device)).await;
    (gateway, device)
}

async fn user(gateway: &Gateway, id: &str) -> Mqtt {
    Mqtt::connect(gateway.listener("mqtt"), id, USER, PASSWORD).await.unwrap()
}

#[tokio::test]
async fn who_is_refused_learns_why_as_mqtt_says_it() {
    let gateway = Gateway::start().await;
    let addr = gateway.listener("mqtt");
    assert_eq!(Mqtt::connect(addr, "me", USER, "wrong").await.err(), Some(4));
    assert_eq!(Mqtt::connect_as(addr, &MqttConnect::new("me".into(), 0, true)).await.err(), Some(4), "no credentials");
    let no_id = Mqtt::connect_packet(V3_1_1, 0xC0, &["", USER, PASSWORD]);
    assert_eq!(Mqtt::connect_with_bytes(addr, &no_id).await.err(), Some(2));
    eventually("the reason is logged", async || {
        gateway.stderr().contains("no such user, a wrong password").then_some(())
    })
    .await;

    // Level 5 is MQTT 5. A Mosquitto bridge sends level 4 with the highest bit set.
    let connect = |level: u8| {
        let mut connect = b"\x10\x24\x00\x04MQTT\x04\xc2\x00\x3c\x00\x03br1\x00\x0aedge/admin\x00".to_vec();
        connect[8] = level;
        connect.push(u8::try_from(PASSWORD.len()).unwrap());
        connect.extend(PASSWORD.bytes());
        connect[1] = u8::try_from(connect.len() - 2).unwrap();
        connect
    };
    for (level, code) in [(0x84, 0), (4, 0), (5, 1), (6, 1)] {
        let mut stream = TcpStream::connect(addr).await.unwrap();
        tokio::io::AsyncWriteExt::write_all(&mut stream, &connect(level)).await.unwrap();
        let mut answer = [0; 4];
        tokio::io::AsyncReadExt::read_exact(&mut stream, &mut answer).await.unwrap();
        assert_eq!(answer, [0x20, 2, 0, code], "level {level}");
    }
    eventually("the reason is logged", async || gateway.stderr().contains("use MQTT 3.1.1").then_some(())).await;
}

#[tokio::test]
async fn a_user_is_a_durable_consumer_under_its_client_id() {
    let (mut gateway, device) = pumps().await;
    let mut client = user(&gateway, "me").await;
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
    let refused = user(&gateway, "me").await.subscribe("notification2/pumps", 1).await;
    assert_eq!(refused, 0x80, "the consumer is connected");
    consumer.close().await;
    let mut client = user(&gateway, "me").await;
    eventually("the previous connection is released", async || {
        (client.subscribe("notification2/pumps", 1).await == 1).then_some(())
    })
    .await;
    assert_eq!(client.receive().await.json()["type"], "v");
}

#[tokio::test]
async fn what_a_client_cannot_have_is_not_granted_and_the_log_says_why() {
    let (gateway, _) = pumps().await;
    gateway.add_user("edge", "reader", "ROLE_MEASUREMENT_READ").await;
    let addr = gateway.listener("mqtt");
    let mut reader = Mqtt::connect(addr, "me", "edge/reader", PASSWORD).await.unwrap();
    assert_eq!(reader.subscribe("notification2/pumps", 1).await, 0x80);
    let mut client = user(&gateway, "mosq-1").await;
    for filter in ["notification2/#", "notification2/a b", "pumps", "#", "/tt/s/#"] {
        assert_eq!(client.subscribe(filter, 1).await, 0x80, "{filter}");
    }
    let token = gateway.token("pumps", "billing").await;
    let mut consumer = Mqtt::connect(addr, "any-id", "", &token).await.unwrap();
    assert_eq!(consumer.subscribe("notification2/other", 1).await, 0x80);
    assert_eq!(consumer.subscribe("notification2/pumps", 1).await, 1);
    for reason in
        ["ROLE_NOTIFICATION_2_ADMIN", "without wildcards", "need an MQTT token", "for notification2/pumps alone"]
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
async fn the_same_client_takes_over_and_another_one_is_refused() {
    let (gateway, device) = pumps().await;
    let (addr, token) = (gateway.listener("mqtt"), gateway.token("pumps", "billing").await);
    let mut first = Mqtt::connect(addr, "one", "", &token).await.unwrap();
    assert_eq!(first.subscribe("notification2/pumps", 1).await, 1);
    gateway.measure(&device, "t", 1).await;
    first.message().await;
    assert_eq!(Mqtt::connect(addr, "two", "", &token).await.err(), Some(5));
    assert_eq!(gateway.consumer_with(&token).await.err(), Some(409));

    let mut second = Mqtt::connect(addr, "one", "", &token).await.unwrap();
    assert_eq!(first.next().await, None);
    assert_eq!(second.subscribe("notification2/pumps", 1).await, 1);
    assert_eq!(second.receive().await.json()["type"], "t", "the unacknowledged message is redelivered");

    let mut device = user(&gateway, "d:pump1").await;
    let _other = user(&gateway, "d:pump2").await;
    let mut again = user(&gateway, "pump1").await;
    assert_eq!(device.next().await, None, "both client ids name the same device");
    assert_eq!(again.subscribe("s/ds", 1).await, 1);
}

#[tokio::test]
async fn who_shares_a_consumer_and_never_subscribes_holds_nobody_up() {
    let (gateway, device) = pumps().await;
    let (addr, token) = (gateway.listener("mqtt"), &gateway.shared_token("pumps", "team").await);
    let _idle = Mqtt::connect(addr, "idle", "", token).await.unwrap();
    let mut busy = Mqtt::connect(addr, "busy", "", token).await.unwrap();
    assert_eq!(busy.subscribe("notification2/pumps", 1).await, 1);
    for value in 0..3 {
        gateway.measure(&device, "t", value).await;
        busy.receive().await;
    }
}

#[tokio::test]
async fn without_acknowledgements_what_is_sent_counts_as_delivered() {
    let (gateway, device) = pumps().await;
    let mut client = user(&gateway, "me").await;
    assert_eq!(client.subscribe("notification2/pumps", 0).await, 0);
    gateway.measure(&device, "t", 1).await;
    assert_eq!(client.message().await.message_id, None);
    gateway.owes("pumps", "me", 0).await;

    // After UNSUBSCRIBE, the consumer still exists and its backlog grows.
    client.unsubscribe("notification2/pumps").await;
    gateway.measure(&device, "u", 2).await;
    gateway.owes("pumps", "me", 1).await;
    assert_eq!(client.subscribe("notification2/pumps", 1).await, 1);
    assert_eq!(client.receive().await.json()["type"], "u");

    // Removing the consumer through the REST API disconnects the client.
    gateway.delete("/service/messaging-management/tenants/edge/namespaces/relnotif/topics/pumps/types/persistent/subscribers/me").await;
    assert_eq!(client.next().await, None);
}

// As with a token, a disconnected client misses the messages of a non-persistent topic.
#[tokio::test]
async fn a_user_gets_the_messages_of_non_persistent_subscriptions_too() {
    let (gateway, device) = pumps().await;
    let mut passing = forwarded("live", &device);
    passing["nonPersistent"] = true.into();
    gateway.subscribe(&passing).await;
    let mut client = user(&gateway, "me").await;
    assert_eq!(client.subscribe("notification2/live", 1).await, 1);
    gateway.measure(&device, "t", 1).await;
    assert_eq!(client.receive().await.json()["type"], "t");
    assert_eq!(
        gateway.get("/tidegate/v1/topics/non-persistent/live").await.expect(200).json()["consumers"][0]["name"],
        "me"
    );
    client.unsubscribe("notification2/live").await;

    // If both kinds of topic have the name, the persistent one is used.
    gateway.subscribe(&forwarded("live", &device)).await;
    assert_eq!(client.subscribe("notification2/live", 1).await, 1);
    gateway.measure(&device, "u", 2).await;
    client.message().await;
    gateway.owes("live", "me", 1).await;
}

#[tokio::test]
async fn silent_and_rude_clients_are_disconnected() {
    let gateway = Gateway::setup().config("[limits]\nrequest_seconds = 1").start().await;
    let addr = gateway.listener("mqtt");
    let mut connect = MqttConnect::new("me".into(), 1, true);
    (connect.username, connect.password) = (Some(USER.into()), Some(PASSWORD.into()));
    let mut client = Mqtt::connect_as(addr, &connect).await.unwrap();
    client.send(&MqttPingReq::new()).await;
    assert!(matches!(client.next().await, Some(MqttPacket::PingResp3(_))));
    assert_eq!(client.next().await, None, "the keep-alive time has passed");
    for rude in [&b"\x00\x00"[..], b"\x10\x00", b"\x30\x03\x00\x01#", b"\x82\x02\x00\x00", b"\x20\x02\x00\x00"] {
        let mut client = user(&gateway, "me").await;
        client.send_bytes(rude).await;
        assert_eq!(client.next().await, None, "{rude:?}");
    }
    let mut stream = TcpStream::connect(addr).await.unwrap();
    let read = tokio::io::AsyncReadExt::read(&mut stream, &mut [0]).await;
    assert!(matches!(read, Ok(0) | Err(_)), "a connection without CONNECT times out");
}

#[tokio::test]
async fn mqtt_is_spoken_over_tls_and_over_websockets() {
    let authority = Authority::new();
    let config = format!("{}\n[mqtt]\nmqtts_addr = '127.0.0.1:0'", authority.config());
    let gateway = Gateway::with(&config).await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&forwarded("pumps", &device)).await;
    let mut connect = MqttConnect::new("tls".into(), 0, true);
    (connect.username, connect.password) = (Some(USER.into()), Some(PASSWORD.into()));
    let stream = authority.connect(gateway.listener("mqtts"), &[]).await.unwrap();
    let mut client = Mqtt::over(Box::new(stream), &connect).await.unwrap();
    assert_eq!(client.subscribe("notification2/pumps", 1).await, 1);
    gateway.measure(&device, "t", 1).await;
    assert_eq!(client.receive().await.json()["type"], "t");

    for (offered, taken) in [(Some("mqtt"), Some("mqtt")), (Some("mqttv3.1, mqtt"), Some("mqtt")), (None, None)] {
        let mut request = format!("ws://{}/mqtt", gateway.addr).into_client_request().unwrap();
        if let Some(offered) = offered {
            request.headers_mut().insert("Sec-WebSocket-Protocol", offered.parse().unwrap());
        }
        let stream = TcpStream::connect(gateway.addr).await.unwrap();
        let (mut socket, answer) = client_async(request, stream).await.unwrap();
        let protocol = answer.headers().get("Sec-WebSocket-Protocol").map(|value| value.to_str().unwrap());
        assert_eq!(protocol, taken);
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
async fn mqtt_is_served_only_where_it_is_wanted() {
    let gateway = Gateway::start().await;
    let ready = fs::read_to_string(gateway.path("ready.json")).unwrap();
    assert!(ready.contains(r#""mqtt":"127."#), "{ready}");
    let serve = |arguments: &'static [&str]| {
        let gateway = &gateway;
        async move {
            let all = [&["serve", "--data", "other", "--http", "127.0.0.1:0"], arguments].concat();
            let (succeeded, _, said) = gateway.command(&all, &[], "other").await;
            assert!(!succeeded);
            said
        }
    };
    let said = serve(&["--mqtt", "0.0.0.0:0"]).await;
    assert!(
        said.contains("plain MQTT exposes passwords to the network") && said.contains("mqtt.allow_plain"),
        "{said}"
    );
    let said = serve(&["--mqtts", "127.0.0.1:0"]).await;
    assert!(said.contains("http.tls_cert must name a PEM file, since mqtt.mqtts_addr is 127.0.0.1:0"), "{said}");
    let taken: &'static str = format!("--mqtt={}", gateway.listener("mqtt")).leak();
    let said = serve(Box::leak(Box::new([taken]))).await;
    assert!(said.contains("(mqtt.addr or serve --mqtt)"), "{said}");
}
