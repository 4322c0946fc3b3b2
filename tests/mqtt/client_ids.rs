//! Consumers whose client id contains characters other than letters and digits. They honour the clean-session flag.

use super::*;

const TOPIC: &str = "notification2/pumps";

async fn subscribed(gateway: &Gateway, id: &str, clean_session: bool) -> Mqtt {
    let connect = Mqtt::connect_packet(V3_1_1, if clean_session { 0xC2 } else { 0xC0 }, &[id, USER, PASSWORD]);
    let mut client = Mqtt::connect_with_bytes(gateway.listener("mqtt"), &connect).await.unwrap();
    assert_eq!(client.subscribe(TOPIC, 1).await, 1, "{id:?}");
    client
}

async fn consumers(gateway: &Gateway) -> Vec<String> {
    let topic = gateway.get("/tidegate/v1/topics/persistent/pumps").await.expect(200).json();
    let names = topic["consumers"].as_array().unwrap().iter().map(|consumer| consumer["name"].as_str().unwrap());
    let mut names: Vec<_> = names.map(str::to_owned).collect();
    names.sort();
    names
}

async fn only_consumers(gateway: &Gateway, expected: &[&str]) {
    eventually("the other consumers are removed", async || (consumers(gateway).await == expected).then_some(())).await;
}

#[tokio::test]
async fn default_client_ids_consume_and_leave_no_consumer() {
    let (gateway, device) = pumps().await;
    let mut clients = Vec::new();
    for id in ["me", "mqttjs_ab12cd34", "auto-1234", "dash-1", "", "", "mosqsub|17-box", "paho/k\u{fc}che\n~"] {
        clients.push(subscribed(&gateway, id, true).await);
    }
    gateway.measure(&device, "t", 1).await;
    for client in &mut clients {
        assert_eq!(client.receive().await.json()["type"], "t");
    }
    let names = consumers(&gateway).await;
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
    only_consumers(&gateway, &["me"]).await;
    assert_eq!(subscribed(&gateway, "dash-1", true).await.subscribe(TOPIC, 1).await, 1, "no old message comes first");
}

#[tokio::test]
async fn a_crash_leaves_no_consumer_of_a_clean_session() {
    let (mut gateway, device) = pumps().await;
    let _clients = [
        subscribed(&gateway, "me", true).await,
        subscribed(&gateway, "dash-1", false).await,
        subscribed(&gateway, "mqttjs_ab12cd34", true).await,
    ];
    gateway.measure(&device, "t", 1).await;
    assert_eq!(consumers(&gateway).await.len(), 3);
    gateway.kill9();
    gateway.restart_process().await;
    assert_eq!(consumers(&gateway).await, ["dash-1", "me"]);
    assert_eq!(subscribed(&gateway, "dash-1", false).await.receive().await.json()["type"], "t");
}

#[tokio::test]
async fn a_persistent_session_lasts_until_a_clean_one_or_its_removal() {
    let (gateway, device) = pumps().await;
    for id in ["me", "dash-1", "d:box.local@2"] {
        subscribed(&gateway, id, false).await.disconnect().await;
    }
    gateway.measure(&device, "t", 1).await;
    gateway.owes("pumps", "dash-1", 1).await;

    let mut clean = subscribed(&gateway, "dash-1", true).await;
    gateway.measure(&device, "u", 2).await;
    assert_eq!(clean.receive().await.json()["type"], "u");
    clean.disconnect().await;
    let (removed, _, said) = gateway.run(&["consumers", "--topic", "pumps", "remove", "d:box.local@2"], "");
    assert!(removed, "{said}");
    only_consumers(&gateway, &["me"]).await;

    for id in ["dash~1", "my dashboard", &"-".repeat(256)] {
        let connect = Mqtt::connect_packet(V3_1_1, 0xC0, &[id, USER, PASSWORD]);
        let mut client = Mqtt::connect_with_bytes(gateway.listener("mqtt"), &connect).await.unwrap();
        assert_eq!(client.subscribe(TOPIC, 1).await, 0x80, "{id}");
    }
    logged(&gateway, "at most 255 letters, digits and - _ . : @").await;
}
