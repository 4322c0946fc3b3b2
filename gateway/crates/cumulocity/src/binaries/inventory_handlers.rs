//! `/inventory/binaries`: standalone files (Cumulocity OpenAPI, "Binaries"). Each is a managed object with the fragment
//! `c8y_IsBinary`.

use std::collections::BTreeSet;

use axum::extract::{Request, State};
use axum::response::Response;
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode, Uri};
use serde_json::json;
use sqlx::{QueryBuilder, Sqlite};
use tidegate_base::json;
use tidegate_base::json::JsonFields;
use tidegate_base::message::Action;
use tidegate_core::device_data::list::ListResult;
use tidegate_core::device_data::object::{push_object_end, push_object_start, push_time};
use tidegate_core::device_data::table_mapping::id_list;
use tidegate_core::devices::creation::create_object;
use tidegate_core::devices::managed_object::{ManagedObject, parse};
use tidegate_core::devices::storage::{build_message, load, not_found, render, submit, update_statement};
use tidegate_core::error::ApiError;
use tidegate_core::fields::parse_ids;
use tidegate_core::paging::{MAX_PAGE_BYTES, PageEnvelope, PageRequest};
use tidegate_core::parameters::{QueryParameters, parameter};
use tidegate_core::processing_mode::ProcessingOptions;
use tidegate_core::response::{WriteResponse, read_response};
use tidegate_core::{AppState, ownership};
use tidegate_engine::writer::Change;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::problem::{Problem, ProblemKind};
use tidegate_server::http::request::{acquire_list_connection, json_limits, query};

use super::download::download;
use super::upload::{DEFAULT_MEDIA_TYPE, UploadBody, boundary, media_type, read, read_form};
use crate::inventory::handlers;
use crate::inventory::handlers::render_page;
use crate::inventory::search::list as stored;
use crate::request::PathId;

const PATH: &str = "/inventory/binaries";
/// Fields that the gateway sets.
const SERVER_FIELDS: [&str; 3] = ["c8y_IsBinary", "contentType", "length"];

/// POST: uploads a multipart form with the parts `file` and `object`.
pub(crate) async fn create(State(app): AppState, caller: Caller, request: Request) -> Result<Response, ApiError> {
    let (Parts { headers, .. }, body) = request.into_parts();
    let upload_body = UploadBody::new(&app, &headers, body);
    upload_body.check(&headers)?;
    let bad_request = |message: &'static str| ApiError::new(StatusCode::BAD_REQUEST, "inventory/Bad Request", message);
    let Some(boundary) = boundary(&headers) else {
        let message = "The body must be multipart/form-data with the parts 'object' and 'file'.";
        let is_json = media_type(&headers).is_none_or(|media_type| media_type.contains("json"));
        return Err(if is_json {
            bad_request(message)
        } else {
            Problem::new(ProblemKind::UnsupportedMediaType, message).into()
        });
    };
    let mut upload = read_form(&app, &boundary, upload_body, "inventory").await?;
    let object = upload.object.take().ok_or_else(|| bad_request("The part 'object' is missing."))?;
    let fields = JsonFields::parse(&object, &json_limits(&app.config)).map_err(|error| error.within("object"))?;
    if fields.get("name").is_none() || fields.get("type").is_none() {
        return Err(bad_request("object: needs the fields 'name' and 'type'."));
    }
    let mut body = Vec::new();
    for field in &fields.without(&SERVER_FIELDS) {
        json::write_field(&field.name, field.raw, &mut body);
    }
    json::write_string_field("c8y_IsBinary", "", &mut body);
    json::write_string_field("contentType", &upload.media_type, &mut body);
    json::write_field("length", &upload.content.length().to_string(), &mut body);
    let body = [b"{", &body[..], b"}"].concat();
    let attach = |id| upload.content.attach_to(id);
    let new = parse(&body, &caller.principal.user, &json_limits(&app.config))?;
    let (object, outcome) = create_object(&app, &caller, ProcessingOptions::persistent(), new, attach).await?;
    outcome.published?;
    Ok(upload_response(&caller, &object, &headers))
}

fn upload_response(caller: &Caller, object: &ManagedObject, headers: &HeaderMap) -> Response {
    let location = Some(format!("{}{PATH}/{}", caller.base_url, object.id));
    let response = WriteResponse { status: StatusCode::CREATED, location, media_name: "managedobject" };
    response.respond(headers, || {
        let mut body = Vec::new();
        write_binary(caller, object, &mut body);
        body
    })
}

/// Appends the object's JSON. This API omits the relations.
fn write_binary(caller: &Caller, object: &ManagedObject, out: &mut Vec<u8>) {
    push_object_start(object.id, &caller.base_url, "/inventory/binaries/", out);
    push_time("lastUpdated", object.updated_ms, out);
    push_object_end(&object.body, out);
}

/// PUT: replaces the content. The body is the file itself, or a multipart form that contains it.
pub(crate) async fn replace(
    State(app): AppState,
    caller: Caller,
    PathId(id): PathId,
    request: Request,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let (Parts { headers, .. }, body) = request.into_parts();
    let upload_body = UploadBody::new(&app, &headers, body);
    upload_body.check(&headers)?;
    let id = load(&app, tenant, id).await?.id;
    if !app.binaries.exists(id).await? {
        return Err(not_found());
    }
    let mut upload = read(&app, &headers, upload_body, "inventory").await?;
    let length = upload.content.length();
    if length == 0 {
        return Err(ApiError::new(StatusCode::BAD_REQUEST, "inventory/Bad Request", "The body must be the file."));
    }
    let patch = json!({"type": upload.media_type, "contentType": upload.media_type, "length": length}).to_string();

    let _lock = app.object_locks.lock(id).await;
    let before = load(&app, tenant, Some(id)).await?;
    let limits = json_limits(&app.config);
    let after = before.merge(patch.as_bytes(), app.clock.now_ms(), &limits, app.config.limits.body_bytes)?;
    let after = after.unwrap_or(before);
    let messages = vec![build_message(tenant, &after, Action::Update, render(&after, &caller))];
    let mut statements = vec![update_statement(&after)];
    statements.extend(upload.content.attach_to(id));
    let outcome =
        submit(&app, tenant, ProcessingOptions::persistent(), messages, Change::writing_rows(statements)).await?;
    app.inventory.insert(tenant, id, after.name().as_deref());
    outcome.published?;
    Ok(upload_response(&caller, &after, &headers))
}

/// GET: downloads the file.
pub(crate) async fn get(
    State(app): AppState,
    caller: Caller,
    PathId(id): PathId,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let object = load(&app, tenant, id).await?;
    let content = app.binaries.open(object.id).await?.ok_or_else(not_found)?;
    let name = object.name().map_or_else(|| object.id.to_string(), Into::into);
    // Some clients set a custom `type` that is not a media type.
    let media_type = object.kind.as_deref().filter(|kind| kind.contains('/')).unwrap_or(DEFAULT_MEDIA_TYPE);
    Ok(download(content, &name, media_type, &headers))
}

/// DELETE: responds with 404 for a managed object that is not a file.
pub(crate) async fn delete(
    State(app): AppState,
    caller: Caller,
    PathId(id): PathId,
    parts: Parts,
) -> Result<Response, ApiError> {
    ownership::require(&app, &caller, Role::InventoryAdmin, id).await?;
    let object = load(&app, &caller.principal.tenant, id).await?;
    if !app.binaries.exists(object.id).await? {
        return Err(not_found());
    }
    handlers::delete(State(app), caller, PathId(id), parts).await
}

/// GET: lists a page, filtered by `ids`, `type` and `owner`. The response always includes the number of pages.
pub(crate) async fn list(
    State(app): AppState,
    caller: Caller,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let query = query(&uri);
    let page = PageRequest { with_total_pages: true, ..PageRequest::parse(&query)? };
    let mut store = acquire_list_connection(&app).await?;
    let mut count = QueryBuilder::new("SELECT count(*)");
    push_where(tenant.as_str(), &query, &mut count)?;
    let total: i64 = count.build_query_scalar().fetch_one(&mut *store).await?;
    let mut select = QueryBuilder::new("SELECT o.id");
    push_where(tenant.as_str(), &query, &mut select)?;
    select.push(" ORDER BY o.id LIMIT ").push_bind(i64::from(page.size));
    select.push(" OFFSET ").push_bind(page.offset().cast_signed());
    let ids = stored::fetch_ids(&mut store, &mut select).await?;
    let objects = stored::load_objects(&mut store, &ids, MAX_PAGE_BYTES).await?;
    drop(store);
    let total = total.cast_unsigned();
    let has_more = page.offset() + (ids.len() as u64) < total;
    let page_result = ListResult { objects, has_more, total: Some(total) };
    let url = format!("{}{PATH}", caller.base_url);
    let envelope =
        PageEnvelope { url: &url, query: &query, name: "managedObjects", page, has_more, total: page_result.total };
    let body = render_page(&envelope, &page_result, |object, out| write_binary(&caller, object, out))?;
    Ok(read_response(&headers, "managedobjectcollection", body))
}

/// Joins from the blobs to the objects, because most managed objects have no blob.
fn push_where(tenant: &str, query: &QueryParameters<'_>, sql: &mut QueryBuilder<Sqlite>) -> Result<(), ApiError> {
    sql.push(" FROM binary CROSS JOIN managed_object AS o ON o.id = binary.owner WHERE o.tenant = ");
    sql.push_bind(tenant.to_owned());
    let non_empty = |name| parameter(query, name).filter(|value| !value.is_empty());
    if let Some(ids) = non_empty("ids") {
        let ids: BTreeSet<u64> = parse_ids(ids)?;
        sql.push(" AND binary.owner IN (SELECT value FROM json_each(").push_bind(id_list(&ids)).push("))");
    }
    if let Some(kind) = non_empty("type") {
        sql.push(" AND o.type = ").push_bind(kind.to_owned());
    }
    if let Some(owner) = non_empty("owner") {
        sql.push(" AND '{' || o.body || '}' ->> '$.owner' = ").push_bind(owner.to_owned());
    }
    Ok(())
}
