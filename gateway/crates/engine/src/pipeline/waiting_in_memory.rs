//! The messages of a non-persistent topic that wait for a slow plugin. Such a topic stores nothing, so they wait in
//! memory, up to its quota. Beyond that the oldest are lost, as they are for a consumer that reads too slowly.
//!
//! The same holds for a topic that is only watched.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidegate_base::telemetry::messages_dropped;
use tokio::sync::oneshot;

use super::background::Background;
use super::evaluation::{Evaluation, Transactions};
use super::memory_queue::{MemoryQueue, WaitingMessage};
use super::{MAX_BATCH_BYTES, PipelineState, QueuedRequest, RouteOutcome, RoutedMessage};
use crate::backlog::TopicKey;
use crate::losses::LossReason;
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
        let is_unstored = |routed: &mut RoutedMessage| {
            // With `pass`, a message of a non-persistent topic can have an error and still wait behind another one.
            routed.outcome == RouteOutcome::Held
                && (routed.route.topic.non_persistent || (routed.is_only_watched && routed.error().is_none()))
        };
        let mut by_request: BTreeMap<usize, Vec<WaitingMessage>> = BTreeMap::new();
        for held in evaluation.routed.extract_if(.., is_unstored) {
            let results = evaluation.remembered.to_store(&held);
            let RoutedMessage { request_index, original, route, kind, step, is_notification, is_only_watched, .. } =
                held;
            let arrived_ms = Some(self.topics.now_ms());
            let routed = RoutedMessage {
                step,
                is_notification,
                is_only_watched,
                arrived_ms,
                ..RoutedMessage::new(0, original, route, kind)
            };
            by_request.entry(request_index).or_default().push(WaitingMessage(routed, results));
        }
        let intercept = |(index, messages): (usize, _)| {
            let (sender, outcome) = oneshot::channel();
            UncommittedMessages { messages, outcome, reply: std::mem::replace(&mut requests[index].reply, sender) }
        };
        by_request.into_iter().map(intercept).collect()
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
            messages_dropped("lag").increment(lost * topic.active_consumer_count() as u64);
            self.topics.record_queue_loss(&key, LossReason::Lag, lost);
        }
    }

    /// Starts a step for each non-persistent topic that has waiting messages and is not busy.
    pub(super) fn start_steps_from_memory(self: &Arc<Self>, background: &mut Background) {
        let waiting = background.topics.iter().filter(|(_, topic)| !topic.in_memory.is_empty());
        let ready: Vec<Arc<TopicKey>> =
            waiting.map(|(key, _)| key).filter(|key| !background.is_busy(key)).cloned().collect();
        for key in ready {
            let topic = background.add_topic(&key);
            let mut evaluation = self.next_evaluation(&mut topic.in_memory, topic.step_size);
            let pipeline = self.clone();
            background.start(key, evaluation.routed.len(), async move {
                pipeline.run_filters(&mut evaluation).await;
                pipeline.run_transforms(&mut evaluation).await;
                // A message is only held again while the gateway stops, which a non-persistent topic does not survive.
                pipeline.commit_results(evaluation).await;
                None
            });
        }
    }

    fn next_evaluation(&self, queue: &mut MemoryQueue, max_messages: usize) -> Evaluation {
        let mut routed = Vec::new();
        let mut stored = Vec::new();
        let bytes_before = queue.bytes();
        while routed.len() < max_messages
            && bytes_before - queue.bytes() < MAX_BATCH_BYTES
            && let Some(WaitingMessage(mut message, results)) = queue.pop()
        {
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
