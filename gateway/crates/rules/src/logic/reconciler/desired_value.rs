//! One desired value, and when it is sent again.
//!
//! | Phase | Meaning | Sent again |
//! |---|---|---|
//! | `Sent` | A command is pending. | No; its result decides. |
//! | `Settled` | The device has confirmed it. Another report is a manual change. | For `enforce`, `refresh` and `lease`, if a limit is disabled, and if the device has another value after a restart |
//! | `Failed` | The command has failed. | When a message suggests that it was lost; a safe value also by timer |
//! | `Due` | The device has, or may have, another value. | After the backoff |
//! | `AwaitsReading` | The rule's decision is of unknown age. | When a live reading shows that it still holds |
//! | `Ended` | A person has taken over, or it must not be repeated. | Never |
//!
//! # Stored format
//!
//! JSON. Fields may be added but never renamed.

use serde::{Deserialize, Serialize};
use tidegate_core::discrete::ONLINE;
use tidegate_plugin::DeviceValue;

use crate::logic::firing::{DeliveryOptions, Effect};
use crate::logic::index::InstanceKey;
use crate::logic::input::{CommandFailure, Freshness, Report, TargetTraits};
use crate::logic::state::is_default;
use crate::logic::values::MINUTE_MS;
use crate::spec::{Action, Branch, Rule, Upkeep, ValueRef, is_off};

const MIN_BACKOFF_MS: i64 = 5_000;
const MAX_BACKOFF_MS: i64 = 30 * MINUTE_MS;
/// A device that keeps restarting gets its safe value at least this often.
const MAX_SAFE_BACKOFF_MS: i64 = 45_000;
/// A device that disconnects this soon after a command was probably restarted by it.
const RESTART_WINDOW_MS: i64 = 10_000;
/// A message after this much silence means that the device is back.
const ABSENCE_MS: i64 = 30_000;
/// How long a restarted device may take to report its value. A later report is a manual change.
const VERIFICATION_MS: i64 = 10 * MINUTE_MS;
/// A device that loses a corrected value within this time refuses it.
const STABLE_MS: i64 = 30_000;
/// The number of corrections in a row that raises the alarm.
const REFUSALS_FOR_ALARM: u32 = 3;
/// A safe value that is unconfirmed for this long is a problem, even if its command has a longer timeout.
const OVERDUE_MS: i64 = MINUTE_MS;

/// 5 seconds after the first of `count` attempts, and twice as long after each further one.
fn backoff_ms(count: u32) -> i64 {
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
        if has_state && !ends_sequence {
            Self::State
        } else if options.upkeep != Upkeep::default() || action.is_some_and(Action::is_declared_safe) {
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
    pub(super) phase: Phase,
    /// Whether the pending command is only in memory, so that a restart gives no result for it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) is_unstored: bool,
    /// Whether users are told that the value could not be set.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) is_failing: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) traits: TargetTraits,
    #[serde(skip)]
    pub(super) progress: Progress,
}

/// What a restart forgets. Storing it would cost a write for each report and each refresh.
#[derive(Clone, Debug, Default)]
pub(super) struct Progress {
    /// Why the value is not set, if that is known.
    pub(super) reason: Option<String>,
    /// Since when the device reports another value.
    differs_ms: Option<i64>,
    /// `None` makes a refresh or a renewal due.
    sent_ms: Option<i64>,
    resend_ms: Option<i64>,
    is_refreshing: bool,
    /// Until then, a contrary report means that the device has lost the value.
    verify_until_ms: Option<i64>,
    heard_ms: Option<i64>,
    is_offline: bool,
    has_restarted_device: bool,
    failures: u32,
    was_received: bool,
    needs_read_back: bool,
    corrections: u32,
    corrected_ms: i64,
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
            phase: Phase::Sent,
            is_unstored: false,
            is_failing: false,
            traits: TargetTraits::default(),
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
            phase,
            is_unstored,
            is_failing,
            traits,
            progress: _,
        } = self;
        (command, owner, branch, requested_ms, lifetime, phase, is_unstored, is_failing, traits)
    }

    fn is_safe(&self) -> bool {
        self.options().is_safe
    }

    /// Whether it stays desired once it is settled.
    pub(super) fn is_held(&self) -> bool {
        matches!(self.lifetime, Lifetime::State | Lifetime::UntilReplaced) && self.phase != Phase::Ended
    }

    pub(super) fn is_unsettled(&self) -> bool {
        !matches!(self.phase, Phase::Settled | Phase::Ended)
    }

    /// Whether the gateway still wants the device to have it.
    pub(super) fn is_wanted(&self) -> bool {
        self.is_held() || self.is_unsettled()
    }

    fn is_manually_changed(&self) -> bool {
        self.phase == Phase::Settled && self.progress.differs_ms.is_some()
    }

    pub(super) fn differs_since_ms(&self) -> Option<i64> {
        self.progress.differs_ms.or(self.is_unsettled().then_some(self.requested_ms))
    }

    pub(super) fn has_problem(&self, now_ms: i64) -> bool {
        let is_overdue = self.differs_since_ms().is_some_and(|since_ms| now_ms - since_ms >= OVERDUE_MS);
        self.is_failing || (self.is_safe() && self.is_unsettled() && is_overdue)
    }

    /// Whether a report shows this value. A device rounds a number to its step.
    pub(in crate::logic) fn matches(&self, reported: &DeviceValue) -> bool {
        let Effect::Set { to, .. } = &self.command else { return false };
        let distance = to.as_number().zip(reported.as_number()).map(|(to, reported)| (to - reported).abs());
        to.matches(reported) || distance.zip(self.traits.step).is_some_and(|(distance, step)| distance <= step * 0.501)
    }

    /// Whether a report of another value follows from what the gateway knows, and so is no manual change.
    pub(in crate::logic) fn explains_difference(&self) -> bool {
        !matches!(self.phase, Phase::Sent | Phase::Settled | Phase::Ended) || self.progress.verify_until_ms.is_some()
    }

    /// Takes over what is known about the target from the value that this one replaces.
    pub(super) fn succeed(&mut self, previous: &Self) {
        self.traits = previous.traits.clone();
        self.progress.heard_ms = previous.progress.heard_ms;
        self.progress.is_offline = previous.progress.is_offline;
        if self.owner == previous.owner {
            self.is_failing = previous.is_failing;
            self.progress.reason.clone_from(&previous.progress.reason);
        }
    }

    pub(super) fn mark_sent(&mut self, is_stored: bool, now_ms: i64) {
        self.phase = Phase::Sent;
        self.is_unstored = !is_stored;
        self.progress.sent_ms = Some(now_ms);
        self.progress.resend_ms = None;
        self.progress.is_refreshing = false;
        self.progress.verify_until_ms = None;
        self.progress.has_restarted_device = false;
    }

    fn settle(&mut self) {
        self.phase = Phase::Settled;
        self.is_unstored = false;
        self.progress.differs_ms = None;
        self.progress.resend_ms = None;
        self.progress.failures = 0;
        self.is_failing &= self.is_refused();
    }

    fn is_refused(&self) -> bool {
        self.progress.corrections >= REFUSALS_FOR_ALARM
    }

    pub(super) fn end(&mut self) {
        self.phase = Phase::Ended;
        self.is_unstored = false;
        self.progress.resend_ms = None;
        self.progress.corrections = 0;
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

    /// The state of its rule has ended.
    pub(super) fn release(&mut self) {
        self.lifetime = Lifetime::Command;
        if !self.is_safe() && !matches!(self.phase, Phase::Sent | Phase::Settled) {
            self.end();
        }
    }

    pub(super) fn make_orphan(&mut self, now_ms: i64) {
        self.lifetime = Lifetime::Orphan;
        self.progress.failures = 0;
        if self.phase != Phase::Sent {
            self.make_due(now_ms);
        }
    }

    /// Continues from the stored part.
    pub(super) fn resume(&mut self, now_ms: i64) {
        match self.phase {
            Phase::Sent if self.is_unstored => self.distrust(now_ms),
            Phase::Due => self.distrust(now_ms),
            Phase::Failed => self.plan_retry(now_ms),
            _ => {}
        }
    }

    /// Call this after a start, once the stored reports have shown which values were changed by hand.
    pub(super) fn review(&mut self, doubt: Doubt, now_ms: i64) {
        if self.phase != Phase::Settled || self.is_manually_changed() {
            return;
        }
        let may_have_expired = self.is_held() && self.options().upkeep.lease_ms.is_some();
        if may_have_expired || (doubt == Doubt::AnyValue && (self.is_held() || self.is_safe())) {
            self.distrust(now_ms);
        } else if doubt == Doubt::SafeValues && self.is_safe() {
            self.progress.verify_until_ms = Some(now_ms + VERIFICATION_MS);
        }
    }

    pub(super) fn on_confirmed(&mut self, is_repeatable: bool) {
        self.progress.is_refreshing = false;
        if matches!(self.phase, Phase::Sent | Phase::Failed) {
            self.settle();
        }
        if !is_repeatable {
            self.end();
        }
    }

    /// A person has changed the value at the device while its command was pending.
    pub(super) fn on_overridden(&mut self, now_ms: i64) {
        self.progress.is_refreshing = false;
        if self.phase == Phase::Sent {
            self.settle();
            self.on_contrary_report(false, now_ms);
        }
    }

    pub(super) fn on_failed(&mut self, failure: &CommandFailure, now_ms: i64) {
        self.is_failing = true;
        self.progress.reason = Some(failure.reason.clone());
        self.progress.is_refreshing = false;
        // A restart switch never reports "on", and repeating it would restart the device again and again.
        let has_acted = failure.was_received && self.progress.has_restarted_device;
        let is_worth_repeating = self.is_safe() || (self.is_held() && !has_acted);
        if !failure.is_repeatable || !is_worth_repeating {
            return self.end();
        }
        self.phase = Phase::Failed;
        self.is_unstored = false;
        self.progress.failures += 1;
        self.progress.was_received = failure.was_received;
        // No rule watches an orphan's device, so no report would come.
        self.progress.needs_read_back = failure.needs_read_back && self.lifetime != Lifetime::Orphan;
        self.plan_retry(now_ms);
    }

    /// A device that is online may send nothing for hours, so a value that must not lapse does not wait for it.
    fn plan_retry(&mut self, now_ms: i64) {
        let must_not_lapse = self.is_safe() || self.options().upkeep.interval_ms().is_some();
        let retry_ms = self.after_sending(backoff_ms(self.progress.failures)).max(now_ms + MIN_BACKOFF_MS);
        self.progress.resend_ms = (must_not_lapse && !self.progress.needs_read_back).then_some(retry_ms);
    }

    fn after_sending(&self, delay_ms: i64) -> i64 {
        self.progress.sent_ms.map_or(i64::MIN, |sent_ms| sent_ms + delay_ms)
    }

    /// A user or an uplink has asked for `value`.
    pub(super) fn on_manual_set(&mut self, value: &DeviceValue, now_ms: i64) {
        self.progress.is_refreshing = false;
        let is_same = self.matches(value);
        if is_same && self.phase == Phase::Sent && (self.is_safe() || self.is_held()) {
            // That command replaces the rule's, and the rule does not learn its result.
            self.phase = Phase::Failed;
            self.progress.was_received = true;
            self.plan_retry(now_ms);
        } else if is_same {
            // That command has no lease, and may have stopped the device's timer.
            self.progress.sent_ms = self.progress.sent_ms.filter(|_| self.options().upkeep.lease_ms.is_none());
        } else if self.is_held() && self.options().upkeep.enforces {
            self.make_due(now_ms + MIN_BACKOFF_MS);
        } else {
            self.end();
            self.is_failing = false;
        }
    }

    pub(super) fn on_report(&mut self, target: &ValueRef, report: &Report, now_ms: i64) {
        let is_disabled = self.traits.enabled_by.as_ref().and_then(|name| report.get(name)).is_some_and(is_off);
        let is_reached = report.get(&target.value).map(|value| self.matches(value));
        let is_reached = if is_disabled { Some(false) } else { is_reached };
        match report.origin {
            Freshness::Stored if is_reached == Some(false) && !is_disabled && report.time_ms > self.requested_ms => {
                self.progress.differs_ms.get_or_insert(report.time_ms);
            }
            Freshness::Stored => {}
            // A replay can be of any age, so it never counts as a manual change.
            Freshness::Retained => match (self.phase, is_reached) {
                (Phase::AwaitsReading, Some(true)) => self.settle(),
                (Phase::Settled, Some(false)) if self.must_correct(false, now_ms) => self.correct(now_ms),
                _ => {}
            },
            Freshness::Live | Freshness::Late => {
                let has_reconnected = self.track_connection(report, is_reached.is_some(), now_ms);
                match is_reached {
                    Some(true) => self.on_matching_report(report.is_current()),
                    Some(false) => self.on_contrary_report(is_disabled, now_ms),
                    None => {}
                }
                if report.is_current() && !self.progress.is_offline {
                    self.retry_if_lost(has_reconnected, is_reached.is_some(), now_ms);
                    self.progress.heard_ms = Some(now_ms);
                }
            }
        }
    }

    /// Returns whether the device has connected or disconnected, and so may have restarted.
    fn track_connection(&mut self, report: &Report, has_value: bool, now_ms: i64) -> bool {
        let is_online = report.get(ONLINE).map(|value| !is_off(value));
        let was_offline = std::mem::replace(&mut self.progress.is_offline, is_online == Some(false));
        // A poll says "online" with each reading.
        let has_changed = was_offline || is_online == Some(false) || (is_online.is_some() && !has_value);
        if !has_changed {
            return false;
        }
        if self.phase == Phase::Sent && !was_offline && now_ms < self.after_sending(RESTART_WINDOW_MS) {
            self.progress.has_restarted_device = true;
        }
        let is_checked = self.is_held() || self.progress.verify_until_ms.is_some();
        if self.phase == Phase::Settled && is_checked && !self.is_manually_changed() {
            self.progress.verify_until_ms = Some(now_ms + VERIFICATION_MS);
            if !self.progress.is_offline {
                self.progress.sent_ms = None;
            }
        }
        true
    }

    fn on_matching_report(&mut self, is_current: bool) {
        self.progress.differs_ms = None;
        if is_current {
            self.progress.verify_until_ms = None;
            match self.phase {
                Phase::Ended => self.is_failing = false,
                // An orphan is forgotten once it is settled, so only the result of its command counts.
                Phase::Sent if self.lifetime == Lifetime::Orphan => {}
                _ => self.settle(),
            }
        }
    }

    fn on_contrary_report(&mut self, is_disabled: bool, now_ms: i64) {
        self.progress.differs_ms.get_or_insert(now_ms);
        if self.phase == Phase::Settled && self.must_correct(is_disabled, now_ms) {
            self.correct(now_ms);
        }
        self.progress.verify_until_ms = None;
    }

    fn must_correct(&self, is_disabled: bool, now_ms: i64) -> bool {
        let is_lost = self.progress.verify_until_ms.is_some_and(|until_ms| now_ms <= until_ms);
        is_lost || (self.is_held() && (is_disabled || self.options().upkeep.enforces))
    }

    /// Plans a command for a value that the device has had. The backoff keeps a relay from chattering.
    fn correct(&mut self, now_ms: i64) {
        if now_ms - self.progress.corrected_ms >= STABLE_MS {
            self.progress.corrections = 0;
        }
        let mut delay_ms = if self.progress.corrections == 0 { 0 } else { backoff_ms(self.progress.corrections) };
        if self.is_safe() && self.progress.verify_until_ms.is_some() {
            delay_ms = delay_ms.min(MAX_SAFE_BACKOFF_MS);
        }
        self.progress.corrected_ms = now_ms.max(self.progress.corrected_ms + delay_ms);
        self.progress.corrections += 1;
        self.progress.differs_ms.get_or_insert(now_ms);
        self.make_due(self.progress.corrected_ms);
        if self.is_refused() {
            self.is_failing = true;
            self.progress.reason = Some("the device keeps returning to another value".to_owned());
        }
    }

    /// Plans a retry if this message of the device is a reason to think that the failed command was lost.
    fn retry_if_lost(&mut self, has_reconnected: bool, has_value: bool, now_ms: i64) {
        if self.phase != Phase::Failed {
            return;
        }
        let Progress { was_received, needs_read_back, failures, heard_ms, .. } = self.progress;
        let was_silent = heard_ms.is_none_or(|heard_ms| now_ms - heard_ms >= ABSENCE_MS);
        let is_back = has_reconnected || (was_silent && !needs_read_back);
        let is_urgent = is_back && (self.is_safe() || !was_received);
        let has_reason = has_value || (!needs_read_back && (has_reconnected || is_urgent || !was_received));
        if has_reason {
            let retry_ms =
                self.after_sending(if is_urgent { MIN_BACKOFF_MS } else { backoff_ms(failures) }).max(now_ms);
            self.progress.resend_ms = Some(self.progress.resend_ms.map_or(retry_ms, |planned| planned.min(retry_ms)));
        }
    }

    fn refresh_ms(&self) -> Option<i64> {
        let upkeep = self.options().upkeep;
        // With `refresh`, another value is what the rule expects of the equipment. A lease gives way to a person.
        let gives_way = upkeep.lease_ms.is_some() && self.is_manually_changed();
        let is_kept = self.phase == Phase::Settled && self.is_held() && !self.progress.is_refreshing && !gives_way;
        upkeep.interval_ms().filter(|_| is_kept).map(|interval_ms| self.after_sending(interval_ms))
    }

    /// When a device that has refused its value has kept it for long enough.
    fn recovery_ms(&self) -> Option<i64> {
        (self.phase == Phase::Settled && self.is_failing).then_some(self.progress.corrected_ms + STABLE_MS)
    }

    /// The next time for [`DesiredValue::on_timer`], and its reason for users.
    pub(super) fn next_timer(&self) -> Option<(i64, &'static str)> {
        let timers =
            [(self.progress.resend_ms, "retry"), (self.refresh_ms(), "refresh"), (self.recovery_ms(), "retry")];
        timers.into_iter().filter_map(|(time_ms, reason)| Some((time_ms?, reason))).min()
    }

    /// Returns the command that is due, if any.
    pub(super) fn on_timer(&mut self, is_stored: bool, now_ms: i64) -> Option<Repetition> {
        let is_due = |time_ms: Option<i64>| time_ms.is_some_and(|time_ms| time_ms <= now_ms);
        if is_due(self.recovery_ms()) {
            self.is_failing = false;
            self.progress.corrections = 0;
        }
        let mut command = self.command.clone();
        let has_reached_nobody = self.phase == Phase::Failed && !self.progress.was_received;
        command.update_options(|options| options.must_be_repeatable = !has_reached_nobody);
        if is_due(self.progress.resend_ms) {
            if has_reached_nobody && self.is_safe() {
                // The command stays pending through the backoff, so that a device that returns silently gets it.
                command.extend_timeout(backoff_ms(self.progress.failures + 1));
            }
            self.mark_sent(is_stored, now_ms);
            return Some(Repetition::Retry(command));
        }
        if is_due(self.refresh_ms()) {
            self.progress.sent_ms = Some(now_ms);
            self.progress.is_refreshing = true;
            return Some(Repetition::Refresh(command));
        }
        None
    }

    /// Keeps all durations running as if the clock had not jumped. The time of the request is a time of day.
    pub(super) fn shift(&mut self, jump_ms: i64, now_ms: i64) {
        let Progress { differs_ms, sent_ms, resend_ms, verify_until_ms, heard_ms, corrected_ms, .. } =
            &mut self.progress;
        let optional = [differs_ms, sent_ms, resend_ms, verify_until_ms, heard_ms].into_iter().flatten();
        for time_ms in optional.chain([corrected_ms]) {
            *time_ms += jump_ms;
        }
        self.requested_ms = self.requested_ms.min(now_ms);
    }
}

/// A command for a value that has been sent before.
pub(super) enum Repetition {
    Retry(Effect),
    Refresh(Effect),
}

/// Which settled values a start calls into question.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Doubt {
    None,
    /// The last commits may be missing, so safe values are compared with the next reports.
    SafeValues,
    /// The database is a copy, and anything may have been sent since it was made.
    AnyValue,
}
