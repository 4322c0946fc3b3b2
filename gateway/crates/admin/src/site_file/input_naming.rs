//! Keeps the names of devices and series in the stored site files of version 0.5. See `input/spec/naming.rs`.
//!
//! An input that exists inherits its settings. These functions cover an input that such a file creates again.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tidegate_input::{InputSpec, NAMING_SETTINGS};

use super::PLUGIN_CONTENT;
use super::field_errors::{Fields, to_text};

/// Migration 0080 has added this field to the site files that version 0.5 had stored.
const LEGACY_MARK: &str = "legacyInputs";

/// Calls [`mark_legacy_inputs`] for a stored site file that the migration has marked.
pub(super) fn upgrade_stored(document: &mut Value) {
    if document.as_object_mut().and_then(|sections| sections.remove(LEGACY_MARK)).is_some() {
        mark_legacy_inputs(document);
    }
}

/// Gives the inputs of a site file the settings that migration 0080 gives to stored inputs.
pub(crate) fn mark_legacy_inputs(document: &mut Value) {
    let plugins = document["plugins"].as_object().into_iter().flatten();
    let uploads: Vec<_> = plugins.map(|(label, plugin)| (json!(label), is_codec(plugin))).collect();
    for input in inputs_of(document) {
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
    for decoder in inputs_of(document).filter_map(|input| input.get_mut("decoder")) {
        add_settings(decoder, NAMING_SETTINGS.iter().map(|(name, _)| (*name, Value::Null)));
    }
}

/// Removes the settings from a decoder that will be hashed, because an upgrade must not look like a local edit.
pub(super) fn remove_from(decoder: &mut Value) {
    let Some(decoder) = decoder.as_object_mut() else { return };
    let Some(settings) = decoder.get_mut("settings").and_then(Value::as_object_mut) else { return };
    settings.retain(|name, value| !NAMING_SETTINGS.iter().any(|(known, kept)| known == name && value == kept));
    if settings.is_empty() {
        decoder.retain(|name, _| name != "settings");
    }
}

/// The decoder of an input that names none.
pub(super) fn default_decoder(fields: &Fields) -> Option<Value> {
    Some(json!(InputSpec::default_decoder_of(&to_text(fields)).ok()??))
}

fn inputs_of(document: &mut Value) -> impl Iterator<Item = &mut Fields> {
    let inputs = document.get_mut("inputs").and_then(Value::as_object_mut).into_iter().flatten();
    inputs.filter_map(|(_, input)| input.as_object_mut())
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
    fn a_stored_site_file_keeps_its_names_and_its_hashes() {
        let script = |text: &str| json!({PLUGIN_CONTENT: STANDARD.encode(text)});
        let input = |topic: &str, plugin: &str| json!({"topic": topic, "decoder": {"plugin": plugin}});
        let original = json!({
            "plugins": {"soil": script("function decodeUplink() {}"), "own": script("export function onMessage() {}")},
            "inputs": {
                "many": input("a/+", "json"), "one": input("b", "json"), "records": input("c/#", "senml"),
                "soil": input("d/+", "soil"), "own": input("e/+", "own"), "zigbee": {"discovery": "homeassistant"},
            },
        });
        let mut document = original.clone();
        upgrade_stored(&mut document);
        assert_eq!(document, original);

        document[LEGACY_MARK] = true.into();
        upgrade_stored(&mut document);
        assert!(document.get(LEGACY_MARK).is_none());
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
        remove_from(&mut document["inputs"]["many"]["decoder"]);
        assert_eq!(document["inputs"]["many"], original["inputs"]["many"]);
    }
}
