//! The live instances of one worker thread.
//!
//! Stateful instances live as long as their subscription, unless memory is short, and [`StatefulLimit`] bounds their
//! number. Stateless instances are cached up to a capacity, and are evicted from the tenant that has the most.
//!
//! A filter that loses its state lets the wrong messages through, so a subscription that would exceed the limit is
//! refused. If a database already exceeds it, the least recently used instance loses its state.
//!
//! The cache is not a plain LRU cache: messages call the instances in a cycle, so LRU would evict each one just before
//! its next use. Instead, a full cache admits only a few of the new instances.
//!
//! Each cache has a lock, which other threads take only to drop an instance for the memory budget, or to fetch an
//! instance whose use has moved to them. An instance is outside the cache while it is called.

use std::collections::HashMap;
use std::num::NonZeroUsize;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use lru::LruCache;
use parking_lot::Mutex;
use tidegate_base::message::Tenant;

use super::cpu_time::without_charge;
use super::guest::LiveInstance;
use crate::memory::eviction::{EvictionClass, EvictionRank, IdleInstances, Lack, SMALL_INSTANCE_BYTES};
use crate::metrics;
use crate::{MemoryBudget, Plugin, PluginInstance};

/// When the cache is full and the tenant with the most instances adds another, only one in this many is admitted. It
/// replaces that tenant's least recently used instance.
const ADMIT_ONE_IN: usize = 8;
/// The number of scripts for which an evicted instance is kept, to be reused with other settings.
const MAX_SPARES: NonZeroUsize = NonZeroUsize::new(8).expect("not zero");

/// Limits the stateful instances across all threads and tenants.
pub(crate) struct StatefulLimit {
    in_use: AtomicUsize,
    max: usize,
    /// What all [`StatefulLoan`]s add to `max`.
    lent: AtomicUsize,
    /// The caches of all threads for live messages, one of which may have the instance of a given use.
    caches: Mutex<Vec<Weak<Mutex<CachedInstances>>>>,
}

/// A permit from [`StatefulLimit`]. It is acquired when an instance is configured for a subscription, and released with
/// the last handle.
pub(crate) struct StatefulPermit(Arc<StatefulLimit>);

/// Raises the limit on stateful instances until it is dropped, for a change that creates uses before it deletes others.
pub struct StatefulLoan {
    limit: Arc<StatefulLimit>,
    permits: usize,
}

impl StatefulLimit {
    pub(crate) fn new(max: usize) -> Arc<Self> {
        Arc::new(Self { in_use: AtomicUsize::new(0), max, lent: AtomicUsize::new(0), caches: Mutex::default() })
    }

    pub(crate) fn try_acquire(self: &Arc<Self>) -> Option<StatefulPermit> {
        let increment = |in_use| (in_use < self.max_with_loans()).then_some(in_use + 1);
        self.in_use.try_update(Relaxed, Relaxed, increment).ok().map(|_| StatefulPermit(Arc::clone(self)))
    }

    /// Acquires a permit even above the limit, for subscriptions that existed before the limit was set.
    pub(crate) fn force_acquire(self: &Arc<Self>) -> StatefulPermit {
        self.in_use.fetch_add(1, Relaxed);
        StatefulPermit(Arc::clone(self))
    }

    /// The number of permits in use, if it is above the limit.
    pub(crate) fn count_if_exceeded(&self) -> Option<usize> {
        Some(self.in_use.load(Relaxed)).filter(|in_use| *in_use > self.max_with_loans())
    }

    pub(crate) fn max(&self) -> usize {
        self.max
    }

    fn max_with_loans(&self) -> usize {
        self.max + self.lent.load(Relaxed)
    }

    /// The number of permits that are left, without loans.
    pub(crate) fn free(&self) -> usize {
        self.max.saturating_sub(self.in_use.load(Relaxed))
    }

    /// Makes this many more permits available, even if the limit is exceeded already.
    pub(crate) fn lend(self: &Arc<Self>, permits: usize) -> StatefulLoan {
        let permits = permits + self.in_use.load(Relaxed).saturating_sub(self.max);
        self.lent.fetch_add(permits, Relaxed);
        StatefulLoan { limit: Arc::clone(self), permits }
    }
}

impl Drop for StatefulLoan {
    fn drop(&mut self) {
        self.limit.lent.fetch_sub(self.permits, Relaxed);
    }
}

impl Drop for StatefulPermit {
    fn drop(&mut self) {
        self.0.in_use.fetch_sub(1, Relaxed);
    }
}

/// See the module documentation.
pub(crate) struct InstanceCache {
    instances: Arc<Mutex<CachedInstances>>,
    stateful_limit: Arc<StatefulLimit>,
    budget: MemoryBudget,
    /// The trial thread exchanges no instances with the others, so that a trial cannot change a live one.
    is_for_trials: bool,
}

impl InstanceCache {
    pub(crate) fn new(
        capacity: NonZeroUsize,
        idle_timeout: Duration,
        stateful_limit: Arc<StatefulLimit>,
        budget: &MemoryBudget,
        is_for_trials: bool,
    ) -> Self {
        let instances = Arc::new(Mutex::new(CachedInstances::new(capacity, idle_timeout, stateful_limit.clone())));
        let weak = Arc::downgrade(&instances);
        if !is_for_trials {
            stateful_limit.caches.lock().push(weak.clone());
        }
        budget.register(weak);
        Self { instances, stateful_limit, budget: budget.clone(), is_for_trials }
    }

    /// Removes an instance from the cache for a call. One that [follows its use](PluginInstance::follows_its_use) may
    /// come from the cache of another thread.
    pub(crate) fn take(&mut self, instance: &PluginInstance) -> Option<LiveInstance> {
        let own = self.instances.lock().take(instance);
        if own.is_some() || self.is_for_trials || !instance.follows_its_use() {
            return own;
        }
        let caches: Vec<_> = self.stateful_limit.caches.lock().iter().filter_map(Weak::upgrade).collect();
        caches.iter().find_map(|cache| cache.lock().take(instance))
    }

    /// Takes a stateless instance of the same script that has other settings.
    pub(crate) fn take_spare(&mut self, instance: &PluginInstance) -> Option<LiveInstance> {
        if !instance.may_use_spares() {
            return None;
        }
        let is_memory_short = self.budget.free_for_instances() < SMALL_INSTANCE_BYTES;
        let mut instances = self.instances.lock();
        let spare = instances.spares.pop(instance.plugin());
        if spare.is_none() && is_memory_short { instances.take_latest_as_spare(instance) } else { spare }
    }

    /// Returns an instance after a call, or adds a new one.
    pub(crate) fn put(&mut self, instance: &PluginInstance, mut live: LiveInstance) {
        // Settle under the lock, so that another thread that sees the lack also sees this instance.
        let mut instances = self.instances.lock();
        let is_pinned = instance.keeps_state() && live.has_instance_state();
        live.charge_mut().settle(is_pinned);
        instances.put(instance, live);
        drop(instances);
        self.budget.enforce();
    }

    /// Drops the stateful instances that no handle refers to, without waiting until they are idle.
    pub(crate) fn drop_unowned(&mut self) {
        self.instances.lock().stateful.drop_unowned();
    }

    pub(crate) fn clear(&mut self) {
        self.instances.lock().clear();
    }

    /// The time until the next instance becomes idle.
    pub(crate) fn time_until_expiry(&self) -> Option<Duration> {
        self.instances.lock().time_until_expiry()
    }

    /// Drops idle instances. A stateful one is only dropped if its subscription is gone too.
    pub(crate) fn drop_idle(&mut self) {
        self.instances.lock().drop_idle();
    }
}

impl IdleInstances for Mutex<CachedInstances> {
    fn highest_rank(&self, lack: Lack) -> Option<EvictionRank> {
        self.lock().first_to_evict(lack).map(|(rank, _)| rank)
    }

    fn evict(&self, lack: Lack, min_rank: EvictionRank) {
        let mut instances = self.lock();
        let Some((rank, slot)) = instances.first_to_evict(lack).filter(|(rank, _)| *rank >= min_rank) else { return };
        let evicted = match slot {
            Slot::Spare(plugin) => instances.spares.pop(&plugin),
            Slot::Used(instance) => instances.take(&instance),
        };
        // The cache's thread should not wait while the memory is unmapped.
        drop(instances);
        let evicted = evicted.expect("invariant: it was just found");
        evicted.charge().record_eviction(rank.class);
        // Unmapping a large instance takes milliseconds, and this thread may be in the call of a small one.
        without_charge(|| drop(evicted));
        if rank.class == EvictionClass::Pinned {
            metrics::PLUGIN_STATE_LOST.of("eviction").increment(1);
        }
    }
}

/// Where an instance is in a cache.
enum Slot {
    Used(PluginInstance),
    Spare(Plugin),
}

struct CachedInstances {
    stateless: TenantInstances,
    stateful: TenantInstances,
    /// Evicted script instances. Reconfiguring one takes a tenth of the time of creating a new one.
    spares: LruCache<Plugin, LiveInstance>,
    stateful_limit: Arc<StatefulLimit>,
    /// The limit on stateless instances. It also applies to stateful ones while [`StatefulLimit`] is exceeded.
    capacity: usize,
    idle_timeout: Duration,
    admission_attempts: usize,
    /// With more stateful instances than this, those of deleted subscriptions are swept.
    sweep_threshold: usize,
}

impl CachedInstances {
    fn new(capacity: NonZeroUsize, idle_timeout: Duration, stateful_limit: Arc<StatefulLimit>) -> Self {
        let (stateless, stateful) = (TenantInstances::default(), TenantInstances::default());
        let spares = LruCache::new(MAX_SPARES);
        Self {
            stateless,
            stateful,
            spares,
            stateful_limit,
            capacity: capacity.get(),
            idle_timeout,
            admission_attempts: 0,
            sweep_threshold: 0,
        }
    }

    fn take(&mut self, instance: &PluginInstance) -> Option<LiveInstance> {
        if instance.keeps_state() { self.stateful.take(instance) } else { self.stateless.take(instance) }
    }

    /// The instance with the highest rank.
    fn first_to_evict(&self, lack: Lack) -> Option<(EvictionRank, Slot)> {
        let now = Instant::now();
        let rank = |live: &LiveInstance, is_abandoned| {
            live.charge().as_idle(now.saturating_duration_since(live.last_used), is_abandoned).rank(lack)
        };
        if let Some((plugin, live)) = self.spares.peek_lru() {
            return Some((rank(live, true)?, Slot::Spare(plugin.clone())));
        }
        let instances = self.stateless.tenants.values().chain(self.stateful.tenants.values()).flatten();
        let ranked = instances.filter_map(|(instance, live)| {
            Some((rank(live, instance.keeps_state() && !is_owned(instance))?, instance))
        });
        ranked.max_by_key(|(rank, _)| *rank).map(|(rank, instance)| (rank, Slot::Used(instance.clone())))
    }

    /// While memory is short, a new instance would evict the most recently used one. If that runs the same script, it
    /// is reused instead. Now and then it is not, so that instances that are no longer used get evicted too.
    fn take_latest_as_spare(&mut self, instance: &PluginInstance) -> Option<LiveInstance> {
        self.admission_attempts += 1;
        let (latest, live) = self.stateless.tenants.get(instance.tenant())?.peek_mru()?;
        let is_reusable = latest.plugin() == instance.plugin() && latest.may_use_spares();
        let is_small = live.charge().bytes() <= SMALL_INSTANCE_BYTES;
        if !is_reusable || !is_small || self.admission_attempts.is_multiple_of(ADMIT_ONE_IN) {
            return None;
        }
        let latest = latest.clone();
        self.stateless.take(&latest)
    }

    fn put(&mut self, instance: &PluginInstance, live: LiveInstance) {
        if instance.keeps_state() {
            self.put_stateful(instance, live);
        } else if self.stateless.count < self.capacity || self.try_evict_for(instance.tenant()) {
            self.stateless.push(instance, live);
        } else {
            self.keep_as_spare(instance, live);
        }
    }

    fn keep_as_spare(&mut self, instance: &PluginInstance, live: LiveInstance) {
        if instance.may_use_spares() {
            self.spares.put(instance.plugin().clone(), live);
        }
    }

    /// Tries to evict a stateless instance so that `tenant` can add one. A tenant with many instances never evicts from
    /// one with few.
    ///
    /// Messages call all instances in a cycle. With plain LRU and one instance more than the capacity, each would be
    /// evicted just before its next use. So most new instances are not admitted.
    fn try_evict_for(&mut self, tenant: &Tenant) -> bool {
        let Some(largest) = self.stateless.largest_tenant() else { return true };
        if largest == *tenant {
            self.admission_attempts += 1;
            if !self.admission_attempts.is_multiple_of(ADMIT_ONE_IN) {
                return false;
            }
        }
        if let Some((instance, live)) = self.stateless.pop_oldest(&largest) {
            self.keep_as_spare(&instance, live);
        }
        true
    }

    fn put_stateful(&mut self, instance: &PluginInstance, live: LiveInstance) {
        self.stateful.push(instance, live);
        if self.stateful.count > self.sweep_threshold {
            self.stateful.drop_unowned();
            self.sweep_threshold = self.capacity.max(2 * self.stateful.count);
        }
        if self.stateful_limit.count_if_exceeded().is_some()
            && self.stateful.count > self.capacity
            && let Some(largest) = self.stateful.largest_tenant()
        {
            drop(self.stateful.pop_oldest(&largest));
            metrics::PLUGIN_STATE_LOST.of("eviction").increment(1);
        }
    }

    fn clear(&mut self) {
        metrics::PLUGIN_STATE_LOST.of("trap").increment(self.stateful.count as u64);
        (self.stateless, self.stateful) = (TenantInstances::default(), TenantInstances::default());
        self.spares.clear();
    }

    fn time_until_expiry(&self) -> Option<Duration> {
        let instances = self.stateless.tenants.values().chain(self.stateful.tenants.values());
        let oldest = instances.filter_map(LruCache::peek_lru).map(|(_, live)| live);
        oldest
            .chain(self.spares.peek_lru().map(|(_, live)| live))
            .map(|live| self.idle_timeout.saturating_sub(live.last_used.elapsed()))
            .min()
    }

    fn drop_idle(&mut self) {
        self.stateless.drop_idle(self.idle_timeout, |_| true);
        self.stateful.drop_idle(self.idle_timeout, |instance| !is_owned(instance));
        while self.spares.peek_lru().is_some_and(|(_, live)| live.last_used.elapsed() >= self.idle_timeout) {
            self.spares.pop_lru();
        }
    }
}

/// Instances by tenant, in LRU order.
#[derive(Default)]
struct TenantInstances {
    tenants: HashMap<Tenant, LruCache<PluginInstance, LiveInstance>>,
    count: usize,
}

impl TenantInstances {
    fn take(&mut self, instance: &PluginInstance) -> Option<LiveInstance> {
        let live = self.tenants.get_mut(instance.tenant())?.pop(instance);
        self.count -= usize::from(live.is_some());
        live
    }

    fn push(&mut self, instance: &PluginInstance, live: LiveInstance) {
        if !self.tenants.contains_key(instance.tenant()) {
            self.tenants.insert(instance.tenant().clone(), LruCache::unbounded());
        }
        let instances = self.tenants.get_mut(instance.tenant()).expect("invariant: it was just inserted");
        self.count += usize::from(instances.push(instance.without_permit(), live).is_none());
    }

    fn largest_tenant(&self) -> Option<Tenant> {
        self.tenants.iter().max_by_key(|(_, instances)| instances.len()).map(|(tenant, _)| tenant.clone())
    }

    fn pop_oldest(&mut self, tenant: &Tenant) -> Option<(PluginInstance, LiveInstance)> {
        let oldest = self.tenants.get_mut(tenant)?.pop_lru();
        self.count -= usize::from(oldest.is_some());
        oldest
    }

    /// Drops the instances that are idle and for which `can_drop` returns true.
    fn drop_idle(&mut self, idle_timeout: Duration, can_drop: impl Fn(&PluginInstance) -> bool) {
        for instances in self.tenants.values_mut() {
            // Visit each instance at most once. One that is kept is checked again after another idle timeout.
            for _ in 0..instances.len() {
                if instances.peek_lru().is_none_or(|(_, live)| live.last_used.elapsed() < idle_timeout) {
                    break;
                }
                if let Some((instance, mut live)) = instances.pop_lru() {
                    if can_drop(&instance) {
                        self.count -= 1;
                    } else {
                        live.last_used = Instant::now();
                        instances.push(instance, live);
                    }
                }
            }
        }
    }

    fn drop_unowned(&mut self) {
        for instances in self.tenants.values_mut() {
            // Move the instances instead of cloning them, since a clone would count as an owner.
            let (owned, unowned): (Vec<_>, Vec<_>) =
                std::iter::from_fn(|| instances.pop_lru()).partition(|(instance, _)| is_owned(instance));
            self.count -= unowned.len();
            owned.into_iter().for_each(|(instance, live)| drop(instances.push(instance, live)));
        }
    }
}

/// Whether a subscription or an in-flight message still holds the instance.
fn is_owned(instance: &PluginInstance) -> bool {
    Arc::strong_count(&instance.0) > 1
}
