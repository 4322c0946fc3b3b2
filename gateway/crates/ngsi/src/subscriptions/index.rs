//! Indexes subscriptions by entity id and type, so that a change without subscribers is cheap.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use parking_lot::RwLock;
use tidegate_base::message::Tenant;

use super::{NgsiSubscription, SubscriptionSettings};
use crate::entity_model::Entity;

/// The subscriptions of all tenants.
#[derive(Default)]
pub(crate) struct NgsiSubscriptionIndex(RwLock<HashMap<Tenant, TenantIndex>>);

#[derive(Default)]
struct TenantIndex {
    /// Keyed by row id, and therefore ordered by age.
    by_row_id: BTreeMap<u64, Arc<NgsiSubscription>>,
    by_id: HashMap<Box<str>, u64>,
    /// Row ids by the entity ids or types that subscriptions select. Those that select neither are under the empty
    /// type.
    by_entity: HashMap<Box<str>, Vec<u64>>,
    by_type: HashMap<Box<str>, Vec<u64>>,
}

/// The entity ids and types under which a subscription is indexed.
struct IndexKeys {
    entities: Vec<Box<str>>,
    types: Vec<Box<str>>,
}

impl IndexKeys {
    fn from_settings(settings: &SubscriptionSettings) -> Self {
        let mut keys = Self { entities: Vec::new(), types: Vec::new() };
        let Some(selectors) = &settings.spec.selectors else {
            keys.types.push("".into());
            return keys;
        };
        for selector in selectors {
            match selector.types.required_types() {
                _ if !selector.ids.is_empty() => keys.entities.extend(selector.ids.iter().cloned()),
                Some(types) => keys.types.extend(types.into_iter().map(Box::from)),
                None => keys.types.push("".into()),
            }
        }
        for list in [&mut keys.entities, &mut keys.types] {
            list.sort_unstable();
            list.dedup();
        }
        keys
    }
}

impl NgsiSubscriptionIndex {
    /// Adds a subscription. Returns false if its id is already in use.
    pub(crate) fn insert(&self, subscription: Arc<NgsiSubscription>) -> bool {
        let mut tenants = self.0.write();
        let tenant = tenants.entry(subscription.topic.tenant.clone()).or_default();
        if tenant.by_id.contains_key(&subscription.id) {
            return false;
        }
        tenant.add_keys(subscription.row_id, &subscription.settings());
        tenant.by_id.insert(subscription.id.clone(), subscription.row_id);
        tenant.by_row_id.insert(subscription.row_id, subscription);
        true
    }

    /// Replaces the settings of a subscription and reindexes it.
    pub(crate) fn update(&self, subscription: &NgsiSubscription, settings: SubscriptionSettings) {
        let mut tenants = self.0.write();
        let tenant = tenants.entry(subscription.topic.tenant.clone()).or_default();
        tenant.remove_keys(subscription.row_id, &subscription.settings());
        tenant.add_keys(subscription.row_id, &settings);
        subscription.set_settings(settings);
    }

    pub(crate) fn remove(&self, subscription: &NgsiSubscription) {
        let mut tenants = self.0.write();
        if let Some(tenant) = tenants.get_mut(&subscription.topic.tenant) {
            tenant.remove_keys(subscription.row_id, &subscription.settings());
            tenant.by_id.remove(&subscription.id);
            tenant.by_row_id.remove(&subscription.row_id);
        }
    }

    /// Removes all subscriptions of a tenant.
    pub(crate) fn remove_all(&self, tenant: &Tenant) {
        self.0.write().remove(tenant);
    }

    /// Finds a subscription by its URI.
    pub(crate) fn get(&self, tenant: &Tenant, id: &str) -> Option<Arc<NgsiSubscription>> {
        let tenants = self.0.read();
        let tenant = tenants.get(tenant)?;
        tenant.by_row_id.get(tenant.by_id.get(id)?).cloned()
    }

    /// The subscriptions of a tenant, oldest first.
    pub(crate) fn list(&self, tenant: &Tenant) -> Vec<Arc<NgsiSubscription>> {
        let tenants = self.0.read();
        tenants.get(tenant).map_or_else(Vec::new, |tenant| tenant.by_row_id.values().cloned().collect())
    }

    pub(crate) fn count(&self, tenant: &Tenant) -> usize {
        let tenants = self.0.read();
        tenants.get(tenant).map_or(0, |tenant| tenant.by_row_id.len())
    }

    /// The subscriptions of all tenants.
    pub(crate) fn all(&self) -> Vec<Arc<NgsiSubscription>> {
        let tenants = self.0.read();
        tenants.values().flat_map(|tenant| tenant.by_row_id.values().cloned()).collect()
    }

    /// The subscriptions that may match an entity, oldest first.
    pub(crate) fn candidates_for(&self, tenant: &Tenant, entity: &Entity) -> Vec<Arc<NgsiSubscription>> {
        let tenants = self.0.read();
        let Some(tenant) = tenants.get(tenant) else { return Vec::new() };
        let types = entity.types.iter().map(|name| &**name).chain([""]);
        let mut row_ids: Vec<u64> = types.filter_map(|name| tenant.by_type.get(name)).flatten().copied().collect();
        row_ids.extend(tenant.by_entity.get(&entity.id).into_iter().flatten());
        row_ids.sort_unstable();
        row_ids.dedup();
        row_ids.iter().filter_map(|row_id| tenant.by_row_id.get(row_id).cloned()).collect()
    }
}

impl TenantIndex {
    fn add_keys(&mut self, row_id: u64, settings: &SubscriptionSettings) {
        let IndexKeys { entities, types } = IndexKeys::from_settings(settings);
        entities.into_iter().for_each(|name| self.by_entity.entry(name).or_default().push(row_id));
        types.into_iter().for_each(|name| self.by_type.entry(name).or_default().push(row_id));
    }

    fn remove_keys(&mut self, row_id: u64, settings: &SubscriptionSettings) {
        let IndexKeys { entities, types } = IndexKeys::from_settings(settings);
        for (by_name, keys) in [(&mut self.by_entity, entities), (&mut self.by_type, types)] {
            for name in keys {
                if let Some(row_ids) = by_name.get_mut(&name) {
                    row_ids.retain(|indexed_id| *indexed_id != row_id);
                    if row_ids.is_empty() {
                        by_name.remove(&name);
                    }
                }
            }
        }
    }
}
