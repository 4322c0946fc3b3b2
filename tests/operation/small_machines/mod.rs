//! Settings for small machines: the profile with lower limits, delayed group commit, and returning memory to the
//! system.

mod deferred_commits;

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde_json::json;

use crate::harness::{Gateway, GatewayBuilder, eventually, measurement, with_timeout};
use crate::storage::crash::switches::FaultSwitches;

const COMMIT_DELAY: Duration = Duration::from_secs(5);

/// While this point is held, a delayed or deferred commit waits for ever, unless a further change ends its wait.
pub(crate) const DELAY_POINT: &str = "commit-delay";

/// Starts a gateway with a device and a long commit delay.
async fn start_with_commit_delay(builder: GatewayBuilder) -> (Gateway, String) {
    let mut gateway = builder.start().await;
    // The device comes first, because its creation would wait for the delay.
    let device = gateway.device("pump").await;
    gateway.set_env("TIDEGATE_STORE__MAX_COMMIT_DELAY_MS", &COMMIT_DELAY.as_millis().to_string());
    gateway.restart().await;
    (gateway, device)
}

pub(crate) async fn commit_count(gateway: &Gateway) -> u64 {
    let metrics = gateway.get("/metrics").await.expect(200).text();
    let count = metrics.lines().find_map(|line| line.strip_prefix("tidegate_commit_seconds_count "));
    count.unwrap().parse().unwrap()
}

/// Asserts that `round` does not wait for a deferred commit, by making that wait endless. It runs several times,
/// because the commit of a background job could end one wait.
pub(crate) async fn expect_no_wait(switches: &FaultSwitches, description: &str, mut round: impl AsyncFnMut()) {
    switches.hold(DELAY_POINT);
    for _ in 0..4 {
        with_timeout(description, round()).await;
    }
    switches.release(DELAY_POINT);
}

/// Sends `count` measurements at short intervals, without waiting for responses. Returns the time of each response
/// since the start.
async fn post_staggered(gateway: &Gateway, device: &str, count: u32) -> Vec<Duration> {
    let start = Instant::now();
    let post_one = async |number: u32| {
        tokio::time::sleep(COMMIT_DELAY / 10 / count * number).await;
        gateway.post_measurement(&measurement(device, "t", number.into())).await.expect(201);
        start.elapsed()
    };
    join_all((0..count).map(post_one)).await
}

async fn stored_count(gateway: &Gateway) -> usize {
    let list = gateway.get("/measurement/measurements?pageSize=100").await.expect(200).json();
    list["measurements"].as_array().unwrap().len()
}

#[tokio::test]
async fn small_profile_lowers_limits_that_can_be_overridden() {
    let large_batch = |device: &str| {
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
        let gateway = Gateway::builder().config(config).env("TIDEGATE_LIMITS__PROFILE", env).start().await;
        let device = gateway.device("pump").await;
        let response = gateway.post_measurement(&large_batch(&device)).await;
        if status == 413 {
            response.expect_error(413, "2097152");
        } else {
            response.expect(status);
        }
    }
}

#[tokio::test]
async fn single_requests_share_a_commit_within_the_delay() {
    let (mut gateway, device) = start_with_commit_delay(Gateway::builder()).await;
    let before = commit_count(&gateway).await;
    let response_times = post_staggered(&gateway, &device, 8).await;
    let new_commits = commit_count(&gateway).await - before;
    assert!((1..=2).contains(&new_commits), "{new_commits} commits for 8 requests");
    // The last request was sent after a tenth of the delay. The upper bound allows for a slow machine.
    let (first, last) = (response_times.iter().min().unwrap(), response_times.iter().max().unwrap());
    assert!(*first >= COMMIT_DELAY && *last < COMMIT_DELAY * 2, "{response_times:?}");
    // Every accepted measurement is on disk.
    gateway.kill9();
    gateway.start_process().await;
    assert_eq!(stored_count(&gateway).await, 8);
}

#[tokio::test]
async fn large_commit_is_not_delayed() {
    let switches = FaultSwitches::new();
    let (gateway, device) = start_with_commit_delay(switches.gateway()).await;
    switches.hold(DELAY_POINT);
    let many: Vec<_> = (0..1000).map(|number| measurement(&device, "t", number)).collect();
    gateway.post_measurement(&json!({"measurements": many})).await.expect(201);
}

#[tokio::test]
async fn updates_of_one_object_do_not_each_wait_for_the_delay() {
    let switches = FaultSwitches::new();
    let (gateway, device) = start_with_commit_delay(switches.gateway()).await;
    switches.hold(DELAY_POINT);
    let path = format!("/inventory/managedObjects/{device}");
    join_all((0..4).map(async |number| gateway.put(&path, &json!({"n": number})).await.expect(200))).await;
}

// This includes the binary's own code: most of the code that runs at startup is not needed later.
#[tokio::test]
async fn idle_gateway_releases_heap_memory() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    let mut large = measurement(&device, "t", 1);
    large["note"] = json!("x".repeat(500_000));
    gateway.post_measurement(&json!({"measurements": vec![large; 24]})).await.expect(201);
    eventually("a quarter of the heap at its peak is released", async || {
        let file_backed = gateway.metric("process_file_backed_memory_bytes").await;
        let anonymous = gateway.metric("process_anonymous_memory_bytes").await;
        assert!(file_backed > 1e6 && anonymous > 1e6, "{file_backed} and {anonymous} bytes");
        let peak_anonymous = gateway.peak_rss_kib() as f64 * 1024.0 - file_backed;
        (anonymous < peak_anonymous * 0.75).then_some(())
    })
    .await;
    gateway.measure(&device, "t", 2).await;
}

// Hashing the first password takes 7 MiB.
#[tokio::test]
async fn first_start_retains_little_more_memory_than_a_restart() {
    let first = Gateway::builder().real_hashes().without_database().start().await;
    let mut later = Gateway::start().await;
    later.restart().await;
    let usual = later.anonymous_kib();
    eventually("the first start uses less than 4 MiB more", async || {
        (first.anonymous_kib() < usual + 4096).then_some(())
    })
    .await;
}
