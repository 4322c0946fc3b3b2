//! What browsers ask and have to be told before a page of another origin may use the API: nothing, unless the operator has
//! named the origin in `http.cors_origins`.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use hyper::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_HEADERS,
    ACCESS_CONTROL_REQUEST_METHOD, HeaderValue, ORIGIN, VARY,
};
use hyper::{HeaderMap, Method, StatusCode};

use crate::base::config::HttpConfig;

/// The response headers that the APIs use, and that browsers hide from scripts unless they are listed.
const EXPOSED: &str = "Location, Link, NGSILD-Results-Count, NGSILD-Tenant, Preference-Applied, Retry-After, Allow, \
                       WWW-Authenticate, Accept-Encoding, Accept-Ranges, Content-Disposition, Content-Range, ETag";

/// Answers the question before a request, and marks the answers to requests.
pub(crate) async fn answer(State(config): State<Arc<HttpConfig>>, request: Request, next: Next) -> Response {
    let headers = request.headers();
    let origin = headers.get(ORIGIN).filter(|origin| origin.to_str().is_ok_and(|origin| config.allows_origin(origin)));
    let Some(origin) = origin.cloned() else { return next.run(request).await };
    let is_question = request.method() == Method::OPTIONS && headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD);
    let mut response = if is_question { permission(headers) } else { next.run(request).await };
    let headers = response.headers_mut();
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static(EXPOSED));
    headers.append(VARY, HeaderValue::from_static("Origin"));
    response
}

/// Every header that is asked for is allowed: an origin that is named may do what its user may.
fn permission(asked: &HeaderMap) -> Response {
    let mut response = StatusCode::NO_CONTENT.into_response();
    let headers = response.headers_mut();
    headers.insert(ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("GET, POST, PUT, PATCH, DELETE"));
    headers.insert(ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static("600"));
    if let Some(wanted) = asked.get(ACCESS_CONTROL_REQUEST_HEADERS) {
        headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, wanted.clone());
    }
    response
}
