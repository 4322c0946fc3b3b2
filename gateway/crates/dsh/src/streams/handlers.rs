//! Handlers for `/tidegate/v1/streams`, where operators manage streams.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing;
use hyper::StatusCode;
use hyper::http::request::Parts;
use serde_json::{Value, json};
use tidegate_base::json::InvalidInput;
use tidegate_base::time::timestamps;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::{created, ok};
use tidegate_server::http::problem::{Problem, ProblemKind};
use tidegate_server::http::request::{PathParams, json_limits, read_body};
use tidegate_server::http::routes::{HttpRoute, route};

use super::{Stream, StreamSettings};
use crate::error::Error;
use crate::live::LatestUsage;
use crate::{DshState, DshStateExtractor};

const PATH: &str = "/tidegate/v1/streams";
const ROLE: Role = Role::TidegateStreamAdmin;
/// Matches DSH's limit for streams with several owners.
const MAX_NAME_BYTES: usize = 143;

pub(crate) fn routes() -> Vec<HttpRoute<Arc<DshState>>> {
    vec![
        route("/tidegate/v1/streams", "GET", routing::get(list)).stateless(),
        route("/tidegate/v1/streams/{name}", "GET, PUT, DELETE", routing::get(get).put(put).delete(delete)),
    ]
}

/// GET: lists all streams.
pub(crate) async fn list(State(app): DshStateExtractor, caller: Caller) -> Result<Response, Error> {
    caller.require(ROLE)?;
    let streams: Vec<_> = app.streams.list().iter().map(|stream| render(&caller, stream)).collect();
    Ok(ok(&json!({"self": format!("{}{PATH}", caller.base_url), "streams": streams})))
}

/// GET: returns one stream.
pub(crate) async fn get(
    State(app): DshStateExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<Response, Error> {
    caller.require(ROLE)?;
    let stream = app.stream(&name)?;
    Ok(ok(&render(&caller, &stream)))
}

/// PUT: creates a stream, or changes its retention and tenants. Omitted fields keep their current or default values.
pub(crate) async fn put(
    State(app): DshStateExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    request: Request,
) -> Result<Response, Error> {
    caller.require(ROLE)?;
    let (Parts { headers, .. }, body) = request.into_parts();
    let body = read_body(&app, &headers, body, app.body_limit()).await?;
    let (stream, is_new) = store(&app, &name, |current| current.merge_json(&body, &json_limits(&app.config))).await?;
    let rendered = render(&caller, &stream);
    Ok(if is_new { created(&rendered) } else { ok(&rendered) })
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
    let limit = app.config.dsh.streams;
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

/// DELETE: removes the stream with all its records and latest values.
pub(crate) async fn delete(
    State(app): DshStateExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<Response, Error> {
    caller.require(ROLE)?;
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

fn render(caller: &Caller, stream: &Stream) -> Value {
    let LatestUsage { values, bytes, limit_bytes } = stream.live.latest_usage();
    let mut body = json!({
        "name": &*stream.name,
        "self": format!("{}{PATH}/{}", caller.base_url, stream.name),
        "creationTime": timestamps::format_ms(stream.created_ms),
        "latest": {"values": values, "bytes": bytes, "limitBytes": limit_bytes},
    });
    if let (Value::Object(body), Value::Object(settings)) = (&mut body, stream.settings().to_json()) {
        body.extend(settings);
    }
    body
}
