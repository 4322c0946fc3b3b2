//! Time-based behaviour of subscriptions: `throttling`, `timeInterval` and `expiresAt`.

use std::time::{Duration, Instant, SystemTime};

use super::*;
use crate::rules::StoppedClock;

#[tokio::test]
async fn throttling_passes_one_request_and_coalesces_later_ones() {
    let (gateway, mut endpoint) = start_with_subscription("", &json!({"throttling": 3_600})).await;
    let started = Instant::now();
    upsert(&gateway, [1, 2], 1).await;
    upsert(&gateway, [1, 2], 2).await;
    upsert(&gateway, [2], 3).await;
    assert_eq!(received_temperatures(&gateway, &mut endpoint).await, [[1, 1]]);
    update_subscription(&gateway, &json!({"throttling": 1.5})).await;
    let pushed = endpoint.next().await;
    assert_eq!(temperatures(&pushed.json()), [2, 3]);
    assert!(pushed.received_at - started > Duration::from_millis(1_490));
}

#[tokio::test]
async fn throttling_holds_at_most_1000_entities() {
    let (gateway, mut endpoint) = start_with_subscription("", &json!({"throttling": 3_600})).await;
    upsert(&gateway, [0], 1).await;
    upsert(&gateway, 0..1_000, 2).await;
    upsert(&gateway, [0], 3).await;
    upsert(&gateway, [1_000], 4).await;
    assert_eq!(received_temperatures(&gateway, &mut endpoint).await, [[1], [4]]);
}

#[tokio::test]
async fn new_interval_applies_immediately_and_queues_at_most_one() {
    let (gateway, mut silent) = start_with_subscription("", &json!({"timeInterval": 3_600})).await;
    silent.set_default(MockReply::NoReply);
    // Its notifications show that periods have passed.
    let mut clock = MockEndpoint::start().await;
    subscribe(&gateway, &clock.url("/"), &json!({"id": "urn:a:clock", "timeInterval": 0.05})).await;
    subscribe(&gateway, &silent.url("/"), &json!({"id": "urn:a:none", "timeInterval": 0.05, "q": "missing"})).await;
    upsert(&gateway, [1, 2], 7).await;
    clock.take(2).await;
    update_subscription(&gateway, &json!({"timeInterval": 0.05})).await;
    assert_eq!(temperatures(&silent.next().await.json()), [7, 7]);
    clock.drain();
    clock.take(5).await;
    gateway.delete(&format!("{SUBSCRIPTIONS}/urn:a:clock")).await.expect(204);
    wait_for_queued(&gateway, 1).await;
}

#[tokio::test]
async fn truncated_periodic_notification_is_reported() {
    let (gateway, mut endpoint) =
        start_with_subscription("[limits]\nbulk_count = 1001", &json!({"timeInterval": 3_600})).await;
    endpoint.set_default(MockReply::NoReply);
    upsert(&gateway, 0..1_001, 1).await;
    upsert(&gateway, [1_001], 2).await;
    update_subscription(&gateway, &json!({"timeInterval": 0.05})).await;
    assert_eq!(temperatures(&endpoint.next().await.json()), [1; 1_001]);
    assert_eq!(delivery_counts(&gateway, SUBSCRIPTION).await, (1, 1));
    wait_for_log(&gateway, &["notifications are lost", "limits.bulk_count"]).await;
}

#[cfg(debug_assertions)]
#[tokio::test]
async fn periodic_notifications_continue_after_a_backward_clock_jump() {
    let clock = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(clock.path(), "86400000").unwrap();
    let gateway = Gateway::builder()
        .config(PUSH_CONFIG)
        .env("TIDEGATE_FAULT_CLOCK", clock.path().to_str().unwrap())
        .start()
        .await;
    let mut endpoint = MockEndpoint::start().await;
    subscribe(&gateway, &endpoint.url("/"), &json!({"timeInterval": 0.05})).await;
    upsert(&gateway, [1], 1).await;
    let first = endpoint.next().await.json();
    std::fs::write(clock.path(), "0").unwrap();
    eventually("notifiedAt goes back", async || {
        (endpoint.next().await.json()["notifiedAt"].as_str() < first["notifiedAt"].as_str()).then_some(())
    })
    .await;
    endpoint.take(2).await;
}

#[tokio::test]
async fn expiry_drops_the_queue_whether_active_or_paused() {
    for is_active in [true, false] {
        let (gateway, mut endpoint) = start_with_subscription("", &long_cooldown()).await;
        endpoint.set_default(MockReply::Status(503));
        fail_once(&gateway, &mut endpoint).await;
        eventually("expiresAt is still in the future when the request arrives", async || {
            let end = jiff::Timestamp::try_from(SystemTime::now() + Duration::from_secs(1)).unwrap();
            let ending = json!({"isActive": is_active, "expiresAt": format!("{end:.3}")});
            (patch(&gateway, SUBSCRIPTION, &ending).await.status == 204).then_some(())
        })
        .await;
        received_temperatures(&gateway, &mut endpoint).await;
        endpoint.set_default(MockReply::Status(204));
        update_subscription(&gateway, &json!({"isActive": true})).await;
        assert_eq!(gateway.get(SUBSCRIPTION).await.expect(200).json()["status"], "expired");
        upsert(&gateway, [1], 1).await;
        update_subscription(&gateway, &json!({"expiresAt": "2200-01-01T00:00:00Z"})).await;
        upsert(&gateway, [1], 2).await;
        assert_eq!(received_temperatures(&gateway, &mut endpoint).await, [[2]]);
    }
}

#[tokio::test]
async fn periodic_notifications_survive_frequent_restarts() {
    let mut clock = StoppedClock::at("2027-03-01T12:00:00Z");
    let mut gateway = clock.gateway().config(PUSH_CONFIG).start().await;
    let mut endpoint = MockEndpoint::start().await;
    subscribe(&gateway, &endpoint.url("/"), &json!({"timeInterval": 3})).await;
    let mut hourly = MockEndpoint::start().await;
    subscribe(&gateway, &hourly.url("/"), &json!({"id": "urn:a:hourly", "timeInterval": 3_600})).await;
    upsert(&gateway, [1], 1).await;
    for temperature in [2, 3] {
        // No run of the gateway lasts for a whole period.
        for _ in 0..2 {
            clock.advance(1_000);
            gateway.restart().await;
        }
        // An early notification would have the previous temperature.
        upsert(&gateway, [1], temperature).await;
        clock.advance(1_000);
        assert_eq!(temperatures(&endpoint.next().await.json()), [temperature]);
        wait_for_queued(&gateway, 0).await;
    }
    assert!(hourly.drain().is_empty(), "a restart must not make a notification due");
}

#[tokio::test]
async fn an_hour_of_store_growth_can_span_restarts() {
    let mut gateway = Gateway::start().await;
    gateway.stop().await;
    let mut database = gateway.database().await;
    let earlier_runs =
        "INSERT OR REPLACE INTO meta VALUES ('partial_growth_seconds', 3599), ('partial_growth_bytes', 1 << 30),
         ('partial_row_growth', 7)";
    sqlx::query(earlier_runs).execute(&mut database).await.unwrap();
    gateway.start_process().await;
    let mut read = async |key: &str| -> Option<i64> {
        sqlx::query_scalar("SELECT v FROM meta WHERE k = ?").bind(key).fetch_optional(&mut database).await.unwrap()
    };
    let growth = eventually("the hour is complete", async || read("growth_0").await).await;
    assert!(growth.abs_diff(1 << 30) < 1 << 20, "{growth}");
    assert_eq!(read("row_growth_0").await, Some(7));
    assert_eq!(read("partial_growth_seconds").await, Some(0));
}
