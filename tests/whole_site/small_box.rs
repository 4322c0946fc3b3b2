//! The conditions of a small box, for a long run by hand: the small profile, 30 ms for each flush, and 256 MB of memory.
//!
//! It needs a C compiler, and the right to create a memory cgroup below its own.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use super::log;
use crate::harness::{Gateway, GatewayBuilder};

const MEMORY_BYTES: u64 = 256_000_000;
const FLUSH_NANOSECONDS: u64 = 30_000_000;
const SLOW_DISK_SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../gateway/benches/compare/src/slow_disk.c");
/// By how much the median of a resource may rise from the first half of the samples to the second.
const MAX_GROWTH: f64 = 1.1;

pub(super) struct SmallBox {
    folder: TempDir,
    cgroup: PathBuf,
    /// Each has the values of [`RESOURCES`].
    samples: Vec<[u64; RESOURCES.len()]>,
}

const RESOURCES: [&str; 4] = ["anonymous KiB", "open files", "threads", "files on disk"];

impl SmallBox {
    /// Returns `None` unless `WHOLE_SITE_SMALL_BOX` is set.
    pub(super) fn from_env() -> Option<Self> {
        std::env::var_os("WHOLE_SITE_SMALL_BOX")?;
        let folder = tempfile::tempdir().unwrap();
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-O2", &format!("-DDELAY_NS={FLUSH_NANOSECONDS}"), SLOW_DISK_SOURCE, "-o"]);
        assert!(compiler.arg(folder.path().join("slow_disk.so")).status().unwrap().success());
        fs::write(folder.path().join("flushes"), "").unwrap();
        Some(Self { folder, cgroup: create_cgroup(), samples: Vec::new() })
    }

    pub(super) fn attach(&self, builder: GatewayBuilder) -> GatewayBuilder {
        builder
            .env("TIDEGATE_LIMITS__PROFILE", "small")
            .env("LD_PRELOAD", self.folder.path().join("slow_disk.so").to_str().unwrap())
            .env("SLOW_DISK_LOG", self.folder.path().join("flushes").to_str().unwrap())
            .cgroup(self.cgroup.clone())
    }

    /// Fails at the start of a run if the gateway does not see the profile or the memory limit.
    pub(super) async fn assert_applies_to(gateway: &Gateway) {
        assert!(gateway.stderr().contains("profile=Small"), "the gateway does not use the small profile");
        // The kernel rounds the limit down to whole pages.
        assert!(gateway.metric("tidegate_memory_limit_bytes").await <= MEMORY_BYTES as f64);
    }

    /// All samples must come from one process, because a restart would hide a leak.
    pub(super) fn sample(&mut self, gateway: &Gateway) {
        let count = |name: &str| fs::read_dir(format!("/proc/{}/{name}", gateway.pid())).unwrap().count() as u64;
        let sample = [gateway.anonymous_kib(), count("fd"), count("task"), count_files(&gateway.data_dir())];
        log(&format!("{RESOURCES:?}: {sample:?}"));
        self.samples.push(sample);
    }

    pub(super) fn assert_resources_level_off(&self) {
        let flushes = fs::read_to_string(self.folder.path().join("flushes")).unwrap().lines().count();
        assert!(flushes > 0, "the slow disk has delayed no flush");
        assert!(self.samples.len() >= 2, "the run is too short; raise WHOLE_SITE_SECONDS");
        let (first, second) = self.samples.split_at(self.samples.len() / 2);
        let mut growing = Vec::new();
        for (index, name) in RESOURCES.iter().enumerate() {
            let [before, after] = [first, second].map(|half| median(half.iter().map(|it| it[index]).collect()));
            log(&format!("{name}: the median was {before}, and then {after}"));
            if after as f64 > before as f64 * MAX_GROWTH {
                growing.push(name);
            }
        }
        assert!(growing.is_empty(), "these do not level off: {growing:?}");
    }
}

impl Drop for SmallBox {
    fn drop(&mut self) {
        // This fails while a compiler process outlives the gateway. An empty cgroup does no harm.
        let _ = fs::remove_dir(&self.cgroup);
    }
}

fn create_cgroup() -> PathBuf {
    let own = fs::read_to_string("/proc/self/cgroup").unwrap();
    let find = |controller: &str| own.lines().find_map(|line| Some(line.split_once(controller)?.1));
    let (parent, limit_file, swap_file) = match find(":memory:") {
        Some(path) => (format!("/sys/fs/cgroup/memory{path}"), "memory.limit_in_bytes", "memory.swappiness"),
        None => (format!("/sys/fs/cgroup{}", find("0::").unwrap()), "memory.max", "memory.swap.max"),
    };
    let cgroup = Path::new(&parent).join(format!("tidegate-{}", std::process::id()));
    fs::create_dir(&cgroup).unwrap();
    fs::write(cgroup.join(limit_file), MEMORY_BYTES.to_string()).unwrap();
    fs::write(cgroup.join(swap_file), "0").unwrap();
    cgroup
}

fn count_files(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| count_files(&entry.path())).sum(),
        Err(_) => 1,
    }
}

fn median(mut values: Vec<u64>) -> u64 {
    values.sort_unstable();
    values[values.len() / 2]
}
