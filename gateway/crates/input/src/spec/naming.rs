//! The decoder settings that keep the names and meanings of an input's values from version 0.5.
//!
//! Migration 0080 has written them into the inputs of that version. Site files and scripts from before the upgrade lack
//! them, so a definition that omits one keeps it.

use tidegate_base::json::{for_each_field, is_null, write_field};
use tidegate_engine::subscription_extension::{PluginRef, PluginSettings};

/// Each setting, with its value that has the earlier meaning.
pub const NAMING_SETTINGS: [(&str, bool); 3] =
    [("contactOnWhenOpen", true), ("deviceFromTopic", false), ("valueObjects", false)];

/// Adds those settings of `previous` to a decoder that omits them. A setting that is `null` gets its default instead.
pub fn inherit_naming(decoder: &mut PluginRef, previous: Option<&PluginRef>) {
    let mut inherited = Vec::new();
    if let Some(previous) = previous.filter(|previous| previous.plugin == decoder.plugin) {
        // Settings that are not an object have none.
        let _ = for_each_field(previous.settings.as_str(), |name, raw| {
            let is_kept = |(known, value): &&(&str, bool)| *known == name && raw.parse() == Ok(*value);
            inherited.extend(NAMING_SETTINGS.iter().find(is_kept));
            Ok(())
        });
    }
    let text = Some(decoder.settings.as_str()).filter(|text| !is_null(text)).unwrap_or("{}");
    if !text.starts_with('{') {
        return;
    }
    let mut fields = Vec::new();
    let mut has_null = false;
    let is_valid = for_each_field(text, |name, raw| {
        inherited.retain(|(known, _): &(&str, bool)| *known != name);
        if is_null(raw) && NAMING_SETTINGS.iter().any(|(known, _)| *known == name) {
            has_null = true;
        } else {
            write_field(&name, raw, &mut fields);
        }
        Ok(())
    })
    .is_ok();
    if !is_valid || (inherited.is_empty() && !has_null) {
        return;
    }
    for (name, value) in inherited {
        write_field(name, &value.to_string(), &mut fields);
    }
    let settings = PluginSettings::new(&format!("{{{}}}", String::from_utf8_lossy(&fields)));
    decoder.settings = settings.expect("invariant: the fields are valid JSON");
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    fn decoder(plugin: &str, settings: &str) -> PluginRef {
        PluginRef { plugin: plugin.to_owned(), version: None, settings: PluginSettings::new(settings).unwrap() }
    }

    #[test]
    fn only_an_omitted_setting_with_the_earlier_meaning_is_inherited() {
        let previous = decoder("json", r#"{"device":"a","deviceFromTopic":true,"valueObjects":false}"#);
        for (plugin, written, expected) in [
            ("json", r#"{"states":{"a":1.50}}"#, r#"{"states":{"a":1.50},"valueObjects":false}"#),
            ("json", "null", r#"{"valueObjects":false}"#),
            ("json", r#"{"valueObjects": true}"#, r#"{"valueObjects": true}"#),
            ("json", r#"{"valueObjects":null,"root":null}"#, r#"{"root":null}"#),
            ("json", "[1]", "[1]"),
            ("senml", "{}", "{}"),
        ] {
            let mut found = decoder(plugin, written);
            inherit_naming(&mut found, Some(&previous));
            assert_eq!(found.settings.as_str(), expected);
        }
    }
}
