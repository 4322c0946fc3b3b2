//! How the messages of a state topic are read. The gateway stores readers as JSON, so that form must stay readable.

use readings::document::{Document, Kind, Value, is_number};
use readings::family::{Family, shelly_conditions};
use readings::measurement::MAX_NAME_BYTES;
use readings::no_value::{NamedNumber, is_marked_invalid};
use readings::number::{self, DecimalSeparator};
use readings::text::{boolean, excerpt};
use serde::{Deserialize, Serialize};

use crate::color::ColorSpace;
use crate::quantities::quantity;
use crate::scale::Scale;
use crate::template::{Datum, Template};
use crate::wit::TopicBinding;

/// Where in a payload the value is.
#[derive(Serialize, Deserialize)]
pub(crate) enum StateReader {
    Template(String, ValueKind),
    /// The first of these fields that exists, or the whole payload if it is not an object.
    Field(Vec<String>, ValueKind),
    TasmotaSensors,
    /// The first of these templates that gives a value.
    FirstOf(Vec<(String, ValueKind)>),
    /// A template for a value's second topic. Only the main topic can make the value unavailable.
    Secondary(String, ValueKind),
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
    /// The texts for on and those for off. Others mean nothing.
    Words(Vec<String>, Vec<String>),
    /// A text whose lack is the ordinary state `none`.
    Preset,
    /// A number to convert.
    Scaled(Scale),
    /// On, unless this position is 0 %.
    IsOpen(Scale),
    Color(ColorSpace),
    /// The text of a button's press. Having none is no failure.
    Event,
    /// A press with this text, if the message has the payload.
    Trigger {
        payload: Option<String>,
        text: String,
    },
    /// If the text is a JSON object, the value is in this field.
    InField(String, Box<Self>),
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
    pub(crate) fn in_field(self, key: &str) -> Self {
        Self::InField(key.to_owned(), Box::new(self))
    }

    pub(crate) fn unit(&self) -> Option<&str> {
        match self {
            Self::Number(unit) => unit.as_deref(),
            Self::Scaled(scale) => scale.unit(),
            Self::InField(_, kind) => kind.unit(),
            _ => None,
        }
    }

    fn variables(&self) -> Vec<(&'static str, Datum)> {
        match self {
            Self::Scaled(scale) | Self::IsOpen(scale) => scale.variables(None),
            Self::InField(_, kind) => kind.variables(),
            _ => Vec::new(),
        }
    }

    /// Reads a message with the template `source`.
    pub(crate) fn read(&self, source: &str, text: &str, root: Value<'_>) -> Result<Option<Reading>, String> {
        let datum = Template::parse(source)?.read_with(text, root, &self.variables())?;
        datum.map_or(Ok(None), |datum| self.interpret(&datum))
    }

    /// See [`StateReader::Field`].
    pub(crate) fn read_field(&self, keys: &[String], root: Value<'_>) -> Result<Option<Reading>, String> {
        find_field(keys, root).map_or(Ok(None), |datum| self.interpret(&datum))
    }

    /// Returns `None` if the text says nothing about the value.
    pub(crate) fn interpret(&self, datum: &Datum) -> Result<Option<Reading>, String> {
        let text = datum.text.trim();
        let is_string = datum.kind == Kind::String;
        Ok(match self {
            Self::OnOff(on, _) | Self::OnlyOn(on) if text == on => Some(Reading::OnOff(true)),
            Self::OnOff(_, off) | Self::OnlyOff(off) if text == off => Some(Reading::OnOff(false)),
            Self::OnlyOff(_) | Self::OnlyOn(_) => None,
            Self::InField(key, kind) if text.starts_with('{') => {
                let document = Document::parse_tolerantly(text).map_err(|error| error.to_string())?;
                kind.read_field(std::slice::from_ref(key), document.root())?
            }
            Self::InField(_, kind) => kind.interpret(datum)?,
            Self::Number(_) if datum.is_no_value() => Some(Reading::Unavailable),
            // This only clears a retained state, or an action.
            _ if text.is_empty() => None,
            Self::Words(on, _) if on.iter().any(|word| word == text) => Some(Reading::OnOff(true)),
            Self::Words(_, off) if off.iter().any(|word| word == text) => Some(Reading::OnOff(false)),
            Self::OnOff(..) | Self::Words(..) | Self::Scaled(_) | Self::IsOpen(_) if datum.is_no_value() => {
                Some(Reading::Unavailable)
            }
            Self::Words(..) => None,
            Self::Preset if datum.kind == Kind::Null || text == "None" => Some(Reading::Text("none".to_owned())),
            // A valve has its states on the topic of its position.
            Self::Scaled(_) | Self::IsOpen(_) if matches!(text, "open" | "opening" | "closed" | "closing") => None,
            Self::Scaled(scale) => {
                read_scaled(*scale, datum)?.map(|number| Reading::Number(Datum::number(number).text))
            }
            Self::IsOpen(scale) => read_scaled(*scale, datum)?.map(|percent| Reading::OnOff(percent > 0.0)),
            Self::Color(_) | Self::Event if datum.kind == Kind::Null || text == "None" => None,
            Self::Color(space) => space.read(text)?.map(Reading::Text),
            Self::Event => Some(Reading::Text(text.to_owned())),
            Self::Trigger { payload: Some(payload), .. } if text != payload => None,
            Self::Trigger { text, .. } => Some(Reading::Text(text.clone())),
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
            Self::NumberOrText | Self::Text | Self::Preset => Some(Reading::Text(text.to_owned())),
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

fn read_scaled(scale: Scale, datum: &Datum) -> Result<Option<f64>, String> {
    let number = datum.to_number().ok_or_else(|| format!("{} is not a number", excerpt(&datum.text)))?;
    Ok(scale.read(number))
}

/// See [`StateReader::FirstOf`]. The value is unavailable only if none has it.
pub(crate) fn read_first(
    readers: &[(String, ValueKind)],
    text: &str,
    root: Value<'_>,
) -> Result<Option<Reading>, String> {
    let mut result = None;
    for (source, kind) in readers {
        match kind.read(source, text, root)? {
            None => {}
            Some(Reading::Unavailable) => result = Some(Reading::Unavailable),
            reading => return Ok(reading),
        }
    }
    Ok(result)
}

fn find_field(keys: &[String], root: Value<'_>) -> Option<Datum> {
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
