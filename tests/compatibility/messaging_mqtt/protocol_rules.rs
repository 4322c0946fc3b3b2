//! Authentication, unsupported MQTT features, and clients that break the rules.

use std::time::Instant;

use flowsdk::mqtt_serde::control_packet::MqttControlPacket as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_tungstenite::client_async;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;

use super::*;
use crate::harness::{eventually, with_timeout};

#[tokio::test]
async fn token_determines_the_client_identity() {
    let fixture = MqttFixture::start().await;
    let addr = fixture.gateway.listener_addr("mqtt");
    let token = fixture.token("one").await;
    let connect = |id: &str| {
        let mut connect = MqttConnect::new(id.to_owned(), 0, false);
        (connect.username, connect.password) = (Some(String::new()), Some(token.clone().into()));
        connect
    };
    let mut older = MqttClient::connect_as(addr, &connect("a name of its own")).await.unwrap();
    older.subscribe("/tt/s/a", 0).await;
    let mut newer = MqttClient::connect_as(addr, &connect("another name")).await.unwrap();
    assert_eq!(older.next().await, None, "both tokens have the same client id");
    let logs_takeover = |line: &str| line.contains("a newer connection") && line.contains(r#""one""#);
    eventually("the token's id in the log", async || fixture.gateway.stderr().lines().any(logs_takeover).then_some(()))
        .await;
    // Sessions are never resumed, even without the clean-session flag.
    let mut other = fixture.client("two").await;
    publish(&mut other, "/tt/s/a", "1", false).await;
    assert_no_message(&mut newer).await;

    let mut tampered = token.clone();
    tampered.replace_range(token.len() - 4.., "AAAA");
    assert_eq!(MqttClient::connect(addr, "one", "anybody", &tampered).await.err(), Some(4));
    let key = fixture.gateway.api_client("other", &[], &[]).await;
    let rest_token =
        fixture.gateway.request_rest_token(&key, &serde_json::json!({"tenant": "other"})).await.expect(200).text();
    assert_eq!(MqttClient::connect(addr, "one", "anybody", &rest_token).await.err(), Some(4));
    eventually("the reason", async || fixture.gateway.stderr().contains("This is a REST token").then_some(())).await;
}

#[tokio::test]
async fn unauthorized_actions_close_the_connection() {
    let fixture = MqttFixture::start().await;
    let key = fixture.gateway.api_client("narrow", &["s/own/+", "none/#"], &["s/own/#", "none/#"]).await;
    let addr = fixture.gateway.listener_addr("mqtt");
    let mut watcher = fixture.client("watcher").await;
    watcher.subscribe("/tt/s/#", 0).await;
    let token = fixture.gateway.mqtt_token("narrow", &key, "me").await;
    let connect = async || MqttClient::connect(addr, "me", "", &token).await.unwrap();
    for filter in ["/tt/s/other", "/tt/s/#", "tt/s/own/a", "/tt/other/own/a", "#"] {
        let mut client = connect().await;
        client.send(&MqttSubscribe::new(1, vec![SubscriptionTopic { topic_filter: filter.into(), qos: 0 }])).await;
        assert_eq!(client.next().await, None, "{filter} gets no SUBACK");
    }
    for (topic, qos) in
        [("/tt/s/other", 0), ("/tt/s/own/a/b", 1), ("tt/s/own/a", 1), ("/tt/none/a", 1), ("/tt/s/own/a", 2)]
    {
        let mut client = connect().await;
        client.publish(topic, qos, "x").await;
        assert_eq!(client.next().await, None, "{topic} with QoS {qos}");
    }
    let mut client = connect().await;
    client.send_bytes(b"\x30\x0d\x00\x0b/tt/s/own/#").await;
    assert_eq!(client.next().await, None, "clients cannot publish to wildcards");
    assert_no_message(&mut watcher).await;
    let mut client = connect().await;
    assert_eq!(client.subscribe("/tt/none/a", 0).await, 0x80, "there is no such stream");
    publish(&mut client, "/tt/s/own/a", "x", false).await;
    assert_eq!(client.subscribe("/tt/s/own/#", 0).await, 0);
}

#[tokio::test]
async fn connections_end_with_their_api_client() {
    let fixture = MqttFixture::start().await;
    let key = fixture.gateway.api_client("gone", &["s/#"], &["s/#"]).await;
    let connect = async |id| {
        let token = fixture.gateway.mqtt_token("gone", &key, id).await;
        MqttClient::connect(fixture.gateway.listener_addr("mqtt"), id, "", &token).await.unwrap()
    };
    let mut sender = connect("a").await;
    let mut receiver = connect("b").await;
    let mut late = connect("c").await;
    receiver.subscribe("/tt/s/#", 0).await;
    fixture.gateway.delete("/tidegate/v1/api-clients/gone").await.expect(204);
    // Recreating an API client with the same name does not revive its connections.
    fixture.gateway.api_client("gone", &["s/#"], &["s/#"]).await;
    sender.publish("/tt/s/a", 1, "1").await;
    late.send(&MqttSubscribe::new(1, vec![SubscriptionTopic { topic_filter: "/tt/s/#".into(), qos: 0 }])).await;
    publish(&mut fixture.client("other").await, "/tt/s/a", "2", false).await;
    assert_eq!([sender.next().await, late.next().await, receiver.next().await], [None, None, None]);
}

// Mosquitto clients would disconnect on such a topic for as long as it has a latest value.
#[tokio::test]
async fn topics_with_control_characters_are_refused() {
    let fixture = MqttFixture::start().await;
    let token = fixture.token("http").await;
    for char in ['\n', '\t', '\u{7f}', '\u{85}', '\u{fdd0}', '\u{ffff}', '\u{1fffe}'] {
        let key = format!("a{char}");
        let mut client = fixture.client("one").await;
        client.publish(&format!("/tt/s/{key}"), 1, "1").await;
        assert_eq!(client.next().await, None, "{char:?}");
        let path =
            format!("/data/v0/single/tt/s/{}", form_urlencoded::byte_serialize(key.as_bytes()).collect::<String>());
        let refused = fixture.gateway.call("POST", &path).bearer(&token).body("text/plain", "1").await;
        assert!((400..500).contains(&refused.status) && refused.text().contains("control character"), "{refused:?}");
        let record = fixture.gateway.post("/tidegate/v1/streams/s/records", &json!({"key": key, "payload": "1"}));
        record.await.expect_error(422, "control character");
    }
    publish(&mut fixture.client("one").await, "/tt/s/k\u{fc}che \u{1f4a7}", "1", true).await;
}

#[tokio::test]
async fn filter_memory_is_limited_per_client() {
    let fixture = MqttFixture::start().await;
    let mut client = fixture.client("one").await;
    let deep = |number: usize| format!("/tt/s/{number}{}", "/a".repeat(126));
    let mut granted = 0;
    while client.subscribe(&deep(granted), 0).await == 0 {
        granted += 1;
        assert!(granted < 500, "each takes 80 KB");
    }
    assert!(granted > 300, "{granted}");
    // Repeating a filter uses no more memory, however often it requests the latest values.
    let again = MqttSubscribe::new(1, vec![SubscriptionTopic { topic_filter: deep(0), qos: 0 }; 50]);
    client.send_bytes(&again.to_bytes().unwrap().repeat(20)).await;
    for _ in 0..20 {
        assert!(matches!(client.next().await, Some(MqttPacket::SubAck3(ack)) if ack.return_codes == [0; 50]));
    }
    client.unsubscribe(&deep(0)).await;
    assert_eq!(client.subscribe(&deep(granted), 0).await, 0);
}

#[tokio::test]
async fn will_is_ignored() {
    let fixture = MqttFixture::start().await;
    let mut watcher = fixture.client("watcher").await;
    watcher.subscribe("/tt/s/#", 0).await;
    let mut connect = MqttConnect::new("dying".into(), 0, true);
    connect.will = Some(flowsdk::mqtt_serde::mqttv3::connect::Will {
        retain: true,
        qos: 1,
        topic: "/tt/s/dead".into(),
        message: b"x".into(),
    });
    (connect.username, connect.password) = (Some("x".into()), Some(fixture.token("dying").await.into()));
    drop(MqttClient::connect_as(fixture.gateway.listener_addr("mqtt"), &connect).await.unwrap());
    eventually("the disconnect is logged", async || {
        fixture.gateway.stderr().contains("without DISCONNECT").then_some(())
    })
    .await;
    assert_no_message(&mut watcher).await;
}

#[tokio::test]
async fn fast_publisher_is_throttled_without_loss() {
    const MESSAGES: usize = 40;
    let fixture = MqttFixture::from_builder(Gateway::builder()).await;
    let (mut watcher, mut sender) = (fixture.client("watcher").await, fixture.client("sender").await);
    watcher.subscribe("/tt/s/#", 0).await;
    let started = Instant::now();
    for number in 0..MESSAGES {
        sender.publish("/tt/s/a", 0, number.to_string()).await;
    }
    sender.disconnect().await;
    for number in 0..MESSAGES {
        assert_eq!(next_message(&mut watcher).await.1, number.to_string(), "nothing is lost");
    }
    // A burst of ten, then ten per second.
    assert!(started.elapsed().as_secs_f32() > 2.5, "{:?}", started.elapsed());
}

#[tokio::test]
async fn websocket_negotiates_the_mqtt_subprotocol() {
    let fixture = MqttFixture::start().await;
    for offered in ["mqtt", "mqttv3.1, mqtt"] {
        let mut request = format!("ws://{}/mqtt", fixture.gateway.addr).into_client_request().unwrap();
        request.headers_mut().insert("Sec-WebSocket-Protocol", offered.parse().unwrap());
        let stream = TcpStream::connect(fixture.gateway.addr).await.unwrap();
        let (_, response) = client_async(request, stream).await.unwrap();
        assert_eq!(
            (response.status().as_u16(), &response.headers()["Sec-WebSocket-Protocol"]),
            (101, &"mqtt".parse().unwrap())
        );
    }
}

#[tokio::test]
async fn misbehaving_clients_do_not_affect_others() {
    const CONNECTIONS: usize = 10_000;
    let fixture = MqttFixture::start().await;
    let addr = fixture.gateway.listener_addr("mqtt");
    let (mut one, mut other) = (fixture.client("one").await, fixture.client("other").await);
    other.subscribe("/tt/s/good/#", 0).await;
    let mut number = 0;
    let mut assert_others_work = async || {
        number += 1;
        publish(&mut one, "/tt/s/good/a", &number.to_string(), false).await;
        assert_eq!(next_message(&mut other).await.1, number.to_string());
    };
    let token = fixture.token("bad").await;
    let connect = async || MqttClient::connect(addr, "bad", "", &token).await.unwrap();

    for garbage in [&b"\xf0\x00"[..], b"\x82\x00", b"\x30\x03\x00\xff/", b"\x10\x00", &[0xff; 100]] {
        let mut client = connect().await;
        client.send_bytes(garbage).await;
        assert_eq!(client.next().await, None, "{garbage:?}");
        assert_others_work().await;
    }
    // A packet that arrives byte by byte, and one that never ends.
    let mut slow = connect().await;
    for byte in b"\x32\x0f\x00\x09/tt/s/bad\x00\x01xy" {
        slow.send_bytes(&[*byte]).await;
        assert_others_work().await;
    }
    assert!(matches!(slow.next().await, Some(MqttPacket::PubAck3(_))));
    slow.send_bytes(b"\x32\x0f\x00").await;
    assert_others_work().await;

    let mut large = connect().await;
    assert_eq!(slow.next().await, None);
    large.publish_oversized("/tt/s/bad", 1 << 20).await;
    assert_others_work().await;

    let mut many = connect().await;
    for part in 0..5 {
        let topic = |number| SubscriptionTopic { topic_filter: format!("/tt/s/{number}/+/#"), qos: 0 };
        let topics: Vec<_> = (part * 1_000..(part + 1) * 1_000).map(topic).collect();
        many.send(&MqttSubscribe::new(1, topics)).await;
        let Some(MqttPacket::SubAck3(ack)) = many.next().await else { panic!("no SUBACK") };
        assert_eq!(ack.return_codes, [0; 1_000]);
        assert_others_work().await;
    }
    many.publish("/tt/s/4321/a/b", 0, "x").await;
    assert_eq!(next_message(&mut many).await, message("/tt/s/4321/a/b", "x", false));

    for number in 0..CONNECTIONS {
        let mut stream = TcpStream::connect(addr).await.unwrap();
        if number % 2 == 0 {
            let mut connect = MqttConnect::new(String::new(), 0, true);
            (connect.username, connect.password) = (Some(String::new()), Some(token.clone().into()));
            let packet = connect.to_bytes().unwrap();
            stream.write_all(&packet).await.unwrap();
            if number % 4 == 0 {
                with_timeout("CONNACK", stream.read_exact(&mut [0; 4])).await.unwrap();
            }
        }
        if number % 500 == 0 {
            assert_others_work().await;
        }
    }
    assert_others_work().await;
}

#[tokio::test]
async fn deleting_a_stream_disconnects_its_subscribers() {
    let fixture = MqttFixture::start().await;
    fixture.gateway.put("/tidegate/v1/streams/other", &json!({})).await.expect(201);
    let mut quiet = fixture.client("quiet").await;
    let mut unsubscribed = fixture.client("gone").await;
    let mut busy = fixture.client("busy").await;
    quiet.subscribe("/tt/s/a", 0).await;
    unsubscribed.subscribe("/tt/s/a", 0).await;
    unsubscribed.unsubscribe("/tt/s/a").await;
    publish(&mut busy, "/tt/s/b", "1", false).await;
    fixture.gateway.delete("/tidegate/v1/streams/s").await.expect(204);
    assert_eq!(quiet.next().await, None);
    assert_no_message(&mut unsubscribed).await;
    assert_no_message(&mut busy).await;
    let mut again = fixture.client("quiet").await;
    assert_eq!(again.subscribe("/tt/s/a", 0).await, 0x80);
}

#[tokio::test]
async fn latest_values_of_new_topics_are_limited_in_bytes() {
    let fixture =
        MqttFixture::from_builder(Gateway::builder().config(&format!("{HIGH_RATE_LIMIT}latest_bytes = 10000\n"))).await;
    let mut client = fixture.client("one").await;
    let value = "x".repeat(6_000);
    publish(&mut client, "/tt/s/a", &value, true).await;
    let body = json!({"key": "b", "payload": value, "retained": true});
    fixture.gateway.post("/tidegate/v1/streams/s/records", &body).await.expect_error(507, "dsh.latest_bytes");
    for qos in [0, 1] {
        let mut greedy = fixture.client("greedy").await;
        let packet = MqttPublish::new("/tt/s/b".into(), qos, value.clone().into(), (qos > 0).then_some(1), true, false);
        let later = MqttPublish::new("/tt/s/c".into(), 1, b"later".to_vec(), Some(2), false, false);
        greedy.send_bytes(&[packet.to_bytes().unwrap(), later.to_bytes().unwrap()].concat()).await;
        assert_eq!(greedy.next().await, None, "neither message is acknowledged, with QoS {qos}");
    }
    assert!(fixture.gateway.stderr().contains("dsh.latest_bytes"));
    publish(&mut client, "/tt/s/b", &value, false).await;
    publish(&mut client, "/tt/s/a", &value.repeat(2), true).await;
    publish(&mut client, "/tt/s/a", "", true).await;
    publish(&mut client, "/tt/s/b", &value, true).await;
}
