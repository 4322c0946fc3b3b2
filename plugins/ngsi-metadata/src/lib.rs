//! Provides the metadata of NGSI-LD notifications, by removing entries from those that the gateway proposes and by
//! adding others.
//!
//! [`Metadata`] is plain Rust and also runs natively. On wasm32, the `component` module exports it for the `metadata`
//! world.

#[cfg(target_arch = "wasm32")]
mod component;

use std::collections::BTreeMap;

use kit::Pointer;
use serde::Deserialize;
use serde_json::Value;

/// Parsed settings.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a JSON object")]
pub struct Metadata {
    #[serde(default)]
    remove: Vec<String>,
    #[serde(default)]
    set: BTreeMap<String, Source>,
}

/// Where the value of an entry comes from.
#[derive(Debug, Deserialize)]
#[serde(untagged, expecting = "a text, or {\"from\": a JSON pointer}")]
enum Source {
    Text(String),
    Body(FromBody),
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct FromBody {
    from: Pointer,
}

impl Metadata {
    /// Parses the settings, a JSON object with these optional fields:
    ///
    /// - `remove`: an array of entry names.
    /// - `set`: an object that maps each entry name to a string, or to `{"from": pointer}` for a value in the
    ///   notification.
    ///
    /// # Errors
    /// Returns a message for the user if the settings are invalid.
    pub fn parse(settings: &str) -> Result<Self, String> {
        kit::settings(settings)
    }

    /// Whether any entry takes its value from the notification body.
    #[must_use]
    pub fn reads_body(&self) -> bool {
        self.set.values().any(|source| matches!(source, Source::Body(_)))
    }

    /// Returns the metadata entries for a notification. Names are case-insensitive, as in HTTP. An entry is omitted if
    /// its pointer matches nothing in the body.
    ///
    /// # Errors
    /// Fails if the body is needed and is not valid JSON.
    pub fn describe(&self, proposed: Vec<(String, String)>, body: &str) -> Result<Vec<(String, String)>, String> {
        let body: Value = if self.reads_body() {
            serde_json::from_str(body).map_err(|error| error.to_string())?
        } else {
            Value::Null
        };
        let is_removed = |name: &str| {
            let mut removed = self.remove.iter().chain(self.set.keys());
            removed.any(|removed| removed.eq_ignore_ascii_case(name))
        };
        let mut entries: Vec<_> = proposed.into_iter().filter(|(name, _)| !is_removed(name)).collect();
        for (name, source) in &self.set {
            let value = match source {
                Source::Text(text) => Some(text.clone()),
                Source::Body(FromBody { from }) => body.pointer(from.as_str()).map(value_to_string),
            };
            entries.extend(value.map(|value| (name.clone(), value)));
        }
        Ok(entries)
    }
}

fn value_to_string(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    fn describe(settings: &str) -> Vec<(String, String)> {
        let proposed = [("Link", "<c>"), ("NGSILD-Tenant", "t1")].map(|(name, value)| (name.into(), value.into()));
        let body = r#"{"data":[{"id":"urn:a:1","floor":3}]}"#;
        Metadata::parse(settings).unwrap().describe(proposed.into(), body).unwrap()
    }

    fn pairs(entries: &[(&str, &str)]) -> Vec<(String, String)> {
        entries.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect()
    }

    #[test]
    fn entries_are_removed_set_and_read_from_the_notification() {
        assert_eq!(describe("{}"), pairs(&[("Link", "<c>"), ("NGSILD-Tenant", "t1")]));
        let settings = r#"{
            "remove": ["link"],
            "set": {"Entity": {"from": "/data/0/id"}, "Floor": {"from": "/data/0/floor"}, "None": {"from": "/x"}, "ngsild-tenant": "t2"}
        }"#;
        assert_eq!(describe(settings), pairs(&[("Entity", "urn:a:1"), ("Floor", "3"), ("ngsild-tenant", "t2")]));
    }

    #[test]
    fn errors_describe_invalid_settings() {
        for (settings, expected) in [
            (r#"{"add": {}}"#, "unknown field `add`"),
            (r#"{"set": {"a": 1}}"#, "a text, or"),
            (r#"{"remove": "Link"}"#, "a sequence"),
            ("1", "a JSON object"),
        ] {
            let error = Metadata::parse(settings).unwrap_err();
            assert!(error.contains(expected), "{settings}: {error}");
        }
    }
}
