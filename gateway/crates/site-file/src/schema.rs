//! The JSON Schema of the site file, which `tidegate schema` prints for editors.
//!
//! Inputs, rules, outputs and `[site]` come from their structs. The other sections have the fields of their routes, so
//! they come from the OpenAPI document. The schema does not replace `apply --dry-run`, which also checks how fields fit
//! together.

use serde_json::{Map, Value, json};
use tidegate_api::outputs::queues::spec::OutputQueueSpec;
use tidegate_api::storage::retention::RetentionSpec;
use tidegate_base::spec;
use tidegate_broker::bridge::BridgeDefinition;
use tidegate_core::devices::pinned_charts::ChartSpec;
use tidegate_core::devices::settings::DeviceSettings;
use tidegate_core::site::SiteSettings;
use tidegate_feature::Features;
use tidegate_feature::site_file::{ItemKind, SectionOutline, SectionShape};
use tidegate_rules::spec::RuleSpec;

/// Returns the schema. It keeps to draft 7, which editors support best. `api` has the schemas of the OpenAPI document.
pub fn schema(features: Features, api: &Value) -> Value {
    let mut document = table(json!({}));
    for SectionOutline { kind, path, shape, .. } in features.outlines() {
        let mut item = item_schema(features, kind, api);
        if shape == SectionShape::Repeatable {
            item = json!({"anyOf": [item, {"type": "array", "items": item}]});
        }
        let mut section = &mut document;
        for name in path {
            section["additionalProperties"] = false.into();
            section = &mut section["properties"][name];
        }
        *section = if shape == SectionShape::SingleTable {
            item
        } else {
            json!({"type": "object", "additionalProperties": item})
        };
    }
    spec::transform(&mut document, |keywords| {
        spec::remove_null(keywords);
        inline_reference(keywords, api);
        spec::remove_null(keywords);
        spec::remove_messages(keywords);
        adapt_fields(keywords);
    });
    allow_text_references(&mut document);
    document["definitions"]["textReference"] = text_reference();
    document["$schema"] = "http://json-schema.org/draft-07/schema#".into();
    document["title"] = "Tidegate site file".into();
    document
}

fn item_schema(features: Features, kind: ItemKind, api: &Value) -> Value {
    match kind {
        ItemKind::Destination => table(json!({})),
        ItemKind::Plugin => {
            let fields = &api["Site"]["properties"]["plugins"]["additionalProperties"]["properties"];
            let mut plugin = table(json!({"file": fields["file"], "world": fields["world"]}));
            plugin["required"] = json!(["file"]);
            plugin
        }
        ItemKind::Table => {
            let mut lookup_table = table(json!({
                "file": field("string", "A CSV or JSON file, relative to the site file."),
                "key": field("string", "The column that has the keys. Default: the first."),
                "encoding": field("string", "The file's encoding, such as windows-1252. Default: UTF-8."),
                "decimalMark": field("string", "point or comma: how to read a number such as 1.234."),
                "legacy": field("boolean", "Whether to read the file as version 0.5 did."),
            }));
            lookup_table["required"] = json!(["file"]);
            lookup_table
        }
        ItemKind::Feature(_) => features.section(kind).map(|section| section.item_schema(api)).unwrap_or_default(),
        ItemKind::Topic => api["TopicSettings"].clone(),
        ItemKind::Output => {
            let queue = output_queue_schema();
            let kinds = features.output_kinds().schemas().into_iter().map(|kind| with_fields_of(kind, &queue));
            json!({"anyOf": kinds.collect::<Vec<_>>()})
        }
        ItemKind::Subscription => {
            let filter = &api["NewSubscriptionFilter"]["properties"];
            let selection = table(json!({
                "apis": filter["apis"],
                "typeFilter": filter["typeFilter"],
                "fragmentsToCopy": field("array", "The only custom fragments that messages keep."),
                "nonPersistent": field("boolean", "Whether the queue is kept in memory only."),
                "device": field("string", "An external id. Without it, the subscription covers all devices."),
                "deviceIdType": field("string", "The type of that id. Default: `c8y_Serial`."),
                "source": field("string", "Instead of `device`, the id of a managed object on this gateway."),
                "sourceCreated": field("string", "When that object was created. Another object with its id is refused."),
            }));
            with_fields_of(selection, &api["NewSubscriptionExtension"])
        }
        ItemKind::Bridge => BridgeDefinition::schema().clone(),
        ItemKind::Chart => spec::schema::<ChartSpec>(),
        ItemKind::DeviceSettings => spec::schema::<DeviceSettings>(),
        ItemKind::Input => tidegate_input::schema(),
        ItemKind::Retention => spec::schema::<RetentionSpec>(),
        ItemKind::Site => spec::schema::<SiteSettings>(),
        ItemKind::Rule => spec::schema::<RuleSpec>(),
        ItemKind::MqttPermissions => api["NewMqttPermissions"].clone(),
    }
}

/// The fields of an output that do not depend on its kind.
pub fn output_queue_schema() -> Value {
    let subscription = "Reads the queue of this subscription instead of a queue of its own. The output then has no \
                        fields that select data or limit the queue.";
    let other_fields = table(json!({
        "paused": field("boolean", "Whether messages only wait in the queue. Default: `false`."),
        "subscription": field("string", subscription),
        "nonPersistent": field("boolean", "Whether `subscription` names a non-persistent one. Default: `false`."),
    }));
    with_fields_of(spec::schema::<OutputQueueSpec>(), &other_fields)
}

fn table(fields: Value) -> Value {
    let mut table = json!({"type": "object", "additionalProperties": false});
    table["properties"] = fields;
    table
}

fn field(json_type: &str, description: &str) -> Value {
    json!({"type": json_type, "description": description})
}

fn with_fields_of(mut schema: Value, other: &Value) -> Value {
    for name in spec::field_names(other) {
        schema["properties"][name] = other["properties"][name].clone();
    }
    schema
}

/// Replaces a `$ref` into the OpenAPI document with its target.
fn inline_reference(keywords: &mut Map<String, Value>, api: &Value) {
    let Some(Value::String(reference)) = keywords.remove("$ref") else { return };
    let target = &api[reference.trim_start_matches("#/components/schemas/")];
    for (keyword, value) in target.as_object().into_iter().flatten() {
        keywords.entry(keyword).or_insert_with(|| value.clone());
    }
}

/// Removes the fields that only responses have, and adds those that only site files have.
fn adapt_fields(keywords: &mut Map<String, Value>) {
    let Some(Value::Object(fields)) = keywords.get_mut("properties") else { return };
    fields.retain(|_, field| field["readOnly"] != true);
    if fields.contains_key("plugin") && fields.contains_key("settings") {
        let description = "The settings as JSON text, for values that TOML cannot express.";
        fields.insert("settingsJson".to_owned(), field("string", description));
        let description = "Selects the built-in plugin, even if an uploaded one has the same name.";
        fields.insert(super::plugin_refs::BUILT_IN_FIELD.to_owned(), field("boolean", description));
        let mut secrets = field("object", "In a site file, the texts of the settings that are given as `***`.");
        secrets["additionalProperties"] = json!({"type": "string"});
        fields.insert("secrets".to_owned(), secrets);
    }
}

/// Lets `{ env = "NAME" }` and `{ file = "PATH" }` stand for any string.
fn allow_text_references(schema: &mut Value) {
    if schema["type"] == "string" || schema["enum"][0].is_string() || schema["oneOf"][0]["const"].is_string() {
        return add_alternative(schema, "textReference");
    }
    match schema {
        Value::Object(entries) => entries.values_mut().for_each(allow_text_references),
        Value::Array(alternatives) => alternatives.iter_mut().for_each(allow_text_references),
        _ => {}
    }
}

/// Makes a field also accept one of the `definitions`. Its description stays where editors show it.
pub fn add_alternative(schema: &mut Value, definition: &str) {
    let description = schema.as_object_mut().and_then(|keywords| keywords.remove("description"));
    *schema = json!({"anyOf": [schema.take(), {"$ref": format!("#/definitions/{definition}")}]});
    if let Some(description) = description {
        schema["description"] = description;
    }
}

fn text_reference() -> Value {
    let mut reference = table(json!({
        "env": field("string", "The environment variable that has the text."),
        "file": field("string", "The file that has the text, relative to the site file."),
    }));
    reference["minProperties"] = 1.into();
    reference["maxProperties"] = 1.into();
    reference
}
