//! Finds the rules that a message concerns, at a cost that does not depend on the number of other rules.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tidegate_base::fast_hash::FastHashMap;

use crate::spec::{Name, ValueRef, WILDCARD, name_as_text};

#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct InstanceKey {
    #[serde(with = "name_as_text")]
    pub(crate) rule: Name,
    #[serde(with = "name_as_text")]
    pub(crate) instance: Name,
}

/// The names of rules by value name and device.
#[derive(Default)]
pub(super) struct RuleIndex(FastHashMap<Name, FastHashMap<Name, BTreeSet<Name>>>);

impl RuleIndex {
    pub(super) fn insert(&mut self, address: &ValueRef, rule: &Name) {
        let devices = self.0.entry(address.value.clone()).or_default();
        devices.entry(address.device.clone()).or_default().insert(rule.clone());
    }

    pub(super) fn remove(&mut self, address: &ValueRef, rule: &str) {
        let Some(devices) = self.0.get_mut(&address.value) else { return };
        let Some(rules) = devices.get_mut(&address.device) else { return };
        rules.remove(rule);
        if rules.is_empty() {
            devices.remove(&address.device);
        }
        if devices.is_empty() {
            self.0.remove(&address.value);
        }
    }

    /// Each rule with this value, and whether it has it only through `*`.
    pub(super) fn get<'a>(&'a self, device: &str, value: &str) -> impl Iterator<Item = (&'a Name, bool)> + use<'a> {
        let devices = self.0.get(value);
        // A device that calls itself `*` is not every device.
        let named = devices.filter(|_| device != WILDCARD).and_then(|devices| devices.get(device));
        let any = devices.and_then(|devices| devices.get(WILDCARD));
        let named = named.into_iter().flatten().map(|rule| (rule, false));
        named.chain(any.into_iter().flatten().map(|rule| (rule, true)))
    }
}
