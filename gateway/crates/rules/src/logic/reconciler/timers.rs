//! The timers of a desired value: retries, refreshes and renewals, and the return and end of its alarm.

use super::desired_value::{DesiredValue, Phase, STABLE_MS, backoff_ms};
use crate::logic::firing::Effect;

/// A command for a value that has been sent before.
pub(super) enum Repetition {
    Retry(Effect),
    Refresh(Effect),
}

impl DesiredValue {
    fn refresh_ms(&self) -> Option<i64> {
        let upkeep = self.options().upkeep;
        let gives_way = self.has_given_way();
        let is_kept = self.phase == Phase::Settled && self.is_held() && !self.progress.is_refreshing && !gives_way;
        upkeep.interval_ms().filter(|_| is_kept).map(|interval_ms| self.after_sending(interval_ms))
    }

    /// When a device that has refused its value has kept it for long enough.
    fn recovery_ms(&self) -> Option<i64> {
        let is_recovering = self.phase == Phase::Settled && self.is_failing && self.progress.has_obeyed;
        is_recovering.then_some(self.progress.corrected_ms + STABLE_MS)
    }

    /// The next time for [`DesiredValue::on_timer`], and its reason for users.
    pub(super) fn next_timer(&self) -> Option<(i64, &'static str)> {
        let timers = [
            (self.progress.resend_ms, "retry"),
            (self.refresh_ms(), "refresh"),
            (self.recovery_ms(), "retry"),
            (self.progress.alarm_return_ms, "delay"),
            (self.unsafe_expiry_ms(), "retry"),
        ];
        timers.into_iter().filter_map(|(time_ms, reason)| Some((time_ms?, reason))).min()
    }

    /// Returns the command that is due, if any.
    pub(super) fn on_timer(&mut self, is_stored: bool, now_ms: i64) -> Option<Repetition> {
        let is_due = |time_ms: Option<i64>| time_ms.is_some_and(|time_ms| time_ms <= now_ms);
        if is_due(self.recovery_ms()) {
            self.is_failing = false;
            self.progress.corrections = 0;
        }
        if is_due(self.unsafe_expiry_ms()) {
            self.former_lease = None;
        }
        let mut command = self.command.clone();
        let has_reached_nobody = self.phase == Phase::Failed && !self.progress.was_received;
        // A driver may still write a value that it has never written, but a button is not pressed late.
        let may_be_first = has_reached_nobody && (self.is_safe() || self.progress.was_accepted);
        command.update_options(|options| options.must_be_repeatable = !may_be_first);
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
}
