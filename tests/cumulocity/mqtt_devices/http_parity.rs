//! Compares each JSON topic, in each processing mode, with the equivalent HTTP request.

use super::*;
use crate::harness::{DeviceObserver, Frame};

const MODES: [(&str, &str); 4] = [("", "PERSISTENT"), ("t/", "TRANSIENT"), ("q/", "QUIESCENT"), ("c/", "CEP")];

/// The fields that differ between two equivalent requests.
const GENERATED_FIELDS: [&str; 4] = ["id", "self", "creationTime", "lastUpdated"];

/// Two identical devices. One publishes over MQTT, and the other gets the same changes over HTTP.
struct Twins {
    gateway: Gateway,
    client: MqttClient,
    ids: [String; 2],
    observers: [DeviceObserver; 2],
}

impl Twins {
    async fn new() -> Self {
        let gateway = Gateway::start().await;
        let mut client = connect_device(&gateway, "twin").await;
        publish_json(&mut client, "inventory/managedObjects/update", &json!({"name": "pump"})).await;
        publish_json(
            &mut connect_device(&gateway, "other").await,
            "inventory/managedObjects/update",
            &json!({"name": "pump"}),
        )
        .await;
        let ids = [object_id(&gateway, "twin").await, object_id(&gateway, "other").await];
        let observers = [DeviceObserver::new(&gateway, &ids[0]).await, DeviceObserver::new(&gateway, &ids[1]).await];
        // With this subscription, an error would arrive where the tests expect a PUBACK.
        assert_eq!(client.subscribe("error", 0).await, 0);
        Self { gateway, client, ids, observers }
    }

    /// Performs an action over MQTT and over HTTP, on the objects with `ids`, and compares the outcomes. Returns the
    /// ids in the last notifications.
    async fn compare(
        &mut self,
        (prefix, mode): (&str, &str),
        (endpoint, action): (&str, &str),
        ids: Option<&[String; 2]>,
        body: impl Fn(Value) -> Value,
    ) -> [String; 2] {
        let [published, requested] = ids.map_or_else(Default::default, |ids| ids.clone().map(|id| format!("/{id}")));
        let topic = format!("{prefix}{endpoint}/{action}{published}");
        publish_json(&mut self.client, &topic, &body(json!({"id": "1"}))).await;
        let (path, body) = (format!("/{endpoint}{requested}"), body(json!({"id": self.ids[1]})));
        let (request, status) = match action {
            "update" => (self.gateway.put(&path, &body), 200),
            "delete" => (self.gateway.delete(&path), 204),
            _ => (self.gateway.post(&path, &body), 201),
        };
        request.header("X-Cumulocity-Processing-Mode", mode).await.expect(status);
        let ([over_mqtt, first], [over_http, second]) = (self.outcome(0).await, self.outcome(1).await);
        assert_eq!(over_mqtt, over_http, "{topic}");
        [first, second]
    }

    /// Returns one twin's notifications and stored objects without the fields that must differ, and the id in the last
    /// notification.
    async fn outcome(&mut self, twin: usize) -> [String; 2] {
        let frames = self.observers[twin].drain(&self.gateway).await;
        let json = |frame: &Frame| serde_json::from_str::<Value>(&frame.body).unwrap();
        let last = json(frames.last().expect("there is no notification"))["id"].as_str().map(str::to_owned);
        let mut outcome = Vec::new();
        for frame in &frames {
            let stored = if frame.action == "DELETE" { None } else { Some(self.gateway.get(&frame.path()).await) };
            let stored = stored
                .filter(|response| response.status != 404)
                .map(|response| strip_generated(response.expect(200).json()));
            outcome.push(json!([frame.api_and_action(), strip_generated(json(frame)), stored]));
        }
        let outcome = Value::from(outcome).to_string();
        let device = &self.ids[twin];
        [outcome.replace(&format!("/{device}"), "/@").replace(&format!("\"{device}\""), "@"), last.unwrap_or_default()]
    }
}

fn strip_generated(mut object: Value) -> Value {
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|name, _| !GENERATED_FIELDS.contains(&name.as_str()));
    }
    object
}

#[tokio::test]
async fn objects_are_created_as_over_http_in_each_mode() {
    let mut twins = Twins::new().await;
    for mode in MODES {
        for endpoint in ["measurement/measurements", "event/events", "alarm/alarms"] {
            let one = |source: &Value, number: u8| {
                let kind = format!("{}{number}", mode.1);
                let mut one = json!({"source": source, "type": kind, "time": TIME, "f": {"s": {"value": 1.50}}});
                if endpoint != "measurement/measurements" {
                    (one["text"], one["severity"]) = (json!("x"), json!("MAJOR"));
                }
                one
            };
            twins.compare(mode, (endpoint, "create"), None, |source| one(&source, 0)).await;
            let collection = endpoint.split_once('/').unwrap().1;
            let many = |source| json!({collection: [one(&source, 1), one(&source, 2)]});
            twins.compare(mode, (endpoint, "createBulk"), None, many).await;
        }
    }
}

#[tokio::test]
async fn objects_are_changed_and_deleted_as_over_http() {
    let mut twins = Twins::new().await;
    let new = |source| json!({"source": source, "type": "t", "text": "x", "time": TIME, "severity": "MAJOR"});
    for (endpoint, actions) in [
        ("event/events", &["update", "delete"][..]),
        ("alarm/alarms", &["update"]),
        ("measurement/measurements", &["delete"]),
    ] {
        let ids = twins.compare(MODES[0], (endpoint, "create"), None, new).await;
        for action in actions {
            twins.compare(MODES[0], (endpoint, action), Some(&ids), |_| json!({"text": "y"})).await;
        }
        let status = if actions.contains(&"delete") { 404 } else { 200 };
        twins.gateway.get(&format!("/{endpoint}/{}", ids[0])).await.expect(status);
    }
    let ids = twins.ids.clone();
    twins.compare(MODES[0], ("inventory/managedObjects", "update"), Some(&ids), |_| json!({"f": [1]})).await;
}

#[tokio::test]
async fn created_managed_objects_are_stored_and_notified() {
    let Twins { gateway, mut client, .. } = Twins::new().await;
    gateway.subscribe(&tenant_subscription("new", &["managedobjects"])).await;
    let mut consumer = gateway.consumer("new", "me").await;
    for topic in ["inventory/managedObjects/create", "inventory/managedObjects/twin/childDevices/create"] {
        publish_json(&mut client, topic, &json!({"name": topic})).await;
        let frame = consumer.receive().await;
        assert_eq!((&*frame.api_and_action(), &frame.json()["name"]), ("managedobjects CREATE", &json!(topic)));
        assert_eq!(gateway.get(&frame.path()).await.expect(200).json()["name"], topic);
    }
}
