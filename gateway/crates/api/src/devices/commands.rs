//! The handlers that set a value, and list, show and cancel a device's commands.
//!
//! Owning a device grants none of these: a login that may report data need not be allowed to switch anything.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use hyper::header::LOCATION;
use hyper::{StatusCode, Uri};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::json;
use tidegate_base::json::{InvalidInput, JsonFields};
use tidegate_base::message::Tenant;
use tidegate_core::device_data::filter::ObjectFilter;
use tidegate_core::device_data::list;
use tidegate_core::devices::listing;
use tidegate_core::error::ApiError;
use tidegate_core::fields::parse_id;
use tidegate_core::operations::executor::COMMAND_FRAGMENT;
use tidegate_core::operations::operation::Operation as DeviceOperation;
use tidegate_core::operations::storage::cancel_command;
use tidegate_core::paging::MAX_PAGE_BYTES;
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_input::command::{CommandIssuer, CommandView, NumberUnits, RequestUnit, parse_set_request};
use tidegate_plugin::DeviceValue;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::{ok, ok_serialized};
use tidegate_server::http::openapi::{Operation, Parameter, schema};
use tidegate_server::http::request::{
    PathParams, acquire_list_connection, json_limits, parameter, query, read_request_body,
};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use super::value_deletion::{describe_remove_value, remove_value};
use super::{DEVICES_PATH, TAG, device_address, non_empty_segment};
use crate::support::pagination::ListRequest;

const MAX_WAIT_SECONDS: u64 = 20;

/// A request to set a value.
#[derive(Serialize, JsonSchema)]
#[schemars(deny_unknown_fields)]
pub struct NewCommand {
    /// It is converted to the kind that the device takes. A button takes `true`.
    pub value: DeviceValue,
    /// The unit of a number. Default: the `unit` in the device's `settable`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unit: Option<String>,
    /// A duration such as `90s`, at most `7d`.
    pub timeout: Option<String>,
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![
        HttpRoute::new(format!("{DEVICES_PATH}/{{id}}/values/{{name}}"))
            .parameter(device_address)
            .parameter(|| non_empty_segment("name", "The name of the value. Those in `settable` can be set."))
            .put(Access::Role(Role::TidegateValueSet), set_value, describe_set_value)
            .delete(Access::Role(Role::MeasurementAdmin), remove_value, describe_remove_value),
        HttpRoute::new(format!("{DEVICES_PATH}/{{id}}/commands")).parameter(device_address).get(
            Access::AnyRole(&[Role::TidegateValueSet, Role::DeviceControlRead]),
            list_commands,
            describe_list_commands,
        ),
        HttpRoute::new(format!("{DEVICES_PATH}/{{id}}/commands/{{commandId}}"))
            .parameter(device_address)
            .parameter(|| non_empty_segment("commandId", "The ID of the command."))
            .get(Access::AnyRole(&[Role::TidegateValueSet, Role::DeviceControlRead]), show, describe_show)
            .delete(Access::Role(Role::TidegateValueSet), cancel, describe_cancel),
    ]
}

fn describe_set_value() -> Operation {
    Operation::new(TAG, "Set a value of a device")
        .body(schema::<NewCommand>())
        .response(202, "The command is pending. It is stored, unless `recorded` is false.", schema::<CommandView>())
        .location_header()
        .errors(&[404, 409, 429, 507])
}

async fn set_value(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams((address, name)): PathParams<(String, String)>,
    request: Request,
) -> Result<Response, ApiError> {
    let principal = &caller.principal;
    let body = read_request_body(&app, request, app.body_limit()).await?;
    let fields = JsonFields::parse(&body, &json_limits(&app.config))?;
    let device = find_device(&app, &caller, &address).await?;
    let user = CommandIssuer::User(principal.user.to_string());
    let request = parse_set_request(&fields, device, name, user, RequestUnit::Shown)?;
    let operation = app.commands.set(&principal.tenant, request).await?;
    let location = format!("{}/{}", commands_url(&caller, device), operation.id);
    let units = number_units(&app, &principal.tenant, device).await;
    let response = ok(&shown_command(&app, &units, &operation));
    Ok((StatusCode::ACCEPTED, [(LOCATION, location)], response).into_response())
}

fn describe_list_commands() -> Operation {
    Operation::new(TAG, "List the commands of a device, newest first")
        .page("One page of results.", "CommandPage", "commands", schema::<CommandView>())
        .errors(&[404, 409])
}

async fn list_commands(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(address): PathParams<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let device = find_device(&app, &caller, &address).await?;
    let mut list = ListRequest::parse(&caller, &uri)?;
    let fragment = Some(COMMAND_FRAGMENT.into());
    let filter = ObjectFilter { source: Some(device), fragment, revert: true, ..ObjectFilter::default() };
    let units = number_units(&app, &caller.principal.tenant, device).await;
    let mut store = acquire_list_connection(&app).await?;
    let tenant = caller.principal.tenant.as_str();
    let found = list::list::<DeviceOperation>(&mut store, tenant, &filter, &list.page, MAX_PAGE_BYTES).await?;
    list.url = commands_url(&caller, device);
    let commands = found.objects.iter().filter_map(|operation| shown_command(&app, &units, operation));
    Ok(ok_serialized(list.render_page("commands", found.has_more, found.total, commands)))
}

fn describe_show() -> Operation {
    let wait = Parameter::query("wait", "How many seconds to wait for the result of a pending command.");
    Operation::new(TAG, "Get a command")
        .parameter(wait.schema(json!({"type": "integer", "minimum": 0, "maximum": MAX_WAIT_SECONDS})))
        .response(200, "The command.", schema::<CommandView>())
        .errors(&[404, 409, 422])
}

async fn show(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams((address, id)): PathParams<(String, String)>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let device = find_device(&app, &caller, &address).await?;
    let wait = parameter(&query(&uri), "wait").map(parse_wait).transpose()?;
    let id = parse_id(&id).ok_or_else(no_such_command)?;
    let mut command = load(&app, &caller, device, id).await?;
    if let Some(wait) = wait {
        app.stopping.run_until_cancelled(app.commands.wait_for_results(&[id], wait)).await;
        command = load(&app, &caller, device, id).await?;
    }
    Ok(ok(&command))
}

fn describe_cancel() -> Operation {
    Operation::new(TAG, "Cancel a pending command")
        .description("The command stays in the list.")
        .response(200, "The cancelled command. Nothing is sent to the device.", schema::<CommandView>())
        .errors(&[404, 409, 422])
}

async fn cancel(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams((address, id)): PathParams<(String, String)>,
) -> Result<Response, ApiError> {
    let device = find_device(&app, &caller, &address).await?;
    let id = parse_id(&id).ok_or_else(no_such_command)?;
    load(&app, &caller, device, id).await?;
    cancel_command(&app, &caller, id).await?;
    let command = load(&app, &caller, device, id).await?;
    Ok(ok(&command))
}

async fn find_device(app: &Gateway, caller: &Caller, address: &str) -> Result<u64, ApiError> {
    let reads_operations = caller.principal.allows(Role::DeviceControlRead);
    let role = if reads_operations { Role::DeviceControlRead } else { Role::TidegateValueSet };
    listing::resolve(app, caller, role, address).await
}

async fn load(app: &Gateway, caller: &Caller, device: u64, id: u64) -> Result<CommandView, ApiError> {
    let tenant = &caller.principal.tenant;
    let mut operation = app.commands.find_unstored(tenant, id);
    if operation.is_none() {
        operation = list::get(&app.store, tenant.as_str(), id).await?;
    }
    let operation = operation.filter(|operation| operation.device == device);
    let units = number_units(app, tenant, device).await;
    operation.and_then(|operation| shown_command(app, &units, &operation)).ok_or_else(no_such_command)
}

/// The units of a device's settable numbers. A command that was accepted is shown even if they cannot be read.
pub(super) async fn number_units(app: &Gateway, tenant: &Tenant, device: u64) -> BTreeMap<String, NumberUnits> {
    let routes = app.inputs.settables(tenant, device).await.unwrap_or_default();
    app.inputs.number_units(tenant, device, &routes).await.unwrap_or_default()
}

fn shown_command(
    app: &Gateway,
    units: &BTreeMap<String, NumberUnits>,
    operation: &DeviceOperation,
) -> Option<CommandView> {
    let mut command = app.commands.view(operation)?;
    if let Some(units) = units.get(&command.name)
        && units.show(&mut command.value, None)
    {
        command.unit = Some(units.shown.clone());
    }
    Some(command)
}

fn parse_wait(text: &str) -> Result<Duration, InvalidInput> {
    let seconds = text.parse::<u64>().ok().filter(|seconds| *seconds <= MAX_WAIT_SECONDS);
    let invalid = || InvalidInput::new("wait", format!("must be a number of seconds from 0 to {MAX_WAIT_SECONDS}"));
    seconds.map(Duration::from_secs).ok_or_else(invalid)
}

fn commands_url(caller: &Caller, device: u64) -> String {
    format!("{}{DEVICES_PATH}/id:{device}/commands", caller.base_url)
}

fn no_such_command() -> ApiError {
    ApiError::not_found("command", "The device has no such command.")
}
