//! A rule can read and do only what its author, or the user who runs it, could through the API.
//!
//! Owning a device does not replace a role here, because `*` and an address can later stand for another user's device.

use tidegate_core::gate::{Power, Right};
use tidegate_server::access::Role;

use super::action::Write;
use super::rule::Rule;
use super::values::ValueRef;

impl Rule {
    /// What the rule reads and does.
    pub fn powers(&self) -> Vec<Power> {
        let power = |field: &str, right| Power { effect: format!("{field} of the rule '{}'", self.name), right };
        let mut powers = Vec::new();
        if self.reads().next().is_some() {
            powers.push(power("values", Right::Role(Role::MeasurementRead)));
        }
        for (field, write) in self.writes() {
            let right = match write {
                Write::Set(..) => Right::Role(Role::TidegateValueSet),
                Write::Store(_) => Right::Role(Role::MeasurementAdmin),
                Write::Alarm => Right::Role(Role::AlarmAdmin),
                Write::Event => Right::Role(Role::EventAdmin),
                Write::Publish(filter) => Right::Publish(filter),
            };
            powers.push(power(&field, right));
        }
        powers
    }

    /// The powers of another item that influences this rule: it takes the same rights as editing the rule. `action`
    /// describes the change of that item.
    pub fn powers_of_influence(&self, action: &str) -> Vec<Power> {
        let effect = format!("{action}, which affects the rule '{}'", self.name);
        let rights = [Right::Role(Role::TidegateRuleAdmin)]
            .into_iter()
            .chain(self.powers().into_iter().map(|power| power.right));
        rights.map(|right| Power { effect: effect.clone(), right }).collect()
    }

    /// The values that the rule reads, sets or stores.
    pub fn used_values(&self) -> Vec<&ValueRef> {
        let mut values = self.watches();
        for (_, write) in self.writes() {
            if let Write::Store(target) = write {
                values.push(target);
            }
        }
        values
    }
}
