//! Takes controllers to their safe branch when a full store keeps readings from them.
//!
//! An input that cannot store a message decodes no later ones, and stops reading from another broker. Its rules would
//! keep their state for as long as the store is full.

use super::engine::RuleEngine;
use super::firing::Cause;
use super::instance::Instance;
use super::step::{Environment, InstanceStep};
use super::values::MINUTE_MS;
use crate::spec::{Branch, Rule, Trigger};

const PROBLEM: &str = "gets no readings while the store is full, and stays in its safe state; delete data, or raise \
                       store.max_bytes";

impl RuleEngine {
    pub(crate) fn set_store_full(&mut self, is_full: bool) {
        self.environment.is_store_full = is_full;
    }

    /// Call this regularly, because an instance has no timer for it.
    pub(crate) fn secure_blind_instances(&mut self, now_ms: i64) {
        if !self.environment.is_store_full {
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
    /// Whether the instance has a safe state, and the full store may be keeping one of its values from it.
    pub(super) fn is_blind(&self, rule: &Rule, instance: &Instance) -> bool {
        self.is_store_full
            && matches!(rule.trigger, Trigger::Condition)
            && has_safe_state(rule)
            && instance.state.overridden_ms.is_none()
            && instance.values.has_value_older_than(self.now_ms - MINUTE_MS)
    }
}

fn has_safe_state(rule: &Rule) -> bool {
    let safe = rule.safe_branch();
    rule.on_unknown.is_some() || rule.actions.iter().any(|action| action.branch == safe && action.switches_off())
}

impl InstanceStep<'_> {
    pub(super) fn enter_safe_state(&mut self) {
        let safe = self.rule.safe_branch();
        if self.instance.branch() != safe {
            self.transition(safe == Branch::Then, Cause::Unknown);
        }
        self.resume();
        self.instance.state.reset_pending();
        self.instance.is_live = false;
        if self.instance.fault.as_deref() != Some(PROBLEM) {
            self.record_fault("store_full", PROBLEM.to_owned());
        }
    }
}
