//! Templates that name the source of a raw message before it is decoded.
//!
//! An input's order and state go by this key and not by device, because a message that cannot be decoded names no
//! device.

use std::fmt::Write as _;

use tidegate_base::message::SourceId;
use tidegate_base::raw_message::RawMessage;

use crate::host::json_pointer;
use crate::host::json_pointer::{PointerSet, PointerValue};

/// The limit on a template. Longer keys are truncated to it, which at worst merges two sources.
const MAX_KEY_BYTES: usize = 512;

/// A parsed template such as `{topic} {/device/id}`.
pub struct SourceKey {
    parts: Vec<KeyPart>,
    pointers: PointerSet,
}

enum KeyPart {
    Text(Box<str>),
    Topic,
    ClientId,
    User,
    /// The index of a wildcard.
    Wildcard(usize),
    /// The index of a level of the topic.
    Level(usize),
    /// An index into [`SourceKey::pointers`].
    Pointer(usize),
}

/// The template `{topic}`.
impl Default for SourceKey {
    fn default() -> Self {
        Self { parts: vec![KeyPart::Topic], pointers: PointerSet::default() }
    }
}

impl SourceKey {
    /// Parses a template.
    ///
    /// # Errors
    /// Returns what is wrong with it.
    pub fn parse(template: &str) -> Result<Self, String> {
        if template.is_empty() || template.len() > MAX_KEY_BYTES {
            return Err(format!("must have 1 to {MAX_KEY_BYTES} bytes"));
        }
        let mut parts = Vec::new();
        let mut pointers = Vec::new();
        let mut rest = template;
        while let Some((text, tail)) = rest.split_once('{') {
            let (name, tail) = tail.split_once('}').ok_or("has a '{' without a '}'")?;
            parts.push(KeyPart::Text(text.into()));
            let level = name.strip_prefix("level");
            parts.push(match (name, level.unwrap_or(name).parse::<usize>()) {
                ("topic", _) => KeyPart::Topic,
                ("clientId", _) => KeyPart::ClientId,
                ("user", _) => KeyPart::User,
                (_, Ok(number @ 1..)) if level.is_some() => KeyPart::Level(number - 1),
                (_, Ok(number @ 1..)) => KeyPart::Wildcard(number - 1),
                _ if name.starts_with('/') => {
                    json_pointer::check(name)
                        .map_err(|reason| format!("{{{name}}} is not a JSON pointer: {reason}"))?;
                    pointers.push(name);
                    KeyPart::Pointer(pointers.len() - 1)
                }
                _ => {
                    return Err(format!(
                        "{{{name}}} is unknown; use {{topic}}, {{clientId}}, {{user}}, {{1}} or {{/pointer}}"
                    ));
                }
            });
            rest = tail;
        }
        parts.push(KeyPart::Text(rest.into()));
        Ok(Self { parts, pointers: PointerSet::new(&pointers) })
    }

    /// The source of a message that matched `filter`.
    #[must_use]
    pub fn source_of(&self, message: &RawMessage, filter: &str) -> SourceId {
        // The default key is computed twice for every message, and needs no buffer.
        if matches!(self.parts[..], [KeyPart::Topic]) && message.topic.len() <= MAX_KEY_BYTES {
            return message.topic.as_str().into();
        }
        let (mut key, mut values) = (String::new(), Vec::new());
        if self.pointers.len() > 0 {
            self.pointers.find(&message.payload, &mut values);
        }
        for part in &self.parts {
            if key.len() >= MAX_KEY_BYTES {
                break;
            }
            match part {
                KeyPart::Text(text) => key.push_str(text),
                KeyPart::Topic => key.push_str(&message.topic),
                KeyPart::ClientId => key.push_str(&message.client_id),
                KeyPart::User => key.extend(message.user.as_deref()),
                KeyPart::Wildcard(index) => key.extend(message.wildcards(filter).get(*index).copied()),
                KeyPart::Level(index) => key.extend(message.topic.split('/').nth(*index)),
                KeyPart::Pointer(index) => match &values[*index] {
                    PointerValue::Text(text) => key.push_str(text),
                    PointerValue::Number(number) => drop(write!(key, "{number}")),
                    _ => {}
                },
            }
        }
        key[..key.floor_char_boundary(MAX_KEY_BYTES)].into()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn placeholders_are_replaced_and_long_keys_truncated() {
        let payload = format!(r#"{{"a":{{"id":"x"}},"n":7,"long":"{}"}}"#, "é".repeat(400)).into_bytes();
        let message = RawMessage { topic: "t/u".into(), client_id: "c".into(), payload, ..RawMessage::default() };
        let key = |template| SourceKey::parse(template).unwrap().source_of(&message, "t/+");
        assert_eq!(key("{topic} {clientId} {1}{2} {/a/id}{/n}{/missing}{/a}.").as_str(), "t/u c u x7.");
        assert_eq!(key("{level2}{level1}{level3}").as_str(), "ut");
        assert_eq!(key("-{/long}").as_str().len(), 511);
        for invalid in ["", "{", "{0}", "{device}", "{/a~}", &"x".repeat(513)] {
            assert!(SourceKey::parse(invalid).is_err(), "{invalid}");
        }
    }
}
