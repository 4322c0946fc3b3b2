//! `/inventory/managedObjects/{id}/childDevices`, `childAssets` and `childAdditions` (Cumulocity OpenAPI, "Child
//! operations").

use std::collections::BTreeSet;

use axum::extract::{FromRequestParts, Request, State};
use axum::response::{IntoResponse, Response};
use hyper::header::CONTENT_TYPE;
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode, Uri};
use tidegate_base::json::InvalidInput;
use tidegate_base::message::Tenant;
use tidegate_core::devices::creation::create_object;
use tidegate_core::devices::links::{
    add_links, check_link_limits, insert_statement, remove_links, require_child, touch_statement,
};
use tidegate_core::devices::managed_object::{ManagedObject, parse};
use tidegate_core::devices::relation::{LinkKind, LinkSide, Relation};
use tidegate_core::devices::storage::{load, not_found};
use tidegate_core::error::ApiError;
use tidegate_core::fields::parse_id;
use tidegate_core::paging::{MAX_PAGE_BYTES, PageEnvelope, PageRequest};
use tidegate_core::processing_mode::{ProcessingMode, ProcessingOptions};
use tidegate_core::response::{WriteResponse, read_response};
use tidegate_core::{App, AppState, ownership};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::request::{json_limits, query, read_body};

use super::child_references::{ChildPost, ReferenceOptions, push_reference};
use super::handlers::{PATH, created_response, invalid_filter_error, push_object, render_page};
use super::search::InventoryFilter;
use super::{child_references as children, search};
use crate::request::{WriteRequest, parse_processing_options};

/// The request path of a collection of children, or of one child.
pub(crate) struct ChildPath {
    parent: Option<u64>,
    kind: LinkKind,
    child: Option<u64>,
}

impl<S: Sync> FromRequestParts<S> for ChildPath {
    type Rejection = !;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, !> {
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
    let WriteRequest { headers, mode, body } = WriteRequest::read(&app, request, app.body_limit()).await?;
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

/// GET: returns a page of children as full objects.
pub(crate) async fn list(
    State(app): AppState,
    caller: Caller,
    path: ChildPath,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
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
    let tenant = &caller.principal.tenant;
    let parent = path.require_parent(&app, tenant)?;
    let child = load(&app, tenant, path.child).await?;
    require_child(&app, path.kind, parent, child.id)?;
    let mut body = Vec::new();
    path.push_child(&app, &caller, parent, ReferenceOptions::default(), &child, &mut body);
    Ok(read_response(&headers, "managedobjectreference", body))
}

/// DELETE: removes one link but keeps the child. A user who owns both ends needs no role.
pub(crate) async fn delete(
    State(app): AppState,
    caller: Caller,
    path: ChildPath,
    parts: Parts,
) -> Result<Response, ApiError> {
    ownership::require(&app, &caller, Role::InventoryAdmin, path.parent.into_iter().chain(path.child)).await?;
    check_mode(&parse_processing_options(&parts.headers, &parts.extensions)?)?;
    let child = path.child.ok_or_else(not_found)?;
    let tenant = &caller.principal.tenant;
    let parent = path.require_parent(&app, tenant)?;
    remove_links(&app, tenant, path.kind, parent, BTreeSet::from([child])).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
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
    let tenant = &caller.principal.tenant;
    let parent = path.require_parent(&app, tenant)?;
    remove_links(&app, tenant, path.kind, parent, children.into_iter().collect()).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}
