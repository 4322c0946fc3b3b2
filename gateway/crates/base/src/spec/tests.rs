#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::{field_names, parse, schema};

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Example {
    #[schemars(length(min = 1, max = 3), extend("x-missing" = "is required, such as 'a'"))]
    name: String,
    /// One
    /// sentence.
    mode: Option<Mode>,
    #[serde(default)]
    #[schemars(length(max = 2))]
    steps: Vec<Step>,
    #[serde(flatten)]
    shared: Shared,
}

#[derive(Debug, Deserialize, JsonSchema)]
struct Shared {
    #[schemars(range(max = 2), extend("x-error" = "must be 0, 1 or 2"))]
    qos: Option<u8>,
    count: Option<u32>,
    #[serde(default)]
    headers: BTreeMap<String, String>,
}

#[derive(Debug, PartialEq, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum Mode {
    /// Waits.
    Hold,
    /// Deletes.
    Drop,
}

#[derive(Debug, Deserialize, JsonSchema)]
struct Step {
    #[schemars(with = "serde_json::Map<String, serde_json::Value>")]
    settings: Box<RawValue>,
}

#[test]
fn null_fields_get_their_defaults_and_settings_keep_their_text() {
    let text = r#"{"name":"äöü","mode":"hold","headers":null,"qos":2,"steps":[{"settings":{"b": 1.50,"a":null}}]}"#;
    let example: Example = parse(text).unwrap();
    assert_eq!((&*example.name, example.mode), ("äöü", Some(Mode::Hold)));
    assert_eq!((example.shared.qos, example.shared.count, example.shared.headers.len()), (Some(2), None, 0));
    assert_eq!(example.steps[0].settings.get(), r#"{"b": 1.50,"a":null}"#);
}

#[test]
fn errors_name_the_field_and_what_it_must_be() {
    for (text, expected) in [
        (r#"{"name":null}"#, "name: is required, such as 'a'"),
        (r#"{"nmae":"a"}"#, "nmae: is not a known field"),
        (r#"{"name":1}"#, "name: must be a string"),
        (r#"{"name":""}"#, "name: must not be empty"),
        (r#"{"name":"abcd"}"#, "name: must have at most 3 characters"),
        (r#"{"name":"a","name":"b"}"#, "name: occurs twice"),
        (r#"{"mode":"Hold"}"#, "mode: must be 'hold' or 'drop'"),
        (r#"{"qos":3}"#, "qos: must be 0, 1 or 2"),
        (r#"{"count":1.0}"#, "count: must be a whole number from 0 to 4294967295"),
        (r#"{"count":-0}"#, "count: must be a whole number from 0 to 4294967295"),
        (r#"{"count":4294967296}"#, "count: must be a whole number from 0 to 4294967295"),
        (r#"{"headers":{"a":null}}"#, "headers.a: must be a string"),
        (r#"{"steps":{}}"#, "steps: must be a JSON array"),
        (r#"{"steps":[{"settings":{}},{}]}"#, "steps[1].settings: is missing"),
        (r#"{"steps":[{"settings":{}},{"settings":{}},{"settings":{}}]}"#, "steps: must have at most 2 entries"),
    ] {
        assert_eq!(parse::<Example>(text).unwrap_err().to_string(), expected, "{text}");
    }
}

#[test]
fn schema_has_flattened_fields_and_no_null() {
    let schema = schema::<Example>();
    assert_eq!(field_names(&schema), ["count", "headers", "mode", "name", "qos", "steps"]);
    assert_eq!(schema["properties"]["count"], json!({"type": "integer", "minimum": 0, "maximum": u32::MAX}));
    assert_eq!(schema["properties"]["mode"]["description"], "One sentence.");
    assert!(!schema.to_string().contains("null"), "{schema}");
}
