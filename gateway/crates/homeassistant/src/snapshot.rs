//! Reads what an output should have published now.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use tidegate_base::message::Tenant;
use tidegate_core::devices::address::candidates;
use tidegate_core::devices::listing::{self, DeviceEntry, DeviceFilter};
use tidegate_core::devices::status::{self, DeviceStatus};
use tidegate_core::error::ApiError;
use tidegate_core::paging::PageRequest;
use tidegate_engine::output::kinds::home_assistant::HomeAssistantConfig;
use tidegate_input::DiscoveryFormat;
use tidegate_plugin::Settable;
use tidegate_rules::spec::{ValueRef, Write};
use tidegate_server::access::{Role, Roles};
use tidegate_server::http::caller::Caller;

use crate::HomeAssistantContext;
use crate::entity::Entity;
use crate::topics::{ONLINE, Publication, Topics};

const MAX_DEVICES: u32 = 1000;
pub(crate) const MAX_ENTITIES: usize = 2000;
/// Keeps a faulty device from displacing all others.
const MAX_ENTITIES_PER_DEVICE: usize = 250;
const DEVICES_PER_READ: usize = 50;
/// The interval between two snapshots grows by a second for this many devices and values, which bounds their CPU time.
const ITEMS_PER_SECOND: usize = 250;

/// By topic: the id of a device, and the value that a command sets.
pub(crate) type CommandTargets = HashMap<String, (u64, Settable)>;

/// The default is that of a deleted output.
#[derive(Default)]
pub(crate) struct Snapshot {
    /// In the order in which to publish them.
    pub(crate) publications: Vec<Publication>,
    pub(crate) commands: CommandTargets,
    /// Whether the search for current values is incomplete. If so, missing values must not be withdrawn.
    pub(crate) is_partial: bool,
    /// What a limit has left out.
    pub(crate) problem: Option<String>,
    device_count: usize,
    entity_count: usize,
}

impl Snapshot {
    /// How long to wait before the next one.
    pub(crate) fn interval(&self) -> Duration {
        Duration::from_secs(1 + ((self.device_count + self.entity_count) / ITEMS_PER_SECOND) as u64)
    }

    /// Returns how many of a device's values are within the limits, and counts them.
    fn admit_values(&mut self, address: &str, count: usize) -> usize {
        let admitted = count.min(MAX_ENTITIES_PER_DEVICE).min(MAX_ENTITIES - self.entity_count);
        if admitted < count && self.problem.is_none() {
            self.problem = Some(format!(
                "values of '{address}' are left out: the limits are {MAX_ENTITIES_PER_DEVICE} for a device, and \
                 {MAX_ENTITIES} in all; remove some, or choose devices with `devices`"
            ));
        }
        self.entity_count += admitted;
        admitted
    }
}

pub(crate) struct SnapshotReader<'a> {
    pub(crate) context: &'a HomeAssistantContext,
    pub(crate) tenant: &'a Tenant,
    pub(crate) config: &'a HomeAssistantConfig,
    pub(crate) topics: &'a Topics,
}

impl SnapshotReader<'_> {
    pub(crate) async fn read(&self) -> Result<Snapshot, ApiError> {
        let app = &self.context.app;
        let mut snapshot = Snapshot::default();
        let computed = self.computed_values();
        let mut entries = self.list_devices(&mut snapshot).await?;
        entries.retain(|entry| {
            !self.has_announced_itself(entry.id) || computed.iter().any(|target| self.stores_on(target, entry.id))
        });
        snapshot.device_count = entries.len();
        let mut caller = Caller::internal(self.tenant, "");
        caller.principal.roles = Roles::from_iter([Role::MeasurementRead]);
        while !entries.is_empty() {
            let page = entries.drain(..entries.len().min(DEVICES_PER_READ)).collect();
            for device in status::load(app, &caller, page).await? {
                self.add_device(&device, &computed, &mut snapshot).await?;
            }
        }
        // While the store fails, the current values stand still.
        snapshot.publications.push(Publication::availability(self.topics.status(), !app.writer.is_rejecting()));
        Ok(snapshot)
    }

    async fn list_devices(&self, snapshot: &mut Snapshot) -> Result<Vec<DeviceEntry>, ApiError> {
        let app = &self.context.app;
        let mut listed = BTreeSet::new();
        for address in self.config.devices.iter().flatten() {
            listed.extend(candidates(app, self.tenant, address).await?);
        }
        let ids = self.config.devices.is_some().then_some(&listed);
        let filter = DeviceFilter { search: "", ids, excluded: &[], announced_areas: &BTreeMap::new() };
        let page = PageRequest { current: 1, size: MAX_DEVICES, with_total_pages: false, with_total_elements: false };
        let found = listing::list(app, self.tenant, &filter, page).await?;
        if found.has_more {
            snapshot.problem = Some(format!("only {MAX_DEVICES} devices are announced; choose them with `devices`"));
        }
        Ok(found.objects)
    }

    /// Home Assistant already has such a device, unless the user has listed it.
    fn has_announced_itself(&self, device: u64) -> bool {
        let has_identity =
            |format: &DiscoveryFormat| format.identity_of(&self.context.app, self.tenant, device).is_some();
        self.config.devices.is_none() && DiscoveryFormat::ALL.iter().any(has_identity)
    }

    fn computed_values(&self) -> Vec<ValueRef> {
        let mut targets = Vec::new();
        for rule in self.context.rules.compiled(self.tenant) {
            for (_, write) in rule.writes() {
                if let Write::Store(target) = write {
                    targets.push(target.clone());
                }
            }
        }
        targets
    }

    fn stores_on(&self, target: &ValueRef, device: u64) -> bool {
        &*target.device == "*" || self.is_address_of(&target.device, device)
    }

    fn is_address_of(&self, address: &str, device: u64) -> bool {
        let mut is_match = address.strip_prefix("id:").is_some_and(|id| id.parse() == Ok(device));
        self.context.app.inventory.for_each_external_id(device, |external_id| is_match |= external_id == address);
        is_match
    }

    async fn add_device(
        &self,
        device: &DeviceStatus,
        computed: &[ValueRef],
        snapshot: &mut Snapshot,
    ) -> Result<(), ApiError> {
        let Some(found) = &device.values else { return Ok(()) };
        snapshot.is_partial |= !found.is_complete;
        let mut routes = Vec::new();
        // Only the address counts, because a device can give itself further external ids.
        if self.config.sets_values_of(|address| address == device.address || address == format!("id:{}", device.id)) {
            routes = self.context.inputs.settables(self.tenant, device.id).await?;
        }
        let mut values = BTreeMap::<String, (Option<_>, Option<_>)>::new();
        for value in &found.values {
            values.entry(value.name().to_string()).or_default().0 = Some(value);
        }
        for route in &routes {
            values.entry(route.settable.name.clone()).or_default().1 = Some(&route.settable);
        }
        values.remove(ONLINE);
        if self.has_announced_itself(device.id) {
            values.retain(|name, _| computed.iter().any(|it| *it.value == **name && self.stores_on(it, device.id)));
        }

        let count = snapshot.admit_values(&device.address, values.len());
        for (name, &(current, settable)) in values.iter().take(count) {
            snapshot.publications.extend(Entity { device, name, current, settable }.publications(self.topics));
            if let Some(settable) = settable {
                snapshot.commands.insert(self.topics.command(&device.address, name), (device.id, settable.clone()));
            }
        }
        if count > 0 {
            let topic = self.topics.state(&device.address, ONLINE);
            snapshot.publications.push(Publication::availability(topic, device.online != Some(false)));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_limited_in_sum_and_lengthen_the_interval() {
        let mut snapshot = Snapshot::default();
        assert_eq!(snapshot.interval(), Duration::from_secs(1));
        for _ in 0..10 {
            assert_eq!(snapshot.admit_values("meter", 199), 199);
        }
        assert_eq!(snapshot.admit_values("pump", 11), 10);
        assert_eq!(snapshot.admit_values("fan", 1), 0);
        assert_eq!(snapshot.interval(), Duration::from_secs(9));
        assert!(snapshot.problem.is_some_and(|problem| problem.contains("'pump' are left out")));
    }
}
