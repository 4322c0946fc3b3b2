//! A gateway's data directory, which is filled through the bulk API and sealed.

use std::fmt::Write as _;
use std::fs::File;
use std::io::Read as _;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use jiff::Timestamp;
use serde_json::Value;

use super::fleet::{DeviceMessage, Fleet};
use crate::admin_requests::exchange;
use crate::gateway::{Gateway, GatewayBinary, USER};
use crate::http_client::{HttpClient, post};
use crate::report::log_progress;
use crate::scenario::create_device;
use crate::testbed::Testbed;

pub(super) const MEASUREMENTS: &str = "/measurement/measurements";
const MESSAGES_PER_REQUEST: usize = 480;

pub(super) struct HistoryStore<'a> {
    testbed: &'a Testbed<'a>,
    dir: PathBuf,
    fleet: &'a Fleet,
    /// The binary that the next start runs.
    pub(super) binary: &'a GatewayBinary,
    /// The id of each device of the fleet.
    pub(super) sources: Vec<String>,
}

impl<'a> HistoryStore<'a> {
    /// Creates a store with the fleet's devices, and without measurements.
    pub(super) fn create(testbed: &'a Testbed<'a>, fleet: &'a Fleet) -> Result<Self> {
        Self::create_with(testbed, fleet, &testbed.run.current)
    }

    pub(super) fn create_with(testbed: &'a Testbed<'a>, fleet: &'a Fleet, binary: &'a GatewayBinary) -> Result<Self> {
        let mut store = Self { testbed, dir: testbed.new_path(), fleet, binary, sources: Vec::new() };
        let gateway = store.start()?;
        let mut http = HttpClient::connect(gateway.http)?;
        store.sources = (0..fleet.devices).map(|number| create_device(&mut http, number)).collect::<Result<_>>()?;
        gateway.stop()?;
        Ok(store)
    }

    /// The gateway must be stopped.
    pub(super) fn copy(&self) -> Result<Self> {
        let dir = self.testbed.new_path();
        ensure!(Command::new("cp").arg("-a").args([&self.dir, &dir]).status()?.success(), "cannot copy the store");
        Ok(Self { dir, sources: self.sources.clone(), ..*self })
    }

    /// Starts a gateway without background sealing.
    pub(super) fn start(&self) -> Result<Gateway> {
        self.start_sealing_after(0)
    }

    pub(super) fn start_sealing_after(&self, seconds: u64) -> Result<Gateway> {
        let seconds = seconds.to_string();
        let settings = [("TIDEGATE_STORE__SEAL_INTERVAL_SECONDS", seconds.as_str())];
        self.testbed.start_gateway_in(&self.dir, self.binary, &settings)
    }

    /// Posts the messages of these days, in the order of their arrival.
    pub(super) fn fill(&self, gateway: &Gateway, mut days: Range<usize>) -> Result<()> {
        days.try_for_each(|day| self.post_all(gateway, &self.fleet.messages(day)))
    }

    /// Like [`Self::fill`], but each half of the devices has its own connection, so that parsing overlaps writing.
    pub(super) fn fill_concurrently(&self, gateway: &Gateway, days: Range<usize>) -> Result<()> {
        for day in days {
            let (even, odd): (Vec<_>, Vec<_>) =
                self.fleet.messages(day).into_iter().partition(|message| message.device % 2 == 0);
            std::thread::scope(|scope| {
                let other = scope.spawn(|| self.post_all(gateway, &even));
                self.post_all(gateway, &odd)?;
                other.join().expect("invariant: posting does not panic")
            })?;
        }
        Ok(())
    }

    /// Starts the gateway, and stops it once it has these days, all sealed.
    pub(super) fn add_sealed_days(&self, days: Range<usize>, days_per_compaction: usize) -> Result<()> {
        let gateway = self.start()?;
        for first in days.clone().step_by(days_per_compaction) {
            let end = days.end.min(first + days_per_compaction);
            let started = Instant::now();
            self.fill_concurrently(&gateway, first..end)?;
            let ingest = started.elapsed();
            self.compact(&gateway, end - first)?;
            log_progress(&format!(
                "history: {end} days, ingest {ingest:.1?}, sealing {:.1?}",
                started.elapsed() - ingest
            ));
        }
        gateway.stop()
    }

    pub(super) fn post_all(&self, gateway: &Gateway, messages: &[DeviceMessage]) -> Result<()> {
        let mut http = HttpClient::connect(gateway.http)?;
        for batch in messages.chunks(MESSAGES_PER_REQUEST) {
            exchange(&mut http, &self.bulk_request(batch)?).context(MEASUREMENTS)?;
        }
        Ok(())
    }

    /// Fails unless this seals exactly the measurements of so many days.
    pub(super) fn compact(&self, gateway: &Gateway, days: usize) -> Result<()> {
        let count = days * self.fleet.messages_per_day();
        let result = compact(gateway)?;
        ensure!(result["sealed"] == count, "sealing {count} measurements gave {result}");
        Ok(())
    }

    /// The values are named `data.v0`, `data.v1` and so on.
    fn bulk_request(&self, messages: &[DeviceMessage]) -> Result<String> {
        let prefixes: Vec<String> =
            (0..self.fleet.values_per_message).map(|index| format!(r#""v{index}":{{"value":"#)).collect();
        let mut body = r#"{"measurements":["#.to_owned();
        for message in messages {
            let source = &self.sources[message.device];
            let time = Timestamp::from_millisecond(message.time_ms)?;
            write!(body, r#"{{"source":{{"id":"{source}"}},"type":"telemetry","time":"{time:.3}","data":{{"#)?;
            for (index, prefix) in prefixes.iter().enumerate() {
                body.extend([prefix, self.fleet.value(message, index), "},"]);
            }
            body.pop();
            body.push_str("}},");
        }
        body.pop();
        body.push_str("]}");
        Ok(post(USER, MEASUREMENTS, "Content-Type: application/json\r\n", &body))
    }

    pub(super) fn used_bytes(&self) -> Result<u64> {
        used_bytes(&self.dir)
    }
}

/// Seals what is old enough, and returns the last progress report.
pub(crate) fn compact(gateway: &Gateway) -> Result<Value> {
    let progress = exchange(&mut HttpClient::connect(gateway.http)?, &post(USER, "/tidegate/v1/compact", "", ""))?;
    let result: Value = serde_json::from_str(progress.lines().next_back().context("`compact` has no result")?)?;
    ensure!(result["phase"] == "done", "`compact` gave {result}");
    Ok(result)
}

/// The size of the database file without its free pages, of which the gateway keeps a fixed number for new
/// messages. The gateway must be stopped, so that the file is complete.
pub(crate) fn used_bytes(dir: &Path) -> Result<u64> {
    const PAGE_SIZE: Range<usize> = 16..18;
    const FREE_PAGES: Range<usize> = 36..40;
    let mut file = File::open(dir.join("tidegate.db"))?;
    let mut header = [0; 100];
    file.read_exact(&mut header)?;
    let page_size = u16::from_be_bytes(header[PAGE_SIZE].try_into()?);
    let free_pages = u32::from_be_bytes(header[FREE_PAGES].try_into()?);
    Ok(file.metadata()?.len() - u64::from(page_size) * u64::from(free_pages))
}
