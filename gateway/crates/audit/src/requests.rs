//! Decides which requests are recorded. A route that is not listed here records each successful writing request.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::Method;
use axum::response::Response;
use axum::routing::MethodFilter;
use futures_util::future::BoxFuture;
use tidegate_engine::audit::{Actor, AuditScope};
use tidegate_engine::store_admission::StoreAdmission;
use tidegate_server::access::{ClientConnection, DEFAULT_TENANT};
use tidegate_server::http::methods::{Interceptor, NextHandler};
use tidegate_server::http::request::query;
use tidegate_server::http::routes::HttpRoute;
use tidegate_server::http::shared_state::{HandlerState, SharedState};

/// The paths that record nothing. A final `*` matches any rest.
const EXEMPT: &[&str] = &[
    // Data.
    "/data/v0/*",
    "/influx/*",
    "/ngsi-ld/v1/entities/{id}/attrs*",
    "/tidegate/v1/link",
    "/tidegate/v1/streams/{name}/records",
    "/tidegate/v1/webhooks/*",
    // Short-lived tokens.
    "/auth/v0/token",
    "/datastreams/v0/mqtt/token",
    "/notification2/token",
    "/tidegate/v1/login",
    // Reads and trials.
    "/identity/search",
    "/ngsi-ld/v1/entityOperations/query",
    "/tidegate/v1/inputs/{name}/explain",
    "/tidegate/v1/inputs/{name}/query",
    "/tidegate/v1/plugins/{name}/versions/{version}/try",
    "/tidegate/v1/rule-trials",
    "/tidegate/v1/script-trials",
    "/tidegate/v1/subscriptions/{id}/explain",
];
/// The paths of device data, which record only a DELETE.
const DATA: &[&str] = &["/alarm/*", "/event/*", "/identity/*", "/measurement/*", "/ngsi-ld/v1/entities*"];
/// The paths that devices report to, but that can also change the set-up. Besides a DELETE, they record only what their
/// handlers describe.
const MIXED: &[&str] = &["/devicecontrol/operations/{id}", "/inventory/*", "/ngsi-ld/v1/entityOperations/*"];

/// A backup takes all data out of the gateway, so the degraded mode keeps its entry in memory. The entries of other
/// requests, such as commands, could fill that memory.
const BACKUPS: &str = "/tidegate/v1/backup";

/// The parameters that select what a request deletes. Any other may be a secret.
const SHOWN_PARAMETERS: &[&[&str]] = &[
    &["all", "cascade", "forceCascade", "discardState", "prune", "purge", "tenant"],
    &["at", "from", "to", "above", "below", "fragment"],
    &["dateFrom", "dateTo", "createdFrom", "createdTo", "lastUpdatedFrom", "lastUpdatedTo"],
    &["source", "deviceId", "agentId", "type", "status", "severity", "resolved", "context"],
    &["fragmentType", "valueFragmentType", "valueFragmentSeries", "id", "idPattern", "attrs", "q"],
];

/// Makes the writing methods of a route record their requests. Exempt ones stay as they are, and so cost nothing.
pub fn audited<S: HandlerState + Clone>(route: HttpRoute<S>, app: &Arc<SharedState>) -> HttpRoute<S> {
    route.intercept(&|path, method| interceptor(app, path, method))
}

fn interceptor(app: &Arc<SharedState>, path: &str, method: MethodFilter) -> Option<Interceptor> {
    let matches = |pattern: &&str| pattern.strip_suffix('*').map_or(path == *pattern, |start| path.starts_with(start));
    let is_deletion = method == MethodFilter::DELETE;
    if method == MethodFilter::GET || EXEMPT.iter().any(matches) || (!is_deletion && DATA.iter().any(matches)) {
        return None;
    }
    let has_default = is_deletion || !MIXED.iter().any(matches);
    let app = app.clone();
    Some(Arc::new(move |request, next| record(app.clone(), has_default, request, next)))
}

fn record(
    app: Arc<SharedState>,
    has_default: bool,
    request: Request,
    next: NextHandler,
) -> BoxFuture<'static, Response> {
    // One handler can serve several methods.
    if request.method().is_safe() {
        return next(request);
    }
    let scope = AuditScope::new(actor(&request), &app.clock);
    if has_default {
        let action = match *request.method() {
            Method::DELETE => "delete",
            Method::POST => "run",
            _ => "update",
        };
        scope.set_default(action, request.uri().path());
    }
    let is_backup = request.uri().path().starts_with(BACKUPS);
    Box::pin(async move {
        let response = scope.enter(next(request)).await;
        let finish = scope.finish(&app.writer, response.status().is_success());
        if is_backup {
            StoreAdmission::despite_faults().enter(finish).await;
        } else {
            finish.await;
        }
        response
    })
}

fn actor(request: &Request) -> Actor {
    let mut line = format!("{} {}", request.method(), request.uri().path());
    let mut separator = '?';
    for (name, value) in query(request.uri()) {
        if SHOWN_PARAMETERS.iter().any(|names| names.contains(&&*name)) {
            line += &format!("{separator}{name}={value}");
            separator = '&';
        }
    }
    // A request that was built from an MQTT publication has its actor.
    if let Some(actor) = request.extensions().get::<Actor>() {
        return Actor { request: Some(line), ..actor.clone() };
    }
    let peer = request.extensions().get::<ClientConnection>();
    let from = peer.map(|peer| peer.address().to_canonical().to_string());
    // Authentication replaces the tenant and the user.
    Actor { from, request: Some(line), ..Actor::local(&DEFAULT_TENANT.into(), "(no login)", "http") }
}
