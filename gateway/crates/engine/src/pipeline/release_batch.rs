//! Evaluates the oldest held messages of some queues, and commits the outcome.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use tidegate_base::notification_frame::encode_message;
use tidegate_base::process::fault_points;
use tidegate_store::{Statement, StoreError};

use super::active_queues::{ActiveQueues, SelectedMessage};
use super::evaluation::{Evaluation, Transactions};
use super::remembered_results::RememberedResults;
use super::{DISCARDED_REASON, MAX_BATCH_BYTES, PipelineState, ReleaseSummary, RouteOutcome, RoutedMessage};
use crate::backlog::{HeldMetadata, HeldQueueKey, HeldRelease, SetAside, Topic};
use crate::delivery::decode_held;
use crate::losses::LossReason;
use crate::metrics;
use crate::subscription_state::StateTransaction;
use crate::writer::WriteError;

/// A held message as it was read.
struct LoadedMessage {
    id: u64,
    queue: HeldQueueKey,
    metadata: HeldMetadata,
}

/// What a batch does to its topic.
#[derive(Default)]
struct ReleasedBatch {
    releases: Vec<HeldRelease>,
    /// They record how far the messages that stay held have come.
    statements: Vec<Statement>,
    /// The messages that leave their queues, and keep their rows.
    set_aside: Vec<(u64, SetAside)>,
    summaries: HashMap<HeldQueueKey, ReleaseSummary>,
    /// For each queue with a message that stays in it, whether a retry has to wait.
    has_failed: HashMap<HeldQueueKey, bool>,
}

/// What a batch has done to its queues.
pub(super) struct ReleasedQueues {
    summaries: HashMap<HeldQueueKey, ReleaseSummary>,
    has_failed: HashMap<HeldQueueKey, bool>,
}

impl ReleasedQueues {
    /// Informs the callers, and removes the queues that have failed again.
    pub(super) fn apply_to(self, queues: &mut ActiveQueues) {
        for (key, summary) in self.summaries {
            for caller in queues.unblock(key) {
                // The caller may have stopped waiting.
                let _ = caller.progress.send(summary);
            }
        }
        self.has_failed.into_iter().filter(|(_, has_failed)| *has_failed).for_each(|(key, _)| queues.remove(key));
    }
}

impl PipelineState {
    /// The messages for the next batch. Removes the queues that are empty.
    pub(super) fn select_held(
        &self,
        topic: &Topic,
        queues: &mut ActiveQueues,
        max_messages: usize,
    ) -> Vec<SelectedMessage> {
        if self.writer.is_degraded() {
            // The release would only reach memory, so a crash would repeat it under other ids. Only an alarm is worth
            // that risk.
            queues.retain(|queue| topic.has_held_alarm(queue));
        }
        queues.select(max_messages, MAX_BATCH_BYTES, |queue, min_id| topic.first_held_in(queue, min_id))
    }

    /// Evaluates held messages of a topic, and commits the outcome.
    pub(super) async fn release_batch(
        &self,
        topic: &Arc<Topic>,
        selected: &[SelectedMessage],
        is_foreground: bool,
    ) -> Result<ReleasedQueues, WriteError> {
        let mut outcome = ReleasedBatch::default();
        let (loaded, mut evaluation) = self.load_held(topic, selected, &mut outcome).await.map_err(|error| {
            tracing::warn!(%error, cause = ?error, "cannot read held messages");
            WriteError::Failed
        })?;
        evaluation.routed.iter_mut().for_each(|routed| routed.is_foreground = is_foreground);
        self.run_filters(&mut evaluation).await;
        self.run_transforms(&mut evaluation).await;
        fault_points::point("release-judged");

        let overtaken = self.find_overtaken(&mut evaluation.routed);
        outcome.statements.extend(overtaken.statement());
        for results in evaluation.routed.chunk_by(|result, next| result.number == next.number) {
            self.add_outcome(topic, &loaded[results[0].number], results, &evaluation.remembered, &mut outcome);
        }
        let ReleasedBatch { releases, statements, set_aside, summaries, has_failed } = outcome;
        let states = evaluation.transactions.take(0).filter(StateTransaction::has_writes);
        if !releases.is_empty() || !statements.is_empty() || states.is_some() {
            self.writer.release_with(topic.clone(), releases, statements, states).await?;
            let discarded: u64 = summaries.values().map(|summary| summary.discarded).sum();
            if discarded > 0 {
                metrics::MESSAGES_DROPPED
                    .of(DISCARDED_REASON)
                    .increment(discarded * topic.active_consumer_count() as u64);
            }
            fault_points::point("release-committed");
        }
        overtaken.mark_in_memory();
        for (id, set_aside) in set_aside {
            topic.set_aside(id, set_aside);
        }
        Ok(ReleasedQueues { summaries, has_failed })
    }

    /// Adds what the plugins have made of one held message.
    fn add_outcome(
        &self,
        topic: &Topic,
        message: &LoadedMessage,
        results: &[RoutedMessage],
        remembered: &RememberedResults,
        outcome: &mut ReleasedBatch,
    ) {
        let first = &results[0];
        if first.outcome == RouteOutcome::Held {
            return outcome.keep(message, results, self.held_metadata(first, remembered));
        }
        outcome.count(message, results);
        if results.len() == 1 && first.is_set_aside() && first.emitted.is_none() {
            let metadata = self.held_metadata(first, remembered);
            outcome.set_aside.extend(metadata.set_aside.map(|set_aside| (message.id, set_aside)));
            return outcome.update(message, &metadata);
        }
        for result in results {
            let mut release = HeldRelease::without_result(message.id);
            if result.outcome == RouteOutcome::Passed {
                // The frame size is not checked: a message accepted before the limit was lowered is still delivered.
                release.body = Some(result.encode());
                release.record = result.original.record;
            } else if result.is_set_aside() {
                let (failed, _) = result.retry_start();
                let mut metadata = self.held_metadata(result, remembered);
                if let Some(set_aside) = &mut metadata.set_aside {
                    // The result gets a new id, which puts it behind the later messages of its queue.
                    set_aside.is_overtaken |= topic.has_held_message_after(message.queue, message.id);
                }
                release.body = Some(encode_message(failed, &result.kind, &failed.body));
                release.held = Some(metadata);
            }
            outcome.releases.push(release);
        }
    }

    /// Reads held messages, ready to resume at the filter that each had reached. Those that are unreadable, or whose
    /// subscription was deleted, are dropped in `outcome`.
    async fn load_held(
        &self,
        topic: &Topic,
        selected: &[SelectedMessage],
        outcome: &mut ReleasedBatch,
    ) -> Result<(Vec<LoadedMessage>, Evaluation), StoreError> {
        let ids: Vec<u64> = selected.iter().map(|message| message.id).collect();
        let mut unloaded: HashMap<u64, &SelectedMessage> = ids.iter().copied().zip(selected).collect();
        let mut blocked = HashSet::new();
        let mut loaded = Vec::with_capacity(ids.len());
        let mut routed = Vec::with_capacity(ids.len());
        let consumers = topic.active_consumer_count() as u64;
        let tenant = &topic.key().tenant;
        for (id, stored, held) in self.bodies.read_held(&ids).await? {
            let decoded = held.as_ref().and_then(|held| decode_held(tenant, &stored, held));
            let Some((metadata, (message, kind))) = held.zip(decoded) else {
                tracing::error!(%tenant, topic = %topic.key().name, id, "dropping a corrupt held message; check the disk");
                metrics::MESSAGES_DROPPED.of(metrics::CORRUPT_REASON).increment(consumers);
                self.topics.record_queue_loss(topic.key(), LossReason::Unreadable, 1);
                continue;
            };
            let Some(route) = self.routes.get(tenant, metadata.subscription) else {
                metrics::MESSAGES_DROPPED.of("subscription_deleted").increment(consumers);
                if metadata.only_waits() && consumers > 0 {
                    self.topics.record_queue_loss(topic.key(), LossReason::SubscriptionDeleted, 1);
                }
                continue;
            };
            let Some(&SelectedMessage { queue, may_be_blocked, ref discards, .. }) = unloaded.remove(&id) else {
                continue;
            };
            if blocked.contains(&queue) {
                continue;
            }
            // Messages that only wait keep their order across queues, because their plugins may share keys.
            if may_be_blocked && !metadata.only_waits() {
                blocked.insert(queue);
            }
            routed.push(RoutedMessage {
                step: usize::from(metadata.step),
                first_transform: route.step_after_processors(metadata.processors.into()),
                arrived_ms: metadata.arrived_ms,
                is_late: queue.is_late,
                may_overtake: !queue.is_late && topic.slot_has_set_aside(queue.slot),
                is_discarded_on_fault: discards.contains(&route.id),
                ..RoutedMessage::new(loaded.len(), Arc::new(message), route, kind.into())
            });
            loaded.push(LoadedMessage { id, queue, metadata });
        }
        for (id, message) in unloaded {
            outcome.releases.push(HeldRelease::without_result(id));
            outcome.summaries.entry(message.queue).or_default().dropped += 1;
        }
        let mut evaluation = Evaluation::new(routed, Transactions::single());
        for (number, message) in loaded.iter().enumerate() {
            evaluation.remembered.add_stored(number, message.metadata.results.clone());
        }
        Ok((loaded, evaluation))
    }
}

impl ReleasedBatch {
    /// Leaves a message in its queue.
    fn keep(&mut self, message: &LoadedMessage, results: &[RoutedMessage], mut metadata: HeldMetadata) {
        // Only the first message of a queue blocks it.
        let error = results.iter().find_map(RoutedMessage::error);
        let is_left_to_background = results[0].is_foreground
            && results[0].route.is_slow()
            && error.is_none()
            && results.iter().any(RoutedMessage::is_unevaluated);
        self.has_failed.entry(message.queue).or_insert(!is_left_to_background && !results[0].has_read_undone_keys);
        metadata.error = error.or_else(|| message.metadata.error.clone());
        metadata.set_aside = message.metadata.set_aside.filter(|_| message.queue.is_late);
        self.update(message, &metadata);
    }

    fn update(&mut self, message: &LoadedMessage, metadata: &HeldMetadata) {
        if *metadata != message.metadata {
            self.statements.push(metadata.update_statement(message.id));
        }
    }

    /// Counts a message that leaves its queue.
    fn count(&mut self, message: &LoadedMessage, results: &[RoutedMessage]) {
        let has_outcome = |outcome| results.iter().any(|result| result.outcome == outcome);
        let summary = self.summaries.entry(message.queue).or_default();
        if has_outcome(RouteOutcome::Discarded) {
            summary.discarded += 1;
        } else if has_outcome(RouteOutcome::Passed) {
            summary.passed += 1;
        } else if results.iter().any(RoutedMessage::is_set_aside) {
            summary.set_aside += 1;
        } else {
            summary.dropped += 1;
        }
    }
}
