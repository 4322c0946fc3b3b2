//! Corrects the loss that a commit has counted, for the messages that a connection had already claimed.

use super::Ledger;
use crate::backlog::consumer_state::ConsumerState;
use crate::backlog::staged_batch::ConsumerUpdate;
use crate::backlog::topic_log::TopicLog;

impl Ledger {
    /// Remembers the claimed messages that a committed update drops, and retracts the loss of those that are
    /// acknowledged already. Call it just before [`ConsumerUpdate::apply`], under the same lock.
    pub(super) fn record_dropped_deliveries(&self, update: &ConsumerUpdate, log: &mut TopicLog) {
        if update.missed.is_empty() {
            return;
        }
        let TopicLog { entries, consumers, .. } = log;
        let Some(ConsumerState { cursor, bypass, connected: Some(connected), .. }) =
            consumers.get_mut(&update.consumer)
        else {
            return;
        };
        let mut committed_acks = update.acknowledged.clone();
        committed_acks.sort_unstable();
        for missed in &update.missed {
            let dropped =
                bypass.queued(entries, missed.first_id, missed.last_id + 1).map(|entry| (entry.id, entry.slot));
            let counted =
                dropped.filter(|(id, slot)| cursor.needs(*id, *slot) && committed_acks.binary_search(id).is_err());
            let acknowledged = connected.dropped.record(counted, &connected.group, missed.reason);
            if acknowledged > 0 {
                self.topics.losses().retract(update.topic.key(), &update.consumer, missed.reason.into(), acknowledged);
            }
        }
    }
}
