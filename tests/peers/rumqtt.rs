//! rumqttc over TLS, as a device and as a consumer, and pushes to rumqttd.

use std::fs;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use rumqttc_v4::{AsyncClient, Event, EventLoop, MqttOptions, Packet, Publish, PublishOptions, QoS};
use serde_json::{Value, json};

use super::mosquitto::spawn_shell;
use crate::harness::{
    ChildProcess, Gateway, PASSWORD, TestCa, USER, eventually, measurement_subscription, tenant_subscription, value_of,
    with_timeout,
};

const QOS_LEVELS: [QoS; 3] = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];

async fn subscribe(client: &AsyncClient, events: &mut EventLoop, topic: &str) {
    client.subscribe(topic, QoS::ExactlyOnce).await.unwrap();
    with_timeout("SUBACK", async {
        while !matches!(events.poll().await.unwrap(), Event::Incoming(Packet::SubAck(_))) {}
    })
    .await;
}

async fn next_message(events: &mut EventLoop) -> Publish {
    with_timeout("the next message", async {
        loop {
            if let Event::Incoming(Packet::Publish(message)) = events.poll().await.unwrap() {
                return message;
            }
        }
    })
    .await
}

#[tokio::test]
async fn rumqttc_sends_and_receives_over_tls() {
    const COUNT: usize = 30;
    let ca = Arc::new(TestCa::new());
    let gateway = Gateway::with_config(&format!("{}\n[mqtt]\nmqtts_addr = '127.0.0.1:0'", ca.config())).await;
    gateway.subscribe(&tenant_subscription("pumps", &["measurements"])).await;
    let addr = gateway.listener_addr("mqtts");
    let connect = |id: &str| {
        let mut options = MqttOptions::new(id, (addr.ip().to_string(), addr.port()));
        options.set_credentials(USER, PASSWORD);
        let ca = ca.clone();
        options.set_socket_connector(move |_, _| {
            let ca = ca.clone();
            async move { ca.connect(addr, &[]).await }
        });
        AsyncClient::builder(options).capacity(COUNT).build()
    };
    let (consumer, mut messages) = connect("me");
    subscribe(&consumer, &mut messages, "notification2/pumps").await;
    let (device, mut events) = connect("d:pump1");
    let driver = tokio::spawn(async move { while events.poll().await.is_ok() {} });
    let mut notices = Vec::new();
    for value in 0..COUNT {
        let row = Bytes::from(format!("200,c8y_T,T,{value},C"));
        notices.push(device.publish_tracked("s/us", row, PublishOptions::new(QOS_LEVELS[value % 3])).await.unwrap());
    }
    for notice in notices {
        with_timeout("the acknowledgement", notice.wait_async()).await.unwrap();
    }
    for value in 0..COUNT {
        let message = next_message(&mut messages).await;
        let text = String::from_utf8(message.payload.to_vec()).unwrap();
        let body: Value = serde_json::from_str(text.split_once("\n\n").unwrap().1).unwrap();
        assert_eq!((&*message.topic, &body["c8y_T"]["T"]["value"]), (&b"notification2/pumps"[..], &json!(value)));
    }
    driver.abort();
}

/// Starts rumqttd with listeners for MQTT 3.1.1 and 5, adding `connection_settings` to both.
pub(super) fn start_rumqttd(gateway: &Gateway, addrs: [SocketAddr; 2], connection_settings: &str) -> ChildProcess {
    let mut config = "id = 0\n[router]\nid = 0\nmax_connections = 100\nmax_outgoing_packet_count = 200\n\
                      max_segment_size = 1048576\nmax_segment_count = 10\n"
        .to_owned();
    for (version, addr) in ["v4", "v5"].into_iter().zip(addrs) {
        config += &format!(
            "[{version}.1]\nname = '{version}'\nlisten = '{addr}'\nnext_connection_delay_ms = 1\n\
             [{version}.1.connections]\nconnection_timeout_ms = 60000\nmax_payload_size = 20480\n\
             max_inflight_count = 100\n{connection_settings}\n"
        );
    }
    fs::write(gateway.path("rumqttd.toml"), config).unwrap();
    spawn_shell(gateway, "rumqttd", "rumqttd rumqttd.toml")
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn rumqttd_receives_all_messages_in_order_in_both_versions() {
    const COUNT: u64 = 100;
    let gateway = Gateway::with_config("[push]\nallowed_networks = '127.0.0.0/8'\nretry_seconds = 1\n").await;
    // Each gateway has its own IP address, so these ports are free.
    let (host, ports) = (gateway.addr.ip(), [1884, 1885]);
    let mut broker = start_rumqttd(&gateway, ports.map(|port| (host, port).into()), "auth = { edge = 'p@ss' }");
    for port in ports {
        eventually("the broker listens", async || {
            assert!(broker.exit_status().is_none(), "{}{}", broker.stdout(), broker.stderr());
            tokio::net::TcpStream::connect((host, port)).await.ok()
        })
        .await;
    }
    let mut options = MqttOptions::new("watcher", (host.to_string(), ports[0]));
    options.set_credentials("edge", "p@ss");
    let (watcher, mut messages) = AsyncClient::builder(options).capacity(10).build();
    subscribe(&watcher, &mut messages, "plant/#").await;

    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    let mut topics = Vec::new();
    for (version, port) in ["mqtt3.1.1", "mqtt5.0"].into_iter().zip(ports) {
        for qos in 0..=2 {
            let topic = format!("plant/{version}/{qos}");
            let push = json!({
                "uri": format!("mqtt://edge:p%40ss@{host}:{port}/{topic}"), "mqttVersion": version, "qos": qos,
            });
            let request = json!({"subscription": "Sub1", "subscriber": format!("sub{}", topics.len()), "push": push});
            gateway.post("/tidegate/v1/consumers", &request).await.expect(201);
            topics.push((topic, Vec::new()));
        }
    }
    for value in 1..=COUNT {
        gateway.measure(&device, "t", value).await;
    }
    while topics.iter().any(|(_, values)| values.len() < COUNT as usize) {
        let message = next_message(&mut messages).await;
        let body: Value = serde_json::from_slice(&message.payload).unwrap();
        let (_, values) = topics.iter_mut().find(|(topic, _)| *topic.as_bytes() == *message.topic).unwrap();
        values.push(value_of(&body["body"]));
    }
    for (topic, values) in topics {
        assert_eq!(values, (1..=COUNT).collect::<Vec<_>>(), "{topic}");
    }
}
