//! Passes a message if its value differs by more than `band` from the last value that passed for the same source.
//!
//! [`Deadband`] is plain Rust and also runs natively. On wasm32, the `component` module exports it for the `filter`
//! world.

#[cfg(target_arch = "wasm32")]
mod component;

use kit::{Missing, Number, Reading, ValuePointer};
use serde::Deserialize;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a JSON object")]
struct Settings {
    value: ValuePointer,
    band: f64,
    #[serde(default)]
    missing: Missing,
}

/// The filter.
#[derive(Debug)]
pub struct Deadband {
    settings: Settings,
    band: Number,
}

impl Deadband {
    /// Parses the settings: `{"value": name or pointer, "band": number, "missing": "drop" or "pass"}`. By default, only
    /// alarms and events pass without the value.
    ///
    /// # Errors
    /// Returns a message for the user if the settings are invalid.
    pub fn parse(text: &str) -> Result<Self, String> {
        let settings: Settings = kit::settings(text)?;
        if settings.band < 0.0 {
            return Err("`band` must not be negative".to_owned());
        }
        let band = Number::in_field(settings.band, text, "band");
        Ok(Self { settings, band })
    }

    /// The JSON pointer to the value in the message body.
    #[must_use]
    pub fn pointer(&self) -> &str {
        self.settings.value.0.as_str()
    }

    /// Returns whether the message passes, and updates `last`, the last value of its source that passed.
    pub fn passes(&self, last: &mut Option<Number>, api: Option<&str>, value: Option<Reading<'_>>) -> bool {
        let Some(value) = value else {
            return self.settings.missing.passes(api);
        };
        let (pointer, band) = (&self.settings.value.0, self.band);
        let passes = last.is_none_or(|last| {
            value.compare(pointer, last, band).is_gt() || value.compare(pointer, last, -band).is_lt()
        });
        if passes {
            *last = Some(value.exact(pointer));
        }
        passes
    }
}
