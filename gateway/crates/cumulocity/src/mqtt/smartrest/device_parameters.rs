//! Template 408: an event that reports device settings, which are also stored in the managed object.

use std::collections::BTreeMap;
use std::fmt;

use serde_json::Value;
use tidegate_base::json;
use tidegate_base::json::compare_numbers;

use super::decimal_comma::not_a_number;
use super::excerpt::quoted_excerpt;
use super::json_builder::{JsonBuilder, to_json_number};
use super::parameters::RowParameters;
use super::task::{ApiCall, IngestCollection, RowTask};
use super::telemetry_templates::{base_object, with_later_events};

const EVENT_TYPE: &str = "c8y_ParameterUpdate";
/// How many later events are searched for a newer value of a setting.
const MAX_LATER_EVENTS: usize = 100;

struct Setting {
    path: Vec<String>,
    /// As JSON text.
    value: String,
}

/// With change detection enabled, settings that equal the stored ones are ignored.
pub(super) fn update(row: &mut RowParameters<'_>) -> Result<RowTask, String> {
    let text = row.next_text().map(str::to_owned);
    let time = row.next_time();
    let only_changes = row.next_text() == Some("true");
    let mut settings = Vec::new();
    while !row.is_at_end() {
        settings.push(parse_setting(row)?);
    }
    let Some(first) = settings.first() else { return Err("the parameter 'path' is missing".to_owned()) };
    let text = text.unwrap_or_else(|| format!("Parameter '{}' was updated", first.path[0]));
    let event = base_object(row, EVENT_TYPE, time).text("text", &text);
    let path = row.device.path();
    let store_settings = move |device: String, later_events: &[Value]| {
        if only_changes {
            let mut current = LazyJson::Text(device.clone());
            settings.retain(|setting| !current.entry(&setting.path).equals(&setting.value));
        }
        if settings.is_empty() {
            return RowTask::Done;
        }
        let mut reported = LazyJson::default();
        let mut stored = LazyJson::default();
        let mut device = LazyJson::Text(device);
        for Setting { path, value } in settings {
            if !later_events.iter().any(|event| path.iter().try_fold(event, |value, name| value.get(name)).is_some()) {
                // A PUT replaces whole fragments, so the rest of this one has to be sent along.
                stored.fields().entry(path[0].clone()).or_insert_with(|| std::mem::take(device.entry(&path[..1])));
                *stored.entry(&path) = LazyJson::Text(value.clone());
            }
            *reported.entry(&path) = LazyJson::Text(value);
        }
        let [reported, stored] = [reported, stored].map(|mut tree| to_object(tree.fields()));
        let mut calls = vec![ApiCall::post(IngestCollection::Events.path(), &event.merge(&reported))];
        calls.extend((!stored.is_empty()).then(|| ApiCall::put(path, &stored)));
        RowTask::Send(calls)
    };
    let read_device = ApiCall::get(&row.device.path(), &[]);
    Ok(with_later_events(row, EVENT_TYPE, time, MAX_LATER_EVENTS, |later_events| {
        RowTask::Read(read_device, Box::new(move |device| store_settings(device, &later_events)))
    }))
}

/// Reads `path,type,value`.
fn parse_setting(row: &mut RowParameters<'_>) -> Result<Setting, String> {
    let [path, kind, text] = std::array::from_fn(|_| row.next_text().unwrap_or_default());
    let names = split_path(path)?;
    let type_mismatch =
        || format!("{path}: {} is not a valid value of type {}", quoted_excerpt(text), quoted_excerpt(kind));
    let value = match (kind.to_ascii_uppercase().as_str(), text) {
        (_, "") => "null".to_owned(),
        ("BOOLEAN", _) => text.parse::<bool>().map_err(|_| type_mismatch())?.to_string(),
        ("NUMBER" | "INTEGER" | "UNSIGNED", _) => {
            row.refuse_decimal_comma(path)?;
            to_json_number(text)
                .ok_or_else(|| if text.contains(',') { not_a_number(path, text) } else { type_mismatch() })?
        }
        _ => Value::from(text).to_string(),
    };
    Ok(Setting { path: names, value })
}

/// Splits a path at its dots.
fn split_path(path: &str) -> Result<Vec<String>, String> {
    const MAX_SEGMENTS: usize = 10;
    let names: Vec<String> = path.split('.').map(str::to_owned).collect();
    if names.len() > MAX_SEGMENTS || names.iter().any(String::is_empty) {
        return Err(format!("path: {} must be at most {MAX_SEGMENTS} names separated by dots", quoted_excerpt(path)));
    }
    Ok(names)
}

/// JSON that is only parsed along the paths that are used, so that all numbers keep their digits.
enum LazyJson {
    /// Empty for a missing value.
    Text(String),
    Object(BTreeMap<String, LazyJson>),
}

impl Default for LazyJson {
    fn default() -> Self {
        Self::Text(String::new())
    }
}

impl LazyJson {
    /// The fields of an object. Any other value is replaced by an empty object.
    fn fields(&mut self) -> &mut BTreeMap<String, Self> {
        if let Self::Text(text) = self {
            let mut fields = BTreeMap::new();
            let _is_object = json::for_each_field(text, |name, raw| {
                fields.insert(name.into_owned(), Self::Text(raw.to_owned()));
                Ok(())
            });
            *self = Self::Object(fields);
        }
        let Self::Object(fields) = self else { unreachable!("it was just converted to an object") };
        fields
    }

    /// The value at a path, which is created if necessary.
    fn entry(&mut self, path: &[String]) -> &mut Self {
        path.iter().fold(self, |tree, name| tree.fields().entry(name.clone()).or_default())
    }

    /// Whether this is the same scalar as the JSON text `other`, regardless of notation.
    fn equals(&self, other: &str) -> bool {
        let Self::Text(this_text) = self else { return false };
        let is_number = |text: &str| text.starts_with(|first: char| first == '-' || first.is_ascii_digit());
        if is_number(this_text) && is_number(other) {
            return compare_numbers(this_text, other).is_eq();
        }
        this_text == other
            || json::string(this_text, "").is_ok_and(|this_text| json::string(other, "") == Ok(this_text))
    }
}

impl fmt::Display for LazyJson {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) => f.write_str(text),
            Self::Object(fields) => to_object(fields).fmt(f),
        }
    }
}

fn to_object(fields: &BTreeMap<String, LazyJson>) -> JsonBuilder {
    fields.iter().fold(JsonBuilder::default(), |object, (name, value)| object.value(name, value))
}
