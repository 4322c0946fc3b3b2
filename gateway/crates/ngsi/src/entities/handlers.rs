//! HTTP handlers for `/ngsi-ld/v1/entities`.

use axum::extract::{Request, State};
use axum::response::Response;
use hyper::header::LOCATION;
use hyper::{HeaderMap, StatusCode, Uri};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde_json::json;
use tidegate_base::json::{InvalidInput, write_field};
use tidegate_base::time::timestamps;
use tidegate_server::http::problem::{Problem, ProblemKind as Common};
use tidegate_server::http::request::PathParams;

use super::query_conditions::EntitySelection;
use super::query_parameters::QueryParameters;
use super::representation::{Representation, requested_format};
use super::{EntityChange, StoredEntity, commit_changes, listing};
use crate::context::JsonLdContext;
use crate::entity_model::parse::{EntityFragment, EntityParser, NewInstance, NullPolicy};
use crate::entity_model::render::EntityFormat;
use crate::entity_model::update::{OverwriteMode, UpdateResult, create_entity as new_entity};
use crate::entity_model::{AttributeKind, Entity, RawJson};
use crate::error::{Error, ErrorKind};
use crate::names::{expand_name, is_uri};
use crate::query::types::TypeSelection;
use crate::request::{JsonLdBody, NgsiCaller, context_from_headers};
use crate::visibility::ACCESS_DENIED_MESSAGE;
use crate::{NgsiApp, NgsiAppExtractor};

const PATH: &str = "/ngsi-ld/v1/entities";
/// Characters that would end a path segment, or are not allowed in one.
const PATH_SEGMENT_ESCAPES: &AsciiSet =
    &CONTROLS.add(b' ').add(b'/').add(b'?').add(b'#').add(b'%').add(b'"').add(b'<').add(b'>');
/// Addressed like an attribute in URLs, but stored as a field of the entity.
const SCOPE: &str = "scope";

/// The `Location` header value for a newly created resource.
pub(crate) fn resource_location(path: &str, id: &str) -> String {
    format!("{path}/{}", utf8_percent_encode(id, PATH_SEGMENT_ESCAPES))
}

/// POST: creates an entity.
pub(crate) async fn create(
    State(app): NgsiAppExtractor,
    caller: NgsiCaller,
    request: Request,
) -> Result<Response, Error> {
    let (parts, body) = request.into_parts();
    QueryParameters::parse(&parts.uri, &["local"])?;
    let document = JsonLdBody::read(&app, &caller, &parts.headers, body).await?;
    let entity = new_entity(&parse_fragment(&document, NullPolicy::Reject)?, app.clock.now_ms())?;
    app.tenants.create(&caller.tenant).await?;
    let id = entity.id.clone();
    let _lock = app.entities.lock(&caller.tenant, [&*id]).await;
    if app.entities.get(&caller.tenant, &id).await?.is_some() {
        return Err(Error::new(ErrorKind::AlreadyExists, format!("the entity {id} already exists")));
    }
    commit_changes(&app, &caller.tenant, vec![EntityChange { before: None, after: Some(entity) }]).await?;
    Ok(caller.response((StatusCode::CREATED, [(LOCATION, resource_location(PATH, &id))])))
}

/// GET: lists the entities that match a query.
pub(crate) async fn list(
    State(app): NgsiAppExtractor,
    caller: NgsiCaller,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Error> {
    let context = context_from_headers(&app, &caller, &headers).await?;
    let allowed = [EntitySelection::PARAMETERS, Representation::PARAMETERS, &QueryParameters::PAGING].concat();
    let parameters = QueryParameters::parse(&uri, &allowed)?;
    let representation = Representation::from_request(&parameters, None, &headers, context.clone())?;
    respond_with_page(
        &app,
        &caller,
        EntitySelection::from_parameters(&parameters, &context)?,
        &representation,
        &parameters,
        PATH,
    )
    .await
}

/// Responds with one page of entities, and with paging links to `path`.
pub(super) async fn respond_with_page(
    app: &NgsiApp,
    caller: &NgsiCaller,
    selection: EntitySelection,
    representation: &Representation,
    parameters: &QueryParameters<'_>,
    path: &str,
) -> Result<Response, Error> {
    let page = parameters.page()?;
    caller.existing_tenant(app)?;
    let entity_page =
        listing::find(app, &selection.with_projection(&representation.projection).into_search(caller), page).await?;
    let mut response = representation.list_response(&entity_page.entities);
    parameters.add_paging_headers(path, page, entity_page.total, response.headers_mut());
    Ok(caller.response(response))
}

/// GET: returns one entity.
pub(crate) async fn get(
    State(app): NgsiAppExtractor,
    caller: NgsiCaller,
    PathParams(id): PathParams<String>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Error> {
    let context = context_from_headers(&app, &caller, &headers).await?;
    let parameters = QueryParameters::parse(&uri, &[Representation::PARAMETERS, &["type", "local"]].concat())?;
    let representation = Representation::from_request(&parameters, None, &headers, context.clone())?;
    if !caller.visibility().includes(&app.store, &caller.tenant, &id).await? {
        return Err(Problem::new(Common::Forbidden, ACCESS_DENIED_MESSAGE).into());
    }
    let StoredEntity { entity, .. } = find_or_404(&app, &caller, &id, &parameters, &context).await?;
    if !representation.projection.shows_any_of(&entity) {
        return Err(Error::not_found(format!("{id} has none of the fields that attrs, pick or omit ask for")));
    }
    Ok(caller.response(representation.entity_response(&entity)))
}

/// PUT: replaces an entity.
pub(crate) async fn replace(
    State(app): NgsiAppExtractor,
    caller: NgsiCaller,
    PathParams(id): PathParams<String>,
    request: Request,
) -> Result<Response, Error> {
    handle_entity_write(app, caller, id, request, WriteKind::Replace, |entity, mut fragment, _, now_ms| {
        fragment.id.get_or_insert_with(|| entity.id.clone());
        if fragment.types.is_empty() {
            fragment.types.clone_from(&entity.types);
        }
        *entity = Entity { created_ms: entity.created_ms, ..new_entity(&fragment, now_ms)? };
        Ok(UpdateResult::default())
    })
    .await
}

/// PATCH: merges the body into an entity recursively.
pub(crate) async fn merge(
    State(app): NgsiAppExtractor,
    caller: NgsiCaller,
    PathParams(id): PathParams<String>,
    request: Request,
) -> Result<Response, Error> {
    handle_entity_write(app, caller, id, request, WriteKind::Merge, |entity, mut fragment, parameters, now_ms| {
        apply_merge_parameters(entity, &mut fragment, parameters)?;
        Ok(entity.apply_fragment(&fragment, OverwriteMode::Merge, now_ms)?)
    })
    .await
}

/// POST `attrs`: appends attributes.
pub(crate) async fn append(
    State(app): NgsiAppExtractor,
    caller: NgsiCaller,
    PathParams(id): PathParams<String>,
    request: Request,
) -> Result<Response, Error> {
    handle_entity_write(app, caller, id, request, WriteKind::Append, |entity, fragment, parameters, now_ms| {
        Ok(entity.apply_fragment(&fragment, overwrite_mode(parameters), now_ms)?)
    })
    .await
}

/// PATCH `attrs`: replaces each given attribute as a whole.
pub(crate) async fn update(
    State(app): NgsiAppExtractor,
    caller: NgsiCaller,
    PathParams(id): PathParams<String>,
    request: Request,
) -> Result<Response, Error> {
    handle_entity_write(app, caller, id, request, WriteKind::Update, |entity, fragment, parameters, now_ms| {
        let lacks_scope = fragment.scopes.is_some() && entity.scopes.is_empty();
        let scopes = fragment.scopes.clone().filter(|_| !lacks_scope);
        let mut outcome =
            entity.apply_fragment(&EntityFragment { scopes, ..fragment }, overwrite_mode(parameters), now_ms)?;
        if lacks_scope {
            outcome.not_updated.push((SCOPE.into(), "the entity has no scope to replace"));
        }
        Ok(outcome)
    })
    .await
}

/// How to treat attributes that the entity already has.
pub(super) fn overwrite_mode(parameters: &QueryParameters<'_>) -> OverwriteMode {
    if parameters.has_option("noOverwrite") { OverwriteMode::Keep } else { OverwriteMode::Replace }
}

/// The kinds of request that change an entity.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WriteKind {
    Replace,
    Merge,
    Append,
    Update,
}

impl WriteKind {
    fn null_policy(self) -> NullPolicy {
        match self {
            Self::Replace | Self::Append => NullPolicy::Reject,
            Self::Merge => NullPolicy::Anywhere,
            Self::Update => NullPolicy::WholeAttributes,
        }
    }
}

/// Parses the parameters of a write. The format is validated but not used, since it is detected from the body.
fn write_parameters<'u>(uri: &'u Uri, names: &[&str], options: &[&str]) -> Result<QueryParameters<'u>, Error> {
    let parameters = QueryParameters::parse(uri, &[&["type", "local", "options", "format"], names].concat())?;
    parameters.check_options(&[&EntityFormat::NAMES, options].concat())?;
    requested_format(&parameters)?;
    Ok(parameters)
}

/// Parses the body as an entity fragment and applies `change` to the entity.
async fn handle_entity_write(
    app: std::sync::Arc<NgsiApp>,
    caller: NgsiCaller,
    id: String,
    request: Request,
    kind: WriteKind,
    change: impl FnOnce(&mut Entity, EntityFragment, &QueryParameters<'_>, i64) -> Result<UpdateResult, Error>,
) -> Result<Response, Error> {
    let (parts, body) = request.into_parts();
    let parameters = match kind {
        WriteKind::Replace => write_parameters(&parts.uri, &[], &[])?,
        WriteKind::Merge => write_parameters(&parts.uri, &["observedAt", "lang"], &[])?,
        WriteKind::Append | WriteKind::Update => write_parameters(&parts.uri, &[], &["noOverwrite"])?,
    };
    let document = JsonLdBody::read(&app, &caller, &parts.headers, body).await?;
    let fragment = parse_fragment(&document, kind.null_policy())?;
    if fragment.id.as_deref().is_some_and(|new_id| new_id != id) {
        return Err(Error::bad_request("id: cannot be changed"));
    }
    let change = |entity: &mut Entity, now_ms| change(entity, fragment, &parameters, now_ms);
    let outcome = modify_entity(&app, &caller, &id, &parameters, &document.context, change).await?;
    if outcome.not_updated.is_empty() {
        return Ok(caller.response(StatusCode::NO_CONTENT));
    }
    // Use expanded names, since the response has no context.
    let not_updated = outcome.not_updated.iter().map(|(name, reason)| json!({"attributeName": name, "reason": reason}));
    let body = json!({"updated": outcome.updated, "notUpdated": not_updated.collect::<Vec<_>>()});
    Ok(caller.response((StatusCode::MULTI_STATUS, tidegate_server::http::json_response::ok(&body))))
}

/// PATCH `attrs/{name}`: updates the given fields of an attribute and keeps the others.
pub(crate) async fn patch_attribute(
    State(app): NgsiAppExtractor,
    caller: NgsiCaller,
    PathParams((id, name)): PathParams<(String, String)>,
    request: Request,
) -> Result<Response, Error> {
    handle_attribute_write(app, caller, id, name, request, true, |entity, name, new, now_ms| {
        Ok(entity.patch_instance(name, new, now_ms)?)
    })
    .await
}

/// PUT `attrs/{name}`: replaces one instance of an attribute.
pub(crate) async fn replace_attribute(
    State(app): NgsiAppExtractor,
    caller: NgsiCaller,
    PathParams((id, name)): PathParams<(String, String)>,
    request: Request,
) -> Result<Response, Error> {
    handle_attribute_write(app, caller, id, name, request, false, |entity, name, new, now_ms| {
        let attribute = entity.attributes.iter_mut().find(|attribute| &*attribute.name == name);
        let old = attribute
            .and_then(|attribute| attribute.instances.iter_mut().find(|instance| instance.dataset == new.dataset));
        let Some(old) = old else { return Ok(false) };
        let new = new.create(name, now_ms)?;
        *old = crate::entity_model::AttributeInstance { created_ms: old.created_ms, ..new };
        Ok(true)
    })
    .await
}

async fn handle_attribute_write(
    app: std::sync::Arc<NgsiApp>,
    caller: NgsiCaller,
    id: String,
    name: String,
    request: Request,
    is_partial: bool,
    change: impl FnOnce(&mut Entity, &str, &NewInstance, i64) -> Result<bool, Error>,
) -> Result<Response, Error> {
    let (parts, body) = request.into_parts();
    let parameters = write_parameters(&parts.uri, &[], &[])?;
    let document = JsonLdBody::read(&app, &caller, &parts.headers, body).await?;
    let attribute = expand_attribute_name(&document.context, &name)?;
    let mut raw = Vec::new();
    for field in document.fields()?.iter().filter(|field| field.name != "@context") {
        write_field(&field.name, field.raw, &mut raw);
    }
    let raw = format!("{{{}}}", String::from_utf8_lossy(&raw));
    let nulls = if is_partial { NullPolicy::WholeAttributes } else { NullPolicy::Reject };
    let parser = EntityParser::new(&document.context, &document.limits, nulls);
    let new = parser.parse_instance(&name, &raw, is_partial)?;
    let change = |entity: &mut Entity, now_ms| {
        if change(entity, &attribute, &new, now_ms)? { Ok(()) } else { Err(attribute_not_found(&id, &name)) }
    };
    modify_entity(&app, &caller, &id, &parameters, &document.context, change).await?;
    Ok(caller.response(StatusCode::NO_CONTENT))
}

/// DELETE `attrs/{name}`: deletes one instance of an attribute, or all of them.
pub(crate) async fn delete_attribute(
    State(app): NgsiAppExtractor,
    caller: NgsiCaller,
    PathParams((id, name)): PathParams<(String, String)>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Error> {
    let context = context_from_headers(&app, &caller, &headers).await?;
    let parameters = QueryParameters::parse(&uri, &["type", "local", "datasetId", "deleteAll"])?;
    let dataset = parameters.get("datasetId").filter(|dataset| *dataset != "@none");
    if dataset.is_some_and(|dataset| !is_uri(dataset)) {
        return Err(Error::bad_request("datasetId: must be a URI"));
    }
    let delete_all = parameters.flag("deleteAll")?;
    let change = |entity: &mut Entity, _| {
        let is_deleted = if name == SCOPE {
            !std::mem::take(&mut entity.scopes).is_empty()
        } else {
            entity.delete_attribute(&expand_attribute_name(&context, &name)?, dataset, delete_all)
        };
        if is_deleted { Ok(()) } else { Err(attribute_not_found(&id, &name)) }
    };
    modify_entity(&app, &caller, &id, &parameters, &context, change).await?;
    Ok(caller.response(StatusCode::NO_CONTENT))
}

/// DELETE: deletes one entity.
pub(crate) async fn delete(
    State(app): NgsiAppExtractor,
    caller: NgsiCaller,
    PathParams(id): PathParams<String>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Error> {
    let context = context_from_headers(&app, &caller, &headers).await?;
    let parameters = QueryParameters::parse(&uri, &["type", "local"])?;
    let _lock = app.entities.lock(&caller.tenant, [&*id]).await;
    let before = find_or_404(&app, &caller, &id, &parameters, &context).await?;
    commit_changes(&app, &caller.tenant, vec![EntityChange { before: Some(before), after: None }]).await?;
    Ok(caller.response(StatusCode::NO_CONTENT))
}

/// Locks an existing entity, applies `change`, and commits the result if it differs.
async fn modify_entity<T>(
    app: &NgsiApp,
    caller: &NgsiCaller,
    id: &str,
    parameters: &QueryParameters<'_>,
    context: &JsonLdContext,
    change: impl FnOnce(&mut Entity, i64) -> Result<T, Error>,
) -> Result<T, Error> {
    let _lock = app.entities.lock(&caller.tenant, [id]).await;
    let before = find_or_404(app, caller, id, parameters, context).await?;
    let now_ms = app.clock.now_ms();
    let mut entity = Entity::clone(&before.entity);
    let outcome = change(&mut entity, now_ms)?;
    if entity != *before.entity {
        entity.modified_ms = now_ms;
        commit_changes(app, &caller.tenant, vec![EntityChange { before: Some(before), after: Some(entity) }]).await?;
    }
    Ok(outcome)
}

/// Loads an entity. If the parameter `type` is given, an entity that does not match it counts as not found.
async fn find_or_404(
    app: &NgsiApp,
    caller: &NgsiCaller,
    id: &str,
    parameters: &QueryParameters<'_>,
    context: &JsonLdContext,
) -> Result<StoredEntity, Error> {
    if !is_uri(id) {
        return Err(Error::bad_request(format!("id: '{id}' is not a URI")));
    }
    let types = parameters.get("type").map(|types| TypeSelection::parse(types, context)).transpose()?;
    let stored = app.entities.get(caller.existing_tenant(app)?, id).await?;
    let stored = stored.filter(|stored| types.is_none_or(|types| types.matches(&stored.entity.types)));
    stored.ok_or_else(|| Error::not_found(format!("there is no entity {id}")))
}

fn parse_fragment(document: &JsonLdBody, nulls: NullPolicy) -> Result<EntityFragment, Error> {
    let parser = EntityParser::new(&document.context, &document.limits, nulls);
    Ok(parser.parse_fragment(&document.fields()?)?)
}

fn expand_attribute_name(context: &JsonLdContext, name: &str) -> Result<String, Error> {
    if name == SCOPE {
        return Err(InvalidInput::new(SCOPE, "is not an attribute; change it through the entity").into());
    }
    Ok(expand_name(context, name, "attribute")?.into_owned())
}

fn attribute_not_found(id: &str, name: &str) -> Error {
    Error::not_found(format!("{id} has no such instance of the attribute {name}"))
}

/// Applies the parameters `observedAt` and `lang` of a merge to the attributes of the fragment.
fn apply_merge_parameters(
    entity: &Entity,
    fragment: &mut EntityFragment,
    parameters: &QueryParameters<'_>,
) -> Result<(), Error> {
    if parameters.get("observedAt").is_some_and(|text| !text.ends_with('Z') || timestamps::parse(text).is_err()) {
        return Err(Error::bad_request("observedAt: must be a time in UTC, such as 2026-01-31T12:00:00Z"));
    }
    for attribute in &mut fragment.attributes {
        let Some(old) = entity.attribute(&attribute.name) else { continue };
        for instance in &mut attribute.instances {
            let Some(old) = old.instance(instance.dataset.as_deref()) else { continue };
            let needs_timestamp =
                old.detail("observedAt").is_some() && instance.details.iter().all(|(name, _)| &**name != "observedAt");
            if let Some(time) = parameters.get("observedAt").filter(|_| needs_timestamp) {
                instance.details.push(("observedAt".into(), Some(RawJson::text(time))));
            }
            let text = instance
                .value
                .as_ref()
                .filter(|value| value.as_str().starts_with('"') && old.kind == AttributeKind::LanguageProperty);
            if let Some((language, text)) = parameters.get("lang").zip(text) {
                instance.value = Some(RawJson::from(&json!({language: text.to_value()})));
                instance.kind = Some(AttributeKind::LanguageProperty);
            }
        }
    }
    Ok(())
}
