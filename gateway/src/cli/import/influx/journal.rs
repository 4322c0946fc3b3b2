//! Records how far each series has been imported, so that the same command continues there after an interruption.
//!
//! The journal only saves time: without it, the gateway skips what it has. So it is not flushed, and a run that reaches
//! its end deletes it. Each entry has a point that the gateway has confirmed. If that point is missing later, the store
//! has been replaced, and the journal is void.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use serde::{Deserialize, Serialize};
use tidegate_influx::import::document::PointImport;

/// How much of a series the gateway has.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct SeriesProgress {
    pub(super) last_ns: i64,
    pub(super) value_count: u64,
}

/// One line of the file, or the sum of all.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct JournalEntry {
    /// By the name of the series.
    pub(super) series: BTreeMap<String, SeriesProgress>,
    pub(super) confirmed_point: Option<PointImport>,
}

pub(super) struct Journal {
    path: PathBuf,
}

impl Journal {
    /// `identity` must differ between runs that import different points.
    pub(super) fn new(dir: &Path, identity: &impl Hash) -> Self {
        let mut hasher = DefaultHasher::new();
        identity.hash(&mut hasher);
        Self { path: dir.join(format!("influx-import-{:016x}.jsonl", hasher.finish())) }
    }

    /// Reads up to the first line that is incomplete.
    pub(super) fn read(&self) -> JournalEntry {
        let mut sum = JournalEntry::default();
        let lines = File::open(&self.path).into_iter().flat_map(|file| BufReader::new(file).lines());
        for entry in lines.map_while(|line| serde_json::from_str::<JournalEntry>(&line.ok()?).ok()) {
            sum.series.extend(entry.series);
            sum.confirmed_point = entry.confirmed_point.or(sum.confirmed_point);
        }
        sum
    }

    pub(super) fn append(&self, entry: &JournalEntry) -> anyhow::Result<()> {
        let line = serde_json::to_string(entry)? + "\n";
        let file = File::options().create(true).append(true).mode(0o600).open(&self.path);
        let written = file.and_then(|mut file| file.write_all(line.as_bytes()));
        written.with_context(|| format!("cannot write {}; change --work-dir", self.path.display()))
    }

    pub(super) fn delete(&self) -> anyhow::Result<()> {
        if !self.path.exists() {
            return Ok(());
        }
        fs::remove_file(&self.path).with_context(|| format!("cannot delete {}", self.path.display()))
    }
}
