//! What announcements say about a device, apart from its values. It is read from the catalogs, and not stored twice.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidegate_base::message::Tenant;
use tidegate_core::devices::external_id_index::SERIAL_TYPE;
use tidegate_plugin::UnusableEntity;

use super::catalog::Catalog;
use super::entry::{CatalogEntry, EntryState};
use crate::registry::Inputs;

/// For one device. The input lists all.
const MAX_UNUSABLE: usize = 20;

/// What a device has announced about itself.
#[derive(Default)]
pub struct AnnouncedDetails {
    /// Where it is.
    pub area: Option<String>,
    /// The first of its entities that cannot be used.
    pub unusable: Vec<UnusableEntity>,
}

impl AnnouncedDetails {
    pub(super) fn add(&mut self, catalog: &Catalog, identity: &str) {
        let entries = catalog.of_device(EntryState::Active, identity);
        self.area = self.area.take().or_else(|| entries.iter().find_map(|entry| area_of(entry)).cloned());
        // An entry without topics has needed no rights, so it must come from the device's own publisher. If a newer
        // version of it waits, its reason is outdated.
        let is_shown = |other: &&Arc<CatalogEntry>| {
            entries.iter().any(|entry| entry.user() == other.user())
                && catalog.get(EntryState::Waiting, other.key()).is_none()
        };
        let all = entries.iter().chain(catalog.unusable_of_device(identity).filter(is_shown));
        let unusable = all.flat_map(|entry| &entry.announcement.unusable);
        self.unusable.extend(unusable.take(MAX_UNUSABLE - self.unusable.len()).cloned());
    }
}

fn area_of(entry: &CatalogEntry) -> Option<&String> {
    entry.announcement.device.as_ref()?.area.as_ref()
}

impl Inputs {
    /// What a managed object has announced, in all inputs.
    pub fn announced_details(&self, tenant: &Tenant, device: u64) -> AnnouncedDetails {
        let mut details = AnnouncedDetails::default();
        for discovery in self.list(Some(tenant)).iter().filter_map(|input| input.queue.discovery.as_ref()) {
            if let Some(identity) = discovery.format.identity_of(&self.context.app, tenant, device) {
                details.add(&discovery.catalog.read(), &identity);
            }
        }
        details
    }

    /// The area of [`Inputs::announced_details`], without the cost of the rest.
    pub(crate) fn announced_area(&self, tenant: &Tenant, device: u64) -> Option<String> {
        self.find_in_discovering(tenant, |input| {
            let discovery = input.queue.discovery.as_ref()?;
            let identity = discovery.format.identity_of(&self.context.app, tenant, device)?;
            let entries = discovery.catalog.read().of_device(EntryState::Active, &identity);
            entries.iter().find_map(|entry| area_of(entry)).cloned()
        })
    }

    /// The area of each managed object that has announced one.
    pub fn announced_areas(&self, tenant: &Tenant) -> BTreeMap<u64, String> {
        let mut by_serial = BTreeMap::new();
        for discovery in self.list(Some(tenant)).iter().filter_map(|input| input.queue.discovery.as_ref()) {
            for entry in discovery.catalog.read().entries(EntryState::Active) {
                if let Some((serial, area)) = entry.external_id.as_ref().zip(area_of(entry))
                    && !by_serial.contains_key(serial)
                {
                    by_serial.insert(serial.clone(), area.clone());
                }
            }
        }
        let find = |serial: &str| self.context.app.inventory.find_external_id(tenant, SERIAL_TYPE, serial);
        by_serial.into_iter().filter_map(|(serial, area)| Some((find(&serial)?, area))).collect()
    }
}
