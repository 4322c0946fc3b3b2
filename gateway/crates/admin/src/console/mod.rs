//! Serves the web console's files at `/console/`, without authentication, and redirects browsers there from `/`.
//!
//! Redirects are relative, so that they also work behind a proxy that adds a path prefix.
//!
//! The modules are served as one script, and the styles as one sheet. A file is prepared at its first request, so an
//! unused console costs no memory or startup time.

mod bundle;
mod style_sheet;

use std::convert::Infallible;
use std::io::Write as _;
use std::sync::{Arc, OnceLock};

use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use axum::routing::MethodFilter;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures_util::stream;
use hyper::header::{
    ACCEPT, ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_SECURITY_POLICY, CONTENT_TYPE,
    ETAG, IF_NONE_MATCH, LOCATION, REFERRER_POLICY, VARY, X_CONTENT_TYPE_OPTIONS, X_FRAME_OPTIONS,
};
use hyper::{HeaderMap, Method, StatusCode, Uri};
use siphasher::sip::SipHasher13;
use tidegate_server::http::methods::on;
use tidegate_server::http::request::{accepts, list_items};
use tidegate_server::http::response_budget::CHUNK_BYTES;
use tidegate_server::http::routes::{HttpRoute, route};

use self::bundle::{ENTRY, bundle};
use super::routes::not_found;
use super::{AdminState, AdminStateExtractor};
use crate::embedded::ConsoleArchive;

/// The console's paths. They are not part of the API, so the OpenAPI document leaves them out.
pub(super) const PATHS: [&str; 4] = ["/", "/console", "/console/", "/console/{*file}"];

/// Routing all methods gives them the 404 of an unknown path instead of a 405.
const ALL_METHODS: MethodFilter = MethodFilter::GET
    .or(MethodFilter::HEAD)
    .or(MethodFilter::POST)
    .or(MethodFilter::PUT)
    .or(MethodFilter::PATCH)
    .or(MethodFilter::DELETE)
    .or(MethodFilter::OPTIONS)
    .or(MethodFilter::TRACE);

const JAVASCRIPT: &str = "text/javascript; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

/// The other modules and style sheets are parts of the two bundles.
const SERVED: [&str; 4] = [ENTRY, style_sheet::ENTRY, "index.html", "logo.svg"];

/// One entry for each of [`SERVED`], filled at the file's first request. An unused console costs nothing, and anonymous
/// clients cannot make the gateway compress a file twice.
static PREPARED: [OnceLock<PreparedFile>; SERVED.len()] = [const { OnceLock::new() }; SERVED.len()];

struct PreparedFile {
    /// Sent as a weak tag, because both encodings share it.
    etag: String,
    plain: Box<[u8]>,
    gzip: Box<[u8]>,
}

impl PreparedFile {
    fn new(path: &str) -> Self {
        let archive = ConsoleArchive::load();
        let files = archive.files();
        let &(_, source) = files.iter().find(|(name, _)| *name == path).expect("invariant: served files are embedded");
        let text = match path {
            ENTRY => bundle(files.iter().copied().filter(|(path, _)| content_type(path) == JAVASCRIPT)),
            style_sheet::ENTRY => style_sheet::bundle(source, &files),
            _ => source.to_owned(),
        };
        let content = text.as_bytes();
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        let gzip = encoder.write_all(content).and_then(|()| encoder.finish());
        Self {
            etag: format!("\"{:016x}\"", SipHasher13::new().hash(content)),
            plain: content.into(),
            gzip: gzip.expect("invariant: writing to a Vec does not fail").into(),
        }
    }
}

pub(super) fn routes() -> impl Iterator<Item = HttpRoute<Arc<AdminState>>> {
    PATHS.into_iter().map(|path| route(path, on("GET", ALL_METHODS, serve)))
}

async fn serve(State(app): AdminStateExtractor, method: Method, uri: Uri, headers: HeaderMap) -> Response {
    let response = match uri.path() {
        _ if !app.config.console.enabled || !matches!(method, Method::GET | Method::HEAD) => None,
        "/" => accepts(&headers, &ACCEPT, "text/html").then(|| redirect("console/")),
        "/console" => Some(redirect("console/")),
        "/console/" => file("/console/index.html", &headers).await,
        path => file(path, &headers).await,
    };
    match response {
        Some(response) => response,
        None => not_found(uri, headers).await,
    }
}

/// Temporary, because browsers keep a permanent redirect even after the console is turned off.
fn redirect(location: &'static str) -> Response {
    (StatusCode::FOUND, [(LOCATION, location)]).into_response()
}

async fn prepared_file(path: &str) -> Option<&'static PreparedFile> {
    let index = SERVED.iter().position(|served| *served == path)?;
    if let Some(prepared) = PREPARED[index].get() {
        return Some(prepared);
    }
    // On a small box, compressing the script takes long enough to delay messages.
    tokio::task::spawn_blocking(move || PREPARED[index].get_or_init(|| PreparedFile::new(SERVED[index]))).await.ok()
}

async fn file(request_path: &str, headers: &HeaderMap) -> Option<Response> {
    let path = request_path.strip_prefix("/console/")?;
    let prepared = prepared_file(path).await?;
    let common_headers = [
        (ETAG, &*format!("W/{}", prepared.etag)),
        // Browsers must revalidate, or they would mix the files of two versions after an upgrade.
        (CACHE_CONTROL, "no-cache"),
        (VARY, "accept-encoding"),
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_FRAME_OPTIONS, "DENY"),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
    ];
    if list_items(headers, &IF_NONE_MATCH).any(|tag| tag == "*" || tag.trim_start_matches("W/") == prepared.etag) {
        return Some((StatusCode::NOT_MODIFIED, common_headers).into_response());
    }
    let encoding = accepts(headers, &ACCEPT_ENCODING, "gzip").then_some([(CONTENT_ENCODING, "gzip")]);
    let bytes = if encoding.is_some() { &*prepared.gzip } else { &*prepared.plain };
    let content_headers = [(CONTENT_TYPE, content_type(path).to_owned()), (CONTENT_LENGTH, bytes.len().to_string())];
    // Streamed from static memory, so that anonymous clients cannot use up the budget for unsent responses.
    let chunks: Vec<_> = bytes.chunks(CHUNK_BYTES).map(Bytes::from_static).map(Ok::<_, Infallible>).collect();
    Some((common_headers, content_headers, encoding, Body::from_stream(stream::iter(chunks))).into_response())
}

fn content_type(path: &str) -> &'static str {
    match path.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("js") => JAVASCRIPT,
        Some("css") => CSS,
        Some("svg") => "image/svg+xml",
        _ => "application/octet-stream",
    }
}
