//! Keeps the names of devices and series in the stored site files of version 0.5. See `input/spec/naming.rs`.
//!
//! An input that exists inherits its settings. These functions cover an input that such a file creates again.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tidegate_feature::site_file::field_errors::{Fields, to_text};
use tidegate_input::{InputSpec, NAMING_SETTINGS};

use super::PLUGIN_CONTENT;
use super::document::tables_mut;

/// Gives the inputs of a site file the settings that migration 0080 gives to stored inputs.
pub fn mark_legacy_inputs(document: &mut Value) {
    let plugins = document["plugins"].as_object().into_iter().flatten();
    let uploads: Vec<_> = plugins.map(|(label, plugin)| (json!(label), is_codec(plugin))).collect();
    for input in tables_mut(document, "inputs") {
        let Some(mut decoder) = input.get("decoder").cloned().or_else(|| default_decoder(input)) else { continue };
        let settings = &decoder["settings"];
        let is_polled = input.contains_key("poll") || input.contains_key("host");
        let has_wildcard = input.get("topic").and_then(Value::as_str).is_none_or(|topic| topic.contains(['+', '#']));
        let renames_devices =
            has_wildcard && !is_polled && settings["device"].is_null() && settings["family"].is_null();
        let upload = uploads.iter().find(|(label, _)| *label == decoder["plugin"]);
        let names: &[&str] = match (upload, decoder["plugin"].as_str()) {
            (None, Some("discovery")) if settings["format"] == "homeassistant" => &["contactOnWhenOpen"],
            (None, Some("json")) if renames_devices => &["deviceFromTopic", "valueObjects"],
            (None, Some("senml")) if renames_devices => &["deviceFromTopic"],
            (None, Some("json")) | (Some((_, true)), _) => &["valueObjects"],
            _ => continue,
        };
        let kept = NAMING_SETTINGS.iter().filter(|(name, _)| names.contains(name));
        add_settings(&mut decoder, kept.map(|(name, value)| (*name, json!(value))));
        input.insert("decoder".to_owned(), decoder);
    }
}

/// Makes a site file restore its inputs exactly, without settings that they have got since.
pub(super) fn prevent_inheritance(document: &mut Value) {
    for decoder in tables_mut(document, "inputs").filter_map(|input| input.get_mut("decoder")) {
        add_settings(decoder, NAMING_SETTINGS.iter().map(|(name, _)| (*name, Value::Null)));
    }
}

/// The decoder of an input that names none.
pub(super) fn default_decoder(fields: &Fields) -> Option<Value> {
    Some(json!(InputSpec::default_decoder_of(&to_text(fields)).ok()??))
}

/// Adds the settings that are absent. It leaves `settingsJson` alone, whose numbers a `Value` would round.
fn add_settings<'a>(decoder: &mut Value, added: impl Iterator<Item = (&'a str, Value)>) {
    let Some(decoder) = decoder.as_object_mut().filter(|decoder| !decoder.contains_key("settingsJson")) else { return };
    let Some(settings) = decoder.entry("settings").or_insert_with(|| json!({})).as_object_mut() else { return };
    for (name, value) in added {
        settings.entry(name).or_insert(value);
    }
}

/// Whether the plugin is a LoRaWAN codec, whose data the gateway names.
fn is_codec(plugin: &Value) -> bool {
    let content = plugin[PLUGIN_CONTENT].as_str().and_then(|content| STANDARD.decode(content).ok());
    let script = content.and_then(|content| String::from_utf8(content).ok()).unwrap_or_default();
    let mut words = script.split(|char: char| !char.is_ascii_alphanumeric());
    !script.contains("onMessage") && words.any(|word| matches!(word, "decodeUplink" | "Decoder" | "Decode"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_site_file_keeps_its_names() {
        let script = |text: &str| json!({PLUGIN_CONTENT: STANDARD.encode(text)});
        let input = |topic: &str, plugin: &str| json!({"topic": topic, "decoder": {"plugin": plugin}});
        let mut document = json!({
            "plugins": {"soil": script("function decodeUplink() {}"), "own": script("export function onMessage() {}")},
            "inputs": {
                "many": input("a/+", "json"), "one": input("b", "json"), "records": input("c/#", "senml"),
                "soil": input("d/+", "soil"), "own": input("e/+", "own"), "zigbee": {"discovery": "homeassistant"},
            },
        });
        mark_legacy_inputs(&mut document);
        for (name, settings) in [
            ("many", json!({"deviceFromTopic": false, "valueObjects": false})),
            ("one", json!({"valueObjects": false})),
            ("records", json!({"deviceFromTopic": false})),
            ("soil", json!({"valueObjects": false})),
            ("own", Value::Null),
            ("zigbee", json!({"format": "homeassistant", "contactOnWhenOpen": true})),
        ] {
            assert_eq!(document["inputs"][name]["decoder"]["settings"], settings, "{name}");
        }
    }
}
