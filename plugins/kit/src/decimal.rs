//! Numbers as they are written, so that 36.6 × 1.8 + 32 is 97.88 and not 97.88000000000001.

use std::cmp::Ordering;

/// Digits that every 64-bit float keeps, and so what factors like 0.5555555555555556 are good for.
const FLOAT_DIGITS: u32 = 15;

/// `digits` × 10^`exponent`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decimal {
    digits: i128,
    exponent: i32,
}

impl Decimal {
    pub(crate) const ZERO: Self = Self { digits: 0, exponent: 0 };

    /// A JSON number; `None` if it has too many digits.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let digits = [whole, fraction].concat().parse().ok()?;
        let exponent: i32 = exponent.parse().ok()?;
        Some(Self { digits, exponent: exponent.checked_sub(i32::try_from(fraction.len()).ok()?)? })
    }

    /// The shortest text of a float is what somebody has written.
    #[must_use]
    pub fn of(float: f64) -> Option<Self> {
        Self::parse(&format!("{float:e}"))
    }

    /// The product; `None` if it has too many digits.
    #[must_use]
    pub fn times(self, other: Self) -> Option<Self> {
        let digits = self.digits.checked_mul(other.digits)?;
        Some(Self { digits, exponent: self.exponent.checked_add(other.exponent)? })
    }

    pub(crate) fn negated(self) -> Option<Self> {
        Some(Self { digits: self.digits.checked_neg()?, ..self })
    }

    /// How it compares with zero.
    pub(crate) fn sign(self) -> Ordering {
        self.digits.cmp(&0)
    }

    /// The sum; `None` if it has too many digits.
    #[must_use]
    pub fn plus(self, other: Self) -> Option<Self> {
        if other.digits == 0 {
            return Some(self);
        }
        let exponent = self.exponent.min(other.exponent);
        let digits = self.digits_at(exponent)?.checked_add(other.digits_at(exponent)?)?;
        Some(Self { digits, exponent })
    }

    /// Its digits where the last one counts 10^`exponent`, which is not above its own.
    fn digits_at(self, exponent: i32) -> Option<i128> {
        if self.digits == 0 {
            return Some(0);
        }
        let zeros = u32::try_from(self.exponent.checked_sub(exponent)?).ok()?;
        self.digits.checked_mul(10_i128.checked_pow(zeros)?)
    }

    /// As text with so many decimals, halves away from zero; `None` if that takes too many digits.
    #[must_use]
    pub fn with_decimals(self, decimals: usize) -> Option<String> {
        let last = -i32::try_from(decimals).ok()?;
        let digits = if self.exponent >= last {
            self.digits_at(last)?
        } else {
            self.without(self.exponent.abs_diff(last)).digits
        };
        let sign = if digits < 0 { "-" } else { "" };
        let text = format!("{:0>width$}", digits.unsigned_abs(), width = decimals + 1);
        let (whole, fraction) = text.split_at(text.len() - decimals);
        let point = if decimals > 0 { "." } else { "" };
        Some(format!("{sign}{whole}{point}{fraction}"))
    }

    /// As text with as many digits as it needs, but no more than a float keeps or `like` has.
    #[must_use]
    pub fn shortest(self, like: Self) -> String {
        let most = like.count().max(FLOAT_DIGITS);
        let mut rounded = self.without(self.count().saturating_sub(most));
        while rounded.digits != 0 && rounded.digits % 10 == 0 {
            rounded = Self { digits: rounded.digits / 10, exponent: rounded.exponent + 1 };
        }
        let text = format!("{}e{}", rounded.digits, rounded.exponent);
        match text.parse::<f64>() {
            Ok(float) if rounded.count() <= FLOAT_DIGITS => serde_json::Value::from(float).to_string(),
            _ if rounded.exponent <= 0 => {
                rounded.with_decimals(rounded.exponent.unsigned_abs() as usize).unwrap_or(text)
            }
            _ => text,
        }
    }

    fn count(self) -> u32 {
        self.digits.unsigned_abs().checked_ilog10().map_or(1, |log| log + 1)
    }

    /// Rounded by so many digits at its end.
    fn without(self, digits: u32) -> Self {
        let exponent = self.exponent.saturating_add_unsigned(digits);
        let Some(unit) = 10_i128.checked_pow(digits) else { return Self { digits: 0, exponent } };
        let half = unit / 2 * self.digits.signum();
        // Halves go away from zero; with so few digits too many, nothing overflows.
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
    fn decimals_give_decimals() {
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
    fn decimals_are_as_many_as_are_asked_for() {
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
