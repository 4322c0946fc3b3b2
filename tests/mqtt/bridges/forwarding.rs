//! What passes a bridge, and what waits in its queue.

use flowsdk::mqtt_serde::mqttv5::Property;
use flowsdk::mqtt_serde::mqttv5::publish::MqttPublish;
use serde_json::json;

use super::{CONFIG, edit_bridge, expect_messages, get_bridge, put_bridge, wait_for_bridge, wait_for_text};
use crate::delivery::losses::losses;
use crate::devices::inputs::{
    INPUTS, connect, create_input, json_input, publish, reading, wait_for_status, wait_for_values, with_fields,
};
use crate::harness::{Gateway, MockBroker, Mqtt5Login, PASSWORD, eventually, publication};

/// Another tenant serves as the other broker.
#[tokio::test]
async fn retained_messages_catch_up_and_incoming_ones_wait_for_a_full_input() {
    let gateway = Gateway::with_config(CONFIG).await;
    let address = gateway.listener_addr("mqtt");
    let user = gateway.tenant("office").await;
    let mut local = connect(&gateway, "local").await;
    let mut remote = Mqtt5Login::new("remote").user(&user, PASSWORD).connect(address).await;
    local.retain("both/lamp", "new").await;
    remote.retain("site/both/lamp", "outdated").await;
    remote.retain("site/both/mode", "eco").await;
    local.subscribe("both/#", 1).await;
    remote.subscribe("site/up/#", 1).await;
    let bridge = json!({
        "uri": format!("mqtt://{address}"), "user": user, "password": PASSWORD, "remotePrefix": "site/",
        "out": ["up/#", "both/#"], "in": ["down/#", "both/#"], "queueQos0": false,
    });
    put_bridge(&gateway, "office", &bridge).await.expect(201);
    expect_messages(&mut local, &["both/lamp new", "both/mode eco"]).await;

    let properties = vec![Property::UserProperty("unit".to_owned(), "°C".to_owned())];
    local.publish_packet(MqttPublish { properties: properties.clone(), ..publication("up/t", 1, "1") }).await;
    assert_eq!(remote.receive().await.properties, properties);
    remote.publish_packet(MqttPublish { properties: properties.clone(), ..publication("site/both/t", 1, "1") }).await;
    assert_eq!(local.receive().await.properties, properties);

    wait_for_bridge(&gateway, "office", json!({"queued": 0, "received": 2})).await;
    edit_bridge(&gateway, "office", json!({"enabled": false})).await;
    remote.publish_packet(MqttPublish { retain: true, ..publication("site/both/window", 0, "open") }).await;
    edit_bridge(&gateway, "office", json!({"enabled": true})).await;
    // The unchanged retained messages would come first.
    expect_messages(&mut local, &["both/window open"]).await;
    wait_for_bridge(&gateway, "office", json!({"received": 3})).await;

    edit_bridge(&gateway, "office", json!({"enabled": false})).await;
    local.retain("up/state", "offline").await;
    local.publish_packet(MqttPublish { retain: true, ..publication("up/state", 0, "online") }).await;
    local.publish("up/volatile", 0, "missed").await;
    local.retain("up/count", "once").await;
    edit_bridge(&gateway, "office", json!({"enabled": true, "in": ["down/#"]})).await;
    expect_messages(&mut remote, &["site/up/state offline", "site/up/count once", "site/up/state online"]).await;
    wait_for_bridge(&gateway, "office", json!({"dropped": 1})).await;
    assert_eq!(losses(&gateway).await, json!([["office", "disconnected", 1]]));
    assert_eq!(remote.publish("site/both/t", 1, "2").await, 0x10, "the removed filter is still subscribed");

    let input = with_fields(json_input("down/+"), &json!({"quotaBytes": 1024, "onFull": "reject"}));
    create_input(&gateway, "in", &input).await;
    publish(&mut remote, "site/down/bad", "{".repeat(1000)).await;
    wait_for_status(&gateway, "in", &json!({"heldMessages": 1, "waitingMessages": 0})).await;
    publish(&mut remote, "site/down/pump", reading(7)).await;
    wait_for_text(&gateway, "office", "error", "wait at the other broker").await;
    publish(&mut local, "up/t", "passes").await;
    expect_messages(&mut remote, &["site/up/t passes"]).await;
    // The new connection gets the message only if the old one has not acknowledged it.
    edit_bridge(&gateway, "office", json!({})).await;
    gateway.delete(&format!("{INPUTS}/in/held")).await.expect(200);
    assert_eq!(wait_for_values(&gateway, "pump", 1).await, [7]);

    let client_id = get_bridge(&gateway, "office").await["status"]["clientId"].take();
    let session = format!("/tidegate/v1/mqtt/sessions/{}", client_id.as_str().unwrap());
    gateway.delete(&session).user(&user, PASSWORD).await.expect(204);
    wait_for_text(&gateway, "office", "lastDrop", "has lost the bridge's session").await;
    assert_eq!(losses(&gateway).await[0], json!(["office", "remote-session-lost", 1]));
    // The other broker may have lost its retained messages too.
    while remote.receive().await.payload != b"once" {}
}

#[tokio::test]
async fn backlog_outlasts_session_limits_restarts_and_edits_but_commands_do_not() {
    let mut gateway = Gateway::with_config(&format!("{CONFIG}[mqtt]\nsession_seconds = 1\nqueue_seconds = 1")).await;
    let mut broker = MockBroker::start().await;
    let offline = json!({"uri": format!("mqtt://{}", broker.addr), "enabled": false});
    // A filter with `maxQos` 0 does not keep the other filters from queueing QoS 0 messages.
    let uptime = json!({"filter": "uptime", "direction": "out", "maxQos": 0});
    let main = json!({"out": ["kept", "removed", "set/+"], "topics": [uptime]});
    put_bridge(&gateway, "main", &with_fields(main, &offline)).await.expect(201);
    put_bridge(&gateway, "small", &with_fields(json!({"out": ["big"], "queueBytes": 1024}), &offline))
        .await
        .expect(201);
    let mut device = connect(&gateway, "device").await;
    for _ in 0..3 {
        publish(&mut device, "big", "x".repeat(800)).await;
    }
    wait_for_bridge(&gateway, "small", json!({"queued": 1, "dropped": 2})).await;
    assert!(gateway.get("/tidegate/v1/status").await.expect(200).text().contains("% of queueBytes"));
    device.publish("kept", 2, "1").await;
    publish(&mut device, "removed", "0").await;
    device.publish("uptime", 0, "9").await;
    device.publish("kept", 0, "2").await;
    let is_stored = async || (gateway.metric("tidegate_mqtt_messages_stored_total").await == 6.0).then_some(());
    eventually("the QoS 0 message is stored", is_stored).await;
    wait_for_bridge(&gateway, "main", json!({"queued": 3, "dropped": 1})).await;
    let client_id = get_bridge(&gateway, "main").await["status"]["clientId"].take();
    eventually("the loss is saved", async || {
        let saved = sqlx::query("SELECT 1 FROM loss WHERE count = 2");
        saved.fetch_optional(&mut gateway.database().await).await.unwrap().map(drop)
    })
    .await;
    gateway.kill9();
    gateway.start_process().await;
    assert!(losses(&gateway).await.as_array().unwrap().contains(&json!(["small", "bridge-queue-full", 2])));
    assert!(gateway.get("/tidegate/v1/status").await.expect(200).text().contains("raise its queueBytes"));

    let mut input = json_input("home/+");
    input["decoder"]["settings"]["commands"] = json!({"level": {"topic": "set/{1}", "payload": "{value}"}});
    create_input(&gateway, "lamps", &input).await;
    publish(&mut connect(&gateway, "lamp").await, "home/lamp", r#"{"level":0}"#).await;
    wait_for_status(&gateway, "lamps", &json!({"decoded": 1})).await;
    let set = async |value: u64, timeout: &str| {
        let body = json!({"value": value, "timeout": timeout});
        let command = gateway.put("/tidegate/v1/devices/lamp/values/level", &body).await.expect(202).json();
        format!("/tidegate/v1/devices/lamp/commands/{}", command["id"].as_str().unwrap())
    };
    let cancelled = set(10, "10m").await;
    wait_for_bridge(&gateway, "main", json!({"queued": 4})).await;
    gateway.delete(&cancelled).await.expect(200);
    wait_for_bridge(&gateway, "main", json!({"queued": 3})).await;
    let expired = set(11, "1s").await;
    eventually("the command expires", async || (gateway.get(&expired).await.json()["state"] == "failed").then_some(()))
        .await;
    wait_for_bridge(&gateway, "main", json!({"queued": 3})).await;
    set(3, "10m").await;

    edit_bridge(&gateway, "main", json!({"enabled": true, "out": ["kept", "set/+"], "remotePrefix": "new/"})).await;
    let sent = broker.take(3).await;
    let described: Vec<_> = sent.iter().map(|sent| format!("{} {} {}", sent.topic, sent.qos, sent.message)).collect();
    assert_eq!(described, ["new/kept 2 1", "new/kept 1 2", "new/set/lamp 1 3"]);
    assert_eq!(client_id, sent[0].login.client_id);
    wait_for_text(&gateway, "main", "lastDrop", "no outgoing filter matches").await;
    assert_eq!(losses(&gateway).await[0], json!(["main", "not-forwarded", 1]));
}
