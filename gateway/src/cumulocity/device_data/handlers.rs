//! Handlers that the APIs of measurements, events, alarms and operations share.

use std::sync::Arc;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use hyper::http::Extensions;
use hyper::{HeaderMap, StatusCode, Uri};

use super::list;
use super::list::{DeleteCursor, ListError, ListResult};
use super::list_parameters::ObjectFilter;
use super::message::message_from_body;
use super::object_api::ObjectApi;
use super::table_mapping::StoredObject;
use crate::base::json::InvalidInput;
use crate::base::message::{Action, Message, Tenant};
use crate::cumulocity::error::ApiError;
use crate::cumulocity::fields::deletion_body;
use crate::cumulocity::ownership;
use crate::cumulocity::paging::{MAX_PAGE_BYTES, PageEnvelope, PageRequest, QueryParameters};
use crate::cumulocity::processing_mode::ProcessingOptions;
use crate::cumulocity::request::PathId;
use crate::cumulocity::response::read_response;
use crate::cumulocity::{App, AppState};
use crate::http::caller::Caller;
use crate::http::request::{acquire_list_connection, query};
use crate::store::WriteEffect;

const ROWS_PER_DELETE: u32 = 1000;

/// An object type that a REST API serves.
pub(crate) trait ApiObject: StoredObject + 'static {
    /// The description of its API.
    const API: &'static ObjectApi;

    /// Appends the object's JSON.
    fn write_json(&self, app: &App, caller: &Caller, out: &mut Vec<u8>);

    /// Returns the object's JSON.
    fn to_json(&self, app: &App, caller: &Caller) -> Bytes {
        let mut json = Vec::new();
        self.write_json(app, caller, &mut json);
        json.into()
    }

    /// Renders a page in a format other than JSON, if the client prefers one that the API supports.
    fn render_alternative_format(
        _objects: &[Self],
        _app: &App,
        _headers: &HeaderMap,
    ) -> Result<Option<Response>, ApiError> {
        Ok(None)
    }
}

/// GET: returns one object.
pub(crate) async fn get<T: ApiObject>(
    State(app): AppState,
    caller: Caller,
    PathId(id): PathId,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let object: T = T::API.load_authorized(&app, &caller, T::API.read_role, id).await?;
    Ok(read_response(&headers, T::API.names.singular, object.to_json(&app, &caller).into()))
}

/// GET: returns a page of objects.
pub(crate) async fn list<T: ApiObject>(
    State(app): AppState,
    caller: Caller,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let query = query(&uri);
    let filter = T::API.parse_read_filter(&app, &caller.principal.tenant, &query)?;
    ownership::require(&app, &caller, T::API.read_role, filter.sources()).await?;
    let page = ObjectPage::<T>::read(&app, &caller, &query, &filter).await?;
    if let Some(response) = T::render_alternative_format(page.objects(), &app, &headers)? {
        return Ok(response);
    }
    Ok(page.respond(&headers, |object, out| object.write_json(&app, &caller, out)))
}

/// One page of a list request.
pub(crate) struct ObjectPage<'a, T> {
    caller: &'a Caller,
    query: &'a QueryParameters<'a>,
    page: PageRequest,
    list_result: ListResult<T>,
}

impl<'a, T: ApiObject> ObjectPage<'a, T> {
    pub(crate) async fn read(
        app: &App,
        caller: &'a Caller,
        query: &'a QueryParameters<'a>,
        filter: &ObjectFilter,
    ) -> Result<Self, ApiError> {
        let page = PageRequest::parse(query)?;
        let mut store = acquire_list_connection(app).await?;
        let list_result =
            list::list(&mut store, caller.principal.tenant.as_str(), filter, &page, MAX_PAGE_BYTES).await?;
        Ok(Self { caller, query, page, list_result })
    }

    pub(crate) fn objects(&self) -> &[T] {
        &self.list_result.objects
    }

    /// Builds the response. `push` appends the JSON of one object.
    pub(crate) fn respond(&self, headers: &HeaderMap, push: impl FnMut(&T, &mut Vec<u8>)) -> Response {
        let url = format!("{}{}", self.caller.base_url, T::API.path);
        let (has_more, total) = (self.list_result.has_more, self.list_result.total);
        let (query, page) = (self.query, self.page);
        let mut body = Vec::new();
        PageEnvelope { url: &url, query, name: T::API.names.plural, page, has_more, total }.render(
            self.objects(),
            push,
            &mut body,
        );
        read_response(headers, T::API.names.collection, body)
    }
}

/// Returns the CREATE messages of the newest objects that match `filter`, newest first. Their total size is at most
/// `max_bytes`.
pub(crate) async fn newest_messages<T: ApiObject>(
    app: &App,
    caller: &Caller,
    filter: ObjectFilter,
    (max_count, max_bytes): (u32, usize),
) -> Result<Vec<Arc<Message>>, ApiError> {
    let tenant = &caller.principal.tenant;
    let filter = ObjectFilter { revert: !T::NEWEST_FIRST, ..filter };
    let page = PageRequest::first(max_count);
    let mut store = acquire_list_connection(app).await?;
    let list_result =
        list::list::<T>(&mut store, tenant.as_str(), &filter, &page, max_bytes).await.map_err(map_sample_error)?;
    drop(store);
    let message =
        |object: &T| Ok(Arc::new(message_from_body(tenant, T::API.api, Action::Create, &object.to_json(app, caller))?));
    list_result.objects.iter().map(message).collect()
}

/// Converts a list error for a request that has `last` instead of `pageSize`.
pub(crate) fn map_sample_error(error: ListError) -> ApiError {
    match error {
        ListError::TooLarge { .. } => {
            InvalidInput::new("last", format!("the objects have more than {MAX_PAGE_BYTES} bytes, ask for fewer"))
                .into()
        }
        error => error.into(),
    }
}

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
