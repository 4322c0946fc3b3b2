//! HTTP handlers for `/ngsi-ld/v1/entities`.

use axum::extract::{Request, State};
use axum::response::Response;
use hyper::header::LOCATION;
use hyper::{HeaderMap, StatusCode, Uri};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde_json::json;

use super::parameters::Parameters;
use super::representation::{Representation, format};
use super::selection::Selection;
use super::{Changed, Stored, listing, store};
use crate::base::json::{InvalidInput, push_field};
use crate::base::timestamps;
use crate::http::problem::{Problem, ProblemKind as Common};
use crate::http::request::PathParams;
use crate::ngsi::context::Context;
use crate::ngsi::entity::changing::{Existing, Outcome, create as new_entity};
use crate::ngsi::entity::reading::{Fragment, NewInstance, Nulls, Reader};
use crate::ngsi::entity::rendering::Format;
use crate::ngsi::entity::{Entity, Json, Kind};
use crate::ngsi::error::{Error, Kind as ErrorKind};
use crate::ngsi::names::{expanded, is_uri};
use crate::ngsi::query::types::TypeSelection;
use crate::ngsi::request::{Asker, Document, ReadAccess, WriteAccess, context};
use crate::ngsi::visibility::HIDDEN;
use crate::ngsi::{App, AppState};

const PATH: &str = "/ngsi-ld/v1/entities";
/// Characters that would end a path segment, or are not allowed in one.
const SEGMENT: &AsciiSet = &CONTROLS.add(b' ').add(b'/').add(b'?').add(b'#').add(b'%').add(b'"').add(b'<').add(b'>');
/// Addressed like an attribute in URLs, but stored as a field of the entity.
const SCOPE: &str = "scope";

/// The `Location` header value for a newly created resource.
pub(crate) fn location(path: &str, id: &str) -> String {
    format!("{path}/{}", utf8_percent_encode(id, SEGMENT))
}

/// POST: creates an entity.
pub(crate) async fn create(
    State(app): AppState,
    WriteAccess(asker): WriteAccess,
    request: Request,
) -> Result<Response, Error> {
    let (parts, body) = request.into_parts();
    Parameters::of(&parts.uri, &["local"])?;
    let document = Document::read(&app, &asker, &parts.headers, body).await?;
    let entity = new_entity(&fragment(&document, Nulls::Refused)?, app.clock.now_ms())?;
    app.tenants.create(&asker.tenant).await?;
    let id = entity.id.clone();
    let _held = app.entities.lock(&asker.tenant, [&*id]).await;
    if app.entities.get(&asker.tenant, &id).await?.is_some() {
        return Err(Error::new(ErrorKind::AlreadyExists, format!("the entity {id} already exists")));
    }
    store(&app, &asker.tenant, vec![Changed { before: None, after: Some(entity) }]).await?;
    Ok(asker.answer((StatusCode::CREATED, [(LOCATION, location(PATH, &id))])))
}

/// GET: lists the entities that match a query.
pub(crate) async fn list(
    State(app): AppState,
    ReadAccess(asker): ReadAccess,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Error> {
    let context = context(&app, &asker, &headers).await?;
    let known = [Selection::PARAMETERS, Representation::PARAMETERS, &Parameters::PAGING].concat();
    let parameters = Parameters::of(&uri, &known)?;
    let representation = Representation::of(&parameters, None, &headers, context.clone())?;
    respond(&app, &asker, Selection::of(&parameters, &context)?, &representation, &parameters, PATH).await
}

/// Responds with one page of entities, and with paging links to `path`.
pub(super) async fn respond(
    app: &App,
    asker: &Asker,
    selection: Selection,
    representation: &Representation,
    parameters: &Parameters<'_>,
    path: &str,
) -> Result<Response, Error> {
    let page = parameters.page()?;
    asker.existing(app)?;
    let found = listing::find(app, &selection.showing(&representation.members).search(asker), page).await?;
    let mut response = representation.list(&found.entities);
    parameters.add_paging_headers(path, page, found.total, response.headers_mut());
    Ok(asker.answer(response))
}

/// GET: returns one entity.
pub(crate) async fn get(
    State(app): AppState,
    ReadAccess(asker): ReadAccess,
    PathParams(id): PathParams<String>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Error> {
    let context = context(&app, &asker, &headers).await?;
    let parameters = Parameters::of(&uri, &[Representation::PARAMETERS, &["type", "local"]].concat())?;
    let representation = Representation::of(&parameters, None, &headers, context.clone())?;
    if !asker.visibility().includes(&app.store, &asker.tenant, &id).await? {
        return Err(Problem::new(Common::Forbidden, HIDDEN).into());
    }
    let Stored { entity, .. } = existing(&app, &asker, &id, &parameters, &context).await?;
    if !representation.members.show_any_of(&entity) {
        return Err(Error::not_found(format!("{id} has none of the fields that attrs, pick or omit ask for")));
    }
    Ok(asker.answer(representation.one(&entity)))
}

/// PUT: replaces an entity.
pub(crate) async fn replace(
    State(app): AppState,
    WriteAccess(asker): WriteAccess,
    PathParams(id): PathParams<String>,
    request: Request,
) -> Result<Response, Error> {
    changed(app, asker, id, request, Write::Replace, |entity, mut new, _, now_ms| {
        new.id.get_or_insert_with(|| entity.id.clone());
        if new.types.is_empty() {
            new.types.clone_from(&entity.types);
        }
        *entity = Entity { created_ms: entity.created_ms, ..new_entity(&new, now_ms)? };
        Ok(Outcome::default())
    })
    .await
}

/// PATCH: merges the body into an entity recursively.
pub(crate) async fn merge(
    State(app): AppState,
    WriteAccess(asker): WriteAccess,
    PathParams(id): PathParams<String>,
    request: Request,
) -> Result<Response, Error> {
    changed(app, asker, id, request, Write::Merge, |entity, mut new, parameters, now_ms| {
        complete(entity, &mut new, parameters)?;
        Ok(entity.add(&new, Existing::Merged, now_ms)?)
    })
    .await
}

/// POST `attrs`: appends attributes.
pub(crate) async fn append(
    State(app): AppState,
    WriteAccess(asker): WriteAccess,
    PathParams(id): PathParams<String>,
    request: Request,
) -> Result<Response, Error> {
    changed(app, asker, id, request, Write::Append, |entity, new, parameters, now_ms| {
        Ok(entity.add(&new, existing_attributes(parameters), now_ms)?)
    })
    .await
}

/// PATCH `attrs`: replaces each given attribute as a whole.
pub(crate) async fn update(
    State(app): AppState,
    WriteAccess(asker): WriteAccess,
    PathParams(id): PathParams<String>,
    request: Request,
) -> Result<Response, Error> {
    changed(app, asker, id, request, Write::Update, |entity, new, parameters, now_ms| {
        let has_none = new.scopes.is_some() && entity.scopes.is_empty();
        let scopes = new.scopes.clone().filter(|_| !has_none);
        let mut outcome = entity.add(&Fragment { scopes, ..new }, existing_attributes(parameters), now_ms)?;
        if has_none {
            outcome.not_updated.push((SCOPE.into(), "the entity has no scope to replace"));
        }
        Ok(outcome)
    })
    .await
}

/// How to treat attributes that the entity already has.
pub(super) fn existing_attributes(parameters: &Parameters<'_>) -> Existing {
    if parameters.has_option("noOverwrite") { Existing::Kept } else { Existing::Replaced }
}

/// The kinds of request that change an entity.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Write {
    Replace,
    Merge,
    Append,
    Update,
}

impl Write {
    fn nulls(self) -> Nulls {
        match self {
            Self::Replace | Self::Append => Nulls::Refused,
            Self::Merge => Nulls::Anywhere,
            Self::Update => Nulls::Attributes,
        }
    }
}

/// Parses the parameters of a write. The format is validated but not used, since it is detected from the body.
fn write_parameters<'u>(uri: &'u Uri, names: &[&str], options: &[&str]) -> Result<Parameters<'u>, Error> {
    let parameters = Parameters::of(uri, &[&["type", "local", "options", "format"], names].concat())?;
    parameters.check_options(&[&Format::NAMES, options].concat())?;
    format(&parameters)?;
    Ok(parameters)
}

/// Parses the body as an entity fragment and applies `change` to the entity.
async fn changed(
    app: std::sync::Arc<App>,
    asker: Asker,
    id: String,
    request: Request,
    write: Write,
    change: impl FnOnce(&mut Entity, Fragment, &Parameters<'_>, i64) -> Result<Outcome, Error>,
) -> Result<Response, Error> {
    let (parts, body) = request.into_parts();
    let parameters = match write {
        Write::Replace => write_parameters(&parts.uri, &[], &[])?,
        Write::Merge => write_parameters(&parts.uri, &["observedAt", "lang"], &[])?,
        Write::Append | Write::Update => write_parameters(&parts.uri, &[], &["noOverwrite"])?,
    };
    let document = Document::read(&app, &asker, &parts.headers, body).await?;
    let new = fragment(&document, write.nulls())?;
    if new.id.as_deref().is_some_and(|new| new != id) {
        return Err(Error::bad("id: cannot be changed"));
    }
    let change = |entity: &mut Entity, now_ms| change(entity, new, &parameters, now_ms);
    let outcome = with_entity(&app, &asker, &id, &parameters, &document.context, change).await?;
    if outcome.not_updated.is_empty() {
        return Ok(asker.answer(StatusCode::NO_CONTENT));
    }
    // Use expanded names, since the response has no context.
    let not_updated = outcome.not_updated.iter().map(|(name, reason)| json!({"attributeName": name, "reason": reason}));
    let body = json!({"updated": outcome.updated, "notUpdated": not_updated.collect::<Vec<_>>()});
    Ok(asker.answer((StatusCode::MULTI_STATUS, crate::http::json_response::ok(&body))))
}

/// PATCH `attrs/{name}`: updates the given fields of an attribute and keeps the others.
pub(crate) async fn change_attribute(
    State(app): AppState,
    WriteAccess(asker): WriteAccess,
    PathParams((id, name)): PathParams<(String, String)>,
    request: Request,
) -> Result<Response, Error> {
    attribute(app, asker, id, name, request, true, |entity, name, new, now_ms| Ok(entity.change(name, new, now_ms)?))
        .await
}

/// PUT `attrs/{name}`: replaces one instance of an attribute.
pub(crate) async fn replace_attribute(
    State(app): AppState,
    WriteAccess(asker): WriteAccess,
    PathParams((id, name)): PathParams<(String, String)>,
    request: Request,
) -> Result<Response, Error> {
    attribute(app, asker, id, name, request, false, |entity, name, new, now_ms| {
        let attribute = entity.attributes.iter_mut().find(|attribute| &*attribute.name == name);
        let old = attribute
            .and_then(|attribute| attribute.instances.iter_mut().find(|instance| instance.dataset == new.dataset));
        let Some(old) = old else { return Ok(false) };
        let new = new.create(name, now_ms)?;
        *old = crate::ngsi::entity::Instance { created_ms: old.created_ms, ..new };
        Ok(true)
    })
    .await
}

async fn attribute(
    app: std::sync::Arc<App>,
    asker: Asker,
    id: String,
    name: String,
    request: Request,
    is_partial: bool,
    change: impl FnOnce(&mut Entity, &str, &NewInstance, i64) -> Result<bool, Error>,
) -> Result<Response, Error> {
    let (parts, body) = request.into_parts();
    let parameters = write_parameters(&parts.uri, &[], &[])?;
    let document = Document::read(&app, &asker, &parts.headers, body).await?;
    let attribute = attribute_name(&document.context, &name)?;
    let mut raw = Vec::new();
    for member in document.members()?.iter().filter(|member| member.name != "@context") {
        push_field(&member.name, member.raw, &mut raw);
    }
    let raw = format!("{{{}}}", String::from_utf8_lossy(&raw));
    let nulls = if is_partial { Nulls::Attributes } else { Nulls::Refused };
    let reader = Reader::new(&document.context, &document.limits, nulls);
    let new = reader.instance(&name, &raw, is_partial)?;
    let change = |entity: &mut Entity, now_ms| {
        if change(entity, &attribute, &new, now_ms)? { Ok(()) } else { Err(no_attribute(&id, &name)) }
    };
    with_entity(&app, &asker, &id, &parameters, &document.context, change).await?;
    Ok(asker.answer(StatusCode::NO_CONTENT))
}

/// DELETE `attrs/{name}`: deletes one instance of an attribute, or all of them.
pub(crate) async fn delete_attribute(
    State(app): AppState,
    WriteAccess(asker): WriteAccess,
    PathParams((id, name)): PathParams<(String, String)>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Error> {
    let context = context(&app, &asker, &headers).await?;
    let parameters = Parameters::of(&uri, &["type", "local", "datasetId", "deleteAll"])?;
    let dataset = parameters.get("datasetId").filter(|dataset| *dataset != "@none");
    if dataset.is_some_and(|dataset| !is_uri(dataset)) {
        return Err(Error::bad("datasetId: must be a URI"));
    }
    let all = parameters.flag("deleteAll")?;
    let change = |entity: &mut Entity, _| {
        let is_done = if name == SCOPE {
            !std::mem::take(&mut entity.scopes).is_empty()
        } else {
            entity.delete(&attribute_name(&context, &name)?, dataset, all)
        };
        if is_done { Ok(()) } else { Err(no_attribute(&id, &name)) }
    };
    with_entity(&app, &asker, &id, &parameters, &context, change).await?;
    Ok(asker.answer(StatusCode::NO_CONTENT))
}

/// DELETE: deletes one entity.
pub(crate) async fn delete(
    State(app): AppState,
    WriteAccess(asker): WriteAccess,
    PathParams(id): PathParams<String>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Error> {
    let context = context(&app, &asker, &headers).await?;
    let parameters = Parameters::of(&uri, &["type", "local"])?;
    let _held = app.entities.lock(&asker.tenant, [&*id]).await;
    let before = existing(&app, &asker, &id, &parameters, &context).await?;
    store(&app, &asker.tenant, vec![Changed { before: Some(before), after: None }]).await?;
    Ok(asker.answer(StatusCode::NO_CONTENT))
}

/// Locks an existing entity, applies `change`, and commits the result if it differs.
async fn with_entity<T>(
    app: &App,
    asker: &Asker,
    id: &str,
    parameters: &Parameters<'_>,
    context: &Context,
    change: impl FnOnce(&mut Entity, i64) -> Result<T, Error>,
) -> Result<T, Error> {
    let _held = app.entities.lock(&asker.tenant, [id]).await;
    let before = existing(app, asker, id, parameters, context).await?;
    let now_ms = app.clock.now_ms();
    let mut entity = Entity::clone(&before.entity);
    let outcome = change(&mut entity, now_ms)?;
    if entity != *before.entity {
        entity.modified_ms = now_ms;
        store(app, &asker.tenant, vec![Changed { before: Some(before), after: Some(entity) }]).await?;
    }
    Ok(outcome)
}

/// Loads an entity. If the parameter `type` is given, an entity that does not match it counts as not found.
async fn existing(
    app: &App,
    asker: &Asker,
    id: &str,
    parameters: &Parameters<'_>,
    context: &Context,
) -> Result<Stored, Error> {
    if !is_uri(id) {
        return Err(Error::bad(format!("id: '{id}' is not a URI")));
    }
    let types = parameters.get("type").map(|types| TypeSelection::parse(types, context)).transpose()?;
    let stored = app.entities.get(asker.existing(app)?, id).await?;
    let stored = stored.filter(|stored| types.is_none_or(|types| types.selects(&stored.entity.types)));
    stored.ok_or_else(|| Error::not_found(format!("there is no entity {id}")))
}

fn fragment(document: &Document, nulls: Nulls) -> Result<Fragment, Error> {
    let reader = Reader::new(&document.context, &document.limits, nulls);
    Ok(reader.fragment(&document.members()?)?)
}

fn attribute_name(context: &Context, name: &str) -> Result<String, Error> {
    if name == SCOPE {
        return Err(InvalidInput::new(SCOPE, "is not an attribute; change it through the entity").into());
    }
    Ok(expanded(context, name, "attribute")?.into_owned())
}

fn no_attribute(id: &str, name: &str) -> Error {
    Error::not_found(format!("{id} has no such instance of the attribute {name}"))
}

/// Applies the parameters `observedAt` and `lang` of a merge to the attributes of the fragment.
fn complete(entity: &Entity, new: &mut Fragment, parameters: &Parameters<'_>) -> Result<(), Error> {
    if parameters.get("observedAt").is_some_and(|text| !text.ends_with('Z') || timestamps::parse(text).is_err()) {
        return Err(Error::bad("observedAt: must be a time in UTC, such as 2026-01-31T12:00:00Z"));
    }
    for attribute in &mut new.attributes {
        let Some(old) = entity.attribute(&attribute.name) else { continue };
        for instance in &mut attribute.instances {
            let Some(old) = old.instance(instance.dataset.as_deref()) else { continue };
            let is_timed =
                old.detail("observedAt").is_some() && instance.details.iter().all(|(name, _)| &**name != "observedAt");
            if let Some(time) = parameters.get("observedAt").filter(|_| is_timed) {
                instance.details.push(("observedAt".into(), Some(Json::text(time))));
            }
            let text = instance
                .value
                .as_ref()
                .filter(|value| value.as_str().starts_with('"') && old.kind == Kind::LanguageProperty);
            if let Some((language, text)) = parameters.get("lang").zip(text) {
                instance.value = Some(Json::from(&json!({language: text.value()})));
                instance.kind = Some(Kind::LanguageProperty);
            }
        }
    }
    Ok(())
}
