//! `/inventory/managedObjects` (Cumulocity OpenAPI). Links to children are in `child_handlers`.

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use hyper::header::CONTENT_TYPE;
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode, Uri};
use tidegate_base::json::InvalidInput;
use tidegate_core::device_data::list::ListResult;
use tidegate_core::device_data::object::stored_text;
use tidegate_core::devices::deletion::{CascadeOptions, delete_with_descendants};
use tidegate_core::devices::external_id;
use tidegate_core::devices::managed_object::ManagedObject;
use tidegate_core::devices::storage::{load, not_found, render};
use tidegate_core::devices::update::{UpdateOutcome, update_object};
use tidegate_core::error::ApiError;
use tidegate_core::paging::{MAX_PAGE_BYTES, PageEnvelope, PageRequest};
use tidegate_core::parameters::flag;
use tidegate_core::reported::{TARGET_UNCONFIRMED, TargetLossPolicy};
use tidegate_core::response::{WriteResponse, read_response};
use tidegate_core::{App, AppState, ownership};
use tidegate_server::access::Role;
use tidegate_server::access::accounts::{AccountError, UserTable};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::request::query;

use super::child_references::ReferenceOptions;
use super::search;
use super::search::InventoryFilter;
use crate::request::{PathId, WriteRequest, parse_processing_options};

pub(crate) const PATH: &str = "/inventory/managedObjects";

/// Builds the response to the POST of an object, which has no references yet.
pub(crate) fn created_response(caller: &Caller, object: &ManagedObject, headers: &HeaderMap) -> Response {
    let location = Some(format!("{}{PATH}/{}", caller.base_url, object.id));
    WriteResponse { status: StatusCode::CREATED, location, media_name: "managedobject" }
        .respond(headers, || render(object, caller).to_vec())
}

/// GET: returns a page of objects, selected by the parameters of [`InventoryFilter`].
pub(crate) async fn list(
    State(app): AppState,
    caller: Caller,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let query = query(&uri);
    let filter = InventoryFilter::parse(&query, &app.inventory).map_err(|error| invalid_filter_error(&error))?;
    let page = PageRequest::parse(&query)?;
    let options = ReferenceOptions::parse(&query);
    let list_result = search::list(&app.long_reads, tenant.as_str(), &filter, &page, MAX_PAGE_BYTES).await?;
    let url = format!("{}{PATH}", caller.base_url);
    let envelope = PageEnvelope {
        url: &url,
        query: &query,
        name: "managedObjects",
        page,
        has_more: list_result.has_more,
        total: list_result.total,
    };
    let push = |object: &ManagedObject, out: &mut Vec<u8>| push_object(&app, &caller, options, object, out);
    Ok(read_response(&headers, "managedobjectcollection", render_page(&envelope, &list_result, push)?))
}

/// GET: counts the objects that match the parameters of [`InventoryFilter`].
pub(crate) async fn count(State(app): AppState, caller: Caller, uri: Uri) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let filter = InventoryFilter::parse(&query(&uri), &app.inventory).map_err(|error| invalid_filter_error(&error))?;
    let count = search::count(&app.long_reads, tenant.as_str(), &filter).await?;
    Ok(([(CONTENT_TYPE, "text/plain")], count.to_string()).into_response())
}

/// Renders a list response. The size is checked again, because the stored sizes do not include references.
pub(crate) fn render_page(
    envelope: &PageEnvelope<'_>,
    list_result: &ListResult<ManagedObject>,
    push: impl Fn(&ManagedObject, &mut Vec<u8>),
) -> Result<Vec<u8>, ApiError> {
    let mut elements = Vec::new();
    let mut bytes = 0;
    for object in &list_result.objects {
        let mut element = Vec::new();
        push(object, &mut element);
        bytes += element.len();
        if bytes > 2 * MAX_PAGE_BYTES {
            return Err(ApiError::unprocessable(
                "pageSize: the page is too large, ask for fewer objects or fewer references",
            ));
        }
        elements.push(element);
    }
    let mut body = Vec::with_capacity(bytes);
    envelope.render(&elements, |element, out| out.extend_from_slice(element), &mut body);
    Ok(body)
}

/// GET: returns one object.
pub(crate) async fn get(
    State(app): AppState,
    caller: Caller,
    PathId(id): PathId,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let tenant = &ownership::require(&app, &caller, Role::InventoryRead, id).await?.tenant;
    let options = ReferenceOptions::parse(&query(&uri));
    let object = load(&app, tenant, id).await?;
    let mut body = Vec::new();
    push_object(&app, &caller, options, &object, &mut body);
    Ok(read_response(&headers, "managedobject", body))
}

/// GET: returns the user who owns an object.
pub(crate) async fn owner(
    State(app): AppState,
    caller: Caller,
    PathId(id): PathId,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let object = load(&app, tenant, id).await?;
    let owner = stored_text(&object.body, "owner")
        .ok_or_else(|| ApiError::not_found("inventory", "The managed object has no owner."))?;
    let users = UserTable { store: &app.store, tenant, limit: app.config.limits.users_per_tenant };
    users.get(&owner).await.map_err(|error| match error {
        AccountError::NoSuchUser => ApiError::not_found("users", "The owner of the managed object is not a user."),
        error => error.into(),
    })?;
    let link = format!("{}{PATH}/{}/user", caller.base_url, object.id);
    let user = serde_json::json!({"userName": owner, "enabled": true, "self": link, "customProperties": {}});
    Ok(read_response(&headers, "managedobjectuser", user.to_string().into_bytes()))
}

/// GET: returns the availability of a monitored device.
pub(crate) async fn availability(
    State(app): AppState,
    caller: Caller,
    PathId(id): PathId,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let tenant = &ownership::require(&app, &caller, Role::InventoryRead, id).await?.tenant;
    let id = id.filter(|id| app.inventory.exists(tenant, *id)).ok_or_else(not_found)?;
    let external_ids = external_id::list_for_object(&app.store, id).await?;
    let status = app.availability.status_json(id, external_ids.first().map(|id| &*id.value), &app.clock);
    let message = "The managed object has no c8y_RequiredAvailability with a responseInterval.";
    let status = status.ok_or_else(|| ApiError::not_found("inventory", message))?;
    Ok(read_response(&headers, "managedobjectavailability", status.to_string().into_bytes()))
}

/// PUT: merges the body into the object. Null removes a field.
pub(crate) async fn update(
    State(app): AppState,
    caller: Caller,
    PathId(id): PathId,
    request: Request,
) -> Result<Response, ApiError> {
    ownership::require(&app, &caller, Role::InventoryAdmin, id).await?;
    let WriteRequest { headers, mode, body: patch } = WriteRequest::read(&app, request, app.body_limit()).await?;
    let outcome = update_object(&app, &caller, mode, id.ok_or_else(not_found)?, &patch).await?;
    let response = WriteResponse { status: StatusCode::OK, location: None, media_name: "managedobject" };
    Ok(response.respond(&headers, || {
        let mut body = Vec::new();
        match &outcome {
            UpdateOutcome::Changed(object) => {
                push_object(&app, &caller, ReferenceOptions::default(), object, &mut body);
            }
            UpdateOutcome::Heartbeat(object) => object.render_unchanged(&caller.base_url, &mut body),
        }
        body
    }))
}

/// DELETE: deletes an object with its subscriptions, links and external ids, in one commit.
pub(crate) async fn delete(
    State(app): AppState,
    caller: Caller,
    PathId(id): PathId,
    parts: Parts,
) -> Result<Response, ApiError> {
    ownership::require(&app, &caller, Role::InventoryAdmin, id).await?;
    let mode = parse_processing_options(&parts.headers, &parts.extensions)?;
    let query = query(&parts.uri);
    let options = CascadeOptions { cascade: flag(&query, "cascade"), force: flag(&query, "forceCascade") };
    let id = id.ok_or_else(not_found)?;
    let deleted = delete_with_descendants(&app, &caller, mode, id, options, TargetLossPolicy::default()).await;
    deleted.map_err(explain_unconfirmed)?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// This API has no parameter for deleting a device that does not answer.
fn explain_unconfirmed(error: ApiError) -> ApiError {
    if error.identifier != TARGET_UNCONFIRMED {
        return error;
    }
    let message = format!("{error} To delete it anyway, use DELETE /tidegate/v1/devices/ID?ignoreUnconfirmed=true.");
    error.with_message(message)
}

/// The 422 error for an invalid list filter, in Cumulocity's wording.
pub(crate) fn invalid_filter_error(error: &InvalidInput) -> ApiError {
    let message = format!("Find by filter query failed : {error}");
    ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, "inventory/Invalid Data", message)
}

/// Appends the object with the requested references.
pub(crate) fn push_object(
    app: &App,
    caller: &Caller,
    options: ReferenceOptions,
    object: &ManagedObject,
    out: &mut Vec<u8>,
) {
    let refreshed = app.availability.refreshed_body(object.id, &object.body);
    let refreshed = refreshed.map(|body| ManagedObject { body, ..object.clone() });
    let object = refreshed.as_ref().unwrap_or(object);
    let references = options.references_for(&app.inventory, &caller.base_url, object.id);
    object.render_with(&caller.base_url, |relation, out| references.push(relation, out), out);
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use tidegate_base::json::JsonLimits;
    use tidegate_core::devices::managed_object;

    use super::*;

    #[test]
    fn page_limit_includes_references() {
        let object = managed_object::parse(b"{}", "admin", &JsonLimits::default()).unwrap().into_stored(1, 0);
        let page = PageRequest::parse(&[]).unwrap();
        let envelope = PageEnvelope { url: "", query: &[], name: "managedObjects", page, has_more: false, total: None };
        let mebibyte = |_: &ManagedObject, out: &mut Vec<u8>| out.resize(1 << 20, b'0');
        let rendered = |count| {
            let list_result = ListResult { objects: vec![object.clone(); count], has_more: false, total: None };
            render_page(&envelope, &list_result, mebibyte)
        };
        assert!(rendered(32).unwrap().len() > 32 << 20);
        assert!(format!("{:?}", rendered(33).unwrap_err()).contains("pageSize: the page is too large"));
    }
}
