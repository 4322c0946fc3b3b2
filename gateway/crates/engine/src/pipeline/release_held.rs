//! Releases held messages by running their plugins again, queue by queue.
//!
//! ```text
//! release request ─▶ batch: read ─▶ filter ─▶ transform ─▶ writer ─▶ repeat until the queues are empty or fail again
//! ```
//!
//! These batches alternate with those of the tenant's new requests. Each is committed before it ends, so that the next
//! batch sees the current state of the queues. Release requests that arrive in the meantime join the running ones, so a
//! thousand subscriptions need no more batches than one that holds as many messages.
//!
//! A release may exceed the quota and use the reserve of a full store, because it deletes as much data as it adds.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use tidegate_base::message::Tenant;
use tokio::sync::mpsc;

use super::evaluation::{Evaluation, NewlyHeld};
use super::routing::MAX_HEADER_BYTES;
use super::{Pipeline, PipelineState, QueuedRequest, RouteOutcome, RoutedMessage};
use crate::backlog::{HeldQueueKey, Topic, TopicKey};
use crate::consumer;
use crate::routing_table::SubscriptionRoute;

/// A release batch has this many parts, each as large as a batch of requests, so that it catches up with newly held
/// messages.
const PARTS_PER_RELEASE: usize = 4;
/// The reason under which the held messages that a user deletes are counted.
pub const DISCARDED_REASON: &str = "discarded";

/// The result of a release.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReleaseSummary {
    /// Messages that were forwarded.
    pub passed: u64,
    /// Messages that were filtered out, or whose subscription no longer exists.
    pub dropped: u64,
    /// Messages that failed again and were deleted on request.
    pub discarded: u64,
    /// Messages that failed again and were set aside.
    pub set_aside: u64,
    /// Messages that the subscriptions still hold, including those that are set aside.
    pub held: u64,
}

/// A request to release the queues of a topic whose oldest message belongs to one of these subscriptions.
pub(super) struct ReleaseRequest {
    topic: Arc<Topic>,
    /// Each with the plugins whose messages stay set aside, if any do.
    subscriptions: Vec<(u64, Option<u32>)>,
    caller: ReleaseCaller,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ReleaseKind {
    /// Leaves out the messages that the current plugins have set aside, because they would fail again.
    Due,
    All,
    /// Also deletes this subscription's messages that fail again.
    Discard(u64),
}

/// A caller that waits for a release.
#[derive(Clone)]
pub(super) struct ReleaseCaller {
    /// Dropping all senders signals that the release is finished.
    pub(super) progress: mpsc::UnboundedSender<ReleaseSummary>,
    /// The subscription whose messages are deleted if they fail again.
    pub(super) discards: Option<u64>,
}

/// The queues of a topic that are being released.
pub(super) type ActiveQueues = HashMap<HeldQueueKey, ActiveQueue>;

#[derive(Default)]
pub(super) struct ActiveQueue {
    pub(super) callers: Vec<ReleaseCaller>,
    /// Set until the message that has blocked the queue is gone. Until then, no plugin sees the later ones.
    pub(super) is_blocked: bool,
}

/// A tenant's releases in progress.
#[derive(Default)]
pub(super) struct PendingReleases {
    /// Requests received since the last batch.
    requests: Vec<ReleaseRequest>,
    topics: QueuesByTopic,
    /// The topic that was processed last, for round robin.
    last_topic_id: i64,
}

impl Pipeline {
    /// Runs the plugins again on these subscriptions' held messages, in order. Returns when all are released, the
    /// remaining ones fail again, or the gateway stops.
    ///
    /// Other subscriptions' messages in the same queues are released too. A queue that starts with another
    /// subscription's message is left to that subscription's release.
    pub async fn release(&self, tenant: &Tenant, subscriptions: impl IntoIterator<Item = u64>) -> ReleaseSummary {
        self.run_release(tenant, subscriptions, ReleaseKind::All).await
    }

    /// Like [`Pipeline::release`], without the messages that the subscription's current plugins have set aside.
    pub async fn release_due(&self, tenant: &Tenant, subscription: u64) -> ReleaseSummary {
        self.run_release(tenant, [subscription], ReleaseKind::Due).await
    }

    /// Like [`Pipeline::release`], but deletes the subscription's messages on which a plugin fails again. They stay if
    /// the plugin cannot be called, because that says nothing about the messages.
    pub async fn discard_failing(&self, tenant: &Tenant, subscription: u64) -> ReleaseSummary {
        self.run_release(tenant, [subscription], ReleaseKind::Discard(subscription)).await
    }

    async fn run_release(
        &self,
        tenant: &Tenant,
        subscriptions: impl IntoIterator<Item = u64>,
        kind: ReleaseKind,
    ) -> ReleaseSummary {
        let routes = subscriptions.into_iter().filter_map(|subscription| self.0.routes.get(tenant, subscription));
        let routes: Vec<Arc<SubscriptionRoute>> = routes.collect();
        let mut by_topic: BTreeMap<&TopicKey, Vec<_>> = BTreeMap::new();
        for route in &routes {
            let except_plugins = (kind == ReleaseKind::Due).then(|| route.plugins_fingerprint());
            by_topic.entry(&route.topic).or_default().push((route.id, except_plugins));
        }
        let discards = if let ReleaseKind::Discard(subscription) = kind { Some(subscription) } else { None };
        let (progress, mut progress_receiver) = mpsc::unbounded_channel();
        let requests = self.queue(tenant).release_requests.clone();
        for (topic, subscriptions) in by_topic {
            let Some(topic) = self.0.topics.get(topic) else { continue };
            let caller = ReleaseCaller { progress: progress.clone(), discards };
            // The gateway may be stopping.
            let _ = requests.send(ReleaseRequest { topic, subscriptions, caller }).await;
        }
        drop(progress);
        let mut released = ReleaseSummary::default();
        while let Some(ReleaseSummary { passed, dropped, discarded, set_aside, .. }) = progress_receiver.recv().await {
            released.passed += passed;
            released.dropped += dropped;
            released.discarded += discarded;
            released.set_aside += set_aside;
        }
        let held = routes.iter().map(|route| self.0.topics.held_statistics(&route.topic, route.id).messages);
        ReleaseSummary { held: held.sum(), ..released }
    }

    /// Stops all releases after their current commit. The remaining held messages stay on disk.
    pub fn stop_releases(&self) {
        self.0.stop_releases.cancel();
    }
}

impl PendingReleases {
    pub(super) fn add(&mut self, request: ReleaseRequest) {
        self.requests.push(request);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.requests.is_empty() && self.topics.is_empty()
    }

    /// Adds the queues of the requests received since the last batch.
    fn resolve_requests(&mut self) {
        for ReleaseRequest { topic, subscriptions, caller } in self.requests.drain(..) {
            for (subscription, except_plugins) in &subscriptions {
                topic.requeue_set_aside(*subscription, *except_plugins);
            }
            for key in subscriptions.iter().flat_map(|(leader, _)| topic.queues_led_by(*leader)) {
                let (_, queues) =
                    self.topics.entry(topic.id).or_insert_with(|| (topic.clone(), ActiveQueues::default()));
                let queue = queues.entry(key).or_insert(ActiveQueue { callers: Vec::new(), is_blocked: true });
                queue.callers.push(caller.clone());
            }
        }
    }

    /// Takes the next topic, round robin.
    fn next_topic(&mut self) -> Option<(Arc<Topic>, ActiveQueues)> {
        let (&next, _) = self.topics.range(self.last_topic_id + 1..).next().or(self.topics.first_key_value())?;
        self.last_topic_id = next;
        self.topics.remove(&next)
    }
}

/// Queues of held messages, by topic row id.
pub(super) type QueuesByTopic = BTreeMap<i64, (Arc<Topic>, ActiveQueues)>;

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
        let mut newly_held = NewlyHeld::default();
        routed.iter_mut().filter(|routed| !routed.is_only_watched).for_each(|routed| newly_held.track(routed));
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
            evaluation.hold_followers();
        }
    }

    fn hold_until_committed(&self, routed: &mut RoutedMessage, queues: &mut QueuesByTopic) {
        routed.outcome = RouteOutcome::Held;
        if let Some(topic) = self.topics.get(&routed.route.topic) {
            let (_, slots) = queues.entry(topic.id).or_insert_with(|| (topic, ActiveQueues::default()));
            slots.entry(HeldQueueKey::of_slot(consumer::slot_of(&routed.message.source))).or_default();
        }
    }

    /// Releases these queues before the next batch, so that slow processors apply backpressure to producers.
    pub(super) async fn release_now(&self, queues: QueuesByTopic) {
        for (topic, mut queues) in queues.into_values() {
            while !queues.is_empty() && !self.stop_releases.is_cancelled() {
                if let Err(error) = self.release_batch(&topic, &mut queues).await {
                    tracing::warn!(%error, "cannot release held messages");
                    break;
                }
            }
        }
    }

    pub(super) async fn run_release_batch(&self, releases: &mut PendingReleases) {
        // Messages held by earlier batches only appear in memory once they are committed.
        self.writer.wait_until_written().await;
        releases.resolve_requests();
        for _ in 0..PARTS_PER_RELEASE {
            if self.stop_releases.is_cancelled() {
                *releases = PendingReleases::default();
            }
            let Some((topic, mut queues)) = releases.next_topic() else { return };
            match self.release_batch(&topic, &mut queues).await {
                Ok(()) if queues.is_empty() => {}
                Ok(()) => drop(releases.topics.insert(topic.id, (topic, queues))),
                Err(error) => tracing::warn!(%error, "cannot release held messages"),
            }
        }
    }
}
