//! Error responses of the DSH routes. They use `{error, message, info}`, like the gateway's own routes.

use std::borrow::Cow;

use axum::response::{IntoResponse, Response};
use hyper::StatusCode;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use tidegate_server::http::problem::Problem;

/// The document that describes each route's errors.
const INFO: &str = "/openapi.json";

/// An HTTP error response.
#[derive(Debug)]
pub struct Error {
    /// The HTTP status.
    pub(crate) status: StatusCode,
    error: &'static str,
    message: Cow<'static, str>,
    header: Option<(&'static str, &'static str)>,
}

impl Error {
    /// Creates a 404 error.
    pub(crate) fn not_found(message: impl Into<Cow<'static, str>>) -> Self {
        Self { status: StatusCode::NOT_FOUND, error: "general/Not Found", message: message.into(), header: None }
    }
}

impl<E: Into<Problem>> From<E> for Error {
    fn from(error: E) -> Self {
        let Problem { kind, message, header, .. } = error.into();
        Self { status: kind.status(), error: kind.identifier(), message, header }
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let body = serde_json::json!({"error": self.error, "message": self.message, "info": INFO});
        let mut response = (self.status, [(CONTENT_TYPE, "application/json")], body.to_string()).into_response();
        if let Some((name, value)) = self.header {
            response.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        response
    }
}
