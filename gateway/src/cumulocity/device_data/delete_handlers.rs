//! The DELETE handlers that the APIs of measurements, events and operations share.

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use hyper::http::Extensions;
use hyper::{HeaderMap, StatusCode, Uri};

use super::list;
use super::list::DeleteCursor;
use super::list_parameters::ObjectFilter;
use super::object_api::ApiObject;
use crate::base::message::{Action, Tenant};
use crate::cumulocity::error::ApiError;
use crate::cumulocity::fields::deletion_body;
use crate::cumulocity::processing_mode::ProcessingOptions;
use crate::cumulocity::request::PathId;
use crate::cumulocity::{App, AppState};
use crate::http::caller::Caller;
use crate::http::request::{acquire_list_connection, query};
use crate::store::WriteEffect;

const ROWS_PER_DELETE: u32 = 1000;

/// DELETE: deletes one object.
pub(crate) async fn delete<T: ApiObject>(
    State(app): AppState,
    caller: Caller,
    PathId(id): PathId,
    headers: HeaderMap,
    extensions: Extensions,
) -> Result<Response, ApiError> {
    let tenant = &caller.require(T::API.admin_role)?.tenant;
    let mode = T::API.mode(&headers, &extensions)?;
    let _lock = app.object_locks.lock(T::API.id(id)?).await;
    let object: T = T::API.load(&app, tenant, id).await?;
    let (id, source, kind) = object.identity();
    let mut request = mode.clone().into_request();
    let kind = kind.map(Box::from);
    request.messages.push(T::API.build_message(tenant, Action::Delete, source, kind, "".into(), deletion_body(id)));
    if mode.stores() {
        request.change.effect = WriteEffect::Frees;
        request.change.statements.push(T::API.delete_statement(&[id]));
    }
    app.pipeline.submit(tenant, request).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// DELETE: deletes all objects that match the query parameters.
pub(crate) async fn delete_all<T: ApiObject>(
    State(app): AppState,
    caller: Caller,
    uri: Uri,
    headers: HeaderMap,
    extensions: Extensions,
) -> Result<Response, ApiError> {
    let principal = caller.require(T::API.admin_role)?;
    let mode = T::API.mode(&headers, &extensions)?;
    let filter = T::API.parse_delete_filter(&app, &query(&uri))?;
    delete_matching::<T>(&app, &principal.tenant, mode, filter).await
}

/// Deletes all objects that match `filter`, without notifications. Objects created in the meantime are kept.
pub(crate) async fn delete_matching<T: ApiObject>(
    app: &App,
    tenant: &Tenant,
    mode: ProcessingOptions,
    filter: ObjectFilter,
) -> Result<Response, ApiError> {
    let mut cursor = DeleteCursor::new::<T>(filter.clone(), app.ids.allocate(1, &app.writer).await?);
    while mode.stores() {
        let mut store = acquire_list_connection(app).await?;
        let mut ids = cursor.next::<T>(&mut *store, tenant.as_str(), ROWS_PER_DELETE).await?;
        drop(store);
        if ids.is_empty() {
            break;
        }
        let _lock;
        // Check again under the lock, because a PENDING operation may have started in the meantime.
        if !filter.statuses.is_empty() {
            _lock = app.object_locks.lock_all(ids.iter().copied().collect()).await;
            ids = list::matching_ids::<T>(&app.store, tenant.as_str(), &filter, &ids).await?;
        }
        app.writer.delete_rows(vec![T::API.delete_statement(&ids)]).await?;
    }
    Ok(StatusCode::NO_CONTENT.into_response())
}
