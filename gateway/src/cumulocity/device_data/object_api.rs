//! Request handling shared by the APIs for measurements, events, alarms and operations.

use std::borrow::Cow;
use std::sync::Arc;

use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use hyper::header::CONTENT_TYPE;
use hyper::http::Extensions;
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode};

use super::list;
use super::list_parameters::{ObjectFilter, reject_empty_parameters, reject_unknown_parameters};
use super::object::{ApiNames, PostedObjects, parse_posted};
use crate::access::{Principal, Role};
use crate::base::json::{InvalidInput, JsonFields};
use crate::base::message::{Action, Message, Tenant};
use crate::cumulocity::App;
use crate::cumulocity::api::Api;
use crate::cumulocity::device_data::table_mapping::{StoredObject, id_list};
use crate::cumulocity::error::ApiError;
use crate::cumulocity::ownership;
use crate::cumulocity::paging::{PageEnvelope, QueryParameters};
use crate::cumulocity::processing_mode::ProcessingOptions;
use crate::cumulocity::request::{check_single_object_size, parse_processing_options};
use crate::cumulocity::response::WriteResponse;
use crate::http::body_budget::BodyReservation;
use crate::http::caller::Caller;
use crate::http::request::{json_limits, read_body, read_with_reservation};
use crate::store::{Statement, Value};

/// The description of one API.
pub(crate) struct ObjectApi {
    pub(crate) api: Api,
    /// The path of the collection.
    pub(crate) path: &'static str,
    pub(crate) names: ApiNames,
    pub(crate) read_role: Role,
    pub(crate) admin_role: Role,
    /// The first part of this API's error identifiers.
    pub(crate) error_prefix: &'static str,
    /// Parses the parameters of a list or delete request.
    pub(crate) parse_filter: fn(&QueryParameters<'_>) -> Result<ObjectFilter, ApiError>,
    /// The parameters that a delete request accepts.
    pub(crate) parameters: &'static [&'static str],
    /// Deletes rows. Its only parameter is a JSON array of ids.
    pub(crate) delete_sql: &'static str,
}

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
        _page: &PageEnvelope<'_>,
    ) -> Result<Option<Response>, ApiError> {
        Ok(None)
    }
}

/// A request that changes data, with its body parsed as `T`.
pub(crate) struct WriteRequest<T> {
    pub(crate) headers: HeaderMap,
    pub(crate) mode: ProcessingOptions,
    pub(crate) body: T,
}

impl ObjectApi {
    /// 404 for an object that the tenant does not have.
    pub(crate) fn not_found(&self, id: Option<u64>) -> ApiError {
        let message = match (self.api, id) {
            (Api::Operations, Some(id)) => {
                format!("Finding device data from database failed : No operation for gid '{id}'!")
            }
            _ => format!("Finding {} from database failed", self.names.singular),
        };
        ApiError::not_found(self.error_prefix, message)
    }

    /// Returns the id from the path, or 404 if it is malformed.
    pub(crate) fn id(&self, id: Option<u64>) -> Result<u64, ApiError> {
        id.ok_or_else(|| self.not_found(None))
    }

    /// Returns the request's processing mode.
    pub(crate) fn mode(&self, headers: &HeaderMap, extensions: &Extensions) -> Result<ProcessingOptions, ApiError> {
        parse_processing_options(headers, extensions)
    }

    /// Reads a POST of one object or many. Hold the returned memory reservation until the response is ready.
    pub(crate) async fn receive<T>(
        &self,
        app: &App,
        request: Request,
        parse_one: impl Fn(&JsonFields<'_>) -> Result<T, InvalidInput>,
    ) -> Result<(WriteRequest<PostedObjects<T>>, BodyReservation), ApiError> {
        let (Parts { headers, extensions, .. }, body) = request.into_parts();
        let mode = self.mode(&headers, &extensions)?;
        let (body, reservation) = read_with_reservation(app, &headers, body, app.bulk_limit()).await?;
        let content_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let posted = parse_posted(content_type, &body, &json_limits(&app.config), &self.names, parse_one)?;
        if matches!(posted, PostedObjects::One(_)) {
            check_single_object_size(app, &body)?;
        }
        Ok((WriteRequest { headers, mode, body: posted }, reservation))
    }

    /// Reads a request that creates or updates one object. The caller must authorize it once the source is known.
    pub(crate) async fn receive_one(&self, app: &App, request: Request) -> Result<WriteRequest<Bytes>, ApiError> {
        let (Parts { headers, extensions, .. }, body) = request.into_parts();
        let mode = self.mode(&headers, &extensions)?;
        let body = read_body(app, &headers, body, app.body_limit()).await?;
        Ok(WriteRequest { headers, mode, body })
    }

    /// Rejects objects whose device does not exist in the tenant. The error names the field.
    pub(crate) fn check_sources(
        &self,
        app: &App,
        principal: &Principal,
        sources: impl ExactSizeIterator<Item = u64>,
    ) -> Result<(), ApiError> {
        let is_single = sources.len() == 1;
        for (index, source) in sources.enumerate() {
            if !app.inventory.exists(&principal.tenant, source) {
                let field = if is_single {
                    "source.id".to_owned()
                } else {
                    format!("{}[{index}].source.id", self.names.plural)
                };
                return Err(self.unknown_source_error(&field, source).at_index(index));
            }
        }
        Ok(())
    }

    /// Builds the response to a POST from the ids and bodies of the created objects.
    pub(crate) fn created_response<T>(
        &self,
        caller: &Caller,
        headers: &HeaderMap,
        posted: &PostedObjects<T>,
        objects: &[(u64, Bytes)],
    ) -> Response {
        let status = StatusCode::CREATED;
        match (posted, objects) {
            (PostedObjects::One(_), [(id, body)]) => {
                let location = Some([&caller.base_url, self.path, "/", itoa::Buffer::new().format(*id)].concat());
                WriteResponse { status, location, media_name: self.names.singular }.respond(headers, || body.clone())
            }
            _ => {
                let response = WriteResponse { status, location: None, media_name: self.names.collection };
                response.respond(headers, || render_collection(self.names.plural, objects))
            }
        }
    }

    /// Builds the notification message for an object.
    pub(crate) fn build_message(
        &self,
        tenant: &Tenant,
        action: Action,
        source: u64,
        kind: Option<Box<str>>,
        time: Box<str>,
        body: Bytes,
    ) -> Arc<Message> {
        let source = itoa::Buffer::new().format(source).into();
        Arc::new(Message { tenant: tenant.clone(), api: self.api.into(), action, source, kind, time, body })
    }

    /// Loads one object of the tenant, or fails with 404.
    pub(crate) async fn load<T: StoredObject>(
        &self,
        app: &App,
        tenant: &Tenant,
        id: Option<u64>,
    ) -> Result<T, ApiError> {
        let id = self.id(id)?;
        list::get(&app.store, tenant.as_str(), id).await?.ok_or_else(|| self.not_found(Some(id)))
    }

    /// Like [`ObjectApi::load`], but the user must have `role` or own the device. Other users cannot tell whether the
    /// object exists.
    pub(crate) async fn load_authorized<T: StoredObject>(
        &self,
        app: &App,
        caller: &Caller,
        role: Role,
        id: Option<u64>,
    ) -> Result<T, ApiError> {
        let found: Result<T, _> = self.load(app, &caller.principal.tenant, id).await;
        // A failed read says nothing about the owner, so it must not turn into 403.
        if found.as_ref().is_err_and(ApiError::is_temporary) {
            return found;
        }
        ownership::require(app, caller, role, found.iter().map(|object| object.identity().1)).await?;
        found
    }

    /// Returns the statement that deletes these ids.
    pub(crate) fn delete_statement(&self, ids: &[u64]) -> Statement {
        Statement { sql: self.delete_sql, values: vec![Value::Text(id_list(ids))] }
    }

    /// Parses the filter of a bulk update or delete.
    pub(crate) fn parse_update_filter(&self, app: &App, query: &QueryParameters<'_>) -> Result<ObjectFilter, ApiError> {
        reject_unknown_parameters(query, self.parameters)?;
        reject_empty_parameters(query)?;
        self.with_descendants(app, (self.parse_filter)(query)?)
    }

    /// Parses the filter of a bulk delete. It must name a device or a time range, so that a forgotten filter cannot
    /// empty the tenant. As in Cumulocity, operations may be deleted without a filter.
    pub(crate) fn parse_delete_filter(&self, app: &App, query: &QueryParameters<'_>) -> Result<ObjectFilter, ApiError> {
        let filter = self.parse_update_filter(app, query)?;
        if self.api != Api::Operations && filter.source.is_none() && !filter.has_range() {
            return Err(self.unprocessable(
                "A source or a range of time is needed to select what to delete; dateFrom=1970-01-01 selects \
                 everything.",
            ));
        }
        Ok(filter)
    }

    /// 422 with the identifier of this API.
    fn unprocessable(&self, message: impl Into<Cow<'static, str>>) -> ApiError {
        ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, format!("{}/Unprocessable Entity", self.error_prefix), message)
    }

    /// Parses the filter of a read request. An unknown device matches nothing, but asking for its descendants is an
    /// error.
    pub(crate) fn parse_read_filter(
        &self,
        app: &App,
        tenant: &Tenant,
        query: &QueryParameters<'_>,
    ) -> Result<ObjectFilter, ApiError> {
        let filter = (self.parse_filter)(query)?;
        if !filter.child_kinds.is_empty() && filter.source.is_some_and(|source| !app.inventory.exists(tenant, source)) {
            return Err(ApiError::not_found("inventory", "source: there is no such managed object"));
        }
        self.with_descendants(app, filter)
    }

    fn with_descendants(&self, app: &App, filter: ObjectFilter) -> Result<ObjectFilter, ApiError> {
        Ok(filter.resolve_descendants(&app.inventory, app.config.limits.bulk_count)?)
    }

    /// The error for an unknown device. Cumulocity uses a different status for alarms than for other objects.
    pub(crate) fn unknown_source_error(&self, field: &str, source: u64) -> ApiError {
        let message = format!("{field}: there is no managed object '{source}'");
        if self.api == Api::Alarms { ApiError::not_found("inventory", message) } else { self.unprocessable(message) }
    }
}

fn render_collection(array_name: &str, objects: &[(u64, Bytes)]) -> Vec<u8> {
    let mut out = format!("{{\"{array_name}\":[").into_bytes();
    for (index, (_, body)) in objects.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        out.extend_from_slice(body);
    }
    out.extend_from_slice(b"]}");
    out
}
