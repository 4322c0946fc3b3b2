//! Handlers for `/tidegate/v1/streams/{name}/records` and `/tidegate/v1/streams/{name}/latest`.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::stream;
use hyper::header::{CONNECTION, CONTENT_TYPE, HeaderValue};
use hyper::http::request::Parts;
use hyper::{StatusCode, Uri};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::json;
use tidegate_server::access::{Principal, Role, SessionLogin};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::{ok, write_json};
use tidegate_server::http::keep_alive::EndlessResponse;
use tidegate_server::http::openapi::{Operation, Parameter, schema};
use tidegate_server::http::problem::{Problem, ProblemKind};
use tidegate_server::http::request::{PathParams, json_limits, parameter, query, read_body, too_large};
use tidegate_server::http::revocable_body::ChecksOwnAccess;
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;
use tidegate_store::StoreError;
use tokio::sync::watch;
use tokio::time::sleep;

use super::bulk::{BulkFormat, BulkRequest};
use super::latest_page::LatestPageRequest;
use super::new_record::RecordBody;
use super::query_parameters::{RecordPage, RecordSelection};
use super::rendering::{StreamPlace, StreamRecord, StreamValue};
use super::{key_validation, new_record, rendering};
use crate::error::Error;
use crate::log::{BatchAppendError, EXTERNAL_ORIGIN, LogMark, RecordFault};
use crate::streams::handlers::{STREAMS_PATH, TAG, stream_name};
use crate::streams::{NewRecord, Stream};
use crate::{DshState, DshStateExtractor};

const JSON_LINES: &str = "application/x-ndjson";
const ROLE: Role = Role::TidegateStreamData;
/// An idle streaming response sends an empty line this often, so that each end notices a dead peer.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(20);

#[derive(JsonSchema)]
#[serde(untagged)]
#[schemars(inline)]
#[expect(dead_code, reason = "only describes what `create` accepts")]
enum AppendRequest {
    Single(RecordBody),
    Batch(Vec<RecordBody>),
}

#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
#[schemars(inline)]
enum AppendResponse {
    Single(StreamPlace),
    Batch(StreamPlaces),
}

/// The positions of a batch of records.
#[derive(Serialize, JsonSchema)]
struct StreamPlaces {
    /// The position of each record, in request order.
    records: Vec<StreamPlace>,
    /// One JSON line is also a valid single-record request, so its response has the fields of both.
    #[serde(flatten)]
    #[schemars(skip)]
    single: Option<StreamPlace>,
}

/// A page of records.
#[derive(Serialize, JsonSchema)]
struct StreamRecords {
    records: Vec<StreamRecord>,
    /// Whether more records may already be available.
    more: bool,
    /// The URL of the next records.
    #[schemars(url)]
    next: String,
}

/// All latest values, or a page of them.
#[derive(Serialize, JsonSchema)]
struct StreamLatestValues {
    values: Vec<StreamValue>,
    /// Whether another page follows. Present only in paginated responses.
    #[serde(skip_serializing_if = "Option::is_none")]
    more: Option<bool>,
    /// The URL of the next page.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(url)]
    next: Option<String>,
}

pub(crate) fn routes() -> Vec<HttpRoute<Arc<DshState>>> {
    vec![
        HttpRoute::new(format!("{STREAMS_PATH}/{{name}}/records"))
            .parameter(stream_name)
            .get(Access::Role(ROLE), list, describe_list)
            .post(Access::Role(ROLE), create, describe_create)
            .stateless(),
        HttpRoute::new(format!("{STREAMS_PATH}/{{name}}/latest"))
            .parameter(stream_name)
            .get(Access::Role(ROLE), list_latest, describe_list_latest)
            .stateless(),
    ]
}

fn describe_create() -> Operation {
    Operation::new(TAG, "Write one or more records to a stream as the caller's tenant")
        .description(
            "A batch (a JSON array, or JSON Lines with one record per line) is stored atomically. It is limited to \
             `limits.bulk_count` records and `limits.bulk_bytes` bytes. An error identifies the record that caused it.",
        )
        .body(schema::<AppendRequest>())
        .body_as(JSON_LINES, schema::<RecordBody>())
        .response(201, "The records were appended to the log.", schema::<AppendResponse>())
        .errors(&[404, 507])
}

/// Responds after the commit.
async fn create(
    State(app): DshStateExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    request: Request,
) -> Result<Response, Error> {
    let principal = &caller.principal;
    let (Parts { headers, .. }, body) = request.into_parts();
    // Read with the larger limit, since only the body shows whether this is a bulk request.
    let (single_limit, bulk_limit) = (app.body_limit(), app.bulk_limit());
    let limit = if bulk_limit.bytes > single_limit.bytes { bulk_limit } else { single_limit };
    let body = read_body(&app, &headers, body, limit).await?;
    let stream = find_permitted_stream(&app, &caller, &name)?;
    let (origin, limits) = (origin_of(principal)?, json_limits(&app.config));
    let response_body = match BulkFormat::detect(&headers, &body) {
        Some(_) if body.len() > bulk_limit.bytes => return Err(too_large(bulk_limit).into()),
        Some(format) => {
            let bulk = BulkRequest::parse(format, &body, &limits)?;
            AppendResponse::Batch(append_bulk(&stream, origin, &principal.user, bulk).await?)
        }
        None if body.len() > single_limit.bytes => return Err(too_large(single_limit).into()),
        None => {
            let record = new_record::parse(&body, &limits)?;
            let fault = record_fault(&record, origin);
            let location = stream.append(origin, &principal.user, record).await.await?;
            AppendResponse::Single(rendering::render_position(&location, fault))
        }
    };
    Ok((StatusCode::CREATED, ok(&response_body)).into_response())
}

async fn append_bulk(stream: &Stream, origin: &str, user: &str, bulk: BulkRequest) -> Result<StreamPlaces, Problem> {
    let BulkRequest { format, records, locations } = bulk;
    let faults: Vec<_> = records.iter().map(|record| record_fault(record, origin)).collect();
    let locations_in_log =
        stream.append_all(origin, user, records).await.map_err(|BatchAppendError { record, error }| {
            let mut problem = Problem::from(error);
            if let Some(record) = record {
                problem.message = format!("{}: {}", locations[record], problem.message).into();
            }
            problem
        })?;
    let positions: Vec<_> = locations_in_log
        .iter()
        .zip(faults)
        .map(|(location, fault)| rendering::render_position(location, fault))
        .collect();
    let single = match &positions[..] {
        [single] if format == BulkFormat::Lines => Some(single.clone()),
        _ => None,
    };
    Ok(StreamPlaces { records: positions, single })
}

fn record_fault(record: &NewRecord, origin: &str) -> Option<RecordFault> {
    match record {
        NewRecord::Plain(..) => None,
        NewRecord::Enveloped(envelopes) => envelopes.fault(origin),
    }
}

fn describe_list() -> Operation {
    let origin = "Only records from this origin: `dsh` for external clients, or a tenant name. Defaults to `dsh` if \
                  `partition` is set.";
    let follow = "Keeps the response open and streams the records as JSON Lines, including new records as they arrive. \
                  Without `partition` or `after`, only new records are sent. An empty line is sent after 20 seconds \
                  without a record.";
    let position = json!({"type": "integer", "minimum": 0, "default": 0});
    Operation::new(TAG, "Read a stream's records, oldest first")
        .parameter(Parameter::query("origin", origin))
        .parameter(
            Parameter::query("partition", "Reads only this partition, in offset order.")
                .schema(json!({"type": "integer", "minimum": 0, "maximum": u32::MAX})),
        )
        .parameter(
            Parameter::query("offset", "The first offset to return. Requires `partition`.").schema(position.clone()),
        )
        .parameter(
            Parameter::query("after", "Only records whose `mark` is greater than this value, across all partitions.")
                .schema(position),
        )
        .parameter(Parameter::query("key", "Only records whose key matches this topic or MQTT topic filter."))
        .parameter(
            Parameter::query("max", "The maximum number of records in the response.")
                .schema(json!({"type": "integer", "minimum": 1, "maximum": 1000, "default": 100})),
        )
        .parameter(Parameter::flag("follow", follow))
        .response(200, "The records.", schema::<StreamRecords>())
        .content(JSON_LINES, schema::<StreamRecord>())
        .errors(&[404, 422])
}

async fn list(
    State(app): DshStateExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    uri: Uri,
) -> Result<Response, Error> {
    let stream = find_permitted_stream(&app, &caller, &name)?;
    let mut selection = RecordSelection::parse(&query(&uri))?;
    if selection.is_following {
        let login = SessionLogin::new(&app.auth, caller.principal);
        return Ok(follow(app, login, stream, selection));
    }
    let RecordPage { records, has_more } = selection.next_page(&stream).await?;
    let next = format!("{}{STREAMS_PATH}/{name}/records?{}", caller.base_url, selection.to_query_string());
    let records = records.iter().map(rendering::render_record).collect();
    Ok(ok(&StreamRecords { records, more: has_more, next }))
}

fn describe_list_latest() -> Operation {
    let max = "The maximum number of values per page. Without `max` and `after`, the response contains all values.";
    Operation::new(TAG, "Get the latest values of a stream")
        .parameter(
            Parameter::query("key", "Only topics that match this topic or MQTT topic filter.")
                .schema(json!({"type": "string", "default": "#"})),
        )
        .parameter(Parameter::query("max", max).schema(json!({"type": "integer", "minimum": 1, "maximum": 1000})))
        .parameter(Parameter::query("after", "The cursor from the previous page's `next`."))
        .response(200, "The latest value of each topic that has one.", schema::<StreamLatestValues>())
        .errors(&[404, 422])
}

async fn list_latest(
    State(app): DshStateExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    uri: Uri,
) -> Result<Response, Error> {
    let stream = find_permitted_stream(&app, &caller, &name)?;
    let query = query(&uri);
    let filter = parameter(&query, "key").unwrap_or("#");
    key_validation::check_key_filter(filter)?;
    let Some(LatestPageRequest { after, max }) = LatestPageRequest::parse(&query)? else {
        let values = stream.live.latest(filter).iter().map(rendering::render_latest_value).collect();
        return Ok(ok(&StreamLatestValues { values, more: None, next: None }));
    };
    let (values, after) = stream.live.latest_page(filter, after, max);
    let values = values.iter().map(rendering::render_latest_value).collect();
    let has_more = after.is_some();
    let next = has_more.then(|| {
        let query = LatestPageRequest { after, max }.to_query_string(filter);
        format!("{}{STREAMS_PATH}/{name}/latest?{query}", caller.base_url)
    });
    Ok(ok(&StreamLatestValues { values, more: Some(has_more), next }))
}

/// Looks up the stream and checks that the caller's tenant may use it.
fn find_permitted_stream(app: &DshState, caller: &Caller, name: &str) -> Result<Arc<Stream>, Error> {
    let stream = app.stream(name)?;
    stream.check_tenant(&caller.principal.tenant)?;
    Ok(stream)
}

/// A service's records have its tenant as their origin.
fn origin_of(principal: &Principal) -> Result<&str, Problem> {
    if principal.tenant.as_str() == EXTERNAL_ORIGIN {
        let message = "The tenant 'dsh' cannot write records, because that name is reserved for external clients.";
        return Err(Problem::new(ProblemKind::Forbidden, message));
    }
    Ok(principal.tenant.as_str())
}

/// Streams one JSON line per record until the client disconnects or loses access.
fn follow(
    app: Arc<DshState>,
    login: Option<SessionLogin>,
    stream: Arc<Stream>,
    mut selection: RecordSelection,
) -> Response {
    let newest = stream.watch_newest();
    selection.default_start_to(*newest.borrow());
    let follower = RecordFollower { app, login, stream, selection, newest };
    let lines = stream::unfold(follower, async |mut follower| {
        let lines = follower.next_lines().await?;
        Some((Ok::<_, !>(lines), follower))
    });
    let mut response = ([(CONTENT_TYPE, JSON_LINES)], Body::from_stream(lines)).into_response();
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    response.extensions_mut().insert(EndlessResponse);
    response.extensions_mut().insert(ChecksOwnAccess);
    response
}

struct RecordFollower {
    app: Arc<DshState>,
    login: Option<SessionLogin>,
    stream: Arc<Stream>,
    selection: RecordSelection,
    newest: watch::Receiver<LogMark>,
}

impl RecordFollower {
    /// Returns the next lines, an empty line as a heartbeat, or `None` to end the response.
    async fn next_lines(&mut self) -> Option<Bytes> {
        loop {
            self.newest.mark_unchanged();
            let RecordPage { records, has_more } = match self.selection.next_page(&self.stream).await {
                Ok(page) => page,
                Err(error) => return self.log_read_error(&error),
            };
            let principal = self.login.as_ref()?.principal()?;
            principal.require(ROLE).ok()?;
            self.stream.check_tenant(&principal.tenant).ok()?;
            if !records.is_empty() {
                let mut lines = Vec::new();
                for record in &records {
                    write_json(&rendering::render_record(record), &mut lines);
                    lines.push(b'\n');
                }
                return Some(lines.into());
            }
            if has_more {
                continue;
            }
            tokio::select! {
                () = self.app.closing.cancelled() => return None,
                () = self.stream.deleted.cancelled() => return None,
                changed = self.newest.changed() => changed.ok()?,
                () = sleep(HEARTBEAT_INTERVAL) => return Some("\n".into()),
            }
        }
    }

    fn log_read_error(&self, error: &StoreError) -> Option<Bytes> {
        tracing::warn!(%error, cause = ?error, stream = &*self.stream.name, "failed to read records");
        None
    }
}
