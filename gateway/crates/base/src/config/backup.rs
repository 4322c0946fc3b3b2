//! The section `backup`.

use std::path::PathBuf;

use jiff::civil::Time;
use serde::{Deserialize, Serialize};

/// The `backup` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct BackupConfig {
    /// The existing directory that gets a complete backup every day. Choose one on another disk. Without it, the
    /// gateway only [copies its setup](backups.md#copies-of-the-setup) within the data directory.
    pub directory: Option<PathBuf>,
    /// When the backup starts, in the site's time zone.
    pub time: String,
    /// How many backups are kept. 0 turns them off.
    pub keep: usize,
    /// Whether the backups in `backup.directory` include the history of values.
    pub history: bool,
    /// The public key that backups are [encrypted](backups.md#encryption) to, which starts with `age1`.
    pub recipient: Option<String>,
}

impl BackupConfig {
    /// The parsed value of `backup.time`.
    #[must_use]
    pub fn time_of_day(&self) -> Time {
        parse_time_of_day(&self.time).unwrap_or_default()
    }
}

pub(super) fn parse_time_of_day(text: &str) -> Option<Time> {
    Time::strptime("%H:%M", text).ok()
}
