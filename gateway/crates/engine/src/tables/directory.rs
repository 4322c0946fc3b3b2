//! The tables that plugins see, in a gateway and without one.

use std::collections::{BTreeMap, HashSet};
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

type TablesByTenant = FastHashMap<Tenant, TenantTables>;
type TablesByName = BTreeMap<String, Arc<StoredTable>>;

#[derive(Default)]
struct TenantTables {
    current: TablesByName,
    /// The earlier versions that subscriptions read instead, by their ids. See `kept.rs`.
    kept: BTreeMap<u64, TablesByName>,
}

impl TenantTables {
    /// Returns a table that several subscriptions keep only once.
    fn distinct_kept(&self) -> impl Iterator<Item = &Arc<StoredTable>> {
        let mut seen = HashSet::new();
        self.kept.values().flat_map(BTreeMap::values).filter(move |table| seen.insert(Arc::as_ptr(table)))
    }

    fn bytes(&self) -> usize {
        self.current.values().chain(self.distinct_kept()).map(|table| table.size()).sum()
    }
}

impl LoadedTables {
    pub(super) fn new(budget: MemoryBudget) -> Self {
        Self { by_tenant: RwLock::default(), budget }
    }

    /// The table with this name.
    pub fn get(&self, tenant: &Tenant, name: &str) -> Option<Arc<StoredTable>> {
        self.by_tenant.read().get(tenant)?.current.get(name).cloned()
    }

    /// The tables of a tenant, sorted by name.
    pub fn list(&self, tenant: &Tenant) -> Vec<Arc<StoredTable>> {
        self.by_tenant.read().get(tenant).map(|tables| tables.current.values().cloned().collect()).unwrap_or_default()
    }

    /// The names of the tables of which a subscription reads an earlier version.
    pub fn kept_by(&self, tenant: &Tenant, reader: u64) -> Vec<String> {
        let by_tenant = self.by_tenant.read();
        let kept = by_tenant.get(tenant).and_then(|tables| tables.kept.get(&reader));
        kept.into_iter().flat_map(BTreeMap::keys).cloned().collect()
    }

    /// Frees the tables that a subscription has kept. Call this once their rows are deleted, as with the subscription.
    pub fn release(&self, tenant: &Tenant, reader: u64) {
        if !self.kept_by(tenant, reader).is_empty() {
            self.change(|tables| drop(tables.get_mut(tenant).and_then(|tables| tables.kept.remove(&reader))));
        }
    }

    pub(super) fn keep(&self, tenant: &Tenant, table: &Arc<StoredTable>, readers: &[u64]) {
        self.change(|tables| {
            let kept = &mut tables.entry(tenant.clone()).or_default().kept;
            for reader in readers {
                kept.entry(*reader).or_default().insert(table.name.clone(), table.clone());
            }
        });
    }

    pub(super) fn insert(&self, tenant: &Tenant, table: Arc<StoredTable>) {
        self.change(|tables| drop(tables.entry(tenant.clone()).or_default().current.insert(table.name.clone(), table)));
    }

    pub(super) fn remove(&self, tenant: &Tenant, name: &str) {
        self.change(|tables| drop(tables.get_mut(tenant).and_then(|tables| tables.current.remove(name))));
    }

    pub(super) fn remove_tenant(&self, tenant: &Tenant) {
        self.change(|tables| drop(tables.remove(tenant)));
    }

    /// Changes the tables, and counts them towards the budget of plugins.
    fn change(&self, edit: impl FnOnce(&mut TablesByTenant)) {
        // This lock excludes other changes until the budget has the new size, but not lookups.
        let mut by_tenant = self.by_tenant.upgradable_read();
        by_tenant.with_upgraded(edit);
        self.budget.set_table_bytes(by_tenant.values().map(TenantTables::bytes).sum());
    }

    /// The size of the kept tables to which uploads with these names and sizes return, as when a site goes back.
    pub(super) fn returning_bytes(&self, tenant: &Tenant, uploads: &BTreeMap<String, usize>) -> usize {
        let by_tenant = self.by_tenant.read();
        let kept = by_tenant.get(tenant).into_iter().flat_map(TenantTables::distinct_kept);
        kept.filter(|table| uploads.get(&table.name) == Some(&table.size())).map(|table| table.size()).sum()
    }

    /// The usage after the tenant has uploaded tables with these names and sizes.
    pub(super) fn usage_with(&self, tenant: &Tenant, uploads: &BTreeMap<String, usize>) -> TableUsage {
        let upload_bytes: usize = uploads.values().sum();
        let mut usage =
            TableUsage { tenant_tables: uploads.len(), tenant_bytes: upload_bytes, total_bytes: upload_bytes };
        for (owner, tables) in self.by_tenant.read().iter() {
            for table in tables.current.values() {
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
    fn lookup(&self, tenant: &Tenant, item: Option<u64>, table: &str, key: &str) -> Result<Option<String>, String> {
        let missing =
            || format!("there is no table {}; create it with `tidegate table upload NAME FILE`", quote(table));
        let found = self.by_tenant.read().get(tenant).and_then(|tables| {
            let kept = item.and_then(|item| tables.kept.get(&item)?.get(table));
            kept.or_else(|| tables.current.get(table)).cloned()
        });
        found.ok_or_else(missing)?.row(key)
    }

    fn items_with_kept_tables(&self, tenant: &Tenant) -> Vec<u64> {
        self.by_tenant.read().get(tenant).map(|tables| tables.kept.keys().copied().collect()).unwrap_or_default()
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
    fn lookup(&self, _tenant: &Tenant, _item: Option<u64>, table: &str, key: &str) -> Result<Option<String>, String> {
        let missing = || format!("there is no table {}; add it with --table NAME=FILE", quote(table));
        Ok(self.0.get(table).ok_or_else(missing)?.get(key))
    }
}
