//! Consumers whose client id contains characters other than letters and digits. They honour the clean-session flag.

use super::*;
use crate::harness::own_admin;

const TOPIC: &str = "notification2/pumps";

async fn connect_and_subscribe(gateway: &Gateway, id: &str, clean_session: bool) -> MqttClient {
    let connect =
        MqttClient::connect_packet(V3_1_1, if clean_session { 0xC2 } else { 0xC0 }, &[id, own_admin(), PASSWORD]);
    let mut client = MqttClient::connect_with_bytes(gateway.listener_addr("mqtt"), &connect).await.unwrap();
    assert_eq!(client.subscribe(TOPIC, 1).await, 1, "{id:?}");
    client
}

async fn consumer_names(gateway: &Gateway) -> Vec<String> {
    let topic = gateway.get("/tidegate/v1/topics/persistent/pumps").await.expect(200).json();
    let names = topic["consumers"].as_array().unwrap().iter().map(|consumer| consumer["name"].as_str().unwrap());
    let mut names: Vec<_> = names.map(str::to_owned).collect();
    names.sort();
    names
}

pub(super) async fn wait_for_consumers(gateway: &Gateway, expected: &[&str]) {
    eventually("the other consumers are removed", async || (consumer_names(gateway).await == expected).then_some(()))
        .await;
}

#[tokio::test]
async fn default_client_ids_consume_and_leave_no_consumer() {
    let (gateway, device) = set_up_topic(Gateway::shared().await).await;
    let mut clients = Vec::new();
    for id in ["me", "mqttjs_ab12cd34", "auto-1234", "dash-1", "", "", "mosqsub|17-box", "paho/k\u{fc}che\n~"] {
        clients.push(connect_and_subscribe(&gateway, id, true).await);
    }
    gateway.measure(&device, "t", 1).await;
    for client in &mut clients {
        assert_eq!(client.receive().await.json()["type"], "t");
    }
    let names = consumer_names(&gateway).await;
    assert!(names.iter().any(|name| name.starts_with("paho_k_che__~")), "{names:?}");

    // An unacknowledged message does not prevent their removal.
    gateway.measure(&device, "u", 2).await;
    let mut unsubscribing = clients.pop().unwrap();
    unsubscribing.message().await;
    unsubscribing.unsubscribe(TOPIC).await;
    let mut disconnecting = clients.pop().unwrap();
    disconnecting.message().await;
    disconnecting.disconnect().await;
    drop(clients);
    wait_for_consumers(&gateway, &["me"]).await;
    assert_eq!(
        connect_and_subscribe(&gateway, "dash-1", true).await.subscribe(TOPIC, 1).await,
        1,
        "no old message comes first"
    );
}

#[tokio::test]
async fn a_crash_leaves_no_consumer_of_a_clean_session() {
    let (mut gateway, device) = set_up_topic(Gateway::start().await).await;
    let _clients = [
        connect_and_subscribe(&gateway, "me", true).await,
        connect_and_subscribe(&gateway, "dash-1", false).await,
        connect_and_subscribe(&gateway, "mqttjs_ab12cd34", true).await,
    ];
    gateway.measure(&device, "t", 1).await;
    assert_eq!(consumer_names(&gateway).await.len(), 3);
    gateway.kill9();
    gateway.start_process().await;
    assert_eq!(consumer_names(&gateway).await, ["dash-1", "me"]);
    assert_eq!(connect_and_subscribe(&gateway, "dash-1", false).await.receive().await.json()["type"], "t");
}

#[tokio::test]
async fn a_persistent_session_lasts_until_a_clean_one_or_its_removal() {
    let (gateway, device) = set_up_topic(Gateway::start().await).await;
    for id in ["me", "dash-1", "d:box.local@2"] {
        connect_and_subscribe(&gateway, id, false).await.disconnect().await;
    }
    gateway.measure(&device, "t", 1).await;
    gateway.wait_for_backlog("pumps", "dash-1", 1).await;

    let mut clean = connect_and_subscribe(&gateway, "dash-1", true).await;
    gateway.measure(&device, "u", 2).await;
    assert_eq!(clean.receive().await.json()["type"], "u");
    clean.disconnect().await;
    let (removed, _, stderr) = gateway.run(&["consumer", "--queue", "pumps", "delete", "d:box.local@2"], "");
    assert!(removed, "{stderr}");
    wait_for_consumers(&gateway, &["me"]).await;

    for id in ["dash~1", "my dashboard", &"-".repeat(256)] {
        let connect = MqttClient::connect_packet(V3_1_1, 0xC0, &[id, USER, PASSWORD]);
        let mut client = MqttClient::connect_with_bytes(gateway.listener_addr("mqtt"), &connect).await.unwrap();
        assert_eq!(client.subscribe(TOPIC, 1).await, 0x80, "{id}");
    }
    wait_for_log(&gateway, "at most 255 letters, digits and - _ . : @").await;
}
