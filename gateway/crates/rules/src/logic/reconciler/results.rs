//! What the result of a desired value's command means for it, and what a person's command does.

use tidegate_plugin::DeviceValue;

use super::desired_value::{DesiredValue, Lifetime, MIN_BACKOFF_MS, Phase, backoff_ms};
use crate::logic::input::CommandFailure;
use crate::spec::Upkeep;

impl DesiredValue {
    pub(super) fn on_confirmed(&mut self, is_repeatable: bool) {
        self.progress.is_refreshing = false;
        if matches!(self.phase, Phase::Sent | Phase::Failed) {
            self.settle();
        }
        if !is_repeatable {
            self.end_for_good();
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

    pub(super) fn on_failed(&mut self, failure: &CommandFailure, was_accepted: bool, now_ms: i64) {
        self.progress.is_refreshing = false;
        if self.has_given_way() && !self.is_safe() {
            return;
        }
        self.is_failing = true;
        self.progress.reason = Some(failure.reason.clone());
        // A restart switch never reports "on", and repeating it would restart the device again and again.
        let may_be_action = !failure.needs_read_back && self.options().upkeep == Upkeep::default();
        let has_acted = may_be_action && failure.was_received && self.progress.has_restarted_device;
        let is_worth_repeating = self.is_safe() || (self.is_held() && !has_acted);
        if !failure.is_repeatable {
            return self.end_for_good();
        }
        if !is_worth_repeating {
            return self.end();
        }
        // The backoff protects the device, so the attempts during its absence do not count.
        if failure.was_received && !self.progress.was_received {
            self.progress.failures = 0;
        }
        self.phase = Phase::Failed;
        self.is_unstored = false;
        self.progress.failures += 1;
        self.progress.was_received = failure.was_received;
        self.progress.was_accepted = was_accepted;
        // No rule watches an orphan's device, so no report would come.
        self.progress.needs_read_back = failure.needs_read_back && self.lifetime != Lifetime::Orphan;
        self.plan_retry(now_ms);
    }

    /// The readings that would have ended the rule's state may wait at the site, so the device's return is no reason
    /// to send the value again.
    pub(super) fn on_link_lost(&mut self, failure: &CommandFailure, now_ms: i64) {
        self.on_failed(failure, true, now_ms);
        let rests_on_readings = self.lifetime == Lifetime::State && !self.is_safe();
        if self.phase == Phase::Failed && rests_on_readings && !failure.needs_read_back {
            self.phase = Phase::AwaitsReading;
            self.progress.resend_ms = None;
        }
    }

    /// A device that is online may send nothing for hours, so a value that must not lapse does not wait for it.
    pub(super) fn plan_retry(&mut self, now_ms: i64) {
        let must_not_lapse = self.is_safe() || self.options().upkeep.interval_ms().is_some();
        let is_urgent = self.is_safe() && self.progress.has_returned;
        let delay_ms = if is_urgent { MIN_BACKOFF_MS } else { backoff_ms(self.progress.failures) };
        let retry_ms = self.after_sending(delay_ms).max(now_ms + MIN_BACKOFF_MS);
        self.progress.resend_ms = (must_not_lapse && !self.progress.needs_read_back).then_some(retry_ms);
    }

    /// An at-most-once command cannot be a safe state, even if the gateway guessed that it is safe.
    fn end_for_good(&mut self) {
        self.command.update_options(|options| options.is_safe = false);
        self.end();
    }

    /// A user or an uplink has asked for `value`.
    pub(super) fn on_manual_set(&mut self, value: &DeviceValue, now_ms: i64) {
        self.progress.is_refreshing = false;
        let is_same = self.matches(value);
        let is_pending = self.phase == Phase::Sent && (self.is_safe() || self.is_held());
        let awaits_renewal = self.phase == Phase::Failed && self.options().upkeep.lease_ms.is_some();
        if is_same && (is_pending || awaits_renewal) {
            // That command replaces the rule's or stops the device's timer, and the rule does not learn its result.
            self.phase = Phase::Failed;
            self.progress.was_received = true;
            self.progress.failures = 0;
            self.plan_retry(now_ms);
        } else if is_same {
            // That command has no lease, and may have stopped the device's timer.
            self.progress.sent_ms = self.progress.sent_ms.filter(|_| self.options().upkeep.lease_ms.is_none());
        } else if self.is_held() && self.options().upkeep.enforces {
            self.make_due(now_ms + MIN_BACKOFF_MS);
        } else {
            self.is_taken_over |= self.is_held();
            self.end();
            self.is_failing = false;
        }
    }
}
