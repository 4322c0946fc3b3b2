//! Request parsing shared by the Cumulocity APIs.

use std::convert::Infallible;

use axum::extract::FromRequestParts;
use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};
use hyper::http::Extensions;
use hyper::http::request::Parts;
use serde_json::Value;

use super::error::ApiError;
use super::fields::{missing, parse_id};
use super::paging::{Envelope, PageRequest, Query};
use super::processing_mode::{Processing, ProcessingMode};
use crate::base::json;
use crate::base::json::{InvalidInput, JsonFields, JsonLimits};
use crate::cumulocity::App;
use crate::http::problem::Problem;

/// The id in the third path segment, as in `/inventory/managedObjects/1`. `None` if it is not a valid id.
pub(crate) struct Id(pub(crate) Option<u64>);

impl<S: Sync> FromRequestParts<S> for Id {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        Ok(Self(parts.uri.path().split('/').nth(3).and_then(parse_id)))
    }
}

/// Applies the size limit for single objects to a request that could have been a bulk request.
pub(crate) fn check_one(app: &App, body: &[u8]) -> Result<(), ApiError> {
    let limit = app.config.limits.body_bytes;
    if body.len() > limit {
        return Err(
            Problem::too_large(format!("An object must have at most {limit} bytes (limits.body_bytes).")).into()
        );
    }
    Ok(())
}

/// Renders a page of JSON elements from a collection of `total` elements.
pub(crate) fn listed(
    url: &str,
    query: &Query<'_>,
    name: &str,
    page: PageRequest,
    shown: Vec<Value>,
    total: u64,
) -> Vec<u8> {
    let more = page.offset() + (shown.len() as u64) < total;
    let mut body = Vec::new();
    let push = |element: Value, out: &mut Vec<u8>| out.extend_from_slice(element.to_string().as_bytes());
    Envelope { url, query, name, page, more, total: Some(total) }.render(shown, push, &mut body);
    body
}

/// Parses up to `max_elements` objects of a collection. An error includes the index of the invalid object.
pub(crate) fn elements<'a, T>(
    members: &JsonFields<'a>,
    many: &str,
    most: usize,
    limits: &JsonLimits,
    read: impl Fn(JsonFields<'a>) -> Result<T, InvalidInput>,
) -> Result<Vec<T>, ApiError> {
    let array = members.get(many).ok_or_else(|| missing(&[(many, false)]))?;
    let mut elements = Vec::new();
    json::for_each_element(array, |raw| {
        if elements.len() == most {
            return Err(InvalidInput::new(many, format!("has more than {most} elements")));
        }
        elements.push(raw);
        Ok(())
    })
    .map_err(|error| if error.field.is_empty() { error.within(many) } else { error })?;
    let read = |(at, raw)| {
        let element = JsonFields::from_validated(raw, limits).and_then(&read);
        element.map_err(|error| ApiError::from(error.within(&format!("{many}[{at}]"))).of_item(at))
    };
    elements.into_iter().enumerate().map(read).collect()
}

/// Returns a request's processing options. Only requests for MQTT publications have the extension `MissedTopics`.
pub(crate) fn processing_mode(headers: &HeaderMap, extensions: &Extensions) -> Result<Processing, ApiError> {
    static HEADER: HeaderName = HeaderName::from_static("x-cumulocity-processing-mode");
    let mode = ProcessingMode::of(headers.get(&HEADER).map(HeaderValue::as_bytes))?;
    Ok(Processing { mode, missed: extensions.get().cloned() })
}
