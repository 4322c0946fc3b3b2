//! Records the gateway's settings and files at each start, and reports the settings that a restored gateway lacks.
//!
//! A start never takes settings from the database, because the new machine may need other addresses and paths. The exception is
//! how long data is kept: with the default, the first start would delete most of the history that was just restored.

use std::collections::BTreeMap;
use std::path::Path;

use sqlx::SqlitePool;
use tidegate_backup::{CONFIG_FILE, KEYS, SITE_FILE, VARIABLES_FILE};
use tidegate_base::clock::Clock;
use tidegate_base::config::Config;
use tidegate_base::process::data_dir::KEYS_DIR;
use tidegate_base::time::timestamps;
use tidegate_core::retention_period::{DEFAULT_DAYS, GUARANTEED_DAYS, RETENTION_KEY};
use tidegate_engine::audit::{self, View};
use tidegate_engine::writer::Writer;
use tidegate_store::{Installation, StoreError};

/// After this time, a setting that is still missing counts as dropped on purpose.
const REPORT_MS: i64 = 7 * 86_400_000;

/// Describes the gateway that is starting. `given_files` are its configuration, its site file and the site's variables.
pub fn describe(config: &Config, data_dir: &Path, given_files: [Option<&Path>; 3]) -> Installation {
    let mut files = config.named_files();
    files.insert(KEYS.to_owned(), data_dir.join(KEYS_DIR));
    let purposes = [CONFIG_FILE, SITE_FILE, VARIABLES_FILE];
    for (purpose, file) in purposes.into_iter().zip(given_files) {
        if let Some(file) = file {
            files.insert(purpose.to_owned(), file.to_owned());
        }
    }
    let files = files.into_iter().map(|(purpose, path)| {
        let path = std::path::absolute(&path).unwrap_or(path);
        (purpose, path.display().to_string())
    });
    // A restored gateway may have another working directory.
    let mut config = config.clone();
    config.backup.directory = config.backup.directory.map(|path| std::path::absolute(&path).unwrap_or(path));
    Installation { settings: config.changed_settings(), files: files.collect() }
}

/// The comparison of this start with the record in the database.
pub struct RestoreCheck {
    /// The settings of the backup that have their default now.
    missing: BTreeMap<String, String>,
    /// The first start from the backup, if settings are missing.
    restored_ms: Option<i64>,
    /// The record to store, unless the database has it already.
    update: Option<Installation>,
    /// The settings of the previous start, if it has recorded them.
    previous: Option<BTreeMap<String, String>>,
}

impl RestoreCheck {
    /// Compares `current` with the stored record, and logs what is missing.
    pub async fn run(store: &SqlitePool, mut current: Installation, clock: &Clock) -> Result<Self, StoreError> {
        let stored = Installation::load(store).await?;
        let stored_marker = Installation::restored_ms(store).await?;
        let restored_ms = stored_marker.map(|ms| if ms == 0 { clock.now_ms() } else { ms });
        let mut missing = BTreeMap::new();
        if restored_ms.is_some_and(|ms| ms >= clock.expiry_cutoff_ms(REPORT_MS)) {
            missing.clone_from(&stored.settings);
            missing.retain(|key, _| !current.settings.contains_key(key));
        }
        let restored_ms = restored_ms.filter(|_| !missing.is_empty());
        // The next start, and the next backup, must still know what is missing.
        current.settings.extend(missing.clone());
        let update = (current != stored || restored_ms != stored_marker).then_some(current);
        let previous = (!stored.files.is_empty()).then_some(stored.settings);
        let check = Self { missing, previous, restored_ms, update };
        if let Some(problem) = check.problem(clock) {
            tracing::warn!("{problem}");
        }
        Ok(check)
    }

    /// Raises the retention times of `config` to those of the backup, where their settings are missing.
    pub fn keep_restored_data(&self, config: &mut Config) {
        let recorded = |key: &str| self.missing.get(key).and_then(|value| value.parse::<u64>().ok());
        if let Some(days) = recorded(RETENTION_KEY).filter(|days| *days > GUARANTEED_DAYS) {
            config.retention.measurements_days = Some(days);
        }
        if recorded("store.max_bytes").is_some_and(|bytes| bytes > config.store.max_bytes) {
            // The store only seems to be low on space. Unlike the default, a configured time is not cut short.
            config.retention.measurements_days.get_or_insert(DEFAULT_DAYS);
        }
        config.retention.events_days = recorded("retention.events_days").or(config.retention.events_days);
        config.retention.alarms_days = recorded("retention.alarms_days").or(config.retention.alarms_days);
        let limits = [
            ("retention.operations_days", &mut config.retention.operations_days),
            ("retention.audit_days", &mut config.retention.audit_days),
            ("retention.audit_bytes", &mut config.retention.audit_bytes),
            ("backlog.ttl_seconds", &mut config.backlog.ttl_seconds),
        ];
        for (key, limit) in limits {
            if let Some(recorded) = recorded(key) {
                *limit = recorded.max(*limit);
            }
        }
    }

    /// Stores the record of this start. A failure does not stop the gateway, and the next start tries again.
    pub async fn store(&self, writer: &Writer) {
        let Some(installation) = &self.update else { return };
        audit::change("configuration", "settings", || {
            (self.previous.as_ref().map(audit_view), Some(audit_view(&installation.settings)))
        });
        if let Err(error) = writer.commit_bookkeeping(installation.statements(self.restored_ms)).await {
            tracing::warn!(%error, "cannot record the settings for backups");
        }
    }

    /// Describes the missing settings, for the log and the status.
    pub fn problem(&self, clock: &Clock) -> Option<String> {
        let left_ms = self.restored_ms? - clock.expiry_cutoff_ms(REPORT_MS);
        let left = timestamps::format_duration(u64::try_from(left_ms).ok()? / 1_000);
        let settings: Vec<_> = self.missing.iter().map(|(key, value)| format!("{key} = {value}")).collect();
        Some(format!(
            "the database is from a backup of a gateway with settings that are missing here: {}; set those that you \
             still need, and restart; this warning, and the retention times of the backup, end in {left}",
            settings.join(", ")
        ))
    }
}

fn audit_view(settings: &BTreeMap<String, String>) -> View {
    let parse = |text| serde_json::from_str::<serde_json::Value>(text).unwrap_or_default();
    View::public(settings.iter().map(|(key, text)| (key, parse(text))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restored_history_does_not_give_way_because_of_a_missing_setting() {
        for (key, value, expected_days) in [
            (RETENTION_KEY, "365", Some(365)),
            (RETENTION_KEY, "30", None),
            ("store.max_bytes", "8000000000", Some(730)),
            ("store.max_bytes", "8000000", None),
        ] {
            let missing = [(key.to_owned(), value.to_owned())].into();
            let mut config = Config::default();
            RestoreCheck { missing, restored_ms: None, update: None, previous: None }.keep_restored_data(&mut config);
            assert_eq!(config.retention.measurements_days, expected_days, "{key} = {value}");
        }
    }
}
