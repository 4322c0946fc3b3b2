//! A change of a device can blind or mislead the rules that use it, so it needs the rights for those rules.

use std::collections::BTreeSet;

use tidegate_base::message::Tenant;
use tidegate_server::access::Principal;

use super::external_id;
use crate::App;
use crate::current_values::value_names;
use crate::error::ApiError;
use crate::fields::parse_id_address;
use crate::gate::{self, Power};

/// The address with which a rule uses a value of every device.
const EVERY_DEVICE: &str = "*";

/// All addresses by which a rule can name one device.
pub(super) struct DeviceAddresses {
    id: Option<u64>,
    external_ids: BTreeSet<Box<str>>,
}

impl DeviceAddresses {
    /// `id` is `None` if no device has the address yet.
    pub(super) async fn load(app: &App, id: Option<u64>, address: Option<&str>) -> sqlx::Result<Self> {
        let mut external_ids = BTreeSet::from_iter(address.map(Box::from));
        if let Some(id) = id {
            let bound = external_id::list_for_object(&app.store, id).await?;
            external_ids.extend(bound.into_iter().map(|external_id| external_id.value));
        }
        Ok(Self { id, external_ids })
    }

    pub(super) fn has_external_ids(&self) -> bool {
        !self.external_ids.is_empty()
    }

    pub(super) fn contains(&self, address: &str) -> bool {
        self.external_ids.contains(address) || parse_id_address(address).is_some_and(|id| self.id == Some(id))
    }

    /// The powers of the rules that use this value of the device.
    pub(super) fn powers_over_value(&self, app: &App, tenant: &Tenant, action: &str, name: &str) -> Vec<Power> {
        let selects = |address: &str, value: &str| value == name && (address == EVERY_DEVICE || self.contains(address));
        powers_of_rules(app, tenant, action, &selects)
    }
}

pub(super) fn powers_of_rules(
    app: &App,
    tenant: &Tenant,
    action: &str,
    selects: &dyn Fn(&str, &str) -> bool,
) -> Vec<Power> {
    app.observer().map(|rules| rules.powers_of_rules(tenant, action, selects)).unwrap_or_default()
}

/// Checks that the user may give a device the settings of an address, or take them away. A device without readings can
/// register itself under any address.
pub(super) async fn check_address_settings(
    app: &App,
    user: &Principal,
    device: u64,
    address: &str,
) -> Result<(), ApiError> {
    let Some(settings) = app.device_settings.get(&user.tenant, address).filter(|_| !user.is_internal()) else {
        return Ok(());
    };
    let addresses = DeviceAddresses::load(app, Some(device), None).await?;
    let action = format!("changing which device has the settings of '{address}'");
    for (name, _) in value_names::of_device(&app.store, device).await? {
        let value = settings.values.get(&name);
        if value.is_some_and(|value| value.min.or(value.max).is_some() || value.from_influx.is_some()) {
            gate::check_use(app, user, &addresses.powers_over_value(app, &user.tenant, &action, &name))?;
        }
    }
    Ok(())
}

/// Checks that the user may take these devices away from the rules that use them.
pub(super) async fn check_deletion(app: &App, user: &Principal, devices: &BTreeSet<u64>) -> Result<(), ApiError> {
    let describe = |id| format!("deleting the device '{}'", app.inventory.audit_name(id));
    check_influence(app, user, devices, &describe).await
}

/// Checks that the user may change all that these devices report. `describe` names the change for one device.
pub async fn check_influence(
    app: &App,
    user: &Principal,
    devices: &BTreeSet<u64>,
    describe: &(dyn Fn(u64) -> String + Sync),
) -> Result<(), ApiError> {
    // This saves two queries for each device.
    if gate::check_use(app, user, &powers_of_rules(app, &user.tenant, "", &|_, _| true)).is_ok() {
        return Ok(());
    }
    for id in devices {
        let addresses = DeviceAddresses::load(app, Some(*id), None).await?;
        let names = value_names::of_device(&app.store, *id).await?;
        let has_value = |value: &str| names.iter().any(|(name, _)| name == value);
        let selects =
            |address: &str, value: &str| addresses.contains(address) || (address == EVERY_DEVICE && has_value(value));
        gate::check_use(app, user, &powers_of_rules(app, &user.tenant, &describe(*id), &selects))?;
    }
    Ok(())
}
