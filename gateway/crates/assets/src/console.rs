//! Serves the web console's files at `/console/`, without authentication, and redirects browsers there from `/`.
//!
//! Redirects are relative, so that they also work behind a proxy that adds a path prefix.
//!
//! The files are served as written. The build compresses them, so the console costs no startup time.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use axum::routing::MethodFilter;
use bytes::Bytes;
use futures_util::stream;
use hyper::header::{
    ACCEPT, ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_SECURITY_POLICY, CONTENT_TYPE,
    ETAG, HeaderName, IF_NONE_MATCH, LOCATION, REFERRER_POLICY, VARY, X_CONTENT_TYPE_OPTIONS, X_FRAME_OPTIONS,
};
use hyper::{HeaderMap, Method, StatusCode, Uri};
use tidegate_feature::routes::not_found;
use tidegate_feature::{Gateway, GatewayExtractor};
use tidegate_server::http::methods::on;
use tidegate_server::http::request::{accepts, list_items};
use tidegate_server::http::response_budget::CHUNK_BYTES;
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::{HttpRoute, route};

use crate::embedded::{CONSOLE_VERSION, ConsoleFile};

/// The console's paths. They are not part of the API, so the OpenAPI document leaves them out.
const PATHS: [&str; 4] = ["/", "/console", "/console/", "/console/{*file}"];

/// Routing all methods gives them the 404 of an unknown path instead of a 405.
const ALL_METHODS: MethodFilter = MethodFilter::GET
    .or(MethodFilter::HEAD)
    .or(MethodFilter::POST)
    .or(MethodFilter::PUT)
    .or(MethodFilter::PATCH)
    .or(MethodFilter::DELETE)
    .or(MethodFilter::OPTIONS)
    .or(MethodFilter::TRACE);

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

/// Lets an open tab notice an upgrade before it imports further modules; see `gateway/console/lib/page-loader.js`.
const VERSION_HEADER: &str = "tidegate-console-version";

pub(super) fn routes() -> impl Iterator<Item = HttpRoute<Arc<Gateway>>> {
    PATHS.into_iter().map(|path| route(path, on("GET", ALL_METHODS, Access::Public, serve)))
}

async fn serve(State(app): GatewayExtractor, method: Method, uri: Uri, headers: HeaderMap) -> Response {
    let response = match uri.path() {
        _ if !app.config.console.enabled || !matches!(method, Method::GET | Method::HEAD) => None,
        "/" => accepts(&headers, &ACCEPT, "text/html").then(|| redirect("console/")),
        "/console" => Some(redirect("console/")),
        "/console/" => file("/console/index.html", &headers),
        path => file(path, &headers),
    };
    match response {
        Some(response) => response,
        None => not_found(&uri),
    }
}

/// Temporary, because browsers keep a permanent redirect even after the console is turned off.
fn redirect(location: &'static str) -> Response {
    (StatusCode::FOUND, [(LOCATION, location)]).into_response()
}

fn file(request_path: &str, headers: &HeaderMap) -> Option<Response> {
    let path = request_path.strip_prefix("/console/")?;
    let file = ConsoleFile::find(path)?;
    let common_headers = [
        // The tag is weak, because both encodings share it.
        (ETAG, &*format!("W/{}", file.etag)),
        (HeaderName::from_static(VERSION_HEADER), CONSOLE_VERSION),
        // Browsers must revalidate, or they would mix the files of two versions after an upgrade.
        (CACHE_CONTROL, "no-cache"),
        (VARY, "accept-encoding"),
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_FRAME_OPTIONS, "DENY"),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
    ];
    if list_items(headers, &IF_NONE_MATCH).any(|tag| tag == "*" || tag.trim_start_matches("W/") == file.etag) {
        return Some((StatusCode::NOT_MODIFIED, common_headers).into_response());
    }
    let encoding = accepts(headers, &ACCEPT_ENCODING, "gzip").then_some([(CONTENT_ENCODING, "gzip")]);
    let bytes = if encoding.is_some() { file.gzip } else { file.plain() };
    let content_headers = [(CONTENT_TYPE, content_type(path).to_owned()), (CONTENT_LENGTH, bytes.len().to_string())];
    // Streamed from static memory, so that anonymous clients cannot use up the budget for unsent responses.
    let chunks: Vec<_> = bytes.chunks(CHUNK_BYTES).map(Bytes::from_static).map(Ok::<_, !>).collect();
    Some((common_headers, content_headers, encoding, Body::from_stream(stream::iter(chunks))).into_response())
}

fn content_type(path: &str) -> &'static str {
    match path.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "application/octet-stream",
    }
}
