//! Parses the body of a POST, which is one object or a collection.

use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};

use crate::device_data::object::ApiNames;
use crate::error::ApiError;
use crate::fields::missing_fields_error;

/// The body of a POST: one object or a collection.
#[derive(Clone, Debug)]
pub enum PostedObjects<T> {
    /// `…measurement+json`
    One(T),
    /// `…measurementcollection+json`
    Many(Vec<T>),
}

impl<T> PostedObjects<T> {
    /// Returns all objects.
    #[must_use]
    pub fn as_slice(&self) -> &[T] {
        match self {
            Self::One(object) => std::slice::from_ref(object),
            Self::Many(objects) => objects,
        }
    }

    /// The objects, to change them.
    pub fn as_mut_slice(&mut self) -> &mut [T] {
        match self {
            Self::One(object) => std::slice::from_mut(object),
            Self::Many(objects) => objects,
        }
    }

    /// Adjusts an error for the client: with a single object, the error does not mention an array index.
    pub fn locate_error(&self, error: ApiError) -> ApiError {
        if matches!(self, Self::One(_)) { error.without_index() } else { error }
    }
}

/// Parses the body of a POST, which is single or bulk as [`is_bulk`] decides. A bulk request has from zero to
/// `limits.elements` objects.
///
/// # Errors
/// Names the first invalid field, such as `measurements[3].time` in a bulk request, or all missing mandatory fields.
pub fn parse_posted<T>(
    content_type: Option<&str>,
    body: &[u8],
    limits: &JsonLimits,
    names: &ApiNames,
    parse_one: impl Fn(&JsonFields<'_>) -> Result<T, InvalidInput>,
) -> Result<PostedObjects<T>, ApiError> {
    let fields = JsonFields::parse(body, limits)?;
    if !is_bulk(content_type, &fields, names) {
        return Ok(PostedObjects::One(parse_one(&fields)?));
    }
    parse_elements(&fields, names.plural, limits.elements, limits, |fields| parse_one(&fields)).map(PostedObjects::Many)
}

/// Whether a body is a collection, by its media type or by its structure. The structure matters because clients also
/// send plain `application/json`.
fn is_bulk(content_type: Option<&str>, fields: &JsonFields<'_>, names: &ApiNames) -> bool {
    let name = names.collection.as_bytes();
    let is_name = |part: &[u8]| part[0].eq_ignore_ascii_case(&name[0]) && part.eq_ignore_ascii_case(name);
    content_type.is_some_and(|media_type| media_type.as_bytes().windows(name.len()).any(is_name))
        || (fields.get(names.plural).is_some() && fields.get("source").is_none())
}

/// Parses up to `max_elements` objects of a collection. An error includes the index of the invalid object.
pub fn parse_elements<'a, T>(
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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::{Value, json};

    use super::*;
    use crate::device_data::object::NewObject;
    use crate::measurements::measurement::{NAMES, parse};

    fn body_with(field: &str) -> String {
        format!(r#"{{"source":{{"id":"7"}},"type":"t","time":"2021-09-03T12:29:01.664Z",{field}}}"#)
    }

    fn posted(
        content_type: Option<&str>,
        body: &str,
        limits: &JsonLimits,
    ) -> Result<PostedObjects<NewObject>, ApiError> {
        parse_posted(content_type, body.as_bytes(), limits, &NAMES, parse)
    }

    fn bulk(body: &str, limits: &JsonLimits) -> Result<Vec<NewObject>, ApiError> {
        posted(Some("application/vnd.com.nsn.cumulocity.measurementCollection+json;ver=0.9"), body, limits)
            .map(|posted| posted.as_slice().to_vec())
    }

    #[test]
    fn bulk_errors_name_the_element() {
        let good = body_with("\"c\":{}");
        let bulk = |body: &str| bulk(body, &JsonLimits::default());
        assert_eq!(bulk(&format!(r#"{{"measurements":[{good}, {good}]}}"#)).unwrap().len(), 2);
        assert!(bulk(r#"{"measurements":[]}"#).unwrap().is_empty());
        for (body, text) in [
            ("{}".to_owned(), "Following mandatory fields should be included: measurements"),
            (r#"{"measurements":{}}"#.to_owned(), "measurements: must be a JSON array"),
            (format!(r#"{{"measurements":[{good},7]}}"#), "measurements[1]: must be a JSON object"),
            (format!(r#"{{"measurements":[{good},{{"time":{{}}}}]}}"#), "measurements[1].time: must be a string"),
            (
                r#"{"measurements":[{"type":"t"}]}"#.to_owned(),
                "measurements[0]: Following mandatory fields should be included: source,time",
            ),
        ] {
            assert_eq!(bulk(&body).unwrap_err().to_string(), text);
        }
    }

    #[test]
    fn the_number_of_elements_is_limited() {
        let limits = JsonLimits { elements: 2, ..JsonLimits::default() };
        let body_of = |count| format!("{{\"measurements\":[{}]}}", vec![body_with("\"c\":{}"); count].join(","));
        assert_eq!(bulk(&body_of(2), &limits).unwrap().len(), 2);
        let error = bulk(&body_of(3), &limits).unwrap_err();
        assert_eq!(error.to_string(), "measurements: has more than 2 elements");
    }

    #[test]
    fn collection_is_detected_by_media_type_or_structure() {
        let single = "application/vnd.com.nsn.cumulocity.measurement+json";
        let collection = "application/vnd.com.nsn.cumulocity.measurementCollection+json;ver=0.9";
        let single_body = body_with("\"measurements\":{}");
        for (content_type, body, bulk) in [
            (None, r#"{"measurements":[]}"#, true),
            (Some("application/json"), r#"{"measurements":[]}"#, true),
            (Some(single), r#"{"measurements":[]}"#, true),
            (Some(collection), r#"{"measurements":[]}"#, true),
            (None, &single_body, false),
            (Some(single), &single_body, false),
        ] {
            let is_bulk = matches!(posted(content_type, body, &JsonLimits::default()).unwrap(), PostedObjects::Many(_));
            assert_eq!(is_bulk, bulk, "{content_type:?} {body}");
        }
        let error = posted(Some(collection), &single_body, &JsonLimits::default()).unwrap_err();
        assert_eq!(error.to_string(), "measurements: must be a JSON array");
    }

    #[test]
    fn invalid_measurement_errors_name_the_field() {
        let valid = json!({
            "source": {"id": "7"}, "type": "t", "time": "2026-03-01T12:00:00.000Z",
            "c8y_Reading": {"R": {"value": 1, "unit": "C"}},
        });
        let with = |name: &str, value: Value| -> Vec<u8> {
            let mut bad = valid.clone();
            bad[name] = value;
            bad.to_string().into_bytes()
        };
        let without = |name: &str| -> Vec<u8> {
            let mut bad = valid.clone();
            bad.as_object_mut().unwrap().remove(name);
            bad.to_string().into_bytes()
        };
        let nested = |depth: usize| -> Vec<u8> {
            let value = format!("{}1{}", "[".repeat(depth), "]".repeat(depth));
            valid.to_string().replacen('{', &format!(r#"{{"deep":{value},"#), 1).into_bytes()
        };
        // Unparsable input gets 400. Input that parses but is invalid gets 422.
        for (body, status, reason) in [
            (without("source"), 422, "source"),
            (without("type"), 422, "type"),
            (without("time"), 422, "time"),
            (with("source", json!("pump")), 400, "source"),
            (with("source", json!({})), 422, "source"),
            (with("source", json!({"id": true})), 422, "source.id"),
            (with("source", json!({"id": "pump"})), 422, "source.id"),
            (with("source", Value::Null), 422, "source"),
            (with("type", json!({})), 400, "type"),
            (with("time", json!("noon")), 400, "time"),
            (with("time", json!(1_700_000_000)), 400, "time"),
            (with("time", json!("2026-02-30T00:00:00Z")), 400, "time"),
            (with("c8y_Reading", json!({"R": {"value": "21"}})), 422, "c8y_Reading.R.value"),
            (with("c8y_Reading", json!({"R": {"value": 1}, "S": {"value": "x"}})), 422, "c8y_Reading.S.value"),
            (with("", json!({"R": {"value": 1}})), 422, "name"),
            (nested(100), 422, "deep"),
            (nested(100_000), 422, "nested deeper"),
            (b"".to_vec(), 400, "must be a JSON object"),
            (b"{}".to_vec(), 422, "source"),
            (b"[]".to_vec(), 400, "must be a JSON object"),
            (b"null".to_vec(), 400, "must be a JSON object"),
            (b"{\"source\":{\"id\":".to_vec(), 400, "EOF while parsing"),
            ([valid.to_string().as_bytes(), b"x"].concat(), 400, "trailing characters"),
            (
                valid
                    .to_string()
                    .replace("\"C\"", "\"\u{fffd}\"")
                    .into_bytes()
                    .into_iter()
                    .map(|byte| if byte == 0xbf { 0xff } else { byte })
                    .collect(),
                400,
                "invalid UTF-8",
            ),
            (valid.to_string().replace("\"C\"", r#""\ud800""#).into_bytes(), 422, "unpaired surrogate"),
            (valid.to_string().replace("\"C\"", "\"a\nb\"").into_bytes(), 400, "control character"),
            (valid.to_string().replace(":1}", ":01}").into_bytes(), 400, "invalid number"),
            (b"{\"measurements\":{}}".to_vec(), 422, "measurements"),
            (b"{\"measurements\":[7]}".to_vec(), 422, "measurements"),
        ] {
            let shown = String::from_utf8_lossy(&body[..body.len().min(120)]);
            let error =
                parse_posted(Some("application/json"), &body, &JsonLimits::default(), &NAMES, parse).unwrap_err();
            let identifier = if status == 400 { "Failed to parse JSON string" } else { "undefined/validationError" };
            assert_eq!((error.status.as_u16(), &*error.identifier), (status, identifier), "{shown}: {error}");
            assert!(error.message.contains(reason), "{shown}: {error}");
        }
    }
}
