//! Converts between the unit in which a number is requested or shown, and the one that its device takes.
//!
//! Only the request and the views are converted. The outbox, its confirmation and the link to a site have the device's
//! own unit.

use std::collections::BTreeMap;

use tidegate_base::message::Tenant;
use tidegate_base::text::shorten;
use tidegate_base::units::Conversion;
use tidegate_core::current_values;
use tidegate_core::error::ApiError;
use tidegate_plugin::{DeviceValue, Settable, SettableKind};

use super::routes::CommandRoute;
use super::values::{decimals_of, round_to_step};
use crate::registry::Inputs;

/// The relative error that a conversion may have added to a bound.
const BOUND_TOLERANCE: f64 = 1e-12;
/// More decimals are only the error of a computation.
const MAX_DECIMALS: usize = 9;

/// The units of a number that can be set. Both are empty if none is known.
#[derive(Clone, Debug, Default)]
pub struct NumberUnits {
    /// What the device takes.
    pub device: String,
    /// What its page shows.
    pub shown: String,
}

impl NumberUnits {
    /// Converts a number in `unit`, or else in the device's unit, to the shown one. Returns whether it has changed.
    pub fn show(&self, value: &mut DeviceValue, unit: Option<&str>) -> bool {
        let conversion = Conversion::between(unit.unwrap_or(&self.device), &self.shown);
        let (Conversion::Linear { .. }, DeviceValue::Number(number)) = (conversion, value) else { return false };
        *number = conversion.apply(*number);
        true
    }
}

/// A requested number in the unit of its device.
#[derive(Debug, PartialEq)]
pub(super) struct ConvertedNumber {
    pub(super) number: f64,
    /// The resolution to which it was rounded.
    pub(super) step: f64,
    /// That resolution in the requested unit.
    pub(super) requested_step: f64,
}

impl Inputs {
    /// The units of the numbers among these routes of one device, by name. A command without a unit has that of the
    /// value's readings.
    pub async fn number_units(
        &self,
        tenant: &Tenant,
        device: u64,
        routes: &[CommandRoute],
    ) -> Result<BTreeMap<String, NumberUnits>, ApiError> {
        let app = &self.context.app;
        let mut declared = BTreeMap::new();
        for Settable { name, kind, .. } in routes.iter().map(|route| &route.settable) {
            if let SettableKind::Number { unit, .. } = kind {
                declared.insert(name.as_str(), unit.clone().unwrap_or_default());
            }
        }
        let unknown: Vec<&str> = declared.iter().filter(|(_, unit)| unit.is_empty()).map(|(name, _)| *name).collect();
        if !unknown.is_empty() {
            let devices = [device];
            for value in current_values::get_for_command(app, &devices, &unknown).await?.into_iter().flatten() {
                let name = value.name().to_string();
                if let Some(unit) = declared.get_mut(name.as_str()).filter(|unit| unit.is_empty()) {
                    *unit = value.unit;
                }
            }
        }
        let settings = app.device_settings.of_device(tenant, device).unwrap_or_default();
        let mut units = BTreeMap::new();
        for (name, declared) in declared {
            let value = settings.value(name);
            let device = value.unit_of(&declared).to_owned();
            units.insert(name.to_owned(), NumberUnits { device, shown: value.shown_unit(&declared).to_owned() });
        }
        Ok(units)
    }

    /// Like [`Inputs::settables`], with the limits and steps of numbers in the units that the device's page shows.
    pub async fn shown_settables(&self, tenant: &Tenant, device: u64) -> Result<Vec<ShownSettable>, ApiError> {
        let routes = self.settables(tenant, device).await?;
        let has_settings = self.context.app.device_settings.of_device(tenant, device).is_some();
        let units = if has_settings { self.number_units(tenant, device, &routes).await? } else { BTreeMap::new() };
        let show = |mut route: CommandRoute| {
            let units = units.get(&route.settable.name).filter(|units| !units.shown.is_empty());
            let device_unit =
                units.and_then(|units| show_in_unit(&mut route.settable, units).then(|| units.device.clone()));
            ShownSettable { route, device_unit }
        };
        Ok(routes.into_iter().map(show).collect())
    }
}

/// A value that can be set, as people see it.
pub struct ShownSettable {
    /// Its limits, step and unit are the shown ones.
    pub route: CommandRoute,
    /// The unit that the device takes, if it is another.
    pub device_unit: Option<String>,
}

/// Returns whether the numbers have changed. The step is rounded up and the bounds inwards, so that a slider has short
/// numbers, and each of its steps moves the device.
fn show_in_unit(settable: &mut Settable, units: &NumberUnits) -> bool {
    let SettableKind::Number { min, max, step, unit } = &mut settable.kind else { return false };
    *unit = Some(units.shown.clone());
    let conversion = Conversion::between(&units.device, &units.shown);
    let Conversion::Linear { factor, .. } = conversion else { return false };
    let exact_step = step.map(|step| step * factor);
    // The step keeps two significant digits.
    let magnitude = exact_step.unwrap_or(factor / 10.0).log10().floor();
    let decimals = (1.0 - magnitude).clamp(0.0, 15.0) as i32;
    *step = exact_step.map(|step| round_with(f64::ceil, step, decimals));
    *min = min.map(|min| round_with(f64::ceil, conversion.apply(min), decimals));
    *max = max.map(|max| round_with(f64::floor, conversion.apply(max), decimals));
    settable.is_step_advisory = true;
    true
}

/// Rounds up or down, except for the error of binary fractions.
fn round_with(round: fn(f64) -> f64, number: f64, decimals: i32) -> f64 {
    let scale = 10_f64.powi(decimals);
    let scaled = number * scale;
    let rounded = if (scaled - scaled.round()).abs() < 1e-6 { scaled.round() } else { round(scaled) };
    // The addition turns -0 into 0.
    if rounded.is_finite() { rounded / scale + 0.0 } else { number }
}

/// Converts a number in `unit`, and rounds it to the device's step. Returns `None` if there is nothing to convert. The
/// error says what the device takes, in `unit`.
pub(super) fn to_device_unit(
    settable: &Settable,
    value: &DeviceValue,
    unit: &str,
    device_unit: &str,
) -> Result<Option<ConvertedNumber>, String> {
    let (&SettableKind::Number { min, max, step, .. }, Some(requested)) = (&settable.kind, value.as_number()) else {
        return Ok(None);
    };
    let conversion = Conversion::between(unit, device_unit);
    let factor = match conversion {
        Conversion::Identity => return Ok(None),
        Conversion::Impossible => {
            return Err(format!("takes {device_unit}, to which {} cannot be converted", shorten(unit, 32)));
        }
        Conversion::Linear { factor, .. } => factor,
    };
    let exact = conversion.apply(requested);
    let clamp = |number: f64| number.max(min.unwrap_or(f64::MIN)).min(max.unwrap_or(f64::MAX));
    if (clamp(exact) - exact).abs() > BOUND_TOLERANCE * exact.abs().max(1.0) {
        let mut shown = settable.clone();
        show_in_unit(&mut shown, &NumberUnits { device: device_unit.to_owned(), shown: unit.to_owned() });
        return Err(match shown.kind {
            SettableKind::Number { min: Some(min), .. } if requested < min => {
                format!("takes a number of at least {min} {unit}")
            }
            SettableKind::Number { max: Some(max), .. } => format!("takes a number of at most {max} {unit}"),
            _ => "takes no such number".to_owned(),
        });
    }
    let rounded = round_to_step(&settable.kind, &DeviceValue::Number(clamp(exact))).and_then(|it| it.as_number());
    let (number, step) = rounded.zip(step).unwrap_or_else(|| {
        // A device would not report 21.1111111111111 back, so the number keeps about the precision of the request.
        let precision = factor / 10_f64.powi(decimals_of(requested).min(MAX_DECIMALS) as i32);
        let decimals = (-precision.log10() - 1e-9).ceil().clamp(1.0, 15.0) as i32;
        (clamp(round_with(f64::round, exact, decimals)), 10_f64.powi(-decimals))
    });
    Ok(Some(ConvertedNumber { number, step, requested_step: step / factor }))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    fn setpoint(min: f64, max: f64, step: Option<f64>) -> Settable {
        Settable::new("x".into(), SettableKind::Number { min: Some(min), max: Some(max), step, unit: None })
    }

    fn sent(settable: &Settable, number: f64, unit: &str, device_unit: &str) -> Result<f64, String> {
        Ok(to_device_unit(settable, &DeviceValue::Number(number), unit, device_unit)?.unwrap().number)
    }

    #[test]
    fn a_request_gets_the_unit_step_and_limits_of_its_device() {
        let stepped = setpoint(5.0, 30.0, Some(0.5));
        let smooth = setpoint(0.0, 5000.0, None);
        for (settable, number, unit, device_unit, expected) in [
            (&stepped, 70.0, "°F", "°C", Ok(21.0)),
            (&stepped, 41.0, "°F", "°C", Ok(5.0)),
            (&stepped, 86.0, "°F", "°C", Ok(30.0)),
            (&stepped, 21.0, "°F", "°C", Err("takes a number of at least 41 °F")),
            (&stepped, 86.1, "°F", "°C", Err("takes a number of at most 86 °F")),
            (&stepped, 7.0, "kW", "°C", Err("takes °C, to which kW cannot be converted")),
            (&smooth, 70.0, "°F", "°C", Ok(21.1)),
            (&smooth, 1.234, "kW", "W", Ok(1234.0)),
            (&smooth, 1234.0, "W", "kW", Ok(1.234)),
        ] {
            assert_eq!(sent(settable, number, unit, device_unit), expected.map_err(str::to_owned), "{number} {unit}");
        }
    }

    #[test]
    fn each_step_of_a_shown_range_is_accepted_and_moves_the_device() {
        for (settable, device, shown, expected) in [
            (setpoint(5.0, 30.0, Some(0.5)), "°C", "°F", [41.0, 86.0, 0.9]),
            (setpoint(45.0, 95.0, Some(1.0)), "°F", "°C", [7.23, 35.0, 0.56]),
            (setpoint(0.0, 11_000.0, Some(100.0)), "W", "kW", [0.0, 11.0, 0.1]),
        ] {
            let mut converted = settable.clone();
            assert!(show_in_unit(&mut converted, &NumberUnits { device: device.into(), shown: shown.into() }));
            let [min, max, step] = expected;
            let unit = Some(shown.to_owned());
            assert_eq!(converted.kind, SettableKind::Number { min: Some(min), max: Some(max), step: Some(step), unit });
            let positions = (0..).map(|index| min + f64::from(index) * step).take_while(|number| *number <= max);
            let numbers: Vec<_> = positions.map(|number| sent(&settable, number, shown, device).unwrap()).collect();
            assert!(numbers.is_sorted_by(|lower, higher| lower < higher), "{numbers:?}");
        }
    }
}
