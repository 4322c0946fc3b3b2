//! Time-based behaviour of subscriptions: `throttling`, `timeInterval` and `expiresAt`.

use std::time::{Duration, Instant, SystemTime};

use super::*;

#[tokio::test]
async fn throttling_lets_a_whole_request_pass_and_joins_the_last_states_of_the_next_ones() {
    let (gateway, mut endpoint) = scene("", &json!({"throttling": 3_600})).await;
    let began = Instant::now();
    upsert(&gateway, [1, 2], 1).await;
    upsert(&gateway, [1, 2], 2).await;
    upsert(&gateway, [2], 3).await;
    assert_eq!(heard(&gateway, &mut endpoint).await, [[1, 1]]);
    amend(&gateway, &json!({"throttling": 1.5})).await;
    let pushed = endpoint.next().await;
    assert_eq!(temperatures(&pushed.json()), [2, 3]);
    assert!(pushed.at - began > Duration::from_millis(1_490));
}

#[tokio::test]
async fn throttling_holds_back_a_thousand_entities_and_no_more() {
    let (gateway, mut endpoint) = scene("", &json!({"throttling": 3_600})).await;
    upsert(&gateway, [0], 1).await;
    upsert(&gateway, 0..1_000, 2).await;
    upsert(&gateway, [0], 3).await;
    upsert(&gateway, [1_000], 4).await;
    assert_eq!(heard(&gateway, &mut endpoint).await, [[1], [4]]);
}

#[tokio::test]
async fn a_new_interval_applies_at_once_and_one_notification_waits_at_most() {
    let (gateway, mut silent) = scene("", &json!({"timeInterval": 3_600})).await;
    silent.otherwise(Reply::Silence);
    // Its notifications show that periods have passed.
    let mut clock = Endpoint::start().await;
    subscribe(&gateway, &clock.url("/"), &json!({"id": "urn:a:clock", "timeInterval": 0.05})).await;
    subscribe(&gateway, &silent.url("/"), &json!({"id": "urn:a:none", "timeInterval": 0.05, "q": "missing"})).await;
    upsert(&gateway, [1, 2], 7).await;
    clock.take(2).await;
    amend(&gateway, &json!({"timeInterval": 0.05})).await;
    assert_eq!(temperatures(&silent.next().await.json()), [7, 7]);
    clock.rest();
    clock.take(5).await;
    gateway.delete(&format!("{SUBSCRIPTIONS}/urn:a:clock")).await.expect(204);
    queued(&gateway, 1).await;
}

#[tokio::test]
async fn a_periodic_notification_that_cannot_have_all_entities_says_so() {
    let (gateway, mut endpoint) = scene("[limits]\nbulk_count = 1001", &json!({"timeInterval": 3_600})).await;
    endpoint.otherwise(Reply::Silence);
    upsert(&gateway, 0..1_001, 1).await;
    upsert(&gateway, [1_001], 2).await;
    amend(&gateway, &json!({"timeInterval": 0.05})).await;
    assert_eq!(temperatures(&endpoint.next().await.json()), [1; 1_001]);
    assert_eq!(counts(&gateway, SUBSCRIPTION).await, (1, 1));
    logged(&gateway, &["notifications are lost", "limits.bulk_count"]).await;
}

#[cfg(debug_assertions)]
#[tokio::test]
async fn periods_go_on_when_the_time_of_day_is_set_back() {
    let clock = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(clock.path(), "86400000").unwrap();
    let gateway =
        Gateway::setup().config(PUSHES).env("TIDEGATE_FAULT_CLOCK", clock.path().to_str().unwrap()).start().await;
    let mut endpoint = Endpoint::start().await;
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
async fn the_end_of_a_subscription_drops_its_queue_whatever_that_waits_for() {
    for is_active in [true, false] {
        let (gateway, mut endpoint) = scene("", &patient()).await;
        endpoint.otherwise(Reply::Status(503));
        fail_once(&gateway, &mut endpoint).await;
        eventually("expiresAt is still in the future when the request arrives", async || {
            let end = jiff::Timestamp::try_from(SystemTime::now() + Duration::from_secs(1)).unwrap();
            let ending = json!({"isActive": is_active, "expiresAt": format!("{end:.3}")});
            (patch(&gateway, SUBSCRIPTION, &ending).await.status == 204).then_some(())
        })
        .await;
        heard(&gateway, &mut endpoint).await;
        endpoint.otherwise(Reply::Status(204));
        amend(&gateway, &json!({"isActive": true})).await;
        assert_eq!(gateway.get(SUBSCRIPTION).await.expect(200).json()["status"], "expired");
        upsert(&gateway, [1], 1).await;
        amend(&gateway, &json!({"expiresAt": "2200-01-01T00:00:00Z"})).await;
        upsert(&gateway, [1], 2).await;
        assert_eq!(heard(&gateway, &mut endpoint).await, [[2]]);
    }
}

#[tokio::test]
async fn periodic_notifications_come_on_a_gateway_that_restarts_more_often_than_the_period() {
    const PERIOD: Duration = Duration::from_secs(3);
    let began = Instant::now();
    let (mut gateway, mut endpoint) = scene("", &json!({"timeInterval": PERIOD.as_secs()})).await;
    let mut hourly = Endpoint::start().await;
    subscribe(&gateway, &hourly.url("/"), &json!({"id": "urn:a:hourly", "timeInterval": 3_600})).await;
    upsert(&gateway, [1], 1).await;
    let mut ids = std::collections::HashSet::new();
    for _ in 0..30 {
        tokio::time::sleep(PERIOD / 6).await;
        gateway.restart().await;
        // A delivery that the restart interrupts is repeated with the same id.
        ids.extend(endpoint.rest().iter().map(|pushed| pushed.json()["id"].to_string()));
        if ids.len() >= 2 {
            break;
        }
    }
    assert!(ids.len() >= 2, "{} notifications in {:?}", ids.len(), began.elapsed());
    assert!(began.elapsed() >= 2 * PERIOD && hourly.rest().is_empty(), "a restart must not make a notification due");
}

#[tokio::test]
async fn an_hour_of_store_growth_can_span_restarts() {
    let mut gateway = Gateway::start().await;
    gateway.stop().await;
    let mut database = gateway.database().await;
    let earlier_runs =
        "INSERT OR REPLACE INTO meta VALUES ('partial_growth_seconds', 3599), ('partial_growth_bytes', 1 << 30)";
    sqlx::query(earlier_runs).execute(&mut database).await.unwrap();
    gateway.restart_process().await;
    let mut read = async |key: &str| -> Option<i64> {
        sqlx::query_scalar("SELECT v FROM meta WHERE k = ?").bind(key).fetch_optional(&mut database).await.unwrap()
    };
    let growth = eventually("the hour is complete", async || read("growth_0").await).await;
    assert!(growth.abs_diff(1 << 30) < 1 << 20, "{growth}");
    assert_eq!(read("partial_growth_seconds").await, Some(0));
}
