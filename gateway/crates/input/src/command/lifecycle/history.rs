//! What the finished commands for one value of one device mean for the next one.

use std::time::Duration;

use tidegate_plugin::{DeviceValue, TimerRequest};
use tokio::time::Instant;

use super::{CommandOutcome, CommandState, LastReport, Lifecycle, SendPolicy, is_before};

const MAX_SENT_VALUES: usize = 4;
/// How long a command may take to have its effect. A report that arrives within this time may not show it yet.
const MAX_TRANSIT_MS: u32 = 5_000;

#[derive(Clone, Debug)]
struct SentValue {
    value: DeviceValue,
    sent_ms: i64,
    is_confirmed: bool,
}

/// The commands that were sent for one value. It is kept only in memory.
#[derive(Clone, Debug, Default)]
pub struct ValueHistory {
    /// The last command for each of the latest values, oldest first.
    sent: Vec<SentValue>,
    /// Until when the device's timer may be running.
    pub(in crate::command) timer_end: Option<Instant>,
    /// When the last command that starts that timer was sent.
    timer_sent_ms: Option<i64>,
    /// When the device last refused such a command, unless it has accepted one since.
    timer_refused_ms: Option<i64>,
    /// The last report that the store has missed, unless a command has been confirmed since.
    unstored_report: Option<LastReport>,
}

impl ValueHistory {
    /// Adds a command that has ended.
    pub fn record(&mut self, lifecycle: &Lifecycle, outcome: &CommandOutcome, now: Instant) {
        let (Some(value), Some(sent_ms)) = (&lifecycle.value, lifecycle.last_sent_ms) else { return };
        self.sent.retain(|sent| sent.value != *value);
        if self.sent.len() == MAX_SENT_VALUES {
            self.sent.remove(0);
        }
        let is_confirmed = outcome.state == CommandState::Confirmed;
        self.sent.push(SentValue { value: value.clone(), sent_ms, is_confirmed });
        if is_confirmed {
            self.unstored_report = None;
        }

        if let Some(lease_ms) = lifecycle.policy.lease_ms {
            let end = now + Duration::from_millis(u64::from(lease_ms) + u64::from(MAX_TRANSIT_MS));
            self.timer_end = self.timer_end.max(Some(end));
            // The answer to this command may still come, so only the previous one shows that the device has a timer.
            let previous_ms = self.timer_sent_ms.replace(sent_ms);
            self.timer_refused_ms.take_if(|refused_ms| Some(*refused_ms) < previous_ms);
        } else if outcome.is_success() {
            self.timer_end = None;
        }
    }

    /// Takes a refusal that names no command. `is_timer_pending` says whether a command that starts the timer is pending.
    pub(in crate::command) fn note_refusal(&mut self, is_timer_pending: bool, now_ms: i64) {
        let is_recent = |sent_ms: i64| now_ms.abs_diff(sent_ms) <= MAX_TRANSIT_MS.into();
        if is_timer_pending || self.timer_sent_ms.is_some_and(is_recent) {
            self.timer_refused_ms = Some(now_ms);
        }
    }

    pub(in crate::command) fn has_refused_timer(&self) -> bool {
        self.timer_refused_ms.is_some()
    }

    /// Takes a report that cannot be stored, after the pending command has seen it. Like a replay it confirms nothing,
    /// but without it the next command would not notice that a person has changed the value.
    pub fn note_unstored_report(&mut self, value: &DeviceValue, received_ms: i64) {
        if !self.sent.is_empty() {
            self.unstored_report = Some(LastReport { value: value.clone(), time_ms: received_ms, is_replay: true });
        }
    }

    /// The report that the store has missed, unless `stored` is newer.
    pub fn unstored_report_after(&self, stored: Option<&LastReport>, now_ms: i64) -> Option<LastReport> {
        let unstored = self.unstored_report.as_ref()?;
        let is_outdated = stored.is_some_and(|stored| is_before(unstored.time_ms, stored.time_ms, now_ms));
        (!is_outdated).then(|| unstored.clone())
    }

    /// What a new command does with the device's timer. A timer that is left running would undo the command.
    pub fn timer_request(&self, policy: SendPolicy, now: Instant) -> Option<TimerRequest> {
        if let Some(duration_ms) = policy.lease_ms {
            return Some(TimerRequest::Start { duration_ms });
        }
        self.timer_end.filter(|end| now < *end).map(|_| TimerRequest::Cancel)
    }

    /// When the last command was sent, or `None` if none was.
    pub(in crate::command) fn last_sent_ms(&self) -> Option<i64> {
        self.sent.last().map(|sent| sent.sent_ms)
    }

    /// When the last command for another value than `value` was sent.
    pub(super) fn last_contrary_ms(&self, value: &DeviceValue) -> Option<i64> {
        self.sent.iter().rfind(|sent| sent.value != *value).map(|sent| sent.sent_ms)
    }

    /// Whether a command may have caused the change to `reported`, after a report at `previous_ms`.
    pub(super) fn explains(&self, reported: &DeviceValue, previous_ms: i64) -> bool {
        let may_be_due =
            |sent: &SentValue| !sent.is_confirmed && sent.sent_ms + i64::from(MAX_TRANSIT_MS) >= previous_ms;
        self.sent.iter().any(|sent| may_be_due(sent) && sent.value.matches(reported))
    }
}
