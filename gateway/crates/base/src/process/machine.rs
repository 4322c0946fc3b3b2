//! The machine's memory and uptime. They come from a system call, because the packaged systemd service cannot read
//! `/proc/meminfo`.

use std::fs;
use std::time::Duration;

/// What `sysinfo(2)` reports.
#[derive(Clone, Copy, Debug)]
pub struct MachineStatistics {
    /// The time since the machine booted.
    pub uptime: Duration,
    /// All usable memory.
    pub total_memory_bytes: u64,
    /// The memory that holds nothing, not even caches.
    pub unused_memory_bytes: u64,
}

impl MachineStatistics {
    /// Returns `None` if the system call fails.
    #[cfg(target_os = "linux")]
    #[must_use]
    pub fn read() -> Option<Self> {
        let system = nix::sys::sysinfo::sysinfo().ok()?;
        Some(Self {
            uptime: system.uptime(),
            total_memory_bytes: system.ram_total(),
            unused_memory_bytes: system.ram_unused(),
        })
    }

    /// Returns `None`, because only Linux has the system call.
    #[cfg(not(target_os = "linux"))]
    #[must_use]
    pub fn read() -> Option<Self> {
        None
    }
}

/// The process's memory limit: that of its cgroup, such as systemd's `MemoryMax=`, or else the machine's total memory.
#[must_use]
pub fn memory_limit() -> Option<u64> {
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let group = groups.lines().find_map(|line| line.strip_prefix("0::")).unwrap_or("/");
    let limit = fs::read_to_string(format!("/sys/fs/cgroup{}/memory.max", group.trim_end_matches('/')));
    if let Some(bytes) = limit.ok().and_then(|limit| limit.trim().parse().ok()) {
        return Some(bytes);
    }
    MachineStatistics::read().map(|machine| machine.total_memory_bytes)
}
