//! Hands the daily totals that one engine has counted in history to the engine of the live rules.

use std::collections::BTreeMap;

use super::engine::RuleEngine;
use super::index::InstanceKey;
use super::input::HardwareChange;
use super::state::InstanceState;
use super::totals::DailyTotal;
use crate::spec::Name;

/// The totals of one rule.
#[derive(Debug)]
pub(crate) struct CountedTotals {
    rule: Name,
    /// Those of the values without `*`, which all instances share.
    named: Vec<DailyTotal>,
    by_instance: BTreeMap<Name, Vec<DailyTotal>>,
}

impl RuleEngine {
    pub(crate) fn counted_totals(&self, rule: &Name) -> CountedTotals {
        let mut counted = CountedTotals { rule: rule.clone(), named: Vec::new(), by_instance: BTreeMap::new() };
        let Some(running) = self.rules.get(rule) else { return counted };
        counted.named.clone_from(&running.common_totals);
        for (name, instance) in &running.instances {
            let totals = &instance.state.totals;
            if name.is_empty() {
                counted.named.clone_from(totals);
            } else {
                let own = totals.iter().filter(|total| total.address.is_wildcard());
                counted.by_instance.insert(name.clone(), own.cloned().collect());
            }
        }
        counted
    }

    /// Gives a rule the totals that it lacks, and replaces those that `change` affects.
    pub(crate) fn adopt_totals(&mut self, counted: &CountedTotals, change: Option<&HardwareChange>) {
        let adopt = |totals: &mut Vec<DailyTotal>, new: &[DailyTotal], instance: &Name| {
            for total in new {
                match totals.iter_mut().find(|own| own.counts_the_same_as(total)) {
                    None => totals.push(total.clone()),
                    Some(own) if change.is_some_and(|change| change.affects(&own.address, instance)) => {
                        own.clone_from(total);
                    }
                    Some(_) => {}
                }
            }
        };
        let Some(running) = self.rules.get_mut(&counted.rule) else { return };
        if running.rule.has_wildcard() {
            adopt(&mut running.common_totals, &counted.named, &Name::default());
        }
        let weight = running.rule.instance_weight();
        for instance in counted.by_instance.keys() {
            let key = InstanceKey { rule: counted.rule.clone(), instance: instance.clone() };
            if !self.has_instance(&key) && self.instance_count + weight <= self.environment.limits.instances {
                self.add_instance(&key, InstanceState::default(), false);
            }
        }
        for key in self.rules[&counted.rule].keys(None) {
            let own = counted.by_instance.get(&key.instance).map_or(&[][..], Vec::as_slice);
            self.step(&key, &[], |step| {
                adopt(&mut step.instance.state.totals, &counted.named, &key.instance);
                adopt(&mut step.instance.state.totals, own, &key.instance);
            });
        }
    }

    /// Lets the first reading of the new hardware start new baselines, unless it has arrived already.
    pub(crate) fn expect_new_hardware(&mut self, change: &HardwareChange) {
        let mut affected = Vec::new();
        for running in self.rules.values_mut() {
            running.common_values.expect_new_hardware(&running.rule, &Name::default(), change);
            affected.extend(running.keys_reading(|address, instance| change.affects(address, instance)));
        }
        for key in affected {
            self.step(&key, &[], |step| step.instance.values.expect_new_hardware(step.rule, &key.instance, change));
        }
    }
}
