//! Templates 2xx to 4xx: measurements, alarms and events.

use serde_json::{Map, Value};

use super::object::{Object, number};
use super::parameters::{Parameters, shown};
use super::task::{Call, Collection, Task};
use crate::cumulocity::device_data::object::SET_HERE;

/// A measurement, event or alarm of the device.
fn data(row: &Parameters<'_>, kind: &str, time: &str) -> Object {
    let source = Object::default().text("id", &row.device.id);
    Object::default().value("source", source).text("type", kind).text("time", time)
}

/// A value of a series.
fn value(value: String, unit: Option<&str>) -> Object {
    let object = Object::default().value("value", value);
    match unit {
        Some(unit) => object.text("unit", unit),
        None => object,
    }
}

/// The name of a fragment, unless the REST API would drop it, and the value with it.
fn own_name(fragment: &str) -> Result<&str, String> {
    if SET_HERE.contains(&fragment) {
        return Err(format!("fragment: {} is set by the gateway; choose another name", shown(fragment)));
    }
    Ok(fragment)
}

pub(super) fn measurement(row: &mut Parameters<'_>) -> Result<Task, String> {
    let (fragment, series) = (own_name(row.required("fragment")?)?, row.required("series")?);
    let (number, unit) = (row.required_number("value")?, row.text());
    let value = value(number, row.check_unit(unit));
    let time = row.time();
    let fragment_value = Object::default().value(series, value);
    Ok(Task::Create(Collection::Measurements, data(row, fragment, time).value(fragment, fragment_value)))
}

/// A measurement with several series.
pub(super) fn measurements(row: &mut Parameters<'_>) -> Result<Task, String> {
    let (kind, time) = (row.required("type")?, row.time());
    let mut fragments: Vec<(&str, Object)> = Vec::new();
    for [fragment, series, text, unit] in row.groups() {
        if fragment.is_empty() || series.is_empty() {
            return Err("each value needs a fragment and a series".to_owned());
        }
        let fragment = own_name(fragment)?;
        let number = number(text).ok_or_else(|| format!("{series}: {} is no number", shown(text)))?;
        let value = value(number, row.check_unit(Some(unit).filter(|unit| !unit.is_empty())));
        let known = fragments.iter().position(|(name, _)| *name == fragment);
        let at = known.unwrap_or_else(|| {
            fragments.push((fragment, Object::default()));
            fragments.len() - 1
        });
        fragments[at].1 = std::mem::take(&mut fragments[at].1).value(series, value);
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
    let time = row.time();
    Ok(Task::Create(Collection::Measurements, data(row, NAME, time).value(NAME, series)))
}

/// A measurement with one series, both of a known name.
pub(super) fn sensor(
    row: &mut Parameters<'_>,
    parameter: &str,
    name: &str,
    series: &str,
    unit: &str,
) -> Result<Task, String> {
    let series = Object::default().value(series, value(row.required_number(parameter)?, Some(unit)));
    let time = row.time();
    Ok(Task::Create(Collection::Measurements, data(row, name, time).value(name, series)))
}

pub(super) fn alarm(row: &mut Parameters<'_>, severity: &str) -> Result<Task, String> {
    let kind = row.required("type")?;
    let text = row.text().map_or_else(|| format!("Alarm of type {kind} raised"), str::to_owned);
    let time = row.time();
    let alarm = data(row, kind, time).text("text", &text).text("severity", severity).text("status", "ACTIVE");
    Ok(Task::Send(vec![Call::post("/alarm/alarms", &alarm)]))
}

/// Changes the open alarm of a type, an active one first.
pub(super) fn change_alarm(row: &Parameters<'_>, kind: &str, change: Object) -> Task {
    let missing = format!("the device has no open alarm of type {}", shown(kind));
    let list = |status| {
        let parameters = [("source", &*row.device.id), ("type", kind), ("status", status), ("pageSize", "1")];
        Call::get("/alarm/alarms", &parameters)
    };
    Task::ask(vec![list("ACTIVE"), list("ACKNOWLEDGED")], move |answers| {
        let id = answers.iter().find_map(|answer| answer["alarms"][0]["id"].as_str()).ok_or(missing)?;
        Ok(Task::Send(vec![Call::put(format!("/alarm/alarms/{id}"), &change)]))
    })
}

/// An event, with the time that comes next in the row.
pub(super) fn event(row: &mut Parameters<'_>, kind: &str, text: &str) -> Object {
    let time = row.time();
    data(row, kind, time).text("text", text)
}

/// `c8y_Position`
pub(super) fn position(row: &mut Parameters<'_>) -> Result<Object, String> {
    let mut position = Object::default();
    for name in ["lat", "lng", "alt", "accuracy"] {
        if let Some(number) = row.number(name)? {
            position = position.value(name, number);
        }
    }
    Ok(position)
}

/// An event that tells where the device is; the device itself can show it, too.
pub(super) fn location(row: &mut Parameters<'_>, is_shown: bool) -> Result<Task, String> {
    let position = Object::default().value("c8y_Position", position(row)?);
    let event = event(row, "c8y_LocationUpdate", "Location updated").with(&position);
    if !is_shown {
        return Ok(Task::Create(Collection::Events, event));
    }
    Ok(Task::Send(vec![Call::post(Collection::Events.path(), &event), Call::put(row.device.path(), &position)]))
}

/// Removes fragments of the newest event of a type.
pub(super) fn change_event(row: &mut Parameters<'_>) -> Result<Task, String> {
    let (kind, removed) = (row.required("type")?, row.removed()?);
    let missing = format!("the device has no event of type {}", shown(kind));
    let list = Call::get("/event/events", &[("source", &row.device.id), ("type", kind), ("pageSize", "1")]);
    Ok(Task::ask_one(list, move |answer| {
        let id = answer["events"][0]["id"].as_str().ok_or(missing)?;
        Ok(Task::Send(vec![Call::put(format!("/event/events/{id}"), &removed)]))
    }))
}

/// An event with settings of the device, which are also stored there. With change detection, only those that are new.
pub(super) fn device_parameters(row: &mut Parameters<'_>) -> Result<Task, String> {
    const KIND: &str = "c8y_ParameterUpdate";
    let text = row.text().map(str::to_owned);
    let time = row.time();
    let only_changes = row.text() == Some("true");
    let mut settings = Vec::new();
    for [path, kind, text] in row.groups() {
        settings.push((names(path)?, setting(path, kind, text)?));
    }
    let Some((first, _)) = settings.first() else { return Err("the parameter 'path' is missing".to_owned()) };
    let text = text.unwrap_or_else(|| format!("Parameter '{}' was updated", first[0]));
    let event = data(row, KIND, time).text("text", &text);
    let path = row.device.path();
    Ok(Task::ask_one(Call::get(&path, &[]), move |device| {
        let known = |names: &[String]| names.iter().try_fold(&device, |value, name| value.get(name));
        settings.retain(|(names, value)| !only_changes || known(names) != Some(value));
        if settings.is_empty() {
            return Ok(Task::Done);
        }
        let (mut told, mut stored) = (Map::new(), Map::new());
        for (names, value) in settings {
            let name = &names[0];
            let before = device.get(name).cloned().unwrap_or_default();
            set(stored.entry(name.clone()).or_insert(before), &names[1..], value.clone());
            set(told.entry(name.clone()).or_insert(Value::Null), &names[1..], value);
        }
        let [told, stored] = [told, stored]
            .map(|members| members.iter().fold(Object::default(), |object, (name, value)| object.value(name, value)));
        Ok(Task::Send(vec![Call::post(Collection::Events.path(), &event.with(&told)), Call::put(path, &stored)]))
    }))
}

/// The names between the dots of a path.
fn names(path: &str) -> Result<Vec<String>, String> {
    const MOST: usize = 10;
    let names: Vec<String> = path.split('.').map(str::to_owned).collect();
    if names.len() > MOST || names.iter().any(String::is_empty) {
        return Err(format!("path: {} must be names with dots between them, at most {MOST}", shown(path)));
    }
    Ok(names)
}

fn setting(path: &str, kind: &str, text: &str) -> Result<Value, String> {
    let value = match (kind.to_ascii_uppercase().as_str(), text) {
        (_, "") => Some(Value::Null),
        ("BOOLEAN", _) => text.parse().ok().map(Value::Bool),
        ("NUMBER" | "INTEGER" | "UNSIGNED", _) => number(text).and_then(|number| number.parse().ok()),
        _ => Some(text.into()),
    };
    value.ok_or_else(|| format!("{path}: {} does not fit the type {}", shown(text), shown(kind)))
}

fn set(object: &mut Value, names: &[String], value: Value) {
    let Some((name, deeper)) = names.split_first() else {
        *object = value;
        return;
    };
    if !object.is_object() {
        *object = Map::new().into();
    }
    set(&mut object[name], deeper, value);
}
