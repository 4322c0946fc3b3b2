//! Adds the rows for bypasses and their gaps to a batch.

use super::bypass_update::{BypassUpdate, RefillAction, RefillStep};
use super::gap_messages::Gap;
use super::history_gap::GapKind;
use super::missed_messages::MissReason;
use super::staged_batch::StagedBatch;
use super::topic_registry::TopicRegistry;

impl StagedBatch {
    /// Adds the batch's messages to the open bypasses, and then takes the steps of refills. `next_id` is the first id
    /// after the batch's messages, and `newest_record` the highest id in history.
    pub(super) fn seal_bypasses(&mut self, topics: &TopicRegistry, next_id: u64, newest_record: u64) {
        let statements = &mut self.transaction.statements;
        for update in self.topic_updates.values_mut().filter(|update| update.records.bypassed.messages > 0) {
            update.records.bypassed.records.newest_id = newest_record;
            let log = update.topic.log();
            for (name, consumer) in &log.consumers {
                if (consumer.bypass.is_open() || update.records.opened_at.is_some()) && !consumer.parked {
                    let mut bypass = consumer.bypass.clone();
                    if let Some(first_id) = update.records.opened_at {
                        bypass.open_at(first_id, &log.entries);
                        statements.push(bypass.save_statement(consumer.id));
                        self.must_store_next_id = true;
                    }
                    bypass.add(&update.records.bypassed, consumer.id.cast_unsigned(), statements);
                    let topic = update.topic.clone();
                    let staged = BypassUpdate { topic, consumer: name.clone(), bypass, moved: Vec::new() };
                    self.bypass_updates.insert(consumer.id, staged);
                }
            }
        }
        for step in std::mem::take(&mut self.refill_steps) {
            self.stage_refill_step(step, topics, next_id);
        }
    }

    fn stage_refill_step(&mut self, step: RefillStep, topics: &TopicRegistry, next_id: u64) {
        let RefillStep { receiver, action, refilled, lacking } = step;
        let topic = &receiver.topic;
        let log = topic.log();
        let Some(consumer) = log.consumers.get(&receiver.name).filter(|state| state.id.cast_unsigned() == receiver.id)
        else {
            return;
        };
        if let Some((missed, arrivals)) = lacking
            && (log.policy.gap_messages || topics.subscription_requests_gaps(topic.key()))
        {
            let gap = Gap { reason: MissReason::Full, missed, first_ms: *arrivals.start(), last_ms: *arrivals.end() };
            let id = *self.gap_id.insert(next_id);
            self.consumer_update(topic, &receiver.name, consumer).gaps.add(id, gap, None);
        }
        let update = self.bypass_updates.entry(consumer.id).or_insert_with(|| BypassUpdate {
            topic: topic.clone(),
            consumer: receiver.name.clone(),
            bypass: consumer.bypass.clone(),
            moved: Vec::new(),
        });
        update.bypass.record_refilled(refilled);
        match action {
            RefillAction::BeginRound => {
                self.transaction.statements.push(GapKind::Queue.seal_statement(receiver.id));
                update.bypass.begin_round(next_id);
            }
            RefillAction::EndRound if update.bypass.end_round(next_id) => {}
            RefillAction::EndRound | RefillAction::Keep => return,
        }
        self.transaction.statements.push(update.bypass.save_statement(consumer.id));
        self.must_store_next_id = true;
    }
}
