//! `/inventory/managedObjects` (Cumulocity OpenAPI). Links to children are in `child_handlers`.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use hyper::header::CONTENT_TYPE;
use hyper::http::Extensions;
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode, Uri};
use tokio::sync::OwnedMutexGuard;

use super::child_references::ReferenceOptions;
use super::hierarchy::TraversalLimitExceeded;
use super::managed_object::{ManagedObject, NewManagedObject};
use super::object_shares::{ObjectShares, is_within_share};
use super::relation::{LinkKind, LinkSide, Relation};
use super::search::InventoryFilter;
use super::{external_id, managed_object as inventory, search};
use crate::access::Role;
use crate::access::accounts::{AccountError, UserTable};
use crate::base::json::InvalidInput;
use crate::base::message::{Action, Message, Tenant};
use crate::base::{fault_points, timestamps};
use crate::cumulocity::api::Api;
use crate::cumulocity::device_data::list::ListResult;
use crate::cumulocity::device_data::object::stored_text;
use crate::cumulocity::error::ApiError;
use crate::cumulocity::fields::deletion_body;
use crate::cumulocity::notifications::subscription_handlers::deactivate_for_sources;
use crate::cumulocity::ownership;
use crate::cumulocity::paging::{MAX_PAGE_BYTES, PageEnvelope, PageRequest, flag};
use crate::cumulocity::processing_mode::ProcessingOptions;
use crate::cumulocity::request::{PathId, parse_processing_options};
use crate::cumulocity::response::{WriteResponse, read_response};
use crate::cumulocity::{App, AppState};
use crate::engine::pipeline::PipelineRequest;
use crate::engine::writer::{Change, WriteError};
use crate::http::caller::Caller;
use crate::http::problem::Problem;
use crate::http::request::{json_limits, query, read_body};
use crate::store::{Statement, Value};

pub(crate) const PATH: &str = "/inventory/managedObjects";
/// Maximum number of attempts of a delete while the hierarchy changes concurrently.
const MAX_DELETE_ATTEMPTS: usize = 8;

/// Builds the response to the POST of an object, which has no references yet.
pub(crate) fn created_response(caller: &Caller, object: &ManagedObject, headers: &HeaderMap) -> Response {
    let location = Some(format!("{}{PATH}/{}", caller.base_url, object.id));
    WriteResponse { status: StatusCode::CREATED, location, media_name: "managedobject" }
        .respond(headers, || render(object, caller).to_vec())
}

/// Stores and publishes a new object according to `mode`. `extra_statements` adds statements to the commit.
pub(crate) async fn create_object(
    app: &App,
    caller: &Caller,
    mode: ProcessingOptions,
    new: NewManagedObject,
    extra_statements: impl FnOnce(u64) -> Vec<Statement>,
) -> Result<(ManagedObject, SubmitOutcome), ApiError> {
    let (mut objects, outcome) =
        create_objects(app, caller, mode, vec![new], extra_statements).await.map_err(ApiError::without_index)?;
    Ok((objects.swap_remove(0), outcome))
}

/// Like [`store_new_objects`], within the caller's share of the tenant's objects.
pub(crate) async fn create_objects(
    app: &App,
    caller: &Caller,
    mode: ProcessingOptions,
    new: Vec<NewManagedObject>,
    extra_statements: impl FnOnce(u64) -> Vec<Statement>,
) -> Result<(Vec<ManagedObject>, SubmitOutcome), ApiError> {
    let (tenant, user, count) = (&caller.principal.tenant, &*caller.principal.user, new.len());
    check_object_limit(app, tenant, count)?;
    // The tenant's administrators have no share, because they could add any number of users.
    let has_share = !caller.principal.allows(Role::UserManagementAdmin);
    if has_share {
        check_object_share(app, tenant, user, count)?;
    }
    let statements = |first_id| {
        let mut statements = extra_statements(first_id);
        if has_share {
            statements.push(ObjectShares::add_statement(tenant, user, count));
        }
        statements
    };
    let (objects, outcome) = store_new_objects(app, caller, mode, new, statements).await?;
    if has_share && outcome.stored {
        app.inventory.shares().add(tenant, user, count);
    }
    Ok((objects, outcome))
}

/// Atomically stores and publishes new objects and binds their external ids, according to `mode`. `extra_statements`
/// gets the first id and adds statements to the commit.
pub(crate) async fn store_new_objects(
    app: &App,
    caller: &Caller,
    mode: ProcessingOptions,
    new: Vec<NewManagedObject>,
    extra_statements: impl FnOnce(u64) -> Vec<Statement>,
) -> Result<(Vec<ManagedObject>, SubmitOutcome), ApiError> {
    let tenant = &caller.principal.tenant;
    check_object_limit(app, tenant, new.len())?;
    let is_owned_by_caller =
        |new: &NewManagedObject| stored_text(&new.body, "owner").as_deref() == Some(&*caller.principal.user);
    // Users need no role to bind external ids to objects that they own.
    if !new.iter().all(|new| new.external_ids.is_empty() || is_owned_by_caller(new)) {
        caller.require(Role::IdentityAdmin)?;
    }
    let _external_id_locks = reserve_external_ids(app, tenant, &new).await?;
    let first_id = app.ids.allocate(new.len() as u64, &app.writer).await?;
    let now_ms = app.clock.now_ms();
    let (mut objects, mut messages, mut statements) = (Vec::new(), Vec::new(), Vec::new());
    let mut bound_ids = Vec::new();
    for (id, mut new) in (first_id..).zip(new) {
        let external_ids = std::mem::take(&mut new.external_ids);
        let mut object = new.into_stored(id, now_ms);
        object.body = app.availability.prepare_for_store(id, &object.body, &app.clock);
        statements.push(insert_statement(tenant, &object));
        statements.extend(external_ids.iter().map(|external_id| external_id.bind_statement(tenant, id)));
        bound_ids.extend(external_ids.into_iter().map(|external_id| (external_id, id)));
        messages.push(build_message(tenant, &object, Action::Create, render(&object, caller)));
        objects.push(object);
    }
    statements.extend(extra_statements(first_id));
    fault_points::point("creating-objects");
    let outcome = submit(app, tenant, mode, messages, Change::writing_rows(statements)).await?;
    fault_points::point("created-objects");
    if outcome.stored {
        objects.iter().for_each(|object| update_index(app, tenant, object));
        for (external_id, id) in bound_ids {
            app.inventory.bind_external_id(tenant, &external_id.kind, &external_id.value, id);
        }
    }
    Ok((objects, outcome))
}

/// Runs the checks of [`create_object`] that do not depend on the caller's roles. Creates nothing.
pub(crate) async fn check_new_object(app: &App, tenant: &Tenant, new: NewManagedObject) -> Result<(), ApiError> {
    check_object_limit(app, tenant, 1)?;
    reserve_external_ids(app, tenant, &[new]).await.map(drop)
}

fn check_object_limit(app: &App, tenant: &Tenant, additional: usize) -> Result<(), ApiError> {
    let limit = app.config.limits.objects_per_tenant;
    if app.inventory.counts(tenant).objects + additional > limit {
        return Err(ApiError::unprocessable(format!("A tenant may have at most {limit} managed objects.")));
    }
    Ok(())
}

fn check_object_share(app: &App, tenant: &Tenant, user: &str, additional: usize) -> Result<(), ApiError> {
    let limit = app.config.limits.objects_per_tenant;
    let before_last = additional.saturating_sub(1);
    let created = app.inventory.shares().created_by(tenant, user) + before_last;
    if is_within_share(created, app.inventory.counts(tenant).objects + before_last, limit) {
        return Ok(());
    }
    Err(ApiError::unprocessable(format!(
        "A tenant may have at most {limit} managed objects, and the rest are reserved for users that have created \
         fewer. Delete objects, or raise limits.objects_per_tenant."
    )))
}

/// Locks the external ids of new objects. Fails if one is already bound or occurs twice.
async fn reserve_external_ids(
    app: &App,
    tenant: &Tenant,
    new: &[NewManagedObject],
) -> Result<Vec<OwnedMutexGuard<()>>, ApiError> {
    let indexed_ids =
        new.iter().enumerate().flat_map(|(index, new)| new.external_ids.iter().map(move |id| (index, id)));
    let (object_indexes, ids): (Vec<_>, Vec<_>) = indexed_ids.map(|(index, id)| (index, id.clone())).unzip();
    if ids.is_empty() {
        return Ok(Vec::new());
    }
    let limit = app.config.limits.external_ids_per_object;
    if let Some(index) = new.iter().position(|new| new.external_ids.len() > limit) {
        return Err(external_id::limit_error(limit).at_index(index));
    }
    let mut seen = HashSet::new();
    let locks = app.external_id_locks.lock_all(ids.iter().map(|id| (tenant.clone(), id.clone())).collect()).await;
    let found = external_id::find_all(&app.store, tenant.as_str(), &ids).await?;
    let conflict = found.first().map(|(index, _)| *index).or_else(|| ids.iter().position(|id| !seen.insert(id)));
    match conflict {
        Some(index) => Err(ids[index].conflict_error().at_index(object_indexes[index])),
        None => Ok(locks),
    }
}

/// Updates the in-memory index and the availability monitor after an object was stored.
pub(crate) fn update_index(app: &App, tenant: &Tenant, object: &ManagedObject) {
    app.inventory.insert(tenant, object.id, object.name().as_deref());
    app.inventory.set_group(object.id, object.is_group_by_type());
    app.availability.on_stored(tenant, object.id, &object.body, &app.clock);
}

/// GET: returns a page of objects, selected by the parameters of [`InventoryFilter`].
pub(crate) async fn list(
    State(app): AppState,
    caller: Caller,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let tenant = &caller.require(Role::InventoryRead)?.tenant;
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
    let tenant = &caller.require(Role::InventoryRead)?.tenant;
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
    let tenant = &caller.require(Role::InventoryRead)?.tenant;
    let object = load(&app, tenant, id).await?;
    let owner = stored_text(&object.body, "owner")
        .ok_or_else(|| ApiError::not_found("inventory", "The managed object has no owner."))?;
    let users = UserTable { store: &app.store, tenant, limit: app.config.limits.users_per_tenant };
    users.get(&owner).await.map_err(|error| match error {
        AccountError::NotFound(_) => ApiError::not_found("users", "The owner of the managed object is not a user."),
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
    let (Parts { headers, extensions, .. }, body) = request.into_parts();
    let mode = parse_processing_options(&headers, &extensions)?;
    let limit = app.config.limits.body_bytes;
    let patch = read_body(&app, &headers, body, app.body_limit()).await?;
    let tenant = &caller.principal.tenant;
    let _lock = app.object_locks.lock(id.ok_or_else(not_found)?).await;
    let before = load(&app, tenant, id).await?;
    let response = WriteResponse { status: StatusCode::OK, location: None, media_name: "managedobject" };
    let Some(mut after) = before.merge(&patch, app.clock.now_ms(), &json_limits(&app.config), limit)? else {
        app.availability.record_activity([before.id], &app.clock);
        return Ok(response.respond(&headers, || {
            let mut body = Vec::new();
            before.render_unchanged(&caller.base_url, &mut body);
            body
        }));
    };
    after.body = app.availability.prepare_for_store(after.id, &after.body, &app.clock);
    let messages = vec![build_message(tenant, &after, Action::Update, render(&after, &caller))];
    let outcome = submit(&app, tenant, mode, messages, Change::writing_rows(vec![update_statement(&after)])).await?;
    if outcome.stored {
        update_index(&app, tenant, &after);
    }
    outcome.published?;
    Ok(response.respond(&headers, || {
        let mut body = Vec::new();
        push_object(&app, &caller, ReferenceOptions::default(), &after, &mut body);
        body
    }))
}

/// DELETE: deletes an object with its subscriptions, links and external ids, in one commit.
pub(crate) async fn delete(
    State(app): AppState,
    caller: Caller,
    PathId(id): PathId,
    uri: Uri,
    headers: HeaderMap,
    extensions: Extensions,
) -> Result<Response, ApiError> {
    ownership::require(&app, &caller, Role::InventoryAdmin, id).await?;
    let mode = parse_processing_options(&headers, &extensions)?;
    let query = query(&uri);
    let options = CascadeOptions { cascade: flag(&query, "cascade"), force: flag(&query, "forceCascade") };
    let tenant = &caller.principal.tenant;
    let id = id.ok_or_else(not_found)?;
    let mut locked = BTreeSet::from([id]);
    for _ in 0..MAX_DELETE_ATTEMPTS {
        let _lock = app.object_locks.lock_all(locked.clone()).await;
        let to_delete = collect_deletions(&app, tenant, id, options).await?;
        // Links only change under the locks of both ends, so the hierarchy is stable once all its objects are locked.
        if to_delete.is_subset(&locked) {
            ownership::require(&app, &caller, Role::InventoryAdmin, to_delete.iter().copied()).await?;
            delete_objects(&app, tenant, mode, id, &to_delete).await?;
            return Ok(StatusCode::NO_CONTENT.into_response());
        }
        locked = to_delete;
    }
    Err(Problem::unavailable("The hierarchy is being changed. Try again in a second.").into())
}

/// How much of the hierarchy a DELETE covers.
#[derive(Clone, Copy)]
struct CascadeOptions {
    /// `cascade`: all descendants, if the object is a device or a group.
    cascade: bool,
    /// `forceCascade`: all descendants.
    force: bool,
}

/// Returns the objects to delete, as Cumulocity selects them: the object itself, plus all descendants if the delete
/// cascades. Otherwise a group takes its subgroups with it, but not its other children.
async fn collect_deletions(
    app: &App,
    tenant: &Tenant,
    id: u64,
    options: CascadeOptions,
) -> Result<BTreeSet<u64>, ApiError> {
    let object = load(app, tenant, Some(id)).await?;
    let limit = app.config.limits.bulk_count;
    let too_many = || {
        ApiError::unprocessable(format!(
            "More than {limit} objects would be deleted; delete some of the descendants first."
        ))
    };
    let mut to_delete = BTreeSet::from([id]);
    if options.force || (options.cascade && (object.is_device() || object.is_group())) {
        to_delete.extend(
            app.inventory.descendant_ids(id, &LinkKind::ALL, limit).map_err(|TraversalLimitExceeded| too_many())?,
        );
    } else if object.is_group() {
        let mut groups = vec![id];
        while let Some(group) = groups.pop() {
            let assets = Relation { side: LinkSide::Children, kind: LinkKind::Assets };
            for (child, _) in app.inventory.related(group, assets, 0, usize::MAX).objects {
                // Skip a child that was deleted in the meantime.
                let child_object = inventory::get(&app.store, tenant.as_str(), child).await?;
                if child_object.is_some_and(|object| object.is_group()) && to_delete.insert(child) {
                    groups.push(child);
                }
            }
            if to_delete.len() > limit {
                return Err(too_many());
            }
        }
    }
    Ok(to_delete)
}

/// Deletes the objects and publishes a notification for each, `root` last.
async fn delete_objects(
    app: &App,
    tenant: &Tenant,
    mode: ProcessingOptions,
    root: u64,
    to_delete: &BTreeSet<u64>,
) -> Result<(), ApiError> {
    let mut messages = Vec::with_capacity(to_delete.len());
    for id in to_delete.iter().copied().filter(|id| *id != root).chain([root]) {
        let object = load(app, tenant, Some(id)).await?;
        messages.push(build_message(tenant, &object, Action::Delete, deletion_body(id)));
    }
    let _subscription_guard = app.subscription_lock.lock().await;
    let outcome =
        submit(app, tenant, mode, messages, Change::deleting_rows(inventory::delete_statements(to_delete))).await?;
    if outcome.stored {
        for id in to_delete {
            app.inventory.remove(*id);
            app.availability.forget(*id);
        }
        deactivate_for_sources(app, tenant, to_delete);
    }
    outcome.published
}

pub(crate) fn not_found() -> ApiError {
    ApiError::not_found("inventory", "Finding device data from database failed")
}

/// The 422 error for an invalid list filter, in Cumulocity's wording.
pub(crate) fn invalid_filter_error(error: &InvalidInput) -> ApiError {
    let message = format!("Find by filter query failed : {error}");
    ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, "inventory/Invalid Data", message)
}

pub(crate) async fn load(app: &App, tenant: &Tenant, id: Option<u64>) -> Result<ManagedObject, ApiError> {
    let id = id.ok_or_else(not_found)?;
    inventory::get(&app.store, tenant.as_str(), id).await?.ok_or_else(not_found)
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

/// Renders the object for notifications.
pub(crate) fn render(object: &ManagedObject, caller: &Caller) -> Bytes {
    let mut body = Vec::new();
    object.render(&caller.base_url, &mut body);
    body.into()
}

fn type_value(object: &ManagedObject) -> Value {
    object.kind.as_deref().map_or(Value::Null, |kind| Value::Text(kind.to_owned()))
}

/// Builds the notification message for an object.
pub(crate) fn build_message(tenant: &Tenant, object: &ManagedObject, action: Action, body: Bytes) -> Arc<Message> {
    Arc::new(Message {
        tenant: tenant.clone(),
        api: Api::ManagedObjects.into(),
        action,
        source: object.id.to_string().as_str().into(),
        kind: object.kind.clone(),
        time: timestamps::format_ms(object.updated_ms).into(),
        body,
    })
}

pub(crate) fn insert_statement(tenant: &Tenant, object: &ManagedObject) -> Statement {
    Statement {
        sql: "INSERT INTO managed_object(id, tenant, type, created, updated, body) VALUES (?, ?, ?, ?, ?, ?)",
        values: vec![
            Value::Int(object.id.cast_signed()),
            Value::Text(tenant.to_string()),
            type_value(object),
            Value::Int(object.created_ms),
            Value::Int(object.updated_ms),
            Value::Blob(object.body.clone()),
        ],
    }
}

pub(crate) fn update_statement(object: &ManagedObject) -> Statement {
    Statement {
        sql: "UPDATE managed_object SET type = ?, updated = ?, body = ? WHERE id = ?",
        values: vec![
            type_value(object),
            Value::Int(object.updated_ms),
            Value::Blob(object.body.clone()),
            Value::Int(object.id.cast_signed()),
        ],
    }
}

/// The outcome of a request that was not rejected entirely.
pub(crate) struct SubmitOutcome {
    /// The change is stored, so the in-memory state must be updated whatever the response is.
    pub(crate) stored: bool,
    /// Whether the messages were published. As in Cumulocity, a full backlog rejects the messages but not the stored
    /// change.
    pub(crate) published: Result<(), ApiError>,
}

/// Stores and publishes changed objects according to `mode`.
pub(crate) async fn submit(
    app: &App,
    tenant: &Tenant,
    mode: ProcessingOptions,
    messages: Vec<Arc<Message>>,
    change: Change,
) -> Result<SubmitOutcome, ApiError> {
    let stored = mode.stores();
    let mut request = PipelineRequest { messages, ..mode.into_request() };
    if stored {
        request.change = change;
    }
    match app.pipeline.submit(tenant, request).await {
        Ok(()) => Ok(SubmitOutcome { stored, published: Ok(()) }),
        Err(error @ WriteError::Rejected(_)) => Ok(SubmitOutcome { stored, published: Err(error.into()) }),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::base::json::JsonLimits;

    #[test]
    fn page_limit_includes_references() {
        let object = inventory::parse(b"{}", "admin", &JsonLimits::default()).unwrap().into_stored(1, 0);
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
