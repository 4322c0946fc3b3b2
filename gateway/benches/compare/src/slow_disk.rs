//! Simulates the flush time of an SD card for unchanged binaries.
//!
//! Every server starts with the library in `slow_disk.c` preloaded. Its delay applies only inside [`SlowDisk::run`], so
//! setup is fast, and the same processes are measured on both disks.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use tempfile::TempDir;

use crate::executables::data_dir;
use crate::gateway::{Gateway, GatewayBinary};
use crate::http_client::HttpClient;
use crate::process::ChildGuard;
use crate::scenario::create_device;
use crate::stats::median;

pub(crate) const DELAY: Duration = Duration::from_millis(30);
const LIBRARY_FILE: &str = "slow_disk.so";
/// The number of flushes from which a flush time is determined.
const SAMPLES: usize = 15;

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Disk {
    /// The machine's own disk.
    Fast,
    /// The same disk, with [`DELAY`] added to each flush.
    Slow,
}

impl Disk {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Fast => "fast",
            Self::Slow => "slow",
        }
    }
}

/// The compiled library and its log.
pub(crate) struct SlowDisk {
    dir: TempDir,
    library: String,
    log: String,
}

impl SlowDisk {
    pub(crate) fn compile() -> Result<Self> {
        let dir = data_dir()?;
        let path = dir.path().to_str().context("the path of the binary is not UTF-8")?;
        let source = format!("{path}/slow_disk.c");
        let library = format!("{path}/{LIBRARY_FILE}");
        let log = format!("{path}/flushes");
        fs::write(&source, include_str!("slow_disk.c"))?;
        let status = Command::new("cc")
            .args(["-shared", "-fPIC", "-O2", "-o", &library, &source])
            .arg(format!("-DDELAY_NS={}", DELAY.as_nanos()))
            .status()
            .context("cannot run `cc`, which compiles the slow disk")?;
        ensure!(status.success(), "`cc` cannot compile the slow disk");
        Ok(Self { dir, library, log })
    }

    /// The environment variables that a server must start with.
    pub(crate) fn variables(&self) -> [(&str, &str); 2] {
        [("LD_PRELOAD", &self.library), ("SLOW_DISK_LOG", &self.log)]
    }

    /// Runs `work` on `disk`. Also returns the duration in milliseconds of each delayed flush of `servers`.
    pub(crate) fn run<T>(
        &self,
        disk: Disk,
        servers: &[u32],
        work: impl FnOnce() -> Result<T>,
    ) -> Result<(T, Vec<f64>)> {
        if disk == Disk::Fast {
            return Ok((work()?, Vec::new()));
        }
        File::create(&self.log)?;
        let outcome = work();
        let log = fs::read_to_string(&self.log);
        fs::remove_file(&self.log)?;
        let mut flushes = Vec::new();
        for line in log?.lines() {
            let (process, nanoseconds) = line.split_once(' ').context("the log of flushes has an incomplete line")?;
            if servers.contains(&process.parse()?) {
                flushes.push(nanoseconds.parse::<f64>()? / 1e6);
            }
        }
        Ok((outcome?, flushes))
    }

    /// The median time in milliseconds to flush one overwritten block to the machine's own disk.
    pub(crate) fn measure_fast_flush(&self) -> Result<f64> {
        let file = File::create(self.dir.path().join("block"))?;
        let mut times = Vec::new();
        for _ in 0..SAMPLES {
            file.write_all_at(&[1; 4096], 0)?;
            let started = Instant::now();
            file.sync_data()?;
            times.push(started.elapsed().as_secs_f64() * 1e3);
        }
        Ok(median(times))
    }

    /// The median time in milliseconds of a gateway's flush to the slow disk. Fails unless a client sees the delay.
    pub(crate) fn measure_slow_flush(&self, binary: &GatewayBinary) -> Result<f64> {
        let dir = data_dir()?;
        let variables = [&self.variables()[..], &[("TIDEGATE_MQTT__ADDR", "off")]].concat();
        let gateway = Gateway::start_precompiled(binary, &dir.path().join("data"), &variables)?;
        let mut client = HttpClient::connect(gateway.http)?;
        let (fastest, flushes) = self.run(Disk::Slow, &[gateway.process.id()], || {
            let mut fastest = Duration::MAX;
            for number in 0..SAMPLES {
                let started = Instant::now();
                create_device(&mut client, number)?;
                fastest = fastest.min(started.elapsed());
            }
            Ok(fastest)
        })?;
        ensure!(
            fastest >= DELAY && flushes.len() >= SAMPLES,
            "the slow disk has no effect on {}: {SAMPLES} writes caused {} delayed flushes, and one took {fastest:?}",
            binary.file().display(),
            flushes.len()
        );
        Ok(median(flushes))
    }
}

/// A command that runs a Go program with [`DELAY`] after each flush. The child process is the program itself.
pub(crate) fn traced_command(program: &str) -> Command {
    let mut command = Command::new("strace");
    command.args(["--daemonize", "--follow-forks", "--seccomp-bpf", "--output=/dev/null"]);
    // strace stops a thread at every system call until it has made a traced one. Go's threads start with `sigaltstack`.
    command.arg("--trace=fsync,fdatasync,sigaltstack");
    command.arg(format!("--inject=fsync,fdatasync:delay_exit={}", DELAY.as_micros()));
    command.arg(program);
    command
}

/// Fails if `server` has not loaded the library, for example because it is linked statically.
pub(crate) fn ensure_preloaded(server: &ChildGuard) -> Result<()> {
    let mappings = fs::read_to_string(format!("/proc/{}/maps", server.id()))?;
    ensure!(mappings.contains(LIBRARY_FILE), "the server has not loaded {LIBRARY_FILE}");
    Ok(())
}
