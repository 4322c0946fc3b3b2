//! Replaces the secrets of an export with references to environment variables.

use std::collections::BTreeSet;

use serde_json::{Value, json};

/// The names that an export has used so far.
#[derive(Default)]
pub(super) struct SecretNames(BTreeSet<String>);

impl SecretNames {
    /// Returns `{"env": NAME}` for the secret at `path`, such as `OUTPUT_UPLINK_TLS_KEY` for `output uplink tls key`. A
    /// name that is taken gets a number.
    pub(super) fn reference(&mut self, path: &str) -> Value {
        let base = path.replace(|char: char| !char.is_ascii_alphanumeric(), "_").to_ascii_uppercase();
        let (mut name, mut number) = (base.clone(), 1);
        while !self.0.insert(name.clone()) {
            number += 1;
            name = format!("{base}_{number}");
        }
        json!({"env": name})
    }

    /// Replaces each string in `redacted` that differs from the one in `complete`, or is `***`.
    pub(super) fn replace_redacted(&mut self, path: &str, redacted: &mut Value, complete: &Value) {
        match redacted {
            Value::Object(fields) => {
                for (name, value) in fields {
                    self.replace_redacted(&format!("{path} {name}"), value, &complete[name.as_str()]);
                }
            }
            Value::String(text) if text == "***" || complete.as_str().is_some_and(|complete| complete != text) => {
                *redacted = self.reference(path);
            }
            _ => {}
        }
    }
}
