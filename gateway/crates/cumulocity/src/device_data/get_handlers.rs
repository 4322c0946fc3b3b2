//! The GET handlers that the APIs of measurements, events, alarms and operations share.

use axum::extract::State;
use axum::response::Response;
use hyper::{HeaderMap, Uri};
use tidegate_core::device_data::filter::ObjectFilter;
use tidegate_core::device_data::list::ListResult;
use tidegate_core::error::ApiError;
use tidegate_core::paging::{MAX_PAGE_BYTES, PageEnvelope, PageRequest};
use tidegate_core::parameters::QueryParameters;
use tidegate_core::response::read_response;
use tidegate_core::{App, AppState, ownership};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::request::query;

use super::object_api::ApiObject;
use crate::request::PathId;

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
    if let Some(response) = T::render_alternative_format(page.objects(), &app, &headers, &page.envelope())? {
        return Ok(response);
    }
    Ok(page.respond(&headers, |object, out| object.write_json(&app, &caller, out)))
}

/// One page of a list request.
pub(crate) struct ObjectPage<'a, T> {
    /// The collection's URL without a query.
    url: String,
    query: &'a QueryParameters<'a>,
    page: PageRequest,
    list_result: ListResult<T>,
}

impl<'a, T: ApiObject> ObjectPage<'a, T> {
    pub(crate) async fn read(
        app: &App,
        caller: &Caller,
        query: &'a QueryParameters<'a>,
        filter: &ObjectFilter,
    ) -> Result<Self, ApiError> {
        let page = PageRequest::parse(query)?;
        let list_result = T::read_page(app, caller.principal.tenant.as_str(), filter, page, MAX_PAGE_BYTES).await?;
        let url = format!("{}{}", caller.base_url, T::API.path);
        Ok(Self { url, query, page, list_result })
    }

    pub(crate) fn objects(&self) -> &[T] {
        &self.list_result.objects
    }

    fn envelope(&self) -> PageEnvelope<'_> {
        PageEnvelope {
            url: &self.url,
            query: self.query,
            name: T::API.names.plural,
            page: self.page,
            has_more: self.list_result.has_more,
            total: self.list_result.total,
        }
    }

    /// Builds the response. `push` appends the JSON of one object.
    pub(crate) fn respond(&self, headers: &HeaderMap, push: impl FnMut(&T, &mut Vec<u8>)) -> Response {
        let mut body = Vec::new();
        self.envelope().render(self.objects(), push, &mut body);
        read_response(headers, T::API.names.collection, body)
    }
}
