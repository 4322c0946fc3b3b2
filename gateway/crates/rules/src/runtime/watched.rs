//! The values that a tenant's rules use. Every reported value is looked up here, at a cost that does not depend on the
//! number of rules.
//!
//! The index has addresses, not ids, so it also covers devices that appear later. It may select too much, such as an
//! external id that is ambiguous.

use std::collections::HashSet;
use std::sync::Arc;

use tidegate_base::fast_hash::FastHashMap;
use tidegate_core::devices::hierarchy::InventoryIndex;
use tidegate_core::discrete::ONLINE;
use tidegate_core::fields::parse_id_address;

use crate::spec::{Name, Rule, ValueRef, Write};

#[derive(Default)]
pub(super) struct WatchedValues {
    pub(super) by_external_id: FastHashMap<Name, WatchedNames>,
    pub(super) by_id: FastHashMap<u64, WatchedNames>,
    pub(super) of_every_device: Option<WatchedNames>,
}

/// What rules use of one address.
#[derive(Default)]
pub(super) struct WatchedNames {
    pub(super) names: HashSet<Name, foldhash::fast::RandomState>,
    /// The names that a rule sets. If there is one, any report shows that the device is back.
    targets: HashSet<Name, foldhash::fast::RandomState>,
}

/// What rules use of one device, under all its addresses.
#[derive(Default)]
pub(super) struct DeviceWatch<'a>(Vec<&'a WatchedNames>);

impl WatchedValues {
    pub(super) fn new<'a>(rules: impl IntoIterator<Item = &'a Arc<Rule>>) -> Self {
        let mut watched = Self::default();
        for rule in rules {
            for value in rule.watches() {
                watched.entry(value).names.insert(value.value.clone());
            }
            for (_, write) in rule.writes() {
                if let Write::Set(target, _) = write {
                    watched.entry(target).targets.insert(target.value.clone());
                }
            }
        }
        watched
    }

    fn entry(&mut self, value: &ValueRef) -> &mut WatchedNames {
        if value.is_wildcard() {
            return self.of_every_device.get_or_insert_default();
        }
        match parse_id_address(&value.device) {
            Some(id) => self.by_id.entry(id).or_default(),
            None => self.by_external_id.entry(value.device.clone()).or_default(),
        }
    }

    pub(super) fn of_device(&self, inventory: &InventoryIndex, device: u64) -> DeviceWatch<'_> {
        let mut found: Vec<_> = self.of_every_device.iter().chain(self.by_id.get(&device)).collect();
        inventory.for_each_external_id(device, |external_id| found.extend(self.by_external_id.get(external_id)));
        DeviceWatch(found)
    }
}

impl DeviceWatch<'_> {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a rule reads or sets this value.
    pub(super) fn contains(&self, name: &str) -> bool {
        self.0.iter().any(|watched| watched.names.contains(name))
    }

    pub(super) fn is_target(&self) -> bool {
        self.0.iter().any(|watched| !watched.targets.is_empty())
    }

    /// Whether the commands of rules depend on this value.
    pub(super) fn is_controlled(&self, name: &str) -> bool {
        (name == ONLINE && self.is_target()) || self.0.iter().any(|watched| watched.targets.contains(name))
    }
}
