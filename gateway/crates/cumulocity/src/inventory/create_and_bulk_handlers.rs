//! POST and PUT of `/inventory/managedObjects`, with one object or many (Cumulocity OpenAPI, "Managed objects").

use std::collections::BTreeSet;

use axum::extract::{Request, State};
use axum::response::Response;
use hyper::header::CONTENT_TYPE;
use hyper::{HeaderMap, StatusCode};
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_base::message::Action;
use tidegate_core::device_data::list::ListResult;
use tidegate_core::device_data::posted_objects::parse_elements;
use tidegate_core::devices::creation::{create_object, create_objects};
use tidegate_core::devices::managed_object::{ManagedObject, parse_fields};
use tidegate_core::devices::storage::{
    audit_update, build_message, load, not_found, prepare_update, render, submit, update_index, update_statement,
};
use tidegate_core::error::ApiError;
use tidegate_core::fields::parse_id_value;
use tidegate_core::paging::{PageEnvelope, PageRequest};
use tidegate_core::response::WriteResponse;
use tidegate_core::{App, AppState};
use tidegate_engine::writer::{Change, WriteError};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::request::json_limits;

use super::child_references::ReferenceOptions;
use super::handlers::{PATH, created_response, push_object, render_page};
use crate::request::{WriteRequest, check_single_object_size};

/// The field that holds a collection's objects.
const ARRAY_FIELD: &str = "managedObjects";
/// The other fields of a collection, which clients may send back after reading it.
const ENVELOPE_FIELDS: [&str; 4] = ["self", "next", "prev", "statistics"];
/// Maximum number of objects that one request can create, as in Cumulocity.
const MAX_BULK_CREATE: usize = 50;

/// POST: creates one object or many.
pub(crate) async fn create(State(app): AppState, caller: Caller, request: Request) -> Result<Response, ApiError> {
    let WriteRequest { headers, mode, body } = WriteRequest::read(&app, request, app.bulk_limit()).await?;
    let limits = json_limits(&app.config);
    let fields = JsonFields::parse(&body, &limits)?;
    let owner = &caller.principal.user;
    let content_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    if is_collection(content_type, &fields) {
        let new = parse_items(&fields, MAX_BULK_CREATE, &limits, |item| parse_fields(&item, owner, &limits))?;
        let (objects, outcome) = create_objects(&app, &caller, mode, new, |_| Vec::new()).await?;
        outcome.published?;
        return Ok(collection_response(&app, &caller, &headers, objects));
    }
    check_single_object_size(&app, &body)?;
    let new = parse_fields(&fields, owner, &limits)?;
    let (object, outcome) = create_object(&app, &caller, mode, new, |_| Vec::new()).await?;
    outcome.published?;
    Ok(created_response(&caller, &object, &headers))
}

/// PUT: atomically updates the objects that the body identifies by id.
pub(crate) async fn update(State(app): AppState, caller: Caller, request: Request) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let WriteRequest { headers, mode, body } = WriteRequest::read(&app, request, app.bulk_limit()).await?;
    let (limits, config) = (json_limits(&app.config), &app.config.limits);
    let fields = JsonFields::parse(&body, &limits)?;
    let patches = parse_items(&fields, limits.elements, &limits, |item| {
        let id = item.get("id").ok_or_else(|| InvalidInput::new("id", "is missing"))?;
        Ok((parse_id_value(id, "id")?, item))
    })?;
    let mut ids = BTreeSet::new();
    if let Some((index, (id, _))) = patches.iter().enumerate().find(|(_, (id, _))| !ids.insert(*id)) {
        return Err(
            ApiError::from(InvalidInput::new(ARRAY_FIELD, format!("the id '{id}' occurs twice"))).at_index(index)
        );
    }
    let _lock = app.object_locks.lock_all(ids).await;
    if let Some(index) = patches.iter().position(|(id, _)| !app.inventory.exists(tenant, *id)) {
        return Err(not_found().at_index(index));
    }
    let now_ms = app.clock.now_ms();
    let mut objects = Vec::new();
    let mut messages = Vec::new();
    let mut statements = Vec::new();
    let mut bytes = 0;
    for (index, (id, patch)) in patches.iter().enumerate() {
        let before = load(&app, tenant, Some(*id)).await?;
        let after = before.merge_fields(patch, now_ms, &limits, config.body_bytes);
        let mut after = after.map_err(|error| ApiError::from(error.within(&item_path(index))).at_index(index))?;
        if let Some(after) = &mut after {
            prepare_update(&app, tenant, after);
            audit_update(&app, &before, after);
            messages.push(build_message(tenant, after, Action::Update, render(after, &caller)));
            statements.push(update_statement(after));
        }
        let object = after.unwrap_or(before);
        // A small request can name many large objects.
        bytes += object.body.len();
        if bytes > config.fan_out_bytes {
            return Err(WriteError::FanOut { messages: config.fan_out_messages, bytes: config.fan_out_bytes }.into());
        }
        objects.push(object);
    }
    let outcome = submit(&app, tenant, mode, messages, Change::writing_rows(statements)).await?;
    if outcome.stored {
        objects.iter().for_each(|object| update_index(&app, tenant, object));
    }
    outcome.published?;
    Ok(collection_response(&app, &caller, &headers, objects))
}

/// Whether a body is a collection, by its media type or by its structure. Without the structural check, a collection
/// sent as plain JSON would be stored as a single object with a `managedObjects` fragment.
fn is_collection(content_type: Option<&str>, fields: &JsonFields<'_>) -> bool {
    content_type.is_some_and(|media_type| media_type.to_ascii_lowercase().contains("managedobjectcollection"))
        || (fields.get(ARRAY_FIELD).is_some()
            && fields.iter().all(|field| field.name == ARRAY_FIELD || ENVELOPE_FIELDS.contains(&&*field.name)))
}

/// Parses the objects of a collection, which must not be empty.
fn parse_items<'a, T>(
    fields: &JsonFields<'a>,
    max_items: usize,
    limits: &JsonLimits,
    parse_item: impl Fn(JsonFields<'a>) -> Result<T, InvalidInput>,
) -> Result<Vec<T>, ApiError> {
    let items = parse_elements(fields, ARRAY_FIELD, max_items, limits, parse_item)?;
    if items.is_empty() {
        return Err(InvalidInput::new(ARRAY_FIELD, "must have at least one element").into());
    }
    Ok(items)
}

fn item_path(index: usize) -> String {
    format!("{ARRAY_FIELD}[{index}]")
}

/// Responds with the resulting objects in one page, or with an empty body if they are too large for a page.
fn collection_response(app: &App, caller: &Caller, headers: &HeaderMap, objects: Vec<ManagedObject>) -> Response {
    let (url, count) = (format!("{}{PATH}", caller.base_url), objects.len());
    let size = u32::try_from(count).unwrap_or(u32::MAX);
    let page = PageRequest { current: 1, size, with_total_pages: true, with_total_elements: false };
    let total = Some(count as u64);
    let envelope = PageEnvelope { url: &url, query: &[], name: ARRAY_FIELD, page, has_more: false, total };
    let list_result = ListResult { objects, has_more: false, total };
    let push =
        |object: &ManagedObject, out: &mut Vec<u8>| push_object(app, caller, ReferenceOptions::default(), object, out);
    WriteResponse { status: StatusCode::OK, location: None, media_name: "managedobjectcollection" }
        .respond(headers, || render_page(&envelope, &list_result, push).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn collection_is_detected_by_media_type_or_structure() {
        let vendor = "application/vnd.com.nsn.cumulocity.managedObjectCollection+json;ver=0.9";
        for (content_type, body, expected) in [
            (None, r#"{"managedObjects":[]}"#, true),
            (Some("application/json"), r#"{"managedObjects":{},"self":"x","statistics":{}}"#, true),
            (Some(vendor), "{}", true),
            (None, "{}", false),
            (None, r#"{"managedObjects":null}"#, false),
            (None, r#"{"name":"a fragment of that name","managedObjects":[]}"#, false),
        ] {
            let fields = JsonFields::parse(body.as_bytes(), &JsonLimits::default()).unwrap();
            assert_eq!(is_collection(content_type, &fields), expected, "{body}");
        }
    }
}
