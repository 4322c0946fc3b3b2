//! [`Plugins`], through which the gateway uses plugins. This file starts and stops it, and has its directories and
//! statistics. Each other job has a file of its own.

mod calling;
pub(crate) mod configuring;
pub(crate) mod loading;
mod trying;

use std::hash::RandomState;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tidegate_base::message::Tenant;
use tokio::sync::OnceCell;

use crate::calls::verdict_cache::VerdictCache;
use crate::loading::built_ins::COMPONENTS;
use crate::loading::compiler::Compiler;
use crate::loading::loader::PluginLoader;
use crate::sandbox::wasm_engine;
use crate::workers::pool::WorkerPool;
use crate::{
    BuiltInPlugin, DeviceDirectory, MemoryBudget, Plugin, PluginError, PluginId, PluginLimits, PluginUsage, PluginUse,
    Quarantine, RecentLog, SourceDirectory, TableDirectory,
};

/// A cheaply cloned handle to the loaded plugins and their worker threads. Dropping the last handle stops the threads.
#[derive(Clone)]
pub struct Plugins(pub(crate) Arc<PluginsInner>);

pub(crate) struct PluginsInner {
    pub(crate) pool: WorkerPool,
    pub(crate) loader: Arc<PluginLoader>,
    verdict_cache: VerdictCache,
    hasher: RandomState,
    settings_bytes: usize,
    component_bytes: u64,
    /// One for each of [`COMPONENTS`].
    built_in: Vec<OnceCell<Plugin>>,
    replacement_dir: Option<PathBuf>,
}

impl Plugins {
    /// Loads the plugins of [`BuiltInPlugin`], compiling those that are not in `cache_dir`, and starts the worker
    /// threads: one for each core, as many for slow uses, and one for trials. A file `<name>.wasm` in
    /// `replacement_dir` replaces the built-in component of that name, and runs in the same sandbox.
    ///
    /// # Errors
    /// [`PluginError::Component`] if a replacement is unreadable, too long, of the wrong world, or has an import that
    /// the gateway does not offer. [`PluginError::Start`] if the engine or a thread cannot be started.
    pub fn start(
        limits: &PluginLimits,
        compiler: &Compiler,
        cache_dir: &Path,
        replacement_dir: Option<&Path>,
    ) -> Result<Self, PluginError> {
        let engine = wasm_engine::create_engine(limits)?;
        let inner = PluginsInner {
            pool: WorkerPool::start(&engine, limits)?,
            loader: Arc::new(PluginLoader::new(&engine, limits, compiler, cache_dir)),
            verdict_cache: VerdictCache::new(),
            hasher: RandomState::new(),
            settings_bytes: limits.settings_bytes,
            component_bytes: limits.component_bytes,
            built_in: COMPONENTS.iter().map(|_| OnceCell::new()).collect(),
            replacement_dir: replacement_dir.map(Path::to_owned),
        };
        for plugin in BuiltInPlugin::ALL {
            let loaded = inner
                .loader
                .load_blocking(&PluginId::built_in(plugin.name()), &inner.built_in_wasm(plugin as usize)?)?;
            plugin.check_world(&loaded)?;
            inner.built_in[plugin as usize].set(loaded).expect("invariant: each plugin is loaded once");
        }
        Ok(Self(Arc::new(inner)))
    }

    /// The budget for the memory of all plugins.
    #[must_use]
    pub fn memory(&self) -> &MemoryBudget {
        &self.0.pool.services().memory
    }

    /// Sets where plugins look up devices. Only the first call has an effect.
    pub fn set_source_directory(&self, directory: Arc<dyn SourceDirectory>) {
        self.0.pool.services().sources.get_or_init(|| directory);
    }

    /// Sets where plugins get the areas and attributes of devices. Only the first call has an effect.
    pub fn set_device_directory(&self, directory: Arc<dyn DeviceDirectory>) {
        self.0.pool.services().devices.get_or_init(|| directory);
    }

    /// Sets where plugins look up the rows of tables. Only the first call has an effect.
    pub fn set_table_directory(&self, directory: Arc<dyn TableDirectory>) {
        self.0.pool.services().tables.get_or_init(|| directory);
    }

    /// See [`TableDirectory::items_with_kept_tables`].
    #[must_use]
    pub fn items_with_kept_tables(&self, tenant: &Tenant) -> Vec<u64> {
        let directory = self.0.pool.services().tables.get();
        directory.map(|directory| directory.items_with_kept_tables(tenant)).unwrap_or_default()
    }

    /// Sets the time zone that the tenant's plugins see as the site's. `None` stands for the machine's.
    pub fn set_site_time_zone(&self, tenant: &Tenant, zone: Option<&jiff::tz::TimeZone>) {
        let mut zones = self.0.pool.services().site_zones.write();
        match zone {
            Some(zone) => zones.insert(tenant.clone(), zone.clone()),
            None => zones.remove(tenant),
        };
    }

    /// The recent lines and faults of all versions of a plugin, from the entry after the one with the number `after`.
    #[must_use]
    pub fn recent_log(&self, tenant: &Tenant, plugin: &str, after: u64) -> RecentLog {
        self.0.pool.services().logs.read(tenant, plugin, after)
    }

    /// The uses of one tenant or of all, in no particular order.
    #[must_use]
    pub fn uses(&self, tenant: Option<&Tenant>) -> Vec<Arc<PluginUse>> {
        self.quarantine().uses.list(|key| tenant.is_none_or(|tenant| key.tenant == *tenant))
    }

    /// The uses that are no longer called because they failed too often.
    #[must_use]
    pub fn quarantine(&self) -> &Quarantine {
        self.0.pool.quarantine()
    }

    /// A tenant's usage of a plugin since it was loaded. Empty if the plugin is not loaded.
    #[must_use]
    pub fn usage(&self, tenant: &Tenant, plugin: &PluginId) -> PluginUsage {
        let loaded = self.0.loader.loaded_plugins();
        loaded
            .iter()
            .find(|loaded| loaded.id() == plugin)
            .map(|plugin| plugin.0.usage(Some(tenant)))
            .unwrap_or_default()
    }

    /// The usage of each loaded plugin, summed over all tenants.
    #[must_use]
    pub fn usages(&self) -> Vec<(PluginId, PluginUsage)> {
        self.0.loader.loaded_plugins().iter().map(|plugin| (plugin.id().clone(), plugin.0.usage(None))).collect()
    }

    /// Stops the threads after their current calls. Messages that are not processed by then fail with
    /// [`crate::PluginFault::Stopped`]. Blocks for up to about `call_ms`, or `configure_ms` if an instance is being
    /// configured.
    pub fn stop(&self) {
        self.0.loader.stop();
        self.0.pool.stop();
    }

    /// How many components had to be compiled.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn compiled_count(&self) -> usize {
        self.0.loader.compiled_count()
    }

    /// How many WebAssembly instances are live now.
    #[must_use]
    pub fn live_instances(&self) -> usize {
        self.0.pool.live_instances()
    }
}
