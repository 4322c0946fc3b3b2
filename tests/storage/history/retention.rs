//! How long history is kept, and what is deleted when space runs low.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use serde_json::{Value, json};
use sqlx::Connection as _;

use super::{HOUR_MS, MEASUREMENTS, compact, days_ago, post_all, reading, select_number, time_text};
use crate::harness::{Gateway, PASSWORD, USER, event, eventually};
use crate::storage::capacity::restart_without_space;

const RETENTION: &str = "/tidegate/v1/retention";
const SITE: &str = "/tidegate/v1/site";
const EVICTED: &str = "tidegate_objects_evicted_total";
const STORE_BYTES: u32 = 3 << 20;

async fn start(config: &str) -> Gateway {
    let builder = Gateway::builder().default_retention().env("TIDEGATE_RETENTION__EVENTS_DAYS", "36500");
    builder.config(&format!("[store]\nmax_bytes = {STORE_BYTES}\nseal_interval_seconds = 0\n{config}")).start().await
}

/// A measurement whose value is its age in days.
fn aged(device: &str, days: i64) -> Value {
    reading(device, "age", days_ago(days) + 12 * HOUR_MS, days as f64)
}

/// Stores a measurement of 32 KB for each age, which sealing only halves. Each has its own device and chunk.
async fn post_large(gateway: &Gateway, user: &str, ages: &[i64]) {
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    let noise: Vec<_> = (0..2_000).map(|n| format!("{:016x}", hasher.hash_one(n))).collect();
    for days in ages {
        let device =
            gateway.post("/inventory/managedObjects", &json!({})).user(user, PASSWORD).await.expect(201).json();
        let mut large = aged(device["id"].as_str().unwrap(), *days);
        large["noise"] = json!(noise.concat());
        gateway.post_measurement(&large).user(user, PASSWORD).await.expect(201);
    }
}

/// The ages of the measurements that `user` sees, ascending.
async fn ages(gateway: &Gateway, user: &str) -> Vec<i64> {
    let list = gateway.get(&format!("{MEASUREMENTS}?pageSize=100")).user(user, PASSWORD).await.expect(200).json();
    let measurements = list["measurements"].as_array().unwrap().iter();
    let mut ages: Vec<_> = measurements.map(|one| one["age"]["age"]["value"].as_f64().unwrap() as i64).collect();
    ages.sort_unstable();
    ages
}

async fn wait_for_ages(gateway: &Gateway, user: &str, expected: &[i64]) {
    eventually("old history is deleted", async || (ages(gateway, user).await == expected).then_some(())).await;
}

/// Returns whether the store accepted 40 KB more.
async fn add_event(gateway: &Gateway, device: &str) -> bool {
    gateway.post("/event/events", &event(device, "t", &"x".repeat(40_000))).await.status == 201
}

/// Adds events until `count` objects have been evicted. After each, the store must return to `share` of its size.
async fn fill_until_evicted(gateway: &Gateway, device: &str, share: f64, count: f64) {
    while gateway.metric(EVICTED).await < count {
        assert!(add_event(gateway, device).await);
        eventually("space is freed", async || {
            (gateway.metric("tidegate_store_used_bytes").await <= share * f64::from(STORE_BYTES)).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn the_default_is_two_years_and_an_operator_changes_it_without_a_restart() {
    let mut gateway = start("[limits]\nprofile = 'small'").await;
    gateway.put(RETENTION, &json!({"measurementsDays": 1000})).await.expect(200);
    let device = gateway.device("inside").await;
    post_all(&gateway, &[732, 728, 200, 3].map(|days| aged(&device, days))).await;
    compact(&gateway).await;
    post_all(&gateway, &[733, 201].map(|days| aged(&device, days))).await;
    gateway.put(RETENTION, &json!({})).await.expect(200);
    wait_for_ages(&gateway, USER, &[3, 200, 201, 728]).await;
    let shown = gateway.get(RETENTION).await.expect(200).json();
    assert_eq!([&shown["measurementsDays"], &shown["guaranteedDays"]], [730, 60]);
    assert_eq!(shown["oldestTime"], time_text(days_ago(728) + 12 * HOUR_MS));
    assert_eq!(shown["bytesPerDay"], Value::Null, "a new gateway has only imported history");
    assert!((100_000..2_000_000).contains(&shown["databaseUsedBytes"].as_u64().unwrap()), "{shown}");
    let mut database = gateway.database().await;
    let six_quiet_hours = "INSERT INTO meta(k, v) SELECT 'growth_' || value, 0 FROM json_each('[0,1,2,3,4,5]')";
    sqlx::query(six_quiet_hours).execute(&mut database).await.unwrap();
    database.close().await.unwrap();
    let shown = gateway.get(RETENTION).await.expect(200).json();
    assert!((200..1_000).contains(&shown["bytesPerDay"].as_u64().unwrap()), "{shown}");
    assert!((1_000..10_000).contains(&shown["spaceForDays"].as_u64().unwrap()), "{shown}");

    for days in [json!(0), json!(36_501), json!(1.5), json!("7")] {
        gateway.put(RETENTION, &json!({"measurementsDays": days})).await.expect_error(422, "measurementsDays");
    }
    let (succeeded, _, error) = gateway.run(&["retention", "update", "100"], "");
    assert!(!succeeded && error.contains("(about 3 readings); add --yes"), "{error}");
    assert_eq!(gateway.get(RETENTION).await.json()["setBy"], "default");
    assert!(gateway.run(&["retention", "update", "100", "--yes"], "").0);
    wait_for_ages(&gateway, USER, &[3]).await;
    eventually("each is counted once", async || {
        (gateway.metric("tidegate_objects_deleted_total").await == 5.0).then_some(())
    })
    .await;

    gateway.set_env("TIDEGATE_RETENTION__MEASUREMENTS_DAYS", "365");
    gateway.restart().await;
    assert!(gateway.stderr().contains("an operator has set 100 days"));
    let (_, printed, _) = gateway.run(&["retention"], "");
    assert!(printed.contains("100 days (set by an operator, instead of the configuration's 365 days)"), "{printed}");
    let (_, printed, _) = gateway.run(&["retention", "reset"], "");
    assert!(printed.contains("365 days (set in the configuration)"), "{printed}");
}

#[tokio::test]
async fn events_and_cleared_alarms_follow_the_time_and_give_way_with_the_readings() {
    let gateway = Gateway::builder().default_retention().config(&format!("store.max_bytes = {STORE_BYTES}"));
    let gateway = gateway.start().await;
    let device = gateway.device("door").await;
    let dated = |days: i64, status: &str| {
        let mut object = event(&device, status, "Open");
        object["time"] = json!(time_text(days_ago(days)));
        object["severity"] = json!("MAJOR");
        object["status"] = json!(status);
        object
    };
    let wait_for_counts = async |events: i64, alarms: i64| {
        eventually("the old objects are deleted", async || {
            let stored_events = select_number(&gateway, "SELECT count(*) FROM event WHERE type = 'CLEARED'").await;
            let stored_alarms = select_number(&gateway, "SELECT count(*) FROM alarm WHERE type NOT GLOB 'tidegate*'");
            ([stored_events, stored_alarms.await] == [events, alarms]).then_some(())
        })
        .await;
    };
    gateway.put(RETENTION, &json!({"measurementsDays": 1825})).await.expect(200);
    for days in [1900, 1000, 100, 30] {
        gateway.post("/event/events", &dated(days, "CLEARED")).await.expect(201);
        gateway.post("/alarm/alarms", &dated(days, "CLEARED")).await.expect(201);
    }
    gateway.post("/alarm/alarms", &dated(1900, "ACTIVE")).await.expect(201);
    gateway.put(RETENTION, &json!({"measurementsDays": 1825})).await.expect(200);
    wait_for_counts(3, 4).await;

    let (succeeded, _, error) = gateway.run(&["retention", "reset"], "");
    assert!(!succeeded && error.contains("0 readings, and 2 events or alarms); add --yes"), "{error}");
    assert!(gateway.run(&["retention", "reset", "--yes"], "").0);
    wait_for_counts(2, 3).await;

    let mut filler = event(&device, "filler", &"x".repeat(40_000));
    filler["time"] = json!(time_text(days_ago(1)));
    while gateway.metric("tidegate_store_used_bytes").await < 0.8 * f64::from(STORE_BYTES) {
        gateway.post("/event/events", &filler).await.expect(201);
    }
    wait_for_counts(1, 2).await;
}

#[tokio::test]
async fn a_site_file_sets_the_time_but_deletes_history_only_when_pruning() {
    let gateway = start("").await;
    let device = gateway.device("inside").await;
    post_all(&gateway, &[200, 3].map(|days| aged(&device, days))).await;
    let site = |days: u32| json!({"retention": {"measurementsDays": days}});
    let pruning = format!("{SITE}?prune=true");
    gateway.put(SITE, &site(0)).await.expect_error(422, "measurementsDays");
    gateway.put(SITE, &site(365)).await.expect(200);
    assert_eq!(gateway.put(SITE, &site(365)).await.expect(200).json()["unchanged"], 1);
    gateway.put(&pruning, &json!({})).await.expect(200);
    let report = gateway.put(SITE, &site(100)).await.expect(200).json();
    assert!(report["warnings"].to_string().contains("--prune"), "{report}");
    let exported = gateway.get(SITE).header("accept", "application/toml").await.expect(200).text();
    assert_eq!(exported, "[retention]\nmeasurementsDays = 365\n");
    let report = gateway.put(&pruning, &site(100)).await.expect(200).json();
    assert!(report["changes"][0]["note"].as_str().unwrap().ends_with("(about 1 reading)"), "{report}");
    wait_for_ages(&gateway, USER, &[3]).await;
}

#[tokio::test]
async fn old_history_gives_way_in_the_largest_tenant_first_and_sixty_days_stay() {
    let gateway = start("").await;
    let keeper = gateway.tenant("plant").await;
    let device = gateway.device("filler").await;
    post_large(&gateway, &keeper, &[58, 700]).await;
    // The youngest arrive first, and sealed days alternate with unsealed ones.
    post_large(&gateway, USER, &[58, 62, 64, 66, 68, 70, 72]).await;
    compact(&gateway).await;
    post_large(&gateway, USER, &[57, 63, 65, 67, 69, 71, 73]).await;
    let sql = "INSERT INTO value_change(id, tenant, source, name, time, json)
               SELECT value, 'edge', 1, 'open', (unixepoch() - value * 86400) * 1000, 'true'
               FROM json_each('[58, 100]')";
    sqlx::query(sql).execute(&mut gateway.database().await).await.unwrap();
    let all = ages(&gateway, USER).await;

    fill_until_evicted(&gateway, &device, 0.75, 4.0).await;
    let left = ages(&gateway, USER).await;
    assert!((7..=11).contains(&left.len()) && all.starts_with(&left), "{left:?}");
    assert_eq!(ages(&gateway, &keeper).await, [58, 700]);

    while add_event(&gateway, &device).await {}
    wait_for_ages(&gateway, &keeper, &[58]).await;
    wait_for_ages(&gateway, USER, &[57, 58]).await;
    assert_eq!(select_number(&gateway, "SELECT sum(id) FROM value_change").await, 58);
    eventually("each is counted once", async || (gateway.metric(EVICTED).await == 14.0).then_some(())).await;
}

#[tokio::test]
async fn a_forgotten_subscription_costs_no_old_history() {
    let gateway = start("").await;
    let device = gateway.device("filler").await;
    post_large(&gateway, USER, &[700, 200]).await;
    while gateway.metric("tidegate_store_used_bytes").await < 0.5 * f64::from(STORE_BYTES) {
        assert!(add_event(&gateway, &device).await);
    }
    assert!(gateway.run(&["subscription", "create", "forgotten", "--apis", "events"], "").0);
    for _ in 0..40 {
        let queued = gateway.post("/event/events", &event(&device, "t", &"x".repeat(40_000)));
        queued.header("X-Cumulocity-Processing-Mode", "TRANSIENT").await.expect(201);
    }
    assert!(gateway.metric("tidegate_store_used_bytes").await > 0.8 * f64::from(STORE_BYTES));

    // An expiry shows that the background jobs have had time to look at the store.
    gateway.put("/tidegate/v1/topics/persistent/forgotten", &json!({"ttlSeconds": 2})).await.expect(200);
    eventually("the queue is empty", async || (gateway.metric("tidegate_topic_messages").await == 0.0).then_some(()))
        .await;
    assert_eq!(ages(&gateway, USER).await, [200, 700]);
}

#[tokio::test]
async fn a_chosen_time_is_never_cut_short_and_can_be_changed_in_a_full_store() {
    // The same number of days as the default.
    let gateway = start("[retention]\nmeasurements_days = 730").await;
    let device = gateway.device("filler").await;
    post_large(&gateway, USER, &[700, 200, 3]).await;
    compact(&gateway).await;
    while add_event(&gateway, &device).await {}
    assert_eq!(ages(&gateway, USER).await, [3, 200, 700]);
    gateway.put(RETENTION, &json!({"measurementsDays": 365})).await.expect(200);
    wait_for_ages(&gateway, USER, &[3, 200]).await;
    assert_eq!(gateway.metric(EVICTED).await, 0.0);
}

#[tokio::test]
async fn a_clock_jump_does_not_make_history_old_enough_to_give_way() {
    let clock = tempfile::NamedTempFile::new().unwrap();
    let mut gateway = start("").await;
    let device = gateway.device("filler").await;
    post_large(&gateway, USER, &[100, 3]).await;
    compact(&gateway).await;
    std::fs::write(clock.path(), (200 * 24 * HOUR_MS).to_string()).unwrap();
    gateway.set_env("TIDEGATE_FAULT_CLOCK", clock.path().to_str().unwrap());
    gateway.restart().await;
    while add_event(&gateway, &device).await {}
    wait_for_ages(&gateway, USER, &[3]).await;
}

#[tokio::test]
async fn delete_oldest_takes_chunks_and_rows_in_order_of_arrival() {
    let gateway = start("[retention]\nwhen_full = 'delete-oldest'").await;
    let device = gateway.device("filler").await;
    // Today's measurement stays a row.
    let all = [0, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13];
    post_large(&gateway, USER, &all).await;
    compact(&gateway).await;
    fill_until_evicted(&gateway, &device, 0.9, 3.0).await;
    let left = ages(&gateway, USER).await;
    assert!((2..=9).contains(&left.len()) && all.ends_with(&left), "{left:?}");
}

/// Writes a point of 32 KB through InfluxDB's API, and waits while the store is full.
async fn write_large_point(gateway: &Gateway, time_ms: i64) {
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    let noise: Vec<_> = (0..2_000).map(|n| format!("{:016x}", hasher.hash_one((time_ms, n)))).collect();
    let line = format!("syslog,host=pi message=\"{}\" {time_ms}", noise.concat());
    eventually("the store has free space", async || {
        let write = gateway.call("POST", "/influx/write?db=hosts&precision=ms").body("text/plain", line.clone());
        let response = write.await;
        (response.status != 503).then_some(response)
    })
    .await
    .expect(204);
}

async fn eviction_problem(gateway: &Gateway) -> Option<Value> {
    let status = gateway.get("/tidegate/v1/status").await.json();
    status["parts"].as_array().unwrap().iter().find(|part| part["state"] == "evicting").cloned()
}

#[tokio::test]
async fn with_delete_oldest_a_collector_replaces_only_its_own_history_and_that_is_a_problem() {
    let gateway = start("[retention]\nwhen_full = 'delete-oldest'").await;
    let keeper = gateway.tenant("plant").await;
    post_large(&gateway, &keeper, &[0, 40]).await;
    post_large(&gateway, USER, &[0, 40]).await;
    gateway.call("POST", "/influx/query?q=CREATE+DATABASE+hosts").await.expect(200);
    write_large_point(&gateway, days_ago(5)).await;
    compact(&gateway).await;
    // More rows than one read of the eviction skips.
    let meter = gateway.device("meter").await;
    let readings: Vec<_> = (0..1_100).map(|index| reading(&meter, "gas", days_ago(1) + index, 1.0)).collect();
    post_all(&gateway, &readings).await;
    assert_eq!(eviction_problem(&gateway).await, None);

    for index in 0..120 {
        write_large_point(&gateway, days_ago(1) + index).await;
    }
    let rows = "SELECT count(*) FROM measurement WHERE source NOT IN (SELECT device FROM influx_series)";
    assert_eq!(select_number(&gateway, rows).await, 1_102);
    assert_eq!(select_number(&gateway, "SELECT count(*) FROM measurement_chunk").await, 2);
    assert_eq!(ages(&gateway, &keeper).await, [0, 40]);
    let problem = eviction_problem(&gateway).await.unwrap();
    assert_eq!(problem["summary"], "History is being deleted early to free space.");
    assert!(problem["remedy"].as_str().unwrap().contains("more space"), "{problem}");
    let (_, printed, _) = gateway.run(&["retention"], "");
    assert!(printed.contains("730 days (the default; a nearly full store deletes history of any age)"), "{printed}");
}

#[tokio::test]
async fn with_delete_oldest_the_largest_tenant_gives_way() {
    let gateway = start("[retention]\nwhen_full = 'delete-oldest'").await;
    let keeper = gateway.tenant("plant").await;
    post_large(&gateway, &keeper, &[0, 40]).await;
    compact(&gateway).await;
    fill_until_evicted(&gateway, &gateway.device("filler").await, 0.9, 3.0).await;
    assert_eq!(ages(&gateway, &keeper).await, [0, 40]);
}

#[tokio::test]
async fn old_points_give_way_before_older_readings_and_a_chosen_time_ends_the_problem() {
    let gateway = start("").await;
    let device = gateway.device("filler").await;
    post_large(&gateway, USER, &[700]).await;
    gateway.call("POST", "/influx/query?q=CREATE+DATABASE+hosts").await.expect(200);
    for days in [100, 140, 180, 220] {
        write_large_point(&gateway, days_ago(days)).await;
    }
    compact(&gateway).await;
    for days in [300, 301, 70, 71, 72, 73] {
        write_large_point(&gateway, days_ago(days)).await;
    }
    fill_until_evicted(&gateway, &device, 0.75, 3.0).await;
    let chunks = "SELECT count(*) FROM measurement_chunk WHERE source NOT IN (SELECT device FROM influx_series)";
    assert_eq!(select_number(&gateway, chunks).await, 1);
    eventually("the problem", async || eviction_problem(&gateway).await).await;
    gateway.put(RETENTION, &json!({"measurementsDays": 730})).await.expect(200);
    eventually("its end", async || eviction_problem(&gateway).await.is_none().then_some(())).await;
}

#[tokio::test]
async fn a_full_disk_costs_no_history_if_deleting_it_would_not_help() {
    let mut gateway = start("[retention]\nwhen_full = 'delete-oldest'").await;
    let device = gateway.device("inside").await;
    // Two of them are beyond the 60 days that the default retention guarantees.
    let all = [0, 3, 20, 100, 200];
    post_all(&gateway, &all.map(|days| aged(&device, days))).await;
    compact(&gateway).await;
    restart_without_space(&mut gateway).await;
    let is_decided = async || gateway.stderr().contains("would not free enough space").then_some(());
    eventually("eviction has looked at the store", is_decided).await;
    assert_eq!(ages(&gateway, USER).await, all);
    let (is_healthy, status, _) = gateway.run(&["status"], "");
    assert!(!is_healthy && status.contains("filling"), "{status}");
}

#[tokio::test]
async fn delete_oldest_keeps_accepting_data_if_other_data_is_above_the_watermark() {
    let gateway = Gateway::with_config("[store]\nmax_bytes = 8388608\n[retention]\nwhen_full = 'delete-oldest'").await;
    let device = gateway.device("filler").await;
    let large_object = json!({"note": "x".repeat(80_000)});
    while gateway.metric("tidegate_store_used_bytes").await < 0.91 * 8_388_608.0 {
        gateway.post("/inventory/managedObjects", &large_object).await.expect(201);
    }
    // Together, these events are larger than the rest of the store.
    for _ in 0..25 {
        eventually("the store has free space", async || add_event(&gateway, &device).await.then_some(())).await;
    }
    let events = gateway.get("/event/events?pageSize=100").await.expect(200).json();
    assert!(events["events"].as_array().unwrap().len() > 2, "only as much is deleted as new data needs");
}

#[tokio::test]
async fn purging_a_tenant_deletes_its_chunks() {
    let mut gateway = start("").await;
    post_large(&gateway, &gateway.tenant("plant").await, &[3]).await;
    post_large(&gateway, USER, &[4]).await;
    assert_eq!(compact(&gateway).await["sealed"], 2);
    assert!(gateway.run(&["tenant", "delete", "plant", "--purge"], "").0);
    eventually("the device is deleted", async || {
        (select_number(&gateway, "SELECT count(*) FROM gone").await == 1).then_some(())
    })
    .await;
    // Retention runs at the start.
    gateway.restart().await;
    eventually("its chunk is deleted", async || {
        (select_number(&gateway, "SELECT count(*) FROM measurement_chunk").await == 1).then_some(())
    })
    .await;
    assert_eq!(ages(&gateway, USER).await, [4]);
}
