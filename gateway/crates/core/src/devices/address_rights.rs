//! Rules and outputs name their devices by address, so moving an address changes them, and needs the rights for them.
//!
//! An input finds a device by an external id, usually its serial number, and sends commands back the same way. Moving
//! such an id therefore also gives other hardware to the items that name the device in any way.

use std::cell::RefCell;
use std::collections::BTreeSet;

use tidegate_base::message::Tenant;
use tidegate_engine::output::Output;
use tidegate_server::access::Principal;

use super::address::{all_addresses, candidates};
use super::external_id::ExternalId;
use super::external_id_index::SERIAL_TYPE;
use super::rule_use::{DeviceAddresses, powers_of_rules};
use super::vacated_addresses;
use crate::current_values::value_names;
use crate::error::ApiError;
use crate::fields::parse_id_address;
use crate::gate::{self, Power};
use crate::operations::executor::executor;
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

/// Whether the output's own fields name such an address.
fn lists_device(output: &Output, is_named: IsNamed<'_>) -> bool {
    output.settings().target.named_devices().into_iter().any(|address| is_named(None, address))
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

/// Every address that a rule, a subscription or an output names.
pub(super) fn named_addresses(app: &App, tenant: &Tenant) -> BTreeSet<String> {
    let named = RefCell::new(BTreeSet::new());
    // It selects nothing, so that both searches visit every address.
    let collect = |address: &str| {
        if parse_id_address(address).is_none() {
            named.borrow_mut().insert(address.to_owned());
        }
        false
    };
    powers_of_rules(app, tenant, "", &|address, _| collect(address));
    powers_of_outputs(app, tenant, &|_, address| collect(address));
    named.into_inner()
}

/// Whether one of the tenant's inputs could find a device by an external id of this type.
fn may_identify_hardware(app: &App, tenant: &Tenant, kind: &str) -> Result<bool, ApiError> {
    if kind == SERIAL_TYPE {
        return Ok(true);
    }
    let types = executor(app)?.id_types(tenant);
    Ok(types.includes_unknown || types.named.contains(kind))
}

/// The powers of the items that would get the device with this new external id. `is_free` tells whether that includes
/// those that name the address without a type.
fn powers_over_address(app: &App, tenant: &Tenant, id: &ExternalId, is_free: bool) -> Vec<Power> {
    let action = format!("adding the address '{}'", id.value);
    let is_taken =
        |kind: Option<&str>, named: &str| *named == *id.value && kind.map_or(is_free, |kind| *kind == *id.kind);
    let mut powers = powers_of_rules(app, tenant, &action, &|named, _| is_taken(None, named));
    powers.extend(powers_of_outputs(app, tenant, &is_taken));
    powers
}

/// Who asks for an address.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Claimant {
    /// The owner of a new device. This is how a device registers itself, and the gateway cannot tell it from a person.
    NewDevice,
    /// A user who acts for a device.
    Other,
}

/// Checks that the user may give a device an address that an item may name. A device that registers itself needs no
/// rights, unless the item has had the device of another owner.
pub async fn check_claim(app: &App, user: &Principal, id: &ExternalId, claimant: Claimant) -> Result<(), ApiError> {
    let tenant = &user.tenant;
    let check = |is_free| gate::check_change(app, user, &[], &powers_over_address(app, tenant, id, is_free));
    // Most addresses need no query.
    if user.is_internal() || check(true).is_ok() {
        return Ok(());
    }
    if claimant == Claimant::NewDevice && !vacated_addresses::had_other_owner(app, user, &id.value).await? {
        return Ok(());
    }
    // An address without a type stays with the device that has it; see `kept_addresses.rs`.
    let is_free = candidates(app, tenant, &id.value).await?.len() != 1;
    check(is_free)
}

/// Checks that the user may add an external id to a device.
pub(super) async fn check_binding(app: &App, user: &Principal, device: u64, id: &ExternalId) -> Result<(), ApiError> {
    if user.is_internal() {
        return Ok(());
    }
    let tenant = &user.tenant;
    let addresses = DeviceAddresses::load(app, Some(device), None).await?;
    let is_owner = ownership::owns_all(app, user, [device].into()).await?;
    let is_new = !addresses.has_external_ids() && value_names::of_device(&app.store, device).await?.is_empty();
    check_claim(app, user, id, if is_new && is_owner { Claimant::NewDevice } else { Claimant::Other }).await?;
    // A device adds its own ids, and can report anything anyway.
    if is_owner || !may_identify_hardware(app, tenant, &id.kind)? {
        return Ok(());
    }
    let action = format!("adding the address '{}'", id.value);
    gate::check_change(app, user, &[], &powers_over_device(app, tenant, &action, &addresses))
}

/// Checks that the user may take an external id from its device.
pub(super) async fn check_unbinding(app: &App, user: &Principal, device: u64, id: &ExternalId) -> Result<(), ApiError> {
    let addresses = if may_identify_hardware(app, &user.tenant, &id.kind)? {
        DeviceAddresses::load(app, Some(device), None).await?
    } else {
        DeviceAddresses::load(app, None, Some(&id.value)).await?
    };
    let action = format!("removing the address '{}'", id.value);
    gate::check_use(app, user, &powers_over_device(app, &user.tenant, &action, &addresses))
}

/// Checks that the user may give a device to another owner, who can then report its values and add external ids.
pub(super) async fn check_owner_change(app: &App, user: &Principal, device: u64) -> Result<(), ApiError> {
    let addresses = DeviceAddresses::load(app, Some(device), None).await?;
    let action = format!("changing the owner of '{}'", app.inventory.audit_name(device));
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
