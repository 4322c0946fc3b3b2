//! Consumers that get plain JSON over WebSocket or MQTT, and the messages that they cannot process.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use flowsdk::mqtt_serde::mqttv5::Property;
use flowsdk::mqtt_serde::mqttv5::publish::MqttPublish;
use serde_json::{Value, json};

use crate::devices::inputs::upload_script;
use crate::harness::{
    Consumer, Gateway, Mqtt5Login, PASSWORD, SeededRng, eventually, measurement, tenant_subscription, value_of,
};

pub(super) const CONSUMER: &str = "/tidegate/v1/topics/persistent/Sub1/consumers/me";

pub(super) async fn named_device(gateway: &Gateway, name: &str) -> String {
    let device = gateway.device(name).await;
    let identity = json!({"type": "c8y_Serial", "externalId": name});
    gateway.post(&format!("/identity/globalIds/{device}/externalIds"), &identity).await.expect(201);
    device
}

/// Connects the consumer `me` with the JSON protocol, as soon as its previous connection has ended.
pub(super) async fn connect(gateway: &Gateway, queue: &str, parameters: &str) -> Consumer {
    let query = format!("{}&format=json{parameters}", gateway.token(queue, "me").await);
    eventually("the previous connection has ended", async || match gateway.consumer_with_token(&query).await {
        Err(409) => None,
        result => Some(result.unwrap()),
    })
    .await
}

pub(super) async fn reply(client: &mut Consumer, verb: &str, message: &Value) {
    client.send(&json!({verb: message["id"]}).to_string()).await;
}

/// Subscribes `Sub1` to all measurements, and returns the devices `pump` and `valve`.
pub(super) async fn set_up(gateway: &Gateway) -> [String; 2] {
    gateway.subscribe(&tenant_subscription("Sub1", &["measurements"])).await;
    [named_device(gateway, "pump").await, named_device(gateway, "valve").await]
}

/// Receives a message, and checks its value and its delivery count.
pub(super) async fn expect(client: &mut Consumer, value: u64, delivery_count: u64) -> Value {
    let message = client.next_json().await.unwrap();
    assert_eq!((value_of(&message["body"]), &message["deliveryCount"]), (value, &json!(delivery_count)), "{message}");
    message
}

/// The error of each dead letter, by its value.
pub(crate) async fn dead_letters(gateway: &Gateway, consumer_path: &str) -> BTreeMap<u64, String> {
    let page = gateway.get(&format!("{consumer_path}/dead-letters?pageSize=2000")).await.expect(200).json();
    let to_entry = |letter: &Value| {
        let body: Value = serde_json::from_str(letter["body"].as_str().unwrap()).unwrap();
        (value_of(&body), letter["error"].as_str().unwrap().to_owned())
    };
    page["deadLetters"].as_array().unwrap().iter().map(to_entry).collect()
}

#[tokio::test]
async fn a_retry_holds_back_only_its_own_device() {
    let gateway = Gateway::shared().await;
    let [pump, valve] = set_up(&gateway).await;
    let mut client = connect(&gateway, "Sub1", "").await;
    let posted = gateway.measure(&pump, "t", 1).await;
    gateway.measure(&pump, "t", 2).await;
    let first = expect(&mut client, 1, 1).await;
    let expected = json!({
        "id": first["id"].as_str().unwrap(), "device": "pump", "time": posted["time"], "values": {"c8y_Reading.R": 1},
        "units": {"c8y_Reading.R": "C"}, "body": first["body"], "contentType": "application/json",
        "api": "measurements", "action": "CREATE", "source": pump, "deliveryCount": 1,
    });
    assert_eq!(first, expected);

    let asked_at = Instant::now();
    client.send(&json!({"retry": first["id"], "after": "300ms"}).to_string()).await;
    expect(&mut client, 1, 2).await;
    assert!(asked_at.elapsed() >= Duration::from_millis(300));
    client.send(&json!({"retry": first["id"], "after": "1h"}).to_string()).await;
    client.close().await;
    let mut client = connect(&gateway, "Sub1", "").await;
    gateway.measure(&valve, "t", 3).await;
    expect(&mut client, 3, 1).await;

    gateway.call("POST", &format!("{CONSUMER}/skip?messageId=0")).await.expect_error(409, "only that one");
    gateway.call("POST", &format!("{CONSUMER}/skip")).await.expect(200);
    expect(&mut client, 2, 1).await;
}

#[tokio::test]
async fn other_devices_continue_however_many_messages_wait_behind_a_retry() {
    const WAITING: u64 = 10_500;
    let mut gateway = Gateway::with_config("[backlog]\nquota_bytes = 104857600").await;
    let [pump, valve] = set_up(&gateway).await;
    let mut client = connect(&gateway, "Sub1", "").await;
    for values in Vec::from_iter(1..=WAITING).chunks(500) {
        let readings: Vec<_> = values.iter().map(|value| measurement(&pump, "t", *value)).collect();
        gateway.post("/measurement/measurements", &json!({"measurements": readings})).await.expect(201);
    }
    for value in [0, 100_000] {
        let first = expect(&mut client, 1, 1).await;
        client.send(&json!({"retry": first["id"], "after": "1h"}).to_string()).await;
        gateway.measure(&valve, "t", value).await;
        let other = expect(&mut client, value, 1).await;
        reply(&mut client, "ack", &other).await;
        gateway.wait_for_backlog("Sub1", "me", WAITING).await;
        gateway.kill9();
        gateway.start_process().await;
        client = connect(&gateway, "Sub1", "").await;
    }
    // The gateway has the first thousand in memory, and finds the others in the queue.
    for value in 1..=1_100 {
        let message = expect(&mut client, value, 1).await;
        reply(&mut client, "ack", &message).await;
    }
    gateway.wait_for_backlog("Sub1", "me", WAITING - 1_100).await;
    client.close().await;
    let mut client = gateway.reconnect("Sub1", "me").await;
    for value in 1_101..=WAITING {
        assert_eq!(value_of(&client.receive().await.json()), value);
    }
    gateway.wait_for_backlog("Sub1", "me", 0).await;
}

#[tokio::test]
async fn waiting_messages_keep_the_name_of_a_deleted_or_retired_device() {
    let mut gateway = Gateway::start().await;
    let [pump, valve] = set_up(&gateway).await;
    let spare = named_device(&gateway, "spare").await;
    connect(&gateway, "Sub1", "").await.close().await;
    gateway.measure(&valve, "t", 1).await;
    gateway.measure(&spare, "t", 2).await;
    gateway.delete(&format!("/inventory/managedObjects/{valve}")).await.expect(204);
    gateway.post(&format!("/tidegate/v1/devices/id:{pump}/replacement"), &json!({"with": "spare"})).await.expect(200);
    // The retired device now stands for the old hardware of the pump.
    gateway.measure(&spare, "t", 3).await;
    for is_restarted in [false, true] {
        if is_restarted {
            gateway.restart().await;
        }
        let mut client = connect(&gateway, "Sub1", "&pipeline=true").await;
        for name in ["valve", "spare", &spare] {
            assert_eq!(client.next_json().await.unwrap()["device"], name);
        }
    }
}

#[tokio::test]
async fn mistakes_of_a_client_are_named() {
    let gateway = Gateway::shared().await;
    let [pump, _] = set_up(&gateway).await;
    let token = gateway.token("Sub1", "me").await;
    for parameters in [
        "format=xml",
        "ackTimeout=1s",
        "format=json&ackTimeout=5",
        "format=json&maxDeliveries=0",
        "format=json&pipeline=true&ackTimeout=1s",
    ] {
        assert_eq!(
            gateway.consumer_with_token(&format!("{token}&{parameters}")).await.err(),
            Some(400),
            "{parameters}"
        );
    }
    assert_eq!(gateway.consumer_with_token(&format!("{token}&format=json&maxDelivery=1")).await.err(), Some(422));

    let mut client = connect(&gateway, "Sub1", "&pipeline=true").await;
    gateway.measure(&pump, "t", 1).await;
    gateway.measure(&pump, "t", 2).await;
    let first = expect(&mut client, 1, 1).await;
    expect(&mut client, 2, 1).await;
    reply(&mut client, "retry", &first).await;
    assert!(client.next_json().await.unwrap_err().contains("connect without pipeline=true"));
    drop(client);
    let mut client = connect(&gateway, "Sub1", "").await;
    expect(&mut client, 1, 2).await;
    reply(&mut client, "nack", &first).await;
    assert!(client.next_json().await.unwrap_err().starts_with(r#"reply with {"ack":ID}"#));
}

#[tokio::test]
async fn dead_letters_survive_a_kill_and_can_be_sent_again() {
    let mut gateway = Gateway::with_config("[push]\ndead_letters = 2\n").await;
    let [pump, _] = set_up(&gateway).await;
    let mut client = connect(&gateway, "Sub1", "&maxDeliveries=2").await;
    for value in 1..=4 {
        gateway.measure(&pump, "t", value).await;
    }
    for count in 1..=2 {
        let message = expect(&mut client, 1, count).await;
        client.send(&json!({"retry": message["id"], "after": "1ms", "reason": "no such pump"}).to_string()).await;
    }
    for value in 2..=3 {
        let message = expect(&mut client, value, 1).await;
        reply(&mut client, "reject", &message).await;
    }
    // The list is full, and the client has accepted nothing, so the third message stays in the queue.
    eventually("the refusal is logged", async || gateway.stderr().contains("dead letters are full").then_some(()))
        .await;
    gateway.wait_for_backlog("Sub1", "me", 2).await;
    let (_, status, _) = gateway.run(&["status"], "");
    assert!(status.contains("its list of dead letters is full"), "{status}");
    assert_eq!(gateway.metric("tidegate_consumer_dead_letters").await, 2.0);
    gateway.kill9();
    gateway.start_process().await;
    let letters = dead_letters(&gateway, CONSUMER).await;
    assert_eq!(
        Vec::from_iter(letters.values()),
        ["given up at failed delivery 2: no such pump", "the client gave no reason"]
    );
    let (is_healthy, status, _) = gateway.run(&["status"], "");
    assert!(!is_healthy && status.contains("`tidegate consumer dead-letters me --queue Sub1`"), "{status}");
    let overview = gateway.get("/tidegate/v1/overview").await.expect(200).text();
    assert!(overview.contains(r#""name":"Sub1","kind":"held","reason":"dead_letter","count":2"#), "{overview}");
    let (succeeded, printed, _) = gateway.run(&["consumer", "retry", "me"], "");
    assert!(!succeeded && printed.contains("no client of the consumer is connected"), "{printed}");
    gateway.add_user("edge", "viewer", "ROLE_TIDEGATE_NOTIFICATION_READ,ROLE_TENANT_STATISTICS_READ").await;
    for (method, path) in [("GET", "dead-letters"), ("POST", "skip")] {
        gateway.call(method, &format!("{CONSUMER}/{path}")).user("viewer", PASSWORD).await.expect(403);
    }

    let mut client = connect(&gateway, "Sub1", "").await;
    for value in 3..=4 {
        let message = expect(&mut client, value, 1).await;
        reply(&mut client, "ack", &message).await;
    }
    let mut retry = gateway.cli_command(&["consumer", "retry", "me"], "");
    let retry = tokio::task::spawn_blocking(move || retry.output().unwrap());
    let message = expect(&mut client, 1, 1).await;
    reply(&mut client, "ack", &message).await;
    let message = expect(&mut client, 2, 1).await;
    client.send(&json!({"reject": message["id"], "reason": "still wrong"}).to_string()).await;
    let errors = String::from_utf8(retry.await.unwrap().stderr).unwrap();
    assert!(errors.contains("1 delivered, 1 not delivered"), "{errors}");
    assert_eq!(dead_letters(&gateway, CONSUMER).await, [(2, "still wrong".to_owned())].into());

    assert!(gateway.run(&["consumer", "delete", "me", "--queue", "Sub1"], "").0);
    let _new_consumer = connect(&gateway, "Sub1", "").await;
    assert_eq!(dead_letters(&gateway, CONSUMER).await, BTreeMap::new());
}

#[tokio::test]
async fn an_operator_skips_the_message_that_blocks_a_cumulocity_client() {
    let gateway = Gateway::shared().await;
    let [pump, _] = set_up(&gateway).await;
    gateway.consumer("Sub1", "me").await.close().await;
    gateway.call("POST", &format!("{CONSUMER}/skip")).await.expect_error(409, "no unacknowledged message");
    gateway.measure(&pump, "t", 1).await;
    gateway.measure(&pump, "t", 2).await;
    let (succeeded, printed, errors) = gateway.run(&["consumer", "skip", "me"], "");
    assert!(succeeded && printed.contains("error: skipped by admin"), "{printed}{errors}");
    let mut client = gateway.reconnect("Sub1", "me").await;
    assert_eq!(value_of(&client.receive().await.json()), 2);

    let letters = gateway.get(&format!("{CONSUMER}/dead-letters")).await.expect(200).json();
    let path = format!("{CONSUMER}/dead-letters/{}/retry", letters["deadLetters"][0]["messageId"].as_str().unwrap());
    let (response, frame) = tokio::join!(async { gateway.call("POST", &path).await }, client.receive());
    assert_eq!((value_of(&frame.json()), response.expect(200).json()), (1, json!({"delivered": true})));
}

// The client retries good messages once, and loses its connection at random. It rejects the values that end in 3, always
// asks again for those that end in 5, and never answers a few others.
#[tokio::test]
async fn each_message_ends_acknowledged_or_as_a_dead_letter() {
    const PARAMETERS: &str = "&maxDeliveries=3&ackTimeout=1s";
    const LAST_VALUE: u64 = 90;
    let mut rng = SeededRng::with_default("POISON_SEED", 1);
    let gateway = Gateway::shared().await;
    let devices = set_up(&gateway).await;
    let mut client = connect(&gateway, "Sub1", PARAMETERS).await;
    let readings: Vec<_> =
        (1..=LAST_VALUE).map(|value| measurement(rng.choose::<String>(&devices), "t", value)).collect();
    gateway.post("/measurement/measurements", &json!({"measurements": readings})).await.expect(201);
    let is_ignored = |value: u64| value % 50 == 27;
    let is_poison = |value: u64| matches!(value % 10, 3 | 5) || is_ignored(value);

    let mut acknowledged = BTreeSet::new();
    let mut retried = BTreeSet::new();
    let mut newest = BTreeMap::new();
    let consume = async {
        loop {
            let message = client.next_json().await.ok().filter(|_| !rng.one_in(8));
            let Some(message) = message else {
                drop(client);
                client = connect(&gateway, "Sub1", PARAMETERS).await;
                continue;
            };
            let value = value_of(&message["body"]);
            // An acknowledgement can be lost with its connection, but the device's next message then waits.
            assert!(newest.insert(message["device"].to_string(), value) <= Some(value), "{value} is out of order");
            let answer = match value % 10 {
                _ if is_ignored(value) => continue,
                3 => json!({"reject": message["id"]}),
                digit if digit == 5 || (rng.one_in(3) && retried.insert(value)) => {
                    json!({"retry": message["id"], "after": "1ms"})
                }
                _ => {
                    acknowledged.insert(value);
                    json!({"ack": message["id"]})
                }
            };
            client.try_send(&answer.to_string()).await;
        }
    };
    tokio::select! {
        () = consume => {}
        () = gateway.wait_for_backlog("Sub1", "me", 0) => {}
    }
    let (poison, good): (BTreeSet<_>, BTreeSet<_>) = (1..=LAST_VALUE).partition(|value| is_poison(*value));
    let letters = dead_letters(&gateway, CONSUMER).await;
    assert_eq!((acknowledged, BTreeSet::from_iter(letters.keys().copied())), (good, poison));
    assert!(letters[&27].contains("ackTimeout"), "{letters:?}");
}

#[tokio::test]
async fn a_late_acknowledgement_deletes_the_dead_letter_of_a_timeout() {
    let gateway = Gateway::shared().await;
    let [pump, _] = set_up(&gateway).await;
    let mut client = connect(&gateway, "Sub1", "&maxDeliveries=1&ackTimeout=100ms").await;
    gateway.measure(&pump, "t", 1).await;
    gateway.measure(&pump, "t", 2).await;
    let slow = expect(&mut client, 1, 1).await;
    let next = expect(&mut client, 2, 1).await;
    reply(&mut client, "ack", &next).await;
    assert!(dead_letters(&gateway, CONSUMER).await[&1].contains("ackTimeout"));

    reply(&mut client, "ack", &slow).await;
    eventually("the list is empty", async || dead_letters(&gateway, CONSUMER).await.is_empty().then_some(())).await;
}

#[tokio::test]
async fn lost_connections_never_make_a_dead_letter() {
    let gateway = Gateway::shared().await;
    let [pump, _] = set_up(&gateway).await;
    let parameters = "&maxDeliveries=1&ackTimeout=100ms";
    let mut client = connect(&gateway, "Sub1", parameters).await;
    gateway.measure(&pump, "t", 1).await;
    for count in 1..=3 {
        expect(&mut client, 1, count).await;
        // A client that does not read answers no ping, like one behind a dead network.
        tokio::time::sleep(Duration::from_millis(250)).await;
        drop(client);
        client = connect(&gateway, "Sub1", parameters).await;
    }
    assert_eq!(dead_letters(&gateway, CONSUMER).await, BTreeMap::new());
}

pub(super) fn payload(message: &MqttPublish) -> Value {
    serde_json::from_slice(&message.payload).unwrap()
}

#[tokio::test]
async fn mqtt_clients_get_json_or_a_transforms_bytes_and_can_share_them() {
    let gateway = Gateway::start().await;
    let [pump, _] = set_up(&gateway).await;
    let script = "import { withContentType } from 'tidegate';
        export default () => withContentType(new Uint8Array([10, 1, 255]), 'application/x-protobuf')";
    upload_script(&gateway, "encode&world=transform", script).await.expect(201);
    let mut encoded = tenant_subscription("my-bytes", &["measurements"]);
    encoded["tidegate"] = json!({"transforms": [{"plugin": "encode"}]});
    gateway.post("/tidegate/v1/subscriptions", &encoded).await.expect(201);
    let mqtt = gateway.listener_addr("mqtt");
    let mut client = Mqtt5Login::new("me").connect(mqtt).await;
    assert_eq!(client.subscribe("notification2/my-bytes/body", 1).await, 1);
    gateway.measure(&pump, "t", 1).await;
    let message = client.receive().await;
    assert_eq!((&*message.topic_name, &message.payload[..]), ("notification2/my-bytes/body", &[10, 1, 255][..]));
    let user = |name: &str, value: &str| Property::UserProperty(name.into(), value.into());
    for property in
        [Property::ContentType("application/x-protobuf".into()), user("device", "pump"), user("deliveryCount", "1")]
    {
        assert!(message.properties.contains(&property), "{:?}", message.properties);
    }
    assert_eq!(client.subscribe("$share/crew/notification2/Sub1/json", 1).await, 0x8F);

    let mut members = Vec::new();
    for name in ["one", "two"] {
        let mut member = Mqtt5Login::new(name).connect(mqtt).await;
        assert_eq!(member.subscribe("$share/crew/notification2/Sub1/message", 1).await, 1);
        members.push(member);
    }
    let mut readings = Vec::new();
    for value in 1..=20 {
        readings.push(measurement(&gateway.device("sensor").await, "t", value));
    }
    gateway.post("/measurement/measurements", &json!({"measurements": readings})).await.expect(201);
    let mut leaving = members.pop().unwrap();
    let unacknowledged = leaving.message().await;
    assert_eq!(unacknowledged.topic_name, "notification2/Sub1/message");
    leaving.disconnect().await;

    let mut counts = BTreeMap::new();
    while counts.len() < 20 {
        let message = members[0].message().await;
        let value = value_of(&payload(&message)["body"]);
        assert_eq!(counts.insert(value, payload(&message)["deliveryCount"].clone()), None);
        let [high, low] = message.packet_id.unwrap().to_be_bytes();
        let reason_code = if value == 7 { 0x99 } else { 0 };
        members[0].send_bytes(&[0x40, 3, high, low, reason_code]).await;
    }
    let counted = counts.iter().filter(|(_, count)| **count != 1);
    assert_eq!(Vec::from_iter(counted), [(&value_of(&payload(&unacknowledged)["body"]), &json!(2))]);
    gateway.wait_for_backlog("Sub1", "crew", 0).await;
    let letters = dead_letters(&gateway, "/tidegate/v1/topics/persistent/Sub1/consumers/crew").await;
    assert_eq!(Vec::from_iter(letters.into_keys()), [7]);
}
