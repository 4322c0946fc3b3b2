//! Rules and outputs name their devices by address, so moving an address changes them, and needs the rights for them.
//!
//! An input finds a device by its serial number, and sends commands back the same way. Moving a serial number therefore
//! also gives other hardware to the items that name the device in any way.

use std::collections::BTreeSet;

use tidegate_base::message::Tenant;
use tidegate_engine::output::Output;
use tidegate_server::access::Principal;

use super::address::{all_addresses, candidates};
use super::external_id::ExternalId;
use super::external_id_index::SERIAL_TYPE;
use super::rule_use::{DeviceAddresses, powers_of_rules};
use crate::current_values::value_names;
use crate::error::ApiError;
use crate::gate::{self, Power};
use crate::subscriptions::subscription::Subscription;
use crate::{App, output_powers, ownership};

/// Accepts an address in an item, which can come with the type of the external id.
type IsNamed<'a> = &'a dyn Fn(Option<&str>, &str) -> bool;

/// Whether a subscription or an output selects its devices with this address.
pub(super) fn is_selected(app: &App, tenant: &Tenant, address: &str) -> bool {
    let selects = |known: &Subscription| known.device.as_ref().is_some_and(|device| device.address == address);
    !app.subscription_index.list(tenant, selects).is_empty()
        || app.outputs.list(tenant).iter().any(|output| lists_device(output, &|_, listed| listed == address))
}

/// Whether it is an output to Home Assistant that has such an address in `devices` or `setValues`.
fn lists_device(output: &Output, is_named: IsNamed<'_>) -> bool {
    let settings = output.settings();
    let Some(config) = settings.target.home_assistant() else { return false };
    let sets_all = config.sets_values_of(|_| false);
    config.devices.iter().flatten().any(|address| is_named(None, address))
        || (!sets_all && config.sets_values_of(|address| is_named(None, address)))
}

fn powers_of_outputs(app: &App, tenant: &Tenant, is_named: IsNamed<'_>) -> Vec<Power> {
    let selects = |known: &Subscription| {
        known.device.as_ref().is_some_and(|device| is_named(device.id_type.as_deref(), &device.address))
            || known.source.is_some_and(|id| is_named(None, &format!("id:{id}")))
    };
    let mut powers = Vec::new();
    for subscription in app.subscription_index.list(tenant, selects) {
        let topic = &subscription.subscription;
        powers.extend(output_powers::powers_of_readers(app, tenant, topic, subscription.non_persistent, None));
    }
    for output in app.outputs.list(tenant).iter().filter(|output| lists_device(output, is_named)) {
        let target = &output.settings().target;
        powers.extend(output_powers::of_target(app, tenant, &output.consumer, target, &serde_json::Value::Null));
    }
    powers
}

/// The powers of the rules and outputs that name the device, by any of its addresses.
fn powers_over_device(app: &App, tenant: &Tenant, action: &str, addresses: &DeviceAddresses) -> Vec<Power> {
    let mut powers = powers_of_rules(app, tenant, action, &|named, _| addresses.contains(named));
    powers.extend(powers_of_outputs(app, tenant, &|_, named| addresses.contains(named)));
    powers
}

/// Checks that the user may add an external id to a device.
pub(super) async fn check_binding(app: &App, user: &Principal, device: u64, id: &ExternalId) -> Result<(), ApiError> {
    if user.is_internal() {
        return Ok(());
    }
    let tenant = &user.tenant;
    let action = format!("adding the address '{}'", id.value);
    let addresses = DeviceAddresses::load(app, Some(device), None).await?;
    // An item can name a device that has yet to register itself.
    let is_new = !addresses.has_external_ids() && value_names::of_device(&app.store, device).await?.is_empty();
    if !is_new {
        // An address without a type stays with the device that has it; see `kept_addresses.rs`.
        let is_free = candidates(app, tenant, &id.value).await?.len() != 1;
        let is_taken =
            |kind: Option<&str>, named: &str| *named == *id.value && kind.map_or(is_free, |kind| *kind == *id.kind);
        let mut powers = powers_of_rules(app, tenant, &action, &|named, _| is_taken(None, named));
        powers.extend(powers_of_outputs(app, tenant, &is_taken));
        gate::check_change(app, user, &[], &powers)?;
    }
    if *id.kind != *SERIAL_TYPE {
        return Ok(());
    }
    let checked = gate::check_change(app, user, &[], &powers_over_device(app, tenant, &action, &addresses));
    // A device adds its own serial number, and can report anything anyway.
    if checked.is_err() && ownership::owns_all(app, user, [device].into()).await? { Ok(()) } else { checked }
}

/// Checks that the user may take an external id from its device.
pub(super) async fn check_unbinding(app: &App, user: &Principal, device: u64, id: &ExternalId) -> Result<(), ApiError> {
    let addresses = if *id.kind == *SERIAL_TYPE {
        DeviceAddresses::load(app, Some(device), None).await?
    } else {
        DeviceAddresses::load(app, None, Some(&id.value)).await?
    };
    let action = format!("removing the address '{}'", id.value);
    gate::check_use(app, user, &powers_over_device(app, &user.tenant, &action, &addresses))
}

/// The powers of the outputs that name one of these devices. A deletion or a replacement needs them.
pub(super) fn powers_of_outputs_naming(
    app: &App,
    tenant: &Tenant,
    devices: impl IntoIterator<Item = u64>,
) -> Vec<Power> {
    let addresses: BTreeSet<_> = devices.into_iter().flat_map(|id| all_addresses(app, id)).collect();
    powers_of_outputs(app, tenant, &|_, named| addresses.contains(named))
}
