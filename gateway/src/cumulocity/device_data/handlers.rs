//! Handlers that the APIs of measurements, events, alarms and operations share.

use std::sync::Arc;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use hyper::http::Extensions;
use hyper::{HeaderMap, StatusCode, Uri};

use super::filter::Filter;
use super::list;
use super::list::{ListError, Listed, Walk};
use super::message::message_of;
use super::object_api::ObjectApi;
use super::stored::Stored;
use crate::base::json::InvalidInput;
use crate::base::message::{Action, Message, Tenant};
use crate::cumulocity::error::ApiError;
use crate::cumulocity::fields::deletion;
use crate::cumulocity::ownership;
use crate::cumulocity::paging::{Envelope, MAX_BYTES, PageRequest, Query};
use crate::cumulocity::processing_mode::Processing;
use crate::cumulocity::reply::found;
use crate::cumulocity::request::Id;
use crate::cumulocity::{App, AppState};
use crate::http::caller::Caller;
use crate::http::request::{acquire_list_connection, query};
use crate::store::WriteEffect;

const CHUNK: u32 = 1000;

/// An object type that a REST API serves.
pub(crate) trait ApiObject: Stored + 'static {
    /// The description of its API.
    const API: &'static ObjectApi;

    /// Appends the object's JSON.
    fn write(&self, app: &App, caller: &Caller, out: &mut Vec<u8>);

    /// Returns the object's JSON.
    fn text(&self, app: &App, caller: &Caller) -> Bytes {
        let mut text = Vec::new();
        self.write(app, caller, &mut text);
        text.into()
    }

    /// Renders a page in a format other than JSON, if the client prefers one that the API supports.
    fn formatted(_objects: &[Self], _app: &App, _headers: &HeaderMap) -> Result<Option<Response>, ApiError> {
        Ok(None)
    }
}

/// GET: returns one object.
pub(crate) async fn get<T: ApiObject>(
    State(app): AppState,
    caller: Caller,
    Id(id): Id,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let object: T = T::API.load_allowed(&app, &caller, T::API.read, id).await?;
    Ok(found(&headers, T::API.names.one, object.text(&app, &caller).into()))
}

/// GET: returns a page of objects.
pub(crate) async fn list<T: ApiObject>(
    State(app): AppState,
    caller: Caller,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let query = query(&uri);
    let filter = T::API.selects(&app, &caller.principal.tenant, &query)?;
    ownership::require(&app, &caller, T::API.read, filter.sources()).await?;
    let page = Page::<T>::read(&app, &caller, &query, &filter).await?;
    if let Some(response) = T::formatted(page.objects(), &app, &headers)? {
        return Ok(response);
    }
    Ok(page.respond(&headers, |one, out| one.write(&app, &caller, out)))
}

/// One page of a list request.
pub(crate) struct Page<'a, T> {
    caller: &'a Caller,
    query: &'a Query<'a>,
    page: PageRequest,
    listed: Listed<T>,
}

impl<'a, T: ApiObject> Page<'a, T> {
    pub(crate) async fn read(
        app: &App,
        caller: &'a Caller,
        query: &'a Query<'a>,
        filter: &Filter,
    ) -> Result<Self, ApiError> {
        let page = PageRequest::parse(query)?;
        let mut store = acquire_list_connection(app).await?;
        let listed = list::list(&mut store, caller.principal.tenant.as_str(), filter, &page, MAX_BYTES).await?;
        Ok(Self { caller, query, page, listed })
    }

    pub(crate) fn objects(&self) -> &[T] {
        &self.listed.objects
    }

    /// Builds the response. `push` appends the JSON of one object.
    pub(crate) fn respond(&self, headers: &HeaderMap, push: impl FnMut(&T, &mut Vec<u8>)) -> Response {
        let url = format!("{}{}", self.caller.base_url, T::API.path);
        let (more, total) = (self.listed.more, self.listed.total);
        let (query, page) = (self.query, self.page);
        let mut body = Vec::new();
        Envelope { url: &url, query, name: T::API.names.many, page, more, total }.render(
            self.objects(),
            push,
            &mut body,
        );
        found(headers, T::API.names.collection, body)
    }
}

/// Returns the CREATE messages of the newest objects that match `filter`, newest first. Their total size is at most
/// `max_bytes`.
pub(crate) async fn newest<T: ApiObject>(
    app: &App,
    caller: &Caller,
    filter: Filter,
    (most, max_bytes): (u32, usize),
) -> Result<Vec<Arc<Message>>, ApiError> {
    let tenant = &caller.principal.tenant;
    let filter = Filter { revert: !T::NEWEST_FIRST, ..filter };
    let page = PageRequest::first(most);
    let mut store = acquire_list_connection(app).await?;
    let listed = list::list::<T>(&mut store, tenant.as_str(), &filter, &page, max_bytes).await.map_err(too_large)?;
    drop(store);
    let message = |one: &T| Ok(Arc::new(message_of(tenant, T::API.api, Action::Create, &one.text(app, caller))?));
    listed.objects.iter().map(message).collect()
}

/// Converts a list error for a request that has `last` instead of `pageSize`.
pub(crate) fn too_large(error: ListError) -> ApiError {
    match error {
        ListError::TooLarge { .. } => {
            InvalidInput::new("last", format!("the objects have more than {MAX_BYTES} bytes, ask for fewer")).into()
        }
        error => error.into(),
    }
}

/// DELETE: deletes one object.
pub(crate) async fn delete<T: ApiObject>(
    State(app): AppState,
    caller: Caller,
    Id(id): Id,
    headers: HeaderMap,
    extensions: Extensions,
) -> Result<Response, ApiError> {
    let tenant = &caller.require(T::API.admin)?.tenant;
    let mode = T::API.mode(&headers, &extensions)?;
    let _held = app.objects.lock(T::API.id(id)?).await;
    let object: T = T::API.load(&app, tenant, id).await?;
    let (id, source, kind) = object.subject();
    let mut line = mode.clone().into_request();
    let kind = kind.map(Box::from);
    line.messages.push(T::API.message(tenant, Action::Delete, source, kind, "".into(), deletion(id)));
    if mode.stores() {
        line.change.effect = WriteEffect::Frees;
        line.change.statements.push(T::API.deletion_of(&[id]));
    }
    app.pipeline.submit(tenant, line).await?;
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
    let principal = caller.require(T::API.admin)?;
    let mode = T::API.mode(&headers, &extensions)?;
    let filter = T::API.deletion(&app, &query(&uri))?;
    delete_selected::<T>(&app, &principal.tenant, mode, filter).await
}

/// Deletes all objects that match `filter`, without notifications. Objects created in the meantime are kept.
pub(crate) async fn delete_selected<T: ApiObject>(
    app: &App,
    tenant: &Tenant,
    mode: Processing,
    filter: Filter,
) -> Result<Response, ApiError> {
    let mut walk = Walk::new::<T>(filter.clone(), app.ids.allocate(1, &app.writer).await?);
    while mode.stores() {
        let mut store = acquire_list_connection(app).await?;
        let mut ids = walk.next::<T>(&mut *store, tenant.as_str(), CHUNK).await?;
        drop(store);
        if ids.is_empty() {
            break;
        }
        let _held;
        // Check again under the lock, because a PENDING operation may have started in the meantime.
        if !filter.statuses.is_empty() {
            _held = app.objects.lock_all(ids.iter().copied().collect()).await;
            ids = list::still_selected::<T>(&app.store, tenant.as_str(), &filter, &ids).await?;
        }
        app.writer.delete_rows(vec![T::API.deletion_of(&ids)]).await?;
    }
    Ok(StatusCode::NO_CONTENT.into_response())
}
