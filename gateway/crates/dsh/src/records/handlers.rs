//! Handlers for `/tidegate/v1/streams/{name}/records` and `/tidegate/v1/streams/{name}/latest`.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing;
use bytes::Bytes;
use futures_util::stream;
use hyper::header::{CONNECTION, CONTENT_TYPE, HeaderValue};
use hyper::http::request::Parts;
use hyper::{StatusCode, Uri};
use serde_json::{Value, json};
use tidegate_server::access::{Principal, Role, SessionLogin};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::keep_alive::EndlessResponse;
use tidegate_server::http::problem::{Problem, ProblemKind};
use tidegate_server::http::request::{PathParams, json_limits, parameter, query, read_body, too_large};
use tidegate_server::http::routes::{HttpRoute, route};
use tidegate_store::StoreError;
use tokio::sync::watch;
use tokio::time::sleep;

use super::bulk::{BulkFormat, BulkRequest};
use super::latest_page::LatestPageRequest;
use super::query_parameters::{RecordPage, RecordSelection};
use super::{key_validation, new_record, rendering};
use crate::error::Error;
use crate::log::{BatchAppendError, EXTERNAL_ORIGIN, LogMark, RecordFault};
use crate::streams::{NewRecord, Stream};
use crate::{DshState, DshStateExtractor};

const ROLE: Role = Role::TidegateStreamData;
/// An idle streaming response sends an empty line this often, so that each end notices a dead peer.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(20);

pub(crate) fn routes() -> Vec<HttpRoute<Arc<DshState>>> {
    vec![
        route("/tidegate/v1/streams/{name}/records", "GET, POST", routing::get(list).post(create)).stateless(),
        route("/tidegate/v1/streams/{name}/latest", "GET", routing::get(list_latest)).stateless(),
    ]
}

/// POST: appends one or more records, and responds after the commit.
pub(crate) async fn create(
    State(app): DshStateExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    request: Request,
) -> Result<Response, Error> {
    let principal = caller.require(ROLE)?;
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
            append_bulk(&stream, origin, &principal.user, BulkRequest::parse(format, &body, &limits)?).await?
        }
        None if body.len() > single_limit.bytes => return Err(too_large(single_limit).into()),
        None => {
            let record = new_record::parse(&body, &limits)?;
            let fault = record_fault(&record, origin);
            rendering::render_receipt(&stream.append(origin, &principal.user, record).await.await?, fault)
        }
    };
    Ok((StatusCode::CREATED, ok(&response_body)).into_response())
}

async fn append_bulk(stream: &Stream, origin: &str, user: &str, bulk: BulkRequest) -> Result<Value, Problem> {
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
    let receipts: Vec<_> = locations_in_log
        .iter()
        .zip(faults)
        .map(|(location, fault)| rendering::render_receipt(location, fault))
        .collect();
    let mut response_body = match &receipts[..] {
        // One JSON line is also a valid single-record request, so include the fields of that response.
        [single] if format == BulkFormat::Lines => single.clone(),
        _ => json!({}),
    };
    response_body["records"] = receipts.into();
    Ok(response_body)
}

fn record_fault(record: &NewRecord, origin: &str) -> Option<RecordFault> {
    match record {
        NewRecord::Plain(..) => None,
        NewRecord::Enveloped(envelopes) => envelopes.fault(origin),
    }
}

/// GET: returns a page of records, or streams them with `follow=true`.
pub(crate) async fn list(
    State(app): DshStateExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    uri: Uri,
) -> Result<Response, Error> {
    caller.require(ROLE)?;
    let stream = find_permitted_stream(&app, &caller, &name)?;
    let mut selection = RecordSelection::parse(&query(&uri))?;
    if selection.is_following {
        let login = SessionLogin::new(&app.auth, caller.principal);
        return Ok(follow(app, login, stream, selection));
    }
    let RecordPage { records, has_more } = selection.next_page(&stream).await?;
    let next = format!("{}/tidegate/v1/streams/{name}/records?{}", caller.base_url, selection.to_query_string());
    let records: Vec<Value> = records.iter().map(rendering::render_record).collect();
    Ok(ok(&json!({"records": records, "more": has_more, "next": next})))
}

/// GET: returns all latest values, or one page of them.
pub(crate) async fn list_latest(
    State(app): DshStateExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    uri: Uri,
) -> Result<Response, Error> {
    caller.require(ROLE)?;
    let stream = find_permitted_stream(&app, &caller, &name)?;
    let query = query(&uri);
    let filter = parameter(&query, "key").unwrap_or("#");
    key_validation::check_key_filter(filter)?;
    let Some(LatestPageRequest { after, max }) = LatestPageRequest::parse(&query)? else {
        let values: Vec<_> = stream.live.latest(filter).iter().map(rendering::render_latest_value).collect();
        return Ok(ok(&json!({"values": values})));
    };
    let (values, after) = stream.live.latest_page(filter, after, max);
    let mut page = json!({"more": after.is_some()});
    page["values"] = values.iter().map(rendering::render_latest_value).collect();
    if after.is_some() {
        let query = LatestPageRequest { after, max }.to_query_string(filter);
        page["next"] = format!("{}/tidegate/v1/streams/{name}/latest?{query}", caller.base_url).into();
    }
    Ok(ok(&page))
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
        Some((Ok::<_, Infallible>(lines), follower))
    });
    let mut response = ([(CONTENT_TYPE, "application/x-ndjson")], Body::from_stream(lines)).into_response();
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    response.extensions_mut().insert(EndlessResponse);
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
                let lines: String =
                    records.iter().map(|record| format!("{}\n", rendering::render_record(record))).collect();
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
