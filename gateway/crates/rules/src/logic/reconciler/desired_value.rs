//! One desired value and its phases. The other files of this module say how results, reports, timers, restarts and the
//! changes of its rule move it between them.
//!
//! | Phase | Meaning | Sent again |
//! |---|---|---|
//! | `Sent` | A command is pending. | No; its result decides. |
//! | `Settled` | The device has confirmed it. Another report is a manual change. | For `enforce`, `refresh` and `lease`, if a limit is disabled, and if the device has another value after a restart or a former lease |
//! | `Failed` | The command has failed. | When a message suggests that it was lost; a safe value also by timer |
//! | `Due` | The device has, or may have, another value. | After the backoff |
//! | `AwaitsReading` | The rule's decision is of unknown age. | When a live reading shows that it still holds |
//! | `Ended` | A person has taken over, or it must not be repeated. | A safe value that a person has ended, as `reassertion.rs` says |
//!
//! # Stored format
//!
//! JSON. Fields may be added but never renamed.

use serde::{Deserialize, Serialize};
use tidegate_input::command::lifecycle::is_within_step;
use tidegate_plugin::DeviceValue;

use crate::logic::firing::{DeliveryOptions, Effect, is_default};
use crate::logic::index::InstanceKey;
use crate::logic::input::{Report, TargetTraits};
use crate::logic::values::MINUTE_MS;
use crate::spec::{Action, Branch, Rule, Upkeep, convert};

pub(super) const MIN_BACKOFF_MS: i64 = 5_000;
const MAX_BACKOFF_MS: i64 = 30 * MINUTE_MS;
/// How long a restarted device may take to report its value. A later report is a manual change.
pub(super) const VERIFICATION_MS: i64 = 10 * MINUTE_MS;
/// If a device loses a corrected value within this time, that counts as a refusal.
pub(super) const STABLE_MS: i64 = 30_000;
/// How long a device may take to report that its timer has expired.
const EXPIRY_REPORT_MS: i64 = MINUTE_MS;
/// The number of corrections in a row that raises the alarm.
const REFUSALS_FOR_ALARM: u32 = 3;
/// A safe value that is unconfirmed for this long is a problem, even if its command has a longer timeout. It is less
/// than a minute, because the end of a backlog is only noticed after a pause.
const OVERDUE_MS: i64 = 55_000;

/// 5 seconds after the first of `count` attempts, and twice as long after each further one.
pub(super) fn backoff_ms(count: u32) -> i64 {
    MAX_BACKOFF_MS.min(MIN_BACKOFF_MS << count.saturating_sub(1).min(16))
}

/// How long a value stays desired. A safe value always does until it is settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::logic) enum Lifetime {
    /// As long as its command. A press of a button must not switch something on hours later.
    Command,
    /// Until its rule changes state.
    State,
    /// Until somebody asks for another value.
    UntilReplaced,
    /// Its rule has ended, or no longer has this target.
    Orphan,
}

impl Lifetime {
    /// `action` is missing for a delayed command whose rule has been edited.
    pub(in crate::logic) fn of(
        rule: &Rule,
        action: Option<&Action>,
        ends_sequence: bool,
        options: DeliveryOptions,
    ) -> Self {
        let has_state = rule.trigger.has_state() || rule.plugin.is_some();
        let is_declared_safe = action.map_or(options.is_safe && rule.declares_safety(), Action::is_declared_safe);
        if has_state && !ends_sequence {
            Self::State
        } else if options.upkeep != Upkeep::default() || is_declared_safe {
            Self::UntilReplaced
        } else {
            Self::Command
        }
    }
}

/// See the table in the module's header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Phase {
    Sent,
    Settled,
    Failed,
    Due,
    AwaitsReading,
    Ended,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::logic) struct DesiredValue {
    /// A `set` or a `publish`.
    pub(crate) command: Effect,
    pub(crate) owner: InstanceKey,
    pub(crate) branch: Branch,
    /// When it was due, which for a missed time is before it was sent.
    pub(super) requested_ms: i64,
    pub(super) lifetime: Lifetime,
    /// When its rule was removed or gave up the target. If `None`, an orphan's age counts from `requested_ms`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) orphaned_ms: Option<i64>,
    pub(super) phase: Phase,
    /// Whether the pending command is only in memory, so that a restart gives no result for it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) is_unstored: bool,
    /// Whether an alarm or a problem shows that the value could not be set.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) is_failing: bool,
    /// Whether a manual change has replaced the settled value. Its stored reading cannot show that, because it
    /// may be missing, or dated by another clock.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) is_manually_changed: bool,
    /// Whether a person's command has ended it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) is_taken_over: bool,
    /// Whether the device has not reported the value since a start that may have lost commits.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) is_unverified: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) traits: TargetTraits,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) former_lease: Option<FormerLease>,
    #[serde(skip)]
    pub(super) progress: Progress,
}

/// The lease of a command that was replaced or edited. The device's timer may still be running, because no report
/// confirms a cancellation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct FormerLease {
    /// The value that the timer reverts.
    value: DeviceValue,
    /// The lease's duration plus [`EXPIRY_REPORT_MS`].
    pub(super) duration_ms: i64,
    /// The latest time at which the device reports the expiry.
    pub(super) end_ms: i64,
}

/// What a restart forgets. Storing it would cost a write for each report and each refresh.
#[derive(Clone, Debug, Default)]
pub(super) struct Progress {
    /// Why the value is not set, if that is known.
    pub(super) reason: Option<String>,
    /// Since when the device reports another value, or has not confirmed the request.
    pub(super) differs_ms: Option<i64>,
    /// The device's last report of the target, unless it may have restarted since.
    pub(super) reported: Option<DeviceValue>,
    /// `None` makes a refresh or a renewal due.
    pub(super) sent_ms: Option<i64>,
    pub(super) resend_ms: Option<i64>,
    /// When the alarm that a user has cleared is raised again.
    pub(super) alarm_return_ms: Option<i64>,
    pub(super) is_refreshing: bool,
    /// Until then, a contrary report means that the device has lost the value.
    pub(super) verify_until_ms: Option<i64>,
    pub(super) heard_ms: Option<i64>,
    pub(super) is_offline: bool,
    pub(super) has_restarted_device: bool,
    /// Whether the device has come back while the command was pending, perhaps too late for it.
    pub(super) has_returned: bool,
    /// Whether the gateway or the device has restarted since a value was last settled. A report may then show a command
    /// or a change of which the gateway has lost track.
    pub(super) is_interrupted: bool,
    pub(super) failures: u32,
    pub(super) was_received: bool,
    /// Whether the failed request became a command, so that its result has said whether it is repeatable.
    pub(super) was_accepted: bool,
    pub(super) needs_read_back: bool,
    pub(super) corrections: u32,
    pub(super) corrected_ms: i64,
    /// Whether the device has reported the value since the last correction.
    pub(super) has_obeyed: bool,
}

impl DesiredValue {
    /// A value whose first command is about to be sent.
    pub(in crate::logic) fn new(
        command: Effect,
        owner: InstanceKey,
        branch: Branch,
        lifetime: Lifetime,
        due_ms: i64,
    ) -> Self {
        Self {
            command,
            owner,
            branch,
            requested_ms: due_ms,
            lifetime,
            orphaned_ms: None,
            phase: Phase::Sent,
            is_unstored: false,
            is_failing: false,
            is_manually_changed: false,
            is_taken_over: false,
            is_unverified: false,
            traits: TargetTraits::default(),
            former_lease: None,
            progress: Progress::default(),
        }
    }

    pub(in crate::logic) fn options(&self) -> DeliveryOptions {
        self.command.options()
    }

    /// For finding changes without encoding the value.
    pub(super) fn stored_part(&self) -> impl PartialEq + '_ {
        let Self {
            command,
            owner,
            branch,
            requested_ms,
            lifetime,
            orphaned_ms,
            phase,
            is_unstored,
            is_failing,
            is_manually_changed,
            is_taken_over,
            is_unverified,
            traits,
            former_lease,
            progress: _,
        } = self;
        let flags = [is_unstored, is_failing, is_manually_changed, is_taken_over, is_unverified];
        (command, owner, branch, requested_ms, lifetime, orphaned_ms, phase, flags, traits, former_lease)
    }

    pub(super) fn is_safe(&self) -> bool {
        self.options().is_safe
    }

    /// Whether the device has the value or is getting it, as far as the gateway knows.
    pub(in crate::logic) fn is_in_effect(&self) -> bool {
        !matches!(self.phase, Phase::AwaitsReading | Phase::Ended) && !self.is_manually_changed
    }

    pub(in crate::logic) fn is_pending(&self) -> bool {
        self.phase == Phase::Sent
    }

    pub(super) fn is_unsettled(&self) -> bool {
        !matches!(self.phase, Phase::Settled | Phase::Ended)
    }

    /// Whether the device has yet to confirm its command, or has never confirmed an "off" that cannot be repeated.
    pub(in crate::logic) fn is_unconfirmed(&self) -> bool {
        match self.phase {
            Phase::Sent | Phase::Failed | Phase::Due => true,
            Phase::Ended => self.is_failing && self.command.switches_off(),
            Phase::Settled | Phase::AwaitsReading => false,
        }
    }

    /// Whether the gateway still wants the device to have it.
    pub(super) fn is_wanted(&self) -> bool {
        self.is_held() || self.is_unsettled()
    }

    pub(super) fn differs_since_ms(&self) -> Option<i64> {
        self.progress.differs_ms.or(self.is_unsettled().then_some(self.requested_ms))
    }

    pub(super) fn has_problem(&self, now_ms: i64) -> bool {
        let is_overdue = self.differs_since_ms().is_some_and(|since_ms| now_ms - since_ms >= OVERDUE_MS);
        self.is_failing || (self.is_safe() && self.is_unsettled() && is_overdue)
    }

    /// Whether a safe state that needs power, such as a frost guard's, rests on a device that is offline.
    pub(super) fn is_safe_state_unreachable(&self) -> bool {
        self.progress.is_offline && self.is_safe() && self.is_held() && !self.command.switches_off()
    }

    /// The value with this name in a report, in the unit of the command.
    pub(super) fn reported_in(&self, report: &Report, name: &str) -> Option<DeviceValue> {
        convert(report.get(name)?, Some(report.unit_of(name)), self.command.unit())
    }

    /// Whether a report shows this value. A device rounds a number to its step.
    pub(in crate::logic) fn matches(&self, reported: &DeviceValue) -> bool {
        let Effect::Set { to, .. } = &self.command else { return false };
        is_within_step(to, reported, self.traits.step)
    }

    /// Whether a report of another value follows from what the gateway knows, and so is no manual change.
    pub(in crate::logic) fn explains_difference(&self, now_ms: i64) -> bool {
        let is_expected = match self.phase {
            Phase::Sent => self.progress.is_interrupted,
            Phase::Settled | Phase::Ended => false,
            Phase::Failed | Phase::Due | Phase::AwaitsReading => true,
        };
        is_expected || self.may_have_lost_value(now_ms)
    }

    /// Takes over what is known about the target from the value that this one replaces.
    pub(super) fn inherit_from(&mut self, previous: &Self, now_ms: i64) {
        self.former_lease = previous.remaining_lease(now_ms);
        self.traits = previous.traits.clone();
        let units = (previous.command.unit(), self.command.unit());
        // The step is in the unit of the request, so the command's result has to bring it again.
        self.traits.step.take_if(|_| units.0 != units.1);
        self.progress.reported = previous.progress.reported.as_ref().and_then(|value| convert(value, units.0, units.1));
        self.progress.heard_ms = previous.progress.heard_ms;
        self.progress.is_offline = previous.progress.is_offline;
        self.progress.is_interrupted = previous.progress.is_interrupted;
        // Asking again must not postpone the problem of an overdue value.
        if previous.is_unsettled() && self.command.has_same_value(&previous.command) {
            self.progress.differs_ms = previous.differs_since_ms();
        }
        if self.owner == previous.owner {
            self.is_failing = previous.is_failing;
            self.progress.alarm_return_ms = previous.progress.alarm_return_ms;
            self.progress.reason.clone_from(&previous.progress.reason);
        }
    }

    pub(super) fn mark_sent(&mut self, is_stored: bool, now_ms: i64) {
        self.phase = Phase::Sent;
        self.is_unstored = !is_stored;
        self.progress.sent_ms = Some(now_ms);
        self.progress.resend_ms = None;
        self.progress.is_refreshing = false;
        self.progress.has_restarted_device = false;
        self.progress.has_returned = false;
        self.is_manually_changed = false;
        self.is_taken_over = false;
        // Delivery alone can confirm a command, so a restarted device still has to show that it is safe.
        if !self.is_safe() || self.progress.reported.is_some() {
            self.end_verification();
        }
    }

    /// Whether a restart or the expiry of a former lease may have changed the value at the device.
    pub(super) fn may_have_lost_value(&self, now_ms: i64) -> bool {
        self.progress.verify_until_ms.max(self.unsafe_expiry_ms()).is_some_and(|until_ms| now_ms <= until_ms)
    }

    /// The end of a former lease whose expiry would take the device out of its safe state.
    pub(super) fn unsafe_expiry_ms(&self) -> Option<i64> {
        let lease = self.former_lease.as_ref()?;
        (self.is_safe() && !self.is_manually_changed && self.matches(&lease.value)).then_some(lease.end_ms)
    }

    /// The lease that the device's timer may still be running for, if this command is replaced now.
    pub(super) fn remaining_lease(&self, now_ms: i64) -> Option<FormerLease> {
        let Some(lease_ms) = self.options().upkeep.lease_ms else {
            return self.former_lease.clone().filter(|lease| now_ms <= lease.end_ms);
        };
        let duration_ms = lease_ms + EXPIRY_REPORT_MS;
        Some(FormerLease { value: self.command.value()?, duration_ms, end_ms: now_ms + duration_ms })
    }

    pub(super) fn end_verification(&mut self) {
        self.is_unverified = false;
        self.progress.verify_until_ms = None;
    }

    pub(super) fn settle(&mut self) {
        self.phase = Phase::Settled;
        self.is_unstored = false;
        self.is_manually_changed = false;
        self.progress.differs_ms = None;
        self.progress.resend_ms = None;
        self.progress.failures = 0;
        self.progress.has_restarted_device = false;
        self.progress.is_interrupted = false;
        self.is_failing &= self.is_refused();
    }

    pub(super) fn is_refused(&self) -> bool {
        self.progress.corrections >= REFUSALS_FOR_ALARM
    }

    pub(super) fn end(&mut self) {
        self.phase = Phase::Ended;
        self.is_unstored = false;
        self.progress.resend_ms = None;
        self.progress.corrections = 0;
        self.progress.failures = 0;
    }

    pub(super) fn make_due(&mut self, time_ms: i64) {
        self.phase = Phase::Due;
        self.progress.resend_ms = Some(time_ms);
    }

    /// The gateway no longer knows whether the device has the value.
    pub(super) fn distrust(&mut self, now_ms: i64) {
        match self.lifetime {
            _ if self.is_safe() => self.make_due(now_ms),
            Lifetime::UntilReplaced => self.make_due(now_ms),
            Lifetime::State => self.phase = Phase::AwaitsReading,
            Lifetime::Command | Lifetime::Orphan => self.end(),
        }
    }

    pub(super) fn after_sending(&self, delay_ms: i64) -> i64 {
        self.progress.sent_ms.map_or(i64::MIN, |sent_ms| sent_ms + delay_ms)
    }

    /// Whether a manual change overrides this value. With `refresh` it does not: the device is expected to revert.
    pub(super) fn has_given_way(&self) -> bool {
        self.is_manually_changed && self.options().upkeep.refresh_ms.is_none()
    }

    /// Whether a person has changed the target while its rule is still in the state that has set it.
    pub(super) fn is_changed_by_person(&self) -> bool {
        let has_returned = self.progress.reported.as_ref().is_some_and(|reported| self.matches(reported));
        let is_changed = match self.phase {
            Phase::Settled => self.has_given_way(),
            Phase::Ended => self.is_taken_over && !has_returned,
            _ => false,
        };
        is_changed && self.lifetime == Lifetime::State
    }

    /// Keeps all durations running as if the clock had not jumped. The request stays before the times of day that a
    /// jump skips, and before the delayed actions that a jump takes back with it, so that it supersedes neither.
    pub(super) fn shift(&mut self, jump_ms: i64, now_ms: i64) {
        let Progress {
            differs_ms, sent_ms, resend_ms, alarm_return_ms, verify_until_ms, heard_ms, corrected_ms, ..
        } = &mut self.progress;
        let optional =
            [differs_ms, sent_ms, resend_ms, alarm_return_ms, verify_until_ms, heard_ms].into_iter().flatten();
        let lease_end_ms = self.former_lease.as_mut().map(|lease| &mut lease.end_ms);
        for time_ms in optional.chain([corrected_ms]).chain(lease_end_ms) {
            *time_ms += jump_ms;
        }
        if self.is_orphan() {
            self.orphaned_ms = Some(self.orphaned_ms.unwrap_or(self.requested_ms) + jump_ms);
        }
        self.requested_ms = (self.requested_ms + jump_ms.min(0)).min(now_ms);
    }
}
