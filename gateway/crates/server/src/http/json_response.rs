//! JSON responses for the APIs that have no vendor media types.

use axum::response::{IntoResponse, Response};
use hyper::StatusCode;
use hyper::header::{CONTENT_TYPE, LOCATION};
use serde_json::Value;

/// A 200 response with a JSON body.
pub fn ok(body: &Value) -> Response {
    ([(CONTENT_TYPE, "application/json")], body.to_string()).into_response()
}

/// A 201 response whose `Location` header is the body's `self` link.
pub fn created(body: &Value) -> Response {
    let location = body["self"].as_str().unwrap_or_default().to_owned();
    (StatusCode::CREATED, [(LOCATION, location)], ok(body)).into_response()
}
