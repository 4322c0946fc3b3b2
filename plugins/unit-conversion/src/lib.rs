//! Converts one value in the message body to another unit. The rest of the JSON text is unchanged.
//!
//! [`UnitConversion`] is plain Rust and also runs natively. On wasm32, the `component` module exports it for the
//! `transform` world.

#[cfg(target_arch = "wasm32")]
mod component;
mod find;

use kit::{Convert, Decimal, Pointer, ValuePointer};
use readings::units;
use serde::Deserialize;
use serde_json::value::RawValue;

/// The maximum value of the `decimals` setting.
pub const MAX_DECIMALS: usize = 15;
/// A written factor may be rounded, as 0.5556 is. Results that differ by less than this share count as equal.
const TOLERANCE: f64 = 1e-3;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a JSON object")]
struct Settings {
    value: Option<ValuePointer>,
    series: Option<Pointer>,
    factor: Option<f64>,
    offset: Option<f64>,
    unit: String,
    decimals: Option<usize>,
}

/// `number * factor + offset`
#[derive(Debug, Clone, Copy)]
struct Formula {
    factor: f64,
    offset: f64,
}

/// A parsed conversion.
#[derive(Debug)]
pub struct UnitConversion {
    /// The pointer to an object with a numeric `value` and an optional `unit`.
    series: String,
    formula: Option<Formula>,
    /// Whether a reading's own unit decides. A formula that is not a conversion between units, such as a calibration,
    /// applies to every reading.
    follows_unit: bool,
    unit: String,
    decimals: Option<usize>,
    convert: Convert,
}

/// A slice of the body and its replacement.
type Edit<'a> = (&'a RawValue, String);

impl UnitConversion {
    /// Parses the settings.
    ///
    /// - Either `value`, the name of a value, or `series`, the JSON pointer to an object with `value` and `unit`.
    /// - `unit`: the new unit.
    /// - `factor` and `offset`: optional numbers, which give `value * factor + offset`.
    /// - `decimals`: the number of decimal places. By default, as many as needed.
    ///
    /// # Errors
    /// Returns a message for the user if the settings are invalid.
    pub fn parse(settings: &str, convert: Convert) -> Result<Self, String> {
        let Settings { value, series, factor, offset, unit, decimals } = kit::settings(settings)?;
        if decimals.is_some_and(|decimals| decimals > MAX_DECIMALS) {
            return Err(format!("`decimals` must be at most {MAX_DECIMALS}"));
        }
        let series = match (&value, &series) {
            (Some(value), None) => value.0.as_str().strip_suffix("/value"),
            (None, Some(series)) => Some(series.as_str()),
            _ => None,
        };
        let series = series.ok_or("either `value`, a name such as `temperature`, or the pointer `series` is needed")?;
        let formula = factor.or(offset.and(Some(1.0))).map(|factor| Formula { factor, offset: offset.unwrap_or(0.0) });
        let sources = || units::common().filter(|source| convert(1.0, source, &unit).is_some_and(|one| one != 1.0));
        if formula.is_none() && sources().next().is_none() {
            return Err(format!("`factor` is needed, because the gateway knows no conversion to `{unit}`"));
        }
        let converts_from = |formula: Formula, source| {
            let agrees = |number| convert(number, source, &unit).is_some_and(|result| formula.gives(number, result));
            [0.0, 100.0].into_iter().all(agrees)
        };
        let follows_unit = formula.is_none_or(|formula| sources().any(|source| converts_from(formula, source)));
        Ok(Self { series: series.to_owned(), formula, follows_unit, unit, decimals, convert })
    }

    /// Returns the converted body, or `None` if the body has no value to convert and stays unchanged.
    ///
    /// # Errors
    /// Fails if the result overflows an `f64`.
    pub fn apply(&self, body: &str) -> Result<Option<String>, String> {
        let Some(series) = find::by_pointer(body, &self.series).and_then(find::fields) else { return Ok(None) };
        // An NGSI-LD property has its unit in `unitCode`.
        let old_unit = series.get("unit").or(series.get("unitCode")).copied();
        let source: Option<String> = old_unit.and_then(|unit| serde_json::from_str(unit.get()).ok());
        let convert = |name| series.get(name).map_or(Ok(None), |old| self.convert_field(old, source.as_deref()));
        let Some((old, new)) = convert("value")? else { return Ok(None) };
        let unit = serde_json::to_string(&self.unit).map_err(|error| error.to_string())?;
        let mut edits = match old_unit {
            Some(old_unit) => vec![(old, new), (old_unit, unit)],
            None => vec![(old, format!("{new},\"unit\":{unit}"))],
        };
        // The processor `window` adds these.
        let mut extremes = [convert("min")?, convert("max")?];
        if let [Some((_, min)), Some((_, max))] = &mut extremes
            && self.formula.is_some_and(|formula| formula.factor < 0.0)
        {
            std::mem::swap(min, max);
        }
        edits.extend(extremes.into_iter().flatten());
        Ok(Some(apply_edits(body, edits)))
    }

    /// Converts a field in the unit `source`. Returns `None` if it is not a number, or nothing says how to convert it.
    fn convert_field<'a>(&self, old: &'a RawValue, source: Option<&str>) -> Result<Option<Edit<'a>>, String> {
        let Ok(number) = serde_json::from_str(old.get()) else { return Ok(None) };
        let by_unit = source.filter(|_| self.follows_unit).and_then(|unit| (self.convert)(number, unit, &self.unit));
        let formula = self.formula.filter(|formula| by_unit.is_none_or(|result| formula.gives(number, result)));
        let Some(result) = formula.map(|formula| formula.apply(number)).or(by_unit) else { return Ok(None) };
        if !result.is_finite() {
            return Err(format!("{old} is too large to be converted"));
        }
        let exact = match formula {
            Some(formula) => formula.apply_exactly(old.get()),
            None => Decimal::of(result),
        };
        let new = match (self.decimals, exact.zip(Decimal::parse(old.get()))) {
            (Some(decimals), _) => {
                exact.and_then(|exact| exact.with_decimals(decimals)).unwrap_or_else(|| format!("{result:.decimals$}"))
            }
            (None, Some((exact, old))) => exact.shortest(old),
            (None, None) => serde_json::Value::from(result).to_string(),
        };
        Ok(Some((old, new)))
    }
}

impl Formula {
    fn apply(self, number: f64) -> f64 {
        number * self.factor + self.offset
    }

    /// Uses decimal arithmetic. Returns `None` if the numbers have too many digits.
    fn apply_exactly(self, number: &str) -> Option<Decimal> {
        Decimal::parse(number)?.times(Decimal::of(self.factor)?)?.plus(Decimal::of(self.offset)?)
    }

    fn gives(self, number: f64, result: f64) -> bool {
        (self.apply(number) - result).abs() <= TOLERANCE * result.abs()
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
