//! JSON responses for the APIs that have no vendor media types.

use axum::response::{IntoResponse, Response};
use hyper::StatusCode;
use hyper::header::{CONTENT_TYPE, LOCATION};
use serde::Serialize;

/// A 200 response with a JSON body.
pub fn ok(body: &impl Serialize) -> Response {
    ok_serialized(to_json(body))
}

/// A 200 response with a body that is JSON already.
pub fn ok_serialized(body: Vec<u8>) -> Response {
    ([(CONTENT_TYPE, "application/json")], body).into_response()
}

/// A 201 response with a `Location` header and a JSON body.
pub fn created_at(location: &str, body: &impl Serialize) -> Response {
    with_location(location, ok(body))
}

fn with_location(location: &str, response: Response) -> Response {
    (StatusCode::CREATED, [(LOCATION, location)], response).into_response()
}

/// Serializes a response, or a part of one.
pub fn to_json(value: &impl Serialize) -> Vec<u8> {
    let mut out = Vec::with_capacity(128);
    write_json(value, &mut out);
    out
}

/// Like [`to_json`], but appends to `out`.
pub fn write_json(value: &impl Serialize, out: &mut Vec<u8>) {
    serde_json::to_writer(out, value).expect("invariant: responses have only string keys");
}
