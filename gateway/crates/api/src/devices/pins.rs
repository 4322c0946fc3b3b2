//! `/tidegate/v1/pins`: the values and charts at the top of the console's first page.

use axum::extract::{Request, State};
use axum::response::Response;
use hyper::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_core::devices::address::address_of;
use tidegate_core::devices::pinned_charts::{ChartSpec, MAX_CHARTS};
use tidegate_core::devices::pins::MAX_PINS;
use tidegate_core::devices::{listing, pinned_charts, pins};
use tidegate_core::error::ApiError;
use tidegate_engine::audit;
use tidegate_engine::audit::View;
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::openapi::{Operation, Parameter, component, schema};
use tidegate_server::http::request::{PathParams, json_limits, read_request_body};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use super::{CHARTS_PATH, PINS_PATH, TAG};
use crate::support::request_body::read_object;

/// The values that are pinned to the console's first page.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(deny_unknown_fields)]
pub struct Pins {
    /// In the order in which they are shown.
    #[schemars(length(max = MAX_PINS))]
    pub pins: Vec<Pin>,
}

/// A pinned value.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(inline, deny_unknown_fields)]
pub struct Pin {
    /// The address of a device.
    pub device: String,
    /// The name of a value.
    pub value: String,
    /// The ID of the managed object. Ignored in a request.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub object_id: String,
}

/// A chart with its title.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(extend("allOf" = [component("NewChart")]))]
pub struct PinnedChart {
    /// The title of the chart.
    pub name: String,
    /// The fields as they are stored. A damaged chart has none.
    #[serde(flatten)]
    #[schemars(skip)]
    pub fields: Map<String, Value>,
}

/// The pinned charts of a tenant.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ChartList {
    /// Sorted by name.
    pub charts: Vec<PinnedChart>,
}

/// The fields of a [`ChartSpec`] for a client, which leaves their validation to the gateway.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ChartFields {
    /// The values to draw as lines or steps.
    pub values: Vec<String>,
    /// The counters whose increase to draw as bars.
    pub consumption: Vec<String>,
    /// The time that one bar covers.
    pub per: Option<String>,
    /// The time up to now.
    pub range: Option<String>,
    /// Instead of `range`, a fixed start.
    pub from: Option<String>,
    /// The end that belongs to `from`.
    pub to: Option<String>,
    /// Whether to mark rule firings and alarms.
    pub marks: Option<bool>,
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![
        HttpRoute::new(PINS_PATH).get(Access::Role(Role::InventoryRead), list, describe_list).put(
            Access::Role(Role::InventoryAdmin),
            replace,
            describe_replace,
        ),
        HttpRoute::new(CHARTS_PATH).get(Access::Role(Role::InventoryRead), list_charts, describe_list_charts),
        HttpRoute::new(format!("{CHARTS_PATH}/{{name}}"))
            .parameter(|| Parameter::path("name", "The title of the chart."))
            .put(Access::Role(Role::InventoryAdmin), pin_chart, describe_pin_chart)
            .delete(Access::Role(Role::InventoryAdmin), unpin_chart, describe_unpin_chart),
    ]
}

fn describe_list() -> Operation {
    Operation::new(TAG, "List the values that are pinned to the console's first page").response(
        200,
        "The pinned values, in order.",
        schema::<Pins>(),
    )
}

async fn list(State(app): GatewayExtractor, caller: Caller) -> Result<Response, ApiError> {
    pins_response(&app, &caller).await
}

fn describe_replace() -> Operation {
    Operation::new(TAG, "Replace the pinned values")
        .description("All users of the tenant share the list. A repeated pin keeps its first position.")
        .body(schema::<Pins>())
        .response(200, "The pinned values, in order.", schema::<Pins>())
        .errors(&[404, 409, 507])
}

async fn replace(State(app): GatewayExtractor, caller: Caller, request: Request) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let body = read_request_body(&app, request, app.body_limit()).await?;
    let mut pinned = Vec::new();
    for (address, name) in parse_pins(&body, &json_limits(&app.config))? {
        let device = listing::find(&app, &caller, Role::InventoryAdmin, &address).await?;
        pinned.push((device.id, name));
    }
    let before = pins::load(&app.store, tenant).await?;
    let label = |(device, name): &(u64, String)| format!("{} {name}", app.inventory.audit_name(*device));
    let view = |pins: &[_]| Some(View::public(json!({"pins": pins.iter().map(label).collect::<Vec<_>>()})));
    audit::change("pins", "home", || (view(&before), view(&pinned)));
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

async fn pins_response(app: &Gateway, caller: &Caller) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let mut rendered = Vec::new();
    for (device, name) in pins::load(&app.store, tenant).await? {
        let address = address_of(app, tenant, device).await?;
        rendered.push(Pin { device: address, value: name, object_id: device.to_string() });
    }
    Ok(ok(&Pins { pins: rendered }))
}

fn describe_list_charts() -> Operation {
    Operation::new(TAG, "List the charts on the console's first page").response(
        200,
        "The charts, sorted by name.",
        schema::<ChartList>(),
    )
}

async fn list_charts(State(app): GatewayExtractor, caller: Caller) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let stored = pinned_charts::load(&app, tenant).await?;
    let charts = stored.into_iter().map(|(name, fields)| PinnedChart { name, fields }).collect();
    Ok(ok(&ChartList { charts }))
}

fn describe_pin_chart() -> Operation {
    Operation::new(TAG, "Pin a chart, or replace it")
        .body(component("NewChart"))
        .response(200, "The chart.", schema::<PinnedChart>())
        .errors(&[507])
}

async fn pin_chart(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    pinned_charts::check_name(&name)?;
    let chart = ChartSpec::parse(&read_object(&app, request, &["name"]).await?)?;
    let _setup_guard = app.setup_locks.lock(tenant.clone()).await;
    let pinned = pinned_charts::load(&app, tenant).await?;
    if pinned.len() >= MAX_CHARTS && !pinned.contains_key(&name) {
        return Err(ApiError::unprocessable(format!("At most {MAX_CHARTS} charts can be pinned. Unpin one first.")));
    }
    let fields = json!(chart).as_object().cloned().unwrap_or_default();
    pinned_charts::store(&app, tenant, name.clone(), chart).await?;
    Ok(ok(&PinnedChart { name, fields }))
}

fn describe_unpin_chart() -> Operation {
    Operation::new(TAG, "Unpin a chart").empty_response(204, "The chart is removed.").errors(&[404])
}

async fn unpin_chart(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<StatusCode, ApiError> {
    let tenant = &caller.principal.tenant;
    let _setup_guard = app.setup_locks.lock(tenant.clone()).await;
    if !pinned_charts::load(&app, tenant).await?.contains_key(&name) {
        return Err(ApiError::not_found("chart", "There is no such chart. `tidegate chart list` lists the charts."));
    }
    pinned_charts::remove(&app, tenant, name).await?;
    Ok(StatusCode::NO_CONTENT)
}
