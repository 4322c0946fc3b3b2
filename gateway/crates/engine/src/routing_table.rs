//! The routing table: the active subscriptions of all protocol families, by tenant and id.
//!
//! A `SubscriptionRoute` is replaced atomically, so a message sees either the old or the new version of a plugin.

use std::collections::{BTreeMap, HashSet};
use std::sync::{Arc, OnceLock};

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::message::{SourceId, Tenant};
use tidegate_plugin::{PluginId, PluginInstance, PluginUse, UseItem, World};
use tidegate_store::StoreError;

use super::backlog::{QueueOrigin, TopicKey, TopicRegistry};
use super::canary::ActiveCanary;
use super::consumer::slot_of;
use super::plugin_state::StateTable;
use super::protocol_subscription::ProtocolSubscription;
use super::subscription_extension::{
    CanaryRollback, CanarySpec, OnFault, PluginPosition, PluginRef, SubscriptionExtension,
};
use super::subscription_state::{SourceDeletion, StatePool, SubscriptionState};

/// An active subscription: the topic that gets its messages, and the plugins that process them.
#[derive(Debug)]
pub struct SubscriptionRoute {
    /// The subscription's id.
    pub id: u64,
    /// The topic that the subscription feeds.
    pub topic: Arc<TopicKey>,
    /// The subscription's plugin configuration.
    pub extension: SubscriptionExtension,
    /// Run in order to decide whether a message is forwarded.
    pub filters: Vec<PluginInstance>,
    /// Number of leading filters that implement the subscription's own properties. The filters of `extension` follow
    /// them.
    pub implicit_filters: usize,
    /// Transforms and processors, which run in order on each forwarded message.
    pub transforms: Vec<PluginInstance>,
    /// Produces the metadata that is sent with notifications.
    pub metadata: Option<PluginInstance>,
    /// Replaces one of the plugins for a share of the sources.
    pub canary: Option<ActiveCanary>,
    /// Set if a protocol family defines the subscription. No other subscription then feeds its topic.
    pub protocol: Option<Arc<dyn ProtocolSubscription>>,
}

impl SubscriptionRoute {
    /// The name by which users refer to the subscription, or to the output that it belongs to.
    #[must_use]
    pub fn name(&self) -> &str {
        match &self.protocol {
            Some(subscription) => subscription.name(),
            None => self.topic.owning_output().unwrap_or(&self.topic.name),
        }
    }

    /// The route's plugins of one world, in order.
    #[must_use]
    pub fn instances(&self, world: World) -> &[PluginInstance] {
        match world {
            World::Filter => &self.filters,
            World::Transform | World::Processor => &self.transforms,
            World::Decoder | World::Driver | World::Rule => &[],
            World::Metadata => self.metadata.as_slice(),
        }
    }

    /// Returns the canary if it replaces the plugin at this step and covers this source.
    #[must_use]
    pub fn canary_for(&self, world: World, step: usize, source: &SourceId) -> Option<&ActiveCanary> {
        let canary = self.canary.as_ref().filter(|canary| (canary.world, canary.step) == (world, step))?;
        canary.covers(slot_of(source)).then_some(canary)
    }

    /// The item that the route's plugins are configured for.
    #[must_use]
    pub fn use_item(&self) -> UseItem {
        let first = self.filters.iter().chain(&self.transforms).chain(&self.metadata).next();
        first.map_or(UseItem::Subscription(self.id), |instance| instance.plugin_use().item().clone())
    }

    /// Whether one of the transforms is a processor.
    #[must_use]
    pub fn has_processors(&self) -> bool {
        (0..self.transforms.len()).any(|step| self.has_processor_at(step))
    }

    pub(super) fn has_processor_at(&self, step: usize) -> bool {
        self.transforms.get(step).is_some_and(|instance| instance.plugin().world() == World::Processor)
    }

    /// The canary, if it replaces the transform or processor at this step.
    pub(super) fn transform_canary(&self, step: usize) -> Option<&ActiveCanary> {
        self.canary.as_ref().filter(|canary| (canary.world, canary.step) == (World::Transform, step))
    }

    /// The number of processors before the transform at `step`.
    pub(super) fn processors_before(&self, step: usize) -> usize {
        (0..step).filter(|step| self.has_processor_at(*step)).count()
    }

    /// The step that follows the first `count` processors, or all of them if there are fewer.
    pub(super) fn step_after_processors(&self, count: usize) -> usize {
        let processors = (0..self.transforms.len()).filter(|step| self.has_processor_at(*step));
        processors.take(count).last().map_or(0, |step| step + 1)
    }

    /// The subscription's `onFault`, or else the default of its topic.
    #[must_use]
    pub fn on_fault(&self, topics: &TopicRegistry) -> OnFault {
        let default = || match topics.origin(&self.topic) {
            QueueOrigin::Tidegate => OnFault::SetAside,
            // Its clients rely on the order of each device's messages.
            QueueOrigin::Cumulocity => OnFault::Hold,
        };
        self.extension.on_fault.unwrap_or_else(default).in_topic(self.topic.non_persistent)
    }

    /// Changes with the filters and transforms, their versions and their settings. It also changes with the version of
    /// the gateway, which contains the built-in plugins.
    pub(crate) fn plugins_fingerprint(&self) -> u32 {
        let plugins = self.filters.iter().chain(&self.transforms).map(PluginInstance::fingerprint);
        let parts = env!("CARGO_PKG_VERSION").bytes().map(u32::from).chain(plugins);
        parts.fold(0, |hash, part| hash.wrapping_mul(31).wrapping_add(part))
    }

    /// Whether one of the plugins must not be called for a message that is then refused, because that cannot be undone.
    pub(super) fn may_remember_messages(&self) -> bool {
        self.filters.iter().chain(&self.transforms).any(PluginInstance::may_remember_messages)
    }

    /// The uses that decide about the route's messages: those of its filters, transforms and processors.
    pub fn evaluating_uses(&self) -> impl Iterator<Item = &Arc<PluginUse>> {
        let canary = self.canary.iter().filter(|canary| canary.world != World::Metadata).map(|canary| &canary.instance);
        self.filters.iter().chain(&self.transforms).chain(canary).map(PluginInstance::plugin_use)
    }

    /// Whether one of the filters, transforms and processors is unavailable, or [has failed](PluginUse::has_failed).
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.filters.iter().chain(&self.transforms).any(PluginInstance::is_unavailable)
            || self.evaluating_uses().any(|plugin_use| plugin_use.has_failed())
    }

    /// Whether one of these uses [is slow](PluginUse::is_slow).
    #[must_use]
    pub fn is_slow(&self) -> bool {
        self.evaluating_uses().any(|plugin_use| plugin_use.is_slow())
    }

    fn uses_plugin(&self, plugin: &PluginId) -> bool {
        let canary = self.canary.iter().map(|canary| &canary.instance);
        self.filters
            .iter()
            .chain(&self.transforms)
            .chain(&self.metadata)
            .chain(canary)
            .any(|instance| instance.plugin().id() == plugin)
    }

    fn requests_gap_messages(&self) -> bool {
        self.extension.gap_messages == Some(true)
    }

    /// Returns a copy with this canary, which replaces any previous one.
    #[must_use]
    pub fn with_canary(&self, canary: CanarySpec, instance: PluginInstance) -> Self {
        let PluginPosition { world, at: index } = canary.place;
        let offset = if world == World::Filter { self.implicit_filters } else { 0 };
        let active = ActiveCanary::new(world, offset + index, canary.share, instance);
        let extension = SubscriptionExtension { canary: Some(canary), rolled_back: None, ..self.extension.clone() };
        Self { extension, canary: Some(active), ..self.without_canary(None) }
    }

    /// Returns a copy without a canary. `rolled_back` records why the canary was removed, if it failed.
    #[must_use]
    pub fn without_canary(&self, rolled_back: Option<CanaryRollback>) -> Self {
        Self {
            id: self.id,
            topic: self.topic.clone(),
            extension: SubscriptionExtension { canary: None, rolled_back, ..self.extension.clone() },
            filters: self.filters.clone(),
            implicit_filters: self.implicit_filters,
            transforms: self.transforms.clone(),
            metadata: self.metadata.clone(),
            canary: None,
            protocol: self.protocol.clone(),
        }
    }

    /// Makes this route the successor of `old`. Unchanged plugins keep their statistics, and a canary keeps running.
    ///
    /// # Errors
    /// Returns the canary's position if this route has another plugin there.
    pub fn continuing(mut self, old: &Self) -> Result<Self, PluginPosition> {
        for (instances, old_instances) in [(&mut self.filters, &old.filters), (&mut self.transforms, &old.transforms)] {
            let mut unused: Vec<&PluginInstance> = old_instances.iter().collect();
            for instance in instances {
                if let Some(index) = unused
                    .iter()
                    .position(|old| **old == *instance && Arc::ptr_eq(old.plugin_use(), instance.plugin_use()))
                {
                    instance.clone_from(unused.remove(index));
                }
            }
        }
        self.extension.inherit_previous(&old.extension);
        if let (Some(spec), Some(canary)) = (&old.extension.canary, &old.canary) {
            if self.extension.plugin_at(spec.place) != old.extension.plugin_at(spec.place) {
                return Err(spec.place);
            }
            return Ok(self.with_canary(spec.clone(), canary.instance.clone()));
        }
        if self.extension.plugins().eq(old.extension.plugins()) {
            self.extension.rolled_back.clone_from(&old.extension.rolled_back);
        }
        Ok(self)
    }

    /// Returns a copy in which the canary has replaced the current version, or `None` if there is no canary.
    #[must_use]
    pub fn with_canary_promoted(&self) -> Option<Self> {
        let ActiveCanary { world, step, instance, .. } = self.canary.as_ref()?;
        let mut extension = self.extension.clone();
        extension.promote();
        let mut route = Self { extension, ..self.without_canary(None) };
        let instances = match world {
            World::Filter => &mut route.filters[..],
            World::Transform | World::Processor => &mut route.transforms,
            World::Decoder | World::Driver | World::Rule => &mut [],
            World::Metadata => route.metadata.as_mut_slice(),
        };
        instances.get_mut(*step)?.clone_from(instance);
        Some(route)
    }
}

/// The routes of all tenants.
#[derive(Default)]
pub struct RoutingTable {
    tenants: RwLock<FastHashMap<Tenant, TenantRoutes>>,
    /// A route that gets every message of every tenant.
    catch_all: OnceLock<Arc<SubscriptionRoute>>,
    state_pool: Arc<StatePool>,
}

#[derive(Default)]
struct TenantRoutes {
    by_id: BTreeMap<u64, Arc<SubscriptionRoute>>,
    /// Number of subscriptions that request gap messages, by topic.
    gap_requests: FastHashMap<Arc<TopicKey>, usize>,
    /// The subscriptions that protocol families define, by their own topics.
    topic_owners: FastHashMap<Arc<TopicKey>, Arc<dyn ProtocolSubscription>>,
    /// The state of plugins, by subscription.
    states: BTreeMap<u64, Arc<SubscriptionState>>,
}

impl RoutingTable {
    /// Creates an empty table. The writer that has this pool stores the state of the subscriptions' plugins.
    #[must_use]
    pub fn new(state_pool: Arc<StatePool>) -> Self {
        Self { state_pool, ..Self::default() }
    }

    /// Activates a subscription.
    pub fn insert(&self, route: SubscriptionRoute) {
        self.write().entry(route.topic.tenant.clone()).or_default().insert(Arc::new(route));
    }

    /// Deactivates a subscription. Returns false if it does not exist.
    pub fn remove(&self, tenant: &Tenant, id: u64) -> bool {
        self.write().get_mut(tenant).is_some_and(|routes| {
            routes.states.remove(&id);
            routes.remove(id)
        })
    }

    /// Loads the stored state of the subscriptions' plugins. Their routes may be inserted before or after. The state
    /// of sources that `is_deleted` selects is deleted, because the gateway may have stopped before it could do that.
    ///
    /// # Errors
    /// Fails if the database cannot be read.
    pub async fn load_states(
        &self,
        store: &sqlx::SqlitePool,
        is_deleted: impl Fn(&Tenant, &SourceId) -> bool,
    ) -> Result<(), StoreError> {
        let sql = "SELECT tenant, id FROM (SELECT tenant, id FROM subscription UNION ALL SELECT tenant, id FROM ngsi_subscription)
                   WHERE EXISTS (SELECT 1 FROM plugin_state WHERE owner = id)";
        let owners: Vec<(String, i64)> = sqlx::query_as(sql).fetch_all(store).await?;
        for (tenant, id) in owners {
            let id = id.cast_unsigned();
            let state = SubscriptionState::new(StateTable::load(store, id).await?, id, true, self.state_pool.clone());
            let tenant = Tenant::from(tenant.as_str());
            state.delete_sources(|source| is_deleted(&tenant, source));
            let mut tenants = self.write();
            let routes = tenants.entry(tenant).or_default();
            if let Some(route) = routes.by_id.get(&id) {
                state.follow_route(route);
            }
            routes.states.insert(id, state);
        }
        Ok(())
    }

    /// The state of a subscription's plugins, or `None` if the subscription has been deleted.
    pub(super) fn state(&self, tenant: &Tenant, id: u64) -> Option<Arc<SubscriptionState>> {
        self.existing_state(tenant, id).or_else(|| {
            let mut tenants = self.write();
            let routes = tenants.get_mut(tenant)?;
            let route = routes.by_id.get(&id)?;
            let is_stored = !route.topic.non_persistent;
            let state = SubscriptionState::new(StateTable::new(id), id, is_stored, self.state_pool.clone());
            state.follow_route(route);
            Some(routes.states.entry(id).or_insert(state).clone())
        })
    }

    /// The state of a subscription's plugins, or `None` if they have never used any.
    #[must_use]
    pub fn existing_state(&self, tenant: &Tenant, id: u64) -> Option<Arc<SubscriptionState>> {
        self.read().get(tenant)?.states.get(&id).cloned()
    }

    /// The tenant's subscriptions whose plugins have used state.
    pub(super) fn states(&self, tenant: &Tenant) -> Vec<(Arc<SubscriptionRoute>, Arc<SubscriptionState>)> {
        let tenants = self.read();
        let Some(TenantRoutes { by_id, states, .. }) = tenants.get(tenant) else { return Vec::new() };
        states.iter().filter_map(|(id, state)| Some((by_id.get(id)?.clone(), state.clone()))).collect()
    }

    /// Like [`RoutingTable::states`], for all tenants.
    pub(super) fn all_states(&self) -> Vec<(Arc<SubscriptionRoute>, Arc<SubscriptionState>)> {
        let tenants: Vec<Tenant> = self.read().keys().cloned().collect();
        tenants.iter().flat_map(|tenant| self.states(tenant)).collect()
    }

    /// Resolves once a source has got its first state since the last call.
    pub(super) async fn wait_for_new_sources(&self) {
        self.state_pool.new_sources.notified().await;
    }

    /// The value of [`crate::writer::Change::deleted_sources`] for a change that deletes these sources.
    pub fn source_deletion(
        &self,
        tenant: &Tenant,
        sources: impl Iterator<Item = SourceId>,
    ) -> Option<Arc<SourceDeletion>> {
        let sources: HashSet<_> = sources.collect();
        if sources.is_empty() {
            return None;
        }
        let states = self.read().get(tenant)?.states.values().cloned().collect();
        Some(Arc::new(SourceDeletion::new(states, sources)))
    }

    /// The backlog time at which the next timer of the tenant's processors is due, or the next key expires.
    pub(super) fn next_timer_ms(&self, tenant: &Tenant) -> Option<i64> {
        let tenants = self.read();
        let TenantRoutes { by_id, states, .. } = tenants.get(tenant)?;
        let active = states.iter().filter(|(id, _)| by_id.contains_key(id));
        active.filter_map(|(_, state)| state.next_due_ms()).min()
    }

    /// Replaces a subscription's route. Returns false if the subscription has been deleted. Messages that were already
    /// routed finish on the old route.
    pub fn replace(&self, route: Arc<SubscriptionRoute>) -> bool {
        let mut tenants = self.write();
        let Some(routes) = tenants.get_mut(&route.topic.tenant) else { return false };
        let exists = routes.remove(route.id);
        if exists {
            routes.insert(route);
        }
        exists
    }

    /// Looks up one of a tenant's subscriptions.
    #[must_use]
    pub fn get(&self, tenant: &Tenant, id: u64) -> Option<Arc<SubscriptionRoute>> {
        self.read().get(tenant)?.by_id.get(&id).cloned()
    }

    /// Looks up several subscriptions, keeping the value paired with each id. Unknown ids are skipped.
    #[must_use]
    pub(crate) fn get_many<T>(&self, tenant: &Tenant, ids: Vec<(u64, T)>) -> Vec<(Arc<SubscriptionRoute>, T)> {
        let tenants = self.read();
        let Some(routes) = tenants.get(tenant).filter(|_| !ids.is_empty()) else { return Vec::new() };
        ids.into_iter().filter_map(|(id, value)| Some((routes.by_id.get(&id)?.clone(), value))).collect()
    }

    /// Sets a topic that gets every message of every tenant, in addition to the subscriptions' topics.
    pub fn set_catch_all_topic(&self, topic: Arc<TopicKey>) {
        self.catch_all.get_or_init(|| {
            let extension = SubscriptionExtension::default();
            let filters = Vec::new();
            let transforms = Vec::new();
            Arc::new(SubscriptionRoute {
                id: 0,
                topic,
                extension,
                filters,
                implicit_filters: 0,
                transforms,
                metadata: None,
                canary: None,
                protocol: None,
            })
        });
    }

    /// The route that every message takes, if there is one.
    pub(super) fn catch_all(&self) -> Option<Arc<SubscriptionRoute>> {
        self.catch_all.get().cloned()
    }

    /// The tenant's subscriptions, sorted by id.
    #[must_use]
    pub fn list(&self, tenant: &Tenant) -> Vec<Arc<SubscriptionRoute>> {
        self.read().get(tenant).map_or_else(Vec::new, |routes| routes.by_id.values().cloned().collect())
    }

    /// The tenant's subscriptions that use this plugin, sorted by id.
    #[must_use]
    pub fn routes_using_plugin(&self, tenant: &Tenant, plugin: &PluginId) -> Vec<Arc<SubscriptionRoute>> {
        let tenants = self.read();
        let routes = tenants.get(tenant).into_iter().flat_map(|routes| routes.by_id.values());
        routes.filter(|route| route.uses_plugin(plugin)).cloned().collect()
    }

    /// The subscriptions of all tenants that have a canary.
    #[must_use]
    pub fn routes_with_canaries(&self) -> Vec<Arc<SubscriptionRoute>> {
        let tenants = self.read();
        let routes = tenants.values().flat_map(|routes| routes.by_id.values());
        routes.filter(|route| route.canary.is_some()).cloned().collect()
    }

    /// Whether any subscription of this topic requests gap messages.
    #[must_use]
    pub fn requests_gap_messages(&self, topic: &TopicKey) -> bool {
        self.read().get(&topic.tenant).is_some_and(|routes| routes.gap_requests.contains_key(topic))
    }

    /// Whether an uploaded transform feeds this topic. Built-in plugins do not count: `fragmentsToCopy` is meant to
    /// remove values, and the others pass on a message that has none.
    #[must_use]
    pub fn has_uploaded_transforms(&self, topic: &TopicKey) -> bool {
        self.read().get(&topic.tenant).is_some_and(|routes| {
            let feeding = routes.by_id.values().filter(|route| *route.topic == *topic);
            feeding.flat_map(|route| &route.extension.transforms).any(|transform| transform.version.is_some())
        })
    }

    /// The transforms of all subscriptions that feed this topic.
    pub(crate) fn transforms_of(&self, topic: &TopicKey) -> Vec<PluginRef> {
        let tenants = self.read();
        let routes = tenants.get(&topic.tenant).into_iter().flat_map(|routes| routes.by_id.values());
        routes.filter(|route| *route.topic == *topic).flat_map(|route| &route.extension.transforms).cloned().collect()
    }

    /// The subscription of a protocol family whose own topic this is.
    #[must_use]
    pub fn topic_owner(&self, topic: &TopicKey) -> Option<Arc<dyn ProtocolSubscription>> {
        self.read().get(&topic.tenant)?.topic_owners.get(topic).cloned()
    }

    /// The topic that belongs to the [`ProtocolSubscription`] with this name.
    #[must_use]
    pub fn topic_owned_by(&self, tenant: &Tenant, name: &str) -> Option<Arc<TopicKey>> {
        let tenants = self.read();
        let (topic, _) = tenants.get(tenant)?.topic_owners.iter().find(|(_, owner)| owner.name() == name)?;
        Some(topic.clone())
    }

    /// Whether a subscription feeds this topic.
    #[must_use]
    pub fn has_route_to(&self, topic: &TopicKey) -> bool {
        self.read().get(&topic.tenant).is_some_and(|routes| routes.by_id.values().any(|route| *route.topic == *topic))
    }

    fn read(&self) -> RwLockReadGuard<'_, FastHashMap<Tenant, TenantRoutes>> {
        self.tenants.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, FastHashMap<Tenant, TenantRoutes>> {
        self.tenants.write()
    }
}

impl TenantRoutes {
    fn insert(&mut self, route: Arc<SubscriptionRoute>) {
        if route.requests_gap_messages() {
            *self.gap_requests.entry(route.topic.clone()).or_default() += 1;
        }
        if let Some(state) = self.states.get(&route.id) {
            state.follow_route(&route);
        }
        if let Some(subscription) = &route.protocol {
            self.topic_owners.insert(route.topic.clone(), subscription.clone());
        }
        self.by_id.insert(route.id, route);
    }

    fn remove(&mut self, id: u64) -> bool {
        let Some(route) = self.by_id.remove(&id) else { return false };
        self.topic_owners.remove(&route.topic);
        if route.requests_gap_messages()
            && let Some(count) = self.gap_requests.get_mut(&route.topic)
        {
            *count -= 1;
            if *count == 0 {
                self.gap_requests.remove(&route.topic);
            }
        }
        true
    }
}

#[cfg(test)]
pub(super) mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    /// A subscription of tenant `t` without plugins.
    pub(crate) fn route(id: u64, topic: &str) -> SubscriptionRoute {
        SubscriptionRoute {
            id,
            topic: Arc::new(TopicKey { tenant: "t".into(), name: topic.into(), non_persistent: false }),
            extension: SubscriptionExtension::default(),
            filters: Vec::new(),
            implicit_filters: 0,
            transforms: Vec::new(),
            metadata: None,
            canary: None,
            protocol: None,
        }
    }

    fn route_with_gaps(id: u64) -> SubscriptionRoute {
        let extension = SubscriptionExtension { gap_messages: Some(true), ..SubscriptionExtension::default() };
        SubscriptionRoute { extension, ..route(id, "s") }
    }

    #[test]
    fn replace_only_affects_existing_subscriptions() {
        let routes = RoutingTable::default();
        for id in [1, 2] {
            routes.insert(route(id, "s"));
        }
        let (changed, topic) = (Arc::new(route_with_gaps(1)), route(0, "s").topic);
        assert!(routes.replace(changed.clone()) && routes.requests_gap_messages(&topic));
        assert!(Arc::ptr_eq(&routes.get(&"t".into(), 1).unwrap(), &changed));
        let ids = |ids: &[u64]| routes.get_many(&"t".into(), ids.iter().map(|id| (*id, ())).collect()).len();
        assert_eq!((ids(&[1, 2]), ids(&[1, 3]), ids(&[])), (2, 1, 0));
        assert!(routes.remove(&"t".into(), 1));
        assert!(!routes.replace(changed), "the subscription was removed");
        assert!(!routes.requests_gap_messages(&topic) && routes.list(&"t".into()).len() == 1);
    }

    #[test]
    fn any_subscription_can_request_gap_messages() {
        let routes = RoutingTable::default();
        let topic = route(0, "s").topic;
        routes.insert(route(1, "s"));
        assert!(!routes.requests_gap_messages(&topic));
        routes.insert(route_with_gaps(2));
        routes.insert(route_with_gaps(3));
        assert!(routes.remove(&"t".into(), 2) && routes.requests_gap_messages(&topic));
        assert!(!routes.requests_gap_messages(&TopicKey { non_persistent: true, ..TopicKey::clone(&topic) }));
        assert!(routes.remove(&"t".into(), 3) && !routes.requests_gap_messages(&topic));
    }
}
