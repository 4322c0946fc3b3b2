//! Limits the memory of all connections for messages that a client has not read yet, topic aliases, and the buffers of
//! long request heads and WebSocket frames. A connection cannot wait for this memory, so the limit closes connections.
//!
//! Above the limit, the largest owner loses its stalled connections. Above twice the limit, it also loses active ones.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;

use super::connection_handle::{ConnectionHandle, next_id};
use super::holders::{CHECK_INTERVAL, Holder, OwnerTotals};
use super::offenders::ConnectionLimit;

/// What a connection may hold for sending without a charge. It covers one batch of ordinary messages, so a subscriber
/// is not evicted just because it is slow.
pub(crate) const FREE_BUFFER_BYTES: usize = 80 << 10;
/// Charges change in steps of this size, so that most changes need no lock.
const STEP_BYTES: usize = 16 << 10;

/// Identifies a payload by its address and length, so that it counts once however many connections refer to it.
type PayloadKey = (usize, usize);

/// The budget of the whole gateway.
pub(crate) struct BufferBudget(Mutex<BufferLedger>);

#[derive(Default)]
struct BufferLedger {
    limit: usize,
    used: usize,
    holders: HashMap<u64, (Holder, Vec<PayloadKey>)>,
    reference_counts: HashMap<PayloadKey, usize>,
    checked_at: Option<Instant>,
}

/// What one buffer of a connection counts against the budget. Released on drop.
pub(crate) struct BufferCharge {
    budget: Arc<BufferBudget>,
    connection: Arc<ConnectionHandle>,
    id: u64,
    bytes: usize,
    payloads: Vec<PayloadKey>,
}

impl BufferBudget {
    pub(super) fn new(limit: usize) -> Self {
        Self(Mutex::new(BufferLedger { limit, ..BufferLedger::default() }))
    }

    pub(crate) fn empty_charge(self: &Arc<Self>, connection: Arc<ConnectionHandle>) -> BufferCharge {
        BufferCharge { budget: self.clone(), connection, id: next_id(), bytes: 0, payloads: Vec::new() }
    }
}

impl BufferLedger {
    fn insert(&mut self, id: u64, holder: Holder, payloads: Vec<PayloadKey>) {
        self.used += holder.bytes;
        for &(address, length) in &payloads {
            let count = self.reference_counts.entry((address, length)).or_default();
            *count += 1;
            if *count == 1 {
                self.used += length;
            }
        }
        self.holders.insert(id, (holder, payloads));
    }

    fn remove(&mut self, id: u64) -> Option<Holder> {
        let (holder, payloads) = self.holders.remove(&id)?;
        self.used -= holder.bytes;
        for payload @ (_, length) in payloads {
            let count = self.reference_counts.get_mut(&payload).expect("invariant: counted at insertion");
            *count -= 1;
            if *count == 0 {
                self.reference_counts.remove(&payload);
                self.used -= length;
            }
        }
        Some(holder)
    }

    fn is_far_over_limit(&self) -> bool {
        self.used > self.limit.saturating_mul(2)
    }

    fn enforce_limit(&mut self, now: Instant) {
        let was_just_checked = self.checked_at.is_some_and(|checked_at| now < checked_at + CHECK_INTERVAL);
        if self.used <= self.limit || (was_just_checked && !self.is_far_over_limit()) {
            return;
        }
        self.checked_at = Some(now);
        // The last holder stays, so that a message larger than the budget can be delivered.
        while self.used > self.limit && self.holders.len() > 1 {
            let Some(victim) = self.choose_victim(now).and_then(|id| self.remove(id)) else { return };
            victim.connection.evict(ConnectionLimit::BufferMemory);
        }
    }

    fn choose_victim(&self, now: Instant) -> Option<u64> {
        let share = |payload: &PayloadKey| payload.1 / self.reference_counts[payload];
        let holdings = self.holders.values().map(|(holder, payloads)| {
            let shared_bytes: usize = payloads.iter().map(share).sum();
            (holder, holder.bytes + shared_bytes)
        });
        let totals = OwnerTotals::new(holdings);
        let largest = totals.largest();
        let must_yield = |holder: &Holder| {
            totals.of(&holder.connection) == largest && (self.is_far_over_limit() || holder.is_stalled(now))
        };
        let holders = self.holders.iter().map(|(id, (holder, _))| (*id, holder));
        totals.choose_victim(holders.filter(|(_, holder)| must_yield(holder)), now)
    }
}

impl BufferCharge {
    /// Sets the charge to `bytes`. This may evict connections, including this one.
    pub(crate) fn set(&mut self, bytes: usize) {
        self.set_with_payloads(bytes, std::iter::empty());
    }

    /// Like [`Self::set`], for a buffer that also refers to payloads which other connections may share.
    pub(crate) fn set_with_payloads<'a>(&mut self, bytes: usize, payloads: impl Iterator<Item = &'a [u8]> + Clone) {
        let bytes = bytes.next_multiple_of(STEP_BYTES);
        let payloads = payloads.map(|payload| (payload.as_ptr().addr(), payload.len()));
        if bytes != self.bytes || !payloads.clone().eq(self.payloads.iter().copied()) {
            self.bytes = bytes;
            self.payloads = payloads.collect();
            self.update_ledger(Instant::now());
        }
    }

    fn is_empty(&self) -> bool {
        self.bytes == 0 && self.payloads.is_empty()
    }

    fn update_ledger(&self, now: Instant) {
        let mut ledger = self.budget.0.lock();
        let previous = ledger.remove(self.id);
        if self.is_empty() || self.connection.is_evicted() {
            return;
        }
        let mut holder = previous.unwrap_or_else(|| Holder::new(self.connection.clone(), 0, now));
        holder.bytes = self.bytes;
        ledger.insert(self.id, holder, self.payloads.clone());
        ledger.enforce_limit(now);
    }

    /// Notes that the client has moved data, so that it does not count as stalled.
    pub(crate) fn record_progress(&self) {
        if self.is_empty() {
            return;
        }
        if let Some((holder, _)) = self.budget.0.lock().holders.get_mut(&self.id) {
            holder.progress_at = Some(Instant::now());
        }
    }
}

impl Drop for BufferCharge {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::super::holders::STALL_TIME;
    use super::*;

    fn charge(budget: &Arc<BufferBudget>, user: &str, steps: usize) -> BufferCharge {
        let mut charge = budget.empty_charge(ConnectionHandle::of_user(user));
        charge.set(steps * STEP_BYTES);
        charge
    }

    fn evicted(charges: &[BufferCharge]) -> Vec<bool> {
        charges.iter().map(|charge| charge.connection.is_evicted()).collect()
    }

    #[test]
    fn largest_owner_pays_and_moving_connections_get_twice_the_limit() {
        let budget = Arc::new(BufferBudget::new(2 * STEP_BYTES));
        let mut charges = Vec::from(["hog", "hog", "hog", "ann"].map(|user| charge(&budget, user, 1)));
        assert_eq!(evicted(&charges), [false; 4]);
        charges.push(charge(&budget, "bob", 1));
        assert_eq!(evicted(&charges), [false, false, true, false, false]);
        charges.pop();
        budget.0.lock().enforce_limit(Instant::now() + *STALL_TIME.start());
        assert_eq!(evicted(&charges), [false, true, true, false]);
        drop(charges);
        assert_eq!(budget.0.lock().used, 0);
    }

    #[test]
    fn shared_payload_counts_once() {
        let budget = Arc::new(BufferBudget::new(STEP_BYTES));
        let payload = vec![0; STEP_BYTES];
        let mut charges: Vec<_> = (0..100).map(|_| charge(&budget, "viewers", 0)).collect();
        for charge in &mut charges {
            charge.set_with_payloads(0, std::iter::once(payload.as_slice()));
        }
        assert_eq!(evicted(&charges), [false; 100]);
        assert_eq!(budget.0.lock().used, STEP_BYTES);
        drop(charges);
        let ledger = budget.0.lock();
        assert_eq!((ledger.used, ledger.reference_counts.len()), (0, 0));
    }
}
