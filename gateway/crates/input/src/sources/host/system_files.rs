//! Reads the machine's CPU time, memory and temperature from `/proc` and `/sys`.
//!
//! The Debian service hides `/proc/stat` and `/proc/meminfo` with `ProcSubset=pid`, so both have a substitute in
//! `/sys`. `/proc` comes first, because in a container the root cgroup covers only that container.

use std::fs;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The unit of `/proc/stat`, whatever the kernel's own tick rate is.
const MILLIS_PER_TICK: u64 = 10;
const BYTES_PER_KIB: u64 = 1024;
/// Parts of the names that Linux gives to the sensors of processors.
const CPU_SENSORS: [&str; 5] = ["cpu", "soc", "x86_pkg", "coretemp", "k10temp"];
/// A sensor that is not connected reports a value such as -273 or 255.
const PLAUSIBLE_CELSIUS: RangeInclusive<f64> = -60.0..=150.0;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct CpuTime {
    /// The sum over all cores since the machine started.
    busy: Duration,
    cores: u32,
}

impl CpuTime {
    pub(super) fn percent_since(self, earlier: Self, elapsed: Duration) -> f64 {
        let share = self.busy.saturating_sub(earlier.busy).div_duration_f64(elapsed * self.cores);
        // The kernel counts whole ticks, which can add up to more than a short period.
        100.0 * share.min(1.0)
    }
}

/// The directory that contains `proc` and `sys`.
pub(super) struct SystemFiles<'a>(pub(super) &'a Path);

impl SystemFiles<'_> {
    pub(super) fn cpu_time(&self) -> Option<CpuTime> {
        self.proc_cpu_time().or_else(|| self.cgroup_cpu_time())
    }

    fn proc_cpu_time(&self) -> Option<CpuTime> {
        let stat = self.read("proc/stat");
        let mut lines = stat.lines().filter(|line| line.starts_with("cpu"));
        let ticks: Vec<u64> = lines.next()?.split_whitespace().skip(1).map_while(|word| word.parse().ok()).collect();
        let [user, nice, system, _idle, _iowait, irq, softirq] = *ticks.first_chunk()?;
        let busy = Duration::from_millis((user + nice + system + irq + softirq) * MILLIS_PER_TICK);
        Some(CpuTime { busy, cores: lines.count().try_into().ok()? })
    }

    fn cgroup_cpu_time(&self) -> Option<CpuTime> {
        // The second path is that of systems that also mount version 1 of cgroups.
        let stat = self.read("sys/fs/cgroup/cpu.stat") + &self.read("sys/fs/cgroup/unified/cpu.stat");
        let busy = Duration::from_micros(sum_fields(&stat, &["usage_usec"])?);
        Some(CpuTime { busy, cores: count_cores(&self.read("sys/devices/system/cpu/online"))? })
    }

    /// The bytes that programs can still get, including caches that the kernel would drop.
    pub(super) fn available_memory(&self, unused_bytes: u64) -> Option<u64> {
        match sum_fields(&self.read("proc/meminfo"), &["MemAvailable:"]) {
            Some(kib) => Some(kib * BYTES_PER_KIB),
            None => Some(unused_bytes + self.cache_bytes()?),
        }
    }

    /// A kernel can lack NUMA nodes or the memory controller, so either will do.
    fn cache_bytes(&self) -> Option<u64> {
        let nodes: String = self.list("sys/devices/system/node").map(|node| self.read(node.join("meminfo"))).collect();
        if let Some(kib) = sum_fields(&nodes, &["Active(file):", "Inactive(file):", "SReclaimable:"]) {
            return Some(kib * BYTES_PER_KIB);
        }
        sum_fields(&self.read("sys/fs/cgroup/memory.stat"), &["active_file", "inactive_file", "slab_reclaimable"])
    }

    /// The hottest sensor of the processor, or else the hottest thermal zone, in °C. Other hardware monitors are not
    /// read, because that can wake a disk.
    pub(super) fn temperature(&self) -> Option<f64> {
        let names_cpu = |file: PathBuf| {
            let name = self.read(file).to_ascii_lowercase();
            CPU_SENSORS.iter().any(|part| name.contains(part))
        };
        let zones = || self.list("sys/class/thermal");
        let monitors = self.list("sys/class/hwmon").filter(|monitor| names_cpu(monitor.join("name")));
        self.hottest(zones().filter(|zone| names_cpu(zone.join("type"))), "temp")
            .or_else(|| self.hottest(monitors, "temp1_input"))
            .or_else(|| self.hottest(zones(), "temp"))
    }

    fn hottest(&self, sensors: impl Iterator<Item = PathBuf>, file: &str) -> Option<f64> {
        let millidegrees = sensors.filter_map(|sensor| self.read(sensor.join(file)).trim().parse::<f64>().ok());
        millidegrees.map(|value| value / 1000.0).filter(|celsius| PLAUSIBLE_CELSIUS.contains(celsius)).reduce(f64::max)
    }

    /// An unreadable file counts as empty.
    fn read(&self, file: impl AsRef<Path>) -> String {
        fs::read_to_string(self.0.join(file)).unwrap_or_default()
    }

    fn list(&self, directory: &str) -> impl Iterator<Item = PathBuf> {
        fs::read_dir(self.0.join(directory)).into_iter().flatten().flatten().map(|entry| entry.path())
    }
}

/// Adds the numbers that follow any of `names`. Returns `None` if there are none.
fn sum_fields(text: &str, names: &[&str]) -> Option<u64> {
    let words = text.split_whitespace();
    let fields = words.clone().zip(words.skip(1)).filter(|(name, _)| names.contains(name));
    fields.filter_map(|(_, number)| number.parse().ok()).reduce(u64::saturating_add)
}

/// Counts a list such as `0-3,6`.
fn count_cores(list: &str) -> Option<u32> {
    let count_range = |range: &str| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        Some(last.parse::<u32>().ok()?.checked_sub(first.parse().ok()?)? + 1)
    };
    list.trim().split(',').map(count_range).sum()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn write(files: &SystemFiles<'_>, file: &str, text: &str) {
        let path = files.0.join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    #[test]
    fn cpu_time_is_read_with_and_without_proc() {
        let root = tempfile::tempdir().unwrap();
        let files = SystemFiles(root.path());
        assert_eq!(files.cpu_time(), None);
        write(&files, "sys/fs/cgroup/cpu.stat", "usage_usec 3000000\nuser_usec 2000000\n");
        write(&files, "sys/devices/system/cpu/online", "0-3,6\n");
        let earlier = files.cpu_time().unwrap();
        assert_eq!(earlier, CpuTime { busy: Duration::from_secs(3), cores: 5 });
        write(&files, "proc/stat", "cpu  400 200 100 9000 700 60 40 0 0 0\ncpu0 1\ncpu1 1\nintr 5\n");
        let later = files.cpu_time().unwrap();
        assert_eq!(later.percent_since(earlier, Duration::from_secs(10)), 25.0);
        assert_eq!(later.percent_since(earlier, Duration::from_secs(2)), 100.0);
    }

    #[test]
    fn caches_count_as_available_memory_with_and_without_proc() {
        let root = tempfile::tempdir().unwrap();
        let files = SystemFiles(root.path());
        assert_eq!(files.available_memory(1), None);
        write(&files, "sys/fs/cgroup/memory.stat", "file 900\ninactive_file 400\nactive_file 20\nslab_reclaimable 2\n");
        assert_eq!(files.available_memory(1), Some(423));
        write(&files, "sys/devices/system/node/node0/meminfo", "Node 0 Active: 90 kB\nNode 0 Active(file):  1 kB\n");
        write(&files, "sys/devices/system/node/node1/meminfo", "Node 1 Inactive(file):  2 kB\n");
        assert_eq!(files.available_memory(1), Some(3 * 1024 + 1));
        write(&files, "proc/meminfo", "MemFree:  5 kB\nMemAvailable:  8 kB\n");
        assert_eq!(files.available_memory(1), Some(8 * 1024));
    }

    #[test]
    fn temperature_prefers_the_processor() {
        let root = tempfile::tempdir().unwrap();
        let files = SystemFiles(root.path());
        for (sensor, name, millidegrees, expected) in [
            ("hwmon/hwmon0", "nvme", "80000\n", None),
            ("thermal/thermal_zone0", "acpitz", "-263200\n", None),
            ("thermal/thermal_zone1", "acpitz", "70000\n", Some(70.0)),
            ("hwmon/hwmon1", "k10temp", "60500\n", Some(60.5)),
            ("thermal/thermal_zone2", "cpu-thermal", "-5000\n", Some(-5.0)),
            ("thermal/thermal_zone3", "soc-thermal", "48000\n", Some(48.0)),
        ] {
            let (name_file, value_file) =
                if sensor.starts_with("hwmon") { ("name", "temp1_input") } else { ("type", "temp") };
            write(&files, &format!("sys/class/{sensor}/{name_file}"), name);
            write(&files, &format!("sys/class/{sensor}/{value_file}"), millidegrees);
            assert_eq!(files.temperature(), expected, "{sensor}");
        }
    }
}
