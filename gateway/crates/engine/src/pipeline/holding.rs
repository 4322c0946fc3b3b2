//! Holds the messages of a batch that no plugin has failed on, but that must not be evaluated before their commit.

use std::collections::HashMap;
use std::sync::Arc;

use super::background::Background;
use super::evaluation::{Evaluation, NewlyHeld, hold_followers};
use super::release_held::{QueuesByTopic, queues_of};
use super::routing::MAX_HEADER_BYTES;
use super::{PipelineState, QueuedRequest, RouteOutcome, RoutedMessage};
use crate::backlog::{HeldQueueKey, TopicKey};
use crate::consumer;

impl PipelineState {
    /// Holds messages until their request is accepted, if another topic is about to refuse it and their plugins may
    /// remember them. Returns the queues that they start.
    pub(super) fn hold_if_refusal_is_likely(
        &self,
        requests: &[QueuedRequest],
        routed: &mut [RoutedMessage],
    ) -> QueuesByTopic {
        let mut queues = QueuesByTopic::new();
        let is_at_risk = |routed: &RoutedMessage| {
            routed.outcome == RouteOutcome::Passed
                && requests[routed.request_index].may_be_rejected()
                && routed.route.may_remember_messages()
                && !(routed.is_only_watched || routed.route.topic.non_persistent)
        };
        let has_several_topics = routed.windows(2).any(|pair| pair[0].route.topic != pair[1].route.topic);
        if !has_several_topics || !routed.iter().any(is_at_risk) {
            return queues;
        }
        let mut bytes_by_topic: HashMap<Arc<TopicKey>, usize> = HashMap::new();
        for routed in &*routed {
            *bytes_by_topic.entry(routed.route.topic.clone()).or_default() +=
                routed.message.body.len() + MAX_HEADER_BYTES;
        }
        bytes_by_topic.retain(|key, bytes| self.topics.get(key).is_some_and(|topic| topic.would_reject(*bytes as u64)));
        let is_for_full_topic = |routed: &RoutedMessage| bytes_by_topic.contains_key(&routed.route.topic);
        for request in routed.chunk_by_mut(|routed, next| routed.request_index == next.request_index) {
            if request.iter().any(is_for_full_topic) {
                // Whether a request fits into a plugin's own topic depends on the plugin's result.
                let to_hold = request.iter_mut().filter(|routed| is_at_risk(routed) && !is_for_full_topic(routed));
                to_hold.for_each(|routed| self.hold_until_committed(routed, &mut queues));
            }
        }
        hold_followers(routed);
        queues
    }

    /// Holds the messages that have passed the filters of a route with processors, and the messages behind them. Adds
    /// the queues that they start.
    pub(super) fn hold_for_processors(&self, evaluation: &mut Evaluation, queues: &mut QueuesByTopic) {
        for routed in &mut evaluation.routed {
            if routed.outcome == RouteOutcome::Passed && routed.route.has_processors() {
                self.hold_until_committed(routed, queues);
            }
        }
        if !queues.is_empty() {
            hold_followers(&mut evaluation.routed);
        }
    }

    /// Holds the messages for topics that have a slow plugin, or messages that wait for one. Adds the queues that they
    /// start.
    pub(super) fn hold_for_slow_plugins(
        &self,
        routed: &mut [RoutedMessage],
        background: &Background,
        queues: &mut QueuesByTopic,
    ) {
        let mut has_held = false;
        for routed in routed.iter_mut().filter(|routed| routed.outcome == RouteOutcome::Passed) {
            if routed.route.is_slow() || background.has_topic(&routed.route.topic) {
                self.hold_until_committed(routed, queues);
                has_held = true;
            }
        }
        if has_held {
            hold_followers(routed);
        }
    }

    /// Adds the queues whose first message is held only because a plugin has turned out slow during the evaluation.
    pub(super) fn add_unevaluated_queues(&self, routed: &mut [RoutedMessage], queues: &mut QueuesByTopic) {
        let mut failed = NewlyHeld::default();
        for routed in routed.iter_mut().filter(|routed| routed.outcome == RouteOutcome::Held) {
            if routed.error().is_some() {
                failed.insert(routed);
            } else if routed.is_unevaluated() && !failed.contains(routed) {
                self.hold_until_committed(routed, queues);
            }
        }
    }

    fn hold_until_committed(&self, routed: &mut RoutedMessage, queues: &mut QueuesByTopic) {
        routed.outcome = RouteOutcome::Held;
        if !routed.route.topic.non_persistent
            && let Some(topic) = self.topics.get(&routed.route.topic)
        {
            queues_of(queues, &topic).add(HeldQueueKey::of_slot(consumer::slot_of(&routed.message.source)), None);
        }
    }
}
