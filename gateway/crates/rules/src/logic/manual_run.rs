//! A user runs a rule. It fires as if its trigger had come, so `when` still chooses the branch.
//!
//! Where a trigger would drop or postpone some actions, a run does nothing, and tells the user why. Towards other
//! rules it counts as that user's own commands: it starts their `manualOverride`, and cannot end their `enforce`.

use tidegate_base::time::duration::format_ms;

use super::engine::RuleEngine;
use super::evaluator::Evaluated;
use super::firing::{Cause, Effect};
use super::index::InstanceKey;
use super::input::{Freshness, Report};
use super::state::{DelayedAction, count_timers};
use super::step::InstanceStep;
use super::values::Row;
use crate::spec::{Branch, Name};

/// A second run within this time is a double tap, which would undo a toggle or press a button twice.
const DOUBLE_TAP_MS: i64 = 1_000;

impl RuleEngine {
    /// The rule must have no [obstacle](crate::spec::Rule::run_obstacle). The error says why nothing was done.
    pub(super) fn run_by_hand(
        &mut self,
        key: &InstanceKey,
        devices: &[Vec<Name>],
        row: &Row,
        results: &[Evaluated],
    ) -> Result<(), String> {
        let planned = self.step(key, results, |step| {
            step.queued_row = Some(row.clone());
            step.plan_run(devices)
        });
        let Some(planned) = planned else { return Ok(()) };
        let (branch, actions) = planned?;
        for action in actions.iter().filter(|action| action.after_ms == 0) {
            if let Effect::Set { target, to, .. } = &action.effect {
                let values = vec![(target.value.clone(), to.clone())];
                let addresses = addresses_of(&target.device, devices);
                let mut command = Report::new(addresses[0].clone(), values, self.environment.now_ms, Freshness::Live)
                    .with_unit(action.effect.unit());
                command.other_addresses = addresses[1..].to_vec();
                self.suspend_for(&command, Some(&key.rule));
            }
        }
        self.step(key, &[], |step| {
            step.queued_row = Some(row.clone());
            step.instance.run_ms = Some(step.now_ms);
            if branch == Branch::Then {
                step.instance.state.fired_ms = step.rule.cooldown_ms.and(Some(step.now_ms));
            }
            step.start(Cause::Manual, branch, actions);
        });
        Ok(())
    }
}

/// All addresses of a device, the usual one first.
fn addresses_of<'a>(device: &'a Name, devices: &'a [Vec<Name>]) -> &'a [Name] {
    devices.iter().find(|addresses| addresses.contains(device)).map_or(std::slice::from_ref(device), Vec::as_slice)
}

impl InstanceStep<'_> {
    fn plan_run(&mut self, devices: &[Vec<Name>]) -> Result<(Branch, Vec<DelayedAction>), String> {
        if self.instance.run_ms.is_some_and(|run_ms| (self.now_ms - run_ms).abs() < DOUBLE_TAP_MS) {
            return Err("it has just run; wait a second".to_owned());
        }
        if let Some(wait) = self.time_until(self.instance.override_end_ms(self.rule)) {
            return Err(format!("a manual change has suspended it for another {wait}"));
        }
        let branch = self.choose_branch()?;
        if let Some(wait) = self.time_until(self.instance.cooldown_end_ms(self.rule).filter(|_| branch == Branch::Then))
        {
            return Err(format!("its cooldown lasts another {wait}"));
        }
        let count = self.rule.actions.iter().filter(|action| action.branch == branch).count();
        if count == 0 {
            return Err("its condition does not hold".to_owned());
        }
        let mut actions = self.plan_branch(branch, |_| true);
        if actions.len() < count {
            return Err("one of its actions cannot be evaluated; the rule's problem has the reason".to_owned());
        }
        for action in &mut actions {
            if let Effect::Set { target, .. } = &action.effect {
                action.run_addresses = addresses_of(&target.device, devices).iter().map(ToString::to_string).collect();
            }
        }
        let actions = self.without_kept_values(actions)?;
        self.check_limits(&actions)?;
        Ok((branch, actions))
    }

    /// In whole seconds, if the time is ahead.
    fn time_until(&self, end_ms: Option<i64>) -> Option<String> {
        let remaining_ms = end_ms? - self.now_ms;
        (remaining_ms > 0).then(|| format_ms((remaining_ms + 999) / 1000 * 1000))
    }

    fn choose_branch(&mut self) -> Result<Branch, String> {
        let unknown = self.rule.sources.iter().zip(self.row()).find(|(_, value)| value.is_none());
        if let Some((source, _)) = unknown.filter(|_| !self.rule.expressions().is_empty()) {
            return Err(format!("it needs a current reading of {}", source.address));
        }
        self.instance.fault = None;
        let is_true = self.rule.when.map_or(Some(true), |when| self.truth(when));
        is_true.map(Branch::of).ok_or_else(|| "its condition fails; the rule's problem has the reason".to_owned())
    }

    /// Leaves out the values that another rule already keeps, because setting them would end that upkeep.
    fn without_kept_values(&self, actions: Vec<DelayedAction>) -> Result<Vec<DelayedAction>, String> {
        let mut remaining = Vec::new();
        for action in actions {
            if action.after_ms == 0 && self.is_already_kept(&action) {
                continue;
            }
            self.check_enforcement(&action)?;
            remaining.push(action);
        }
        Ok(remaining)
    }

    fn is_already_kept(&self, action: &DelayedAction) -> bool {
        let kept = self.environment.reconciler.kept_by_other(&action.effect, &action.run_addresses, self.key);
        kept.is_some_and(|kept| action.effect.value_in_unit_of(&kept.command).is_some_and(|to| kept.matches(&to)))
    }

    /// Fails if an action that a user has run would end another rule's `enforce`.
    fn check_enforcement(&self, action: &DelayedAction) -> Result<(), String> {
        let Effect::Set { target, .. } = &action.effect else { return Ok(()) };
        let reconciler = &self.environment.reconciler;
        if reconciler.disables_enforced_limit(&action.effect, &action.run_addresses, self.key) {
            return Err("it would disable a limit that another rule enforces".to_owned());
        }
        let kept = reconciler.kept_by_other(&action.effect, &action.run_addresses, self.key);
        if kept.is_some_and(|kept| kept.options().upkeep.enforces) {
            return Err(format!("another rule enforces the value of {target}"));
        }
        Ok(())
    }

    /// Whether to skip a run's action, because another rule has begun to enforce its target during its delay.
    pub(super) fn yields_to_enforcement(&mut self, action: &DelayedAction) -> bool {
        let Err(reason) = self.check_enforcement(action) else { return false };
        if !self.is_already_kept(action) {
            self.record_incident("action", format!("skipped a delayed command, because {reason}"));
        }
        true
    }

    fn check_limits(&mut self, actions: &[DelayedAction]) -> Result<(), String> {
        if !self.environment.is_stored() && !actions.iter().all(|action| self.is_harmless(action)) {
            return Err(
                "the store is full or failing, so it may only switch to a safe state; set the values one by one"
                    .to_owned(),
            );
        }
        let needed = count_timers(actions);
        let used = self.environment.usage.timers + count_timers(&self.instance.state.delayed);
        if needed > 0 && used + needed > self.environment.limits.timers {
            return Err("too many delayed actions are waiting (rules.max_timers)".to_owned());
        }
        if !self.admit_firing() {
            return Err("it has fired too often in this minute (rules.firings_per_minute)".to_owned());
        }
        Ok(())
    }
}
