//! Subscriptions in force, as the line sees them: by their ids, whichever protocol family they belong to.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::backlog::TopicKey;
use super::canary::ActiveCanary;
use super::consumer::slot;
use super::subscription_extension::{Canary, Extension, OnFault, PluginSlot, RolledBack};
use crate::base::message::{SourceId, Tenant};
use crate::base::quick_hash::QuickMap;
use crate::plugin::{Fault, Instance, PluginId, World};

/// A subscription in force: where its messages go, and which plugins they pass.
#[derive(Debug)]
pub struct Route {
    /// Id of the subscription.
    pub id: u64,
    /// The topic that it feeds.
    pub topic: Arc<TopicKey>,
    /// What the subscription says of its plugins.
    pub extension: Extension,
    /// Decide one after another whether a message is forwarded.
    pub filters: Vec<Instance>,
    /// How many of the filters stand for properties of the subscription, before those that `extension` names.
    pub own_filters: usize,
    /// Reshape one after another what is forwarded.
    pub transforms: Vec<Instance>,
    /// Says what goes along with notifications.
    pub metadata: Option<Instance>,
    /// Decides in the place of one of them for a share of the sources.
    pub canary: Option<ActiveCanary>,
}

impl Route {
    /// Its plugins of a world, in order.
    #[must_use]
    pub fn instances(&self, world: World) -> &[Instance] {
        match world {
            World::Filter => &self.filters,
            World::Transform => &self.transforms,
            World::Metadata => self.metadata.as_slice(),
        }
    }

    /// The canary, if it has its place at this step and decides for this source.
    #[must_use]
    pub fn canary_for(&self, world: World, step: usize, source: &SourceId) -> Option<&ActiveCanary> {
        let canary = self.canary.as_ref().filter(|canary| (canary.world, canary.step) == (world, step))?;
        canary.takes(slot(source)).then_some(canary)
    }

    /// What becomes of a message that one of its plugins fails on so.
    #[must_use]
    pub fn on_fault(&self, fault: &Fault) -> OnFault {
        let wanted = match fault {
            // The gateway is still loading the plugin; that is no failure of it.
            Fault::Loading => OnFault::Hold,
            _ => self.extension.on_fault.unwrap_or_default(),
        };
        match wanted {
            // Nothing of a non-persistent topic is kept.
            OnFault::Hold if self.topic.non_persistent => OnFault::Drop,
            wanted => wanted,
        }
    }

    fn runs(&self, plugin: &PluginId) -> bool {
        let canary = self.canary.iter().map(|canary| &canary.instance);
        self.filters
            .iter()
            .chain(&self.transforms)
            .chain(&self.metadata)
            .chain(canary)
            .any(|instance| instance.plugin().id() == plugin)
    }

    fn asks_for_gaps(&self) -> bool {
        self.extension.gap_messages == Some(true)
    }

    /// The same with this canary, of which `instance` is the plugin, instead of any other.
    #[must_use]
    pub fn with(&self, canary: Canary, instance: Instance) -> Self {
        let PluginSlot { world, at } = canary.place;
        let before = if world == World::Filter { self.own_filters } else { 0 };
        let active = ActiveCanary::new(world, before + at, canary.share, instance);
        let extension = Extension { canary: Some(canary), rolled_back: None, ..self.extension.clone() };
        Self { extension, canary: Some(active), ..self.without_canary(None) }
    }

    /// The same without a canary, and with what became of it.
    #[must_use]
    pub fn without_canary(&self, rolled_back: Option<RolledBack>) -> Self {
        Self {
            id: self.id,
            topic: self.topic.clone(),
            extension: Extension { canary: None, rolled_back, ..self.extension.clone() },
            filters: self.filters.clone(),
            own_filters: self.own_filters,
            transforms: self.transforms.clone(),
            metadata: self.metadata.clone(),
            canary: None,
        }
    }

    /// The same with the canary in its place, if there is one.
    #[must_use]
    pub fn promoted(&self) -> Option<Self> {
        let ActiveCanary { world, step, instance, .. } = self.canary.as_ref()?;
        let mut extension = self.extension.clone();
        extension.promote();
        let mut route = Self { extension, ..self.without_canary(None) };
        let instances = match world {
            World::Filter => &mut route.filters[..],
            World::Transform => &mut route.transforms,
            World::Metadata => route.metadata.as_mut_slice(),
        };
        instances.get_mut(*step)?.clone_from(instance);
        Some(route)
    }
}

/// The routes of all tenants.
#[derive(Default)]
pub struct Routes {
    tenants: RwLock<QuickMap<Tenant, OfTenant>>,
    /// Takes the messages of all tenants.
    of_all: OnceLock<Arc<Route>>,
}

#[derive(Default)]
struct OfTenant {
    by_id: BTreeMap<u64, Arc<Route>>,
    /// How many ask for gap messages, by topic.
    gaps: QuickMap<Arc<TopicKey>, usize>,
}

impl Routes {
    /// Puts a subscription in force.
    pub fn insert(&self, route: Route) {
        self.write().entry(route.topic.tenant.clone()).or_default().insert(Arc::new(route));
    }

    /// Puts a subscription out of force; false if there is none with this id.
    pub fn remove(&self, tenant: &Tenant, id: u64) -> bool {
        self.write().get_mut(tenant).is_some_and(|routes| routes.remove(id))
    }

    /// Puts a subscription in force in the place of what it was before; false if it was deleted meanwhile. Messages that have found
    /// the old one go its way to the end.
    pub fn replace(&self, route: Arc<Route>) -> bool {
        let mut tenants = self.write();
        let Some(routes) = tenants.get_mut(&route.topic.tenant) else { return false };
        let is_there = routes.remove(route.id);
        if is_there {
            routes.insert(route);
        }
        is_there
    }

    /// One subscription of the tenant.
    #[must_use]
    pub fn get(&self, tenant: &Tenant, id: u64) -> Option<Arc<Route>> {
        self.read().get(tenant)?.by_id.get(&id).cloned()
    }

    /// Those of these subscriptions that are in force, each with what came along with its id.
    #[must_use]
    pub fn all<T>(&self, tenant: &Tenant, ids: Vec<(u64, T)>) -> Vec<(Arc<Route>, T)> {
        let tenants = self.read();
        let Some(routes) = tenants.get(tenant).filter(|_| !ids.is_empty()) else { return Vec::new() };
        ids.into_iter().filter_map(|(id, with)| Some((routes.by_id.get(&id)?.clone(), with))).collect()
    }

    /// Has every message of every tenant appended to this topic, too.
    pub(crate) fn send_everything_to(&self, topic: Arc<TopicKey>) {
        self.of_all.get_or_init(|| {
            let (extension, filters, transforms) = (Extension::default(), Vec::new(), Vec::new());
            Arc::new(Route {
                id: 0,
                topic,
                extension,
                filters,
                own_filters: 0,
                transforms,
                metadata: None,
                canary: None,
            })
        });
    }

    /// The route that every message takes, if there is one.
    pub(super) fn of_all(&self) -> Option<Arc<Route>> {
        self.of_all.get().cloned()
    }

    /// The tenant's subscriptions by ascending id.
    #[must_use]
    pub fn of(&self, tenant: &Tenant) -> Vec<Arc<Route>> {
        self.read().get(tenant).map_or_else(Vec::new, |routes| routes.by_id.values().cloned().collect())
    }

    /// The tenant's subscriptions whose messages pass this plugin, by ascending id.
    #[must_use]
    pub fn users(&self, tenant: &Tenant, plugin: &PluginId) -> Vec<Arc<Route>> {
        let tenants = self.read();
        let routes = tenants.get(tenant).into_iter().flat_map(|routes| routes.by_id.values());
        routes.filter(|route| route.runs(plugin)).cloned().collect()
    }

    /// The subscriptions of all tenants that have a canary.
    #[must_use]
    pub fn with_canaries(&self) -> Vec<Arc<Route>> {
        let tenants = self.read();
        let routes = tenants.values().flat_map(|routes| routes.by_id.values());
        routes.filter(|route| route.canary.is_some()).cloned().collect()
    }

    /// Whether a subscription asks for gap messages in its topic.
    #[must_use]
    pub fn asks_for_gaps(&self, topic: &TopicKey) -> bool {
        self.read().get(&topic.tenant).is_some_and(|routes| routes.gaps.contains_key(topic))
    }

    /// Whether a subscription feeds this topic.
    #[must_use]
    pub fn feed(&self, topic: &TopicKey) -> bool {
        self.read().get(&topic.tenant).is_some_and(|routes| routes.by_id.values().any(|route| *route.topic == *topic))
    }

    fn read(&self) -> RwLockReadGuard<'_, QuickMap<Tenant, OfTenant>> {
        self.tenants.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, QuickMap<Tenant, OfTenant>> {
        self.tenants.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl OfTenant {
    fn insert(&mut self, route: Arc<Route>) {
        if route.asks_for_gaps() {
            *self.gaps.entry(route.topic.clone()).or_default() += 1;
        }
        self.by_id.insert(route.id, route);
    }

    fn remove(&mut self, id: u64) -> bool {
        let Some(route) = self.by_id.remove(&id) else { return false };
        if route.asks_for_gaps()
            && let Some(count) = self.gaps.get_mut(&route.topic)
        {
            *count -= 1;
            if *count == 0 {
                self.gaps.remove(&route.topic);
            }
        }
        true
    }
}

#[cfg(test)]
pub(super) mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    /// A subscription of tenant `t` that names no plugins.
    pub(crate) fn route(id: u64, topic: &str) -> Route {
        Route {
            id,
            topic: Arc::new(TopicKey { tenant: "t".into(), name: topic.into(), non_persistent: false }),
            extension: Extension::default(),
            filters: Vec::new(),
            own_filters: 0,
            transforms: Vec::new(),
            metadata: None,
            canary: None,
        }
    }

    fn asking(id: u64) -> Route {
        let extension = Extension { gap_messages: Some(true), ..Extension::default() };
        Route { extension, ..route(id, "s") }
    }

    #[test]
    fn a_subscription_is_replaced_whole_or_not_at_all() {
        let routes = Routes::default();
        for id in [1, 2] {
            routes.insert(route(id, "s"));
        }
        let (changed, topic) = (Arc::new(asking(1)), route(0, "s").topic);
        assert!(routes.replace(changed.clone()) && routes.asks_for_gaps(&topic));
        assert!(Arc::ptr_eq(&routes.get(&"t".into(), 1).unwrap(), &changed));
        let ids = |ids: &[u64]| routes.all(&"t".into(), ids.iter().map(|id| (*id, ())).collect()).len();
        assert_eq!((ids(&[1, 2]), ids(&[1, 3]), ids(&[])), (2, 1, 0));
        assert!(routes.remove(&"t".into(), 1));
        assert!(!routes.replace(changed), "it is gone");
        assert!(!routes.asks_for_gaps(&topic) && routes.of(&"t".into()).len() == 1);
    }

    #[test]
    fn one_subscription_is_enough_to_ask_for_gap_messages() {
        let routes = Routes::default();
        let topic = route(0, "s").topic;
        routes.insert(route(1, "s"));
        assert!(!routes.asks_for_gaps(&topic));
        routes.insert(asking(2));
        routes.insert(asking(3));
        assert!(routes.remove(&"t".into(), 2) && routes.asks_for_gaps(&topic));
        assert!(!routes.asks_for_gaps(&TopicKey { non_persistent: true, ..TopicKey::clone(&topic) }));
        assert!(routes.remove(&"t".into(), 3) && !routes.asks_for_gaps(&topic));
    }
}
