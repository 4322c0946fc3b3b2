//! Finds the subscriptions that match a message, without scanning the others.
//!
//! Only tenant, API, action and source are matched here. Plugins handle everything that depends on a message's content.
//! As an optimization, subscriptions with the same `typeFilter` are skipped as a group when that filter is known to
//! drop the message.

use std::collections::BTreeMap;
use std::hash::Hash;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::subscription::Subscription;
use crate::base::fast_hash::FastHashMap;
use crate::base::message::{Action, Message, SourceId, Tenant};
use crate::cumulocity::api::Api;
use crate::cumulocity::fields::parse_id;
use crate::cumulocity::inventory::hierarchy::{Sources, TooMany};
use crate::engine::pipeline::SubscriptionSelector;
use crate::engine::writer::WriteError;

/// All subscriptions of all tenants.
#[derive(Default)]
pub struct Index(RwLock<FastHashMap<Tenant, OfTenant>>);

#[derive(Default)]
struct OfTenant {
    by_id: BTreeMap<u64, Arc<Subscription>>,
    by_source: FastHashMap<SourceId, Vec<Arc<Subscription>>>,
    /// The subscriptions in `by_source` that also match descendants of their source, by source id.
    following: FastHashMap<u64, Vec<Arc<Subscription>>>,
    /// Tenant-wide subscriptions, by API and type filter.
    tenant_wide: FastHashMap<Api, BTreeMap<Option<String>, Alike>>,
}

/// Tenant-wide subscriptions with the same API and type filter.
#[derive(Default)]
struct Alike {
    /// Each subscription, with the value of `dropped` when it was added.
    all: Vec<(Arc<Subscription>, u64)>,
    /// The number of messages that were dropped for the whole group.
    dropped: AtomicU64,
}

impl Index {
    /// Returns the id and frame type of each subscription that matches `message`, before filters run.
    ///
    /// `drops` gets one subscription of a group and the group's size, and returns whether its type filter is known to
    /// drop the message. Such groups are skipped.
    ///
    /// `ancestors` returns the ids of all ancestors of the message's source, without duplicates and without the source
    /// itself. It is only called if a subscription follows children and the API supports that.
    ///
    /// # Errors
    /// If `ancestors` fails.
    pub fn matching<E>(
        &self,
        message: &Message,
        drops: impl Fn(&Subscription, usize) -> bool,
        above: impl FnOnce() -> Result<Vec<u64>, E>,
    ) -> Result<Vec<(u64, &'static str)>, E> {
        let tenants = self.read();
        let (Some(subscriptions), Some(api)) = (tenants.get(&message.tenant), Api::of(&message.api)) else {
            return Ok(Vec::new());
        };
        let asks = !subscriptions.following.is_empty() && api.with_children().is_some();
        let above = if asks { above()? } else { Vec::new() };
        let of_source = subscriptions.by_source.get(&message.source).into_iter().flatten();
        let tenant_wide = subscriptions.tenant_wide.get(&api).into_iter().flat_map(BTreeMap::values);
        let tenant_wide = tenant_wide.filter(|alike| !alike.drop_all(api, message.action, &drops));
        let tenant_wide = tenant_wide.flat_map(|alike| alike.all.iter().map(|(one, _)| one));
        let own = of_source.chain(tenant_wide).map(|one| (one, true));
        let of_children =
            above.iter().filter_map(|id| subscriptions.following.get(id)).flatten().map(|one| (one, false));
        Ok(own
            .chain(of_children)
            .flat_map(|(one, own)| one.types(api, message.action, own).map(|kind| (one.id, kind)))
            .collect())
    }

    /// Adds a subscription.
    pub fn insert(&self, tenant: &Tenant, subscription: Subscription) {
        self.write().entry(tenant.clone()).or_default().insert(Arc::new(subscription));
    }

    /// Removes a subscription. Returns `false` if there is none with this id.
    pub fn remove(&self, tenant: &Tenant, id: u64) -> bool {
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
    pub fn dropped(&self, tenant: &Tenant, id: u64) -> u64 {
        let tenants = self.read();
        let Some(subscriptions) = tenants.get(tenant) else { return 0 };
        let Some(subscription) = subscriptions.by_id.get(&id) else { return 0 };
        let alike = subscriptions.tenant_wide.values().filter_map(|alike| alike.get(&subscription.type_filter));
        let dropped = |alike: &Alike| {
            let (_, before) = alike.all.iter().find(|(one, _)| one.id == id)?;
            Some(alike.dropped.load(Relaxed) - before)
        };
        alike.filter_map(dropped).sum()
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
        subscriptions.filter(|one| keep(one)).cloned().collect()
    }

    fn read(&self) -> RwLockReadGuard<'_, FastHashMap<Tenant, OfTenant>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, FastHashMap<Tenant, OfTenant>> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl OfTenant {
    fn insert(&mut self, subscription: Arc<Subscription>) {
        self.by_id.insert(subscription.id, subscription.clone());
        match subscription.source {
            Some(id) => {
                if subscription.follows_children() {
                    self.following.entry(id).or_default().push(subscription.clone());
                }
                self.by_source.entry(source_id(id)).or_default().push(subscription);
            }
            None => {
                // If a tenant-wide subscription matches any action of an API, it matches CREATE.
                let takes = |api: &Api| subscription.types(*api, Action::Create, true).next().is_some();
                for api in Api::ALL.into_iter().filter(takes) {
                    let by_filter = self.tenant_wide.entry(api).or_default();
                    let alike = by_filter.entry(subscription.type_filter.clone()).or_default();
                    alike.all.push((subscription.clone(), alike.dropped.load(Relaxed)));
                }
            }
        }
    }

    fn remove(&mut self, id: u64) -> bool {
        let Some(subscription) = self.by_id.remove(&id) else { return false };
        let others = |other: &Arc<Subscription>| !Arc::ptr_eq(other, &subscription);
        match subscription.source {
            None => {
                for by_filter in self.tenant_wide.values_mut() {
                    if let Some(alike) = by_filter.get_mut(&subscription.type_filter) {
                        alike.all.retain(|(other, _)| others(other));
                        if alike.all.is_empty() {
                            by_filter.remove(&subscription.type_filter);
                        }
                    }
                }
            }
            Some(source) => {
                retain(&mut self.by_source, &source_id(source), others);
                retain(&mut self.following, &source, others);
            }
        }
        true
    }
}

impl Alike {
    /// Returns whether the whole group drops the message, and counts it if so.
    fn drop_all(&self, api: Api, action: Action, drops: impl Fn(&Subscription, usize) -> bool) -> bool {
        let Some((one, _)) = self.all.first() else { return true };
        let dropped =
            one.type_filter.is_some() && one.types(api, action, true).next().is_some() && drops(one, self.all.len());
        self.dropped.fetch_add(dropped.into(), Relaxed);
        dropped
    }
}

/// Builds the pipeline's subscription lookup. `max_ancestors` limits the search for subscriptions that follow children.
pub(crate) fn select(index: Arc<Index>, sources: Arc<Sources>, ancestors: usize) -> SubscriptionSelector {
    Box::new(move |message, drops| {
        // The `typeFilter` is the subscription's first filter.
        let drops = |one: &Subscription, count| drops(one.id, count);
        index.matching(message, drops, || above(&sources, message, ancestors))
    })
}

/// Returns the ids of the current ancestors of the message's source.
///
/// # Errors
/// If there are more than `limit`, because the matching subscriptions are then unknown.
pub fn above(sources: &Sources, message: &Message, limit: usize) -> Result<Vec<u64>, WriteError> {
    let Some(object) = parse_id(message.source.as_str()) else { return Ok(Vec::new()) };
    sources.above(object, limit).map_err(|TooMany| {
        let text = format!("the managed object '{object}' has more than {limit} ancestors").into();
        WriteError::SelectionFailed { reason: "ancestors", text }
    })
}

fn retain<K: Eq + Hash>(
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
    use std::convert::Infallible;

    use bytes::Bytes;
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::base::message::Action;

    fn message(tenant: &str, api: Api, source: u64) -> Message {
        let (tenant, api, source) = (tenant.into(), api.into(), source_id(source));
        Message { tenant, api, action: Action::Create, source, kind: None, time: "".into(), body: Bytes::new() }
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
    fn found(index: &Index, message: &Message, above: &[u64]) -> Vec<(u64, &'static str)> {
        let mut found = index.matching(message, |_, _| false, || Ok::<_, Infallible>(above.to_vec())).unwrap();
        found.sort_unstable();
        found
    }

    #[test]
    fn messages_go_up_to_those_who_follow_children() {
        let index = Index::default();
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
        let own = [(5, "events"), (6, "events"), (6, "eventsWithChildren")];
        assert_eq!(found(&index, &event, &[]), own);
        let all = [(1, "eventsWithChildren"), (3, "eventsWithChildren"), own[0], own[1], own[2]];
        assert_eq!(found(&index, &event, &[11, 10]), all);
        assert_eq!(
            found(&index, &message("t", Api::Alarms, 12), &[11, 10]),
            [(3, "alarmsWithChildren"), (4, "alarmsWithChildren")]
        );
        for id in [1, 3, 6] {
            assert!(index.remove(&"t".into(), id));
        }
        assert_eq!(found(&index, &event, &[11, 10]), [(5, "events")]);
    }

    #[test]
    fn nobody_else_pays_for_the_walk() {
        let index = Index::default();
        index.insert(&"t".into(), subscription(1, Some(10), &["events", "measurements"]));
        let asked = |tenant, api| index.matching(&message(tenant, api, 12), |_, _| false, || Err("asked")).is_err();
        assert!(!asked("t", Api::Events), "no subscription follows children");
        index.insert(&"t".into(), subscription(2, Some(10), &["eventsWithChildren"]));
        assert!(asked("t", Api::Events) && asked("t", Api::Alarms));
        assert!(!asked("t", Api::Measurements) && !asked("t", Api::ManagedObjects) && !asked("t", Api::Operations));
        assert!(!asked("u", Api::Events), "another tenant");
        index.remove(&"t".into(), 2);
        assert!(!asked("t", Api::Events));
    }

    #[test]
    fn those_with_the_same_type_filter_are_asked_as_one() {
        let (index, tenant) = (Index::default(), "t".into());
        let insert = |id, apis: &[&str], type_filter: Option<&str>| {
            let type_filter = type_filter.map(str::to_owned);
            index.insert(&tenant, Subscription { type_filter, ..subscription(id, None, apis) });
        };
        let asked = std::cell::RefCell::new(Vec::new());
        let found = |api, action| {
            let drops = |one: &Subscription, count| {
                asked.borrow_mut().push((one.type_filter.clone().unwrap(), count));
                one.type_filter.as_deref() == Some("a")
            };
            let message = Message { action, ..message("t", api, 7) };
            let found = index.matching(&message, drops, || Ok::<_, Infallible>(Vec::new())).unwrap();
            let mut asked = asked.take();
            asked.sort_unstable();
            (found.into_iter().map(|(id, _)| id).collect::<Vec<_>>(), asked)
        };
        let of = |name: &str, count| (name.to_owned(), count);
        for (id, filter) in [(1, Some("a")), (2, None), (3, Some("b")), (4, Some("a"))] {
            insert(id, &["events", "managedobjects"], filter);
        }
        assert_eq!(found(Api::Events, Action::Create), (vec![2, 3], vec![of("a", 2), of("b", 1)]));
        assert_eq!(found(Api::ManagedObjects, Action::Update), (vec![], vec![]), "no subscription matches");
        insert(5, &["*"], Some("a"));
        assert_eq!(found(Api::Events, Action::Delete), (vec![2, 3], vec![of("a", 3), of("b", 1)]));
        assert_eq!(found(Api::ManagedObjects, Action::Create), (vec![2, 3], vec![of("a", 3), of("b", 1)]));
        assert_eq!(found(Api::Measurements, Action::Create), (vec![], vec![]), "measurements must be named explicitly");
        assert_eq!([1, 2, 3, 4, 5, 6].map(|id| index.dropped(&tenant, id)), [3, 0, 0, 3, 2, 0]);
        for id in [1, 4, 5] {
            index.remove(&tenant, id);
        }
        assert_eq!(found(Api::Events, Action::Create), (vec![2, 3], vec![of("b", 1)]));
    }

    proptest! {
        /// The result equals that of checking each subscription's source against the message's source and its
        /// ancestors.
        #[test]
        fn the_index_finds_what_a_look_at_every_subscription_finds(
            subscriptions in prop::collection::vec((prop::option::of(0..6_u64), 0..5_usize), 0..12),
            removed in prop::collection::btree_set(0..12_u64, 0..4),
            above in prop::collection::btree_set(0..6_u64, 0..6),
            source in 0..6_u64,
            api in prop::sample::select(vec![Api::Events, Api::Alarms, Api::Measurements]),
        ) {
            const APIS: [&[&str]; 5] =
                [&["*"], &["events"], &["eventsWithChildren"], &["alarmsWithChildren", "alarms"], &["measurements"]];
            let above: BTreeSet<u64> = above.into_iter().filter(|id| *id != source).collect();
            let index = Index::default();
            let mut expected = Vec::new();
            let message = message("t", api, source);
            for (id, (of, apis)) in (0..).zip(subscriptions) {
                // The tenant context does not allow `…WithChildren`.
                let apis = if of.is_none() && matches!(apis, 2 | 3) { APIS[1] } else { APIS[apis] };
                let subscription = subscription(id, of, apis);
                let own = of.is_none_or(|of| of == source);
                if !removed.contains(&id) && (own || of.is_some_and(|of| above.contains(&of))) {
                    expected.extend(subscription.types(api, Action::Create, own).map(|kind| (id, kind)));
                }
                index.insert(&"t".into(), subscription);
            }
            for id in removed {
                index.remove(&"t".into(), id);
            }
            expected.sort_unstable();
            let above: Vec<_> = above.into_iter().collect();
            prop_assert_eq!(found(&index, &message, &above), expected);
        }
    }
}
