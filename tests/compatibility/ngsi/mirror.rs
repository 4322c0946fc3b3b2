//! Mirroring of devices from other protocols as entities.

use super::*;
use crate::harness::measurement;

#[tokio::test]
async fn mirrored_devices_notify_entity_subscribers() {
    let mut gateway = Gateway::with_config(PUSH_CONFIG).await;
    let before = gateway.device("old").await;
    gateway.post("/measurement/measurements", &measurement(&before, "t", 1)).await.expect(201);
    assert_eq!(gateway.get(&format!("{ENTITIES}?type=ManagedObject")).await.expect(200).json(), json!([]));

    gateway.set_env("TIDEGATE_NGSI__MIRROR", "true");
    gateway.restart().await;
    let mut endpoint = MockEndpoint::start().await;
    let mut spec = subscription(&endpoint.url("/"));
    spec["entities"] = json!([{"type": "ManagedObject"}]);
    spec["watchedAttributes"] = json!(["c8y_Temperature_T"]);
    spec["notification"]["format"] = json!("simplified");
    gateway.post(SUBSCRIPTIONS, &spec).await.expect(201);
    eventually("the existing device is mirrored", async || {
        let all = gateway.get(&format!("{ENTITIES}?type=ManagedObject&q=name==%22old%22")).await.expect(200).json();
        (all.as_array().unwrap().len() == 1).then_some(())
    })
    .await;

    let device = gateway.device("pump").await;
    for value in 1..=20 {
        let body = json!({
            "source": {"id": device}, "type": "t", "time": format!("2026-12-01T10:00:{value:02}Z"),
            "c8y_Temperature": {"T": {"value": value, "unit": "C"}},
        });
        gateway.post("/measurement/measurements", &body).await.expect(201);
    }
    let id = format!("urn:ngsi-ld:ManagedObject:{device}");
    for (index, pushed) in endpoint.take(20).await.iter().enumerate() {
        let data = pushed.json()["data"].clone();
        assert_eq!((&data[0]["id"], &data[0]["c8y_Temperature_T"]), (&json!(id), &json!(index + 1)), "{data}");
    }
    gateway.delete(&format!("/inventory/managedObjects/{device}")).await.expect(204);
    eventually("the entity is deleted with its object", async || {
        (gateway.get(&format!("{ENTITIES}/{id}")).await.status == 404).then_some(())
    })
    .await;
}

/// A device, and a subscriber to its position.
struct Tracker {
    gateway: Gateway,
    endpoint: MockEndpoint,
    id: String,
}

impl Tracker {
    async fn start() -> Self {
        let watch = json!({"entities": [{"type": "ManagedObject"}], "watchedAttributes": ["location"]});
        let (gateway, endpoint) = start_with_subscription("[ngsi]\nmirror = true", &watch).await;
        let id = gateway.device("tracker").await;
        Self { gateway, endpoint, id }
    }

    async fn update(&self, fields: Value) {
        self.gateway.put(&format!("/inventory/managedObjects/{}", self.id), &fields).await.expect(200);
    }

    /// Posts an event or an alarm.
    async fn report(&self, path: &str, age_seconds: i64, fields: Value) {
        let time = jiff::Timestamp::now() - jiff::SignedDuration::from_secs(age_seconds);
        let report = json!({"source": {"id": self.id}, "type": "moved", "text": "new", "time": format!("{time:.3}")});
        self.gateway.post(path, &deep_merge(report, &fields)).await.expect(201);
    }

    /// The latitudes that the subscriber got since the last call.
    async fn moves(&mut self) -> Vec<Value> {
        wait_for_queued(&self.gateway, 0).await;
        let latitude = |body: Value| body["data"][0]["location"]["value"]["coordinates"][1].clone();
        self.endpoint.drain().iter().map(|pushed| latitude(pushed.json())).collect()
    }

    async fn entity(&self) -> Value {
        wait_for_queued(&self.gateway, 0).await;
        self.gateway.get(&format!("{ENTITIES}/urn:ngsi-ld:ManagedObject:{}", self.id)).await.expect(200).json()
    }
}

const EVENTS: &str = "/event/events";

fn position(latitude: u32) -> Value {
    json!({"c8y_Position": {"lat": latitude, "lng": 11}})
}

#[tokio::test]
async fn unrelated_update_does_not_restore_an_old_position() {
    let mut tracker = Tracker::start().await;
    tracker.update(position(52)).await;
    tracker.report(EVENTS, 0, position(48)).await;
    tracker.report("/alarm/alarms", 0, json!({"type": "lowBattery", "severity": "MAJOR"})).await;
    assert_eq!(tracker.moves().await, [52, 48]);
    tracker.gateway.restart().await;
    tracker.update(json!({"name": "renamed"})).await;
    assert_eq!(tracker.entity().await["name"]["value"], "renamed");
    tracker.update(position(53)).await;
    assert_eq!(tracker.moves().await, [53]);

    tracker.gateway.delete(&format!("/inventory/managedObjects/{}", tracker.id)).await.expect(204);
    wait_for_queued(&tracker.gateway, 0).await;
    let mut database = tracker.gateway.database().await;
    let rows: i64 = sqlx::query_scalar("SELECT count(*) FROM ngsi_mirror").fetch_one(&mut database).await.unwrap();
    assert_eq!(rows, 0);
}

#[tokio::test]
async fn a_late_position_does_not_replace_a_newer_one() {
    let mut tracker = Tracker::start().await;
    tracker.update(position(52)).await;
    tracker.report(EVENTS, 600, position(40)).await;
    assert_eq!(tracker.moves().await, [52]);
    // A late SmartREST row 402 only creates the event. A timely one also updates the device.
    tracker.report(EVENTS, 0, position(48)).await;
    tracker.update(position(48)).await;
    tracker.report(EVENTS, 300, position(41)).await;
    assert_eq!(tracker.moves().await, [48]);
    assert!(tracker.entity().await["location"]["observedAt"].is_string());
    // A device update still applies, so that the entity does not disagree with its device permanently.
    tracker.update(position(41)).await;
    assert_eq!(tracker.moves().await, [41]);
}

#[tokio::test]
async fn unchanged_fields_of_a_device_do_not_replace_newer_values() {
    let tracker = Tracker::start().await;
    tracker.update(json!({"door": "old", "note": "old"})).await;
    tracker.report(EVENTS, 0, json!({"type": "door"})).await;
    let attributes = format!("{ENTITIES}/{}/attrs", tracker.entity().await["id"].as_str().unwrap());
    patch(&tracker.gateway, &attributes, &json!({"note": {"type": "Property", "value": "new"}})).await.expect(204);
    tracker.update(json!({"name": "new"})).await;
    let entity = tracker.entity().await;
    assert_eq!(["door", "note", "name"].map(|name| entity[name]["value"].clone()), ["new"; 3]);
}
