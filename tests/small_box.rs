//! Settings for small machines: the profile with lower limits, delayed group commit, and returning memory to the
//! system.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde_json::json;

use crate::harness::{Gateway, eventually, in_time, measurement};

const COMMIT_DELAY: Duration = Duration::from_secs(5);

/// Starts a gateway with a long commit delay, and creates a device.
async fn patient() -> (Gateway, String) {
    let gateway = Gateway::with(&format!("[store]\nmax_commit_delay_ms = {}", COMMIT_DELAY.as_millis())).await;
    let device = in_time("a device", gateway.device("pump")).await;
    (gateway, device)
}

async fn commits(gateway: &Gateway) -> u64 {
    let metrics = gateway.get("/metrics").await.expect(200).text();
    let count = metrics.lines().find_map(|line| line.strip_prefix("tidegate_commit_seconds_count "));
    count.unwrap().parse().unwrap()
}

/// Sends `count` measurements at short intervals, without waiting for responses. Returns the time of each response
/// since the start.
async fn in_a_row(gateway: &Gateway, device: &str, count: u32) -> Vec<Duration> {
    let start = Instant::now();
    let lone = async |number: u32| {
        tokio::time::sleep(COMMIT_DELAY / 10 / count * number).await;
        gateway.post_measurement(&measurement(device, "t", number.into())).await.expect(201);
        start.elapsed()
    };
    join_all((0..count).map(lone)).await
}

async fn stored(gateway: &Gateway) -> usize {
    let list = gateway.get("/measurement/measurements?pageSize=100").await.expect(200).json();
    list["measurements"].as_array().unwrap().len()
}

#[tokio::test]
async fn the_small_profile_lowers_limits_that_can_still_be_set() {
    let large = |device: &str| {
        let mut one = measurement(device, "t", 1);
        one["note"] = json!("x".repeat(500_000));
        json!({"measurements": vec![one; 5]})
    };
    for (config, env, status) in [
        ("", "standard", 201),
        ("", "small", 413),
        // The configuration file overrides the profile's defaults.
        ("[limits]\nbulk_bytes = 4194304", "small", 201),
    ] {
        let gateway = Gateway::setup().config(config).env("TIDEGATE_LIMITS__PROFILE", env).start().await;
        let device = gateway.device("pump").await;
        let answer = gateway.post_measurement(&large(&device)).await;
        if status == 413 {
            answer.error(413, "2097152");
        } else {
            answer.expect(status);
        }
    }
}

#[tokio::test]
async fn lone_requests_share_a_commit_and_are_answered_within_its_delay() {
    let (mut gateway, device) = patient().await;
    let before = commits(&gateway).await;
    let answered = in_a_row(&gateway, &device, 8).await;
    let made = commits(&gateway).await - before;
    assert!((1..=2).contains(&made), "{made} commits for 8 requests");
    // The last request was sent after a tenth of the delay. The upper bound allows for a slow machine.
    let (first, last) = (answered.iter().min().unwrap(), answered.iter().max().unwrap());
    assert!(*first >= COMMIT_DELAY && *last < COMMIT_DELAY * 2, "{answered:?}");
    // Every accepted measurement is on disk.
    gateway.kill9();
    gateway.restart_process().await;
    assert_eq!(stored(&gateway).await, 8);
}

#[tokio::test]
async fn a_commit_with_enough_to_write_waits_for_nothing() {
    let (gateway, device) = patient().await;
    let start = Instant::now();
    let many: Vec<_> = (0..1000).map(|number| measurement(&device, "t", number)).collect();
    gateway.post_measurement(&json!({"measurements": many})).await.expect(201);
    assert!(start.elapsed() < COMMIT_DELAY, "{:?}", start.elapsed());
}

#[tokio::test]
async fn changes_of_one_object_do_not_each_wait_for_the_delay() {
    let (gateway, device) = patient().await;
    let (path, start) = (format!("/inventory/managedObjects/{device}"), Instant::now());
    join_all((0..4).map(async |number| gateway.put(&path, &json!({"n": number})).await.expect(200))).await;
    assert!(start.elapsed() < COMMIT_DELAY, "{:?}", start.elapsed());
}

// This includes the binary's own code: most of the code that runs at startup is not needed later.
#[tokio::test]
async fn a_gateway_at_rest_gives_back_what_only_the_start_needed() {
    let gateway = Gateway::start().await;
    eventually("a quarter of the memory is free again", async || {
        (gateway.rss_kib() * 4 < gateway.peak_rss_kib() * 3).then_some(())
    })
    .await;
    let device = gateway.device("pump").await;
    gateway.measure(&device, "t", 1).await;
}

// Hashing the first password takes 7 MiB.
#[tokio::test]
async fn a_first_start_keeps_hardly_more_memory_than_a_later_one() {
    let (first, mut later) = (Gateway::start().await, Gateway::start().await);
    later.restart().await;
    let usual = later.anonymous_kib();
    eventually("the first start uses less than 4 MiB more", async || {
        (first.anonymous_kib() < usual + 4096).then_some(())
    })
    .await;
}
