//! A plugin with its settings, in one tenant.

use std::fmt;
use std::hash::{BuildHasher as _, Hash, Hasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use tidegate_base::digest::sha256_hex;
use tidegate_base::message::{SourceId, Tenant};

use super::calls::outcome::{BatchResults, PluginFault, Verdict};
use super::faults::usage_and_failures::TenantUsage;
use super::model::settable::{CommandSupport, Settable};
use super::model::source_key::SourceKey;
use super::sandbox::instance_cache::{StatefulPermit, state_lost_counter};
use super::{Plugin, PluginUsage, StateStore};

/// A plugin with its settings, in one tenant. Subscriptions with the same plugin, settings and tenant share one live
/// instance. A plugin that may keep state in its instance gets one per subscription, and holds a permit from the limit on stateful
/// instances.
#[derive(Clone)]
pub struct PluginInstance(
    pub(super) Arc<InstanceKey>,
    #[expect(dead_code, reason = "held so that the permit is released on drop")] Option<Arc<StatefulPermit>>,
    pub(super) CallOptions,
);

/// How the calls through one handle treat their batch. Handles that differ only in this are equal.
#[derive(Clone, Default)]
pub(super) struct CallOptions {
    pub(super) store: Option<Arc<dyn StateStore>>,
    pub(super) stops_failed_sources: bool,
    pub(super) sets_failures_aside: bool,
}

pub(super) struct InstanceKey {
    pub(super) hash: u64,
    pub(super) tenant: Tenant,
    pub(super) plugin: Plugin,
    /// JSON text; empty if a script is only to be compiled.
    pub(super) settings: Box<str>,
    /// The subscription that owns the instance, if it keeps state.
    pub(super) owner: Option<u64>,
    /// The subscription, input or rule that this handle was configured for. A trial has none.
    pub(super) configured_for: Option<u64>,
    /// See [`PluginInstance::fingerprint`].
    pub(super) fingerprint: u32,
    pub(super) uses_store: bool,
    /// Whether the guest gets several messages per call.
    pub(super) takes_batches: bool,
    /// How many messages of such a guest fit in the time limit, by the cost of its last call.
    pub(super) batch_size: AtomicUsize,
    /// The tenant's total usage of the plugin.
    pub(super) usage: Arc<TenantUsage>,
    /// The usage by the subscription that this handle was configured for. Equal instances of other subscriptions have
    /// their own.
    pub(super) subscription_usage: TenantUsage,
    /// Whether the verdict depends only on the API, action and type of a message.
    pub(super) is_cacheable: bool,
    /// Whether configuration may take longer than the time limit of a call.
    pub(super) is_slow_to_configure: bool,
    /// How a decoder tells sources apart.
    pub(super) source_key: Option<Arc<SourceKey>>,
    pub(super) commands: CommandSupport,
    /// See [`crate::ReplayInstances`].
    pub(super) is_replay: bool,
}

impl PluginInstance {
    pub(super) fn new(key: InstanceKey, permit: Option<StatefulPermit>) -> Self {
        Self(Arc::new(key), permit.map(Arc::new), CallOptions::default())
    }

    /// A handle for use as a lookup key, which does not hold the permit.
    pub(super) fn without_permit(&self) -> Self {
        Self(Arc::clone(&self.0), None, CallOptions::default())
    }

    /// Returns a handle whose calls use this state. Without a store, the state is empty and changes are lost.
    #[must_use]
    pub fn with_store(mut self, store: Arc<dyn StateStore>) -> Self {
        self.2.store = Some(store);
        self
    }

    /// Returns a handle whose calls use the same state as those of `other`.
    #[must_use]
    pub fn with_store_of(mut self, other: &Self) -> Self {
        self.2.store.clone_from(&other.2.store);
        self
    }

    /// Returns a handle for a batch whose failed messages will be retried. A guest that gets one message at a time is
    /// then not called for later messages of the same source, which get [`PluginFault::Stopped`].
    #[must_use]
    pub fn stopping_failed_sources(mut self) -> Self {
        self.2.stops_failed_sources = true;
        self
    }

    /// Returns a handle for a batch whose failed messages are set aside. The good messages of a source then must not
    /// wait because of its bad ones, so returned errors lead to no quarantine, and crashes are limited by their time.
    #[must_use]
    pub fn setting_failures_aside(mut self) -> Self {
        self.2.sets_failures_aside = true;
        self
    }

    /// Whether `other` is this plugin with the same settings, in any version.
    #[must_use]
    pub fn is_version_of(&self, other: &Self) -> bool {
        let id = self.plugin().id();
        let other_id = other.plugin().id();
        id.tenant == other_id.tenant && id.name == other_id.name && self.settings() == other.settings()
    }

    /// Whether the gateway keeps the state of each source, or keys, for this filter or transform. For a processor,
    /// whether it uses keys.
    #[must_use]
    pub fn uses_store(&self) -> bool {
        self.0.uses_store
    }

    /// Whether the plugin is known to keep state in its instance.
    #[must_use]
    pub fn has_instance_state(&self) -> bool {
        self.0.subscription_usage.has_instance_state()
    }

    /// Whether a second call for a message could give another result than the first, because the instance remembers
    /// it. The gateway cannot tell whether a script has variables of its own, and assumes so unless it uses other state.
    #[must_use]
    pub fn may_remember_messages(&self) -> bool {
        let is_plain_script = self.plugin().0.script_module().is_some_and(|script| script.imports.is_empty());
        self.has_instance_state() || (is_plain_script && !self.uses_store())
    }

    /// Identifies the plugin's name, version and settings. It is stored, and must stay the same in later releases.
    #[must_use]
    pub fn fingerprint(&self) -> u32 {
        self.0.fingerprint
    }

    /// Records that the state of a source was discarded to stay within the limit on sources.
    pub fn record_evicted_source(&self) {
        self.0.subscription_usage.record_evicted_source();
        self.0.usage.record_evicted_source();
        state_lost_counter("sources").increment(1);
    }

    pub(super) fn record_instance_state(&self) {
        self.0.subscription_usage.record_instance_state();
        self.0.usage.record_instance_state();
    }

    /// The plugin.
    #[must_use]
    pub fn plugin(&self) -> &Plugin {
        &self.0.plugin
    }

    /// The tenant that uses the instance.
    #[must_use]
    pub fn tenant(&self) -> &Tenant {
        &self.0.tenant
    }

    /// Whether a call of this instance has ever hit the time or memory limit.
    pub(crate) fn has_exceeded_limits(&self) -> bool {
        self.0.usage.has_exceeded_limits(self.0.hash)
    }

    /// Moves the instance to the isolation worker if the fault is for the time or memory limit.
    pub(super) fn isolate_if_over_limits(&self, fault: &PluginFault) {
        if matches!(fault, PluginFault::Deadline | PluginFault::Memory) {
            self.0.usage.record_limit_exceeded(self.0.hash);
        }
    }

    /// Whether the plugin could not be loaded or configured.
    pub fn is_unavailable(&self) -> bool {
        matches!(self.plugin().load_fault(), Some(PluginFault::Unavailable(_)))
    }

    /// Whether this stands in for a plugin that is still being loaded.
    pub fn is_loading(&self) -> bool {
        matches!(self.plugin().load_fault(), Some(PluginFault::Loading))
    }

    /// The settings text.
    #[must_use]
    pub fn settings(&self) -> &str {
        &self.0.settings
    }

    /// Records a result for this handle's subscription, with its share of the call's CPU time.
    pub fn record_result<T: Clone + Into<Verdict>>(&self, result: &Result<T, PluginFault>, cpu_time: Duration) {
        if matches!(result, Err(PluginFault::Stopped)) {
            return;
        }
        let dropped = result.clone().is_ok_and(|result| result.into() == Verdict::Drop);
        self.0.subscription_usage.record_messages(1, usize::from(dropped));
        if let Err(fault) = result {
            self.0.subscription_usage.record_fault(fault, 1);
        }
        self.0.subscription_usage.record_cpu_time(cpu_time);
    }

    /// Records the evaluated results of a decoder or processor for this handle's input or subscription.
    pub(super) fn record_batch<T>(&self, results: &BatchResults<T>) {
        let usage = &self.0.subscription_usage;
        let evaluated = || results.per_message.iter().filter(|result| !matches!(result, Err(PluginFault::Stopped)));
        usage.record_messages(evaluated().count(), 0);
        for fault in evaluated().filter_map(|result| result.as_ref().err()) {
            usage.record_fault(fault, 1);
        }
        usage.record_cpu_time(results.cpu_time);
    }

    /// Records that the gateway rejected a result after the call.
    pub fn record_rejected_result(&self, fault: &PluginFault) {
        self.0.subscription_usage.record_fault(fault, 1);
        self.0.usage.record_fault(fault, 1);
    }

    /// Records that a processor counted a message as late.
    pub fn record_late(&self) {
        self.0.subscription_usage.record_late();
        self.0.usage.record_late();
    }

    /// How this decoder tells sources apart.
    #[must_use]
    pub fn source_key(&self) -> Arc<SourceKey> {
        self.0.source_key.clone().unwrap_or_default()
    }

    /// The MQTT filters that this decoder publishes commands to. Their syntax has not been validated.
    #[must_use]
    pub fn command_topics(&self) -> &[String] {
        &self.0.commands.topics
    }

    /// The MQTT filters on which this decoder expects announcements. Their syntax has not been validated.
    #[must_use]
    pub fn announcement_filters(&self) -> &[String] {
        &self.0.commands.announcement_filters
    }

    /// The topic and the payload of the message that makes devices announce themselves again.
    #[must_use]
    pub fn birth_message(&self) -> Option<&(String, String)> {
        self.0.commands.birth_message.as_ref()
    }

    /// The settings that this driver has declared as secrets.
    #[must_use]
    pub fn secret_settings(&self) -> &[String] {
        &self.0.commands.secret_settings
    }

    /// What a device of this decoder can set, unless the decoder declares other values for it.
    #[must_use]
    pub fn default_settables(&self) -> &[Settable] {
        &self.0.commands.defaults
    }

    /// Adds a result to the plugin's usage once more, because one call served several subscriptions.
    pub fn record_shared_result<T: Clone + Into<Verdict>>(&self, result: &Result<T, PluginFault>) {
        if matches!(result, Err(PluginFault::Stopped)) {
            return;
        }
        let dropped = result.clone().is_ok_and(|result| result.into() == Verdict::Drop);
        self.0.usage.record_messages(1, usize::from(dropped));
        if let Err(fault) = result {
            self.0.usage.record_fault(fault, 1);
        }
    }

    /// Records a verdict that came from the cache, for a message from `source`.
    pub fn record_cached_verdict(&self, passes: bool, source: &SourceId) {
        self.0.subscription_usage.record_messages(1, usize::from(!passes));
        self.0.usage.record_messages(1, usize::from(!passes));
        self.0.usage.failures().record_success(source);
    }

    /// Records that the cache dropped a message from `source` for several subscriptions. Counts it for the plugin, but
    /// not for each subscription.
    pub fn record_cached_drops(&self, subscriptions: usize, source: &SourceId) {
        self.0.usage.record_messages(subscriptions, subscriptions);
        self.0.usage.failures().record_success(source);
    }

    /// The usage by this handle's subscription. Excludes calls and memory, which equal instances share.
    #[must_use]
    pub fn subscription_usage(&self) -> PluginUsage {
        self.0.subscription_usage.snapshot()
    }

    pub(super) fn keeps_state(&self) -> bool {
        self.0.owner.is_some()
    }
}

impl InstanceKey {
    pub(super) fn new(
        hasher: &RandomState,
        tenant: &Tenant,
        plugin: &Plugin,
        settings: &str,
        owner: Option<u64>,
    ) -> Self {
        let id = plugin.id();
        let version = id.tenant.as_ref().map_or(0, |_| id.version);
        let identity = sha256_hex(format!("{}\n{version}\n{settings}", id.name).as_bytes());
        Self {
            configured_for: None,
            fingerprint: u32::from_str_radix(&identity[..8], 16).expect("invariant: a digest is hexadecimal"),
            uses_store: false,
            takes_batches: false,
            batch_size: AtomicUsize::new(usize::MAX),
            hash: hasher.hash_one((tenant, plugin, settings, owner)),
            tenant: tenant.clone(),
            plugin: plugin.clone(),
            settings: settings.into(),
            owner,
            usage: plugin.0.tenant_usage(tenant),
            subscription_usage: TenantUsage::default(),
            is_cacheable: false,
            is_slow_to_configure: false,
            source_key: None,
            commands: CommandSupport::default(),
            is_replay: false,
        }
    }
}

impl PartialEq for PluginInstance {
    fn eq(&self, other: &Self) -> bool {
        fn content(PluginInstance(key, ..): &PluginInstance) -> (u64, Option<u64>, &Plugin, &Tenant, &str) {
            (key.hash, key.owner, &key.plugin, &key.tenant, &key.settings)
        }
        Arc::ptr_eq(&self.0, &other.0) || content(self) == content(other)
    }
}

impl Eq for PluginInstance {}

impl Hash for PluginInstance {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.0.hash);
    }
}

impl fmt::Debug for PluginInstance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.plugin().id(), self.tenant())
    }
}
