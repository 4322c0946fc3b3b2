//! Turns a rule's actions into effects, now or after their delay.

use tidegate_plugin::{DeviceValue, PluginFault};

use super::firing::{Cause, DeliveryOptions, Effect, RULE_TYPE, alarm_type};
use super::reconciler::{Admission, DesiredValue, Lifetime};
use super::state::{DelayedAction, OpenAlarm, count_timers};
use super::step::InstanceStep;
use super::values::{Row, tidy};
use crate::spec::{Action, ActionKind, Branch, Name, Operand, Rule, TextTemplate, WILDCARD, is_off};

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
                    decided_ms: self.environment.now_ms,
                    ends_sequence: action.ends_sequence,
                    run_addresses: Vec::new(),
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
        let options = |value: &DeviceValue| DeliveryOptions {
            is_safe: action.is_safe_with(Some(value)),
            must_be_repeatable: false,
            is_computed: action.is_computed() || chosen.is_some(),
            upkeep: action.upkeep,
            retains: action.retains,
        };
        Ok(match &action.kind {
            ActionKind::Set { target, to } => {
                let to = self.operand(to, chosen)?;
                let unit = self.rule.unit_of(target).filter(|_| !matches!(to, DeviceValue::OnOff(_)));
                let unit = unit.map(ToString::to_string);
                Effect::Set { target: target.for_instance(instance), options: options(&to), to, unit, timeout_ms }
            }
            ActionKind::Store { target, to, unit } => {
                let target = target.for_instance(instance);
                Effect::Store { target, to: self.operand(to, chosen)?, unit: unit.clone() }
            }
            ActionKind::Publish { topic, payload } => {
                let payload = render(payload);
                let options = options(&DeviceValue::Text(payload.as_str().into()));
                Effect::Publish { topic: topic.render_topic(&own_device, row)?, payload, timeout_ms, options }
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

    /// Whether the action is a safe command that makes sense without the rest of its firing.
    pub(super) fn is_safe_alone(&self, planned: &DelayedAction) -> bool {
        let is_in_sequence = planned.action.is_some_and(|index| self.rule.actions[index].is_in_sequence);
        planned.effect.is_command() && planned.is_safe() && !is_in_sequence
    }

    /// Whether the action may follow from a reading of unknown age.
    pub(super) fn is_harmless(&self, planned: &DelayedAction) -> bool {
        matches!(planned.effect, Effect::Alarm { .. } | Effect::Event { .. }) || self.is_safe_alone(planned)
    }

    /// Beyond the rate limit, only the safe actions remain, and they wait until the limit ends.
    pub(super) fn start_within_rate_limit(&mut self, cause: Cause, branch: Branch, mut actions: Vec<DelayedAction>) {
        if self.admit_firing() {
            return self.start(cause, branch, actions);
        }
        actions.retain(DelayedAction::is_safe);
        for action in &mut actions {
            action.after_ms = action.after_ms.max(self.instance.rate_window_end_ms - self.environment.now_ms);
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
        self.apply_store_limit(&mut actions);
        self.apply_minimum_time(&mut actions);
        let state = &mut self.instance.state;
        state.delayed.retain(|old| !actions.iter().any(|new| replaces(new, old)));
        state.delayed.retain(|old| old.branch == branch || !matches!(old.effect, Effect::Alarm { .. }));
        let ended: Vec<_> = state.alarms.extract_if(.., |alarm| alarm.branch != branch).collect();
        let mut effects: Vec<_> = ended.into_iter().map(|alarm| self.clearing(RULE_TYPE, alarm.device)).collect();
        self.apply_timer_limit(&mut actions);
        for action in actions {
            if action.after_ms == 0 {
                effects.extend(self.perform(action));
            } else {
                let delayed = &mut self.instance.state.delayed;
                delayed.insert(delayed.partition_point(|other| other.due_ms() <= action.due_ms()), action);
            }
        }
        effects
    }

    /// Without a timer for its safe state, nothing is switched on.
    fn apply_timer_limit(&mut self, actions: &mut Vec<DelayedAction>) {
        let needed = count_timers(actions);
        let used = self.environment.usage.timers + count_timers(&self.instance.state.delayed);
        if needed == 0 || used + needed <= self.environment.limits.timers {
            return;
        }
        actions.retain(|action| action.is_safe() || action.after_ms == 0 && !action.effect.is_command());
        actions.sort_by_key(DelayedAction::due_ms);
        actions.iter_mut().for_each(|action| action.after_ms = 0);
        let text = "dropped actions, because too many delayed actions are waiting (rules.max_timers)";
        self.record_incident("timer_limit", text.to_owned());
    }

    /// Notes what the action leaves behind. Returns `None` for a command that must no longer be sent.
    pub(super) fn perform(&mut self, action: DelayedAction) -> Option<Effect> {
        if action.effect.is_command() {
            return self.request(&action).then_some(action.effect);
        }
        let DelayedAction { mut effect, branch, .. } = action;
        let state = &mut self.instance.state;
        match &mut effect {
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
            _ => {}
        }
        Some(effect)
    }

    /// Passes a command to the reconciler, and returns whether to send it.
    fn request(&mut self, planned: &DelayedAction) -> bool {
        if self.yields_to_enforcement(planned) {
            return false;
        }
        let DelayedAction { effect, branch, action, ends_sequence, .. } = planned;
        let action = action.map(|index| &self.rule.actions[index]);
        let lifetime = if action.is_some() || effect.has_target_of(self.rule, &self.instance.name) {
            Lifetime::of(self.rule, action, *ends_sequence, effect.options())
        } else {
            Lifetime::Orphan
        };
        let now_ms = self.environment.now_ms;
        let lag_ms = now_ms - self.now_ms;
        let desired = DesiredValue::new(effect.clone(), self.key.clone(), *branch, lifetime, self.due_ms + lag_ms);
        let is_stored = self.environment.is_stored();
        let may_need_off =
            lifetime == Lifetime::State || is_stateless_with_off_action(self.rule, effect, &self.instance.name);
        let admission = self.environment.reconciler.request(desired, is_stored, may_need_off, now_ms);
        if admission == Admission::Untracked {
            let text = "will not repeat a safe publication, because too many others are undelivered";
            self.record_incident("action", text.to_owned());
        }
        if admission == Admission::Closed {
            self.ask_again_later(effect);
        }
        if admission == Admission::Accepted {
            self.end_interruption(effect);
        }
        matches!(admission, Admission::Accepted | Admission::Untracked)
    }

    pub(super) fn run_delayed(&mut self) {
        while self.is_due(self.instance.state.delayed.first().map(DelayedAction::due_ms)) {
            let mut action = self.instance.state.delayed.remove(0);
            if self.withhold_restoration(&action.effect) {
                continue;
            }
            let is_late = self.is_late(action.due_ms());
            let is_optional = action.effect.is_command() && !action.is_safe() && !self.rule.trigger.has_state();
            if is_optional && is_late {
                self.record_incident("missed_time", "skipped a command that was later than `maxLate`".to_owned());
                continue;
            }
            if is_optional && !self.environment.is_stored() {
                self.record_store_limit();
                continue;
            }
            action.effect.update_options(|options| options.must_be_repeatable |= is_late);
            self.due_ms = action.due_ms();
            let branch = action.branch;
            if let Some(effect) = self.perform(action) {
                self.record_firing(Cause::Delay, branch, vec![effect]);
            }
            self.due_ms = self.now_ms;
        }
    }

    /// Whether a time is beyond `maxLate`, or may have run before the database was restored.
    pub(super) fn is_late(&self, due_ms: i64) -> bool {
        self.now_ms - due_ms > self.rule.max_late_timer_ms || Some(due_ms) <= self.instance.restored_ms
    }

    /// Ends the escalation, and the repetition of everything but the commands that keep equipment in its state.
    pub(super) fn acknowledge(&mut self) {
        let state = &mut self.instance.state;
        if !state.alarms.is_empty() {
            let has_repetition = self.rule.actions.iter().any(|action| is_repeated(action, true));
            state.is_acknowledged = state.repeated_ms.is_some();
            state.repeated_ms = state.repeated_ms.filter(|_| has_repetition);
            state.delayed.retain(|delayed| !matches!(delayed.effect, Effect::Alarm { .. }));
        }
    }

    /// Drops what refers to a deleted device.
    pub(super) fn forget_device(&mut self, device: &str) {
        self.instance.values.forget_device(self.rule, device);
        // The safe state may be due now.
        self.instance.last_step_ms = None;
        let state = &mut self.instance.state;
        state.delayed.retain(|delayed| delayed.effect.device() != Some(device));
        state.alarms.retain(|alarm| &*alarm.device != device);
        state.totals.retain(|total| &*total.address.device != device);
    }
}

pub(super) fn is_constant_off(action: &Action) -> bool {
    !action.is_in_sequence && action.constant().is_some_and(|to| is_off(&to))
}

/// Whether the rule has no state or plugin, and a constant "off" for the target of `command`, like a thermostat that uses
/// `on` or `every`.
pub(super) fn is_stateless_with_off_action(rule: &Rule, command: &Effect, instance: &Name) -> bool {
    !rule.trigger.has_state()
        && rule.plugin.is_none()
        && rule.actions.iter().any(|action| is_constant_off(action) && command.is_for_target_of(action, instance))
}

/// Whether `repeat` runs the action again.
pub(super) fn is_repeated(action: &Action, is_acknowledged: bool) -> bool {
    let is_immediate = action.branch == Branch::Then && action.after_ms.is_none() && !action.is_in_sequence;
    let keeps_equipment = action.set_target().is_some() || action.is_safe();
    is_immediate && (keeps_equipment || !is_acknowledged)
}

/// Whether a new firing's action cancels one that still waits.
fn replaces(new: &DelayedAction, old: &DelayedAction) -> bool {
    // A topic can depend on the values, and each topic needs its own "off".
    if old.effect.is_command() { new.effect.has_same_target(&old.effect) } else { new.action == old.action }
}
