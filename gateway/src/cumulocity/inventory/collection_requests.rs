//! POST and PUT of `/inventory/managedObjects`, with one object or many (Cumulocity OpenAPI, "Managed objects").

use std::collections::BTreeSet;

use axum::extract::{Request, State};
use axum::response::Response;
use hyper::header::CONTENT_TYPE;
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode};

use super::child_references::Shown;
use super::managed_object::{ManagedObject, parse_members};
use super::requests::{
    PATH, create_object, create_objects, created, load, message, missing, push_object, remember, render, rendered_page,
    replacement, submit,
};
use crate::access::Role;
use crate::base::json::{InvalidInput, JsonFields, JsonLimits};
use crate::base::message::Action;
use crate::cumulocity::device_data::list::Listed;
use crate::cumulocity::error::ApiError;
use crate::cumulocity::fields::id_value;
use crate::cumulocity::paging::{Envelope, PageRequest};
use crate::cumulocity::reply::Reply;
use crate::cumulocity::request::{check_one, elements, processing_mode};
use crate::cumulocity::{App, AppState};
use crate::engine::writer::Change;
use crate::engine::writer::WriteError;
use crate::http::caller::Caller;
use crate::http::request::{json_limits, read_body};

/// The field that holds a collection's objects.
const MANY: &str = "managedObjects";
/// The other fields of a collection, which clients may send back after reading it.
const BESIDE: [&str; 4] = ["self", "next", "prev", "statistics"];
/// Maximum number of objects that one request can create, as in Cumulocity.
const MOST_NEW: usize = 50;

/// POST: creates one object or many.
pub(crate) async fn create(State(app): AppState, caller: Caller, request: Request) -> Result<Response, ApiError> {
    caller.require(Role::InventoryAdmin).or_else(|_| caller.require(Role::InventoryCreate))?;
    let (Parts { headers, extensions, .. }, body) = request.into_parts();
    let mode = processing_mode(&headers, &extensions)?;
    let body = read_body(&app, &headers, body, app.bulk_limit()).await?;
    let limits = json_limits(&app.config);
    let members = JsonFields::parse(&body, &limits)?;
    let owner = &caller.principal.user;
    let content_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    if is_collection(content_type, &members) {
        let new = items(&members, MOST_NEW, &limits, |item| parse_members(&item, owner, &limits))?;
        let (objects, done) = create_objects(&app, &caller, mode, new, |_| Vec::new()).await?;
        done.told?;
        return Ok(answer(&app, &caller, &headers, objects));
    }
    check_one(&app, &body)?;
    let new = parse_members(&members, owner, &limits)?;
    let (object, done) = create_object(&app, &caller, mode, new, |_| Vec::new()).await?;
    done.told?;
    Ok(created(&caller, &object, &headers))
}

/// PUT: atomically updates the objects that the body identifies by id.
pub(crate) async fn update(State(app): AppState, caller: Caller, request: Request) -> Result<Response, ApiError> {
    let tenant = &caller.require(Role::InventoryAdmin)?.tenant;
    let (Parts { headers, extensions, .. }, body) = request.into_parts();
    let mode = processing_mode(&headers, &extensions)?;
    let (limits, config) = (json_limits(&app.config), &app.config.limits);
    let body = read_body(&app, &headers, body, app.bulk_limit()).await?;
    let members = JsonFields::parse(&body, &limits)?;
    let patches = items(&members, limits.elements, &limits, |item| {
        let id = item.get("id").ok_or_else(|| InvalidInput::new("id", "is missing"))?;
        Ok((id_value(id, "id")?, item))
    })?;
    let mut ids = BTreeSet::new();
    if let Some((at, (id, _))) = patches.iter().enumerate().find(|(_, (id, _))| !ids.insert(*id)) {
        return Err(ApiError::from(InvalidInput::new(MANY, format!("the id '{id}' occurs twice"))).of_item(at));
    }
    let _held = app.objects.lock_all(ids).await;
    if let Some(at) = patches.iter().position(|(id, _)| !app.sources.exists(tenant, *id)) {
        return Err(missing().of_item(at));
    }
    let now_ms = app.clock.now_ms();
    let (mut objects, mut messages, mut statements, mut bytes) = (Vec::new(), Vec::new(), Vec::new(), 0);
    for (at, (id, patch)) in patches.iter().enumerate() {
        let before = load(&app, tenant, Some(*id)).await?;
        let after = before.merge_members(patch, now_ms, &limits, config.body_bytes);
        let mut after = after.map_err(|error| ApiError::from(error.within(&place(at))).of_item(at))?;
        if let Some(after) = &mut after {
            after.body = app.availability.complete(*id, &after.body, &app.clock);
            messages.push(message(tenant, after, Action::Update, render(after, &caller)));
            statements.push(replacement(after));
        }
        let object = after.unwrap_or(before);
        // A small request can name many large objects.
        bytes += object.body.len();
        if bytes > config.fan_out_bytes {
            return Err(WriteError::FanOut { messages: config.fan_out_messages, bytes: config.fan_out_bytes }.into());
        }
        objects.push(object);
    }
    let done = submit(&app, tenant, mode, messages, Change::growing(statements)).await?;
    if done.stored {
        objects.iter().for_each(|object| remember(&app, tenant, object));
    }
    done.told?;
    Ok(answer(&app, &caller, &headers, objects))
}

/// Whether a body is a collection, by its media type or by its structure. Without the second check, several objects
/// could be stored as a fragment of one.
fn is_collection(content_type: Option<&str>, members: &JsonFields<'_>) -> bool {
    content_type.is_some_and(|media_type| media_type.to_ascii_lowercase().contains("managedobjectcollection"))
        || (members.get(MANY).is_some()
            && members.iter().all(|member| member.name == MANY || BESIDE.contains(&&*member.name)))
}

/// Parses the objects of a collection, which must not be empty.
fn items<'a, T>(
    members: &JsonFields<'a>,
    most: usize,
    limits: &JsonLimits,
    read: impl Fn(JsonFields<'a>) -> Result<T, InvalidInput>,
) -> Result<Vec<T>, ApiError> {
    let items = elements(members, MANY, most, limits, read)?;
    if items.is_empty() {
        return Err(InvalidInput::new(MANY, "must have at least one element").into());
    }
    Ok(items)
}

fn place(at: usize) -> String {
    format!("{MANY}[{at}]")
}

/// Responds with the resulting objects in one page, or with an empty body if they are too large for a page.
fn answer(app: &App, caller: &Caller, headers: &HeaderMap, objects: Vec<ManagedObject>) -> Response {
    let (url, count) = (format!("{}{PATH}", caller.base_url), objects.len());
    let size = u32::try_from(count).unwrap_or(u32::MAX);
    let page = PageRequest { current: 1, size, with_total_pages: true, with_total_elements: false };
    let total = Some(count as u64);
    let envelope = Envelope { url: &url, query: &[], name: MANY, page, more: false, total };
    let listed = Listed { objects, more: false, total };
    let push = |object: &ManagedObject, out: &mut Vec<u8>| push_object(app, caller, Shown::default(), object, out);
    Reply { status: StatusCode::OK, location: None, media: "managedobjectcollection" }
        .respond(headers, || rendered_page(&envelope, &listed, push).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn the_media_type_or_the_shape_tells_a_collection() {
        let vendor = "application/vnd.com.nsn.cumulocity.managedObjectCollection+json;ver=0.9";
        for (content_type, body, expected) in [
            (None, r#"{"managedObjects":[]}"#, true),
            (Some("application/json"), r#"{"managedObjects":{},"self":"x","statistics":{}}"#, true),
            (Some(vendor), "{}", true),
            (None, "{}", false),
            (None, r#"{"managedObjects":null}"#, false),
            (None, r#"{"name":"a fragment of that name","managedObjects":[]}"#, false),
        ] {
            let members = JsonFields::parse(body.as_bytes(), &JsonLimits::default()).unwrap();
            assert_eq!(is_collection(content_type, &members), expected, "{body}");
        }
    }
}
