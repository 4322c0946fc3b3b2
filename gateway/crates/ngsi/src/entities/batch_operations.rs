//! HTTP handlers for `/ngsi-ld/v1/entityOperations`: batch operations on entities, and queries by POST.

use std::collections::HashSet;

use axum::extract::{Request, State};
use axum::response::Response;
use hyper::StatusCode;
use serde_json::{Value, json};
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits, for_each_element, string};
use tidegate_base::message::Tenant;
use tidegate_engine::audit;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::request::{PathParams, json_limits};

use super::handlers::{overwrite_mode, respond_with_page};
use super::query_body::QueryBody;
use super::query_conditions::EntitySelection;
use super::query_parameters::QueryParameters;
use super::representation::Representation;
use super::{EntityChange, StoredEntity, commit_changes};
use crate::entity_model::Entity;
use crate::entity_model::parse::{EntityFragment, EntityParser, NullPolicy, parse_id};
use crate::entity_model::update::{OverwriteMode, create_entity};
use crate::error::{Error, ErrorKind};
use crate::request::{JsonLdBody, NgsiCaller, context_for_body, read_json_body};
use crate::{NgsiApp, NgsiAppExtractor};

/// The operation applied to each entity of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BatchOperation {
    Create,
    /// Existing entities are replaced if this is `None`, and otherwise updated in the given mode.
    Upsert(Option<OverwriteMode>),
    Update(OverwriteMode),
    Merge,
    Delete,
}

/// One element of the request body.
struct BatchItem {
    id: Box<str>,
    /// `None` for a deletion.
    fragment: Option<EntityFragment>,
}

/// The per-entity results of a batch.
#[derive(Default)]
struct BatchOutcome {
    succeeded: Vec<Box<str>>,
    created: Vec<Box<str>>,
    errors: Vec<Value>,
}

/// POST: creates, upserts, updates, merges or deletes entities.
pub(crate) async fn batch_operation(
    State(app): NgsiAppExtractor,
    caller: NgsiCaller,
    PathParams(name): PathParams<String>,
    request: Request,
) -> Result<Response, Error> {
    let (parts, body) = request.into_parts();
    let (text, is_json_ld) = read_json_body(&app, &parts.headers, body).await?;
    let parameters = QueryParameters::parse(&parts.uri, &["options", "local"])?;
    let mode = overwrite_mode(&parameters);
    let is_update = parameters.has_option("update") || mode == OverwriteMode::Keep;
    let (operation, options): (_, &[&str]) = match &*name {
        "create" => (BatchOperation::Create, &[]),
        "upsert" if is_update => (BatchOperation::Upsert(Some(mode)), &["update", "noOverwrite"]),
        "upsert" => (BatchOperation::Upsert(None), &["replace"]),
        "update" => (BatchOperation::Update(mode), &["update", "noOverwrite"]),
        "merge" => (BatchOperation::Merge, &[]),
        "delete" => (BatchOperation::Delete, &[]),
        _ => return Err(Error::not_found(format!("there is no operation '{name}'"))),
    };
    parameters.check_options(options)?;
    if is_json_ld {
        // Each element has its own context, so a `Link` header is not allowed.
        context_for_body(&parts.headers, Some("null"), true)?;
    }
    let mut outcome = BatchOutcome::default();
    let items = parse_items(&app, &caller, &parts.headers, &text, is_json_ld, operation, &mut outcome).await?;
    if items.is_empty() {
        return Ok(caller.response(outcome.into_http_response(operation)));
    }
    if matches!(operation, BatchOperation::Create | BatchOperation::Upsert(_)) {
        app.tenants.create(&caller.tenant).await?;
    }
    let tenant = caller.existing_tenant(&app)?;
    let _locks = app.entities.lock(tenant, items.iter().map(|item| &*item.id)).await;
    if operation == BatchOperation::Delete {
        let ids: Vec<_> = items.iter().map(|item| &item.id).collect();
        audit::action("delete", "entity", ids[0], || json!({"count": ids.len(), "ids": ids}));
    }
    let mut rest = items.into_iter().peekable();
    while rest.peek().is_some() {
        // An entity that occurs twice causes two notifications, so split the batch at each repeated id.
        let (mut seen, mut distinct) = (HashSet::new(), Vec::new());
        while let Some(item) = rest.next_if(|item| !seen.contains(&item.id)) {
            seen.insert(item.id.clone());
            distinct.push(item);
        }
        apply_items(&app, tenant, operation, distinct, &mut outcome).await?;
    }
    Ok(caller.response(outcome.into_http_response(operation)))
}

impl BatchOutcome {
    fn add_error(&mut self, id: &str, error: &Error) {
        self.errors.push(json!({"entityId": id, "error": error.to_json()}));
    }

    fn into_http_response(self, operation: BatchOperation) -> Response {
        use axum::response::IntoResponse as _;
        if !self.errors.is_empty() {
            let body = json!({"success": self.succeeded, "errors": self.errors});
            return (StatusCode::MULTI_STATUS, ok(&body)).into_response();
        }
        match operation {
            BatchOperation::Create | BatchOperation::Upsert(_) if !self.created.is_empty() => {
                (StatusCode::CREATED, ok(&json!(self.created))).into_response()
            }
            _ => StatusCode::NO_CONTENT.into_response(),
        }
    }
}

/// Parses the elements of a body, each of which may have its own context. Invalid ones are recorded in `outcome`.
async fn parse_items(
    app: &NgsiApp,
    caller: &NgsiCaller,
    headers: &hyper::HeaderMap,
    text: &[u8],
    is_json_ld: bool,
    operation: BatchOperation,
    outcome: &mut BatchOutcome,
) -> Result<Vec<BatchItem>, Error> {
    let limits = json_limits(&app.config);
    let wrapped = [b"{\"\":", text, b"}"].concat();
    let wrapped = JsonFields::parse(&wrapped, &JsonLimits { depth: limits.depth + 2, ..limits })?;
    let mut elements = Vec::new();
    for_each_element(wrapped.get("").unwrap_or_default(), |raw| {
        elements.push(raw);
        Ok(())
    })?;
    if elements.is_empty() || elements.len() > limits.elements {
        return Err(Error::bad_request(format!("the body must be an array of 1 to {} elements", limits.elements)));
    }
    let mut items = Vec::with_capacity(elements.len());
    for (index, raw) in elements.into_iter().enumerate() {
        let at_index = |invalid: InvalidInput| Error::from(invalid.within(&format!("[{index}]")));
        if operation == BatchOperation::Delete {
            match parse_id(raw) {
                Ok(id) => items.push(BatchItem { id, fragment: None }),
                Err(error) => outcome.add_error(raw.trim_matches('"'), &error.into()),
            }
            continue;
        }
        let fields = JsonFields::from_validated(raw, &limits).map_err(at_index)?;
        let entity_id = fields.get("id").or_else(|| fields.get("@id")).and_then(|raw| string(raw, "id").ok());
        let entity_id = entity_id.as_deref().unwrap_or_default();
        let context = match context_for_body(headers, fields.get("@context"), is_json_ld) {
            Ok(context_json) => app.contexts.resolve(&caller.tenant, &context_json).await,
            Err(error) => Err(error),
        };
        let context = match context {
            Ok(context) => context,
            Err(error) => {
                outcome.add_error(entity_id, &error);
                continue;
            }
        };
        let nulls = match operation {
            BatchOperation::Merge => NullPolicy::Anywhere,
            BatchOperation::Update(_) => NullPolicy::WholeAttributes,
            _ => NullPolicy::Reject,
        };
        let parser = EntityParser::new(&context, &limits, nulls);
        match parser.parse_fragment(&fields) {
            Ok(fragment) => match fragment.id.clone() {
                Some(id) => items.push(BatchItem { id, fragment: Some(fragment) }),
                None => outcome.add_error("", &Error::bad_request("id: is missing")),
            },
            Err(error) => outcome.add_error(entity_id, &error.into()),
        }
    }
    Ok(items)
}

/// Applies the operation to `items` and commits the result. Each entity must occur only once.
async fn apply_items(
    app: &NgsiApp,
    tenant: &Tenant,
    operation: BatchOperation,
    items: Vec<BatchItem>,
    outcome: &mut BatchOutcome,
) -> Result<(), Error> {
    let now_ms = app.clock.now_ms();
    let mut changes = Vec::new();
    let mut succeeded = Vec::new();
    let mut created = Vec::new();
    for BatchItem { id, fragment } in items {
        let before = app.entities.get(tenant, &id).await?;
        let is_new = before.is_none();
        match apply_operation(operation, before.as_ref(), fragment.as_ref(), now_ms) {
            Ok((after, skipped_count)) => {
                if skipped_count > 0 {
                    let reason = format!("{skipped_count} attributes already exist and were not overwritten");
                    outcome.add_error(&id, &Error::bad_request(reason));
                } else {
                    succeeded.push(id.clone());
                }
                if is_new {
                    created.push(id);
                }
                let is_unchanged =
                    before.as_ref().zip(after.as_ref()).is_some_and(|(before, after)| *before.entity == *after);
                if !is_unchanged {
                    changes.push(EntityChange { before, after });
                }
            }
            Err(error) => outcome.add_error(&id, &error),
        }
    }
    if changes.is_empty() {
        outcome.succeeded.extend(succeeded);
        return Ok(());
    }
    match commit_changes(app, tenant, changes).await {
        Ok(()) => {
            outcome.succeeded.extend(succeeded);
            outcome.created.extend(created);
        }
        Err(error) => {
            succeeded.iter().for_each(|id| outcome.add_error(id, &error));
        }
    }
    Ok(())
}

/// Returns the new entity (`None` if it is deleted), and the number of attributes that were not overwritten.
fn apply_operation(
    operation: BatchOperation,
    before: Option<&StoredEntity>,
    fragment: Option<&EntityFragment>,
    now_ms: i64,
) -> Result<(Option<Entity>, usize), Error> {
    let Some(fragment) = fragment else {
        return if before.is_some() { Ok((None, 0)) } else { Err(Error::not_found("there is no such entity")) };
    };
    let mode = match (operation, before) {
        (BatchOperation::Create, Some(_)) => {
            return Err(Error::new(ErrorKind::AlreadyExists, "the entity already exists"));
        }
        (BatchOperation::Create | BatchOperation::Upsert(_), None) => {
            return Ok((Some(create_entity(fragment, now_ms)?), 0));
        }
        (_, None) => return Err(Error::not_found("there is no such entity")),
        (BatchOperation::Upsert(None), Some(before)) => {
            return Ok((Some(Entity { created_ms: before.entity.created_ms, ..create_entity(fragment, now_ms)? }), 0));
        }
        (BatchOperation::Upsert(Some(mode)) | BatchOperation::Update(mode), Some(_)) => mode,
        (BatchOperation::Merge | BatchOperation::Delete, Some(_)) => OverwriteMode::Merge,
    };
    let Some(before) = before else { return Ok((None, 0)) };
    let mut entity = Entity::clone(&before.entity);
    let skipped_count = entity.apply_fragment(fragment, mode, now_ms)?.not_updated.len();
    if entity != *before.entity {
        entity.modified_ms = now_ms;
    }
    Ok((Some(entity), skipped_count))
}

/// POST `query`: the same as a GET of entities, with the parameters in the body.
pub(crate) async fn query(
    State(app): NgsiAppExtractor,
    caller: NgsiCaller,
    request: Request,
) -> Result<Response, Error> {
    let (parts, body) = request.into_parts();
    let JsonLdBody { text, context, .. } = JsonLdBody::read(&app, &caller, &parts.headers, body).await?;
    let body = QueryBody::parse(&text)?;
    let allowed = [Representation::PARAMETERS, &QueryParameters::PAGING, &["local"]].concat();
    let parameters = QueryParameters::parse(&parts.uri, &allowed)?;
    let selection = EntitySelection::from_body(&body, parameters.flag("local")?, &context)?;
    let representation = Representation::from_request(&parameters, Some(&body), &parts.headers, context)?;
    respond_with_page(&app, &caller, selection, &representation, &parameters, "/ngsi-ld/v1/entityOperations/query")
        .await
}
