//! Releases held messages by running their plugins again, queue by queue.
//!
//! ```text
//! release request ─▶ batch: read ─▶ filter ─▶ transform ─▶ writer ─▶ repeat until the queues are empty or fail again
//! ```
//!
//! These batches alternate with those of the tenant's new requests. Each is committed before it ends, so that the next
//! batch sees the current state of the queues. Release requests that arrive in the meantime join the running ones, so a
//! thousand subscriptions need no more batches than one that holds as many messages.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use tokio::sync::mpsc;

use super::{Inner, Outcome, Pipeline, Routed, TURN_BYTES, TURN_MESSAGES};
use crate::base::fault_points;
use crate::base::message::Tenant;
use crate::base::notification_frame::encode_message;
use crate::base::telemetry::messages_dropped;
use crate::line::backlog::{Release, Topic, TopicKey};
use crate::line::consumer::{self, Slot};
use crate::line::delivery::original;
use crate::line::routes_in_force::Route;
use crate::line::writer::Refused;
use crate::store::StoreError;

/// A release batch has this many parts, each as large as a batch of requests, so that it catches up with newly held
/// messages.
const PARTS: usize = 4;

/// The result of a release.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Released {
    /// Messages that were forwarded.
    pub passed: u64,
    /// Messages that were filtered out, or whose subscription no longer exists.
    pub dropped: u64,
    /// Messages that the subscriptions still hold.
    pub held: u64,
}

/// A request to release the queues of a topic whose oldest message belongs to one of these subscriptions.
pub(super) struct Ask {
    topic: Arc<Topic>,
    subscriptions: Vec<u64>,
    teller: Teller,
}

/// Reports progress to the caller. Dropping all senders signals that the release is finished.
type Teller = mpsc::UnboundedSender<Released>;

/// The queues of a topic that are being released, each with the callers that wait for it.
type Queues = HashMap<Slot, Vec<Teller>>;

/// A tenant's releases in progress.
#[derive(Default)]
pub(super) struct Releases {
    /// Requests received since the last batch.
    asks: Vec<Ask>,
    /// By topic row id.
    topics: BTreeMap<i64, (Arc<Topic>, Queues)>,
    /// The topic that was processed last, for round robin.
    last: i64,
}

impl Pipeline {
    /// Runs the plugins again on these subscriptions' held messages, in order. Returns when all are released, the
    /// remaining ones fail again, or the gateway stops.
    ///
    /// Other subscriptions' messages in the same queues are released too. A queue that starts with another
    /// subscription's message is left to that subscription's release.
    pub async fn release(&self, tenant: &Tenant, subscriptions: impl IntoIterator<Item = u64>) -> Released {
        let routes = subscriptions.into_iter().filter_map(|subscription| self.0.routes.get(tenant, subscription));
        let routes: Vec<Arc<Route>> = routes.collect();
        let mut by_topic: BTreeMap<&TopicKey, Vec<u64>> = BTreeMap::new();
        for route in &routes {
            by_topic.entry(&route.topic).or_default().push(route.id);
        }
        let (teller, mut told) = mpsc::unbounded_channel();
        let asks = self.queue(tenant).asks.clone();
        for (topic, subscriptions) in by_topic {
            let Some(topic) = self.0.topics.get(topic) else { continue };
            // The gateway may be stopping.
            let _ = asks.send(Ask { topic, subscriptions, teller: teller.clone() }).await;
        }
        drop(teller);
        let mut released = Released::default();
        while let Some(Released { passed, dropped, .. }) = told.recv().await {
            released.passed += passed;
            released.dropped += dropped;
        }
        let held = routes.iter().map(|route| self.0.topics.held(&route.topic, route.id).messages);
        Released { held: held.sum(), ..released }
    }

    /// Stops all releases after their current commit. The remaining held messages stay on disk.
    pub fn stop_releases(&self) {
        self.0.releases_end.cancel();
    }
}

impl Releases {
    pub(super) fn add(&mut self, ask: Ask) {
        self.asks.push(ask);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.asks.is_empty() && self.topics.is_empty()
    }

    /// Adds the queues of the requests received since the last batch.
    fn begin(&mut self) {
        for Ask { topic, subscriptions, teller } in self.asks.drain(..) {
            for slot in subscriptions.iter().flat_map(|leader| topic.queues_led_by(*leader)) {
                let (_, queues) = self.topics.entry(topic.id).or_insert_with(|| (topic.clone(), Queues::default()));
                queues.entry(slot).or_default().push(teller.clone());
            }
        }
    }

    /// Takes the next topic, round robin.
    fn next(&mut self) -> Option<(Arc<Topic>, Queues)> {
        let (&next, _) = self.topics.range(self.last + 1..).next().or(self.topics.first_key_value())?;
        self.last = next;
        self.topics.remove(&next)
    }
}

impl Inner {
    pub(super) async fn release(&self, releases: &mut Releases) {
        // Messages held by earlier batches only appear in memory once they are committed.
        self.writer.wait_until_written().await;
        releases.begin();
        for _ in 0..PARTS {
            if self.releases_end.is_cancelled() {
                *releases = Releases::default();
            }
            let Some((topic, mut queues)) = releases.next() else { return };
            match self.release_part(&topic, &mut queues).await {
                Ok(()) if queues.is_empty() => {}
                Ok(()) => drop(releases.topics.insert(topic.id, (topic, queues))),
                Err(error) => tracing::warn!(%error, "cannot release held messages"),
            }
        }
    }

    /// Evaluates the oldest messages of the queues, and removes the queues that are empty or failed again.
    async fn release_part(&self, topic: &Arc<Topic>, queues: &mut Queues) -> Result<(), Refused> {
        let waiting = topic.held_in(queues, TURN_MESSAGES, TURN_BYTES);
        if waiting.is_empty() {
            return Ok(());
        }
        let ids: Vec<u64> = waiting.iter().map(|(id, _)| *id).collect();
        let read = self.held(topic.key(), &ids).await;
        let (mut releases, mut routed) = read.map_err(|error| {
            tracing::warn!(%error, cause = ?error, "cannot read held messages");
            Refused::Failed
        })?;
        self.judge(&mut routed).await;
        self.shape(&mut routed).await;
        fault_points::point("release-judged");
        let mut stuck = HashSet::new();
        for Routed { request, original, message, kind, outcome, .. } in routed {
            let slot = consumer::slot(&original.source);
            // The frame size is not checked: a message accepted before the limit was lowered is still delivered.
            let body = (outcome == Outcome::Passed).then(|| encode_message(&message, &kind, &message.body));
            if outcome == Outcome::Held {
                // Later messages in this queue stay held, and are evaluated again after this one.
                stuck.insert(slot);
            } else if !stuck.contains(&slot) {
                releases.push(Release { id: ids[request], body });
            }
        }
        let mut released: HashMap<Slot, Released> = HashMap::new();
        for Release { id, body } in &releases {
            let Ok(at) = ids.binary_search(id) else { continue };
            let Released { passed, dropped, .. } = released.entry(waiting[at].1).or_default();
            *if body.is_some() { passed } else { dropped } += 1;
        }
        if !releases.is_empty() {
            self.writer.release(topic.clone(), releases).await?;
            fault_points::point("release-committed");
        }
        for (slot, released) in released {
            // The caller may have stopped waiting.
            queues.get(&slot).into_iter().flatten().for_each(|teller| {
                let _ = teller.send(released);
            });
        }
        queues.retain(|slot, _| !stuck.contains(slot));
        Ok(())
    }

    /// Reads held messages, ready to resume at the filter that they had reached. Their `request` is their index in
    /// `ids`. Also returns releases that drop the ones that are unreadable or whose subscription was deleted.
    async fn held(&self, topic: &TopicKey, ids: &[u64]) -> Result<(Vec<Release>, Vec<Routed>), StoreError> {
        let mut gone: HashSet<u64> = ids.iter().copied().collect();
        let mut routed = Vec::with_capacity(ids.len());
        for (id, form, held) in self.bodies.held(ids).await? {
            let Some(route) = self.routes.get(&topic.tenant, held.subscription) else {
                let hearers = self.topics.get(topic).map_or(0, |topic| topic.hearers());
                messages_dropped("subscription_deleted").increment(hearers as u64);
                continue;
            };
            if let Some((message, kind)) = original(&topic.tenant, &form, &held)
                && let Ok(at) = ids.binary_search(&id)
            {
                gone.remove(&id);
                let step = usize::from(held.step);
                routed.push(Routed { step, ..Routed::new(at, Arc::new(message), route, kind.into()) });
            }
        }
        Ok((gone.into_iter().map(|id| Release { id, body: None }).collect(), routed))
    }
}
