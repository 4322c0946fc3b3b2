//! What a device's messages say about a desired value: reached, changed by hand, lost in a restart, or refused.

use tidegate_core::discrete::ONLINE;
use tidegate_plugin::DeviceValue;

use super::desired_value::{
    DesiredValue, Lifetime, MIN_BACKOFF_MS, Phase, Progress, STABLE_MS, VERIFICATION_MS, backoff_ms,
};
use crate::logic::input::{Freshness, Report};
use crate::spec::{ValueRef, is_off};

/// A device that keeps restarting gets its safe value at least this often.
const MAX_SAFE_BACKOFF_MS: i64 = 45_000;
/// A device that disconnects this soon after a command was probably restarted by it.
const RESTART_WINDOW_MS: i64 = 10_000;
/// A message after this much silence means that the device is back.
const ABSENCE_MS: i64 = 30_000;

impl DesiredValue {
    pub(super) fn on_report(&mut self, target: &ValueRef, report: &Report, now_ms: i64) {
        let is_disabled = self.traits.enabled_by.as_ref().and_then(|name| report.get(name)).is_some_and(is_off);
        let reported = self.reported_in(report, &target.value);
        let is_reached = reported.as_ref().map(|value| self.matches(value));
        let is_reached = if is_disabled { Some(false) } else { is_reached };
        match report.origin {
            Freshness::Stored if self.is_manually_changed || (self.is_taken_over && is_reached == Some(false)) => {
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
                if let Some(value) = &reported {
                    self.note_reported(value, now_ms);
                }
                match is_reached {
                    Some(true) => self.on_matching_report(report.is_current(), now_ms),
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

    /// A device that reports only changes does not confirm a value that it has. If it leaves that value later, the
    /// command was not lost, and a retry would undo a person's change.
    fn note_reported(&mut self, value: &DeviceValue, now_ms: i64) {
        let previous = self.progress.reported.replace(value.clone());
        let had_value = previous.as_ref().is_some_and(|previous| self.matches(previous));
        let may_have_had_value = had_value || (previous.is_none() && self.is_safe());
        let has_expired = self.options().upkeep.lease_ms.is_some_and(|lease_ms| now_ms >= self.after_sending(lease_ms));
        if !may_have_had_value || !matches!(self.phase, Phase::Sent | Phase::Failed) {
            return;
        }
        // No report has shown that the device refused the earlier commands, so it needs no backoff.
        self.progress.failures = 0;
        if !self.is_safe() && !has_expired {
            self.settle();
        }
    }

    /// Returns whether the device has connected or disconnected, and so may have restarted.
    fn track_connection(&mut self, report: &Report, has_value: bool, now_ms: i64) -> bool {
        let is_online = report.get(ONLINE).map(|value| !is_off(value));
        let was_offline = std::mem::replace(&mut self.progress.is_offline, is_online == Some(false));
        // A poll says "online" with each reading, so only its first one after a crash is a return, however late.
        let is_first_since_crash = self.is_unverified && self.progress.heard_ms.is_none();
        let has_returned = is_online.is_some() && (!has_value || is_first_since_crash);
        let has_changed = was_offline || is_online == Some(false) || has_returned;
        if !has_changed {
            return false;
        }
        self.progress.is_interrupted |= self.is_unsettled();
        // A device can get a command before it says that it is online.
        let is_unproven = self.progress.reported.take().is_none() && self.progress.sent_ms.is_some() && !was_offline;
        if self.phase == Phase::Sent && !was_offline && now_ms < self.after_sending(RESTART_WINDOW_MS) {
            self.progress.has_restarted_device = true;
        }
        let is_checked = self.is_held() || self.progress.verify_until_ms.is_some() || (self.is_safe() && is_unproven);
        if self.phase == Phase::Settled && is_checked && !self.is_manually_changed {
            self.progress.verify_until_ms = Some(now_ms + VERIFICATION_MS);
            if !self.progress.is_offline {
                self.progress.sent_ms = None;
            }
        } else if self.is_safe() && self.is_unsettled() {
            self.progress.verify_until_ms = Some(now_ms + VERIFICATION_MS);
        }
        true
    }

    fn on_matching_report(&mut self, is_current: bool, now_ms: i64) {
        self.progress.differs_ms = None;
        self.is_manually_changed = false;
        if is_current {
            self.progress.has_obeyed = true;
            // A correction that is still planned is dropped, so the value holds from now on.
            self.progress.corrected_ms = self.progress.corrected_ms.min(now_ms);
            self.end_verification();
            match self.phase {
                Phase::Ended => self.is_failing = false,
                // An orphan is forgotten once it is settled, so only the result of its command counts.
                Phase::Sent if self.lifetime == Lifetime::Orphan => {}
                _ => self.settle(),
            }
        }
    }

    pub(super) fn on_contrary_report(&mut self, is_disabled: bool, now_ms: i64) {
        self.progress.differs_ms.get_or_insert(now_ms);
        if self.phase == Phase::Settled && self.must_correct(is_disabled, now_ms) {
            self.correct(now_ms);
        }
        self.is_manually_changed = self.phase == Phase::Settled;
        self.end_verification();
    }

    fn must_correct(&self, is_disabled: bool, now_ms: i64) -> bool {
        self.may_have_lost_value(now_ms) || (self.is_held() && (is_disabled || self.options().upkeep.enforces))
    }

    /// Plans a command for a value that the device has had. The backoff keeps a relay from chattering.
    fn correct(&mut self, now_ms: i64) {
        let has_obeyed = std::mem::take(&mut self.progress.has_obeyed);
        if has_obeyed && now_ms - self.progress.corrected_ms >= STABLE_MS {
            self.progress.corrections = 0;
        }
        let mut delay_ms = if self.progress.corrections == 0 { 0 } else { backoff_ms(self.progress.corrections) };
        if self.is_safe() && self.progress.verify_until_ms.or(self.unsafe_expiry_ms()).is_some() {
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
        self.progress.has_returned |= has_reconnected;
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
}
