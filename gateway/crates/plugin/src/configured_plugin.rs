//! A plugin with its settings, in one tenant.

use std::hash::{BuildHasher as _, Hash, Hasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use std::{fmt, ptr, slice};

use tidegate_base::digest::sha256_hex;
use tidegate_base::message::{Message, SourceId, Tenant};
use tidegate_base::secret::settings::{TextSetting, texts};

use super::calls::outcome::{BatchResults, PluginFault, Verdict};
use super::faults::usage_and_failures::UsageCounters;
use super::memory::reservation::{MemoryNeed, Reservation};
use super::model::settable::{CommandSupport, Settable};
use super::model::source_key::SourceKey;
use super::sandbox::guest::MAX_START_DELAY;
use super::sandbox::instance_cache::StatefulPermit;
use super::uses::registry::UseLease;
use super::uses::shared_call::SharedCall;
use super::workers::pace::Pace;
use super::{MemoryBudget, Plugin, PluginUsage, PluginUse, StateAccount, StateStore, UseItem, UseKey};

/// The handle of one [`PluginUse`]. Handles are equal if they share a live instance, which needs the same plugin,
/// settings, tenant and audience. A plugin that may keep state in its instance gets one per subscription, and holds a
/// permit from the limit on stateful instances.
#[derive(Clone)]
pub struct PluginInstance(
    pub(super) Arc<InstanceKey>,
    #[expect(dead_code, reason = "held so that the permit is released on drop")] Option<Arc<StatefulPermit>>,
    pub(super) CallOptions,
    Option<Arc<UseLease>>,
    Option<Arc<Reservation>>,
);

/// Which uses may share a live instance. Whatever a guest declares, it can keep data from one call for the next.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) enum Audience {
    /// The tenant's items of the same kind, whose data the same users may read.
    Tenant,
    /// The subscriptions of NGSI-LD, whose data needs further roles.
    NgsiSubscriptions,
    /// No other item.
    Item(UseItem),
}

impl Audience {
    /// `secret_settings` are the names of the secrets that the plugin declares.
    pub(super) fn new(item: &UseItem, plugin: &Plugin, settings: &str, secret_settings: &[String]) -> Self {
        let has_secrets = !secret_settings.is_empty()
            || (plugin.id().tenant.is_some() && texts(settings).iter().any(TextSetting::has_secret));
        let has_variables = plugin.0.script_module().is_some_and(|script| script.changes_variables);
        match item {
            UseItem::AuditOutput(_) => Self::Item(item.clone()),
            _ if has_secrets || has_variables => Self::Item(item.clone()),
            UseItem::NgsiSubscription(_) => Self::NgsiSubscriptions,
            _ => Self::Tenant,
        }
    }
}

/// How the calls through one handle treat their batch. Handles that differ only in this are equal.
#[derive(Clone, Default)]
pub(super) struct CallOptions {
    pub(super) store: Option<Arc<dyn StateStore>>,
    pub(super) stops_failed_sources: bool,
    pub(super) sets_failures_aside: bool,
    stops_if_slow: bool,
    /// Present if the call also serves other uses.
    shared: Option<Arc<SharedCall>>,
    /// For a copy in a replay or a trial, the item of its original.
    table_item: Option<u64>,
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
    pub(super) usage: Arc<UsageCounters>,
    /// The use that this handle was configured for. Equal handles of other items have their own.
    pub(super) plugin_use: Arc<PluginUse>,
    pub(super) audience: Audience,
    /// Whether the verdict depends only on the API, action and type of a message.
    pub(super) is_cacheable: bool,
    /// Whether configuration may take longer than the time limit of a call.
    pub(super) is_slow_to_configure: bool,
    /// How a decoder tells sources apart.
    pub(super) source_key: Option<Arc<SourceKey>>,
    pub(super) commands: CommandSupport,
    /// See [`crate::ReplayInstances`].
    pub(super) is_replay: bool,
    pub(super) budget: MemoryBudget,
    pub(super) memory_need: MemoryNeed,
}

impl PluginInstance {
    pub(super) fn new(key: InstanceKey, permit: Option<StatefulPermit>) -> Self {
        Self(Arc::new(key), permit.map(Arc::new), CallOptions::default(), None, None)
    }

    /// Returns a handle that keeps the use's share of the memory budget.
    pub(super) fn with_reservation(mut self, reservation: Reservation) -> Self {
        self.4 = Some(Arc::new(reservation));
        self
    }

    /// Opens an account for the state and keys that the gateway keeps for this use.
    #[must_use]
    pub fn state_account(&self) -> StateAccount {
        self.0.budget.state_account(self.plugin_use().memory_owner())
    }

    /// Returns a handle that keeps its use in existence.
    pub(super) fn with_lease(mut self, lease: Arc<UseLease>) -> Self {
        self.3 = Some(lease);
        self
    }

    /// The use that this handle was configured for.
    #[must_use]
    pub fn plugin_use(&self) -> &Arc<PluginUse> {
        &self.0.plugin_use
    }

    /// Returns a handle for one call that serves several equal handles. Each message comes with their uses that have
    /// selected it, of which there must be at least one.
    #[must_use]
    pub fn shared_by<'a, U>(mut self, messages: impl Iterator<Item = (&'a Arc<Message>, U)>) -> Self
    where
        U: Iterator<Item = &'a Arc<PluginUse>> + Clone,
    {
        self.2.shared = Some(Arc::new(SharedCall::new(messages)));
        self
    }

    /// The uses for which this message is evaluated. Never empty.
    pub(super) fn uses_of<M>(&self, message: &Arc<M>) -> &[Arc<PluginUse>] {
        let shared = self.2.shared.as_ref().and_then(|shared| shared.uses_of(message));
        shared.unwrap_or(slice::from_ref(&self.0.plugin_use))
    }

    /// Splits messages into runs that have the same uses.
    pub(super) fn by_uses<'a, M>(
        &'a self,
        messages: &'a [Arc<M>],
    ) -> impl Iterator<Item = (&'a [Arc<M>], &'a [Arc<PluginUse>])> {
        let runs = messages.chunk_by(move |message, next| ptr::eq(self.uses_of(message), self.uses_of(next)));
        runs.map(move |run| (run, self.uses_of(&run[0])))
    }

    /// Whether the live instance may come from, or go to, a use with other settings.
    pub(super) fn may_use_spares(&self) -> bool {
        self.plugin().0.is_script() && !self.keeps_state() && self.0.audience == Audience::Tenant
    }

    /// A handle for use as a lookup key, which holds neither the permit nor the use in existence.
    pub(super) fn without_permit(&self) -> Self {
        Self(Arc::clone(&self.0), None, CallOptions::default(), None, None)
    }

    /// Returns a handle whose calls use this state. Without a store, the state is empty and changes are lost.
    #[must_use]
    pub fn with_store(mut self, store: Arc<dyn StateStore>) -> Self {
        self.2.store = Some(store);
        self
    }

    /// The id of the item whose tables the calls read.
    pub(super) fn table_item(&self) -> Option<u64> {
        self.2.table_item.or(self.0.configured_for)
    }

    /// Returns a handle whose calls read the same tables as those of `original`.
    pub(super) fn with_tables_of(mut self, original: &Self) -> Self {
        self.2.table_item = original.table_item();
        self
    }

    /// Returns a handle whose calls use the same state as those of `other`, and stop like them if they are slow.
    #[must_use]
    pub fn called_like(mut self, other: &Self) -> Self {
        self.2.store.clone_from(&other.2.store);
        self.stopping_if_slow(other.2.stops_if_slow)
    }

    /// With `stops`, returns a handle for a batch that others wait for. Once the use is slow, the rest of the messages
    /// get [`PluginFault::Stopped`].
    #[must_use]
    pub fn stopping_if_slow(mut self, stops: bool) -> Self {
        self.2.stops_if_slow = stops;
        self
    }

    /// Whether this use [is slow](PluginUse::is_slow), or one of those for which this shared call has run.
    #[must_use]
    pub fn is_slow(&self) -> bool {
        self.plugin_use().is_slow() || self.2.shared.as_ref().is_some_and(|shared| shared.is_slow.load(Relaxed))
    }

    /// Records the time of a call for the uses of its messages.
    pub(super) fn record_pace<M>(&self, messages: &[Arc<M>], cpu_time: Duration, now: Instant) {
        let Some(shared) = &self.2.shared else { return self.plugin_use().pace.record(cpu_time, messages.len(), now) };
        // A call can have a thousand uses, and one that is quick changes nothing for quick ones.
        if !self.is_slow() && Pace::is_quick(cpu_time, messages.len()) {
            return;
        }
        // A guest that takes one message at a time starts its last one early, so the rest of the time is that one's.
        let spread = if self.0.takes_batches { cpu_time } else { cpu_time.min(MAX_START_DELAY) };
        let mut runs = self.by_uses(messages).peekable();
        while let Some((run, uses)) = runs.next() {
            let rest = if runs.peek().is_none() { cpu_time - spread } else { Duration::ZERO };
            let share = spread.mul_f64(run.len() as f64 / messages.len() as f64) + rest;
            for plugin_use in uses {
                plugin_use.pace.record(share, run.len(), now);
                shared.is_slow.fetch_or(plugin_use.is_slow(), Relaxed);
            }
        }
    }

    pub(super) fn is_stopped_as_slow(&self) -> bool {
        self.2.stops_if_slow && self.is_slow()
    }

    /// Returns a handle for a batch whose failed messages will be retried. A guest that gets one message at a time is
    /// then not called for later messages of the same source, which get [`PluginFault::Stopped`].
    #[must_use]
    pub fn stopping_failed_sources(mut self) -> Self {
        self.2.stops_failed_sources = true;
        self
    }

    /// Returns a handle for a batch whose failed messages are not waited for. The good messages of a source then must not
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
        self.0.plugin_use.counters.has_instance_state()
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

    pub(super) fn record_instance_state(&self) {
        self.0.plugin_use.counters.record_instance_state();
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

    /// Makes `uses`, and the rest of a shared call, slow if the fault is for the time or memory limit, or the call has
    /// been postponed for lack of memory.
    pub(super) fn mark_slow_if_over_limits(&self, fault: &PluginFault, uses: &[Arc<PluginUse>]) {
        if matches!(fault, PluginFault::Deadline | PluginFault::Memory | PluginFault::Stopped) {
            for plugin_use in uses {
                plugin_use.pace.mark_slow(Instant::now());
            }
            if let Some(shared) = &self.2.shared {
                shared.is_slow.store(true, Relaxed);
            }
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

    /// Records a result for this handle's use, with its share of the call's CPU time.
    pub fn record_result<T: Clone + Into<Verdict>>(&self, result: &Result<T, PluginFault>, cpu_time: Duration) {
        if matches!(result, Err(PluginFault::Stopped)) {
            return;
        }
        let dropped = result.clone().is_ok_and(|result| result.into() == Verdict::Drop);
        self.0.plugin_use.counters.record_messages(1, usize::from(dropped));
        if let Err(fault) = result {
            self.plugin_use().record_fault(fault);
        }
        self.0.plugin_use.counters.record_cpu_time(cpu_time);
    }

    /// Records the evaluated results of a decoder, processor or rule for this handle's use.
    pub(super) fn record_batch<T>(&self, results: &BatchResults<T>) {
        let usage = &self.0.plugin_use.counters;
        let evaluated = || results.per_message.iter().filter(|result| !matches!(result, Err(PluginFault::Stopped)));
        usage.record_messages(evaluated().count(), 0);
        for fault in evaluated().filter_map(|result| result.as_ref().err()) {
            self.plugin_use().record_fault(fault);
        }
        usage.record_cpu_time(results.cpu_time);
    }

    /// Records that the gateway rejected a result after the call.
    pub fn record_rejected_result(&self, fault: &PluginFault) {
        self.plugin_use().record_fault(fault);
        self.0.usage.record_fault(fault, 1);
    }

    /// Records that a processor counted a message as late.
    pub fn record_late(&self) {
        self.0.plugin_use.counters.record_late();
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
        self.0.plugin_use.counters.record_messages(1, usize::from(!passes));
        self.0.usage.record_messages(1, usize::from(!passes));
        self.plugin_use().failures().record_success(source);
    }

    /// Records that the cache dropped a message from `source` for several subscriptions. Counts it for the plugin, but
    /// not for each subscription.
    pub fn record_cached_drops(&self, subscriptions: usize, source: &SourceId) {
        self.0.usage.record_messages(subscriptions, subscriptions);
        self.plugin_use().failures().record_success(source);
    }

    /// See [`PluginUse::usage`].
    #[must_use]
    pub fn subscription_usage(&self) -> PluginUsage {
        self.plugin_use().usage()
    }

    /// Whether the live instance may keep state, and so counts towards `plugins.instances`.
    #[must_use]
    pub fn keeps_state(&self) -> bool {
        self.0.owner.is_some()
    }

    /// Whether the live instance moves with its use to another thread, because a new one would have lost its state or a
    /// script's global variables. Any script may have those, also if its text does not show it. A decoder has a copy on
    /// each thread instead.
    pub(super) fn follows_its_use(&self) -> bool {
        let plugin = self.plugin();
        self.keeps_state() || (plugin.0.script_module().is_some() && !plugin.world().decodes())
    }
}

impl InstanceKey {
    pub(super) fn new(
        hasher: &RandomState,
        budget: &MemoryBudget,
        tenant: &Tenant,
        plugin: &Plugin,
        settings: &str,
        owner: Option<u64>,
    ) -> Self {
        let id = plugin.id();
        let version = id.tenant.as_ref().map_or(0, |_| id.version);
        let identity = sha256_hex(format!("{}\n{version}\n{settings}", id.name).as_bytes());
        let fingerprint = u32::from_str_radix(&identity[..8], 16).expect("invariant: a digest is hexadecimal");
        let use_key = UseKey { tenant: tenant.clone(), item: UseItem::Trial, plugin: id.clone(), fingerprint };
        Self {
            configured_for: None,
            fingerprint,
            uses_store: false,
            takes_batches: false,
            batch_size: AtomicUsize::new(usize::MAX),
            hash: hasher.hash_one((tenant, plugin, settings, owner)),
            tenant: tenant.clone(),
            plugin: plugin.clone(),
            settings: settings.into(),
            owner,
            usage: plugin.0.tenant_usage(tenant),
            plugin_use: Arc::new(PluginUse::new(use_key)),
            audience: Audience::Tenant,
            is_cacheable: false,
            is_slow_to_configure: false,
            source_key: None,
            commands: CommandSupport::default(),
            is_replay: false,
            budget: budget.clone(),
            memory_need: MemoryNeed::default(),
        }
    }

    /// Makes `uses` slow if the plugin takes long to start, because a quick use would start it on the threads of the
    /// others. One measurement may be an outlier, so both the validation and the latest start must have been slow.
    pub(super) fn mark_slow_if_slow_to_start<'a>(
        &self,
        was_latest_start_slow: bool,
        uses: impl IntoIterator<Item = &'a Arc<PluginUse>>,
    ) {
        if self.is_slow_to_configure && was_latest_start_slow {
            for plugin_use in uses {
                plugin_use.pace.mark_slow(Instant::now());
            }
        }
    }

    /// The identity of this plugin and its settings in `item`.
    pub(super) fn use_key(&self, item: UseItem) -> UseKey {
        UseKey { item, ..self.plugin_use.key().clone() }
    }
}

impl PartialEq for PluginInstance {
    fn eq(&self, other: &Self) -> bool {
        fn content(PluginInstance(key, ..): &PluginInstance) -> (u64, Option<u64>, &Audience, &Plugin, &Tenant, &str) {
            (key.hash, key.owner, &key.audience, &key.plugin, &key.tenant, &key.settings)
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
