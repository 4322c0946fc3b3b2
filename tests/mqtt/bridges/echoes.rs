//! Two-way filters with MQTT 3.1.1, at brokers that honour the bridge flag and at brokers that only accept it.

use std::net::SocketAddr;

use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::{CONFIG, expect_messages, put_bridge, wait_for_bridge, wait_for_text};
use crate::devices::inputs::{connect, publish};
use crate::harness::{Gateway, Mqtt5Client, Mqtt5Login, PASSWORD, loopback};

/// Clears the bridge flag of each CONNECT, so that `broker` sends a bridge's messages back, as EMQX does.
async fn start_flag_remover(broker: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind(loopback()).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        loop {
            let (mut client, _) = listener.accept().await.unwrap();
            let mut server = TcpStream::connect(broker).await.unwrap();
            let mut start = [0; 9];
            client.read_exact(&mut start).await.unwrap();
            assert!(start.ends_with(b"MQTT\x84"), "{start:?}");
            start[8] = 4;
            server.write_all(&start).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await });
        }
    });
    address
}

/// Bridges `NAME/#` in both directions, and returns a local subscriber.
async fn add_bridge(gateway: &Gateway, name: &str, address: SocketAddr, user: &str) -> Mqtt5Client {
    let filter = format!("{name}/#");
    let bridge = json!({
        "uri": format!("mqtt://{address}"), "user": user, "password": PASSWORD, "mqttVersion": "mqtt3.1.1",
        "out": [filter], "in": [filter],
    });
    put_bridge(gateway, name, &bridge).await.expect(201);
    wait_for_bridge(gateway, name, json!({"subscribed": true})).await;
    let mut subscriber = connect(gateway, name).await;
    subscriber.subscribe(&filter, 1).await;
    subscriber
}

/// Another tenant serves as the other broker.
#[tokio::test]
async fn echoes_are_dropped_but_equal_messages_of_others_are_not() {
    let gateway = Gateway::with_config(CONFIG).await;
    let honouring = gateway.listener_addr("mqtt");
    let ignoring = start_flag_remover(honouring).await;
    let user = gateway.tenant("office").await;
    let mut local = connect(&gateway, "local").await;
    let mut remote = Mqtt5Login::new("remote").user(&user, PASSWORD).connect(honouring).await;
    remote.subscribe("#", 1).await;

    for (name, address) in [("honouring", honouring), ("ignoring", ignoring)] {
        let mut lamp = add_bridge(&gateway, name, address, &user).await;
        let topic = format!("{name}/lamp");
        let toggle = format!("{topic} TOGGLE");
        for qos in [0, 1, 2] {
            local.publish(&topic, qos, "TOGGLE").await;
            expect_messages(&mut remote, &[&toggle]).await;
        }
        for payload in ["TOGGLE", "end"] {
            publish(&mut remote, &topic, payload).await;
            remote.receive().await;
        }
        expect_messages(&mut lamp, &[&toggle, &toggle, &toggle, &toggle, &format!("{topic} end")]).await;
        wait_for_bridge(&gateway, name, json!({"received": 2, "dropped": 0, "error": null})).await;
    }

    // Without the permission for its probe, a bridge can only warn.
    gateway.add_user("office", "limited", "").await;
    let filters = json!({"publish": ["limited/#"], "subscribe": ["limited/#"]});
    gateway.put("/tidegate/v1/mqtt/permissions/limited", &filters).user(&user, PASSWORD).await.expect(200);
    add_bridge(&gateway, "limited", ignoring, "office/limited").await;
    for _ in 0..3 {
        publish(&mut local, "limited/lamp", "TOGGLE").await;
    }
    wait_for_text(&gateway, "limited", "error", "seems to send the bridge's messages back").await;
}
