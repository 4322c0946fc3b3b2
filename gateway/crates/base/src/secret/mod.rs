//! Passwords, tokens and keys: their type, and the one detector of those that stand in other fields.
//!
//! A field that always holds a secret has the type [`Secret`]. For the rest, [`text`] searches URIs, bodies and PEM text,
//! and [`settings`] the settings of plugins. Both use [`names`]. Responses, exports, errors and the checks of revisions
//! all ask these modules, so they agree on what a secret is.

pub mod names;
pub mod settings;
#[cfg(test)]
mod tests;
pub mod text;

use std::borrow::Cow;
use std::fmt;
use std::ops::Deref;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize, Serializer};

/// Stands for a secret in responses. An edit can send it back to keep the secret.
pub const MASK: &str = "***";
/// Stands for a secret in logs, and in the listed settings of the configuration.
pub const REDACTED: &str = "[redacted]";

/// A password, token or key. `Debug` hides it.
///
/// Its schema has `writeOnly`. By that keyword, responses, exports and the audit log find the fields to hide, and site
/// files the fields that may take a secret variable. `Serialize` writes the text, so that an item can be stored.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Secret(String);

impl Secret {
    /// For `serialize_with`, in a type that is only serialized to be shown.
    pub fn serialize_redacted<S: Serializer>(secret: &Option<Self>, serializer: S) -> Result<S::Ok, S::Error> {
        secret.as_ref().map(|_| REDACTED).serialize(serializer)
    }
}

impl Deref for Secret {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl From<&str> for Secret {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(REDACTED)
    }
}

impl JsonSchema for Secret {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "Secret".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({"type": "string", "writeOnly": true})
    }
}
