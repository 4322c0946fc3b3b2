//! Stores and deletes tables, and keeps those in memory in step with the database.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde_json::json;
use sqlx::SqlitePool;
use tidegate_base::digest::sha256_hex;
use tidegate_base::json::InvalidInput;
use tidegate_base::message::Tenant;
use tidegate_plugin::MemoryBudget;
use tidegate_store::{Statement, StoreError, Value};

use super::directory::{LoadedTables, StoredTable};
use super::kept::{keep_statements, release_statement};
use super::limits::{TableLimits, check_name};
use super::options::TableOptions;
use super::reader::{read_stored_table, read_table};
use super::route_use::may_read_table;
use super::table::LookupTable;
use crate::audit::{self, View};
use crate::routing_table::SubscriptionRoute;
use crate::writer::Change;

/// A stored table is loaded even if the limit has been lowered since its upload.
const MAX_STORED_BYTES: usize = 1 << 30;

/// A request to create or replace a table.
pub struct TableUpload {
    /// The table's name.
    pub name: String,
    /// How to read the file.
    pub options: TableOptions,
    /// The user who uploads the table.
    pub author: String,
    /// CSV or JSON.
    pub file: Bytes,
}

/// Changes of a tenant's tables that take effect together.
#[derive(Default)]
pub struct TableEdit {
    /// The tables to create or replace.
    pub uploads: Vec<TableUpload>,
    /// The names of the tables to delete.
    pub deletions: Vec<String>,
}

/// A [`TableEdit`] that only has to be committed and activated.
pub struct PreparedTables<'a> {
    loaded: &'a Arc<LoadedTables>,
    tenant: Tenant,
    uploads: Vec<(Arc<StoredTable>, Bytes)>,
    deletions: Vec<String>,
    /// The replaced and deleted tables that subscriptions keep, each with their ids.
    kept: Vec<(Arc<StoredTable>, Vec<u64>)>,
    /// The subscriptions that return to the current tables.
    released: Vec<u64>,
    _change_guard: Option<tokio::sync::MutexGuard<'a, ()>>,
}

impl PreparedTables<'_> {
    /// Lets these routes go on with the present version of each table that changes.
    pub fn keep_for(&mut self, routes: &[Arc<SubscriptionRoute>]) {
        let names = self.uploads.iter().map(|(table, _)| &table.name).chain(&self.deletions);
        for table in names.filter_map(|name| self.loaded.get(&self.tenant, name)) {
            let readers = new_keepers(self.loaded, routes, &table.name);
            if !readers.is_empty() {
                self.kept.push((table, readers));
            }
        }
    }

    /// Lets these subscriptions read the current tables, in place of those that they have kept.
    pub fn release(&mut self, readers: &[u64]) {
        self.released.extend(readers);
    }

    /// Returns the rows for the task's next commit, and describes them to the audit log.
    #[must_use]
    pub fn audit_and_build_rows(&self) -> Change {
        let tenant = &self.tenant;
        let stored_view = |name: &str| self.loaded.get(tenant, name).as_deref().map(audit_view);
        // A copy adds no data, because the same commit removes its original.
        let copies = self.kept.iter().flat_map(|(table, readers)| keep_statements(tenant, &table.name, readers));
        let releases = self.released.iter().copied().map(release_statement);
        let mut change = Change::default();
        change.join_rows(Change::deleting_rows(copies.chain(releases).collect()));
        for name in &self.deletions {
            audit::change("table", name, || (stored_view(name), None));
            let sql = "DELETE FROM lookup_table WHERE tenant = ? AND name = ?";
            let values = vec![Value::Text(tenant.to_string()), Value::Text(name.clone())];
            change.join_rows(Change::deleting_rows(vec![Statement { sql, values }]));
        }
        for (table, file) in &self.uploads {
            audit::change("table", &table.name, || (stored_view(&table.name), Some(audit_view(table))));
            change.join_rows(Change::writing_rows(vec![insert_statement(tenant, table, file.clone())]));
        }
        change
    }

    /// Returns the function that shows the tables to plugins. Call it after the commit, and before this is dropped.
    pub fn activation(&self) -> impl FnOnce() + Send + use<> {
        let loaded = Arc::clone(self.loaded);
        let tenant = self.tenant.clone();
        let uploads: Vec<_> = self.uploads.iter().map(|(table, _)| table.clone()).collect();
        let deletions = self.deletions.clone();
        let kept = self.kept.clone();
        let released = self.released.clone();
        // In this order, a replay that runs meanwhile never sees a table of the wrong site file.
        move || {
            for (table, readers) in kept {
                loaded.keep(&tenant, &table, &readers);
            }
            for table in uploads {
                loaded.insert(&tenant, table);
            }
            for name in deletions {
                loaded.remove(&tenant, &name);
            }
            for reader in released {
                loaded.release(&tenant, reader);
            }
        }
    }
}

/// The ids of those routes that read the current version of a table, and so have to keep it when it changes.
fn new_keepers(loaded: &LoadedTables, routes: &[Arc<SubscriptionRoute>], name: &str) -> Vec<u64> {
    let reads_current = |route: &&Arc<SubscriptionRoute>| {
        may_read_table(route, name) && !loaded.kept_by(&route.topic.tenant, route.id).iter().any(|kept| kept == name)
    };
    routes.iter().filter(reads_current).map(|route| route.id).collect()
}

/// Why a table could not be stored.
#[derive(Debug, thiserror::Error)]
pub enum TableError {
    /// The upload is invalid or exceeds a limit.
    #[error(transparent)]
    Invalid(#[from] InvalidInput),
    /// The database could not be read.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The tenant, name, digest, author, upload time and file, and then the options.
type TableRow = (String, String, String, String, i64, Vec<u8>, Option<String>, Option<String>, Option<String>, bool);

/// The lookup tables of all tenants.
pub struct TableRegistry {
    readers: SqlitePool,
    limits: TableLimits,
    loaded: Arc<LoadedTables>,
    /// Shared by all tenants, because one limit applies to their sum, and reading a file takes much memory.
    change_lock: tokio::sync::Mutex<()>,
}

impl TableRegistry {
    /// Reads all stored tables into memory.
    ///
    /// # Errors
    /// Fails if the database cannot be read. A damaged file only affects its own table.
    pub async fn load(readers: SqlitePool, limits: TableLimits, budget: MemoryBudget) -> Result<Self, StoreError> {
        let loaded = Arc::new(LoadedTables::new(budget));
        let sql = "SELECT tenant, name, digest, author, uploaded, file, key_column, encoding, decimal_mark, legacy
                   FROM lookup_table WHERE rowid = ?";
        // One query for all rows would read the next files ahead, and keep them in memory at the same time.
        let ids: Vec<i64> = sqlx::query_scalar("SELECT rowid FROM lookup_table").fetch_all(&readers).await?;
        for id in ids {
            let row: TableRow = sqlx::query_as(sql).bind(id).fetch_one(&readers).await?;
            let (tenant, table) = read_stored(row);
            loaded.insert(&tenant, Arc::new(table));
        }
        let sql = "SELECT tenant, name, digest, author, uploaded, file, key_column, encoding, decimal_mark, legacy
                   FROM kept_table WHERE id = ?";
        // The recovery of a damaged database can have lost a table or a subscription.
        let all_keepers = "SELECT kept_table, subscription FROM kept_table_reader
                           WHERE kept_table IN (SELECT id FROM kept_table)
                             AND subscription IN (SELECT id FROM subscription)
                           ORDER BY kept_table";
        let all_keepers: Vec<(i64, i64)> = sqlx::query_as(all_keepers).fetch_all(&readers).await?;
        for keepers in all_keepers.chunk_by(|keeper, next| keeper.0 == next.0) {
            let row: TableRow = sqlx::query_as(sql).bind(keepers[0].0).fetch_one(&readers).await?;
            let (tenant, table) = read_stored(row);
            let ids: Vec<u64> = keepers.iter().map(|(_, subscription)| subscription.cast_unsigned()).collect();
            loaded.keep(&tenant, &Arc::new(table), &ids);
        }
        Ok(Self { readers, limits, loaded, change_lock: tokio::sync::Mutex::default() })
    }

    /// The tables in memory, which are also the plugins' directory.
    #[must_use]
    pub fn loaded(&self) -> &Arc<LoadedTables> {
        &self.loaded
    }

    /// The limits on the size of tables.
    #[must_use]
    pub fn limits(&self) -> TableLimits {
        self.limits
    }

    /// Reads and checks the uploads. Until the result is dropped, no table of any tenant can change.
    ///
    /// # Errors
    /// Fails if an upload is invalid, or a limit is reached.
    pub async fn prepare(
        &self,
        tenant: &Tenant,
        TableEdit { uploads, deletions }: TableEdit,
        now_ms: i64,
    ) -> Result<PreparedTables<'_>, TableError> {
        let mut prepared = PreparedTables {
            loaded: &self.loaded,
            tenant: tenant.clone(),
            uploads: Vec::new(),
            deletions,
            kept: Vec::new(),
            released: Vec::new(),
            _change_guard: None,
        };
        if uploads.is_empty() && prepared.deletions.is_empty() {
            return Ok(prepared);
        }
        let change_guard = self.change_lock.lock().await;
        self.require_tenant(tenant).await?;
        prepared.deletions.retain(|name| self.loaded.get(tenant, name).is_some());
        let mut sizes = BTreeMap::new();
        for upload in uploads {
            check_name(&upload.name)?;
            let (content, digest) = self.read(&upload).await.map_err(unusable_error)?;
            let TableUpload { name, options, author, file } = upload;
            sizes.insert(name.clone(), content.size());
            self.check_capacity(tenant, &sizes, &[]).map_err(unusable_error)?;
            // A job that uploads the same file every hour should not wear the disk.
            if self.loaded.get(tenant, &name).is_some_and(|previous| previous.is_from(&digest, &options)) {
                continue;
            }
            let table = StoredTable { name, options, digest, author, uploaded_ms: now_ms, content: Some(content) };
            prepared.uploads.push((Arc::new(table), file));
        }
        Ok(PreparedTables { _change_guard: Some(change_guard), ..prepared })
    }

    /// Reads the file of an upload without storing it, and returns the size and the warnings that the table would have.
    ///
    /// # Errors
    /// Says what is wrong with the file.
    pub async fn measure(&self, upload: &TableUpload) -> Result<(usize, Vec<String>), String> {
        let _guard = self.change_lock.lock().await;
        let (content, _) = self.read(upload).await?;
        Ok((content.size(), content.warnings().to_vec()))
    }

    /// Checks that the tenant can upload tables with these names and sizes, while the routes in `keepers` keep the
    /// present versions. Those count towards the budget of plugins, but not towards the limits of tables.
    ///
    /// # Errors
    /// Names the limit that they would exceed.
    pub fn check_capacity(
        &self,
        tenant: &Tenant,
        uploads: &BTreeMap<String, usize>,
        keepers: &[Arc<SubscriptionRoute>],
    ) -> Result<(), String> {
        let before = self.loaded.usage_with(tenant, &BTreeMap::new());
        let after = self.loaded.usage_with(tenant, uploads);
        self.limits.check(before, after)?;
        let kept = uploads.keys().filter(|name| !new_keepers(&self.loaded, keepers, name).is_empty());
        let kept_bytes: usize = kept.filter_map(|name| self.loaded.get(tenant, name)).map(|table| table.size()).sum();
        let freed_bytes = before.total_bytes + self.loaded.returning_bytes(tenant, uploads);
        let growth = (after.total_bytes + kept_bytes).saturating_sub(freed_bytes);
        self.loaded.budget.check_free(growth, tenant).map_err(|refusal| refusal.to_string())
    }

    /// The file of a table, as it was uploaded.
    ///
    /// # Errors
    /// Fails if the database cannot be read.
    pub async fn file(&self, tenant: &Tenant, name: &str) -> Result<Option<Vec<u8>>, StoreError> {
        let query = sqlx::query_scalar("SELECT file FROM lookup_table WHERE tenant = ? AND name = ?");
        let file: Option<Vec<u8>> = query.bind(tenant.as_str()).bind(name).fetch_optional(&self.readers).await?;
        Ok(file)
    }

    /// Forgets the tables of a removed tenant. A trigger has deleted their rows.
    pub async fn remove_tenant(&self, tenant: &Tenant) {
        let _guard = self.change_lock.lock().await;
        self.loaded.remove_tenant(tenant);
    }

    /// A request can outlast its tenant, whose table nobody could then remove from memory.
    async fn require_tenant(&self, tenant: &Tenant) -> Result<(), TableError> {
        let query = sqlx::query_scalar("SELECT EXISTS (SELECT 1 FROM tenant WHERE name = ? AND removed IS NULL)");
        let exists: bool = query.bind(tenant.as_str()).fetch_one(&self.readers).await.map_err(StoreError::from)?;
        if exists { Ok(()) } else { Err(InvalidInput::new("", "The tenant has been removed.").into()) }
    }

    /// Returns the table, and the digest of its file.
    async fn read(&self, upload: &TableUpload) -> Result<(LookupTable, String), String> {
        let file = upload.file.clone();
        let options = upload.options.clone();
        let max_bytes = self.limits.table_bytes;
        let reading = tokio::task::spawn_blocking(move || {
            read_table(&file, &options, max_bytes).map(|table| (table, sha256_hex(&file)))
        });
        reading.await.map_err(|_| "reading the file was interrupted; try again".to_owned())?
    }
}

fn read_stored(row: TableRow) -> (Tenant, StoredTable) {
    let (tenant, name, digest, author, uploaded_ms, file, key, encoding, decimal_mark, is_legacy) = row;
    let options = TableOptions::parse([key, encoding, decimal_mark]).map(|parsed| TableOptions { is_legacy, ..parsed });
    let content = match &options {
        Ok(options) if sha256_hex(&file) == digest => read_stored_table(&file, options, MAX_STORED_BYTES),
        Ok(_) => Err("the file does not match its digest".to_owned()),
        Err(error) => Err(error.to_string()),
    };
    let options = options.unwrap_or_default();
    if let Err(reason) = &content {
        tracing::warn!(%tenant, table = %name, %reason, "a lookup table is damaged; upload it again");
    }
    let table = StoredTable { name, options, digest, author, uploaded_ms, content: content.ok() };
    (Tenant::from(tenant.as_str()), table)
}

fn unusable_error(reason: impl std::fmt::Display) -> InvalidInput {
    InvalidInput::new("", format!("The table was not stored: {reason}"))
}

/// The audit log shows no rows, because its readers may not read tables.
fn audit_view(table: &StoredTable) -> View {
    let rows = table.content.as_ref().map(LookupTable::row_count);
    let mut view = table.options.to_fields();
    view.insert("digest".to_owned(), json!(table.digest));
    view.insert("rows".to_owned(), json!(rows));
    View::public(view.into())
}

/// The statement inserts nothing if the tenant has been removed in the meantime.
fn insert_statement(tenant: &Tenant, table: &StoredTable, file: Bytes) -> Statement {
    let [key, encoding, decimal_mark] =
        table.options.values().map(|value| value.map_or(Value::Null, |text| Value::Text(text.to_owned())));
    Statement {
        sql: "INSERT OR REPLACE INTO lookup_table(
                tenant, name, key_column, encoding, decimal_mark, legacy, digest, author, uploaded, file)
              SELECT name, ?, ?, ?, ?, ?, ?, ?, ?, ? FROM tenant WHERE name = ? AND removed IS NULL",
        values: vec![
            Value::Text(table.name.clone()),
            key,
            encoding,
            decimal_mark,
            Value::Int(table.options.is_legacy.into()),
            Value::Text(table.digest.clone()),
            Value::Text(table.author.clone()),
            Value::Int(table.uploaded_ms),
            Value::Blob(file),
            Value::Text(tenant.to_string()),
        ],
    }
}
