//! Brokers that refuse messages, or lack features.

use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::{CONFIG, put_bridge, wait_for_bridge, wait_for_text};
use crate::devices::inputs::{connect, publish};
use crate::harness::{BrokerAction, Gateway, MockBroker, PASSWORD, USER, eventually, loopback, with_timeout};

const NOT_AUTHORIZED: u8 = 0x87;
const TOPIC_NAME_INVALID: u8 = 0x90;
const QUOTA_EXCEEDED: u8 = 0x97;

#[tokio::test]
async fn other_broker_costs_only_the_messages_that_it_never_accepts() {
    let gateway = Gateway::with_config(CONFIG).await;
    tokio::join!(stated_refusals(&gateway), closed_connections(&gateway), loops(&gateway));
    let status = gateway.get("/tidegate/v1/status").await.expect(200).text();
    assert!(
        status.contains("bridge closing lost 1 message at ") && status.contains("leads back to this gateway"),
        "{status}"
    );
    assert_eq!(gateway.metric("tidegate_bridge_messages_dropped_total").await, 3.0);
    denials(&gateway).await;
}

async fn denials(gateway: &Gateway) {
    let broker = MockBroker::start().await;
    broker.set_default(BrokerAction::Refuse(NOT_AUTHORIZED));
    broker.set_forbidden_action(BrokerAction::Refuse(NOT_AUTHORIZED));
    let bridge = json!({"uri": format!("mqtt://{}", broker.addr), "out": ["#"], "localPrefix": "acl/"});
    put_bridge(gateway, "denying", &bridge).await.expect(201);
    let mut device = connect(gateway, "").await;
    for topic in ["acl/forbidden/x", "acl/c", "acl/c"] {
        publish(&mut device, topic, "1").await;
    }
    wait_for_text(gateway, "denying", "error", "does not accept").await;
    wait_for_bridge(gateway, "denying", json!({"queued": 3, "dropped": 0})).await;
    broker.set_default(BrokerAction::Ack);
    wait_for_bridge(gateway, "denying", json!({"queued": 0, "sent": 2, "dropped": 1})).await;
    // The topic is now known to be forbidden, so its messages no longer wait.
    publish(&mut device, "acl/forbidden/x", "2").await;
    wait_for_bridge(gateway, "denying", json!({"queued": 0, "dropped": 2, "error": null})).await;
    wait_for_text(gateway, "denying", "lastDrop", "NotAuthorized").await;
}

async fn stated_refusals(gateway: &Gateway) {
    // At most QoS 1, no retained messages, and packets of 200 bytes.
    let mut broker = MockBroker::bind(loopback(), None, vec![0x24, 1, 0x25, 0, 0x27, 0, 0, 0, 200]).await;
    broker.script([BrokerAction::Refuse(TOPIC_NAME_INVALID)]);
    broker.set_default(BrokerAction::Refuse(QUOTA_EXCEEDED));
    put_bridge(gateway, "stating", &json!({"uri": format!("mqtt://{}", broker.addr), "out": ["a"]})).await.expect(201);
    let mut device = connect(gateway, "").await;
    publish(&mut device, "a", "1").await;
    wait_for_text(gateway, "stating", "lastDrop", "TopicNameInvalid").await;
    publish(&mut device, "a", "2".repeat(200)).await;
    wait_for_text(gateway, "stating", "lastDrop", "too long").await;
    device.publish("a", 2, "3").await;
    // The last attempt follows the time for which the message is held back.
    assert!(broker.take(5).await[1..].iter().all(|sent| sent.message == 3 && sent.qos == 1));
    broker.set_default(BrokerAction::Ack);
    device.retain("a", "4").await;
    wait_for_bridge(gateway, "stating", json!({"queued": 0, "dropped": 2, "error": null})).await;
    assert!(broker.drain().iter().any(|sent| sent.message == 4 && !sent.retain));
}

async fn closed_connections(gateway: &Gateway) {
    let mut broker = MockBroker::start().await;
    broker.refuse_version_5();
    broker.set_forbidden_action(BrokerAction::Close);
    let bridge = json!({"uri": format!("mqtt://{}", broker.addr), "out": ["forbidden/#", "b"]});
    put_bridge(gateway, "closing", &bridge).await.expect(201);
    let mut device = connect(gateway, "").await;
    for (value, topic) in ["forbidden/x", "b", "b", "b"].into_iter().enumerate() {
        publish(&mut device, topic, value.to_string()).await;
    }
    let expected = json!({"queued": 0, "sent": 3, "dropped": 1, "protocol": "MQTT 3.1.1 with the bridge flag"});
    wait_for_bridge(gateway, "closing", expected).await;
    let accepted: Vec<_> =
        broker.drain().into_iter().filter(|sent| sent.topic == "b").map(|sent| sent.message).collect();
    assert_eq!(accepted, [1, 2, 3]);
}

async fn loops(gateway: &Gateway) {
    let listener = TcpListener::bind(loopback()).await.unwrap();
    let bridge = json!({"uri": format!("mqtt://{}", listener.local_addr().unwrap()), "out": ["x"], "in": ["x"]});
    put_bridge(gateway, "plain", &bridge).await.expect(201);
    for (level, return_code) in [(5, 1), (0x84, 1), (4, 0)] {
        let (mut socket, _) = with_timeout("the bridge connects", listener.accept()).await.unwrap();
        let [_, length] = socket.read_u16().await.unwrap().to_be_bytes();
        let mut connect = vec![0; length.into()];
        socket.read_exact(&mut connect).await.unwrap();
        assert_eq!(connect[6], level);
        socket.write_all(&[0x20, 2, 0, return_code]).await.unwrap();
    }
    let is_logged = async || gateway.stderr().contains("outgoing messages would come back").then_some(());
    eventually("the overlap is refused", is_logged).await;
    super::edit_bridge(gateway, "plain", json!({"enabled": false})).await;

    let uri = format!("mqtt://{}", gateway.listener_addr("mqtt"));
    put_bridge(gateway, "own", &json!({"uri": uri, "user": USER, "password": PASSWORD, "out": ["y"]}))
        .await
        .expect(201);
    wait_for_text(gateway, "own", "error", "leads back to this gateway").await;
}
