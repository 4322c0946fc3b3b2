//! A device's time without messages accumulates across restarts.

use std::time::Duration;

use serde_json::json;

use crate::harness::{Gateway, eventually};

async fn monitored_device(gateway: &Gateway, minutes: f64) -> String {
    let body = json!({"name": "pump", "c8y_RequiredAvailability": {"responseInterval": minutes}});
    gateway.post("/inventory/managedObjects", &body).await.expect(201).json()["id"].as_str().unwrap().to_owned()
}

async fn is_available(gateway: &Gateway, device: &str) -> bool {
    let availability = gateway.get(&format!("/inventory/managedObjects/{device}/availability")).await;
    availability.expect(200).json()["dataStatus"] == "AVAILABLE"
}

#[tokio::test]
async fn alarm_is_raised_despite_frequent_restarts() {
    let mut gateway = Gateway::start().await;
    // Three seconds.
    let device = monitored_device(&gateway, 0.05).await;
    let mut restarts = 0;
    while is_available(&gateway, &device).await {
        assert!(restarts < 15, "still available after {restarts} restarts");
        gateway.restart().await;
        restarts += 1;
        tokio::time::sleep(Duration::from_millis(700)).await;
    }
    let alarms = format!("/alarm/alarms/count?source={device}&status=ACTIVE");
    eventually("the alarm is raised", async || (gateway.get(&alarms).await.json() == 1).then_some(())).await;
}

#[tokio::test]
async fn message_resets_the_accumulated_silence() {
    let mut gateway = Gateway::start().await;
    let (silent, sending) = (monitored_device(&gateway, 60.0).await, monitored_device(&gateway, 60.0).await);
    // This run records both devices when it stops.
    gateway.restart().await;
    gateway.restart().await;
    gateway.measure(&sending, "t", 1).await;
    gateway.stop().await;
    // Pretend that the last run took two hours.
    let advance = sqlx::query("UPDATE meta SET v = v + 7200000 WHERE k = 'silence_counter'");
    advance.execute(&mut gateway.database().await).await.unwrap();
    gateway.start_process().await;
    eventually("the silent device is unavailable", async || (!is_available(&gateway, &silent).await).then_some(()))
        .await;
    assert!(is_available(&gateway, &sending).await);
}
