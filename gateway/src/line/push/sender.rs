//! The pushes of one consumer: messages go to its endpoint in the order of the topic, as many at once as the lane takes.
//!
//! The next ones go when those before are acknowledged or given up by the topic. After a failure all from the oldest unacknowledged
//! one on go again, in order, with pauses that grow.

use std::future::ready;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::stream::FuturesOrdered;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::endpoint::Endpoint;
use super::lane::{Failure, Notifier, Terms};
use crate::base::clock::Clock;
use crate::base::random::chance;
use crate::base::telemetry::{Throttle, push_requests};
use crate::line::backlog::{Attached, Bodies, TopicKey};
use crate::line::writer::Writer;

/// What a request that is on its way gets to be answered when the gateway stops.
const GRACE: Duration = Duration::from_secs(2);

/// Bytes of messages that are on their way to an endpoint at once (at least one message).
const WAY_BYTES: usize = 128 << 10;

/// Lines on endpoints that begin or cease to fail, in a second.
const LINES: u32 = 20;

static FAILING: LazyLock<Throttle> = LazyLock::new(|| Throttle::new(LINES));

/// How the pushes of a consumer go, for those who look.
#[derive(Debug, Default)]
pub struct Status(Mutex<Trouble>);

/// What went wrong since the last delivery; nothing at first.
#[derive(Clone, Debug, Default)]
pub struct Trouble {
    /// Attempts that failed.
    pub attempts: u32,
    /// When the first of them did, ms since the epoch.
    pub since_ms: Option<i64>,
    /// Why the last of them did; holds no secret.
    pub last_error: Option<String>,
}

impl Status {
    /// How it goes now.
    #[must_use]
    pub fn trouble(&self) -> Trouble {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, Trouble> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Why pushing ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// The gateway stops.
    Stopping,
    /// The consumer is unsubscribed.
    Unsubscribed,
}

/// What pushing to one consumer takes.
pub(super) struct Pushing<'a> {
    /// The hold on the consumer.
    pub attached: Attached,
    /// Bodies of messages.
    pub bodies: &'a Bodies,
    /// The single writer.
    pub writer: &'a Writer,
    /// What makes parcels of the messages, and says where they go.
    pub notifier: Arc<dyn Notifier>,
    /// Told how it goes.
    pub status: &'a Status,
    /// Time of failures.
    pub clock: &'a Clock,
    /// The longest pause between attempts that an endpoint does not ask for.
    pub longest_pause: Duration,
    /// Ends when the gateway stops.
    pub stopping: &'a CancellationToken,
}

/// How often the oldest message was refused.
#[derive(Default)]
struct Refusals {
    id: u64,
    count: u32,
    /// Whether it was, or one before it. The others go one by one then, so that it is certain which one a refusal is about.
    any: bool,
}

impl Refusals {
    /// Counts a failure of a message, if the endpoint has refused that.
    fn note(&mut self, id: u64, failure: &Failure) -> u32 {
        if self.id != id {
            (self.id, self.count) = (id, 0);
        }
        self.any |= failure.is_of_message;
        self.count += u32::from(failure.is_of_message);
        self.count
    }
}

impl Pushing<'_> {
    /// Delivers until something ends it. The hold on the consumer is given up at the return.
    pub(super) async fn run(mut self) -> End {
        let kicked = self.attached.kicked().clone();
        while !self.stopping.is_cancelled() {
            let window = self.notifier.terms().map(|terms| terms.lane.window());
            let next = window.map_or_else(Vec::new, |window| self.attached.claim(window, WAY_BYTES));
            let delivered = if next.is_empty() {
                tokio::select! {
                    biased;
                    () = kicked.cancelled() => Err(End::Unsubscribed),
                    () = self.stopping.cancelled() => Ok(()),
                    () = self.notifier.changed() => Ok(()),
                    changed = self.attached.changed() => if changed { Ok(()) } else { Err(End::Unsubscribed) },
                }
            } else {
                tokio::select! {
                    biased;
                    () = kicked.cancelled() => Err(End::Unsubscribed),
                    delivered = self.deliver(next) => delivered,
                }
            };
            if let Err(end) = delivered {
                return end;
            }
        }
        End::Stopping
    }

    /// Tries until the messages are acknowledged, or given up.
    async fn deliver(&self, mut ids: Vec<u64>) -> Result<(), End> {
        let mut refusals = Refusals::default();
        loop {
            // They are read anew for each attempt: what has waited for long may have been given up, and need not be in memory.
            ids.retain(|id| self.attached.holds(*id));
            let pause = match (self.notifier.terms(), self.attached.read(&ids, self.bodies).await) {
                (_, Ok(stored)) if stored.is_empty() => return Ok(()),
                (None, _) => Duration::MAX,
                (Some(terms), Ok(stored)) => {
                    let next = if refusals.any { &stored[..1] } else { &stored[..] };
                    let attempt = tokio::select! {
                        attempt = self.attempt(&terms, next) => attempt,
                        () = async { self.stopping.cancelled().await; sleep(GRACE).await } => return Err(End::Stopping),
                    };
                    match attempt {
                        Ok(()) if next.len() == stored.len() => return Ok(()),
                        Ok(()) => Duration::ZERO,
                        Err((id, failure))
                            if terms.refusals.is_some_and(|most| refusals.note(id, &failure) >= most) =>
                        {
                            self.give_up(id, &failure, &terms).await;
                            terms.cooldown
                        }
                        Err((_, failure)) => {
                            let pause = self.note(&failure, &terms).max(terms.cooldown);
                            if let Some(row) = self.notifier.row() {
                                // What could not be stored comes with the next one.
                                let _ = self.writer.commit_bookkeeping(vec![row]).await;
                            }
                            pause
                        }
                    }
                }
                (Some(_), Err(error)) => {
                    tracing::error!(%error, cause = ?error, "reading the backlog failed");
                    self.longest_pause
                }
            };
            tokio::select! {
                biased;
                () = self.stopping.cancelled() => return Err(End::Stopping),
                () = self.notifier.changed() => {}
                () = sleep(pause) => {}
            }
        }
    }

    /// Sends all messages and takes their acknowledgements in order, up to the first failure, which is returned with its message. What
    /// is behind that goes again, even if it has arrived, so that the endpoint never has an older message after a newer one for good.
    async fn attempt(&self, terms: &Terms, stored: &[(u64, Bytes)]) -> Result<(), (u64, Failure)> {
        let mut on_their_way = FuturesOrdered::new();
        for (id, stored) in stored {
            on_their_way.push_back(match self.notifier.parcel(*id, stored).await {
                Ok(Some(parcel)) => terms.lane.send(parcel).map(Some).boxed(),
                Ok(None) => ready(None).boxed(),
                Err(failure) => ready(Some(Err(failure))).boxed(),
            });
        }
        let mut outcomes = on_their_way.ready_chunks(stored.len());
        let mut ids = stored.iter().map(|(id, _)| *id);
        while let Some(outcomes) = outcomes.next().await {
            for outcome in outcomes.iter().flatten() {
                push_requests(outcome.as_ref().map_or_else(|failure| failure.kind.label(), |()| "delivered"))
                    .increment(1);
            }
            let delivered = outcomes.iter().take_while(|outcome| !matches!(outcome, Some(Err(_)))).count();
            // What is behind a failure counts when it goes again.
            outcomes.iter().take(delivered + 1).flatten().for_each(|outcome| self.notifier.attempted(outcome));
            if delivered > 0 {
                self.recover(terms);
            }
            self.acknowledge(ids.by_ref().take(delivered).collect()).await;
            if let Some(Some(Err(failure))) = outcomes.into_iter().nth(delivered) {
                return Err((ids.next().unwrap_or_default(), failure));
            }
        }
        Ok(())
    }

    /// Takes down that the endpoint takes messages.
    fn recover(&self, terms: &Terms) {
        let before = std::mem::take(&mut *self.status.lock());
        if before.since_ms.is_some() {
            self.tell(terms, |TopicKey { tenant, name, non_persistent }, consumer, endpoint, suppressed| {
                let failures = before.attempts;
                tracing::info!(%tenant, topic = name, non_persistent, consumer, %endpoint, failures, suppressed, "pushing goes on");
            });
        }
    }

    async fn give_up(&self, id: u64, failure: &Failure, terms: &Terms) {
        self.tell(terms, |TopicKey { tenant, name, .. }, consumer, endpoint, suppressed| {
            let reason = &failure.reason;
            tracing::warn!(%tenant, topic = name, consumer, %endpoint, reason, suppressed, "a refused message is given up");
        });
        self.acknowledge(vec![id]).await;
    }

    async fn acknowledge(&self, ids: Vec<u64>) {
        if ids.is_empty() {
            return;
        }
        let ids = self.attached.acknowledge_all(ids);
        if !ids.is_empty() {
            let (topic, consumer) = (self.attached.topic().clone(), self.attached.consumer().into());
            self.writer.acknowledge_with(topic, consumer, ids, self.notifier.row()).await;
        }
    }

    /// Takes a failure down; returns how long to wait.
    fn note(&self, failure: &Failure, terms: &Terms) -> Duration {
        let mut trouble = self.status.lock();
        trouble.attempts = trouble.attempts.saturating_add(1);
        trouble.last_error = Some(failure.reason.clone());
        if trouble.since_ms.is_none() {
            trouble.since_ms = Some(self.clock.now_ms());
            self.tell(terms, |TopicKey { tenant, name, non_persistent }, consumer, endpoint, suppressed| {
                let reason = &failure.reason;
                tracing::warn!(%tenant, topic = name, non_persistent, consumer, %endpoint, reason, suppressed, "pushing fails");
            });
        }
        failure.pause(trouble.attempts, self.longest_pause, chance())
    }

    /// Hands the topic, the consumer and the endpoint to `line`, with the number of lines left out before, if there is room in the log.
    fn tell(&self, terms: &Terms, line: impl FnOnce(&TopicKey, &str, &Endpoint, u64)) {
        if let Some(suppressed) = FAILING.pass(Instant::now()) {
            line(self.attached.topic().key(), self.attached.consumer(), &terms.endpoint, suppressed);
        }
    }
}
