//! Generates the schemas of bridges, inputs, rules and outputs in `docs/openapi.json`.
#![allow(clippy::unwrap_used, reason = "tests")]

use serde_json::{Map, Value, json};
use tidegate_base::generated_docs::check_file;
use tidegate_base::json::{JsonFields, JsonLimits};
use tidegate_base::spec;
use tidegate_broker::bridge::BridgeDefinition;
use tidegate_core::devices::pinned_charts::ChartSpec;
use tidegate_engine::output;
use tidegate_engine::subscription_extension::PluginRef;
use tidegate_rules::calendar::SiteSettings;
use tidegate_rules::spec::RuleSpec;

use crate::api::outputs::queues::spec::OutputQueueSpec;

const MAX_LINE_CHARS: usize = 120;
/// The indentation of the entries of `components.schemas`.
const SCHEMA_INDENT: &str = "      ";

#[test]
fn openapi_document_is_up_to_date() {
    check_file("docs/openapi.json", |document| {
        let mut document = document.to_owned();
        for (name, mut schema) in schemas() {
            spec::transform(&mut schema, adapt_to_api);
            document = replace_schema(&document, name, &schema);
        }
        document
    });
}

/// For fields that requests and responses have next to others.
fn allow_other_fields(mut schema: Value) -> Value {
    schema.as_object_mut().unwrap().remove("additionalProperties");
    schema
}

fn schemas() -> [(&'static str, Value); 8] {
    let target = json!({"description": "Where and how an output sends.", "anyOf": output::kinds::schemas()});
    [
        ("NewBridge", allow_other_fields(BridgeDefinition::schema().clone())),
        ("NewChart", allow_other_fields(spec::schema::<ChartSpec>())),
        ("NewInput", tidegate_input::schema()),
        ("NewPluginUse", spec::schema::<PluginRef>()),
        ("NewRule", allow_other_fields(spec::schema::<RuleSpec>())),
        ("SiteSettings", spec::schema::<SiteSettings>()),
        ("OutputQueue", allow_other_fields(spec::schema::<OutputQueueSpec>())),
        ("PushTarget", target),
    ]
}

fn adapt_to_api(keywords: &mut Map<String, Value>) {
    spec::remove_messages(keywords);
    // Responses show secrets as `***`, and a client may send back what it has read.
    keywords.remove("writeOnly");
    if keywords.remove("readOnly").is_some() {
        keywords.retain(|keyword, _| keyword == "description");
    }
    let required = keywords.get("required").and_then(Value::as_array).cloned().unwrap_or_default();
    for (name, field) in keywords.get_mut("properties").and_then(Value::as_object_mut).into_iter().flatten() {
        if !required.iter().any(|required| required == name) {
            allow_null(field);
        }
    }
}

fn allow_null(field: &mut Value) {
    if field["type"].is_string() {
        field["type"] = json!([field["type"], "null"]);
    }
    if let Some(Value::Array(values)) = field.get_mut("enum") {
        values.push(Value::Null);
    }
    for keyword in ["oneOf", "anyOf"] {
        if let Some(Value::Array(alternatives)) = field.get_mut(keyword) {
            alternatives.push(json!({"type": "null"}));
        }
    }
}

/// Works on the text, so that the hand-written parts keep their order and layout.
fn replace_schema(document: &str, name: &str, schema: &Value) -> String {
    let mut old = document.trim();
    for field in ["components", "schemas", name] {
        old = JsonFields::from_validated(old, &JsonLimits::default()).unwrap().get(field).unwrap();
    }
    let label = format!("\"{name}\": ");
    document.replace(&format!("{SCHEMA_INDENT}{label}{old}"), &format_json(SCHEMA_INDENT, &label, schema))
}

/// Writes `value` on one line if it fits, and otherwise with a line for each entry.
fn format_json(indent: &str, label: &str, value: &Value) -> String {
    let line = format!("{indent}{label}{value}");
    if line.len() < MAX_LINE_CHARS {
        return line;
    }
    let inner = format!("{indent}  ");
    let (open, entries, close): (_, Vec<_>, _) = match value {
        Value::Array(elements) => ('[', elements.iter().map(|element| format_json(&inner, "", element)).collect(), ']'),
        Value::Object(fields) => {
            let entries = fields.iter().map(|(name, field)| format_json(&inner, &format!("\"{name}\": "), field));
            ('{', entries.collect(), '}')
        }
        _ => return line,
    };
    format!("{indent}{label}{open}\n{}\n{indent}{close}", entries.join(",\n"))
}
