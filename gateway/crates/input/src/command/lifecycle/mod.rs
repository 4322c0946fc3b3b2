//! Decides when one command is sent, sent again and given up. The caller passes in the time and does the sending.
//!
//! Some commands start an action although they look like a value, such as ESPHome's restart switch. So a command is
//! repeated only if it may have been lost, or if it is safe. A delivered message has *reached* the device if:
//!
//! | Availability when it was sent | Reached |
//! |---|---|
//! | Online | Yes |
//! | Offline | No, because only a hub or a logger can have received it |
//! | Unknown | If it has a [direct receiver](TransmissionState::has_direct_receiver) |
//!
//! Many devices report only changes. If a device already has the requested value, delivery confirms the command, and a
//! report of another value is a person's change, to which the command gives way.
//!
//! The caller keeps a [`ValueHistory`] for each value of each device, and takes a command through these steps:
//!
//! 1. [`Lifecycle::new`], and [`Lifecycle::with_value`] unless it is a button or a publication.
//! 2. [`Lifecycle::record_device`] before the first attempt.
//! 3. [`Lifecycle::step`] and [`Lifecycle::observe`], each after [`Lifecycle::record_transmission`], until one of them
//!    returns an outcome.
//! 4. [`ValueHistory::record`], however the command has ended.

mod history;
#[cfg(test)]
mod tests;

use std::time::Duration;

use tidegate_base::net::backoff::ExponentialBackoff;
use tidegate_plugin::{Confirmation, DeviceValue};
use tokio::time::Instant;

pub use self::history::ValueHistory;
use super::model::CommandState;
pub use super::model::{CommandOutcome, SendPolicy};

/// The longest time between two steps. It is also the delay after an attempt that reached nobody, which costs little.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const FIRST_RESEND_DELAY: Duration = Duration::from_secs(2);
/// The delay between two transmissions grows to this, or to the timeout divided by [`RESENDS_PER_TIMEOUT`] if that is
/// longer.
const STEADY_RESEND_DELAY: Duration = Duration::from_secs(5);
const RESENDS_PER_TIMEOUT: u32 = 20;
/// A device that is back must be in its safe state within a minute.
const MAX_SAFE_RESEND_DELAY: Duration = Duration::from_secs(45);
/// Another thread may send a command just after the caller has read the clock. That is no jump of the clock.
const CLOCK_MARGIN_MS: i64 = 500;

/// What has become of a command's latest transmission.
#[derive(Clone, Copy, Debug, Default)]
pub struct TransmissionState {
    /// The wall-clock time at which it first went to a connection.
    pub sent_ms: Option<i64>,
    /// Whether a queue still holds it for a receiver.
    pub is_queued: bool,
    /// Whether it is in flight on a connection that is still open.
    pub awaits_acknowledgement: bool,
    /// Whether a receiver has acknowledged it, or it was written with QoS 0.
    pub is_delivered: bool,
    /// Whether a receiver on the gateway's broker is no bridge, and has a filter that does not start with a wildcard.
    pub has_direct_receiver: bool,
}

/// What is known about a device before a command is sent.
#[derive(Clone, Debug, Default)]
pub struct DeviceState {
    /// `None` if its availability is unknown.
    pub is_online: Option<bool>,
    /// When it reported that, in wall time.
    pub availability_ms: i64,
    /// Its last report of the value that the command sets.
    pub report: Option<LastReport>,
}

/// The current value of a device.
#[derive(Clone, Debug)]
pub struct LastReport {
    /// What the device has reported.
    pub value: DeviceValue,
    /// In wall time.
    pub time_ms: i64,
    /// Whether it may be older than its time.
    pub is_replay: bool,
}

/// What to do with a command now.
#[derive(Debug, PartialEq, Eq)]
pub enum NextStep {
    /// Withdraw the latest transmission, start a new one, and call [`Lifecycle::record_attempt`].
    Send,
    /// Nothing, until [`Lifecycle::next_step`] or until the transmission progresses.
    Wait,
    /// Withdraw the latest transmission, and end the command.
    Finish(CommandOutcome),
}

/// How the device's last report compares with the command.
#[derive(Clone, Copy)]
struct KnownValue {
    is_requested: bool,
    time_ms: i64,
    is_replay: bool,
}

/// The progress of a pending command.
#[derive(Clone)]
pub struct Lifecycle {
    policy: SendPolicy,
    /// Buttons and publications have none.
    value: Option<DeviceValue>,
    /// The device may round a number to this.
    step: Option<f64>,
    pub(super) deadline: Instant,
    /// `None` before the first attempt.
    next_attempt: Option<Instant>,
    backoff: ExponentialBackoff,
    latest: TransmissionState,
    /// The earliest and the latest [`TransmissionState::sent_ms`] of all transmissions.
    first_sent_ms: Option<i64>,
    last_sent_ms: Option<i64>,
    /// Whether a transmission before the latest one has reached the device.
    has_reached_earlier: bool,
    /// Why the latest attempt reached nobody.
    send_error: Option<String>,
    is_online: Option<bool>,
    /// The availability when the latest transmission was sent. The command itself may take the device offline.
    was_online: Option<bool>,
    known: Option<KnownValue>,
    /// Reports up to this time are not live.
    unreliable_ms: i64,
    /// The earlier commands for the same value.
    history: ValueHistory,
}

impl Lifecycle {
    /// `now` and `now_ms` are the same moment on the monotonic clock and on the wall clock.
    pub fn new(policy: SendPolicy, now: Instant, now_ms: i64) -> Self {
        let remaining_ms = policy.deadline_ms.saturating_sub(now_ms.max(policy.created_ms));
        let remaining = Duration::from_millis(remaining_ms.max(0).cast_unsigned());
        let mut max_delay = STEADY_RESEND_DELAY.max(remaining / RESENDS_PER_TIMEOUT);
        if policy.is_safe {
            max_delay = max_delay.min(MAX_SAFE_RESEND_DELAY);
        }
        Self {
            policy,
            value: None,
            step: None,
            deadline: now + remaining,
            next_attempt: None,
            backoff: ExponentialBackoff::new(FIRST_RESEND_DELAY, max_delay),
            latest: TransmissionState::default(),
            first_sent_ms: None,
            last_sent_ms: None,
            has_reached_earlier: false,
            send_error: None,
            is_online: None,
            was_online: None,
            known: None,
            unreliable_ms: i64::MIN,
            history: ValueHistory::default(),
        }
    }

    /// Sets the requested value, in the kind that the device takes.
    #[must_use]
    pub fn with_value(self, value: Option<DeviceValue>) -> Self {
        Self { value, ..self }
    }

    /// Lets a report confirm a number that the device has rounded to its step.
    #[must_use]
    pub fn with_step(self, step: Option<f64>) -> Self {
        Self { step, ..self }
    }

    /// Adds what was known before the command. What has been observed since then takes precedence.
    pub fn record_device(&mut self, device: DeviceState, history: ValueHistory) {
        self.history = history;
        self.is_online = self.is_online.or(device.is_online);
        let Some(LastReport { value, time_ms, is_replay }) = device.report else { return };
        if self.known.is_none() && self.is_online != Some(false) {
            self.known = Some(KnownValue { is_requested: self.is_requested(&value), time_ms, is_replay });
        }
    }

    /// Reports up to this time do not count as live. Call it with the start of the gateway, and with each report that
    /// is replayed or cannot be stored.
    pub fn note_unreliable_report(&mut self, received_ms: i64) {
        self.unreliable_ms = self.unreliable_ms.max(received_ms);
    }

    /// Takes a report of the device's availability.
    pub fn observe_availability(&mut self, is_online: bool, received_ms: i64, now_ms: i64) {
        self.is_online = Some(is_online);
        if self.latest.sent_ms.is_none_or(|sent_ms| is_before(received_ms, sent_ms, now_ms)) {
            self.was_online = Some(is_online);
        }
        if !is_online {
            // The device may restart with another value, which is no person's change.
            self.known = Some(KnownValue { is_requested: false, time_ms: received_ms, is_replay: false });
        }
    }

    /// Takes a report of the value that the command sets, which must not be a replay. Returns the outcome if that ends
    /// the command.
    pub fn observe(&mut self, value: &DeviceValue, received_ms: i64, now_ms: i64) -> Option<CommandOutcome> {
        let is_requested = self.is_requested(value);
        if is_requested && self.accepts_report(received_ms, now_ms) {
            return Some(CommandState::Confirmed.into());
        }
        if self.known.is_some_and(|known| is_before(received_ms, known.time_ms, now_ms)) {
            return None;
        }
        let previous = self.known.replace(KnownValue { is_requested, time_ms: received_ms, is_replay: false });
        let previous = previous.filter(|previous| previous.is_requested && !is_requested)?;
        let gives_way = !self.policy.is_safe && !self.policy.is_sent_once();
        let is_manual = self.is_after_sending(received_ms, now_ms) && !self.history.explains(value, previous.time_ms);
        (gives_way && is_manual).then(CommandOutcome::overridden)
    }

    /// Takes the progress of the latest transmission.
    pub fn record_transmission(&mut self, state: TransmissionState) {
        self.latest = state;
        self.first_sent_ms = self.first_sent_ms.into_iter().chain(state.sent_ms).min();
        self.last_sent_ms = self.last_sent_ms.max(state.sent_ms);
    }

    /// `error` means that nothing has left the gateway.
    pub fn record_attempt(&mut self, now: Instant, error: Option<String>) {
        let mut delay = CHECK_INTERVAL;
        if error.is_none() {
            delay = self.backoff.delay();
            self.backoff.grow();
        }
        self.next_attempt = Some(now + delay);
        self.has_reached_earlier = self.has_reached_device();
        self.latest = TransmissionState { is_queued: error.is_none(), ..TransmissionState::default() };
        self.was_online = self.is_online;
        self.send_error = error;
    }

    /// What to do now.
    pub fn step(&self, now: Instant) -> NextStep {
        let is_expired = now >= self.deadline;
        if self.latest.is_delivered && self.has_value_already() && !self.may_leave_timer_running() {
            return NextStep::Finish(CommandState::Confirmed.into());
        }
        // Finishing would withdraw the message from the receivers that do not have it yet.
        if self.is_done_by_sending() && (is_expired || !self.latest.is_queued) {
            return NextStep::Finish(CommandState::Sent.into());
        }
        if is_expired {
            return NextStep::Finish(CommandOutcome::failed(&format!("timed out: {}", self.waiting_reason())));
        }
        let is_due = self.next_attempt.is_none_or(|next_attempt| now >= next_attempt);
        if is_due && self.needs_transmission() { NextStep::Send } else { NextStep::Wait }
    }

    /// When to call [`Lifecycle::step`] again.
    pub fn next_step(&self, now: Instant) -> Instant {
        let next_check = self.deadline.min(now + CHECK_INTERVAL);
        self.next_attempt.filter(|due| *due > now).map_or(next_check, |due| due.min(next_check))
    }

    /// Whether a command with this outcome has reached the device, or a driver has written it.
    pub fn was_received(&self, outcome: &CommandOutcome) -> bool {
        if self.policy.is_for_driver || self.policy.is_for_site {
            return self.was_sent();
        }
        // What is not repeated ends without waiting for the acknowledgement.
        let is_arriving = outcome.is_success() && self.latest.awaits_acknowledgement && self.goes_to_device();
        outcome.state == CommandState::Confirmed || self.has_reached_device() || is_arriving
    }

    /// Whether it has gone to a connection.
    pub fn was_sent(&self) -> bool {
        self.first_sent_ms.is_some()
    }

    pub(super) fn was_attempted(&self) -> bool {
        self.next_attempt.is_some()
    }

    fn is_requested(&self, reported: &DeviceValue) -> bool {
        self.value.as_ref().is_some_and(|value| is_within_step(value, reported, self.step))
    }

    fn is_after_sending(&self, received_ms: i64, now_ms: i64) -> bool {
        self.first_sent_ms.is_some_and(|sent_ms| !is_before(received_ms, sent_ms, now_ms))
    }

    /// Whether a report of the requested value that arrived at this time confirms the command.
    fn accepts_report(&self, received_ms: i64, now_ms: i64) -> bool {
        self.policy.confirmation == Confirmation::Report
            && self.is_after_sending(received_ms, now_ms)
            && !self.may_leave_timer_running()
    }

    /// Whether it cancels the timer of a device that is to stay on, and was sent only while that device was offline. No
    /// report shows whether the timer still runs.
    fn may_leave_timer_running(&self) -> bool {
        let cancels_timer = self.policy.lease_ms.is_none() && self.history.timer_end.is_some();
        let may_be_lost = self.was_online == Some(false) && !self.has_reached_earlier;
        cancels_timer && may_be_lost && self.value == Some(DeviceValue::OnOff(true))
    }

    /// Whether the device has the requested value, and no earlier command can still change that.
    fn has_value_already(&self) -> bool {
        let (Some(value), Some(known)) = (&self.value, self.known) else { return false };
        // A toggle changes the value that the device has.
        if self.policy.confirmation != Confirmation::Report || self.policy.is_sent_once() {
            return false;
        }
        let is_live = !known.is_replay && known.time_ms > self.unreliable_ms;
        let is_newest = self.history.last_contrary_ms(value).is_none_or(|sent_ms| known.time_ms > sent_ms);
        known.is_requested && is_live && is_newest && self.is_online != Some(false)
    }

    /// Whether delivery of the latest transmission counts as reaching the device.
    fn goes_to_device(&self) -> bool {
        self.was_online.unwrap_or(self.latest.has_direct_receiver)
    }

    fn has_reached_device(&self) -> bool {
        self.has_reached_earlier || (self.latest.is_delivered && self.goes_to_device())
    }

    /// Whether it is sent again if it was lost. A publication is repeated only if it is safe.
    fn is_repeatable(&self) -> bool {
        !self.policy.is_sent_once() && (self.value.is_some() || self.policy.is_safe)
    }

    /// Whether it expects no answer, and needs no further transmission.
    fn is_done_by_sending(&self) -> bool {
        if self.policy.confirmation != Confirmation::Sending || !self.was_sent() {
            return false;
        }
        let must_wait_for_device = self.policy.is_safe && self.was_online == Some(false);
        !self.is_repeatable() || (self.latest.is_delivered && !must_wait_for_device)
    }

    fn needs_transmission(&self) -> bool {
        if self.waits_in_queue() {
            return false;
        }
        if !self.was_sent() {
            return true;
        }
        if !self.is_repeatable() {
            return false;
        }
        if self.policy.confirmation == Confirmation::Sending {
            return !self.latest.is_queued && !self.latest.awaits_acknowledgement;
        }
        let is_arriving = self.latest.awaits_acknowledgement && self.goes_to_device();
        self.policy.is_safe || !(is_arriving || self.has_reached_device())
    }

    fn waits_in_queue(&self) -> bool {
        self.latest.is_queued && self.latest.sent_ms.is_none()
    }

    /// Why the command is still pending.
    pub(super) fn waiting_reason(&self) -> &str {
        if self.policy.is_for_site && self.was_sent() {
            return "it was sent to the site, which has not reported a result";
        }
        if self.policy.is_for_site {
            return "the site has not fetched it; see `tidegate site list`";
        }
        if self.was_sent() {
            return match self.policy.confirmation {
                Confirmation::Report => "it was sent, but the device has not reported the value",
                Confirmation::Acknowledgement => "it was sent, but the device has not acknowledged it",
                Confirmation::Sending if self.was_online == Some(false) => "it was sent, but the device is offline",
                Confirmation::Sending => "it was sent, but not every subscriber has received it",
            };
        }
        if self.waits_in_queue() && self.policy.is_for_driver {
            return "the driver has not sent it, because it is not connected, is busy, or limits the rate of writes";
        }
        if self.waits_in_queue() {
            return "the subscriber of its topic is offline or not reading";
        }
        self.send_error.as_deref().unwrap_or("it has not been sent")
    }
}

/// Orders two past events by their wall times. A time that is ahead of the clock was taken before the clock was set
/// back, so it precedes every time that is not.
fn is_before(first_ms: i64, second_ms: i64, now_ms: i64) -> bool {
    let is_ahead = |time_ms| time_ms > now_ms + CLOCK_MARGIN_MS;
    match (is_ahead(first_ms), is_ahead(second_ms)) {
        (true, false) => true,
        (false, true) => false,
        _ => first_ms < second_ms,
    }
}

/// Whether a report shows the requested value, or the number to which a device with this step rounds it.
pub fn is_within_step(requested: &DeviceValue, reported: &DeviceValue, step: Option<f64>) -> bool {
    // A little more than half a step, for the error of binary fractions.
    let tolerance = step.map_or(0.0, |step| step * 0.501);
    let numbers = requested.as_number().zip(reported.as_number());
    requested.matches(reported) || numbers.is_some_and(|(requested, reported)| (requested - reported).abs() < tolerance)
}

/// The result of a command that was pending when the gateway stopped, or `None` if it is sent again. `now_ms` is `None`
/// if the clock cannot be trusted.
pub fn outcome_at_restart(policy: SendPolicy, now_ms: Option<i64>) -> Option<CommandOutcome> {
    if policy.is_sent_once() {
        let reason = "the gateway restarted; the command may have been sent, and must not be sent twice";
        return Some(CommandOutcome::new(CommandState::Unknown, reason));
    }
    let Some(now_ms) = now_ms.filter(|now_ms| policy.has_trusted_times && *now_ms >= policy.created_ms) else {
        let reason = "the gateway restarted, and its clock cannot show whether the deadline has passed";
        return Some(CommandOutcome::new(CommandState::Discarded, reason));
    };
    (now_ms >= policy.deadline_ms).then(|| CommandOutcome::failed("timed out while the gateway was not running"))
}
