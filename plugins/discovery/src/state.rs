//! How the messages of a state topic are read. The gateway stores readers as JSON, so that form must stay readable.

use readings::document::{Kind, Value, is_number};
use readings::family::{Family, shelly_conditions};
use readings::measurement::MAX_NAME_BYTES;
use readings::no_value::{NamedNumber, is_marked_invalid};
use readings::number::{self, DecimalSeparator};
use readings::text::{boolean, excerpt};
use serde::{Deserialize, Serialize};

use crate::quantities::quantity;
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
    /// This text means on, and others mean nothing.
    OnlyOn(String),
}

/// A value of a device.
#[derive(Clone)]
pub(crate) enum Reading {
    /// As JSON, with the digits that the device sent.
    Number(String),
    OnOff(bool),
    Text(String),
    /// The device says that it has no value.
    Unavailable,
    /// The device has sent an error code in place of a number. The text explains it.
    Fault(String),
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

    /// Returns `None` if the text says nothing about the value.
    pub(crate) fn interpret(&self, datum: &Datum) -> Result<Option<Reading>, String> {
        let text = datum.text.trim();
        let is_string = datum.kind == Kind::String;
        Ok(match self {
            Self::OnOff(on, _) | Self::OnlyOn(on) if text == on => Some(Reading::OnOff(true)),
            Self::OnOff(_, off) | Self::OnlyOff(off) if text == off => Some(Reading::OnOff(false)),
            Self::OnlyOff(_) | Self::OnlyOn(_) => None,
            Self::Number(_) if datum.is_no_value() => Some(Reading::Unavailable),
            // This only clears a retained state, or an action.
            _ if text.is_empty() => None,
            Self::OnOff(..) if datum.is_no_value() => Some(Reading::Unavailable),
            Self::OnOff(on, off) => {
                return Err(format!("{} is neither {} nor {}", excerpt(text), excerpt(on), excerpt(off)));
            }
            Self::Number(_) => Some(read_number(text)?),
            _ if datum.kind == Kind::Null => Some(Reading::Unavailable),
            Self::NumberOrText if matches!(text, "unavailable" | "unknown") => Some(Reading::Unavailable),
            Self::NumberOrText if !is_string && (text == "None" || datum.is_not_finite()) => Some(Reading::Unavailable),
            Self::NumberOrText if !is_string && is_number(text) && !is_hexadecimal_id(datum) => {
                Some(read_number(text)?)
            }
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

    /// Replaces a number that is an error code. See [`NamedNumber`] for the arguments.
    pub(crate) fn checked(
        self,
        key: &str,
        unit: Option<&str>,
        family: Option<Family>,
        is_marked_invalid: bool,
    ) -> Self {
        let Self::Number(json) = &self else { return self };
        NamedNumber { json, key, unit, family, is_marked_invalid }.fault().map_or(self, Self::Fault)
    }
}

/// Whether a bare payload is an id such as `12E4`. Firmware writes an exponent with a sign or a decimal point.
fn is_hexadecimal_id(datum: &Datum) -> bool {
    datum.kind == Kind::Unquoted && datum.text.contains(['e', 'E']) && !datum.text.contains(['+', '-', '.'])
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

/// Visits all values in `value`, which is at `keys`.
pub(crate) fn walk(family: Family, keys: &[&str], value: Value<'_>, visit: &mut Visitor<'_>) -> Result<(), String> {
    Walker { family, visit }.walk(keys, value, false)
}

struct Walker<'a, 'b> {
    family: Family,
    visit: &'a mut Visitor<'b>,
}

impl Walker<'_, '_> {
    /// `is_invalid` means that the device has marked an enclosing object. The parser has limited the depth.
    fn walk(&mut self, keys: &[&str], value: Value<'_>, is_invalid: bool) -> Result<(), String> {
        if keys.iter().map(|key| key.len()).sum::<usize>() > MAX_NAME_BYTES {
            return Err(format!("the name of a value has more than {MAX_NAME_BYTES} bytes"));
        }
        let is_shelly = self.family == Family::Shelly;
        if is_shelly && let Some(conditions) = keys.last().and_then(|key| shelly_conditions(key, value)) {
            return (self.visit)(&[keys, &["0"]].concat(), Reading::Text(conditions));
        }
        let is_invalid = is_invalid || (is_shelly && is_marked_invalid(value));
        let mut descend = |key: &str, child| self.walk(&[keys, &[key]].concat(), child, is_invalid);
        match value.kind() {
            Kind::Object => value.fields().try_for_each(|(key, child)| descend(&key, child)),
            Kind::Array => {
                value.children().enumerate().try_for_each(|(index, child)| descend(&index.to_string(), child))
            }
            _ => {
                let Some(reading) = Reading::from_json(value) else { return Ok(()) };
                (self.visit)(keys, reading.checked(quantity(keys), None, Some(self.family), is_invalid))
            }
        }
    }
}
