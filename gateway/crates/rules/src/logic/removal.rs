//! Leaves targets in a safe state: those of a deleted or edited instance, replaced hardware, and those that commands will
//! no longer reach.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::actions::{is_constant_off, is_stateless_with_off_action};
use super::engine::RuleEngine;
use super::firing::{Cause, Effect, RULE_TYPE, Target};
use super::index::InstanceKey;
use super::reconciler::{DesiredValue, Lifetime};
use super::state::DelayedAction;
use super::step::InstanceStep;
use crate::spec::{Action, Branch, Name, Rule, Upkeep, ValueRef};

impl RuleEngine {
    /// The target of each `set` of each instance, and of each unfinished last command, with the name of its rule.
    pub(crate) fn set_targets(&self) -> BTreeSet<(ValueRef, Name)> {
        let mut targets = BTreeSet::new();
        for running in self.rules.values() {
            for target in running.rule.set_targets() {
                let instances = running.instances.keys();
                targets.extend(instances.map(|name| (target.for_instance(name), running.rule.name.clone())));
            }
        }
        let table = &self.environment.reconciler.table;
        for (target, desired) in table.owners().flat_map(|owner| table.of_owner(owner)) {
            if let Target::Value(value) = target
                && desired.is_orphan()
            {
                targets.insert((value.clone(), desired.owner.rule.clone()));
            }
        }
        targets
    }

    /// Whether the device has not confirmed the last value that a rule has asked for.
    pub(crate) fn is_unconfirmed(&self, target: &ValueRef) -> bool {
        self.desired_value(target).is_some_and(DesiredValue::is_unconfirmed)
    }

    /// The topics with a safe publication that no subscriber has received yet.
    pub(crate) fn unconfirmed_topics(&self) -> BTreeSet<String> {
        let table = &self.environment.reconciler.table;
        let values = table.owners().flat_map(|owner| table.of_owner(owner));
        let topics = values.filter_map(|(target, desired)| match target {
            Target::Topic(topic) if desired.is_unconfirmed() => Some(topic.clone()),
            _ => None,
        });
        topics.collect()
    }

    /// Whether the last value that a rule has asked for is neither safe nor "off".
    pub(crate) fn is_running(&self, target: &ValueRef) -> bool {
        self.desired_value(target).is_some_and(|desired| desired.command.is_running())
    }

    fn desired_value(&self, target: &ValueRef) -> Option<&DesiredValue> {
        self.environment.reconciler.table.get(&Target::Value(target.clone()))
    }

    /// The instances that have yet to ask again for a value that [`RuleEngine::secure_targets`] has changed.
    pub(super) fn secured_instances(&self) -> Vec<InstanceKey> {
        self.select_instances(|key| !self.rules[&key.rule].instances[&key.instance].state.secured.is_empty())
    }

    /// Sends these targets the commands that deleting their rules would send.
    pub(super) fn secure_targets(&mut self, targets: &Arc<BTreeSet<ValueRef>>) {
        self.environment.reconciler.close(targets);
        let keys = self.select_instances(|key| {
            self.rules[&key.rule].rule.set_targets().any(|target| targets.contains(&target.for_instance(&key.instance)))
        });
        for key in keys {
            self.step(&key, &[], |step| step.secure_targets(targets));
        }
    }

    /// The keys are sorted, so that commands are sent in the same order on every run.
    fn select_instances(&self, is_selected: impl Fn(&InstanceKey) -> bool) -> Vec<InstanceKey> {
        let mut keys: Vec<_> = self.rules.values().flat_map(|running| running.keys(None)).filter(is_selected).collect();
        keys.sort_unstable();
        keys
    }
}

impl InstanceStep<'_> {
    /// Unlike after [`InstanceStep::finish`], the instance goes on. It asks for these values again, so that it
    /// shows a problem while they cannot be set, and takes over once they can.
    fn secure_targets(&mut self, targets: &BTreeSet<ValueRef>) {
        let is_selected = |effect: &Effect| matches!(effect, Effect::Set { target, .. } if targets.contains(target));
        let mut interruptions = self.plan_interruptions();
        let delayed = &mut self.instance.state.delayed;
        // Half of a sequence could start a pump against a closed valve.
        let cuts_sequence = delayed.iter().any(|action| action.ends_sequence && is_selected(&action.effect));
        let is_taken = |effect: &Effect| is_selected(effect) || (cuts_sequence && effect.is_command());
        let mut waiting: Vec<_> = delayed.extract_if(.., |action| is_taken(&action.effect)).collect();
        let mut changed: Vec<_> = waiting.iter().map(|action| action.effect.clone()).collect();
        waiting.extend(self.plan_postponed_safe_actions().into_iter().filter(|action| is_selected(&action.effect)));
        waiting.retain(DelayedAction::is_safe);
        let mut effects: Vec<_> = waiting.into_iter().filter_map(|action| self.perform(action)).collect();
        let offs = self.plan_offs(|desired| is_selected(&desired.command));
        effects.extend(offs.into_iter().filter_map(|off| self.perform(off)));
        interruptions.retain(|it| effects.iter().any(|off| off.target() == Some(Target::Value(it.target.clone()))));
        for interruption in interruptions {
            self.environment.reconciler.forget_report(&interruption.target);
            self.instance.state.interruptions.push(interruption);
        }
        changed.extend(effects.iter().cloned());
        for effect in changed.iter().filter(|effect| is_selected(effect)) {
            self.ask_again_later(effect);
        }
        self.record_removal(effects);
    }

    /// Makes an instance with a state set the target of `effect` again at its next evaluation.
    pub(super) fn ask_again_later(&mut self, effect: &Effect) {
        let state = &mut self.instance.state;
        if let Effect::Set { target, .. } = effect
            && state.since_ms.is_some()
            && !state.secured.contains(target)
        {
            state.secured.push(target.clone());
        }
    }

    /// Before the instance is removed, runs its waiting safe actions, switches off, and clears its alarms.
    pub(super) fn finish(&mut self) {
        let mut waiting = std::mem::take(&mut self.instance.state.delayed);
        waiting.extend(self.plan_postponed_safe_actions());
        waiting.retain(DelayedAction::is_safe);
        let mut effects: Vec<_> = waiting.into_iter().filter_map(|action| self.perform(action)).collect();
        effects.extend(self.abandon_targets(|_| true));
        let alarms = std::mem::take(&mut self.instance.state.alarms);
        effects.extend(alarms.into_iter().map(|alarm| self.clearing(RULE_TYPE, alarm.device)));
        self.record_removal(effects);
    }

    fn plan_postponed_safe_actions(&mut self) -> Vec<DelayedAction> {
        let safe_branch = self.rule.preferred_branch();
        let is_postponed = self.is_safe_branch_postponed();
        self.plan_branch(safe_branch, |action| is_postponed && action.is_safe() && !action.is_in_sequence)
    }

    /// Before an edit, secures the targets that the rule will no longer have, or might never switch off.
    pub(super) fn leave_targets(&mut self, edited: &Rule) {
        let name = self.instance.name.clone();
        self.instance.state.delayed.retain(|delayed| match &delayed.effect {
            Effect::Set { target, .. } => delayed.is_safe() || edited.sets(&name, target),
            _ => true,
        });
        let mut postponed = self.plan_postponed_safe_actions();
        postponed.retain(|action| !continues_state(self.rule, edited, &action.effect, &name));
        let mut effects: Vec<_> = postponed.into_iter().filter_map(|action| self.perform(action)).collect();
        let rule = self.rule;
        let is_left = |desired: &DesiredValue| {
            let loses_off = desired.command.is_running()
                && is_stateless_with_off_action(rule, &desired.command, &name)
                && !is_stateless_with_off_action(edited, &desired.command, &name);
            loses_off
                || !desired.command.has_target_of(edited, &name)
                || (desired.lasts_with_state() && !continues_state(rule, edited, &desired.command, &name))
        };
        effects.extend(self.abandon_targets(is_left));
        self.record_removal(effects);
    }

    /// The commands that a deletion would send, for hardware that the instance is about to lose.
    pub(super) fn plan_last_commands(&mut self) -> Vec<Effect> {
        let mut planned = self.instance.state.delayed.clone();
        planned.extend(self.plan_postponed_safe_actions());
        planned.retain(DelayedAction::is_safe);
        planned.extend(self.plan_offs(|_| true));
        planned.into_iter().map(|action| action.effect).collect()
    }

    /// Gives up the selected targets, and returns the commands that switch them off.
    fn abandon_targets(&mut self, select: impl Fn(&DesiredValue) -> bool) -> Vec<Effect> {
        let offs = self.plan_offs(&select);
        let effects = offs.into_iter().filter_map(|off| self.perform(off)).collect();
        self.environment.reconciler.abandon(self.key, select, self.now_ms);
        effects
    }

    /// The "off" for each selected target that the instance has switched on, other than for its safe state.
    fn plan_offs(&mut self, select: impl Fn(&DesiredValue) -> bool) -> Vec<DelayedAction> {
        let owned = self.environment.reconciler.table.of_owner(self.key).map(|(_, desired)| desired);
        let selected = owned.filter(|desired| select(desired)).map(|desired| desired.command.clone());
        let running: Vec<_> = selected
            .filter(|command| command.is_running() && !is_safe_after_edit(command, self.rule, &self.instance.name))
            .collect();
        let mut offs = self.plan_branch(Branch::Else, is_constant_off);
        offs.extend(self.plan_branch(Branch::Then, is_constant_off));
        let mut planned = Vec::new();
        for command in running {
            let Some(mut off) = offs.iter().find(|off| off.effect.has_same_target(&command)).cloned() else { continue };
            off.effect.update_options(|options| {
                options.is_safe = true;
                options.upkeep = Upkeep::default();
            });
            planned.push(off);
        }
        planned
    }

    fn record_removal(&mut self, effects: Vec<Effect>) {
        if !effects.is_empty() {
            self.record_firing(Cause::Removed, Branch::Else, effects);
        }
    }

    /// After an edit, keeps each desired value as the rule's action for that target now says.
    pub(super) fn adapt_desired_values(&mut self) {
        let rule = self.rule;
        let name = &self.instance.name;
        self.environment.reconciler.adapt(self.key, self.now_ms, |desired| {
            let mut command = desired.command.clone();
            let is_safe = is_safe_after_edit(&command, rule, name);
            command.update_options(|options| options.is_safe = is_safe);
            let Effect::Set { target, to, options, .. } = &mut command else {
                return (command, if rule.trigger.has_state() { Lifetime::State } else { Lifetime::Command });
            };
            let has_target =
                |action: &&Action| action.set_target().is_some_and(|own| own.for_instance(name) == *target);
            let candidates = || rule.actions.iter().filter(|action| action.branch == desired.branch).filter(has_target);
            let unchanged = candidates().find(|action| action.constant().is_none_or(|constant| constant.matches(to)));
            // The old value is kept until the next reading sets the new one, but its lease is left to expire.
            let changed = candidates().next().filter(|_| options.upkeep.lease_ms.is_none());
            let Some(action) = unchanged.or(changed) else {
                options.upkeep = Upkeep::default();
                return (command, Lifetime::Command);
            };
            options.upkeep = Upkeep { lease_ms: unchanged.and(action.upkeep.lease_ms), ..action.upkeep };
            options.is_safe |= unchanged.is_some() && action.is_safe_with(Some(to));
            let lifetime = Lifetime::of(rule, Some(action), action.ends_sequence, *options);
            (command, lifetime)
        });
    }
}

/// An "on" is as safe as the edited rule says. When a frost guard has become a thermostat, the rule's end must switch it
/// off; the other way round, a restore must repeat it.
fn is_safe_after_edit(command: &Effect, edited: &Rule, instance: &Name) -> bool {
    let has_value =
        |action: &Action| action.constant().zip(command.value()).is_some_and(|(to, value)| to.matches(&value));
    let same =
        || edited.actions.iter().filter(|action| command.is_for_target_of(action, instance) && has_value(action));
    let keeps_safety = command.switches_off() || same().next().is_none();
    same().any(Action::is_safe) || (command.options().is_safe && keeps_safety)
}

/// Whether the edited rule will end the state in which `command` has left its target. A rule without a state, or one that
/// only pulses the target, might never switch it again.
fn continues_state(rule: &Rule, edited: &Rule, command: &Effect, instance: &Name) -> bool {
    if edited.plugin.is_some() {
        return rule.plugin.is_some() && command.has_target_of(edited, instance);
    }
    let mut lasting = edited.actions.iter().filter(|action| !action.is_in_sequence);
    edited.trigger.has_state()
        && rule.plugin.is_none()
        && lasting.any(|action| command.is_for_target_of(action, instance))
}
