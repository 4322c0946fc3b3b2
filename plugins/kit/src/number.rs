//! Compares numbers by their exact decimal value, although the gateway passes them to plugins as `f64`.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Neg;

use serde_json::value::RawValue;

use crate::{Decimal, Pointer, StoredValue};

/// A number, as both an `f64` and an exact decimal.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Number {
    rounded: f64,
    /// `None` if it has too many digits for a [`Decimal`].
    exact: Option<Decimal>,
}

impl Number {
    /// Zero.
    pub const ZERO: Self = Self { rounded: 0.0, exact: Some(Decimal::ZERO) };

    /// Creates a number from `rounded` and the exact digits of the field `name` in the JSON object or array `parent`.
    #[must_use]
    pub fn in_field(rounded: f64, parent: &str, name: &str) -> Self {
        Self { rounded, exact: field(parent, name).map_or_else(|| Decimal::of(rounded), Decimal::parse) }
    }
}

impl StoredValue for Number {
    fn to_text(self) -> String {
        self.exact.map_or_else(|| format!("{:e}", self.rounded), Decimal::to_stored_text)
    }

    fn from_text(text: &str) -> Option<Self> {
        Some(Self { rounded: text.parse().ok()?, exact: Decimal::parse(text) })
    }
}

impl Neg for Number {
    type Output = Self;

    fn neg(self) -> Self {
        Self { rounded: -self.rounded, exact: self.exact.and_then(Decimal::negated) }
    }
}

/// A number in a message. Fetching its exact digits costs a host call, so they are fetched only when needed.
#[derive(Clone, Copy)]
pub struct Reading<'a> {
    /// The value as passed by the gateway.
    pub rounded: f64,
    /// Empty if it has none.
    pub unit: &'a str,
    /// Returns the JSON text of the object or array at a pointer in the message.
    pub fetch: &'a dyn Fn(&str) -> Option<String>,
}

impl Reading<'_> {
    /// Fetches the exact value. `pointer` is the number's location in the message.
    #[must_use]
    pub fn exact(self, pointer: &Pointer) -> Number {
        let (parent, name) = pointer.split_last();
        Number::in_field(self.rounded, &(self.fetch)(parent).unwrap_or_default(), &name)
    }

    /// Compares the number with `base + offset`. The result is exact if the three numbers together span at most 38
    /// decimal places.
    #[must_use]
    pub fn compare(self, pointer: &Pointer, base: Number, offset: Number) -> Ordering {
        let difference = self.rounded - base.rounded - offset.rounded;
        let rounded = difference.partial_cmp(&0.0).unwrap_or(Ordering::Equal);
        // An upper bound on the rounding error of three conversions and two subtractions.
        let max_error = (self.rounded.abs() + base.rounded.abs() + offset.rounded.abs()) * 4.0 * f64::EPSILON;
        if difference.abs() > max_error + f64::MIN_POSITIVE {
            return rounded;
        }
        let exact = || {
            let difference = self.exact(pointer).exact?.plus((-base).exact?)?;
            Some(difference.plus((-offset).exact?)?.sign())
        };
        exact().unwrap_or(rounded)
    }
}

/// Returns the JSON text of an object's field or an array's element. If a key is duplicated, the last one wins.
pub(crate) fn field<'a>(parent: &'a str, name: &str) -> Option<&'a str> {
    let value = if parent.starts_with('[') {
        *serde_json::from_str::<Vec<&RawValue>>(parent).ok()?.get(name.parse::<usize>().ok()?)?
    } else {
        *serde_json::from_str::<BTreeMap<String, &RawValue>>(parent).ok()?.get(name)?
    };
    Some(value.get())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::cell::Cell;

    use super::*;

    /// Returns the ordering, and whether the exact digits were fetched.
    fn compare(value: &str, base: &str, offset: &str) -> (Ordering, bool) {
        let number = |text: &str| Number::in_field(text.parse().unwrap(), &format!("[{text}]"), "0");
        let fetched = Cell::new(false);
        let fetch = |pointer: &str| {
            fetched.set(true);
            (pointer == "/a").then(|| format!(r#"{{"b/c":0,"b/c":{value}}}"#))
        };
        let reading = Reading { rounded: value.parse().unwrap(), unit: "", fetch: &fetch };
        (reading.compare(&"/a/b~1c".to_owned().try_into().unwrap(), number(base), number(offset)), fetched.get())
    }

    #[test]
    fn digits_are_fetched_only_when_rounding_could_change_the_result() {
        for (value, base, offset, expected) in [
            ("80.1", "80", "0", (Ordering::Greater, false)),
            ("77", "80", "-2", (Ordering::Less, false)),
            ("0.4", "0.1", "0.3", (Ordering::Equal, true)),
            ("8949020000012345686", "8949020000012345678", "0", (Ordering::Greater, true)),
            ("8949020000012345686", "8949020000012345678", "9", (Ordering::Less, true)),
            ("1e300", "1e300", "0", (Ordering::Equal, true)),
            ("1.000001e300", "1e300", "1e-300", (Ordering::Greater, false)),
            ("1e-400", "0", "0", (Ordering::Greater, true)),
            ("1e400", "80", "0", (Ordering::Greater, true)),
        ] {
            assert_eq!(compare(value, base, offset), expected, "{value} and {base} + {offset}");
        }
    }
}
