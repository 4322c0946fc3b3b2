//! Authentication, unsupported MQTT features, and clients that break the rules.

use std::time::Instant;

use flowsdk::mqtt_serde::control_packet::MqttControlPacket as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_tungstenite::client_async;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;

use super::*;
use crate::harness::{eventually, in_time};

#[tokio::test]
async fn the_token_alone_says_who_a_client_is() {
    let site = Site::start().await;
    let addr = site.gateway.listener("mqtt");
    let token = site.token("one").await;
    let connect = |id: &str| {
        let mut connect = MqttConnect::new(id.to_owned(), 0, false);
        (connect.username, connect.password) = (Some(String::new()), Some(token.clone().into()));
        connect
    };
    let mut older = Mqtt::connect_as(addr, &connect("a name of its own")).await.unwrap();
    older.subscribe("/tt/s/a", 0).await;
    let mut newer = Mqtt::connect_as(addr, &connect("another name")).await.unwrap();
    assert_eq!(older.next().await, None, "both tokens have the same client id");
    let is_told = |line: &str| line.contains("a newer connection") && line.contains(r#""one""#);
    eventually("the token's id in the log", async || site.gateway.stderr().lines().any(is_told).then_some(())).await;
    // Sessions are never resumed, even without the clean-session flag.
    let mut other = site.client("two").await;
    publish(&mut other, "/tt/s/a", "1", false).await;
    hears_nothing(&mut newer).await;

    let mut wrong = token.clone();
    wrong.replace_range(token.len() - 4.., "AAAA");
    assert_eq!(Mqtt::connect(addr, "one", "anybody", &wrong).await.err(), Some(4));
    let key = site.gateway.api_client("other", &[], &[]).await;
    let rest = site.gateway.ask_rest_token(&key, &serde_json::json!({"tenant": "other"})).await.expect(200).text();
    assert_eq!(Mqtt::connect(addr, "one", "anybody", &rest).await.err(), Some(4));
    eventually("the reason", async || site.gateway.stderr().contains("This is a REST token").then_some(())).await;
}

#[tokio::test]
async fn who_does_what_its_token_does_not_allow_is_disconnected() {
    let site = Site::start().await;
    let key = site.gateway.api_client("narrow", &["s/own/+", "none/#"], &["s/own/#", "none/#"]).await;
    let addr = site.gateway.listener("mqtt");
    let mut watcher = site.client("watcher").await;
    watcher.subscribe("/tt/s/#", 0).await;
    let token = site.gateway.mqtt_token("narrow", &key, "me").await;
    let connect = async || Mqtt::connect(addr, "me", "", &token).await.unwrap();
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
    hears_nothing(&mut watcher).await;
    let mut client = connect().await;
    assert_eq!(client.subscribe("/tt/none/a", 0).await, 0x80, "there is no such stream");
    publish(&mut client, "/tt/s/own/a", "x", false).await;
    assert_eq!(client.subscribe("/tt/s/own/#", 0).await, 0);
}

#[tokio::test]
async fn connections_end_with_their_api_client() {
    let site = Site::start().await;
    let key = site.gateway.api_client("gone", &["s/#"], &["s/#"]).await;
    let connect = async |id| {
        let token = site.gateway.mqtt_token("gone", &key, id).await;
        Mqtt::connect(site.gateway.listener("mqtt"), id, "", &token).await.unwrap()
    };
    let (mut sender, mut receiver, mut late) = (connect("a").await, connect("b").await, connect("c").await);
    receiver.subscribe("/tt/s/#", 0).await;
    site.gateway.delete("/tidegate/v1/api-clients/gone").await.expect(204);
    // Recreating an API client with the same name does not revive its connections.
    site.gateway.api_client("gone", &["s/#"], &["s/#"]).await;
    sender.publish("/tt/s/a", 1, "1").await;
    late.send(&MqttSubscribe::new(1, vec![SubscriptionTopic { topic_filter: "/tt/s/#".into(), qos: 0 }])).await;
    publish(&mut site.client("other").await, "/tt/s/a", "2", false).await;
    assert_eq!([sender.next().await, late.next().await, receiver.next().await], [None, None, None]);
}

// Mosquitto clients would disconnect on such a topic for as long as it has a latest value.
#[tokio::test]
async fn a_topic_has_no_character_that_clients_refuse() {
    let site = Site::start().await;
    let token = site.token("http").await;
    for char in ['\n', '\t', '\u{7f}', '\u{85}', '\u{fdd0}', '\u{ffff}', '\u{1fffe}'] {
        let key = format!("a{char}");
        let mut client = site.client("one").await;
        client.publish(&format!("/tt/s/{key}"), 1, "1").await;
        assert_eq!(client.next().await, None, "{char:?}");
        let path =
            format!("/data/v0/single/tt/s/{}", form_urlencoded::byte_serialize(key.as_bytes()).collect::<String>());
        let refused = site.gateway.call("POST", &path).bearer(&token).body("text/plain", "1").await;
        assert!((400..500).contains(&refused.status) && refused.text().contains("control character"), "{refused:?}");
        let record = site.gateway.post("/tidegate/v1/streams/s/records", &json!({"key": key, "payload": "1"}));
        record.await.error(422, "control character");
    }
    publish(&mut site.client("one").await, "/tt/s/k\u{fc}che \u{1f4a7}", "1", true).await;
}

#[tokio::test]
async fn the_filters_of_a_client_have_a_limit_in_memory() {
    let site = Site::start().await;
    let mut client = site.client("one").await;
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
        assert!(matches!(client.next().await, Some(MqttPacket::SubAck3(answer)) if answer.return_codes == [0; 50]));
    }
    client.unsubscribe(&deep(0)).await;
    assert_eq!(client.subscribe(&deep(granted), 0).await, 0);
}

#[tokio::test]
async fn the_will_is_dropped() {
    let site = Site::start().await;
    let mut watcher = site.client("watcher").await;
    watcher.subscribe("/tt/s/#", 0).await;
    let mut connect = MqttConnect::new("dying".into(), 0, true);
    connect.will = Some(flowsdk::mqtt_serde::mqttv3::connect::Will {
        retain: true,
        qos: 1,
        topic: "/tt/s/dead".into(),
        message: b"x".into(),
    });
    (connect.username, connect.password) = (Some("x".into()), Some(site.token("dying").await.into()));
    drop(Mqtt::connect_as(site.gateway.listener("mqtt"), &connect).await.unwrap());
    eventually("the disconnect is logged", async || site.gateway.stderr().contains("without DISCONNECT").then_some(()))
        .await;
    hears_nothing(&mut watcher).await;
}

#[tokio::test]
async fn who_publishes_too_much_is_heard_more_slowly() {
    const MESSAGES: usize = 40;
    let site = Site::of(Gateway::setup()).await;
    let (mut watcher, mut sender) = (site.client("watcher").await, site.client("sender").await);
    watcher.subscribe("/tt/s/#", 0).await;
    let began = Instant::now();
    for number in 0..MESSAGES {
        sender.publish("/tt/s/a", 0, number.to_string()).await;
    }
    sender.disconnect().await;
    for number in 0..MESSAGES {
        assert_eq!(next(&mut watcher).await.1, number.to_string(), "nothing is lost");
    }
    // A burst of ten, then ten per second.
    assert!(began.elapsed().as_secs_f32() > 2.5, "{:?}", began.elapsed());
}

#[tokio::test]
async fn browsers_find_the_subprotocol_that_they_ask_for() {
    let site = Site::start().await;
    for offered in ["mqtt", "mqttv3.1, mqtt"] {
        let mut request = format!("ws://{}/mqtt", site.gateway.addr).into_client_request().unwrap();
        request.headers_mut().insert("Sec-WebSocket-Protocol", offered.parse().unwrap());
        let stream = TcpStream::connect(site.gateway.addr).await.unwrap();
        let (_, answer) = client_async(request, stream).await.unwrap();
        assert_eq!(
            (answer.status().as_u16(), &answer.headers()["Sec-WebSocket-Protocol"]),
            (101, &"mqtt".parse().unwrap())
        );
    }
}

#[tokio::test]
async fn nobody_notices_the_clients_that_misbehave() {
    const CONNECTIONS: usize = 10_000;
    let site = Site::start().await;
    let addr = site.gateway.listener("mqtt");
    let (mut one, mut other) = (site.client("one").await, site.client("other").await);
    other.subscribe("/tt/s/good/#", 0).await;
    let mut number = 0;
    let mut all_is_well = async || {
        number += 1;
        publish(&mut one, "/tt/s/good/a", &number.to_string(), false).await;
        assert_eq!(next(&mut other).await.1, number.to_string());
    };
    let token = site.token("bad").await;
    let connect = async || Mqtt::connect(addr, "bad", "", &token).await.unwrap();

    for garbage in [&b"\xf0\x00"[..], b"\x82\x00", b"\x30\x03\x00\xff/", b"\x10\x00", &[0xff; 100]] {
        let mut client = connect().await;
        client.send_bytes(garbage).await;
        assert_eq!(client.next().await, None, "{garbage:?}");
        all_is_well().await;
    }
    // A packet that arrives byte by byte, and one that never ends.
    let mut slow = connect().await;
    for byte in b"\x32\x0f\x00\x09/tt/s/bad\x00\x01xy" {
        slow.send_bytes(&[*byte]).await;
        all_is_well().await;
    }
    assert!(matches!(slow.next().await, Some(MqttPacket::PubAck3(_))));
    slow.send_bytes(b"\x32\x0f\x00").await;
    all_is_well().await;

    let mut large = connect().await;
    assert_eq!(slow.next().await, None);
    large.publish_too_much("/tt/s/bad", 1 << 20).await;
    all_is_well().await;

    let mut many = connect().await;
    for part in 0..5 {
        let topic = |number| SubscriptionTopic { topic_filter: format!("/tt/s/{number}/+/#"), qos: 0 };
        let topics: Vec<_> = (part * 1_000..(part + 1) * 1_000).map(topic).collect();
        many.send(&MqttSubscribe::new(1, topics)).await;
        let Some(MqttPacket::SubAck3(answer)) = many.next().await else { panic!("no SUBACK") };
        assert_eq!(answer.return_codes, [0; 1_000]);
        all_is_well().await;
    }
    many.publish("/tt/s/4321/a/b", 0, "x").await;
    assert_eq!(next(&mut many).await, message("/tt/s/4321/a/b", "x", false));

    for number in 0..CONNECTIONS {
        let mut stream = TcpStream::connect(addr).await.unwrap();
        if number % 2 == 0 {
            let mut connect = MqttConnect::new(String::new(), 0, true);
            (connect.username, connect.password) = (Some(String::new()), Some(token.clone().into()));
            let packet = connect.to_bytes().unwrap();
            stream.write_all(&packet).await.unwrap();
            if number % 4 == 0 {
                in_time("CONNACK", stream.read_exact(&mut [0; 4])).await.unwrap();
            }
        }
        if number % 500 == 0 {
            all_is_well().await;
        }
    }
    all_is_well().await;
}

#[tokio::test]
async fn who_has_subscribed_to_a_stream_that_is_deleted_is_disconnected() {
    let site = Site::start().await;
    site.gateway.put("/tidegate/v1/streams/other", &json!({})).await.expect(201);
    let (mut quiet, mut gone, mut busy) =
        (site.client("quiet").await, site.client("gone").await, site.client("busy").await);
    quiet.subscribe("/tt/s/a", 0).await;
    gone.subscribe("/tt/s/a", 0).await;
    gone.unsubscribe("/tt/s/a").await;
    publish(&mut busy, "/tt/s/b", "1", false).await;
    site.gateway.delete("/tidegate/v1/streams/s").await.expect(204);
    assert_eq!(quiet.next().await, None);
    hears_nothing(&mut gone).await;
    hears_nothing(&mut busy).await;
    let mut again = site.client("quiet").await;
    assert_eq!(again.subscribe("/tt/s/a", 0).await, 0x80);
}

#[tokio::test]
async fn latest_values_of_new_topics_need_room() {
    let site = Site::of(Gateway::setup().config(&format!("{QUICK}latest_bytes = 10000\n"))).await;
    let mut client = site.client("one").await;
    let value = "x".repeat(6_000);
    publish(&mut client, "/tt/s/a", &value, true).await;
    let body = json!({"key": "b", "payload": value, "retained": true});
    site.gateway.post("/tidegate/v1/streams/s/records", &body).await.error(507, "dsh.latest_bytes");
    for qos in [0, 1] {
        let mut greedy = site.client("greedy").await;
        let packet = MqttPublish::new("/tt/s/b".into(), qos, value.clone().into(), (qos > 0).then_some(1), true, false);
        let later = MqttPublish::new("/tt/s/c".into(), 1, b"later".to_vec(), Some(2), false, false);
        greedy.send_bytes(&[packet.to_bytes().unwrap(), later.to_bytes().unwrap()].concat()).await;
        assert_eq!(greedy.next().await, None, "neither message is acknowledged, with QoS {qos}");
    }
    assert!(site.gateway.stderr().contains("dsh.latest_bytes"));
    publish(&mut client, "/tt/s/b", &value, false).await;
    publish(&mut client, "/tt/s/a", &value.repeat(2), true).await;
    publish(&mut client, "/tt/s/a", "", true).await;
    publish(&mut client, "/tt/s/b", &value, true).await;
}
