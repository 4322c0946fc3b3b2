//! The handlers that list, show, rename and delete devices.

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use hyper::{StatusCode, Uri};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::json;
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_core::devices::address::no_such_device;
use tidegate_core::devices::deletion::{CascadeOptions, delete_with_descendants};
use tidegate_core::devices::hidden::hidden_ids;
use tidegate_core::devices::listing::{DeviceEntry, DeviceFilter};
use tidegate_core::devices::update::update_object;
use tidegate_core::devices::{listing, status};
use tidegate_core::error::ApiError;
use tidegate_core::fields::parse_ids;
use tidegate_core::parameters::{flag, parse_flag};
use tidegate_core::processing_mode::ProcessingOptions;
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::{ok, ok_serialized};
use tidegate_server::http::openapi::{Operation, Parameter, schema};
use tidegate_server::http::request::{PathParams, json_limits, parameter, query, read_request_body};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use super::desired_values::DesiredValues;
use super::{DEVICES_PATH, Device, TAG, device_address, settings};
use crate::support::pagination::ListRequest;
use crate::support::rule_targets::{check_rules_parameter, ignore_unconfirmed_parameter, parse_loss_policy};

const VALUES_NOTE: &str = "`values` also requires `ROLE_MEASUREMENT_READ`, unless the caller owns the device.";

/// A request to rename a device.
#[derive(Serialize, JsonSchema)]
#[schemars(deny_unknown_fields)]
pub struct DeviceName {
    /// The new name. The device's address stays the same.
    #[schemars(length(min = 1, max = 1000))]
    pub name: String,
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![
        HttpRoute::new(DEVICES_PATH).get(Access::Role(Role::InventoryRead), list, describe_list),
        HttpRoute::new(format!("{DEVICES_PATH}/{{id}}"))
            .parameter(device_address)
            .get(Access::RoleOrOwner(Role::InventoryRead), get, describe_get)
            .put(Access::RoleOrOwner(Role::InventoryAdmin), rename, describe_rename)
            .delete(Access::RoleOrOwner(Role::InventoryAdmin), delete, describe_delete),
    ]
}

fn describe_list() -> Operation {
    Operation::new(TAG, "List devices with their current values, sorted by name")
        .description(VALUES_NOTE)
        .parameter(Parameter::query(
            "search",
            "Only devices with this text in their name, their area or an external ID, or with this address of the form \
             `id:42`. The case of ASCII letters is ignored.",
        ))
        .parameter(Parameter::query("ids", "Only devices with one of these values of `objectId`, separated by commas."))
        .parameter(Parameter::flag("offline", "Only devices whose `online` is false."))
        .parameter(Parameter::flag(
            "visible",
            "Leaves out the devices that are `hidden`, and the gateway's own while they have no values.",
        ))
        .parameter(Parameter::flag(
            "byArea",
            "Sorts by area and then by name, ignoring case and accents, and with numbers in numerical order. Devices \
             without an area come last.",
        ))
        .page("One page of results.", "DevicePage", "devices", schema::<Device>())
}

async fn list(State(app): GatewayExtractor, caller: Caller, uri: Uri) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let list = ListRequest::parse(&caller, &uri)?;
    let search = parameter(&list.query, "search").unwrap_or_default();
    let mut ids = parameter(&list.query, "ids").map(parse_ids).transpose()?;
    if parse_flag(&list.query, "offline")? {
        let mut offline = status::offline_ids(&app, tenant).await?;
        offline.retain(|id| ids.as_ref().is_none_or(|ids| ids.contains(id)));
        ids = Some(offline);
    }
    let excluded = if parse_flag(&list.query, "visible")? { hidden_ids(&app, tenant).await? } else { Vec::new() };
    let announced_areas = app.inputs.announced_areas(tenant);
    let filter = DeviceFilter { search, ids: ids.as_ref(), excluded: &excluded, announced_areas: &announced_areas };
    let found = if parse_flag(&list.query, "byArea")? {
        listing::list_by_area(&app, tenant, &filter, list.page).await?
    } else {
        listing::list(&app, tenant, &filter, list.page).await?
    };
    let mut devices = Vec::with_capacity(found.objects.len());
    for device in status::load(&app, &caller, found.objects).await? {
        let routes = app.inputs.shown_settables(tenant, device.id).await?;
        let announced = app.inputs.announced_details(tenant, device.id);
        devices.push(Device::new(device, &routes, announced));
    }
    Ok(ok_serialized(list.render_page("devices", found.has_more, found.total, devices)))
}

fn describe_get() -> Operation {
    let any_object =
        Parameter::query("anyObject", "Whether the address may also mean a managed object that is not a device.");
    Operation::new(TAG, "Get a device with its current values")
        .description(VALUES_NOTE)
        .parameter(any_object.schema(json!({"anyOf": [{"type": "boolean"}, {"type": "string"}], "default": false})))
        .response(200, "The device.", schema::<Device>())
        .errors(&[404, 409, 422])
}

async fn get(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(address): PathParams<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let entry = if flag(&query(&uri), "anyObject") {
        listing::find_object(&app, &caller, Role::InventoryRead, &address).await?
    } else {
        listing::find(&app, &caller, Role::InventoryRead, &address).await?
    };
    device_response(&app, &caller, entry).await
}

fn describe_rename() -> Operation {
    Operation::new(TAG, "Rename a device")
        .description(
            "Subscriptions are notified as for an update of the managed object. If the device's settings have a name, \
             it changes too, and the owner also needs the role.",
        )
        .body(schema::<DeviceName>())
        .response(200, "The renamed device.", schema::<Device>())
        .errors(&[404, 409, 507])
}

async fn rename(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(address): PathParams<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let found = listing::find(&app, &caller, Role::InventoryAdmin, &address).await;
    // As on other routes, missing rights are reported before a bad body, and a missing device after it.
    let found = match found {
        Err(error) if error.status == StatusCode::FORBIDDEN => return Err(error),
        found => found,
    };
    let body = read_request_body(&app, request, app.body_limit()).await?;
    let name = parse_name(&body, &json_limits(&app.config))?;
    let entry = found?;
    if !settings::rename(&app, &caller, entry.id, &name).await? {
        let patch = json!({"name": name}).to_string();
        update_object(&app, &caller, ProcessingOptions::persistent(), entry.id, patch.as_bytes()).await?;
    }
    device_response(&app, &caller, DeviceEntry { name: Some(name), ..entry }).await
}

fn describe_delete() -> Operation {
    Operation::new(TAG, "Delete a device")
        .description("Has the same effect as deleting the managed object without parameters. Its settings stay.")
        .parameter(check_rules_parameter())
        .parameter(ignore_unconfirmed_parameter())
        .empty_response(204, "The device was deleted. Its child devices stay.")
        .errors(&[404, 409, 413, 422, 507])
}

async fn delete(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(address): PathParams<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let entry = listing::find(&app, &caller, Role::InventoryAdmin, &address).await?;
    let policy = parse_loss_policy(&uri)?;
    let options = CascadeOptions { cascade: false, force: false };
    delete_with_descendants(&app, &caller, ProcessingOptions::persistent(), entry.id, options, policy).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

fn parse_name(body: &[u8], limits: &JsonLimits) -> Result<String, InvalidInput> {
    let fields = JsonFields::parse(body, limits)?;
    if let Some(other) = fields.iter().find(|field| field.name != "name") {
        return Err(InvalidInput::new(&other.name, "cannot be changed here; send only name"));
    }
    let raw = fields.get("name").ok_or_else(|| InvalidInput::new("name", "is required"))?;
    let name = json::string(raw, "name")?;
    if name.is_empty() {
        return Err(InvalidInput::new("name", "must not be empty"));
    }
    Ok(name.into_owned())
}

async fn device_response(app: &Gateway, caller: &Caller, entry: DeviceEntry) -> Result<Response, ApiError> {
    let device = status::load(app, caller, vec![entry]).await?.pop().ok_or_else(no_such_device)?;
    let routes = app.inputs.shown_settables(&caller.principal.tenant, device.id).await?;
    let DesiredValues { by_name, is_incomplete } = DesiredValues::load(app, &caller.principal, device.id).await;
    let announced = app.inputs.announced_details(&caller.principal.tenant, device.id);
    Ok(ok(&Device { desired: by_name, desired_incomplete: is_incomplete, ..Device::new(device, &routes, announced) }))
}
