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
use crate::cumulocity::device_data::filter::given;
use crate::cumulocity::device_data::handlers::{ApiObject, Page, delete_selected};
use crate::cumulocity::device_data::object_api::{ObjectApi, Received};
use crate::cumulocity::error::ApiError;
use crate::cumulocity::ownership;
use crate::cumulocity::processing_mode::Processing;
use crate::cumulocity::reply::Reply;
use crate::cumulocity::request::Id;
use crate::cumulocity::{App, AppState};
use crate::http::caller::Caller;
use crate::http::request::{json_limits, query};
use crate::store::{Statement, Value};

const API: &ObjectApi = &ObjectApi {
    api: Api::Operations,
    path: "/devicecontrol/operations",
    names: operation::NAMES,
    read: Role::DeviceControlRead,
    admin: Role::DeviceControlAdmin,
    error: "devicecontrol",
    filter: operation::filter,
    parameters: operation::PARAMETERS,
    delete: "DELETE FROM operation WHERE id IN (SELECT value FROM json_each(?))",
};

impl ApiObject for Operation {
    const API: &'static ObjectApi = API;

    fn write(&self, app: &App, caller: &Caller, out: &mut Vec<u8>) {
        self.render(app.sources.name(self.device).as_deref(), &caller.base_url, out);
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
    let filter = agents::narrowed(&app, &query, API.selects(&app, tenant, &query)?).await?;
    ownership::require(&app, &caller, API.read, filter.sources()).await?;
    let page = Page::<Operation>::read(&app, &caller, &query, &filter).await?;
    let external_ids = match given(&query, agents::PARAMETER) {
        Some(_) => agents::external_ids(&app, &caller, page.objects()).await?,
        None => HashMap::new(),
    };
    Ok(page.respond(&headers, |operation, out| {
        operation.write(&app, &caller, out);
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
    let tenant = &caller.require(API.admin)?.tenant;
    let mode = API.mode(&headers, &extensions)?;
    let query = query(&uri);
    let filter = agents::narrowed(&app, &query, API.deletion(&app, &query)?).await?;
    delete_selected::<Operation>(&app, tenant, mode, filter).await
}

/// POST: creates an operation.
pub(crate) async fn create(State(app): AppState, caller: Caller, request: Request) -> Result<Response, ApiError> {
    let Received { headers, mode, body } = API.receive_one(&app, request).await?;
    let (id, body) = store(&app, &caller, mode, &body).await?;
    let location = Some(format!("{}{}/{id}", caller.base_url, API.path));
    let reply = Reply { status: StatusCode::CREATED, location, media: API.names.one };
    Ok(reply.respond(&headers, || body.to_vec()))
}

/// Stores and forwards a new operation, for any protocol. Returns its id and body.
pub(crate) async fn store(app: &App, caller: &Caller, mode: Processing, body: &[u8]) -> Result<(u64, Bytes), ApiError> {
    let tenant = &caller.principal.tenant;
    let id = app.ids.allocate(1, &app.writer).await?;
    let operation = operation::parse(body, id, app.clock.now_ms(), &json_limits(&app.config))?;
    ownership::require(app, caller, API.admin, [operation.device]).await?;
    check_device(app, tenant, operation.device)?;
    let statement = Statement {
        sql: "INSERT INTO operation(id, tenant, source, type, time, status, body) VALUES (?, ?, ?, ?, ?, ?, ?)",
        values: vec![
            Value::Int(id.cast_signed()),
            Value::Text(tenant.to_string()),
            Value::Int(operation.device.cast_signed()),
            kind(&operation),
            Value::Int(operation.created_ms),
            Value::Text(operation.status.to_string()),
            Value::Blob(operation.body.clone()),
        ],
    };
    let body = operation.text(app, caller);
    submit(app, tenant, mode, &operation, Action::Create, body.clone(), statement).await?;
    Ok((id, body))
}

/// Rejects an operation whose device does not exist in the tenant.
pub(crate) fn check_device(app: &App, tenant: &Tenant, device: u64) -> Result<(), ApiError> {
    if app.sources.exists(tenant, device) { Ok(()) } else { Err(API.unknown_source("deviceId", device)) }
}

/// PUT: updates the status and any results that the device reports.
pub(crate) async fn update(
    State(app): AppState,
    caller: Caller,
    Id(id): Id,
    request: Request,
) -> Result<Response, ApiError> {
    let Received { headers, mode, body: patch } = API.receive_one(&app, request).await?;
    let (tenant, limit) = (&caller.principal.tenant, app.config.limits.body_bytes);
    let _held = app.objects.lock(API.id(id)?).await;
    let before: Operation = API.load_allowed(&app, &caller, API.admin, id).await?;
    let after = before.merge(&patch, &json_limits(&app.config), limit)?;
    let statement = Statement {
        sql: "UPDATE operation SET type = ?, status = ?, body = ? WHERE id = ?",
        values: vec![
            kind(&after),
            Value::Text(after.status.to_string()),
            Value::Blob(after.body.clone()),
            Value::Int(after.id.cast_signed()),
        ],
    };
    let body = after.text(&app, &caller);
    submit(&app, tenant, mode, &after, Action::Update, body.clone(), statement).await?;
    let reply = Reply { status: StatusCode::OK, location: None, media: API.names.one };
    Ok(reply.respond(&headers, || body.to_vec()))
}

async fn submit(
    app: &App,
    tenant: &Tenant,
    mode: Processing,
    operation: &Operation,
    action: Action,
    body: Bytes,
    statement: Statement,
) -> Result<(), ApiError> {
    let mut line = mode.clone().into_request();
    if mode.stores() {
        line.change.statements.push(statement);
    }
    let time = timestamps::format_ms(operation.created_ms).into();
    line.messages.push(API.message(tenant, action, operation.device, operation.kind.clone(), time, body));
    app.pipeline.submit(tenant, line).await?;
    if action == Action::Create {
        // Sending fails if no device is connected, which is fine.
        let _ = app.new_operations.send(operation.device);
    }
    Ok(())
}

fn kind(operation: &Operation) -> Value {
    operation.kind.as_deref().map_or(Value::Null, |kind| Value::Text(kind.to_owned()))
}
