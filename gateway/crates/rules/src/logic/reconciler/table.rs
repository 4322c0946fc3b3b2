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
        let previous = self.values.remove(target).map(|previous| *previous);
        if let Some(previous) = &previous {
            self.publication_bytes -= publication_bytes(previous);
            if let Some((time_ms, _)) = previous.next_timer() {
                self.timers.remove(&(time_ms, target.clone()));
            }
        }
        match (&previous, &desired) {
            (None, Some(_)) => self.add_target(target),
            (Some(_), None) => self.remove_target(target),
            _ => {}
        }
        let old_owner = previous.as_ref().map(|previous| &previous.owner);
        let new_owner = desired.as_ref().map(|desired| &desired.owner);
        if old_owner != new_owner {
            self.move_target(target, old_owner, new_owner);
        }
        if previous.as_ref().map(DesiredValue::stored_part) != desired.as_ref().map(DesiredValue::stored_part) {
            self.changed.insert(target.clone());
        }
        if let Some(desired) = desired {
            self.publication_bytes += publication_bytes(&desired);
            self.timers.extend(desired.next_timer().map(|(time_ms, _)| (time_ms, target.clone())));
            self.values.insert(target.clone(), Box::new(desired));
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
