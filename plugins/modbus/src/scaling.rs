//! Converts between a register's number and its value: `raw * scale * 10^exponent + offset`.
//!
//! Binary floats make 3 * 0.1 into 0.30000000000000004, so a value is rounded to the decimals of the exact result.

use crate::format::Number;

/// Rounding is exact up to this power of ten, and for up to 15 digits.
const MAX_DECIMALS: i32 = 22;
const MAX_ROUNDED: f64 = 1e15;

#[derive(Debug)]
pub(crate) struct Scaling {
    scale: f64,
    offset: f64,
    scale_decimals: i32,
    offset_decimals: i32,
}

impl Scaling {
    pub(crate) fn new(scale: f64, offset: f64) -> Self {
        Self { scale, offset, scale_decimals: decimals(scale), offset_decimals: decimals(offset) }
    }

    pub(crate) fn apply(&self, raw: Number, exponent: i32) -> Number {
        if self.scale == 1.0 && self.offset == 0.0 && exponent == 0 {
            return raw;
        }
        let raw = match raw {
            // A cast would make 0.1 into 0.10000000149011612.
            Number::Single(number) => number.to_string().parse().unwrap_or(f64::NAN),
            other => other.to_f64(),
        };
        let value = raw * self.scale * 10_f64.powi(exponent) + self.offset;
        let decimals = self.offset_decimals.max(decimals(raw) + self.scale_decimals - exponent);
        let factor = 10_f64.powi(decimals);
        let digits = value * factor;
        let can_round = decimals <= MAX_DECIMALS && digits.abs() < MAX_ROUNDED;
        Number::Double(if can_round { digits.round() / factor } else { value })
    }

    pub(crate) fn invert(&self, value: f64, exponent: i32) -> f64 {
        (value - self.offset) / self.scale / 10_f64.powi(exponent)
    }
}

fn decimals(number: f64) -> i32 {
    if number.fract() == 0.0 {
        return 0;
    }
    number.to_string().split_once('.').map_or(0, |(_, fraction)| fraction.len() as i32)
}
