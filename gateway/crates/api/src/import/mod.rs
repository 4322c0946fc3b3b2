//! `/tidegate/v1/import`: adds the retained messages, users and bridges of another broker.
//!
//! The gateway never reads that broker's files: it may lack the right to, and a caller must not choose what it opens.
//! An import only adds, and each item is stored whole or not at all. So a large import can come in several requests,
//! and repeating an interrupted one completes it. An invalid item does not affect the others.

mod bridges;
pub mod document;
pub mod readings;
mod retained;
mod users;

use axum::extract::{Request, State};
use axum::response::Response;
use hyper::http::request::Parts;
use serde_json::json;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_core::error::ApiError;
use tidegate_core::parameters::{parse_flag, reject_unknown_parameters};
use tidegate_engine::audit;
use tidegate_feature::{GatewayExtractor, GatewayRoute};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::openapi::{Operation, Parameter, schema};
use tidegate_server::http::request::{json_limits, query, read_body};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use self::document::{ImportRequest, ImportResponse, MAX_ITEMS};
use super::mqtt::{ROLE, TAG};

/// The path that takes imports.
pub const IMPORT_PATH: &str = "/tidegate/v1/import";

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![HttpRoute::new(IMPORT_PATH).post(Access::Role(ROLE), create, describe_create), readings::route()]
}

fn describe_create() -> Operation {
    Operation::new(TAG, "Import retained messages, users and bridges")
        .description(
            "Adds up to 1,000 items, and changes nothing that exists. An invalid item does not affect the others. \
             Users also need `ROLE_USER_MANAGEMENT_ADMIN` and a login with a password. Guests, and allowing a bridge's \
             private address, need `ROLE_TIDEGATE_OPERATOR`.",
        )
        .parameter(Parameter::flag("dryRun", "Lists the changes without making them."))
        .body(schema::<ImportRequest>())
        .response(200, "A result for each item, in the order of the request.", schema::<ImportResponse>())
        .errors(&[404, 409, 507])
}

async fn create(State(app): GatewayExtractor, caller: Caller, request: Request) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let (Parts { headers, uri, .. }, body) = request.into_parts();
    let query = query(&uri);
    reject_unknown_parameters(&query, &["dryRun"])?;
    let is_dry_run = parse_flag(&query, "dryRun")?;
    let body = read_body(&app, &headers, body, app.bulk_limit()).await?;
    let body = app.json_trees.admit(body).await?;
    let request = parse_request(&body, &json_limits(&app.config))?;
    if !request.users.is_empty() {
        // Refuse before the retained messages are stored, and also in a dry run.
        caller.require(Role::UserManagementAdmin)?.require_password_login()?;
    }

    let _guard = app.setup_locks.lock(tenant.clone()).await;
    if is_dry_run {
        audit::skip();
    } else {
        audit::action("import", "broker", "mqtt", || json!({"retained": request.retained.len()}));
    }
    // Devices subscribe as soon as they can log in, and must then find the retained messages.
    let retained = retained::import(&app, tenant, request.retained, is_dry_run).await?;
    let users = users::import(&app, &caller, request.users, is_dry_run).await?;
    let mut bridges = Vec::new();
    for bridge in request.bridges {
        bridges.push(bridges::import(&app, &caller, bridge, is_dry_run).await?);
    }
    Ok(ok(&ImportResponse { retained, users, bridges }))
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
