//! `/tidegate/v1/pins`: the values and charts at the top of the console's first page.

use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::{get, put};
use hyper::StatusCode;
use serde_json::json;
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_core::devices::address::address_of;
use tidegate_core::devices::pinned_charts::{ChartSpec, MAX_CHARTS};
use tidegate_core::devices::pins::MAX_PINS;
use tidegate_core::devices::{listing, pinned_charts, pins};
use tidegate_core::error::ApiError;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::request::{PathParams, json_limits, read_body};
use tidegate_server::http::routes::route;

use super::{CHARTS_PATH, PINS_PATH};
use crate::api::support::request_body::read_object;
use crate::routes::AdminRoute;
use crate::{AdminState, AdminStateExtractor};

pub(crate) fn routes() -> Vec<AdminRoute> {
    vec![
        route(PINS_PATH, "GET, PUT", get(list).put(replace)),
        route(CHARTS_PATH, "GET", get(list_charts)),
        route(format!("{CHARTS_PATH}/{{name}}"), "PUT, DELETE", put(pin_chart).delete(unpin_chart)),
    ]
}

async fn list(State(app): AdminStateExtractor, caller: Caller) -> Result<Response, ApiError> {
    caller.require(Role::InventoryRead)?;
    pins_response(&app, &caller).await
}

async fn replace(State(app): AdminStateExtractor, caller: Caller, request: Request) -> Result<Response, ApiError> {
    let tenant = &caller.require(Role::InventoryAdmin)?.tenant;
    let (parts, body) = request.into_parts();
    let body = read_body(&app, &parts.headers, body, app.body_limit()).await?;
    let mut pinned = Vec::new();
    for (address, name) in parse_pins(&body, &json_limits(&app.config))? {
        let device = listing::find(&app, &caller, Role::InventoryAdmin, &address).await?;
        pinned.push((device.id, name));
    }
    app.writer.commit_rows(pins::replace_statements(tenant, pinned)).await?;
    pins_response(&app, &caller).await
}

/// Returns the address of each pin's device, and the name of its value.
fn parse_pins(body: &[u8], limits: &JsonLimits) -> Result<Vec<(String, String)>, InvalidInput> {
    let fields = JsonFields::parse(body, limits)?;
    fields.reject_unknown(&["pins"])?;
    let list = fields.get("pins").filter(|raw| raw.starts_with('['));
    let list = list.ok_or_else(|| InvalidInput::new("pins", "must be a list of objects with device and value"))?;
    let mut pins = Vec::new();
    json::for_each_element(list, |raw| {
        if pins.len() == MAX_PINS {
            return Err(InvalidInput::new("pins", format!("at most {MAX_PINS} values can be pinned; unpin one first")));
        }
        let pin = parse_pin(raw, limits).map_err(|error| error.within(&format!("pins[{}]", pins.len())))?;
        pins.push(pin);
        Ok(())
    })?;
    Ok(pins)
}

fn parse_pin(raw: &str, limits: &JsonLimits) -> Result<(String, String), InvalidInput> {
    let fields = JsonFields::from_validated(raw, limits)?;
    // `objectId` is ignored, so that a client can send back what it has read.
    fields.reject_unknown(&["device", "value", "objectId"])?;
    let text = |name: &str| match fields.get(name) {
        None | Some(r#""""#) => Err(InvalidInput::new(name, "is required")),
        Some(raw) => json::short_string(raw, name).map(String::from),
    };
    Ok((text("device")?, text("value")?))
}

async fn pins_response(app: &AdminState, caller: &Caller) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let mut rendered = Vec::new();
    for (device, name) in pins::load(&app.store, tenant).await? {
        let address = address_of(app, tenant, device).await?;
        rendered.push(json!({"device": address, "objectId": device.to_string(), "value": name}));
    }
    Ok(ok(&json!({"pins": rendered})))
}

async fn list_charts(State(app): AdminStateExtractor, caller: Caller) -> Result<Response, ApiError> {
    let tenant = &caller.require(Role::InventoryRead)?.tenant;
    let mut charts = Vec::new();
    for (name, mut fields) in pinned_charts::load(&app, tenant).await? {
        fields.insert("name".to_owned(), name.into());
        charts.push(fields);
    }
    Ok(ok(&json!({"charts": charts})))
}

async fn pin_chart(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let tenant = &caller.require(Role::InventoryAdmin)?.tenant;
    pinned_charts::check_name(&name)?;
    let chart = ChartSpec::parse(&read_object(&app, request, &["name"]).await?)?;
    let _site_guard = app.site_locks.lock(tenant.clone()).await;
    let pinned = pinned_charts::load(&app, tenant).await?;
    if pinned.len() >= MAX_CHARTS && !pinned.contains_key(&name) {
        return Err(ApiError::unprocessable(format!("At most {MAX_CHARTS} charts can be pinned. Unpin one first.")));
    }
    let mut response = json!(chart);
    response["name"] = name.as_str().into();
    pinned_charts::store(&app, tenant, name, chart).await?;
    Ok(ok(&response))
}

async fn unpin_chart(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<StatusCode, ApiError> {
    let tenant = &caller.require(Role::InventoryAdmin)?.tenant;
    let _site_guard = app.site_locks.lock(tenant.clone()).await;
    if !pinned_charts::load(&app, tenant).await?.contains_key(&name) {
        return Err(ApiError::not_found("chart", "There is no such chart. `tidegate chart list` lists the charts."));
    }
    pinned_charts::remove(&app, tenant, name).await?;
    Ok(StatusCode::NO_CONTENT)
}
