//! Selects the part of a message that `dedup` and `lookup` use as a key.

use serde::Deserialize;

use crate::number::field;
use crate::{Pointer, ValuePointer};

/// In the settings, one of the words below, the name of a value, or a JSON pointer.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub enum Selector {
    /// `externalId`: the id under which the user knows the device.
    ExternalId,
    /// `name`: the device's name.
    Name,
    /// `area`: the device's area.
    Area,
    /// `source`: the id of the device in the gateway.
    Source,
    /// `type`: the message's type.
    Type,
    /// `time`: the message's time, as its producer wrote it.
    Time,
    /// A part of the body.
    Body(Pointer),
}

impl TryFrom<String> for Selector {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        Ok(match text.as_str() {
            "externalId" => Self::ExternalId,
            "name" => Self::Name,
            "area" => Self::Area,
            "source" => Self::Source,
            "type" => Self::Type,
            "time" => Self::Time,
            _ => Self::Body(ValuePointer::try_from(text)?.0),
        })
    }
}

/// A message, with the functions that look up its device.
#[derive(Clone, Copy, Debug)]
pub struct MessageParts<'a> {
    /// The id of the device.
    pub source: &'a str,
    /// The message's type.
    pub kind: Option<&'a str>,
    /// The message's time.
    pub time: Option<&'a str>,
    /// JSON text.
    pub body: &'a str,
    /// Returns the external id of a device.
    pub external_id: fn(&str) -> Option<String>,
    /// Returns the name of a device.
    pub name: fn(&str) -> Option<String>,
    /// Returns the area of a device.
    pub area: fn(&str) -> Option<String>,
}

impl Selector {
    /// Returns the selected text, or the JSON of any other value. A number keeps its digits, so that long ids stay
    /// distinct. `null` counts as missing.
    #[must_use]
    pub fn select(&self, message: &MessageParts<'_>) -> Option<String> {
        match self {
            Self::ExternalId => (message.external_id)(message.source),
            Self::Name => (message.name)(message.source),
            Self::Area => (message.area)(message.source),
            Self::Source => Some(message.source.to_owned()),
            Self::Type => message.kind.map(str::to_owned),
            Self::Time => message.time.map(str::to_owned),
            Self::Body(pointer) => {
                let mut names =
                    pointer.as_str().split('/').skip(1).map(|name| name.replace("~1", "/").replace("~0", "~"));
                let json = names.try_fold(message.body, |parent, name| field(parent, &name))?;
                (json != "null").then(|| serde_json::from_str(json).unwrap_or_else(|_| json.to_owned()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn selects_from_the_device_and_the_body() {
        let message = MessageParts {
            source: "17",
            kind: Some("scan"),
            time: None,
            body: r#"{"a/b":["x\n"],"serial":8949020000012345686,"none":null,"code":{"code":{"value":4}}}"#,
            external_id: |source| Some(format!("pump-{source}")),
            name: |_| None,
            area: |_| Some("cellar".to_owned()),
        };
        for (selector, expected) in [
            ("externalId", Some("pump-17")),
            ("name", None),
            ("area", Some("cellar")),
            ("type", Some("scan")),
            ("/a~1b/0", Some("x\n")),
            ("/serial", Some("8949020000012345686")),
            ("code", Some("4")),
            ("/none", None),
            ("/serial/deeper", None),
        ] {
            let selected = Selector::try_from(selector.to_owned()).unwrap().select(&message);
            assert_eq!(selected.as_deref(), expected, "{selector}");
        }
    }
}
