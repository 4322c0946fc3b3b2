//! The secrets in the settings of a site file's plugins.
//!
//! Settings are free-form, so a reference cannot stand in them. They have `***` in its place, and the plugin's table
//! `secrets` has the reference, under the path of the setting.

use serde::de::IgnoredAny;
use serde_json::{Map, Value};
use tidegate_base::secret::{MASK, settings};
use tidegate_feature::site_file::field_errors::{DocumentPath, FieldErrors, Fields};

use super::references::is_in_plugin_settings;
use super::secrets::SecretPath;

const SECRETS: &str = "secrets";
/// No plugin stands deeper than `outputs.NAME[0].filters[0]`.
const MAX_PATH_SEGMENTS: usize = 5;

/// Replaces the secrets of an export with references.
pub(super) fn replace_with_references(document: &mut Value) {
    for_each_plugin(document, &mut Vec::new(), "", &mut |path, queue, plugin| {
        let mut references = Map::new();
        // The position among items of the same name can change, so their queue tells them apart.
        let mut names: Vec<_> = path.iter().map(String::as_str).collect();
        if names.len() == MAX_PATH_SEGMENTS {
            names.remove(2);
        }
        names[0] = names[0].trim_end_matches('s');
        replace_texts(plugin, |setting| {
            (setting.has_secret() && setting.value != MASK).then(|| {
                let variable = SecretPath::new(&[&names[..], &[setting.path.as_str()]].concat(), queue);
                references.insert(setting.path.clone(), variable.reference());
                MASK.to_owned()
            })
        });
        if !references.is_empty()
            && let Value::Object(secrets) = plugin.entry(SECRETS).or_insert_with(|| Map::new().into())
        {
            secrets.extend(references);
        }
    });
}

/// Moves each text in `secrets` into the settings, if responses hide it there. A driver keeps the others, because it may
/// declare them as secrets.
pub(super) fn move_into_settings(document: &mut Value, errors: &mut FieldErrors) {
    for_each_plugin(document, &mut Vec::new(), "", &mut |path, _, plugin| {
        let Some(Value::Object(mut secrets)) = plugin.get(SECRETS).cloned() else { return };
        replace_texts(plugin, |setting| {
            let secret = secrets.get(&setting.path)?.as_str().filter(|_| setting.value == MASK)?;
            let secret = setting.would_hide(secret).then(|| secret.to_owned())?;
            secrets.remove(&setting.path);
            Some(secret)
        });
        if path.last().is_some_and(|field| field == "driver") {
            plugin.insert(SECRETS.to_owned(), secrets.into());
            return;
        }
        plugin.remove(SECRETS);
        let path = path.iter().fold(DocumentPath::default(), |path, segment| path.join(segment)).join(SECRETS);
        for name in secrets.keys() {
            let reason = "must be a text for a setting that is \"***\", and whose name marks a secret, such as token";
            errors.add(&path.join(name), reason);
        }
    });
}

/// The path of the first setting in which `***` would take the place of a stored secret. Both are JSON texts.
pub(super) fn find_overwritten(edited: &str, stored: &str) -> Option<String> {
    let mut secrets = settings::texts(stored);
    secrets.retain(|setting| setting.has_secret() && !setting.is_masked());
    settings::texts(edited)
        .into_iter()
        .find(|setting| setting.is_masked() && secrets.iter().any(|secret| secret.path == setting.path))
        .map(|setting| setting.path)
}

/// Calls `visit` with the path of each plugin's table, what identifies its item besides the name, and the table.
fn for_each_plugin(
    value: &mut Value,
    path: &mut Vec<String>,
    queue: &str,
    visit: &mut impl FnMut(&[String], &str, &mut Fields),
) {
    if path.len() > MAX_PATH_SEGMENTS {
        return;
    }
    let has_settings = is_in_plugin_settings(&path.iter().map(String::as_str).chain(["settings"]).collect::<Vec<_>>());
    if let Some(plugin) = value.as_object_mut().filter(|_| has_settings) {
        return visit(path, queue, plugin);
    }
    let own = ["subscription", "source", "device"].into_iter().filter_map(|field| value[field].as_str());
    let mut queue = own.fold(queue.to_owned(), |queue, part| format!("{queue} {part}"));
    if value["nonPersistent"] == true {
        queue += " non-persistent";
    }
    let inner: Vec<(String, &mut Value)> = match value {
        Value::Object(fields) => fields.iter_mut().map(|(name, field)| (name.clone(), field)).collect(),
        Value::Array(elements) => elements.iter_mut().enumerate().map(|(at, item)| (at.to_string(), item)).collect(),
        _ => Vec::new(),
    };
    for (segment, value) in inner {
        path.push(segment);
        for_each_plugin(value, path, &queue, visit);
        path.pop();
    }
}

/// Replaces strings in `settings` or `settingsJson`.
fn replace_texts(plugin: &mut Fields, replacement: impl FnMut(&settings::TextSetting<'_>) -> Option<String>) {
    if let Some(Value::String(text)) = plugin.get_mut("settingsJson") {
        // Planning reports a text that is not JSON.
        if serde_json::from_str::<IgnoredAny>(text).is_ok() {
            *text = settings::replace_texts(text, replacement);
        }
    } else if let Some(tree) = plugin.get_mut("settings") {
        let text = tree.to_string();
        let replaced = settings::replace_texts(&text, replacement);
        if replaced != text {
            *tree = serde_json::from_str(&replaced).expect("invariant: only strings were replaced");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::find_overwritten;

    #[test]
    fn a_mask_is_refused_only_where_it_would_replace_a_secret() {
        let stored = r#"{"token":"a","url":"http://h/?p=b","password":"***"}"#;
        for (edited, expected) in [
            (r#"{"token":"***"}"#, Some("token")),
            (r#"{"token":"c","url":"http://h/?p=***"}"#, Some("url")),
            (r#"{"token":"c","password":"***"}"#, None),
        ] {
            assert_eq!(find_overwritten(edited, stored).as_deref(), expected, "{edited}");
        }
    }
}
