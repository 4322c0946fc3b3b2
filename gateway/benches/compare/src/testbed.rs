//! What all parts of a run share, and what the systems of one comparison share.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::Result;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::executables::data_dir;
use crate::gateway::{Gateway, GatewayBinary};
use crate::report::describe_machine;
use crate::requests::SendTimes;
use crate::slow_disk::SlowDisk;

/// The binaries, the disks and the options of one invocation.
pub(crate) struct BenchmarkRun {
    pub(crate) current: GatewayBinary,
    pub(crate) earlier: Option<GatewayBinary>,
    pub(crate) is_quick: bool,
    pub(crate) slow_disk: SlowDisk,
    pub(crate) slow_flush_ms: f64,
    /// The date, the commit, the machine and its flush times.
    pub(crate) description: String,
}

impl BenchmarkRun {
    /// Compiles the slow disk, and checks that it delays each binary.
    pub(crate) fn prepare(current: GatewayBinary, earlier: Option<GatewayBinary>, is_quick: bool) -> Result<Self> {
        let machine = describe_machine();
        let slow_disk = SlowDisk::compile()?;
        let fast_flush_ms = slow_disk.measure_fast_flush()?;
        let slow_flush_ms = slow_disk.measure_slow_flush(&current)?;
        if let Some(earlier) = &earlier {
            slow_disk.measure_slow_flush(earlier)?;
        }
        let description =
            format!("{machine}A flush took {fast_flush_ms:.2} ms, and {slow_flush_ms:.1} ms on the slow disk.\n");
        Ok(Self { current, earlier, is_quick, slow_disk, slow_flush_ms, description })
    }

    /// The current binary, and then the earlier one if there is one.
    pub(crate) fn binaries(&self) -> impl Iterator<Item = &GatewayBinary> {
        std::iter::once(&self.current).chain(&self.earlier)
    }
}

/// The clients' runtime and the servers' directories. Drop the servers first.
pub(crate) struct Testbed<'a> {
    pub(crate) run: &'a BenchmarkRun,
    pub(crate) runtime: Runtime,
    pub(crate) sent: Arc<SendTimes>,
    dir: TempDir,
    next_path: AtomicUsize,
}

impl<'a> Testbed<'a> {
    pub(crate) fn new(run: &'a BenchmarkRun) -> Result<Self> {
        let sent = Arc::new(SendTimes::new());
        Ok(Self { run, runtime: Runtime::new()?, sent, dir: data_dir()?, next_path: AtomicUsize::new(0) })
    }

    /// A path that does not exist yet, and is deleted with the testbed.
    pub(crate) fn new_path(&self) -> PathBuf {
        self.dir.path().join(self.next_path.fetch_add(1, Ordering::Relaxed).to_string())
    }

    /// Starts a gateway with an MQTT listener in a new directory.
    pub(crate) fn start_gateway(&self, binary: &GatewayBinary, settings: &[(&str, &str)]) -> Result<Gateway> {
        self.start_gateway_in(&self.new_path(), binary, settings)
    }

    pub(crate) fn start_gateway_in(
        &self,
        data: &Path,
        binary: &GatewayBinary,
        settings: &[(&str, &str)],
    ) -> Result<Gateway> {
        let variables = [settings, &self.run.slow_disk.variables(), &[("TIDEGATE_MQTT__ADDR", "127.0.0.1:0")]].concat();
        Gateway::start_precompiled(binary, data, &variables)
    }
}
