//! The routes, below `/influx` on the HTTP listeners and at the root of this API's own listeners.

use std::sync::Arc;

use axum::Router;
use axum::response::{IntoResponse as _, Response};
use hyper::{StatusCode, Uri};
use serde_json::json;
use tidegate_influxql::FLUX_REFUSAL;
use tidegate_server::http::methods::{get, post};
use tidegate_server::http::request::{parameter, query};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::{HttpRoute, route, router};

use crate::access::{QUERY_ROLES, WRITE_ROLES};
use crate::error::{InfluxError, json_response};
use crate::query::handler;
use crate::state::{InfluxApp, VERSION, with_version};
use crate::write;

/// The path below which the gateway's HTTP listeners serve this API.
pub const PREFIX: &str = "/influx";
const WRITERS: Access = Access::AnyRole(WRITE_ROLES);
const QUERY_USERS: Access = Access::AnyRole(QUERY_ROLES);

/// All routes, below `prefix`.
pub fn routes(prefix: &str) -> Vec<HttpRoute<Arc<InfluxApp>>> {
    vec![
        route(format!("{prefix}/write"), post(WRITERS, write::write_v1)),
        route(format!("{prefix}/api/v2/write"), post(WRITERS, write::write_v2)),
        // A disconnect must cancel a query. What it changes, it changes on its own thread.
        route(format!("{prefix}/query"), get(QUERY_USERS, handler::query).post(QUERY_USERS, handler::query))
            .stateless(),
        route(format!("{prefix}/ping"), get(Access::Public, ping)).stateless(),
        route(format!("{prefix}/health"), get(Access::Public, health)).stateless(),
    ]
}

/// The router of `influx.addr` and `influx.https_addr`, which serves nothing but this API.
pub fn own_router(app: Arc<InfluxApp>) -> Router {
    router(routes(""), app).fallback(async |uri: Uri| unknown_path(uri.path()))
}

/// The response for a path, without the prefix, that has no route.
pub fn unknown_path(path: &str) -> Response {
    let error = if path == "/api/v2/query" {
        // To a client, a 404 would mean that the bucket is missing.
        InfluxError::bad_request(FLUX_REFUSAL)
    } else {
        InfluxError::new(StatusCode::NOT_FOUND, format!("not found: {}", alternative(path)))
    };
    with_version(if path.starts_with("/api/v2/") { error.into_v2_response() } else { error.into_response() })
}

/// Tidegate's way to do the job of one of InfluxDB's other routes.
fn alternative(path: &str) -> &'static str {
    match Vec::from_iter(path.split('/').skip(1).take(3))[..] {
        ["api", "v2", "buckets" | "dbrps"] => {
            "a bucket is a database; send CREATE DATABASE or SHOW DATABASES to /query"
        }
        ["api", "v2", "delete"] => {
            "each series is a device, so delete its points with `tidegate device delete-readings`"
        }
        ["api", "v2", "authorizations" | "me" | "orgs" | "setup" | "signin" | "users"] => {
            "manage users with `tidegate user`; a token is USER:PASSWORD, and any organization is accepted"
        }
        ["api", "v2", "tasks" | "checks" | "notificationRules" | "notificationEndpoints"] => {
            "rules compute values and raise alarms, and outputs send notifications; see `tidegate rule` and \
             `tidegate output`"
        }
        ["api", "v2", "backup" | "restore"] => "use `tidegate backup` and `tidegate restore`",
        ["debug", ..] | ["metrics"] => "use `tidegate status`, or /metrics on the gateway's HTTP listener",
        _ => "this API has /write, /api/v2/write, /query, /ping and /health",
    }
}

async fn ping(uri: Uri) -> Response {
    match parameter(&query(&uri), "verbose") {
        None | Some("0" | "false") => StatusCode::NO_CONTENT.into_response(),
        Some(_) => json_response(StatusCode::OK, &json!({"version": VERSION})),
    }
}

async fn health() -> Response {
    let body = json!({"name": "influxdb", "message": "ready", "status": "pass", "checks": [], "version": VERSION});
    json_response(StatusCode::OK, &body)
}
