//! Process metrics, under the names that the official Prometheus clients use.

use std::fs;
use std::sync::LazyLock;
use std::time::{SystemTime, UNIX_EPOCH};

use nix::sys::resource::{Resource, getrlimit};

use super::metrics;
use crate::process::cpu_clock::process_cpu_time;
use crate::process::machine::memory_limit;

/// When the process began to serve, in seconds since the epoch.
static START_TIME_SECONDS: LazyLock<f64> = LazyLock::new(system_time_seconds);

/// The gateway's own clock may differ from it.
fn system_time_seconds() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0.0, |since| since.as_secs_f64())
}

pub(super) fn register() {
    LazyLock::force(&START_TIME_SECONDS);
}

/// Sets the process metrics, omitting those that this system does not provide.
pub(super) fn observe() {
    metrics::BUILD_INFO.of(env!("CARGO_PKG_VERSION")).set(1.0);
    metrics::PROCESS_START_TIME_SECONDS.set(*START_TIME_SECONDS);
    metrics::PROCESS_CPU_SECONDS.with(&[]).absolute(process_cpu_time().as_secs());
    metrics::TIME_SECONDS.set(system_time_seconds());
    if let Some(bytes) = memory_limit() {
        metrics::MEMORY_LIMIT_BYTES.set(bytes as f64);
    }
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    for (metric, field) in [
        (&metrics::PROCESS_RESIDENT_MEMORY_BYTES, "VmRSS:"),
        (&metrics::PROCESS_ANONYMOUS_MEMORY_BYTES, "RssAnon:"),
        (&metrics::PROCESS_FILE_BACKED_MEMORY_BYTES, "RssFile:"),
    ] {
        if let Some(bytes) = status_bytes(&status, field) {
            metric.set(bytes as f64);
        }
    }
    if let Ok(descriptors) = fs::read_dir("/proc/self/fd") {
        // One of the descriptors is the open directory itself.
        metrics::PROCESS_OPEN_FDS.set(descriptors.count().saturating_sub(1) as f64);
    }
    if let Ok((max_fds, _)) = getrlimit(Resource::RLIMIT_NOFILE) {
        metrics::PROCESS_MAX_FDS.set(max_fds as f64);
    }
}

/// Reads a size from the text of `/proc/self/status`.
fn status_bytes(status: &str, field: &str) -> Option<u64> {
    let kib = status.lines().find_map(|line| line.strip_prefix(field))?.trim().strip_suffix("kB")?;
    kib.trim().parse::<u64>().ok().map(|kib| kib * 1024)
}
