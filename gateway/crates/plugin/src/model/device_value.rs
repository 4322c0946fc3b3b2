//! The values that commands, rules and expressions work with.

use std::borrow::Cow;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use tidegate_base::reading::ReadingValue;

use crate::sandbox::bindings::script::tidegate::plugin::device_types::{DeviceValueParam, DeviceValueResult};

/// Up to this size, a float represents every whole number.
const MAX_EXACT_INTEGER: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;

/// A value of a device. In JSON, it is a boolean, a number or a string.
#[derive(Clone, Debug, PartialEq)]
pub enum DeviceValue {
    /// On or off.
    OnOff(bool),
    /// A finite number.
    Number(f64),
    /// A text.
    Text(Arc<str>),
}

impl DeviceValue {
    /// Returns `None` if the source has no value.
    pub fn from_reading(value: ReadingValue<'_>) -> Option<Self> {
        match value {
            ReadingValue::Number(value) => Some(Self::Number(value.number)),
            ReadingValue::OnOff(is_on) => Some(Self::OnOff(is_on)),
            ReadingValue::Text(text) => Some(Self::Text(text.into())),
            ReadingValue::Unavailable => None,
        }
    }

    pub(crate) fn to_guest(&self) -> DeviceValueParam<'_> {
        match self {
            Self::OnOff(is_on) => DeviceValueParam::OnOff(*is_on),
            Self::Number(number) => DeviceValueParam::Number(*number),
            Self::Text(text) => DeviceValueParam::Text(text),
        }
    }

    /// The caller must check that a number is finite.
    pub(crate) fn from_guest(value: DeviceValueResult) -> Self {
        match value {
            DeviceValueResult::OnOff(is_on) => Self::OnOff(is_on),
            DeviceValueResult::Number(number) => Self::Number(number),
            DeviceValueResult::Text(text) => Self::Text(text.into()),
        }
    }

    /// Whether a report shows this value. The kinds can differ: decoders store on and off as 1 and 0, and read the
    /// choice `off` as an on/off value.
    pub fn matches(&self, reported: &Self) -> bool {
        if let (Self::Text(own), Self::Text(reported)) = (self, reported) {
            return own == reported;
        }
        if let (Some(own), Some(reported)) = (self.as_number(), reported.as_number()) {
            // Many devices keep fractions with single precision.
            let tolerance = if own.fract() == 0.0 { 0.0 } else { own.abs() * f64::from(f32::EPSILON) };
            return (own - reported).abs() <= tolerance;
        }
        self.as_on_off().is_some_and(|is_on| reported.as_on_off() == Some(is_on))
    }

    /// Devices report on and off in several ways.
    pub fn as_on_off(&self) -> Option<bool> {
        let is_any = |text: &str, words: [&str; 3]| words.iter().any(|word| text.eq_ignore_ascii_case(word));
        match self {
            Self::OnOff(is_on) => Some(*is_on),
            Self::Number(0.0) => Some(false),
            Self::Number(1.0) => Some(true),
            Self::Text(text) if is_any(text, ["off", "false", "0"]) => Some(false),
            Self::Text(text) if is_any(text, ["on", "true", "1"]) => Some(true),
            _ => None,
        }
    }

    /// Also parses a text. Returns `None` for on and off, and for anything that is not a finite number.
    pub fn as_number(&self) -> Option<f64> {
        let number = match self {
            Self::OnOff(_) => return None,
            Self::Number(number) => *number,
            Self::Text(text) => text.parse().ok()?,
        };
        number.is_finite().then_some(number)
    }

    /// The length of the text, or 0 for other values.
    #[must_use]
    pub fn text_bytes(&self) -> usize {
        if let Self::Text(text) = self { text.len() } else { 0 }
    }
}

impl Eq for DeviceValue {}

impl Hash for DeviceValue {
    fn hash<H: Hasher>(&self, state: &mut H) {
        match self {
            Self::OnOff(is_on) => is_on.hash(state),
            // The addition turns -0 into 0, which is equal to it.
            Self::Number(number) => (number + 0.0).to_bits().hash(state),
            Self::Text(text) => text.hash(state),
        }
    }
}

impl fmt::Display for DeviceValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OnOff(is_on) => f.write_str(if *is_on { "on" } else { "off" }),
            Self::Number(number) => write!(f, "{number}"),
            Self::Text(text) => f.write_str(text),
        }
    }
}

impl Serialize for DeviceValue {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::OnOff(is_on) => serializer.serialize_bool(*is_on),
            // A user who wrote 20 should not get 20.0 back.
            Self::Number(number) if number.fract() == 0.0 && number.abs() <= MAX_EXACT_INTEGER => {
                serializer.serialize_i64(*number as i64)
            }
            Self::Number(number) => serializer.serialize_f64(*number),
            Self::Text(text) => serializer.serialize_str(text),
        }
    }
}

impl<'de> Deserialize<'de> for DeviceValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = match serde_json::Value::deserialize(deserializer)? {
            serde_json::Value::Bool(is_on) => Some(Self::OnOff(is_on)),
            serde_json::Value::Number(number) => number.as_f64().map(Self::Number),
            serde_json::Value::String(text) => Some(Self::Text(text.into())),
            _ => None,
        };
        value.ok_or_else(|| de::Error::custom("must be true, false, a number or a text"))
    }
}

impl JsonSchema for DeviceValue {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "DeviceValue".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({"anyOf": [{"type": "boolean"}, {"type": "number"}, {"type": "string"}]})
    }
}
