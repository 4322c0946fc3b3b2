//! How the messages of a state topic are read. The gateway stores readers as JSON, so that form must stay readable.

use readings::document::{Kind, Value, is_number};
use readings::measurement::MAX_NAME_BYTES;
use readings::number::{self, DecimalSeparator};
use readings::text::{boolean, excerpt, is_no_reading, is_one_of};
use serde::{Deserialize, Serialize};

use crate::template::Datum;
use crate::wit::TopicBinding;

/// Where in a payload the value is.
#[derive(Serialize, Deserialize)]
pub(crate) enum StateReader {
    Template(String, ValueKind),
    /// The first of these fields that exists, or the whole payload if it is not an object.
    Field(Vec<String>, ValueKind),
    TasmotaSensors,
}

/// What the text of a value means.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum ValueKind {
    /// With its unit.
    Number(Option<String>),
    Text,
    /// The announcement does not say, so the payload decides.
    NumberOrText,
    /// The texts for on and for off.
    OnOff(String, String),
    /// This text means off, and others mean nothing.
    OnlyOff(String),
}

/// A value of a device.
#[derive(Clone)]
pub(crate) enum Reading {
    /// As JSON, with the digits that the device sent.
    Number(String),
    OnOff(bool),
    Text(String),
}

impl StateReader {
    pub(crate) fn bind(&self, topic: String) -> TopicBinding {
        TopicBinding { topic, data: serde_json::to_string(self).expect("invariant: texts can be serialized") }
    }
}

impl ValueKind {
    pub(crate) fn unit(&self) -> Option<&str> {
        if let Self::Number(unit) = self { unit.as_deref() } else { None }
    }

    /// Returns `None` if the device says that it has no value.
    pub(crate) fn interpret(&self, datum: &Datum) -> Result<Option<Reading>, String> {
        let text = datum.text.trim();
        let is_string = datum.kind == Kind::String;
        // ESPHome sends `nan` while a sensor has no value.
        let is_nan = is_one_of(text, &["nan"]);
        Ok(match self {
            Self::OnOff(on, _) if text == on => Some(Reading::OnOff(true)),
            Self::OnOff(_, off) | Self::OnlyOff(off) if text == off => Some(Reading::OnOff(false)),
            Self::OnlyOff(_) => None,
            Self::OnOff(..) | Self::Number(_) if is_nan || is_no_reading(text) => None,
            Self::OnOff(on, off) => {
                return Err(format!("{} is neither {} nor {}", excerpt(text), excerpt(on), excerpt(off)));
            }
            Self::Number(_) => Some(read_number(text)?),
            _ if datum.kind == Kind::Null || text.is_empty() => None,
            Self::NumberOrText if !is_string && (is_nan || text == "None") => None,
            Self::NumberOrText if !is_string && is_number(text) => Some(read_number(text)?),
            Self::NumberOrText | Self::Text => Some(Reading::Text(text.to_owned())),
        })
    }
}

impl Reading {
    /// Reads a value that no announcement describes.
    pub(crate) fn from_json(value: Value<'_>) -> Option<Self> {
        let datum = Datum::from_json(value);
        boolean(&datum.text).map(Self::OnOff).or_else(|| ValueKind::NumberOrText.interpret(&datum).ok()?)
    }
}

fn read_number(text: &str) -> Result<Reading, String> {
    match number::parse(text, DecimalSeparator::default()) {
        Ok(number) if number.unit.is_none() => Ok(Reading::Number(number.json.into_owned())),
        _ => Err(format!("{} is not a number", excerpt(text))),
    }
}

/// See [`StateReader::Field`].
pub(crate) fn find_field(keys: &[String], root: Value<'_>) -> Option<Datum> {
    if root.kind() != Kind::Object {
        return Some(Datum::new(Kind::Unquoted, root.raw()));
    }
    keys.iter().find_map(|key| root.field(key)).map(Datum::from_json)
}

/// Takes the keys and indexes on the way to a value, and the value.
type Visitor<'a> = dyn FnMut(&[&str], Reading) -> Result<(), String> + 'a;

/// Visits all values in `value`, which is at `keys`. The parser has limited the depth.
pub(crate) fn walk(keys: &[&str], value: Value<'_>, visit: &mut Visitor<'_>) -> Result<(), String> {
    if keys.iter().map(|key| key.len()).sum::<usize>() > MAX_NAME_BYTES {
        return Err(format!("the name of a value has more than {MAX_NAME_BYTES} bytes"));
    }
    let mut descend = |key: &str, child| walk(&[keys, &[key]].concat(), child, visit);
    match value.kind() {
        Kind::Object => value.fields().try_for_each(|(key, child)| descend(&key, child)),
        Kind::Array => value.children().enumerate().try_for_each(|(index, child)| descend(&index.to_string(), child)),
        _ => Reading::from_json(value).map_or(Ok(()), |reading| visit(keys, reading)),
    }
}
