//! Drops a message if one with the same key has passed recently. Alarms always pass.
//!
//! [`Dedup`] is plain Rust and also runs natively. On wasm32, the `component` module exports it for the `filter` world,
//! and has the gateway remember the keys.

#[cfg(target_arch = "wasm32")]
mod component;

use kit::{MessageParts, Selector};
use serde::Deserialize;

/// The maximum time for which a key is remembered: one year.
const MAX_SECONDS: f64 = 366.0 * 86400.0;
/// The gateway's limit on the length of a key.
const MAX_KEY_BYTES: usize = 512;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a JSON object")]
struct Settings {
    key: Option<KeyParts>,
    seconds: Option<f64>,
}

#[derive(Debug, Deserialize)]
#[serde(untagged, expecting = "`key` must be a text or a list of texts")]
enum KeyParts {
    One(String),
    Several(Vec<String>),
}

/// The filter.
#[derive(Debug)]
pub struct Dedup {
    parts: Vec<Selector>,
    /// For how long a key is remembered after its first message.
    pub seconds: f64,
}

impl Dedup {
    /// Parses the settings: `{"key": selector or list of selectors, "seconds": number (default: an hour)}`.
    ///
    /// # Errors
    /// Returns a message for the user if the settings are invalid.
    pub fn parse(text: &str) -> Result<Self, String> {
        let Settings { key, seconds } = kit::settings(text)?;
        let parts = match key {
            Some(KeyParts::One(part)) => vec![part],
            Some(KeyParts::Several(parts)) => parts,
            None => Vec::new(),
        };
        if parts.is_empty() {
            return Err(
                r#"`key` must say what identifies a message, as in "/eventId" or ["source", "time"]"#.to_owned()
            );
        }
        let seconds = seconds.unwrap_or(3600.0);
        if !(seconds > 0.0 && seconds <= MAX_SECONDS) {
            return Err(format!("`seconds` must be more than 0 and at most {MAX_SECONDS}"));
        }
        Ok(Self { parts: parts.into_iter().map(Selector::try_from).collect::<Result<_, _>>()?, seconds })
    }

    /// Whether the key needs the message's body.
    #[must_use]
    pub fn reads_body(&self) -> bool {
        self.parts.iter().any(|part| matches!(part, Selector::Body(_)))
    }

    /// Returns the message's key. A message that lacks a part of it has none, and is never a duplicate.
    #[must_use]
    pub fn key(&self, message: &MessageParts<'_>) -> Option<String> {
        let parts: Vec<String> = self.parts.iter().map(|part| part.select(message)).collect::<Option<_>>()?;
        let key = match <[String; 1]>::try_from(parts) {
            Ok([only]) => only,
            Err(parts) => serde_json::Value::from(parts).to_string(),
        };
        Some(shorten(key)).filter(|key| !key.is_empty())
    }
}

/// Replaces a key that is too long for the gateway with its start and its 128-bit FNV-1a hash.
fn shorten(key: String) -> String {
    const OFFSET_BASIS: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
    const PRIME: u128 = (1 << 88) + 0x13b;
    if key.len() <= MAX_KEY_BYTES {
        return key;
    }
    let hash = key.bytes().fold(OFFSET_BASIS, |hash, byte| (hash ^ u128::from(byte)).wrapping_mul(PRIME));
    format!("{}…{hash:032x}", &key[..key.floor_char_boundary(64)])
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    fn key(settings: &str, body: &str) -> Option<String> {
        let unknown = |_: &str| None;
        let message = MessageParts {
            source: "17",
            kind: None,
            time: None,
            body,
            external_id: unknown,
            name: unknown,
            area: unknown,
        };
        Dedup::parse(settings).unwrap().key(&message)
    }

    #[test]
    fn a_key_needs_all_its_parts() {
        assert_eq!(key(r#"{"key":"/id"}"#, r#"{"id":"a"}"#).unwrap(), "a");
        assert_eq!(key(r#"{"key":["source","/id"]}"#, r#"{"id":7}"#).unwrap(), r#"["17","7"]"#);
        assert_eq!(key(r#"{"key":["source","/id"]}"#, "{}"), None);
        assert_eq!(key(r#"{"key":"/id"}"#, r#"{"id":""}"#), None);
    }

    #[test]
    fn long_keys_stay_distinct() {
        let [first, second] =
            [1, 2].map(|last| key(r#"{"key":"/id"}"#, &format!(r#"{{"id":"{}{last}"}}"#, "ä".repeat(300))).unwrap());
        assert!(first != second && first.len() <= MAX_KEY_BYTES, "{first} and {second}");
    }

    #[test]
    fn invalid_settings_are_named() {
        for (settings, expected) in [
            ("{}", "`key` must say what identifies a message"),
            (r#"{"key":[]}"#, "`key` must say what identifies a message"),
            (r#"{"key":5}"#, "`key` must be a text or a list of texts"),
            (r#"{"key":"/id","seconds":0}"#, "`seconds` must be more than 0"),
        ] {
            let error = Dedup::parse(settings).unwrap_err();
            assert!(error.starts_with(expected), "{settings}: {error}");
        }
    }
}
