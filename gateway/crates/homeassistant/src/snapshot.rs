//! Reads what an output should have published now.
//!
//! At each limit, what is already announced comes first, so that a new device or value never displaces it.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::time::Duration;

use tidegate_base::message::Tenant;
use tidegate_core::current_values::ChangedDevices;
use tidegate_core::devices::address;
use tidegate_core::devices::external_id_index::SERIES_ID_TYPE;
use tidegate_core::devices::listing::{self, DeviceEntry, DeviceFilter};
use tidegate_core::devices::status::{self, DeviceStatus};
use tidegate_core::error::ApiError;
use tidegate_core::paging::PageRequest;
use tidegate_input::DiscoveryFormat;
use tidegate_plugin::Settable;
use tidegate_rules::spec::{ValueRef, Write};
use tidegate_server::access::{Role, Roles};
use tidegate_server::http::caller::Caller;

use crate::entity::Entity;
use crate::kind::HomeAssistantConfig;
use crate::topics::{ONLINE, Publication, Topics};
use tidegate_feature::Gateway;

const MAX_DEVICES: usize = 1000;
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
    /// The devices that it covers.
    devices: Vec<DeviceEntry>,
    /// What a limit has left out.
    pub(crate) problem: Option<String>,
    entity_count: usize,
}

impl Snapshot {
    /// How long to wait before the next one.
    pub(crate) fn interval(&self) -> Duration {
        Duration::from_secs(1 + ((self.devices.len() + self.entity_count) / ITEMS_PER_SECOND) as u64)
    }

    /// Adds the entities that are within the limit on all of them. Those that are already announced come first.
    fn add_entities(&mut self, candidates: Candidates) {
        let mut devices = BTreeMap::new();
        for entity in candidates.announced.into_iter().chain(candidates.new) {
            if self.entity_count == MAX_ENTITIES {
                self.report_omitted_values(&entity.address);
                break;
            }
            self.entity_count += 1;
            self.publications.extend(entity.publications);
            self.commands.extend(entity.command);
            devices.insert(entity.address, entity.device_availability);
        }
        self.publications.extend(devices.into_values());
    }

    fn report_omitted_values(&mut self, address: &str) {
        self.problem.get_or_insert_with(|| {
            format!(
                "values of '{address}' are left out: the limits are {MAX_ENTITIES_PER_DEVICE} for a device, and \
                 {MAX_ENTITIES} in all; remove some, or choose devices with `devices`"
            )
        });
    }
}

/// The entities that compete for [`MAX_ENTITIES`].
#[derive(Default)]
struct Candidates {
    announced: Vec<RenderedEntity>,
    new: Vec<RenderedEntity>,
}

struct RenderedEntity {
    /// The address of its device.
    address: String,
    device_availability: Publication,
    publications: Vec<Publication>,
    /// Its entry in [`CommandTargets`].
    command: Option<(String, (u64, Settable))>,
}

pub(crate) struct SnapshotReader<'a> {
    pub(crate) gateway: &'a Gateway,
    pub(crate) tenant: &'a Tenant,
    pub(crate) config: &'a HomeAssistantConfig,
    pub(crate) topics: &'a Topics,
    /// The topics that have a message at the broker.
    pub(crate) published: HashSet<&'a str>,
}

impl SnapshotReader<'_> {
    pub(crate) async fn read(&self) -> Result<Snapshot, ApiError> {
        let app = &self.gateway.core;
        let mut snapshot = Snapshot::default();
        let computed = self.computed_values();
        let devices = self.list_devices(&computed, &mut snapshot).await?;
        self.add_devices(&devices, &computed, &mut snapshot).await?;
        snapshot.devices = devices;
        // While the store fails, the current values stand still.
        snapshot.publications.push(Publication::availability(self.topics.status(), !app.writer.is_rejecting()));
        Ok(snapshot)
    }

    /// What the changed ones among the devices of `snapshot` should have published now.
    pub(crate) async fn read_changed(
        &self,
        snapshot: &Snapshot,
        changed: &ChangedDevices,
    ) -> Result<Vec<Publication>, ApiError> {
        let mut devices = snapshot.devices.clone();
        if let ChangedDevices::Listed(ids) = changed {
            devices.retain(|device| ids.contains(&device.id));
        }
        let mut update = Snapshot::default();
        self.add_devices(&devices, &self.computed_values(), &mut update).await?;
        Ok(update.publications)
    }

    async fn add_devices(
        &self,
        devices: &[DeviceEntry],
        computed: &[ValueRef],
        snapshot: &mut Snapshot,
    ) -> Result<(), ApiError> {
        let mut caller = Caller::internal(self.tenant, "");
        caller.principal.roles = Roles::from_iter([Role::MeasurementRead]);
        let mut candidates = Candidates::default();
        for page in devices.chunks(DEVICES_PER_READ) {
            for device in status::load(&self.gateway.core, &caller, page.to_vec()).await? {
                self.add_device(&device, computed, &mut candidates, snapshot).await?;
            }
        }
        snapshot.add_entities(candidates);
        Ok(())
    }

    async fn list_devices(&self, computed: &[ValueRef], snapshot: &mut Snapshot) -> Result<Vec<DeviceEntry>, ApiError> {
        let app = &self.gateway.core;
        let mut listed = BTreeSet::new();
        for address in self.config.devices.iter().flatten() {
            listed.extend(address::candidates(app, self.tenant, address).await?);
        }
        let ids = self.config.devices.is_some().then_some(&listed);
        let filter = DeviceFilter { search: "", ids, excluded: &[], announced_areas: &BTreeMap::new() };
        // Home Assistant can write its history to the InfluxDB API. Announcing those series would create ever more.
        let excluded_type = self.config.devices.is_none().then_some(SERIES_ID_TYPE);
        let mut ids = listing::list_ids(app, self.tenant, &filter, excluded_type).await?;
        ids.retain(|id| !self.has_announced_itself(*id) || computed.iter().any(|target| self.stores_on(target, *id)));
        if ids.len() > MAX_DEVICES {
            snapshot.problem = Some(format!("only {MAX_DEVICES} devices are announced; choose them with `devices`"));
            ids.sort_by_cached_key(|id| !self.is_device_announced(*id));
            ids.truncate(MAX_DEVICES);
        }
        let ids = BTreeSet::from_iter(ids);
        let filter = DeviceFilter { ids: Some(&ids), ..filter };
        let page =
            PageRequest { current: 1, size: MAX_DEVICES as u32, with_total_pages: false, with_total_elements: false };
        Ok(listing::list(app, self.tenant, &filter, page).await?.objects)
    }

    fn is_device_announced(&self, device: u64) -> bool {
        let has_availability = |address: &str| self.published.contains(self.topics.state(address, ONLINE).as_str());
        let mut is_announced = has_availability(&format!("id:{device}"));
        self.gateway.core.inventory.for_each_external_id(device, |address| is_announced |= has_availability(address));
        is_announced
    }

    /// Home Assistant already has such a device, unless the user has listed it.
    fn has_announced_itself(&self, device: u64) -> bool {
        let has_identity =
            |format: &DiscoveryFormat| format.identity_of(&self.gateway.core, self.tenant, device).is_some();
        // Home Assistant does not read Sparkplug.
        let mut formats = DiscoveryFormat::ALL.iter().filter(|format| **format != DiscoveryFormat::Sparkplug);
        self.config.devices.is_none() && formats.any(has_identity)
    }

    fn computed_values(&self) -> Vec<ValueRef> {
        let mut targets = Vec::new();
        for rule in self.gateway.rules.compiled(self.tenant) {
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
        address.strip_prefix("id:").is_some_and(|id| id.parse() == Ok(device))
            || self.gateway.core.inventory.has_address(self.tenant, device, address)
    }

    async fn add_device(
        &self,
        device: &DeviceStatus,
        computed: &[ValueRef],
        candidates: &mut Candidates,
        snapshot: &mut Snapshot,
    ) -> Result<(), ApiError> {
        let Some(found) = &device.values else { return Ok(()) };
        let mut routes = Vec::new();
        // Only the address counts, because a device can give itself further external ids.
        if self.config.sets_values_of(|address| address == device.address || address == format!("id:{}", device.id)) {
            let shown = self.gateway.inputs.shown_settables(self.tenant, device.id).await?;
            routes = shown.into_iter().map(|shown| shown.route).collect();
        }
        let mut values = BTreeMap::<String, (Option<_>, Option<_>)>::new();
        for value in found {
            values.entry(value.name().to_string()).or_default().0 = Some(value);
        }
        for route in &routes {
            values.entry(route.settable.name.clone()).or_default().1 = Some(&route.settable);
        }
        values.remove(ONLINE);
        if self.has_announced_itself(device.id) {
            values.retain(|name, _| computed.iter().any(|it| *it.value == **name && self.stores_on(it, device.id)));
        }

        let address = &device.address;
        let is_announced = |name: &str| self.published.contains(self.topics.availability(address, name).as_str());
        let mut values = Vec::from_iter(values);
        if values.len() > MAX_ENTITIES_PER_DEVICE {
            snapshot.report_omitted_values(address);
            values.sort_by_cached_key(|(name, _)| !is_announced(name));
            values.truncate(MAX_ENTITIES_PER_DEVICE);
        }
        let availability = Publication::availability(self.topics.state(address, ONLINE), device.online != Some(false));
        for (name, (current, settable)) in values {
            let entities = if is_announced(&name) { &mut candidates.announced } else { &mut candidates.new };
            if entities.len() == MAX_ENTITIES {
                snapshot.report_omitted_values(address);
                continue;
            }
            entities.push(RenderedEntity {
                address: address.clone(),
                device_availability: availability.clone(),
                publications: Vec::from_iter(
                    Entity { device, name: &name, current, settable }.publications(self.topics),
                ),
                command: settable.map(|settable| (self.topics.command(address, &name), (device.id, settable.clone()))),
            });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entities(address: &str, count: usize) -> Vec<RenderedEntity> {
        let entity = |number| RenderedEntity {
            address: address.to_owned(),
            device_availability: Publication::availability(address.to_owned(), true),
            publications: vec![Publication::new(format!("{address}/{number}"), "1".to_owned())],
            command: None,
        };
        (0..count).map(entity).collect()
    }

    #[test]
    fn values_are_limited_in_sum_and_lengthen_the_interval() {
        let mut snapshot = Snapshot::default();
        assert_eq!(snapshot.interval(), Duration::from_secs(1));
        let mut new = entities("pump", 11);
        new.extend(entities("fan", 1));
        snapshot.add_entities(Candidates { announced: entities("meter", 1990), new });
        let count = |prefix| snapshot.publications.iter().filter(|it| it.topic.starts_with(prefix)).count();
        assert_eq!(["meter/", "pump/", "fan"].map(count), [1990, 10, 0]);
        assert_eq!(snapshot.interval(), Duration::from_secs(9));
        assert!(snapshot.problem.is_some_and(|problem| problem.contains("'pump' are left out")));
    }
}
