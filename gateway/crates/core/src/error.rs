//! The errors of the gateway's own API, `{error, message, info}`. Cumulocity's APIs have the same format.

use std::borrow::Cow;
use std::fmt;

use axum::response::{IntoResponse, Response};
use hyper::StatusCode;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use tidegate_base::net::allowed_destinations::Destination;
use tidegate_server::http::problem::{Problem, ProblemKind};

const INFO_URL: &str = "https://cumulocity.com/api/core/";
const MAX_ECHO_CHARS: usize = 64;
/// Media type of every error body.
const MEDIA_TYPE: &str = "application/vnd.com.nsn.cumulocity.error+json";

/// An error as the client sees it.
#[derive(Debug, PartialEq, Eq)]
pub struct ApiError {
    /// The HTTP code of the response.
    pub status: StatusCode,
    /// The body's field `error`, such as `device/Ambiguous`.
    pub identifier: Cow<'static, str>,
    /// The explanation for a person to read.
    pub message: Cow<'static, str>,
    header: Option<(&'static str, &'static str)>,
    /// The index of the object that failed in a bulk request.
    failed_index: Option<usize>,
    /// The destination that an operator can allow to resolve the error.
    pub(crate) allowable_destination: Option<Box<Destination>>,
}

impl ApiError {
    /// Creates an error from a Cumulocity error identifier and a message.
    pub fn new(status: StatusCode, error: impl Into<Cow<'static, str>>, message: impl Into<Cow<'static, str>>) -> Self {
        Self {
            status,
            identifier: error.into(),
            message: message.into(),
            header: None,
            failed_index: None,
            allowable_destination: None,
        }
    }

    /// Whether the same request may succeed later.
    pub fn is_temporary(&self) -> bool {
        self.status.is_server_error()
    }

    /// Whether the request conflicts with existing data.
    pub fn is_conflict(&self) -> bool {
        self.status == StatusCode::CONFLICT
    }

    /// Attributes the error to the object at `index` in a bulk request.
    pub fn at_index(self, index: usize) -> Self {
        Self { failed_index: Some(index), ..self }
    }

    /// Removes the index, for a request with a single object.
    pub fn without_index(self) -> Self {
        Self { failed_index: None, ..self }
    }

    /// Replaces the message, and keeps the status.
    pub fn with_message(self, message: String) -> Self {
        Self { message: message.into(), ..self }
    }

    /// Renders the error with one more field.
    pub fn into_response_with(self, extra: Option<(&str, serde_json::Value)>) -> Response {
        let mut body = serde_json::json!({"error": self.identifier, "message": self.message, "info": INFO_URL});
        if let Some((name, value)) = extra {
            body[name] = value;
        }
        if let Some(destination) = self.allowable_destination {
            body["allowableDestination"] = destination.to_string().into();
        }
        let mut response = (self.status, [(CONTENT_TYPE, MEDIA_TYPE)], body.to_string()).into_response();
        if let Some((name, value)) = self.header {
            response.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        response
    }

    /// A 404 error with the identifier prefix `api`.
    pub fn not_found(api: &str, message: impl Into<Cow<'static, str>>) -> Self {
        Self::new(StatusCode::NOT_FOUND, format!("{api}/Not Found"), message)
    }

    /// A 422 error with a custom message.
    pub fn unprocessable(message: impl Into<Cow<'static, str>>) -> Self {
        Problem::new(ProblemKind::Invalid, message).into()
    }

    /// A 422 error for an invalid date parameter, in Cumulocity's wording.
    pub fn invalid_date(parameter: &str, value: &str, reason: impl fmt::Display) -> Self {
        // The value is echoed to the client, so truncate it.
        let value: String = value.chars().take(MAX_ECHO_CHARS).collect();
        let error = format!("{value} is not a valid date./Invalid Data");
        Self::new(StatusCode::UNPROCESSABLE_ENTITY, error, format!("{parameter}: {reason}"))
    }
}

impl fmt::Display for ApiError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let index = self.failed_index.map(|index| ("bulkRequest", serde_json::json!({"failedIndex": index})));
        self.into_response_with(index)
    }
}

impl<E: Into<Problem>> From<E> for ApiError {
    fn from(error: E) -> Self {
        let Problem { kind, message, header, allowable_destination } = error.into();
        Self { header, allowable_destination, ..Self::new(kind.status(), kind.identifier(), message) }
    }
}
