//! `/tidegate/v1/bridges`. A bridge can read and publish any topic, so changes need the broker's administrator role.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use hyper::StatusCode;
use hyper::header::LOCATION;
use metrics::{counter, gauge};
use serde_json::{Value, json};
use tidegate_base::message::Tenant;
use tidegate_base::telemetry::escape_label;
use tidegate_broker::bridge::{BridgeDefinition, BridgeState, BridgeSummary, Bridges};
use tidegate_core::error::ApiError;
use tidegate_server::access::{Principal, Role};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::request::PathParams;
use tidegate_store::StoreError;

use crate::api::support::request_body::read_object;
use crate::{AdminState, AdminStateExtractor};

pub const BRIDGES_PATH: &str = "/tidegate/v1/bridges";
const ROLE: Role = Role::TidegateMqttAdmin;
/// A request can have these fields, so that a response can be edited and sent back.
const RESPONSE_FIELDS: [&str; 2] = ["name", "status"];

fn no_such_bridge() -> ApiError {
    ApiError::not_found("bridge", "there is no such bridge")
}

fn render(bridge: &BridgeSummary, viewer: &Principal) -> Value {
    let mut rendered = bridge.definition.redacted_fields();
    // Some brokers expect a token in the query.
    if let Some(path) = rendered.get_mut("webSocket").filter(|_| !viewer.allows(ROLE)) {
        *path = "/***".into();
    }
    rendered["name"] = json!(bridge.definition.name);
    rendered["status"] = json!(bridge.status);
    rendered
}

fn bridge_response(app: &AdminState, viewer: &Principal, name: &str) -> Result<Response, ApiError> {
    let bridge = app.bridges.summary(&viewer.tenant, name).ok_or_else(no_such_bridge)?;
    Ok(ok(&render(&bridge, viewer)))
}

/// GET: lists the bridges, sorted by name.
pub(crate) async fn list(State(app): AdminStateExtractor, caller: Caller) -> Result<Response, ApiError> {
    let viewer = caller.require_read(ROLE)?;
    let bridges: Vec<_> =
        app.bridges.summaries(Some(&viewer.tenant)).iter().map(|bridge| render(bridge, viewer)).collect();
    Ok(ok(&json!({"bridges": bridges})))
}

/// GET `/{name}`.
pub(crate) async fn get(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<Response, ApiError> {
    bridge_response(&app, caller.require_read(ROLE)?, &name)
}

/// PUT `/{name}`: creates or replaces a bridge.
pub(crate) async fn put(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let tenant = &caller.require(ROLE)?.tenant;
    let text = read_object(&app, request, &RESPONSE_FIELDS).await?;
    let fields = serde_json::from_str(&text).map_err(|error| ApiError::unprocessable(error.to_string()))?;
    let _site_guard = app.site_locks.lock(tenant.clone()).await;
    let previous = app.bridges.definition(tenant, &name);
    let definition = BridgeDefinition::parse(&name, fields, previous.as_deref())?;
    if definition.is_enabled {
        app.bridges.check_address(&definition)?;
    }
    store(&app, tenant, definition).await?;
    let response = bridge_response(&app, &caller.principal, &name)?;
    if previous.is_some() {
        return Ok(response);
    }
    let location = format!("{}{BRIDGES_PATH}/{name}", caller.base_url);
    Ok((StatusCode::CREATED, [(LOCATION, location)], response).into_response())
}

/// DELETE `/{name}`: also deletes the bridge's queue.
pub(crate) async fn delete(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<StatusCode, ApiError> {
    let tenant = &caller.require(ROLE)?.tenant;
    let _site_guard = app.site_locks.lock(tenant.clone()).await;
    remove(&app, tenant, &name).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) async fn store(
    app: &AdminState,
    tenant: &Tenant,
    definition: impl Into<Arc<BridgeDefinition>>,
) -> Result<(), ApiError> {
    let definition: Arc<BridgeDefinition> = definition.into();
    let _guard = app.account_locks.lock(tenant.clone()).await;
    // The tenant may have been deleted since the request was authenticated.
    let removed = sqlx::query("SELECT 1 FROM tenant WHERE name = ? AND removed IS NOT NULL").bind(tenant.as_str());
    if removed.fetch_optional(&app.store).await.map_err(StoreError::from)?.is_some() {
        return Err(ApiError::not_found("tenant", "the tenant has been deleted"));
    }
    app.bridges.check(tenant, &definition)?;
    Ok(app.bridges.put(tenant, definition).await?)
}

pub(crate) async fn remove(app: &AdminState, tenant: &Tenant, name: &str) -> Result<(), ApiError> {
    let _guard = app.account_locks.lock(tenant.clone()).await;
    if app.bridges.delete(tenant, name).await? { Ok(()) } else { Err(no_such_bridge()) }
}

/// Records the metrics of all bridges.
pub(crate) fn observe_bridges(bridges: &Bridges) {
    for BridgeSummary { tenant, definition, status } in bridges.summaries(None) {
        let labels = [("tenant", escape_label(tenant.as_str())), ("bridge", escape_label(&definition.name))];
        if status.state != BridgeState::Disabled {
            let is_connected = status.state == BridgeState::Connected;
            gauge!("tidegate_bridge_connected", &labels).set(f64::from(u8::from(is_connected)));
        }
        gauge!("tidegate_bridge_queued_messages", &labels).set(status.queued as f64);
        counter!("tidegate_bridge_messages_sent_total", &labels).absolute(status.sent);
        counter!("tidegate_bridge_messages_received_total", &labels).absolute(status.received);
        counter!("tidegate_bridge_messages_dropped_total", &labels).absolute(status.dropped);
    }
}
