//! The delivery loop of one output. It sends messages in topic order, as many at a time as the transport's
//! window or batch allows.
//!
//! The next messages are sent once the previous ones are acknowledged or dropped by the topic. After a failure, all
//! messages from the oldest unacknowledged one are sent again in order, with exponential backoff. If a message or the
//! size of the attempt may be the cause, the following attempts have fewer messages ([`AttemptSize`]). Once a message
//! fails alone, later ones are sent ahead of it to find out whether it is the cause ([`BlameTracker`]).
//!
//! A batch is claimed only when it is complete or due. Until then, its messages stay in the backlog and take no memory.

mod failures;
mod reporting;
mod sending;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidegate_base::clock::Clock;
use tidegate_client::failure::ClientFailure;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::attempt_size::AttemptSize;
use super::blame::BlameTracker;
use super::status::OutputStatus;
use super::transport::{BatchLimits, DeliveryOptions, OutputNotifier, Transport};
use crate::backlog::{BodyCache, ConsumerConnection, Demand};
use crate::writer::Writer;

/// How long a request in flight may still take when the gateway stops, or when the consumer is edited or paused.
const REQUEST_GRACE: Duration = Duration::from_secs(2);

/// Limit on bytes in flight to an endpoint without batches. The first message may exceed it.
const MAX_IN_FLIGHT_BYTES: usize = 128 << 10;

/// Why the delivery loop ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OutputExit {
    /// The gateway is stopping.
    Stopping,
    /// The consumer was unsubscribed.
    Unsubscribed,
}

/// The delivery loop of one consumer.
pub(super) struct OutputSender<'a> {
    pub(crate) connection: ConsumerConnection,
    pub(crate) bodies: &'a BodyCache,
    pub(crate) writer: &'a Writer,
    /// Renders the messages and provides the transport.
    pub(crate) notifier: Arc<dyn OutputNotifier>,
    /// Updated after each attempt.
    pub(crate) status: &'a OutputStatus,
    /// For the timestamps of failures.
    pub(crate) clock: &'a Clock,
    /// Upper bound on the backoff, unless the endpoint requests a longer delay.
    pub(crate) max_backoff: Duration,
    /// Cancelled when the gateway stops.
    pub(crate) stopping: &'a CancellationToken,
}

/// A message's id and its stored form.
type StoredMessage = (u64, Bytes);

/// The failure that ended an attempt.
struct FailedAttempt {
    /// The oldest message that failed.
    id: u64,
    /// How many messages may have caused the failure.
    suspects: usize,
    failure: ClientFailure,
    /// How long the request took, if it was a batch.
    elapsed: Duration,
}

/// What the attempts so far have shown.
#[derive(Default)]
struct DeliveryState {
    /// Cancelled when the options are replaced, after which `size`, `blame` and `refusals` no longer apply.
    replaced: Option<CancellationToken>,
    size: AttemptSize,
    blame: BlameTracker,
    refusals: RefusalCounter,
    /// Messages that were claimed in order to find a probe, in groups that are small enough for one attempt.
    claimed_ahead: VecDeque<Vec<u64>>,
}

impl DeliveryState {
    fn use_options(&mut self, options: &DeliveryOptions) {
        if self.replaced.as_ref().is_none_or(CancellationToken::is_cancelled) {
            let claimed_ahead = std::mem::take(&mut self.claimed_ahead);
            *self = Self { replaced: Some(options.replaced.clone()), claimed_ahead, ..Self::default() };
        }
    }
}

/// The message that was refused last, and how often, for [`RefusalPolicy::DropAfter`].
#[derive(Default)]
struct RefusalCounter(Option<(u64, u32)>);

impl RefusalCounter {
    fn has_refusal(&self) -> bool {
        self.0.is_some()
    }

    /// Records a refusal, and returns how often the endpoint has refused message `id`.
    fn record(&mut self, id: u64) -> u32 {
        self.0.take_if(|(refused, _)| *refused != id);
        let (_, count) = self.0.get_or_insert((id, 0));
        *count += 1;
        *count
    }
}

impl OutputSender<'_> {
    /// Delivers until the gateway stops or the consumer is unsubscribed. Detaches from the consumer on return.
    pub(super) async fn run(mut self) -> OutputExit {
        let unsubscribed = self.connection.unsubscribed().clone();
        // Since when messages may have waited for a fuller batch.
        let mut waiting_since = None;
        let mut state = DeliveryState::default();
        while !self.stopping.is_cancelled() {
            let (next, batch_deadline) = match state.claimed_ahead.pop_front() {
                Some(ids) => (ids, None),
                None => self.claim(&mut waiting_since),
            };
            let delivered = if next.is_empty() {
                tokio::select! {
                    biased;
                    () = unsubscribed.cancelled() => Err(OutputExit::Unsubscribed),
                    () = self.stopping.cancelled() => Ok(()),
                    () = self.notifier.changed() => Ok(()),
                    changed = self.connection.changed() => if changed { Ok(()) } else { Err(OutputExit::Unsubscribed) },
                    () = sleep_until(batch_deadline.unwrap_or_else(Instant::now)), if batch_deadline.is_some() => Ok(()),
                }
            } else {
                // Start the next batch's delay now, so that a slow response does not add to it.
                waiting_since = Some(Instant::now());
                tokio::select! {
                    biased;
                    () = unsubscribed.cancelled() => Err(OutputExit::Unsubscribed),
                    delivered = self.deliver(next, &mut state) => delivered,
                }
            };
            if let Err(exit) = delivered {
                return exit;
            }
        }
        OutputExit::Stopping
    }

    /// Returns the current options, and declares their demand to the topic. `None` while the consumer is paused.
    fn apply_options(&self) -> Option<DeliveryOptions> {
        let options = self.notifier.options();
        self.connection.set_demand(options.as_ref().map_or(Demand::Absent, DeliveryOptions::demand));
        options
    }

    /// Claims the next messages. While a batch is incomplete, this claims none and returns when the batch is due.
    fn claim(&self, waiting_since: &mut Option<Instant>) -> (Vec<u64>, Option<Instant>) {
        let Some(options) = self.apply_options() else { return (Vec::new(), None) };
        let Transport::Batched(_, BatchLimits { max_messages, max_bytes, max_delay, .. }) = options.transport else {
            return (self.connection.claim(options.max_messages(), MAX_IN_FLIGHT_BYTES), None);
        };
        let (count, bytes) = self.connection.unacknowledged(max_messages);
        let since = waiting_since.take().unwrap_or_else(Instant::now);
        if count == 0 {
            return (Vec::new(), None);
        }
        // The wait for a deferred commit counts towards the delay. A second wait would keep the messages in the store
        // during the next commit, which would then write more pages.
        let since = self.connection.take_deferred_since().map_or(since, |deferred| since.min(deferred.into()));
        // Waiting for a fuller batch must not let the topic fill up or its messages expire.
        let topic = self.connection.topic();
        let max_delay = max_delay.min(topic.time_to_live() / 4);
        let has_capacity = (bytes as u64) < topic.free_bytes();
        let can_grow = count < max_messages && bytes < max_bytes && has_capacity;
        // A replay adds no message before the previous ones are acknowledged.
        if can_grow && since.elapsed() < max_delay && !self.connection.has_replayed_messages() {
            *waiting_since = Some(since);
            return (Vec::new(), Some(since + max_delay));
        }
        (self.connection.claim(max_messages, max_bytes), None)
    }

    /// Retries until the messages are acknowledged or dropped.
    async fn deliver(&self, mut ids: Vec<u64>, state: &mut DeliveryState) -> Result<(), OutputExit> {
        state.size.end_search();
        state.refusals = RefusalCounter::default();
        loop {
            let delay = match self.apply_options() {
                None => Duration::MAX,
                Some(options) => tokio::select! {
                    delay = self.attempt(&options, &ids, state) => delay,
                    () = async { self.stopping.cancelled().await; sleep(REQUEST_GRACE).await } => {
                        return Err(OutputExit::Stopping)
                    }
                },
            };
            if !delay.is_zero() {
                tokio::select! {
                    biased;
                    () = self.stopping.cancelled() => {}
                    () = self.notifier.changed() => {}
                    () = sleep(delay) => {}
                }
            }
            if self.stopping.is_cancelled() {
                return Err(OutputExit::Stopping);
            }
            // The topic may also have dropped some messages.
            ids.retain(|id| self.connection.is_in_flight(*id));
            if ids.is_empty() {
                return Ok(());
            }
        }
    }

    /// Sends the first messages of `ids`, and returns the delay before the next attempt.
    async fn attempt(&self, options: &DeliveryOptions, ids: &[u64], state: &mut DeliveryState) -> Duration {
        state.use_options(options);
        let accepted: Vec<u64> = ids.iter().copied().take_while(|id| state.blame.take_accepted(*id)).collect();
        if !accepted.is_empty() {
            self.acknowledge(accepted).await;
            return Duration::ZERO;
        }
        let count = ids.len().min(options.max_messages()).min(state.size.max_messages());
        // Read the bodies again for each attempt, so that they need not stay in memory during the backoff.
        let stored = match self.connection.read(&ids[..count], self.bodies).await {
            Ok(stored) if stored.is_empty() => return Duration::ZERO,
            Ok(stored) => stored,
            Err(error) => {
                tracing::error!(%error, cause = ?error, "cannot read the backlog");
                return self.max_backoff;
            }
        };
        let result = match &options.transport {
            Transport::Single(transport) => self.send_separately(options, &**transport, &stored, state).await,
            Transport::Batched(transport, limits) => {
                self.send_in_batches(options, &**transport, limits, &stored, state).await
            }
        };
        match result {
            // Before a message is dropped, each refusal must be attributed, so that policy stays with single messages.
            Ok(()) if state.refusals.has_refusal() => Duration::ZERO,
            Ok(()) => {
                state.size.widen();
                Duration::ZERO
            }
            // The failure says nothing about the new settings.
            Err(_) if options.replaced.is_cancelled() => Duration::ZERO,
            // Boxed to keep the task of each healthy consumer small.
            Err(failed) => Box::pin(self.handle_failure(options, ids, stored, failed, state)).await,
        }
    }

    async fn acknowledge(&self, ids: Vec<u64>) {
        if ids.is_empty() {
            return;
        }
        if let Some(units) = self.notifier.influx_units() {
            units.save(self.writer).await;
        }
        let ids = self.connection.acknowledge_all(ids);
        if !ids.is_empty() {
            let (topic, consumer) = (self.connection.topic().clone(), self.connection.consumer_name().into());
            self.writer.acknowledge_with(topic, consumer, ids, self.notifier.status_statement()).await;
        }
    }
}

/// Abandons `request` shortly after the options are replaced, so that a hanging endpoint does not delay its successor.
async fn unless_replaced<T>(options: &DeliveryOptions, request: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        result = request => Some(result),
        () = async { options.replaced.cancelled().await; sleep(REQUEST_GRACE).await } => None,
    }
}
