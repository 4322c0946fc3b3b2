//! The handlers for inputs, their samples and their held messages.

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing;
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderName, LOCATION};
use hyper::http::request::Parts;
use hyper::{StatusCode, Uri};
use serde_json::{Value, json};
use tidegate_base::json::{InvalidInput, JsonFields};
use tidegate_core::error::ApiError;
use tidegate_core::paging::PageRequest;
use tidegate_core::parameters::reject_unknown_parameters;
use tidegate_input::sources::SpecOrigin;
use tidegate_input::{HeldMessage, InputSpec};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::problem::{Problem, ProblemKind};
use tidegate_server::http::request::{PathParams, json_limits, parameter, query, read_body};
use tidegate_server::http::routes::route;

use super::input_json::InputJson;
use super::raw_json::render_raw;
use super::serial_ports::PortClaims;
use super::{INPUTS_PATH, ROLE, find_input, find_readable_input, no_such_input};
use crate::api::support::pagination::{page_response, paginate, parse_limit, raw_json};
use crate::routes::AdminRoute;
use crate::{AdminState, AdminStateExtractor};

const JSON: [(HeaderName, &str); 1] = [(CONTENT_TYPE, "application/json")];

pub(crate) fn routes() -> Vec<AdminRoute> {
    vec![
        route("/tidegate/v1/inputs", "GET", routing::get(list)),
        route("/tidegate/v1/inputs/{name}", "GET, PUT, DELETE", routing::get(get).put(put).delete(delete)),
        route("/tidegate/v1/inputs/{name}/samples", "GET", routing::get(list_samples)),
        route("/tidegate/v1/inputs/{name}/held", "GET, DELETE", routing::get(list_held).delete(discard_held)),
        route("/tidegate/v1/inputs/{name}/release", "POST", routing::post(release)),
    ]
}

/// GET: lists a page of inputs, sorted by name.
pub(crate) async fn list(State(app): AdminStateExtractor, caller: Caller, uri: Uri) -> Result<Response, ApiError> {
    let inputs = app.inputs.list(Some(&caller.require_read(ROLE)?.tenant));
    let query = query(&uri);
    let page = PageRequest::parse(&query)?;
    let url = format!("{}{INPUTS_PATH}", caller.base_url);
    let rendered = paginate(&inputs, page)
        .map(|input| InputJson::summary(input, &caller.base_url).into_text_for(&caller.principal));
    Ok(page_response(&url, &query, "inputs", page, inputs.len(), rendered.map(raw_json)))
}

/// GET `/{name}`.
pub(crate) async fn get(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<Response, ApiError> {
    let input = find_readable_input(&app, &caller, &name)?;
    Ok((JSON, InputJson::complete(&input, &caller.base_url).into_text_for(&caller.principal)).into_response())
}

/// PUT `/{name}`: creates or replaces an input. Only this response shows a generated secret.
pub(crate) async fn put(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let principal = caller.require(ROLE)?;
    let (Parts { headers, .. }, body) = request.into_parts();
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
    let (input, is_new) = app.inputs.put(principal, &name, spec, previous).await?;
    let mut rendered = InputJson::complete(&input, &caller.base_url);
    if let Some(secret) = secret {
        rendered.fields[kind.name][secret.field] = secret.value.into();
    }
    let response = (JSON, [(CACHE_CONTROL, "no-store")], rendered.to_text()).into_response();
    if !is_new {
        return Ok(response);
    }
    let location = rendered.fields["self"].as_str().unwrap_or_default().to_owned();
    Ok((StatusCode::CREATED, [(LOCATION, location)], response).into_response())
}

/// Returns the quota to store. The disk is shared by all tenants, so as for topics, only an operator can raise a quota
/// above the default.
pub(crate) fn check_quota(
    app: &AdminState,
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

/// DELETE `/{name}`: deletes an input with its messages and state. The devices that it created stay.
pub(crate) async fn delete(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<Response, ApiError> {
    let existed = app.inputs.delete(&caller.require(ROLE)?.tenant, &name).await?;
    if existed { Ok(StatusCode::NO_CONTENT.into_response()) } else { Err(no_such_input()) }
}

/// GET `/{name}/samples`: the newest messages, oldest first.
pub(crate) async fn list_samples(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<Response, ApiError> {
    let samples = find_input(&app, &caller, &name)?.queue.samples().await?;
    Ok(messages_response(samples.iter().map(render_raw).collect()))
}

/// GET `/{name}/held`: the oldest held messages.
pub(crate) async fn list_held(
    State(app): AdminStateExtractor,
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
        rendered["source"] = source.into();
        if let Some(error) = error {
            rendered["error"] = error.into();
        }
        rendered
    };
    Ok(messages_response(held.into_iter().map(render).collect()))
}

/// DELETE `/{name}/held`: deletes the held messages that still fail, or with `all=true` every held message.
pub(crate) async fn discard_held(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let input = find_input(&app, &caller, &name)?;
    let query = query(&uri);
    reject_unknown_parameters(&query, &["all"])?;
    let discarded = match parameter(&query, "all").map(str::to_ascii_lowercase).as_deref() {
        None | Some("false") => input.discard_failed().await?.dropped,
        Some("true") => input.discard_all().await?,
        Some(_) => return Err(InvalidInput::new("all", "must be true or false").into()),
    };
    Ok(ok(&json!({"discarded": discarded})))
}

/// POST `/{name}/release`: decodes the held messages again.
pub(crate) async fn release(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<Response, ApiError> {
    let outcome = find_input(&app, &caller, &name)?.release().await?;
    Ok(ok(&json!({"decoded": outcome.decoded, "held": outcome.held})))
}

fn messages_response(messages: Value) -> Response {
    // `json!` would copy the payloads.
    ok(&Value::from_iter([("messages", messages)]))
}
