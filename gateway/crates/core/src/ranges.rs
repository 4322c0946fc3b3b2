//! Leaves out the decoded numbers that lie outside the range in their value's settings.
//!
//! Such a number makes its value unavailable. The measurement's other values stay as they are.

use tidegate_base::message::Tenant;
use tidegate_base::reading::{DiscreteValue, NamedValue, ReadingValue, is_historical};

use crate::App;
use crate::device_data::object::{NewObject, with_braces};
use crate::devices::settings::{DeviceSettings, ValueSettings};
use crate::discrete::cache::DiscreteReport;
use crate::measurements::cutting::{Remainder, cut_values};
use crate::measurements::measurement::series_hash;
use crate::parsed_object::ParsedObject;
use crate::range_counts::CheckedReading;

/// Removes the numbers that are out of range from `objects`, and adds a report for them. Returns all numbers that have
/// a range, which the caller should count once they are committed.
pub(crate) fn enforce(
    app: &App,
    tenant: &Tenant,
    objects: &mut Vec<(u64, ParsedObject)>,
    reports: &mut Vec<(u64, DiscreteReport)>,
) -> Vec<CheckedReading> {
    for (device, report) in reports.iter_mut() {
        if let Some(settings) = app.device_settings.of_device(tenant, *device) {
            replace_texts(report, &settings);
        }
    }
    let mut checked = Vec::new();
    objects.retain_mut(|(device, object)| {
        let ParsedObject::Measurement(measurement) = object else { return true };
        let Some(settings) = app.device_settings.of_device(tenant, *device) else { return true };
        if !settings.values.values().any(ValueSettings::has_range) {
            return true;
        }
        let NewObject { time_ms, arrival, .. } = *measurement;
        let mut unavailable = Vec::new();
        measurement.readings().for_each(|reading| {
            let ReadingValue::Number(value) = reading.value else { return };
            let Some(reading) = check(*device, time_ms, value, &settings) else { return };
            if reading.is_rejected() {
                unavailable.push((reading.name.clone(), DiscreteValue::Unavailable));
            }
            checked.push(reading);
        });
        if unavailable.is_empty() {
            return true;
        }
        if !is_historical(&measurement.kind) {
            reports.push((*device, DiscreteReport { time_ms, values: unavailable.into(), has_objects: true, arrival }));
        }
        let remainder = cut_values(&String::from_utf8_lossy(&with_braces(&measurement.body)), |value| {
            check(*device, time_ms, value, &settings).is_some_and(|reading| reading.is_rejected())
        });
        let Remainder::Body(fields) = remainder else { return remainder == Remainder::Unchanged };
        measurement.series_hash = series_hash(&fields);
        measurement.body = fields.into();
        measurement.typed = None;
        true
    });
    checked
}

/// Returns `None` for a value without a range.
fn check(device: u64, time_ms: i64, value: &NamedValue<'_>, settings: &DeviceSettings) -> Option<CheckedReading> {
    let name = value.name.displayed();
    let settings = settings.values.get(&*name).filter(|settings| settings.has_range())?;
    let (number, _) = settings.to_shown(value.number, &value.unit);
    Some(CheckedReading { device, name: name.into_owned(), number, time_ms, range: (settings.min, settings.max) })
}

/// A value with a range is a number, so a text such as `error` means that there is none.
fn replace_texts(report: &mut DiscreteReport, settings: &DeviceSettings) {
    let is_misplaced = |(name, value): &(String, DiscreteValue)| {
        matches!(value, DiscreteValue::Text(_)) && settings.values.get(name).is_some_and(ValueSettings::has_range)
    };
    if report.values.iter().any(is_misplaced) {
        let replace = |named: &(String, DiscreteValue)| {
            if is_misplaced(named) { (named.0.clone(), DiscreteValue::Unavailable) } else { named.clone() }
        };
        report.values = report.values.iter().map(replace).collect();
    }
}
