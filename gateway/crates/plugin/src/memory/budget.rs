//! [`MemoryBudget`], which all threads share.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};
use tidegate_base::message::Tenant;

use super::books::Books;
use super::eviction::{EvictionRank, IdleInstances, Lack};
use super::ledger::Ledger;
use super::report::{MemoryOwner, MemoryRefusal, MemoryShortage, MemoryUsage};
use crate::PluginLimits;

/// A cheaply cloned handle to the budget for the memory of all plugins.
#[derive(Clone)]
pub struct MemoryBudget(Arc<SharedBudget>);

type ItemNamer = Box<dyn Fn(&MemoryOwner) -> Option<String> + Send + Sync>;

struct SharedBudget {
    books: Mutex<Books>,
    overdraft_returned: Condvar,
    /// Whether the ledger has a lack. It is read after each call, which therefore needs no lock.
    is_exceeded: AtomicBool,
    caches: Mutex<Vec<Weak<dyn IdleInstances>>>,
    item_namer: OnceLock<ItemNamer>,
}

impl Default for MemoryBudget {
    fn default() -> Self {
        Self::new(&PluginLimits::default())
    }
}

impl MemoryBudget {
    /// An unused budget.
    #[must_use]
    pub fn new(limits: &PluginLimits) -> Self {
        let max_instance = limits.memory_bytes.max(limits.script_memory_bytes);
        let ledger = Ledger::new(limits.total_memory_bytes, limits.state_memory_bytes, max_instance);
        Self(Arc::new(SharedBudget {
            books: Mutex::new(Books::new(ledger)),
            overdraft_returned: Condvar::new(),
            is_exceeded: AtomicBool::new(false),
            caches: Mutex::default(),
            item_namer: OnceLock::new(),
        }))
    }

    /// Sets how refusals name the item of the largest use. Only the first call has an effect.
    pub fn set_item_namer(&self, namer: impl Fn(&MemoryOwner) -> Option<String> + Send + Sync + 'static) {
        self.0.item_namer.get_or_init(|| Box::new(namer));
    }

    /// Adds the name of the largest use's item. The namer locks the registries of items, whose writers lock the budget
    /// and the state of plugins, so the caller must hold neither of those locks.
    pub(super) fn with_item_name(&self, mut refusal: MemoryRefusal) -> MemoryRefusal {
        if let (Some(namer), Some(holder)) = (self.0.item_namer.get(), &refusal.holder) {
            refusal.item_name = namer(holder).map(String::into_boxed_str);
        }
        refusal
    }

    /// The memory that instances, state, keys and tables take now, and the limit.
    #[must_use]
    pub fn used_and_total_bytes(&self) -> (usize, usize) {
        let ledger = &self.read().ledger;
        (ledger.used(), ledger.total_limit().bytes)
    }

    /// Whether more memory is left for state than all state takes.
    #[must_use]
    pub fn has_spare_state_capacity(&self) -> bool {
        let ledger = &self.read().ledger;
        ledger.free_for_state().0 > ledger.state
    }

    /// The uses that have made the budget run out in the last minutes, the largest first.
    #[must_use]
    pub fn shortages(&self) -> Vec<MemoryShortage> {
        self.update(|books| books.shortages(Instant::now()))
    }

    /// Checks that tables or new uses of a tenant can take this much more memory.
    ///
    /// # Errors
    /// If less is free.
    pub fn check_free(&self, bytes: usize, tenant: &Tenant) -> Result<(), MemoryRefusal> {
        let checked = self.read().check_free(bytes, 0, tenant);
        checked.map_err(|refusal| self.with_item_name(refusal))
    }

    /// Checks that a new use of a tenant can start with this much state.
    ///
    /// # Errors
    /// If its state could not grow to that size.
    pub fn check_new_state(&self, bytes: usize, tenant: &Tenant) -> Result<(), MemoryRefusal> {
        let books = self.read();
        let (max_bytes, limit) = books.ledger.max_new_state();
        if bytes <= max_bytes {
            return Ok(());
        }
        let refusal = books.refuse(bytes, max_bytes, limit, tenant);
        drop(books);
        Err(self.with_item_name(refusal))
    }

    /// Sets the size of all lookup tables, and drops instances that no longer fit.
    pub fn set_table_bytes(&self, bytes: usize) {
        self.update(|books| books.ledger.tables = bytes);
        self.enforce();
    }

    /// The memory of each use that has any.
    #[must_use]
    pub fn usage_by_owner(&self) -> HashMap<MemoryOwner, MemoryUsage> {
        let books = self.read();
        let mut usages = HashMap::<MemoryOwner, MemoryUsage>::new();
        for entry in books.instances.values().filter(|entry| entry.live_bytes > 0) {
            for owner in entry.owners.iter().collect::<HashSet<_>>() {
                usages.entry(owner.clone()).or_default().instance_bytes += entry.live_bytes;
            }
        }
        for (owner, accounts) in &books.states {
            let usage = usages.entry(owner.clone()).or_default();
            usage.state_bytes = accounts.iter().map(|bytes| bytes.state.load(Relaxed)).sum();
            usage.key_bytes = accounts.iter().map(|bytes| bytes.keys.load(Relaxed)).sum();
        }
        usages
    }

    /// What instances can add without another one being dropped.
    pub(crate) fn free_for_instances(&self) -> usize {
        self.read().ledger.free_for_instances()
    }

    /// Lets the budget drop the idle instances of a thread.
    pub(crate) fn register(&self, cache: Weak<dyn IdleInstances>) {
        let mut caches = self.0.caches.lock();
        caches.retain(|cache| cache.strong_count() > 0);
        caches.push(cache);
    }

    /// Drops idle instances while the budget is exceeded. The caller must not hold the lock of a cache.
    pub(crate) fn enforce(&self) {
        if self.0.is_exceeded.load(Relaxed) {
            self.reclaim(0, EvictionRank::LOWEST);
        }
    }

    /// Drops idle instances of at least `min_rank`, until instances can add `more` bytes.
    pub(super) fn reclaim(&self, more: usize, min_rank: EvictionRank) {
        let caches: Vec<_> = self.0.caches.lock().iter().filter_map(Weak::upgrade).collect();
        let find_victim = |lack: Lack| {
            let ranked = caches.iter().filter_map(|cache| Some((cache.highest_rank(lack)?, cache)));
            let (rank, cache) = ranked.max_by_key(|(rank, _)| *rank)?;
            (rank >= min_rank).then_some((lack, rank, cache))
        };
        loop {
            let mut lacks = self.read().ledger.lacks(more);
            let Some((lack, rank, cache)) = lacks.find_map(find_victim) else { return };
            cache.evict(lack, EvictionRank::lowest_of(rank.class, rank.bytes));
        }
    }

    /// Waits until instances can add `more` bytes or the overdraft is available, and then calls `grow`. Its argument
    /// says whether the caller now has the overdraft. Returns false after `timeout`, without calling it.
    pub(super) fn wait_to_grow(&self, more: usize, timeout: Duration, grow: impl FnOnce(&mut Books, bool)) -> bool {
        let mut books = self.0.books.lock();
        let fits = |books: &Books| books.ledger.free_for_instances() >= more;
        let must_wait = |books: &mut Books| books.is_overdraft_taken && !fits(books);
        self.0.overdraft_returned.wait_while_for(&mut books, must_wait, timeout);
        if must_wait(&mut books) {
            return false;
        }
        let takes_overdraft = !fits(&books);
        books.is_overdraft_taken |= takes_overdraft;
        grow(&mut books, takes_overdraft);
        self.publish_lack(&books);
        true
    }

    pub(super) fn return_overdraft(&self) {
        self.update(|books| books.is_overdraft_taken = false);
        self.0.overdraft_returned.notify_all();
    }

    pub(super) fn read(&self) -> MutexGuard<'_, Books> {
        self.0.books.lock()
    }

    pub(super) fn update<T>(&self, change: impl FnOnce(&mut Books) -> T) -> T {
        let mut books = self.0.books.lock();
        let result = change(&mut books);
        self.publish_lack(&books);
        result
    }

    fn publish_lack(&self, books: &Books) {
        self.0.is_exceeded.store(books.ledger.lacks(0).next().is_some(), Relaxed);
    }
}
