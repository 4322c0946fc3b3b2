//! The response for a path without a route, in the error format of its API.

use axum::response::{IntoResponse as _, Response};
use hyper::{HeaderMap, Uri};
use tidegate_core::error::ApiError;
use tidegate_influx::routes as influx;

/// The 404 fallback. Clients check the error identifier to detect whether a microservice is installed.
pub(super) async fn not_found(uri: Uri, headers: HeaderMap) -> Response {
    if let Some(response) = tidegate_ngsi::unknown_paths::response(uri.path(), &headers) {
        return response;
    }
    if let Some(path) = uri.path().strip_prefix(influx::PREFIX).filter(|path| path.starts_with('/')) {
        return influx::unknown_path(path);
    }
    if matches!(uri.path(), "/write" | "/api/v2/write" | "/query" | "/ping") {
        let message = "There is nothing at this path. The InfluxDB API is below /influx.";
        return ApiError::not_found("general", message).into_response();
    }
    let api = if uri.path().starts_with("/service/") { "microservice" } else { "general" };
    ApiError::not_found(api, "There is nothing at this path.").into_response()
}
