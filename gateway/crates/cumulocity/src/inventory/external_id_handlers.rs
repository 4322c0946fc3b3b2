//! `/identity` (Cumulocity OpenAPI): external ids of managed objects.

use axum::extract::rejection::PathRejection;
use axum::extract::{Path, Request, State};
use axum::response::{IntoResponse, Response};
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode};
use tidegate_core::devices::binding::{bind, not_found, unbind, wait_until_indexed};
use tidegate_core::devices::external_id as identity;
use tidegate_core::devices::external_id::ExternalId;
use tidegate_core::error::ApiError;
use tidegate_core::response::{WriteResponse, read_response};
use tidegate_core::{AppState, ownership};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::request::{json_limits, read_body};

use super::external_id_json;
use crate::request::PathId;

/// POST: binds an external id to an object.
pub(crate) async fn create(
    State(app): AppState,
    caller: Caller,
    PathId(object_id): PathId,
    request: Request,
) -> Result<Response, ApiError> {
    ownership::require(&app, &caller, Role::IdentityAdmin, object_id).await?;
    let (Parts { headers, .. }, body) = request.into_parts();
    let body = read_body(&app, &headers, body, app.body_limit()).await?;
    let id = identity::parse(&body, &json_limits(&app.config))?;
    let object_id = require_global_id(object_id)?;
    bind(&app, &caller, object_id, &id).await?;
    let mut location = caller.base_url.clone().into_bytes();
    id.push_path(&mut location);
    let location = String::from_utf8(location).ok();
    Ok(WriteResponse { status: StatusCode::CREATED, location, media_name: "externalid" }.respond(&headers, || {
        let mut body = Vec::new();
        external_id_json::render(&id, object_id, &caller.base_url, &mut body);
        body
    }))
}

/// Returns the id from the path, or 422 if it is not a number.
fn require_global_id(id: Option<u64>) -> Result<u64, ApiError> {
    let invalid = || {
        let message = "The id of a managed object has to be a number.";
        ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, "identity/Invalid Data", message)
    };
    id.ok_or_else(invalid)
}

/// GET: returns all external ids of an object. The list is empty if the object does not exist.
pub(crate) async fn list(
    State(app): AppState,
    caller: Caller,
    PathId(object_id): PathId,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let tenant = &ownership::require(&app, &caller, Role::IdentityRead, object_id).await?.tenant;
    let object_id = require_global_id(object_id)?;
    let exists = app.inventory.exists(tenant, object_id);
    let ids = if exists { identity::list_for_object(&app.store, object_id).await? } else { Vec::new() };
    let mut body = Vec::new();
    external_id_json::render_all(&ids, object_id, &caller.base_url, &mut body);
    Ok(read_response(&headers, "externalidcollection", body))
}

/// POST: looks up external ids, and returns those that are bound, in order.
pub(crate) async fn search(State(app): AppState, caller: Caller, request: Request) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let (Parts { headers, .. }, body) = request.into_parts();
    let body = read_body(&app, &headers, body, app.body_limit()).await?;
    let ids = external_id_json::parse_search(&body, &json_limits(&app.config))?;
    let objects = identity::find_all(&app.store, tenant.as_str(), &ids).await?;
    wait_until_indexed(&app, tenant, objects.iter().map(|(index, object_id)| (&ids[*index], *object_id))).await;
    let mut body = b"{".to_vec();
    external_id_json::push_array(
        objects.iter().map(|(index, object_id)| (&ids[*index], *object_id)),
        &caller.base_url,
        &mut body,
    );
    body.push(b'}');
    Ok(read_response(&headers, "externalidcollection", body))
}

/// The type and value in a request path.
type ExternalIdPath = Result<Path<(Box<str>, Box<str>)>, PathRejection>;

/// GET: returns one external id.
pub(crate) async fn get(
    State(app): AppState,
    caller: Caller,
    path: ExternalIdPath,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let id = parse_path(path)?;
    // A new device asks whether it is registered, so the 404 comes before the permission check.
    let tenant = &caller.principal.tenant;
    let object_id = identity::find(&app.store, tenant.as_str(), &id).await?.ok_or_else(not_found)?;
    wait_until_indexed(&app, tenant, [(&id, object_id)]).await;
    ownership::require(&app, &caller, Role::IdentityRead, [object_id]).await?;
    let mut body = Vec::new();
    external_id_json::render(&id, object_id, &caller.base_url, &mut body);
    Ok(read_response(&headers, "externalid", body))
}

/// DELETE: unbinds an external id but keeps the object.
pub(crate) async fn delete(State(app): AppState, caller: Caller, path: ExternalIdPath) -> Result<Response, ApiError> {
    let id = parse_path(path)?;
    unbind(&app, &caller.principal, &id).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// A path that is not valid UTF-8 results in 404.
fn parse_path(path: ExternalIdPath) -> Result<ExternalId, ApiError> {
    let Path((kind, value)) = path.map_err(|_| not_found())?;
    Ok(ExternalId { kind, value })
}
