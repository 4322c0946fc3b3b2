//! `/inventory/managedObjects/{id}/childDevices`, `childAssets` and `childAdditions` (Cumulocity OpenAPI, "Child
//! operations").
//!
//! Links produce no notifications. They may form cycles, but every traversal still terminates.

use std::collections::BTreeSet;
use std::convert::Infallible;

use axum::extract::{FromRequestParts, Request, State};
use axum::response::{IntoResponse, Response};
use hyper::header::CONTENT_TYPE;
use hyper::http::Extensions;
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode, Uri};

use super::child_references::{ChildPost, ReferenceOptions, push_reference};
use super::handlers::{
    PATH, create_object, created_response, invalid_filter_error, load, not_found, push_object, render_page,
};
use super::managed_object::{ManagedObject, parse};
use super::relation::{LinkKind, LinkSide, Relation};
use super::search::InventoryFilter;
use super::{child_references as children, search};
use crate::access::Role;
use crate::base::json::InvalidInput;
use crate::base::message::Tenant;
use crate::cumulocity::device_data::table_mapping::id_list;
use crate::cumulocity::error::ApiError;
use crate::cumulocity::fields::parse_id;
use crate::cumulocity::ownership;
use crate::cumulocity::paging::{MAX_PAGE_BYTES, PageEnvelope, PageRequest};
use crate::cumulocity::processing_mode::{ProcessingMode, ProcessingOptions};
use crate::cumulocity::request::parse_processing_options;
use crate::cumulocity::response::{WriteResponse, read_response};
use crate::cumulocity::{App, AppState};
use crate::http::caller::Caller;
use crate::http::request::{json_limits, query, read_body};
use crate::store::{Statement, Value};

/// The request path of a collection of children, or of one child.
pub(crate) struct ChildPath {
    parent: Option<u64>,
    kind: LinkKind,
    child: Option<u64>,
}

impl<S: Sync> FromRequestParts<S> for ChildPath {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        let mut segments = parts.uri.path().split('/').skip(3);
        let parent = segments.next().and_then(parse_id);
        let name = segments.next();
        let kind = LinkKind::ALL.into_iter().find(|kind| Some(kind.collection_name()) == name);
        let kind = kind.expect("invariant: the router only matches known collection names");
        Ok(Self { parent, kind, child: segments.next().and_then(parse_id) })
    }
}

impl ChildPath {
    fn relation(&self) -> Relation {
        Relation { side: LinkSide::Children, kind: self.kind }
    }

    /// Returns the parent's id, or 404 if the tenant has no such object.
    fn require_parent(&self, app: &App, tenant: &Tenant) -> Result<u64, ApiError> {
        self.parent.filter(|parent| app.inventory.exists(tenant, *parent)).ok_or_else(not_found)
    }

    /// Fails with 422, in Cumulocity's wording, if the link does not exist.
    fn require_child(&self, app: &App, parent: u64, child: u64) -> Result<(), ApiError> {
        if app.inventory.is_child(self.kind, parent, child) {
            return Ok(());
        }
        let message = format!("managedObject {child} is not a child of {parent}");
        Err(ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, "inventory/Invalid Data", message))
    }

    fn push_child(
        &self,
        app: &App,
        caller: &Caller,
        parent: u64,
        options: ReferenceOptions,
        child: &ManagedObject,
        out: &mut Vec<u8>,
    ) {
        let push = |out: &mut Vec<u8>| push_object(app, caller, options, child, out);
        push_reference(&caller.base_url, parent, self.relation(), child.id, push, out);
    }
}

/// POST: links existing objects, or creates an object and links it in one commit. Existing links are left unchanged. A
/// user who owns both ends needs no role.
pub(crate) async fn create(
    State(app): AppState,
    caller: Caller,
    path: ChildPath,
    request: Request,
) -> Result<Response, ApiError> {
    ownership::require(&app, &caller, Role::InventoryAdmin, path.parent).await?;
    let (Parts { headers, extensions, .. }, body) = request.into_parts();
    let mode = parse_processing_options(&headers, &extensions)?;
    let body = read_body(&app, &headers, body, app.body_limit()).await?;
    let content_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let posted = children::parse_posted(content_type, &body, &json_limits(&app.config))?;
    let tenant = &caller.principal.tenant;
    let parent = path.require_parent(&app, tenant)?;
    match posted {
        ChildPost::Object => {
            caller.require(Role::InventoryAdmin).or_else(|_| caller.require(Role::InventoryCreate))?;
            let _lock = app.object_locks.lock(parent).await;
            path.require_parent(&app, tenant)?;
            check_link_limits(&app, tenant, parent, 1)?;
            let new = parse(&body, &caller.principal.user, &json_limits(&app.config))?;
            let now_ms = app.clock.now_ms();
            let extra_statements = |child| {
                vec![insert_statement(path.kind, parent, &BTreeSet::from([child])), touch_statement([&parent], now_ms)]
            };
            let (child, outcome) = create_object(&app, &caller, mode, new, extra_statements).await?;
            if outcome.stored {
                app.inventory.link(path.kind, parent, child.id);
            }
            outcome.published?;
            Ok(created_response(&caller, &child, &headers))
        }
        ChildPost::Reference(child) => {
            check_mode(&mode)?;
            ownership::require(&app, &caller, Role::InventoryAdmin, [child]).await?;
            add_links(&app, tenant, path.kind, parent, BTreeSet::from([child])).await?;
            let child = load(&app, tenant, Some(child)).await?;
            let base_url = &caller.base_url;
            let location = Some(format!("{base_url}{PATH}/{parent}/{}/{}", path.kind.collection_name(), child.id));
            let response =
                WriteResponse { status: StatusCode::CREATED, location, media_name: "managedobjectreference" };
            Ok(response.respond(&headers, || {
                let mut body = Vec::new();
                path.push_child(&app, &caller, parent, ReferenceOptions::default(), &child, &mut body);
                body
            }))
        }
        ChildPost::References(children) => {
            check_mode(&mode)?;
            ownership::require(&app, &caller, Role::InventoryAdmin, children.iter().copied()).await?;
            add_links(&app, tenant, path.kind, parent, children.iter().copied().collect()).await?;
            let base_url = &caller.base_url;
            let url = format!("{base_url}{PATH}/{parent}/{}", path.kind.collection_name());
            let response = WriteResponse {
                status: StatusCode::CREATED,
                location: None,
                media_name: "managedobjectreferencecollection",
            };
            Ok(response.respond(&headers, || {
                serde_json::json!({"self": url, "references": children.iter().map(|child| serde_json::json!({
                    "managedObject": {"id": child.to_string(), "self": format!("{base_url}{PATH}/{child}")},
                    "self": format!("{url}/{child}"),
                })).collect::<Vec<_>>()})
                .to_string()
                .into_bytes()
            }))
        }
    }
}

/// Links produce no notifications, so a processing mode that does not store would have no effect.
fn check_mode(mode: &ProcessingOptions) -> Result<(), ApiError> {
    if mode.stores() {
        return Ok(());
    }
    Err(InvalidInput::new(ProcessingMode::HEADER, "must be a mode that stores, because links produce no notifications")
        .into())
}

/// Links existing objects to a parent.
async fn add_links(
    app: &App,
    tenant: &Tenant,
    kind: LinkKind,
    parent: u64,
    children: BTreeSet<u64>,
) -> Result<(), ApiError> {
    let mut linked_ids = children.clone();
    if !linked_ids.insert(parent) {
        return Err(ApiError::unprocessable(format!("The managed object '{parent}' cannot be its own child.")));
    }
    let _lock = app.object_locks.lock_all(linked_ids).await;
    if !app.inventory.exists(tenant, parent) {
        return Err(not_found());
    }
    if let Some(unknown) = children.iter().find(|child| !app.inventory.exists(tenant, **child)) {
        let message = format!("Finding device data from database failed : there is no managed object '{unknown}'");
        return Err(ApiError::not_found("inventory", message));
    }
    let new_children: BTreeSet<u64> =
        children.into_iter().filter(|child| !app.inventory.is_child(kind, parent, *child)).collect();
    check_link_limits(app, tenant, parent, new_children.len())?;
    if !new_children.is_empty() {
        let statements = vec![
            insert_statement(kind, parent, &new_children),
            touch_statement(new_children.iter().chain([&parent]), app.clock.now_ms()),
        ];
        app.writer.commit_rows(statements).await?;
    }
    for child in new_children {
        app.inventory.link(kind, parent, child);
    }
    Ok(())
}

/// Checks that the parent can take `additional` children. The caller holds the parent's lock.
fn check_link_limits(app: &App, tenant: &Tenant, parent: u64, additional: usize) -> Result<(), ApiError> {
    let limits = &app.config.limits;
    if app.inventory.child_count(parent) + additional > limits.children_per_object {
        let limit = limits.children_per_object;
        return Err(ApiError::unprocessable(format!("A managed object may have at most {limit} children.")));
    }
    if app.inventory.counts(tenant).links + additional > limits.links_per_tenant {
        let limit = limits.links_per_tenant;
        return Err(ApiError::unprocessable(format!(
            "A tenant may have at most {limit} links between managed objects."
        )));
    }
    // The child's ancestors will be the parent's ancestors plus the parent itself.
    if app.inventory.ancestor_ids(parent, limits.ancestors - 1).is_err() {
        let limit = limits.ancestors;
        return Err(ApiError::unprocessable(format!("A managed object may have at most {limit} ancestors.")));
    }
    Ok(())
}

fn insert_statement(kind: LinkKind, parent: u64, children: &BTreeSet<u64>) -> Statement {
    Statement {
        sql: "INSERT INTO link(parent, kind, child) SELECT ?, ?, value FROM json_each(?)",
        values: link_values(kind, parent, children),
    }
}

/// Adding or removing a link updates `lastUpdated` at both ends.
fn touch_statement<'a>(objects: impl IntoIterator<Item = &'a u64>, now_ms: i64) -> Statement {
    Statement {
        sql: "UPDATE managed_object SET updated = ? WHERE id IN (SELECT value FROM json_each(?))",
        values: vec![Value::Int(now_ms), Value::Text(id_list(objects))],
    }
}

fn link_values(kind: LinkKind, parent: u64, children: &BTreeSet<u64>) -> Vec<Value> {
    vec![Value::Int(parent.cast_signed()), Value::Int(kind as i64), Value::Text(id_list(children))]
}

/// GET: returns a page of children as full objects.
pub(crate) async fn list(
    State(app): AppState,
    caller: Caller,
    path: ChildPath,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let tenant = &caller.require(Role::InventoryRead)?.tenant;
    let parent = path.require_parent(&app, tenant)?;
    let query = query(&uri);
    let page = PageRequest::parse(&query)?;
    let options = ReferenceOptions::parse(&query);
    let mut filter =
        InventoryFilter::parse_query(&query, &app.inventory).map_err(|error| invalid_filter_error(&error))?;
    let children = app.inventory.related(parent, path.relation(), 0, usize::MAX);
    filter.restrict_to(children.objects.into_iter().map(|(child, _)| child).collect());
    let list_result = search::list(&app.long_reads, tenant.as_str(), &filter, &page, MAX_PAGE_BYTES).await?;
    let url = format!("{}{PATH}/{parent}/{}", caller.base_url, path.kind.collection_name());
    let envelope = PageEnvelope {
        url: &url,
        query: &query,
        name: "references",
        page,
        has_more: list_result.has_more,
        total: list_result.total,
    };
    let push = |child: &ManagedObject, out: &mut Vec<u8>| path.push_child(&app, &caller, parent, options, child, out);
    Ok(read_response(&headers, "managedobjectreferencecollection", render_page(&envelope, &list_result, push)?))
}

/// GET: returns one child.
pub(crate) async fn get(
    State(app): AppState,
    caller: Caller,
    path: ChildPath,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let tenant = &caller.require(Role::InventoryRead)?.tenant;
    let parent = path.require_parent(&app, tenant)?;
    let child = load(&app, tenant, path.child).await?;
    path.require_child(&app, parent, child.id)?;
    let mut body = Vec::new();
    path.push_child(&app, &caller, parent, ReferenceOptions::default(), &child, &mut body);
    Ok(read_response(&headers, "managedobjectreference", body))
}

/// DELETE: removes one link but keeps the child. A user who owns both ends needs no role.
pub(crate) async fn delete(
    State(app): AppState,
    caller: Caller,
    path: ChildPath,
    headers: HeaderMap,
    extensions: Extensions,
) -> Result<Response, ApiError> {
    ownership::require(&app, &caller, Role::InventoryAdmin, path.parent.into_iter().chain(path.child)).await?;
    check_mode(&parse_processing_options(&headers, &extensions)?)?;
    let child = path.child.ok_or_else(not_found)?;
    remove_links(&app, &caller.principal.tenant, &path, BTreeSet::from([child])).await
}

/// DELETE: atomically removes the links listed in the body.
pub(crate) async fn delete_many(
    State(app): AppState,
    caller: Caller,
    path: ChildPath,
    request: Request,
) -> Result<Response, ApiError> {
    ownership::require(&app, &caller, Role::InventoryAdmin, path.parent).await?;
    let (Parts { headers, extensions, .. }, body) = request.into_parts();
    check_mode(&parse_processing_options(&headers, &extensions)?)?;
    let body = read_body(&app, &headers, body, app.body_limit()).await?;
    let children = children::parse_references(&body, &json_limits(&app.config))?;
    ownership::require(&app, &caller, Role::InventoryAdmin, path.parent.into_iter().chain(children.iter().copied()))
        .await?;
    remove_links(&app, &caller.principal.tenant, &path, children.into_iter().collect()).await
}

/// Removes links, which must all exist.
async fn remove_links(
    app: &App,
    tenant: &Tenant,
    path: &ChildPath,
    children: BTreeSet<u64>,
) -> Result<Response, ApiError> {
    let parent = path.require_parent(app, tenant)?;
    let _lock = app.object_locks.lock_all(children.iter().copied().chain([parent]).collect()).await;
    path.require_parent(app, tenant)?;
    for child in &children {
        if !app.inventory.exists(tenant, *child) {
            return Err(not_found());
        }
        path.require_child(app, parent, *child)?;
    }
    let statement = Statement {
        sql: "DELETE FROM link WHERE parent = ? AND kind = ? AND child IN (SELECT value FROM json_each(?))",
        values: link_values(path.kind, parent, &children),
    };
    let statements = vec![statement, touch_statement(children.iter().chain([&parent]), app.clock.now_ms())];
    app.writer.delete_rows(statements).await?;
    for child in children {
        app.inventory.unlink(path.kind, parent, child);
    }
    Ok(StatusCode::NO_CONTENT.into_response())
}
