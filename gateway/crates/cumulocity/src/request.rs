//! Request parsing shared by the Cumulocity APIs.

use axum::extract::{FromRequestParts, Request};
use bytes::Bytes;
use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};
use hyper::http::Extensions;
use hyper::http::request::Parts;
use tidegate_core::App;
use tidegate_core::error::ApiError;
use tidegate_core::fields::parse_id;
use tidegate_core::processing_mode::{ProcessingMode, ProcessingOptions};
use tidegate_server::http::problem::Problem;
use tidegate_server::http::request::{BodyLimit, read_body};

/// The id in the third path segment, as in `/inventory/managedObjects/1`. `None` if it is not a valid id.
pub(crate) struct PathId(pub(crate) Option<u64>);

impl<S: Sync> FromRequestParts<S> for PathId {
    type Rejection = !;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, !> {
        Ok(Self(parts.uri.path().split('/').nth(3).and_then(parse_id)))
    }
}

/// A request that changes data, with its body parsed as `T`.
pub(crate) struct WriteRequest<T> {
    pub(crate) headers: HeaderMap,
    pub(crate) mode: ProcessingOptions,
    pub(crate) body: T,
}

impl WriteRequest<Bytes> {
    /// Checks the processing mode, and then reads the body.
    pub(crate) async fn read(app: &App, request: Request, limit: BodyLimit) -> Result<Self, ApiError> {
        let (Parts { headers, extensions, .. }, body) = request.into_parts();
        let mode = parse_processing_options(&headers, &extensions)?;
        let body = read_body(app, &headers, body, limit).await?;
        Ok(Self { headers, mode, body })
    }
}

/// Checks a single object against `limits.body_bytes`. Needed where the body was read with the larger bulk limit.
pub(crate) fn check_single_object_size(app: &App, body: &[u8]) -> Result<(), ApiError> {
    let limit = app.config.limits.body_bytes;
    if body.len() > limit {
        return Err(
            Problem::too_large(format!("An object must have at most {limit} bytes (limits.body_bytes).")).into()
        );
    }
    Ok(())
}

/// Returns a request's processing options. `extensions` contains `MissedTopics` only for the internal requests that are
/// made for MQTT publications.
pub(crate) fn parse_processing_options(
    headers: &HeaderMap,
    extensions: &Extensions,
) -> Result<ProcessingOptions, ApiError> {
    static HEADER: HeaderName = HeaderName::from_static("x-cumulocity-processing-mode");
    let mode = ProcessingMode::from_header(headers.get(&HEADER).map(HeaderValue::as_bytes))?;
    Ok(ProcessingOptions { mode, missed_topics: extensions.get().cloned(), defer_until: None })
}
