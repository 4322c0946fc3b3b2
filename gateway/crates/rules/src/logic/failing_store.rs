//! What rules may do while the store is full or failing.
//!
//! Their states and timers are then only in memory, and a device repeats the message that was not acknowledged. A rule
//! with a state goes on, because the next reading restores a lost decision. A rule without a state sends only
//! the `set` commands that do not depend on their target's value. Some sources stop delivering without
//! acknowledgements, so a rule whose readings stay away takes its safe branch.

use super::engine::RuleEngine;
use super::firing::Cause;
use super::instance::Instance;
use super::state::DelayedAction;
use super::step::{Environment, InstanceStep, StoreCondition};
use super::triggers::Reach;
use crate::spec::{Branch, Rule, Trigger};

const PROBLEM: &str = "gets no readings while the store is full or failing, and stays in its safe state; see the \
                       store's problem in 'tidegate status'";

impl RuleEngine {
    pub(crate) fn set_store_condition(&mut self, condition: StoreCondition) {
        self.environment.store = condition;
    }

    /// Call this regularly, because an instance has no timer for it.
    pub(crate) fn secure_blind_instances(&mut self, now_ms: i64) {
        if self.environment.store != StoreCondition::LongFailing {
            return;
        }
        self.advance_time(now_ms);
        let mut blind = Vec::new();
        for running in self.rules.values() {
            for (name, instance) in &running.instances {
                if instance.fault.as_deref() != Some(PROBLEM) && self.environment.is_blind(&running.rule, instance) {
                    blind.extend(running.keys(Some(&**name)));
                }
            }
        }
        blind.sort_unstable();
        for key in blind {
            self.step(&key, &[], |step| {
                step.enter_safe_state();
            });
        }
    }
}

impl Environment {
    pub(super) fn is_stored(&self) -> bool {
        self.store == StoreCondition::Working
    }

    /// Whether the instance has a safe state, and the store may be keeping one of its values from it.
    pub(super) fn is_blind(&self, rule: &Rule, instance: &Instance) -> bool {
        self.store == StoreCondition::LongFailing
            && matches!(rule.trigger, Trigger::Condition)
            && rule.safe_branch.is_some()
            && instance.state.overridden_ms.is_none()
            && instance.values.has_overdue_value(self.now_ms)
    }
}

impl InstanceStep<'_> {
    pub(super) fn enter_safe_state(&mut self) {
        let safe = self.rule.preferred_branch();
        let lacks_first_state = self.rule.on_unknown.is_some() && self.instance.is_unfired(self.rule);
        if self.instance.branch() != safe || lacks_first_state {
            self.transition(safe == Branch::Then, Cause::Unknown, Reach::All);
        }
        self.resume();
        self.instance.state.reset_pending();
        self.instance.is_live = false;
        if self.instance.fault.as_deref() != Some(PROBLEM) {
            self.record_fault("store_full", PROBLEM.to_owned());
        }
    }

    /// Leaves out the commands that a restart or a repeated message could turn into harm.
    pub(super) fn apply_store_limit(&mut self, actions: &mut Vec<DelayedAction>) {
        if self.environment.is_stored() {
            return;
        }
        let relies_on_timer = actions.iter().any(|it| it.effect.is_command() && it.is_safe() && it.after_ms > 0);
        let is_absolute = |action: &DelayedAction| action.action.is_some_and(|it| self.rule.actions[it].is_absolute);
        let may_send =
            |action: &DelayedAction| !relies_on_timer && (self.rule.trigger.has_state() || is_absolute(action));
        let count = actions.len();
        actions.retain(|action| may_send(action) || !action.effect.is_command() || self.is_safe_alone(action));
        if actions.len() < count {
            self.record_store_limit();
        }
    }

    pub(super) fn record_store_limit(&mut self) {
        self.record_incident("store_full", "skipped a command, because the store is full or failing".to_owned());
    }
}
