//! CORS for the origins in `http.cors_origins`.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use hyper::header::{ACCESS_CONTROL_REQUEST_METHOD, HeaderName, ORIGIN};
use hyper::{Method, StatusCode};
use tidegate_base::config::HttpConfig;
use tower_http::cors::{AllowHeaders, AllowOrigin, CorsLayer};
use tower_layer::Layer as _;
use tower_service::Service as _;

/// The response headers that the APIs use, and that browsers hide from scripts unless they are listed.
const EXPOSED_HEADERS: [&str; 13] = [
    "location",
    "link",
    "ngsild-results-count",
    "ngsild-tenant",
    "preference-applied",
    "retry-after",
    "allow",
    "www-authenticate",
    "accept-encoding",
    "accept-ranges",
    "content-disposition",
    "content-range",
    "etag",
];

/// All request headers are allowed, because a page of an allowed origin may do whatever its user may do.
static POLICY: LazyLock<CorsLayer> = LazyLock::new(|| {
    CorsLayer::new()
        .allow_origin(AllowOrigin::mirror_request())
        .allow_methods([Method::GET, Method::POST, Method::PUT, Method::PATCH, Method::DELETE])
        .allow_headers(AllowHeaders::mirror_request())
        .expose_headers(EXPOSED_HEADERS.map(HeaderName::from_static))
        .max_age(Duration::from_secs(600))
        .vary([ORIGIN])
});

/// Applies the CORS policy to requests from allowed origins. Other requests bypass it, because [`CorsLayer`] answers
/// every OPTIONS request with 200, where the routes answer 405. Browsers send no plain OPTIONS request across
/// origins, because the policy does not allow that method.
pub async fn apply(State(config): State<Arc<HttpConfig>>, request: Request, next: Next) -> Response {
    let origin = request.headers().get(ORIGIN).and_then(|origin| origin.to_str().ok());
    let is_options = request.method() == Method::OPTIONS;
    let is_preflight = is_options && request.headers().contains_key(ACCESS_CONTROL_REQUEST_METHOD);
    if !origin.is_some_and(|origin| config.allows_origin(origin)) || is_options && !is_preflight {
        return next.run(request).await;
    }
    let Ok(mut response) = POLICY.layer(next).call(request).await;
    if is_preflight {
        *response.status_mut() = StatusCode::NO_CONTENT;
    }
    response
}
