//! Evaluates the oldest held messages of some queues, and commits the outcome.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use tidegate_base::process::fault_points;
use tidegate_base::telemetry::{CORRUPT_REASON, messages_dropped};
use tidegate_plugin::PluginFault;
use tidegate_store::{Statement, StoreError, Value};

use super::evaluation::{Evaluation, Transactions};
use super::release_held::ActiveQueues;
use super::{
    DISCARDED_REASON, MAX_BATCH_BYTES, MAX_BATCH_MESSAGES, PipelineState, ReleaseSummary, RouteOutcome, RoutedMessage,
};
use crate::backlog::{HeldMetadata, HeldRelease, Topic};
use crate::consumer::Slot;
use crate::delivery::decode_held;
use crate::subscription_state::StateTransaction;
use crate::writer::WriteError;

/// A held message as it was read.
struct LoadedMessage {
    id: u64,
    slot: Slot,
    metadata: HeldMetadata,
}

/// What a batch does to its topic.
#[derive(Default)]
struct ReleasedBatch {
    releases: Vec<HeldRelease>,
    /// They record how far the messages that stay held have come.
    statements: Vec<Statement>,
    summaries: HashMap<Slot, ReleaseSummary>,
    /// For each queue with a message that stays held, whether a retry has to wait.
    has_failed: HashMap<Slot, bool>,
}

impl PipelineState {
    /// Evaluates the oldest messages of the queues, and removes the queues that are empty or failed again.
    pub(super) async fn release_batch(&self, topic: &Arc<Topic>, queues: &mut ActiveQueues) -> Result<(), WriteError> {
        let mut oldest = topic.oldest_held_in_queues(queues, MAX_BATCH_MESSAGES, MAX_BATCH_BYTES);
        let mut slots = HashSet::new();
        oldest.retain(|(_, slot)| slots.insert(*slot) || !queues[slot].is_blocked);
        if oldest.is_empty() {
            return Ok(());
        }
        let mut outcome = ReleasedBatch::default();
        let (loaded, mut evaluation) = self.load_held(topic, &oldest, queues, &mut outcome).await.map_err(|error| {
            tracing::warn!(%error, cause = ?error, "cannot read held messages");
            WriteError::Failed
        })?;
        self.run_filters(&mut evaluation).await;
        self.run_transforms(&mut evaluation).await;
        fault_points::point("release-judged");

        for results in evaluation.routed.chunk_by(|result, next| result.number == next.number) {
            let message = &loaded[results[0].number];
            if results[0].outcome == RouteOutcome::Held {
                outcome.keep(topic, message, results, &results[0].held_metadata(&evaluation.remembered));
            } else {
                outcome.release(message, results);
            }
        }
        let ReleasedBatch { releases, statements, summaries, has_failed } = outcome;
        let states = evaluation.transactions.take(0).filter(StateTransaction::has_writes);
        if !releases.is_empty() || !statements.is_empty() || states.is_some() {
            self.writer.release_with(topic.clone(), releases, statements, states).await?;
            let discarded: u64 = summaries.values().map(|summary| summary.discarded).sum();
            if discarded > 0 {
                messages_dropped(DISCARDED_REASON).increment(discarded * topic.active_consumer_count() as u64);
            }
            fault_points::point("release-committed");
        }
        for (slot, summary) in summaries {
            let Some(queue) = queues.get_mut(&slot) else { continue };
            queue.is_blocked = false;
            for caller in &queue.callers {
                // The caller may have stopped waiting.
                let _ = caller.progress.send(summary);
            }
        }
        queues.retain(|slot, _| has_failed.get(slot) != Some(&true));
        Ok(())
    }

    /// Reads held messages, ready to resume at the filter that each had reached. Those that are unreadable, or whose
    /// subscription was deleted, are dropped in `outcome`.
    async fn load_held(
        &self,
        topic: &Topic,
        oldest: &[(u64, Slot)],
        queues: &ActiveQueues,
        outcome: &mut ReleasedBatch,
    ) -> Result<(Vec<LoadedMessage>, Evaluation), StoreError> {
        let ids: Vec<u64> = oldest.iter().map(|(id, _)| *id).collect();
        let mut unloaded: HashMap<u64, Slot> = oldest.iter().copied().collect();
        let mut loaded = Vec::with_capacity(ids.len());
        let mut routed = Vec::with_capacity(ids.len());
        let consumers = topic.active_consumer_count() as u64;
        let tenant = &topic.key().tenant;
        for (id, stored, held) in self.bodies.read_held(&ids).await? {
            let decoded = held.as_ref().and_then(|held| decode_held(tenant, &stored, held));
            let Some((metadata, (message, kind))) = held.zip(decoded) else {
                tracing::error!(%tenant, topic = %topic.key().name, id, "dropping a corrupt held message; check the disk");
                messages_dropped(CORRUPT_REASON).increment(consumers);
                continue;
            };
            let Some(route) = self.routes.get(tenant, metadata.subscription) else {
                messages_dropped("subscription_deleted").increment(consumers);
                continue;
            };
            let Some(slot) = unloaded.remove(&id) else { continue };
            routed.push(RoutedMessage {
                step: usize::from(metadata.step),
                is_discarded_on_fault: queues[&slot].callers.iter().any(|caller| caller.discards == Some(route.id)),
                ..RoutedMessage::new(loaded.len(), Arc::new(message), route, kind.into())
            });
            loaded.push(LoadedMessage { id, slot, metadata });
        }
        for (id, slot) in unloaded {
            outcome.releases.push(HeldRelease { id, body: None });
            outcome.summaries.entry(slot).or_default().dropped += 1;
        }
        let mut evaluation = Evaluation::new(routed, Transactions::single());
        for (number, message) in loaded.iter().enumerate() {
            evaluation.remembered.add_stored(number, message.metadata.results.clone());
        }
        Ok((loaded, evaluation))
    }
}

impl ReleasedBatch {
    fn keep(&mut self, topic: &Topic, message: &LoadedMessage, results: &[RoutedMessage], metadata: &HeldMetadata) {
        // Only the first message of a queue blocks it.
        self.has_failed.entry(message.slot).or_insert_with(|| {
            let mut faults = results.iter().filter_map(|result| result.fault.as_deref());
            if let Some(fault) = faults.find(|fault| **fault != PluginFault::Stopped) {
                topic.set_held_error(message.id, &fault.to_string());
            }
            !results[0].has_read_undone_keys
        });
        if *metadata != message.metadata {
            let json = serde_json::to_string(metadata).expect("invariant: strings always serialize");
            let values = vec![Value::Text(json), Value::Int(message.id.cast_signed())];
            self.statements
                .push(Statement { sql: "UPDATE msg SET held = ? WHERE id = ? AND held IS NOT NULL", values });
        }
    }

    fn release(&mut self, message: &LoadedMessage, results: &[RoutedMessage]) {
        let has_outcome = |outcome| results.iter().any(|result| result.outcome == outcome);
        let summary = self.summaries.entry(message.slot).or_default();
        if has_outcome(RouteOutcome::Discarded) {
            summary.discarded += 1;
        } else if has_outcome(RouteOutcome::Passed) {
            summary.passed += 1;
        } else {
            summary.dropped += 1;
        }
        // The frame size is not checked: a message accepted before the limit was lowered is still delivered.
        self.releases.extend(results.iter().map(|result| HeldRelease {
            id: message.id,
            body: (result.outcome == RouteOutcome::Passed).then(|| result.encode()),
        }));
    }
}
