//! Adds variables to the JSON Schema of the site file.

use serde_json::{Value, json};
use tidegate_feature::Features;

use super::SECTION;
use super::declarations::{MAX_VARIABLES, TYPES};

/// The schema that `tidegate schema` prints. `api` has the schemas of the OpenAPI document.
pub fn site_file_schema(features: Features, api: &Value) -> Value {
    let mut site = crate::schema::schema(features, api);
    allow_variables(&mut site["properties"]);
    site["properties"][SECTION] = declarations();
    let definitions = &mut site["definitions"];
    definitions["variable"] = json!({"type": "string", "pattern": r"^\$\{[A-Za-z][A-Za-z0-9_-]*\}$"});
    // Every string already has this definition as its alternative.
    let reference = definitions["textReference"].take();
    definitions["textReference"] = json!({"anyOf": [reference, {"type": "string", "pattern": r"\$\{"}]});
    site
}

/// Lets `"${NAME}"` stand for any number, boolean or list.
fn allow_variables(schema: &mut Value) {
    match schema {
        Value::Object(entries) => entries.values_mut().for_each(allow_variables),
        Value::Array(alternatives) => alternatives.iter_mut().for_each(allow_variables),
        _ => {}
    }
    let has_type = matches!(schema["type"].as_str(), Some("number" | "integer" | "boolean" | "array"));
    if has_type || schema["enum"][0].is_number() {
        crate::schema::add_alternative(schema, "variable");
    }
}

fn declarations() -> Value {
    let default = json!({
        "type": ["string", "number", "boolean", "array"],
        "description": "The value for a site that gives none.",
    });
    let types: Vec<_> = TYPES.iter().map(|known| known.name).collect();
    let declaration = json!({
        "type": "object",
        "additionalProperties": false,
        "properties": {
            "type": {"enum": types, "description": "Required, unless there is a default."},
            "default": default,
            "env": {"type": "string", "description": "An environment variable that can give the value."},
            "secret": {"type": "boolean", "description": "Whether only secret fields can use the variable."},
        },
    });
    json!({
        "type": "object",
        "description": "What differs between sites. The rest of the file uses a variable as `${NAME}`.",
        "maxProperties": MAX_VARIABLES,
        "additionalProperties": {"anyOf": [declaration, default]},
    })
}
