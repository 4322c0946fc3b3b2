//! Decides when freed heap memory returns to the operating system.
//!
//! A busy gateway keeps freed memory for reuse, because requesting it from the system for every batch costs 10 % of the
//! CPU time. Under a lighter load, Rust's freed memory returns at once, and SQLite's every five seconds. Otherwise,
//! mimalloc would place long-lived objects in freed memory and keep all of it resident, and each read connection that
//! the pool replaces would leave its memory behind.

use std::ffi::{c_int, c_long};
use std::time::Duration;

use mimalloc as _;

use super::cpu_clock::process_cpu_time;

/// `mi_option_purge_delay`: how long mimalloc keeps freed memory, in milliseconds.
const PURGE_DELAY: c_int = 15;
const BUSY_PURGE_DELAY_MS: c_long = 100;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The gateway is busy if it uses this much CPU time between two checks, which is 30 % of one core.
const BUSY_CPU_TIME: Duration = Duration::from_millis(150);
/// Freed memory is released after this many quiet checks in a row. A shorter pause keeps it.
const QUIET_CHECKS_PER_RELEASE: u32 = 10;

#[allow(unsafe_code, reason = "the mimalloc crate declares these only with a feature that adds a dependency")]
// SAFETY: these functions take plain values and may be called at any time.
unsafe extern "C" {
    safe fn mi_option_set(option: c_int, value: c_long);
    safe fn mi_collect(force: bool);
}

/// Adapts the allocators to the load for as long as the process runs. Only this task changes their settings.
pub async fn run_release() {
    release_freed();
    let mut load = LoadMeter::default();
    loop {
        let cpu_time_before = process_cpu_time();
        tokio::time::sleep(CHECK_INTERVAL).await;
        match load.record(process_cpu_time().saturating_sub(cpu_time_before)) {
            Some(HeapAction::KeepFreed) => mi_option_set(PURGE_DELAY, BUSY_PURGE_DELAY_MS),
            Some(HeapAction::ReleaseFreed) => release_freed(),
            None => {}
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HeapAction {
    KeepFreed,
    ReleaseFreed,
}

#[derive(Default)]
struct LoadMeter {
    /// The number of quiet checks since the last action.
    quiet_checks: u32,
}

impl LoadMeter {
    /// `cpu_time` is what the process has used since the previous check.
    fn record(&mut self, cpu_time: Duration) -> Option<HeapAction> {
        if cpu_time >= BUSY_CPU_TIME {
            self.quiet_checks = 0;
            return Some(HeapAction::KeepFreed);
        }
        self.quiet_checks += 1;
        if self.quiet_checks < QUIET_CHECKS_PER_RELEASE {
            return None;
        }
        // The release repeats, because the C allocator never returns the gaps in its heaps by itself.
        self.quiet_checks = 0;
        Some(HeapAction::ReleaseFreed)
    }
}

/// Releases all freed memory, and disables the purge delay.
fn release_freed() {
    // Purge first: once the delay is zero, mimalloc ignores the purges that it has already postponed.
    purge();
    mi_option_set(PURGE_DELAY, 0);
    trim();
}

/// Releases the memory that Rust code has freed.
pub fn purge() {
    mi_collect(true);
}

/// Releases the memory that SQLite, which uses the C allocator, has freed.
fn trim() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    #[allow(unsafe_code, reason = "no crate wraps malloc_trim")]
    // SAFETY: the function takes a plain value and may be called at any time.
    unsafe {
        libc::malloc_trim(0);
    }
}

#[cfg(test)]
mod tests {
    use super::HeapAction::{KeepFreed, ReleaseFreed};
    use super::*;

    /// The actions for `checks` intervals, in each of which the process uses `percent` of a core.
    fn actions_at(load: &mut LoadMeter, percent: u32, checks: usize) -> Vec<HeapAction> {
        (0..checks).filter_map(|_| load.record(CHECK_INTERVAL * percent / 100)).collect()
    }

    #[test]
    fn light_steady_load_releases_memory_every_five_seconds() {
        assert_eq!(actions_at(&mut LoadMeter::default(), 20, 30), [ReleaseFreed; 3]);
    }

    #[test]
    fn heavy_load_keeps_freed_memory_across_short_pauses() {
        let mut load = LoadMeter::default();
        for _ in 0..3 {
            assert_eq!(actions_at(&mut load, 30, 1), [KeepFreed]);
            assert_eq!(actions_at(&mut load, 0, 9), []);
        }
        assert_eq!(actions_at(&mut load, 0, 1), [ReleaseFreed]);
    }
}
