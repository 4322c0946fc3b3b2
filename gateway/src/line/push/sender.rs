//! The delivery loop of one push consumer. It sends messages in topic order, as many at a time as the transport's
//! window allows.
//!
//! The next messages are sent once the previous ones are acknowledged or dropped by the topic. After a failure, all
//! messages from the oldest unacknowledged one are sent again in order, with exponential backoff.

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
use crate::base::random::random_fraction;
use crate::base::telemetry::{LogThrottle, push_requests};
use crate::line::backlog::{Attached, Bodies, TopicKey};
use crate::line::writer::Writer;

/// How long a request in flight may still take when the gateway stops.
const GRACE: Duration = Duration::from_secs(2);

/// Limit on bytes in flight to an endpoint. The first message may exceed it.
const WAY_BYTES: usize = 128 << 10;

/// Rate limit for log lines about endpoints that start failing or recover.
const LINES: u32 = 20;

static FAILING: LazyLock<LogThrottle> = LazyLock::new(|| LogThrottle::new(LINES));

/// The delivery status of a push consumer, shared with the API.
#[derive(Debug, Default)]
pub struct Status(Mutex<Trouble>);

/// The failures since the last successful delivery.
#[derive(Clone, Debug, Default)]
pub struct Trouble {
    /// Number of failed attempts.
    pub attempts: u32,
    /// Time of the first failure, in ms since the epoch.
    pub since_ms: Option<i64>,
    /// The reason for the latest failure. Contains no secrets.
    pub last_error: Option<String>,
}

impl Status {
    /// Returns the failures since the last successful delivery.
    #[must_use]
    pub fn trouble(&self) -> Trouble {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, Trouble> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Why the delivery loop ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// The gateway is stopping.
    Stopping,
    /// The consumer was unsubscribed.
    Unsubscribed,
}

/// The delivery loop of one consumer.
pub(super) struct Pushing<'a> {
    pub attached: Attached,
    pub bodies: &'a Bodies,
    pub writer: &'a Writer,
    /// Renders the messages and provides the transport.
    pub notifier: Arc<dyn Notifier>,
    /// Updated after each attempt.
    pub status: &'a Status,
    /// For the timestamps of failures.
    pub clock: &'a Clock,
    /// Upper bound on the backoff, unless the endpoint requests a longer delay.
    pub longest_pause: Duration,
    /// Cancelled when the gateway stops.
    pub stopping: &'a CancellationToken,
}

/// Counts how often the endpoint has refused the oldest message.
#[derive(Default)]
struct Refusals {
    id: u64,
    count: u32,
    /// Whether any message was refused. The rest are then sent one by one, so that it is clear which one a refusal is
    /// about.
    any: bool,
}

impl Refusals {
    /// Records a failure, and returns how often the endpoint has refused message `id`.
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
    /// Delivers until the gateway stops or the consumer is unsubscribed. Detaches from the consumer on return.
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

    /// Retries until the messages are acknowledged or dropped.
    async fn deliver(&self, mut ids: Vec<u64>) -> Result<(), End> {
        let mut refusals = Refusals::default();
        loop {
            // Read the bodies again for each attempt. The topic may have dropped some, and they need not stay in memory
            // during the backoff.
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
                                // If this fails, the next attempt stores the status.
                                let _ = self.writer.commit_bookkeeping(vec![row]).await;
                            }
                            pause
                        }
                    }
                }
                (Some(_), Err(error)) => {
                    tracing::error!(%error, cause = ?error, "cannot read the backlog");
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

    /// Sends all messages and acknowledges them in order up to the first failure, which is returned with its message
    /// id. Later messages are sent again even if they arrived, so that the endpoint ends up with them in the right
    /// order.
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
            // Messages after a failure are recorded when they are sent again.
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

    /// Clears the failure streak, and logs the recovery.
    fn recover(&self, terms: &Terms) {
        let before = std::mem::take(&mut *self.status.lock());
        if before.since_ms.is_some() {
            self.tell(terms, |TopicKey { tenant, name, non_persistent }, consumer, endpoint, suppressed| {
                let failures = before.attempts;
                tracing::info!(%tenant, topic = name, non_persistent, consumer, %endpoint, failures, suppressed, "push delivery recovered");
            });
        }
    }

    async fn give_up(&self, id: u64, failure: &Failure, terms: &Terms) {
        self.tell(terms, |TopicKey { tenant, name, .. }, consumer, endpoint, suppressed| {
            let reason = &failure.reason;
            tracing::warn!(%tenant, topic = name, consumer, %endpoint, reason, suppressed, "dropped a message that the endpoint keeps refusing");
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

    /// Records a failure, and returns the backoff.
    fn note(&self, failure: &Failure, terms: &Terms) -> Duration {
        let mut trouble = self.status.lock();
        trouble.attempts = trouble.attempts.saturating_add(1);
        trouble.last_error = Some(failure.reason.clone());
        if trouble.since_ms.is_none() {
            trouble.since_ms = Some(self.clock.now_ms());
            self.tell(terms, |TopicKey { tenant, name, non_persistent }, consumer, endpoint, suppressed| {
                let reason = &failure.reason;
                tracing::warn!(%tenant, topic = name, non_persistent, consumer, %endpoint, reason, suppressed, "push delivery is failing");
            });
        }
        failure.pause(trouble.attempts, self.longest_pause, random_fraction())
    }

    /// Calls `log` with the topic, consumer, endpoint and number of suppressed lines, unless the rate limit is reached.
    fn tell(&self, terms: &Terms, line: impl FnOnce(&TopicKey, &str, &Endpoint, u64)) {
        if let Some(suppressed) = FAILING.try_pass(Instant::now()) {
            line(self.attached.topic().key(), self.attached.consumer(), &terms.endpoint, suppressed);
        }
    }
}
