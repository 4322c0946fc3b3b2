//! The current catalog of each tenant, and the changes to it.

use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::json;
use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::locks::KeyedLocks;
use tidegate_base::message::Tenant;
use tidegate_core::App;
use tidegate_core::devices::external_id_index::SERIES_ID_TYPE;
use tidegate_core::error::ApiError;
use tidegate_engine::audit;
use tidegate_influxql::DatabaseChange;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;

use super::additions::{Additions, CatalogLimits, check_name};
use super::model::Catalog;
use super::storage;
use crate::access::{WRITE_ROLES, may_create_series};
use crate::line_protocol::Line;
use crate::settings::InfluxConfig;

const MAX_DATABASES_PER_TENANT: usize = 200;

/// The catalogs of all tenants, each loaded at its first use. The futures that change one must run to completion.
pub(crate) struct Catalogs {
    app: Arc<App>,
    loaded: Mutex<FastHashMap<Tenant, LoadedCatalog>>,
    /// Held while a tenant's catalog is loaded or changed.
    locks: KeyedLocks<Tenant>,
}

struct LoadedCatalog {
    catalog: Arc<Catalog>,
    /// The revision of the inventory at which all of its devices were seen to exist.
    checked_revision: Option<u64>,
}

impl Catalogs {
    pub(crate) fn new(app: Arc<App>) -> Self {
        Self { app, loaded: Mutex::default(), locks: KeyedLocks::new() }
    }

    /// The tenant's catalog. It always has `influx.own_database`.
    pub(crate) async fn get(&self, tenant: &Tenant) -> Result<Arc<Catalog>, ApiError> {
        if let Some(catalog) = self.cached(tenant) {
            return Ok(catalog);
        }
        let _lock = self.locks.lock(tenant.clone()).await;
        self.get_locked(tenant).await
    }

    pub(crate) fn forget(&self, tenant: &Tenant) {
        self.loaded.lock().remove(tenant);
    }

    /// Creates a database, or changes the names of its retention policy. Call it in an audit scope.
    pub(crate) async fn change_database(&self, caller: &Caller, change: &DatabaseChange) -> Result<(), ApiError> {
        caller.principal.require_any(WRITE_ROLES)?;
        let tenant = &caller.principal.tenant;
        let name = &change.database;
        check_name("database", name).map_err(ApiError::unprocessable)?;
        let _lock = self.locks.lock(tenant.clone()).await;
        let mut catalog = self.get_locked(tenant).await?;
        let current = catalog.policy_names(name);
        let has_points = *name == self.app.config.section::<InfluxConfig>().own_database
            || catalog.databases.get(name).is_some_and(|measurements| !measurements.is_empty());
        let changed = change.apply(current.as_ref(), has_points).map_err(ApiError::unprocessable)?;
        let Some(names) = changed else { return Ok(()) };
        if has_points {
            // A collector must not be able to mix two policies, or to take away the name that other clients use.
            caller.require(Role::MeasurementAdmin)?;
        }
        if current.is_none() && catalog.databases.len() >= MAX_DATABASES_PER_TENANT {
            let message = format!("a tenant can have {MAX_DATABASES_PER_TENANT} databases; use an existing one");
            return Err(ApiError::unprocessable(message));
        }
        let action = if current.is_none() { "create" } else { "update" };
        audit::action(action, "database", name, || json!({"retentionPolicyNames": names.as_slice()}));
        self.app.writer.commit_rows(vec![storage::save_database(tenant, name, &names)]).await?;
        Arc::make_mut(&mut catalog).set_database(name, names);
        self.replace(tenant, catalog);
        Ok(())
    }

    /// Returns the device of each line, or why the line is refused. Commits the new series and fields first.
    pub(crate) async fn resolve(
        &self,
        caller: &Caller,
        database: &str,
        lines: &[Line<'_>],
    ) -> Result<Vec<Result<u64, String>>, ApiError> {
        let tenant = &caller.principal.tenant;
        let catalog = self.get(tenant).await?;
        if let Some(resolved) = lines.iter().map(|line| catalog.resolve(database, line)).collect() {
            return Ok(resolved);
        }
        let _lock = self.locks.lock(tenant.clone()).await;
        match self.add_and_resolve(caller, database, lines, &|line| self.check_new_device(caller, line)).await {
            // The tenant cannot have more devices, which must not cost the lines of its existing series.
            Err(error) if !error.is_temporary() => {
                self.add_and_resolve(caller, database, lines, &|_| Err(error.to_string())).await
            }
            resolved => resolved,
        }
    }

    async fn add_and_resolve(
        &self,
        caller: &Caller,
        database: &str,
        lines: &[Line<'_>],
        check_new_device: &(dyn Fn(&Line<'_>) -> Result<(), String> + Sync),
    ) -> Result<Vec<Result<u64, String>>, ApiError> {
        let tenant = &caller.principal.tenant;
        let before = self.get_locked(tenant).await?;
        let mut additions = Additions::new(
            &before,
            database,
            CatalogLimits::of_tenant(self.app.config.section::<InfluxConfig>(), tenant),
        );
        let outcomes: Vec<_> = lines.iter().map(|line| additions.add(line, || check_new_device(line))).collect();
        let mut after = before.clone();
        if !additions.series.is_empty() || !additions.fields.is_empty() {
            after = Arc::new(storage::commit(&self.app, caller, database, additions).await?);
            self.replace(tenant, after.clone());
        }
        let device_of = |line| after.resolve(database, line).expect("invariant: an accepted line has been added");
        Ok(outcomes.into_iter().zip(lines).map(|(outcome, line)| outcome.and_then(|()| device_of(line))).collect())
    }

    fn check_new_device(&self, caller: &Caller, line: &Line<'_>) -> Result<(), String> {
        let principal = &caller.principal;
        if !may_create_series(principal) {
            return Err(format!("a new series needs {} or {}", Role::TidegatePointWrite, Role::InventoryCreate));
        }
        // The output would write each new series back as yet another one.
        let is_series =
            |address| self.app.inventory.find_external_id(&principal.tenant, SERIES_ID_TYPE, address).is_some();
        if line.tags.iter().any(|(key, value)| key == "device" && is_series(value)) {
            return Err("the tag \"device\" names a series of this gateway, so one of its outputs writes to itself; \
                        delete that output"
                .to_owned());
        }
        Ok(())
    }

    /// Returns `None` also if a device has been deleted, for which triggers have changed the tables.
    fn cached(&self, tenant: &Tenant) -> Option<Arc<Catalog>> {
        let inventory = &self.app.inventory;
        let revision = Some(inventory.revision());
        let mut all = self.loaded.lock();
        let loaded = all.get_mut(tenant)?;
        if loaded.checked_revision != revision && !loaded.catalog.devices().all(|id| inventory.exists(tenant, id)) {
            return None;
        }
        loaded.checked_revision = revision;
        Some(loaded.catalog.clone())
    }

    async fn get_locked(&self, tenant: &Tenant) -> Result<Arc<Catalog>, ApiError> {
        if let Some(catalog) = self.cached(tenant) {
            return Ok(catalog);
        }
        let catalog = Arc::new(storage::load(&self.app, tenant).await?);
        self.replace(tenant, catalog.clone());
        Ok(catalog)
    }

    fn replace(&self, tenant: &Tenant, catalog: Arc<Catalog>) {
        self.loaded.lock().insert(tenant.clone(), LoadedCatalog { catalog, checked_revision: None });
    }
}
