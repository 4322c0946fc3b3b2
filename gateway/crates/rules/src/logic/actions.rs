//! Turns a rule's actions into effects, now or after their delay.

use tidegate_plugin::{DeviceValue, PluginFault};

use super::firing::{Cause, Effect, RULE_TYPE, alarm_type};
use super::state::{DelayedAction, LastCommand, OpenAlarm, RetryScope, RetryState, count_timers};
use super::step::InstanceStep;
use super::values::{Row, tidy};
use crate::spec::{Action, ActionKind, Branch, Name, Operand, TextTemplate, WILDCARD};

/// Describes the failure of an expression, which users do not know as a plugin.
pub(super) fn describe_fault(fault: &PluginFault) -> String {
    match fault {
        PluginFault::Refused(reason) => reason.to_string(),
        other => other.to_string().replacen("the plugin", "the expression", 1),
    }
}

impl InstanceStep<'_> {
    pub(super) fn plan_branch(&mut self, branch: Branch, select: impl Fn(&Action) -> bool) -> Vec<DelayedAction> {
        let selected = self.rule.actions.iter().enumerate().filter(|(_, it)| it.branch == branch && select(it));
        self.plan(selected.map(|(index, _)| (index, None)))
    }

    /// Fills in the actions with these indexes, each with a plugin's value if it has one. Leaves out those that fail.
    pub(super) fn plan(&mut self, chosen: impl Iterator<Item = (usize, Option<DeviceValue>)>) -> Vec<DelayedAction> {
        let row = self.row();
        let mut planned = Vec::new();
        let mut lacks_an_end = false;
        for (index, value) in chosen {
            let action = &self.rule.actions[index];
            match self.effect(action, value.as_ref(), &row) {
                Ok(effect) => planned.push(DelayedAction {
                    after_ms: action.after_ms.filter(|_| !matches!(effect, Effect::ClearAlarm { .. })).unwrap_or(0),
                    effect,
                    branch: action.branch,
                    action: Some(index),
                    decided_ms: self.now_ms,
                    ends_sequence: action.ends_sequence,
                }),
                Err(reason) => {
                    lacks_an_end |= action.ends_sequence;
                    if let Some(reason) = reason {
                        self.record_incident("action", format!("{}: {reason}", action.path));
                    }
                }
            }
        }
        if lacks_an_end {
            planned.retain(|planned| planned.action.is_some_and(|index| !self.rule.actions[index].is_in_sequence));
        }
        planned
    }

    /// The error has no reason if a value is unknown, which the status shows anyway.
    fn effect(&self, action: &Action, chosen: Option<&DeviceValue>, row: &Row) -> Result<Effect, Option<String>> {
        let instance = &self.instance.name;
        let resolve = |device: &Name| if &**device == WILDCARD { instance.clone() } else { device.clone() };
        let own_device = self.rule.device.as_ref().map(resolve).unwrap_or_default();
        let render = |template: &TextTemplate| match chosen {
            Some(DeviceValue::OnOff(true)) if matches!(action.kind, ActionKind::Alarm { .. }) => {
                template.render(&own_device, row)
            }
            Some(value) => value.to_string(),
            None => template.render(&own_device, row),
        };
        let timeout_ms = action.timeout_ms;
        Ok(match &action.kind {
            ActionKind::Set { target, to } => {
                Effect::Set { target: target.for_instance(instance), to: self.operand(to, chosen)?, timeout_ms }
            }
            ActionKind::Store { target, to, unit } => {
                let target = target.for_instance(instance);
                Effect::Store { target, to: self.operand(to, chosen)?, unit: unit.clone() }
            }
            ActionKind::Publish { topic, payload } => {
                Effect::Publish { topic: topic.render_topic(&own_device, row)?, payload: render(payload), timeout_ms }
            }
            ActionKind::Alarm { device, .. } if chosen == Some(&DeviceValue::OnOff(false)) => {
                self.clearing(RULE_TYPE, resolve(device))
            }
            ActionKind::Alarm { device, severity, text } => {
                let kind = alarm_type(RULE_TYPE, &self.rule.name, instance);
                Effect::Alarm { device: resolve(device), kind, severity: *severity, text: render(text) }
            }
            ActionKind::Event { device, text } => Effect::Event {
                device: resolve(device),
                kind: alarm_type(RULE_TYPE, &self.rule.name, ""),
                text: render(text),
            },
        })
    }

    fn operand(&self, operand: &Operand, chosen: Option<&DeviceValue>) -> Result<DeviceValue, Option<String>> {
        match (chosen, operand) {
            (Some(value), _) | (None, Operand::Constant(value)) => Ok(value.clone()),
            (None, Operand::FromPlugin) => Err(Some("has no `to`, and the plugin gave no value".to_owned())),
            (None, Operand::Computed(index)) => match self.results.get(*index).ok_or(None)? {
                Ok(DeviceValue::Number(number)) => Ok(DeviceValue::Number(tidy(*number))),
                Ok(value) => Ok(value.clone()),
                Err(fault) => Err(Some(describe_fault(fault))),
            },
        }
    }

    pub(super) fn clearing(&self, prefix: &str, device: Name) -> Effect {
        Effect::ClearAlarm { device, kind: alarm_type(prefix, &self.rule.name, &self.instance.name) }
    }

    /// Whether the other branch has raised an alarm, or will after a delay.
    pub(super) fn has_alarm_to_clear(&self, branch: Branch) -> bool {
        let state = &self.instance.state;
        let mut delayed = state.delayed.iter().filter(|delayed| matches!(delayed.effect, Effect::Alarm { .. }));
        state.alarms.iter().any(|alarm| alarm.branch != branch) || delayed.any(|delayed| delayed.branch != branch)
    }

    /// Beyond the rate limit, only the off actions remain, and they wait until the limit ends.
    pub(super) fn start_within_rate_limit(&mut self, cause: Cause, branch: Branch, mut actions: Vec<DelayedAction>) {
        if self.admit_firing() {
            return self.start(cause, branch, actions);
        }
        actions.retain(DelayedAction::is_off_action);
        for action in &mut actions {
            action.after_ms = action.after_ms.max(self.instance.rate_window_end_ms - self.now_ms);
        }
        let effects = self.dispatch(branch, actions);
        if !effects.is_empty() {
            self.record_firing(cause, branch, effects);
        }
    }

    pub(super) fn start(&mut self, cause: Cause, branch: Branch, actions: Vec<DelayedAction>) {
        let effects = self.dispatch(branch, actions);
        self.record_firing(cause, branch, effects);
    }

    /// Queues the actions with a delay, and returns the effects of the others.
    fn dispatch(&mut self, branch: Branch, mut actions: Vec<DelayedAction>) -> Vec<Effect> {
        let state = &mut self.instance.state;
        state.delayed.retain(|old| !actions.iter().any(|new| replaces(new, old)));
        state.delayed.retain(|old| old.branch == branch || !matches!(old.effect, Effect::Alarm { .. }));
        let ended: Vec<_> = state.alarms.extract_if(.., |alarm| alarm.branch != branch).collect();
        let mut effects: Vec<_> = ended.into_iter().map(|alarm| self.clearing(RULE_TYPE, alarm.device)).collect();
        self.apply_timer_limit(&mut actions);
        for action in actions {
            if action.after_ms == 0 {
                effects.push(self.perform(action));
            } else {
                let delayed = &mut self.instance.state.delayed;
                delayed.insert(delayed.partition_point(|other| other.due_ms() <= action.due_ms()), action);
            }
        }
        effects
    }

    /// Without a timer for its "off", nothing is switched on.
    fn apply_timer_limit(&mut self, actions: &mut Vec<DelayedAction>) {
        let needed = count_timers(actions);
        let used = self.environment.usage.timers + count_timers(&self.instance.state.delayed);
        if needed == 0 || used + needed <= self.environment.limits.timers {
            return;
        }
        actions.retain(|action| action.is_off_action() || action.after_ms == 0 && !action.effect.is_command());
        actions.sort_by_key(DelayedAction::due_ms);
        actions.iter_mut().for_each(|action| action.after_ms = 0);
        let text = "dropped actions, because too many delayed actions are waiting (rules.max_timers)";
        self.record_incident("timer_limit", text.to_owned());
    }

    /// Notes in the state what the action leaves behind.
    fn perform(&mut self, action: DelayedAction) -> Effect {
        let has_state = self.rule.trigger.has_state() || self.rule.plugin.is_some();
        let retry_scope = if has_state && !action.ends_sequence {
            RetryScope::UntilTransition
        } else if action.is_off_action() {
            RetryScope::UntilReplaced
        } else {
            RetryScope::Moment
        };
        let DelayedAction { mut effect, branch, .. } = action;
        let state = &mut self.instance.state;
        match &mut effect {
            Effect::Set { target, to, timeout_ms } => {
                state.last_commands.retain(|last| last.target != *target);
                state.last_commands.push(LastCommand {
                    target: target.clone(),
                    to: to.clone(),
                    timeout_ms: *timeout_ms,
                    branch,
                    retry_scope,
                    retry: RetryState::Sent,
                });
                self.instance.reset_backoff();
            }
            Effect::Alarm { device, severity, .. } => {
                // A repetition does not undo an escalation.
                for open in state.alarms.extract_if(.., |alarm| alarm.device == *device) {
                    if self.rule.repeat_ms.is_some() {
                        *severity = open.severity.max(*severity);
                    }
                }
                state.alarms.push(OpenAlarm { device: device.clone(), severity: *severity, branch });
            }
            Effect::ClearAlarm { device, .. } => state.alarms.retain(|alarm| alarm.device != *device),
            Effect::Publish { .. } | Effect::Event { .. } | Effect::Store { .. } => {}
        }
        effect
    }

    pub(super) fn run_delayed(&mut self) {
        while self.is_due(self.instance.state.delayed.first().map(DelayedAction::due_ms)) {
            let action = self.instance.state.delayed.remove(0);
            let is_late = self.now_ms - action.due_ms() > self.rule.max_late_timer_ms;
            if is_late && action.effect.is_command() && !action.is_off_action() && !self.rule.trigger.has_state() {
                self.record_incident("missed_time", "skipped a command that was later than `maxLate`".to_owned());
                continue;
            }
            // After downtime, the "on" and the "off" of a sequence can both be due.
            let mut also_due = self.instance.state.delayed.iter().take_while(|later| later.due_ms() <= self.now_ms);
            if is_late && also_due.any(|later| later.effect.has_same_target(&action.effect)) {
                continue;
            }
            let branch = action.branch;
            let effect = self.perform(action);
            self.record_firing(Cause::Delay, branch, vec![effect]);
        }
    }

    /// Ends the repetition and the escalation.
    pub(super) fn acknowledge(&mut self) {
        let state = &mut self.instance.state;
        if !state.alarms.is_empty() {
            state.repeated_ms = None;
            state.delayed.retain(|delayed| !matches!(delayed.effect, Effect::Alarm { .. }));
        }
    }

    /// Drops what refers to a deleted device.
    pub(super) fn forget_device(&mut self, device: &str) {
        self.instance.values.forget_device(self.rule, device);
        // `onUnknown` has to look at the values again.
        self.instance.last_step_ms = None;
        let state = &mut self.instance.state;
        state.delayed.retain(|delayed| delayed.effect.device() != Some(device));
        state.last_commands.retain(|last| &*last.target.device != device);
        state.alarms.retain(|alarm| &*alarm.device != device);
        state.failed.retain(|target| &*target.device != device);
        state.totals.retain(|total| &*total.address.device != device);
    }
}

/// Whether a new firing's action cancels one that still waits.
fn replaces(new: &DelayedAction, old: &DelayedAction) -> bool {
    // A topic can depend on the values, and each topic needs its own "off".
    if old.effect.is_command() { new.effect.has_same_target(&old.effect) } else { new.action == old.action }
}
