//! `/devicecontrol/operations` (Cumulocity OpenAPI).

use std::collections::HashMap;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode, Uri};
use tidegate_core::device_data::deletion::DeletableObject as _;
use tidegate_core::device_data::filter::ObjectFilter;
use tidegate_core::device_data::list::matching_ids;
use tidegate_core::device_data::object_kind::DeviceObject;
use tidegate_core::error::ApiError;
use tidegate_core::operations::executor::{COMMAND_FRAGMENT, SET_VALUE_FRAGMENT, executor};
use tidegate_core::operations::operation::{FAILED, Operation, PENDING};
use tidegate_core::operations::storage::{
    audit_command, cancel_command, command_conflict, create_operation, store_update,
};
use tidegate_core::response::WriteResponse;
use tidegate_core::{App, AppState, ownership};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::request::{json_limits, query};

use super::{agents, parameters};
use crate::device_data::get_handlers::ObjectPage;
use crate::device_data::list_parameters::non_empty_parameter;
use crate::device_data::object_api::{ApiObject, ObjectApi};
use crate::request::{PathId, WriteRequest, parse_processing_options};

const API: &ObjectApi = &ObjectApi {
    kind: Operation::KIND,
    path: "/devicecontrol/operations",
    parse_filter: parameters::parse_filter,
    parameters: parameters::PARAMETERS,
};

impl ApiObject for Operation {
    const API: &'static ObjectApi = API;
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
pub(crate) async fn delete_all(State(app): AppState, caller: Caller, parts: Parts) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let mode = parse_processing_options(&parts.headers, &parts.extensions)?;
    let query = query(&parts.uri);
    let filter = agents::restrict_to_agent(&app, &query, API.parse_delete_filter(&app, &query)?).await?;
    if mode.stores() {
        cancel_matching_commands(&app, &caller, &filter).await?;
    }
    API.audit_deletion(&app, tenant, &mode, filter.source);
    Operation::delete_matching(&app, tenant, mode, filter).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Cancels the pending commands among the operations to delete, which would otherwise be sent without a record.
async fn cancel_matching_commands(app: &App, caller: &Caller, filter: &ObjectFilter) -> Result<(), ApiError> {
    let tenant = &caller.principal.tenant;
    let commands = executor(app)?;
    let pending = commands.pending_ids(tenant);
    let matching = matching_ids::<Operation>(&app.store, tenant.as_str(), filter, &pending).await?;
    if !matching.is_empty() {
        let principal = caller.require(Role::TidegateValueSet)?;
        commands.cancel(&matching, &principal.user).await?;
    }
    Ok(())
}

/// POST: creates an operation.
pub(crate) async fn create(State(app): AppState, caller: Caller, request: Request) -> Result<Response, ApiError> {
    let WriteRequest { headers, mode, body } = WriteRequest::read(&app, request, app.body_limit()).await?;
    let (id, body) = create_operation(&app, &caller, mode, &body).await?;
    let location = Some(format!("{}{}/{id}", caller.base_url, API.path));
    let response = WriteResponse { status: StatusCode::CREATED, location, media_name: API.names.singular };
    Ok(response.respond(&headers, || body.to_vec()))
}

/// PUT: updates the status and any results that the device reports.
pub(crate) async fn update(
    State(app): AppState,
    caller: Caller,
    PathId(id): PathId,
    request: Request,
) -> Result<Response, ApiError> {
    let WriteRequest { headers, mode, body: patch } = WriteRequest::read(&app, request, app.body_limit()).await?;
    let max_bytes = app.config.limits.body_bytes;
    let _lock = app.object_locks.lock(API.id(id)?).await;
    let before: Operation = API.load_authorized(&app, &caller, API.admin_role, id).await?;
    let after = before.merge(&patch, &json_limits(&app.config), max_bytes)?;
    if after.fragment(SET_VALUE_FRAGMENT) != before.fragment(SET_VALUE_FRAGMENT) {
        // Another gateway may fetch the operation and execute it.
        caller.require(Role::TidegateValueSet)?;
    }
    let body = if before.fragment(COMMAND_FRAGMENT).is_none() {
        // The device will execute it, so this is not a report of progress.
        if &*after.status == PENDING {
            audit_command(&app, &after);
        }
        store_update(&app, &caller, mode, &after, Vec::new()).await?
    } else if &*after.status == FAILED && mode.stores() {
        cancel_command(&app, &caller, before.id).await?;
        let cancelled: Operation = API.load(&app, &caller.principal.tenant, id).await?;
        cancelled.to_json(&app, &caller)
    } else {
        return Err(command_conflict(
            "The gateway executes this operation. You can only cancel it, with the status FAILED.",
        ));
    };
    let response = WriteResponse { status: StatusCode::OK, location: None, media_name: API.names.singular };
    Ok(response.respond(&headers, || body.to_vec()))
}
