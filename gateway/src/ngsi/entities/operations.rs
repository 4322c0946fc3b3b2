//! HTTP handlers for `/ngsi-ld/v1/entityOperations`: batch operations on entities, and queries by POST.

use std::collections::HashSet;

use axum::extract::{Request, State};
use axum::response::Response;
use hyper::StatusCode;
use serde_json::{Value, json};

use super::parameters::Parameters;
use super::query_body::QueryBody;
use super::representation::Representation;
use super::requests::{existing_attributes, respond};
use super::selection::Selection;
use super::{Changed, Stored, store};
use crate::base::json::{InvalidInput, JsonFields, JsonLimits, for_each_element, string};
use crate::base::message::Tenant;
use crate::http::json_response::ok;
use crate::http::request::{PathParams, json_limits};
use crate::ngsi::entity::Entity;
use crate::ngsi::entity::changing::{Existing, create};
use crate::ngsi::entity::reading::{Fragment, Nulls, Reader, id};
use crate::ngsi::error::{Error, Kind};
use crate::ngsi::request::{Asker, Document, ReadAccess, WriteAccess, read, written};
use crate::ngsi::{App, AppState};

/// The operation applied to each entity of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Create,
    /// Existing entities are replaced if this is `None`, and otherwise updated in the given mode.
    Upsert(Option<Existing>),
    Update(Existing),
    Merge,
    Delete,
}

/// One element of the request body.
struct Item {
    id: Box<str>,
    /// `None` for a deletion.
    new: Option<Fragment>,
}

/// The per-entity results of a batch.
#[derive(Default)]
struct Outcome {
    done: Vec<Box<str>>,
    created: Vec<Box<str>>,
    errors: Vec<Value>,
}

/// POST: creates, upserts, updates, merges or deletes entities.
pub(crate) async fn operate(
    State(app): AppState,
    WriteAccess(asker): WriteAccess,
    PathParams(name): PathParams<String>,
    request: Request,
) -> Result<Response, Error> {
    let (parts, body) = request.into_parts();
    let (text, is_linked_data) = read(&app, &parts.headers, body).await?;
    let parameters = Parameters::of(&parts.uri, &["options", "local"])?;
    let existing = existing_attributes(&parameters);
    let updates = parameters.has_option("update") || existing == Existing::Kept;
    let (operation, options): (_, &[&str]) = match &*name {
        "create" => (Operation::Create, &[]),
        "upsert" if updates => (Operation::Upsert(Some(existing)), &["update", "noOverwrite"]),
        "upsert" => (Operation::Upsert(None), &["replace"]),
        "update" => (Operation::Update(existing), &["update", "noOverwrite"]),
        "merge" => (Operation::Merge, &[]),
        "delete" => (Operation::Delete, &[]),
        _ => return Err(Error::not_found(format!("there is no operation '{name}'"))),
    };
    parameters.check_options(options)?;
    if is_linked_data {
        // Each element has its own context, so a `Link` header is not allowed.
        written(&parts.headers, Some("null"), true)?;
    }
    let mut outcome = Outcome::default();
    let items = items(&app, &asker, &parts.headers, &text, is_linked_data, operation, &mut outcome).await?;
    if items.is_empty() {
        return Ok(asker.answer(outcome.answer(operation)));
    }
    if matches!(operation, Operation::Create | Operation::Upsert(_)) {
        app.tenants.create(&asker.tenant).await?;
    }
    let tenant = asker.existing(&app)?;
    let _held = app.entities.lock(tenant, items.iter().map(|item| &*item.id)).await;
    let mut rest = items.into_iter().peekable();
    while rest.peek().is_some() {
        // An entity that occurs twice causes two notifications, so split the batch at each repeated id.
        let (mut seen, mut part) = (HashSet::new(), Vec::new());
        while let Some(item) = rest.next_if(|item| !seen.contains(&item.id)) {
            seen.insert(item.id.clone());
            part.push(item);
        }
        carry_out(&app, tenant, operation, part, &mut outcome).await?;
    }
    Ok(asker.answer(outcome.answer(operation)))
}

impl Outcome {
    fn refuse(&mut self, id: &str, error: &Error) {
        self.errors.push(json!({"entityId": id, "error": error.details()}));
    }

    fn answer(self, operation: Operation) -> Response {
        use axum::response::IntoResponse as _;
        if !self.errors.is_empty() {
            let body = json!({"success": self.done, "errors": self.errors});
            return (StatusCode::MULTI_STATUS, ok(&body)).into_response();
        }
        match operation {
            Operation::Create | Operation::Upsert(_) if !self.created.is_empty() => {
                (StatusCode::CREATED, ok(&json!(self.created))).into_response()
            }
            _ => StatusCode::NO_CONTENT.into_response(),
        }
    }
}

/// Parses the elements of a body, each of which may have its own context. Invalid ones are recorded in `outcome`.
async fn items(
    app: &App,
    asker: &Asker,
    headers: &hyper::HeaderMap,
    text: &[u8],
    is_linked_data: bool,
    operation: Operation,
    outcome: &mut Outcome,
) -> Result<Vec<Item>, Error> {
    let limits = json_limits(&app.config);
    let whole = [b"{\"\":", text, b"}"].concat();
    let whole = JsonFields::parse(&whole, &JsonLimits { depth: limits.depth + 2, ..limits })?;
    let mut elements = Vec::new();
    for_each_element(whole.get("").unwrap_or_default(), |raw| {
        elements.push(raw);
        Ok(())
    })?;
    if elements.is_empty() || elements.len() > limits.elements {
        return Err(Error::bad(format!("the body must be an array of 1 to {} elements", limits.elements)));
    }
    let mut items = Vec::with_capacity(elements.len());
    for (at, raw) in elements.into_iter().enumerate() {
        let place = |invalid: InvalidInput| Error::from(invalid.within(&format!("[{at}]")));
        if operation == Operation::Delete {
            match id(raw) {
                Ok(id) => items.push(Item { id, new: None }),
                Err(error) => outcome.refuse(raw.trim_matches('"'), &error.into()),
            }
            continue;
        }
        let members = JsonFields::from_validated(raw, &limits).map_err(place)?;
        let named = members.get("id").or_else(|| members.get("@id")).and_then(|raw| string(raw, "id").ok());
        let named = named.as_deref().unwrap_or_default();
        let context = match written(headers, members.get("@context"), is_linked_data) {
            Ok(written) => app.contexts.context(&asker.tenant, &written).await,
            Err(error) => Err(error),
        };
        let context = match context {
            Ok(context) => context,
            Err(error) => {
                outcome.refuse(named, &error);
                continue;
            }
        };
        let nulls = match operation {
            Operation::Merge => Nulls::Anywhere,
            Operation::Update(_) => Nulls::Attributes,
            _ => Nulls::Refused,
        };
        let reader = Reader::new(&context, &limits, nulls);
        match reader.fragment(&members) {
            Ok(new) => match new.id.clone() {
                Some(id) => items.push(Item { id, new: Some(new) }),
                None => outcome.refuse("", &Error::bad("id: is missing")),
            },
            Err(error) => outcome.refuse(named, &error.into()),
        }
    }
    Ok(items)
}

/// Applies the operation to `items` and commits the result. Each entity must occur only once.
async fn carry_out(
    app: &App,
    tenant: &Tenant,
    operation: Operation,
    items: Vec<Item>,
    outcome: &mut Outcome,
) -> Result<(), Error> {
    let now_ms = app.clock.now_ms();
    let (mut all, mut done, mut created) = (Vec::new(), Vec::new(), Vec::new());
    for Item { id, new } in items {
        let before = app.entities.get(tenant, &id).await?;
        let is_new = before.is_none();
        match change(operation, before.as_ref(), new.as_ref(), now_ms) {
            Ok((after, kept)) => {
                if kept > 0 {
                    let reason = format!("{kept} attributes already exist and were not overwritten");
                    outcome.refuse(&id, &Error::bad(reason));
                } else {
                    done.push(id.clone());
                }
                if is_new {
                    created.push(id);
                }
                let is_same =
                    before.as_ref().zip(after.as_ref()).is_some_and(|(before, after)| *before.entity == *after);
                if !is_same {
                    all.push(Changed { before, after });
                }
            }
            Err(error) => outcome.refuse(&id, &error),
        }
    }
    if all.is_empty() {
        outcome.done.extend(done);
        return Ok(());
    }
    match store(app, tenant, all).await {
        Ok(()) => {
            outcome.done.extend(done);
            outcome.created.extend(created);
        }
        Err(error) => {
            done.iter().for_each(|id| outcome.refuse(id, &error));
        }
    }
    Ok(())
}

/// Returns the new entity (`None` if it is deleted), and the number of attributes that were not overwritten.
fn change(
    operation: Operation,
    before: Option<&Stored>,
    new: Option<&Fragment>,
    now_ms: i64,
) -> Result<(Option<Entity>, usize), Error> {
    let Some(new) = new else {
        return if before.is_some() { Ok((None, 0)) } else { Err(Error::not_found("there is no such entity")) };
    };
    let existing = match (operation, before) {
        (Operation::Create, Some(_)) => return Err(Error::new(Kind::AlreadyExists, "there is such an entity already")),
        (Operation::Create | Operation::Upsert(_), None) => return Ok((Some(create(new, now_ms)?), 0)),
        (_, None) => return Err(Error::not_found("there is no such entity")),
        (Operation::Upsert(None), Some(before)) => {
            return Ok((Some(Entity { created_ms: before.entity.created_ms, ..create(new, now_ms)? }), 0));
        }
        (Operation::Upsert(Some(existing)) | Operation::Update(existing), Some(_)) => existing,
        (Operation::Merge | Operation::Delete, Some(_)) => Existing::Merged,
    };
    let Some(before) = before else { return Ok((None, 0)) };
    let mut entity = Entity::clone(&before.entity);
    let kept = entity.add(new, existing, now_ms)?.not_updated.len();
    if entity != *before.entity {
        entity.modified_ms = now_ms;
    }
    Ok((Some(entity), kept))
}

/// POST `query`: the same as a GET of entities, with the parameters in the body.
pub(crate) async fn query(
    State(app): AppState,
    ReadAccess(asker): ReadAccess,
    request: Request,
) -> Result<Response, Error> {
    let (parts, body) = request.into_parts();
    let Document { text, context, .. } = Document::read(&app, &asker, &parts.headers, body).await?;
    let body = QueryBody::parse(&text)?;
    let known = [Representation::PARAMETERS, &Parameters::PAGING, &["local"]].concat();
    let parameters = Parameters::of(&parts.uri, &known)?;
    let selection = Selection::of_body(&body, parameters.flag("local")?, &context)?;
    let representation = Representation::of(&parameters, Some(&body), &parts.headers, context)?;
    respond(&app, &asker, selection, &representation, &parameters, "/ngsi-ld/v1/entityOperations/query").await
}
