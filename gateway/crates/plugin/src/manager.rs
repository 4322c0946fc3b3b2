//! [`Plugins`], through which the gateway loads, configures and calls plugins.

use std::collections::HashSet;
use std::hash::{BuildHasher as _, RandomState};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tidegate_base::message::{Message, Tenant};
use tidegate_base::secret::settings::mask_quotes;
use tokio::sync::OnceCell;

use super::calls::filter_transform::{FilterCall, TransformCall};
use super::calls::metadata::MetadataCall;
use super::calls::stateful::{ChainedInput, StatefulCall, StatefulInput};
use super::calls::verdict_cache::VerdictCache;
use super::configured_plugin::{Audience, InstanceKey};
use super::loading::built_ins::{COMPILED_ON_DEMAND, COMPONENTS, read_replacement};
use super::loading::compiler::{CompilePriority, Compiler};
use super::loading::loader::{PluginLoader, SCRIPT_RUNNER_NAME, script_runner_source};
use super::loading::wasm_source::WasmSource;
use super::sandbox::guest::InstanceProperties;
use super::sandbox::instance_cache::StatefulLoan;
use super::sandbox::wasm_engine;
use super::settings_error::prefix_field_name;
use super::uses::registry::UseLease;
use super::workers::pool::WorkerPool;
use super::{
    BatchResults, BuiltInPlugin, CachedVerdicts, DeviceDirectory, MemoryBudget, NewBody, Plugin, PluginError,
    PluginFault, PluginId, PluginInstance, PluginLimits, PluginUsage, PluginUse, Quarantine, RecentLog,
    SourceDirectory, StatefulOutcome, TableDirectory, TrialResult, TrialRunner, UseItem, World,
};

/// The limit on the text of a script.
pub const MAX_SCRIPT_BYTES: usize = 1 << 20;
/// Replaces [`PluginLimits::settings_bytes`] for drivers, whose settings contain register maps.
const MAX_DRIVER_SETTINGS_BYTES: usize = 512 << 10;
/// How many times to try to acquire the permit and the memory of a new use, and the delay between attempts. A
/// subscription that was just deleted holds both until its last in-flight message is done.
const PERMIT_ATTEMPTS: usize = 10;
const PERMIT_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The code of a plugin.
#[derive(Clone, Copy, Debug)]
pub enum PluginSource<'a> {
    /// A component of one of the worlds in `wit/plugin.wit`.
    Component(&'a [u8]),
    /// A JavaScript function, which the script runner compiles. `plugins/script-runner/script.js` defines what is
    /// allowed.
    Script {
        /// The script's world.
        world: World,
        /// The source text.
        text: &'a str,
    },
}

/// A cheaply cloned handle to the loaded plugins and their worker threads. Dropping the last handle stops the threads.
#[derive(Clone)]
pub struct Plugins(pub(super) Arc<PluginsInner>);

pub(super) struct PluginsInner {
    pub(super) pool: WorkerPool,
    pub(super) loader: Arc<PluginLoader>,
    verdict_cache: VerdictCache,
    hasher: RandomState,
    settings_bytes: usize,
    component_bytes: u64,
    /// One for each of [`COMPONENTS`].
    built_in: Vec<OnceCell<Plugin>>,
    replacement_dir: Option<PathBuf>,
}

/// An instance's key, the lease of its use, and whether the instance keeps state.
type ValidatedSettings = (InstanceKey, Arc<UseLease>, bool);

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

    /// Returns a plugin that implements a property of subscriptions.
    #[must_use]
    pub fn built_in(&self, plugin: BuiltInPlugin) -> &Plugin {
        self.0.built_in[plugin as usize].get().expect("invariant: these plugins are loaded at startup")
    }

    /// Returns a built-in plugin by name, loading it on first use. `None` if there is no such plugin.
    pub fn load_built_in<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Option<Result<Plugin, PluginError>>> {
        Box::pin(async move {
            let index = COMPONENTS.iter().position(|(built_in_name, ..)| *built_in_name == name)?;
            let load = || async {
                let wasm = self.0.built_in_wasm(index)?;
                self.0.loader.load(PluginId::built_in(name), wasm, CompilePriority::Normal).await
            };
            Some(self.0.built_in[index].get_or_try_init(load).await.cloned())
        })
    }

    /// Loads the engine for the expressions of rules now, so that it is not left to [`Plugins::compile_ahead`].
    ///
    /// # Errors
    /// If it cannot be compiled. Its next use tries again.
    pub async fn load_expression_runner(&self) -> Result<(), PluginError> {
        self.0.loader.expression_runner().await.map(drop)
    }

    /// Compiles the embedded components that are not cached yet, so that their first use does not have to wait.
    ///
    /// # Errors
    /// The first error that occurs.
    pub async fn compile_ahead(&self) -> Result<(), PluginError> {
        for (index, (name, ..)) in COMPONENTS.iter().enumerate() {
            if !COMPILED_ON_DEMAND.contains(name) {
                self.0.loader.precompile(name, self.0.built_in_wasm(index)?).await?;
            }
        }
        self.0.loader.precompile(SCRIPT_RUNNER_NAME, script_runner_source()).await
    }

    /// Compiles a plugin unless it is cached, detects its world, and links it. A script is also checked for errors.
    ///
    /// # Errors
    /// [`PluginError::Component`] with what the author has to change; [`PluginError::Fault`] if the gateway is
    /// stopping.
    pub async fn load(&self, id: PluginId, source: PluginSource<'_>) -> Result<Plugin, PluginError> {
        let plugin = self.load_unchecked(id, source, CompilePriority::Low).await?;
        if plugin.0.is_script() { self.check_script(plugin).await } else { Ok(plugin) }
    }

    /// Like [`Plugins::load`] for a plugin that was accepted before, so a script is not checked again.
    ///
    /// # Errors
    /// See [`Plugins::load`].
    pub fn reload<'a>(&'a self, id: PluginId, source: PluginSource<'a>) -> BoxFuture<'a, Result<Plugin, PluginError>> {
        self.load_unchecked(id, source, CompilePriority::Normal)
    }

    fn load_unchecked<'a>(
        &'a self,
        id: PluginId,
        source: PluginSource<'a>,
        priority: CompilePriority,
    ) -> BoxFuture<'a, Result<Plugin, PluginError>> {
        Box::pin(async move {
            let unusable = |reason| Err(PluginError::Component { plugin: id.clone(), reason });
            let limit = self.0.component_bytes;
            match source {
                PluginSource::Component(wasm) if wasm.len() as u64 > limit => {
                    unusable(format!("it is longer than {limit} bytes (plugins.max_bytes)"))
                }
                PluginSource::Component(wasm) => {
                    self.0.loader.load(id, WasmSource::External(wasm.to_vec()), priority).await
                }
                PluginSource::Script { text, .. } if text.len() > MAX_SCRIPT_BYTES => {
                    unusable(format!("the script is longer than {MAX_SCRIPT_BYTES} bytes"))
                }
                PluginSource::Script { world, text } => self.0.loader.load_script(id, world, text).await,
            }
        })
    }

    /// Loads a script for trials only, without checking it. Nothing of it is cached or counted, and the lines that it
    /// logs stay out of the gateway's log.
    pub async fn load_draft(&self, tenant: &Tenant, world: World, text: &str) -> Result<Plugin, PluginError> {
        // No upload has the version 0.
        let id = PluginId { tenant: Some(tenant.clone()), name: "draft".into(), version: 0 };
        self.0.loader.link_script(id, world, text, 0).await
    }

    /// Compiles a script without settings, so that errors are reported at upload and not at first use.
    pub async fn check_script(&self, plugin: Plugin) -> Result<Plugin, PluginError> {
        if plugin.misuses_lookup() {
            let reason = "only filters, transforms and processors can import `lookup`; put the rows in the settings";
            return Err(PluginError::Component { plugin: plugin.id().clone(), reason: reason.to_owned() });
        }
        let tenant = plugin.id().tenant.clone().unwrap_or_else(|| "edge".into());
        let reason = match self.run_trials(&tenant, &plugin, "", Vec::new()).await {
            Ok(_) => return Ok(plugin),
            Err(PluginError::Settings(text)) => text.into(),
            Err(PluginError::Fault { fault, .. }) if fault != PluginFault::Stopped => {
                format!("{fault} while the script was compiled")
            }
            Err(error) => return Err(error),
        };
        Err(PluginError::Component { plugin: plugin.id().clone(), reason })
    }

    /// Deletes the compiled code of a deleted plugin, unless a built-in plugin uses it too. `component` is its
    /// [digest](tidegate_base::digest::sha256_hex).
    pub async fn remove_compiled(&self, component: &str) {
        if !self.0.built_in_digests().any(|digest| digest == component) {
            self.0.loader.remove_cached(component.to_owned()).await;
        }
    }

    /// Deletes all compiled code except for built-in components and components whose [digest](tidegate_base::digest::sha256_hex) is in
    /// `registered`.
    pub async fn prune_compiled(&self, mut registered: HashSet<String>) {
        registered.extend(self.0.built_in_digests());
        self.0.loader.retain_cached(registered).await;
    }

    /// Validates the settings on the trial thread and returns the instance. A stateful instance belongs to
    /// `item`.
    ///
    /// # Errors
    /// [`PluginError::Settings`] if the guest rejects the settings; [`PluginError::Fault`] if it fails on them;
    /// [`PluginError::TooManyStatefulInstances`] if it keeps state and the limit is reached;
    /// [`PluginError::NoMemory`] if its share does not fit the budget.
    pub async fn configure(
        &self,
        tenant: &Tenant,
        plugin: &Plugin,
        settings: &str,
        item: impl Into<UseItem>,
    ) -> Result<PluginInstance, PluginError> {
        let (key, lease, keeps_state) = self.validate_settings(tenant, plugin, settings, item.into()).await?;
        let stateful_limit = self.0.pool.stateful_limit();
        let try_admit = |key: &InstanceKey| {
            let too_many = || PluginError::TooManyStatefulInstances(stateful_limit.max());
            let permit = keeps_state.then(|| stateful_limit.try_acquire().ok_or_else(too_many)).transpose()?;
            let reservation = self.memory().try_reserve(key.hash, &key.plugin_use.memory_owner(), key.memory_need)?;
            Ok::<_, PluginError>((permit, reservation))
        };
        let mut attempt = 1;
        let (permit, reservation) = loop {
            match try_admit(&key) {
                Ok(admitted) => break admitted,
                Err(error) if attempt == PERMIT_ATTEMPTS => return Err(error),
                Err(_) => attempt += 1,
            }
            tokio::time::sleep(PERMIT_RETRY_INTERVAL).await;
        };
        Ok(PluginInstance::new(key, permit).with_lease(lease).with_reservation(reservation))
    }

    /// Like [`Plugins::configure`] for an existing subscription, which may exceed the limit on stateful instances
    /// and the memory budget.
    ///
    /// # Errors
    /// Those of [`Plugins::configure`], except for those limits.
    pub async fn configure_existing(
        &self,
        tenant: &Tenant,
        plugin: &Plugin,
        settings: &str,
        item: impl Into<UseItem>,
    ) -> Result<PluginInstance, PluginError> {
        let (key, lease, keeps_state) = self.validate_settings(tenant, plugin, settings, item.into()).await?;
        let permit = keeps_state.then(|| self.0.pool.stateful_limit().force_acquire());
        let reservation = self.memory().reserve_existing(key.hash, &key.plugin_use.memory_owner(), key.memory_need);
        Ok(PluginInstance::new(key, permit).with_lease(lease).with_reservation(reservation))
    }

    /// The budget for the memory of all plugins.
    #[must_use]
    pub fn memory(&self) -> &MemoryBudget {
        &self.0.pool.services().memory
    }

    /// How many more uses that [keep state](PluginInstance::keeps_state) `plugins.instances` allows.
    #[must_use]
    pub fn free_stateful_instances(&self) -> usize {
        self.0.pool.stateful_limit().free()
    }

    /// Allows `count` further such uses, in place of those that the caller is about to delete.
    #[must_use]
    pub fn lend_stateful_instances(&self, count: usize) -> StatefulLoan {
        self.0.pool.stateful_limit().lend(count)
    }

    /// Logs a warning if there are more stateful instances than `plugins.instances` allows.
    pub fn warn_if_over_stateful_limit(&self) {
        let stateful_limit = self.0.pool.stateful_limit();
        if let Some(in_use) = stateful_limit.count_if_exceeded() {
            tracing::warn!(
                "subscriptions need {in_use} stateful plugin instances, but the limit is {}, so the least recently \
                 used instances lose their state; raise plugins.instances to {in_use}",
                stateful_limit.max()
            );
        }
    }

    /// Passes the settings to the guest for validation.
    fn validate_settings<'a>(
        &'a self,
        tenant: &'a Tenant,
        plugin: &'a Plugin,
        settings: &'a str,
        item: UseItem,
    ) -> BoxFuture<'a, Result<ValidatedSettings, PluginError>> {
        Box::pin(async move {
            let candidate = self.unvalidated_instance(tenant, plugin, settings)?;
            let lease = self.quarantine().uses.lease(candidate.0.use_key(item.clone()));
            let key = |owner| InstanceKey {
                plugin_use: Arc::clone(&lease.plugin_use),
                ..InstanceKey::new(&self.0.hasher, self.memory(), tenant, plugin, settings, owner)
            };
            if plugin.load_fault().is_some() {
                return Ok((key(None), lease, false));
            }
            let properties =
                self.0.pool.configure(&candidate).await.map_err(|fault| configure_error(plugin, settings, fault))?;
            let InstanceProperties { keeps_state, uses_store, .. } = properties;
            let mut key = key(keeps_state.then_some(item.id()));
            key.configured_for = Some(item.id());
            key.audience = Audience::new(&item, plugin, settings, &properties.commands.secret_settings);
            key.hash = self.hash_with_audience(key.hash, &key.audience);
            key.uses_store = uses_store;
            key.takes_batches = properties.takes_batches;
            key.is_cacheable = properties.is_cacheable;
            key.is_slow_to_configure = properties.is_slow_to_configure;
            key.mark_slow_if_slow_to_start(properties.is_slow_to_configure, [&key.plugin_use]);
            key.source_key = properties.source_key;
            key.commands = properties.commands;
            key.memory_need = properties.memory;
            // Whether a script's state stays in its instance shows only when it runs.
            if keeps_state && !plugin.is_script() {
                key.plugin_use.counters.record_instance_state();
            }
            Ok((key, lease, keeps_state))
        })
    }

    /// The hash of a configured instance, from that of its plugin and settings.
    pub(super) fn hash_with_audience(&self, hash: u64, audience: &Audience) -> u64 {
        self.0.hasher.hash_one((hash, audience))
    }

    /// Creates an instance on the trial thread for running samples. Live traffic is not affected.
    ///
    /// # Errors
    /// See [`Plugins::configure`].
    pub async fn start_trials(
        &self,
        tenant: &Tenant,
        plugin: &Plugin,
        settings: &str,
    ) -> Result<TrialRunner, PluginError> {
        self.start_trial_runner(self.unvalidated_instance(tenant, plugin, settings)?).await
    }

    /// Like [`Plugins::start_trials`], with the plugin, the settings and the tables of a use.
    ///
    /// # Errors
    /// See [`Plugins::configure`].
    pub async fn start_trials_of(&self, original: &PluginInstance) -> Result<TrialRunner, PluginError> {
        let instance = self.unvalidated_instance(original.tenant(), original.plugin(), original.settings())?;
        self.start_trial_runner(instance.with_tables_of(original)).await
    }

    async fn start_trial_runner(&self, instance: PluginInstance) -> Result<TrialRunner, PluginError> {
        let started = self.0.pool.start_trial_instance(&instance).await;
        let live = started.map_err(|fault| configure_error(instance.plugin(), instance.settings(), fault))?;
        Ok(TrialRunner::new(self.clone(), instance, live))
    }

    /// Runs each message through a new trial instance, with no limit on the total time.
    ///
    /// # Errors
    /// See [`Plugins::configure`].
    pub fn run_trials<'a>(
        &'a self,
        tenant: &'a Tenant,
        plugin: &'a Plugin,
        settings: &'a str,
        messages: Vec<Arc<Message>>,
    ) -> BoxFuture<'a, Result<Vec<TrialResult>, PluginError>> {
        Box::pin(async move {
            let mut trials = self.start_trials(tenant, plugin, settings).await?;
            let mut results = Vec::with_capacity(messages.len());
            for message in messages {
                results.push(trials.run(message).await?);
            }
            Ok(results)
        })
    }

    /// An instance whose settings the guest has not checked yet.
    pub(super) fn unvalidated_instance(
        &self,
        tenant: &Tenant,
        plugin: &Plugin,
        settings: &str,
    ) -> Result<PluginInstance, PluginError> {
        let limit = if plugin.world() == World::Driver { MAX_DRIVER_SETTINGS_BYTES } else { self.0.settings_bytes };
        if settings.len() > limit {
            return Err(PluginError::Settings(format!("the settings are longer than {limit} bytes").into()));
        }
        Ok(PluginInstance::new(InstanceKey::new(&self.0.hasher, self.memory(), tenant, plugin, settings, None), None))
    }

    /// Calls filters, bypassing the verdict cache. Returns a verdict for each message of each batch, in order; `true`
    /// passes the message. The instances must be filters.
    pub async fn filter_uncached(&self, batches: Vec<(PluginInstance, Vec<Arc<Message>>)>) -> Vec<BatchResults<bool>> {
        self.0.pool.run::<FilterCall>(batches).await
    }

    /// The cached verdicts of all filters for this kind of message.
    #[must_use]
    pub fn cached_verdicts(&self, message: &Message) -> CachedVerdicts {
        self.0.verdict_cache.lookup(message)
    }

    /// The cached verdict of one filter. `None` if there is none, or if the filter is quarantined or unavailable.
    #[must_use]
    pub fn cached_verdict(&self, cached: &CachedVerdicts, filter: &PluginInstance) -> Option<bool> {
        cached.get(filter).filter(|_| self.0.pool.blocking_fault(filter).is_none())
    }

    /// Like [`Plugins::filter_uncached`], but skips the call for a batch whose verdicts are all cached.
    pub async fn filter(&self, batches: Vec<(PluginInstance, Vec<Arc<Message>>)>) -> Vec<BatchResults<bool>> {
        let verdict_cache = &self.0.verdict_cache;
        // The batches of many filters contain the same messages, so reuse the last lookup.
        let mut last: Option<(Arc<Message>, CachedVerdicts)> = None;
        let mut lookup = |(instance, messages): &(PluginInstance, Vec<Arc<Message>>)| {
            let mut verdict = |message: &Arc<Message>| {
                let (_, cached) = match &mut last {
                    Some(last) if Arc::ptr_eq(&last.0, message) => last,
                    last => last.insert((message.clone(), verdict_cache.lookup(message))),
                };
                self.cached_verdict(cached, instance).map(Ok)
            };
            let per_message = messages.iter().map(&mut verdict).collect::<Option<Vec<_>>>()?;
            let dropped = per_message.iter().filter(|verdict| **verdict == Ok(false)).count();
            instance.0.usage.record_messages(per_message.len(), dropped);
            for (group, uses) in instance.by_uses(messages) {
                for plugin_use in uses {
                    let mut failures = plugin_use.failures();
                    group.iter().for_each(|message| failures.record_success(&message.source));
                    // The filter may never be called again, and would then stay slow for good.
                    if plugin_use.is_slow() {
                        plugin_use.pace.record(Duration::ZERO, group.len(), Instant::now());
                    }
                }
            }
            Some(BatchResults { per_message, cpu_time: Duration::ZERO })
        };
        let cached: Vec<_> = batches.iter().map(&mut lookup).collect();
        let batches = batches.into_iter().zip(&cached).filter(|(_, cached)| cached.is_none());
        let uncached: Vec<_> = batches.map(|(batch, _)| batch).collect();
        let evaluated = if uncached.is_empty() { Vec::new() } else { self.filter_uncached(uncached.clone()).await };
        verdict_cache.insert(uncached.iter().zip(&evaluated).flat_map(|((instance, messages), batch_results)| {
            messages
                .iter()
                .zip(&batch_results.per_message)
                .map(move |(message, verdict)| (instance, &**message, verdict))
        }));
        let mut evaluated = evaluated.into_iter();
        cached.into_iter().map(|cached| cached.or_else(|| evaluated.next()).unwrap_or_default()).collect()
    }

    /// Calls transforms. Returns a new body for each message of each batch, in order. The instances must be transforms.
    ///
    /// A new body may have any format, but JSON is put on one line. It is at most `output_bytes` long and fits in a
    /// frame of `frame_bytes`. Unchanged bodies may be longer.
    pub async fn transform(&self, batches: Vec<(PluginInstance, Vec<Arc<Message>>)>) -> Vec<BatchResults<NewBody>> {
        self.0.pool.run::<TransformCall>(batches).await
    }

    /// Calls a decoder or processor for each input, in order per source. Each input gets the state that the previous
    /// successful one of its source returned. If the results grow too large, or a decoder takes long, the rest are
    /// [`PluginFault::Stopped`].
    ///
    /// Each outcome comes with what `parse` returns for it. That runs on the plugin's threads, and so in parallel too.
    pub async fn call_stateful<T: Send + 'static>(
        &self,
        instance: &PluginInstance,
        inputs: Vec<StatefulInput>,
        parse: impl Fn(&StatefulInput, &StatefulOutcome) -> T + Copy + Send + 'static,
    ) -> BatchResults<(Arc<StatefulOutcome>, T)> {
        let finish = move |chained: &ChainedInput, outcome: Arc<StatefulOutcome>| {
            let parsed = parse(&chained.input, &outcome);
            (outcome, parsed)
        };
        let results =
            self.0.pool.run_in_parallel::<StatefulCall, _>(instance, ChainedInput::chain(inputs), finish).await;
        instance.record_batch(&results);
        results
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

    /// Calls a metadata plugin, and returns the entries to send with a notification as a JSON object of strings. The
    /// module `metadata_call` describes the form of the message.
    ///
    /// # Errors
    /// If the plugin fails.
    pub async fn call_metadata(
        &self,
        instance: &PluginInstance,
        notification: Arc<Message>,
    ) -> Result<Bytes, PluginFault> {
        let batch_results = self.0.pool.run_one::<MetadataCall>(instance, vec![notification]).await;
        let BatchResults { mut per_message, cpu_time } = batch_results;
        let result = per_message.pop().unwrap_or(Err(PluginFault::Stopped));
        instance.record_result(&result, cpu_time);
        result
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
    /// [`PluginFault::Stopped`]. Blocks for up to about `call_ms`, or `configure_ms` if an instance is being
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

impl PluginsInner {
    /// The digests of the embedded components, or of their replacements.
    fn built_in_digests(&self) -> impl Iterator<Item = String> {
        let components = (0..COMPONENTS.len()).filter_map(|index| self.built_in_wasm(index).ok());
        components.chain([script_runner_source()]).map(|wasm| wasm.digest())
    }

    /// The component of a built-in plugin, or its replacement.
    fn built_in_wasm(&self, index: usize) -> Result<WasmSource, PluginError> {
        let (name, _, gzip) = COMPONENTS[index];
        let replaced =
            self.replacement_dir.as_deref().map_or(Ok(None), |dir| read_replacement(name, dir, self.component_bytes));
        let replaced =
            replaced.map_err(|reason| PluginError::Component { plugin: PluginId::built_in(name), reason })?;
        Ok(replaced.map_or(WasmSource::Embedded { name, gzip }, WasmSource::External))
    }
}

/// Converts a fault during configuration to an error for the caller.
pub(super) fn configure_error(plugin: &Plugin, settings: &str, fault: PluginFault) -> PluginError {
    match fault {
        PluginFault::Refused(text) => {
            // The settings can have stored secrets that the user has not sent, and may not see.
            PluginError::Settings(prefix_field_name(settings, mask_quotes(&text, settings).into()))
        }
        fault => PluginError::Fault { plugin: plugin.id().clone(), fault },
    }
}
