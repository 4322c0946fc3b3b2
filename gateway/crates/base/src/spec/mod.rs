//! Parses the structs that users fill in, such as inputs and outputs.
//!
//! Such a struct derives `Deserialize` and `JsonSchema`, and its doc comments are written for users. The schema is the
//! source of the reference page, the OpenAPI document and `tidegate schema`.
//!
//! [`parse`] checks the text against that schema before serde reads it. serde's own errors name Rust types, quote the
//! value even if it is a secret, and lose the field's path inside `#[serde(flatten)]`. A range is also stated only once
//! this way. A general JSON Schema validator would need the text as a tree, which changes the digits of numbers in a
//! plugin's settings.
//!
//! The check covers types, enums, `required`, `deny_unknown_fields`, and schemars' `range` and `length`. A field that
//! is null counts as absent. These keywords, set with `#[schemars(extend("x-error" = "…"))]`, replace the default
//! messages:
//!
//! | keyword | on | message for |
//! |---|---|---|
//! | `x-error` | a field or a type | a value of the wrong type, or out of range |
//! | `x-missing` | a required field | its absence |
//! | `x-unknown` | a struct | a field that it does not have |
//!
//! With `"x-suggest" = true` on a struct, the message for an unknown field also names a similar one.

mod check;
pub mod markdown;
#[cfg(test)]
mod tests;

use std::any::TypeId;
use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use schemars::generate::SchemaSettings;
use schemars::transform::{RecursiveTransform, Transform as _};
use schemars::{JsonSchema, Schema};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::json::InvalidInput;

/// Parses `text`, which must be well-formed JSON, such as a part of a body that `JsonFields::parse` has accepted.
pub fn parse<T: DeserializeOwned + JsonSchema + 'static>(text: &str) -> Result<T, InvalidInput> {
    // Deriving a schema takes much longer than parsing, and a site can have thousands of items.
    static SCHEMAS: Mutex<BTreeMap<TypeId, Arc<Value>>> = Mutex::new(BTreeMap::new());
    let schema = SCHEMAS.lock().entry(TypeId::of::<T>()).or_insert_with(|| Arc::new(schema::<T>())).clone();
    let checked = check::check(text.trim(), &schema)?;
    serde_json::from_str(&checked).map_err(|error| InvalidInput::new("", error.to_string()))
}

/// The schema of `T`, without references. Optional fields do not list null as a type, because TOML has no null.
pub fn schema<T: JsonSchema>() -> Value {
    let mut settings = SchemaSettings::draft2020_12();
    settings.inline_subschemas = true;
    settings.meta_schema = None;
    let mut schema = settings.into_generator().into_root_schema_for::<T>().to_value();
    transform(&mut schema, simplify);
    schema
}

/// The names of the fields in the schema of a struct, sorted.
pub fn field_names(schema: &Value) -> Vec<&str> {
    schema["properties"].as_object().into_iter().flat_map(Map::keys).map(String::as_str).collect()
}

/// Calls `change` with the keywords of `schema`, and then with those of each schema in it.
pub fn transform(schema: &mut Value, mut change: impl FnMut(&mut Map<String, Value>)) {
    let Ok(schema) = <&mut Schema>::try_from(schema) else { return };
    let change_object = |schema: &mut Schema| {
        if let Some(keywords) = schema.as_object_mut() {
            change(keywords);
        }
    };
    RecursiveTransform(change_object).transform(schema);
}

/// Removes the keywords for error messages, which only [`parse`] understands.
pub fn remove_messages(keywords: &mut Map<String, Value>) {
    keywords.retain(|keyword, _| !keyword.starts_with("x-"));
}

fn simplify(keywords: &mut Map<String, Value>) {
    remove_null(keywords);
    if keywords.get("type").is_some_and(|name| name == "integer") {
        // The format is the name of a Rust type. schemars adds the maximum only for types of up to 16 bits.
        let format = keywords.remove("format");
        if format.is_some_and(|format| format == "uint32") {
            keywords.entry("maximum").or_insert(u32::MAX.into());
        }
    }
    if let Some(Value::String(description)) = keywords.get_mut("description") {
        let paragraphs: Vec<_> = description.split("\n\n").map(|lines| lines.replace('\n', " ")).collect();
        *description = paragraphs.join("\n\n");
    }
}

/// Turns the schema of an `Option<T>` into that of `T`.
pub fn remove_null(keywords: &mut Map<String, Value>) {
    if let Some(Value::Array(alternatives)) = keywords.get_mut("anyOf") {
        alternatives.retain(|alternative| alternative["type"] != "null");
        if let [Value::Object(only)] = alternatives.as_mut_slice() {
            let only = std::mem::take(only);
            keywords.remove("anyOf");
            for (keyword, value) in only {
                keywords.entry(keyword).or_insert(value);
            }
        }
    }
    if let Some(Value::Array(types)) = keywords.get_mut("type") {
        types.retain(|name| name != "null");
        if types.len() == 1 {
            let only = types.remove(0);
            keywords.insert("type".to_owned(), only);
        }
    }
    if let Some(Value::Array(values)) = keywords.get_mut("enum") {
        values.retain(|value| !value.is_null());
    }
    if keywords.get("default").is_some_and(Value::is_null) {
        keywords.remove("default");
    }
}
