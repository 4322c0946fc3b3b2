//! `/tidegate/v1/devices/ID/replacement`: moves a device to new hardware.

use std::collections::BTreeSet;

use axum::extract::{Request, State};
use axum::response::Response;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_core::current_values::value_names;
use tidegate_core::devices::address::address_of;
use tidegate_core::devices::listing;
use tidegate_core::devices::replacement::Replacement;
use tidegate_core::devices::settings::changes::SettingsEdit;
use tidegate_core::discrete::ONLINE;
use tidegate_core::error::ApiError;
use tidegate_core::fields::parse_id_address;
use tidegate_core::gate;
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_rules::spec::ValueRef;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::openapi::{Operation, schema};
use tidegate_server::http::request::{PathParams, json_limits};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use super::{DEVICES_PATH, TAG, device_address};
use crate::support::request_body::read_object;

/// A request to replace a device.
#[derive(Serialize, JsonSchema)]
#[schemars(deny_unknown_fields)]
pub struct NewHardware {
    /// The address of the device that the new hardware has appeared as.
    #[schemars(length(min = 1))]
    pub with: String,
}

/// The result of a replacement.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ReplacedDevice {
    /// The address of the device that now has the new hardware.
    pub device: String,
    /// The address of the device that has the old hardware, and the earlier history of the new one.
    pub retired: String,
    /// The names of the rules that use either device.
    pub rules: Vec<String>,
    /// The values of the old hardware that the new one has never reported.
    pub missing: Vec<String>,
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![HttpRoute::new(format!("{DEVICES_PATH}/{{id}}/replacement")).parameter(device_address).post(
        Access::AllRoles(&[Role::InventoryAdmin, Role::IdentityAdmin]),
        replace,
        describe,
    )]
}

fn describe() -> Operation {
    Operation::new(TAG, "Replace a device's hardware, keeping its history, settings and rules")
        .description(
            "If rules use either device, it also needs `ROLE_TIDEGATE_RULE_ADMIN` and the rights for those rules.",
        )
        .body(schema::<NewHardware>())
        .response(200, "The device was replaced.", schema::<ReplacedDevice>())
        .errors(&[404, 409, 507])
}

async fn replace(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(address): PathParams<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let new_address = parse(&read_object(&app, request, &[]).await?, &json_limits(&app.config))?;
    let _setup_guard = app.setup_locks.lock(tenant.clone()).await;
    let old = listing::find(&app, &caller, Role::InventoryAdmin, &address).await?.id;
    let new = listing::find(&app, &caller, Role::InventoryAdmin, &new_address).await.map_err(|mut error| {
        error.message = format!("The new device cannot be used. {}", error.message).into();
        error
    });
    let new = new?.id;
    let replacement = Replacement::plan(&app, &caller.principal, old, new).await?;
    if replacement.is_earlier_replacement(&app, &new_address) {
        let message =
            format!("'{new_address}' has already replaced the hardware of '{}'.", address_of(&app, tenant, new).await?);
        return Err(ApiError::unprocessable(message));
    }
    let old_names = names_of(&app, old).await?;
    let new_names = names_of(&app, new).await?;
    let missing = old_names.difference(&new_names).filter(|name| *name != ONLINE).cloned().collect();
    let rules = check_rules(&app, &caller, &replacement, &(&old_names | &new_names))?;
    let displaced = app.device_settings.addresses_of(tenant, new);

    app.rules.replace_device(&caller, &replacement).await?;
    // A device has one set of settings. Errors are ignored, because those under its usual address take precedence.
    for address in displaced {
        let _ = SettingsEdit::deleting(vec![address]).commit(&app, &caller).await;
    }
    Ok(ok(&ReplacedDevice {
        device: address_of(&app, tenant, old).await?,
        retired: format!("id:{new}"),
        rules,
        missing,
    }))
}

fn parse(body: &str, limits: &JsonLimits) -> Result<String, InvalidInput> {
    let fields = JsonFields::parse(body.as_bytes(), limits)?;
    fields.reject_unknown(&["with"])?;
    let raw =
        fields.get("with").ok_or_else(|| InvalidInput::new("with", "is required: the address of the new device"))?;
    Ok(json::string(raw, "with")?.into_owned())
}

async fn names_of(app: &Gateway, device: u64) -> sqlx::Result<BTreeSet<String>> {
    Ok(value_names::of_device(&app.store, device).await?.into_iter().map(|(name, _)| name).collect())
}

/// Checks the caller's rights for the rules that use either device, and returns their names. Disabled rules count too.
fn check_rules(
    app: &Gateway,
    caller: &Caller,
    replacement: &Replacement,
    value_names: &BTreeSet<String>,
) -> Result<Vec<String>, ApiError> {
    let principal = &caller.principal;
    let devices = replacement.devices;
    let is_affected = |value: &ValueRef| match parse_id_address(&value.device) {
        Some(id) => devices.both().contains(&id),
        None if value.is_wildcard() => value_names.contains(&*value.value),
        None => replacement.addresses.iter().any(|address| **address == *value.device),
    };
    let names_new_device = |value: &ValueRef| {
        parse_id_address(&value.device) == Some(devices.retired)
            || replacement.new_addresses.iter().any(|address| **address == *value.device)
    };
    let mut names = Vec::new();
    for rule in app.rules.all_compiled(&principal.tenant) {
        let name = &rule.name;
        let values = rule.used_values();
        if !values.iter().any(|value| is_affected(value)) {
            continue;
        }
        gate::check_use(app, principal, &rule.powers_of_influence("replacing the device"))?;
        if values.iter().any(|value| names_new_device(value)) {
            return Err(ApiError::unprocessable(format!(
                "The rule '{name}' names the new device. Change the rule to name the old one, or delete it, and then \
                 replace the device."
            )));
        }
        names.push(name.to_string());
    }
    Ok(names)
}
