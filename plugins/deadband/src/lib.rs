//! Passes a message if its value differs by more than `band` from the last value that passed for the same source.
//!
//! [`Deadband`] is plain Rust and also runs natively. On wasm32, the `component` module exports it for the `filter`
//! world.

#[cfg(target_arch = "wasm32")]
mod component;

use kit::{Convert, Missing, Number, Reading, StateWithUnit, UnitConverter, ValuePointer};
use serde::Deserialize;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a JSON object")]
struct Settings {
    value: ValuePointer,
    band: f64,
    unit: Option<String>,
    #[serde(default)]
    missing: Missing,
}

/// The filter.
#[derive(Debug)]
pub struct Deadband {
    settings: Settings,
    band: Number,
    units: UnitConverter,
}

impl Deadband {
    /// Parses the settings: `{"value": name or pointer, "band": number, "unit": text, "missing": "drop" or "pass"}`. By
    /// default, `band` is in each source's first unit, and only alarms and events pass without the value.
    ///
    /// # Errors
    /// Returns a message for the user if the settings are invalid.
    pub fn parse(text: &str, convert: Convert) -> Result<Self, String> {
        let settings: Settings = kit::settings(text)?;
        if settings.band < 0.0 {
            return Err("`band` must not be negative".to_owned());
        }
        let band = Number::in_field(settings.band, text, "band");
        let units = UnitConverter::new(&settings.value, settings.unit.clone(), convert)?;
        Ok(Self { settings, band, units })
    }

    /// The JSON pointers to the value in the message body and, if it can have one, to its unit.
    pub fn pointers(&self) -> impl Iterator<Item = &str> {
        [self.settings.value.0.as_str()].into_iter().chain(self.units.pointer())
    }

    /// Returns whether the message passes, and updates `last`, the last value of its source that passed.
    ///
    /// # Errors
    /// If the value cannot be converted to `unit`, and `missing` is not set.
    pub fn passes(
        &self,
        last: &mut Option<StateWithUnit<Number>>,
        api: Option<&str>,
        value: Option<Reading<'_>>,
    ) -> Result<bool, String> {
        let Some(value) = value else {
            return Ok(self.settings.missing.passes(api));
        };
        let last = last.get_or_insert_default();
        let value = match self.units.convert(value, &mut last.unit) {
            Ok(value) => value,
            // Another quantity is a change, whatever its number.
            Err(_) if self.units.uses_first_unit() => {
                *last = StateWithUnit { unit: value.unit.to_owned(), value: None };
                value
            }
            Err(reason) => return self.settings.missing.passes_inconvertible(reason),
        };
        let (pointer, band) = (&self.settings.value.0, self.band);
        let passes = last.value.is_none_or(|last| {
            value.compare(pointer, last, band).is_gt() || value.compare(pointer, last, -band).is_lt()
        });
        if passes {
            last.value = Some(value.exact(pointer));
        }
        Ok(passes)
    }
}
