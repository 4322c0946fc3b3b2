//! Counts and reports the readings that the ranges of values have left out.

use tidegate_base::message::Tenant;
use tidegate_base::text::shorten;
use tidegate_core::App;
use tidegate_core::range_counts::CheckedReading;
use tidegate_plugin::SourceDirectory as _;

use super::notices::InputNotices;

const MAX_NAME_CHARS: usize = 96;

/// Call this once the readings have been committed.
pub(crate) fn record(app: &App, tenant: &Tenant, notices: &InputNotices, checked: &[CheckedReading], now_ms: i64) {
    for reading in checked {
        let count = app.range_counts.record(reading);
        if !reading.is_rejected() {
            continue;
        }
        let id = reading.device.to_string();
        let device = app.inventory.external_id(tenant, &id).unwrap_or_else(|| format!("id:{id}"));
        let value = format!("{}/{}", shorten(&device, MAX_NAME_CHARS), shorten(&reading.name, MAX_NAME_CHARS));
        let limit = match reading.range {
            (Some(min), _) if reading.number < min => format!("below its min of {min}"),
            (_, max) => format!("above its max of {}", max.unwrap_or_default()),
        };
        let mut text = format!("a reading of {} for {value} is left out, because it is {limit}", reading.number);
        if count.is_suspicious() {
            text += "; this range excludes nearly every reading, so check the sensor, and the range and its unit in \
                     the device's settings";
        }
        notices.report(&format!("range:{value}"), &text, now_ms);
    }
}
