//! The limits on the memory and the disk space that all sessions use together. `state/limits.rs` enforces them.
//!
//! The broker's part of `mqtt.memory_bytes` has three uses:
//!
//! | use | share | accounting |
//! |---|---|---|
//! | Sessions, with their filters, wills, spans and handshakes | up to 5/8 | Each session is charged when it changes. |
//! | Publications that wait for PUBACKs, an input or their commit | 1/8 | Exact. Above it, publishers are paused. |
//! | Messages in queues | the rest | An upper bound grows with each message. At the limit, the queues are measured. |
//!
//! Messages are not charged to sessions as they arrive, because one message is shared by all its receivers, and because
//! that would slow down every delivery.

use tidegate_base::config::{FullStorePolicy, MqttConfig};

use crate::session_state::SessionState;

/// Even a tiny store has space for one message of the default maximum size.
const MIN_DISK_LIMIT: u64 = 2 << 20;
/// Queues do not grow when the store is this full. History is evicted at a lower percentage.
const NEARLY_FULL_PERCENT: u64 = 95;
/// Limit on what is dropped beyond the excess, so that the next message does not cause the next drop.
const MAX_DISK_STEP: u64 = 4 << 20;

pub(crate) struct MemoryBudget {
    total: usize,
    min_message_limit: usize,
    /// The sum of [`SessionState::charged_bytes`].
    session_bytes: usize,
    /// What the sessions needed at startup. It only decreases.
    inherited_bytes: usize,
    /// An upper bound of the memory of the messages in queues.
    pub(crate) message_bytes: usize,
}

impl MemoryBudget {
    pub(crate) fn new(config: &MqttConfig) -> Self {
        let total = config.session_memory_bytes();
        let min_message_limit = (total / 4).max(2 * config.payload_bytes);
        Self { total, min_message_limit, session_bytes: 0, inherited_bytes: 0, message_bytes: 0 }
    }

    pub(crate) fn session_bytes(&self) -> usize {
        self.session_bytes
    }

    /// The limit for new sessions and filters.
    pub(crate) fn session_limit(&self) -> usize {
        self.total / 8 * 5
    }

    pub(crate) fn fits_sessions(&self, more_bytes: usize) -> bool {
        self.session_bytes + more_bytes <= self.session_limit()
    }

    pub(crate) fn write_limit(&self) -> usize {
        self.total / 8
    }

    pub(crate) fn message_limit(&self) -> usize {
        (self.total - self.write_limit()).saturating_sub(self.session_bytes).max(self.min_message_limit)
    }

    /// How far sessions can exceed their limit by growth that cannot be refused, such as new spans.
    fn tolerance(&self) -> usize {
        self.total / 8
    }

    /// Accepts the sessions that were loaded, even above the limit: an upgrade or a lower setting deletes nothing.
    pub(crate) fn accept_loaded_sessions(&mut self) {
        self.inherited_bytes = self.session_bytes;
    }

    /// The session memory that is accepted without any countermeasure.
    fn accepted_bytes(&self) -> usize {
        self.session_limit().max(self.inherited_bytes)
    }

    /// Whether sessions must keep fewer handshakes open. This slows down all clients, so it does not apply yet when one
    /// user has merely filled the limit.
    pub(crate) fn is_nearly_overdrawn(&self) -> bool {
        self.session_bytes > self.accepted_bytes() + self.tolerance() / 2
    }

    /// Whether a session must be removed.
    pub(crate) fn is_overdrawn(&mut self) -> bool {
        self.inherited_bytes = self.inherited_bytes.min(self.session_bytes);
        self.session_bytes > self.accepted_bytes() + self.tolerance()
    }

    /// Updates the charge of a session that may have changed.
    pub(crate) fn charge(&mut self, session: &mut SessionState) {
        self.release(session);
        session.charged_bytes = session.memory_bytes();
        self.session_bytes += session.charged_bytes;
    }

    pub(crate) fn release(&mut self, session: &mut SessionState) {
        self.session_bytes -= std::mem::take(&mut session.charged_bytes);
    }
}

/// The disk space of `mqtt_message`: a quarter of `store.max_bytes`, or less if the store is nearly full.
pub(crate) struct DiskBudget {
    store_bytes: u64,
    policy: FullStorePolicy,
    /// The rows that are on disk, including those that await their deletion.
    used: u64,
    /// The limit that applies to growth.
    target: u64,
    /// The active limit. It is above `target` while the queues hold more from an earlier time, and follows them down.
    limit: u64,
}

impl DiskBudget {
    pub(crate) fn new(store_bytes: u64, policy: FullStorePolicy) -> Self {
        let target = (store_bytes / 4).max(MIN_DISK_LIMIT);
        Self { store_bytes, policy, used: 0, target, limit: target }
    }

    pub(crate) fn used(&self) -> u64 {
        self.used
    }

    pub(crate) fn limit(&self) -> u64 {
        self.limit
    }

    fn step(&self) -> u64 {
        (self.target / 16).min(MAX_DISK_STEP)
    }

    /// The limit in a store that other data has filled.
    fn min_target(&self) -> u64 {
        (self.store_bytes / 100 * (100 - NEARLY_FULL_PERCENT)).max(MIN_DISK_LIMIT)
    }

    pub(crate) fn add(&mut self, bytes: u64) {
        self.used += bytes;
    }

    pub(crate) fn remove(&mut self, bytes: u64) {
        self.used = self.used.saturating_sub(bytes);
        self.follow_usage();
    }

    /// Accepts the rows that were loaded, even above the limit: an upgrade or a lower setting deletes nothing.
    pub(crate) fn accept_loaded_rows(&mut self) {
        if self.used > self.target {
            self.limit = u64::MAX;
            self.follow_usage();
        }
    }

    fn follow_usage(&mut self) {
        self.limit = self.limit.min(self.used + 2 * self.step()).max(self.target);
    }

    /// Whether the size of the other data can affect the limit.
    pub(crate) fn depends_on_store(&self) -> bool {
        self.used > self.min_target()
    }

    /// Adapts the limit to the size of the whole store. Existing queues give way only to history that cannot be
    /// refused.
    pub(crate) fn set_store_usage(&mut self, store_used: u64) {
        let other_bytes = store_used.saturating_sub(self.used);
        let free = (self.store_bytes / 100 * NEARLY_FULL_PERCENT).saturating_sub(other_bytes).max(self.min_target());
        self.target = free.min((self.store_bytes / 4).max(MIN_DISK_LIMIT));
        self.follow_usage();
        if self.policy == FullStorePolicy::DeleteOldest {
            self.limit = self.limit.min(free);
        }
    }

    /// How much to drop, if the queues are above their limit.
    pub(crate) fn excess(&self) -> Option<u64> {
        (self.used > self.limit).then(|| self.used - self.limit + self.step())
    }

    /// How far the queues may exceed the limit while messages are being dropped. One commit adds no more than this.
    pub(crate) fn tolerance(&self) -> u64 {
        self.target / 8
    }

    pub(crate) fn is_beyond_tolerance(&self) -> bool {
        self.used > self.limit + self.tolerance()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn queues_above_the_limit_at_startup_are_kept_but_cannot_grow() {
        let mut budget = DiskBudget::new(256 * MIB, FullStorePolicy::Refuse);
        budget.add(150 * MIB);
        budget.accept_loaded_rows();
        assert_eq!(budget.excess(), None);
        for _ in 0..1_000 {
            budget.add(MIB);
            budget.remove(budget.excess().unwrap_or(0));
            assert!((150 * MIB..=158 * MIB).contains(&budget.used()), "{}", budget.used());
        }
        budget.remove(140 * MIB);
        assert_eq!(budget.limit(), 64 * MIB);
    }

    #[test]
    fn history_shrinks_existing_queues_only_if_it_is_never_refused() {
        for (policy, is_trimmed) in [(FullStorePolicy::Refuse, false), (FullStorePolicy::DeleteOldest, true)] {
            let mut budget = DiskBudget::new(1_000 * MIB, policy);
            budget.add(200 * MIB);
            budget.set_store_usage(990 * MIB);
            assert_eq!(budget.excess().is_some(), is_trimmed);
            budget.add(10 * MIB);
            assert!(budget.excess().is_some(), "queues do not grow in a nearly full store");
        }
    }
}
