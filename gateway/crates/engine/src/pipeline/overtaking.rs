//! Finds the messages that are set aside, and that a later message of their source has overtaken.
//!
//! A message overtakes an earlier one by getting past the plugin that failed on that one. From then on, the plugin's
//! state or the receiver may have newer data, so the result of a retry is marked as late and changes no state. Messages
//! that all fail at the same plugin do not overtake each other, and a corrected version processes them in order.

use std::collections::HashMap;
use std::sync::Arc;

use tidegate_store::{Statement, WriteEffect};
use tokio::sync::oneshot;

use super::evaluation::{NewlyHeld, plugin_index};
use super::{PipelineState, RouteOutcome, RoutedMessage};
use crate::backlog::{HeldMetadata, Topic, TopicKey};
use crate::consumer::Slot;
use crate::writer::{Change, CommitReply};

/// Stored messages that a batch overtakes.
#[derive(Default)]
pub(super) struct OvertakenMessages(Vec<(Arc<Topic>, Vec<u64>)>);

impl OvertakenMessages {
    pub(super) fn statement(&self) -> Option<Statement> {
        let ids: Vec<u64> = self.0.iter().flat_map(|(_, ids)| ids).copied().collect();
        (!ids.is_empty()).then(|| HeldMetadata::overtaken_statement(&ids))
    }

    /// Call this once the statement is committed.
    pub(super) fn mark_in_memory(self) {
        self.0.iter().for_each(|(topic, ids)| topic.mark_overtaken(ids));
    }

    /// Puts the statement ahead of a batch's changes, so that no crash keeps their results without it. The returned
    /// future waits for its commit.
    pub(super) fn prepend_to(self, changes: &mut Vec<(Change, CommitReply)>) -> impl Future<Output = ()> + use<> {
        let committed = self.statement().map(|statement| {
            let (reply, committed) = oneshot::channel();
            let statements = vec![statement];
            let change =
                Change { effect: WriteEffect::Bookkeeping, may_stay_in_memory: true, statements, ..Change::default() };
            changes.insert(0, (change, reply));
            committed
        });
        async move {
            // After a failure, the next message of the source tries again.
            if let Some(committed) = committed
                && committed.await == Ok(Ok(()))
            {
                self.mark_in_memory();
            }
        }
    }
}

impl PipelineState {
    /// Marks the overtaken messages of an evaluated batch, and returns the stored ones.
    pub(super) fn find_overtaken(&self, routed: &mut [RoutedMessage]) -> OvertakenMessages {
        let mut overtaken = OvertakenMessages::default();
        for ((key, slot), position) in mark_overtaken_in_batch(routed) {
            let Some(topic) = self.topics.get(&key) else { continue };
            let ids = topic.overtaken_by(slot, position);
            overtaken.0.push((topic, ids));
        }
        overtaken
    }
}

/// Returns how many plugins the furthest message of each topic and slot has got past, unless none can overtake.
pub(super) fn mark_overtaken_in_batch(routed: &mut [RoutedMessage]) -> HashMap<(Arc<TopicKey>, Slot), u8> {
    let mut furthest = HashMap::new();
    if !routed.iter().any(|routed| routed.may_overtake || routed.is_set_aside()) {
        return furthest;
    }
    for routed in routed.iter_mut().rev().filter(|routed| !routed.is_late && !routed.is_only_watched) {
        let position = routed.plugins_passed();
        let later: &mut u8 = furthest.entry(NewlyHeld::queue_of(routed)).or_default();
        routed.is_late = routed.is_set_aside() && *later > position;
        *later = position.max(*later);
    }
    furthest
}

impl RoutedMessage {
    fn plugins_passed(&self) -> u8 {
        match self.outcome {
            RouteOutcome::SetAside(position) => position,
            RouteOutcome::Held | RouteOutcome::Discarded => plugin_index(self.step),
            // The subscription does not select messages of this type.
            RouteOutcome::Dropped if self.step < self.route.implicit_filters => 0,
            RouteOutcome::Passed | RouteOutcome::Dropped => u8::MAX,
        }
    }
}
