//! Finds the units that pages show for a value, so that a number that a user types for it can be given its unit.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidegate_base::message::Tenant;
use tidegate_base::units::{Conversion, is_convertible};

use super::spec::{DeviceSettings, ValueSettings};
use crate::App;
use crate::current_values::{self, ValueData, value_names};
use crate::devices::address::{all_addresses, candidates};
use crate::error::ApiError;

/// Few enough for the limit on the values of one read.
const DEVICES_PER_READ: usize = 32;

/// The units of one value, on all the devices that an address means.
#[derive(Clone, Default)]
pub struct FoundUnits {
    /// What the pages show.
    pub shown: BTreeSet<String>,
    /// A unit that a page shows, and that the readings may not have.
    pub converted: Option<String>,
}

impl FoundUnits {
    /// Searches the devices at `address`, or all of them. `settings` has the settings that they will have, by address.
    /// Also returns the devices that have not reported the value, with its settings, for the caller to [`Self::add`].
    pub async fn search(
        app: &App,
        tenant: &Tenant,
        settings: &BTreeMap<String, Arc<DeviceSettings>>,
        address: Option<&str>,
        name: &str,
    ) -> Result<(Self, Vec<(u64, ValueSettings)>), ApiError> {
        let mut devices = match address {
            Some(address) => candidates(app, tenant, address).await?,
            None => value_names::devices_with(&app.store, &[name]).await?,
        };
        devices.retain(|id| app.inventory.exists(tenant, *id));
        let mut found = Self::default();
        let mut unreported = Vec::new();
        // The addresses of the settings that no device has claimed yet.
        let mut unclaimed: BTreeSet<&str> = match address {
            Some(address) => BTreeSet::from([address]),
            None => settings.keys().map(String::as_str).collect(),
        };
        let unset = ValueSettings::default();
        for devices in devices.chunks(DEVICES_PER_READ) {
            for (&device, current) in devices.iter().zip(current_values::get(app, devices).await?) {
                let addresses = all_addresses(app, device);
                for address in &addresses {
                    unclaimed.remove(&**address);
                }
                let settings = addresses.iter().find_map(|address| settings.get(&**address));
                let settings = settings.map_or(&unset, |settings| settings.value(name));
                match current.into_iter().find(|current| current.name().is_displayed_as(name)) {
                    Some(current) if matches!(current.data, ValueData::Number(_)) => {
                        found.add(settings, Some(&current.unit));
                    }
                    Some(_) => {}
                    None => unreported.push((device, settings.clone())),
                }
            }
        }
        for settings in unclaimed.into_iter().filter_map(|address| settings.get(address)) {
            found.add(settings.value(name), None);
        }
        Ok((found, unreported))
    }

    /// `declared` is `None` if the device has not reported the value.
    pub fn add(&mut self, settings: &ValueSettings, declared: Option<&str>) {
        let shown = settings.shown_unit(declared.unwrap_or_default());
        if shown.is_empty() {
            return;
        }
        let is_same = |other: &str| Conversion::between(other, shown) == Conversion::Identity;
        if is_convertible(shown) && !declared.is_some_and(|declared| is_same(settings.unit_of(declared))) {
            self.converted = Some(shown.to_owned());
        }
        if !self.shown.iter().any(|other| is_same(other)) {
            self.shown.insert(shown.to_owned());
        }
    }
}
