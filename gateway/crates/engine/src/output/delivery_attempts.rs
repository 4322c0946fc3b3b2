//! The delivery loop of one output. It sends messages in topic order, as many at a time as the transport's
//! window or batch allows.
//!
//! The next messages are sent once the previous ones are acknowledged or dropped by the topic. After a failure, all
//! messages from the oldest unacknowledged one are sent again in order, with exponential backoff. If a message or the
//! size of the attempt may be the cause, the following attempts have fewer messages ([`AttemptSize`]). Once a message
//! fails alone, later ones are sent ahead of it to find out whether it is the cause ([`BlameTracker`]).
//!
//! A batch is claimed only when it is complete or due. Until then, its messages stay in the backlog and take no memory.

use std::collections::VecDeque;
use std::future::ready;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use tidegate_base::clock::Clock;
use tidegate_base::notification_frame::ParsedNotification;
use tidegate_base::random::random_fraction;
use tidegate_base::telemetry::{LogThrottle, push_requests};
use tidegate_client::endpoint::RemoteEndpoint;
use tidegate_client::failure::{ClientFailure, ClientFailureKind, Suspicion, without_response_body};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::attempt_size::AttemptSize;
use super::blame::{BlameTracker, Verdict};
use super::status::OutputStatus;
use super::transport::{
    BatchLimits, BatchTransport, DeliveryOptions, OutgoingMessage, OutputNotifier, OutputTransport, RefusalPolicy,
    Transport,
};
use crate::backlog::{BodyCache, ConsumerConnection, Demand, TopicKey, message_id};
use crate::dead_letters::{DeadLetters, SetAsideError};
use crate::losses::LossReason;
use crate::writer::Writer;

/// How long a request in flight may still take when the gateway stops, or when the consumer is edited or paused.
const REQUEST_GRACE: Duration = Duration::from_secs(2);

/// Limit on bytes in flight to an endpoint without batches. The first message may exceed it.
const MAX_IN_FLIGHT_BYTES: usize = 128 << 10;

/// How often a probe is repeated while the endpoint is unreachable.
const MAX_PROBE_REPETITIONS: u32 = 3;

/// Rate limit for log lines about endpoints that start failing or recover.
const MAX_LOG_LINES_PER_SECOND: u32 = 20;

static FAILURE_LOG_THROTTLE: LazyLock<LogThrottle> = LazyLock::new(|| LogThrottle::new(MAX_LOG_LINES_PER_SECOND));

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

/// The result for one message. `None` if the message is skipped.
type SendOutcome = Option<Result<(), ClientFailure>>;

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

    /// Decides how to go on after a failed attempt with the messages `stored`, and returns the delay.
    async fn handle_failure(
        &self,
        options: &DeliveryOptions,
        ids: &[u64],
        stored: Vec<StoredMessage>,
        FailedAttempt { id, suspects, failure, elapsed }: FailedAttempt,
        state: &mut DeliveryState,
    ) -> Duration {
        let is_ambiguous_refusal = failure.is_message_specific && suspects > 1;
        // First choose the size of the next attempt.
        match (&options.transport, &options.on_refusal) {
            // The endpoint is working, so the search for the refused message needs no backoff.
            (Transport::Batched(..), _) | (_, RefusalPolicy::SetAside(_)) if is_ambiguous_refusal => {
                state.size.limit_to(suspects / 2);
                return Duration::ZERO;
            }
            (Transport::Batched(..), _) => {
                let is_searching = state.size.record_failed_batch(suspects, elapsed, &failure);
                if is_searching && state.blame.has_blamed() {
                    return Duration::ZERO;
                }
            }
            // The endpoint may accept the messages behind the failed one, and would get them again at each retry.
            (Transport::Single(_), _) => state.size.limit_to(1),
        }
        if let RefusalPolicy::DropAfter(max) = options.on_refusal
            && failure.is_message_specific
            && state.refusals.record(id) >= max
        {
            self.log_refusal(options, &failure, "dropped a message that the endpoint keeps refusing");
            self.connection.record_loss(LossReason::Refused);
            self.acknowledge(vec![id]).await;
            return options.cooldown;
        }
        let delay = self.record_failure(&failure, options).max(options.cooldown);
        if let Some(statement) = self.notifier.status_statement() {
            // If this fails, the next attempt stores the status.
            let _ = self.writer.commit_bookkeeping(vec![statement]).await;
        }
        // Only a message that has failed alone can be blamed, and only if the output can set it aside.
        let suspect = stored.into_iter().find(|(stored_id, _)| *stored_id == id && suspects == 1);
        let (RefusalPolicy::SetAside(dead_letters), Some(suspect)) = (&options.on_refusal, suspect) else {
            return delay;
        };
        let origin = ParsedNotification::parse(&suspect.1).description;
        match state.blame.record_failure(id, &origin, failure.suspicion) {
            Verdict::Retry => delay,
            Verdict::Probe => {
                let later = self.later_messages(options, ids, id, state);
                let requested = unless_replaced(options, self.probe(options, later, delay, &mut state.blame)).await;
                if state.blame.skips_backoff() { Duration::ZERO } else { delay.max(requested.unwrap_or_default()) }
            }
            Verdict::Blame { failures } => {
                let failure = ClientFailure::message_refused(blame_reason(&options.endpoint, &failure, failures));
                if !self.set_blamed_aside(options, dead_letters, &suspect, failure, &state.blame).await {
                    return delay;
                }
                state.blame.record_blame(&origin);
                Duration::ZERO
            }
        }
    }

    /// Claims as many messages as the consumer's window allows, and returns those behind `suspect`.
    fn later_messages(
        &self,
        options: &DeliveryOptions,
        ids: &[u64],
        suspect: u64,
        state: &mut DeliveryState,
    ) -> Vec<u64> {
        let max_bytes = match &options.transport {
            Transport::Single(_) => MAX_IN_FLIGHT_BYTES,
            Transport::Batched(_, limits) => limits.max_bytes,
        };
        let claim = || Some(self.connection.claim(options.max_messages(), max_bytes)).filter(|ids| !ids.is_empty());
        state.claimed_ahead.extend(std::iter::from_fn(claim));
        let claimed = ids.iter().chain(state.claimed_ahead.iter().flatten()).copied();
        let is_gap = |id: u64| message_id(id) != id;
        claimed.filter(|id| !is_gap(*id) && *id > message_id(suspect) && self.connection.is_in_flight(*id)).collect()
    }

    /// Sends one of the messages `later` ahead of its turn. Returns the delay that the endpoint has asked for.
    async fn probe(
        &self,
        options: &DeliveryOptions,
        mut later: Vec<u64>,
        backoff: Duration,
        blame: &mut BlameTracker,
    ) -> Duration {
        let (stored, message) = loop {
            let Some(id) = blame.choose_probe(&later) else { return Duration::ZERO };
            if let Some(stored) = self.connection.read(&[id], self.bodies).await.unwrap_or_default().pop()
                && let Ok(Some(message)) = self.notifier.render(id, &stored.1).await
                && options.transport.accepts(&message)
            {
                break (stored, message);
            }
            later.retain(|other| *other != id);
        };
        let mut repetitions = 0;
        loop {
            options.wait_for_pacer().await;
            if options.replaced.is_cancelled() {
                return Duration::ZERO;
            }
            let outcome = options.transport.send_alone(message.clone()).await;
            count_request(&outcome);
            // The suspect may have crashed the endpoint, and would do so again before each probe.
            let is_down = |failure: &ClientFailure| {
                failure.kind == ClientFailureKind::Unreachable && failure.suspicion == Suspicion::None
            };
            if repetitions < MAX_PROBE_REPETITIONS && outcome.as_ref().is_err_and(is_down) {
                repetitions += 1;
                sleep(backoff).await;
                continue;
            }
            blame.record_probe(stored.0, outcome.is_ok());
            if outcome.is_ok() {
                record_overtaking(options, &stored);
            }
            return outcome.err().and_then(|failure| failure.retry_after).unwrap_or_default();
        }
    }

    /// Makes a dead letter of a message that fails while later ones are accepted. Returns false if it cannot be stored.
    async fn set_blamed_aside(
        &self,
        options: &DeliveryOptions,
        dead_letters: &DeadLetters,
        suspect: &StoredMessage,
        failure: ClientFailure,
        blame: &BlameTracker,
    ) -> bool {
        dead_letters.record_delivery(blame.last_accepted().unwrap_or_default());
        if let Err(failed) = self.settle(options, suspect, 1, Err(failure)).await {
            self.record_failure(&failed.failure, options);
            return false;
        }
        self.record_success(options);
        self.acknowledge(vec![suspect.0]).await;
        true
    }

    /// Sends all messages and acknowledges them in order up to the first failure. Later messages are sent again even if
    /// they arrived, so that the endpoint ends up with them in the right order.
    async fn send_separately(
        &self,
        options: &DeliveryOptions,
        transport: &dyn OutputTransport,
        stored: &[StoredMessage],
        state: &mut DeliveryState,
    ) -> Result<(), FailedAttempt> {
        // The stream ends early if the options are replaced.
        let sends = stream::iter(0..stored.len())
            .then(|index| self.start_send(options, transport, &stored[index]).boxed())
            .scan((), |(), send| ready(send));
        let mut outcomes = sends.buffered(stored.len()).ready_chunks(stored.len()).boxed();
        let mut messages = stored.iter();
        while let Some(outcomes) = unless_replaced(options, outcomes.next()).await.flatten() {
            outcomes.iter().flatten().for_each(count_request);
            let mut done = Vec::new();
            let mut result = Ok(());
            // A skipped message, such as a gap message, says nothing about the endpoint.
            let mut has_response = false;
            for (outcome, message) in outcomes.into_iter().zip(&mut messages) {
                if let Some(outcome) = outcome {
                    self.notifier.record_attempt(&outcome);
                    if outcome.is_ok() {
                        state.blame.record_delivery();
                        record_overtaking(options, message);
                    }
                    let is_named = outcome.as_ref().is_err_and(|failure| failure.kind == ClientFailureKind::Refused);
                    result = self.settle(options, message, if is_named { 1 } else { stored.len() }, outcome).await;
                    has_response |= result.is_ok();
                }
                if result.is_err() {
                    break;
                }
                done.push(message.0);
            }
            if has_response {
                self.record_success(options);
            }
            self.acknowledge(done).await;
            result?;
        }
        Ok(())
    }

    /// Renders a message and hands it to the transport. Returns `None` if the options have been replaced.
    async fn start_send(
        &self,
        options: &DeliveryOptions,
        transport: &dyn OutputTransport,
        message: &StoredMessage,
    ) -> Option<BoxFuture<'static, SendOutcome>> {
        let rendered = self.render(options, message).await;
        if matches!(rendered, Ok(Some(_))) {
            options.wait_for_pacer().await;
        }
        (!options.replaced.is_cancelled()).then(|| match rendered {
            Ok(Some(message)) => transport.send(message).map(Some).boxed(),
            Ok(None) => ready(None).boxed(),
            Err(failure) => ready(Some(Err(failure))).boxed(),
        })
    }

    /// Sends the messages with one request at a time, up to the first failure.
    async fn send_in_batches(
        &self,
        options: &DeliveryOptions,
        transport: &dyn BatchTransport,
        limits: &BatchLimits,
        stored: &[StoredMessage],
        state: &mut DeliveryState,
    ) -> Result<(), FailedAttempt> {
        let mut waiting = Vec::new();
        let mut rendered = Vec::new();
        let mut done = Vec::new();
        let mut result = Ok(());
        for message in stored {
            let outgoing = self.render(options, message).await;
            if options.replaced.is_cancelled() {
                return Ok(());
            }
            match outgoing {
                Ok(Some(outgoing)) => {
                    waiting.push(message);
                    rendered.push(outgoing);
                    continue;
                }
                Ok(None) => {}
                Err(failure) => result = self.settle(options, message, 1, Err(failure)).await,
            }
            if result.is_err() {
                // The messages before this one are still sent.
                break;
            }
            done.push(message.0);
        }
        self.acknowledge(done).await;
        while !waiting.is_empty() {
            options.replaced.run_until_cancelled(options.wait_for_pacer()).await;
            if options.replaced.is_cancelled() || self.stopping.is_cancelled() {
                return Ok(());
            }
            let selected = limit_bytes(transport.select_batch(&rendered), &rendered, limits.max_bytes);
            let messages = remove_selected(&mut waiting, &selected);
            let started = Instant::now();
            let request = transport.send(remove_selected(&mut rendered, &selected));
            let Some(outcome) = unless_replaced(options, request).await else { return Ok(()) };
            count_request(&outcome);
            let elapsed = started.elapsed();
            if outcome.is_ok() {
                state.size.record_delivered_batch(messages.len(), elapsed);
                state.blame.record_delivery();
                for message in &messages {
                    record_overtaking(options, message);
                }
            }
            let decisive = if outcome.is_ok() { messages[messages.len() - 1] } else { messages[0] };
            let settled = self.settle(options, decisive, messages.len(), outcome).await;
            settled.map_err(|failed| FailedAttempt { elapsed, ..failed })?;
            self.record_success(options);
            self.acknowledge(messages.iter().map(|(id, _)| *id).collect()).await;
        }
        result
    }

    async fn render(
        &self,
        options: &DeliveryOptions,
        (id, stored): &StoredMessage,
    ) -> Result<Option<OutgoingMessage>, ClientFailure> {
        let message = self.notifier.render(*id, stored).await?.filter(|message| options.transport.accepts(message));
        if message.is_none() {
            self.notifier.record_skip(*id);
        }
        Ok(message)
    }

    /// Returns `Ok` if the message can be acknowledged, because it was delivered or has become a dead letter.
    async fn settle(
        &self,
        options: &DeliveryOptions,
        (id, stored): &StoredMessage,
        suspects: usize,
        outcome: Result<(), ClientFailure>,
    ) -> Result<(), FailedAttempt> {
        let failed = |failure| FailedAttempt { id: *id, suspects, failure, elapsed: Duration::ZERO };
        let RefusalPolicy::SetAside(dead_letters) = &options.on_refusal else { return outcome.map_err(failed) };
        let Err(failure) = outcome else {
            dead_letters.record_delivery(message_id(*id));
            return Ok(());
        };
        if !failure.is_message_specific || suspects > 1 {
            return Err(failed(failure));
        }
        if let Err(error) = dead_letters.add(message_id(*id), stored, &failure.reason).await {
            // A full list has space again once the endpoint has accepted a later message.
            let suspicion = if matches!(error, SetAsideError::Full) { Suspicion::Weak } else { Suspicion::None };
            let failure = ClientFailure::new(ClientFailureKind::Refused, format!("{}; {error}", failure.reason));
            return Err(failed(failure.with_suspicion(suspicion)));
        }
        self.log_refusal(options, &failure, "set a refused message aside as a dead letter");
        Ok(())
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

    /// Clears the failure streak, and logs the recovery.
    fn record_success(&self, options: &DeliveryOptions) {
        let failures = self.status.clear();
        if failures > 0 {
            self.log_throttled(options, |TopicKey { tenant, name, non_persistent }, consumer, endpoint, suppressed| {
                tracing::info!(
                    %tenant, topic = name, non_persistent, consumer, %endpoint, failures, suppressed,
                    "push delivery recovered"
                );
            });
        }
    }

    /// Records a failure, and returns the backoff.
    fn record_failure(&self, failure: &ClientFailure, options: &DeliveryOptions) -> Duration {
        let attempts = self.status.record_failure(&failure.reason, self.clock.now_ms());
        if attempts == 1 {
            self.log_throttled(options, |TopicKey { tenant, name, non_persistent }, consumer, endpoint, suppressed| {
                let reason = without_response_body(&failure.reason);
                tracing::warn!(
                    %tenant, topic = name, non_persistent, consumer, %endpoint, reason, suppressed,
                    "push delivery is failing"
                );
            });
        }
        failure.backoff(attempts, self.max_backoff, random_fraction())
    }

    fn log_refusal(&self, options: &DeliveryOptions, failure: &ClientFailure, action: &str) {
        self.log_throttled(options, |TopicKey { tenant, name, .. }, consumer, endpoint, suppressed| {
            let reason = without_response_body(&failure.reason);
            tracing::warn!(%tenant, topic = name, consumer, %endpoint, reason, suppressed, "{action}");
        });
    }

    /// Calls `log` with the topic, consumer, endpoint and number of suppressed lines, unless the rate limit is reached.
    fn log_throttled(&self, options: &DeliveryOptions, log: impl FnOnce(&TopicKey, &str, &RemoteEndpoint, u64)) {
        if let Some(suppressed) = FAILURE_LOG_THROTTLE.try_pass(Instant::now().into_std()) {
            log(self.connection.topic().key(), self.connection.consumer_name(), &options.endpoint, suppressed);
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

/// The error of a dead letter that the endpoint has not refused in so many words.
fn blame_reason(endpoint: &RemoteEndpoint, failure: &ClientFailure, failures: u32) -> String {
    let times = if failures == 1 { "once".to_owned() } else { format!("{failures} times in a row") };
    let reason = &failure.reason;
    if endpoint.scheme.starts_with("mqtt") && failure.kind == ClientFailureKind::Unreachable {
        return format!(
            "the broker closed the connection {times} right after this message, and again after it had accepted a \
             later one ({reason}); check that it allows the topic, the size, qos and retained"
        );
    }
    format!("this message failed {times}, and again after the endpoint had accepted a later one: {reason}")
}

fn record_overtaking(options: &DeliveryOptions, (id, stored): &StoredMessage) {
    if let RefusalPolicy::SetAside(dead_letters) = &options.on_refusal {
        dead_letters.record_overtaking(message_id(*id), stored);
    }
}

fn count_request(outcome: &Result<(), ClientFailure>) {
    push_requests(outcome.as_ref().map_or_else(|failure| failure.kind.label(), |()| "delivered")).increment(1);
}

/// Shortens a selection to `max_bytes`, counting a separator for each message. The first message always stays.
fn limit_bytes(mut selected: Vec<usize>, messages: &[OutgoingMessage], max_bytes: usize) -> Vec<usize> {
    let mut bytes = 1;
    let fitting = selected.iter().take_while(|index| {
        bytes += messages[**index].body.len() + 1;
        bytes <= max_bytes
    });
    let count = fitting.count();
    selected.truncate(count.max(1));
    selected
}

/// Removes and returns the items at the ascending indices `selected`.
fn remove_selected<T>(items: &mut Vec<T>, selected: &[usize]) -> Vec<T> {
    let mut is_selected = (0..).map(|index| selected.binary_search(&index).is_ok());
    items.extract_if(.., |_| is_selected.next() == Some(true)).collect()
}
