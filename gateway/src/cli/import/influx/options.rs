//! The options of the command, and which points they select.

use std::ops::Range;
use std::path::PathBuf;

use anyhow::{Context as _, anyhow, ensure};
use clap::Args;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use tidegate_base::time::time_input::parse_bound;
use tidegate_influx::line_protocol::Precision;

use crate::cli::secrets::read_variable;

pub(super) const NS_PER_MS: i64 = 1_000_000;
/// InfluxDB's own statistics.
const INTERNAL_DATABASE: &str = "_internal";

#[derive(Args, Debug)]
pub(in crate::cli::import) struct InfluxImportOptions {
    /// URL of InfluxDB 1, a file of line protocol that may be gzipped, or - for standard input
    pub(super) source: String,
    /// Only show what would be imported
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Import only this database; repeatable
    #[arg(long = "database", value_name = "NAME")]
    pub(super) databases: Vec<String>,
    /// Import this policy instead of the default one
    #[arg(long, value_name = "NAME")]
    pub(super) retention_policy: Option<String>,
    /// The database's name in Tidegate
    #[arg(long, value_name = "NAME")]
    pub(super) into: Option<String>,
    /// Import only this measurement; repeatable
    #[arg(long = "measurement", value_name = "NAME")]
    pub(super) measurements: Vec<String>,
    /// Start, such as 2025-03-01 (UTC) or 365d
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    pub(super) from: Option<String>,
    /// End, exclusive
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    pub(super) to: Option<String>,
    /// Also copy a field to an existing value; repeatable
    #[arg(long = "map", value_name = "SERIES/MEASUREMENT.FIELD=DEVICE/VALUE")]
    pub(super) maps: Vec<String>,
    /// Unit of a file's timestamps
    #[arg(long, value_name = "UNIT", default_value = "ns", value_parser = Precision::parse)]
    pub(super) precision: Precision,
    /// InfluxDB's user; the password is read from INFLUX_PASSWORD
    #[arg(long, value_name = "USER", env = "INFLUX_USERNAME")]
    pub(super) influx_user: Option<String>,
    /// CA certificates for InfluxDB's https
    #[arg(long, value_name = "FILE")]
    pub(super) influx_ca: Option<PathBuf>,
    /// Directory for temporary files, instead of ~/.cache/tidegate
    #[arg(long, value_name = "DIR")]
    work_dir: Option<PathBuf>,
    /// Import even if the estimated size does not fit
    #[arg(long)]
    pub(super) ignore_size: bool,
}

impl InfluxImportOptions {
    pub(super) fn selects_database(&self, name: &str) -> bool {
        if self.databases.is_empty() { name != INTERNAL_DATABASE } else { self.databases.iter().any(|own| own == name) }
    }

    pub(super) fn selects_measurement(&self, name: &str) -> bool {
        self.measurements.is_empty() || self.measurements.iter().any(|own| own == name)
    }

    pub(super) fn period_ns(&self) -> anyhow::Result<Range<i64>> {
        /// The times that InfluxDB's queries accept.
        const ALL_NS: Range<i64> = i64::MIN + 2..i64::MAX;
        let now_ms = Timestamp::now().as_millisecond();
        let parse = |option: &str, text: Option<&str>, default_ns: i64| {
            let Some(text) = text else { return anyhow::Ok(default_ns) };
            let time_ms = parse_bound(text, &TimeZone::UTC, now_ms).map_err(|reason| anyhow!("{option}: {reason}"))?;
            Ok(time_ms.saturating_mul(NS_PER_MS).max(ALL_NS.start))
        };
        let start = parse("--from", self.from.as_deref(), ALL_NS.start)?;
        let end = parse("--to", self.to.as_deref(), ALL_NS.end)?;
        ensure!(start < end, "--from must be before --to");
        Ok(start..end)
    }

    /// The default is not `/tmp`, because that is often in memory, and does not outlast a restart.
    pub(super) fn create_work_dir(&self) -> anyhow::Result<PathBuf> {
        let cache = read_variable("XDG_CACHE_HOME").map(PathBuf::from);
        let cache = cache.or_else(|| Some(std::env::home_dir()?.join(".cache")));
        let dir = self.work_dir.clone().or(cache.map(|cache| cache.join("tidegate")));
        let dir = dir.context("there is no home directory; add --work-dir")?;
        std::fs::create_dir_all(&dir).with_context(|| format!("cannot create {}; change --work-dir", dir.display()))?;
        Ok(dir)
    }
}
