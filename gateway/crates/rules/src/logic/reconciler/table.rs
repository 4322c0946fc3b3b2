//! The desired values, indexed by device, by instance and by their next timer.

use std::collections::BTreeSet;
use std::mem;

use bytes::Bytes;
use tidegate_base::fast_hash::FastHashMap;

use super::desired_value::DesiredValue;
use crate::logic::firing::{Effect, Target};
use crate::logic::index::InstanceKey;
use crate::spec::{Name, ValueRef};

/// Limit on the publications that are remembered, because placeholders allow any number of topics.
const MAX_PUBLICATION_BYTES: usize = 2 << 20;
/// The memory of an entry, without its texts.
const ENTRY_BYTES: usize = 512;

#[derive(Default)]
pub(in crate::logic) struct DesiredTable {
    values: FastHashMap<Target, Box<DesiredValue>>,
    /// Each list is sorted.
    by_device: FastHashMap<Name, Vec<Target>>,
    topics: BTreeSet<Target>,
    by_owner: FastHashMap<InstanceKey, BTreeSet<Target>>,
    timers: BTreeSet<(i64, Target)>,
    publication_bytes: usize,
    /// The targets whose stored form may have changed.
    changed: BTreeSet<Target>,
}

fn publication_bytes(desired: &DesiredValue) -> usize {
    match &desired.command {
        Effect::Publish { topic, payload, .. } => ENTRY_BYTES + topic.len() + payload.len(),
        _ => 0,
    }
}

impl DesiredTable {
    pub(in crate::logic) fn get(&self, target: &Target) -> Option<&DesiredValue> {
        self.values.get(target).map(Box::as_ref)
    }

    pub(super) fn targets(&self) -> BTreeSet<Target> {
        self.values.keys().cloned().collect()
    }

    pub(in crate::logic) fn owners(&self) -> impl Iterator<Item = &InstanceKey> {
        self.by_owner.keys()
    }

    pub(in crate::logic) fn of_owner<'a>(
        &'a self,
        owner: &InstanceKey,
    ) -> impl Iterator<Item = (&'a Target, &'a DesiredValue)> + use<'a> {
        self.by_owner.get(owner).into_iter().flatten().map(|target| (target, &*self.values[target]))
    }

    pub(in crate::logic) fn of_device<'a>(
        &'a self,
        device: &'a str,
    ) -> impl Iterator<Item = (&'a ValueRef, &'a DesiredValue)> {
        self.by_device.get(device).into_iter().flatten().filter_map(|target| match target {
            Target::Value(value) => Some((value, &*self.values[target])),
            Target::Topic(_) => None,
        })
    }

    pub(in crate::logic) fn next_timer(&self) -> Option<&(i64, Target)> {
        self.timers.first()
    }

    /// Sets or removes the value of a target, and returns the previous one.
    pub(super) fn replace(&mut self, target: &Target, desired: Option<DesiredValue>) -> Option<DesiredValue> {
        let new_timer = desired.as_ref().and_then(DesiredValue::next_timer).map(|(time_ms, _)| time_ms);
        let new_owner = desired.as_ref().map(|desired| desired.owner.clone());
        self.publication_bytes += desired.as_ref().map_or(0, publication_bytes);
        // Each command passes here twice, so the entry and its timer are kept if possible.
        let (previous, has_changed) = match (self.values.get_mut(target), desired) {
            (Some(entry), Some(desired)) => {
                let has_changed = entry.stored_part() != desired.stored_part();
                (Some(mem::replace(&mut **entry, desired)), has_changed)
            }
            (None, Some(desired)) => {
                self.add_target(target);
                self.values.insert(target.clone(), Box::new(desired));
                (None, true)
            }
            (Some(_), None) => {
                self.remove_target(target);
                (self.values.remove(target).map(|previous| *previous), true)
            }
            (None, None) => (None, false),
        };
        self.publication_bytes -= previous.as_ref().map_or(0, publication_bytes);
        let old_timer = previous.as_ref().and_then(DesiredValue::next_timer).map(|(time_ms, _)| time_ms);
        if old_timer != new_timer {
            if let Some(time_ms) = old_timer {
                self.timers.remove(&(time_ms, target.clone()));
            }
            self.timers.extend(new_timer.map(|time_ms| (time_ms, target.clone())));
        }
        let old_owner = previous.as_ref().map(|previous| &previous.owner);
        if old_owner != new_owner.as_ref() {
            self.move_target(target, old_owner, new_owner.as_ref());
        }
        if has_changed {
            self.changed.insert(target.clone());
        }
        previous
    }

    fn add_target(&mut self, target: &Target) {
        let Target::Value(value) = target else {
            self.topics.insert(target.clone());
            return;
        };
        let targets = self.by_device.entry(value.device.clone()).or_default();
        targets.insert(targets.partition_point(|other| other < target), target.clone());
    }

    fn remove_target(&mut self, target: &Target) {
        let Target::Value(value) = target else {
            self.topics.remove(target);
            return;
        };
        let Some(targets) = self.by_device.get_mut(&value.device) else { return };
        targets.retain(|other| other != target);
        if targets.is_empty() {
            self.by_device.remove(&value.device);
        }
    }

    fn move_target(&mut self, target: &Target, from: Option<&InstanceKey>, to: Option<&InstanceKey>) {
        if let Some(from) = from
            && let Some(targets) = self.by_owner.get_mut(from)
        {
            targets.remove(target);
            if targets.is_empty() {
                self.by_owner.remove(from);
            }
        }
        if let Some(to) = to {
            self.by_owner.entry(to.clone()).or_default().insert(target.clone());
        }
    }

    /// Returns whether a publication fits, if need be in place of those that are settled.
    pub(super) fn make_space(&mut self, target: &Target, desired: &DesiredValue) -> bool {
        let fits = |table: &Self| {
            let replaced_bytes = table.get(target).map_or(0, publication_bytes);
            table.publication_bytes - replaced_bytes + publication_bytes(desired) <= MAX_PUBLICATION_BYTES
        };
        if !fits(self) {
            let settled = self.topics.iter().filter(|topic| !self.values[*topic].is_unsettled());
            for topic in settled.cloned().collect::<Vec<_>>() {
                self.replace(&topic, None);
            }
        }
        fits(self)
    }

    /// The key and the stored form of each value that has changed since the last call. No bytes mean a deletion.
    pub(in crate::logic) fn take_changes(&mut self) -> Vec<(String, Bytes)> {
        let encode = |desired: &DesiredValue| serde_json::to_vec(desired).expect("invariant: all keys are text");
        let changed = mem::take(&mut self.changed).into_iter();
        changed.map(|target| (target.storage_key(), self.get(&target).map(encode).unwrap_or_default().into())).collect()
    }
}
