//! Middleware for every NGSI-LD route: handles `OPTIONS`, and adds the tenant header to errors.

use axum::extract::Request;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use hyper::header::{ALLOW, HeaderValue};
use hyper::{Method, StatusCode};

use super::tenants::TENANT_HEADER;

const PATCH_TYPES: &str = "application/json, application/ld+json, application/merge-patch+json";

/// Runs the handler, turns the router's 405 for `OPTIONS` into a 200, and adds the tenant header to errors.
pub(super) async fn handle_options_and_echo_tenant(request: Request, next: Next) -> Response {
    let (is_options, tenant) = (request.method() == Method::OPTIONS, request.headers().get(TENANT_HEADER).cloned());
    let mut response = next.run(request).await;
    // No route has a handler for OPTIONS, and the router's 405 already lists the methods of the path.
    if is_options && let Some(allowed) = response.headers().get(ALLOW).and_then(|allowed| allowed.to_str().ok()) {
        let accept_patch = allowed.contains("PATCH").then_some([("accept-patch", PATCH_TYPES)]);
        response = (StatusCode::OK, [(ALLOW, format!("{allowed}, OPTIONS"))], accept_patch, ()).into_response();
    }
    echo_tenant(tenant, response)
}

/// Copies the request's tenant header to an error response (GS CIM 009, 6.3.14). Handlers set the header on successful
/// responses.
pub(super) fn echo_tenant(tenant: Option<HeaderValue>, mut response: Response) -> Response {
    if let Some(tenant) = tenant.filter(|_| !response.status().is_success()) {
        response.headers_mut().insert(TENANT_HEADER, tenant);
    }
    response
}
