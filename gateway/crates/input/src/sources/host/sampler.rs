//! Takes one reading of the machine. A value that the system does not provide is left out, and never reported as 0.

use std::path::Path;
use std::time::{Duration, Instant};

use nix::sys::statvfs::statvfs;
use serde_json::{Value, json};
use tidegate_base::process::machine::MachineStatistics;
use tidegate_client::failure::{ClientFailure, ClientFailureKind};
use tokio::task::spawn_blocking;

use super::system_files::{CpuTime, SystemFiles};
use crate::sources::kind::ReaderContext;
use crate::sources::periodic::PeriodicSource;

/// The first reading has no earlier one to compare the CPU time with, so it measures for this long.
const FIRST_CPU_PERIOD: Duration = Duration::from_millis(250);
const BYTES_PER_MB: f64 = 1e6;
const HIDDEN: &str = "this value is left out, because /proc is hidden and /sys does not have it; set ProcSubset=all \
                      with 'systemctl edit tidegate'";

#[derive(Clone, Copy, Default)]
pub(super) struct HostSampler {
    last_cpu_time: Option<(Instant, CpuTime)>,
}

impl PeriodicSource for HostSampler {
    async fn fetch(&mut self, ReaderContext { context, queue, .. }: &ReaderContext) -> Result<Vec<u8>, ClientFailure> {
        let database = context.app.store.connect_options().get_filename().to_owned();
        let mut sampler = *self;
        // A sensor on a slow bus, or a busy disk, can block a read.
        let sampled = spawn_blocking(move || {
            let records = sampler.sample(&SystemFiles(Path::new("/")), &database);
            (sampler, records)
        });
        let sampled =
            sampled.await.map_err(|error| ClientFailure::new(ClientFailureKind::Unavailable, error.to_string()));
        let (sampler, SenmlRecords(records)) = sampled?;
        *self = sampler;
        for name in ["cpu", "memory"] {
            if !records.iter().any(|record| record["n"] == name) {
                queue.notices.report(name, HIDDEN, queue.clock.now_ms());
            }
        }
        Ok(Value::from(records).to_string().into_bytes())
    }
}

impl HostSampler {
    fn sample(&mut self, files: &SystemFiles<'_>, database: &Path) -> SenmlRecords {
        let mut records = SenmlRecords::default();
        if let Some(percent) = self.cpu_percent(files) {
            records.add("cpu", percent, "%");
        }
        if let Some(machine) = MachineStatistics::read() {
            records.add("uptime", machine.uptime.as_secs_f64(), "s");
            if let Some(available) = files.available_memory(machine.unused_memory_bytes) {
                let used = machine.total_memory_bytes.saturating_sub(available);
                records.add_space("memory", used as f64, available as f64);
            }
        }
        if let Ok(disk) = statvfs(database) {
            // As in `df`, the blocks that are reserved for root count neither as used nor as available.
            let blocks = [disk.blocks().saturating_sub(disk.blocks_free()), disk.blocks_available()];
            let [used, available] = blocks.map(|blocks| blocks as f64 * disk.fragment_size() as f64);
            records.add_space("disk", used, available);
        }
        if let Some(celsius) = files.temperature() {
            records.add("temperature", celsius, "°C");
        }
        records
    }

    /// The average since the previous reading.
    fn cpu_percent(&mut self, files: &SystemFiles<'_>) -> Option<f64> {
        if self.last_cpu_time.is_none() {
            self.last_cpu_time = Some((Instant::now(), files.cpu_time()?));
            std::thread::sleep(FIRST_CPU_PERIOD);
        }
        let current = files.cpu_time()?;
        let (since, earlier) = self.last_cpu_time.replace((Instant::now(), current))?;
        Some(current.percent_since(earlier, since.elapsed()))
    }
}

#[derive(Default)]
struct SenmlRecords(Vec<Value>);

impl SenmlRecords {
    fn add(&mut self, name: &str, value: f64, unit: &str) {
        self.0.push(json!({"n": name, "v": (value * 10.0).round() / 10.0, "u": unit}));
    }

    fn add_space(&mut self, name: &str, used_bytes: f64, available_bytes: f64) {
        let total_bytes = used_bytes + available_bytes;
        // Some virtual file systems report no size.
        if total_bytes > 0.0 {
            self.add(name, 100.0 * used_bytes / total_bytes, "%");
            self.add(&format!("{name}Available"), available_bytes / BYTES_PER_MB, "MB");
        }
    }
}
