//! Process metrics, under the names that the official Prometheus clients use.

use std::fs;
use std::sync::LazyLock;
use std::time::{SystemTime, UNIX_EPOCH};

use metrics::{counter, gauge};
use nix::sys::resource::{Resource, getrlimit};

use crate::process::cpu_clock::process_cpu_time;

/// When the process began to serve, in seconds since the epoch.
static START_TIME_SECONDS: LazyLock<f64> =
    LazyLock::new(|| SystemTime::now().duration_since(UNIX_EPOCH).map_or(0.0, |since| since.as_secs_f64()));

pub(super) fn register() {
    LazyLock::force(&START_TIME_SECONDS);
}

/// Sets the process metrics, omitting those that this system does not provide.
pub(super) fn observe() {
    gauge!("tidegate_build_info", "version" => env!("CARGO_PKG_VERSION")).set(1.0);
    gauge!("process_start_time_seconds").set(*START_TIME_SECONDS);
    counter!("process_cpu_seconds_total").absolute(process_cpu_time().as_secs());
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    for (metric, field) in [
        ("process_resident_memory_bytes", "VmRSS:"),
        ("process_anonymous_memory_bytes", "RssAnon:"),
        ("process_file_backed_memory_bytes", "RssFile:"),
    ] {
        if let Some(bytes) = status_bytes(&status, field) {
            gauge!(metric).set(bytes as f64);
        }
    }
    if let Ok(descriptors) = fs::read_dir("/proc/self/fd") {
        // One of the descriptors is the open directory itself.
        gauge!("process_open_fds").set(descriptors.count().saturating_sub(1) as f64);
    }
    if let Ok((max_fds, _)) = getrlimit(Resource::RLIMIT_NOFILE) {
        gauge!("process_max_fds").set(max_fds as f64);
    }
}

/// Reads a size from the text of `/proc/self/status`.
fn status_bytes(status: &str, field: &str) -> Option<u64> {
    let kib = status.lines().find_map(|line| line.strip_prefix(field))?.trim().strip_suffix("kB")?;
    kib.trim().parse::<u64>().ok().map(|kib| kib * 1024)
}
