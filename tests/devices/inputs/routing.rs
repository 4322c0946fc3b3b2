//! Which publications reach which inputs.

use flowsdk::mqtt_serde::control_packet::MqttPacket;
use flowsdk::mqtt_serde::mqttv5::pubcomp::MqttPubComp;
use flowsdk::mqtt_serde::mqttv5::publish::MqttPublish;
use flowsdk::mqtt_serde::mqttv5::pubrel::MqttPubRel;
use flowsdk::mqtt_serde::mqttv5::will::Will;

use super::*;
use crate::harness::{PASSWORD, publication};

/// The reason code for a publication that matched neither a subscription nor an input.
const UNMATCHED: u8 = 0x10;

#[tokio::test]
async fn each_matching_input_decodes_a_publication_once() {
    let mut gateway = Gateway::start().await;
    let mut client = connect(&gateway, "sensors").await;
    assert_eq!(client.retain("hall/a", reading(99)).await, UNMATCHED);
    create_input(&gateway, "first", &json_input("hall/+")).await;
    let copy = json!({"topic": "hall/#", "decoder": {"plugin": "json", "settings": {"device": "copy-{1}"}}});
    create_input(&gateway, "second", &copy).await;
    let mut watcher = connect(&gateway, "watcher").await;
    watcher.subscribe("hall/a", 0).await;
    assert_eq!(watcher.receive().await.payload, reading(99).as_bytes());
    for qos in 0..3 {
        assert_eq!(client.publish("hall/a", qos, reading(qos.into())).await, 0);
        assert_eq!(watcher.receive().await.payload, reading(qos.into()).as_bytes(), "subscribers also get it");
    }
    assert_eq!(client.retain("hall/a", reading(3)).await, 0);
    let will = Will::new("hall/a".to_owned(), reading(4).into(), 1, false);
    drop(Mqtt5Login::new("vanishing").will(will).connect(gateway.listener_addr("mqtt")).await);
    assert_eq!(wait_for_values(&gateway, "a", 5).await, [0, 1, 2, 3, 4], "not the earlier retained message");

    // A QoS 2 message that is sent again, also after a crash, is still one message.
    let login = Mqtt5Login::new("exact").persistent(3_600);
    let send = async |client: &mut Mqtt5Client, dup: bool| {
        client.send(&MqttPublish { packet_id: Some(700), dup, ..publication("hall/a", 2, reading(5)) }).await;
        let response = client.next().await;
        assert!(matches!(&response, Some(MqttPacket::PubRec5(ack)) if ack.reason_code == 0), "{response:?}");
    };
    let mut exact = login.connect(gateway.listener_addr("mqtt")).await;
    send(&mut exact, false).await;
    send(&mut exact, true).await;
    gateway.kill9();
    gateway.start_process().await;
    let mut exact = login.connect(gateway.listener_addr("mqtt")).await;
    send(&mut exact, true).await;
    exact.send(&MqttPubRel::new_success(700)).await;
    assert_eq!(exact.next().await, Some(MqttPacket::PubComp5(MqttPubComp::new_success(700))));
    publish(&mut exact, "hall/a", reading(6)).await;
    for device in ["a", "copy-a"] {
        assert_eq!(wait_for_values(&gateway, device, 7).await, [0, 1, 2, 3, 4, 5, 6], "{device}");
    }

    // A deleted input and a replaced filter match nothing.
    gateway.delete(&format!("{INPUTS}/second")).await.expect(204);
    put_input(&gateway, "first", &json_input("yard/+")).await.expect(200);
    assert_eq!(exact.publish("hall/a", 1, reading(7)).await, UNMATCHED);
    publish(&mut exact, "yard/a", reading(8)).await;
    assert_eq!(wait_for_values(&gateway, "a", 8).await[7..], [8]);
    assert_eq!(measurements_of(&gateway, "copy-a").await.len(), 7);
}

/// Counts the rows of all tables that belong to inputs.
async fn input_rows(gateway: &Gateway) -> i64 {
    let mut database = gateway.database().await;
    let tables = "SELECT name FROM sqlite_schema WHERE type = 'table' AND name LIKE 'input%'";
    let mut rows = 0;
    for table in sqlx::query_scalar::<_, String>(tables).fetch_all(&mut database).await.unwrap() {
        let query = sqlx::AssertSqlSafe(format!("SELECT count(*) FROM {table}"));
        rows += sqlx::query_scalar::<_, i64>(query).fetch_one(&mut database).await.unwrap();
    }
    sqlx::Connection::close(database).await.unwrap();
    rows
}

#[tokio::test]
async fn inputs_belong_to_their_tenant_and_are_removed_with_it() {
    let mut gateway = Gateway::start().await;
    let neighbour = gateway.tenant("plant").await;
    let get_as_neighbour = |path: &str| gateway.get(path).user(&neighbour, PASSWORD);
    create_input(&gateway, "hall", &json_input("hall/+")).await;
    create_input(&gateway, "private", &json_input("private/+")).await;
    put_input(&gateway, "hall", &holding(json_input("hall/+"))).user(&neighbour, PASSWORD).await.expect(201);
    let mut client = connect(&gateway, "sensors").await;
    let login = Mqtt5Login::new("sensors").user(&neighbour, PASSWORD);
    let mut neighbour_client = login.connect(gateway.listener_addr("mqtt")).await;
    publish(&mut client, "hall/a", reading(1)).await;
    assert_eq!(wait_for_values(&gateway, "a", 1).await, [1]);

    // The same topic and external id are another source and another device.
    assert_eq!(neighbour_client.publish("private/a", 1, reading(2)).await, UNMATCHED);
    for payload in [reading(3), "{bad".to_owned(), reading(4)] {
        publish(&mut neighbour_client, "hall/a", payload).await;
    }
    eventually("the other tenant holds two messages", async || {
        let input = get_as_neighbour(&format!("{INPUTS}/hall")).await.expect(200).json();
        has_fields(&input["status"], &json!({"received": 3, "heldMessages": 2, "createdDevices": 1})).then_some(())
    })
    .await;
    let stored = get_as_neighbour("/measurement/measurements").await.expect(200).json();
    assert_eq!(stored["measurements"].as_array().unwrap().iter().map(value_of).collect::<Vec<_>>(), [3]);
    for path in ["private", "private/samples", "private/held"] {
        get_as_neighbour(&format!("{INPUTS}/{path}")).await.expect(404);
    }
    publish(&mut client, "hall/a", reading(5)).await;
    assert_eq!(wait_for_values(&gateway, "a", 2).await, [1, 5]);
    wait_for_status(&gateway, "hall", &json!({"received": 2, "heldMessages": 0})).await;

    gateway.delete("/tidegate/v1/tenants/plant").await.expect(204);
    publish(&mut client, "hall/a", reading(6)).await;
    assert_eq!(wait_for_values(&gateway, "a", 3).await, [1, 5, 6]);
    assert!(input_rows(&gateway).await > 0);
    for name in ["hall", "private"] {
        gateway.delete(&format!("{INPUTS}/{name}")).await.expect(204);
    }
    eventually("no input leaves rows behind", async || (input_rows(&gateway).await == 0).then_some(())).await;
    gateway.restart().await;
    assert!(list(&gateway, &format!("{INPUTS}?"), "inputs").await.is_empty());
}
