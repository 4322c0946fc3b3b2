//! Takes the staleness of values from the table of current values. Rules have no test of their own, except `maxAge`.

use std::collections::BTreeSet;

use super::engine::RuleEngine;
use super::index::InstanceKey;
use super::step::InstanceStep;
use super::triggers::Stimulus;
use crate::spec::{Name, ValueRef};

/// Says whether a value is stale. Repeating it is harmless.
#[derive(Clone, Debug)]
pub(crate) struct QualityReport {
    /// All addresses of the device, the usual one first.
    pub(crate) addresses: Vec<Name>,
    pub(crate) value: Name,
    /// The time until which its reading counts in an integral. `None` if the value is no longer stale.
    pub(crate) stale_since_ms: Option<i64>,
    /// The report says nothing about a reading that has arrived after this time.
    pub(crate) known_until_ms: i64,
    /// Whether it belongs to the stored values with which rules start.
    pub(crate) is_stored: bool,
}

impl QualityReport {
    /// Whether it is about the value at `address`, in which `*` stands for `instance`.
    pub(super) fn is_about(&self, address: &ValueRef, instance: &str) -> bool {
        let device = if address.is_wildcard() { instance } else { &address.device };
        address.value == self.value && self.addresses.iter().any(|own| &**own == device)
    }
}

impl RuleEngine {
    /// Updates the values with which new instances start, and returns the instances that the report concerns.
    pub(super) fn instances_for_quality(&mut self, report: &QualityReport) -> BTreeSet<InstanceKey> {
        let mut keys = BTreeSet::new();
        let environment = &self.environment;
        for device in &report.addresses {
            for (rule, is_wildcard) in self.index.get(device, &report.value) {
                let Some(running) = self.rules.get_mut(rule) else { continue };
                running.common_values.set_staleness(
                    &running.rule,
                    "",
                    &mut running.common_totals,
                    report,
                    &environment.calendar,
                    environment.now_ms,
                );
                keys.extend(running.keys(is_wildcard.then_some(device)));
            }
        }
        keys
    }
}

impl InstanceStep<'_> {
    /// Returns whether the instance must be evaluated.
    pub(super) fn observe_quality(&mut self, report: &QualityReport) -> Option<Stimulus> {
        let instance = &mut *self.instance;
        // A new instance with a state has a timer for its stale values. A running one gets a report of its own.
        if report.is_stored && instance.last_step_ms.is_some() {
            return None;
        }
        let calendar = &self.environment.calendar;
        let totals = &mut instance.state.totals;
        let has_changed =
            instance.values.set_staleness(self.rule, &instance.name, totals, report, calendar, self.now_ms);
        let stimulus = if report.stale_since_ms.is_some() { Stimulus::Outage } else { Stimulus::Timer };
        (has_changed && !report.is_stored).then_some(stimulus)
    }
}
