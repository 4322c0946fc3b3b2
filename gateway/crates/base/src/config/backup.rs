//! The section `backup`.

use std::path::PathBuf;

use jiff::civil::Time;

use super::allowed_values::parse_time_of_day;
use crate::settings;

settings! {
    /// See [Daily backups](backups.md#daily-backups).
    pub struct BackupConfig as "backup" {
        /// The existing directory that gets a complete backup every day. Choose one on another disk. Without it, the
        /// gateway only [copies its setup](backups.md#copies-of-the-setup) within the data directory.
        pub directory: Option<PathBuf> = None, Path;
        /// When the backup starts, in the site's time zone.
        pub time: String = "03:30".to_owned(), TimeOfDay;
        /// How many backups are kept. 0 turns them off.
        pub keep: usize = 7, Number(0..=1_000);
        /// Whether the backups in `backup.directory` include the history of values.
        pub history: bool = true, Flag;
        /// The public key that backups are [encrypted](backups.md#encryption) to, which starts with `age1`.
        pub recipient: Option<String> = None, Text;
    }
}

impl BackupConfig {
    /// The parsed value of `backup.time`.
    #[must_use]
    pub fn time_of_day(&self) -> Time {
        parse_time_of_day(&self.time).unwrap_or_default()
    }
}
