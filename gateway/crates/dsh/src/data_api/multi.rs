//! `/data/v0/multi`: the latest values of all topics that match a set of filters.

use std::collections::BTreeMap;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use hyper::HeaderMap;
use hyper::header::{ACCEPT, CONTENT_TYPE};
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits, for_each_element, write_string};
use tidegate_server::http::problem::{Problem, ProblemKind};
use tidegate_server::http::request::{PathParams, read_request_body};
use tidegate_server::http::response_budget::SafeToRetry;
use tidegate_server::mqtt::topics::check_filter;

use super::content_types::PayloadEncoding;
use super::{AuthenticatedClient, find_stream, forbidden, header_text};
use crate::access::permissions::split_topic;
use crate::access::token_handlers::invalid_request;
use crate::error::Error;
use crate::{DshState, DshStateExtractor};

const MAX_BODY_BYTES: usize = 64 << 10;
const MAX_FILTERS: usize = 100;
const MAX_RESPONSE_BYTES: usize = 16 << 20;

/// POST, with the filters in the body.
pub(crate) async fn post(
    State(app): DshStateExtractor,
    client: AuthenticatedClient,
    request: Request,
) -> Result<Response, Error> {
    let body = read_request_body(&app, request, MAX_BODY_BYTES.into()).await?;
    let (encoding, filters) = parse_body(&body).map_err(invalid_request)?;
    let mut response = latest_values_response(&app, &client, encoding, &filters)?;
    response.extensions_mut().insert(SafeToRetry);
    Ok(response)
}

/// GET, with one filter in the path.
pub(crate) async fn get(
    State(app): DshStateExtractor,
    client: AuthenticatedClient,
    PathParams(path): PathParams<String>,
    headers: HeaderMap,
) -> Result<Response, Error> {
    let is_base64 = PayloadEncoding::from_accept(header_text(&headers, &ACCEPT)) == Some(PayloadEncoding::Base64);
    let encoding = if is_base64 { PayloadEncoding::Base64 } else { PayloadEncoding::Text };
    latest_values_response(&app, &client, encoding, &[format!("/{path}")])
}

fn parse_body(body: &[u8]) -> Result<(PayloadEncoding, Vec<String>), InvalidInput> {
    let fields = JsonFields::parse(body, &JsonLimits::default())?;
    fields.reject_unknown(&["content-type", "topic-filters"])?;
    let encoding = match fields.get("content-type").map(|raw| json::string(raw, "content-type")).transpose()?.as_deref()
    {
        None | Some("text/plain") => PayloadEncoding::Text,
        Some("base64") => PayloadEncoding::Base64,
        Some(_) => return Err(InvalidInput::new("content-type", "must be text/plain or base64")),
    };
    let raw = fields.get("topic-filters").ok_or_else(|| InvalidInput::new("topic-filters", "is required"))?;
    let mut filters = Vec::new();
    for_each_element(raw, |raw| {
        filters.push(json::string(raw, "topic-filters")?.into_owned());
        if filters.len() > MAX_FILTERS {
            Err(InvalidInput::new("topic-filters", "has more than 100 filters"))
        } else {
            Ok(())
        }
    })
    .map_err(|error| {
        if error.field.is_empty() { InvalidInput::new("topic-filters", "must be an array") } else { error }
    })?;
    Ok((encoding, filters))
}

/// Responds with the matching latest values as JSON, sorted by topic. A topic that matches several filters appears
/// once.
fn latest_values_response(
    app: &DshState,
    client: &AuthenticatedClient,
    encoding: PayloadEncoding,
    filters: &[String],
) -> Result<Response, Error> {
    let mut values = BTreeMap::new();
    for filter in filters {
        let check = split_topic(filter).map_or(Ok(()), |(_, rest)| check_filter(rest));
        check.map_err(|reason| invalid_request(InvalidInput::new(filter, reason)))?;
        if !client.0.permissions.may_subscribe(filter) {
            return Err(forbidden("subscribe to", filter));
        }
        let (stream, rest) = find_stream(app, filter)?;
        values.extend(stream.live.latest(rest));
    }
    let mut body = vec![b'['];
    for (topic, latest) in &values {
        let Some(text) = encoding.encode(&Bytes::copy_from_slice(&latest.payload)) else {
            let message = format!("The value of {topic} is not text; ask for it with the content-type base64.");
            return Err(Problem::new(ProblemKind::NotAcceptable, message).into());
        };
        let text = str::from_utf8(&text).unwrap_or_default();
        body.extend_from_slice(if body.len() > 1 { b",{\"topic\":" } else { b"{\"topic\":" });
        write_string(topic, &mut body);
        body.extend_from_slice(b",\"payload\":");
        write_string(text, &mut body);
        body.push(b'}');
        if body.len() > MAX_RESPONSE_BYTES {
            let message = format!(
                "The values have more than {MAX_RESPONSE_BYTES} bytes. Use narrower filters, or subscribe over MQTT, \
                 which has no such limit. A user with ROLE_TIDEGATE_STREAM_DATA can read them in pages: GET \
                 /tidegate/v1/streams/STREAM/latest?max=1000."
            );
            return Err(Problem::too_large(message).into());
        }
    }
    body.push(b']');
    Ok(([(CONTENT_TYPE, "application/json")], body).into_response())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use serde_json::json;

    use super::*;

    #[test]
    fn invalid_bodies_are_explained() {
        for (body, reason) in [
            (json!({}), "topic-filters: is required"),
            (json!({"topic-filters": "/tt/weather/#"}), "topic-filters: must be an array"),
            (json!({"topic-filters": [1]}), "topic-filters: must be a string"),
            (json!({"content-type": "application/json", "topic-filters": []}), "content-type: must be"),
            (json!({"topic-filters": vec!["/tt/weather/a"; 101]}), "more than 100"),
            (json!([]), "must be a JSON object"),
        ] {
            let error = parse_body(body.to_string().as_bytes()).err().unwrap();
            assert!(error.to_string().contains(reason), "{body}: {error}");
        }
    }
}
