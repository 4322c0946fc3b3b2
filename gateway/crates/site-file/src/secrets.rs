//! Replaces the secrets of an export with references to environment variables.
//!
//! A variable's name depends only on which secret it stands for. If it also depended on the other items of the site file, a
//! later export could give the same name to another output, and applying it would send the secret to that one's server.

use aws_lc_rs::digest::{SHA256, digest};
use serde_json::{Value, json};
use tidegate_base::secret::MASK;

/// Too long for anyone to find another item whose name has the same digest.
const DIGEST_BYTES: usize = 6;

/// What a description of the set-up has for each secret.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SecretForm {
    Reference,
    /// The secret itself. Such a description never leaves the gateway.
    Plain,
}

/// Identifies a field of an item of the site file.
pub(super) struct SecretPath {
    /// The readable part of the variable's name, such as `output`, `uplink` and `password`.
    names: Vec<String>,
    /// Distinguishes items of the same name.
    qualifier: String,
}

impl SecretPath {
    pub(super) fn new(names: &[&str], qualifier: &str) -> Self {
        Self { names: names.iter().map(|name| (*name).to_owned()).collect(), qualifier: qualifier.to_owned() }
    }

    fn join(&self, field: &str) -> Self {
        let mut names = self.names.clone();
        names.push(field.to_owned());
        Self { names, qualifier: self.qualifier.clone() }
    }

    /// Returns `{"env": NAME}`. The name ends in a digest of the path, because a variable cannot spell the difference
    /// between `uplink` and `Uplink`, or between `a-b` and `a_b`.
    pub(super) fn reference(&self) -> Value {
        let readable = self.names.join("_").replace(|char: char| !char.is_ascii_alphanumeric(), "_");
        let identity = json!([self.names, self.qualifier]).to_string();
        let digest = digest(&SHA256, identity.as_bytes());
        let suffix: String = digest.as_ref()[..DIGEST_BYTES].iter().map(|byte| format!("{byte:02X}")).collect();
        json!({"env": format!("{}_{suffix}", readable.to_ascii_uppercase())})
    }

    /// Replaces each string in `redacted` that differs from the one in `complete`, or is `***`.
    pub(super) fn replace_redacted(&self, redacted: &mut Value, complete: &Value, form: SecretForm) {
        match redacted {
            Value::Object(fields) => {
                for (name, value) in fields {
                    self.join(name).replace_redacted(value, &complete[name.as_str()], form);
                }
            }
            Value::Array(elements) => {
                for (index, element) in elements.iter_mut().enumerate() {
                    self.join(&index.to_string()).replace_redacted(element, &complete[index], form);
                }
            }
            Value::String(text) if text == MASK || complete.as_str().is_some_and(|complete| complete != text) => {
                *redacted = if form == SecretForm::Plain { complete.clone() } else { self.reference() };
            }
            _ => {}
        }
    }
}
