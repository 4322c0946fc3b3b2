//! Errors in InfluxDB's formats.

use axum::response::{IntoResponse, Response};
use hyper::StatusCode;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use serde_json::{Value, json};
use tidegate_base::message::Tenant;
use tidegate_base::telemetry::{RefusalReason, RefusedPublication};
use tidegate_base::text::shorten;
use tidegate_core::error::ApiError;
use tidegate_server::http::problem::Problem;

/// How much of a client's text an error repeats.
const MAX_EXCERPT_CHARS: usize = 200;

/// A failed request.
#[derive(Debug)]
pub struct InfluxError {
    pub(crate) status: StatusCode,
    pub(crate) message: String,
    header: Option<(&'static str, &'static str)>,
}

impl InfluxError {
    pub(crate) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        let message = message.into();
        // Telegraf drops a batch after a 4xx, and waits only after a 503.
        if matches!(status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS) || status.is_server_error() {
            return Self { status: StatusCode::SERVICE_UNAVAILABLE, message, header: Some(("retry-after", "1")) };
        }
        let status = if status == StatusCode::UNPROCESSABLE_ENTITY { StatusCode::BAD_REQUEST } else { status };
        Self { status, message, header: None }
    }

    pub(crate) fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    /// The response in the format of `/api/v2`.
    pub(crate) fn into_v2_response(self) -> Response {
        let code = match self.status {
            StatusCode::UNAUTHORIZED => "unauthorized",
            StatusCode::FORBIDDEN => "forbidden",
            StatusCode::NOT_FOUND => "not found",
            StatusCode::PAYLOAD_TOO_LARGE => "request too large",
            StatusCode::UNSUPPORTED_MEDIA_TYPE => "unsupported media type",
            StatusCode::SERVICE_UNAVAILABLE => "unavailable",
            _ => "invalid",
        };
        self.respond_with(&json!({"code": code, "message": self.message}))
    }

    /// Shows the error in the status, because the client drops its `count` points, and nobody may be reading its log.
    pub(crate) fn to_refusal<'a>(&'a self, tenant: &'a Tenant, client: &'a str) -> RefusedPublication<'a> {
        RefusedPublication {
            reason: RefusalReason::InfluxLine,
            tenant: Some(tenant),
            client,
            topic: "",
            payload: &[],
            explanation: &self.message,
        }
    }

    fn respond_with(&self, body: &Value) -> Response {
        let mut response = json_response(self.status, body);
        if let Some((name, value)) = self.header {
            response.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        response
    }
}

impl IntoResponse for InfluxError {
    fn into_response(self) -> Response {
        self.respond_with(&json!({"error": self.message}))
    }
}

impl From<Problem> for InfluxError {
    fn from(problem: Problem) -> Self {
        let error = Self::new(problem.kind.status(), problem.message);
        Self { header: error.header.or(problem.header), ..error }
    }
}

impl From<ApiError> for InfluxError {
    fn from(error: ApiError) -> Self {
        Self::new(error.status, error.message)
    }
}

pub(crate) fn json_response(status: StatusCode, body: &Value) -> Response {
    (status, [(CONTENT_TYPE, "application/json")], format!("{body}\n")).into_response()
}

/// The start of a client's text, for an error message.
pub(crate) fn excerpt(text: &str) -> String {
    shorten(text, MAX_EXCERPT_CHARS).into_owned()
}
