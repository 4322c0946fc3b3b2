//! Carries the waiting readings of a slow rule over to its new definition.

use std::collections::BTreeSet;

use tidegate_core::site::Calendar;

use super::engine::RuleEngine;
use super::triggers::Stimulus;
use super::values::{LatestValues, Row};
use super::waiting_steps::{Progress, WaitingStep};
use crate::spec::{Derivation, Rule, ValueSource, convert};

/// How the values of a rule's old definition become those of the new one.
struct RowConversion<'a> {
    old: &'a Rule,
    new: &'a Rule,
    /// For each new value, the index of the old one that has its readings.
    origins: Vec<Option<usize>>,
    calendar: &'a Calendar,
}

impl RowConversion<'_> {
    fn convert_row(&self, row: &Row, at_ms: i64) -> Row {
        // This has only the hour and the weekday.
        let mut converted = LatestValues::new(self.new).row(self.new, &[], self.calendar, at_ms);
        for ((cell, source), origin) in converted.iter_mut().zip(&self.new.sources).zip(&self.origins) {
            let [from, to] = [self.old, self.new].map(|rule| rule.unit_of(&source.address).map(|unit| &**unit));
            *cell = origin.and_then(|index| convert(row[index].as_ref()?, from, to));
        }
        converted
    }

    /// Returns whether the step still concerns the rule.
    fn apply(&self, step: &mut WaitingStep) -> bool {
        step.row = self.convert_row(&step.row, step.at_ms);
        let last_readings = step.last_readings.take().filter(|_| self.new.acts_on_last_readings);
        step.last_readings = last_readings.map(|row| self.convert_row(&row, step.at_ms));
        let Stimulus::Reading(arrivals) = &mut step.stimulus else { return true };
        *arrivals = arrivals.rearranged(&self.origins);
        arrivals.can_trigger(self.new)
    }
}

fn find_origin(old: &Rule, new: &Rule, source: &ValueSource) -> Option<usize> {
    let from = old.unit_of(&source.address);
    let to = new.unit_of(&source.address);
    // Rates and totals start again in a new unit.
    let is_convertible = from == to || (source.derivation == Derivation::Latest && from.is_some() && to.is_some());
    let is_same = |own: &ValueSource| own.address == source.address && own.derivation == source.derivation;
    old.sources.iter().position(is_same).filter(|_| is_convertible)
}

impl RuleEngine {
    /// Keeps the readings that the new definition reads too. An instance that loses one decides as after a backlog,
    /// because a sensor may not repeat the reading that calls for the safe state.
    pub(super) fn adapt_waiting_to_edit(&mut self, old: &Rule, new: &Rule, keeps_instances: bool) {
        for queue in [self.waiting.get_mut(&new.name), self.skipped.get_mut(&new.name)].into_iter().flatten() {
            queue.progress = Progress::default();
        }
        if old.has_same_row(new) {
            return;
        }
        self.reviews.retain(|key, _| key.rule != new.name);
        let origins: Vec<_> = new.sources.iter().map(|source| find_origin(old, new, source)).collect();
        self.added_values.insert(new.name.clone(), (0..origins.len()).filter(|it| origins[*it].is_none()).collect());
        let conversion = RowConversion { old, new, origins, calendar: &self.environment.calendar };
        let keeps_steps = keeps_instances && old.has_wildcard() == new.has_wildcard();
        self.skipped.rewrite(&new.name, |step| keeps_steps && conversion.apply(step));
        let mut incomplete = BTreeSet::new();
        self.waiting.rewrite(&new.name, |step| {
            let is_kept = keeps_steps && conversion.apply(step);
            if !is_kept && matches!(step.stimulus, Stimulus::Reading(_)) {
                incomplete.insert(step.key.clone());
            }
            is_kept
        });
        for key in incomplete {
            self.step(&key, &[], |step| step.instance.state.has_backlog = new.plugin.is_none());
        }
    }

    /// Gives the waiting steps the current readings of the values that an edit has added, once the rule has those.
    pub(super) fn fill_added_values(&mut self) {
        for (name, indexes) in std::mem::take(&mut self.added_values) {
            let Some(running) = self.rules.get(&name).filter(|_| !indexes.is_empty()) else { continue };
            let fill = |step: &mut WaitingStep| {
                let Some(instance) = running.instances.get(&step.key.instance) else { return false };
                let current = self.environment.row(&running.rule, instance);
                for row in std::iter::once(&mut step.row).chain(&mut step.last_readings) {
                    for (index, (cell, value)) in row.iter_mut().zip(&current).enumerate() {
                        if cell.is_none() && indexes.contains(&index) {
                            cell.clone_from(value);
                        }
                    }
                }
                true
            };
            self.waiting.rewrite(&name, fill);
            self.skipped.rewrite(&name, fill);
        }
    }
}
