//! Lets commands expire that a time to live does not reach, because a command must not arrive weeks late.
//!
//! A command can lie behind millions of messages that stay. So it is withdrawn where it is, and no cursor moves.

use std::sync::Arc;

use super::Ledger;
use crate::backlog::missed_messages::{MissReason, MissedMessages};
use crate::backlog::staged_batch::StagedBatch;
use crate::backlog::topic::Topic;
use crate::backlog::topic_entry::Volume;

/// Limit on the commands of one topic that expire in one commit.
const MAX_COMMANDS_PER_COMMIT: usize = 1000;

impl Ledger {
    /// Stages the deletion of the topic's commands that are older than `ttl_ms`.
    pub(super) fn expire_commands(&self, staged: &mut StagedBatch, topic: &Arc<Topic>, ttl_ms: u64) {
        // An eviction in the same commit could count a command a second time.
        if staged.topic_updates.get(&topic.id).is_some_and(|update| update.drops_messages) {
            return;
        }
        let end_ms = staged.transaction.now_ms.saturating_sub_unsigned(ttl_ms);
        let end = self.topics.times().first_id_after(end_ms);
        let commands: Vec<u64> =
            topic.log().commands.iter().copied().take_while(|id| *id < end).take(MAX_COMMANDS_PER_COMMIT).collect();
        if commands.is_empty() {
            return;
        }
        staged.topic_update(topic).drops_messages = true;
        // No cursor moves, and the commands may have the newest ids.
        staged.must_store_next_id = true;
        let log = topic.log();
        for &id in &commands {
            let entry = log.entry(id).filter(|entry| entry.refs() > 0);
            if entry.is_none() && log.held.get(id).is_none() {
                continue;
            }
            staged.transaction.freed.push(id);
            for (name, consumer) in log.consumers.iter().filter(|(_, consumer)| !consumer.parked) {
                let update = staged.consumer_update(topic, name, consumer);
                if entry.is_none_or(|entry| update.cursor.needs(id, entry.slot)) {
                    let bytes = entry.map_or(0, |entry| entry.len.into());
                    let reason = MissReason::Expired;
                    update.missed.push(MissedMessages { reason, messages: 1, bytes, first_id: id, last_id: id });
                    update.dropped += Volume::of(entry.map(|entry| entry.len));
                    update.cursor.holes.retain(|hole| *hole != id);
                    update.expired_commands.push(id);
                }
            }
        }
        drop(log);
        staged.topic_update(topic).expired_commands = commands;
    }
}
