//! Request parsing shared by the Cumulocity APIs.

use axum::extract::FromRequestParts;
use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};
use hyper::http::Extensions;
use hyper::http::request::Parts;
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_core::App;
use tidegate_core::error::ApiError;
use tidegate_core::fields::{missing_fields_error, parse_id};
use tidegate_core::processing_mode::{ProcessingMode, ProcessingOptions};
use tidegate_server::http::problem::Problem;

/// The id in the third path segment, as in `/inventory/managedObjects/1`. `None` if it is not a valid id.
pub(crate) struct PathId(pub(crate) Option<u64>);

impl<S: Sync> FromRequestParts<S> for PathId {
    type Rejection = !;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, !> {
        Ok(Self(parts.uri.path().split('/').nth(3).and_then(parse_id)))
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

/// Parses up to `max_elements` objects of a collection. An error includes the index of the invalid object.
pub(crate) fn parse_elements<'a, T>(
    fields: &JsonFields<'a>,
    array_name: &str,
    max_elements: usize,
    limits: &JsonLimits,
    parse: impl Fn(JsonFields<'a>) -> Result<T, InvalidInput>,
) -> Result<Vec<T>, ApiError> {
    let array = fields.get(array_name).ok_or_else(|| missing_fields_error(&[(array_name, false)]))?;
    let mut elements = Vec::new();
    json::for_each_element(array, |raw| {
        if elements.len() == max_elements {
            return Err(InvalidInput::new(array_name, format!("has more than {max_elements} elements")));
        }
        elements.push(raw);
        Ok(())
    })
    .map_err(|error| if error.field.is_empty() { error.within(array_name) } else { error })?;
    let parse = |(index, raw)| {
        let element = JsonFields::from_validated(raw, limits).and_then(&parse);
        element.map_err(|error| ApiError::from(error.within(&format!("{array_name}[{index}]"))).at_index(index))
    };
    elements.into_iter().enumerate().map(parse).collect()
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
