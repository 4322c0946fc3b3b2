//! Finds the secrets in a plugin's settings. It works on their JSON text, so that numbers keep their digits.

use std::borrow::Cow;
use std::ops::Range;

use serde_json::Value;

use super::MASK;
use super::names::{is_secret_parameter, is_secret_setting};
use super::text::{self, replace_ranges};
use crate::json::{self, for_each_element, for_each_field};

/// Protects the stack. Requests are limited to less by default.
const MAX_DEPTH: usize = 128;

/// A string in the settings.
pub struct TextSetting<'a> {
    /// The names and indexes that lead to it, joined by `/`.
    pub path: String,
    /// The string itself.
    pub value: Cow<'a, str>,
    /// The parts of `path`, which may themselves contain `/`.
    names: Vec<String>,
    range: Range<usize>,
}

impl TextSetting<'_> {
    /// Whether the string is a secret, or contains one.
    pub fn has_secret(&self) -> bool {
        self.would_hide(&self.value)
    }

    /// Whether `value` would be a secret, or contain one, if it stood in this place.
    pub fn would_hide(&self, value: &str) -> bool {
        has_secret_name(&self.names, value) || !text::find(value).is_empty()
    }

    /// The string as responses show it.
    pub fn masked(&self) -> Cow<'_, str> {
        if has_secret_name(&self.names, &self.value) { MASK.into() } else { text::mask(&self.value) }
    }

    /// Whether `***` stands for a secret, so that the plugin cannot use the string.
    pub fn is_masked(&self) -> bool {
        (self.value == MASK && has_secret_name(&self.names, MASK)) || text::is_masked(&self.value)
    }

    /// The string with the secrets of `stored` in place of `***`. `None` if it has no such secret.
    pub fn unmasked(&self, stored: &TextSetting<'_>) -> Option<String> {
        if self.value == MASK {
            return stored.has_secret().then(|| stored.value.to_string());
        }
        text::unmask(&self.value, &stored.value).filter(|_| self.is_masked())
    }
}

/// The strings in well-formed JSON text, in their order.
pub fn texts(settings: &str) -> Vec<TextSetting<'_>> {
    let mut found = Vec::new();
    collect(settings, settings.trim(), &mut Vec::new(), &mut found);
    found
}

/// Replaces each string for which `replacement` returns another.
pub fn replace_texts(settings: &str, mut replacement: impl FnMut(&TextSetting<'_>) -> Option<String>) -> String {
    let replace =
        |setting: TextSetting<'_>| Some((setting.range.clone(), Value::from(replacement(&setting)?).to_string()));
    replace_ranges(settings, texts(settings).into_iter().filter_map(replace))
}

/// Replaces each secret with `***`.
pub fn mask(settings: &str) -> String {
    replace_texts(settings, |setting| setting.has_secret().then(|| setting.masked().into_owned()))
}

/// Replaces the secrets of `settings` with `***` wherever `text` quotes them.
pub fn mask_quotes(text: &str, settings: &str) -> String {
    // A shorter string would also match parts of ordinary words.
    const MIN_BYTES: usize = 4;
    let secrets =
        texts(settings).into_iter().filter(|setting| setting.has_secret() && setting.value.len() >= MIN_BYTES);
    secrets.fold(text.to_owned(), |text, secret| text.replace(&*secret.value, &secret.masked()))
}

/// Whether the name of a setting, or that of an object around it, makes `value` a secret.
pub fn has_secret_name(path: &[String], value: &str) -> bool {
    let header = match path {
        [.., table, name] if table == "headers" => Some(name),
        _ => path.last().filter(|name| name.starts_with("X-") || name.starts_with("x-")),
    };
    let is_secret_header = header.is_some_and(|name| is_secret_parameter(name, value));
    !value.is_empty() && (is_secret_header || path.iter().any(|name| is_secret_setting(name, value)))
}

/// `raw` is a part of `settings`.
fn collect<'a>(settings: &str, raw: &'a str, path: &mut Vec<String>, found: &mut Vec<TextSetting<'a>>) {
    if let Ok(value) = json::string(raw, "") {
        let start = raw.as_ptr().addr() - settings.as_ptr().addr();
        found.push(TextSetting { path: path.join("/"), value, names: path.clone(), range: start..start + raw.len() });
        return;
    }
    let mut descend = |name: String, inner: &'a str| {
        if path.len() < MAX_DEPTH {
            path.push(name);
            collect(settings, inner, path, found);
            path.pop();
        }
        Ok(())
    };
    // The text is well-formed, so there is no error.
    if raw.starts_with('{') {
        let _ = for_each_field(raw, |name, inner| descend(name.into_owned(), inner));
    } else if raw.starts_with('[') {
        let mut count = 0_usize;
        let _ = for_each_element(raw, |inner| {
            count += 1;
            descend((count - 1).to_string(), inner)
        });
    }
}
