//! One instance of a rule, and its timers.
//!
//! A step handles everything that is due, so only times after the last step count as timers. Something that is due but
//! must wait, such as `for` after a restart, therefore cannot make the engine spin.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use bytes::Bytes;
use tidegate_plugin::DeviceValue;

use super::state::{DelayedAction, InstanceState, LastCommand, RetryState};
use super::values::{LatestValues, MINUTE_MS};
use crate::calendar::Calendar;
use crate::spec::{Branch, Name, Rule, Trigger, ValueRef};

/// Keeps a device that answers each command with an error from being flooded.
const RETRY_INTERVAL_MS: i64 = 5000;
/// The backoff of a failed "off" grows to this, and its jitter adds as much again.
const MAX_BACKOFF_MS: i64 = 30 * MINUTE_MS;
/// If the clock goes back by more than this, it was wrong, and times of day that have run may run again.
const MAX_CLOCK_CORRECTION_MS: i64 = 3 * 60 * MINUTE_MS;

/// A target of a rule with `manualOverride`.
#[derive(Debug)]
pub(super) struct WatchedTarget {
    pub(crate) target: ValueRef,
    pub(crate) reported: Option<DeviceValue>,
    /// The commands of all rules that the device has not confirmed yet, oldest first, with their deadlines.
    pub(crate) expected: Vec<(DeviceValue, i64)>,
}

#[derive(Debug)]
pub(super) struct Instance {
    /// The device that `*` stands for, or empty.
    pub(crate) name: Name,
    pub(crate) state: InstanceState,
    /// The encoded state that the caller has.
    pub(crate) saved: Bytes,
    pub(crate) is_dirty: bool,
    pub(crate) values: LatestValues,
    /// Whether the last update of the values was a live reading.
    pub(crate) is_live: bool,
    pub(crate) started_ms: i64,
    pub(crate) last_arrival_ms: i64,
    pub(crate) last_step_ms: Option<i64>,
    pub(crate) last_retry_ms: Option<i64>,
    /// When the "off" commands that have failed are repeated, if there are any.
    backoff_end_ms: i64,
    next_backoff_ms: i64,
    /// The instance's entry in the engine's timers.
    pub(crate) wake_ms: Option<i64>,
    /// The next time of `at` or `every`.
    pub(crate) occurrence_ms: Option<i64>,
    pub(crate) rate_window_end_ms: i64,
    pub(crate) rate_window_firings: u32,
    pub(crate) watched: Vec<WatchedTarget>,
    /// Why the condition or the plugin failed in its last evaluation.
    pub(crate) fault: Option<String>,
    /// The last time that something was dropped or held up, and why.
    pub(crate) incident: Option<(i64, String)>,
}

impl Instance {
    pub(super) fn new(rule: &Rule, name: Name, values: LatestValues, state: InstanceState, now_ms: i64) -> Self {
        let mut watched: Vec<WatchedTarget> = Vec::new();
        for target in rule.set_targets().filter(|_| rule.override_ms.is_some()) {
            let target = target.for_instance(&name);
            if watched.iter().all(|other| other.target != target) {
                watched.push(WatchedTarget { target, reported: None, expected: Vec::new() });
            }
        }
        Self {
            name,
            state,
            saved: Bytes::new(),
            is_dirty: false,
            values,
            is_live: rule.sources.is_empty(),
            started_ms: now_ms,
            last_arrival_ms: now_ms,
            last_step_ms: None,
            last_retry_ms: None,
            backoff_end_ms: now_ms + RETRY_INTERVAL_MS,
            next_backoff_ms: RETRY_INTERVAL_MS,
            wake_ms: None,
            occurrence_ms: None,
            rate_window_end_ms: now_ms,
            rate_window_firings: 0,
            watched,
            fault: None,
            incident: None,
        }
    }

    /// Keeps what is still valid of the state of another definition of the rule.
    pub(super) fn adapt_to_edit(&mut self, rule: &Rule) {
        let state = &mut self.state;
        state.reset_pending();
        state.scheduled_ms = None;
        if !rule.trigger.has_state() {
            state.is_active = false;
            state.since_ms = None;
        }
        if rule.plugin.is_none() {
            state.plugin_state.clear();
            state.plugin_wake_ms = None;
        }
        state.must_resume = state.since_ms.is_some();
        state.overridden_ms = rule.override_ms.and(state.overridden_ms);
        state.delayed.iter_mut().for_each(|delayed| delayed.action = None);
        state.totals.retain(|total| rule.sources.iter().any(|source| total.belongs_to(source)));
        state.last_commands.retain(|last| rule.sets(&self.name, &last.target));
    }

    /// Keeps all durations running as if the clock had not jumped.
    pub(super) fn shift(&mut self, jump_ms: i64) {
        let own =
            [&mut self.started_ms, &mut self.last_arrival_ms, &mut self.rate_window_end_ms, &mut self.backoff_end_ms];
        let expected = self.watched.iter_mut().flat_map(|watched| &mut watched.expected).map(|(_, until_ms)| until_ms);
        let others = self.last_retry_ms.iter_mut().chain(self.incident.iter_mut().map(|(time_ms, _)| time_ms));
        for time_ms in self.state.start_times().chain(own).chain(expected).chain(others) {
            *time_ms += jump_ms;
        }
        self.state.plugin_wake_ms = self.state.plugin_wake_ms.map(|wake_ms| wake_ms.saturating_add(jump_ms));
        self.values.shift(jump_ms);
    }

    /// Corrects times that are ahead of the clock, and plans the schedule. `calendar` is `None` if the clock is unset.
    pub(super) fn align_with_clock(&mut self, rule: &Rule, calendar: Option<&Calendar>, now_ms: i64) {
        let state = &mut self.state;
        state.start_times().for_each(|time_ms| *time_ms = now_ms.min(*time_ms));
        state.delayed.sort_by_key(DelayedAction::due_ms);
        if let Some(calendar) = calendar {
            for total in &mut state.totals {
                total.day_end_ms = total.day_end_ms.min(calendar.next_midnight(now_ms));
            }
        }
        let scheduled_ms = state.scheduled_ms.filter(|time_ms| *time_ms <= now_ms + MAX_CLOCK_CORRECTION_MS);
        match rule.trigger {
            Trigger::Schedule(_) if calendar.is_some() => state.scheduled_ms = scheduled_ms.or(Some(now_ms)),
            Trigger::Interval { .. } => state.scheduled_ms = Some(scheduled_ms.unwrap_or(now_ms).min(now_ms)),
            _ => {}
        }
        self.last_step_ms = None;
        self.plan_occurrence(rule, calendar);
    }

    pub(super) fn plan_occurrence(&mut self, rule: &Rule, calendar: Option<&Calendar>) {
        self.occurrence_ms = self.state.scheduled_ms.and_then(|handled_ms| match &rule.trigger {
            Trigger::Schedule(schedule) => schedule.next_after(calendar?, handled_ms),
            Trigger::Interval { every_ms } => Some(next_multiple(handled_ms, *every_ms)),
            _ => None,
        });
    }

    pub(super) fn override_end_ms(&self, rule: &Rule) -> Option<i64> {
        Some(self.state.overridden_ms? + rule.override_ms?)
    }

    pub(super) fn hold_end_ms(&self, rule: &Rule) -> Option<i64> {
        Some(self.state.true_since_ms? + rule.hold_ms?)
    }

    pub(super) fn cooldown_end_ms(&self, rule: &Rule) -> Option<i64> {
        Some(self.state.fired_ms? + rule.cooldown_ms?)
    }

    pub(super) fn repeat_ms(&self, rule: &Rule) -> Option<i64> {
        Some(self.state.repeated_ms? + rule.repeat_ms?)
    }

    pub(super) fn retry_ms(&self) -> Option<i64> {
        let is_wanted = self.state.last_commands.iter().any(|last| last.retry == RetryState::AwaitsRetry);
        is_wanted.then(|| self.last_retry_ms.map_or(self.started_ms, |last_ms| last_ms + RETRY_INTERVAL_MS))
    }

    pub(super) fn backoff_end_ms(&self) -> Option<i64> {
        self.state.last_commands.iter().any(LastCommand::awaits_backoff).then_some(self.backoff_end_ms)
    }

    /// Without jitter, the commands that a rate limit has refused together would be refused together again.
    pub(super) fn start_backoff(&mut self, rule: &Rule, now_ms: i64) {
        let mut hasher = DefaultHasher::new();
        (&rule.name, &self.name, now_ms).hash(&mut hasher);
        let jitter_ms = hasher.finish().cast_signed().rem_euclid(self.next_backoff_ms);
        self.backoff_end_ms = now_ms + self.next_backoff_ms + jitter_ms;
        self.next_backoff_ms = MAX_BACKOFF_MS.min(2 * self.next_backoff_ms);
    }

    pub(super) fn reset_backoff(&mut self) {
        self.next_backoff_ms = RETRY_INTERVAL_MS;
    }

    /// The end of the minimum time or cooldown that holds up a change of state.
    pub(super) fn blocked_until_ms(&self, rule: &Rule) -> Option<i64> {
        let after = |duration_ms: Option<i64>| Some(self.state.since_ms? + duration_ms?);
        if self.state.is_active {
            after(rule.min_on_ms)
        } else {
            after(rule.min_off_ms).max(self.cooldown_end_ms(rule))
        }
    }

    /// Until then, `onUnknown` waits for values that have never arrived.
    pub(super) fn grace_end_ms(&self, rule: &Rule) -> Option<i64> {
        let max_age_ms = rule.on_unknown.and(rule.sources.iter().filter_map(|source| source.max_age_ms).min())?;
        Some(self.started_ms + max_age_ms + 1)
    }

    pub(super) fn branch(&self) -> Branch {
        Branch::of(self.state.is_active)
    }

    /// The earliest timer, and its reason for users.
    pub(super) fn next_timer(&self, rule: &Rule) -> Option<(i64, &'static str)> {
        if let Some(end_ms) = self.override_end_ms(rule) {
            return Some((end_ms, "override"));
        }
        let mut next = None;
        let mut offer = |time_ms: Option<i64>, reason| {
            let time_ms = time_ms.filter(|_| time_ms > self.last_step_ms);
            if let Some(time_ms) = time_ms.filter(|time_ms| next.is_none_or(|(next_ms, _)| *time_ms < next_ms)) {
                next = Some((time_ms, reason));
            }
        };
        offer(self.state.delayed.first().map(DelayedAction::due_ms), "delay");
        offer(self.occurrence_ms, "schedule");
        offer(self.hold_end_ms(rule), "for");
        offer(self.repeat_ms(rule), "repeat");
        offer(self.retry_ms(), "retry");
        offer(self.backoff_end_ms(), "retry");
        offer(self.state.plugin_wake_ms, "plugin");
        if self.state.is_postponed {
            let blocked_ms = self.blocked_until_ms(rule).filter(|time_ms| Some(*time_ms) > self.last_step_ms);
            offer(blocked_ms.or(Some(self.rate_window_end_ms)), "postponed");
        }
        if matches!(rule.trigger, Trigger::Condition) || rule.plugin.is_some() {
            self.values.expiry_times(rule).for_each(|expiry_ms| offer(expiry_ms, "maxAge"));
        }
        match rule.trigger {
            Trigger::Silence { after_ms } if !self.state.is_active => {
                offer(Some(self.last_arrival_ms + after_ms), "silence");
            }
            Trigger::Condition => {
                offer(self.grace_end_ms(rule), "maxAge");
                self.state.totals.iter().for_each(|total| offer(Some(total.day_end_ms), "midnight"));
                if rule.reads_clock {
                    offer(Some(self.last_step_ms.map_or(self.started_ms, |ms| next_multiple(ms, MINUTE_MS))), "clock");
                }
            }
            _ => {}
        }
        next
    }
}

pub(super) fn next_multiple(time_ms: i64, interval_ms: i64) -> i64 {
    (time_ms.div_euclid(interval_ms) + 1) * interval_ms
}
