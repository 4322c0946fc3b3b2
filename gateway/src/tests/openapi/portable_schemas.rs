//! Rewrites schemas into equivalent forms that the common generators of clients understand.
#![allow(clippy::unwrap_used, reason = "tests")]

use schemars::transform::{RecursiveTransform, Transform as _};
use schemars::{Schema, json_schema};
use serde_json::{Map, Value, json};

/// The keywords that describe an object's own fields, and that only work together.
const FIELD_KEYWORDS: [&str; 5] = ["type", "properties", "patternProperties", "additionalProperties", "required"];

pub(super) fn to_portable(schema: Value) -> Value {
    let mut schema = Schema::try_from(schema).unwrap();
    RecursiveTransform(rewrite).transform(&mut schema);
    schema.to_value()
}

fn rewrite(schema: &mut Schema) {
    if schema.as_bool() == Some(true) {
        *schema = json_schema!({});
    }
    let Some(keywords) = schema.as_object_mut() else { return };
    if has_type(keywords, "array") && !keywords.contains_key("prefixItems") {
        keywords.entry("items").or_insert(json!({}));
    }
    if keywords.get("const").is_some_and(Value::is_boolean) {
        keywords.entry("type").or_insert(json!("boolean"));
    }
    // `openapi-python-client` rejects a default for an object, and an empty default carries no information.
    if has_type(keywords, "object") && keywords.get("default") == Some(&json!({})) {
        keywords.remove("default");
    }
    if keywords.contains_key("properties") {
        move_fields_beside_base(keywords);
    }
}

fn has_type(keywords: &Map<String, Value>, name: &str) -> bool {
    match keywords.get("type") {
        Some(Value::Array(names)) => names.iter().any(|one| one == name),
        single => single.is_some_and(|one| one == name),
    }
}

/// Moves a schema's own fields into `allOf`, after its base. `openapi-python-client` would otherwise treat the schema
/// as an alias of the base.
fn move_fields_beside_base(keywords: &mut Map<String, Value>) {
    let base = match keywords.get("allOf").and_then(Value::as_array).map(Vec::as_slice) {
        Some([base]) => base.clone(),
        Some(_) => return,
        None => match keywords.remove("$ref") {
            Some(reference) => json!({"$ref": reference}),
            None => return,
        },
    };
    let fields: Map<_, _> = FIELD_KEYWORDS.into_iter().filter_map(|name| keywords.remove_entry(name)).collect();
    keywords.insert("allOf".to_owned(), json!([base, fields]));
}
