//! Decides when a command is sent, sent again and given up. The caller passes in the time and does the sending.

use std::time::Duration;

use tidegate_base::net::backoff::ExponentialBackoff;
use tidegate_plugin::Confirmation;
use tokio::time::Instant;

use super::model::{CommandOutcome, CommandState, SendPolicy};

/// The longest time between two steps. It is also the delay after an attempt that reached nobody, which costs little.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const FIRST_RESEND_DELAY: Duration = Duration::from_secs(2);
/// The delay between two transmissions grows to this, or to the timeout divided by [`RESENDS_PER_TIMEOUT`] if that is
/// longer.
const STEADY_RESEND_DELAY: Duration = Duration::from_secs(5);
const RESENDS_PER_TIMEOUT: u32 = 20;

/// What has become of a command's latest transmission.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TransmissionState {
    /// The wall-clock time at which it first went to a connection.
    pub(super) sent_ms: Option<i64>,
    /// Whether a queue still holds it for a receiver.
    pub(super) is_queued: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum NextStep {
    /// Withdraw the latest transmission, start a new one, and call [`Lifecycle::record_attempt`].
    Send,
    Wait,
    Finish(CommandOutcome),
}

/// The progress of a pending command.
pub(super) struct Lifecycle {
    policy: SendPolicy,
    pub(super) deadline: Instant,
    /// `None` before the first attempt.
    next_attempt: Option<Instant>,
    backoff: ExponentialBackoff,
    latest: TransmissionState,
    /// The earliest [`TransmissionState::sent_ms`] of all transmissions.
    first_sent_ms: Option<i64>,
    /// Why the latest attempt reached nobody.
    send_error: Option<String>,
    /// Whether it waits for a driver, and not for an MQTT subscriber.
    pub(super) is_for_driver: bool,
}

impl Lifecycle {
    /// `now` and `now_ms` are the same moment on the monotonic clock and on the wall clock.
    pub(super) fn new(policy: SendPolicy, now: Instant, now_ms: i64) -> Self {
        let remaining_ms = policy.deadline_ms.saturating_sub(now_ms.max(policy.created_ms));
        let remaining = Duration::from_millis(remaining_ms.max(0).cast_unsigned());
        let max_delay = STEADY_RESEND_DELAY.max(remaining / RESENDS_PER_TIMEOUT);
        Self {
            policy,
            deadline: now + remaining,
            next_attempt: None,
            backoff: ExponentialBackoff::new(FIRST_RESEND_DELAY, max_delay),
            latest: TransmissionState::default(),
            first_sent_ms: None,
            send_error: None,
            is_for_driver: false,
        }
    }

    pub(super) fn record_transmission(&mut self, state: TransmissionState) {
        self.latest = state;
        self.first_sent_ms = self.first_sent_ms.into_iter().chain(state.sent_ms).min();
    }

    /// `error` means that nothing has left the gateway.
    pub(super) fn record_attempt(&mut self, now: Instant, error: Option<String>) {
        let mut delay = CHECK_INTERVAL;
        if error.is_none() {
            delay = self.backoff.delay();
            self.backoff.grow();
        }
        self.next_attempt = Some(now + delay);
        self.latest = TransmissionState { sent_ms: None, is_queued: error.is_none() };
        self.send_error = error;
    }

    pub(super) fn step(&self, now: Instant) -> NextStep {
        let is_expired = now >= self.deadline;
        if self.was_sent() && self.policy.confirmation == Confirmation::Sending {
            // Finishing would withdraw the message from the receivers that do not have it yet.
            let is_complete = is_expired || !self.latest.is_queued;
            return if is_complete { NextStep::Finish(CommandState::Sent.into()) } else { NextStep::Wait };
        }
        if is_expired {
            return NextStep::Finish(CommandOutcome::failed(&format!("timed out: {}", self.waiting_reason())));
        }
        let is_spent = self.policy.at_most_once && self.was_sent();
        let is_due = self.next_attempt.is_none_or(|next_attempt| now >= next_attempt);
        if is_due && !is_spent && !self.waits_in_queue() { NextStep::Send } else { NextStep::Wait }
    }

    /// When to call [`Lifecycle::step`] again.
    pub(super) fn next_step(&self, now: Instant) -> Instant {
        self.deadline.min(now + CHECK_INTERVAL)
    }

    /// Whether a report of the requested value that arrived at this time confirms the command.
    pub(super) fn accepts_report(&self, received_ms: i64) -> bool {
        let is_after_sending = self.first_sent_ms.is_some_and(|sent_ms| received_ms >= sent_ms);
        self.policy.confirmation == Confirmation::Report && is_after_sending
    }

    pub(super) fn was_attempted(&self) -> bool {
        self.next_attempt.is_some()
    }

    pub(super) fn was_sent(&self) -> bool {
        self.first_sent_ms.is_some()
    }

    fn waits_in_queue(&self) -> bool {
        self.latest.is_queued && self.latest.sent_ms.is_none()
    }

    /// Why the command is still pending.
    pub(super) fn waiting_reason(&self) -> &str {
        if self.was_sent() {
            return match self.policy.confirmation {
                Confirmation::Report => "it was sent, but the device has not reported the value",
                Confirmation::Acknowledgement => "it was sent, but the device has not acknowledged it",
                Confirmation::Sending => "it was sent, but not every subscriber has received it",
            };
        }
        if self.waits_in_queue() && self.is_for_driver {
            return "the driver has not sent it, because it is not connected, is busy, or limits the rate of writes";
        }
        if self.waits_in_queue() {
            return "the subscriber of its topic is offline or not reading";
        }
        self.send_error.as_deref().unwrap_or("it has not been sent")
    }
}

/// The result of a command that was pending when the gateway stopped, or `None` if it is sent again. `now_ms` is `None`
/// if the clock cannot be trusted.
pub(super) fn outcome_at_restart(policy: SendPolicy, now_ms: Option<i64>) -> Option<CommandOutcome> {
    if policy.at_most_once {
        let reason = "the gateway restarted; the command may have been sent, and must not be sent twice";
        return Some(CommandOutcome::new(CommandState::Unknown, reason));
    }
    let Some(now_ms) = now_ms.filter(|now_ms| policy.has_trusted_times && *now_ms >= policy.created_ms) else {
        let reason = "the gateway restarted, and its clock cannot show whether the deadline has passed";
        return Some(CommandOutcome::new(CommandState::Discarded, reason));
    };
    (now_ms >= policy.deadline_ms).then(|| CommandOutcome::failed("timed out while the gateway was not running"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// What the receiver does during one step.
    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Receiver {
        Absent,
        Offline,
        ReadsOnly,
        Acknowledges,
    }

    struct Simulation {
        lifecycle: Lifecycle,
        /// The times at which the message reached the receiver.
        deliveries: Vec<i64>,
        finished_ms: i64,
        outcome: CommandOutcome,
    }

    /// Runs a command that is never confirmed. The last behaviour of the receiver continues.
    fn simulate(policy: SendPolicy, script: &[Receiver]) -> Simulation {
        let start = Instant::now();
        let mut now = start;
        let mut lifecycle = Lifecycle::new(policy, start, 0);
        let mut state = TransmissionState::default();
        let mut deliveries = Vec::new();
        for index in 0..1000 {
            let receiver = script[index.min(script.len() - 1)];
            let now_ms = (now - start).as_millis() as i64;
            match lifecycle.step(now) {
                NextStep::Finish(outcome) => return Simulation { lifecycle, deliveries, finished_ms: now_ms, outcome },
                NextStep::Send => {
                    state = TransmissionState { sent_ms: None, is_queued: true };
                    lifecycle.record_attempt(now, (receiver == Receiver::Absent).then(|| "no client".to_owned()));
                }
                NextStep::Wait => {}
            }
            let is_reading = matches!(receiver, Receiver::ReadsOnly | Receiver::Acknowledges);
            if is_reading && state.is_queued && state.sent_ms.is_none() {
                state.sent_ms = Some(now_ms);
                deliveries.push(now_ms);
            }
            state.is_queued &= matches!(receiver, Receiver::Offline | Receiver::ReadsOnly);
            lifecycle.record_transmission(state);
            now = lifecycle.next_step(now);
        }
        panic!("the command never finished");
    }

    fn policy(at_most_once: bool, confirmation: Confirmation, deadline_ms: i64) -> SendPolicy {
        SendPolicy { at_most_once, confirmation, created_ms: 0, deadline_ms, has_trusted_times: true }
    }

    fn policies() -> impl Strategy<Value = SendPolicy> {
        let confirmations = vec![Confirmation::Report, Confirmation::Acknowledgement, Confirmation::Sending];
        (any::<bool>(), prop::sample::select(confirmations), 0..60_000i64)
            .prop_map(|(at_most_once, confirmation, deadline_ms)| policy(at_most_once, confirmation, deadline_ms))
    }

    fn scripts() -> impl Strategy<Value = Vec<Receiver>> {
        let receivers = vec![Receiver::Absent, Receiver::Offline, Receiver::ReadsOnly, Receiver::Acknowledges];
        prop::collection::vec(prop::sample::select(receivers), 1..20)
    }

    #[test]
    fn unconfirmed_value_is_repeated_with_backoff() {
        let run = simulate(policy(false, Confirmation::Report, 30_000), &[Receiver::Acknowledges]);
        assert_eq!(run.deliveries, [0, 2_000, 6_000, 11_000, 16_000, 21_000, 26_000]);
    }

    #[test]
    fn failure_says_how_far_the_command_got() {
        for (receiver, reason) in [
            (Receiver::Absent, "timed out: no client"),
            (Receiver::Offline, "timed out: the subscriber of its topic is offline or not reading"),
            (Receiver::Acknowledges, "timed out: it was sent, but the device has not reported the value"),
        ] {
            let run = simulate(policy(false, Confirmation::Report, 5_000), &[receiver]);
            assert_eq!(run.outcome, CommandOutcome::failed(reason));
        }
    }

    proptest! {
        #[test]
        fn command_keeps_its_deadline_and_its_count(policy in policies(), script in scripts()) {
            let run = simulate(policy, &script);
            prop_assert!(run.deliveries.iter().all(|sent_ms| *sent_ms < policy.deadline_ms));
            prop_assert!(!policy.at_most_once || run.deliveries.len() <= 1);
            if policy.confirmation == Confirmation::Sending && !run.deliveries.is_empty() {
                prop_assert_eq!((run.outcome.state, run.deliveries.len()), (CommandState::Sent, 1));
                prop_assert!(run.finished_ms <= policy.deadline_ms);
            } else {
                prop_assert_eq!((run.outcome.state, run.finished_ms), (CommandState::Failed, policy.deadline_ms));
            }
        }

        #[test]
        fn receiver_that_returns_in_time_gets_the_command(policy in policies(), mut script in scripts()) {
            script.retain(|receiver| matches!(receiver, Receiver::Absent | Receiver::Offline));
            let returned_ms = script.len() as i64 * 1000;
            script.push(Receiver::Acknowledges);
            let run = simulate(SendPolicy { deadline_ms: 30_000, ..policy }, &script);
            prop_assert!(run.deliveries[0] <= returned_ms + 5_000);
        }

        #[test]
        fn only_a_report_after_sending_confirms(policy in policies(), script in scripts(), at_ms in -500..5_000i64) {
            let run = simulate(policy, &script);
            let is_after_sending = run.deliveries.first().is_some_and(|sent_ms| *sent_ms <= at_ms);
            let expected = is_after_sending && policy.confirmation == Confirmation::Report;
            prop_assert_eq!(run.lifecycle.accepts_report(at_ms), expected);
        }

        #[test]
        fn restart_resumes_only_what_is_safe(
            policy in policies(),
            has_trusted_times: bool,
            now_ms in prop::option::of(-20_000..80_000i64),
        ) {
            let policy = SendPolicy { has_trusted_times, ..policy };
            let is_in_time = now_ms.is_some_and(|now_ms| (0..policy.deadline_ms).contains(&now_ms));
            let state = outcome_at_restart(policy, now_ms).map(|outcome| outcome.state);
            prop_assert_eq!(state.is_none(), is_in_time && has_trusted_times && !policy.at_most_once);
            prop_assert_eq!(state == Some(CommandState::Unknown), policy.at_most_once);
        }
    }
}
