//! Request handling shared by the APIs for measurements, events, alarms and operations.

use std::ops::Deref;

use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use hyper::header::CONTENT_TYPE;
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode};
use serde_json::json;
use tidegate_base::json::{InvalidInput, JsonFields};
use tidegate_base::message::Tenant;
use tidegate_core::App;
use tidegate_core::api::Api;
use tidegate_core::device_data::filter::ObjectFilter;
use tidegate_core::device_data::object_kind::{DeviceObject, ObjectKind};
use tidegate_core::device_data::posted_objects::{PostedObjects, parse_posted};
use tidegate_core::error::ApiError;
use tidegate_core::paging::PageEnvelope;
use tidegate_core::parameters::{QueryParameters, reject_unknown_parameters};
use tidegate_core::processing_mode::ProcessingOptions;
use tidegate_core::response::WriteResponse;
use tidegate_engine::audit;
use tidegate_server::http::body_budget::BodyReservation;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::request::{json_limits, read_with_reservation};

use super::list_parameters::reject_empty_parameters;
use crate::request::{WriteRequest, check_single_object_size, parse_processing_options};

/// The description of one REST API. It dereferences to the kind of its objects.
pub(crate) struct ObjectApi {
    pub(crate) kind: &'static ObjectKind,
    /// The path of the collection.
    pub(crate) path: &'static str,
    /// Parses the parameters of a list or delete request.
    pub(crate) parse_filter: fn(&QueryParameters<'_>) -> Result<ObjectFilter, ApiError>,
    /// The parameters that a delete request accepts.
    pub(crate) parameters: &'static [&'static str],
}

impl Deref for ObjectApi {
    type Target = ObjectKind;

    fn deref(&self) -> &ObjectKind {
        self.kind
    }
}

/// An object type that a REST API serves.
pub(crate) trait ApiObject: DeviceObject {
    /// The description of its API.
    const API: &'static ObjectApi;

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

impl ObjectApi {
    /// Describes a deletion for the audit log. The entry's request has the id or the rest of the filter.
    pub(crate) fn audit_deletion(&self, app: &App, tenant: &Tenant, mode: &ProcessingOptions, source: Option<u64>) {
        if !mode.stores() {
            return audit::skip();
        }
        let device = source.filter(|id| app.inventory.exists(tenant, *id)).map(|id| app.inventory.audit_name(id));
        let data = self.names.plural;
        audit::action("delete", "history", device.as_deref().unwrap_or(data), || json!({"data": data}));
    }

    /// Reads a POST of one object or many. Hold the returned memory reservation until the response is ready.
    pub(crate) async fn receive<T>(
        &self,
        app: &App,
        request: Request,
        parse_one: impl Fn(&JsonFields<'_>) -> Result<T, InvalidInput>,
    ) -> Result<(WriteRequest<PostedObjects<T>>, BodyReservation), ApiError> {
        let (Parts { headers, extensions, .. }, body) = request.into_parts();
        let mode = parse_processing_options(&headers, &extensions)?;
        let (body, reservation) = read_with_reservation(app, &headers, body, app.bulk_limit()).await?;
        let content_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let posted = parse_posted(content_type, &body, &json_limits(&app.config), &self.names, parse_one)?;
        if matches!(posted, PostedObjects::One(_)) {
            check_single_object_size(app, &body)?;
        }
        Ok((WriteRequest { headers, mode, body: posted }, reservation))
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
