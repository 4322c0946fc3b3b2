//! How devices say that they have no value: with a word, or with a number that is an error code (a *sentinel*).

use crate::document::{Kind, Value};
use crate::family::Family;
use crate::text::{excerpt, is_one_of};

/// Explains a number whose object has [`is_marked_invalid`]. It follows the number in a sentence.
const MARKED_INVALID: &str = "has `is_valid` set to false; check the sensor";

/// Whether the text says that there is no value. `none` and an empty text do not, because they can be states.
#[must_use]
pub fn is_unavailable(text: &str) -> bool {
    text == "None" || is_one_of(text, &["unknown", "unavailable", "null", "n/a"])
}

/// Whether the field has a value only in the message of a button's press. Its `null` in between is not a failure.
#[must_use]
pub fn is_momentary(key: &str) -> bool {
    is_one_of(key, &["action", "click"]) || key.starts_with("action_")
}

/// Whether a Shelly says that the numbers in this object are not readings.
#[must_use]
pub fn is_marked_invalid(object: Value<'_>) -> bool {
    object.field("is_valid").is_some_and(|flag| flag.kind() == Kind::Boolean && flag.raw() == "false")
}

/// A number, with what is known about its meaning.
#[derive(Debug, Clone, Copy)]
pub struct NamedNumber<'a> {
    /// The number as JSON.
    pub json: &'a str,
    /// The last key of its name that is not an index.
    pub key: &'a str,
    /// Its unit.
    pub unit: Option<&'a str>,
    /// The family of its device.
    pub family: Option<Family>,
    /// Whether it is in an object that [`is_marked_invalid`].
    pub is_marked_invalid: bool,
}

impl NamedNumber<'_> {
    /// If the number is not a reading, says why.
    #[must_use]
    #[inline]
    pub fn fault(&self) -> Option<String> {
        // This spares nearly every number the other checks.
        let may_be_sentinel = matches!(self.json.as_bytes(), [b'-', b'1' | b'3', ..] | [b'9', b'9', b'9', ..]);
        let has_exponent = self.json.bytes().any(|byte| byte > b'9');
        if may_be_sentinel || has_exponent || self.is_marked_invalid { self.explain() } else { None }
    }

    fn explain(&self) -> Option<String> {
        let number: f64 = self.json.parse().ok()?;
        let is_shelly = self.family == Some(Family::Shelly);
        let reason = match number {
            _ if self.is_marked_invalid => MARKED_INVALID,
            -127.0 | -196.6 if self.is_temperature() => "is what a DS18B20 gives without its probe; check the wiring",
            -327.68 if self.is_temperature() => "is Zigbee's code for an invalid temperature; check the sensor",
            999.0 if is_shelly && (self.is_temperature() || self.is_humidity()) => {
                "is a Shelly's code for a lost probe; check the wiring"
            }
            -1.0 if is_shelly && matches!(self.key, "battery" | "lux" | "tilt" | "pos" | "concentration") => {
                "is a Shelly's code for a value that it does not know; check or calibrate the device"
            }
            _ => return None,
        };
        Some([&excerpt(self.json), " ", reason].concat())
    }

    fn is_temperature(&self) -> bool {
        let is_named = || self.key.to_ascii_lowercase().contains("temp") || matches!(self.key, "tC" | "tF");
        matches!(self.unit, Some("°C" | "°F" | "Cel")) || is_named()
    }

    fn is_humidity(&self) -> bool {
        matches!(self.key, "humidity" | "ext_humidity" | "hum" | "rh")
    }
}
