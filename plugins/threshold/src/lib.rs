//! Passes messages whose value is beyond a limit, or messages in which the value crosses it. Hysteresis keeps a value
//! that fluctuates around the limit from crossing it repeatedly.
//!
//! [`Threshold`] is plain Rust and also runs natively. On wasm32, the `component` module exports it for the `filter`
//! world.

#[cfg(target_arch = "wasm32")]
mod component;

use kit::{Convert, Missing, Number, Pointer, Reading, StateWithUnit, UnitConverter, ValuePointer};
use serde::Deserialize;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a JSON object")]
struct Settings {
    value: ValuePointer,
    above: Option<f64>,
    below: Option<f64>,
    #[serde(default)]
    hysteresis: f64,
    unit: Option<String>,
    #[serde(default)]
    pass: Pass,
    #[serde(default)]
    missing: Missing,
}

#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Pass {
    /// Every message while the value is beyond the limit.
    #[default]
    Beyond,
    /// The first message of a source, and every message in which its value crosses the limit in either direction.
    Crossings,
}

#[derive(Debug, Clone, Copy)]
enum Limit {
    Above(Number),
    Below(Number),
}

impl Limit {
    /// Whether `value` is beyond the limit. If the previous value was beyond it, the limit is moved back by
    /// `hysteresis`.
    fn is_beyond(self, value: Reading<'_>, pointer: &Pointer, was_beyond: bool, hysteresis: Number) -> bool {
        let margin = if was_beyond { hysteresis } else { Number::ZERO };
        match self {
            Self::Above(limit) => value.compare(pointer, limit, -margin).is_gt(),
            Self::Below(limit) => value.compare(pointer, limit, margin).is_lt(),
        }
    }
}

/// The filter.
#[derive(Debug)]
pub struct Threshold {
    settings: Settings,
    limit: Limit,
    hysteresis: Number,
    units: UnitConverter,
}

impl Threshold {
    /// Parses the settings, a JSON object with these fields:
    ///
    /// - `value`: the name of the value, or the JSON pointer to it.
    /// - Either `above` or `below`: the limit.
    /// - `hysteresis`: a number, 0 by default.
    /// - `unit`: the unit of these numbers. By default, each source's first unit.
    /// - `pass`: `"beyond"` (default) or `"crossings"`.
    /// - `missing`: `"drop"` or `"pass"`. By default, only alarms and events pass.
    ///
    /// # Errors
    /// Returns a message for the user if the settings are invalid.
    pub fn parse(text: &str, convert: Convert) -> Result<Self, String> {
        let settings: Settings = kit::settings(text)?;
        let limit = match (settings.above, settings.below) {
            (Some(limit), None) => Limit::Above(Number::in_field(limit, text, "above")),
            (None, Some(limit)) => Limit::Below(Number::in_field(limit, text, "below")),
            (Some(_), Some(_)) => return Err("only one of `above` and `below` may be set".to_owned()),
            (None, None) => return Err("either `above` or `below` is needed".to_owned()),
        };
        if settings.hysteresis < 0.0 {
            return Err("`hysteresis` must not be negative".to_owned());
        }
        let hysteresis = Number::in_field(settings.hysteresis, text, "hysteresis");
        let units = UnitConverter::new(&settings.value, settings.unit.clone(), convert)?;
        Ok(Self { settings, limit, hysteresis, units })
    }

    /// The JSON pointers to the value in the message body and, if it can have one, to its unit.
    pub fn pointers(&self) -> impl Iterator<Item = &str> {
        [self.settings.value.0.as_str()].into_iter().chain(self.units.pointer())
    }

    /// Whether a verdict can depend on the source's earlier messages.
    #[must_use]
    pub fn keeps_state(&self) -> bool {
        self.remembers_side() || self.units.uses_first_unit()
    }

    fn remembers_side(&self) -> bool {
        matches!(self.settings.pass, Pass::Crossings) || self.hysteresis != Number::ZERO
    }

    /// Returns whether the message passes, and updates `state`, which says whether its source is beyond the limit.
    ///
    /// # Errors
    /// If the value cannot be converted, and `missing` is not set.
    pub fn passes(
        &self,
        state: &mut Option<StateWithUnit<bool>>,
        api: Option<&str>,
        value: Option<Reading<'_>>,
    ) -> Result<bool, String> {
        let Some(value) = value else {
            return Ok(self.settings.missing.passes(api));
        };
        let state = state.get_or_insert_default();
        let value = match self.units.convert(value, &mut state.unit) {
            Ok(value) => value,
            Err(reason) => return self.settings.missing.passes_inconvertible(reason),
        };
        let previous = state.value;
        let current = self.limit.is_beyond(value, &self.settings.value.0, previous == Some(true), self.hysteresis);
        if self.remembers_side() {
            state.value = Some(current);
        }
        Ok(match self.settings.pass {
            Pass::Beyond => current,
            Pass::Crossings => previous != Some(current),
        })
    }
}
