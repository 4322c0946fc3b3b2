//! Devices that publish JSON over MQTT. A message has the same effect as the equivalent HTTP request.

mod http_parity;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use flowsdk::mqtt_serde::control_packet::{MqttControlPacket as _, MqttPacket};
use flowsdk::mqtt_serde::mqttv3::connect::{MqttConnect, Will};
use flowsdk::mqtt_serde::mqttv3::publish::MqttPublish;
use flowsdk::mqtt_serde::mqttv3::subscribe::{MqttSubscribe, SubscriptionTopic};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::harness::{
    Gateway, MqttClient, PASSWORD, TIME, eventually, measurement_subscription, own_admin, tenant_subscription,
};

async fn connect_device(gateway: &Gateway, id: &str) -> MqttClient {
    MqttClient::connect(gateway.listener_addr("mqtt"), id, own_admin(), PASSWORD).await.unwrap()
}

/// Publishes JSON and waits until it is acknowledged.
async fn publish_json(client: &mut MqttClient, topic: &str, body: &Value) {
    let id = client.publish(topic, 1, body.to_string()).await;
    match client.next().await {
        Some(MqttPacket::PubAck3(ack)) => assert_eq!(Some(ack.message_id), id),
        other => panic!("expected PUBACK, got {other:?}"),
    }
}

/// The id of a device's managed object.
async fn object_id(gateway: &Gateway, serial: &str) -> String {
    let found = gateway.get(&format!("/identity/externalIds/c8y_Serial/{serial}")).await.expect(200).json();
    found["managedObject"]["id"].as_str().unwrap().to_owned()
}

fn measurement(value: u32) -> Value {
    json!({"type": "t", "time": TIME, "c8y_T": {"T": {"value": value, "unit": "C"}}})
}

#[tokio::test]
async fn json_over_mqtt_matches_the_rest_api() {
    let gateway = Gateway::start().await;
    gateway.subscribe(&tenant_subscription("all", &["measurements", "events", "alarms"])).await;
    let mut consumer = gateway.consumer("all", "me").await;
    let mut client = connect_device(&gateway, "d:pump1").await;
    publish_json(&mut client, "measurement/measurements/create", &measurement(1)).await;
    let id = object_id(&gateway, "pump1").await;
    let created = gateway.get(&format!("/inventory/managedObjects/{id}")).await.expect(200).json();
    assert_eq!((&created["name"], &created["type"]), (&json!("MQTT Device pump1"), &json!("c8y_MQTTDevice")));

    // The source is the connected device regardless of `source`, unless `externalSource` names another one.
    let mut event = json!({"type": "e", "text": "x", "time": TIME, "source": {"id": "1"}});
    publish_json(&mut client, "/event/events/create", &event).await;
    event["externalSource"] = json!({"type": "c8y_Serial", "externalId": "pump1"});
    publish_json(&mut client, "event/events/createBulk", &json!({"events": [event, event]})).await;
    let alarm = json!({"type": "a", "text": "x", "time": TIME, "severity": "MAJOR"});
    publish_json(&mut client, "t/alarm/alarms/create", &alarm).await;
    for (api, kind) in [("measurements", "t"), ("events", "e"), ("events", "e"), ("events", "e"), ("alarms", "a")] {
        let frame = consumer.receive().await;
        assert_eq!(frame.description, format!("/edge/{api}/{id}"));
        assert_eq!(frame.json()["type"], kind);
    }
    let list = async |path: String| gateway.get(&path).await.expect(200).json();
    assert_eq!(list(format!("/alarm/alarms?source={id}")).await["alarms"], json!([]), "the alarm was transient");

    let events = list(format!("/event/events?source={id}")).await["events"].as_array().unwrap().clone();
    let first = events[0]["id"].as_str().unwrap();
    publish_json(&mut client, &format!("event/events/update/{first}"), &json!({"text": "y"})).await;
    assert_eq!(list(format!("/event/events/{first}")).await["text"], "y");
    publish_json(&mut client, &format!("event/events/delete/{first}"), &json!({})).await;
    gateway.get(&format!("/event/events/{first}")).await.expect(404);
    publish_json(&mut client, "inventory/managedObjects/update/pump1", &json!({"name": "pump 1"})).await;
    assert_eq!(list(format!("/inventory/managedObjects/{id}")).await["name"], "pump 1");
    publish_json(&mut client, "inventory/managedObjects/pump1/childDevices/create", &json!({"name": "valve"})).await;
    let children = list(format!("/inventory/managedObjects/{id}/childDevices")).await;
    assert_eq!(children["references"][0]["managedObject"]["name"], "valve");
}

#[tokio::test]
async fn burst_is_stored_and_invalid_messages_are_reported() {
    let gateway = Gateway::shared().await;
    let mut client = connect_device(&gateway, "pump1").await;
    assert_eq!(client.subscribe("error", 0).await, 0);
    publish_json(&mut client, "measurement/measurements/create", &measurement(0)).await;
    let id = object_id(&gateway, "pump1").await;
    gateway.subscribe(&measurement_subscription("pumps", &id)).await;
    let mut consumer = gateway.consumer("pumps", "me").await;
    let mut invalid_id = None;
    for value in 1..=300 {
        let body = if value == 150 { json!({"type": "t"}) } else { measurement(value) };
        let id = client.publish("measurement/measurements/create", 1, body.to_string()).await;
        invalid_id = if value == 150 { id } else { invalid_id };
    }
    client.publish("measurement/measurements/create", 1, "x".repeat(131_073)).await;
    client.publish("s/nonsense", 1, "{}").await;
    let mut errors = Vec::new();
    let mut acknowledged = 0;
    while acknowledged < 302 || errors.len() < 3 {
        match client.next().await.unwrap() {
            MqttPacket::PubAck3(_) => acknowledged += 1,
            MqttPacket::Publish3(error) => errors.push(serde_json::from_slice::<Value>(&error.payload).unwrap()),
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(errors[0]["messageId"], json!(invalid_id));
    assert!(errors[1]["message"].as_str().unwrap().contains("longer than 131072 bytes"), "{errors:?}");
    assert!(errors[2]["message"].as_str().unwrap().contains("'s/nonsense'"), "{errors:?}");
    for value in (1..=300).filter(|value| *value != 150) {
        assert_eq!(consumer.receive().await.json()["c8y_T"]["T"]["value"], value);
    }
}

// Many devices disconnect as soon as everything is acknowledged.
#[tokio::test]
async fn errors_are_published_before_the_puback() {
    let gateway = Gateway::shared().await;
    let mut client = connect_device(&gateway, "pump1").await;
    for (errors, topic, payload, count) in [
        ("error", "measurement/measurements/create", "{}", 100),
        ("error", "s/nonsense", "{}", 2),
        ("s/e", "s/us", "999", 150),
    ] {
        assert_eq!(client.subscribe(errors, 0).await, 0);
        let publish = |id| MqttPublish::new(topic.into(), 1, payload.into(), Some(id), false, false);
        // Use a single write, so that the messages are processed as one batch.
        client.send_bytes(&(1..=count).flat_map(|id| publish(id).to_bytes().unwrap()).collect::<Vec<_>>()).await;
        let mut error_count = 0;
        loop {
            match client.next().await.unwrap() {
                MqttPacket::Publish3(error) => error_count += u16::from(error.topic_name == errors),
                MqttPacket::PubAck3(ack) if ack.message_id == count => break,
                MqttPacket::PubAck3(_) => {}
                other => panic!("{other:?}"),
            }
        }
        assert_eq!(error_count, count, "{topic}");
    }
}

#[tokio::test]
async fn operations_are_queued_and_delivered_in_order() {
    let gateway = Gateway::shared().await;
    let mut client = connect_device(&gateway, "d:pump1").await;
    publish_json(&mut client, "event/events/create", &json!({"type": "e", "text": "x", "time": TIME})).await;
    client.disconnect().await;
    let id = object_id(&gateway, "pump1").await;
    let create_operation = async |text: &str| {
        let operation = json!({"deviceId": id, "c8y_Command": {"text": text}});
        gateway.post("/devicecontrol/operations", &operation).await.expect(201);
    };
    create_operation("1").await;
    create_operation("2").await;
    let mut client = connect_device(&gateway, "d:pump1").await;
    assert_eq!(client.subscribe("devicecontrol/notifications", 1).await, 1);
    for expected in ["1", "2", "3"] {
        if expected == "3" {
            create_operation("3").await;
        }
        let message = client.message().await;
        client.acknowledge(&message).await;
        let operation: Value = serde_json::from_slice(&message.payload).unwrap();
        assert_eq!(operation["c8y_Command"]["text"], expected);
        assert_eq!(operation["externalSource"], json!({"externalId": "pump1", "type": "c8y_Serial"}));
    }
}

#[tokio::test]
async fn last_message_and_will_are_processed() {
    let gateway = Gateway::shared().await;
    // One client disconnects without waiting. Another has a will and drops its connection.
    let mut client = connect_device(&gateway, "pump1").await;
    client.publish("measurement/measurements/create", 0, measurement(1).to_string()).await;
    client.disconnect().await;
    let id = object_id(&gateway, "pump1").await;
    let mut connect = MqttConnect::new("pump1".into(), 0, true);
    (connect.username, connect.password) = (Some(own_admin().into()), Some(PASSWORD.into()));
    connect.will = Some(Will {
        retain: false,
        qos: 1,
        topic: "alarm/alarms/create".to_owned(),
        message: json!({"type": "gone", "text": "x", "time": TIME, "severity": "MAJOR"}).to_string().into(),
    });
    drop(MqttClient::connect_as(gateway.listener_addr("mqtt"), &connect).await.unwrap());
    eventually("the will is processed", async || {
        let alarms = gateway.get(&format!("/alarm/alarms?source={id}")).await.expect(200).json();
        (alarms["alarms"][0]["type"] == "gone").then_some(())
    })
    .await;
}

#[tokio::test]
async fn acknowledged_messages_survive_a_kill_in_order() {
    const DEVICES: usize = 4;
    const MESSAGES: u32 = 300;
    let mut gateway = Gateway::start().await;
    gateway.subscribe(&tenant_subscription("all", &["measurements"])).await;
    gateway.consumer("all", "me").await.close().await;
    let mut expected = BTreeSet::new();
    for round in 1..=4 {
        let acknowledged = Arc::new(AtomicUsize::new(0));
        let mut clients = JoinSet::new();
        for number in 0..DEVICES {
            let mut client = connect_device(&gateway, &format!("pump{number}")).await;
            let acknowledged = acknowledged.clone();
            clients.spawn(async move {
                let first = round * MESSAGES;
                for value in first..first + MESSAGES {
                    // Clients that have finished may trigger the kill in the meantime.
                    client.try_publish("measurement/measurements/create", measurement(value).to_string()).await;
                }
                let mut acked = Vec::new();
                while let Some(MqttPacket::PubAck3(ack)) = client.next().await {
                    acked.push((format!("pump{number}"), first + u32::from(ack.message_id) - 1));
                    acknowledged.fetch_add(1, Ordering::Relaxed);
                }
                acked
            });
        }
        let threshold = DEVICES * MESSAGES as usize * round as usize / 5;
        eventually("enough messages are acknowledged", async || {
            (acknowledged.load(Ordering::Relaxed) >= threshold).then_some(())
        })
        .await;
        gateway.kill9();
        expected.extend(clients.join_all().await.into_iter().flatten());
        gateway.start_process().await;
    }
    let mut names = HashMap::new();
    for number in 0..DEVICES {
        let serial = format!("pump{number}");
        names.insert(object_id(&gateway, &serial).await, serial);
    }
    let mut consumer = gateway.consumer("all", "me").await;
    let (mut newest, mut seen) = (HashMap::new(), BTreeSet::new());
    while !expected.is_subset(&seen) {
        let body = consumer.receive().await.json();
        let serial = names[body["source"]["id"].as_str().unwrap()].clone();
        let value = u32::try_from(body["c8y_T"]["T"]["value"].as_u64().unwrap()).unwrap();
        let before = newest.insert(serial.clone(), value);
        assert!(before < Some(value), "{serial}: {value} after {before:?}");
        seen.insert((serial, value));
    }
}

#[tokio::test]
async fn order_is_kept_when_the_device_is_deleted_mid_burst() {
    const EVENTS: u16 = 600;
    let gateway = Gateway::shared().await;
    gateway.subscribe(&tenant_subscription("all", &["events"])).await;
    let mut consumer = gateway.consumer("all", "me").await;
    let mut client = connect_device(&gateway, "pump1").await;
    // Repeat, because the deletion must happen while a batch is being read.
    for _ in 0..5 {
        publish_json(&mut client, "inventory/managedObjects/update", &json!({})).await;
        let id = object_id(&gateway, "pump1").await;
        let publish = |number: u16| {
            let event = json!({"type": "t", "text": number.to_string(), "time": TIME}).to_string();
            MqttPublish::new("event/events/create".into(), 0, event.into(), None, false, false).to_bytes().unwrap()
        };
        client.send_bytes(&(0..EVENTS).flat_map(publish).collect::<Vec<_>>()).await;
        gateway.delete(&format!("/inventory/managedObjects/{id}")).await.expect(204);
        for number in 0..EVENTS {
            assert_eq!(consumer.receive().await.json()["text"], number.to_string());
        }
    }
}

#[tokio::test]
async fn only_the_message_for_a_foreign_device_is_refused() {
    let gateway = Gateway::start().await;
    gateway.subscribe(&tenant_subscription("all", &["measurements"])).await;
    publish_json(&mut connect_device(&gateway, "foreign").await, "inventory/managedObjects/update", &json!({})).await;
    gateway.add_user("edge", "pump", "ROLE_INVENTORY_CREATE,ROLE_IDENTITY_READ").await;
    let mut client = MqttClient::connect(gateway.listener_addr("mqtt"), "own", "edge/pump", PASSWORD).await.unwrap();
    assert_eq!(client.subscribe("error", 0).await, 0);
    let mut consumer = gateway.consumer("all", "me").await;
    let publish = |value: u16| {
        let mut body = measurement(value.into());
        if value == 2 {
            body["externalSource"] = json!({"externalId": "foreign"});
        }
        MqttPublish::new(
            "measurement/measurements/create".into(),
            1,
            body.to_string().into(),
            Some(value),
            false,
            false,
        )
    };
    client.send_bytes(&(1..=3).flat_map(|value| publish(value).to_bytes().unwrap()).collect::<Vec<_>>()).await;
    let error: Value = serde_json::from_slice(&client.message().await.payload).unwrap();
    assert!(error["messageId"] == 2 && error.to_string().contains("ROLE_MEASUREMENT_ADMIN"), "{error}");
    for value in [1, 3] {
        assert_eq!(consumer.receive().await.json()["c8y_T"]["T"]["value"], value);
    }
}

#[tokio::test]
async fn invalid_and_unknown_ids_are_reported() {
    let gateway = Gateway::shared().await;
    for id in ["d:", ":", &"x".repeat(300)] {
        assert_eq!(
            MqttClient::connect(gateway.listener_addr("mqtt"), id, own_admin(), PASSWORD).await.err(),
            Some(2),
            "{id}"
        );
    }
    let mut client = connect_device(&gateway, "pump1").await;
    assert_eq!(client.subscribe("error", 0).await, 0);
    for topic in
        ["inventory/managedObjects/update/a b", "event/events/update/\u{e9}?", "event/events/delete/1/binaries"]
    {
        client.publish(topic, 0, "{}").await;
        let error = String::from_utf8(client.message().await.payload).unwrap();
        assert!(error.contains("Not Found"), "{topic}: {error}");
    }
}

#[tokio::test]
async fn connection_ends_when_its_user_loses_access() {
    let gateway = Gateway::start().await;
    gateway.add_user("edge", "pump", "*").await;
    let mut client = MqttClient::connect(gateway.listener_addr("mqtt"), "pump1", "edge/pump", PASSWORD).await.unwrap();
    publish_json(&mut client, "measurement/measurements/create", &measurement(1)).await;
    assert_eq!(client.subscribe("notification2/pumps", 1).await, 1);
    client.unsubscribe("notification2/pumps").await;
    let id = object_id(&gateway, "pump1").await;
    gateway.subscribe(&measurement_subscription("pumps", &id)).await;
    gateway.add_user("edge", "reader", "*").await;
    let mut reader =
        MqttClient::connect(gateway.listener_addr("mqtt"), "reader", "edge/reader", PASSWORD).await.unwrap();
    assert_eq!(reader.subscribe("notification2/pumps", 1).await, 1);
    gateway.add_user("edge", "demoted", "*").await;
    let mut demoted =
        MqttClient::connect(gateway.listener_addr("mqtt"), "demoted", "edge/demoted", PASSWORD).await.unwrap();
    assert_eq!(demoted.subscribe("notification2/pumps", 1).await, 1);
    gateway.put("/user/edge/users/demoted", &json!({"roles": []})).await.expect(200);
    gateway.delete("/user/edge/users/reader").await.expect(204);
    gateway.measure(&id, "t", 2).await;
    assert_eq!(reader.next().await, None, "a deleted user gets no messages");
    assert_eq!(demoted.next().await, None, "a user without the role gets no messages");

    gateway.put("/user/edge/users/pump", &json!({"roles": []})).await.expect(200);
    assert_eq!(client.subscribe("notification2/pumps", 1).await, 0x80, "the role is gone");
    gateway.delete("/user/edge/users/pump").await.expect(204);
    client.publish("measurement/measurements/create", 1, measurement(3).to_string()).await;
    assert_eq!(client.next().await, None, "nothing is acknowledged");
}

#[tokio::test]
async fn messages_are_not_acknowledged_when_the_store_is_full() {
    let gateway = Gateway::with_config("[store]\nmax_bytes = 12582912").await;
    let mut client = connect_device(&gateway, "pump1").await;
    let mut body = measurement(0);
    body["c8y_Ballast"] = json!("x".repeat(16_000));
    let mut sent = 0;
    loop {
        client.publish("measurement/measurements/create", 1, body.to_string()).await;
        if client.next().await.is_none() {
            break;
        }
        sent += 1;
        assert!(sent < 2_000, "the store is never full");
    }
    eventually("the full store is logged", async || {
        gateway.stderr().contains("deleting objects, consuming").then_some(())
    })
    .await;
    let id = object_id(&gateway, "pump1").await;
    let path = format!("/measurement/measurements?source={id}&withTotalElements=true&pageSize=1");
    let stored = gateway.get(&path).await.expect(200).json();
    assert_eq!(stored["statistics"]["totalElements"], sent);
}

// MQTT allows clients to publish before they receive CONNACK, and paho-mqtt does so.
#[tokio::test]
async fn device_may_publish_before_connack() {
    let gateway = Gateway::shared().await;
    for number in 0..10 {
        let mut connect = MqttConnect::new(format!("pump{number}"), 0, true);
        (connect.username, connect.password) = (Some(own_admin().into()), Some(PASSWORD.into()));
        let body = measurement(1).to_string().into_bytes();
        let publish = MqttPublish::new("measurement/measurements/create".into(), 1, body, Some(7), false, false);
        let mut client = MqttClient::open_socket(gateway.listener_addr("mqtt")).await;
        client.send_bytes(&[connect.to_bytes().unwrap(), publish.to_bytes().unwrap()].concat()).await;
        assert!(matches!(client.next().await, Some(MqttPacket::ConnAck3(_))));
        let topics = ["s/ds", "devicecontrol/notifications"]
            .map(|filter| SubscriptionTopic { topic_filter: filter.into(), qos: 1 });
        client.send(&MqttSubscribe::new(8, topics.into())).await;
        let mut acks = [client.next().await.unwrap(), client.next().await.unwrap()];
        acks.sort_by_key(|ack| matches!(ack, MqttPacket::SubAck3(_)));
        assert!(matches!(acks, [MqttPacket::PubAck3(_), MqttPacket::SubAck3(_)]), "{acks:?}");
    }
}

#[tokio::test]
async fn full_topic_is_reported_and_messages_are_stored_once() {
    let gateway = Gateway::with_config("[backlog]\nquota_bytes = 3000").await;
    gateway.subscribe(&tenant_subscription("all", &["measurements"])).await;
    gateway.consumer("all", "away").await.close().await;
    let mut client = connect_device(&gateway, "pump1").await;
    assert_eq!(client.subscribe("error", 0).await, 0);
    for value in 0..100 {
        client.publish("measurement/measurements/create", 1, measurement(value).to_string()).await;
    }
    let (mut acknowledged, mut errors) = (0, 0);
    while acknowledged < 100 {
        match client.next().await.unwrap() {
            MqttPacket::PubAck3(_) => acknowledged += 1,
            MqttPacket::Publish3(_) => errors += 1,
            other => panic!("{other:?}"),
        }
    }
    assert!(errors > 0);
    let id = object_id(&gateway, "pump1").await;
    let path = format!("/measurement/measurements?source={id}&withTotalElements=true&pageSize=1");
    assert_eq!(gateway.get(&path).await.expect(200).json()["statistics"]["totalElements"], 100);
}

// A burst is committed as one batch, but its messages are refused individually.
#[tokio::test]
async fn full_topic_does_not_affect_other_messages_in_a_burst() {
    let gateway = Gateway::start().await;
    for (topic, kind) in [("full", "a"), ("other", "b")] {
        let mut subscription = tenant_subscription(topic, &["measurements"]);
        subscription["subscriptionFilter"]["typeFilter"] = json!(format!("'{kind}'"));
        gateway.subscribe(&subscription).await;
    }
    gateway.consumer("full", "away").await.close().await;
    gateway.put("/tidegate/v1/topics/persistent/full", &json!({"quotaBytes": 1})).await.expect(200);
    let mut other = gateway.consumer("other", "me").await;
    let mut client = connect_device(&gateway, "pump1").await;
    for topic in ["error", "s/e"] {
        assert_eq!(client.subscribe(topic, 0).await, 0);
    }
    let kind = |value: u32| if value % 10 == 5 { "a" } else { "b" };
    let json = |value| {
        let mut body = measurement(value);
        body["type"] = json!(kind(value));
        ("measurement/measurements/create", body.to_string())
    };
    let row = |value| ("s/us", format!("201,{},{TIME},c8y_T,T,{value},C", kind(value)));
    let rows = ("s/us", (0..20).map(|value| row(value).1).collect::<Vec<_>>().join("\n"));
    for publications in [(0..20).map(json).collect(), (0..20).map(row).collect(), vec![rows]] {
        let publications: Vec<(&str, String)> = publications;
        let packet = |(index, (topic, body)): (usize, &(&str, String))| {
            let id = u16::try_from(index + 1).ok();
            MqttPublish::new((*topic).to_owned(), 1, body.clone().into_bytes(), id, false, false).to_bytes().unwrap()
        };
        client.send_bytes(&publications.iter().enumerate().map(packet).collect::<Vec<_>>().concat()).await;
        let (mut acknowledged, mut errors) = (0, 0);
        while acknowledged < publications.len() {
            match client.next().await.unwrap() {
                MqttPacket::PubAck3(_) => acknowledged += 1,
                MqttPacket::Publish3(_) => errors += 1,
                ack => panic!("{ack:?}"),
            }
        }
        assert_eq!(errors, 2);
        for value in (0..20).filter(|value| kind(*value) == "b") {
            assert_eq!(other.receive().await.json()["c8y_T"]["T"]["value"], value);
        }
    }
}
