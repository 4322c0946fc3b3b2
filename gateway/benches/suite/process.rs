//! Child processes that never outlive the run, and their statistics from procfs.

use std::fmt;
use std::path::Path;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

/// A child process that is killed on drop.
pub(crate) struct ChildGuard(Child);

/// Memory of a process in MB (10^6 bytes).
pub(crate) struct MemoryUsage {
    pub(crate) resident: f64,
    /// The part of `resident` that is not file-backed.
    pub(crate) anonymous: f64,
    pub(crate) peak: f64,
}

impl fmt::Display for MemoryUsage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { resident, anonymous, .. } = self;
        write!(f, "{resident:.1} MB ({anonymous:.1} anonymous, {:.1} file-backed)", resident - anonymous)
    }
}

impl ChildGuard {
    pub(crate) fn spawn(command: &mut Command) -> Result<Self> {
        command.spawn().map(Self).with_context(|| format!("cannot start {:?}", command.get_program()))
    }

    pub(crate) fn child(&mut self) -> &mut Child {
        &mut self.0
    }

    pub(crate) fn id(&self) -> u32 {
        self.0.id()
    }

    pub(crate) fn memory(&self) -> Result<MemoryUsage> {
        memory(&self.id().to_string())
    }

    pub(crate) fn cpu(&self) -> Duration {
        cpu(format!("/proc/{}/task", self.0.id()))
    }

    /// Unlike [`ChildGuard::cpu`], includes threads that have exited, but has a resolution of only 10 ms.
    pub(crate) fn total_cpu(&self) -> Result<Duration> {
        let statistics = std::fs::read_to_string(format!("/proc/{}/stat", self.0.id()))?;
        let (_, after_name) = statistics.rsplit_once(") ").context("no process name")?;
        // The fields `utime` and `stime`.
        let ticks = after_name.split(' ').skip(11).take(2).map(str::parse::<u64>).sum::<Result<u64, _>>()?;
        Ok(Duration::from_millis(10 * ticks))
    }

    pub(crate) fn has_children(&self) -> Result<bool> {
        let mut threads = std::fs::read_dir(format!("/proc/{}/task", self.0.id()))?.flatten();
        Ok(threads.any(|thread| std::fs::read(thread.path().join("children")).is_ok_and(|ids| !ids.is_empty())))
    }

    /// The bytes that the process has written to disk, in whole pages. Unlike the disk's own statistics, this excludes
    /// file system metadata and other processes.
    pub(crate) fn written_bytes(&self) -> Result<u64> {
        let io_stats = std::fs::read_to_string(format!("/proc/{}/io", self.0.id()))?;
        let line = io_stats.lines().find_map(|line| line.strip_prefix("write_bytes: ")).context("no write_bytes")?;
        Ok(line.parse()?)
    }

    pub(crate) fn send_sigterm(&self) -> Result<()> {
        // Use the shell's `kill`, because the standard library cannot send SIGTERM.
        let status = Command::new("sh").args(["-c", "kill -TERM \"$0\"", &self.0.id().to_string()]).status()?;
        ensure!(status.success(), "the process exited before it was sent SIGTERM");
        Ok(())
    }

    /// Sends SIGTERM and waits for a successful exit.
    pub(crate) fn terminate(mut self, timeout: Duration) -> Result<()> {
        self.send_sigterm()?;
        let deadline = Instant::now() + timeout;
        loop {
            if let Some(status) = self.0.try_wait()? {
                ensure!(status.success(), "exited with {status} after SIGTERM");
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "still running {timeout:?} after SIGTERM");
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

impl Drop for ChildGuard {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The memory of the process with this id, or of `self`.
pub(crate) fn memory(process: &str) -> Result<MemoryUsage> {
    let status = std::fs::read_to_string(format!("/proc/{process}/status"))?;
    let field = |name: &str| -> Result<f64> {
        let line = status.lines().find_map(|line| line.strip_prefix(name)).with_context(|| format!("no {name}"))?;
        let kibibytes: f64 = line.trim().trim_end_matches(" kB").parse()?;
        Ok(kibibytes * 1024.0 / 1e6)
    };
    Ok(MemoryUsage { resident: field("VmRSS:")?, anonymous: field("RssAnon:")?, peak: field("VmHWM:")? })
}

/// The total CPU time of the live threads in a procfs `task` directory.
pub(crate) fn cpu(tasks: impl AsRef<Path>) -> Duration {
    let Ok(threads) = std::fs::read_dir(tasks) else { return Duration::ZERO };
    threads.flatten().map(|thread| thread_cpu(&thread.path())).sum()
}

fn thread_cpu(thread: &Path) -> Duration {
    let statistics = std::fs::read_to_string(thread.join("schedstat")).unwrap_or_default();
    let nanoseconds = statistics.split(' ').next().and_then(|first| first.parse().ok());
    Duration::from_nanos(nanoseconds.unwrap_or(0))
}
