//! Determines the schema version of the damaged database and the root pages of its tables.
//!
//! Only names and root pages are taken from the damaged file. The definitions come from the migrations, and the new
//! database gets the same version as the old one, so that the next start upgrades it as usual.

use std::collections::{BTreeSet, HashMap};
use std::path::Path;

use rusqlite::Connection;
use rusqlite::types::{Type, Value};
use sqlx::migrate::Migrator;
use sqlx::sqlite::{SqliteAutoVacuum, SqliteSynchronous};
use sqlx::{ConnectOptions as _, Connection as _};

use super::page_usage::PageUsage;
use super::pages::PageReader;
use super::scan::{DamagedFile, RecordLayout, TreeSpec};
use crate::migrations::MIGRATIONS;
use crate::{PAGE_BYTES, StoreError, connect_options};

pub(super) const MIGRATIONS_TABLE: &str = "_sqlx_migrations";

pub(super) struct RecoveredSchema {
    /// The newest migration that was applied.
    pub(super) version: i64,
    /// The root page of each table and index whose entry is readable.
    pub(super) roots: HashMap<String, u32>,
    /// How many columns each table had when it was created.
    pub(super) original_columns: HashMap<String, usize>,
}

impl RecoveredSchema {
    /// The schema of this version, without any table to copy.
    pub(super) fn newest() -> Self {
        let version = MIGRATIONS.iter().map(|migration| migration.version).max().unwrap_or_default();
        Self { version, roots: HashMap::new(), original_columns: HashMap::new() }
    }

    pub(super) fn read(pages: &PageReader, page_usage: &PageUsage) -> Result<Self, StoreError> {
        use Type::{Blob, Integer, Text};
        let source = DamagedFile { pages, page_usage, known_roots: &BTreeSet::new(), last_root: 1 };
        let tree = |root, types: &[Type]| TreeSpec {
            root,
            layout: RecordLayout::new(true, types),
            recognizes: |values| !values[..4].contains(&Value::Null),
            grants_access: false,
        };
        let (mut names, mut roots) = (BTreeSet::new(), HashMap::new());
        let (scan_counts, _) =
            source.scan(&[tree(Some(1), &[Text, Text, Text, Integer, Text])], &mut |_, record| {
                if let [_, Value::Text(name), _, Value::Integer(root), _] = &record.values[..] {
                    names.insert(name.clone());
                    if let Ok(root @ 2..) = u32::try_from(*root) {
                        roots.entry(name.clone()).or_insert(root);
                    }
                }
                Ok(true)
            })?;
        names.retain(|name| is_from_migration(name));

        let newest = Self::newest().version;
        let applied = tree(roots.get(MIGRATIONS_TABLE).copied(), &[Integer, Text, Text, Integer, Blob, Integer]);
        let mut recorded = None;
        let (applied, _) = source.scan(&[applied], &mut |_, record| {
            let [Value::Integer(version), _, _, _, Value::Blob(checksum), _] = &record.values[..] else {
                return Ok(false);
            };
            let migration = MIGRATIONS.iter().find(|migration| *migration.checksum == **checksum);
            let version = migration.map(|migration| migration.version).or((*version > newest).then_some(*version));
            recorded = recorded.max(version);
            Ok(version.is_some())
        })?;

        let history = SchemaHistory::replay()?;
        let is_known = |name: &String| history.names.iter().any(|(_, names)| names.contains(name));
        if !names.is_empty() && !names.iter().any(is_known) {
            return Err(StoreError::Foreign);
        }
        let version = match recorded {
            Some(version) if version > newest => return Err(StoreError::Newer),
            Some(version) if !applied[0].has_losses() => version,
            _ if !names.iter().all(is_known) => return Err(StoreError::Newer),
            _ => {
                let is_complete = !scan_counts[0].has_losses();
                let matches = |version_names: &BTreeSet<String>| {
                    if is_complete { *version_names == names } else { version_names.is_superset(&names) }
                };
                history
                    .names
                    .iter()
                    .rfind(|(_, version_names)| matches(version_names))
                    .map_or(newest, |(version, _)| *version)
            }
        };
        Ok(Self { version, roots, original_columns: history.original_columns })
    }

    /// Creates this schema in an empty file.
    pub(super) async fn create_in(&self, file: &Path) -> Result<(), StoreError> {
        let options = connect_options(file).page_size(PAGE_BYTES as u32).auto_vacuum(SqliteAutoVacuum::Incremental);
        let mut connection = options.synchronous(SqliteSynchronous::Off).connect().await?;
        let migrations = MIGRATIONS.iter().filter(|migration| migration.version <= self.version).cloned().collect();
        let migrated = Migrator::with_migrations(migrations).run(&mut connection).await;
        connection.close().await?;
        migrated.map_err(|error| StoreError::Database(error.into()))
    }
}

/// The schema after each migration.
struct SchemaHistory {
    /// The names of all tables, indexes, views and triggers in each version.
    names: Vec<(i64, BTreeSet<String>)>,
    original_columns: HashMap<String, usize>,
}

impl SchemaHistory {
    fn replay() -> rusqlite::Result<Self> {
        let database = Connection::open_in_memory()?;
        let mut history = Self { names: Vec::new(), original_columns: HashMap::new() };
        for migration in MIGRATIONS.iter() {
            database.execute_batch(migration.sql.as_str())?;
            let mut entries = database.prepare(
                "SELECT name, iif(type = 'table', (SELECT count(*) FROM pragma_table_info(entry.name)), 0)
                 FROM sqlite_schema AS entry",
            )?;
            let mut names = BTreeSet::new();
            for entry in entries.query_map([], |row| Ok((row.get::<_, String>(0)?, row.get::<_, u16>(1)?)))? {
                let (name, columns) = entry?;
                history.original_columns.entry(name.clone()).or_insert(columns.into());
                names.insert(name);
            }
            names.retain(|name| is_from_migration(name));
            history.names.push((migration.version, names));
        }
        Ok(history)
    }
}

fn is_from_migration(name: &str) -> bool {
    !name.starts_with("sqlite_") && name != MIGRATIONS_TABLE
}
