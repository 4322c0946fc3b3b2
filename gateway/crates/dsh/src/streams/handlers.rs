//! Handlers for `/tidegate/v1/streams`, where operators manage streams.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use hyper::StatusCode;
use schemars::JsonSchema;
use serde::Serialize;
use tidegate_base::json::InvalidInput;
use tidegate_base::time::timestamps;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::{created_at, ok};
use tidegate_server::http::openapi::{Operation, Parameter, component, schema};
use tidegate_server::http::problem::{Problem, ProblemKind};
use tidegate_server::http::request::{PathParams, json_limits, read_request_body};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use super::settings::SettingsBody;
use super::{Stream, StreamSettings};
use crate::error::Error;
use crate::live::LatestUsage;
use crate::settings::DshConfig;
use crate::{DshState, DshStateExtractor};

/// The path of the list of streams.
pub const STREAMS_PATH: &str = "/tidegate/v1/streams";
pub(crate) const TAG: &str = "Streams";
const ROLE: Role = Role::TidegateStreamAdmin;
/// Matches DSH's limit for streams with several owners.
const MAX_NAME_BYTES: usize = 143;

/// The name of a stream.
#[derive(Serialize, JsonSchema)]
struct StreamName(#[schemars(regex(pattern = "^[a-z0-9][a-z0-9_-]{0,142}$"))] String);

/// A stream with its settings.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "Stream")]
#[schemars(extend("allOf" = [
    component("StreamSettings"),
    {"required": ["canRetain", "partitions", "partitioner", "retention"]},
]))]
struct StreamBody {
    name: StreamName,
    #[serde(rename = "self")]
    #[schemars(url)]
    self_url: String,
    #[schemars(extend("format" = "date-time"))]
    creation_time: String,
    latest: LatestUsage,
    #[serde(flatten)]
    #[schemars(skip)]
    settings: SettingsBody,
}

/// All streams.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Streams")]
struct StreamList {
    #[serde(rename = "self")]
    #[schemars(url)]
    self_url: String,
    streams: Vec<StreamBody>,
}

pub(crate) fn routes() -> Vec<HttpRoute<Arc<DshState>>> {
    vec![
        HttpRoute::new(STREAMS_PATH).get(Access::Role(ROLE), list, describe_list).stateless(),
        HttpRoute::new(format!("{STREAMS_PATH}/{{name}}"))
            .parameter(stream_name)
            .get(Access::Role(ROLE), get, describe_get)
            .put(Access::Role(ROLE), put, describe_put)
            .delete(Access::Role(ROLE), delete, describe_delete),
    ]
}

pub(crate) fn stream_name() -> Parameter {
    Parameter::path("name", "The stream name.").schema(schema::<StreamName>())
}

fn describe_list() -> Operation {
    Operation::new(TAG, "List all streams, sorted by name").response(200, "The streams.", schema::<StreamList>())
}

async fn list(State(app): DshStateExtractor, caller: Caller) -> Result<Response, Error> {
    let streams = app.streams.list().iter().map(|stream| render(&caller, stream)).collect();
    Ok(ok(&StreamList { self_url: format!("{}{STREAMS_PATH}", caller.base_url), streams }))
}

fn describe_get() -> Operation {
    Operation::new(TAG, "Get a stream's settings").response(200, "The stream.", schema::<StreamBody>()).errors(&[404])
}

async fn get(
    State(app): DshStateExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<Response, Error> {
    let stream = app.stream(&name)?;
    Ok(ok(&render(&caller, &stream)))
}

fn describe_put() -> Operation {
    Operation::new(TAG, "Create a stream or update its retention")
        .description(
            "Omitted fields get their defaults in a new stream, and are unchanged in an existing one. `canRetain`, \
             `partitions` and `partitioner` cannot be changed after creation.",
        )
        .body(schema::<SettingsBody>())
        .response(200, "The resource was updated.", schema::<StreamBody>())
        .response(201, "The stream was created.", schema::<StreamBody>())
        .location_header()
        .errors(&[507])
}

async fn put(
    State(app): DshStateExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    request: Request,
) -> Result<Response, Error> {
    let body = read_request_body(&app, request, app.body_limit()).await?;
    let (stream, is_new) = store(&app, &name, |current| current.merge_json(&body, &json_limits(&app.config))).await?;
    let rendered = render(&caller, &stream);
    Ok(if is_new { created_at(&rendered.self_url, &rendered) } else { ok(&rendered) })
}

/// Creates or changes a stream, and returns whether it is new. `update` gets its current settings, or the defaults.
pub async fn store(
    app: &DshState,
    name: &str,
    update: impl FnOnce(StreamSettings) -> Result<StreamSettings, InvalidInput>,
) -> Result<(Arc<Stream>, bool), Problem> {
    check_name(name)?;
    let mut next_row = app.streams.next_row.lock().await;
    if let Some(stream) = app.streams.get(name) {
        let current = stream.settings();
        let settings = update(current.clone())?;
        check_update(&current, &settings)?;
        app.streams.update_settings(&stream, settings).await?;
        return Ok((stream, false));
    }
    let settings = update(StreamSettings::default())?;
    let limit = app.config.section::<DshConfig>().streams;
    if app.streams.list().len() >= limit {
        let message = format!("There may be at most {limit} streams (dsh.streams); delete one that is not needed.");
        return Err(Problem::new(ProblemKind::Invalid, message));
    }
    let now_ms = app.clock.now_ms();
    let row = *next_row;
    app.streams.insert_row(row, name, now_ms, &settings).await?;
    *next_row += 1;
    Ok((app.streams.open(row, name, now_ms, settings).await?, true))
}

/// Removes a stream, if it exists.
pub async fn remove_if_exists(app: &DshState, name: &str) -> Result<(), Problem> {
    let _guard = app.streams.next_row.lock().await;
    let Some(stream) = app.streams.get(name) else { return Ok(()) };
    Ok(app.streams.remove(&stream).await?)
}

fn describe_delete() -> Operation {
    Operation::new(TAG, "Delete a stream with its records and latest values")
        .empty_response(204, "The resource was deleted.")
        .errors(&[404, 507])
}

async fn delete(State(app): DshStateExtractor, PathParams(name): PathParams<String>) -> Result<Response, Error> {
    app.stream(&name)?;
    remove_if_exists(&app, &name).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Rejects changes to the settings that determine partitioning or whether latest values are kept.
pub fn check_update(current: &StreamSettings, new: &StreamSettings) -> Result<(), InvalidInput> {
    let changed = [
        ("canRetain", current.can_retain != new.can_retain),
        ("partitions", current.partitions != new.partitions),
        ("partitioner", current.partitioner != new.partitioner),
    ];
    match changed.iter().find(|(_, changed)| *changed) {
        Some((name, _)) => Err(InvalidInput::new(
            name,
            "cannot change while the stream exists; delete the stream first, or create another",
        )),
        None => Ok(()),
    }
}

/// The name must be valid both as an MQTT topic level and as part of a Kafka topic name.
pub fn check_name(name: &str) -> Result<(), InvalidInput> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || matches!(byte, b'-' | b'_');
    let is_allowed_first = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    if name.len() <= MAX_NAME_BYTES && name.bytes().next().is_some_and(is_allowed_first) && name.bytes().all(is_allowed)
    {
        return Ok(());
    }
    let rule = format!(
        "must have 1 to {MAX_NAME_BYTES} lowercase letters, digits, '-' and '_', and begin with a letter or digit"
    );
    Err(InvalidInput::new("name", rule))
}

fn render(caller: &Caller, stream: &Stream) -> StreamBody {
    StreamBody {
        name: StreamName(stream.name.to_string()),
        self_url: format!("{}{STREAMS_PATH}/{}", caller.base_url, stream.name),
        creation_time: timestamps::format_ms(stream.created_ms),
        latest: stream.live.latest_usage(),
        settings: stream.settings().to_body(),
    }
}
