//! The memory of one live instance.

use std::cell::Cell;
use std::time::{Duration, Instant};

use super::books::Books;
use super::budget::MemoryBudget;
use super::eviction::{EvictionClass, EvictionRank, IdleInstance, SMALL_INSTANCE_BYTES};
use super::report::{MemoryShortage, ShortageEffect};

/// The call that has the overdraft may run at a low priority, and get no CPU time on a busy machine.
const MAX_OVERDRAFT_WAIT: Duration = Duration::from_secs(10);

thread_local! {
    static MAY_WAIT: Cell<bool> = const { Cell::new(true) };
}

/// Keeps the calls on this thread from waiting for the overdraft.
pub(crate) fn never_wait_on_this_thread() {
    MAY_WAIT.set(false);
}

/// Counts a live instance towards the budget, until it is dropped.
pub(crate) struct InstanceCharge {
    budget: MemoryBudget,
    /// See `Books::instances`.
    key: u64,
    share: usize,
    started: Instant,
    /// What the ledger counts.
    bytes: usize,
    /// What the instance has taken from the overdraft during the current call, if it has the overdraft.
    overdraft: Option<usize>,
    /// How much of `bytes` the ledger counts as pinned.
    pinned_bytes: usize,
    /// The initial memory that `bytes` leaves out, because the guest is not known to have touched it.
    untouched_bytes: usize,
    /// How much memory the guest may have touched, of all kinds.
    touched_bytes: usize,
    /// Whether a call can be ended halfway and repeated on a new instance.
    pub(crate) may_be_postponed: bool,
}

impl InstanceCharge {
    pub(crate) fn new(budget: &MemoryBudget, key: u64) -> Self {
        let share = budget.read().share_of(key);
        Self {
            budget: budget.clone(),
            key,
            share,
            started: Instant::now(),
            bytes: 0,
            overdraft: None,
            pinned_bytes: 0,
            untouched_bytes: 0,
            touched_bytes: 0,
            may_be_postponed: false,
        }
    }

    /// Treats the instance as being within its share, whatever its size.
    pub(crate) fn with_priority(mut self) -> Self {
        self.share = usize::MAX;
        self
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes + self.overdraft.unwrap_or(0)
    }

    /// Adds memory. If none is free, larger idle instances are dropped. If that is not enough, a large instance needs
    /// the overdraft, and blocks while another call has it. Returns false, and adds nothing, if the call must be
    /// postponed.
    pub(crate) fn grow(&mut self, more: usize) -> bool {
        if let Some(taken) = &mut self.overdraft {
            *taken += more;
            return true;
        }
        let size = self.bytes + more;
        if more > self.budget.free_for_instances() {
            let excess = size.saturating_sub(self.share);
            let class = if excess == 0 { EvictionClass::WithinShare } else { EvictionClass::Busy };
            self.budget.reclaim(more, EvictionRank::lowest_of(class, excess));
        }
        if size <= SMALL_INSTANCE_BYTES {
            self.record(size, self.pinned_bytes);
            return true;
        }
        let may_wait = MAY_WAIT.get();
        let timeout = if may_wait { MAX_OVERDRAFT_WAIT } else { Duration::ZERO };
        let has_grown = self.budget.clone().wait_to_grow(more, timeout, |books, has_overdraft| {
            if has_overdraft {
                self.overdraft = Some(more);
            } else {
                self.record_in(books, size, self.pinned_bytes);
            }
        });
        if !has_grown {
            if !may_wait && self.may_be_postponed {
                return false;
            }
            self.budget.reclaim(more, EvictionRank::lowest_of(EvictionClass::WithinShare, 0));
            self.record(size, self.pinned_bytes);
        }
        true
    }

    /// Adds memory that counts only once the guest has touched more than is counted.
    pub(crate) fn add_untouched(&mut self, bytes: usize) {
        self.untouched_bytes += bytes;
    }

    /// Takes effect at the end of the call.
    pub(crate) fn record_touched(&mut self, bytes: usize) {
        self.touched_bytes = self.touched_bytes.saturating_add(bytes);
    }

    /// Ends a call, and returns the overdraft. [`MemoryBudget::enforce`] must follow.
    pub(crate) fn settle(&mut self, is_pinned: bool) {
        let newly_touched = self.touched_bytes.saturating_sub(self.bytes()).min(self.untouched_bytes);
        self.untouched_bytes -= newly_touched;
        let bytes = self.bytes() + newly_touched;
        let pinned_bytes = if is_pinned { bytes } else { 0 };
        if (bytes, pinned_bytes) != (self.bytes, self.pinned_bytes) {
            self.record(bytes, pinned_bytes);
        }
        if self.overdraft.take().is_some() {
            self.budget.return_overdraft();
        }
    }

    /// Ends a call of a driver, which is in no cache. Returns false if it has grown the most, and must give way.
    pub(crate) fn settle_driver(&mut self) -> bool {
        let bytes_before = self.pinned_bytes;
        self.settle(true);
        let excess = self.bytes.saturating_sub(self.share);
        if self.bytes > bytes_before && excess > 0 {
            self.budget.reclaim(0, EvictionRank::lowest_of(EvictionClass::Pinned, excess));
            if excess > SMALL_INSTANCE_BYTES && self.budget.read().ledger.has_too_much_pinned_excess() {
                self.record_eviction(EvictionClass::Pinned);
                return false;
            }
        }
        self.budget.enforce();
        true
    }

    /// Ends a call of a trial, which is in no cache. Returns false if the budget cannot hold it.
    pub(crate) fn settle_trial(&mut self) -> bool {
        self.settle(false);
        self.budget.enforce();
        self.bytes <= SMALL_INSTANCE_BYTES || self.budget.free_for_instances() > 0
    }

    /// Moves the charge of a reused instance to other settings.
    pub(crate) fn transfer(&mut self, key: u64) {
        let bytes = self.bytes;
        self.record(0, 0);
        self.key = key;
        self.share = self.budget.read().share_of(key);
        self.record(bytes, 0);
    }

    pub(crate) fn as_idle(&self, idle_time: Duration, is_abandoned: bool) -> IdleInstance {
        let is_pinned = self.pinned_bytes > 0;
        IdleInstance {
            bytes: self.bytes,
            share: self.share,
            is_pinned,
            is_abandoned,
            idle_time,
            age: self.started.elapsed(),
        }
    }

    /// Reports the instance's use if dropping the instance harms it.
    pub(crate) fn record_eviction(&self, class: EvictionClass) {
        self.budget.update(|books| {
            let is_large = self.bytes > SMALL_INSTANCE_BYTES;
            let effect = match class {
                EvictionClass::Pinned => ShortageEffect::StateLost,
                EvictionClass::Busy | EvictionClass::Stale if is_large => ShortageEffect::Restarted,
                // Otherwise, it gives way only briefly, for example to a trial.
                EvictionClass::WithinShare if is_large && books.ledger.is_overcommitted() => ShortageEffect::Restarted,
                _ => return,
            };
            if let Some(owner) = books.instances.get(&self.key).and_then(|entry| entry.owners.first()).cloned() {
                let setting = books.ledger.total_limit().setting;
                books.record_shortage(MemoryShortage { owner, bytes: self.bytes, effect, setting }, Instant::now());
            }
        });
    }

    fn record(&mut self, bytes: usize, pinned_bytes: usize) {
        self.budget.clone().update(|books| self.record_in(books, bytes, pinned_bytes));
    }

    fn record_in(&mut self, books: &mut Books, bytes: usize, pinned_bytes: usize) {
        let excess = |pinned_bytes: usize| pinned_bytes.saturating_sub(self.share);
        let ledger = &mut books.ledger;
        ledger.instances = ledger.instances - self.bytes + bytes;
        ledger.pinned = ledger.pinned - self.pinned_bytes + pinned_bytes;
        ledger.pinned_excess = ledger.pinned_excess - excess(self.pinned_bytes) + excess(pinned_bytes);
        books.edit_instance(self.key, |entry| entry.live_bytes = entry.live_bytes - self.bytes + bytes);
        self.bytes = bytes;
        self.pinned_bytes = pinned_bytes;
    }
}

impl Drop for InstanceCharge {
    fn drop(&mut self) {
        self.record(0, 0);
        if self.overdraft.is_some() {
            self.budget.return_overdraft();
        }
    }
}
