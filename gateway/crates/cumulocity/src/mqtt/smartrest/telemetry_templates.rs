//! Templates 2xx to 4xx: measurements, alarms and events.

use std::ops::Range;

use serde_json::Value;
use tidegate_base::json::JsonLimits;
use tidegate_base::time::timestamps;
use tidegate_core::device_data::object::SERVER_FIELDS;

use super::decimal_comma::{SplitNumber, not_a_number};
use super::excerpt::quoted_excerpt;
use super::json_builder::{JsonBuilder, to_json_number};
use super::parameters::RowParameters;
use super::task::{ApiCall, IngestCollection, RowTask};

/// How far a device's clock may be ahead. A time further in the future comes from a wrong clock, and must not keep
/// later reports from being stored.
const MAX_CLOCK_LEAD_MS: i64 = 3_600_000;

/// Starts a measurement, event or alarm with its source, type and time.
pub(super) fn base_object(row: &RowParameters<'_>, kind: &str, time: &str) -> JsonBuilder {
    let source = JsonBuilder::default().text("id", &row.device.id);
    JsonBuilder::default().value("source", source).text("type", kind).text("time", time)
}

fn value(value: String, unit: Option<&str>) -> JsonBuilder {
    let object = JsonBuilder::default().value("value", value);
    match unit {
        Some(unit) => object.text("unit", unit),
        None => object,
    }
}

/// Rejects a fragment name that the REST API would silently drop along with its value.
fn check_fragment_name(fragment: &str) -> Result<&str, String> {
    if SERVER_FIELDS.contains(&fragment) {
        return Err(format!("fragment: {} is set by the gateway; choose another name", quoted_excerpt(fragment)));
    }
    Ok(fragment)
}

pub(super) fn create_measurement(row: &mut RowParameters<'_>) -> Result<RowTask, String> {
    let (fragment, series) = (check_fragment_name(row.next_required("fragment")?)?, row.next_required("series")?);
    let value = value(row.next_required_number("value")?, row.unit_after("value")?);
    let time = row.next_time();
    row.refuse_shifted_unit("value")?;
    let fragment_value = JsonBuilder::default().value(series, value);
    Ok(RowTask::Create(
        IngestCollection::Measurements,
        base_object(row, fragment, time).value(fragment, fragment_value),
    ))
}

pub(super) fn create_multi_series_measurement(row: &mut RowParameters<'_>) -> Result<RowTask, String> {
    let (kind, time) = (row.next_required("type")?, row.next_time());
    let mut fragments: Vec<(&str, JsonBuilder)> = Vec::new();
    while !row.is_at_end() {
        let [fragment, series, text] = std::array::from_fn(|_| row.next_text().unwrap_or_default());
        if fragment.is_empty() || series.is_empty() {
            return Err("each value needs a fragment and a series".to_owned());
        }
        let fragment = check_fragment_name(fragment)?;
        let number = to_json_number(text).ok_or_else(|| not_a_number(series, text))?;
        let value = value(number, row.unit_after(series)?);
        let existing_index = fragments.iter().position(|(name, _)| *name == fragment);
        let index = existing_index.unwrap_or_else(|| {
            fragments.push((fragment, JsonBuilder::default()));
            fragments.len() - 1
        });
        fragments[index].1 = std::mem::take(&mut fragments[index].1).value(series, value);
        // The search above is quadratic, so stop as soon as the measurement is too large.
        if fragments.len() > JsonLimits::default().fields {
            return Err(format!("a measurement can have at most {} fragments", JsonLimits::default().fields));
        }
    }
    if fragments.is_empty() {
        return Err("the parameter 'fragment' is missing".to_owned());
    }
    let measurement =
        fragments.iter().fold(base_object(row, kind, time), |object, (name, series)| object.value(name, series));
    Ok(RowTask::Create(IngestCollection::Measurements, measurement))
}

pub(super) fn create_signal_strength(row: &mut RowParameters<'_>) -> Result<RowTask, String> {
    const NAME: &str = "c8y_SignalStrength";
    let mut series = JsonBuilder::default();
    for (name, unit) in [("rssi", "dBm"), ("ber", "%")] {
        if let Some(number) = row.next_number(name)? {
            series = series.value(name, value(number, Some(unit)));
        }
    }
    if series.is_empty() {
        return Err("either the parameter 'rssi' or 'ber' is required".to_owned());
    }
    let time = row.time_after("ber")?;
    Ok(RowTask::Create(IngestCollection::Measurements, base_object(row, NAME, time).value(NAME, series)))
}

/// Creates a measurement with one series, whose fragment and series names are fixed by the template.
pub(super) fn create_sensor_measurement(
    row: &mut RowParameters<'_>,
    parameter: &str,
    name: &str,
    series: &str,
    unit: &str,
) -> Result<RowTask, String> {
    let series = JsonBuilder::default().value(series, value(row.next_required_number(parameter)?, Some(unit)));
    let time = row.time_after(parameter)?;
    Ok(RowTask::Create(IngestCollection::Measurements, base_object(row, name, time).value(name, series)))
}

pub(super) fn raise_alarm(row: &mut RowParameters<'_>, severity: &str) -> Result<RowTask, String> {
    let kind = row.next_required("type")?;
    let text = row.next_text().map_or_else(|| format!("Alarm of type {kind} raised"), str::to_owned);
    let time = row.next_time();
    let alarm = base_object(row, kind, time).text("text", &text).text("severity", severity).text("status", "ACTIVE");
    Ok(RowTask::Send(vec![ApiCall::post("/alarm/alarms", &alarm)]))
}

/// Updates the open alarm of a type, preferring an active one.
pub(super) fn change_alarm(row: &RowParameters<'_>, kind: &str, change: JsonBuilder) -> RowTask {
    let not_found = format!("the device has no open alarm of type {}", quoted_excerpt(kind));
    let list = |status| {
        let parameters = [("source", &*row.device.id), ("exactType", kind), ("status", status), ("pageSize", "1")];
        ApiCall::get("/alarm/alarms", &parameters)
    };
    RowTask::query(vec![list("ACTIVE"), list("ACKNOWLEDGED")], move |responses| {
        let id = responses.iter().find_map(|response| response["alarms"][0]["id"].as_str()).ok_or(not_found)?;
        Ok(RowTask::Send(vec![ApiCall::put(format!("/alarm/alarms/{id}"), &change)]))
    })
}

/// Builds an event whose time is the next field of the row.
pub(super) fn build_event(row: &mut RowParameters<'_>, kind: &str, text: &str) -> JsonBuilder {
    let time = row.next_time();
    base_object(row, kind, time).text("text", text)
}

/// Reads the fields of `c8y_Position`.
pub(super) fn read_position(row: &mut RowParameters<'_>) -> Result<JsonBuilder, String> {
    if let Some(split) = SplitNumber::detect_in_position(row.unread()) {
        return Err(split.error("lat"));
    }
    let mut position = JsonBuilder::default();
    for name in ["lat", "lng", "alt", "accuracy"] {
        if let Some(number) = row.next_number(name)? {
            position = position.value(name, number);
        }
    }
    Ok(position)
}

/// Creates a location event. If `update_device` is set, the position is also stored in the managed object, unless the
/// device has reported a later position.
pub(super) fn create_location_event(row: &mut RowParameters<'_>, update_device: bool) -> Result<RowTask, String> {
    const KIND: &str = "c8y_LocationUpdate";
    let position = JsonBuilder::default().value("c8y_Position", read_position(row)?);
    let time = row.next_time();
    let event = base_object(row, KIND, time).text("text", "Location updated").merge(&position);
    if !update_device {
        return Ok(RowTask::Create(IngestCollection::Events, event));
    }
    let (event, update) =
        (ApiCall::post(IngestCollection::Events.path(), &event), ApiCall::put(row.device.path(), &position));
    Ok(with_later_events(row, KIND, time, 1, |later_events| {
        RowTask::Send(if later_events.is_empty() { vec![event, update] } else { vec![event] })
    }))
}

/// Returns the time range, in milliseconds, of reports that supersede one at `time`. `None` if the row has no time of
/// its own.
pub(super) fn superseding_times(row: &RowParameters<'_>, time: &str) -> Option<Range<i64>> {
    if time == row.now {
        return None;
    }
    let ms = |text| timestamps::parse_partial(text).ok().map(|(ms, _)| ms);
    Some(ms(time)? + 1..ms(row.now)? + MAX_CLOCK_LEAD_MS).filter(|range| !range.is_empty())
}

/// Calls `continuation` with up to `max_events` events of this type that supersede a row at `time`. Devices buffer what
/// they cannot send at once, so rows can arrive late. The list is empty for a user who may not read events.
pub(super) fn with_later_events(
    row: &RowParameters<'_>,
    kind: &str,
    time: &str,
    max_events: usize,
    continuation: impl FnOnce(Vec<Value>) -> RowTask + Send + 'static,
) -> RowTask {
    let Some(superseding_range) = superseding_times(row, time) else { return continuation(Vec::new()) };
    let from = timestamps::format_ms(superseding_range.start);
    let to = timestamps::format_ms(superseding_range.end);
    let max_events = max_events.to_string();
    let parameters =
        [("source", &*row.device.id), ("type", kind), ("dateFrom", &from), ("dateTo", &to), ("pageSize", &max_events)];
    RowTask::query_one(ApiCall::get(IngestCollection::Events.path(), &parameters).optional(), |response| {
        Ok(continuation(response["events"].as_array().cloned().unwrap_or_default()))
    })
}

/// Removes fragments from the newest event of a type.
pub(super) fn change_event(row: &mut RowParameters<'_>) -> Result<RowTask, String> {
    let (kind, removed) = (row.next_required("type")?, row.take_removal_patch()?);
    let not_found = format!("the device has no event of type {}", quoted_excerpt(kind));
    let list = ApiCall::get("/event/events", &[("source", &row.device.id), ("type", kind), ("pageSize", "1")]);
    Ok(RowTask::query_one(list, move |response| {
        let id = response["events"][0]["id"].as_str().ok_or(not_found)?;
        Ok(RowTask::Send(vec![ApiCall::put(format!("/event/events/{id}"), &removed)]))
    }))
}
