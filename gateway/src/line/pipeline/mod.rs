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

mod batches;
mod release;

use std::borrow::Cow;
use std::cell::LazyCell;
use std::collections::HashSet;
use std::future::ready;
use std::ops::Deref;
use std::ptr;
use std::sync::{Arc, Mutex, PoisonError};

use batches::Batches;
use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::backlog::{Bodies, Held, MissedTopics, Record, TopicKey, Topics};
use super::consumer::{self, Slot};
use super::routes_in_force::{Route, Routes};
use super::subscription_extension::OnFault;
use super::writer::{Answer, Change, Refused, Writer};
use crate::base::fast_hash::FastHashMap;
use crate::base::fault_points;
use crate::base::message::{Message, Tenant};
use crate::base::notification_frame::{MAX_DELIVERY_HEADER_BYTES, encode_message};
use crate::base::supervisor::supervised;
use crate::base::telemetry::{messages_dropped, requests_refused};
use crate::plugin::{CachedVerdicts, PluginFault, Plugins, World};
pub use release::Released;
use release::{Ask, Releases};

/// A batch stops collecting at this many messages. Also the limit for one plugin call.
const TURN_MESSAGES: usize = 256;
/// With this many requests queued, a batch starts without waiting for the previous commit.
const EARLY_TURN: usize = 32;
/// A batch stops collecting once its bodies reach this size.
const TURN_BYTES: usize = 1 << 20;
/// A batch whose routed messages exceed this number or size goes to the writer in parts.
const PART_MESSAGES: usize = 1 << 14;
const PART_BYTES: usize = 8 << 20;

/// Limits of the pipeline.
#[derive(Clone, Copy, Debug)]
pub struct PipelineLimits {
    /// Capacity of each tenant's request queue. A full queue applies backpressure.
    pub admission: usize,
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
pub type Select =
    Box<dyn Fn(&Message, &dyn Fn(u64, usize) -> bool) -> Result<Vec<(u64, &'static str)>, Refused> + Send + Sync>;

/// Messages and rows that a producer submits together.
#[derive(Default)]
pub struct Request {
    /// The messages to route, in order.
    pub messages: Vec<Arc<Message>>,
    /// Messages addressed to one subscription each, which bypass the selector. Consecutive ones for the same
    /// subscription are merged into one message, with their bodies separated by commas.
    pub notices: Vec<(u64, Arc<Message>)>,
    /// The rows of the objects. The pipeline adds the records.
    pub change: Change,
    /// If set, a full topic does not fail the request: only that topic misses its messages, and is reported here.
    pub missed: Option<MissedTopics>,
}

/// Routes, filters and transforms messages, and passes them to the writer. Cheap to clone.
#[derive(Clone)]
pub struct Pipeline(Arc<Inner>);

struct Inner {
    select: Select,
    routes: Arc<Routes>,
    topics: Topics,
    bodies: Bodies,
    plugins: Plugins,
    writer: Writer,
    limits: PipelineLimits,
    queues: Mutex<FastHashMap<Tenant, Arc<Queue>>>,
    turns: TaskTracker,
    releases_end: CancellationToken,
}

/// The future replies to queued requests.
pub struct Receipts(Vec<oneshot::Receiver<Result<(), Refused>>>);

impl Receipts {
    /// Waits until every request has been committed or has failed.
    pub async fn outcomes(self) -> Vec<Result<(), Refused>> {
        let mut outcomes = Vec::with_capacity(self.0.len());
        for outcome in self.0 {
            outcomes.push(told(outcome).await);
        }
        outcomes
    }
}

/// Waits for a request's reply, and counts a failure in the metrics.
async fn told(outcome: oneshot::Receiver<Result<(), Refused>>) -> Result<(), Refused> {
    let outcome = outcome.await.unwrap_or(Err(Refused::Stopping));
    outcome.inspect_err(|refused| requests_refused(refused.reason()).increment(1))
}

/// A tenant's queued requests and releases.
struct Queue {
    requests: mpsc::Sender<Asked>,
    asks: mpsc::Sender<Ask>,
}

impl Queue {
    /// If the queue is closed, dropping the request also drops its reply channel.
    async fn push(&self, asked: Asked) {
        if let Ok(place) = self.requests.reserve().await {
            place.send(asked);
        }
    }
}

struct Asked {
    request: Request,
    answer: Answer,
}

/// A message paired with one route that it matches.
struct Routed {
    /// Index of the request in its batch.
    request: usize,
    original: Arc<Message>,
    /// The message after the transforms that have run so far.
    message: Arc<Message>,
    route: Arc<Route>,
    /// The type in the frame's description line.
    kind: Cow<'static, str>,
    /// Number of filters that the message has passed.
    step: usize,
    outcome: Outcome,
    /// Whether it may be merged with the previous message for the same subscription.
    is_notice: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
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
        select: Select,
        routes: Arc<Routes>,
        topics: Topics,
        bodies: Bodies,
        plugins: Plugins,
        writer: Writer,
        limits: PipelineLimits,
    ) -> Self {
        let (queues, turns, releases_end) = (Mutex::default(), TaskTracker::new(), CancellationToken::new());
        Self(Arc::new(Inner { select, routes, topics, bodies, plugins, writer, limits, queues, turns, releases_end }))
    }

    /// Processes a request, and returns once it is committed.
    ///
    /// Waits while the tenant's queue is full. Dropping the future does not cancel a request that is already queued.
    pub async fn submit(&self, tenant: &Tenant, request: Request) -> Result<(), Refused> {
        let (answer, outcome) = oneshot::channel();
        self.queue(tenant).push(Asked { request, answer }).await;
        told(outcome).await
    }

    /// Queues requests in order, and returns once all are queued. Each succeeds or fails independently.
    pub async fn queue_all(&self, tenant: &Tenant, all: Vec<Request>) -> Receipts {
        let queue = self.queue(tenant);
        let mut outcomes = Vec::with_capacity(all.len());
        for request in all {
            let (answer, outcome) = oneshot::channel();
            queue.push(Asked { request, answer }).await;
            outcomes.push(outcome);
        }
        Receipts(outcomes)
    }

    /// Number of queued requests of each tenant.
    #[must_use]
    pub fn waiting(&self) -> Vec<(Tenant, usize)> {
        let queues = self.0.queues.lock().unwrap_or_else(PoisonError::into_inner);
        let waiting = |Queue { requests, .. }: &Queue| requests.max_capacity() - requests.capacity();
        queues.iter().map(|(tenant, queue)| (tenant.clone(), waiting(queue))).collect()
    }

    /// Closes the queue of a removed tenant. Requests that are already queued are still processed.
    pub fn remove(&self, tenant: &Tenant) {
        self.0.queues.lock().unwrap_or_else(PoisonError::into_inner).remove(tenant);
    }

    /// Stops accepting requests, and waits until the queued ones have been passed to the writer.
    pub async fn drain(&self) {
        self.0.queues.lock().unwrap_or_else(PoisonError::into_inner).clear();
        self.0.turns.close();
        self.0.turns.wait().await;
    }

    fn queue(&self, tenant: &Tenant) -> Arc<Queue> {
        let mut queues = self.0.queues.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(queue) = queues.get(tenant) {
            return queue.clone();
        }
        let (requests, admitted) = mpsc::channel(self.0.limits.admission);
        let (asks, asked) = mpsc::channel(self.0.limits.admission);
        let queue = Arc::new(Queue { requests, asks });
        if !self.0.turns.is_closed() {
            queues.insert(tenant.clone(), queue.clone());
            self.0.turns.spawn(supervised("pipeline", turns(self.0.clone(), admitted, asked)));
        }
        queue
    }
}

/// Processes a tenant's queue until it is closed, alternating between batches of requests and of releases.
///
/// A batch starts when the previous one is committed, so that it can grow in the meantime: a commit costs about the
/// same for one message as for a hundred. If [`EARLY_BATCH_REQUESTS`] requests are already queued, they are processed
/// during that commit.
async fn turns(line: Arc<Inner>, mut requests: mpsc::Receiver<Asked>, mut asks: mpsc::Receiver<Ask>) {
    let places = Arc::new(Semaphore::new(1));
    let mut releases = Releases::default();
    loop {
        let next = tokio::select! {
            biased;
            Some(ask) = asks.recv() => {
                releases.add(ask);
                continue;
            }
            next = requests.recv() => Some(next),
            () = ready(()), if !releases.is_empty() => None,
        };
        match next {
            Some(Some(first)) => turn_of_requests(&line, first, &mut requests, &places).await,
            Some(None) => return,
            None => {}
        }
        if !releases.is_empty() {
            line.release(&mut releases).await;
        }
    }
}

async fn turn_of_requests(line: &Inner, first: Asked, requests: &mut mpsc::Receiver<Asked>, places: &Arc<Semaphore>) {
    fault_points::point("admitted");
    let place = if requests.len() < EARLY_TURN { places.clone().acquire_owned().await.ok() } else { None };
    let mut messages = first.messages();
    let mut bytes = first.bytes();
    let mut turn = Vec::with_capacity(TURN_MESSAGES.min(1 + requests.len()));
    turn.push(first);
    while messages < TURN_MESSAGES
        && bytes < TURN_BYTES
        && let Ok(asked) = requests.try_recv()
    {
        messages += asked.messages();
        bytes += asked.bytes();
        turn.push(asked);
    }
    line.turn(turn, place).await;
}

impl Inner {
    async fn turn(&self, turn: Vec<Asked>, mut place: Option<OwnedSemaphorePermit>) {
        let mut rest = turn.into_iter();
        while rest.len() > 0 {
            let (part, mut routed) = self.route(&mut rest);
            self.judge(&mut routed).await;
            self.shape(&mut routed).await;
            fault_points::point("judged");
            let place = if rest.len() == 0 { place.take() } else { None };
            let mut newly_held = NewlyHeld::default();
            let changes = self.changes(part, routed, &mut newly_held);
            self.writer.changes(changes, place).await;
            if !newly_held.0.is_empty() {
                // Wait for the commit, so that later messages of these sources see the held ones.
                self.writer.wait_until_written().await;
            }
        }
    }

    /// Routes requests until a part is full. Topics without consumers are skipped.
    fn route(&self, rest: &mut impl ExactSizeIterator<Item = Asked>) -> (Vec<Asked>, Vec<Routed>) {
        let mut part = Vec::with_capacity(rest.len());
        let mut routed = Vec::with_capacity(rest.len());
        let mut bytes = 0;
        while routed.len() < PART_MESSAGES
            && bytes < PART_BYTES
            && let Some(admitted) = rest.next()
        {
            let before = routed.len();
            match self.route_request(part.len(), &admitted.request, &mut routed) {
                Ok(more) => {
                    bytes += more;
                    part.push(admitted);
                }
                Err(refused) => {
                    routed.truncate(before);
                    let _ = admitted.answer.send(Err(refused));
                }
            }
        }
        (part, routed)
    }

    /// Routes one request, and returns the total size of the routed bodies.
    fn route_request(&self, at: usize, request: &Request, routed: &mut Vec<Routed>) -> Result<usize, Refused> {
        let PipelineLimits { fan_out_messages, fan_out_bytes, .. } = self.limits;
        let (mut messages, mut bytes) = (0, 0);
        let mut add = |message: &Arc<Message>, held: bool, one: Routed| {
            messages += 1;
            bytes += message.body.len();
            if messages > fan_out_messages || bytes > fan_out_bytes {
                return Err(Refused::FanOut { messages: fan_out_messages, bytes: fan_out_bytes });
            }
            let outcome = if held { Outcome::Held } else { Outcome::Passed };
            routed.push(Routed { outcome, ..one });
            Ok(())
        };
        for message in &request.messages {
            let known = LazyCell::new(|| self.plugins.cached_verdicts(message));
            let drops = |subscription, count| self.is_dropped_for(message, subscription, count, &known);
            let selected = self.routes.all(&message.tenant, (self.select)(message, &drops)?).into_iter();
            let selected = selected.map(|(route, kind)| (route, Cow::Borrowed(kind)));
            let of_all = self.routes.of_all().map(|route| (route, message.api.as_str().to_owned().into()));
            for (route, kind) in selected.chain(of_all) {
                let Some(topic) = self.topics.expecting(&route.topic) else { continue };
                let held = topic.holds(consumer::slot(&message.source));
                if held || !self.is_dropped(message, &route, &known) {
                    add(message, held, Routed::new(at, message.clone(), route, kind))?;
                }
            }
        }
        for (subscription, message) in &request.notices {
            let Some(route) = self.routes.get(&message.tenant, *subscription) else { continue };
            let Some(topic) = self.topics.expecting(&route.topic) else { continue };
            let held = topic.holds(consumer::slot(&message.source));
            let kind = message.api.as_str().to_owned().into();
            add(message, held, Routed { is_notice: true, ..Routed::new(at, message.clone(), route, kind) })?;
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
        known: &impl Deref<Target = CachedVerdicts>,
    ) -> bool {
        let Some(route) = self.routes.get(&message.tenant, subscription) else { return false };
        let dropping = route.filters.first().filter(|filter| self.plugins.cached_verdict(known, filter) == Some(false));
        dropping.inspect(|filter| filter.record_cached_drops(count, &message.source)).is_some()
    }

    /// Whether cached verdicts show that the route's filters drop the message. This makes unwanted messages cheap.
    fn is_dropped(&self, message: &Message, route: &Route, known: &impl Deref<Target = CachedVerdicts>) -> bool {
        let verdict = |(step, filter)| {
            // Skip the cache where a canary has to be compared with the current version.
            let is_compared = route.canary_for(World::Filter, step, &message.source).is_some();
            (!is_compared).then(|| self.plugins.cached_verdict(known, filter)).flatten()
        };
        let mut verdicts = route.filters.iter().enumerate().map_while(verdict);
        let Some(dropping) = verdicts.position(|passes| !passes) else { return false };
        for (step, filter) in route.filters[..=dropping].iter().enumerate() {
            filter.record_cached_verdict(step < dropping, &message.source);
        }
        true
    }

    /// Runs each route's filters in order, until one drops the message. Each step is batched across all routes.
    async fn judge(&self, routed: &mut [Routed]) {
        loop {
            let Batches { calls, questions } = Batches::new(routed, World::Filter, |routed| routed.step);
            if calls.is_empty() {
                return;
            }
            let verdicts = self.plugins.filter(calls).await;
            for (at, verdict) in questions.decide(routed, verdicts) {
                routed[at].outcome = match verdict {
                    Ok(true) => Outcome::Passed,
                    Ok(false) => Outcome::Dropped,
                    Err(fault) => self.faulted(&routed[at].route, &fault),
                };
                routed[at].step += usize::from(routed[at].outcome == Outcome::Passed);
            }
        }
    }

    /// Runs each route's transforms in order on the messages that passed its filters.
    async fn shape(&self, routed: &mut [Routed]) {
        // The last (input, output) pair, so that routes with the same result can share one message.
        let mut last: Option<(Arc<Message>, Arc<Message>)> = None;
        for step in 0.. {
            let Batches { calls, questions } = Batches::new(routed, World::Transform, |_| step);
            if calls.is_empty() {
                return;
            }
            let bodies = self.plugins.transform(calls).await;
            for (at, body) in questions.decide(routed, bodies) {
                match body {
                    Ok(body) => {
                        let before = &routed[at].message;
                        let shaped = match &last {
                            Some((of, shaped)) if Arc::ptr_eq(of, before) && ptr::eq(&*shaped.body, &*body) => {
                                shaped.clone()
                            }
                            _ => Arc::new(Message { body, ..Message::clone(before) }),
                        };
                        last = Some((before.clone(), shaped.clone()));
                        routed[at].message = shaped;
                    }
                    Err(fault) => routed[at].outcome = self.faulted(&routed[at].route, &fault),
                }
            }
        }
    }

    /// Applies the route's `onFault` policy. The sandbox has already logged and counted the fault.
    fn faulted(&self, route: &Route, fault: &PluginFault) -> Outcome {
        match route.on_fault(fault) {
            OnFault::Pass => Outcome::Passed,
            OnFault::Hold => Outcome::Held,
            OnFault::Drop => {
                let hearers = self.topics.get(&route.topic).map_or(0, |topic| topic.hearers());
                messages_dropped("plugin_fault").increment(hearers as u64);
                Outcome::Dropped
            }
        }
    }

    /// Builds the writer's change for each request. One oversized frame fails its whole request. `newly_held` collects
    /// the sources that have a held message.
    fn changes(&self, turn: Vec<Asked>, routed: Vec<Routed>, newly_held: &mut NewlyHeld) -> Vec<(Change, Answer)> {
        let mut records: Vec<Result<Vec<Record>, Refused>> = turn.iter().map(|_| Ok(Vec::with_capacity(1))).collect();
        let (mut last, mut notice) = (None, None);
        for mut routed in routed {
            if let Ok(list) = &mut records[routed.request] {
                newly_held.queue(&mut routed);
                match self.record(&routed, &mut last) {
                    Ok(Some(record)) if routed.is_notice => self.add_notice(&routed, record, &mut notice, list),
                    Ok(record) => list.extend(record),
                    // Drop the notification rather than fail the request, because the change that it reports has
                    // already happened.
                    Err(Refused::FrameTooLarge { .. }) if routed.is_notice => {
                        messages_dropped("too_large").increment(1);
                    }
                    Err(refused) => records[routed.request] = Err(refused),
                }
            }
        }
        let mut changes = Vec::with_capacity(turn.len());
        for (admitted, records) in turn.into_iter().zip(records) {
            match records {
                Ok(mut records) => {
                    for record in &mut records {
                        record.missed.clone_from(&admitted.request.missed);
                    }
                    changes.push((Change { records, ..admitted.request.change }, admitted.answer));
                }
                Err(refused) => {
                    // The producer may have disconnected.
                    let _ = admitted.answer.send(Err(refused));
                }
            }
        }
        changes
    }

    /// Adds a notification, merging it with the previous one if both are for the same subscription and fit in one
    /// frame. `last` is the (request, subscription) of the previous one.
    fn add_notice(&self, routed: &Routed, record: Record, last: &mut Option<(usize, u64)>, records: &mut Vec<Record>) {
        let of = (routed.request, routed.route.id);
        let before = records.last_mut().filter(|before| *last == Some(of) && before.held.is_none());
        *last = Some(of);
        if let Some(before) = before.filter(|_| record.held.is_none()) {
            let joined: Bytes = [&before.body[..], b",", &routed.message.body].concat().into();
            if self.check_frame(&record.topic, &joined).is_ok() {
                before.body = joined;
                return;
            }
        }
        records.push(record);
    }

    /// `last` caches the previous stored form, which is reused for the same message and type.
    fn record(&self, routed: &Routed, last: &mut Option<Unshaped>) -> Result<Option<Record>, Refused> {
        let kind = &routed.kind;
        let (message, held) = match routed.outcome {
            Outcome::Passed => (&routed.message, None),
            Outcome::Held => (&routed.original, Some(routed.held())),
            Outcome::Dropped => return Ok(None),
        };
        let body = match last {
            Some((same, of, form)) if Arc::ptr_eq(same, message) && of == kind => form.clone(),
            _ => last.insert((message.clone(), kind.clone(), encode_message(message, kind, &message.body))).2.clone(),
        };
        let topic = routed.route.topic.clone();
        self.check_frame(&topic, &body)?;
        Ok(Some(Record { topic, slot: consumer::slot(&message.source), body, held, missed: None }))
    }

    fn check_frame(&self, topic: &TopicKey, body: &Bytes) -> Result<(), Refused> {
        let bytes = body.len() + MAX_DELIVERY_HEADER_BYTES;
        let limit = self.limits.frame_bytes;
        if bytes > limit {
            return Err(Refused::FrameTooLarge { topic: topic.name.to_string(), bytes, limit });
        }
        Ok(())
    }
}

impl Routed {
    fn new(request: usize, message: Arc<Message>, route: Arc<Route>, kind: Cow<'static, str>) -> Self {
        Self {
            request,
            original: message.clone(),
            message,
            route,
            kind,
            step: 0,
            outcome: Outcome::Passed,
            is_notice: false,
        }
    }

    fn held(&self) -> Held {
        let Message { api, kind, time, .. } = &*self.original;
        let step = u8::try_from(self.step).expect("invariant: a subscription has few filters");
        let subscription = self.route.id;
        Held { subscription, step, api: api.clone(), kind: kind.clone(), time: time.clone() }
    }
}

/// The topics and slots in which this batch holds messages. Later messages of these slots must be held too.
#[derive(Default)]
struct NewlyHeld(HashSet<(Arc<TopicKey>, Slot)>);

impl NewlyHeld {
    /// Records the slot of a held message, and holds a passed message if its slot is already recorded.
    fn queue(&mut self, routed: &mut Routed) {
        if routed.outcome == Outcome::Dropped || self.0.is_empty() && routed.outcome == Outcome::Passed {
            return;
        }
        let queue = (routed.route.topic.clone(), consumer::slot(&routed.original.source));
        if routed.outcome == Outcome::Held {
            self.0.insert(queue);
        } else if self.0.contains(&queue) {
            routed.outcome = Outcome::Held;
        }
    }
}

/// A message, the type that it is stored under, and its stored form.
type Unshaped = (Arc<Message>, Cow<'static, str>, Bytes);

impl Asked {
    fn messages(&self) -> usize {
        self.request.messages.len() + self.request.notices.len()
    }

    fn bytes(&self) -> usize {
        let notices = self.request.notices.iter().map(|(_, message)| message);
        self.request.messages.iter().chain(notices).map(|message| message.body.len()).sum()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::base::message::{Action, ApiName};
    use crate::line::routes_in_force::tests::route;

    fn routed(topic: &str, source: &str, outcome: Outcome) -> Routed {
        let message = Message {
            tenant: "t".into(),
            api: ApiName::new("events", 6),
            action: Action::Create,
            source: source.into(),
            kind: None,
            time: "".into(),
            body: Bytes::new(),
        };
        Routed { outcome, ..Routed::new(0, Arc::new(message), Arc::new(route(1, topic)), "events".into()) }
    }

    #[test]
    fn what_follows_a_held_message_in_a_turn_waits_behind_it() {
        let mut newly_held = NewlyHeld::default();
        let mut after = |topic, source, outcome| {
            let mut routed = routed(topic, source, outcome);
            newly_held.queue(&mut routed);
            routed.outcome
        };
        assert!(after("a", "1", Outcome::Passed) == Outcome::Passed);
        assert!(after("a", "1", Outcome::Held) == Outcome::Held);
        assert!(after("a", "1", Outcome::Passed) == Outcome::Held);
        assert!(after("a", "1", Outcome::Dropped) == Outcome::Dropped, "a dropped message is not held");
        assert!(after("a", "2", Outcome::Passed) == Outcome::Passed, "another source");
        assert!(after("b", "1", Outcome::Passed) == Outcome::Passed, "another topic");
    }
}
