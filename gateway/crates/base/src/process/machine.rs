//! The machine's memory and uptime. They come from a system call, because the packaged systemd service cannot read
//! `/proc/meminfo`.

use std::fs;
use std::path::Path;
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
    MemoryLimit::read().map(|limit| limit.bytes)
}

/// The process's memory limit, and where it comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryLimit {
    /// See [`memory_limit`].
    pub bytes: u64,
    /// Whether a cgroup allows less than the machine has.
    pub is_from_cgroup: bool,
}

impl MemoryLimit {
    /// Returns `None` if neither limit is known.
    #[must_use]
    pub fn read() -> Option<Self> {
        let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let machine =
            MachineStatistics::read().map(|machine| Self { bytes: machine.total_memory_bytes, is_from_cgroup: false });
        let cgroup =
            cgroup_memory_limit(Path::new("/sys/fs/cgroup"), &groups).map(|bytes| Self { bytes, is_from_cgroup: true });
        machine.into_iter().chain(cgroup).min_by_key(|limit| limit.bytes)
    }
}

/// The lowest limit of the process's cgroup and its ancestors. `groups` is the text of `/proc/self/cgroup`.
fn cgroup_memory_limit(root: &Path, groups: &str) -> Option<u64> {
    let find = |controller: &str| groups.lines().find_map(|line| Some(line.split_once(controller)?.1));
    let (mount, group, limit_file) = match find(":memory:/") {
        Some(version_1_group) => (root.join("memory"), version_1_group, "memory.limit_in_bytes"),
        None => (root.to_owned(), find("0::/").unwrap_or_default(), "memory.max"),
    };
    let read_limit = |group: &Path| fs::read_to_string(mount.join(group).join(limit_file)).ok()?.trim().parse().ok();
    Path::new(group).ancestors().filter_map(read_limit).min()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn the_lowest_limit_of_a_cgroup_and_its_ancestors_applies() {
        let root = tempfile::tempdir().unwrap();
        for (file, limit) in [
            ("edge.slice/memory.max", "200"),
            ("edge.slice/limited.service/memory.max", "100"),
            ("edge.slice/unlimited.service/memory.max", "max"),
            ("memory/memory.limit_in_bytes", "400"),
            ("memory/limited.service/memory.limit_in_bytes", "300"),
        ] {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{limit}\n")).unwrap();
        }
        for (groups, expected) in [
            ("0::/edge.slice/limited.service\n", Some(100)),
            ("0::/edge.slice/unlimited.service\n", Some(200)),
            ("0::/\n", None),
            ("4:memory:/limited.service\n0::/\n", Some(300)),
            // With cgroup v1, a container sees its own group at the top of the mount.
            ("4:memory:/docker/3fa91c07\n", Some(400)),
        ] {
            assert_eq!(cgroup_memory_limit(root.path(), groups), expected, "{groups}");
        }
    }
}
