//! What a string means, by its path in the site file. That decides which variables it can have, and how they are escaped.

use std::sync::LazyLock;

use serde_json::Value;
use tidegate_base::secret::settings::has_secret_name;
use tidegate_broker::bridge::BridgeDefinition;
use tidegate_engine::output::kinds::OutputKinds;

use crate::is_in_plugin_settings;

/// The fields of outputs and bridges in which a secret can have its place.
const PARTLY_SECRET_FIELDS: [&str; 3] = ["uri", "body", "webSocket"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::source) enum TextPosition {
    /// A section, a whole item or the name of a field, which are the same for all sites.
    Outline,
    /// Always a string: a name that the user chooses, or the path of a file.
    Name,
    /// A field that the API and exports show.
    Field,
    /// Like `Field`, but the API and exports hide the secrets inside it, such as a URL's password.
    PartlySecret,
    /// A topic filter that a user may or may not use.
    Permission,
    /// A field that the API and exports hide.
    Secret,
    /// JavaScript in a rule.
    Expression,
    /// A plugin's settings as JSON text.
    SettingsJson,
}

impl TextPosition {
    /// For the last key of `path`.
    pub(in crate::source) fn of_key(path: &[String]) -> Self {
        let path: Vec<_> = path.iter().map(String::as_str).collect();
        match path[..] {
            ["site" | "retention" | "mqtt", _] => Self::Outline,
            [_, _] | ["mqtt", "permissions", _] | [_, _, .., "values" | "headers" | "tags", _] => Self::Name,
            [ref table @ .., _] if is_in_plugin_settings(table) => Self::Name,
            _ => Self::Outline,
        }
    }

    pub(in crate::source) fn of_value(path: &[String]) -> Self {
        // Only the gateway knows a driver's secrets. It refuses a secret in another setting.
        if driver_setting(path).is_some() {
            return Self::Secret;
        }
        // The name alone must decide, because the value differs between sites.
        if setting_path(path).is_some_and(|setting| has_secret_name(setting, "any text")) {
            return Self::Secret;
        }
        let path: Vec<_> = path.iter().map(String::as_str).collect();
        match path[..] {
            ["site" | "retention", _] => Self::Field,
            [_] | [_, _] | ["mqtt", _, _] => Self::Outline,
            ["mqtt", "permissions", ..] => Self::Permission,
            ["rules", _, "when" | "until"] | ["rules", _, "then" | "else" | "actions", _, "compute"] => {
                Self::Expression
            }
            _ if is_in_plugin_settings(&path) => Self::PartlySecret,
            [.., "settingsJson"] => Self::SettingsJson,
            _ if is_secret(&path) => Self::Secret,
            ["outputs" | "bridges", _, field] if PARTLY_SECRET_FIELDS.contains(&field) => Self::PartlySecret,
            // Outputs of the same name form an array.
            ["outputs", _, index, field] if index.parse::<usize>().is_ok() && PARTLY_SECRET_FIELDS.contains(&field) => {
                Self::PartlySecret
            }
            ["inputs", _, "poll", "url"] => Self::PartlySecret,
            _ => Self::Field,
        }
    }
}

/// The name of the driver's setting that `path` leads to.
pub(in crate::source) fn driver_setting(path: &[String]) -> Option<&str> {
    let [section, _, field, settings, name] = path else { return None };
    ([section, field, settings] == ["inputs", "driver", "settings"]).then_some(name)
}

/// The part of `path` that lies within a plugin's settings.
pub(in crate::source) fn setting_path(path: &[String]) -> Option<&[String]> {
    let names: Vec<_> = path.iter().map(String::as_str).collect();
    (0..=path.len()).find(|length| is_in_plugin_settings(&names[..*length])).map(|length| &path[length..])
}

fn is_secret(path: &[&str]) -> bool {
    static INPUT: LazyLock<Value> = LazyLock::new(tidegate_input::schema);
    // A test of the binary checks that the kinds of features have no secret under another name.
    static OUTPUTS: LazyLock<Vec<Value>> = LazyLock::new(|| OutputKinds::new([]).schemas());
    match path {
        [plugin @ .., "secrets", _] if is_in_plugin_settings(&[plugin, &["settings"]].concat()) => true,
        ["inputs", _, field @ ..] => is_write_only(&INPUT, field),
        ["bridges", _, field @ ..] => is_write_only(BridgeDefinition::schema(), field),
        ["outputs", _, first, ..] => {
            // Outputs of the same name form an array.
            let field = if first.parse::<usize>().is_ok() { &path[3..] } else { &path[2..] };
            OUTPUTS.iter().any(|kind| is_write_only(kind, field))
        }
        _ => false,
    }
}

fn is_write_only(schema: &Value, path: &[&str]) -> bool {
    if schema["writeOnly"] == true {
        return true;
    }
    let Some((name, rest)) = path.split_first() else { return false };
    is_write_only(schema["properties"].get(name).unwrap_or(&schema["additionalProperties"]), rest)
}
