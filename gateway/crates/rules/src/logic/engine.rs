//! The rules of one tenant or one trial, with their instances and timers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use jiff::civil::Time;
use tidegate_base::fast_hash::FastHashMap;
use tidegate_core::site::Calendar;

use super::evaluator::Evaluated;
use super::firing::Firing;
use super::index::{InstanceKey, RuleIndex};
use super::input::DeletedReadings;
use super::instance::{Instance, Review};
use super::plugin_states::PluginStates;
use super::reconciler::{HardwareSwap, Intervention};
use super::state::InstanceState;
use super::step::{Environment, InstanceStep, Limits};
use super::totals::DailyTotal;
use super::units::UnitRecord;
use super::values::LatestValues;
use super::waiting_steps::WaitingSteps;
use crate::spec::{Name, Rule, ValueRef};

/// The new state of an instance. Without bytes, the stored one is to be deleted.
#[derive(Debug)]
pub(crate) struct StateChange {
    pub(crate) rule: Name,
    pub(crate) instance: Name,
    pub(crate) bytes: Bytes,
}

pub(super) struct RunningRule {
    pub(crate) rule: Arc<Rule>,
    /// Boxed, because a map has spare capacity and most rules have one instance.
    pub(crate) instances: FastHashMap<Name, Box<Instance>>,
    /// The values without `*`, with which the instance for a new device starts.
    pub(crate) common_values: LatestValues,
    pub(crate) common_totals: Vec<DailyTotal>,
    pub(super) units: UnitRecord,
    /// When a device last got no instance.
    pub(crate) refused_ms: Option<i64>,
    /// Whether the database may lack instances that have fired, because it is a copy or a run has left no record.
    pub(crate) may_have_fired: bool,
}

pub(crate) struct RuleEngine {
    pub(super) environment: Environment,
    pub(super) rules: FastHashMap<Name, RunningRule>,
    pub(super) index: RuleIndex,
    /// The times that daylight saving skips all come at the end of the gap, so each rule's time of day orders them.
    pub(super) timers: BTreeSet<(i64, Option<Time>, InstanceKey)>,
    /// A large instance counts as several.
    pub(super) instance_count: usize,
    pub(super) waiting: WaitingSteps,
    /// The readings that slow rules have skipped and not reviewed yet.
    pub(super) skipped: WaitingSteps,
    pub(super) reviews: FastHashMap<InstanceKey, Review>,
    /// By rule, the indexes of the values that an edit has just added to its waiting steps.
    pub(super) added_values: BTreeMap<Name, Vec<usize>>,
    /// The instances whose state may have changed.
    dirty: Vec<InstanceKey>,
    /// The removed instances that have a stored state.
    removed: BTreeMap<InstanceKey, Bytes>,
}

impl RuleEngine {
    pub(crate) fn new(calendar: Calendar, limits: Limits) -> Self {
        Self {
            environment: Environment::new(calendar, limits),
            rules: FastHashMap::default(),
            index: RuleIndex::default(),
            timers: BTreeSet::new(),
            instance_count: 0,
            waiting: WaitingSteps::default(),
            skipped: WaitingSteps::default(),
            reviews: FastHashMap::default(),
            added_values: BTreeMap::new(),
            dirty: Vec::new(),
            removed: BTreeMap::new(),
        }
    }

    pub(crate) fn set_limits(&mut self, limits: Limits) {
        self.environment.limits = limits;
    }

    pub(crate) fn plugin_states(&mut self) -> &mut PluginStates {
        &mut self.environment.usage.plugin_states
    }

    /// The numbers of instances and of delayed actions.
    pub(crate) fn usage(&self) -> (usize, usize) {
        (self.instance_count, self.environment.usage.timers)
    }

    pub(crate) fn has_rule(&self, name: &str) -> bool {
        self.rules.contains_key(name)
    }

    /// Whether a report of this value can have any effect.
    pub(crate) fn wants(&self, device: &str, value: &str) -> bool {
        self.index.get(device, value).next().is_some()
            || self.environment.reconciler.table.of_device(device).next().is_some()
    }

    pub(crate) fn next_wake_ms(&self) -> Option<i64> {
        if !self.environment.outcome.firings.is_empty() {
            return Some(self.environment.now_ms);
        }
        let of_instances = self.timers.first().map(|(time_ms, ..)| *time_ms);
        let of_reconciler = self.environment.reconciler.table.next_timer().map(|(time_ms, _)| *time_ms);
        of_instances.into_iter().chain(of_reconciler).min()
    }

    /// Adds a rule with the stored states of its instances, or replaces the rule of that name and keeps its states.
    /// The next inputs should be the rule's current values, as stored reports.
    pub(crate) fn insert_rule(&mut self, rule: Arc<Rule>, stored: Vec<(Name, Bytes)>, now_ms: i64) {
        self.advance_time(now_ms);
        let previous = self.rules.get(&rule.name).map(|running| running.rule.clone());
        if let Some(previous) = &previous {
            rule.restore_first_units(&previous.first_units());
        }
        if let Some(running) = self.rules.get_mut(&rule.name).filter(|old| old.rule.fingerprint == rule.fingerprint) {
            running.rule = rule;
            return;
        }
        let keeps_instances = previous.as_ref().is_some_and(|old| has_same_instances(old, &rule));
        if let Some(previous) = &previous {
            self.adapt_waiting_to_edit(previous, &rule, keeps_instances);
        }
        let mut states = BTreeMap::new();
        for (instance, bytes) in stored {
            match InstanceState::decode(&bytes) {
                Ok(state) => states.extend([(instance.clone(), state)]),
                Err(error) => tracing::error!(%error, rule = &*rule.name, "the stored state of a rule is damaged"),
            }
            self.removed.insert(InstanceKey { rule: rule.name.clone(), instance }, bytes);
        }
        states.extend(self.unload(&rule.name, keeps_instances.then_some(&*rule)));
        if !rule.has_wildcard() {
            states.entry(Name::default()).or_insert_with(|| (rule.fingerprint, InstanceState::default()));
        }
        let mut units = UnitRecord::default();
        for (_, state) in states.values_mut() {
            rule.restore_first_units(&state.first_units);
            if !state.first_units.is_empty() {
                state.first_units = rule.first_units();
                units.saved_count = units.saved_count.max(state.first_units.len());
            }
            // A total is in the unit that its rule had.
            let is_in_unit = |total: &DailyTotal| {
                previous
                    .as_ref()
                    .is_none_or(|previous| previous.unit_of(&total.address) == rule.unit_of(&total.address))
            };
            state.totals.retain(is_in_unit);
        }
        indexed_values(&rule).for_each(|address| self.index.insert(address, &rule.name));
        let running = RunningRule {
            rule: rule.clone(),
            instances: FastHashMap::default(),
            common_values: LatestValues::new(&rule),
            common_totals: Vec::new(),
            units,
            refused_ms: None,
            may_have_fired: false,
        };
        self.rules.insert(rule.name.clone(), running);
        for (instance, (fingerprint, state)) in states {
            let key = InstanceKey { rule: rule.name.clone(), instance };
            self.add_instance(&key, state, fingerprint != rule.fingerprint);
            if key.instance.is_empty() == rule.has_wildcard() {
                self.finish_instance(&key);
            }
        }
    }

    /// The firings clear the rule's alarms, and switch off what it has switched on.
    pub(crate) fn remove_rule(&mut self, name: &str, now_ms: i64) -> Vec<Firing> {
        self.advance_time(now_ms);
        self.retain_waiting(|step| &*step.key.rule != name);
        self.unload(name, None);
        std::mem::take(&mut self.environment.outcome.firings)
    }

    /// Removes the device's instances, and makes its values unknown to the other rules.
    pub(crate) fn remove_device(&mut self, device: &str, now_ms: i64) -> Vec<Firing> {
        self.advance_time(now_ms);
        self.environment.reconciler.remove_device(device);
        self.retain_waiting(|step| &*step.key.instance != device);
        let mut affected = Vec::new();
        for running in self.rules.values_mut() {
            running.common_values.forget_device(&running.rule, device);
            running.units.forget_device(device);
            let is_named = running.rule.watches().iter().any(|address| &*address.device == device);
            affected.extend(running.keys((!is_named).then_some(device)));
        }
        affected.sort_unstable();
        for key in affected {
            self.step(&key, &[], |step| step.forget_device(device));
            if &*key.instance == device {
                self.finish_instance(&key);
            }
        }
        std::mem::take(&mut self.environment.outcome.firings)
    }

    /// Leaves the old and the new hardware as if their rules were deleted, and gives the new one the desired values of the
    /// kept device. The next timers send the commands.
    pub(crate) fn replace_hardware(&mut self, swap: &HardwareSwap<'_>, now_ms: i64) {
        self.advance_time(now_ms);
        let desired = swap.addresses().flat_map(|address| self.environment.reconciler.table.of_device(address));
        let owners: BTreeSet<_> = desired.map(|(_, desired)| desired.owner.clone()).collect();
        let mut last_commands = Vec::new();
        for owner in owners {
            #[expect(clippy::redundant_closure_for_method_calls, reason = "the method would have one fixed lifetime")]
            let commands = self.step(&owner, &[], |step| step.plan_last_commands()).unwrap_or_default();
            last_commands.extend(commands.into_iter().map(|command| (owner.clone(), command)));
        }
        let now_ms = self.environment.now_ms;
        self.environment.reconciler.replace_hardware(swap, last_commands, now_ms);
        self.start_new_baselines(|device, _| device == swap.retired || swap.addresses().any(|own| &**own == device));
    }

    /// Makes the next reading of some values the baseline of their rates and totals. `is_replaced` gets the address of a
    /// device and the name of a value.
    pub(crate) fn start_new_baselines(&mut self, is_replaced: impl Fn(&str, &str) -> bool) {
        let is_affected = |address: &ValueRef, instance: &str| {
            let device = if address.is_wildcard() { instance } else { &address.device };
            is_replaced(device, &address.value)
        };
        let calendar = &self.environment.calendar;
        let mut affected = Vec::new();
        for running in self.rules.values_mut() {
            let totals = &mut running.common_totals;
            running
                .common_values
                .start_new_baselines(&running.rule, totals, calendar, |address| is_affected(address, ""));
            affected.extend(running.keys_reading(|address, instance| is_affected(address, instance)));
        }
        for key in affected {
            self.step(&key, &[], |step| {
                let totals = &mut step.instance.state.totals;
                let calendar = &step.environment.calendar;
                step.instance
                    .values
                    .start_new_baselines(step.rule, totals, calendar, |address| is_affected(address, &key.instance));
            });
        }
    }

    /// The next inputs should be the value's remaining reading, as a stored report.
    pub(crate) fn forget_readings(&mut self, deleted: &DeletedReadings<'_>, now_ms: i64) {
        self.advance_time(now_ms);
        let mut affected = Vec::new();
        for running in self.rules.values_mut() {
            running.common_values.forget_readings(&running.rule, "", deleted);
            affected.extend(running.keys_reading(|address, instance| deleted.are_of(address, instance)));
        }
        for key in affected {
            self.step(&key, &[], |step| {
                step.instance.values.forget_readings(step.rule, &key.instance, deleted);
                // `onUnknown` has to look at the values again.
                step.instance.last_step_ms = None;
            });
        }
    }

    pub(crate) fn set_calendar(&mut self, calendar: Calendar, now_ms: i64) {
        if calendar == self.environment.calendar {
            return;
        }
        self.advance_time(now_ms);
        let day_end_ms = calendar.next_midnight(now_ms);
        self.environment.calendar = calendar;
        self.realign(|instance| {
            // A time that has passed only in the new zone was not missed.
            instance.state.scheduled_ms = None;
            let current = instance.state.totals.iter_mut().filter(|total| total.day_end_ms > now_ms);
            current.for_each(|total| total.day_end_ms = day_end_ms);
        });
    }

    /// Durations ignore the jump, and times of day follow it. `now_ms` is the time after the jump.
    pub(crate) fn clock_changed(&mut self, jump_ms: i64, now_ms: i64) {
        self.environment.now_ms = now_ms;
        self.environment.reconciler.shift(jump_ms, now_ms);
        self.rules.values_mut().for_each(|running| running.common_values.shift(jump_ms));
        self.rules.values_mut().flat_map(|running| &mut running.common_totals).for_each(|total| total.shift(jump_ms));
        self.retain_waiting(|step| {
            step.at_ms += jump_ms;
            true
        });
        self.realign(|instance| instance.shift(jump_ms));
    }

    /// The states that have changed since the last call.
    pub(crate) fn take_changes(&mut self) -> Vec<StateChange> {
        let change = |key: InstanceKey, bytes| StateChange { rule: key.rule, instance: key.instance, bytes };
        let removed = std::mem::take(&mut self.removed).into_keys();
        let mut changes: Vec<_> = removed.map(|key| change(key, Bytes::new())).collect();
        for key in std::mem::take(&mut self.dirty) {
            let Some(running) = self.rules.get_mut(&key.rule) else { continue };
            let Some(instance) = running.instances.get_mut(&key.instance) else { continue };
            instance.is_dirty = false;
            let bytes = instance.state.encode(running.rule.fingerprint);
            if bytes != instance.saved {
                instance.saved = bytes.clone();
                changes.push(change(key, bytes));
            }
        }
        changes
    }

    /// The key and the stored form of each desired value that has changed since the last call.
    pub(crate) fn take_desired_changes(&mut self) -> Vec<(String, Bytes)> {
        self.environment.reconciler.table.take_changes()
    }

    /// Time never goes back, except through [`RuleEngine::clock_changed`].
    pub(super) fn advance_time(&mut self, now_ms: i64) {
        self.environment.now_ms = self.environment.now_ms.max(now_ms);
    }

    /// Changes an instance, if it exists, and updates its timer.
    pub(super) fn step<T>(
        &mut self,
        key: &InstanceKey,
        results: &[Evaluated],
        change: impl FnOnce(&mut InstanceStep<'_>) -> T,
    ) -> Option<T> {
        let RunningRule { rule, instances, .. } = self.rules.get_mut(&key.rule)?;
        let instance = instances.get_mut(&key.instance)?;
        let environment = &mut self.environment;
        environment.usage.subtract(&key.rule, &instance.state);
        let now_ms = environment.now_ms;
        let result = change(&mut InstanceStep {
            key,
            rule,
            instance,
            environment,
            results,
            now_ms,
            due_ms: now_ms,
            queued_row: None,
        });
        environment.usage.add(&key.rule, &instance.state);
        let wake_ms = instance.next_timer(rule).map(|(time_ms, _)| time_ms);
        if wake_ms != instance.wake_ms {
            if let Some(old_ms) = std::mem::replace(&mut instance.wake_ms, wake_ms) {
                self.timers.remove(&(old_ms, rule.trigger.clock_time(), key.clone()));
            }
            self.timers.extend(wake_ms.map(|wake_ms| (wake_ms, rule.trigger.clock_time(), key.clone())));
        }
        if !instance.is_dirty {
            instance.is_dirty = true;
            self.dirty.push(key.clone());
        }
        self.record_interventions();
        Some(result)
    }

    /// Turns what the reconciler has done into firings of the rules that it has acted for.
    pub(super) fn record_interventions(&mut self) {
        let now_ms = self.environment.now_ms;
        for Intervention { owner, cause, branch, effect } in
            std::mem::take(&mut self.environment.reconciler.interventions)
        {
            if self.has_instance(&owner) {
                self.step(&owner, &[], |step| step.record_firing(cause, branch, vec![effect]));
                continue;
            }
            let InstanceKey { rule, instance } = owner;
            let (values, effects) = (Vec::new(), vec![effect]);
            let firing = Firing {
                rule,
                instance,
                time_ms: now_ms,
                fired_ms: now_ms,
                due_ms: now_ms,
                cause,
                branch,
                values,
                effects,
            };
            self.environment.outcome.firings.push(firing);
        }
        for (key, text) in std::mem::take(&mut self.environment.reconciler.displaced) {
            self.step(&key, &[], |step| step.record_incident("action", text));
        }
    }

    pub(super) fn has_instance(&self, key: &InstanceKey) -> bool {
        self.rules.get(&key.rule).is_some_and(|running| running.instances.contains_key(&key.instance))
    }

    pub(super) fn add_instance(&mut self, key: &InstanceKey, mut state: InstanceState, is_edited: bool) {
        let Some(running) = self.rules.get_mut(&key.rule) else { return };
        self.environment.reconciler.import_released(key, &mut state, self.environment.now_ms);
        if !running.rule.declares_safety() {
            // Version 0.3.0 did not store whether a delayed command is safe.
            for delayed in &mut state.delayed {
                let is_safe = delayed.ends_sequence || delayed.effect.switches_off();
                delayed.effect.update_options(|options| options.is_safe |= is_safe);
            }
        }
        let values = running.common_values.clone();
        let mut instance = Instance::new(&running.rule, key.instance.clone(), values, state, self.environment.now_ms);
        instance.saved = self.removed.remove(key).unwrap_or_default();
        if is_edited {
            instance.adapt_to_edit(&running.rule);
        }
        instance.state.must_secure |= running.may_have_fired && instance.is_unfired(&running.rule);
        self.instance_count += running.rule.instance_weight();
        self.environment.usage.add(&key.rule, &instance.state);
        running.instances.insert(key.instance.clone(), Box::new(instance));
        self.step(key, &[], |step| {
            step.instance.align_with_clock(step.rule, &step.environment.calendar, step.now_ms);
            step.expect_pending_commands();
            if is_edited {
                step.adapt_desired_values();
            }
        });
    }

    fn finish_instance(&mut self, key: &InstanceKey) {
        self.step(key, &[], |step| {
            step.finish();
        });
        self.take_instance(key);
    }

    fn take_instance(&mut self, key: &InstanceKey) -> Option<InstanceState> {
        let running = self.rules.get_mut(&key.rule)?;
        let instance = *running.instances.remove(&key.instance)?;
        self.instance_count -= running.rule.instance_weight();
        if !instance.state.first_units.is_empty() {
            running.units.saved_count = 0;
        }
        self.environment.usage.subtract(&key.rule, &instance.state);
        if let Some(wake_ms) = instance.wake_ms {
            self.timers.remove(&(wake_ms, running.rule.trigger.clock_time(), key.clone()));
        }
        if !instance.saved.is_empty() {
            self.removed.insert(key.clone(), instance.saved);
        }
        Some(instance.state)
    }

    /// Removes a rule. Finishes its instances, or returns their states and its fingerprint for a successor.
    fn unload(&mut self, name: &str, successor: Option<&Rule>) -> Vec<(Name, (u32, InstanceState))> {
        let Some(running) = self.rules.get(name) else { return Vec::new() };
        let rule = running.rule.clone();
        let mut states = Vec::new();
        for key in running.keys(None) {
            let Some(successor) = successor else {
                self.finish_instance(&key);
                continue;
            };
            self.step(&key, &[], |step| step.leave_targets(successor));
            if let Some(state) = self.take_instance(&key) {
                states.push((key.instance, (rule.fingerprint, state)));
            }
        }
        indexed_values(&rule).for_each(|address| self.index.remove(address, name));
        self.rules.remove(name);
        states
    }

    fn realign(&mut self, change: impl Fn(&mut Instance)) {
        let keys: Vec<_> = self.rules.values().flat_map(|running| running.keys(None)).collect();
        for key in keys {
            self.step(&key, &[], |step| {
                change(step.instance);
                step.instance.align_with_clock(step.rule, &step.environment.calendar, step.now_ms);
            });
        }
    }
}

impl RunningRule {
    /// The keys of the instances that read a certain value. `is_wanted` gets its address and the instance's name.
    pub(super) fn keys_reading(&self, is_wanted: impl Fn(&ValueRef, &Name) -> bool) -> Vec<InstanceKey> {
        let mut keys = self.keys(None);
        keys.retain(|key| self.rule.sources.iter().any(|source| is_wanted(&source.address, &key.instance)));
        keys
    }

    /// The key of the device's instance if it has one, or without a device, those of all instances.
    pub(super) fn keys(&self, device: Option<&str>) -> Vec<InstanceKey> {
        let key = |(instance, _): (&Name, _)| InstanceKey { rule: self.rule.name.clone(), instance: instance.clone() };
        match device {
            Some(device) => self.instances.get_key_value(device).into_iter().map(key).collect(),
            None => {
                // The order of firings must not depend on the hash.
                let mut keys: Vec<_> = self.instances.iter().map(key).collect();
                keys.sort_unstable();
                keys
            }
        }
    }
}

fn indexed_values(rule: &Rule) -> impl Iterator<Item = &ValueRef> {
    let read = rule.reads().map(|(_, address)| address);
    read.chain(rule.set_targets().filter(|_| rule.override_ms.is_some()))
}

/// Whether every device with an instance of the old rule also has one of the new rule.
fn has_same_instances(old: &Rule, new: &Rule) -> bool {
    old.reads().all(|(_, address)| !address.is_wildcard() || new.reads().any(|(_, other)| other == address))
}
