//! The inbound half of the engine: from a request to the commit that stores its objects and messages.
//!
//! ```text
//! submit ─▶ queue (one per tenant) ─▶ batch: route ─▶ filter ─▶ transform ─▶ writer ─▶ reply after the commit
//! ```
//!
//! A tenant's requests are processed in queue order. A batch takes the requests that are queued, without waiting on a
//! timer. Under load, the next batch is filtered while the writer commits the previous one. Each plugin instance gets
//! its messages of a batch together. A message on which a plugin fails is held, and released later by batches that
//! alternate with those of new requests.

mod plugin_calls;
mod release_held;

use std::borrow::Cow;
use std::cell::LazyCell;
use std::collections::HashSet;
use std::future::ready;
use std::ops::Deref;
use std::ptr;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use plugin_calls::PluginCalls;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::backlog::{BodyCache, HeldMetadata, MissedTopics, TopicKey, TopicMessage, TopicRegistry};
use super::consumer::{self, Slot};
use super::routing_table::{RoutingTable, SubscriptionRoute};
use super::subscription_extension::OnFault;
use super::writer::{Change, CommitReply, WriteError, Writer};
use crate::base::fast_hash::FastHashMap;
use crate::base::fault_points;
use crate::base::message::{Message, Tenant};
use crate::base::notification_frame::{MAX_DELIVERY_HEADER_BYTES, encode_message};
use crate::base::supervisor::supervised;
use crate::base::telemetry::{messages_dropped, requests_refused};
use crate::plugin::{CachedVerdicts, PluginFault, Plugins, World};
pub use release_held::ReleaseSummary;
use release_held::{PendingReleases, ReleaseRequest};

/// A batch stops collecting at this many messages. Also the limit for one plugin call.
const MAX_BATCH_MESSAGES: usize = 256;
/// With this many requests queued, a batch starts without waiting for the previous commit.
const EARLY_BATCH_REQUESTS: usize = 32;
/// A batch stops collecting once its bodies reach this size.
const MAX_BATCH_BYTES: usize = 1 << 20;
/// A batch whose routed messages exceed this number or size goes to the writer in parts.
const MAX_PART_MESSAGES: usize = 1 << 14;
const MAX_PART_BYTES: usize = 8 << 20;

/// Limits of the pipeline.
#[derive(Clone, Copy, Debug)]
pub struct PipelineLimits {
    /// Capacity of each tenant's request queue. A full queue applies backpressure.
    pub queue_capacity: usize,
    /// Limit on the size of a frame. One oversized frame fails the whole request.
    pub frame_bytes: usize,
    /// Limit on the messages that one request appends to all topics together.
    pub fan_out_messages: usize,
    /// Limit on the total size of those messages, before transforms.
    pub fan_out_bytes: usize,
}

/// Returns the subscriptions that match a message before plugins run, as (id, type under which it matches). It is
/// called when the batch is processed, so it sees the effects of earlier requests.
///
/// The second argument is a callback `(subscription, count)`. It returns whether the subscription's first filter is
/// known to drop the message, and if so records the drop for `count` subscriptions.
pub type SubscriptionSelector =
    Box<dyn Fn(&Message, &dyn Fn(u64, usize) -> bool) -> Result<Vec<(u64, &'static str)>, WriteError> + Send + Sync>;

/// Messages and rows that a producer submits together.
#[derive(Default)]
pub struct PipelineRequest {
    /// The messages to route, in order.
    pub messages: Vec<Arc<Message>>,
    /// Messages addressed to one subscription each, which bypass the selector. Consecutive ones for the same
    /// subscription are merged into one message, with their bodies separated by commas.
    pub notifications: Vec<(u64, Arc<Message>)>,
    /// The rows of the objects. The pipeline adds the topic messages.
    pub change: Change,
    /// If set, a full topic does not fail the request. That topic skips its messages, and its error is added to this
    /// list.
    pub missed: Option<MissedTopics>,
}

/// Routes, filters and transforms messages, and passes them to the writer. Cheap to clone.
#[derive(Clone)]
pub struct Pipeline(Arc<PipelineState>);

struct PipelineState {
    selector: SubscriptionSelector,
    routes: Arc<RoutingTable>,
    topics: TopicRegistry,
    bodies: BodyCache,
    plugins: Plugins,
    writer: Writer,
    limits: PipelineLimits,
    queues: Mutex<FastHashMap<Tenant, Arc<TenantQueue>>>,
    tasks: TaskTracker,
    stop_releases: CancellationToken,
}

/// The pending replies to queued requests.
pub struct PendingReplies(Vec<oneshot::Receiver<Result<(), WriteError>>>);

impl PendingReplies {
    /// Waits until every request has been committed or has failed.
    pub async fn outcomes(self) -> Vec<Result<(), WriteError>> {
        let mut outcomes = Vec::with_capacity(self.0.len());
        for outcome in self.0 {
            outcomes.push(await_reply(outcome).await);
        }
        outcomes
    }
}

/// Waits for a request's reply, and counts a failure in the metrics.
async fn await_reply(outcome: oneshot::Receiver<Result<(), WriteError>>) -> Result<(), WriteError> {
    let outcome = outcome.await.unwrap_or(Err(WriteError::Stopping));
    outcome.inspect_err(|error| requests_refused(error.reason()).increment(1))
}

/// A tenant's queued requests and releases.
struct TenantQueue {
    requests: mpsc::Sender<QueuedRequest>,
    release_requests: mpsc::Sender<ReleaseRequest>,
}

impl TenantQueue {
    /// If the queue is closed, dropping the request also drops its reply channel.
    async fn push(&self, queued: QueuedRequest) {
        if let Ok(permit) = self.requests.reserve().await {
            permit.send(queued);
        }
    }
}

struct QueuedRequest {
    request: PipelineRequest,
    reply: CommitReply,
}

/// A message paired with one route that it matches.
struct RoutedMessage {
    /// Index of the request in its batch.
    request_index: usize,
    original: Arc<Message>,
    /// The message after the transforms that have run so far.
    message: Arc<Message>,
    route: Arc<SubscriptionRoute>,
    /// The type in the frame's description line.
    kind: Cow<'static, str>,
    /// Number of filters that the message has passed.
    step: usize,
    outcome: RouteOutcome,
    /// Whether this is a notification, which may be merged with the previous one for the same subscription.
    is_notification: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RouteOutcome {
    /// The message is forwarded.
    Passed,
    /// The message is discarded.
    Dropped,
    /// A plugin failed on the message, or on an earlier one of its source.
    Held,
}

impl Pipeline {
    /// Creates a pipeline. A tenant's task starts with its first request.
    #[must_use]
    pub fn new(
        selector: SubscriptionSelector,
        routes: Arc<RoutingTable>,
        topics: TopicRegistry,
        bodies: BodyCache,
        plugins: Plugins,
        writer: Writer,
        limits: PipelineLimits,
    ) -> Self {
        let (queues, tasks, stop_releases) = (Mutex::default(), TaskTracker::new(), CancellationToken::new());
        Self(Arc::new(PipelineState {
            selector,
            routes,
            topics,
            bodies,
            plugins,
            writer,
            limits,
            queues,
            tasks,
            stop_releases,
        }))
    }

    /// Processes a request, and returns once it is committed.
    ///
    /// Waits while the tenant's queue is full. Dropping the future does not cancel a request that is already queued.
    pub async fn submit(&self, tenant: &Tenant, request: PipelineRequest) -> Result<(), WriteError> {
        let (reply, outcome) = oneshot::channel();
        self.queue(tenant).push(QueuedRequest { request, reply }).await;
        await_reply(outcome).await
    }

    /// Queues requests in order, and returns once all are queued. Each succeeds or fails independently.
    pub async fn queue_all(&self, tenant: &Tenant, requests: Vec<PipelineRequest>) -> PendingReplies {
        let queue = self.queue(tenant);
        let mut outcomes = Vec::with_capacity(requests.len());
        for request in requests {
            let (reply, outcome) = oneshot::channel();
            queue.push(QueuedRequest { request, reply }).await;
            outcomes.push(outcome);
        }
        PendingReplies(outcomes)
    }

    /// Number of queued requests of each tenant.
    #[must_use]
    pub fn queue_lengths(&self) -> Vec<(Tenant, usize)> {
        let queues = self.0.queues.lock();
        let queue_len = |TenantQueue { requests, .. }: &TenantQueue| requests.max_capacity() - requests.capacity();
        queues.iter().map(|(tenant, queue)| (tenant.clone(), queue_len(queue))).collect()
    }

    /// Closes the queue of a removed tenant. Requests that are already queued are still processed.
    pub fn remove(&self, tenant: &Tenant) {
        self.0.queues.lock().remove(tenant);
    }

    /// Stops accepting requests, and waits until the queued ones have been passed to the writer.
    pub async fn drain(&self) {
        self.0.queues.lock().clear();
        self.0.tasks.close();
        self.0.tasks.wait().await;
    }

    fn queue(&self, tenant: &Tenant) -> Arc<TenantQueue> {
        let mut queues = self.0.queues.lock();
        if let Some(queue) = queues.get(tenant) {
            return queue.clone();
        }
        let (requests, request_receiver) = mpsc::channel(self.0.limits.queue_capacity);
        let (release_requests, release_receiver) = mpsc::channel(self.0.limits.queue_capacity);
        let queue = Arc::new(TenantQueue { requests, release_requests });
        if !self.0.tasks.is_closed() {
            queues.insert(tenant.clone(), queue.clone());
            self.0
                .tasks
                .spawn(supervised("pipeline", run_tenant_queue(self.0.clone(), request_receiver, release_receiver)));
        }
        queue
    }
}

/// Processes a tenant's queue until it is closed, alternating between batches of requests and of releases.
///
/// A batch starts when the previous one is committed, so that it can grow in the meantime: a commit costs about the
/// same for one message as for a hundred. If [`EARLY_BATCH_REQUESTS`] requests are already queued, they are processed
/// during that commit.
async fn run_tenant_queue(
    state: Arc<PipelineState>,
    mut requests: mpsc::Receiver<QueuedRequest>,
    mut release_requests: mpsc::Receiver<ReleaseRequest>,
) {
    let permits = Arc::new(Semaphore::new(1));
    let mut releases = PendingReleases::default();
    loop {
        let next = tokio::select! {
            biased;
            Some(release_request) = release_requests.recv() => {
                releases.add(release_request);
                continue;
            }
            next = requests.recv() => Some(next),
            () = ready(()), if !releases.is_empty() => None,
        };
        match next {
            Some(Some(first)) => collect_and_process_batch(&state, first, &mut requests, &permits).await,
            Some(None) => return,
            None => {}
        }
        if !releases.is_empty() {
            state.run_release_batch(&mut releases).await;
        }
    }
}

async fn collect_and_process_batch(
    state: &PipelineState,
    first: QueuedRequest,
    requests: &mut mpsc::Receiver<QueuedRequest>,
    permits: &Arc<Semaphore>,
) {
    fault_points::point("admitted");
    let permit = if requests.len() < EARLY_BATCH_REQUESTS { permits.clone().acquire_owned().await.ok() } else { None };
    let mut messages = first.message_count();
    let mut bytes = first.bytes();
    let mut batch = Vec::with_capacity(MAX_BATCH_MESSAGES.min(1 + requests.len()));
    batch.push(first);
    while messages < MAX_BATCH_MESSAGES
        && bytes < MAX_BATCH_BYTES
        && let Ok(queued) = requests.try_recv()
    {
        messages += queued.message_count();
        bytes += queued.bytes();
        batch.push(queued);
    }
    state.process_batch(batch, permit).await;
}

impl PipelineState {
    async fn process_batch(&self, batch: Vec<QueuedRequest>, mut permit: Option<OwnedSemaphorePermit>) {
        let mut remaining = batch.into_iter();
        while remaining.len() > 0 {
            let (part, mut routed) = self.route(&mut remaining);
            self.run_filters(&mut routed).await;
            self.run_transforms(&mut routed).await;
            fault_points::point("judged");
            let permit = if remaining.len() == 0 { permit.take() } else { None };
            let mut newly_held = NewlyHeld::default();
            let changes = self.build_changes(part, routed, &mut newly_held);
            self.writer.submit(changes, permit).await;
            if !newly_held.0.is_empty() {
                // Wait for the commit, so that later messages of these sources see the held ones.
                self.writer.wait_until_written().await;
            }
        }
    }

    /// Routes requests until a part is full. Topics without consumers are skipped.
    fn route(
        &self,
        remaining: &mut impl ExactSizeIterator<Item = QueuedRequest>,
    ) -> (Vec<QueuedRequest>, Vec<RoutedMessage>) {
        let mut part = Vec::with_capacity(remaining.len());
        let mut routed = Vec::with_capacity(remaining.len());
        let mut bytes = 0;
        while routed.len() < MAX_PART_MESSAGES
            && bytes < MAX_PART_BYTES
            && let Some(queued) = remaining.next()
        {
            let routed_before = routed.len();
            match self.route_request(part.len(), &queued.request, &mut routed) {
                Ok(request_bytes) => {
                    bytes += request_bytes;
                    part.push(queued);
                }
                Err(error) => {
                    routed.truncate(routed_before);
                    let _ = queued.reply.send(Err(error));
                }
            }
        }
        (part, routed)
    }

    /// Routes one request, and returns the total size of the routed bodies.
    fn route_request(
        &self,
        index: usize,
        request: &PipelineRequest,
        routed: &mut Vec<RoutedMessage>,
    ) -> Result<usize, WriteError> {
        let PipelineLimits { fan_out_messages, fan_out_bytes, .. } = self.limits;
        let (mut messages, mut bytes) = (0, 0);
        let mut add = |message: &Arc<Message>, held: bool, candidate: RoutedMessage| {
            messages += 1;
            bytes += message.body.len();
            if messages > fan_out_messages || bytes > fan_out_bytes {
                return Err(WriteError::FanOut { messages: fan_out_messages, bytes: fan_out_bytes });
            }
            let outcome = if held { RouteOutcome::Held } else { RouteOutcome::Passed };
            routed.push(RoutedMessage { outcome, ..candidate });
            Ok(())
        };
        for message in &request.messages {
            let cached_verdicts = LazyCell::new(|| self.plugins.cached_verdicts(message));
            let drops = |subscription, count| self.is_dropped_for(message, subscription, count, &cached_verdicts);
            let selected = self.routes.get_many(&message.tenant, (self.selector)(message, &drops)?).into_iter();
            let selected = selected.map(|(route, kind)| (route, Cow::Borrowed(kind)));
            let catch_all = self.routes.catch_all().map(|route| (route, message.api.as_str().to_owned().into()));
            for (route, kind) in selected.chain(catch_all) {
                let Some(topic) = self.topics.get_including_idle(&route.topic) else { continue };
                let held = topic.has_held_messages(consumer::slot_of(&message.source));
                if held || !self.is_dropped(message, &route, &cached_verdicts) {
                    add(message, held, RoutedMessage::new(index, message.clone(), route, kind))?;
                }
            }
        }
        for (subscription, message) in &request.notifications {
            let Some(route) = self.routes.get(&message.tenant, *subscription) else { continue };
            let Some(topic) = self.topics.get_including_idle(&route.topic) else { continue };
            let held = topic.has_held_messages(consumer::slot_of(&message.source));
            let kind = message.api.as_str().to_owned().into();
            add(
                message,
                held,
                RoutedMessage { is_notification: true, ..RoutedMessage::new(index, message.clone(), route, kind) },
            )?;
        }
        Ok(bytes)
    }

    /// Whether a subscription's first filter is known to drop the message. If so, records the drop for `count`
    /// subscriptions.
    fn is_dropped_for(
        &self,
        message: &Message,
        subscription: u64,
        count: usize,
        cached_verdicts: &impl Deref<Target = CachedVerdicts>,
    ) -> bool {
        let Some(route) = self.routes.get(&message.tenant, subscription) else { return false };
        let dropping_filter =
            route.filters.first().filter(|filter| self.plugins.cached_verdict(cached_verdicts, filter) == Some(false));
        dropping_filter.inspect(|filter| filter.record_cached_drops(count, &message.source)).is_some()
    }

    /// Whether cached verdicts show that the route's filters drop the message. This makes unwanted messages cheap.
    fn is_dropped(
        &self,
        message: &Message,
        route: &SubscriptionRoute,
        cached_verdicts: &impl Deref<Target = CachedVerdicts>,
    ) -> bool {
        let verdict = |(step, filter)| {
            // Skip the cache where a canary has to be compared with the current version.
            let is_compared = route.canary_for(World::Filter, step, &message.source).is_some();
            (!is_compared).then(|| self.plugins.cached_verdict(cached_verdicts, filter)).flatten()
        };
        let mut verdicts = route.filters.iter().enumerate().map_while(verdict);
        let Some(dropping_filter) = verdicts.position(|passes| !passes) else { return false };
        for (step, filter) in route.filters[..=dropping_filter].iter().enumerate() {
            filter.record_cached_verdict(step < dropping_filter, &message.source);
        }
        true
    }

    /// Runs each route's filters in order, until one drops the message. Each step is batched across all routes.
    async fn run_filters(&self, routed: &mut [RoutedMessage]) {
        loop {
            let PluginCalls { calls, call_map } = PluginCalls::new(routed, World::Filter, |routed| routed.step);
            if calls.is_empty() {
                return;
            }
            let verdicts = self.plugins.filter(calls).await;
            for (index, verdict) in call_map.resolve(routed, verdicts) {
                routed[index].outcome = match verdict {
                    Ok(true) => RouteOutcome::Passed,
                    Ok(false) => RouteOutcome::Dropped,
                    Err(fault) => self.outcome_of_fault(&routed[index].route, &fault),
                };
                routed[index].step += usize::from(routed[index].outcome == RouteOutcome::Passed);
            }
        }
    }

    /// Runs each route's transforms in order on the messages that passed its filters.
    async fn run_transforms(&self, routed: &mut [RoutedMessage]) {
        // The last (input, output) pair, so that routes with the same result can share one message.
        let mut last: Option<(Arc<Message>, Arc<Message>)> = None;
        for step in 0.. {
            let PluginCalls { calls, call_map } = PluginCalls::new(routed, World::Transform, |_| step);
            if calls.is_empty() {
                return;
            }
            let bodies = self.plugins.transform(calls).await;
            for (index, body) in call_map.resolve(routed, bodies) {
                match body {
                    Ok(body) => {
                        let before = &routed[index].message;
                        let transformed = match &last {
                            Some((input, transformed))
                                if Arc::ptr_eq(input, before) && ptr::eq(&*transformed.body, &*body) =>
                            {
                                transformed.clone()
                            }
                            _ => Arc::new(Message { body, ..Message::clone(before) }),
                        };
                        last = Some((before.clone(), transformed.clone()));
                        routed[index].message = transformed;
                    }
                    Err(fault) => routed[index].outcome = self.outcome_of_fault(&routed[index].route, &fault),
                }
            }
        }
    }

    /// Applies the route's `onFault` policy. The sandbox has already logged and counted the fault.
    fn outcome_of_fault(&self, route: &SubscriptionRoute, fault: &PluginFault) -> RouteOutcome {
        match route.on_fault(fault) {
            OnFault::Pass => RouteOutcome::Passed,
            OnFault::Hold => RouteOutcome::Held,
            OnFault::Drop => {
                let consumers = self.topics.get(&route.topic).map_or(0, |topic| topic.active_consumer_count());
                messages_dropped("plugin_fault").increment(consumers as u64);
                RouteOutcome::Dropped
            }
        }
    }

    /// Builds the writer's change for each request. One oversized frame fails its whole request. `newly_held` collects
    /// the sources that have a held message.
    fn build_changes(
        &self,
        batch: Vec<QueuedRequest>,
        routed: Vec<RoutedMessage>,
        newly_held: &mut NewlyHeld,
    ) -> Vec<(Change, CommitReply)> {
        let mut topic_messages: Vec<Result<Vec<TopicMessage>, WriteError>> =
            batch.iter().map(|_| Ok(Vec::with_capacity(1))).collect();
        let (mut last, mut last_notification) = (None, None);
        for mut routed in routed {
            if let Ok(request_messages) = &mut topic_messages[routed.request_index] {
                newly_held.track(&mut routed);
                match self.build_topic_message(&routed, &mut last) {
                    Ok(Some(topic_message)) if routed.is_notification => {
                        self.add_notification(&routed, topic_message, &mut last_notification, request_messages);
                    }
                    Ok(topic_message) => request_messages.extend(topic_message),
                    // Drop the notification rather than fail the request, because the change that it reports has
                    // already happened.
                    Err(WriteError::FrameTooLarge { .. }) if routed.is_notification => {
                        messages_dropped("too_large").increment(1);
                    }
                    Err(error) => topic_messages[routed.request_index] = Err(error),
                }
            }
        }
        let mut changes = Vec::with_capacity(batch.len());
        for (queued, topic_messages) in batch.into_iter().zip(topic_messages) {
            match topic_messages {
                Ok(mut topic_messages) => {
                    for topic_message in &mut topic_messages {
                        topic_message.missed.clone_from(&queued.request.missed);
                    }
                    changes.push((Change { messages: topic_messages, ..queued.request.change }, queued.reply));
                }
                Err(error) => {
                    // The producer may have disconnected.
                    let _ = queued.reply.send(Err(error));
                }
            }
        }
        changes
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
    fn build_topic_message(
        &self,
        routed: &RoutedMessage,
        last: &mut Option<CachedStoredForm>,
    ) -> Result<Option<TopicMessage>, WriteError> {
        let kind = &routed.kind;
        let (message, held) = match routed.outcome {
            RouteOutcome::Passed => (&routed.message, None),
            RouteOutcome::Held => (&routed.original, Some(routed.held_metadata())),
            RouteOutcome::Dropped => return Ok(None),
        };
        let body = match last {
            Some((cached_message, last_kind, stored_form))
                if Arc::ptr_eq(cached_message, message) && last_kind == kind =>
            {
                stored_form.clone()
            }
            _ => last.insert((message.clone(), kind.clone(), encode_message(message, kind, &message.body))).2.clone(),
        };
        let topic = routed.route.topic.clone();
        self.check_frame(&topic, &body)?;
        Ok(Some(TopicMessage { topic, slot: consumer::slot_of(&message.source), body, held, missed: None }))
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

impl RoutedMessage {
    fn new(
        request_index: usize,
        message: Arc<Message>,
        route: Arc<SubscriptionRoute>,
        kind: Cow<'static, str>,
    ) -> Self {
        Self {
            request_index,
            original: message.clone(),
            message,
            route,
            kind,
            step: 0,
            outcome: RouteOutcome::Passed,
            is_notification: false,
        }
    }

    fn held_metadata(&self) -> HeldMetadata {
        let Message { api, kind, time, .. } = &*self.original;
        let step = u8::try_from(self.step).expect("invariant: a subscription has few filters");
        let subscription = self.route.id;
        HeldMetadata { subscription, step, api: api.clone(), kind: kind.clone(), time: time.clone() }
    }
}

/// The topics and slots in which this batch holds messages. Later messages of these slots must be held too.
#[derive(Default)]
struct NewlyHeld(HashSet<(Arc<TopicKey>, Slot)>);

impl NewlyHeld {
    /// Records the slot of a held message, and holds a passed message if its slot is already recorded.
    fn track(&mut self, routed: &mut RoutedMessage) {
        if routed.outcome == RouteOutcome::Dropped || self.0.is_empty() && routed.outcome == RouteOutcome::Passed {
            return;
        }
        let queue = (routed.route.topic.clone(), consumer::slot_of(&routed.original.source));
        if routed.outcome == RouteOutcome::Held {
            self.0.insert(queue);
        } else if self.0.contains(&queue) {
            routed.outcome = RouteOutcome::Held;
        }
    }
}

/// A message, the type that it is stored under, and its stored form.
type CachedStoredForm = (Arc<Message>, Cow<'static, str>, Bytes);

impl QueuedRequest {
    fn message_count(&self) -> usize {
        self.request.messages.len() + self.request.notifications.len()
    }

    fn bytes(&self) -> usize {
        let notifications = self.request.notifications.iter().map(|(_, message)| message);
        self.request.messages.iter().chain(notifications).map(|message| message.body.len()).sum()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::base::message::{Action, ApiName};
    use crate::engine::routing_table::tests::route;

    fn routed(topic: &str, source: &str, outcome: RouteOutcome) -> RoutedMessage {
        let message = Message {
            tenant: "t".into(),
            api: ApiName::new("events", 6),
            action: Action::Create,
            source: source.into(),
            kind: None,
            time: "".into(),
            body: Bytes::new(),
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
