//! The requests of thin-edge.io when its mapper restarts, and when a child moves to another parent.

use flowsdk::mqtt_serde::control_packet::MqttPacket;
use serde_json::{Value, json};

use super::ThinEdgeDevice;
use crate::harness::PASSWORD;

const CHILD: &str = "edge1:device:child1";

/// Publishes `500`, and returns the rows and the ids of the JSON operations that are sent in reply.
async fn request_pending(edge: &mut ThinEdgeDevice, topic: &str) -> (Vec<String>, Vec<Value>) {
    let (mut rows, mut ids) = (Vec::new(), Vec::new());
    // The second publication is a marker: its PUBACK follows all replies to the first.
    for payload in ["500", ""] {
        edge.mqtt.publish(topic, 1, payload).await;
        while let MqttPacket::Publish3(message) = edge.mqtt.next().await.unwrap() {
            edge.mqtt.acknowledge(&message).await;
            match &*message.topic_name {
                "s/ds" => rows.push(String::from_utf8(message.payload).unwrap()),
                _ => ids.push(serde_json::from_slice::<Value>(&message.payload).unwrap()["id"].clone()),
            }
        }
    }
    (rows, ids)
}

#[tokio::test]
async fn row_500_sends_pending_operations_on_both_topics() {
    let mut edge = ThinEdgeDevice::start().await;
    let (own_row, own) = edge.create_operation("edge1", "c8y_Restart", json!({})).await;
    let (child_row, child) = edge.create_operation(CHILD, "c8y_Restart", json!({})).await;
    for _ in 0..2 {
        let all = (vec![own_row.clone(), child_row.clone()], vec![own.clone(), child.clone()]);
        assert_eq!(request_pending(&mut edge, "s/us").await, all);
    }
    let only_child = (vec![child_row], vec![child]);
    assert_eq!(request_pending(&mut edge, &format!("s/us/{CHILD}")).await, only_child);
    edge.publish("s/us", "501,c8y_Restart").await;
    assert_eq!(request_pending(&mut edge, "s/us").await, only_child);
}

#[tokio::test]
async fn device_can_unlink_the_children_it_may_link() {
    let edge = ThinEdgeDevice::start().await;
    let gateway = &edge.gateway;
    let (own, child) = (edge.device_id("edge1").await, edge.device_id("edge1:device:child2").await);
    let foreign = gateway.device("foreign").await;
    let reference = |id: &str| json!({"managedObject": {"id": id}});
    for kind in ["childDevices", "childAssets", "childAdditions"] {
        let children = |parent: &str| format!("/inventory/managedObjects/{parent}/{kind}");
        let unlink = |parent: &str, child: &str, as_list: bool| {
            let call = if as_list {
                gateway.delete(&children(parent)).json(&json!({"references": [reference(child)]}))
            } else {
                gateway.delete(&format!("{}/{child}", children(parent)))
            };
            call.user("edge/device_edge1", PASSWORD)
        };
        for as_list in [false, true] {
            gateway.post(&children(&own), &reference(&child)).user("edge/device_edge1", PASSWORD).await.expect(201);
            unlink(&own, &child, as_list).await.expect(204);
            gateway.get(&format!("{}/{child}", children(&own))).await.expect(422);
            // The device must own both the parent and the child.
            for (parent, child) in [(&own, &foreign), (&foreign, &child)] {
                gateway.post(&children(parent), &reference(child)).await.expect(201);
                unlink(parent, child, as_list).await.expect(403);
            }
        }
    }
}
