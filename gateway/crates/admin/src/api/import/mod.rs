//! `/tidegate/v1/import`: adds the retained messages, users and bridges of another broker.
//!
//! The gateway never reads that broker's files: it may lack the right to, and a caller must not choose what it opens.
//! An import only adds, and each item is stored whole or not at all. So a large import can come in several requests,
//! and repeating an interrupted one completes it. An invalid item does not affect the others.

mod bridges;
pub mod document;
mod retained;
mod users;

use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing;
use hyper::http::request::Parts;
use serde_json::json;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_core::error::ApiError;
use tidegate_core::parameters::{parse_flag, reject_unknown_parameters};
use tidegate_server::access::Role;
use tidegate_server::http::caller::{Caller, require_password_login};
use tidegate_server::http::json_response::ok;
use tidegate_server::http::request::{json_limits, query, read_body};
use tidegate_server::http::routes::route;

use self::document::{ImportRequest, MAX_ITEMS};
use crate::AdminStateExtractor;
use crate::routes::AdminRoute;

pub const IMPORT_PATH: &str = "/tidegate/v1/import";

pub(crate) fn routes() -> Vec<AdminRoute> {
    vec![route(IMPORT_PATH, "POST", routing::post(create))]
}

/// POST: adds what does not exist yet, and returns the result for each item.
pub(crate) async fn create(
    State(app): AdminStateExtractor,
    caller: Caller,
    request: Request,
) -> Result<Response, ApiError> {
    let tenant = &caller.require(Role::TidegateMqttAdmin)?.tenant;
    let (Parts { headers, uri, .. }, body) = request.into_parts();
    let query = query(&uri);
    reject_unknown_parameters(&query, &["dryRun"])?;
    let is_dry_run = parse_flag(&query, "dryRun")?;
    let body = read_body(&app, &headers, body, app.bulk_limit()).await?;
    let body = app.json_trees.admit(body).await?;
    let request = parse_request(&body, &json_limits(&app.config))?;
    if !request.users.is_empty() {
        caller.require(Role::UserManagementAdmin)?;
        require_password_login(&headers)?;
    }

    let _guard = app.site_locks.lock(tenant.clone()).await;
    // Devices subscribe as soon as they can log in, and must then find the retained messages.
    let retained = retained::import(&app, tenant, request.retained, is_dry_run).await?;
    let users = users::import(&app, &caller, request.users, is_dry_run).await?;
    let mut bridges = Vec::new();
    for bridge in request.bridges {
        bridges.push(bridges::import(&app, &caller, bridge, is_dry_run).await?);
    }
    Ok(ok(&json!({"retained": retained, "users": users, "bridges": bridges})))
}

fn parse_request(body: &[u8], limits: &JsonLimits) -> Result<ImportRequest, InvalidInput> {
    JsonFields::parse(body, limits)?;
    let request: ImportRequest =
        serde_json::from_slice(body).map_err(|error| InvalidInput::new("", error.to_string()))?;
    if request.retained.len() + request.users.len() + request.bridges.len() > MAX_ITEMS {
        return Err(InvalidInput::new("", format!("a request can have {MAX_ITEMS} items; send the rest in another")));
    }
    Ok(request)
}
