//! The handlers for inputs, their samples and their held messages.

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use hyper::header::CACHE_CONTROL;
use hyper::http::request::Parts;
use hyper::{StatusCode, Uri};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::json::JsonFields;
use tidegate_core::error::ApiError;
use tidegate_core::parameters::reject_unknown_parameters;
use tidegate_feature::site_file::ItemKind;
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_input::sources::SpecOrigin;
use tidegate_input::{HeldMessage, InputDefinition, InputEdit, InputSpec};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::{created_at, ok, ok_serialized};
use tidegate_server::http::openapi::{Operation, component, schema};
use tidegate_server::http::problem::{Problem, ProblemKind};
use tidegate_server::http::request::{PathParams, json_limits, parameter, query, read_body};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use super::input_json::InputResponse;
use super::raw_json::{InputMessage, render_raw};
use super::serial_ports::PortClaims;
use super::{INPUTS_PATH, ROLE, TAG, find_input, find_input_to_change, input_name, no_such_input};
use crate::manual_changes::prepare_manual_change;
use crate::support::discard::{all_parameter, parse_all};
use crate::support::pagination::{ListRequest, limit_parameter, paginate, parse_limit, raw_json};
use crate::support::rule_targets::{check_rules_parameter, commit_inputs, ignore_unconfirmed_parameter};

/// Raw messages of an input.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct InputMessages {
    /// Oldest first.
    pub messages: Vec<InputMessage>,
}

/// The result of discarding held messages.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct InputDiscard {
    /// The number of deleted messages.
    pub discarded: u64,
}

/// The result of decoding the held messages again.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct InputRelease {
    /// The number of messages that were decoded.
    pub decoded: u64,
    /// The number of messages that are still held.
    pub held: usize,
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![
        HttpRoute::new(INPUTS_PATH).get(Access::ConfigReader(ROLE), list, describe_list),
        HttpRoute::new("/tidegate/v1/inputs/{name}")
            .parameter(input_name)
            .get(Access::ConfigReader(ROLE), get, describe_get)
            .put(Access::Role(ROLE), put, describe_put)
            .delete(Access::Role(ROLE), delete, describe_delete),
        HttpRoute::new("/tidegate/v1/inputs/{name}/samples").parameter(input_name).get(
            Access::Role(ROLE),
            list_samples,
            describe_list_samples,
        ),
        HttpRoute::new("/tidegate/v1/inputs/{name}/held")
            .parameter(input_name)
            .get(Access::Role(ROLE), list_held, describe_list_held)
            .delete(Access::Role(ROLE), discard_held, describe_discard_held),
        HttpRoute::new("/tidegate/v1/inputs/{name}/release").parameter(input_name).post(
            Access::Role(ROLE),
            release,
            describe_release,
        ),
    ]
}

fn describe_list() -> Operation {
    Operation::new(TAG, "List the inputs, sorted by name")
        .description("The list leaves out `status.lastFault.message`.")
        .page("One page of results.", "InputPage", "inputs", schema::<InputResponse>())
}

async fn list(State(app): GatewayExtractor, caller: Caller, uri: Uri) -> Result<Response, ApiError> {
    let inputs = app.inputs.list(Some(&caller.principal.tenant));
    let list = ListRequest::parse(&caller, &uri)?;
    let rendered = paginate(&inputs, list.page)
        .map(|input| InputResponse::summary(input, &caller.base_url).into_text_for(&caller.principal));
    Ok(list.respond("inputs", inputs.len(), rendered.map(raw_json)))
}

fn describe_get() -> Operation {
    Operation::new(TAG, "Get an input with its status")
        .response(200, "The input.", schema::<InputResponse>())
        .errors(&[404])
}

async fn get(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<Response, ApiError> {
    let input = find_input(&app, &caller, &name)?;
    let text = InputResponse::complete(&input, &caller.base_url).into_text_for(&caller.principal);
    Ok(ok_serialized(text.into_bytes()))
}

fn describe_put() -> Operation {
    Operation::new(TAG, "Create or replace an input")
        .description(
            "Waiting messages, held messages and samples stay, and a canary ends. `connect`, `host`, and raising \
             `quotaBytes` above `backlog.quota_bytes` also require `ROLE_TIDEGATE_OPERATOR`.",
        )
        .parameter(check_rules_parameter())
        .parameter(ignore_unconfirmed_parameter())
        .body(component("NewInput"))
        .response(200, "The input was replaced.", schema::<InputResponse>())
        .response(201, "The input was created.", schema::<InputResponse>())
        .location_header()
        .errors(&[409, 507])
}

/// Only this response shows a generated secret.
async fn put(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let principal = &caller.principal;
    let (Parts { headers, uri, .. }, body) = request.into_parts();
    let body = read_body(&app, &headers, body, app.body_limit()).await?;
    let body = app.json_trees.admit(body).await?;
    let previous = app.inputs.get(&principal.tenant, &name).map(|input| input.active());
    let previous = previous.as_ref().map(|active| &active.spec);
    let fields = JsonFields::parse(&body, &json_limits(&app.config))?;
    let (mut spec, secret) = InputSpec::parse(&fields, previous, SpecOrigin::Api)?;
    let kind = spec.source.kind();
    spec.quota_bytes = check_quota(&app, &caller, spec.quota_bytes, previous)?;
    if spec.source.serial_port().is_some() {
        PortClaims::of(app.inputs.list(Some(&principal.tenant))).claim(&name, &spec)?;
    }
    let definition = InputDefinition { name: name.clone(), spec, previous: previous.cloned() };
    let edit = InputEdit { puts: vec![definition], deletions: Vec::new() };
    prepare_manual_change(&app, &principal.tenant, ItemKind::Input, &name).await?;
    let is_new = !commit_edit(&app, &caller, &uri, &name, edit).await?;
    let input = find_input(&app, &caller, &name)?;
    let mut rendered = InputResponse::complete(&input, &caller.base_url);
    if let Some(secret) = secret {
        rendered.definition[kind.name][secret.field] = secret.value.into();
    }
    let response = if is_new { created_at(&rendered.link, &rendered) } else { ok(&rendered) };
    Ok(([(CACHE_CONTROL, "no-store")], response).into_response())
}

/// Changes the input `name`, and returns whether it has existed before.
async fn commit_edit(app: &Gateway, caller: &Caller, uri: &Uri, name: &str, edit: InputEdit) -> Result<bool, ApiError> {
    let tenant = &caller.principal.tenant;
    let prepared = app.inputs.prepare(&caller.principal, edit).await?;
    let existed = app.inputs.get(tenant, name).is_some();
    commit_inputs(app, tenant, uri, prepared).await?;
    Ok(existed)
}

/// Returns the quota to store. The disk is shared by all tenants, so as for topics, only an operator can raise a quota
/// above the default.
pub fn check_quota(
    app: &Gateway,
    caller: &Caller,
    requested: Option<u64>,
    previous: Option<&InputSpec>,
) -> Result<Option<u64>, ApiError> {
    let Some(bytes) = requested else { return Ok(None) };
    let default = app.config.backlog.quota_bytes;
    let granted = previous.and_then(|previous| previous.quota_bytes);
    if bytes > default.max(granted.unwrap_or_default()) && !caller.principal.allows(Role::TidegateOperator) {
        let message = format!(
            "Access is denied. Raising quotaBytes above {default} (backlog.quota_bytes) needs the role \
             ROLE_TIDEGATE_OPERATOR."
        );
        return Err(Problem::new(ProblemKind::Forbidden, message).into());
    }
    // An input that is sent back as it was read keeps following the configuration.
    Ok(Some(bytes).filter(|bytes| *bytes != default || granted == Some(default)))
}

fn describe_delete() -> Operation {
    Operation::new(TAG, "Delete an input with its messages and state")
        .parameter(check_rules_parameter())
        .parameter(ignore_unconfirmed_parameter())
        .empty_response(204, "The input was deleted. The devices that it created stay.")
        .errors(&[404, 409, 422, 507])
}

async fn delete(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let edit = InputEdit { puts: Vec::new(), deletions: vec![name.clone()] };
    let existed = commit_edit(&app, &caller, &uri, &name, edit).await?;
    if existed { Ok(StatusCode::NO_CONTENT.into_response()) } else { Err(no_such_input()) }
}

fn describe_list_samples() -> Operation {
    Operation::new(TAG, "List the last messages of an input")
        .response(200, "Up to 20 messages, oldest first.", schema::<InputMessages>())
        .errors(&[404])
}

async fn list_samples(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<Response, ApiError> {
    let samples = find_input(&app, &caller, &name)?.queue.samples().await?;
    Ok(ok(&InputMessages { messages: samples.iter().map(render_raw).collect() }))
}

fn describe_list_held() -> Operation {
    Operation::new(TAG, "List the oldest held messages of an input")
        .description("The list ends once it holds 4 MiB, so it can have fewer messages than `limit`.")
        .parameter(limit_parameter("The maximum number of messages."))
        .response(200, "The messages, oldest first.", schema::<InputMessages>())
        .errors(&[404, 422])
}

async fn list_held(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let input = find_input(&app, &caller, &name)?;
    let query = query(&uri);
    reject_unknown_parameters(&query, &["limit"])?;
    let held = input.held(parse_limit(parameter(&query, "limit"))?).await?;
    let render = |HeldMessage { source, error, message }: HeldMessage| {
        let mut rendered = render_raw(&message);
        rendered.source = Some(source);
        rendered.error = error;
        rendered
    };
    Ok(ok(&InputMessages { messages: held.into_iter().map(render).collect() }))
}

fn describe_discard_held() -> Operation {
    Operation::new(TAG, "Discard held messages")
        .description(
            "Decodes the held messages again, and deletes those that fail. Messages stay held while the decoder is \
             quarantined or unavailable.",
        )
        .parameter(all_parameter("Delete all held messages without decoding them."))
        .response(200, "The messages were deleted.", schema::<InputDiscard>())
        .errors(&[404, 422, 507])
}

async fn discard_held(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let input = find_input_to_change(&app, &caller, &name).await?;
    let discarded = if parse_all(&uri)? { input.discard_all().await? } else { input.discard_failed().await?.dropped };
    Ok(ok(&InputDiscard { discarded }))
}

fn describe_release() -> Operation {
    Operation::new(TAG, "Decode the held messages of an input again")
        .response(200, "The result.", schema::<InputRelease>())
        .errors(&[404, 507])
}

async fn release(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<Response, ApiError> {
    let outcome = find_input_to_change(&app, &caller, &name).await?.release().await?;
    Ok(ok(&InputRelease { decoded: outcome.decoded, held: outcome.held }))
}
