//! The tables that plugins see, in a gateway and without one.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;
use tidegate_base::config::Profile;
use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::message::Tenant;
use tidegate_plugin::{MemoryBudget, TableDirectory};

use super::limits::{TableLimits, TableUsage, check_name};
use super::options::TableOptions;
use super::reader::read_table;
use super::table::{LookupTable, quote};

/// A table of a gateway.
pub struct StoredTable {
    /// The name by which plugins know it.
    pub name: String,
    /// The options of the upload.
    pub options: TableOptions,
    /// SHA-256 of the file, hex.
    pub digest: String,
    /// The user who uploaded it.
    pub author: String,
    /// Upload time in ms since the epoch.
    pub uploaded_ms: i64,
    /// `None` if the stored file is damaged. Such a table can still be listed, replaced and deleted.
    pub content: Option<LookupTable>,
}

impl StoredTable {
    /// What counts towards the limits, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.content.as_ref().map_or(0, LookupTable::size)
    }

    /// Whether uploading the file with this digest and these options would change nothing.
    #[must_use]
    pub fn is_from(&self, digest: &str, options: &TableOptions) -> bool {
        self.content.is_some() && self.digest == digest && self.options == *options
    }

    /// The row with this key, as a JSON object.
    ///
    /// # Errors
    /// If the table is damaged.
    pub fn row(&self, key: &str) -> Result<Option<String>, String> {
        let Self { name, content, .. } = self;
        let damaged = || format!("the table '{name}' is damaged; replace it with `tidegate table upload {name} FILE`");
        Ok(content.as_ref().ok_or_else(damaged)?.get(key))
    }
}

/// The tables of all tenants. It is separate from the registry, so that the plugins do not keep the writer alive.
#[derive(Default)]
pub struct LoadedTables {
    by_tenant: RwLock<TablesByTenant>,
    pub(super) budget: MemoryBudget,
}

type TablesByTenant = FastHashMap<Tenant, BTreeMap<String, Arc<StoredTable>>>;

impl LoadedTables {
    pub(super) fn new(budget: MemoryBudget) -> Self {
        Self { by_tenant: RwLock::default(), budget }
    }

    /// The table with this name.
    pub fn get(&self, tenant: &Tenant, name: &str) -> Option<Arc<StoredTable>> {
        self.by_tenant.read().get(tenant)?.get(name).cloned()
    }

    /// The tables of a tenant, sorted by name.
    pub fn list(&self, tenant: &Tenant) -> Vec<Arc<StoredTable>> {
        self.by_tenant.read().get(tenant).map(|tables| tables.values().cloned().collect()).unwrap_or_default()
    }

    pub(super) fn insert(&self, tenant: &Tenant, table: Arc<StoredTable>) {
        self.change(|tables| drop(tables.entry(tenant.clone()).or_default().insert(table.name.clone(), table)));
    }

    pub(super) fn remove(&self, tenant: &Tenant, name: &str) {
        self.change(|tables| drop(tables.get_mut(tenant).and_then(|tables| tables.remove(name))));
    }

    pub(super) fn remove_tenant(&self, tenant: &Tenant) {
        self.change(|tables| drop(tables.remove(tenant)));
    }

    /// Changes the tables, and counts them towards the budget of plugins. The registry makes one change at a time.
    fn change(&self, edit: impl FnOnce(&mut TablesByTenant)) {
        edit(&mut self.by_tenant.write());
        let bytes = self.by_tenant.read().values().flat_map(BTreeMap::values).map(|table| table.size()).sum();
        self.budget.set_table_bytes(bytes);
    }

    /// The usage after the tenant has uploaded tables with these names and sizes.
    pub(super) fn usage_with(&self, tenant: &Tenant, uploads: &BTreeMap<String, usize>) -> TableUsage {
        let upload_bytes: usize = uploads.values().sum();
        let mut usage =
            TableUsage { tenant_tables: uploads.len(), tenant_bytes: upload_bytes, total_bytes: upload_bytes };
        for (owner, tables) in self.by_tenant.read().iter() {
            for table in tables.values() {
                if owner != tenant {
                    usage.total_bytes += table.size();
                } else if !uploads.contains_key(&table.name) {
                    usage.tenant_tables += 1;
                    usage.tenant_bytes += table.size();
                    usage.total_bytes += table.size();
                }
            }
        }
        usage
    }
}

impl TableDirectory for LoadedTables {
    fn lookup(&self, tenant: &Tenant, table: &str, key: &str) -> Result<Option<String>, String> {
        let missing =
            || format!("there is no table {}; create it with `tidegate table upload NAME FILE`", quote(table));
        self.get(tenant, table).ok_or_else(missing)?.row(key)
    }
}

/// Tables for running a plugin without a gateway. All tenants see the same ones.
#[derive(Default)]
pub struct LocalTables(BTreeMap<String, LookupTable>);

impl LocalTables {
    /// Adds or replaces a table, and returns its warnings. The format is detected from the content.
    ///
    /// # Errors
    /// If a gateway with the standard profile would refuse the name or the file.
    pub fn insert(&mut self, name: &str, file: &[u8], options: &TableOptions) -> Result<Vec<String>, String> {
        check_name(name).map_err(|error| format!("the name of a table {}", error.reason))?;
        let table = read_table(file, options, TableLimits::for_profile(Profile::Standard).table_bytes)?;
        let warnings = table.warnings().to_vec();
        self.0.insert(name.to_owned(), table);
        Ok(warnings)
    }
}

impl TableDirectory for LocalTables {
    fn lookup(&self, _tenant: &Tenant, table: &str, key: &str) -> Result<Option<String>, String> {
        let missing = || format!("there is no table {}; add it with --table NAME=FILE", quote(table));
        Ok(self.0.get(table).ok_or_else(missing)?.get(key))
    }
}
