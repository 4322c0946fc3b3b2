//! Placeholders in texts, topics and payloads, such as `Too hot: {t} °C`.
//!
//! Devices choose their names and texts, so each placeholder is escaped for the position in which it stands.

use serde::de::IgnoredAny;
use tidegate_base::text::{shorten, suggestion};
use tidegate_broker::check_ordinary_topic;
use tidegate_engine::output::placeholders::escape_for_topic;
use tidegate_plugin::DeviceValue;

use super::values::{ValueSource, is_identifier, is_identifier_char};

/// Bounds the size of a rendered text.
const MAX_PLACEHOLDERS: usize = 128;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Escaping {
    None,
    Topic,
    JsonValue,
    JsonString,
}

#[derive(Debug, PartialEq)]
struct Placeholder {
    /// The literal text before the placeholder.
    prefix: String,
    /// An index into the rule's values, or `None` for `{device}`.
    value: Option<usize>,
    /// From a format such as `{t:.1f}`.
    decimals: Option<usize>,
    escaping: Escaping,
}

/// A text with placeholders. Braces around anything but a name are ordinary characters.
#[derive(Debug, PartialEq)]
pub(crate) struct TextTemplate {
    placeholders: Vec<Placeholder>,
    suffix: String,
}

impl TextTemplate {
    pub(super) fn text(text: &str, sources: &[ValueSource]) -> Result<Self, String> {
        let mut placeholders = Vec::new();
        let mut end = 0;
        for (start, _) in text.match_indices('{') {
            let Some((enclosed, _)) = text[start + 1..].split_once('}') else { break };
            let format = enclosed.trim_start_matches(is_identifier_char);
            let name = &enclosed[..enclosed.len() - format.len()];
            let decimals = match format.as_bytes() {
                [b':', b'.', digit @ b'0'..=b'9', b'f'] => Some(usize::from(digit - b'0')),
                _ => None,
            };
            let value = sources.iter().position(|source| &*source.alias == name);
            if !is_identifier(name) || !format.is_empty() && decimals.is_none() {
                if value.is_some() && !format.contains('{') {
                    return Err(format!("has code in a placeholder; write {{{name}}}, or {{{name}:.1f}} to round"));
                }
                continue;
            }
            if value.is_none() && name != "device" {
                let hint = suggestion(name, sources.iter().map(|source| &*source.alias).chain(["device"]));
                return Err(format!("has the placeholder {{{}}}, which is not in `values`{hint}", shorten(name, 64)));
            }
            placeholders.push(Placeholder {
                prefix: text[end..start].to_owned(),
                value,
                decimals,
                escaping: Escaping::None,
            });
            end = start + enclosed.len() + "{}".len();
        }
        if placeholders.len() > MAX_PLACEHOLDERS {
            return Err(format!("must have at most {MAX_PLACEHOLDERS} placeholders"));
        }
        Ok(Self { placeholders, suffix: text[end..].to_owned() })
    }

    pub(super) fn topic(text: &str, sources: &[ValueSource]) -> Result<Self, String> {
        check_ordinary_topic(text)?;
        let mut template = Self::text(text, sources)?;
        for placeholder in &mut template.placeholders {
            placeholder.escaping = Escaping::Topic;
        }
        Ok(template)
    }

    /// A payload that is a JSON object, array or string keeps its structure, whatever the values are.
    pub(super) fn payload(text: &str, sources: &[ValueSource]) -> Result<Self, String> {
        let mut template = Self::text(text, sources)?;
        // The space makes a placeholder after a backslash invalid.
        let sample = template.fill(|_, out| out.push_str(" null"));
        let sample = sample.trim_start();
        if template.placeholders.is_empty() || !sample.starts_with(['{', '[', '"']) {
            return Ok(template);
        }
        if serde_json::from_str::<IgnoredAny>(sample).is_ok() {
            template.escape_as_json();
        } else if sample.starts_with('{') {
            return Err(r#"starts like JSON but is not valid; write it as in {"t":{t},"id":"{device}"}"#.to_owned());
        }
        Ok(template)
    }

    /// The text, if it has no placeholders.
    pub(super) fn constant(&self) -> Option<&str> {
        self.placeholders.is_empty().then_some(&self.suffix)
    }

    fn escape_as_json(&mut self) {
        let mut is_in_string = false;
        for placeholder in &mut self.placeholders {
            let mut bytes = placeholder.prefix.bytes();
            while let Some(byte) = bytes.next() {
                if byte == b'\\' {
                    bytes.next();
                } else if byte == b'"' {
                    is_in_string = !is_in_string;
                }
            }
            placeholder.escaping = if is_in_string { Escaping::JsonString } else { Escaping::JsonValue };
        }
    }

    pub(super) fn names_device(&self) -> bool {
        self.placeholders.iter().any(|placeholder| placeholder.value.is_none())
    }

    pub(super) fn names_value(&self) -> bool {
        self.placeholders.iter().any(|placeholder| placeholder.value.is_some())
    }

    /// A filter that matches every topic that this template can give.
    pub(super) fn topic_filter(&self) -> String {
        let marked = self.fill(|_, out| out.push('+'));
        let levels: Vec<_> = marked.split('/').map(|level| if level.contains('+') { "+" } else { level }).collect();
        levels.join("/")
    }

    /// Fails if the values complete a topic on which a rule cannot publish.
    pub(crate) fn render_topic(&self, device: &str, values: &[Option<DeviceValue>]) -> Result<String, String> {
        let topic = self.render(device, values);
        check_ordinary_topic(&topic)?;
        Ok(topic)
    }

    pub(crate) fn render(&self, device: &str, values: &[Option<DeviceValue>]) -> String {
        self.fill(|placeholder, out| match placeholder.value {
            Some(index) => write_value(values[index].as_ref(), placeholder, out),
            None => write_value(Some(&DeviceValue::Text(device.into())), placeholder, out),
        })
    }

    fn fill(&self, write: impl Fn(&Placeholder, &mut String)) -> String {
        let mut out = String::new();
        for placeholder in &self.placeholders {
            out.push_str(&placeholder.prefix);
            write(placeholder, &mut out);
        }
        out + &self.suffix
    }
}

fn write_value(value: Option<&DeviceValue>, placeholder: &Placeholder, out: &mut String) {
    let text = match (value, placeholder.decimals) {
        (Some(DeviceValue::Number(number)), Some(decimals)) => format!("{number:.decimals$}"),
        (Some(value), _) => value.to_string(),
        (None, _) => "unknown".to_owned(),
    };
    match (placeholder.escaping, value) {
        (Escaping::None, _) | (Escaping::JsonValue, Some(DeviceValue::Number(_))) => out.push_str(&text),
        (Escaping::Topic, _) => escape_for_topic(&text, out),
        (Escaping::JsonValue, _) => out.push_str(&serde_json::json!(value).to_string()),
        (Escaping::JsonString, _) => {
            let quoted = serde_json::Value::from(text).to_string();
            out.push_str(&quoted[1..quoted.len() - 1]);
        }
    }
}
