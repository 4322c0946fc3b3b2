//! Describes desired values for users.

use tidegate_base::time::timestamps::format_ms;
use tidegate_plugin::DeviceValue;

use super::Reconciler;
use super::desired_value::Lifetime;
use crate::logic::firing::Target;
use crate::logic::index::InstanceKey;
use crate::logic::values::MINUTE_MS;
use crate::spec::Name;

/// A person's change is a problem after this long, if the rule has a safe state and no `manualOverride`.
const MAX_CHANGE_MS: i64 = 15 * MINUTE_MS;

/// A value that a rule wants a device to have.
#[derive(Debug)]
pub struct DesiredStatus {
    /// The name of the value.
    pub name: String,
    /// What the rule has asked for.
    pub value: DeviceValue,
    /// The unit of a number, unless it is the device's.
    pub unit: Option<String>,
    /// The name of the rule, which may have been deleted since.
    pub rule: String,
    /// When the rule asked for it, in the format of the API.
    pub since: String,
    /// Since when the device has not had the value, or has not confirmed it.
    pub differs_since: Option<String>,
    /// Whether it is the rule's safe state.
    pub is_safe: bool,
    /// Whether the gateway still tries to set it. A value that differs otherwise was changed by hand.
    pub is_pending: bool,
    /// Why it could not be set.
    pub reason: Option<String>,
}

impl Reconciler {
    /// The values that rules desire of a device with this address.
    pub(in crate::logic) fn describe_device(&self, address: &str) -> Vec<DesiredStatus> {
        let wanted = self.table.of_device(address).filter(|(_, desired)| desired.is_wanted());
        let described = wanted.filter_map(|(value, desired)| {
            Some(DesiredStatus {
                name: value.value.to_string(),
                value: desired.command.value()?,
                unit: desired.command.unit().map(str::to_owned),
                rule: desired.owner.rule.to_string(),
                since: format_ms(desired.requested_ms),
                differs_since: desired.differs_since_ms().map(format_ms),
                is_safe: desired.options().is_safe,
                is_pending: desired.is_unsettled(),
                reason: desired.progress.reason.clone().filter(|_| desired.is_failing),
            })
        });
        described.collect()
    }

    pub(in crate::logic) fn problem_of(&self, owner: &InstanceKey, now_ms: i64) -> Option<String> {
        let Some((target, desired)) = self.table.of_owner(owner).find(|(_, desired)| desired.has_problem(now_ms))
        else {
            let (target, _) = self.table.of_owner(owner).find(|(_, desired)| desired.is_safe_state_unreachable())?;
            return Some(format!("cannot keep {target} in its safe state, because the device is offline"));
        };
        let remark =
            if desired.lifetime == Lifetime::Orphan { ", its last safe command; the gateway keeps trying" } else { "" };
        Some(match target {
            Target::Value(value) => format!("could not set {value}{remark}"),
            Target::Topic(topic) => format!("could not publish on {topic}{remark}; no subscriber has received it"),
        })
    }

    /// A target that a person has changed, and that has had another value than the rule's for too long.
    pub(in crate::logic) fn lasting_change(&self, owner: &InstanceKey, now_ms: i64) -> Option<&Target> {
        let mut changed = self.table.of_owner(owner).filter(|(_, desired)| desired.is_changed_by_person());
        let is_old = |since_ms: i64| now_ms - since_ms >= MAX_CHANGE_MS;
        changed.find(|(_, desired)| desired.differs_since_ms().is_some_and(is_old)).map(|(target, _)| target)
    }

    /// The targets that could not be set, each with its owner.
    pub(in crate::logic) fn failing_values(&self) -> impl Iterator<Item = (&Target, &InstanceKey)> {
        let values = self.table.owners().flat_map(|owner| self.table.of_owner(owner));
        values.filter(|(_, desired)| desired.is_failing).map(|(target, desired)| (target, &desired.owner))
    }

    /// Whether one of the rule's values has the alarm for a failed command.
    pub(in crate::logic) fn has_command_alarm(&self, rule: &str) -> bool {
        self.failing_values().any(|(target, owner)| &*owner.rule == rule && matches!(target, Target::Value(_)))
    }

    /// The problems of the instances for which `has_ended` is true, each with the name of its rule.
    pub(in crate::logic) fn orphaned_problems(
        &self,
        has_ended: impl Fn(&InstanceKey) -> bool,
        now_ms: i64,
    ) -> Vec<(Name, String)> {
        let ended = self.table.owners().filter(|owner| has_ended(owner));
        ended.filter_map(|owner| Some((owner.rule.clone(), self.problem_of(owner, now_ms)?))).collect()
    }

    pub(in crate::logic) fn next_timer_of(&self, owner: &InstanceKey) -> Option<(i64, &'static str)> {
        self.table.of_owner(owner).filter_map(|(_, desired)| desired.next_timer()).min()
    }
}
