//! `/devicecontrol/operations` (Cumulocity OpenAPI).

use std::collections::HashMap;

use axum::extract::{Request, State};
use axum::response::Response;
use bytes::Bytes;
use hyper::http::Extensions;
use hyper::{HeaderMap, StatusCode, Uri};

use super::operation::Operation;
use super::{agents, operation};
use crate::access::Role;
use crate::base::message::{Action, Tenant};
use crate::base::timestamps;
use crate::cumulocity::api::Api;
use crate::cumulocity::device_data::delete_handlers::delete_matching;
use crate::cumulocity::device_data::get_handlers::ObjectPage;
use crate::cumulocity::device_data::list_parameters::non_empty_parameter;
use crate::cumulocity::device_data::object_api::{ApiObject, ObjectApi, WriteRequest};
use crate::cumulocity::error::ApiError;
use crate::cumulocity::ownership;
use crate::cumulocity::processing_mode::ProcessingOptions;
use crate::cumulocity::request::PathId;
use crate::cumulocity::response::WriteResponse;
use crate::cumulocity::{App, AppState};
use crate::http::caller::Caller;
use crate::http::request::{json_limits, query};
use crate::store::{Statement, Value};

const API: &ObjectApi = &ObjectApi {
    api: Api::Operations,
    path: "/devicecontrol/operations",
    names: operation::NAMES,
    read_role: Role::DeviceControlRead,
    admin_role: Role::DeviceControlAdmin,
    error_prefix: "devicecontrol",
    parse_filter: operation::parse_filter,
    parameters: operation::PARAMETERS,
    delete_sql: "DELETE FROM operation WHERE id IN (SELECT value FROM json_each(?))",
};

impl ApiObject for Operation {
    const API: &'static ObjectApi = API;

    fn write_json(&self, app: &App, caller: &Caller, out: &mut Vec<u8>) {
        self.render(app.inventory.name(self.device).as_deref(), &caller.base_url, out);
    }
}

/// GET: returns a page. With `agentId`, each operation also includes the external ids of its device.
pub(crate) async fn list(
    State(app): AppState,
    caller: Caller,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let query = query(&uri);
    let filter = agents::restrict_to_agent(&app, &query, API.parse_read_filter(&app, tenant, &query)?).await?;
    ownership::require(&app, &caller, API.read_role, filter.sources()).await?;
    let page = ObjectPage::<Operation>::read(&app, &caller, &query, &filter).await?;
    let external_ids = match non_empty_parameter(&query, agents::AGENT_PARAMETER) {
        Some(_) => agents::load_external_ids(&app, &caller, page.objects()).await?,
        None => HashMap::new(),
    };
    Ok(page.respond(&headers, |operation, out| {
        operation.write_json(&app, &caller, out);
        if let Some(ids) = external_ids.get(&operation.device) {
            out.pop();
            out.extend_from_slice(b",\"deviceExternalIDs\":");
            out.extend_from_slice(ids);
            out.push(b'}');
        }
    }))
}

/// DELETE: deletes all operations that match the query parameters.
pub(crate) async fn delete_all(
    State(app): AppState,
    caller: Caller,
    uri: Uri,
    headers: HeaderMap,
    extensions: Extensions,
) -> Result<Response, ApiError> {
    let tenant = &caller.require(API.admin_role)?.tenant;
    let mode = API.mode(&headers, &extensions)?;
    let query = query(&uri);
    let filter = agents::restrict_to_agent(&app, &query, API.parse_delete_filter(&app, &query)?).await?;
    delete_matching::<Operation>(&app, tenant, mode, filter).await
}

/// POST: creates an operation.
pub(crate) async fn create(State(app): AppState, caller: Caller, request: Request) -> Result<Response, ApiError> {
    let WriteRequest { headers, mode, body } = API.receive_one(&app, request).await?;
    let (id, body) = create_operation(&app, &caller, mode, &body).await?;
    let location = Some(format!("{}{}/{id}", caller.base_url, API.path));
    let response = WriteResponse { status: StatusCode::CREATED, location, media_name: API.names.singular };
    Ok(response.respond(&headers, || body.to_vec()))
}

/// Stores and forwards a new operation, for any protocol. Returns its id and body.
pub(crate) async fn create_operation(
    app: &App,
    caller: &Caller,
    mode: ProcessingOptions,
    body: &[u8],
) -> Result<(u64, Bytes), ApiError> {
    let id = app.ids.allocate(1, &app.writer).await?;
    let operation = operation::parse(body, id, app.clock.now_ms(), &json_limits(&app.config))?;
    ownership::require(app, caller, API.admin_role, [operation.device]).await?;
    Ok((id, store_new(app, caller, mode, &operation, Vec::new()).await?))
}

/// Stores and forwards a new operation, with `statements` in the same commit. Returns its body. Roles are not checked.
pub(crate) async fn store_new(
    app: &App,
    caller: &Caller,
    mode: ProcessingOptions,
    operation: &Operation,
    mut statements: Vec<Statement>,
) -> Result<Bytes, ApiError> {
    let tenant = &caller.principal.tenant;
    check_device(app, tenant, operation.device)?;
    statements.push(Statement {
        sql: "INSERT INTO operation(id, tenant, source, type, time, status, body) VALUES (?, ?, ?, ?, ?, ?, ?)",
        values: vec![
            Value::Int(operation.id.cast_signed()),
            Value::Text(tenant.to_string()),
            Value::Int(operation.device.cast_signed()),
            type_value(operation),
            Value::Int(operation.created_ms),
            Value::Text(operation.status.to_string()),
            Value::Blob(operation.body.clone()),
        ],
    });
    let body = operation.to_json(app, caller);
    submit(app, tenant, mode, operation, Action::Create, body.clone(), statements).await?;
    Ok(body)
}

/// Rejects an operation whose device does not exist in the tenant.
pub(crate) fn check_device(app: &App, tenant: &Tenant, device: u64) -> Result<(), ApiError> {
    if app.inventory.exists(tenant, device) { Ok(()) } else { Err(API.unknown_source_error("deviceId", device)) }
}

/// PUT: updates the status and any results that the device reports.
pub(crate) async fn update(
    State(app): AppState,
    caller: Caller,
    PathId(id): PathId,
    request: Request,
) -> Result<Response, ApiError> {
    let WriteRequest { headers, mode, body: patch } = API.receive_one(&app, request).await?;
    let max_bytes = app.config.limits.body_bytes;
    let _lock = app.object_locks.lock(API.id(id)?).await;
    let before: Operation = API.load_authorized(&app, &caller, API.admin_role, id).await?;
    let after = before.merge(&patch, &json_limits(&app.config), max_bytes)?;
    let body = store_update(&app, &caller, mode, &after, Vec::new()).await?;
    let response = WriteResponse { status: StatusCode::OK, location: None, media_name: API.names.singular };
    Ok(response.respond(&headers, || body.to_vec()))
}

/// Like [`store_new`], for a changed operation. The caller holds the operation's lock.
pub(crate) async fn store_update(
    app: &App,
    caller: &Caller,
    mode: ProcessingOptions,
    after: &Operation,
    mut statements: Vec<Statement>,
) -> Result<Bytes, ApiError> {
    statements.push(Statement {
        sql: "UPDATE operation SET type = ?, status = ?, body = ? WHERE id = ?",
        values: vec![
            type_value(after),
            Value::Text(after.status.to_string()),
            Value::Blob(after.body.clone()),
            Value::Int(after.id.cast_signed()),
        ],
    });
    let body = after.to_json(app, caller);
    submit(app, &caller.principal.tenant, mode, after, Action::Update, body.clone(), statements).await?;
    Ok(body)
}

async fn submit(
    app: &App,
    tenant: &Tenant,
    mode: ProcessingOptions,
    operation: &Operation,
    action: Action,
    body: Bytes,
    statements: Vec<Statement>,
) -> Result<(), ApiError> {
    let mut request = mode.clone().into_request();
    if mode.stores() {
        request.change.statements = statements;
    }
    let time = timestamps::format_ms(operation.created_ms).into();
    request.messages.push(API.build_message(tenant, action, operation.device, operation.kind.clone(), time, body));
    app.pipeline.submit(tenant, request).await?;
    if action == Action::Create {
        // Sending fails if no device is connected, which is fine.
        let _ = app.new_operations.send(operation.device);
    }
    Ok(())
}

fn type_value(operation: &Operation) -> Value {
    operation.kind.as_deref().map_or(Value::Null, |kind| Value::Text(kind.to_owned()))
}
