//! The JSON of external ids in the requests and responses of `/identity`.

use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_core::devices::external_id::{ExternalId, parse_list};
use tidegate_core::fields::{MANAGED_OBJECT_PATH, missing_fields_error, push_decimal, push_self};

/// Parses the body of a search, `{"externalIds":[…]}`.
///
/// # Errors
/// Names the first invalid or missing field. The list must not be empty.
pub(crate) fn parse_search(body: &[u8], limits: &JsonLimits) -> Result<Vec<ExternalId>, InvalidInput> {
    const FIELD: &str = "externalIds";
    let fields = JsonFields::parse(body, limits)?;
    let ids = parse_list(fields.get(FIELD).ok_or_else(|| missing_fields_error(&[(FIELD, false)]))?, FIELD, limits)?;
    if ids.is_empty() { Err(InvalidInput::new(FIELD, "must not be empty")) } else { Ok(ids) }
}

/// Appends the JSON of an external id, which is bound to `object_id`. `base_url` has no trailing slash.
pub(crate) fn render(id: &ExternalId, object_id: u64, base_url: &str, out: &mut Vec<u8>) {
    out.extend_from_slice(b"{\"externalId\":");
    json::write_string(&id.value, out);
    out.extend_from_slice(b",\"type\":");
    json::write_string(&id.kind, out);
    out.extend_from_slice(b",\"managedObject\":{\"id\":\"");
    push_decimal(object_id, out);
    out.extend_from_slice(b"\",");
    push_self(base_url, MANAGED_OBJECT_PATH, object_id, "", out);
    out.extend_from_slice(b"},\"self\":\"");
    json::write_escaped(base_url, out);
    id.push_path(out);
    out.extend_from_slice(b"\"}");
}

/// Appends the JSON collection of an object's external ids.
pub(crate) fn render_all(ids: &[ExternalId], object_id: u64, base_url: &str, out: &mut Vec<u8>) {
    out.push(b'{');
    push_array(ids.iter().map(|id| (id, object_id)), base_url, out);
    out.extend_from_slice(b",\"self\":");
    json::write_string(&format!("{base_url}/identity/globalIds/{object_id}/externalIds"), out);
    out.push(b'}');
}

/// Appends the `externalIds` field from pairs of external id and object.
pub(crate) fn push_array<'i>(ids: impl Iterator<Item = (&'i ExternalId, u64)>, base_url: &str, out: &mut Vec<u8>) {
    out.extend_from_slice(b"\"externalIds\":[");
    for (index, (id, object_id)) in ids.enumerate() {
        if index > 0 {
            out.push(b',');
        }
        render(id, object_id, base_url, out);
    }
    out.push(b']');
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use tidegate_core::devices::external_id::parse;

    use super::*;

    #[test]
    fn links_are_percent_encoded() {
        let body = r#"{"type":"c8y_Serial","externalId":"a/b:c d+é%\"","managedObject":{"id":"9"},"self":"x"}"#;
        let id = parse(body.as_bytes(), &JsonLimits::default()).unwrap();
        let mut out = Vec::new();
        render(&id, 7, "http://g", &mut out);
        let rendered: serde_json::Value = serde_json::from_slice(&out).unwrap();
        let expected = serde_json::json!({
            "externalId": "a/b:c d+é%\"", "type": "c8y_Serial",
            "managedObject": {"id": "7", "self": "http://g/inventory/managedObjects/7"},
            "self": "http://g/identity/externalIds/c8y_Serial/a%2Fb%3Ac%20d%2B%C3%A9%25%22",
        });
        assert_eq!(rendered, expected);
    }
}
