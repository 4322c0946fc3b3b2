#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use proptest::prelude::*;

use super::eviction::{EvictionRank, IdleInstances, Lack};
use super::instance_charge::InstanceCharge;
use super::reservation::{MemoryNeed, Reservation};
use crate::{MemoryBudget, MemoryOwner, MemoryRefusal, PluginLimits, ShortageEffect, StateAccount, StateKind, UseItem};

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;
/// The default budget without the overdraft.
const CAPACITY: usize = 192 * MIB;

fn owner(tenant: &str, id: u64) -> MemoryOwner {
    MemoryOwner { tenant: tenant.into(), item: UseItem::Subscription(id), plugin: "mine".into() }
}

fn reserve(budget: &MemoryBudget, id: u64, bytes: usize, is_pinned: bool) -> Result<Reservation, MemoryRefusal> {
    budget.try_reserve(id, &owner("t1", id), MemoryNeed { instance_bytes: bytes, is_pinned, has_state: false })
}

/// Grows an account until it is refused.
fn fill(account: &StateAccount) -> MemoryRefusal {
    std::iter::repeat_with(|| account.try_grow(StateKind::Keys, 16 * KIB)).find_map(Result::err).unwrap()
}

/// Stands for the cache of one thread. Time is counted in calls.
struct FakeCache {
    budget: MemoryBudget,
    instances: Mutex<BTreeMap<u64, (InstanceCharge, u64)>>,
    calls: Mutex<u64>,
}

impl FakeCache {
    fn new(budget: &MemoryBudget) -> Arc<Self> {
        let cache = Arc::new(Self { budget: budget.clone(), instances: Mutex::default(), calls: Mutex::new(0) });
        let weak = Arc::downgrade(&cache);
        budget.register(weak);
        cache
    }

    /// Calls an instance that then has at least this size. Returns whether it had to be started.
    fn call(&self, key: u64, bytes: usize, is_pinned: bool) -> bool {
        let cached = self.instances.lock().remove(&key);
        let is_new = cached.is_none();
        let mut charge = cached.map_or_else(|| InstanceCharge::new(&self.budget, key), |(charge, _)| charge);
        charge.grow(bytes.saturating_sub(charge.bytes()));
        charge.settle(is_pinned);
        *self.calls.lock() += 1;
        let now = *self.calls.lock();
        self.instances.lock().insert(key, (charge, now));
        self.budget.enforce();
        is_new
    }

    fn has(&self, key: u64) -> bool {
        self.instances.lock().contains_key(&key)
    }

    fn first_to_evict(&self, lack: Lack) -> Option<(EvictionRank, u64)> {
        let now = *self.calls.lock();
        let instances = self.instances.lock();
        let ranked = instances.iter().filter_map(|(key, (charge, used))| {
            Some((charge.as_idle(Duration::from_micros(now - used), false).rank(lack)?, *key))
        });
        ranked.max()
    }
}

impl IdleInstances for FakeCache {
    fn highest_rank(&self, lack: Lack) -> Option<EvictionRank> {
        self.first_to_evict(lack).map(|(rank, _)| rank)
    }

    fn evict(&self, lack: Lack, _min_rank: EvictionRank) {
        let (rank, key) = self.first_to_evict(lack).unwrap();
        let (charge, _) = self.instances.lock().remove(&key).unwrap();
        charge.record_eviction(rank.class);
    }
}

#[test]
fn a_use_that_does_not_fit_is_refused_with_the_figures_and_the_setting() {
    let budget = MemoryBudget::default();
    let namer_budget = budget.clone();
    budget.set_item_namer(move |_| {
        // This would deadlock if the budget were still locked.
        assert!(namer_budget.shortages().is_empty());
        Some("output hook".to_owned())
    });
    let mut reservations: Vec<_> = (0..5).map(|id| reserve(&budget, id, 24 * MIB, false).unwrap()).collect();
    let error = reserve(&budget, 5, 24 * MIB, false).err().unwrap().to_string();
    let expected = "it needs 25 MiB more memory, but only 19 MiB can be reserved, of 256 MiB for all plugins \
                    (plugins.total_memory_bytes); the most, 25 MiB, is held by 'mine' in output hook; free";
    assert!(error.starts_with(expected), "{error}");
    let tenant = "t1".into();
    let for_table = budget.check_free(100 * MIB, &tenant).unwrap_err().to_string();
    assert!(for_table.contains("'mine' in output hook;"), "{for_table}");

    let large = MemoryNeed { instance_bytes: 24 * MIB, is_pinned: false, has_state: false };
    assert!(budget.try_reserve(0, &owner("t1", 6), large).is_ok(), "it shares an instance");
    assert!(budget.try_reserve(7, &owner("t1", 0), large).is_ok(), "it replaces a use");
    assert!(reserve(&budget, 8, 512 * KIB, false).is_ok(), "a small instance needs no share");
    reservations.pop();
    reservations.push(reserve(&budget, 5, 24 * MIB, false).unwrap());
}

#[test]
fn a_use_that_fills_the_state_leaves_memory_to_others_and_is_named() {
    let budget = MemoryBudget::default();
    let large = budget.state_account(owner("t1", 1));
    let own_error = fill(&large).to_string();
    assert!(own_error.contains("128 MiB for all plugins (plugins.state_memory_bytes)"), "{own_error}");
    assert_eq!(large.bytes() / MIB, 85);

    let other = budget.state_account(owner("t2", 2));
    let error = fill(&other).to_string();
    assert_eq!(other.bytes() / MIB, 28, "it has room for 100,000 devices");
    assert!(error.contains("is held by a plugin of another tenant"), "{error}");
    let shortages = budget.shortages();
    assert_eq!(shortages.len(), 1);
    assert_eq!((&shortages[0].owner, shortages[0].effect), (&owner("t1", 1), ShortageEffect::StateRefused));
    assert_eq!(budget.update(|books| books.shortages(Instant::now() + Duration::from_secs(301))), []);

    large.shrink(StateKind::Keys, large.bytes());
    assert_eq!(other.try_grow(StateKind::State, MIB), Ok(()));
    assert_eq!(budget.usage_by_owner()[&owner("t2", 2)].state_bytes, MIB);
}

#[test]
fn a_use_that_fills_the_state_is_named_even_if_tables_are_larger() {
    let budget = MemoryBudget::default();
    budget.set_table_bytes(140 * MIB);
    let account = budget.state_account(owner("t1", 1));
    assert!(fill(&account).to_string().contains("is held by lookup tables"));
    assert_eq!(budget.shortages()[0].owner, owner("t1", 1));
}

#[test]
fn state_can_grow_although_stored_uses_exceed_the_budget() {
    let budget = MemoryBudget::default();
    let large = MemoryNeed { instance_bytes: 24 * MIB, is_pinned: false, has_state: true };
    let _stored: Vec<_> = (0..24).map(|id| budget.reserve_existing(id, &owner("t1", id), large)).collect();
    assert_eq!(budget.state_account(owner("t2", 100)).try_grow(StateKind::State, 10 * MIB), Ok(()));
}

#[test]
fn the_largest_instance_gives_way_also_on_another_thread() {
    let budget = MemoryBudget::default();
    let [first, second] = [(); 2].map(|()| FakeCache::new(&budget));
    let _reservations = [1, 2, 3].map(|id| reserve(&budget, id, 512 * KIB, false).unwrap());
    for (key, mib) in [(1, 40), (2, 60), (3, 50)] {
        first.call(key, mib * MIB, false);
    }
    for key in 100..200 {
        second.call(key, 512 * KIB, false);
    }
    assert_eq!([1, 2, 3].map(|key| first.has(key)), [true, false, true]);
    assert!((100..200).all(|key| second.has(key)));
    let named: Vec<_> = budget.shortages().into_iter().map(|shortage| (shortage.owner, shortage.effect)).collect();
    assert_eq!(named, [(owner("t1", 2), ShortageEffect::Restarted)]);
}

#[test]
fn a_cycle_beyond_the_budget_restarts_only_the_surplus() {
    let budget = MemoryBudget::default();
    let cache = FakeCache::new(&budget);
    let starts_in_cycle = || (0..400).filter(|key| cache.call(*key, 512 * KIB, false)).count();
    assert_eq!(starts_in_cycle(), 400);
    for _ in 0..3 {
        assert!(starts_in_cycle() <= 400 - CAPACITY / (512 * KIB) + 1);
    }
}

#[test]
fn of_the_instances_with_state_only_the_largest_leak_is_dropped() {
    let budget = MemoryBudget::default();
    let cache = FakeCache::new(&budget);
    let _reservations = [1, 2, 3, 4].map(|id| reserve(&budget, id, 128 * KIB, true).unwrap());
    for (key, bytes) in [(1, 256 * KIB), (2, 60 * MIB), (3, 50 * MIB), (4, 40 * MIB)] {
        cache.call(key, bytes, true);
    }
    assert_eq!([1, 2, 3, 4].map(|key| cache.has(key)), [true, false, true, true]);
    for key in 100..600 {
        cache.call(key, 512 * KIB, false);
    }
    assert!([1, 3, 4].iter().all(|key| cache.has(*key)), "instances without state do not displace them");
    let named: Vec<_> = budget.shortages().into_iter().map(|shortage| (shortage.owner, shortage.effect)).collect();
    assert_eq!(named, [(owner("t1", 2), ShortageEffect::StateLost)]);
}

#[test]
fn a_large_call_waits_for_the_overdraft_and_a_small_one_does_not() {
    let budget = MemoryBudget::default();
    let running = |key, bytes| {
        let mut charge = InstanceCharge::new(&budget, key);
        charge.grow(bytes);
        charge
    };
    let _full = running(1, CAPACITY);
    let overdrawn = running(2, 60 * MIB);
    let _small = running(3, MIB);
    let (events, received) = mpsc::channel();
    thread::scope(|scope| {
        scope.spawn(|| {
            let waiting = running(4, 60 * MIB);
            events.send("second has grown").unwrap();
            drop(waiting);
        });
        // Without the wait, the other thread would nearly always be first. With it, it never is.
        thread::sleep(Duration::from_millis(50));
        events.send("first has ended").unwrap();
        drop(overdrawn);
    });
    assert_eq!(received.try_iter().collect::<Vec<_>>(), ["first has ended", "second has grown"]);
}

#[derive(Clone, Debug)]
enum Step {
    Create { bytes: usize },
    Delete,
    Call { bytes: usize },
    Grow { bytes: usize },
    Shrink { bytes: usize },
    Tables { bytes: usize },
}

fn step() -> impl Strategy<Value = Step> {
    let size = || prop_oneof![64 * KIB..MIB, MIB..64 * MIB];
    prop_oneof![
        3 => size().prop_map(|bytes| Step::Create { bytes }),
        1 => Just(Step::Delete),
        5 => size().prop_map(|bytes| Step::Call { bytes }),
        3 => (0..20 * MIB).prop_map(|bytes| Step::Grow { bytes }),
        1 => (0..20 * MIB).prop_map(|bytes| Step::Shrink { bytes }),
        1 => (0..32 * MIB).prop_map(|bytes| Step::Tables { bytes }),
    ]
}

proptest! {
    #[test]
    fn the_budget_holds_and_each_use_keeps_its_share(steps in prop::collection::vec((0..12_u64, step()), 1..150)) {
        let budget = MemoryBudget::new(&PluginLimits::default());
        let empty = budget.read().ledger.clone();
        let caches = [(); 2].map(|()| FakeCache::new(&budget));
        let mut uses = BTreeMap::new();
        let mut tables = 0;
        for (id, step) in steps {
            let is_pinned = id.is_multiple_of(3);
            let cache = &caches[usize::from(id.is_multiple_of(2))];
            match (step, uses.get(&id)) {
                (Step::Create { bytes }, None) => {
                    let need = MemoryNeed { instance_bytes: bytes, is_pinned, has_state: true };
                    if let Ok(reservation) = budget.try_reserve(id, &owner("t1", id), need) {
                        uses.insert(id, (reservation, budget.state_account(owner("t1", id)), bytes));
                    }
                }
                (Step::Delete, _) => {
                    cache.instances.lock().remove(&id);
                    uses.remove(&id);
                }
                (Step::Call { bytes }, Some((_, _, configured))) => {
                    // Half of the uses stay within their shares.
                    cache.call(id, if id < 6 { *configured } else { bytes }, is_pinned);
                }
                (Step::Grow { bytes }, Some((_, account, _))) => {
                    let before = account.bytes();
                    let has_grown = account.try_grow(StateKind::State, bytes).is_ok();
                    prop_assert_eq!(account.bytes(), before + if has_grown { bytes } else { 0 });
                    let rest_of_share = (16 * KIB).saturating_sub(account.bytes());
                    prop_assert_eq!(account.try_grow(StateKind::State, rest_of_share), Ok(()));
                    budget.enforce();
                }
                (Step::Shrink { bytes }, Some((_, account, _))) => account.shrink(StateKind::State, bytes),
                (Step::Tables { bytes }, _) if budget.check_free(bytes, &"t1".into()).is_ok() => {
                    tables += bytes;
                    budget.set_table_bytes(tables);
                }
                _ => {}
            }
            let state: usize = uses.values().map(|(_, account, _)| account.bytes()).sum();
            let cached = |cache: &Arc<FakeCache>| -> usize {
                cache.instances.lock().values().map(|(charge, _)| charge.bytes()).sum()
            };
            prop_assert!(tables + state + caches.iter().map(cached).sum::<usize>() <= CAPACITY);
            for shortage in budget.shortages().iter().filter(|shortage| shortage.owner.item.id() < 6) {
                prop_assert_eq!(shortage.effect, ShortageEffect::StateRefused, "a use within its share was harmed");
            }
        }
        drop((uses, caches));
        budget.set_table_bytes(0);
        let books = budget.read();
        prop_assert_eq!(&books.ledger, &empty);
        prop_assert!(books.instances.is_empty() && books.states.is_empty() && !books.is_overdraft_taken);
    }
}
