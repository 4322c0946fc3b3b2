//! Reads settings field by field, so that every error names its field.

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

/// The fields of a plugin's settings.
#[derive(Debug)]
pub struct Settings(Map<String, Value>);

impl Settings {
    /// Parses a JSON object. No settings are the same as an empty object.
    ///
    /// # Errors
    /// If the text is not an object, or has a field that is not in `known`.
    pub fn parse(text: &str, known: &[&str]) -> Result<Self, String> {
        let fields = match serde_json::from_str(text) {
            Ok(Value::Object(fields)) => fields,
            Ok(Value::Null) => Map::new(),
            _ if text.trim().is_empty() => Map::new(),
            _ => return Err("the settings must be a JSON object".to_owned()),
        };
        match fields.keys().find(|name| !known.contains(&name.as_str())) {
            Some(name) => Err(format!("{name}: unknown setting; the settings are {}", known.join(", "))),
            None => Ok(Self(fields)),
        }
    }

    /// Reads a field and passes it to `convert`. Returns `None` if it is absent or null.
    ///
    /// # Errors
    /// If the field has another type, or `convert` fails.
    pub fn read<T: DeserializeOwned, U>(
        &self,
        name: &str,
        convert: impl FnOnce(T) -> Result<U, String>,
    ) -> Result<Option<U>, String> {
        let value = self.0.get(name).filter(|value| !value.is_null());
        let read = |value: &Value| T::deserialize(value).map_err(|error| error.to_string()).and_then(convert);
        value.map(read).transpose().map_err(|error| format!("{name}: {error}"))
    }

    /// Like [`Self::read`], for `true` or `false`.
    ///
    /// # Errors
    /// If the field has another type.
    pub fn flag(&self, name: &str) -> Result<Option<bool>, String> {
        self.read(name, Ok)
    }

    /// Like [`Self::read`], for a string.
    ///
    /// # Errors
    /// If the field is not a string, or `convert` fails.
    pub fn text<U>(&self, name: &str, convert: impl FnOnce(&str) -> Result<U, String>) -> Result<Option<U>, String> {
        self.read(name, |text: String| convert(&text))
    }
}
