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

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use tidegate_base::message::Tenant;
use tidegate_base::notification_frame::encode_message;
use tidegate_base::process::fault_points;
use tidegate_base::telemetry::{CORRUPT_REASON, messages_dropped};
use tidegate_plugin::PluginFault;
use tidegate_store::StoreError;
use tokio::sync::mpsc;

use super::topic_messages::NewlyHeld;
use super::{MAX_BATCH_BYTES, MAX_BATCH_MESSAGES, Pipeline, PipelineState, RouteOutcome, RoutedMessage};
use crate::backlog::{HeldRelease, Topic, TopicKey};
use crate::consumer;
use crate::consumer::Slot;
use crate::delivery::decode_held;
use crate::routing_table::SubscriptionRoute;
use crate::writer::WriteError;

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
    /// Messages that the subscriptions still hold.
    pub held: u64,
}

/// A request to release the queues of a topic whose oldest message belongs to one of these subscriptions.
pub(super) struct ReleaseRequest {
    topic: Arc<Topic>,
    subscriptions: Vec<u64>,
    caller: ReleaseCaller,
}

/// A caller that waits for a release.
#[derive(Clone)]
pub(super) struct ReleaseCaller {
    /// Dropping all senders signals that the release is finished.
    progress: mpsc::UnboundedSender<ReleaseSummary>,
    /// The subscription whose messages are deleted if they fail again.
    discards: Option<u64>,
}

/// The queues of a topic that are being released, each with the callers that wait for it.
type ActiveQueues = HashMap<Slot, Vec<ReleaseCaller>>;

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
        self.run_release(tenant, subscriptions, None).await
    }

    /// Like [`Pipeline::release`], but deletes the subscription's messages on which a plugin fails again. They stay if
    /// the plugin cannot be called, because that says nothing about the messages.
    pub async fn discard_failing(&self, tenant: &Tenant, subscription: u64) -> ReleaseSummary {
        self.run_release(tenant, [subscription], Some(subscription)).await
    }

    async fn run_release(
        &self,
        tenant: &Tenant,
        subscriptions: impl IntoIterator<Item = u64>,
        discards: Option<u64>,
    ) -> ReleaseSummary {
        let routes = subscriptions.into_iter().filter_map(|subscription| self.0.routes.get(tenant, subscription));
        let routes: Vec<Arc<SubscriptionRoute>> = routes.collect();
        let mut by_topic: BTreeMap<&TopicKey, Vec<u64>> = BTreeMap::new();
        for route in &routes {
            by_topic.entry(&route.topic).or_default().push(route.id);
        }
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
        while let Some(ReleaseSummary { passed, dropped, discarded, .. }) = progress_receiver.recv().await {
            released.passed += passed;
            released.dropped += dropped;
            released.discarded += discarded;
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
            for slot in subscriptions.iter().flat_map(|leader| topic.queues_led_by(*leader)) {
                let (_, queues) =
                    self.topics.entry(topic.id).or_insert_with(|| (topic.clone(), ActiveQueues::default()));
                queues.entry(slot).or_default().push(caller.clone());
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
type QueuesByTopic = BTreeMap<i64, (Arc<Topic>, ActiveQueues)>;

impl PipelineState {
    /// Holds the messages that have passed the filters of a route with processors, and the messages behind them.
    /// Returns the queues that they start.
    pub(super) fn hold_for_processors(&self, routed: &mut [RoutedMessage]) -> QueuesByTopic {
        let (mut queues, mut newly_held) = (QueuesByTopic::new(), NewlyHeld::default());
        for routed in routed {
            if routed.outcome == RouteOutcome::Passed && routed.route.has_processors() {
                routed.outcome = RouteOutcome::Held;
                if let Some(topic) = self.topics.get(&routed.route.topic) {
                    let (_, slots) = queues.entry(topic.id).or_insert_with(|| (topic, ActiveQueues::default()));
                    slots.entry(consumer::slot_of(&routed.message.source)).or_default();
                }
            }
            // Transforms with state in memory must not see a message that they will get again at its release.
            newly_held.track(routed);
        }
        queues
    }

    /// Releases these queues before the next batch, so that slow processors apply backpressure to producers.
    pub(super) async fn release_now(&self, queues: QueuesByTopic) {
        for (topic, mut queues) in queues.into_values() {
            while !queues.is_empty() && !self.stop_releases.is_cancelled() {
                if let Err(error) = self.release_part(&topic, &mut queues).await {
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
            match self.release_part(&topic, &mut queues).await {
                Ok(()) if queues.is_empty() => {}
                Ok(()) => drop(releases.topics.insert(topic.id, (topic, queues))),
                Err(error) => tracing::warn!(%error, "cannot release held messages"),
            }
        }
    }

    /// Evaluates the oldest messages of the queues, and removes the queues that are empty or failed again.
    async fn release_part(&self, topic: &Arc<Topic>, queues: &mut ActiveQueues) -> Result<(), WriteError> {
        let oldest = topic.oldest_held_in_queues(queues, MAX_BATCH_MESSAGES, MAX_BATCH_BYTES);
        if oldest.is_empty() {
            return Ok(());
        }
        let ids: Vec<u64> = oldest.iter().map(|(id, _)| *id).collect();
        let loaded = self.load_held(topic.key(), &ids).await;
        let (mut releases, mut routed) = loaded.map_err(|error| {
            tracing::warn!(%error, cause = ?error, "cannot read held messages");
            WriteError::Failed
        })?;
        self.run_filters(&mut routed).await;
        let updates = self.run_transforms_and_processors(&mut routed).await;
        fault_points::point("release-judged");

        let (mut failed_slots, mut is_released) = (HashSet::new(), vec![false; ids.len()]);
        let mut discarded_ids = HashSet::new();
        for results in routed.chunk_by(|result, next| result.request_index == next.request_index) {
            let index = results[0].request_index;
            let (id, slot) = oldest[index];
            if failed_slots.contains(&slot) {
                continue;
            }
            let mut failed = results.iter().filter(|result| result.outcome == RouteOutcome::Held).peekable();
            if let Some(&first) = failed.peek() {
                let may_discard = queues[&slot].iter().any(|caller| caller.discards == Some(first.route.id));
                if may_discard && failed.all(has_caused_its_fault) {
                    discarded_ids.insert(id);
                } else {
                    // Later messages in this queue stay held, and are evaluated again after this one.
                    failed_slots.insert(slot);
                    if let Some(fault) = first.fault.as_deref().filter(|fault| **fault != PluginFault::Stopped) {
                        topic.set_held_error(id, &fault.to_string());
                    }
                    continue;
                }
            }
            is_released[index] = true;
            // The frame size is not checked: a message accepted before the limit was lowered is still delivered.
            releases.extend(results.iter().map(|RoutedMessage { message, kind, outcome, .. }| HeldRelease {
                id,
                body: (*outcome == RouteOutcome::Passed).then(|| encode_message(message, kind, &message.body)),
            }));
        }
        let mut released: HashMap<Slot, ReleaseSummary> = HashMap::new();
        for results in releases.chunk_by(|result, next| result.id == next.id) {
            let Ok(index) = ids.binary_search(&results[0].id) else { continue };
            let summary = released.entry(oldest[index].1).or_default();
            if discarded_ids.contains(&results[0].id) {
                summary.discarded += 1;
            } else if results.iter().any(|result| result.body.is_some()) {
                summary.passed += 1;
            } else {
                summary.dropped += 1;
            }
        }
        if !releases.is_empty() {
            let (statements, states) = updates.prepare(|index| is_released[index]);
            self.writer.release_with(topic.clone(), releases, statements).await?;
            states.apply();
            if !discarded_ids.is_empty() {
                messages_dropped(DISCARDED_REASON)
                    .increment((discarded_ids.len() * topic.active_consumer_count()) as u64);
            }
            fault_points::point("release-committed");
        }
        for (slot, released) in released {
            // The caller may have stopped waiting.
            queues.get(&slot).into_iter().flatten().for_each(|caller| {
                let _ = caller.progress.send(released);
            });
        }
        queues.retain(|slot, _| !failed_slots.contains(slot));
        Ok(())
    }

    /// Reads held messages, ready to resume at the filter that each had reached. Each message's `request_index` is its
    /// index in `ids`. Also returns releases that drop the messages that are unreadable or whose subscription was
    /// deleted.
    async fn load_held(
        &self,
        topic: &TopicKey,
        ids: &[u64],
    ) -> Result<(Vec<HeldRelease>, Vec<RoutedMessage>), StoreError> {
        let mut dropped_ids: HashSet<u64> = ids.iter().copied().collect();
        let mut routed = Vec::with_capacity(ids.len());
        let consumers = self.topics.get(topic).map_or(0, |topic| topic.active_consumer_count()) as u64;
        for (id, stored, held) in self.bodies.read_held(ids).await? {
            let decoded = held.as_ref().and_then(|held| decode_held(&topic.tenant, &stored, held));
            let Some((held, (message, kind))) = held.zip(decoded) else {
                let (tenant, topic) = (&topic.tenant, &topic.name);
                tracing::error!(%tenant, %topic, id, "dropping a corrupt held message; check the disk");
                messages_dropped(CORRUPT_REASON).increment(consumers);
                continue;
            };
            let Some(route) = self.routes.get(&topic.tenant, held.subscription) else {
                messages_dropped("subscription_deleted").increment(consumers);
                continue;
            };
            if let Ok(index) = ids.binary_search(&id) {
                dropped_ids.remove(&id);
                let step = usize::from(held.step);
                routed.push(RoutedMessage { step, ..RoutedMessage::new(index, Arc::new(message), route, kind.into()) });
            }
        }
        Ok((dropped_ids.into_iter().map(|id| HeldRelease { id, body: None }).collect(), routed))
    }
}

/// Whether a plugin was called with the message, and failed.
fn has_caused_its_fault(routed: &RoutedMessage) -> bool {
    use PluginFault::{Loading, Quarantined, Stopped, Unavailable};
    !matches!(routed.fault.as_deref(), None | Some(Stopped | Loading | Quarantined(_) | Unavailable(_)))
}
