//! The delivery loop of one push consumer. It sends messages in topic order, as many at a time as the transport's
//! window allows.
//!
//! The next messages are sent once the previous ones are acknowledged or dropped by the topic. After a failure, all
//! messages from the oldest unacknowledged one are sent again in order, with exponential backoff.

use std::future::ready;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::stream::FuturesOrdered;
use futures_util::{FutureExt as _, StreamExt as _};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::endpoint::PushEndpoint;
use super::transport::{DeliveryOptions, PushFailure, PushNotifier};
use crate::base::clock::Clock;
use crate::base::random::random_fraction;
use crate::base::telemetry::{LogThrottle, push_requests};
use crate::engine::backlog::{BodyCache, ConsumerConnection, TopicKey};
use crate::engine::writer::Writer;

/// How long a request in flight may still take when the gateway stops.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(2);

/// Limit on bytes in flight to an endpoint. The first message may exceed it.
const MAX_IN_FLIGHT_BYTES: usize = 128 << 10;

/// Rate limit for log lines about endpoints that start failing or recover.
const MAX_LOG_LINES_PER_SECOND: u32 = 20;

static FAILURE_LOG_THROTTLE: LazyLock<LogThrottle> = LazyLock::new(|| LogThrottle::new(MAX_LOG_LINES_PER_SECOND));

/// The delivery status of a push consumer, shared with the API.
#[derive(Debug, Default)]
pub struct PushStatus(Mutex<FailureStreak>);

/// The failures since the last successful delivery.
#[derive(Clone, Debug, Default)]
pub struct FailureStreak {
    /// Number of failed attempts.
    pub attempts: u32,
    /// Time of the first failure, in ms since the epoch.
    pub since_ms: Option<i64>,
    /// The reason for the latest failure. Contains no secrets.
    pub last_error: Option<String>,
}

impl PushStatus {
    /// Returns the failures since the last successful delivery.
    #[must_use]
    pub fn failures(&self) -> FailureStreak {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, FailureStreak> {
        self.0.lock()
    }
}

/// Why the delivery loop ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PushExit {
    /// The gateway is stopping.
    Stopping,
    /// The consumer was unsubscribed.
    Unsubscribed,
}

/// The delivery loop of one consumer.
pub(super) struct PushSender<'a> {
    pub connection: ConsumerConnection,
    pub bodies: &'a BodyCache,
    pub writer: &'a Writer,
    /// Renders the messages and provides the transport.
    pub notifier: Arc<dyn PushNotifier>,
    /// Updated after each attempt.
    pub status: &'a PushStatus,
    /// For the timestamps of failures.
    pub clock: &'a Clock,
    /// Upper bound on the backoff, unless the endpoint requests a longer delay.
    pub max_backoff: Duration,
    /// Cancelled when the gateway stops.
    pub stopping: &'a CancellationToken,
}

/// Counts how often the endpoint has refused the oldest message.
#[derive(Default)]
struct RefusalCounter {
    id: u64,
    count: u32,
    /// Whether any message was refused. The remaining messages are then sent one by one, so that each refusal can be
    /// attributed to a message.
    any_refused: bool,
}

impl RefusalCounter {
    /// Records a failure, and returns how often the endpoint has refused message `id`.
    fn record(&mut self, id: u64, failure: &PushFailure) -> u32 {
        if self.id != id {
            (self.id, self.count) = (id, 0);
        }
        self.any_refused |= failure.is_message_specific;
        self.count += u32::from(failure.is_message_specific);
        self.count
    }
}

impl PushSender<'_> {
    /// Delivers until the gateway stops or the consumer is unsubscribed. Detaches from the consumer on return.
    pub(super) async fn run(mut self) -> PushExit {
        let unsubscribed = self.connection.unsubscribed().clone();
        while !self.stopping.is_cancelled() {
            let window = self.notifier.options().map(|options| options.transport.window());
            let next = window.map_or_else(Vec::new, |window| self.connection.claim(window, MAX_IN_FLIGHT_BYTES));
            let delivered = if next.is_empty() {
                tokio::select! {
                    biased;
                    () = unsubscribed.cancelled() => Err(PushExit::Unsubscribed),
                    () = self.stopping.cancelled() => Ok(()),
                    () = self.notifier.changed() => Ok(()),
                    changed = self.connection.changed() => if changed { Ok(()) } else { Err(PushExit::Unsubscribed) },
                }
            } else {
                tokio::select! {
                    biased;
                    () = unsubscribed.cancelled() => Err(PushExit::Unsubscribed),
                    delivered = self.deliver(next) => delivered,
                }
            };
            if let Err(exit) = delivered {
                return exit;
            }
        }
        PushExit::Stopping
    }

    /// Retries until the messages are acknowledged or dropped.
    async fn deliver(&self, mut ids: Vec<u64>) -> Result<(), PushExit> {
        let mut refusals = RefusalCounter::default();
        loop {
            // Read the bodies again for each attempt. The topic may have dropped some, and they need not stay in memory
            // during the backoff.
            ids.retain(|id| self.connection.is_in_flight(*id));
            let delay = match (self.notifier.options(), self.connection.read(&ids, self.bodies).await) {
                (_, Ok(stored)) if stored.is_empty() => return Ok(()),
                (None, _) => Duration::MAX,
                (Some(options), Ok(stored)) => {
                    let next = if refusals.any_refused { &stored[..1] } else { &stored[..] };
                    let attempt = tokio::select! {
                        attempt = self.send_batch(&options, next) => attempt,
                        () = async { self.stopping.cancelled().await; sleep(SHUTDOWN_GRACE).await } => {
                            return Err(PushExit::Stopping)
                        }
                    };
                    match attempt {
                        Ok(()) if next.len() == stored.len() => return Ok(()),
                        Ok(()) => Duration::ZERO,
                        Err((id, failure))
                            if options.max_refusals.is_some_and(|max| refusals.record(id, &failure) >= max) =>
                        {
                            self.drop_refused(id, &failure, &options).await;
                            options.cooldown
                        }
                        Err((_, failure)) => {
                            let delay = self.record_failure(&failure, &options).max(options.cooldown);
                            if let Some(statement) = self.notifier.status_statement() {
                                // If this fails, the next attempt stores the status.
                                let _ = self.writer.commit_bookkeeping(vec![statement]).await;
                            }
                            delay
                        }
                    }
                }
                (Some(_), Err(error)) => {
                    tracing::error!(%error, cause = ?error, "cannot read the backlog");
                    self.max_backoff
                }
            };
            tokio::select! {
                biased;
                () = self.stopping.cancelled() => return Err(PushExit::Stopping),
                () = self.notifier.changed() => {}
                () = sleep(delay) => {}
            }
        }
    }

    /// Sends all messages and acknowledges them in order up to the first failure, which is returned with its message
    /// id. Later messages are sent again even if they arrived, so that the endpoint ends up with them in the right
    /// order.
    async fn send_batch(&self, options: &DeliveryOptions, stored: &[(u64, Bytes)]) -> Result<(), (u64, PushFailure)> {
        let mut in_flight = FuturesOrdered::new();
        for (id, stored) in stored {
            in_flight.push_back(match self.notifier.render(*id, stored).await {
                Ok(Some(message)) => options.transport.send(message).map(Some).boxed(),
                Ok(None) => ready(None).boxed(),
                Err(failure) => ready(Some(Err(failure))).boxed(),
            });
        }
        let mut outcomes = in_flight.ready_chunks(stored.len());
        let mut ids = stored.iter().map(|(id, _)| *id);
        while let Some(outcomes) = outcomes.next().await {
            for outcome in outcomes.iter().flatten() {
                push_requests(outcome.as_ref().map_or_else(|failure| failure.kind.label(), |()| "delivered"))
                    .increment(1);
            }
            let delivered = outcomes.iter().take_while(|outcome| !matches!(outcome, Some(Err(_)))).count();
            // Messages after a failure are recorded when they are sent again.
            outcomes.iter().take(delivered + 1).flatten().for_each(|outcome| self.notifier.record_attempt(outcome));
            if delivered > 0 {
                self.record_success(options);
            }
            self.acknowledge(ids.by_ref().take(delivered).collect()).await;
            if let Some(Some(Err(failure))) = outcomes.into_iter().nth(delivered) {
                return Err((ids.next().unwrap_or_default(), failure));
            }
        }
        Ok(())
    }

    /// Clears the failure streak, and logs the recovery.
    fn record_success(&self, options: &DeliveryOptions) {
        let streak = std::mem::take(&mut *self.status.lock());
        if streak.since_ms.is_some() {
            self.log_throttled(options, |TopicKey { tenant, name, non_persistent }, consumer, endpoint, suppressed| {
                let failures = streak.attempts;
                tracing::info!(
                    %tenant, topic = name, non_persistent, consumer, %endpoint, failures, suppressed,
                    "push delivery recovered"
                );
            });
        }
    }

    async fn drop_refused(&self, id: u64, failure: &PushFailure, options: &DeliveryOptions) {
        self.log_throttled(options, |TopicKey { tenant, name, .. }, consumer, endpoint, suppressed| {
            let reason = &failure.reason;
            tracing::warn!(
                %tenant, topic = name, consumer, %endpoint, reason, suppressed,
                "dropped a message that the endpoint keeps refusing"
            );
        });
        self.acknowledge(vec![id]).await;
    }

    async fn acknowledge(&self, ids: Vec<u64>) {
        if ids.is_empty() {
            return;
        }
        let ids = self.connection.acknowledge_all(ids);
        if !ids.is_empty() {
            let (topic, consumer) = (self.connection.topic().clone(), self.connection.consumer_name().into());
            self.writer.acknowledge_with(topic, consumer, ids, self.notifier.status_statement()).await;
        }
    }

    /// Records a failure, and returns the backoff.
    fn record_failure(&self, failure: &PushFailure, options: &DeliveryOptions) -> Duration {
        let mut streak = self.status.lock();
        streak.attempts = streak.attempts.saturating_add(1);
        streak.last_error = Some(failure.reason.clone());
        if streak.since_ms.is_none() {
            streak.since_ms = Some(self.clock.now_ms());
            self.log_throttled(options, |TopicKey { tenant, name, non_persistent }, consumer, endpoint, suppressed| {
                let reason = &failure.reason;
                tracing::warn!(
                    %tenant, topic = name, non_persistent, consumer, %endpoint, reason, suppressed,
                    "push delivery is failing"
                );
            });
        }
        failure.backoff(streak.attempts, self.max_backoff, random_fraction())
    }

    /// Calls `log` with the topic, consumer, endpoint and number of suppressed lines, unless the rate limit is reached.
    fn log_throttled(&self, options: &DeliveryOptions, log: impl FnOnce(&TopicKey, &str, &PushEndpoint, u64)) {
        if let Some(suppressed) = FAILURE_LOG_THROTTLE.try_pass(Instant::now()) {
            log(self.connection.topic().key(), self.connection.consumer_name(), &options.endpoint, suppressed);
        }
    }
}
