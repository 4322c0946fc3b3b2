//! The upper half of the line: from a request to the commit that holds its objects and messages.
//!
//! ```text
//! submit ─▶ admission queue (one per tenant) ─▶ turn: route ─▶ judge ─▶ shape ─▶ writer ─▶ answer after the commit
//! ```
//! The place in the admission queue is the order. A turn takes what is queued, without a timer; while the writer commits
//! one turn, the next is judged. Each plugin instance is called once per turn with all that it has to see. What a plugin fails on is
//! held, and released by turns between these.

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
use crate::base::fault_points;
use crate::base::frame::{HEADER_BYTES, stored_form};
use crate::base::message::{Message, Tenant};
use crate::base::quick_hash::QuickMap;
use crate::base::supervisor::supervised;
use crate::base::telemetry::{messages_dropped, requests_refused};
use crate::plugin::{Fault, KnownVerdicts, Plugins, World};
pub use release::Released;
use release::{Ask, Releases};

/// Messages that a turn takes before it stops collecting; also what one call of a plugin gets at most.
const TURN_MESSAGES: usize = 256;
/// Requests that are enough for a turn: it is judged while the one before is committed.
const EARLY_TURN: usize = 32;
/// Bytes of bodies that a turn takes before it stops collecting.
const TURN_BYTES: usize = 1 << 20;
/// Routed messages after which a turn is handed to the writer in parts, and their bytes.
const PART_MESSAGES: usize = 1 << 14;
const PART_BYTES: usize = 8 << 20;

/// Bounds on the upper half of the line.
#[derive(Clone, Copy, Debug)]
pub struct PipelineLimits {
    /// Requests of one tenant that wait for their turn; beyond that the next ones wait before they queue.
    pub admission: usize,
    /// Largest frame in bytes; a request with a larger one is refused whole.
    pub frame_bytes: usize,
    /// Messages that one request may append to all topics together.
    pub fan_out_messages: usize,
    /// Bytes of their bodies before they are shaped.
    pub fan_out_bytes: usize,
}

/// Tells which subscriptions take a message, but for what their plugins say: their ids, each with the type under which it takes it. It is
/// asked in the turn, so that it sees what the requests before have changed.
///
/// Its second argument tells whether the first filter of a subscription is known to drop the message, and counts it as dropped for so many.
pub type Select =
    Box<dyn Fn(&Message, &dyn Fn(u64, usize) -> bool) -> Result<Vec<(u64, &'static str)>, Refused> + Send + Sync>;

/// What a producer asks for: all of it or nothing.
#[derive(Default)]
pub struct Request {
    /// What happened, in order.
    pub messages: Vec<Arc<Message>>,
    /// What one subscription each is told, after it was found to be concerned. What it is told one after the other is appended as one
    /// message, whose body has the others' behind commas.
    pub notices: Vec<(u64, Arc<Message>)>,
    /// The objects' rows. The pipeline adds the records.
    pub change: Change,
    /// If set, a full topic does not fail the request: only that topic misses its messages, and is reported here.
    pub missed: Option<MissedTopics>,
}

/// The upper half of the line. Cheap to clone.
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
    queues: Mutex<QuickMap<Tenant, Arc<Queue>>>,
    turns: TaskTracker,
    releases_end: CancellationToken,
}

/// Tells what becomes of queued requests.
pub struct Receipts(Vec<oneshot::Receiver<Result<(), Refused>>>);

impl Receipts {
    /// Returns once everything that they ask for is on disk.
    pub async fn outcomes(self) -> Vec<Result<(), Refused>> {
        let mut outcomes = Vec::with_capacity(self.0.len());
        for outcome in self.0 {
            outcomes.push(told(outcome).await);
        }
        outcomes
    }
}

/// What has become of a request. Counts it if it was refused.
async fn told(outcome: oneshot::Receiver<Result<(), Refused>>) -> Result<(), Refused> {
    let outcome = outcome.await.unwrap_or(Err(Refused::Stopping));
    outcome.inspect_err(|refused| requests_refused(refused.reason()).increment(1))
}

/// What waits for the turns of a tenant.
struct Queue {
    requests: mpsc::Sender<Asked>,
    asks: mpsc::Sender<Ask>,
}

impl Queue {
    /// Of a request that nobody takes, the answer goes with it.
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

/// A message on its way to the topic of one route.
struct Routed {
    /// Index of the request in its turn.
    request: usize,
    original: Arc<Message>,
    /// As its plugins have shaped it so far.
    message: Arc<Message>,
    route: Arc<Route>,
    /// The type in line 2 of its frame.
    kind: Cow<'static, str>,
    /// Filters that it has passed.
    step: usize,
    outcome: Outcome,
    /// Whether it is appended to the one before for the same subscription.
    is_notice: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// Forwarded.
    Passed,
    /// Not wanted.
    Dropped,
    /// A plugin failed on it, or on an older one of its source.
    Held,
}

impl Pipeline {
    /// A line without any traffic yet.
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

    /// Carries out a request: returns once everything that it asks for is on disk.
    ///
    /// Waits while the tenant's queue is full. Dropping the future does not take back a request that is queued.
    pub async fn submit(&self, tenant: &Tenant, request: Request) -> Result<(), Refused> {
        let (answer, outcome) = oneshot::channel();
        self.queue(tenant).push(Asked { request, answer }).await;
        told(outcome).await
    }

    /// Queues requests, which are carried out in their order, each by itself: what is wrong with one is its own affair. They have their
    /// places when this returns.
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

    /// How many requests of each tenant wait for their turn.
    #[must_use]
    pub fn waiting(&self) -> Vec<(Tenant, usize)> {
        let queues = self.0.queues.lock().unwrap_or_else(PoisonError::into_inner);
        let waiting = |Queue { requests, .. }: &Queue| requests.max_capacity() - requests.capacity();
        queues.iter().map(|(tenant, queue)| (tenant.clone(), waiting(queue))).collect()
    }

    /// Gives up the queue of a tenant that was removed; what is in it is carried out.
    pub fn remove(&self, tenant: &Tenant) {
        self.0.queues.lock().unwrap_or_else(PoisonError::into_inner).remove(tenant);
    }

    /// Takes no more requests and returns when the queued ones have been handed to the writer.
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

/// The turns of one tenant, until its queue is closed: one of requests, one of releases, as long as there are both.
///
/// A turn begins when the one before is on disk, so that it has grown meanwhile: a commit costs the same for one message as for
/// a hundred. If [`EARLY_TURN`] requests are waiting already, they are judged while the one before is committed.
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
                // What comes next of these sources has to find them on hold.
                self.writer.wait_until_written().await;
            }
        }
    }

    /// Which subscriptions each message concerns, for as many requests as make a part. A topic that no consumer has ever
    /// connected to needs nothing.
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

    /// Returns the bytes of what was routed.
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
            let known = LazyCell::new(|| self.plugins.known(message));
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

    /// Whether the first filter of a subscription is known to drop the message. If so, that counts for `count` subscriptions.
    fn is_dropped_for(
        &self,
        message: &Message,
        subscription: u64,
        count: usize,
        known: &impl Deref<Target = KnownVerdicts>,
    ) -> bool {
        let Some(route) = self.routes.get(&message.tenant, subscription) else { return false };
        let dropping = route.filters.first().filter(|filter| self.plugins.known_verdict(known, filter) == Some(false));
        dropping.inspect(|filter| filter.count_dropped_for(count, &message.source)).is_some()
    }

    /// Whether the route's filters drop the message, as is known without asking any. So a message costs little where nobody wants it.
    fn is_dropped(&self, message: &Message, route: &Route, known: &impl Deref<Target = KnownVerdicts>) -> bool {
        let verdict = |(step, filter)| {
            // A canary is compared with the version in force.
            let is_compared = route.canary_for(World::Filter, step, &message.source).is_some();
            (!is_compared).then(|| self.plugins.known_verdict(known, filter)).flatten()
        };
        let mut verdicts = route.filters.iter().enumerate().map_while(verdict);
        let Some(dropping) = verdicts.position(|passes| !passes) else { return false };
        for (step, filter) in route.filters[..=dropping].iter().enumerate() {
            filter.count_known(step < dropping, &message.source);
        }
        true
    }

    /// Asks the filters of each route in their order, all routes' first ones together, until one drops the message.
    async fn judge(&self, routed: &mut [Routed]) {
        loop {
            let Batches { calls, questions } = Batches::new(routed, World::Filter, |routed| routed.step);
            if calls.is_empty() {
                return;
            }
            let verdicts = self.plugins.verdicts(calls).await;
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

    /// Has the transforms of each route reshape what is forwarded, each what the one before has made of it.
    async fn shape(&self, routed: &mut [Routed]) {
        // What was made of a message for one route, and is the same for the next.
        let mut last: Option<(Arc<Message>, Arc<Message>)> = None;
        for step in 0.. {
            let Batches { calls, questions } = Batches::new(routed, World::Transform, |_| step);
            if calls.is_empty() {
                return;
            }
            let bodies = self.plugins.shape(calls).await;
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

    /// What becomes of a message that a plugin of the route failed on. The sandbox has logged and counted it.
    fn faulted(&self, route: &Route, fault: &Fault) -> Outcome {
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

    /// What the writer commits for each request. One oversized frame refuses its whole request. `newly_held` collects the sources of which a message is held.
    fn changes(&self, turn: Vec<Asked>, routed: Vec<Routed>, newly_held: &mut NewlyHeld) -> Vec<(Change, Answer)> {
        let mut records: Vec<Result<Vec<Record>, Refused>> = turn.iter().map(|_| Ok(Vec::with_capacity(1))).collect();
        let (mut last, mut notice) = (None, None);
        for mut routed in routed {
            if let Ok(list) = &mut records[routed.request] {
                newly_held.queue(&mut routed);
                match self.record(&routed, &mut last) {
                    Ok(Some(record)) if routed.is_notice => self.add_notice(&routed, record, &mut notice, list),
                    Ok(record) => list.extend(record),
                    // Nobody can be told, and the change that it tells of has happened.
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
                    // A producer that has gone away does not need its answer.
                    let _ = admitted.answer.send(Err(refused));
                }
            }
        }
        changes
    }

    /// Appends a notice, to the one before if that is for the same subscription and there is room. `last` tells which that is.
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

    /// `last`: the stored form of the message before, which the next one has, too, if it is the same message unshaped.
    fn record(&self, routed: &Routed, last: &mut Option<Unshaped>) -> Result<Option<Record>, Refused> {
        let kind = &routed.kind;
        let (message, held) = match routed.outcome {
            Outcome::Passed => (&routed.message, None),
            Outcome::Held => (&routed.original, Some(routed.held())),
            Outcome::Dropped => return Ok(None),
        };
        let body = match last {
            Some((same, of, form)) if Arc::ptr_eq(same, message) && of == kind => form.clone(),
            _ => last.insert((message.clone(), kind.clone(), stored_form(message, kind, &message.body))).2.clone(),
        };
        let topic = routed.route.topic.clone();
        self.check_frame(&topic, &body)?;
        Ok(Some(Record { topic, slot: consumer::slot(&message.source), body, held, missed: None }))
    }

    fn check_frame(&self, topic: &TopicKey, body: &Bytes) -> Result<(), Refused> {
        let bytes = body.len() + HEADER_BYTES;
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

/// The topics and slots of which this turn holds messages: what follows of them has to be held, too.
#[derive(Default)]
struct NewlyHeld(HashSet<(Arc<TopicKey>, Slot)>);

impl NewlyHeld {
    /// A held message begins a queue, and what follows of its slot joins it.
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

/// A message, the type that it was stored under, and its stored form.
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
        assert!(after("a", "1", Outcome::Dropped) == Outcome::Dropped, "nobody waits for it");
        assert!(after("a", "2", Outcome::Passed) == Outcome::Passed, "another source");
        assert!(after("b", "1", Outcome::Passed) == Outcome::Passed, "another topic");
    }
}
