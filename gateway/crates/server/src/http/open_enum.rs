//! Enums in responses that a later version of the gateway may extend.

use std::borrow::Cow;
use std::fmt;

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::de::DeserializeOwned;
use serde::de::value::{Error as ValueError, StrDeserializer};
use serde::{Deserialize, Deserializer, Serialize};

/// A value of `T`, an enum whose variants are strings in JSON. A name that `T` lacks is kept as text, so that the
/// command line can still read and print the response of a newer gateway. The schema is that of `T`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum OpenEnum<T> {
    /// A variant that this version has.
    Known(T),
    /// Any other name.
    Unknown(String),
}

impl<T> From<T> for OpenEnum<T> {
    fn from(variant: T) -> Self {
        Self::Known(variant)
    }
}

impl<T: Default> Default for OpenEnum<T> {
    fn default() -> Self {
        Self::Known(T::default())
    }
}

impl<T: PartialEq> PartialEq<T> for OpenEnum<T> {
    fn eq(&self, other: &T) -> bool {
        matches!(self, Self::Known(variant) if variant == other)
    }
}

/// Writes the name that the value has in JSON.
impl<T: Serialize> fmt::Display for OpenEnum<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(formatter)
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for OpenEnum<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let name = String::deserialize(deserializer)?;
        let known = T::deserialize(StrDeserializer::<ValueError>::new(&name));
        Ok(known.map_or(Self::Unknown(name), Self::Known))
    }
}

impl<T: JsonSchema> JsonSchema for OpenEnum<T> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        T::schema_name()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        generator.subschema_for::<T>()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    enum State {
        NotConnected,
    }

    #[test]
    fn known_and_unknown_names_are_read_and_printed() {
        let text = r#"["not-connected","paused"]"#;
        let states: [OpenEnum<State>; 2] = serde_json::from_str(text).unwrap();
        assert_eq!(states[0], State::NotConnected);
        assert_ne!(states[1], State::NotConnected);
        assert_eq!(format!("{} {}", states[0], states[1]), "not-connected paused");
        assert_eq!(serde_json::to_string(&states).unwrap(), text);
    }
}
