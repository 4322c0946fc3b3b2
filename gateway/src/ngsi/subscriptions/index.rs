//! Indexes subscriptions by entity id and type, so that a change without subscribers is cheap.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, PoisonError, RwLock};

use super::{Subscription, Terms};
use crate::base::message::Tenant;
use crate::ngsi::entity::Entity;

/// The subscriptions of all tenants.
#[derive(Default)]
pub(crate) struct Index(RwLock<HashMap<Tenant, OfTenant>>);

#[derive(Default)]
struct OfTenant {
    /// Keyed by row id, and therefore ordered by age.
    all: BTreeMap<u64, Arc<Subscription>>,
    by_id: HashMap<Box<str>, u64>,
    /// Row ids by the entity ids or types that subscriptions select. Those that select neither are under the empty
    /// type.
    by_entity: HashMap<Box<str>, Vec<u64>>,
    by_type: HashMap<Box<str>, Vec<u64>>,
}

/// The entity ids and types under which a subscription is indexed.
struct Names {
    entities: Vec<Box<str>>,
    types: Vec<Box<str>>,
}

impl Names {
    fn of(terms: &Terms) -> Self {
        let mut names = Self { entities: Vec::new(), types: Vec::new() };
        let Some(selectors) = &terms.meaning.selectors else {
            names.types.push("".into());
            return names;
        };
        for selector in selectors {
            match selector.types.necessary() {
                _ if !selector.ids.is_empty() => names.entities.extend(selector.ids.iter().cloned()),
                Some(types) => names.types.extend(types.into_iter().map(Box::from)),
                None => names.types.push("".into()),
            }
        }
        for list in [&mut names.entities, &mut names.types] {
            list.sort_unstable();
            list.dedup();
        }
        names
    }
}

impl Index {
    /// Adds a subscription. Returns false if its id is already in use.
    pub(crate) fn insert(&self, subscription: Arc<Subscription>) -> bool {
        let mut tenants = self.0.write().unwrap_or_else(PoisonError::into_inner);
        let tenant = tenants.entry(subscription.topic.tenant.clone()).or_default();
        if tenant.by_id.contains_key(&subscription.id) {
            return false;
        }
        tenant.place(subscription.row, &subscription.terms());
        tenant.by_id.insert(subscription.id.clone(), subscription.row);
        tenant.all.insert(subscription.row, subscription);
        true
    }

    /// Replaces the settings of a subscription and reindexes it.
    pub(crate) fn change(&self, subscription: &Subscription, terms: Terms) {
        let mut tenants = self.0.write().unwrap_or_else(PoisonError::into_inner);
        let tenant = tenants.entry(subscription.topic.tenant.clone()).or_default();
        tenant.displace(subscription.row, &subscription.terms());
        tenant.place(subscription.row, &terms);
        subscription.change(terms);
    }

    pub(crate) fn remove(&self, subscription: &Subscription) {
        let mut tenants = self.0.write().unwrap_or_else(PoisonError::into_inner);
        if let Some(tenant) = tenants.get_mut(&subscription.topic.tenant) {
            tenant.displace(subscription.row, &subscription.terms());
            tenant.by_id.remove(&subscription.id);
            tenant.all.remove(&subscription.row);
        }
    }

    /// Removes all subscriptions of a tenant.
    pub(crate) fn remove_all(&self, tenant: &Tenant) {
        self.0.write().unwrap_or_else(PoisonError::into_inner).remove(tenant);
    }

    /// Finds a subscription by its URI.
    pub(crate) fn get(&self, tenant: &Tenant, id: &str) -> Option<Arc<Subscription>> {
        let tenants = self.0.read().unwrap_or_else(PoisonError::into_inner);
        let tenant = tenants.get(tenant)?;
        tenant.all.get(tenant.by_id.get(id)?).cloned()
    }

    /// The subscriptions of a tenant, oldest first.
    pub(crate) fn list(&self, tenant: &Tenant) -> Vec<Arc<Subscription>> {
        let tenants = self.0.read().unwrap_or_else(PoisonError::into_inner);
        tenants.get(tenant).map_or_else(Vec::new, |tenant| tenant.all.values().cloned().collect())
    }

    pub(crate) fn count(&self, tenant: &Tenant) -> usize {
        let tenants = self.0.read().unwrap_or_else(PoisonError::into_inner);
        tenants.get(tenant).map_or(0, |tenant| tenant.all.len())
    }

    /// The subscriptions of all tenants.
    pub(crate) fn all(&self) -> Vec<Arc<Subscription>> {
        let tenants = self.0.read().unwrap_or_else(PoisonError::into_inner);
        tenants.values().flat_map(|tenant| tenant.all.values().cloned()).collect()
    }

    /// The subscriptions that may match an entity, oldest first.
    pub(crate) fn about(&self, tenant: &Tenant, entity: &Entity) -> Vec<Arc<Subscription>> {
        let tenants = self.0.read().unwrap_or_else(PoisonError::into_inner);
        let Some(tenant) = tenants.get(tenant) else { return Vec::new() };
        let types = entity.types.iter().map(|name| &**name).chain([""]);
        let mut rows: Vec<u64> = types.filter_map(|name| tenant.by_type.get(name)).flatten().copied().collect();
        rows.extend(tenant.by_entity.get(&entity.id).into_iter().flatten());
        rows.sort_unstable();
        rows.dedup();
        rows.iter().filter_map(|row| tenant.all.get(row).cloned()).collect()
    }
}

impl OfTenant {
    fn place(&mut self, row: u64, terms: &Terms) {
        let Names { entities, types } = Names::of(terms);
        entities.into_iter().for_each(|name| self.by_entity.entry(name).or_default().push(row));
        types.into_iter().for_each(|name| self.by_type.entry(name).or_default().push(row));
    }

    fn displace(&mut self, row: u64, terms: &Terms) {
        let Names { entities, types } = Names::of(terms);
        for (by_name, names) in [(&mut self.by_entity, entities), (&mut self.by_type, types)] {
            for name in names {
                if let Some(rows) = by_name.get_mut(&name) {
                    rows.retain(|known| *known != row);
                    if rows.is_empty() {
                        by_name.remove(&name);
                    }
                }
            }
        }
    }
}
