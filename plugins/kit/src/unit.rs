//! Converts readings to the unit of a filter's numbers.
//!
//! That is the setting `unit`, or else the first unit that the source has sent. So a sensor that changes from °C to °F
//! moves no limit.

use crate::number::field;
use crate::{Reading, StoredValue, ValuePointer};

/// The gateway's function that converts a number from the first unit to the second, if that is possible.
pub type Convert = fn(f64, &str, &str) -> Option<f64>;

/// The `unit` that states the default.
const REPORTED_UNIT: &str = "reported";

/// The state of a source. Without a unit, its stored form is that of `value` alone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateWithUnit<T> {
    /// The source's first unit. It is empty until there is one, and if the filter has the setting `unit`.
    pub unit: String,
    /// What the filter remembers besides.
    pub value: Option<T>,
}

impl<T> Default for StateWithUnit<T> {
    fn default() -> Self {
        Self { unit: String::new(), value: None }
    }
}

impl<T: StoredValue> StoredValue for StateWithUnit<T> {
    fn to_text(self) -> String {
        let value = self.value.map(T::to_text);
        if self.unit.is_empty() {
            return value.unwrap_or_default();
        }
        let unit = serde_json::Value::from(self.unit);
        value.map_or_else(|| format!(r#"{{"unit":{unit}}}"#), |value| format!(r#"{{"unit":{unit},"value":{value}}}"#))
    }

    fn from_text(text: &str) -> Option<Self> {
        if !text.starts_with('{') {
            return Some(Self { unit: String::new(), value: Some(T::from_text(text)?) });
        }
        let unit = serde_json::from_str(field(text, "unit")?).ok()?;
        Some(Self { unit, value: field(text, "value").and_then(T::from_text) })
    }
}

/// Finds the unit of a filter's readings, and converts them.
#[derive(Debug)]
pub struct UnitConverter {
    /// The pointer to the reading's unit. Only a field `value` has one.
    pointer: Option<String>,
    setting: Option<String>,
    convert: Convert,
}

impl UnitConverter {
    /// Takes the settings `value` and `unit`.
    ///
    /// # Errors
    /// Returns a message for the user if `unit` can have no effect.
    pub fn new(value: &ValuePointer, setting: Option<String>, convert: Convert) -> Result<Self, String> {
        let pointer = value.0.as_str().strip_suffix("/value").map(|series| format!("{series}/unit"));
        let setting = setting.filter(|unit| unit != REPORTED_UNIT);
        match setting.as_deref() {
            Some("") => Err("`unit` must not be empty".to_owned()),
            Some(_) if pointer.is_none() => {
                Err("`unit` needs a `value` that is a name, or a pointer that ends in `/value`".to_owned())
            }
            _ => Ok(Self { pointer, setting, convert }),
        }
    }

    /// The JSON pointer to the unit in the message body.
    #[must_use]
    pub fn pointer(&self) -> Option<&str> {
        self.pointer.as_deref()
    }

    /// Whether each source's first unit has to be remembered.
    #[must_use]
    pub fn uses_first_unit(&self) -> bool {
        self.setting.is_none() && self.pointer.is_some()
    }

    /// Returns the reading in the filter's unit, and sets `first_unit` if it is needed and still empty. A reading without
    /// a unit counts as being in the filter's.
    ///
    /// # Errors
    /// Returns a message for the user if the reading cannot be converted.
    pub fn convert<'a>(&self, reading: Reading<'a>, first_unit: &mut String) -> Result<Reading<'a>, String> {
        if self.setting.is_none() && first_unit.is_empty() {
            reading.unit.clone_into(first_unit);
        }
        let target = self.setting.as_deref().unwrap_or(first_unit);
        if reading.unit.is_empty() || reading.unit == target {
            return Ok(reading);
        }
        let Some(rounded) = (self.convert)(reading.rounded, reading.unit, target) else {
            let origin = if self.setting.is_some() { "the filter's `unit`" } else { "the source's first unit" };
            return Err(format!(
                "a reading in {} cannot be converted to {target}, {origin}; set `unit` to the unit of the readings, or \
                 set `missing` to `drop` or `pass`",
                reading.unit
            ));
        };
        // Another spelling of the same unit keeps the exact digits. Otherwise, those in the message no longer apply.
        Ok(if rounded == reading.rounded { reading } else { Reading { rounded, unit: "", fetch: &|_| None } })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn states_with_and_without_a_unit_are_read_back() {
        for (unit, value, text) in [
            ("", Some(true), "true"),
            ("°C", None, r#"{"unit":"°C"}"#),
            ("\"", Some(false), r#"{"unit":"\"","value":false}"#),
        ] {
            let state = StateWithUnit { unit: unit.to_owned(), value };
            assert_eq!(state.clone().to_text(), text);
            assert_eq!(StateWithUnit::from_text(text), Some(state));
        }
    }
}
