//! Selects the fields of an input by the keywords in their schemas: `readOnly`, `writeOnly` and `default`.

use serde_json::Value;
use tidegate_base::json::JsonFields;

/// The text of an object without its read-only fields, so that clients may send back what they have read.
pub(crate) fn writable_text(fields: &JsonFields<'_>, schema: &Value) -> String {
    let writable = fields.iter().filter(|field| schema["properties"][&*field.name]["readOnly"] != true);
    let parts: Vec<_> = writable.map(|field| format!("{}:{}", Value::from(&*field.name), field.raw)).collect();
    format!("{{{}}}", parts.join(","))
}

/// Keeps the fields that a response shows.
pub(crate) fn retain_readable(value: &mut Value, schema: &Value) {
    retain(value, schema, |_, schema| schema["writeOnly"] != true);
}

/// Keeps the fields that a user has to write to get this value.
pub(crate) fn retain_configured(value: &mut Value, schema: &Value) {
    retain(value, schema, |value, schema| schema["readOnly"] != true && schema["default"] != *value);
}

/// `keep` gets the value and the schema of each field, at any depth. Fields that are null, or that the schema of their
/// struct does not list, are always removed.
fn retain(value: &mut Value, schema: &Value, keep: fn(&Value, &Value) -> bool) {
    match value {
        Value::Object(fields) if schema["type"] == "object" => fields.retain(|name, value| {
            let schema = field_schema(schema, name);
            if value.is_null() || schema.is_null() || *schema == false || !keep(value, schema) {
                return false;
            }
            retain(value, schema, keep);
            true
        }),
        Value::Array(elements) => elements.iter_mut().for_each(|element| retain(element, &schema["items"], keep)),
        _ => {}
    }
}

/// Replaces each secret with what `replacement` returns for its path, which continues `path`.
pub fn replace_secrets(value: &mut Value, schema: &Value, path: &[&str], replacement: fn(&[&str]) -> Value) {
    // Everything within a secret map or list is secret.
    let secret_schema = (schema["writeOnly"] == true).then_some(schema);
    let descend = |value: &mut Value, inner: &Value, name: &str| {
        replace_secrets(value, secret_schema.unwrap_or(inner), &[path, &[name]].concat(), replacement);
    };
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                descend(value, field_schema(schema, name), name);
            }
        }
        Value::Array(elements) => {
            for (index, element) in elements.iter_mut().enumerate() {
                descend(element, &schema["items"], &index.to_string());
            }
        }
        _ if secret_schema.is_some() => *value = replacement(path),
        _ => {}
    }
}

fn field_schema<'a>(object: &'a Value, name: &str) -> &'a Value {
    object["properties"].get(name).unwrap_or(&object["additionalProperties"])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn secrets_are_found_in_lists_and_maps() {
        let server = json!({"type": "object", "properties": {"port": {"default": 1}, "key": {"writeOnly": true}}});
        let headers = json!({"type": "object", "additionalProperties": {}, "writeOnly": true});
        let schema = json!({"type": "object", "properties": {"servers": {"items": server}, "headers": headers}});
        let stored = json!({"servers": [{"port": 1, "key": "k", "state": 7}], "headers": {"token": "t"}});

        let mut response = stored.clone();
        retain_readable(&mut response, &schema);
        assert_eq!(response, json!({"servers": [{"port": 1}]}));

        let mut site = stored;
        retain_configured(&mut site, &schema);
        replace_secrets(&mut site, &schema, &[], |path| path.join("/").into());
        assert_eq!(site, json!({"servers": [{"key": "servers/0/key"}], "headers": {"token": "headers/token"}}));
    }
}
