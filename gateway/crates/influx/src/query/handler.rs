//! Admits a query, and runs it on a thread of its own. A pooled thread could not get its normal priority back.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::{Request, State};
use axum::response::Response;
use hyper::body::Body as _;
use hyper::header::{CACHE_CONTROL, CONTENT_ENCODING, CONTENT_TYPE, HeaderValue};
use tidegate_base::process::background::lower_priority;
use tidegate_engine::audit::Actor;
use tidegate_influxql::{QueryError, ResponseFormat};
use tidegate_server::access::{ClientConnection, Principal, Role};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::problem::Problem;
use tidegate_server::http::request::read_body;
use tidegate_server::http::stream_limits::{StreamLimits, StreamPermit};
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use super::reader::QueryReader;
use super::request::QueryRequest;
use super::response::{self, ResponsePart, ResponseSender};
use super::storage::UserStorage;
use crate::access::WRITE_ROLES;
use crate::error::InfluxError;
use crate::point::NS_PER_MS;
use crate::settings::InfluxConfig;
use crate::state::InfluxApp;

/// Each running query can take a core and `influx.query_bytes`.
const QUERY_LIMITS: StreamLimits = StreamLimits {
    per_user: 3,
    per_tenant: 4,
    total: 5,
    name: "InfluxQL queries at once",
    advice: "This one has waited for influx.query_seconds; try again later.",
};

pub(crate) async fn query(
    State(app): State<Arc<InfluxApp>>,
    caller: Caller,
    request: Request,
) -> Result<Response, InfluxError> {
    let actor = actor_of(&caller, &request);
    let request = read_request(&app, request).await?;
    let content_type = if request.options.format == ResponseFormat::Csv { "text/csv" } else { "application/json" };

    let permit = admit(&app, &caller.principal, &request).await?;
    let task = app.core.tasks.token();
    let runtime = Handle::current();
    let (sender, receiver) = mpsc::channel(1);
    let thread = std::thread::Builder::new().name("influx-query".to_owned()).spawn(move || {
        let _guards = (permit, task, runtime.enter());
        if let Err(error) = run(&app, &caller, actor, request, &sender) {
            // The channel is still empty, so this fails only if the client has gone.
            let _ = sender.try_send(ResponsePart::Refusal(error));
        }
    });
    thread.map_err(|_| Problem::unavailable("the system has no thread left for the query; try again later"))?;

    let mut response = response::receive(receiver).await?;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

/// The audit log leaves out this API's requests, so a query that changes something opens a scope of its own.
fn actor_of(caller: &Caller, request: &Request) -> Actor {
    let peer = request.extensions().get::<ClientConnection>();
    Actor {
        from: peer.map(|peer| peer.address().to_canonical().to_string()),
        // The parameters can hold a password.
        request: Some(format!("{} {}", request.method(), request.uri().path())),
        ..Actor::local(&caller.principal.tenant, &caller.principal.user, "http")
    }
}

/// Releases the body's share of the memory for bodies on return, because writes wait for that memory.
async fn read_request(app: &InfluxApp, request: Request) -> Result<QueryRequest, InfluxError> {
    let (mut parts, body) = request.into_parts();
    // With compression enabled, the Python client sends this header on requests without a body too.
    if body.is_end_stream() {
        parts.headers.remove(CONTENT_ENCODING);
    }
    let body = read_body(&app.core, &parts.headers, body, app.core.body_limit()).await?;
    QueryRequest::parse(&parts, &body)
}

/// Checks the role that the first statement needs, and waits until the query may run.
async fn admit(app: &InfluxApp, user: &Principal, request: &QueryRequest) -> Result<StreamPermit, Problem> {
    if request.starts_with_read() {
        user.require(Role::MeasurementRead)?;
    } else if request.only_creates() {
        user.require_any(WRITE_ROLES)?;
    }
    let may_read_data = !request.only_creates() && user.allows(Role::MeasurementRead);
    let queue = if may_read_data { &app.queries.running } else { &app.queries.creating };
    if let Ok(permit) = queue.acquire(user, &QUERY_LIMITS) {
        return Ok(permit);
    }
    // Dashboards send the queries of all their panels at once, so those beyond the limit wait.
    let _waiting = app.queries.waiting.add(user, request.bytes())?;
    let max_wait = Duration::from_secs(app.core.config.section::<InfluxConfig>().query_seconds);
    queue.acquire_within(user, &QUERY_LIMITS, max_wait).await
}

/// Fails only before the response has started.
fn run(
    app: &InfluxApp,
    caller: &Caller,
    actor: Actor,
    request: QueryRequest,
    parts: &mpsc::Sender<ResponsePart>,
) -> Result<(), InfluxError> {
    let QueryRequest { text, params, mut options } = request;
    let config = app.core.config.section::<InfluxConfig>();
    let started = Instant::now();
    let check = || {
        if parts.is_closed() || app.core.stopping.is_cancelled() {
            return Err(QueryError("query interrupted".to_owned()));
        }
        if started.elapsed().as_secs() >= config.query_seconds {
            let advice = "select a shorter time range or fewer series, or raise influx.query_seconds";
            return Err(QueryError(format!("query-timeout limit exceeded; {advice}")));
        }
        Ok(())
    };
    // Writers may wait for the catalog's lock, so load it at normal priority.
    let catalog = Handle::current().block_on(app.catalogs.get(&caller.principal.tenant))?;
    // If the system forbids this, the query merely competes with the other threads.
    let _ = lower_priority();
    let query =
        tidegate_influxql::parse(&text, params.as_deref()).map_err(|error| InfluxError::bad_request(error.0))?;
    let roles = if query.reads_data() { &[Role::MeasurementRead] } else { WRITE_ROLES };
    caller.principal.require_any(roles).map_err(Problem::from)?;

    // The end of the millisecond, so that `time <= now()` includes a point that was just written without a time.
    options.now = app.core.clock.now_ms().saturating_mul(NS_PER_MS).saturating_add(NS_PER_MS - 1);
    options.limits.max_memory_bytes = config.query_bytes;
    let reader = QueryReader {
        reads: &app.core.long_reads,
        slices: &app.queries.slices,
        check: &check,
        max_bytes: config.query_bytes,
        open_cursors: Rc::default(),
    };
    let storage = UserStorage::new(app, caller, actor, catalog, &reader);
    let mut out = ResponseSender::new(&app.core, parts);
    if let Err(error) = tidegate_influxql::execute(&query, &options, &storage, &mut out).and_then(|()| out.finish()) {
        tracing::debug!(%error, "a client has not read the response to its InfluxQL query");
    }
    Ok(())
}
