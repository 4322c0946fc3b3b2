//! Finds the subscriptions that match a message, without scanning the others.
//!
//! Only tenant, API, action and source are matched here. Plugins handle everything that depends on a message's content.
//! As an optimization, subscriptions with the same `typeFilter` are skipped as a group when that filter is known to
//! drop the message.
//!
//! A message looks up the subscriptions of its source's ancestors, and subscriptions do not list descendants, so a
//! changed link takes effect at once. A message whose source has more than `limits.ancestors` ancestors is refused, so
//! that no subscription silently misses it.

use std::collections::BTreeMap;
use std::hash::Hash;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::message::{Action, Message, SourceId, Tenant};
use tidegate_engine::pipeline::SubscriptionSelector;
use tidegate_engine::writer::WriteError;

use super::device_selector::DeviceSelector;
use super::sent_values::SentValues;
use super::subscription::Subscription;
use crate::api::Api;
use crate::devices::hierarchy::{InventoryIndex, TraversalLimitExceeded};
use crate::fields::parse_id;

/// All subscriptions of all tenants.
#[derive(Default)]
pub struct SubscriptionIndex(RwLock<FastHashMap<Tenant, TenantSubscriptions>>);

#[derive(Default)]
struct TenantSubscriptions {
    by_id: BTreeMap<u64, Arc<Subscription>>,
    by_source: FastHashMap<SourceId, Vec<Arc<Subscription>>>,
    /// The subscriptions in `by_source` that also match descendants of their source, by source id.
    with_children: FastHashMap<u64, Vec<Arc<Subscription>>>,
    /// Tenant-wide subscriptions, by API and type filter.
    tenant_wide: FastHashMap<Api, BTreeMap<Option<String>, TypeFilterGroup>>,
    sent_values: Arc<SentValues>,
}

/// Tenant-wide subscriptions with the same API and type filter.
#[derive(Default)]
struct TypeFilterGroup {
    /// Each subscription, with the value of `dropped_count` when it was added.
    subscriptions: Vec<(Arc<Subscription>, u64)>,
    /// The number of messages that were dropped for the whole group.
    dropped_count: AtomicU64,
}

impl SubscriptionIndex {
    /// Returns the id and frame type of each subscription that matches `message`, before filters run.
    ///
    /// `filter_drops` gets one subscription of a group and the group's size, and returns whether its type filter is
    /// known to drop the message. Such groups are skipped.
    ///
    /// `is_from` returns whether the message comes from a device.
    ///
    /// `ancestors` returns the ids of all ancestors of the message's source, without duplicates and without the source
    /// itself. It is only called if a subscription follows children and the API supports that.
    ///
    /// # Errors
    /// If `ancestors` fails.
    pub fn matching<E>(
        &self,
        message: &Message,
        filter_drops: impl Fn(&Subscription, usize) -> bool,
        is_from: impl Fn(&DeviceSelector) -> bool,
        ancestors: impl FnOnce() -> Result<Vec<u64>, E>,
    ) -> Result<Vec<(u64, &'static str)>, E> {
        let tenants = self.read();
        let (Some(subscriptions), Some(api)) = (tenants.get(&message.tenant), Api::from_name(&message.api)) else {
            return Ok(Vec::new());
        };
        let needs_ancestors = !subscriptions.with_children.is_empty() && api.name_with_children().is_some();
        let ancestors = if needs_ancestors { ancestors()? } else { Vec::new() };
        let by_source = subscriptions.by_source.get(&message.source).into_iter().flatten();
        let tenant_wide = subscriptions.tenant_wide.get(&api).into_iter().flat_map(BTreeMap::values);
        let tenant_wide = tenant_wide.filter(|group| !group.try_drop_for_all(api, message.action, &filter_drops));
        let tenant_wide =
            tenant_wide.flat_map(|group| group.subscriptions.iter().map(|(subscription, _)| subscription));
        let tenant_wide = tenant_wide.filter(|subscription| subscription.device.as_ref().is_none_or(&is_from));
        let direct_matches = by_source.chain(tenant_wide).map(|subscription| (subscription, true));
        let by_ancestor = ancestors
            .iter()
            .filter_map(|id| subscriptions.with_children.get(id))
            .flatten()
            .map(|subscription| (subscription, false));
        Ok(direct_matches
            .chain(by_ancestor)
            .flat_map(|(subscription, is_own_source)| {
                subscription.frame_types(api, message.action, is_own_source).map(|kind| (subscription.id, kind))
            })
            .collect())
    }

    /// False if no subscription matches the source's messages of this API, so that they need not be built.
    pub fn may_match(&self, tenant: &Tenant, api: Api, source: u64) -> bool {
        self.read().get(tenant).is_some_and(|subscriptions| {
            subscriptions.tenant_wide.contains_key(&api)
                || !subscriptions.with_children.is_empty()
                || subscriptions.by_source.contains_key(&source_id(source))
        })
    }

    /// Whether an output of the tenant has `includeStates`.
    pub fn wants_states(&self, tenant: &Tenant) -> bool {
        self.sent_values(tenant).is_some()
    }

    /// The values that outputs have got, or `None` if no output of the tenant has `includeStates`.
    pub(crate) fn sent_values(&self, tenant: &Tenant) -> Option<Arc<SentValues>> {
        let tenants = self.read();
        let subscriptions = tenants.get(tenant)?;
        let groups = subscriptions.tenant_wide.get(&Api::States)?;
        (!groups.is_empty()).then(|| subscriptions.sent_values.clone())
    }

    /// Lets the next report of each on/off value and text go to the outputs, even if it is no change.
    pub fn resend_states(&self, tenant: &Tenant) {
        if let Some(sent) = self.sent_values(tenant) {
            sent.clear();
        }
    }

    /// Adds a subscription.
    pub(crate) fn insert(&self, tenant: &Tenant, subscription: Subscription) {
        self.write().entry(tenant.clone()).or_default().insert(Arc::new(subscription));
    }

    /// Replaces the subscription that has the same id, if there is one.
    pub(crate) fn replace(&self, tenant: &Tenant, subscription: Subscription) {
        let mut tenants = self.write();
        // An unchanged subscription stays in its groups, and so keeps its count of dropped messages.
        if let Some(subscriptions) = tenants.get_mut(tenant)
            && subscriptions.by_id.get(&subscription.id).is_some_and(|old| **old != subscription)
        {
            subscriptions.remove(subscription.id);
            subscriptions.insert(Arc::new(subscription));
        }
    }

    /// Removes a subscription. Returns `false` if there is none with this id.
    pub(crate) fn remove(&self, tenant: &Tenant, id: u64) -> bool {
        self.write().get_mut(tenant).is_some_and(|subscriptions| subscriptions.remove(id))
    }

    /// Returns one subscription of the tenant.
    #[must_use]
    pub fn get(&self, tenant: &Tenant, id: u64) -> Option<Arc<Subscription>> {
        self.read().get(tenant)?.by_id.get(&id).cloned()
    }

    /// Returns how many messages were dropped for this subscription as part of a group. Its plugins have not counted
    /// them.
    #[must_use]
    pub fn dropped_count(&self, tenant: &Tenant, id: u64) -> u64 {
        let tenants = self.read();
        let Some(subscriptions) = tenants.get(tenant) else { return 0 };
        let Some(subscription) = subscriptions.by_id.get(&id) else { return 0 };
        let groups = subscriptions.tenant_wide.values().filter_map(|groups| groups.get(&subscription.type_filter));
        let dropped_in_group = |group: &TypeFilterGroup| {
            let (_, dropped_before) = group.subscriptions.iter().find(|(subscription, _)| subscription.id == id)?;
            Some(group.dropped_count.load(Relaxed) - dropped_before)
        };
        groups.filter_map(dropped_in_group).sum()
    }

    /// How many subscriptions the tenant has.
    #[must_use]
    pub fn count(&self, tenant: &Tenant) -> usize {
        self.read().get(tenant).map_or(0, |subscriptions| subscriptions.by_id.len())
    }

    /// Returns the tenant's subscriptions for which `keep` is true, by ascending id.
    pub fn list(&self, tenant: &Tenant, keep: impl Fn(&Subscription) -> bool) -> Vec<Arc<Subscription>> {
        let tenants = self.read();
        let subscriptions = tenants.get(tenant).into_iter().flat_map(|subscriptions| subscriptions.by_id.values());
        subscriptions.filter(|subscription| keep(subscription)).cloned().collect()
    }

    fn read(&self) -> RwLockReadGuard<'_, FastHashMap<Tenant, TenantSubscriptions>> {
        self.0.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, FastHashMap<Tenant, TenantSubscriptions>> {
        self.0.write()
    }
}

impl TenantSubscriptions {
    fn insert(&mut self, subscription: Arc<Subscription>) {
        self.by_id.insert(subscription.id, subscription.clone());
        match subscription.source {
            Some(id) => {
                if subscription.follows_children() {
                    self.with_children.entry(id).or_default().push(subscription.clone());
                }
                self.by_source.entry(source_id(id)).or_default().push(subscription);
            }
            None => {
                // If a tenant-wide subscription matches any action of an API, it matches CREATE.
                let matches = |api: &Api| subscription.frame_types(*api, Action::Create, true).next().is_some();
                for api in Api::WITH_STATES.into_iter().chain([Api::Audit]).filter(matches) {
                    let by_filter = self.tenant_wide.entry(api).or_default();
                    let group = by_filter.entry(subscription.type_filter.clone()).or_default();
                    group.subscriptions.push((subscription.clone(), group.dropped_count.load(Relaxed)));
                }
            }
        }
    }

    fn remove(&mut self, id: u64) -> bool {
        let Some(subscription) = self.by_id.remove(&id) else { return false };
        let is_other = |other: &Arc<Subscription>| !Arc::ptr_eq(other, &subscription);
        match subscription.source {
            None => {
                for by_filter in self.tenant_wide.values_mut() {
                    if let Some(group) = by_filter.get_mut(&subscription.type_filter) {
                        group.subscriptions.retain(|(other, _)| is_other(other));
                        if group.subscriptions.is_empty() {
                            by_filter.remove(&subscription.type_filter);
                        }
                    }
                }
            }
            Some(source) => {
                retain_in_list(&mut self.by_source, &source_id(source), is_other);
                retain_in_list(&mut self.with_children, &source, is_other);
            }
        }
        true
    }
}

impl TypeFilterGroup {
    /// Returns whether the whole group drops the message, and counts it if so.
    fn try_drop_for_all(&self, api: Api, action: Action, filter_drops: impl Fn(&Subscription, usize) -> bool) -> bool {
        let Some((subscription, _)) = self.subscriptions.first() else { return true };
        // Only subscriptions with `inventoryUpdates` match these, so the first one does not stand for the group.
        let differs_within_group = api == Api::ManagedObjects && action != Action::Create;
        let is_dropped = subscription.type_filter.is_some()
            && !differs_within_group
            && subscription.frame_types(api, action, true).next().is_some()
            && filter_drops(subscription, self.subscriptions.len());
        self.dropped_count.fetch_add(is_dropped.into(), Relaxed);
        is_dropped
    }
}

/// Builds the pipeline's subscription lookup. `max_ancestors` limits the search for subscriptions that follow children.
pub fn build_selector(
    index: Arc<SubscriptionIndex>,
    inventory: Arc<InventoryIndex>,
    max_ancestors: usize,
) -> SubscriptionSelector {
    Box::new(move |message, filter_drops| {
        // The `typeFilter` is the subscription's first filter.
        let filter_drops = |subscription: &Subscription, count| filter_drops(subscription.id, count);
        let is_from = |device: &DeviceSelector| device.selects(&inventory, message);
        index.matching(message, filter_drops, is_from, || source_ancestors(&inventory, message, max_ancestors))
    })
}

/// Returns the ids of the current ancestors of the message's source.
///
/// # Errors
/// If there are more than `limit`, because the matching subscriptions are then unknown.
pub fn source_ancestors(inventory: &InventoryIndex, message: &Message, limit: usize) -> Result<Vec<u64>, WriteError> {
    let Some(object_id) = parse_id(message.source.as_str()) else { return Ok(Vec::new()) };
    inventory.ancestor_ids(object_id, limit).map_err(|TraversalLimitExceeded| {
        let text = format!("the managed object '{object_id}' has more than {limit} ancestors").into();
        WriteError::SelectionFailed { reason: "ancestors", text }
    })
}

fn retain_in_list<K: Eq + Hash>(
    lists: &mut FastHashMap<K, Vec<Arc<Subscription>>>,
    key: &K,
    keep: impl Fn(&Arc<Subscription>) -> bool,
) {
    if let Some(list) = lists.get_mut(key) {
        list.retain(keep);
        if list.is_empty() {
            lists.remove(key);
        }
    }
}

fn source_id(id: u64) -> SourceId {
    SourceId::from(id.to_string().as_str())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::collections::BTreeSet;

    use bytes::Bytes;
    use proptest::prelude::*;
    use serde_json::json;
    use tidegate_base::message::Action;

    use super::*;

    fn message(tenant: &str, api: Api, source: u64) -> Message {
        let tenant = tenant.into();
        let api = api.into();
        let source = source_id(source);
        Message {
            tenant,
            api,
            action: Action::Create,
            source,
            kind: None,
            time: "".into(),
            body: Bytes::new(),
            record: None,
        }
    }

    fn subscription(id: u64, source: Option<u64>, apis: &[&str]) -> Subscription {
        let mut body = json!({"context": "tenant", "subscription": "s", "subscriptionFilter": {"apis": apis}});
        if let Some(source) = source {
            body["context"] = "mo".into();
            body["source"] = json!({"id": source.to_string()});
        }
        Subscription { id, ..Subscription::parse(body.to_string().as_bytes()).unwrap().0 }
    }

    /// Returns the matching subscription ids and their frame types, sorted.
    fn matches(index: &SubscriptionIndex, message: &Message, ancestors: &[u64]) -> Vec<(u64, &'static str)> {
        let mut matches = index.matching(message, |_, _| false, |_| true, || Ok::<_, !>(ancestors.to_vec())).unwrap();
        matches.sort_unstable();
        matches
    }

    #[test]
    fn messages_reach_subscriptions_of_ancestors() {
        let index = SubscriptionIndex::default();
        for (id, source, apis) in [
            (1, Some(10), &["eventsWithChildren"][..]),
            (2, Some(10), &["events"]),
            (3, Some(10), &["*"]),
            (4, Some(11), &["alarmsWithChildren", "events"]),
            (5, None, &["events"]),
            (6, Some(12), &["eventsWithChildren", "events"]),
        ] {
            index.insert(&"t".into(), subscription(id, source, apis));
        }
        let event = message("t", Api::Events, 12);
        let direct_matches = [(5, "events"), (6, "events"), (6, "eventsWithChildren")];
        assert_eq!(matches(&index, &event, &[]), direct_matches);
        let all = [
            (1, "eventsWithChildren"),
            (3, "eventsWithChildren"),
            direct_matches[0],
            direct_matches[1],
            direct_matches[2],
        ];
        assert_eq!(matches(&index, &event, &[11, 10]), all);
        assert_eq!(
            matches(&index, &message("t", Api::Alarms, 12), &[11, 10]),
            [(3, "alarmsWithChildren"), (4, "alarmsWithChildren")]
        );
        for id in [1, 3, 6] {
            assert!(index.remove(&"t".into(), id));
        }
        assert_eq!(matches(&index, &event, &[11, 10]), [(5, "events")]);
    }

    #[test]
    fn ancestors_are_only_looked_up_when_needed() {
        let index = SubscriptionIndex::default();
        index.insert(&"t".into(), subscription(1, Some(10), &["events", "measurements"]));
        let looks_up_ancestors =
            |tenant, api| index.matching(&message(tenant, api, 12), |_, _| false, |_| true, || Err("asked")).is_err();
        assert!(!looks_up_ancestors("t", Api::Events), "no subscription follows children");
        index.insert(&"t".into(), subscription(2, Some(10), &["eventsWithChildren"]));
        assert!(looks_up_ancestors("t", Api::Events) && looks_up_ancestors("t", Api::Alarms));
        assert!(
            !looks_up_ancestors("t", Api::Measurements)
                && !looks_up_ancestors("t", Api::ManagedObjects)
                && !looks_up_ancestors("t", Api::Operations)
        );
        assert!(!looks_up_ancestors("u", Api::Events), "another tenant");
        index.remove(&"t".into(), 2);
        assert!(!looks_up_ancestors("t", Api::Events));
    }

    #[test]
    fn equal_type_filters_are_evaluated_once() {
        let (index, tenant) = (SubscriptionIndex::default(), "t".into());
        let insert = |id, apis: &[&str], type_filter: Option<&str>| {
            let type_filter = type_filter.map(str::to_owned);
            index.insert(&tenant, Subscription { type_filter, ..subscription(id, None, apis) });
        };
        let evaluated_filters = std::cell::RefCell::new(Vec::new());
        let found = |api, action| {
            let filter_drops = |subscription: &Subscription, count| {
                evaluated_filters.borrow_mut().push((subscription.type_filter.clone().unwrap(), count));
                subscription.type_filter.as_deref() == Some("a")
            };
            let message = Message { action, ..message("t", api, 7) };
            let found = index.matching(&message, filter_drops, |_| true, || Ok::<_, !>(Vec::new())).unwrap();
            let mut evaluated_filters = evaluated_filters.take();
            evaluated_filters.sort_unstable();
            (found.into_iter().map(|(id, _)| id).collect::<Vec<_>>(), evaluated_filters)
        };
        let entry = |name: &str, count| (name.to_owned(), count);
        for (id, filter) in [(1, Some("a")), (2, None), (3, Some("b")), (4, Some("a"))] {
            insert(id, &["events", "managedobjects"], filter);
        }
        assert_eq!(found(Api::Events, Action::Create), (vec![2, 3], vec![entry("a", 2), entry("b", 1)]));
        assert_eq!(found(Api::ManagedObjects, Action::Update), (vec![], vec![]), "no subscription matches");
        insert(5, &["*"], Some("a"));
        assert_eq!(found(Api::Events, Action::Delete), (vec![2, 3], vec![entry("a", 3), entry("b", 1)]));
        assert_eq!(found(Api::ManagedObjects, Action::Create), (vec![2, 3], vec![entry("a", 3), entry("b", 1)]));
        assert_eq!(found(Api::Measurements, Action::Create), (vec![], vec![]), "measurements must be named explicitly");
        assert_eq!([1, 2, 3, 4, 5, 6].map(|id| index.dropped_count(&tenant, id)), [3, 0, 0, 3, 2, 0]);
        for id in [1, 4, 5] {
            index.remove(&tenant, id);
        }
        assert_eq!(found(Api::Events, Action::Create), (vec![2, 3], vec![entry("b", 1)]));
    }

    proptest! {
        /// The result equals that of checking each subscription's source against the message's source and its
        /// ancestors.
        #[test]
        fn index_matches_a_linear_scan(
            subscriptions in prop::collection::vec((prop::option::of(0..6_u64), 0..5_usize), 0..12),
            removed in prop::collection::btree_set(0..12_u64, 0..4),
            ancestors in prop::collection::btree_set(0..6_u64, 0..6),
            source in 0..6_u64,
            api in prop::sample::select(vec![Api::Events, Api::Alarms, Api::Measurements]),
        ) {
            const APIS: [&[&str]; 5] =
                [&["*"], &["events"], &["eventsWithChildren"], &["alarmsWithChildren", "alarms"], &["measurements"]];
            let ancestors: BTreeSet<u64> = ancestors.into_iter().filter(|id| *id != source).collect();
            let index = SubscriptionIndex::default();
            let mut expected = Vec::new();
            let message = message("t", api, source);
            for (id, (subscribed_source, apis)) in (0..).zip(subscriptions) {
                // The tenant context does not allow `…WithChildren`.
                let apis = if subscribed_source.is_none() && matches!(apis, 2 | 3) { APIS[1] } else { APIS[apis] };
                let subscription = subscription(id, subscribed_source, apis);
                let is_own_source = subscribed_source.is_none_or(|subscribed_source| subscribed_source == source);
                if !removed.contains(&id)
                    && (is_own_source
                        || subscribed_source.is_some_and(|subscribed_source| ancestors.contains(&subscribed_source)))
                {
                    expected.extend(subscription.frame_types(api, Action::Create, is_own_source).map(|kind| (id, kind)));
                }
                index.insert(&"t".into(), subscription);
            }
            for id in removed {
                index.remove(&"t".into(), id);
            }
            expected.sort_unstable();
            let ancestors: Vec<_> = ancestors.into_iter().collect();
            prop_assert_eq!(matches(&index, &message, &ancestors), expected);
        }
    }
}
