//! What follows a failed attempt: a smaller one, a backoff, a probe, or a dead letter.

use std::time::Duration;

use tidegate_base::notification_frame::ParsedNotification;
use tidegate_client::endpoint::RemoteEndpoint;
use tidegate_client::failure::{ClientFailure, ClientFailureKind, Suspicion};
use tokio::time::sleep;

use super::reporting::count_request;
use super::{DeliveryState, FailedAttempt, MAX_IN_FLIGHT_BYTES, OutputSender, StoredMessage, unless_replaced};
use crate::backlog::message_id;
use crate::dead_letters::{DeadLetters, SetAsideError};
use crate::losses::LossReason;
use crate::output::blame::{BlameTracker, Verdict};
use crate::output::transport::{DeliveryOptions, RefusalPolicy, Transport};

/// How often a probe is repeated while the endpoint is unreachable.
const MAX_PROBE_REPETITIONS: u32 = 3;

impl OutputSender<'_> {
    /// Decides how to go on after a failed attempt with the messages `stored`, and returns the delay.
    pub(super) async fn handle_failure(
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

    /// Returns `Ok` if the message can be acknowledged, because it was delivered or has become a dead letter.
    pub(super) async fn settle(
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

pub(super) fn record_overtaking(options: &DeliveryOptions, (id, stored): &StoredMessage) {
    if let RefusalPolicy::SetAside(dead_letters) = &options.on_refusal {
        dead_letters.record_overtaking(message_id(*id), stored);
    }
}
