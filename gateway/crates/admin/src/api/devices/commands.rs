//! The handlers that set a value, and list, show and cancel a device's commands.
//!
//! Owning a device grants none of these: a login that may report data need not be allowed to switch anything.

use std::time::Duration;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, put};
use hyper::header::{CONTENT_TYPE, LOCATION};
use hyper::{StatusCode, Uri};
use serde_json::json;
use tidegate_base::json::{InvalidInput, JsonFields};
use tidegate_core::device_data::filter::ObjectFilter;
use tidegate_core::device_data::list;
use tidegate_core::devices::listing;
use tidegate_core::error::ApiError;
use tidegate_core::fields::parse_id;
use tidegate_core::operations::executor::COMMAND_FRAGMENT;
use tidegate_core::operations::operation::Operation;
use tidegate_core::operations::storage::cancel_command;
use tidegate_core::paging::{MAX_PAGE_BYTES, PageEnvelope, PageRequest};
use tidegate_input::command::{CommandIssuer, CommandView, parse_set_request};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::request::{PathParams, acquire_list_connection, json_limits, parameter, query, read_body};
use tidegate_server::http::routes::route;

use super::DEVICES_PATH;
use crate::routes::AdminRoute;
use crate::{AdminState, AdminStateExtractor};

const MAX_WAIT_SECONDS: u64 = 20;

pub(crate) fn routes() -> Vec<AdminRoute> {
    vec![
        route(format!("{DEVICES_PATH}/{{id}}/values/{{name}}"), "PUT", put(set_value)),
        route(format!("{DEVICES_PATH}/{{id}}/commands"), "GET", get(list_commands)),
        route(format!("{DEVICES_PATH}/{{id}}/commands/{{commandId}}"), "GET, DELETE", get(show).delete(cancel)),
    ]
}

/// PUT `{"value", "timeout"}`: answers once the command is stored.
async fn set_value(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams((address, name)): PathParams<(String, String)>,
    request: Request,
) -> Result<Response, ApiError> {
    let principal = caller.require(Role::TidegateValueSet)?;
    let (parts, body) = request.into_parts();
    let body = read_body(&app, &parts.headers, body, app.body_limit()).await?;
    let fields = JsonFields::parse(&body, &json_limits(&app.config))?;
    let device = find_device(&app, &caller, &address).await?;
    let request = parse_set_request(&fields, device, name, CommandIssuer::User(principal.user.to_string()))?;
    let operation = app.commands.set(&principal.tenant, request).await?;
    let location = format!("{}/{}", commands_url(&caller, device), operation.id);
    let response = ok(&json!(app.commands.view(&operation)));
    Ok((StatusCode::ACCEPTED, [(LOCATION, location)], response).into_response())
}

/// GET: lists a page of commands, newest first.
async fn list_commands(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(address): PathParams<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let device = find_device(&app, &caller, &address).await?;
    let query = query(&uri);
    let page = PageRequest::parse(&query)?;
    let fragment = Some(COMMAND_FRAGMENT.into());
    let filter = ObjectFilter { source: Some(device), fragment, revert: true, ..ObjectFilter::default() };
    let mut store = acquire_list_connection(&app).await?;
    let tenant = caller.principal.tenant.as_str();
    let found = list::list::<Operation>(&mut store, tenant, &filter, &page, MAX_PAGE_BYTES).await?;
    let url = commands_url(&caller, device);
    let envelope =
        PageEnvelope { url: &url, query: &query, name: "commands", page, has_more: found.has_more, total: found.total };
    let commands = found.objects.iter().filter_map(|operation| app.commands.view(operation));
    let mut body = Vec::new();
    envelope.render(commands, |command, out| out.extend(json!(command).to_string().into_bytes()), &mut body);
    Ok(([(CONTENT_TYPE, "application/json")], body).into_response())
}

/// GET `/{commandId}`: with `wait`, answers once the command has finished or that many seconds have passed.
async fn show(
    State(app): AdminStateExtractor,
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
    Ok(ok(&json!(command)))
}

/// DELETE `/{commandId}`: cancels a pending command, which stays in the list.
async fn cancel(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams((address, id)): PathParams<(String, String)>,
) -> Result<Response, ApiError> {
    caller.require(Role::TidegateValueSet)?;
    let device = find_device(&app, &caller, &address).await?;
    let id = parse_id(&id).ok_or_else(no_such_command)?;
    load(&app, &caller, device, id).await?;
    cancel_command(&app, &caller, id).await?;
    let command = load(&app, &caller, device, id).await?;
    Ok(ok(&json!(command)))
}

/// Returns the id of a device, if the caller may read commands.
async fn find_device(app: &AdminState, caller: &Caller, address: &str) -> Result<u64, ApiError> {
    let reads_operations = caller.principal.allows(Role::DeviceControlRead);
    let role = if reads_operations { Role::DeviceControlRead } else { Role::TidegateValueSet };
    caller.require(role)?;
    listing::resolve(app, caller, role, address).await
}

async fn load(app: &AdminState, caller: &Caller, device: u64, id: u64) -> Result<CommandView, ApiError> {
    let operation: Option<Operation> = list::get(&app.store, caller.principal.tenant.as_str(), id).await?;
    let operation = operation.filter(|operation| operation.device == device);
    operation.and_then(|operation| app.commands.view(&operation)).ok_or_else(no_such_command)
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
