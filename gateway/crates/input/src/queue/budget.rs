//! The limit on the waiting and held messages of all inputs together.

use parking_lot::Mutex;
use tidegate_base::config::Config;
use tokio::sync::Notify;

use super::fair_share::Amount;
use crate::driver::clock::DriverClock;
use crate::driver::limits::DriverRates;
use crate::status::shared_values::ValueWriters;

/// What a small message takes on disk at most, once it is held with its source and error.
const MIN_STORED_BYTES: u64 = 512;
/// The limit on the messages that all inputs together keep in memory although they could be on disk.
const MAX_CACHED_BYTES: u64 = 8 << 20;

/// What one input uses, or all of them.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct InputUsage {
    pub(crate) stored: Amount,
    /// The part of `stored` that cannot be evicted, because `onFull` is `reject`.
    pub(crate) protected: Amount,
    pub(crate) cached_bytes: u64,
}

#[derive(Default)]
struct BudgetState {
    usage: InputUsage,
    /// Raises the limit while messages remain that were stored under a higher one.
    inherited: Amount,
}

/// What all inputs may store together.
pub(crate) struct InputBudget {
    limit: Amount,
    state: Mutex<BudgetState>,
    /// Notified when an input exceeds its quota, or all exceed the limit.
    pub(crate) overflow: Notify,
    /// What all drivers have used of their shared rate limits.
    pub(crate) driver_rates: Mutex<DriverRates>,
    pub(crate) driver_clock: DriverClock,
    /// Which inputs write which values, within one limit for all.
    pub(crate) value_writers: ValueWriters,
}

/// How much to evict from `used`. That is a little more than the excess, so that eviction is rare.
pub(crate) fn excess_over(used: u64, limit: u64) -> u64 {
    if used > limit { used - limit + limit / 32 } else { 0 }
}

impl InputBudget {
    pub(crate) fn new(config: &Config) -> Self {
        // The database can need four times a message's size. A tiny store must still hold a few large messages.
        let store_bytes = config.store.max_bytes;
        let bytes = (store_bytes / 8).max((store_bytes / 2).min(2 << 20));
        let limit = Amount { messages: config.limits.input_messages.min(bytes / MIN_STORED_BYTES), bytes };
        Self {
            limit,
            state: Mutex::default(),
            overflow: Notify::new(),
            driver_rates: Mutex::default(),
            driver_clock: DriverClock::default(),
            value_writers: ValueWriters::default(),
        }
    }

    /// Call this once the stored inputs are loaded, so that a new or lowered limit deletes nothing.
    pub(crate) fn keep_stored_messages(&self) {
        let mut state = self.state.lock();
        let stored = state.usage.stored;
        // A small excess is what arrived during the last eviction. A larger one was stored under a higher limit, and
        // then new messages get the whole limit in addition.
        let inherit =
            |stored: u64, limit: u64| if stored > limit + limit / 8 { stored } else { stored.saturating_sub(limit) };
        state.inherited = Amount {
            messages: inherit(stored.messages, self.limit.messages),
            bytes: inherit(stored.bytes, self.limit.bytes),
        };
    }

    /// Replaces what one input uses.
    pub(crate) fn update(&self, before: InputUsage, after: InputUsage) {
        let state = &mut *self.state.lock();
        let usage = &mut state.usage;
        usage.stored = usage.stored.plus(after.stored).minus(before.stored);
        usage.protected = usage.protected.plus(after.protected).minus(before.protected);
        usage.cached_bytes = usage.cached_bytes + after.cached_bytes - before.cached_bytes;
        state.inherited.messages = state.inherited.messages.min(usage.stored.messages);
        state.inherited.bytes = state.inherited.bytes.min(usage.stored.bytes);
        if !self.excess_of(state).is_zero() {
            self.overflow.notify_one();
        }
    }

    pub(crate) fn can_cache(&self, bytes: u64) -> bool {
        self.state.lock().usage.cached_bytes + bytes <= MAX_CACHED_BYTES
    }

    /// Whether samples of this size may stay in memory. They leave half of the cache to waiting messages.
    pub(crate) fn can_cache_samples(&self, bytes: u64) -> bool {
        self.can_cache(bytes + MAX_CACHED_BYTES / 2)
    }

    /// How much more all inputs together can store.
    pub(crate) fn free(&self) -> Amount {
        let state = self.state.lock();
        self.limit.plus(state.inherited).minus(state.usage.stored)
    }

    /// The highest quota for an input that rejects messages and has stored `own`. Such an input cannot be made to
    /// give anything back, so it may use only three quarters of what the others of its kind leave.
    pub(crate) fn max_protected_bytes(&self, own: Amount) -> u64 {
        let state = self.state.lock();
        let available = self.limit.plus(state.inherited).minus(state.usage.protected.minus(own));
        let max_messages = available.messages / 4 * 3;
        let max_bytes = available.bytes / 4 * 3;
        if own.messages == 0 || own.messages < max_messages {
            return max_bytes;
        }
        max_bytes.min(own.bytes / own.messages * max_messages)
    }

    fn excess_of(&self, state: &BudgetState) -> Amount {
        let (stored, limit) = (state.usage.stored, self.limit.plus(state.inherited));
        Amount { messages: excess_over(stored.messages, limit.messages), bytes: excess_over(stored.bytes, limit.bytes) }
    }

    /// How much all inputs together must evict.
    pub(crate) fn excess(&self) -> Amount {
        self.excess_of(&self.state.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budget() -> InputBudget {
        let mut config = Config::default();
        config.limits.input_messages = 1_000;
        InputBudget::new(&config)
    }

    fn usage(messages: u64) -> InputUsage {
        InputUsage { stored: Amount { messages, bytes: 100 * messages }, ..InputUsage::default() }
    }

    #[test]
    fn messages_from_before_the_limit_stay_until_they_are_gone() {
        let budget = budget();
        let excess = || budget.excess_of(&budget.state.lock()).messages;
        budget.update(usage(0), usage(5_000));
        budget.keep_stored_messages();
        budget.update(usage(5_000), usage(5_900));
        assert_eq!(excess(), 0);
        budget.update(usage(5_900), usage(0));
        budget.update(usage(0), usage(1_001));
        assert_eq!(excess(), 32);
    }

    #[test]
    fn inputs_that_reject_leave_capacity_for_each_other() {
        let budget = budget();
        let first = usage(750).stored;
        budget.update(usage(0), InputUsage { protected: first, ..usage(750) });
        assert_eq!(budget.max_protected_bytes(first), first.bytes);
        assert!(budget.max_protected_bytes(usage(100).stored) > 1 << 20);
        let second = usage(186).stored;
        budget.update(usage(0), InputUsage { protected: second, ..usage(186) });
        assert_eq!(budget.max_protected_bytes(second), second.bytes);
    }
}
