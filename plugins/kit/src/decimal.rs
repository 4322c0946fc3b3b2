//! Exact decimal arithmetic, so that 36.6 × 1.8 + 32 is 97.88 and not 97.88000000000001.

use std::cmp::Ordering;

/// The number of significant digits that an `f64` always preserves. Factors such as 0.5555555555555556 are only
/// accurate to this many digits.
const FLOAT_DIGITS: u32 = 15;

/// A decimal number with the value `digits` × 10^`exponent`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decimal {
    digits: i128,
    exponent: i32,
}

impl Decimal {
    pub(crate) const ZERO: Self = Self { digits: 0, exponent: 0 };

    /// Parses a JSON number. Returns `None` if it has too many digits.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let digits = [whole, fraction].concat().parse().ok()?;
        let exponent: i32 = exponent.parse().ok()?;
        Some(Self { digits, exponent: exponent.checked_sub(i32::try_from(fraction.len()).ok()?)? })
    }

    /// Converts a float through its shortest decimal representation, which is assumed to be what the user wrote.
    #[must_use]
    pub fn of(float: f64) -> Option<Self> {
        Self::parse(&format!("{float:e}"))
    }

    /// Multiplies two numbers. Returns `None` if the product has too many digits.
    #[must_use]
    pub fn times(self, other: Self) -> Option<Self> {
        let digits = self.digits.checked_mul(other.digits)?;
        Some(Self { digits, exponent: self.exponent.checked_add(other.exponent)? })
    }

    /// A JSON number that [`Decimal::parse`] reads back with the same value.
    pub(crate) fn to_stored_text(self) -> String {
        let digits = self.digits.unsigned_abs().to_string();
        let sign = if self.digits < 0 { "-" } else { "" };
        match usize::try_from(-i64::from(self.exponent)) {
            Ok(0) => format!("{sign}{digits}"),
            Ok(decimals) if decimals < digits.len() => {
                let (whole, fraction) = digits.split_at(digits.len() - decimals);
                format!("{sign}{whole}.{fraction}")
            }
            _ => format!("{sign}{digits}e{}", self.exponent),
        }
    }

    pub(crate) fn negated(self) -> Option<Self> {
        Some(Self { digits: self.digits.checked_neg()?, ..self })
    }

    /// Compares the number with zero.
    pub(crate) fn sign(self) -> Ordering {
        self.digits.cmp(&0)
    }

    /// Adds two numbers. Returns `None` if the sum has too many digits.
    #[must_use]
    pub fn plus(self, other: Self) -> Option<Self> {
        if other.digits == 0 {
            return Some(self);
        }
        let exponent = self.exponent.min(other.exponent);
        let digits = self.digits_at(exponent)?.checked_add(other.digits_at(exponent)?)?;
        Some(Self { digits, exponent })
    }

    /// Returns the digits rescaled to `exponent`, which must not exceed `self.exponent`.
    fn digits_at(self, exponent: i32) -> Option<i128> {
        if self.digits == 0 {
            return Some(0);
        }
        let zeros = u32::try_from(self.exponent.checked_sub(exponent)?).ok()?;
        self.digits.checked_mul(10_i128.checked_pow(zeros)?)
    }

    /// Formats the number with `decimals` decimal places, rounding half away from zero. Returns `None` if the result
    /// has too many digits.
    #[must_use]
    pub fn with_decimals(self, decimals: usize) -> Option<String> {
        let target_exponent = -i32::try_from(decimals).ok()?;
        let digits = if self.exponent >= target_exponent {
            self.digits_at(target_exponent)?
        } else {
            self.round_off(self.exponent.abs_diff(target_exponent)).digits
        };
        let sign = if digits < 0 { "-" } else { "" };
        let text = format!("{:0>width$}", digits.unsigned_abs(), width = decimals + 1);
        let (whole, fraction) = text.split_at(text.len() - decimals);
        let point = if decimals > 0 { "." } else { "" };
        Some(format!("{sign}{whole}{point}{fraction}"))
    }

    /// Formats the number with as few digits as possible. It is first rounded to the precision of an `f64` or of
    /// `like`, whichever is higher.
    #[must_use]
    pub fn shortest(self, like: Self) -> String {
        let max_digits = like.digit_count().max(FLOAT_DIGITS);
        let mut rounded = self.round_off(self.digit_count().saturating_sub(max_digits));
        while rounded.digits != 0 && rounded.digits % 10 == 0 {
            rounded = Self { digits: rounded.digits / 10, exponent: rounded.exponent + 1 };
        }
        let text = format!("{}e{}", rounded.digits, rounded.exponent);
        match text.parse::<f64>() {
            Ok(float) if rounded.digit_count() <= FLOAT_DIGITS => serde_json::Value::from(float).to_string(),
            _ if rounded.exponent <= 0 => {
                rounded.with_decimals(rounded.exponent.unsigned_abs() as usize).unwrap_or(text)
            }
            _ => text,
        }
    }

    fn digit_count(self) -> u32 {
        self.digits.unsigned_abs().checked_ilog10().map_or(1, |log| log + 1)
    }

    /// Removes the last `digits` digits and rounds the result.
    fn round_off(self, digits: u32) -> Self {
        let exponent = self.exponent.saturating_add_unsigned(digits);
        let Some(unit) = 10_i128.checked_pow(digits) else { return Self { digits: 0, exponent } };
        let half = unit / 2 * self.digits.signum();
        // Round half away from zero. `unit` fits in an `i128` here, and the addition saturates.
        Self { digits: self.digits.saturating_add(half) / unit, exponent }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    fn shortest(value: &str, factor: f64, offset: f64) -> String {
        let value = Decimal::parse(value).unwrap();
        let result = value.times(Decimal::of(factor).unwrap()).unwrap().plus(Decimal::of(offset).unwrap()).unwrap();
        result.shortest(value)
    }

    #[test]
    fn arithmetic_is_exact() {
        for (value, factor, offset, expected) in [
            ("36.6", 1.8, 32.0, "97.88"),
            ("37.8", 1.8, 32.0, "100.04"),
            ("20", 1.8, 32.0, "68.0"),
            ("-40", 1.8, 32.0, "-40.0"),
            ("0", 1.8, 0.0, "0.0"),
            ("0.1", 3.0, 0.0, "0.3"),
            ("100.4", 0.555_555_555_555_555_6, -17.777_777_777_777_78, "38.0"),
            ("8949020000012345678", 1.0, 0.0, "8949020000012345678"),
            ("8949020000012345678", 0.1, 0.0, "894902000001234567.8"),
            ("1.5e20", 2.0, 0.0, "3e+20"),
            ("1e-7", 2.0, 0.0, "2e-7"),
        ] {
            assert_eq!(shortest(value, factor, offset), expected, "{value} × {factor} + {offset}");
        }
    }

    #[test]
    fn formats_the_requested_decimal_places() {
        for (value, decimals, expected) in [
            ("101.325", 2, "101.33"),
            ("-0.125", 2, "-0.13"),
            ("0.3", 2, "0.30"),
            ("-0.001", 2, "0.00"),
            ("2.5", 0, "3"),
            ("1e3", 1, "1000.0"),
            ("0.000001", 2, "0.00"),
        ] {
            assert_eq!(Decimal::parse(value).unwrap().with_decimals(decimals).as_deref(), Some(expected), "{value}");
        }
        assert_eq!(Decimal::parse("1e40").unwrap().with_decimals(2), None);
        assert_eq!(Decimal::parse(&"1".repeat(40)), None);
    }
}
