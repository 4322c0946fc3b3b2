//! Dialogues with the devices of each format, through a stand-in for the gateway's catalog.
#![allow(clippy::unwrap_used, reason = "tests")]

mod availability;
mod homeassistant;
mod kinds;
mod shelly;
mod tasmota;
mod templates;

use std::collections::BTreeMap;
use std::fmt::Display;

use discovery::wit::{
    AnnouncedEntity, AnnouncedValue, Announcement, Binding, DeviceValue, DiscreteValue, EntityAvailability,
    EntityDetails, TimerRequest, ValueClass, ValueFacts, ValueTraits,
};
use discovery::{DeviceValues, Discovery};
use readings::measurement::selector;
use serde_json::{Value, json};

const ON: Option<DeviceValue> = Some(DeviceValue::OnOff(true));
const OFF: Option<DeviceValue> = Some(DeviceValue::OnOff(false));
const FIFTY: Option<DeviceValue> = Some(DeviceValue::Number(50.0));
const TEN_MINUTES: Option<TimerRequest> = Some(TimerRequest::Start(600_000));
const CANCEL: Option<TimerRequest> = Some(TimerRequest::Cancel);

struct Site {
    plugin: Discovery,
    announcements: BTreeMap<String, Announcement>,
    descriptions: BTreeMap<String, AnnouncedValue>,
    facts: BTreeMap<String, ValueFacts>,
    details: BTreeMap<String, EntityDetails>,
    /// By the key of the announcement.
    availability: BTreeMap<String, Vec<EntityAvailability>>,
}

impl Site {
    fn new(format: &str) -> Self {
        let plugin = Discovery::parse(&json!({"format": format}).to_string()).unwrap();
        Self {
            plugin,
            announcements: BTreeMap::new(),
            descriptions: BTreeMap::new(),
            facts: BTreeMap::new(),
            details: BTreeMap::new(),
            availability: BTreeMap::new(),
        }
    }

    /// Returns the values by `DEVICE/NAME`, the `notice`, and the reasons for what is `unusable NAME`. An unavailable
    /// value is `null`. What an availability topic says is `available DEVICE`.
    fn publish(&mut self, topic: &str, payload: impl Display) -> Value {
        let bindings = self.bindings(topic);
        let outcome = self.plugin.decode(topic, payload.to_string().as_bytes(), &bindings);
        let mut result = json!({});
        for (index, is_available) in &outcome.availability_reports {
            result[format!("available {}", bindings[*index as usize].device)] = json!(is_available);
        }
        let facts = outcome.devices.values().flat_map(|values| &values.facts).chain(&outcome.facts);
        self.facts.extend(facts.map(|facts| (facts.name.clone(), facts.clone())));
        for announcement in outcome.announcements {
            let names = announcement.entities.iter().map(|entity| entity.value.name.clone());
            self.details.extend(names.zip(outcome.details.entities.clone()));
            for unusable in &announcement.unusable {
                result[format!("unusable {}", unusable.name)] = json!(unusable.reason);
            }
            self.availability.insert(announcement.key.clone(), outcome.availability.clone());
            self.announcements.insert(announcement.key.clone(), announcement);
        }
        for (_, text) in outcome.notices {
            result["notice"] = json!(text);
        }
        for (device, values) in outcome.devices {
            add_values(&device, &values, &mut result);
            self.descriptions.extend(values.descriptions.into_iter().map(|value| (value.name.clone(), value)));
        }
        result
    }

    fn bindings(&self, topic: &str) -> Vec<Binding> {
        let mut bindings = Vec::new();
        for announcement in self.announcements.values() {
            let Some(device) = &announcement.device else { continue };
            let of_entities = announcement.entities.iter().map(|entity| (&*entity.value.name, &entity.reads));
            let availability = self.availability[&announcement.key].iter().map(|entity| ("", &entity.reads));
            for (name, reads) in of_entities.chain([("", &announcement.reads)]).chain(availability) {
                for read in reads.iter().filter(|read| read.topic == topic) {
                    let device = device.external_id.clone();
                    bindings.push(Binding { device, name: name.to_owned(), data: read.data.clone() });
                }
            }
        }
        bindings
    }

    fn entity(&self, name: &str) -> Option<&AnnouncedEntity> {
        self.announcements.values().flat_map(|known| &known.entities).find(|entity| entity.value.name == name)
    }

    /// Returns the label, and whether the value is diagnostic.
    fn description(&self, name: &str) -> (&str, bool) {
        let value = self.descriptions.get(name).unwrap_or_else(|| &self.entity(name).unwrap().value);
        (value.label.as_deref().unwrap(), value.is_diagnostic)
    }

    fn class(&self, name: &str) -> Option<ValueClass> {
        self.facts.get(name)?.class
    }

    fn traits(&self, name: &str) -> Option<ValueTraits> {
        self.announcements.values().flat_map(discovery::traits).find(|traits| traits.name == name)
    }

    fn set(&self, name: &str, value: &Option<DeviceValue>) -> String {
        self.set_with_timer(name, value, None)
    }

    /// Returns `TOPIC PAYLOAD`, or the error.
    fn set_with_timer(&self, name: &str, value: &Option<DeviceValue>, timer: Option<TimerRequest>) -> String {
        let command = self.entity(name).unwrap().command.as_ref().unwrap();
        match discovery::encode(&command.data, 7, value.as_ref(), timer) {
            Ok((topic, payload)) => {
                let is_for_timer = self.traits(name).is_some_and(|traits| traits.timer_topics.contains(&topic));
                assert!(topic == command.topic || is_for_timer, "{topic} is not announced");
                format!("{topic} {payload}")
            }
            Err(reason) => reason,
        }
    }

    fn requests(&self, key: &str) -> Vec<String> {
        self.announcements[key]
            .requests
            .iter()
            .map(|request| format!("{} {}", request.topic, request.payload))
            .collect()
    }
}

/// Also checks that each on/off value, but for the availability, comes with its number.
fn add_values(device: &str, values: &DeviceValues, result: &mut Value) {
    add_numbers(device, values, result);
    for name in &values.unavailable {
        result[format!("{device}/{name}")] = Value::Null;
    }
    for named in &values.discrete {
        let shown = &mut result[format!("{device}/{}", named.name)];
        *shown = match &named.value {
            DiscreteValue::OnOff(is_on) => {
                assert_eq!(shown.as_u64(), (named.name != "online").then_some(u64::from(*is_on)), "{}", named.name);
                json!(is_on)
            }
            DiscreteValue::Text(text) => json!(text),
        };
    }
}

/// A number with a unit becomes a pair.
fn add_numbers(device: &str, values: &DeviceValues, result: &mut Value) {
    let Some(measurement) = values.measurement(device.to_owned()) else { return };
    for (fragment, series) in serde_json::from_str::<BTreeMap<String, Value>>(&measurement.body.to_json()).unwrap() {
        for (name, number) in series.as_object().into_iter().flatten() {
            let shown = number.get("unit").map_or(number["value"].clone(), |unit| json!([number["value"], unit]));
            result[format!("{device}/{}", selector(&fragment, name))] = shown;
        }
    }
}

#[track_caller]
fn assert_mentions(result: &Value, part: &str) {
    assert!(result.to_string().contains(part), "{result} lacks {part}");
}

#[test]
fn settings_choose_the_format_and_the_prefix() {
    let plugin = Discovery::parse(r#"{"format":"homeassistant","prefix":"site/ha/"}"#).unwrap();
    assert_eq!(plugin.filters(), ["site/ha/+/+/config", "site/ha/+/+/+/config"]);
    assert_eq!(plugin.decode("site/ha/sensor/t/config", br#"{"stat_t":"t"}"#, &[]).announcements[0].entities.len(), 1);
    assert!(Discovery::parse("{}").unwrap_err().contains("homeassistant, tasmota or shelly"));
    assert!(Discovery::parse(r#"{"format":"tasmota","prefix":"+"}"#).unwrap_err().contains("without wildcards"));
    assert!(Discovery::parse(r#"{"format":"shelly","prefix":"a"}"#).unwrap_err().contains("remove it"));
}
