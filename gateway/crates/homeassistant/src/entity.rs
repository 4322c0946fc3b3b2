//! Turns one value of a device into an entity of Home Assistant.
//!
//! Home Assistant refuses a whole announcement if a unit does not fit its device class, so a class is only given for
//! the units that it is known to accept.

use serde_json::{Value, json};
use tidegate_base::reading::{Quality, ValueClass};
use tidegate_base::units;
use tidegate_core::current_values::{CurrentValue, ValueData};
use tidegate_core::devices::descriptions::ValueDescription;
use tidegate_core::devices::status::DeviceStatus;
use tidegate_plugin::{DeviceValue, Settable, SettableKind};

use crate::topics::{ONLINE, Publication, Topics};

const ON: &str = "ON";
const OFF: &str = "OFF";
/// Home Assistant limits a number without a range to 0 to 100, and refuses smaller steps.
const NO_LIMIT: f64 = 1e12;
const MIN_STEP: f64 = 0.001;

const DEVICE_CLASSES: [(&str, &[&str]); 15] = [
    ("energy", &["mWh", "Wh", "kWh", "MWh", "GWh", "J", "kJ", "MJ", "GJ"]),
    ("power", &["mW", "W", "kW", "MW", "GW"]),
    ("apparent_power", &["VA"]),
    ("reactive_power", &["var", "kvar"]),
    ("voltage", &["mV", "V", "kV"]),
    ("current", &["mA", "A"]),
    ("frequency", &["Hz", "kHz", "MHz", "GHz"]),
    ("temperature", &["°C", "°F"]),
    ("pressure", &["Pa", "hPa", "kPa", "mbar", "bar", "psi"]),
    ("volume", &["L", "m³", "ft³"]),
    ("volume_flow_rate", &["L/min", "m³/h"]),
    ("illuminance", &["lx"]),
    ("irradiance", &["W/m²"]),
    ("signal_strength", &["dBm"]),
    ("duration", &["ms", "s", "min", "h", "d"]),
];

/// A value that has a reading, can be set, or both.
pub(crate) struct Entity<'a> {
    pub(crate) device: &'a DeviceStatus,
    pub(crate) name: &'a str,
    pub(crate) current: Option<&'a CurrentValue>,
    /// Only if Home Assistant may set it.
    pub(crate) settable: Option<&'a Settable>,
}

impl Entity<'_> {
    /// The state comes first, so that the entity is never available with an older one.
    pub(crate) fn publications(&self, topics: &Topics) -> impl Iterator<Item = Publication> {
        let (address, name) = (&self.device.address, self.name);
        let state =
            self.state().map(|payload| Publication { topic: topics.state(address, name), payload, is_state: true });
        let is_available = self.current.is_none_or(|current| current.quality == Quality::Good);
        let availability = Publication::availability(topics.availability(address, name), is_available);
        let (component, options) = self.component();
        let announcement = self.announcement(topics, options).to_string();
        let announcement = Publication::new(topics.announcement(component, address, name), announcement);
        state.into_iter().chain([availability, announcement])
    }

    fn state(&self) -> Option<String> {
        let data = &self.current?.data;
        let value = data.to_device_value()?;
        let is_on_off = match self.settable.map(|settable| &settable.kind) {
            Some(SettableKind::Button) => return None,
            Some(kind) => *kind == SettableKind::OnOff,
            None => matches!(value, DeviceValue::OnOff(_)),
        };
        Some(match (value.as_on_off().filter(|_| is_on_off), data) {
            (Some(is_on), _) => if is_on { ON } else { OFF }.to_owned(),
            (None, ValueData::Number(number)) => number.to_string(),
            (None, ValueData::Discrete(_)) => value.to_string(),
        })
    }

    fn description(&self) -> Option<&ValueDescription> {
        self.device.description.values.get(self.name)
    }

    /// The reading's own unit comes first, because the state is in that unit.
    fn unit<'a>(&'a self, declared: Option<&'a str>) -> Option<&'a str> {
        let reported = self.current.map(|current| current.unit.as_str()).filter(|unit| !unit.is_empty());
        let unit = reported.or_else(|| self.description()?.unit.as_deref()).or(declared)?;
        Some(match units::normalize(unit) {
            "m3" => "m³",
            "m3/h" => "m³/h",
            "l" => "L",
            "l/min" => "L/min",
            "C" | "℃" | "Cel" => "°C",
            unit => unit,
        })
    }

    /// The kind of entity, with the options that only this kind has.
    fn component(&self) -> (&'static str, Value) {
        let Some(settable) = self.settable else {
            return match self.current.and_then(|current| current.data.to_device_value()) {
                Some(DeviceValue::OnOff(_)) => ("binary_sensor", json!({})),
                Some(DeviceValue::Number(_)) => ("sensor", self.numeric_sensor()),
                Some(DeviceValue::Text(_)) | None => ("sensor", json!({})),
            };
        };
        match &settable.kind {
            SettableKind::OnOff => ("switch", json!({"optimistic": settable.is_optimistic})),
            SettableKind::Button => ("button", json!({"payload_press": ON, "state_topic": null})),
            SettableKind::Choice { choices } => ("select", json!({"options": choices})),
            SettableKind::Text => ("text", json!({})),
            SettableKind::Number { min, max, step, unit } => {
                let has_slider = min.is_some() && max.is_some() && step.is_some();
                let options = json!({
                    "min": min.unwrap_or(-NO_LIMIT),
                    "max": max.unwrap_or(NO_LIMIT),
                    "step": step.unwrap_or_default().max(MIN_STEP),
                    "mode": if has_slider { "auto" } else { "box" },
                    "unit_of_measurement": self.unit(unit.as_deref()),
                });
                ("number", options)
            }
        }
    }

    fn numeric_sensor(&self) -> Value {
        let description = self.description();
        let unit = self.unit(None);
        let label = description.and_then(|it| it.label.as_deref()).unwrap_or_default();
        let (device_class, state_class) =
            classes(unit, description.and_then(|it| it.class), &self.device.address, &format!("{} {label}", self.name));
        json!({
            "unit_of_measurement": unit,
            "device_class": device_class,
            "state_class": state_class,
            "suggested_display_precision": description.and_then(|it| it.decimals),
        })
    }

    fn announcement(&self, topics: &Topics, options: Value) -> Value {
        let DeviceStatus { address, name: device_name, description: about, .. } = self.device;
        let description = self.description();
        // A reading follows its quality alone, so it outlasts a short outage or a sleep. A control needs its device.
        let device_online = self.settable.map(|_| topics.state(address, ONLINE));
        let availability = [Some(topics.status()), device_online, Some(topics.availability(address, self.name))];
        let availability: Vec<_> = availability.into_iter().flatten().map(|topic| json!({"topic": topic})).collect();
        let device = json!({
            "identifiers": [topics.unique_id(address, "")],
            "name": device_name.as_ref().unwrap_or(address),
            "manufacturer": about.manufacturer,
            "model": about.model,
            "suggested_area": about.area,
        });
        let mut announcement = json!({
            "name": description.and_then(|it| it.label.as_deref()).unwrap_or(self.name),
            "unique_id": topics.unique_id(address, self.name),
            "state_topic": topics.state(address, self.name),
            "command_topic": self.settable.map(|_| topics.command(address, self.name)),
            "availability": availability,
            "availability_mode": "all",
            "entity_category": description.is_some_and(|it| it.is_diagnostic).then_some("diagnostic"),
            "device": without_nulls(device),
            "origin": {"name": "Tidegate"},
        });
        if let (Value::Object(announcement), Value::Object(options)) = (&mut announcement, options) {
            announcement.extend(options);
        }
        without_nulls(announcement)
    }
}

fn without_nulls(mut object: Value) -> Value {
    if let Value::Object(fields) = &mut object {
        fields.retain(|_, value| !value.is_null());
    }
    object
}

/// The device class and the state class of a number. Where the unit leaves the class open, the names decide.
///
/// The energy dashboard takes a `total_increasing` sensor of the class `energy`, `gas` or `water`. Few sources declare
/// a class, so an energy or a volume without one counts as a counter.
fn classes(
    unit: Option<&str>,
    class: Option<ValueClass>,
    device: &str,
    value: &str,
) -> (Option<&'static str>, Option<&'static str>) {
    let has = |name: &str, word: &str| name.to_lowercase().contains(word);
    let quantity = DEVICE_CLASSES.iter().find(|(_, units)| unit.is_some_and(|unit| units.contains(&unit)));
    let quantity = quantity.map(|(class, _)| *class);
    let is_amount = matches!(quantity, Some("energy" | "volume"));
    match class.unwrap_or(if is_amount { ValueClass::Counter } else { ValueClass::Gauge }) {
        ValueClass::State => (None, None),
        ValueClass::Counter => {
            let device_class = match quantity {
                Some("volume") if has(value, "gas") || has(device, "gas") => Some("gas"),
                Some("volume") => Some("water"),
                Some("energy" | "duration") => quantity,
                _ => None,
            };
            (device_class, Some("total_increasing"))
        }
        ValueClass::Gauge => {
            let device_class = match quantity {
                Some("energy") => Some("energy_storage"),
                Some("volume") => Some("volume_storage"),
                None if unit == Some("%") => ["humidity", "battery"].into_iter().find(|word| has(value, word)),
                quantity => quantity,
            };
            (device_class, Some("measurement"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_qualify_for_the_energy_dashboard_and_levels_do_not() {
        let (total, level) = (Some("total_increasing"), Some("measurement"));
        for (unit, class, name, expected) in [
            (Some("kWh"), None, "import", (Some("energy"), total)),
            (Some("kWh"), Some(ValueClass::Gauge), "charge", (Some("energy_storage"), level)),
            (Some("m³"), Some(ValueClass::Counter), "Gas", (Some("gas"), total)),
            (Some("L"), None, "garden", (Some("water"), total)),
            (Some("W"), None, "power", (Some("power"), level)),
            (Some("W"), Some(ValueClass::Counter), "peak", (None, total)),
            (Some("%"), None, "Humidity", (Some("humidity"), level)),
            (Some("rpm"), None, "battery_fan", (None, level)),
            (None, Some(ValueClass::State), "error", (None, None)),
        ] {
            assert_eq!(classes(unit, class, "meter", name), expected, "{name}");
        }
    }
}
