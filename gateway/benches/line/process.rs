//! Child processes that never outlive the run, and their statistics from procfs.

use std::path::Path;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

/// A child process that is killed on drop.
pub(crate) struct Guarded(Child);

/// Memory of a process in MB (10^6 bytes).
pub(crate) struct Memory {
    pub(crate) resident: f64,
    /// The part of `resident` that is not file-backed.
    pub(crate) anonymous: f64,
    pub(crate) peak: f64,
}

impl Guarded {
    pub(crate) fn spawn(command: &mut Command) -> Result<Self> {
        command.spawn().map(Self).with_context(|| format!("cannot start {:?}", command.get_program()))
    }

    pub(crate) fn child(&mut self) -> &mut Child {
        &mut self.0
    }

    pub(crate) fn memory(&self) -> Result<Memory> {
        memory(&self.0.id().to_string())
    }

    pub(crate) fn cpu(&self) -> Duration {
        cpu(format!("/proc/{}/task", self.0.id()))
    }

    pub(crate) fn has_children(&self) -> Result<bool> {
        let mut threads = std::fs::read_dir(format!("/proc/{}/task", self.0.id()))?.flatten();
        Ok(threads.any(|thread| std::fs::read(thread.path().join("children")).is_ok_and(|ids| !ids.is_empty())))
    }

    /// The bytes that the process has written to disk, in whole pages. Unlike the disk's own statistics, this excludes
    /// file system metadata and other processes.
    pub(crate) fn written(&self) -> Result<u64> {
        let counted = std::fs::read_to_string(format!("/proc/{}/io", self.0.id()))?;
        let line = counted.lines().find_map(|line| line.strip_prefix("write_bytes: ")).context("no write_bytes")?;
        Ok(line.parse()?)
    }

    /// Sends SIGTERM, waits for the exit, and returns [`ChildGuard::written_bytes`].
    pub(crate) fn terminate_and_tell_written(self, patience: Duration) -> Result<u64> {
        self.ask_to_end()?;
        let (status, deadline) = (format!("/proc/{}/stat", self.0.id()), Instant::now() + patience);
        // The process stays a zombie until it is reaped, and its statistics can still be read.
        while !std::fs::read_to_string(&status)?.contains(") Z ") {
            ensure!(Instant::now() < deadline, "still running {patience:?} after SIGTERM");
            std::thread::sleep(Duration::from_millis(5));
        }
        self.written()
    }

    fn ask_to_end(&self) -> Result<()> {
        // Use the shell's `kill`, because the standard library cannot send SIGTERM.
        let asked = Command::new("sh").args(["-c", "kill -TERM \"$0\"", &self.0.id().to_string()]).status()?;
        ensure!(asked.success(), "the process exited before it was sent SIGTERM");
        Ok(())
    }

    /// Sends SIGTERM and waits for a successful exit.
    pub(crate) fn terminate(mut self, patience: Duration) -> Result<()> {
        self.end(patience)
    }

    fn end(&mut self, patience: Duration) -> Result<()> {
        self.ask_to_end()?;
        let deadline = Instant::now() + patience;
        loop {
            if let Some(status) = self.0.try_wait()? {
                ensure!(status.success(), "exited with {status} after SIGTERM");
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "still running {patience:?} after SIGTERM");
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

impl Drop for Guarded {
    fn drop(&mut self) {
        // A binary that is instrumented for profile-guided optimisation writes its profile only on a normal exit.
        if std::env::var_os("LLVM_PROFILE_FILE").is_some() && matches!(self.0.try_wait(), Ok(None)) {
            let _ = self.end(Duration::from_secs(60));
        }
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The memory of the process with this id, or of `self`.
pub(crate) fn memory(process: &str) -> Result<Memory> {
    let status = std::fs::read_to_string(format!("/proc/{process}/status"))?;
    let field = |name: &str| -> Result<f64> {
        let line = status.lines().find_map(|line| line.strip_prefix(name)).with_context(|| format!("no {name}"))?;
        let kibibytes: f64 = line.trim().trim_end_matches(" kB").parse()?;
        Ok(kibibytes * 1024.0 / 1e6)
    };
    Ok(Memory { resident: field("VmRSS:")?, anonymous: field("RssAnon:")?, peak: field("VmHWM:")? })
}

/// The total CPU time of the live threads in a procfs `task` directory.
pub(crate) fn cpu(tasks: impl AsRef<Path>) -> Duration {
    let Ok(threads) = std::fs::read_dir(tasks) else { return Duration::ZERO };
    threads.flatten().map(|thread| on_cpu(&thread.path())).sum()
}

fn on_cpu(thread: &Path) -> Duration {
    let statistics = std::fs::read_to_string(thread.join("schedstat")).unwrap_or_default();
    let nanoseconds = statistics.split(' ').next().and_then(|first| first.parse().ok());
    Duration::from_nanos(nanoseconds.unwrap_or(0))
}
