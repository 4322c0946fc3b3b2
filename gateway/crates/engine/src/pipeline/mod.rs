//! The inbound half of the engine: from a request to the commit that stores its objects and messages.
//!
//! ```text
//! submit ─▶ queue (one per tenant) ─▶ batch: route ─▶ filter ─▶ transform ─▶ writer ─▶ reply after the commit
//! ```
//!
//! A tenant's requests are processed in queue order. A batch takes the requests that are queued, without waiting on a
//! timer. Under load, the next batch is filtered while the writer commits the previous one. Each plugin instance gets
//! its messages of a batch together. A message on which a plugin fails is set aside or held, and released later by
//! batches that alternate with those of new requests. A message for a processor is always held first, and released
//! right after its commit. The messages for a slow plugin are held too, and released beside the batches
//! (`background.rs`).
//!
//! A message gets the result that it would get alone, whatever else is in its batch; `evaluation.rs` says how.

mod active_queues;
mod background;
mod batching;
mod evaluation;
mod filter_and_transform;
mod holding;
mod memory_queue;
mod overtaking;
mod plugin_calls;
mod processors;
mod release_batch;
mod release_held;
mod remembered_results;
mod replay;
mod route_change;
mod routing;
mod state_joining;
mod state_reset;
mod timers;
mod topic_messages;
mod waiting_in_memory;

use std::borrow::Cow;
use std::sync::Arc;

use batching::run_tenant_queue;
use bytes::Bytes;
use parking_lot::Mutex;
use release_held::ReleaseRequest;
pub use release_held::{DISCARDED_REASON, ReleaseSummary};
pub use replay::{EvaluationError, PastMessage, ReplayEvaluator, ReplayPurpose, ReplayResult};
use route_change::QueuedRouteChange;
pub use route_change::{JointChange, OrphanedState, RouteChange, RouteChangeError};
use state_reset::QueuedReset;
use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::message::{Message, Tenant};
use tidegate_base::notification_frame::{encode_late_message, encode_typed_message};
use tidegate_base::process::supervisor::supervised;
use tidegate_plugin::{PluginFault, Plugins};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::backlog::{BodyCache, Demand, MissedTopics, TopicRegistry};
use super::routing_table::{RoutingTable, SubscriptionRoute};
use super::writer::{Change, CommitReply, WriteError, Writer};
use crate::metrics;
use crate::state_limits::StateLimits;
use crate::subscription_state::StatePool;

/// A batch stops collecting at this many messages.
const MAX_BATCH_MESSAGES: usize = 256;
/// A batch stops collecting once its bodies reach this size.
const MAX_BATCH_BYTES: usize = 1 << 20;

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
    /// Limit on the messages that processors make of one message.
    pub results_per_message: usize,
    /// Limits on the state of the subscriptions' plugins.
    pub state: StateLimits,
    /// Limit on the timers that run for one subscription.
    pub wakeups_per_second: u32,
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
    /// The plugin state of replays has its own pool, because the writer must not save it.
    replay_states: Arc<StatePool>,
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
    outcome.inspect_err(|error| metrics::REQUESTS_REFUSED.of(error.reason()).increment(1))
}

/// A tenant's queued requests, releases and changes to subscriptions.
struct TenantQueue {
    requests: mpsc::Sender<QueuedRequest>,
    release_requests: mpsc::Sender<ReleaseRequest>,
    changes: mpsc::Sender<SubscriptionChange>,
}

/// A change that must happen between two batches.
enum SubscriptionChange {
    Route(Box<QueuedRouteChange>),
    ResetState(QueuedReset),
    /// Reports that the queue has stopped, and waits until the receiver resolves.
    Pause(oneshot::Sender<()>, oneshot::Receiver<()>),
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
    /// The number of this pair in its [`evaluation::Evaluation`]. The results of a processor share that of their cause.
    number: usize,
    original: Arc<Message>,
    /// The message after the transforms that have run so far.
    message: Arc<Message>,
    /// The media type that the last transform has declared for the body.
    content_type: Option<Arc<str>>,
    route: Arc<SubscriptionRoute>,
    /// The type in the frame's description line.
    kind: Cow<'static, str>,
    /// Number of filters that the message has passed.
    step: usize,
    outcome: RouteOutcome,
    /// The last failure of a plugin on this message. Boxed, because most messages have none.
    fault: Option<Box<PluginFault>>,
    /// Whether this is a notification, which may be merged with the previous one for the same subscription.
    is_notification: bool,
    /// Whether the topic has only watchers. Such a message is never held, and never fails its request.
    is_only_watched: bool,
    /// Whether a user has asked to delete this held message if a plugin fails on it again.
    is_discarded_on_fault: bool,
    /// Set if the message is held only because it may have read keys that a held message has written.
    has_read_undone_keys: bool,
    /// Set if this stands for the timer of the processor at that step, and not for a message.
    wake_step: Option<usize>,
    /// The transform at which the original starts. Only a processor's result that was set aside skips any.
    first_transform: usize,
    /// The latest result of a processor that this message has come from, and the step after that processor.
    emitted: Option<(Arc<Message>, usize)>,
    /// For a held message, the backlog time of its arrival.
    arrived_ms: Option<i64>,
    /// Whether the message is or was set aside, and a later message of its source has overtaken it.
    is_late: bool,
    /// Whether earlier batches may have set aside messages that this one overtakes.
    may_overtake: bool,
    /// Whether the tenant's task waits for the result. A slow plugin then leaves the message to the background.
    is_foreground: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RouteOutcome {
    /// The message is forwarded.
    Passed,
    /// The message is filtered out, consumed by a processor, or dropped because of `onFault`.
    Dropped,
    /// The message is dropped because of [`RoutedMessage::is_discarded_on_fault`].
    Discarded,
    /// A plugin failed on the message, or on an earlier one of its source.
    Held,
    /// The plugin at this index among the filters and transforms failed on the message, and the source continues.
    SetAside(u8),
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
        let queues = Mutex::default();
        let tasks = TaskTracker::new();
        let stop_releases = CancellationToken::new();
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
            replay_states: Arc::default(),
        }))
    }

    /// Processes a request, and returns once it is committed.
    ///
    /// Waits while the tenant's queue is full. Dropping the future does not cancel a request that is already queued.
    pub fn submit(&self, tenant: &Tenant, request: PipelineRequest) -> impl Future<Output = Result<(), WriteError>> {
        self.submit_in_order(tenant, request, ())
    }

    /// Like [`Pipeline::submit`], and drops `guard` as soon as the request has its position in the queue.
    pub async fn submit_in_order(
        &self,
        tenant: &Tenant,
        mut request: PipelineRequest,
        guard: impl Send,
    ) -> Result<(), WriteError> {
        self.admit(&mut request);
        let (reply, outcome) = oneshot::channel();
        self.queue(tenant).push(QueuedRequest { request, reply }).await;
        drop(guard);
        await_reply(outcome).await
    }

    /// Queues requests in order, and returns once all are queued. Each succeeds or fails independently.
    pub async fn queue_all(
        &self,
        tenant: &Tenant,
        requests: impl IntoIterator<Item = PipelineRequest>,
    ) -> PendingReplies {
        let (queue, requests) = (self.queue(tenant), requests.into_iter());
        let mut outcomes = Vec::with_capacity(requests.size_hint().0);
        for mut request in requests {
            self.admit(&mut request);
            let (reply, outcome) = oneshot::channel();
            queue.push(QueuedRequest { request, reply }).await;
            outcomes.push(outcome);
        }
        PendingReplies(outcomes)
    }

    /// The highest demand among those who would get the message, unless a filter drops it.
    #[must_use]
    pub fn demand_for(&self, message: &Message) -> Demand {
        let PipelineState { selector, routes, topics, .. } = &*self.0;
        let Ok(selected) = selector(message, &|_, _| false) else { return Demand::Prompt };
        let selected = routes.get_many(&message.tenant, selected).into_iter().map(|(route, _)| route);
        selected.chain(routes.catch_all()).map(|route| topics.demand(&route.topic)).max().unwrap_or_default()
    }

    /// Starts the commit of the deferred requests that the tenant has queued so far, without waiting for it.
    pub async fn expedite(&self, tenant: &Tenant) {
        let request = PipelineRequest { change: Change::expediting(), ..PipelineRequest::default() };
        let (reply, _) = oneshot::channel();
        self.queue(tenant).push(QueuedRequest { request, reply }).await;
    }

    /// Stops the tenant's messages from reaching the writer until the result is dropped, but only for a moment. A caller
    /// that depends on the pause must also have the writer check that nothing has arrived.
    pub async fn pause(&self, tenant: &Tenant) -> impl Send + use<> {
        let (has_stopped, stopped) = oneshot::channel();
        let (guard, released) = oneshot::channel::<()>();
        // A queue that has been closed passes nothing on either.
        let _ = self.queue(tenant).changes.send(SubscriptionChange::Pause(has_stopped, released)).await;
        let _ = stopped.await;
        guard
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

    /// Adds the caller's audit entries, and counts the messages that it waits for.
    fn admit(&self, PipelineRequest { messages, change, .. }: &mut PipelineRequest) {
        change.adopt_task_context();
        // A producer with late rows counts its own messages, and one that updates an object holds its lock meanwhile.
        if change.defer_until.is_none() && change.late_rows.is_none() && !change.updates_in_place() {
            change.awaited_messages = messages.len().max(change.measurements.len() + change.events.len());
            self.0.writer.gathering().record_arrivals(change.awaited_messages, Instant::now());
        }
    }

    fn queue(&self, tenant: &Tenant) -> Arc<TenantQueue> {
        let mut queues = self.0.queues.lock();
        if let Some(queue) = queues.get(tenant) {
            return queue.clone();
        }
        let (requests, request_receiver) = mpsc::channel(self.0.limits.queue_capacity);
        let (release_requests, release_receiver) = mpsc::channel(self.0.limits.queue_capacity);
        let (changes, change_receiver) = mpsc::channel(1);
        let queue = Arc::new(TenantQueue { requests, release_requests, changes });
        if !self.0.tasks.is_closed() {
            queues.insert(tenant.clone(), queue.clone());
            self.0.tasks.spawn(supervised(
                "pipeline",
                run_tenant_queue(self.0.clone(), tenant.clone(), request_receiver, release_receiver, change_receiver),
            ));
        }
        queue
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
            number: 0,
            content_type: None,
            is_discarded_on_fault: false,
            has_read_undone_keys: false,
            original: message.clone(),
            message,
            route,
            kind,
            step: 0,
            outcome: RouteOutcome::Passed,
            fault: None,
            is_notification: false,
            is_only_watched: false,
            wake_step: None,
            first_transform: 0,
            emitted: None,
            arrived_ms: None,
            is_late: false,
            may_overtake: false,
            is_foreground: false,
        }
    }

    /// The message as a further evaluation starts with it: the original, after the filters that it has passed.
    fn restarted(self) -> Self {
        let Self { request_index, original, route, kind, step, wake_step, is_notification, is_only_watched, .. } = self;
        let restarted = Self::new(request_index, original, route, kind);
        Self { step, wake_step, is_notification, is_only_watched, ..restarted }
    }

    /// Whether the transform at this step applies. A timer skips those before its processor.
    fn reaches(&self, step: usize) -> bool {
        step >= self.first_transform && self.wake_step.is_none_or(|wake_step| wake_step == step)
    }

    fn has_passed_filters(&self) -> bool {
        self.step >= self.route.filters.len()
    }

    /// The stored form of the message after its transforms.
    fn encode(&self) -> Bytes {
        let content_type = self.content_type.as_deref();
        if self.is_late {
            return encode_late_message(&self.message, &self.kind, content_type);
        }
        encode_typed_message(&self.message, &self.kind, &self.message.body, content_type)
    }

    fn is_set_aside(&self) -> bool {
        matches!(self.outcome, RouteOutcome::SetAside(_))
    }

    /// Whether the message is held although nothing has failed for it, for example because a plugin is slow.
    fn is_unevaluated(&self) -> bool {
        self.fault.as_deref() == Some(&PluginFault::Stopped) || self.has_read_undone_keys
    }

    /// The message that a retry starts from, and its first transform. Processors have changed their state for a message
    /// that is set aside, so they are not repeated for it.
    fn retry_start(&self) -> (&Arc<Message>, usize) {
        match &self.emitted {
            Some((message, step)) if self.is_set_aside() => (message, *step),
            _ => (&self.original, self.first_transform),
        }
    }

    /// A message that the processor at `step` has made of this one.
    fn replaced_by(&self, message: &Arc<Message>, step: usize) -> Self {
        let kind =
            if message.api == self.message.api { self.kind.clone() } else { message.api.as_str().to_owned().into() };
        Self {
            message: message.clone(),
            number: self.number,
            step: self.step,
            is_discarded_on_fault: self.is_discarded_on_fault,
            first_transform: self.first_transform,
            emitted: Some((message.clone(), step + 1)),
            arrived_ms: self.arrived_ms,
            is_late: self.is_late,
            may_overtake: self.may_overtake,
            is_foreground: self.is_foreground,
            ..Self::new(self.request_index, self.original.clone(), self.route.clone(), kind)
        }
    }
}
