//! The live instances of one worker thread.
//!
//! Stateful instances live as long as their subscription, and [`StatefulLimit`] bounds their number. Stateless
//! instances are cached up to a capacity, and are evicted from the tenant that has the most.

use std::collections::HashMap;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use lru::LruCache;
use metrics::{Counter, counter};

use super::guest::Live;
use super::{Instance, Plugin};
use crate::base::message::Tenant;

/// When the cache is full and the largest tenant adds an instance, only one in this many replaces its least recently
/// used one.
const TURNED_AWAY: usize = 8;
/// The number of scripts for which an evicted instance is kept, to be reused with other settings.
const SPARES: NonZeroUsize = NonZeroUsize::new(8).expect("not zero");

/// Limits the stateful instances across all threads and tenants.
pub(super) struct Places {
    taken: AtomicUsize,
    most: usize,
}

/// A permit from [`StatefulLimit`]. It is acquired when an instance is configured for a subscription, and released with
/// the last handle.
pub(super) struct Place(Arc<Places>);

impl Places {
    pub(super) fn new(most: usize) -> Arc<Self> {
        Arc::new(Self { taken: AtomicUsize::new(0), most })
    }

    pub(super) fn take_free(self: &Arc<Self>) -> Option<Place> {
        let one_more = |taken| (taken < self.most).then_some(taken + 1);
        self.taken.fetch_update(Relaxed, Relaxed, one_more).ok().map(|_| Place(Arc::clone(self)))
    }

    /// Acquires a permit even above the limit, for subscriptions that existed before the limit was set.
    pub(super) fn take(self: &Arc<Self>) -> Place {
        self.taken.fetch_add(1, Relaxed);
        Place(Arc::clone(self))
    }

    /// The number of permits in use, if it is above the limit.
    pub(super) fn too_many(&self) -> Option<usize> {
        Some(self.taken.load(Relaxed)).filter(|taken| *taken > self.most)
    }

    pub(super) fn most(&self) -> usize {
        self.most
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.0.taken.fetch_sub(1, Relaxed);
    }
}

/// See the module documentation.
pub(super) struct Lives {
    stateless: Group,
    stateful: Group,
    /// Evicted script instances. Reconfiguring one takes a tenth of the time of creating a new one.
    spares: LruCache<Plugin, Live>,
    places: Arc<Places>,
    /// The limit on stateless instances. It also applies to stateful ones while [`StatefulLimit`] is exceeded.
    bound: usize,
    idle: Duration,
    turned_away: usize,
    /// With more stateful instances than this, those of deleted subscriptions are swept.
    crowd: usize,
}

impl Lives {
    pub(super) fn new(bound: NonZeroUsize, idle: Duration, places: Arc<Places>) -> Self {
        let (stateless, stateful) = (Group::default(), Group::default());
        let spares = LruCache::new(SPARES);
        Self { stateless, stateful, spares, places, bound: bound.get(), idle, turned_away: 0, crowd: 0 }
    }

    /// Removes an instance from the cache for a call.
    pub(super) fn take(&mut self, instance: &Instance) -> Option<Live> {
        if instance.keeps_state() { self.stateful.take(instance) } else { self.stateless.take(instance) }
    }

    /// Takes a stateless instance of the same script that has other settings.
    pub(super) fn take_spare(&mut self, instance: &Instance) -> Option<Live> {
        if instance.keeps_state() { None } else { self.spares.pop(instance.plugin()) }
    }

    /// Returns an instance after a call, or adds a new one.
    pub(super) fn put(&mut self, instance: &Instance, live: Live) {
        if instance.keeps_state() {
            self.put_stateful(instance, live);
        } else if self.stateless.count < self.bound || self.makes_room(instance.tenant()) {
            self.stateless.push(instance, live);
        } else {
            self.spare(instance, live);
        }
    }

    fn spare(&mut self, instance: &Instance, live: Live) {
        if instance.plugin().0.is_script() {
            self.spares.put(instance.plugin().clone(), live);
        }
    }

    /// Tries to evict a stateless instance so that `tenant` can add one. A tenant with many instances never evicts from
    /// one with few.
    ///
    /// Messages call all instances in a cycle. With plain LRU and one instance more than the capacity, each would be
    /// evicted just before its next use. So most new instances are not admitted.
    fn makes_room(&mut self, tenant: &Tenant) -> bool {
        let Some(largest) = self.stateless.largest() else { return true };
        if largest == *tenant {
            self.turned_away += 1;
            if !self.turned_away.is_multiple_of(TURNED_AWAY) {
                return false;
            }
        }
        if let Some((instance, live)) = self.stateless.pop_oldest(&largest) {
            self.spare(&instance, live);
        }
        true
    }

    fn put_stateful(&mut self, instance: &Instance, live: Live) {
        self.stateful.push(instance, live);
        if self.stateful.count > self.crowd {
            self.stateful.drop_unowned();
            self.crowd = self.bound.max(2 * self.stateful.count);
        }
        if self.places.too_many().is_some()
            && self.stateful.count > self.bound
            && let Some(largest) = self.stateful.largest()
        {
            drop(self.stateful.pop_oldest(&largest));
            state_lost("eviction").increment(1);
        }
    }

    pub(super) fn clear(&mut self) {
        state_lost("trap").increment(self.stateful.count as u64);
        (self.stateless, self.stateful) = (Group::default(), Group::default());
        self.spares.clear();
    }

    /// The time until the next instance becomes idle.
    pub(super) fn next_expiry(&self) -> Option<Duration> {
        let lives = self.stateless.tenants.values().chain(self.stateful.tenants.values());
        let oldest = lives.filter_map(LruCache::peek_lru).map(|(_, live)| live);
        oldest
            .chain(self.spares.peek_lru().map(|(_, live)| live))
            .map(|live| self.idle.saturating_sub(live.used.elapsed()))
            .min()
    }

    /// Drops idle instances. A stateful one is only dropped if its subscription is gone too.
    pub(super) fn drop_idle(&mut self) {
        self.stateless.drop_idle(self.idle, |_| true);
        self.stateful.drop_idle(self.idle, |instance| !is_owned(instance));
        while self.spares.peek_lru().is_some_and(|(_, live)| live.used.elapsed() >= self.idle) {
            self.spares.pop_lru();
        }
    }
}

/// Instances by tenant, in LRU order.
#[derive(Default)]
struct Group {
    tenants: HashMap<Tenant, LruCache<Instance, Live>>,
    count: usize,
}

impl Group {
    fn take(&mut self, instance: &Instance) -> Option<Live> {
        let live = self.tenants.get_mut(instance.tenant())?.pop(instance);
        self.count -= usize::from(live.is_some());
        live
    }

    fn push(&mut self, instance: &Instance, live: Live) {
        if !self.tenants.contains_key(instance.tenant()) {
            self.tenants.insert(instance.tenant().clone(), LruCache::unbounded());
        }
        let lives = self.tenants.get_mut(instance.tenant()).expect("invariant: it was just inserted");
        self.count += usize::from(lives.push(instance.without_place(), live).is_none());
    }

    fn largest(&self) -> Option<Tenant> {
        self.tenants.iter().max_by_key(|(_, lives)| lives.len()).map(|(tenant, _)| tenant.clone())
    }

    fn pop_oldest(&mut self, tenant: &Tenant) -> Option<(Instance, Live)> {
        let oldest = self.tenants.get_mut(tenant)?.pop_lru();
        self.count -= usize::from(oldest.is_some());
        oldest
    }

    /// Drops the instances that are idle and for which `can_drop` returns true.
    fn drop_idle(&mut self, idle: Duration, may_go: impl Fn(&Instance) -> bool) {
        for lives in self.tenants.values_mut() {
            // Visit each instance at most once. One that is kept is checked again after another idle timeout.
            for _ in 0..lives.len() {
                if lives.peek_lru().is_none_or(|(_, live)| live.used.elapsed() < idle) {
                    break;
                }
                if let Some((instance, mut live)) = lives.pop_lru() {
                    if may_go(&instance) {
                        self.count -= 1;
                    } else {
                        live.used = Instant::now();
                        lives.push(instance, live);
                    }
                }
            }
        }
    }

    fn drop_unowned(&mut self) {
        for lives in self.tenants.values_mut() {
            // Move the instances instead of cloning them, since a clone would count as an owner.
            let (owned, unowned): (Vec<_>, Vec<_>) =
                std::iter::from_fn(|| lives.pop_lru()).partition(|(instance, _)| is_owned(instance));
            self.count -= unowned.len();
            owned.into_iter().for_each(|(instance, live)| drop(lives.push(instance, live)));
        }
    }
}

/// Whether a subscription or an in-flight message still holds the instance.
fn is_owned(instance: &Instance) -> bool {
    Arc::strong_count(&instance.0) > 1
}

/// Counts stateful instances that were dropped with their state.
pub(super) fn state_lost(reason: &'static str) -> Counter {
    counter!("tidegate_plugin_state_lost_total", "reason" => reason)
}
