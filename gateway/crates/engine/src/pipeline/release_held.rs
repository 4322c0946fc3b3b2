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

use std::collections::BTreeMap;
use std::ops::Bound;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select};
use tidegate_base::message::Tenant;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::active_queues::{ActiveQueues, ReleaseCaller};
use super::background::{Background, StepOutcome};
use super::memory_queue::MemoryQueue;
use super::release_batch::ReleasedQueues;
use super::{MAX_BATCH_MESSAGES, Pipeline, PipelineState, RouteOutcome, RoutedMessage};
use crate::backlog::{Topic, TopicKey};
use crate::routing_table::SubscriptionRoute;
use crate::writer::WriteError;

/// A release batch has this many parts, each as large as a batch of requests, so that it catches up with newly held
/// messages.
const PARTS_PER_RELEASE: usize = 4;
/// New messages can keep the queues of a slow plugin from ever becoming empty.
const MAX_WAIT_FOR_SLOW_PLUGINS: Duration = Duration::from_secs(10);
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

/// Queues of held messages, by topic.
pub(super) type QueuesByTopic = BTreeMap<Arc<TopicKey>, (Arc<Topic>, ActiveQueues)>;

/// A tenant's releases in progress.
#[derive(Default)]
pub(super) struct PendingReleases {
    /// Requests that have not joined `topics` yet.
    requests: Vec<ReleaseRequest>,
    topics: QueuesByTopic,
    /// The topic that was processed last, for round robin.
    last_topic: Option<Arc<TopicKey>>,
    pub(super) background: Background,
    /// See [`Background::backpressure`].
    pub(super) requests_paused_until: Option<Instant>,
}

impl Pipeline {
    /// Runs the plugins again on these subscriptions' held messages, in order. Returns when all are released, the
    /// remaining ones fail again, or the gateway stops. With a slow plugin it returns earlier, and the release goes on.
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
        let mut is_slow = pin!(async {
            sleep(MAX_WAIT_FOR_SLOW_PLUGINS).await;
            while !routes.iter().any(|route| route.is_slow()) {
                sleep(MAX_WAIT_FOR_SLOW_PLUGINS).await;
            }
        });
        while let Either::Left((Some(summary), _)) = select(pin!(progress_receiver.recv()), &mut is_slow).await {
            let ReleaseSummary { passed, dropped, discarded, set_aside, .. } = summary;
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

    /// Whether there is work for a topic that has no step running.
    pub(super) fn is_ready(&self) -> bool {
        let requested = self.requests.iter().map(|request| request.topic.key());
        requested.chain(self.topics.keys()).any(|key| !self.background.is_busy(key)) || self.background.is_ready()
    }

    /// Adds the queues of the requests. A retry changes the order of its topic, so it waits for a running step.
    fn resolve_requests(&mut self) {
        let ready = self.requests.extract_if(.., |request| !self.background.is_busy(request.topic.key()));
        for ReleaseRequest { topic, subscriptions, caller } in ready {
            for (subscription, except_plugins) in &subscriptions {
                topic.requeue_set_aside(*subscription, *except_plugins);
            }
            for key in subscriptions.iter().flat_map(|(leader, _)| topic.queues_led_by(*leader)) {
                queues_of(&mut self.topics, &topic).add(key, Some(caller.clone()));
            }
        }
    }

    /// The next topic that has no step running, round robin.
    fn next_topic(&mut self) -> Option<Arc<TopicKey>> {
        let after_last = self.last_topic.take().map_or(Bound::Unbounded, Bound::Excluded);
        let later = self.topics.range((after_last, Bound::Unbounded)).map(|(key, _)| key);
        self.last_topic = later.chain(self.topics.keys()).find(|key| !self.background.is_busy(key)).cloned();
        self.last_topic.clone()
    }

    /// Applies the outcome of a batch of a topic.
    pub(super) fn apply(&mut self, topic: &TopicKey, released: Result<ReleasedQueues, WriteError>) {
        if let Some((_, queues)) = self.topics.get_mut(topic)
            && !apply_outcome(released, queues)
        {
            self.topics.remove(topic);
        }
    }
}

pub(super) fn queues_of<'a>(topics: &'a mut QueuesByTopic, topic: &Arc<Topic>) -> &'a mut ActiveQueues {
    let (known, queues) = topics.entry(topic.key().clone()).or_insert_with(|| (topic.clone(), ActiveQueues::default()));
    // The topic may have been deleted and created again.
    known.clone_from(topic);
    queues
}

/// Returns whether the release can continue. Otherwise the job that retries held messages takes over.
fn apply_outcome(released: Result<ReleasedQueues, WriteError>, queues: &mut ActiveQueues) -> bool {
    match released {
        Ok(released) => {
            released.apply_to(queues);
            true
        }
        Err(error) => {
            tracing::warn!(%error, "cannot release held messages");
            false
        }
    }
}

impl PipelineState {
    /// The routes that have held messages in a topic.
    fn holding_routes(&self, topic: &Topic) -> impl Iterator<Item = Arc<SubscriptionRoute>> {
        let subscriptions = topic.holding_subscriptions().into_iter();
        subscriptions.filter_map(|subscription| self.routes.get(&topic.key().tenant, subscription))
    }

    fn has_slow_plugin(&self, topic: &Topic) -> bool {
        self.holding_routes(topic).any(|route| route.is_slow())
    }

    /// Puts back the messages that earlier plugins have set aside. Otherwise a release that goes on with new plugins would
    /// overtake them before their retry.
    fn requeue_due_retries(&self, topic: &Topic, queues: &mut ActiveQueues) {
        for route in self.holding_routes(topic) {
            let plugins = route.plugins_fingerprint();
            if topic.has_retry_for(route.id, plugins) {
                topic.requeue_set_aside(route.id, Some(plugins));
                topic.queues_led_by(route.id).into_iter().for_each(|key| queues.add(key, None));
            }
        }
    }

    /// Pauses the tenant's requests if an evaluated batch adds messages to topics that are far behind.
    pub(super) fn apply_backpressure(&self, routed: &[RoutedMessage], releases: &mut PendingReleases) {
        let is_far_behind =
            |key: &&Arc<TopicKey>| self.topics.get(key).is_some_and(|topic| topic.holds_many_messages());
        for key in releases.background.topics.keys().filter(is_far_behind) {
            let added =
                routed.iter().filter(|routed| routed.outcome == RouteOutcome::Held && routed.route.topic == *key);
            let pause = releases.background.backpressure(key, u32::try_from(added.count()).unwrap_or(u32::MAX));
            let start = releases.requests_paused_until.map_or_else(Instant::now, |until| until.max(Instant::now()));
            releases.requests_paused_until = Some(start + pause);
        }
    }

    /// Releases these queues before the next batch, so that processors apply backpressure to producers. Leaves those
    /// with a slow plugin to the background.
    pub(super) async fn release_now(&self, topics: QueuesByTopic, releases: &mut PendingReleases) {
        for (key, (topic, mut queues)) in topics {
            while !self.stop_releases.is_cancelled() {
                if releases.background.has_topic(&key) || self.has_slow_plugin(&topic) {
                    releases.background.add_topic(&key);
                    queues_of(&mut releases.topics, &topic).merge(queues);
                    break;
                }
                let selected = self.select_held(&topic, &mut queues, MAX_BATCH_MESSAGES);
                if selected.is_empty() || !apply_outcome(self.release_batch(&topic, &selected, true).await, &mut queues)
                {
                    break;
                }
            }
        }
    }

    /// Starts a step for each ready topic with a slow plugin, and releases a few batches of the others.
    pub(super) async fn continue_releases(self: &Arc<Self>, releases: &mut PendingReleases) {
        if self.stop_releases.is_cancelled() {
            releases.requests.clear();
            releases.topics.clear();
            releases.background.topics.values_mut().for_each(|topic| topic.in_memory = MemoryQueue::default());
        }
        if releases.requests.iter().any(|request| !releases.background.is_busy(request.topic.key())) {
            // Messages that others have held, such as a refill, only appear in memory once they are committed.
            self.writer.wait_until_written().await;
            releases.resolve_requests();
        }
        self.start_steps_from_memory(&mut releases.background);
        let mut parts = 0;
        while parts < PARTS_PER_RELEASE
            && let Some(key) = releases.next_topic()
        {
            parts += usize::from(self.continue_topic(&key, releases).await);
        }
        releases.background.remove_finished_topics(|key| releases.topics.contains_key(key));
    }

    /// Starts a step or releases a batch, and removes a topic that has no messages left. Returns whether it has
    /// released a batch.
    async fn continue_topic(self: &Arc<Self>, key: &Arc<TopicKey>, releases: &mut PendingReleases) -> bool {
        let Some((topic, queues)) = releases.topics.get_mut(key) else { return false };
        let topic = topic.clone();
        self.requeue_due_retries(&topic, queues);
        let is_slow = self.has_slow_plugin(&topic);
        let size = if is_slow { releases.background.add_topic(key).step_size } else { MAX_BATCH_MESSAGES };
        let selected = self.select_held(&topic, queues, size);
        if selected.is_empty() {
            releases.topics.remove(key);
            return false;
        }
        if is_slow {
            let pipeline = self.clone();
            releases.background.start(key.clone(), selected.len(), async move {
                StepOutcome::Released(pipeline.release_batch(&topic, &selected, false).await)
            });
        } else {
            releases.apply(key, self.release_batch(&topic, &selected, true).await);
        }
        !is_slow
    }
}
