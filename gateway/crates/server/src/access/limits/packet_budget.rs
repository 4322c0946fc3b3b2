//! The memory for large MQTT packets that are being received.
//!
//! A connection reserves the whole length of a packet before it reads the rest, so partly received packets cannot
//! deadlock. If the budget is used up, the connection waits, and TCP holds the client back. The owner that holds the
//! least goes first. A connection is evicted only to serve one that waits.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::connection_handle::{ConnectionHandle, next_id};
use super::holders::{CHECK_INTERVAL, Holder, OwnerTotals, STALL_TIME};
use super::offenders::ConnectionLimit;

/// How often a waiting connection looks for holders that have stalled.
const WAITER_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The budget of the whole gateway.
pub(crate) struct PacketBudget(Mutex<PacketLedger>);

struct PacketLedger {
    limit: usize,
    used: usize,
    holders: HashMap<u64, Holder>,
    /// In order of arrival.
    waiters: BTreeMap<u64, Waiter>,
    checked_at: Option<Instant>,
}

struct Waiter {
    connection: Arc<ConnectionHandle>,
    bytes: usize,
    since: Instant,
    grant: oneshot::Sender<()>,
}

/// The memory for one packet, or the request for it. Released on drop.
pub(crate) struct PacketReservation {
    budget: Arc<PacketBudget>,
    id: u64,
    /// `None` once the memory is granted.
    grant: Option<oneshot::Receiver<()>>,
}

impl PacketBudget {
    pub(super) fn new(limit: usize) -> Self {
        let ledger =
            PacketLedger { limit, used: 0, holders: HashMap::new(), waiters: BTreeMap::new(), checked_at: None };
        Self(Mutex::new(ledger))
    }

    /// Requests `bytes`. See [`PacketReservation::granted`].
    pub(crate) fn request(
        self: &Arc<Self>,
        connection: Arc<ConnectionHandle>,
        bytes: usize,
        now: Instant,
    ) -> PacketReservation {
        let id = next_id();
        let (sender, receiver) = oneshot::channel();
        let mut ledger = self.0.lock();
        ledger.waiters.insert(id, Waiter { connection, bytes, since: now, grant: sender });
        ledger.grant_waiters(now);
        let grant = ledger.waiters.contains_key(&id).then_some(receiver);
        PacketReservation { budget: self.clone(), id, grant }
    }

    /// Evicts holders until none has to yield to the next waiter. See [`PacketLedger::choose_victim`].
    fn evict_for_waiters(&self, now: Instant) {
        let mut ledger = self.0.lock();
        if ledger.checked_at.is_some_and(|checked_at| now < checked_at + CHECK_INTERVAL) {
            return;
        }
        ledger.checked_at = Some(now);
        while let Some(id) = ledger.choose_victim(now) {
            ledger.holders[&id].connection.evict(ConnectionLimit::PacketMemory);
            ledger.release(id, now);
        }
    }
}

impl PacketLedger {
    fn totals(&self) -> OwnerTotals {
        OwnerTotals::new(self.holders.values().map(|holder| (holder, holder.bytes)))
    }

    /// The earliest waiter among those whose owner holds the least.
    fn next_waiter(&self) -> Option<(u64, &Waiter)> {
        let mut waiters = self.waiters.iter().map(|(id, waiter)| (*id, waiter));
        if self.waiters.len() <= 1 {
            return waiters.next();
        }
        let totals = self.totals();
        waiters.min_by_key(|(_, waiter)| totals.of(&waiter.connection))
    }

    fn grant_waiters(&mut self, now: Instant) {
        while let Some((id, waiter)) = self.next_waiter() {
            // A packet that is larger than the whole budget is received alone.
            if self.used + waiter.bytes > self.limit && self.used > 0 {
                return;
            }
            let waiter = self.waiters.remove(&id).expect("invariant: just found");
            self.used += waiter.bytes;
            self.holders.insert(id, Holder::new(waiter.connection, waiter.bytes, now));
            // The receiver is gone only if its reservation is being dropped, which releases the memory again.
            let _ = waiter.grant.send(());
        }
    }

    /// A stalled packet yields unless its owner holds less than the waiter's. A moving packet yields only to an owner
    /// that would still hold less, and only if waiting has not helped.
    fn choose_victim(&self, now: Instant) -> Option<u64> {
        let (_, waiter) = self.next_waiter()?;
        let totals = self.totals();
        let waiter_total = totals.of(&waiter.connection);
        let has_waited = now.saturating_duration_since(waiter.since) >= *STALL_TIME.start();
        let must_yield = |holder: &Holder| {
            let total = totals.of(&holder.connection);
            if holder.is_stalled(now) {
                total >= waiter_total
            } else {
                has_waited && total.saturating_sub(holder.bytes) > waiter_total
            }
        };
        let holders = self.holders.iter().map(|(id, holder)| (*id, holder));
        totals.choose_victim(holders.filter(|(_, holder)| must_yield(holder)), now)
    }

    fn release(&mut self, id: u64, now: Instant) {
        self.waiters.remove(&id);
        if let Some(holder) = self.holders.remove(&id) {
            self.used -= holder.bytes;
        }
        self.grant_waiters(now);
    }
}

impl PacketReservation {
    pub(crate) fn is_waiting(&self) -> bool {
        self.grant.is_some()
    }

    /// Waits until the memory is granted. Cancel safe.
    pub(crate) async fn granted(&mut self) {
        while let Some(grant) = &mut self.grant {
            self.budget.evict_for_waiters(Instant::now());
            if timeout(WAITER_POLL_INTERVAL, grant).await.is_ok() {
                self.grant = None;
            }
        }
    }

    /// Notes that a further part of the packet has arrived.
    pub(crate) fn record_progress(&self, now: Instant) {
        self.set_progress(Some(now));
    }

    /// Notes that the whole packet has arrived. It no longer counts as stalled, however long it takes to process.
    pub(crate) fn record_completion(&self) {
        self.set_progress(None);
    }

    fn set_progress(&self, progress_at: Option<Instant>) {
        if let Some(holder) = self.budget.0.lock().holders.get_mut(&self.id) {
            holder.progress_at = progress_at;
        }
    }
}

impl Drop for PacketReservation {
    fn drop(&mut self) {
        self.budget.0.lock().release(self.id, Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A connection with a packet of 100 bytes.
    struct Sender {
        connection: Arc<ConnectionHandle>,
        reservation: PacketReservation,
    }

    impl Sender {
        fn state(&self) -> &'static str {
            let is_holder = self.reservation.budget.0.lock().holders.contains_key(&self.reservation.id);
            match (self.connection.is_evicted(), is_holder) {
                (true, _) => "evicted",
                (false, true) => "reading",
                (false, false) => "waiting",
            }
        }
    }

    /// Starts a packet for each of `users` in a budget that has space for three. Also returns a clock in seconds.
    fn start(users: &[&str]) -> (Arc<PacketBudget>, Vec<Sender>, impl Fn(u64) -> Instant + use<>) {
        let budget = Arc::new(PacketBudget::new(300));
        let now = Instant::now();
        let senders = users.iter().map(|user| send(&budget, user, now)).collect();
        (budget, senders, move |seconds| now + Duration::from_secs(seconds))
    }

    fn send(budget: &Arc<PacketBudget>, user: &str, now: Instant) -> Sender {
        let connection = ConnectionHandle::of_user(user);
        Sender { reservation: budget.request(connection.clone(), 100, now), connection }
    }

    fn states(senders: &[Sender]) -> Vec<&'static str> {
        senders.iter().map(Sender::state).collect()
    }

    #[test]
    fn freed_memory_goes_to_the_owner_that_holds_the_least() {
        let (_, mut senders, _) = start(&["hog", "hog", "hog", "hog", "ann"]);
        senders.remove(0);
        assert_eq!(states(&senders), ["reading", "reading", "waiting", "reading"]);
    }

    #[test]
    fn stalled_packet_of_the_largest_owner_is_evicted_first() {
        let (budget, senders, at) = start(&["hog", "hog", "bob", "ann"]);
        budget.evict_for_waiters(at(1));
        assert_eq!(states(&senders), ["reading", "reading", "reading", "waiting"]);
        senders[1].reservation.record_progress(at(2));
        budget.evict_for_waiters(at(2));
        assert_eq!(states(&senders), ["evicted", "reading", "reading", "reading"]);
    }

    #[test]
    fn moving_packet_yields_only_to_a_smaller_owner() {
        let (budget, mut senders, at) = start(&["cameras", "cameras", "cameras", "cameras"]);
        for sender in &senders {
            sender.reservation.record_progress(at(20));
        }
        // After 20 seconds of progress, a pause of 9 seconds is not a stall.
        budget.evict_for_waiters(at(21));
        senders.push(send(&budget, "ann", at(27)));
        budget.evict_for_waiters(at(28));
        assert_eq!(states(&senders), ["reading", "reading", "reading", "waiting", "waiting"]);
        budget.evict_for_waiters(at(29));
        assert_eq!(states(&senders), ["reading", "reading", "evicted", "waiting", "reading"]);
    }

    #[test]
    fn large_owner_cannot_evict_a_small_one() {
        let (budget, senders, at) = start(&["mobile", "hog", "hog", "hog"]);
        senders[1].reservation.record_progress(at(5));
        senders[2].reservation.record_completion();
        budget.evict_for_waiters(at(5));
        assert_eq!(states(&senders), ["reading", "reading", "reading", "waiting"]);
    }

    #[test]
    fn packet_above_the_budget_is_received_alone() {
        let (budget, senders, at) = start(&["ann"]);
        let huge = budget.request(ConnectionHandle::of_user("bob"), 1_000, at(0));
        assert!(huge.is_waiting());
        drop(senders);
        assert_eq!(budget.0.lock().used, 1_000);
        drop(huge);
        assert_eq!(budget.0.lock().used, 0);
    }
}
