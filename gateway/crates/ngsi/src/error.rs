//! NGSI-LD errors: problem details (RFC 7807) with the error types of the standard.

use std::borrow::Cow;

use axum::response::{IntoResponse, Response};
use hyper::StatusCode;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use serde_json::{Value, json};
use tidegate_base::json::InvalidInput;
use tidegate_core::error::ApiError;
use tidegate_server::http::problem::{Problem, ProblemKind as Common};

const ERROR_TYPE_PREFIX: &str = "https://uri.etsi.org/ngsi-ld/errors/";

/// The error types of NGSI-LD. The variant names appear in responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ErrorKind {
    /// The request is malformed.
    InvalidRequest,
    /// The request is well-formed, but its data is invalid.
    BadRequestData,
    /// The resource does not exist.
    ResourceNotFound,
    /// The tenant does not exist.
    NonexistentTenant,
    /// The resource already exists.
    AlreadyExists,
    /// This broker does not support the operation.
    OperationNotSupported,
    /// The response would be too large.
    TooManyResults,
    /// The gateway failed.
    InternalError,
    /// A JSON-LD context is not stored and cannot be fetched.
    LdContextNotAvailable,
}

impl ErrorKind {
    fn status(self) -> StatusCode {
        match self {
            Self::InvalidRequest | Self::BadRequestData => StatusCode::BAD_REQUEST,
            Self::ResourceNotFound | Self::NonexistentTenant => StatusCode::NOT_FOUND,
            Self::AlreadyExists => StatusCode::CONFLICT,
            Self::OperationNotSupported => StatusCode::UNPROCESSABLE_ENTITY,
            Self::TooManyResults => StatusCode::FORBIDDEN,
            Self::InternalError => StatusCode::INTERNAL_SERVER_ERROR,
            Self::LdContextNotAvailable => StatusCode::GATEWAY_TIMEOUT,
        }
    }

    fn title(self) -> &'static str {
        match self {
            Self::InvalidRequest => "The request cannot be read",
            Self::BadRequestData => "The request contains invalid data",
            Self::ResourceNotFound => "There is no such resource",
            Self::NonexistentTenant => "There is no such tenant",
            Self::AlreadyExists => "The resource already exists",
            Self::OperationNotSupported => "The operation is not supported",
            Self::TooManyResults => "The query has too many results",
            Self::InternalError => "The gateway failed",
            Self::LdContextNotAvailable => "A remote context is not available",
        }
    }
}

/// An error response of the NGSI-LD API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    kind: ErrorKind,
    /// Differs from the status of `kind` where HTTP has a more specific one.
    status: StatusCode,
    detail: Cow<'static, str>,
    header: Option<(&'static str, &'static str)>,
    /// Set if the error concerns one field.
    invalid: Option<Box<InvalidInput>>,
}

impl Error {
    /// `detail` should name the cause and the fix.
    pub(crate) fn new(kind: ErrorKind, detail: impl Into<Cow<'static, str>>) -> Self {
        Self { kind, status: kind.status(), detail: detail.into(), header: None, invalid: None }
    }

    /// Creates an error about one field.
    pub(crate) fn in_field(kind: ErrorKind, invalid: InvalidInput) -> Self {
        let detail = invalid.to_string();
        Self { invalid: Some(Box::new(invalid)), ..Self::new(kind, detail) }
    }

    /// The error with its field, which is empty if it concerns no single field.
    pub(crate) fn into_invalid_input(self) -> InvalidInput {
        self.invalid.map_or_else(|| InvalidInput::new("", self.detail), |invalid| *invalid)
    }

    /// Creates an [`ErrorKind::BadRequestData`] error.
    pub(crate) fn bad_request(detail: impl Into<Cow<'static, str>>) -> Self {
        Self::new(ErrorKind::BadRequestData, detail)
    }

    /// Creates an [`ErrorKind::ResourceNotFound`] error.
    pub(crate) fn not_found(detail: impl Into<Cow<'static, str>>) -> Self {
        Self::new(ErrorKind::ResourceNotFound, detail)
    }

    /// The problem details, for a response body or an entry of a batch result.
    pub(crate) fn to_json(&self) -> Value {
        json!({
            "type": format!("{ERROR_TYPE_PREFIX}{}", self.name()),
            "title": self.kind.title(),
            "detail": self.detail,
            "status": self.status.as_u16(),
        })
    }

    /// The message for the client.
    pub(crate) fn detail(&self) -> &str {
        &self.detail
    }

    fn name(&self) -> String {
        format!("{:?}", self.kind)
    }
}

/// For the site file, whose errors have the gateway's own format.
impl From<Error> for ApiError {
    fn from(error: Error) -> Self {
        Self::new(error.status, "ngsi-ld/Refused", error.detail)
    }
}

impl From<InvalidInput> for Error {
    fn from(invalid: InvalidInput) -> Self {
        let kind = if invalid.is_unreadable { ErrorKind::InvalidRequest } else { ErrorKind::BadRequestData };
        Self::in_field(kind, invalid)
    }
}

impl From<Problem> for Error {
    fn from(Problem { kind, message, header, .. }: Problem) -> Self {
        let (ngsi_kind, status) = match kind {
            Common::Invalid => (ErrorKind::BadRequestData, StatusCode::BAD_REQUEST),
            _ if kind.status().is_server_error() => (ErrorKind::InternalError, kind.status()),
            _ => (ErrorKind::InvalidRequest, kind.status()),
        };
        Self { kind: ngsi_kind, status, detail: message, header, invalid: None }
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let body = self.to_json().to_string();
        let mut response = (self.status, [(CONTENT_TYPE, "application/json")], body).into_response();
        if let Some((name, value)) = self.header {
            response.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        response
    }
}

/// Implements `From` for errors that convert to a [`Problem`].
macro_rules! impl_from_via_problem {
    ($($error:ty),+) => {$(
        impl From<$error> for Error {
            fn from(error: $error) -> Self {
                Problem::from(error).into()
            }
        }
    )+};
}

impl_from_via_problem!(
    tidegate_server::access::AuthError,
    tidegate_base::json::TreeError,
    tidegate_engine::subscription_plugin_loader::PluginLoadError,
    tidegate_engine::writer::AttachError,
    tidegate_engine::writer::WriteError,
    tidegate_store::StoreError,
    sqlx::Error
);
