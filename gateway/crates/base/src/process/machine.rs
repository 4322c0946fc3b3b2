//! The machine's memory and uptime. They come from a system call, because the packaged systemd service cannot read
//! `/proc/meminfo`.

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
