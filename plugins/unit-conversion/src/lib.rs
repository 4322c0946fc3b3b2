//! Converts one value in the message body to another unit. The rest of the JSON text is unchanged.
//!
//! [`UnitConversion`] is plain Rust and also runs natively. On wasm32, the `component` module exports it for the
//! `transform` world.

#[cfg(target_arch = "wasm32")]
mod component;
mod find;

use kit::{Decimal, Pointer, ValuePointer};
use serde::Deserialize;
use serde_json::value::RawValue;

/// The maximum value of the `decimals` setting.
pub const MAX_DECIMALS: usize = 15;

/// A parsed conversion.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a JSON object")]
pub struct UnitConversion {
    value: Option<ValuePointer>,
    series: Option<Pointer>,
    factor: f64,
    #[serde(default)]
    offset: f64,
    unit: String,
    decimals: Option<usize>,
}

/// A slice of the body and its replacement.
type Edit<'a> = (&'a RawValue, String);

impl UnitConversion {
    /// Parses the settings. The converted value is `value * factor + offset`.
    ///
    /// - Either `value`, the name of a value, or `series`, the JSON pointer to an object with `value` and `unit`.
    /// - `factor`: a number.
    /// - `offset`: a number, 0 by default.
    /// - `unit`: the new unit.
    /// - `decimals`: the number of decimal places. By default, as many as needed.
    ///
    /// # Errors
    /// Returns a message for the user if the settings are invalid.
    pub fn parse(settings: &str) -> Result<Self, String> {
        let conversion: Self = kit::settings(settings)?;
        if conversion.decimals.is_some_and(|decimals| decimals > MAX_DECIMALS) {
            return Err(format!("`decimals` must be at most {MAX_DECIMALS}"));
        }
        if conversion.series_pointer().is_none() {
            return Err("either `value`, a name such as `temperature`, or the pointer `series` is needed".to_owned());
        }
        Ok(conversion)
    }

    /// The pointer to the series, which is an object with a numeric `value` and an optional `unit`.
    fn series_pointer(&self) -> Option<&str> {
        match (&self.value, &self.series) {
            (Some(value), None) => value.0.as_str().strip_suffix("/value"),
            (None, Some(series)) => Some(series.as_str()),
            _ => None,
        }
    }

    /// Returns the converted body, or `None` if the body has no such value and stays unchanged.
    ///
    /// # Errors
    /// Fails if the result overflows an `f64`.
    pub fn apply(&self, body: &str) -> Result<Option<String>, String> {
        let Some(series) = self.series_pointer().and_then(|pointer| find::by_pointer(body, pointer)) else {
            return Ok(None);
        };
        let Some(old) = find::by_pointer(series.get(), "/value") else {
            return Ok(None);
        };
        let Ok(number) = serde_json::from_str(old.get()) else {
            return Ok(None);
        };
        let new = self.convert(old.get(), number).ok_or_else(|| format!("{old} is too large to be converted"))?;
        let unit = serde_json::to_string(&self.unit).map_err(|error| error.to_string())?;
        let edits = match find::by_pointer(series.get(), "/unit") {
            Some(old_unit) => vec![(old, new), (old_unit, unit)],
            None => vec![(old, format!("{new},\"unit\":{unit}"))],
        };
        Ok(Some(apply_edits(body, edits)))
    }

    /// Converts `number`, whose JSON text is `text`. Returns `None` if the result overflows an `f64`.
    fn convert(&self, text: &str, number: f64) -> Option<String> {
        let result = number * self.factor + self.offset;
        result.is_finite().then(|| {
            self.convert_exact(text).unwrap_or_else(|| match self.decimals {
                Some(decimals) => format!("{result:.decimals$}"),
                None => serde_json::Value::from(result).to_string(),
            })
        })
    }

    /// Converts with exact decimal arithmetic. Returns `None` if the numbers have too many digits.
    fn convert_exact(&self, text: &str) -> Option<String> {
        let value = Decimal::parse(text)?;
        let result = value.times(Decimal::of(self.factor)?)?.plus(Decimal::of(self.offset)?)?;
        match self.decimals {
            Some(decimals) => result.with_decimals(decimals),
            None => Some(result.shortest(value)),
        }
    }
}

/// Applies the edits. Each one must refer to a slice of `body`.
fn apply_edits(body: &str, mut edits: Vec<Edit<'_>>) -> String {
    let offset = |part: &RawValue| part.get().as_ptr().addr() - body.as_ptr().addr();
    edits.sort_by_key(|(part, _)| offset(part));
    let mut edited = String::with_capacity(body.len() + 32);
    let mut copied_to = 0;
    for (part, new) in edits {
        edited.push_str(&body[copied_to..offset(part)]);
        edited.push_str(&new);
        copied_to = offset(part) + part.get().len();
    }
    edited.push_str(&body[copied_to..]);
    edited
}
