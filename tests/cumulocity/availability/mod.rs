//! Availability monitoring of devices (Cumulocity, "Device availability").

mod restarts;

use serde_json::{Value, json};

use crate::harness::{Gateway, TestRequest, alarm, event, eventually, measurement};

const ALARM_TYPE: &str = "c8y_UnavailabilityAlarm";

/// Returns an object's availability status, connection status and time of its last message.
fn availability_of(object: &Value) -> [Option<&str>; 3] {
    let [availability, connection] = [&object["c8y_Availability"], &object["c8y_Connection"]];
    [&availability["status"], &connection["status"], &availability["lastMessage"]].map(Value::as_str)
}

#[tokio::test]
async fn silence_raises_an_alarm_that_the_next_message_clears() {
    let mut gateway = Gateway::start().await;
    // Three seconds.
    let body = json!({"name": "pump", "c8y_RequiredAvailability": {"responseInterval": 0.05}});
    let created = gateway.post("/inventory/managedObjects", &body).await.expect(201).json();
    assert_eq!(availability_of(&created)[..2], [Some("AVAILABLE"), Some("DISCONNECTED")]);
    let device = created["id"].as_str().unwrap();
    let path = format!("/inventory/managedObjects/{device}");
    let alarms = async |gateway: &Gateway, status: &str| {
        let path = format!("/alarm/alarms?source={device}&type={ALARM_TYPE}&status={status}");
        gateway.get(&path).await.expect(200).json()["alarms"].as_array().unwrap().clone()
    };
    for cleared in 0..2 {
        let raised =
            eventually("the unavailability alarm is raised", async || alarms(&gateway, "ACTIVE").await.pop()).await;
        assert_eq!((&raised["severity"], &raised["count"]), (&json!("MAJOR"), &json!(1)));
        // The alarm and the object change in the same commit.
        let object = gateway.get(&path).await.expect(200).json();
        assert_eq!(availability_of(&object)[..2], [Some("UNAVAILABLE"), Some("DISCONNECTED")]);
        assert_eq!(object["c8y_ActiveAlarmsStatus"]["major"], 1);
        if cleared == 0 {
            gateway.kill9();
            gateway.start_process().await;
            let object = gateway.get(&path).await.expect(200).json();
            assert_eq!((availability_of(&object)[0], alarms(&gateway, "ACTIVE").await.len()), (Some("UNAVAILABLE"), 1));
        }
        gateway.measure(device, "t", 1).await;
        eventually("the alarm is cleared", async || (alarms(&gateway, "CLEARED").await.len() > cleared).then_some(()))
            .await;
    }
    // Turning monitoring off clears the alarm.
    eventually("the alarm is raised again", async || alarms(&gateway, "ACTIVE").await.pop()).await;
    let changed = gateway.put(&path, &json!({"c8y_RequiredAvailability": null})).await.expect(200).json();
    assert_eq!(availability_of(&changed), [None; 3]);
    eventually("the alarm is cleared", async || alarms(&gateway, "ACTIVE").await.is_empty().then_some(())).await;
    assert_eq!(availability_of(&gateway.get(&path).await.expect(200).json()), [None; 3]);
}

#[tokio::test]
async fn each_message_updates_last_message_time() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    let path = format!("/inventory/managedObjects/{device}");
    let availability = format!("{path}/availability");
    gateway.get(&availability).await.expect_error(404, "c8y_RequiredAvailability");
    gateway.get("/inventory/managedObjects/1/availability").await.expect_error(404, "Finding device data");
    let monitored = json!({"c8y_RequiredAvailability": {"responseInterval": 60}, "c8y_Connection": {"status": "MINE"}});
    let mut last = gateway.put(&path, &monitored).await.expect(200).json();
    assert_eq!(availability_of(&last)[..2], [Some("AVAILABLE"), Some("DISCONNECTED")]);
    let messages: [&dyn Fn() -> TestRequest; 5] = [
        &|| gateway.post_measurement(&measurement(&device, "t", 1)),
        &|| gateway.post("/event/events", &event(&device, "t", "x")),
        &|| gateway.post("/alarm/alarms", &alarm(&device, "t", "MAJOR")),
        &|| gateway.post("/alarm/alarms/upsert", &alarm(&device, "t", "MINOR")),
        &|| gateway.put(&path, &json!({})),
    ];
    for message in messages {
        // Retry, because two messages can arrive within the same millisecond.
        last = eventually("lastMessage advances", async || {
            assert!(message().await.status < 300);
            let object = gateway.get(&path).await.expect(200).json();
            (availability_of(&object)[2] > availability_of(&last)[2]).then_some(object)
        })
        .await;
    }
    let expected = json!({
        "deviceId": device,
        "externalId": null,
        "lastMessage": last["c8y_Availability"]["lastMessage"],
        "interval": "60 minutes",
        "dataStatus": "AVAILABLE",
        "connectionStatus": "DISCONNECTED",
    });
    assert_eq!(gateway.get(&availability).await.expect(200).json(), expected);
    // Any other update of the device does not count as a message.
    let renamed = gateway.put(&path, &json!({"name": "pump 2"})).await.expect(200).json();
    assert_eq!(availability_of(&renamed), availability_of(&last));

    // Maintenance mode suppresses alarms.
    for interval in [0, -1] {
        let maintenance = json!({"c8y_RequiredAvailability": {"responseInterval": interval}});
        let object = gateway.put(&path, &maintenance).await.expect(200).json();
        assert_eq!(availability_of(&object)[..2], [Some("MAINTENANCE"), Some("MAINTENANCE")]);
    }
    for path in ["/alarm/alarms", "/alarm/alarms/upsert"] {
        let response = gateway.post(path, &alarm(&device, "other", "MAJOR")).await.expect(201).json();
        let suppressed = response.get("alarm").unwrap_or(&response);
        assert_eq!(suppressed["type"], "other");
        gateway
            .get(&format!("/alarm/alarms/{}", suppressed["id"].as_str().unwrap()))
            .await
            .expect_error(404, "Finding alarm");
    }
    let wrong = json!({"c8y_RequiredAvailability": {"responseInterval": "soon"}});
    gateway.put(&path, &wrong).await.expect_error(400, "responseInterval: must be a number of minutes");

    // An unmonitored device can set these fragments itself.
    let own = json!({"c8y_Availability": {"status": "MINE"}});
    let object = gateway.post("/inventory/managedObjects", &own).await.expect(201).json();
    assert_eq!(object["c8y_Availability"], own["c8y_Availability"]);
}
