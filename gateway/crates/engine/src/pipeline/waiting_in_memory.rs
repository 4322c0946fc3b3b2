//! The messages of a non-persistent topic that wait for a plugin that is slow, suspended or loading. Such a topic stores
//! nothing, so they wait in memory, up to its quota. Beyond that the oldest are lost, as they are for a consumer that
//! reads too slowly.
//!
//! The messages of a topic that is only watched wait here too, but only for a slow plugin.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::oneshot;

use super::background::{Background, StepOutcome};
use super::evaluation::{Evaluation, Transactions};
use super::memory_queue::{MemoryQueue, WaitingMessage};
use super::{MAX_BATCH_BYTES, PipelineState, QueuedRequest, RouteOutcome, RoutedMessage};
use crate::backlog::TopicKey;
use crate::losses::LossReason;
use crate::metrics;
use crate::writer::{CommitReply, WriteError};

/// Limit on the waiting messages of a topic without consumers.
const MAX_WATCHED_BYTES: u64 = 1 << 20;

/// The messages of one request that join their queues if it is committed.
pub(super) struct UncommittedMessages {
    messages: Vec<WaitingMessage>,
    outcome: oneshot::Receiver<Result<(), WriteError>>,
    reply: CommitReply,
}

impl PipelineState {
    /// Takes the waiting messages that cannot be stored out of a batch, and intercepts the replies to their requests.
    pub(super) fn take_unstored(
        &self,
        requests: &mut [QueuedRequest],
        evaluation: &mut Evaluation,
    ) -> Vec<UncommittedMessages> {
        let must_wait = |routed: &RoutedMessage| {
            if routed.is_only_watched { routed.error().is_none() } else { routed.route.topic.non_persistent }
        };
        let mut by_request: BTreeMap<usize, Vec<WaitingMessage>> = BTreeMap::new();
        for message in self.take_held(evaluation, must_wait) {
            by_request.entry(message.0.request_index).or_default().push(message);
        }
        let intercept = |(index, messages): (usize, _)| {
            let (sender, outcome) = oneshot::channel();
            UncommittedMessages { messages, outcome, reply: std::mem::replace(&mut requests[index].reply, sender) }
        };
        by_request.into_iter().map(intercept).collect()
    }

    /// Takes the held messages for which `must_wait` returns true out of an evaluation.
    fn take_held(
        &self,
        evaluation: &mut Evaluation,
        must_wait: impl Fn(&RoutedMessage) -> bool,
    ) -> Vec<WaitingMessage> {
        let Evaluation { routed, remembered, .. } = evaluation;
        let to_waiting = |held: RoutedMessage| {
            let results = remembered.to_store(&held);
            let arrived_ms = held.arrived_ms.or_else(|| Some(self.topics.now_ms()));
            WaitingMessage(RoutedMessage { arrived_ms, ..held.restarted() }, results)
        };
        routed
            .extract_if(.., |routed| routed.outcome == RouteOutcome::Held && must_wait(routed))
            .map(to_waiting)
            .collect()
    }

    /// Waits for the outcome of each request, and queues the messages of those that have succeeded.
    pub(super) async fn queue_in_memory(&self, requests: Vec<UncommittedMessages>, background: &mut Background) {
        for UncommittedMessages { messages, outcome, reply } in requests {
            let outcome = outcome.await.unwrap_or(Err(WriteError::Stopping));
            if outcome.is_ok() {
                messages.into_iter().for_each(|message| self.push_waiting(message, background));
            }
            // The producer may have disconnected.
            let _ = reply.send(outcome);
        }
    }

    fn push_waiting(&self, message: WaitingMessage, background: &mut Background) {
        let key = message.0.route.topic.clone();
        let topic = self.topics.get_including_idle(&key).filter(|_| key.non_persistent);
        let max_bytes = topic.as_ref().map_or(MAX_WATCHED_BYTES, |topic| topic.quota_bytes());
        let queue = &mut background.add_topic(&key).in_memory;
        let lost = queue.push(message, max_bytes);
        if let Some(topic) = topic.filter(|_| lost > 0) {
            metrics::MESSAGES_DROPPED.of("lag").increment(lost * topic.active_consumer_count() as u64);
            self.topics.record_queue_loss(&key, LossReason::Lag, lost);
        }
    }

    /// Starts a step for each non-persistent topic that has waiting messages and is not busy.
    pub(super) fn start_steps_from_memory(self: &Arc<Self>, background: &mut Background) {
        let waiting = background.topics.iter().filter(|(_, topic)| topic.in_memory.is_ready());
        let ready: Vec<Arc<TopicKey>> =
            waiting.map(|(key, _)| key).filter(|key| !background.is_busy(key)).cloned().collect();
        for key in ready {
            let topic = background.add_topic(&key);
            let mut evaluation = self.next_evaluation(&mut topic.in_memory, topic.step_size);
            let pipeline = self.clone();
            background.start(key, evaluation.routed.len(), async move {
                pipeline.run_filters(&mut evaluation).await;
                pipeline.run_transforms(&mut evaluation).await;
                let blocked = pipeline.take_held(&mut evaluation, |routed| !routed.is_only_watched);
                if !evaluation.routed.is_empty() || evaluation.transactions.has_writes() {
                    pipeline.commit_results(evaluation).await;
                }
                StepOutcome::Blocked(blocked)
            });
        }
    }

    fn next_evaluation(&self, queue: &mut MemoryQueue, max_messages: usize) -> Evaluation {
        let mut routed = Vec::new();
        let mut stored = Vec::new();
        let mut bytes = 0;
        queue.unblock_if_due();
        while routed.len() < max_messages
            && bytes < MAX_BATCH_BYTES
            && let Some(waiting) = queue.pop()
        {
            bytes += waiting.bytes();
            let WaitingMessage(mut message, results) = waiting;
            if !message.is_only_watched && self.topics.get_including_idle(&message.route.topic).is_none() {
                // The topic has ended with its last consumer.
                continue;
            }
            let Some(route) = self.routes.get(&message.original.tenant, message.route.id) else { continue };
            if route.filters != message.route.filters {
                message.step = 0;
            }
            routed.push(RoutedMessage { route, ..message });
            stored.push(results);
        }
        let mut evaluation = Evaluation::new(routed, Transactions::single());
        for (number, results) in stored.into_iter().enumerate() {
            evaluation.remembered.add_stored(number, results);
        }
        evaluation
    }
}
