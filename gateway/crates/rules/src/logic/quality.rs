//! Takes the staleness of values from the table of current values. Rules have no test of their own, except `maxAge`.

use std::collections::BTreeSet;

use super::engine::RuleEngine;
use super::index::InstanceKey;
use super::input::QualityReport;
use super::step::InstanceStep;
use super::triggers::Stimulus;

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
