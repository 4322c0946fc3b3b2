//! An InfluxDB 1 that gets the same readings as the gateway.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::fleet::Fleet;
use crate::admin_requests::exchange;
use crate::gateway::USER;
use crate::http_client::{HttpClient, post};
use crate::peer::INFLUXDB;
use crate::process::ChildGuard;
use crate::slow_disk::Disk;
use crate::testbed::Testbed;

const POINTS_PER_REQUEST: usize = 5_000;
const COMPACTION_TIMEOUT: Duration = Duration::from_secs(120);
/// By default, a shard is compacted after hours without writes.
pub(crate) const PROMPT_COMPACTION: &str =
    "cache-snapshot-write-cold-duration = '3s'\ncompact-full-write-cold-duration = '3s'";

pub(crate) struct InfluxDb {
    pub(crate) process: ChildGuard,
    pub(crate) address: SocketAddr,
    dir: PathBuf,
}

impl InfluxDb {
    /// Starts a server with the empty database `site`. It stays on `disk`. `settings` go into the section `data`.
    pub(crate) fn start(testbed: &Testbed<'_>, disk: Disk, settings: &str) -> Result<Self> {
        let dir = testbed.new_path();
        let peer = if disk == Disk::Slow { INFLUXDB.traced() } else { INFLUXDB };
        let (process, address) = peer.start(testbed, &dir, |address| config(&dir, address, settings))?;
        exchange(&mut HttpClient::connect(address)?, &query_request("CREATE DATABASE site"))?;
        Ok(Self { process, address, dir })
    }

    /// Starts a server, and writes the fleet's first days as the fields `v0`, `v1` and so on of `data`.
    pub(super) fn start_with(testbed: &Testbed<'_>, fleet: &Fleet, days: usize) -> Result<Self> {
        let server = Self::start(testbed, Disk::Fast, PROMPT_COMPACTION)?;
        let mut http = HttpClient::connect(server.address)?;
        for day in 0..days {
            for messages in fleet.messages(day).chunks(POINTS_PER_REQUEST) {
                let mut lines = String::new();
                for message in messages {
                    let field = |index| format!("v{index}={}", fleet.value(message, index));
                    let fields: Vec<String> = (0..fleet.values_per_message).map(field).collect();
                    writeln!(lines, "data,device={} {} {}", message.device, fields.join(","), message.time_ms)?;
                }
                exchange(&mut http, &post(USER, "/write?db=site&precision=ms", "", &lines)).context("InfluxDB")?;
            }
        }
        let counts = rows(&exchange(&mut http, &query_request("SELECT count(v0) FROM data"))?)?;
        ensure!(counts[0][1] == days * fleet.messages_per_day(), "InfluxDB has {} points", counts[0][1]);
        Ok(server)
    }

    /// Waits until each shard is one TSM file with an empty write-ahead log, and returns the size of those files.
    pub(crate) fn wait_until_compacted(&self) -> Result<u64> {
        let deadline = Instant::now() + COMPACTION_TIMEOUT;
        loop {
            let logs = self.file_sizes_by_shard("wal", "wal")?;
            let shards = self.file_sizes_by_shard("data", "tsm")?;
            if logs.iter().flatten().all(|size| *size == 0) && shards.iter().all(|files| files.len() == 1) {
                return Ok(shards.iter().flatten().sum());
            }
            ensure!(Instant::now() < deadline, "InfluxDB has not compacted its shards: {shards:?}");
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    fn file_sizes_by_shard(&self, subdir: &str, extension: &str) -> Result<Vec<Vec<u64>>> {
        let mut shards = Vec::new();
        for shard in self.dir.join(subdir).join("site/autogen").read_dir()? {
            let paths = shard?.path().read_dir()?.flatten().map(|file| file.path());
            let paths = paths.filter(|path| path.extension().is_some_and(|found| found == extension));
            // A compaction may have deleted a file since it was listed.
            shards.push(paths.filter_map(|path| Some(path.metadata().ok()?.len())).collect());
        }
        Ok(shards)
    }
}

/// Debian's build has `reporting-enabled` in place of `reporting-disabled`.
fn config(dir: &Path, address: SocketAddr, settings: &str) -> String {
    let dir = dir.display();
    format!(
        "reporting-disabled = true\nreporting-enabled = false\nbind-address = '127.0.0.1:0'\n\
         [meta]\ndir = '{dir}/meta'\n\
         [data]\ndir = '{dir}/data'\nwal-dir = '{dir}/wal'\nquery-log-enabled = false\n\
         {settings}\n\
         [monitor]\nstore-enabled = false\n\
         [http]\nbind-address = '{address}'\nlog-enabled = false\n"
    )
}

/// The statement must not contain `&`, `+` or `%`.
pub(super) fn query_request(statement: &str) -> String {
    post(USER, "/query?db=site", "Content-Type: application/x-www-form-urlencoded\r\n", &format!("q={statement}"))
}

/// The rows in the response to a query. Each is an array that starts with the time.
pub(crate) fn rows(response: &str) -> Result<Value> {
    let mut parsed: Value = serde_json::from_str(response)?;
    let rows = parsed.pointer_mut("/results/0/series/0/values");
    rows.map(Value::take).with_context(|| format!("the query returned no rows: {response}"))
}
