//! `/tidegate/v1/device-settings`: what users set for devices and their values, also before a device appears.

use axum::extract::{Request, State};
use axum::response::Response;
use hyper::{StatusCode, Uri};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use tidegate_base::message::Tenant;
use tidegate_core::devices::address::{address_of, candidates};
use tidegate_core::devices::settings::DeviceSettings;
use tidegate_core::devices::settings::changes::{SettingsEdit, SettingsTarget};
use tidegate_core::devices::settings::unit_changes::UnchangedRange;
use tidegate_core::error::ApiError;
use tidegate_core::parameters::parse_flag;
use tidegate_feature::site_file::field_errors::{FieldError, into_fields};
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::openapi::{Operation, Parameter, component, schema};
use tidegate_server::http::request::{PathParams, query};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use super::command_units::assume_units_of_commands;
use super::settings_checks::{inconvertible_units, rule_conflicts, unreported_values};
use super::{DEVICE_SETTINGS_PATH, TAG, device_address};
use crate::rules::range_checks::ValueRanges;
use crate::support::pagination::{ListRequest, paginate};
use crate::support::request_body::read_object;

/// What responses add to the settings. A client may send back what it has read.
const RESPONSE_FIELDS: [&str; 3] = ["device", "objectId", "warnings"];

/// The settings of a device, with its address.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(extend("allOf" = [component("NewDeviceSettings")]))]
pub struct StoredDeviceSettings {
    /// The address that the settings are stored under.
    pub device: String,
    /// The ID of the managed object. Absent until the device appears.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub object_id: Option<String>,
    /// The fields as they are stored.
    #[serde(flatten)]
    #[schemars(skip)]
    pub fields: Map<String, Value>,
    /// What is valid, but probably a mistake. Only in the response to a PUT.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<FieldError>,
}

impl StoredDeviceSettings {
    async fn new(app: &Gateway, tenant: &Tenant, address: String, settings: &DeviceSettings) -> sqlx::Result<Self> {
        let object_id = match candidates(app, tenant, &address).await?[..] {
            [id] => Some(id.to_string()),
            _ => None,
        };
        Ok(Self { device: address, object_id, fields: into_fields(json!(settings)), warnings: Vec::new() })
    }
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![
        HttpRoute::new(DEVICE_SETTINGS_PATH).get(Access::Role(Role::InventoryRead), list, describe_list),
        HttpRoute::new(format!("{DEVICE_SETTINGS_PATH}/{{id}}"))
            .parameter(device_address)
            .get(Access::Role(Role::InventoryRead), get, describe_get)
            .put(Access::Role(Role::InventoryAdmin), put, describe_put)
            .delete(Access::Role(Role::InventoryAdmin), delete, describe_delete),
    ]
}

fn describe_list() -> Operation {
    Operation::new(TAG, "List the settings of devices, sorted by address").page(
        "One page of results.",
        "DeviceSettingsPage",
        "settings",
        schema::<StoredDeviceSettings>(),
    )
}

async fn list(State(app): GatewayExtractor, caller: Caller, uri: Uri) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let list = ListRequest::parse(&caller, &uri)?;
    let all = app.device_settings.list(tenant);
    let total = all.len();
    let mut items = Vec::new();
    for (address, settings) in paginate(all, list.page) {
        items.push(StoredDeviceSettings::new(&app, tenant, address, &settings).await?);
    }
    Ok(list.respond("settings", total, items))
}

fn describe_get() -> Operation {
    Operation::new(TAG, "Get the settings of a device")
        .response(200, "The settings.", schema::<StoredDeviceSettings>())
        .errors(&[404, 409, 422])
}

async fn get(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(address): PathParams<String>,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let address = stored_address(&app, tenant, address).await?;
    let settings = app.device_settings.get(tenant, &address).ok_or_else(no_settings)?;
    Ok(ok(&StoredDeviceSettings::new(&app, tenant, address, &settings).await?))
}

fn describe_put() -> Operation {
    Operation::new(TAG, "Create or replace the settings of a device")
        .description(
            "The device need not exist yet, unless the address has the form `id:42`. Changing `min`, `max` or \
             `fromInflux`, or correcting a unit, also needs the rights for the rules that use the value.",
        )
        .parameter(Parameter::flag("convertRange", "If `unit` changes, converts a `min` or `max` that does not."))
        .body(component("NewDeviceSettings"))
        .response(200, "The settings.", schema::<StoredDeviceSettings>())
        .errors(&[404, 409, 507])
}

async fn put(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(address): PathParams<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let converts_range = parse_flag(&query(request.uri()), "convertRange")?;
    let range = if converts_range { UnchangedRange::Converted } else { UnchangedRange::AsWritten };
    let mut settings = DeviceSettings::parse(&read_object(&app, request, &RESPONSE_FIELDS).await?)?;
    let _setup_guard = app.setup_locks.lock(tenant.clone()).await;
    let address = stored_address(&app, tenant, address).await?;
    let target = SettingsTarget::find(&app, tenant, &address).await?;
    assume_units_of_commands(&app, tenant, &target, &mut settings).await?;
    let inconvertible = target.carry_over_units(&app, tenant, &mut settings, range).await?;
    // A converted `min` can exceed a new `max`.
    let settings = DeviceSettings::parse(&settings.to_json())?;

    let mut warnings = unreported_values(&app, &caller.principal, target.device, &settings).await?;
    warnings.extend(inconvertible_units(&caller.principal, &inconvertible));
    let ranges = ValueRanges::new([(address.as_str(), &settings)]);
    let conflicts = rule_conflicts(&app, &caller.principal, &app.rules.compiled(tenant), &ranges).await?;
    warnings.extend(conflicts.into_iter().map(|(_, warning)| warning));

    let response = StoredDeviceSettings::new(&app, tenant, target.address.clone(), &settings).await?;
    SettingsEdit::storing(target, settings).commit(&app, &caller).await?;
    Ok(ok(&StoredDeviceSettings { warnings, ..response }))
}

fn describe_delete() -> Operation {
    Operation::new(TAG, "Delete the settings of a device")
        .empty_response(204, "The settings were deleted. The device keeps its current name.")
        .errors(&[404, 409, 422])
}

async fn delete(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(address): PathParams<String>,
) -> Result<StatusCode, ApiError> {
    let tenant = &caller.principal.tenant;
    let _setup_guard = app.setup_locks.lock(tenant.clone()).await;
    let address = stored_address(&app, tenant, address).await?;
    app.device_settings.get(tenant, &address).ok_or_else(no_settings)?;
    let target = SettingsTarget::find(&app, tenant, &address).await.ok();
    // Otherwise, settings under another address of the device would take over.
    let mut addresses = target.map(|target| target.replaced).unwrap_or_default();
    addresses.push(address);
    SettingsEdit::deleting(addresses).commit(&app, &caller).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Changes the name in a device's settings, if they have one. It would otherwise undo the renaming.
pub(super) async fn rename(app: &Gateway, caller: &Caller, device: u64, name: &str) -> Result<bool, ApiError> {
    let tenant = &caller.principal.tenant;
    let named_settings = || app.device_settings.of_device(tenant, device).filter(|settings| settings.name.is_some());
    if named_settings().is_none() {
        return Ok(false);
    }
    // Owning the device is not enough to change its settings.
    caller.require(Role::InventoryAdmin)?;
    let _setup_guard = app.setup_locks.lock(tenant.clone()).await;
    let address = app.device_settings.addresses_of(tenant, device).into_iter().next();
    let Some((address, stored)) = address.zip(named_settings()) else { return Ok(false) };
    let renamed = DeviceSettings { name: Some(name.to_owned()), ..DeviceSettings::clone(&stored) };
    // What is stored must be valid at the next start.
    let renamed = DeviceSettings::parse(&renamed.to_json())?;
    let target = SettingsTarget::find(app, tenant, &address).await?;
    SettingsEdit::storing(target, renamed).commit(app, caller).await?;
    Ok(true)
}

/// The address under which the device at `address` has its settings, or else will get them.
async fn stored_address(app: &Gateway, tenant: &Tenant, address: String) -> Result<String, ApiError> {
    if app.device_settings.get(tenant, &address).is_some() {
        return Ok(address);
    }
    let SettingsTarget { address, device, replaced } = SettingsTarget::find(app, tenant, &address).await?;
    Ok(match (replaced.into_iter().next(), device) {
        (Some(stored), _) => stored,
        // Unlike a number, an external id is also valid on the gateway that gets an export.
        (None, Some(device)) => address_of(app, tenant, device).await?,
        (None, None) => address,
    })
}

fn no_settings() -> ApiError {
    ApiError::not_found("device", "This device has no settings. `tidegate device settings` lists those that have.")
}
