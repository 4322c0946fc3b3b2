//! The steps that slow rules have not made yet.
//!
//! # Stored format
//!
//! A [`WaitingStep`] as JSON, under its number. Fields may be added but never renamed. A step for a timer is not stored,
//! because the timer is still due after a restart.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tidegate_base::fast_hash::FastHashMap;
use tidegate_plugin::{DeviceValue, RuleTrigger};

use super::evaluator::Evaluated;
use super::firing::is_default;
use super::index::InstanceKey;
use super::state::InstanceState;
use super::triggers::Stimulus;
use super::values::Row;
use crate::spec::{Name, Rule};

/// Limit on the steps of all rules, beyond one for each instance. The skipped readings have the same limit again.
pub(super) const MAX_SURPLUS_STEPS: usize = 10_000;
/// A step with larger values counts as several, so that the limit also bounds memory.
const VALUE_BYTES_PER_STEP: usize = 256;

/// An evaluation of an instance, with the values that the instance had when it was due.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct WaitingStep {
    pub(super) key: InstanceKey,
    pub(super) at_ms: i64,
    pub(super) stimulus: Stimulus,
    pub(super) row: Row,
    /// `row` with the last readings in place of its unknown values, if the rule may act on those.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) last_readings: Option<Row>,
    pub(super) is_live: bool,
    /// The number of rules whose stored values have led to this step.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) chain_length: usize,
    /// Whether its readings are too old to act on, or of unknown age.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) is_outdated: bool,
    /// Whether a newer reading has overtaken it, so that it waits for its review.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) is_skipped: bool,
    /// In the first of the steps that an instance has skipped at once: the state that the instance had then.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) skipped_from: Option<Box<InstanceState>>,
}

impl WaitingStep {
    /// The arguments of the rule's expressions.
    pub(super) fn arguments(&self) -> &Row {
        self.last_readings.as_ref().unwrap_or(&self.row)
    }

    fn weight(&self) -> usize {
        let values = self.row.iter().chain(self.last_readings.iter().flatten());
        let bytes = values.map(|value| size_of_val(value) + value.as_ref().map_or(0, DeviceValue::text_bytes));
        let state = self.skipped_from.as_deref();
        let state_bytes = state.map_or(0, |state| size_of_val(state) + state.plugin_state.len());
        1 + (bytes.sum::<usize>() + state_bytes) / VALUE_BYTES_PER_STEP
    }

    /// Takes the values of a later step of the same instance, and keeps the reason for either.
    fn merge(&mut self, later: Self, max_late_ms: i64) {
        let stimulus = match (self.stimulus, later.stimulus) {
            (Stimulus::Reading(first), Stimulus::Reading(second)) => Stimulus::Reading(first.union(second)),
            (Stimulus::Update, stimulus) | (Stimulus::Timer, stimulus @ Stimulus::Restoration) => stimulus,
            (earlier, Stimulus::Timer | Stimulus::Update | Stimulus::Restoration) => earlier,
            (_, stimulus) => stimulus,
        };
        // A timer does not make an old reading current.
        let has_no_new_reading = !matches!(later.stimulus, Stimulus::Reading(_));
        if has_no_new_reading && matches!(stimulus, Stimulus::Reading(_)) {
            self.is_outdated |= later.at_ms - self.at_ms > max_late_ms;
        } else {
            self.is_outdated = later.is_outdated;
        }
        *self = Self { stimulus, is_outdated: self.is_outdated, ..later };
    }

    fn encode(&self) -> Bytes {
        if matches!(self.stimulus, Stimulus::Timer) {
            return Bytes::new();
        }
        serde_json::to_vec(self).expect("invariant: a step is serializable").into_boxed_slice().into()
    }
}

/// How far the first step of a queue has come.
#[derive(Default)]
pub(super) struct Progress {
    /// The id of the call that is in flight.
    pub(super) call: Option<u64>,
    /// Why that call asks the plugin.
    pub(super) trigger: Option<RuleTrigger>,
    /// Those of the expressions, once they are known.
    pub(super) results: Option<Vec<Evaluated>>,
}

/// The waiting steps of one rule. It is never empty.
#[derive(Default)]
pub(super) struct RuleQueue {
    /// Each with its number.
    steps: VecDeque<(u64, WaitingStep)>,
    /// The number of steps of each instance.
    counts: FastHashMap<Name, usize>,
    weight: usize,
    pub(super) progress: Progress,
}

impl RuleQueue {
    pub(super) fn first(&self) -> &WaitingStep {
        &self.steps[0].1
    }

    pub(super) fn len(&self) -> usize {
        self.steps.len()
    }

    pub(super) fn has_started(&self) -> bool {
        self.progress.call.is_some() || self.progress.results.is_some()
    }

    /// The arguments with which the rule's expressions have yet to be evaluated for the first step, if any.
    pub(super) fn pending_arguments(&self, rule: &Rule) -> Option<&Row> {
        let is_pending = self.progress.results.is_none() && !rule.expressions().is_empty();
        Some(self.first().arguments()).filter(|row| is_pending && !row.contains(&None))
    }

    /// The results for the first step's values, and those for its last readings. At most one of them has any.
    pub(super) fn results(&self) -> (Vec<Evaluated>, Vec<Evaluated>) {
        let results = self.progress.results.clone().unwrap_or_default();
        if self.first().last_readings.is_some() { (Vec::new(), results) } else { (results, Vec::new()) }
    }

    /// About the weight of the steps that merging would remove.
    fn surplus(&self) -> usize {
        self.weight - self.weight * self.counts.len() / self.steps.len()
    }

    fn push(&mut self, number: u64, step: WaitingStep) {
        *self.counts.entry(step.key.instance.clone()).or_default() += 1;
        self.weight += step.weight();
        self.steps.push_back((number, step));
    }
}

/// The queues of all rules that have waiting steps.
#[derive(Default)]
pub(super) struct WaitingSteps {
    queues: BTreeMap<Name, RuleQueue>,
    /// For steps and calls.
    next_number: u64,
    /// The new stored form of each step that has changed. Without bytes, the stored one is to be deleted.
    changes: BTreeMap<u64, Bytes>,
}

impl WaitingSteps {
    pub(super) fn has_rule(&self, rule: &str) -> bool {
        self.queues.contains_key(rule)
    }

    pub(super) fn has_instance(&self, key: &InstanceKey) -> bool {
        self.queues.get(&key.rule).is_some_and(|queue| queue.counts.contains_key(&key.instance))
    }

    pub(super) fn get(&self, rule: &str) -> Option<&RuleQueue> {
        self.queues.get(rule)
    }

    pub(super) fn get_mut(&mut self, rule: &str) -> Option<&mut RuleQueue> {
        self.queues.get_mut(rule)
    }

    pub(super) fn rules(&self) -> Vec<Name> {
        self.queues.keys().cloned().collect()
    }

    /// A rule that has no call in flight.
    pub(super) fn next_idle_rule(&self) -> Option<Name> {
        self.queues.iter().find(|(_, queue)| queue.progress.call.is_none()).map(|(rule, _)| rule.clone())
    }

    pub(super) fn take_number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number
    }

    pub(super) fn push(&mut self, step: WaitingStep) {
        let number = self.take_number();
        self.push_as(number, step);
    }

    /// Adds a step under a number from other queues, with which these share their storage.
    pub(super) fn push_as(&mut self, number: u64, step: WaitingStep) {
        self.changes.insert(number, step.encode());
        self.queues.entry(step.key.rule.clone()).or_default().push(number, step);
    }

    /// Makes new steps and calls get higher numbers than this one.
    pub(super) fn continue_after(&mut self, number: u64) {
        self.next_number = number;
    }

    /// Adds a stored step, or deletes it if it is `None`. The numbers must ascend.
    pub(super) fn restore(&mut self, number: u64, step: Option<WaitingStep>) {
        if let Some(step) = step {
            self.queues.entry(step.key.rule.clone()).or_default().push(number, step);
        } else {
            self.changes.insert(number, Bytes::new());
        }
    }

    pub(super) fn pop(&mut self, rule: &str) -> Option<WaitingStep> {
        let queue = self.queues.get_mut(rule)?;
        let (number, step) = queue.steps.pop_front()?;
        queue.progress = Progress::default();
        queue.weight -= step.weight();
        if let Entry::Occupied(mut count) = queue.counts.entry(step.key.instance.clone()) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
        if queue.steps.is_empty() {
            self.queues.remove(rule);
        }
        self.changes.insert(number, Bytes::new());
        Some(step)
    }

    /// Replaces a rule's first step, which must not have started.
    pub(super) fn replace_first(&mut self, step: WaitingStep) {
        let Some(queue) = self.queues.get_mut(&step.key.rule) else { return };
        let (number, first) = &mut queue.steps[0];
        queue.weight = queue.weight + step.weight() - first.weight();
        self.changes.insert(*number, step.encode());
        *first = step;
    }

    /// Removes the steps of a rule for which `change` returns `false`. It may change their times and `is_outdated`.
    pub(super) fn retain(&mut self, rule: &str, mut change: impl FnMut(&mut WaitingStep) -> bool) {
        let Some((rule, RuleQueue { steps, progress, .. })) = self.queues.remove_entry(rule) else { return };
        let mut queue = RuleQueue { progress, ..RuleQueue::default() };
        for (index, (number, mut step)) in steps.into_iter().enumerate() {
            let before = (step.at_ms, step.is_outdated);
            if change(&mut step) {
                if before != (step.at_ms, step.is_outdated) {
                    self.changes.insert(number, step.encode());
                }
                queue.push(number, step);
                continue;
            }
            self.changes.insert(number, Bytes::new());
            if index == 0 {
                queue.progress = Progress::default();
            }
        }
        if !queue.steps.is_empty() {
            self.queues.insert(rule, queue);
        }
    }

    /// Like [`WaitingSteps::retain`], but `change` may change anything except the key.
    pub(super) fn rewrite(&mut self, rule: &str, change: impl FnMut(&mut WaitingStep) -> bool) {
        self.retain(rule, change);
        let steps = self.queues.get(rule).into_iter().flat_map(|queue| &queue.steps);
        self.changes.extend(steps.map(|(number, step)| (*number, step.encode())));
    }

    /// The rule with the most steps, if all steps together exceed the limit.
    pub(super) fn largest_rule_beyond_limit(&self) -> Option<Name> {
        if self.queues.values().map(|queue| queue.weight).sum::<usize>() <= MAX_SURPLUS_STEPS {
            return None;
        }
        self.queues.iter().max_by_key(|(_, queue)| queue.weight).map(|(rule, _)| rule.clone())
    }

    /// The rule that has to give way, if there are too many steps.
    pub(super) fn overflowing_rule(&self) -> Option<Name> {
        if self.queues.values().map(RuleQueue::surplus).sum::<usize>() <= MAX_SURPLUS_STEPS {
            return None;
        }
        self.queues.iter().max_by_key(|(_, queue)| queue.surplus()).map(|(rule, _)| rule.clone())
    }

    /// Merges the steps of each instance into its first one, so that no instance loses its position. Returns the
    /// readings that newer ones have replaced, in order for each instance.
    pub(super) fn merge(&mut self, rule: &str, max_late_ms: i64) -> Vec<WaitingStep> {
        let mut skipped = Vec::new();
        let Some(queue) = self.queues.get_mut(rule).filter(|queue| queue.counts.len() < queue.steps.len()) else {
            return skipped;
        };
        let started = usize::from(queue.has_started());
        let mut merged: Vec<(u64, WaitingStep)> = Vec::new();
        let mut positions = FastHashMap::default();
        let mut newest_readings = FastHashMap::default();
        for (index, (number, step)) in std::mem::take(&mut queue.steps).into_iter().enumerate() {
            match step.stimulus {
                Stimulus::Reading(_) if index >= started => {
                    skipped.extend(newest_readings.insert(step.key.instance.clone(), step.clone()));
                }
                Stimulus::Outage => skipped.extend(newest_readings.remove(&step.key.instance)),
                _ => {}
            }
            let Some(&position) = positions.get(&step.key.instance) else {
                if index >= started {
                    positions.insert(step.key.instance.clone(), merged.len());
                }
                merged.push((number, step));
                continue;
            };
            let (first_number, first) = &mut merged[position];
            first.merge(step, max_late_ms);
            self.changes.insert(*first_number, first.encode());
            self.changes.insert(number, Bytes::new());
        }
        queue.counts.clear();
        queue.weight = 0;
        for (number, step) in merged {
            queue.push(number, step);
        }
        skipped
    }

    pub(super) fn take_changes(&mut self) -> BTreeMap<u64, Bytes> {
        std::mem::take(&mut self.changes)
    }
}
