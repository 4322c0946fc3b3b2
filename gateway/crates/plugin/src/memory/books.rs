//! Who holds which part of the budget.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use tidegate_base::message::Tenant;
use tidegate_base::text::format_bytes;

use super::ledger::{Ledger, Limit};
use super::report::{LargestHolder, MemoryOwner, MemoryRefusal, MemoryShortage};

/// How long a shortage is reported after it has last had an effect.
const SHORTAGE_PERIOD: Duration = Duration::from_secs(5 * 60);

/// Everything that the budget's lock protects.
pub(super) struct Books {
    pub(super) ledger: Ledger,
    /// By the hash of a `PluginInstance`, so uses that share a live instance have one entry.
    pub(super) instances: HashMap<u64, InstanceEntry>,
    pub(super) states: HashMap<MemoryOwner, Vec<Arc<StateBytes>>>,
    pub(super) is_overdraft_taken: bool,
    shortages: HashMap<MemoryOwner, (Instant, MemoryShortage)>,
}

/// The share and the live instances of a plugin with its settings.
#[derive(Default)]
pub(super) struct InstanceEntry {
    pub(super) share: usize,
    /// One for each reservation.
    pub(super) owners: Vec<MemoryOwner>,
    pub(super) live_bytes: usize,
}

/// The figures of a state account.
#[derive(Default)]
pub(super) struct StateBytes {
    pub(super) state: AtomicUsize,
    pub(super) keys: AtomicUsize,
}

impl StateBytes {
    pub(super) fn sum(&self) -> usize {
        self.state.load(Relaxed) + self.keys.load(Relaxed)
    }
}

impl Books {
    pub(super) fn new(ledger: Ledger) -> Self {
        Self {
            ledger,
            instances: HashMap::new(),
            states: HashMap::new(),
            is_overdraft_taken: false,
            shortages: HashMap::new(),
        }
    }

    /// Changes the entry of an instance, which exists only while it has a reservation or a live instance.
    pub(super) fn edit_instance<T>(&mut self, key: u64, edit: impl FnOnce(&mut InstanceEntry) -> T) -> T {
        let mut entry = match self.instances.entry(key) {
            Entry::Occupied(entry) => entry,
            Entry::Vacant(entry) => entry.insert_entry(InstanceEntry::default()),
        };
        let result = edit(entry.get_mut());
        if entry.get().owners.is_empty() && entry.get().live_bytes == 0 {
            entry.remove();
        }
        result
    }

    /// The share of the instance with this key.
    pub(super) fn share_of(&self, key: u64) -> usize {
        self.instances.get(&key).map_or(0, |entry| entry.share)
    }

    /// The use with the most state and keys.
    fn largest_state(&self) -> Option<(&MemoryOwner, usize)> {
        let sum = |accounts: &[Arc<StateBytes>]| accounts.iter().map(|bytes| bytes.sum()).sum::<usize>();
        self.states.iter().map(|(owner, accounts)| (owner, sum(accounts))).max_by_key(|(_, bytes)| *bytes)
    }

    /// What holds the most of the memory that `limit` applies to.
    pub(super) fn largest_holder(&self, limit: Limit) -> Option<(LargestHolder, usize)> {
        if limit != self.ledger.total_limit() {
            return self.largest_state().map(|(owner, bytes)| (LargestHolder::Use(owner.clone()), bytes));
        }
        let instances = self.instances.values();
        let instances = instances.filter_map(|entry| Some((entry.owners.first()?, entry.share.max(entry.live_bytes))));
        match instances.chain(self.largest_state()).max_by_key(|(_, bytes)| *bytes) {
            Some((owner, bytes)) if bytes > self.ledger.tables => Some((LargestHolder::Use(owner.clone()), bytes)),
            _ => (self.ledger.tables > 0).then_some((LargestHolder::Tables, self.ledger.tables)),
        }
    }

    /// The share of the largest instance that has such an owner.
    pub(super) fn largest_share(&self, is_owner: impl Fn(&MemoryOwner) -> bool) -> Option<usize> {
        self.instances.values().filter(|entry| entry.owners.iter().any(&is_owner)).map(|entry| entry.share).max()
    }

    /// Checks that `bytes` more can be committed, after `planned` bytes that the ledger does not count yet.
    pub(super) fn check_free(&self, bytes: usize, planned: usize, tenant: &Tenant) -> Result<(), MemoryRefusal> {
        let free = self.ledger.free().saturating_sub(planned);
        if bytes <= free {
            return Ok(());
        }
        Err(self.refuse(bytes, free, self.ledger.total_limit(), tenant))
    }

    /// The refusal of a change that needs `bytes`, where `limit` leaves only `free`.
    pub(super) fn refuse(&self, bytes: usize, free: usize, limit: Limit, tenant: &Tenant) -> MemoryRefusal {
        let [bytes, free] = [bytes, free].map(|bytes| format_bytes(bytes as u64));
        let cause = format!("it needs {bytes} more memory, but only {free} can be reserved");
        MemoryRefusal::new(&cause, limit, self.largest_holder(limit).as_ref(), tenant)
    }

    pub(super) fn record_shortage(&mut self, shortage: MemoryShortage, now: Instant) {
        if !self.shortages.contains_key(&shortage.owner) {
            self.forget_old_shortages(now);
        }
        self.shortages.insert(shortage.owner.clone(), (now, shortage));
    }

    /// The largest use comes first.
    pub(super) fn shortages(&mut self, now: Instant) -> Vec<MemoryShortage> {
        self.forget_old_shortages(now);
        let mut shortages: Vec<_> = self.shortages.values().map(|(_, shortage)| shortage.clone()).collect();
        shortages.sort_by_key(|shortage| std::cmp::Reverse(shortage.bytes));
        shortages
    }

    fn forget_old_shortages(&mut self, now: Instant) {
        self.shortages.retain(|_, (time, _)| now.saturating_duration_since(*time) < SHORTAGE_PERIOD);
    }
}
