//! Passes messages whose value is beyond a limit, or messages in which the value crosses it. Hysteresis keeps a value
//! that fluctuates around the limit from crossing it repeatedly.
//!
//! [`Threshold`] is plain Rust and also runs natively. On wasm32, the `component` module exports it for the `filter`
//! world.

#[cfg(target_arch = "wasm32")]
mod component;

use kit::{Missing, Number, Pointer, Reading, ValuePointer};
use serde::Deserialize;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a JSON object")]
struct Settings {
    value: ValuePointer,
    above: Option<f64>,
    below: Option<f64>,
    #[serde(default)]
    hysteresis: f64,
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
}

impl Threshold {
    /// Parses the settings, a JSON object with these fields:
    ///
    /// - `value`: the name of the value, or the JSON pointer to it.
    /// - Either `above` or `below`: the limit.
    /// - `hysteresis`: a number, 0 by default.
    /// - `pass`: `"beyond"` (default) or `"crossings"`.
    /// - `missing`: `"drop"` or `"pass"`. By default, only alarms and events pass.
    ///
    /// # Errors
    /// Returns a message for the user if the settings are invalid.
    pub fn parse(text: &str) -> Result<Self, String> {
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
        Ok(Self { settings, limit, hysteresis })
    }

    /// The JSON pointer to the value in the message body.
    #[must_use]
    pub fn pointer(&self) -> &str {
        self.settings.value.0.as_str()
    }

    /// Whether a verdict can depend on the source's earlier messages.
    #[must_use]
    pub fn keeps_state(&self) -> bool {
        matches!(self.settings.pass, Pass::Crossings) || self.hysteresis != Number::ZERO
    }

    /// Returns whether the message passes, and updates `side`, which says whether its source is beyond the limit.
    pub fn passes(&self, side: &mut Option<bool>, api: Option<&str>, value: Option<Reading<'_>>) -> bool {
        let Some(value) = value else {
            return self.settings.missing.passes(api);
        };
        let previous = *side;
        let current = self.limit.is_beyond(value, &self.settings.value.0, previous == Some(true), self.hysteresis);
        *side = Some(current);
        match self.settings.pass {
            Pass::Beyond => current,
            Pass::Crossings => previous != Some(current),
        }
    }
}
