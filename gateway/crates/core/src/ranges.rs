//! Leaves out the decoded numbers that lie outside the range in their value's settings.
//!
//! Such a number makes its value unavailable. The measurement's other values stay as they are.

use tidegate_base::message::Tenant;
use tidegate_base::reading::{DiscreteValue, NamedValue};

use crate::App;
use crate::device_data::object::{NewObject, with_braces};
use crate::devices::settings::DeviceSettings;
use crate::discrete::cache::DiscreteReport;
use crate::measurements::cutting::{Remainder, cut_values};
use crate::measurements::measurement::series_hash;
use crate::parsed_object::ParsedObject;
use crate::range_counts::CheckedReading;

/// Removes the numbers that are out of range from `objects`, and adds a report for them. Returns all numbers that have
/// a range, which the caller should count once they are committed.
pub fn enforce(
    app: &App,
    tenant: &Tenant,
    objects: &mut Vec<(u64, ParsedObject)>,
    reports: &mut Vec<(u64, DiscreteReport)>,
) -> Vec<CheckedReading> {
    let mut checked = Vec::new();
    objects.retain_mut(|(device, object)| {
        let ParsedObject::Measurement(measurement) = object else { return true };
        let Some(settings) = app.device_settings.of_device(tenant, *device) else { return true };
        if settings.values.values().all(|value| value.min.is_none() && value.max.is_none()) {
            return true;
        }
        let NewObject { time_ms, arrival, .. } = *measurement;
        let mut unavailable = Vec::new();
        let remainder = cut_values(&String::from_utf8_lossy(&with_braces(&measurement.body)), |value| {
            let Some(reading) = check(*device, time_ms, value, &settings) else { return false };
            let is_rejected = reading.is_rejected();
            if is_rejected {
                unavailable.push((reading.name.clone(), DiscreteValue::Unavailable));
            }
            checked.push(reading);
            is_rejected
        });
        if !unavailable.is_empty() {
            reports.push((*device, DiscreteReport { time_ms, values: unavailable.into(), has_objects: true, arrival }));
        }
        let Remainder::Body(fields) = remainder else { return remainder == Remainder::Unchanged };
        measurement.series_hash = series_hash(&fields);
        measurement.body = fields.into();
        true
    });
    checked
}

/// Returns `None` for a value without a range.
fn check(device: u64, time_ms: i64, value: &NamedValue<'_>, settings: &DeviceSettings) -> Option<CheckedReading> {
    let name = value.name.displayed();
    let range =
        settings.values.get(&*name).map(|value| (value.min, value.max)).filter(|range| *range != (None, None))?;
    Some(CheckedReading { device, name: name.into_owned(), number: value.number, time_ms, range })
}
