//! Deletes the messages that are older than their topic's time to live.

use tidegate_base::process::fault_points;

use super::Ledger;
use crate::backlog::staged_batch::StagedBatch;
use crate::backlog::topic_log::NON_PERSISTENT_ID_BITS;
use crate::losses::LossReason;

/// Limit on expired messages deleted per transaction.
const MAX_EXPIRED_PER_COMMIT: usize = 1000;
/// Interval between checks for expired messages.
const SWEEP_INTERVAL_MS: i64 = 1_000;

impl Ledger {
    /// Stages the deletion of expired messages, oldest first and at most `MAX_EXPIRED_PER_COMMIT`.
    pub(super) fn expire(&mut self, staged: &mut StagedBatch) {
        fault_points::point("expiry-check");
        let now_ms = staged.transaction.now_ms;
        let mut budget = MAX_EXPIRED_PER_COMMIT;
        let mut oldest = u64::MAX;
        self.may_expire = false;
        for topic in self.topics.all().into_iter().chain(self.topics.idle_topics(now_ms)) {
            let mut log = topic.log();
            let first = log.oldest_id();
            while log.commands.pop_front_if(|id| first.is_none_or(|first| *id < first)).is_some() {}
            let Some(first) = first else { continue };
            self.may_expire = true;
            let end_ms = now_ms.saturating_sub_unsigned(log.policy.ttl_ms());
            if topic.key().non_persistent {
                drop(log);
                topic.expire_non_persistent(end_ms.max(0).cast_unsigned() << NON_PERSISTENT_ID_BITS, |consumer, id| {
                    self.topics.record_non_persistent_loss(topic.key(), consumer, id, LossReason::Expired);
                });
                continue;
            }
            oldest = oldest.min(first);
            if log.policy.ttl_seconds.is_none() {
                drop(log);
                self.expire_commands(staged, &topic, self.topics.command_ttl_ms());
                continue;
            }
            let end = self.topics.times().first_id_after(end_ms);
            let mut due_commands = log.commands.iter().take_while(|id| **id < end);
            if !log.policy.expires_held && due_commands.any(|id| log.held.get(*id).is_some()) {
                let ttl_ms = log.policy.ttl_ms();
                drop(log);
                // The other messages expire in the next sweep.
                self.expire_commands(staged, &topic, ttl_ms);
                continue;
            }
            let expired = log.expiring_ids().take_while(|id| *id < end).take(budget);
            let last_expired = (1..).zip(expired).last();
            let expires_held = log.policy.expires_held;
            drop(log);
            if let Some((count, last_id)) = last_expired {
                budget -= count;
                fault_points::point("sweep");
                let update = staged.topic_update(&topic);
                (update.expired_below, update.drops_messages) = (last_id + 1, true);
                if expires_held {
                    update.held_expired_below = update.expired_below;
                }
            }
        }
        // If the budget ran out, the next commit continues the sweep.
        if budget > 0 {
            self.next_sweep_ms = now_ms + SWEEP_INTERVAL_MS;
        }
        self.topics.times().forget_below(oldest);
    }
}
