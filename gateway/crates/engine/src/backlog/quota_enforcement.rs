//! Enforces a topic's quota: decides which messages are evicted, or which consumers are parked, when it is full.
//!
//! A commit never evicts messages that it adds itself. A request that would require that moves to the next commit.

use super::QuotaExceeded;
use super::consumer_state::ConsumerState;
use super::topic_entry::TopicEntry;
use super::topic_log::TopicLog;
use super::topic_settings::OnFull;
use crate::backlog::staged_batch::{ReclaimPlan, TopicUpdate};

/// Why a request's messages cannot be added to a batch.
#[derive(Debug)]
pub(crate) enum StageError {
    /// A topic is full, and its policy cannot free enough space.
    Rejected(QuotaExceeded),
    /// Space can only be freed once this batch is committed, so the request must start the next one. Never returned for
    /// the first request of a batch.
    NeedsNewBatch,
}

/// Why no space can be freed in a topic.
pub(super) enum ReclaimError {
    /// The topic's policy cannot free enough space.
    Full { used: u64, quota: u64 },
    /// See [`StageError::NeedsNewBatch`].
    NeedsNewBatch,
}

/// Whether `needed_bytes` fit without evicting or parking. A topic that refills is trimmed after the commit.
pub(super) fn fits_quota(log: &TopicLog, update: Option<&TopicUpdate>, needed_bytes: u64) -> bool {
    log.policy.on_full == OnFull::Refill || used_bytes(log, update) + needed_bytes <= log.quota_bytes()
}

/// The topic's size, including the changes staged in `update`.
fn used_bytes(log: &TopicLog, update: Option<&TopicUpdate>) -> u64 {
    update.map_or(log.bytes, |update| log.bytes - update.freed_bytes + update.bytes)
}

/// Plans how to free space for a request of `needed_bytes`. `update` holds the changes that the batch has staged so
/// far.
pub(super) fn plan_reclaim(
    log: &TopicLog,
    update: Option<&TopicUpdate>,
    needed_bytes: u64,
) -> Result<ReclaimPlan, ReclaimError> {
    let quota = log.quota_bytes();
    let (used, evicted_below) = (used_bytes(log, update), update.map_or(0, |update| update.evicted_below));
    let shortfall = (used + needed_bytes).saturating_sub(quota);
    if fits_quota(log, update, needed_bytes) {
        return Ok(ReclaimPlan::default());
    }
    match log.policy.on_full {
        OnFull::EvictOldest if needed_bytes <= quota => {
            if let Some(plan) = plan_eviction(log, evicted_below, shortfall) {
                return Ok(plan);
            }
            if update.is_some() {
                return Err(ReclaimError::NeedsNewBatch);
            }
        }
        OnFull::Park if needed_bytes <= quota && update.is_some() => return Err(ReclaimError::NeedsNewBatch),
        OnFull::Park if needed_bytes <= quota => {
            if let Some(plan) = plan_parking(log, shortfall) {
                return Ok(plan);
            }
        }
        _ => {}
    }
    Err(ReclaimError::Full { used, quota })
}

/// Selects just enough of the oldest messages, starting at `evicted_below`. Returns `None` if evicting all of them is
/// not enough.
pub(super) fn plan_eviction(log: &TopicLog, evicted_below: u64, shortfall: u64) -> Option<ReclaimPlan> {
    let mut freed_bytes = 0;
    let last = log.stored_messages().skip_while(|(id, _)| *id < evicted_below).find(|(_, len)| {
        freed_bytes += u64::from(*len);
        freed_bytes >= shortfall
    });
    Some(ReclaimPlan { evict_below: last?.0 + 1, freed_bytes, parked: Vec::new() })
}

/// Selects consumers to park, slowest first, until dropping the messages that only they need frees `shortfall` bytes.
/// Returns `None` if parking all consumers is not enough, because held messages fill the rest of the quota.
fn plan_parking(log: &TopicLog, shortfall: u64) -> Option<ReclaimPlan> {
    let lagging =
        log.consumers.iter().filter_map(|(name, consumer)| Some((log.oldest_needed_by(consumer)?, name, consumer)));
    let mut lagging: Vec<(u64, &Box<str>, &ConsumerState)> = lagging.collect();
    lagging.sort_unstable_by_key(|(oldest, name, _)| (*oldest, *name));
    let mut refs: Vec<u16> = log.entries.iter().map(TopicEntry::refs).collect();
    let mut plan = ReclaimPlan::default();
    let mut freed = 0;
    for (_, name, consumer) in lagging {
        plan.parked.push(name.clone());
        for (entry, refs) in log.entries.iter().zip(&mut refs).filter(|(entry, _)| consumer.needs(entry)) {
            *refs -= 1;
            freed += if *refs == 0 { u64::from(entry.len) } else { 0 };
        }
        if freed >= shortfall {
            return Some(plan);
        }
    }
    None
}
