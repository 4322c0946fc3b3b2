//! Reports the power factor in percent. The standard has a percentage in some models and a fraction in others, and many
//! devices send the one in place of the other.

use modbus_client::Block;

use crate::model::Model;
use crate::point::{Point, Reading};

/// A fraction can exceed 1 by a measurement error.
const MAX_FRACTION: f64 = 1.1;
const PERCENT_EXPONENT: i16 = 2;

/// Corrects a power factor that has been converted as the standard says. Other readings stay as they are.
pub(crate) fn correct(reading: Reading, point: &Point, model: &Model, blocks: &[Block]) -> Reading {
    let (&Reading::Number(number), Some(prefix)) = (&reading, point.name.strip_suffix("power_factor")) else {
        return reading;
    };
    let sent = shift(number, -point.unit.exponent);
    let is_fraction = sent.abs() <= MAX_FRACTION
        && (point.unit.exponent == PERCENT_EXPONENT || fits_powers(sent.abs(), prefix, model, blocks));
    Reading::Number(if is_fraction { shift(sent, PERCENT_EXPONENT) } else { sent })
}

/// An idle inverter can really have a power factor below 1 %. Its active and apparent power then show that.
fn fits_powers(fraction: f64, prefix: &str, model: &Model, blocks: &[Block]) -> bool {
    let read = |name| {
        let point = model.points.iter().find(|point| point.name.strip_prefix(prefix) == Some(name))?;
        let (Reading::Number(number), _) = model.read(point, blocks)? else { return None };
        Some(number.abs())
    };
    let powers = read("power").zip(read("apparent_power").filter(|apparent| *apparent > 0.0));
    powers.is_none_or(|(active, apparent)| {
        let ratio = active / apparent;
        (ratio - fraction).abs() <= (ratio - fraction / 100.0).abs()
    })
}

/// Multiplies by a power of ten without adding digits.
fn shift(number: f64, exponent: i16) -> f64 {
    format!("{number}e{exponent}").parse().expect("invariant: a finite number is displayed without an exponent")
}
