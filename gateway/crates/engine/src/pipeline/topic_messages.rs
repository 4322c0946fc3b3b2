//! Builds the messages that the writer appends to topics. It merges notifications, enforces the frame size limit, and
//! holds the messages behind a held one.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use tidegate_base::message::Message;
use tidegate_base::notification_frame::{MAX_DELIVERY_HEADER_BYTES, encode_message};

use super::evaluation::{Evaluation, NewlyHeld};
use super::remembered_results::RememberedResults;
use super::state_joining::StateJoiner;
use super::{PipelineState, QueuedRequest, RouteOutcome, RoutedMessage};
use crate::backlog::{MissedTopics, TopicKey, TopicMessage};
use crate::consumer;
use crate::losses::LossReason;
use crate::metrics;
use crate::writer::{Change, CommitReply, WriteError};

impl PipelineState {
    /// Builds the writer's change for each request. One oversized frame fails its whole request. `newly_held` collects
    /// the sources that have a held message.
    pub(super) fn build_changes(
        &self,
        batch: Vec<QueuedRequest>,
        evaluation: Evaluation,
        newly_held: &mut NewlyHeld,
    ) -> Vec<(Change, CommitReply)> {
        let Evaluation { routed, mut transactions, remembered } = evaluation;
        let mut topic_messages: Vec<Result<Vec<TopicMessage>, WriteError>> =
            batch.iter().map(|_| Ok(Vec::with_capacity(1))).collect();
        let (mut last, mut last_notification) = (None, None);
        let mut joiner = StateJoiner::default();
        for mut routed in routed {
            if let Ok(request_messages) = &mut topic_messages[routed.request_index] {
                if routed.is_only_watched {
                    if routed.outcome == RouteOutcome::Passed {
                        request_messages
                            .extend(self.build_topic_message(&routed, &remembered, &mut last).ok().flatten());
                    }
                    continue;
                }
                newly_held.track(&mut routed);
                match self.build_topic_message(&routed, &remembered, &mut last) {
                    Ok(Some(topic_message)) if routed.is_notification => {
                        self.add_notification(&routed, topic_message, &mut last_notification, request_messages);
                    }
                    Ok(Some(topic_message)) if routed.route.extension.joins_states => {
                        let fits = |frame: &Bytes| self.check_frame(&routed.route.topic, frame).is_ok();
                        joiner.add(&routed, topic_message, request_messages, fits);
                    }
                    Ok(topic_message) => request_messages.extend(topic_message),
                    // Drop the notification rather than fail the request, because the change that it reports has
                    // already happened.
                    Err(WriteError::FrameTooLarge { .. }) if routed.is_notification => self.drop_too_large(&routed),
                    Err(error) => topic_messages[routed.request_index] = Err(error),
                }
            }
        }
        let mut changes = Vec::with_capacity(batch.len());
        for (index, (queued, topic_messages)) in batch.into_iter().zip(topic_messages).enumerate() {
            let states = transactions.take(index);
            match topic_messages {
                Ok(mut topic_messages) => {
                    for topic_message in &mut topic_messages {
                        topic_message.missed.clone_from(&queued.request.missed);
                    }
                    changes.push((Change { messages: topic_messages, states, ..queued.request.change }, queued.reply));
                }
                Err(error) => {
                    // The producer may have disconnected.
                    let _ = queued.reply.send(Err(error));
                }
            }
        }
        changes
    }

    /// Commits the results of an evaluation that no request waits for, and leaves out the held messages. Returns
    /// whether it has succeeded.
    pub(super) async fn commit_results(&self, mut evaluation: Evaluation) -> bool {
        let missed = Some(MissedTopics::default());
        let mut messages = Vec::new();
        for routed in evaluation.routed.iter().filter(|routed| routed.outcome != RouteOutcome::Held) {
            match self.build_topic_message(routed, &evaluation.remembered, &mut None) {
                Ok(message) => {
                    messages.extend(message.map(|message| TopicMessage { missed: missed.clone(), ..message }));
                }
                // A timer is repeated, but the message of a non-persistent topic is not.
                Err(_) if routed.route.topic.non_persistent => self.drop_too_large(routed),
                Err(_) => return false,
            }
        }
        let states = evaluation.transactions.take(0);
        // The writer has logged any error.
        self.writer.commit(Change { messages, states, ..Change::default() }).await.is_ok()
    }

    fn drop_too_large(&self, routed: &RoutedMessage) {
        metrics::MESSAGES_DROPPED.of("too_large").increment(1);
        self.topics.record_queue_loss(&routed.route.topic, LossReason::TooLarge, 1);
    }

    /// Adds a notification, merging it with the previous one if both are for the same subscription and fit in one
    /// frame. `last` is the (request, subscription) of the previous one.
    fn add_notification(
        &self,
        routed: &RoutedMessage,
        topic_message: TopicMessage,
        last: &mut Option<(usize, u64)>,
        topic_messages: &mut Vec<TopicMessage>,
    ) {
        let key = (routed.request_index, routed.route.id);
        let previous = topic_messages.last_mut().filter(|previous| *last == Some(key) && previous.held.is_none());
        *last = Some(key);
        if let Some(previous) = previous.filter(|_| topic_message.held.is_none()) {
            let joined: Bytes = [&previous.body[..], b",", &routed.message.body].concat().into();
            if self.check_frame(&topic_message.topic, &joined).is_ok() {
                previous.body = joined;
                return;
            }
        }
        topic_messages.push(topic_message);
    }

    /// `last` caches the previous stored form, which is reused for the same message and type.
    pub(super) fn build_topic_message(
        &self,
        routed: &RoutedMessage,
        remembered: &RememberedResults,
        last: &mut Option<CachedStoredForm>,
    ) -> Result<Option<TopicMessage>, WriteError> {
        let kind = &routed.kind;
        let (message, held) = match routed.outcome {
            RouteOutcome::Passed => (&routed.message, None),
            RouteOutcome::Held | RouteOutcome::SetAside(_) => {
                (routed.retry_start().0, Some(self.held_metadata(routed, remembered)))
            }
            RouteOutcome::Dropped | RouteOutcome::Discarded => return Ok(None),
        };
        let body = match last {
            _ if held.is_none() && routed.content_type.is_some() => routed.encode(),
            Some((cached_message, last_kind, stored_form))
                if Arc::ptr_eq(cached_message, message) && last_kind == kind =>
            {
                stored_form.clone()
            }
            _ => last.insert((message.clone(), kind.clone(), encode_message(message, kind, &message.body))).2.clone(),
        };
        let topic = routed.route.topic.clone();
        self.check_frame(&topic, &body)?;
        let record = routed.original.record;
        Ok(Some(TopicMessage { topic, slot: consumer::slot_of(&message.source), body, record, held, missed: None }))
    }

    fn check_frame(&self, topic: &TopicKey, body: &Bytes) -> Result<(), WriteError> {
        let bytes = body.len() + MAX_DELIVERY_HEADER_BYTES;
        let limit = self.limits.frame_bytes;
        if bytes > limit {
            return Err(WriteError::FrameTooLarge { topic: topic.name.to_string(), bytes, limit });
        }
        Ok(())
    }
}

/// A message, the type that it is stored under, and its stored form.
type CachedStoredForm = (Arc<Message>, Cow<'static, str>, Bytes);

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use tidegate_base::message::{Action, ApiName};

    use super::*;
    use crate::routing_table::tests::route;

    fn routed(topic: &str, source: &str, outcome: RouteOutcome) -> RoutedMessage {
        let message = Message {
            tenant: "t".into(),
            api: ApiName::new("events", 6),
            action: Action::Create,
            source: source.into(),
            kind: None,
            time: "".into(),
            body: Bytes::new(),
            record: None,
        };
        RoutedMessage {
            outcome,
            ..RoutedMessage::new(0, Arc::new(message), Arc::new(route(1, topic)), "events".into())
        }
    }

    #[test]
    fn messages_behind_a_held_one_are_held() {
        let mut newly_held = NewlyHeld::default();
        let mut after = |topic, source, outcome| {
            let mut routed = routed(topic, source, outcome);
            newly_held.track(&mut routed);
            routed.outcome
        };
        assert!(after("a", "1", RouteOutcome::Passed) == RouteOutcome::Passed);
        assert!(after("a", "1", RouteOutcome::Held) == RouteOutcome::Held);
        assert!(after("a", "1", RouteOutcome::Passed) == RouteOutcome::Held);
        assert!(after("a", "1", RouteOutcome::Dropped) == RouteOutcome::Dropped, "a dropped message is not held");
        assert!(after("a", "2", RouteOutcome::Passed) == RouteOutcome::Passed, "another source");
        assert!(after("b", "1", RouteOutcome::Passed) == RouteOutcome::Passed, "another topic");
    }
}
