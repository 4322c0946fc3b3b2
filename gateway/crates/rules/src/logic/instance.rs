//! One instance of a rule, and its timers.
//!
//! A step handles everything that is due, so only times after the last step count as timers. Something that is due but
//! must wait, such as `for` after a restart, therefore cannot make the engine spin.

use bytes::Bytes;
use tidegate_core::current_values::cadence::MIN_SILENCE_MS;
use tidegate_core::site::Calendar;
use tidegate_plugin::DeviceValue;

use super::firing::Firing;
use super::input::WrongClock;
use super::state::{DelayedAction, InstanceState, Urgency};
use super::values::{LatestValues, MINUTE_MS};
use crate::spec::{Branch, Name, Rule, Trigger, ValueRef};

/// A backlog has ended if none of its messages has arrived for this long.
pub(super) const BACKLOG_GAP_MS: i64 = 2_000;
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
    /// While steps of the instance wait in the queue of a slow rule, the time of the last one.
    pub(crate) postponed_ms: Option<i64>,
    pub(crate) backlog_end_ms: i64,
    /// The instance's entry in the engine's timers.
    pub(crate) wake_ms: Option<i64>,
    /// The next time of `at` or `every`.
    pub(crate) occurrence_ms: Option<i64>,
    /// After a restore, or an error of the clock, the times up to this one may have run already.
    pub(crate) restored_ms: Option<i64>,
    /// Up to when the times had run before the clock went far back. It matters if that jump is undone.
    scheduled_before_jump_ms: Option<i64>,
    pub(crate) rate_window_end_ms: i64,
    pub(crate) rate_window_firings: u32,
    /// When a user last ran the rule.
    pub(crate) run_ms: Option<i64>,
    pub(crate) watched: Vec<WatchedTarget>,
    /// How urgent the safe state was at the last evaluation.
    pub(crate) urgency: Option<Urgency>,
    /// Set while the rule acts on a device's readings although their times are wrong.
    pub(crate) wrong_clock: Option<WrongClock>,
    /// Why the condition or the plugin failed in its last evaluation.
    pub(crate) fault: Option<String>,
    /// The last time that something was dropped or held up, and why.
    pub(crate) incident: Option<(i64, String)>,
}

/// A copy of an instance that goes through its skipped readings. See `skipped_readings.rs`.
pub(super) struct Review {
    pub(super) instance: Instance,
    /// Its state before those readings.
    pub(super) was_active: bool,
    pub(super) since_ms: Option<i64>,
    /// Its firings since it has left that state.
    pub(super) unreported: Vec<Firing>,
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
            postponed_ms: None,
            backlog_end_ms: now_ms + BACKLOG_GAP_MS,
            wake_ms: None,
            occurrence_ms: None,
            restored_ms: None,
            scheduled_before_jump_ms: None,
            rate_window_end_ms: now_ms,
            rate_window_firings: 0,
            run_ms: None,
            watched,
            urgency: None,
            wrong_clock: None,
            fault: None,
            incident: None,
        }
    }

    /// Keeps what is still valid of the state of another definition of the rule.
    pub(super) fn adapt_to_edit(&mut self, rule: &Rule) {
        let state = &mut self.state;
        // A change that has begun is not forgotten, because a sensor that reports only changes would not renew it.
        state.true_since_ms = rule.hold_ms.and(state.true_since_ms).map(|_| self.started_ms);
        state.true_count = 0;
        state.scheduled_ms = None;
        if !rule.trigger.has_state() {
            state.reset_pending();
            state.has_withheld_actions = false;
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
    }

    /// Keeps all durations running as if the clock had not jumped.
    pub(super) fn shift(&mut self, jump_ms: i64) {
        let own =
            [&mut self.started_ms, &mut self.last_arrival_ms, &mut self.rate_window_end_ms, &mut self.backlog_end_ms];
        let expected = self.watched.iter_mut().flat_map(|watched| &mut watched.expected).map(|(_, until_ms)| until_ms);
        let others = self.incident.iter_mut().map(|(time_ms, _)| time_ms).chain(&mut self.postponed_ms);
        for time_ms in self.state.start_times().chain(own).chain(expected).chain(others) {
            *time_ms += jump_ms;
        }
        self.state.plugin_wake_ms = self.state.plugin_wake_ms.map(|wake_ms| wake_ms.saturating_add(jump_ms));
        self.state.totals.iter_mut().for_each(|total| total.shift(jump_ms));
        self.values.shift(jump_ms);
    }

    /// Corrects times that are ahead of the clock, and plans the schedule.
    pub(super) fn align_with_clock(&mut self, rule: &Rule, calendar: &Calendar, now_ms: i64) {
        let state = &mut self.state;
        state.start_times().for_each(|time_ms| *time_ms = now_ms.min(*time_ms));
        state.delayed.sort_by_key(DelayedAction::due_ms);
        for total in &mut state.totals {
            total.skip_downtime(now_ms, calendar);
            total.day_end_ms = total.day_end_ms.min(calendar.next_midnight(now_ms));
        }
        // No time runs twice after a small correction. An interval must not pause for much longer than itself.
        let max_correction_ms = match rule.trigger {
            Trigger::Schedule(_) => Some(MAX_CLOCK_CORRECTION_MS),
            Trigger::Interval { every_ms } => Some(every_ms.min(MAX_CLOCK_CORRECTION_MS)),
            _ => None,
        };
        if let Some(max_correction_ms) = max_correction_ms {
            let handled_ms = state.scheduled_ms.filter(|time_ms| *time_ms <= now_ms + max_correction_ms);
            if handled_ms.is_none() {
                self.scheduled_before_jump_ms = self.scheduled_before_jump_ms.max(state.scheduled_ms);
            }
            state.scheduled_ms = handled_ms.or(Some(now_ms));
            let passed_ms = self.scheduled_before_jump_ms.take_if(|time_ms| *time_ms <= now_ms);
            self.restored_ms = self.restored_ms.max(passed_ms);
        }
        self.last_step_ms = None;
        self.plan_occurrence(rule, calendar, now_ms);
    }

    /// Of several times that were missed, only the latest counts. Timers then run in the order of those times.
    pub(super) fn plan_occurrence(&mut self, rule: &Rule, calendar: &Calendar, now_ms: i64) {
        let next_ms = self.state.scheduled_ms.and_then(|handled_ms| match &rule.trigger {
            Trigger::Schedule(schedule) => schedule.next_after(calendar, handled_ms),
            Trigger::Interval { every_ms } => Some(next_multiple(handled_ms, *every_ms)),
            _ => None,
        });
        self.occurrence_ms = match &rule.trigger {
            _ if next_ms.is_none_or(|next_ms| next_ms >= now_ms) => next_ms,
            Trigger::Schedule(schedule) => schedule.latest_until(calendar, now_ms).max(next_ms),
            Trigger::Interval { every_ms } => Some(next_multiple(now_ms, *every_ms) - every_ms),
            _ => None,
        };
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

    /// The end of the minimum time or cooldown that holds up a change of state.
    pub(super) fn blocked_until_ms(&self, rule: &Rule) -> Option<i64> {
        let after = |duration_ms: Option<i64>| Some(self.state.since_ms? + duration_ms?);
        if self.state.is_active {
            after(rule.min_on_ms)
        } else {
            after(rule.min_off_ms).max(self.cooldown_end_ms(rule))
        }
    }

    /// Until then, the safe state waits for values that have never arrived.
    pub(super) fn grace_end_ms(&self, rule: &Rule) -> Option<i64> {
        if rule.on_unknown.is_none() && !self.is_stuck_without_reading(rule) {
            return None;
        }
        let max_age_ms = rule.sources.iter().filter_map(|source| source.max_age_ms).min();
        Some(self.started_ms + max_age_ms.unwrap_or(MIN_SILENCE_MS) + 1)
    }

    /// Whether it has a state, and has been cleared from the start without running `else`.
    pub(super) fn is_unfired(&self, rule: &Rule) -> bool {
        rule.trigger.has_state() && self.state.since_ms.is_none()
    }

    pub(super) fn branch(&self) -> Branch {
        Branch::of(self.state.is_active)
    }

    /// The earliest timer, and its reason for users.
    pub(super) fn next_timer(&self, rule: &Rule) -> Option<(i64, &'static str)> {
        if let Some(end_ms) = self.override_end_ms(rule) {
            return (Some(end_ms) > self.postponed_ms).then_some((end_ms, "override"));
        }
        let mut next = None;
        let mut offer = |time_ms: Option<i64>, reason| {
            let time_ms = time_ms.filter(|_| time_ms > self.last_step_ms.max(self.postponed_ms));
            if let Some(time_ms) = time_ms.filter(|time_ms| next.is_none_or(|(next_ms, _)| *time_ms < next_ms)) {
                next = Some((time_ms, reason));
            }
        };
        offer(self.state.delayed.first().map(DelayedAction::due_ms), "delay");
        if self.postponed_ms.is_some() {
            offer(self.state.delayed.iter().find(|action| action.is_safe()).map(DelayedAction::due_ms), "delay");
        }
        offer(self.occurrence_ms, "schedule");
        offer(self.hold_end_ms(rule), "for");
        offer(self.repeat_ms(rule), "repeat");
        offer(self.state.has_backlog.then_some(self.backlog_end_ms), "backlog");
        offer(self.state.plugin_wake_ms, "plugin");
        self.state.totals.iter().for_each(|total| offer(total.next_heartbeat_ms(), "integrate"));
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
                let stepped_ms = self.last_step_ms.unwrap_or(self.started_ms);
                if rule.reads_clock || self.state.totals.iter().any(|total| total.is_running(stepped_ms)) {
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
