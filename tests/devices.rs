//! Devices that publish JSON over MQTT. A message has the same effect as the equivalent HTTP request.

mod topics;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use flowsdk::mqtt_serde::control_packet::{MqttControlPacket as _, MqttPacket};
use flowsdk::mqtt_serde::mqttv3::connect::{MqttConnect, Will};
use flowsdk::mqtt_serde::mqttv3::publish::MqttPublish;
use flowsdk::mqtt_serde::mqttv3::subscribe::{MqttSubscribe, SubscriptionTopic};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::harness::{Gateway, Mqtt, PASSWORD, TIME, USER, eventually, forwarded, of_tenant};

async fn device(gateway: &Gateway, id: &str) -> Mqtt {
    Mqtt::connect(gateway.listener("mqtt"), id, USER, PASSWORD).await.unwrap()
}

/// Publishes JSON and waits until it is acknowledged.
async fn send(client: &mut Mqtt, topic: &str, body: &Value) {
    let id = client.publish(topic, 1, body.to_string()).await;
    match client.next().await {
        Some(MqttPacket::PubAck3(answer)) => assert_eq!(Some(answer.message_id), id),
        other => panic!("expected PUBACK, got {other:?}"),
    }
}

/// The id of a device's managed object.
async fn object(gateway: &Gateway, serial: &str) -> String {
    let found = gateway.get(&format!("/identity/externalIds/c8y_Serial/{serial}")).await.expect(200).json();
    found["managedObject"]["id"].as_str().unwrap().to_owned()
}

fn measurement(value: u32) -> Value {
    json!({"type": "t", "time": TIME, "c8y_T": {"T": {"value": value, "unit": "C"}}})
}

#[tokio::test]
async fn json_over_mqtt_makes_what_the_rest_api_makes() {
    let gateway = Gateway::start().await;
    gateway.subscribe(&of_tenant("all", &["measurements", "events", "alarms"])).await;
    let mut consumer = gateway.consumer("all", "me").await;
    let mut client = device(&gateway, "d:pump1").await;
    send(&mut client, "measurement/measurements/create", &measurement(1)).await;
    let id = object(&gateway, "pump1").await;
    let made = gateway.get(&format!("/inventory/managedObjects/{id}")).await.expect(200).json();
    assert_eq!((&made["name"], &made["type"]), (&json!("MQTT Device pump1"), &json!("c8y_MQTTDevice")));

    // The source is the connected device regardless of `source`, unless `externalSource` names another one.
    let mut event = json!({"type": "e", "text": "x", "time": TIME, "source": {"id": "1"}});
    send(&mut client, "/event/events/create", &event).await;
    event["externalSource"] = json!({"type": "c8y_Serial", "externalId": "pump1"});
    send(&mut client, "event/events/createBulk", &json!({"events": [event, event]})).await;
    let alarm = json!({"type": "a", "text": "x", "time": TIME, "severity": "MAJOR"});
    send(&mut client, "t/alarm/alarms/create", &alarm).await;
    for (api, kind) in [("measurements", "t"), ("events", "e"), ("events", "e"), ("events", "e"), ("alarms", "a")] {
        let frame = consumer.receive().await;
        assert_eq!(frame.description, format!("/edge/{api}/{id}"));
        assert_eq!(frame.json()["type"], kind);
    }
    let list = async |path: String| gateway.get(&path).await.expect(200).json();
    assert_eq!(list(format!("/alarm/alarms?source={id}")).await["alarms"], json!([]), "the alarm was transient");

    let events = list(format!("/event/events?source={id}")).await["events"].as_array().unwrap().clone();
    let first = events[0]["id"].as_str().unwrap();
    send(&mut client, &format!("event/events/update/{first}"), &json!({"text": "y"})).await;
    assert_eq!(list(format!("/event/events/{first}")).await["text"], "y");
    send(&mut client, &format!("event/events/delete/{first}"), &json!({})).await;
    gateway.get(&format!("/event/events/{first}")).await.expect(404);
    send(&mut client, "inventory/managedObjects/update/pump1", &json!({"name": "pump 1"})).await;
    assert_eq!(list(format!("/inventory/managedObjects/{id}")).await["name"], "pump 1");
    send(&mut client, "inventory/managedObjects/pump1/childDevices/create", &json!({"name": "valve"})).await;
    let children = list(format!("/inventory/managedObjects/{id}/childDevices")).await;
    assert_eq!(children["references"][0]["managedObject"]["name"], "valve");
}

#[tokio::test]
async fn what_comes_together_is_stored_together_and_what_is_wrong_is_told() {
    let gateway = Gateway::start().await;
    let mut client = device(&gateway, "pump1").await;
    assert_eq!(client.subscribe("error", 0).await, 0);
    send(&mut client, "measurement/measurements/create", &measurement(0)).await;
    let id = object(&gateway, "pump1").await;
    gateway.subscribe(&forwarded("pumps", &id)).await;
    let mut consumer = gateway.consumer("pumps", "me").await;
    let mut wrong = None;
    for value in 1..=300 {
        let body = if value == 150 { json!({"type": "t"}) } else { measurement(value) };
        let id = client.publish("measurement/measurements/create", 1, body.to_string()).await;
        wrong = if value == 150 { id } else { wrong };
    }
    client.publish("measurement/measurements/create", 1, "x".repeat(131_073)).await;
    client.publish("nonsense", 1, "{}").await;
    let mut errors = Vec::new();
    let mut answered = 0;
    while answered < 302 || errors.len() < 3 {
        match client.next().await.unwrap() {
            MqttPacket::PubAck3(_) => answered += 1,
            MqttPacket::Publish3(error) => errors.push(serde_json::from_slice::<Value>(&error.payload).unwrap()),
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(errors[0]["messageId"], json!(wrong));
    assert!(errors[1]["message"].as_str().unwrap().contains("longer than 131072 bytes"), "{errors:?}");
    assert!(errors[2]["message"].as_str().unwrap().contains("'nonsense'"), "{errors:?}");
    for value in (1..=300).filter(|value| *value != 150) {
        assert_eq!(consumer.receive().await.json()["c8y_T"]["T"]["value"], value);
    }
}

// Many devices disconnect as soon as everything is acknowledged.
#[tokio::test]
async fn what_is_refused_is_told_before_it_is_acknowledged() {
    let gateway = Gateway::start().await;
    let mut client = device(&gateway, "pump1").await;
    for (errors, topic, payload, count) in [
        ("error", "measurement/measurements/create", "{}", 100),
        ("error", "nonsense", "{}", 2),
        ("s/e", "s/us", "999", 150),
    ] {
        assert_eq!(client.subscribe(errors, 0).await, 0);
        let publish = |id| MqttPublish::new(topic.into(), 1, payload.into(), Some(id), false, false);
        // Use a single write, so that the messages are processed as one batch.
        client.send_bytes(&(1..=count).flat_map(|id| publish(id).to_bytes().unwrap()).collect::<Vec<_>>()).await;
        let mut told = 0;
        loop {
            match client.next().await.unwrap() {
                MqttPacket::Publish3(error) => told += u16::from(error.topic_name == errors),
                MqttPacket::PubAck3(answer) if answer.message_id == count => break,
                MqttPacket::PubAck3(_) => {}
                other => panic!("{other:?}"),
            }
        }
        assert_eq!(told, count, "{topic}");
    }
}

#[tokio::test]
async fn operations_wait_for_the_device_and_come_in_their_order() {
    let gateway = Gateway::start().await;
    let mut client = device(&gateway, "d:pump1").await;
    send(&mut client, "event/events/create", &json!({"type": "e", "text": "x", "time": TIME})).await;
    client.disconnect().await;
    let id = object(&gateway, "pump1").await;
    let order = async |text: &str| {
        let operation = json!({"deviceId": id, "c8y_Command": {"text": text}});
        gateway.post("/devicecontrol/operations", &operation).await.expect(201);
    };
    order("1").await;
    order("2").await;
    let mut client = device(&gateway, "d:pump1").await;
    assert_eq!(client.subscribe("devicecontrol/notifications", 1).await, 1);
    for expected in ["1", "2", "3"] {
        if expected == "3" {
            order("3").await;
        }
        let message = client.message().await;
        client.acknowledge(&message).await;
        let operation: Value = serde_json::from_slice(&message.payload).unwrap();
        assert_eq!(operation["c8y_Command"]["text"], expected);
        assert_eq!(operation["externalSource"], json!({"externalId": "pump1", "type": "c8y_Serial"}));
    }
}

#[tokio::test]
async fn what_is_published_last_is_carried_out_too() {
    let gateway = Gateway::start().await;
    // One client disconnects without waiting. Another has a will and drops its connection.
    let mut client = device(&gateway, "pump1").await;
    client.publish("measurement/measurements/create", 0, measurement(1).to_string()).await;
    client.disconnect().await;
    let id = object(&gateway, "pump1").await;
    let mut connect = MqttConnect::new("pump1".into(), 0, true);
    (connect.username, connect.password) = (Some(USER.into()), Some(PASSWORD.into()));
    connect.will = Some(Will {
        retain: false,
        qos: 1,
        topic: "alarm/alarms/create".to_owned(),
        message: json!({"type": "gone", "text": "x", "time": TIME, "severity": "MAJOR"}).to_string().into(),
    });
    drop(Mqtt::connect_as(gateway.listener("mqtt"), &connect).await.unwrap());
    eventually("the will is processed", async || {
        let alarms = gateway.get(&format!("/alarm/alarms?source={id}")).await.expect(200).json();
        (alarms["alarms"][0]["type"] == "gone").then_some(())
    })
    .await;
}

#[tokio::test]
async fn what_was_acknowledged_survives_a_kill_in_its_order() {
    const DEVICES: usize = 4;
    const MESSAGES: u32 = 300;
    let mut gateway = Gateway::start().await;
    gateway.subscribe(&of_tenant("all", &["measurements"])).await;
    gateway.consumer("all", "me").await.close().await;
    let mut expected = BTreeSet::new();
    for round in 1..=4 {
        let acknowledged = Arc::new(AtomicUsize::new(0));
        let mut clients = JoinSet::new();
        for number in 0..DEVICES {
            let mut client = device(&gateway, &format!("pump{number}")).await;
            let acknowledged = acknowledged.clone();
            clients.spawn(async move {
                let first = round * MESSAGES;
                for value in first..first + MESSAGES {
                    // Clients that have finished may trigger the kill in the meantime.
                    client.try_publish("measurement/measurements/create", measurement(value).to_string()).await;
                }
                let mut safe = Vec::new();
                while let Some(MqttPacket::PubAck3(answer)) = client.next().await {
                    safe.push((format!("pump{number}"), first + u32::from(answer.message_id) - 1));
                    acknowledged.fetch_add(1, Ordering::Relaxed);
                }
                safe
            });
        }
        let wanted = DEVICES * MESSAGES as usize * round as usize / 5;
        eventually("enough messages are acknowledged", async || {
            (acknowledged.load(Ordering::Relaxed) >= wanted).then_some(())
        })
        .await;
        gateway.kill9();
        expected.extend(clients.join_all().await.into_iter().flatten());
        gateway.restart_process().await;
    }
    let mut names = HashMap::new();
    for number in 0..DEVICES {
        let serial = format!("pump{number}");
        names.insert(object(&gateway, &serial).await, serial);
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
async fn a_device_that_is_deleted_while_it_sends_keeps_its_order() {
    const EVENTS: u16 = 600;
    let gateway = Gateway::start().await;
    gateway.subscribe(&of_tenant("all", &["events"])).await;
    let mut consumer = gateway.consumer("all", "me").await;
    let mut client = device(&gateway, "pump1").await;
    // Repeat, because the deletion must happen while a batch is being read.
    for _ in 0..5 {
        send(&mut client, "inventory/managedObjects/update", &json!({})).await;
        let id = object(&gateway, "pump1").await;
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
async fn of_what_comes_together_only_that_for_a_foreign_device_is_refused() {
    let gateway = Gateway::start().await;
    gateway.subscribe(&of_tenant("all", &["measurements"])).await;
    send(&mut device(&gateway, "foreign").await, "inventory/managedObjects/update", &json!({})).await;
    gateway.add_user("edge", "pump", "ROLE_INVENTORY_CREATE,ROLE_IDENTITY_READ").await;
    let mut client = Mqtt::connect(gateway.listener("mqtt"), "own", "edge/pump", PASSWORD).await.unwrap();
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
async fn ids_that_name_nothing_are_told_as_such() {
    let gateway = Gateway::start().await;
    for id in ["d:", ":", &"x".repeat(300)] {
        assert_eq!(Mqtt::connect(gateway.listener("mqtt"), id, USER, PASSWORD).await.err(), Some(2), "{id}");
    }
    let mut client = device(&gateway, "pump1").await;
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
async fn a_connection_ends_with_its_user() {
    let gateway = Gateway::start().await;
    gateway.add_user("edge", "pump", "*").await;
    let mut client = Mqtt::connect(gateway.listener("mqtt"), "pump1", "edge/pump", PASSWORD).await.unwrap();
    send(&mut client, "measurement/measurements/create", &measurement(1)).await;
    assert_eq!(client.subscribe("notification2/pumps", 1).await, 1);
    client.unsubscribe("notification2/pumps").await;
    let id = object(&gateway, "pump1").await;
    gateway.subscribe(&forwarded("pumps", &id)).await;
    gateway.add_user("edge", "reader", "*").await;
    let mut reader = Mqtt::connect(gateway.listener("mqtt"), "reader", "edge/reader", PASSWORD).await.unwrap();
    assert_eq!(reader.subscribe("notification2/pumps", 1).await, 1);
    gateway.add_user("edge", "demoted", "*").await;
    let mut demoted = Mqtt::connect(gateway.listener("mqtt"), "demoted", "edge/demoted", PASSWORD).await.unwrap();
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
async fn what_cannot_be_stored_now_is_not_acknowledged() {
    let gateway = Gateway::with("[store]\nmax_bytes = 12582912").await;
    let mut client = device(&gateway, "pump1").await;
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
    let id = object(&gateway, "pump1").await;
    let path = format!("/measurement/measurements?source={id}&withTotalElements=true&pageSize=1");
    let stored = gateway.get(&path).await.expect(200).json();
    assert_eq!(stored["statistics"]["totalElements"], sent);
}

// MQTT allows clients to publish before they receive CONNACK, and paho-mqtt does so.
#[tokio::test]
async fn a_device_may_publish_and_subscribe_at_once() {
    let gateway = Gateway::start().await;
    for number in 0..10 {
        let mut connect = MqttConnect::new(format!("pump{number}"), 0, true);
        (connect.username, connect.password) = (Some(USER.into()), Some(PASSWORD.into()));
        let body = measurement(1).to_string().into_bytes();
        let publish = MqttPublish::new("measurement/measurements/create".into(), 1, body, Some(7), false, false);
        let mut client = Mqtt::begin(gateway.listener("mqtt")).await;
        client.send_bytes(&[connect.to_bytes().unwrap(), publish.to_bytes().unwrap()].concat()).await;
        assert!(matches!(client.next().await, Some(MqttPacket::ConnAck3(_))));
        let topics = ["s/ds", "devicecontrol/notifications"]
            .map(|filter| SubscriptionTopic { topic_filter: filter.into(), qos: 1 });
        client.send(&MqttSubscribe::new(8, topics.into())).await;
        let mut answers = [client.next().await.unwrap(), client.next().await.unwrap()];
        answers.sort_by_key(|answer| matches!(answer, MqttPacket::SubAck3(_)));
        assert!(matches!(answers, [MqttPacket::PubAck3(_), MqttPacket::SubAck3(_)]), "{answers:?}");
    }
}

#[tokio::test]
async fn a_full_topic_is_told_and_everything_is_stored_once() {
    let gateway = Gateway::with("[backlog]\nquota_bytes = 3000").await;
    gateway.subscribe(&of_tenant("all", &["measurements"])).await;
    gateway.consumer("all", "away").await.close().await;
    let mut client = device(&gateway, "pump1").await;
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
    let id = object(&gateway, "pump1").await;
    let path = format!("/measurement/measurements?source={id}&withTotalElements=true&pageSize=1");
    assert_eq!(gateway.get(&path).await.expect(200).json()["statistics"]["totalElements"], 100);
}

// A burst is committed as one batch, but its messages are refused individually.
#[tokio::test]
async fn a_full_topic_takes_no_messages_of_others_with_it() {
    let gateway = Gateway::start().await;
    for (topic, kind) in [("full", "a"), ("other", "b")] {
        let mut subscription = of_tenant(topic, &["measurements"]);
        subscription["subscriptionFilter"]["typeFilter"] = json!(format!("'{kind}'"));
        gateway.subscribe(&subscription).await;
    }
    gateway.consumer("full", "away").await.close().await;
    gateway.put("/tidegate/v1/topics/persistent/full", &json!({"quotaBytes": 1})).await.expect(200);
    let mut other = gateway.consumer("other", "me").await;
    let mut client = device(&gateway, "pump1").await;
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
        let packet = |(at, (topic, body)): (usize, &(&str, String))| {
            let id = u16::try_from(at + 1).ok();
            MqttPublish::new((*topic).to_owned(), 1, body.clone().into_bytes(), id, false, false).to_bytes().unwrap()
        };
        client.send_bytes(&publications.iter().enumerate().map(packet).collect::<Vec<_>>().concat()).await;
        let (mut acknowledged, mut errors) = (0, 0);
        while acknowledged < publications.len() {
            match client.next().await.unwrap() {
                MqttPacket::PubAck3(_) => acknowledged += 1,
                MqttPacket::Publish3(_) => errors += 1,
                answer => panic!("{answer:?}"),
            }
        }
        assert_eq!(errors, 2);
        for value in (0..20).filter(|value| kind(*value) == "b") {
            assert_eq!(other.receive().await.json()["c8y_T"]["T"]["value"], value);
        }
    }
}
