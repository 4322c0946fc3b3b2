//! The handlers that list, show, rename and delete devices.

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing;
use hyper::header::CONTENT_TYPE;
use hyper::http::request::Parts;
use hyper::{StatusCode, Uri};
use serde_json::json;
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_core::devices::address::no_such_device;
use tidegate_core::devices::deletion::{CascadeOptions, delete_with_descendants};
use tidegate_core::devices::listing::DeviceEntry;
use tidegate_core::devices::update::update_object;
use tidegate_core::devices::{listing, status};
use tidegate_core::error::ApiError;
use tidegate_core::paging::{PageEnvelope, PageRequest};
use tidegate_core::parameters::{flag, parse_flag};
use tidegate_core::processing_mode::ProcessingOptions;
use tidegate_cumulocity::inventory::search::parse_ids;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::request::{PathParams, json_limits, parameter, query, read_body};
use tidegate_server::http::routes::route;

use super::DEVICES_PATH;
use super::device_json::render_device;
use crate::routes::AdminRoute;
use crate::{AdminState, AdminStateExtractor};

pub(crate) fn routes() -> Vec<AdminRoute> {
    vec![
        route("/tidegate/v1/devices", "GET", routing::get(list)),
        route("/tidegate/v1/devices/{id}", "GET, PUT, DELETE", routing::get(get).put(rename).delete(delete)),
    ]
}

/// GET: lists a page of devices, sorted by name.
pub(crate) async fn list(State(app): AdminStateExtractor, caller: Caller, uri: Uri) -> Result<Response, ApiError> {
    let tenant = &caller.require(Role::InventoryRead)?.tenant;
    let query = query(&uri);
    let page = PageRequest::parse(&query)?;
    let search = parameter(&query, "search").unwrap_or_default();
    let mut ids = parameter(&query, "ids").map(parse_ids).transpose()?;
    if parse_flag(&query, "offline")? {
        let mut offline = status::offline_ids(&app, tenant).await?;
        offline.retain(|id| ids.as_ref().is_none_or(|ids| ids.contains(id)));
        ids = Some(offline);
    }
    let found = listing::list(&app, tenant, search, ids.as_ref(), page).await?;
    let url = format!("{}{DEVICES_PATH}", caller.base_url);
    let envelope =
        PageEnvelope { url: &url, query: &query, name: "devices", page, has_more: found.has_more, total: found.total };
    let mut devices = Vec::with_capacity(found.objects.len());
    for device in status::load(&app, &caller, found.objects).await? {
        let routes = app.inputs.settables(tenant, device.id).await?;
        devices.push(render_device(&device, &routes).to_string());
    }
    let push = |device: String, out: &mut Vec<u8>| out.extend_from_slice(device.as_bytes());
    let mut body = Vec::new();
    envelope.render(devices, push, &mut body);
    Ok(([(CONTENT_TYPE, "application/json")], body).into_response())
}

/// GET `/{id}`.
pub(crate) async fn get(
    State(app): AdminStateExtractor,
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

/// PUT `/{id}`: sets the name. The device's address stays the same.
pub(crate) async fn rename(
    State(app): AdminStateExtractor,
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
    let (Parts { headers, .. }, body) = request.into_parts();
    let body = read_body(&app, &headers, body, app.body_limit()).await?;
    let name = parse_name(&body, &json_limits(&app.config))?;
    let entry = found?;
    let patch = json!({"name": name}).to_string();
    update_object(&app, &caller, ProcessingOptions::persistent(), entry.id, patch.as_bytes()).await?;
    device_response(&app, &caller, DeviceEntry { name: Some(name), ..entry }).await
}

/// DELETE `/{id}`: deletes a device, but not its child devices.
pub(crate) async fn delete(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(address): PathParams<String>,
) -> Result<Response, ApiError> {
    let entry = listing::find(&app, &caller, Role::InventoryAdmin, &address).await?;
    let options = CascadeOptions { cascade: false, force: false };
    delete_with_descendants(&app, &caller, ProcessingOptions::persistent(), entry.id, options).await?;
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

async fn device_response(app: &AdminState, caller: &Caller, entry: DeviceEntry) -> Result<Response, ApiError> {
    let device = status::load(app, caller, vec![entry]).await?.pop().ok_or_else(no_such_device)?;
    let routes = app.inputs.settables(&caller.principal.tenant, device.id).await?;
    Ok(ok(&render_device(&device, &routes)))
}
