//! The Messaging API with third-party clients: Mosquitto's programs, paho-mqtt, MQTT.js over WebSocket, and rumqttc
//! over TLS.

use std::sync::Arc;

use bytes::Bytes;
use rumqttc_v4::{AsyncClient, Event, EventLoop, MqttOptions, Packet, PublishOptions, QoS};
use serde_json::{Value, json};

use super::client_script::{ClientScript, ScriptTarget};
use super::mosquitto::spawn_shell;
use crate::harness::{Gateway, TestCa, eventually, with_timeout};

/// Starts a gateway whose API client `plant` may publish and subscribe below `tour/` in stream `s`. Also returns the
/// API key.
async fn start_with_api_client(config: &str) -> (Gateway, String) {
    let gateway = Gateway::with_config(config).await;
    gateway.put("/tidegate/v1/streams/s", &json!({})).await.expect(201);
    let key = gateway.api_client("plant", &["s/tour/#"], &["s/tour/#"]).await;
    (gateway, key)
}

/// The messages that each client must receive: a retained one, a normal one, the retained one again after a new
/// subscription, and the empty message that clears it.
fn expected_messages() -> Vec<Value> {
    let message = |topic: &str, payload: &str, retained: bool| json!({"event": "message", "topic": format!("/tt/s/tour/{topic}"), "payload": payload, "retained": retained});
    vec![message("a", "1", false), message("b", "2", false), message("a", "1", true), message("a", "", false)]
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn curl_and_mosquitto_use_the_messaging_api() {
    const LINES: usize = 25;
    let (gateway, key) = start_with_api_client("").await;
    let (http, mqtt) = (gateway.addr, gateway.listener_addr("mqtt"));
    let tokens = format!(
        "token() {{ rest=$(curl -sf http://{http}/auth/v0/token -H 'apikey: {key}' -d '{{\"tenant\":\"plant\"}}') && \
         curl -sf http://{http}/datastreams/v0/mqtt/token -H \"Authorization: Bearer $rest\" -d '{{\"id\":\"'$1'\"}}'; \
         }}; login() {{ echo -h {} -p {} -u any -P $(token $1); }}; ",
        mqtt.ip(),
        mqtt.port()
    );
    let shell = |name: &str, script: &str| {
        // Use a script file, because the command is run with `exec`.
        std::fs::write(gateway.path(name).with_extension("sh"), format!("{tokens}{script}")).unwrap();
        spawn_shell(&gateway, name, &format!("sh {name}.sh"))
    };
    let mut retained = shell("pub", "mosquitto_pub $(login one) -q 1 -r -t /tt/s/tour/kept -m kept");
    assert!(retained.wait().await.success(), "{}", retained.stderr());
    let subscribe = format!("mosquitto_sub $(login two) -q 2 -t '/tt/s/tour/#' -F '%t %r %q %p' -C {}", LINES + 1);
    let mut receiver = shell("sub", &subscribe);
    eventually("the latest value", async || receiver.stdout().contains("/tt/s/tour/kept 1 0 kept").then_some(())).await;
    // More messages than the rate limit allows per second.
    let mut sender = shell("lines", &format!("seq {LINES} | mosquitto_pub $(login one) -l -t /tt/s/tour/lines"));
    assert!(sender.wait().await.success(), "{}", sender.stderr());
    assert!(receiver.wait().await.success(), "{}", receiver.stderr());
    let lines: Vec<_> = (1..=LINES).map(|line| format!("/tt/s/tour/lines 0 0 {line}")).collect();
    assert_eq!(receiver.stdout().lines().skip(1).collect::<Vec<_>>(), lines);

    let mut cleared = shell("clear", "mosquitto_pub $(login one) -q 1 -r -n -t /tt/s/tour/kept");
    assert!(cleared.wait().await.success(), "{}", cleared.stderr());
    let mut late = shell("late", "mosquitto_sub $(login three) -t '/tt/s/tour/#' -W 1");
    late.wait().await;
    assert_eq!(late.stdout(), "");
    let mut forbidden = shell("breach", "mosquitto_pub $(login one) -q 1 -t /tt/s/other -m x");
    assert!(!forbidden.wait().await.success());
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn paho_and_mqtt_js_use_the_messaging_api() {
    let (gateway, key) = start_with_api_client("").await;
    let port = gateway.listener_addr("mqtt").port().to_string();
    for script in ["messaging_paho.py", "messaging_mqtt_js.js"] {
        let token = gateway.mqtt_token("plant", &key, script).await;
        let mut client = ClientScript::run(&ScriptTarget::plain(&gateway), script, &[], &[&port, &token]);
        client.wait_for_success().await;
        assert_eq!(client.events("message"), expected_messages(), "{script}");
        assert_eq!(
            client.events("granted"),
            [json!({"event": "granted", "qos": 0}), json!({"event": "granted", "qos": 0})]
        );
        // The gateway closes the older of two connections, and the one that published to a forbidden topic.
        assert_eq!(client.events("closed").len(), 2, "{script}");
    }
}

async fn next_packet(events: &mut EventLoop) -> Packet {
    with_timeout("the next packet", async {
        loop {
            let event = events.poll().await.unwrap();
            if let Event::Incoming(packet @ (Packet::Publish(_) | Packet::SubAck(_))) = event {
                return packet;
            }
        }
    })
    .await
}

#[tokio::test]
async fn rumqttc_uses_the_messaging_api_over_tls() {
    let ca = Arc::new(TestCa::new());
    let (gateway, key) = start_with_api_client(&format!("{}\n[mqtt]\nmqtts_addr = '127.0.0.1:0'", ca.config())).await;
    let addr = gateway.listener_addr("mqtts");
    let mut options = MqttOptions::new("any", (addr.ip().to_string(), addr.port()));
    options.set_credentials("any", gateway.mqtt_token("plant", &key, "rumqttc").await);
    options.set_socket_connector(move |_, _| {
        let ca = ca.clone();
        async move { ca.connect(addr, &[]).await }
    });
    let (client, mut events) = AsyncClient::builder(options).capacity(10).build();
    let mut seen = Vec::new();
    let publish = async |topic: &str, payload: &'static str, qos, retain| {
        let options = PublishOptions::new(qos).retain(retain);
        client.publish(format!("/tt/s/tour/{topic}"), Bytes::from(payload), options).await.unwrap();
    };
    for step in 0..6 {
        match step {
            0 | 3 => client.subscribe("/tt/s/tour/#", QoS::ExactlyOnce).await.unwrap(),
            1 => publish("a", "1", QoS::AtLeastOnce, true).await,
            2 => publish("b", "2", QoS::AtMostOnce, false).await,
            4 => {}
            _ => publish("a", "", QoS::AtLeastOnce, true).await,
        }
        match next_packet(&mut events).await {
            Packet::Publish(message) => seen.push(json!({
                "event": "message", "topic": String::from_utf8_lossy(&message.topic),
                "payload": String::from_utf8_lossy(&message.payload), "retained": message.retain,
            })),
            other => assert!(matches!(other, Packet::SubAck(_)) && step % 3 == 0),
        }
    }
    assert_eq!(seen, expected_messages());
}
