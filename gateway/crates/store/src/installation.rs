//! The record of what the gateway last ran with, besides its database: settings, and files to copy. It is part of every
//! backup, so that a restore on another machine can be completed and checked.

use std::collections::BTreeMap;
use std::path::Path;

use sqlx::{ConnectOptions as _, Connection as _, SqliteExecutor, SqlitePool};

use super::{Statement, StoreError, Value, connect_options};

/// Every backup has this row. Its value becomes the time of the first start from that backup.
pub(super) const MARK_AS_BACKUP: &str = "INSERT OR REPLACE INTO meta(k, v) VALUES ('restored', 0)";
const SETTING: &str = "setting";
const FILE: &str = "file";

/// The settings and files of a gateway.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Installation {
    /// The keys that differ from their defaults, with their values as in a configuration file. Secrets are redacted.
    pub settings: BTreeMap<String, String>,
    /// Absolute paths, by purpose.
    pub files: BTreeMap<String, String>,
}

impl Installation {
    /// Reads the record of an open database.
    pub async fn load(store: impl SqliteExecutor<'_>) -> Result<Self, StoreError> {
        let rows: Vec<(String, String, String)> =
            sqlx::query_as("SELECT kind, name, value FROM installation").fetch_all(store).await?;
        let mut installation = Self::default();
        for (kind, name, value) in rows {
            let entries = if kind == SETTING { &mut installation.settings } else { &mut installation.files };
            entries.insert(name, value);
        }
        Ok(installation)
    }

    /// Reads the record of a backup. Fails for the backup of an earlier version, which has none.
    pub async fn of_backup(file: &Path) -> Result<Self, StoreError> {
        let mut connection = connect_options(file).read_only(true).immutable(true).connect().await?;
        let installation = Self::load(&mut connection).await;
        connection.close().await?;
        installation
    }

    /// If the database is a restored backup whose settings are still being checked: the time of its first start, or 0
    /// if this is that start.
    pub async fn restored_ms(store: &SqlitePool) -> Result<Option<i64>, StoreError> {
        Ok(sqlx::query_scalar("SELECT v FROM meta WHERE k = 'restored'").fetch_optional(store).await?)
    }

    /// The statements that replace the record, and the value of [`Installation::restored_ms`].
    #[must_use]
    pub fn statements(&self, restored_ms: Option<i64>) -> Vec<Statement> {
        let mut statements = vec![
            Statement { sql: "DELETE FROM installation", values: Vec::new() },
            Statement { sql: "DELETE FROM meta WHERE k = 'restored'", values: Vec::new() },
        ];
        if let Some(ms) = restored_ms {
            statements
                .push(Statement { sql: "INSERT INTO meta(k, v) VALUES ('restored', ?)", values: vec![Value::Int(ms)] });
        }
        for (kind, entries) in [(SETTING, &self.settings), (FILE, &self.files)] {
            for (name, value) in entries {
                let values = [kind, name.as_str(), value.as_str()].map(|text| Value::Text(text.to_owned())).into();
                statements
                    .push(Statement { sql: "INSERT INTO installation(kind, name, value) VALUES (?, ?, ?)", values });
            }
        }
        statements
    }
}
