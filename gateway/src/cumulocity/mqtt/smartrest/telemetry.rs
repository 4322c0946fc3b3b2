//! Templates 2xx to 4xx: measurements, alarms and events.

use std::ops::Range;

use serde_json::Value;

use super::decimal_comma::{SplitNumber, not_a_number};
use super::excerpt::quoted_excerpt;
use super::object::{Object, number};
use super::parameters::Parameters;
use super::task::{Call, Collection, Task};
use crate::base::json::JsonLimits;
use crate::base::timestamps;
use crate::cumulocity::device_data::object::SET_HERE;

/// A time further in the future comes from a wrong clock, and must not keep later reports from being stored.
const MAX_CLOCK_LEAD_MS: i64 = 3_600_000;

/// Starts a measurement, event or alarm with its source, type and time.
pub(super) fn data(row: &Parameters<'_>, kind: &str, time: &str) -> Object {
    let source = Object::default().text("id", &row.device.id);
    Object::default().value("source", source).text("type", kind).text("time", time)
}

fn value(value: String, unit: Option<&str>) -> Object {
    let object = Object::default().value("value", value);
    match unit {
        Some(unit) => object.text("unit", unit),
        None => object,
    }
}

/// Rejects a fragment name that the REST API would silently drop along with its value.
fn own_name(fragment: &str) -> Result<&str, String> {
    if SET_HERE.contains(&fragment) {
        return Err(format!("fragment: {} is set by the gateway; choose another name", quoted_excerpt(fragment)));
    }
    Ok(fragment)
}

pub(super) fn measurement(row: &mut Parameters<'_>) -> Result<Task, String> {
    let (fragment, series) = (own_name(row.required("fragment")?)?, row.required("series")?);
    let value = value(row.required_number("value")?, row.unit_after("value")?);
    let time = row.time();
    row.refuse_shifted_unit("value")?;
    let fragment_value = Object::default().value(series, value);
    Ok(Task::Create(Collection::Measurements, data(row, fragment, time).value(fragment, fragment_value)))
}

pub(super) fn measurements(row: &mut Parameters<'_>) -> Result<Task, String> {
    let (kind, time) = (row.required("type")?, row.time());
    let mut fragments: Vec<(&str, Object)> = Vec::new();
    while !row.is_at_end() {
        let [fragment, series, text] = std::array::from_fn(|_| row.text().unwrap_or_default());
        if fragment.is_empty() || series.is_empty() {
            return Err("each value needs a fragment and a series".to_owned());
        }
        let fragment = own_name(fragment)?;
        let number = number(text).ok_or_else(|| not_a_number(series, text))?;
        let value = value(number, row.unit_after(series)?);
        let known = fragments.iter().position(|(name, _)| *name == fragment);
        let at = known.unwrap_or_else(|| {
            fragments.push((fragment, Object::default()));
            fragments.len() - 1
        });
        fragments[at].1 = std::mem::take(&mut fragments[at].1).value(series, value);
        // The search above is quadratic, so stop as soon as the measurement is too large.
        if fragments.len() > JsonLimits::default().fields {
            return Err(format!("a measurement can have at most {} fragments", JsonLimits::default().fields));
        }
    }
    if fragments.is_empty() {
        return Err("the parameter 'fragment' is missing".to_owned());
    }
    let measurement = fragments.iter().fold(data(row, kind, time), |object, (name, series)| object.value(name, series));
    Ok(Task::Create(Collection::Measurements, measurement))
}

pub(super) fn signal_strength(row: &mut Parameters<'_>) -> Result<Task, String> {
    const NAME: &str = "c8y_SignalStrength";
    let mut series = Object::default();
    for (name, unit) in [("rssi", "dBm"), ("ber", "%")] {
        if let Some(number) = row.number(name)? {
            series = series.value(name, value(number, Some(unit)));
        }
    }
    if series.is_empty() {
        return Err("one of the parameters 'rssi' and 'ber' is needed".to_owned());
    }
    let time = row.time_after("ber")?;
    Ok(Task::Create(Collection::Measurements, data(row, NAME, time).value(NAME, series)))
}

/// A measurement with one series, whose fragment and series names are fixed by the template.
pub(super) fn sensor(
    row: &mut Parameters<'_>,
    parameter: &str,
    name: &str,
    series: &str,
    unit: &str,
) -> Result<Task, String> {
    let series = Object::default().value(series, value(row.required_number(parameter)?, Some(unit)));
    let time = row.time_after(parameter)?;
    Ok(Task::Create(Collection::Measurements, data(row, name, time).value(name, series)))
}

pub(super) fn alarm(row: &mut Parameters<'_>, severity: &str) -> Result<Task, String> {
    let kind = row.required("type")?;
    let text = row.text().map_or_else(|| format!("Alarm of type {kind} raised"), str::to_owned);
    let time = row.time();
    let alarm = data(row, kind, time).text("text", &text).text("severity", severity).text("status", "ACTIVE");
    Ok(Task::Send(vec![Call::post("/alarm/alarms", &alarm)]))
}

/// Updates the open alarm of a type, preferring an active one.
pub(super) fn change_alarm(row: &Parameters<'_>, kind: &str, change: Object) -> Task {
    let missing = format!("the device has no open alarm of type {}", quoted_excerpt(kind));
    let list = |status| {
        let parameters = [("source", &*row.device.id), ("exactType", kind), ("status", status), ("pageSize", "1")];
        Call::get("/alarm/alarms", &parameters)
    };
    Task::ask(vec![list("ACTIVE"), list("ACKNOWLEDGED")], move |answers| {
        let id = answers.iter().find_map(|answer| answer["alarms"][0]["id"].as_str()).ok_or(missing)?;
        Ok(Task::Send(vec![Call::put(format!("/alarm/alarms/{id}"), &change)]))
    })
}

/// Builds an event whose time is the next field of the row.
pub(super) fn event(row: &mut Parameters<'_>, kind: &str, text: &str) -> Object {
    let time = row.time();
    data(row, kind, time).text("text", text)
}

/// `c8y_Position`
pub(super) fn position(row: &mut Parameters<'_>) -> Result<Object, String> {
    if let Some(split) = SplitNumber::in_position(row.unread()) {
        return Err(split.error("lat"));
    }
    let mut position = Object::default();
    for name in ["lat", "lng", "alt", "accuracy"] {
        if let Some(number) = row.number(name)? {
            position = position.value(name, number);
        }
    }
    Ok(position)
}

/// A location event. With `update_device`, the position is also stored in the device, unless it has reported a later
/// one.
pub(super) fn location(row: &mut Parameters<'_>, is_shown: bool) -> Result<Task, String> {
    const KIND: &str = "c8y_LocationUpdate";
    let position = Object::default().value("c8y_Position", position(row)?);
    let time = row.time();
    let event = data(row, KIND, time).text("text", "Location updated").with(&position);
    if !is_shown {
        return Ok(Task::Create(Collection::Events, event));
    }
    let (event, update) = (Call::post(Collection::Events.path(), &event), Call::put(row.device.path(), &position));
    Ok(with_later_events(row, KIND, time, 1, |later| {
        Task::Send(if later.is_empty() { vec![event, update] } else { vec![event] })
    }))
}

/// Returns the time range, in milliseconds, of reports that supersede one at `time`. `None` if the row has no time of
/// its own.
pub(super) fn later_than(row: &Parameters<'_>, time: &str) -> Option<Range<i64>> {
    if time == row.now {
        return None;
    }
    let ms = |text| timestamps::parse_partial(text).ok().map(|(ms, _)| ms);
    Some(ms(time)? + 1..ms(row.now)? + MAX_CLOCK_LEAD_MS).filter(|range| !range.is_empty())
}

/// Calls `then` with up to `count` events of this type that supersede a row at `time`. Devices buffer what they cannot
/// send at once, so rows can arrive late. The list is empty for a user who may not read events.
pub(super) fn with_later_events(
    row: &Parameters<'_>,
    kind: &str,
    time: &str,
    count: usize,
    then: impl FnOnce(Vec<Value>) -> Task + Send + 'static,
) -> Task {
    let Some(later) = later_than(row, time) else { return then(Vec::new()) };
    let (from, to, count) = (timestamps::format_ms(later.start), timestamps::format_ms(later.end), count.to_string());
    let parameters =
        [("source", &*row.device.id), ("type", kind), ("dateFrom", &from), ("dateTo", &to), ("pageSize", &count)];
    Task::ask_one(Call::get(Collection::Events.path(), &parameters).optional(), |answer| {
        Ok(then(answer["events"].as_array().cloned().unwrap_or_default()))
    })
}

/// Removes fragments from the newest event of a type.
pub(super) fn change_event(row: &mut Parameters<'_>) -> Result<Task, String> {
    let (kind, removed) = (row.required("type")?, row.removed()?);
    let missing = format!("the device has no event of type {}", quoted_excerpt(kind));
    let list = Call::get("/event/events", &[("source", &row.device.id), ("type", kind), ("pageSize", "1")]);
    Ok(Task::ask_one(list, move |answer| {
        let id = answer["events"][0]["id"].as_str().ok_or(missing)?;
        Ok(Task::Send(vec![Call::put(format!("/event/events/{id}"), &removed)]))
    }))
}
