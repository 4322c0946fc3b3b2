//! The schemas of bridges, inputs, rules and outputs, which `tidegate_base::spec` checks and the site file shares.
#![allow(clippy::unwrap_used, reason = "tests")]

use serde_json::{Map, Value, json};
use tidegate_api::outputs::queues::spec::OutputQueueSpec;
use tidegate_base::spec;
use tidegate_broker::bridge::BridgeDefinition;
use tidegate_core::devices::pinned_charts::ChartSpec;
use tidegate_core::devices::settings::DeviceSettings;
use tidegate_core::site::SiteSettings;
use tidegate_engine::subscription_extension::PluginRef;
use tidegate_rules::spec::RuleSpec;
use tidegate_server::http::openapi::component;

use crate::features::FEATURES;

/// For fields that requests and responses have next to others.
fn allow_other_fields(mut schema: Value) -> Value {
    schema.as_object_mut().unwrap().remove("additionalProperties");
    schema
}

/// Routes refer to these with `component`.
pub(super) fn schemas() -> Vec<(String, Value)> {
    let targets: Vec<_> = FEATURES.output_kinds().schemas().into_iter().map(name_target).collect();
    let references: Vec<_> = targets.iter().map(|(name, _)| component(name)).collect();
    let target = json!({"description": "Where and how an output sends.", "anyOf": references});
    let named = [
        ("NewBridge", allow_other_fields(BridgeDefinition::schema().clone())),
        ("NewChart", allow_other_fields(spec::schema::<ChartSpec>())),
        ("NewDeviceSettings", allow_other_fields(spec::schema::<DeviceSettings>())),
        ("NewInput", tidegate_input::schema()),
        ("NewPluginUse", spec::schema::<PluginRef>()),
        ("NewRule", allow_other_fields(spec::schema::<RuleSpec>())),
        ("SiteSettings", spec::schema::<SiteSettings>()),
        ("OutputQueue", allow_other_fields(spec::schema::<OutputQueueSpec>())),
        ("PushTarget", target),
    ];
    let mut schemas: Vec<_> =
        named.into_iter().map(|(name, schema)| (name.to_owned(), schema)).chain(targets).collect();
    for (_, schema) in &mut schemas {
        spec::transform(schema, adapt_to_api);
    }
    schemas
}

/// Replaces the `title` of an output kind's schema with a name such as `StreamTarget`. Client generators name classes
/// after titles, and the title `Stream` would collide with the schema of that name.
fn name_target(mut schema: Value) -> (String, Value) {
    let title = schema.as_object_mut().unwrap().remove("title").unwrap();
    (format!("{}Target", title.as_str().unwrap().replace(' ', "")), schema)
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
