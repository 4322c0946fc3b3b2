//! `/tidegate/v1/bridges`. A bridge can read and publish any topic, so changes need the broker's administrator role.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::Response;
use hyper::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use tidegate_base::message::Tenant;
use tidegate_broker::bridge::{BridgeDefinition, BridgeStatus, BridgeSummary};
use tidegate_core::error::ApiError;
use tidegate_core::gate;
use tidegate_core::gate::{Power, Right};
use tidegate_feature::site_file::ItemKind;
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_server::access::Principal;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::{created_at, ok, ok_serialized};
use tidegate_server::http::openapi::{Operation, Parameter, component, schema};
use tidegate_server::http::request::PathParams;
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;
use tidegate_store::StoreError;

use super::{ROLE, TAG};
use crate::manual_changes::prepare_manual_change;
use crate::support::read_only::visible_json;
use crate::support::request_body::read_object;

/// The path of the list of bridges.
pub const BRIDGES_PATH: &str = "/tidegate/v1/bridges";
/// A request can have these fields, so that a response can be edited and sent back.
const RESPONSE_FIELDS: [&str; 2] = ["name", "status"];

/// A bridge's definition, with its secrets as `***`, and its status.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(extend("allOf" = [component("NewBridge")]))]
pub struct Bridge {
    /// The name of the bridge.
    pub name: String,
    /// The other broker.
    pub uri: String,
    /// See `docs/reference/bridges.md`.
    pub status: BridgeStatus,
    /// The rest of the definition, as the user gave it.
    #[serde(flatten, skip_deserializing)]
    #[schemars(skip)]
    other_fields: Map<String, Value>,
}

/// The bridges of a tenant.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct BridgeList {
    /// Sorted by name.
    pub bridges: Vec<Bridge>,
}

impl Bridge {
    fn new(summary: BridgeSummary) -> Self {
        let mut fields = match summary.definition.redacted_fields() {
            Value::Object(fields) => fields,
            _ => Map::new(),
        };
        let uri = fields.remove("uri").unwrap_or_default();
        Self {
            name: summary.definition.name.clone(),
            uri: uri.as_str().unwrap_or_default().to_owned(),
            status: summary.status,
            other_fields: fields,
        }
    }
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![
        HttpRoute::new(BRIDGES_PATH).get(Access::ConfigReader(ROLE), list, describe_list),
        HttpRoute::new(format!("{BRIDGES_PATH}/{{name}}"))
            .parameter(|| Parameter::path("name", "The name of the bridge."))
            .get(Access::ConfigReader(ROLE), get, describe_get)
            .put(Access::Role(ROLE), put, describe_put)
            .delete(Access::Role(ROLE), delete, describe_delete),
    ]
}

fn describe_list() -> Operation {
    Operation::new(TAG, "List the bridges").response(200, "All bridges.", schema::<BridgeList>())
}

async fn list(State(app): GatewayExtractor, caller: Caller) -> Result<Response, ApiError> {
    let viewer = &caller.principal;
    let summaries = app.bridges.summaries(Some(&viewer.tenant));
    let bridges = summaries.into_iter().map(Bridge::new).collect();
    Ok(ok_serialized(visible_json(viewer, ROLE, &BridgeList { bridges }).into_bytes()))
}

fn describe_get() -> Operation {
    Operation::new(TAG, "Get a bridge").response(200, "The bridge.", schema::<Bridge>()).errors(&[404])
}

async fn get(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<Response, ApiError> {
    let viewer = &caller.principal;
    let bridge = find(&app, &viewer.tenant, &name)?;
    Ok(ok_serialized(visible_json(viewer, ROLE, &bridge).into_bytes()))
}

fn describe_put() -> Operation {
    Operation::new(TAG, "Create or replace a bridge")
        .description("An existing bridge keeps its queue, and reconnects. A secret that is sent as `***` is kept.")
        .body(component("NewBridge"))
        .response(200, "The bridge was replaced.", schema::<Bridge>())
        .response(201, "The bridge was created.", schema::<Bridge>())
        .location_header()
        .errors(&[404, 507])
}

async fn put(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let text = read_object(&app, request, &RESPONSE_FIELDS).await?;
    let fields = serde_json::from_str(&text).map_err(|error| ApiError::unprocessable(error.to_string()))?;
    let _setup_guard = app.setup_locks.lock(tenant.clone()).await;
    let previous = app.bridges.definition(tenant, &name);
    let definition = BridgeDefinition::parse(&name, fields, previous.as_deref())?;
    if definition.is_enabled
        && let Some(error) = app.bridges.forbidden_addresses(&definition).into_iter().next()
    {
        return Err(error.into());
    }
    prepare_manual_change(&app, &caller.principal.tenant, ItemKind::Bridge, &name).await?;
    store(&app, &caller.principal, definition).await?;
    let bridge = find(&app, tenant, &name)?;
    if previous.is_some() {
        return Ok(ok(&bridge));
    }
    Ok(created_at(&format!("{}{BRIDGES_PATH}/{name}", caller.base_url), &bridge))
}

fn describe_delete() -> Operation {
    Operation::new(TAG, "Delete a bridge and its queue")
        .empty_response(204, "The bridge was deleted.")
        .errors(&[404, 507])
}

async fn delete(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<StatusCode, ApiError> {
    let tenant = &caller.principal.tenant;
    let _setup_guard = app.setup_locks.lock(tenant.clone()).await;
    remove(&app, tenant, &name).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn find(app: &Gateway, tenant: &Tenant, name: &str) -> Result<Bridge, ApiError> {
    app.bridges.summary(tenant, name).map(Bridge::new).ok_or_else(no_such_bridge)
}

fn no_such_bridge() -> ApiError {
    ApiError::not_found("bridge", "there is no such bridge")
}

/// Checks that the user may create or replace a bridge with this definition.
pub fn check_rights(app: &Gateway, user: &Principal, after: &BridgeDefinition) -> Result<(), ApiError> {
    let before = app.bridges.definition(&user.tenant, &after.name);
    gate::check_change(app, user, &before.as_deref().map(powers).unwrap_or_default(), &powers(after))
}

/// An incoming route can reach the command topics of equipment.
fn powers(bridge: &BridgeDefinition) -> Vec<Power> {
    if !bridge.is_enabled || !bridge.has_incoming_routes() {
        return Vec::new();
    }
    let effect = format!("the bridge '{}', which lets another broker publish here", bridge.name);
    vec![Power { effect, right: Right::Password(bridge.fields.to_string()) }]
}

/// Creates or replaces a bridge, if the user has the rights for it.
pub async fn store(
    app: &Gateway,
    user: &Principal,
    definition: impl Into<Arc<BridgeDefinition>>,
) -> Result<(), ApiError> {
    let definition: Arc<BridgeDefinition> = definition.into();
    let tenant = &user.tenant;
    check_rights(app, user, &definition)?;
    let _guard = app.account_locks.lock(tenant.clone()).await;
    // The tenant may have been deleted since the request was authenticated.
    let removed = sqlx::query("SELECT 1 FROM tenant WHERE name = ? AND removed IS NOT NULL").bind(tenant.as_str());
    if removed.fetch_optional(&app.store).await.map_err(StoreError::from)?.is_some() {
        return Err(ApiError::not_found("tenant", "the tenant has been deleted"));
    }
    app.bridges.check(tenant, &definition)?;
    Ok(app.bridges.put(tenant, definition).await?)
}

/// Deletes a bridge with its queued messages.
pub async fn remove(app: &Gateway, tenant: &Tenant, name: &str) -> Result<(), ApiError> {
    let _guard = app.account_locks.lock(tenant.clone()).await;
    if app.bridges.delete(tenant, name).await? { Ok(()) } else { Err(no_such_bridge()) }
}
