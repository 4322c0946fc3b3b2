//! A small history for the tests of crashes and damage, and the responses that must survive them.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use serde_json::{Value, json};

use super::{DAY_MS, MEASUREMENTS, post_all, reading};
use crate::harness::Gateway;
use crate::storage::database::run_check;

pub(crate) const MINUTE_MS: i64 = 60_000;
pub(crate) const SUPERSEDED_ROWS: &str = "SELECT count(*) FROM measurement_superseded";

/// Midnight on a day in the given month after January 2026. No chunk holds two of these days.
pub(crate) fn sample_day(month: i64) -> i64 {
    const JANUARY_10: i64 = 1_768_003_200_000;
    JANUARY_10 + month * 31 * DAY_MS
}

/// Stores 100 measurements for each of two devices and three days, which seal into six chunks. Each measurement has
/// `noise_bytes` of text that does not compress. Returns the devices.
pub(crate) async fn post_sample(gateway: &Gateway, noise_bytes: usize) -> [String; 2] {
    let devices = [gateway.device("pump").await, gateway.device("valve").await];
    let mut hasher = DefaultHasher::new();
    let mut measurements = Vec::new();
    for index in 0..300 {
        let time_ms = sample_day(index / 100) + index % 100 * MINUTE_MS;
        for device in &devices {
            let mut measurement = reading(device, "flow", time_ms, index as f64 / 4.0);
            let words = (0..noise_bytes / 8).map(|word| {
                word.hash(&mut hasher);
                format!("{:016x}", hasher.finish())
            });
            measurement["noise"] = json!(words.collect::<String>());
            measurements.push(measurement);
        }
    }
    post_all(gateway, &measurements).await;
    devices
}

/// All measurements in the order of their ids. Asserts that the total and the lists of the devices agree, since they
/// use other indexes.
pub(crate) async fn all_measurements(gateway: &Gateway, devices: &[String]) -> Vec<Value> {
    let mut of_tenant = list(gateway, "").await;
    let total = gateway.get(&format!("{MEASUREMENTS}?withTotalElements=true")).await.expect(200).json();
    assert_eq!(total["statistics"]["totalElements"], of_tenant.len());
    let mut of_devices = Vec::new();
    for device in devices {
        of_devices.extend(list(gateway, &format!("&source={device}")).await);
    }
    of_tenant.sort_by_key(id_of);
    of_devices.sort_by_key(id_of);
    assert_same(&of_devices, &of_tenant);
    of_tenant
}

pub(crate) async fn list(gateway: &Gateway, filter: &str) -> Vec<Value> {
    let mut page = gateway.get(&format!("{MEASUREMENTS}?pageSize=2000{filter}")).await.expect(200).json();
    std::mem::take(page["measurements"].as_array_mut().unwrap())
}

pub(crate) fn id_of(measurement: &Value) -> u64 {
    measurement["id"].as_str().unwrap().parse().unwrap()
}

/// Like `assert_eq!`, but prints only the first difference.
#[track_caller]
pub(crate) fn assert_same(found: &[Value], expected: &[Value]) {
    assert_eq!(found.len(), expected.len());
    for (found, expected) in found.iter().zip(expected) {
        assert_eq!(found, expected);
    }
}

/// Checks the database of a running or stopped gateway.
pub(crate) async fn assert_passes_check(gateway: &Gateway) {
    let (is_intact, findings, errors) = run_check(gateway, &["data/tidegate.db"]).await;
    assert!(is_intact, "{findings}{errors}");
}
