//! Decides which unit a reading has, and in which unit it is shown.
//!
//! Stored readings keep the unit that they were sent with, their *declared* unit. Every reader asks
//! [`ValueSettings::unit_of`] what that means, so a correction in the settings also applies to the history. Choosing
//! another unit to show converts numbers, and never relabels them.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use tidegate_base::json::for_each_field;
use tidegate_base::message::Tenant;
use tidegate_base::reading::for_each_value;
use tidegate_base::units::{Conversion, normalize};
use tidegate_engine::output::formats::influx::units::{UnitDirectory, UnitSettings};

use super::index::SettingsIndex;
use super::spec::{DeviceSettings, ValueSettings};

static NO_SETTINGS: LazyLock<ValueSettings> = LazyLock::new(ValueSettings::default);

impl ValueSettings {
    /// The unit that a reading's number is in. It is empty if that is unknown.
    pub fn unit_of<'a>(&'a self, declared: &'a str) -> &'a str {
        let is_ignored = self.ignored_unit.as_deref().is_some_and(|ignored| normalize(ignored) == normalize(declared));
        if declared.is_empty() || is_ignored {
            return self.assumed_unit.as_deref().or(self.unit.as_deref()).unwrap_or_default();
        }
        declared
    }

    /// The unit in which a reading is shown. A reading that cannot be converted keeps its own.
    pub fn shown_unit<'a>(&'a self, declared: &'a str) -> &'a str {
        let actual = self.unit_of(declared);
        let is_possible = |unit: &&str| Conversion::between(actual, unit) != Conversion::Impossible;
        self.unit.as_deref().filter(is_possible).unwrap_or(actual)
    }

    /// The number and the unit with which a reading is shown.
    pub fn to_shown<'a>(&'a self, number: f64, declared: &'a str) -> (f64, &'a str) {
        let shown = self.shown_unit(declared);
        (Conversion::between(self.unit_of(declared), shown).apply(number), shown)
    }

    fn has_units(&self) -> bool {
        self.unit.is_some() || self.assumed_unit.is_some() || self.ignored_unit.is_some()
    }
}

impl DeviceSettings {
    /// The settings of a value, which are the defaults if it has none.
    pub fn value(&self, name: &str) -> &ValueSettings {
        self.values.get(name).unwrap_or(&NO_SETTINGS)
    }

    /// Returns `None` if there is nothing to write.
    fn label_numbers(&self, measurement: &[u8]) -> Option<String> {
        if !self.values.values().any(ValueSettings::has_units) {
            return None;
        }
        let measurement = str::from_utf8(measurement).ok()?;
        let offset_of = |part: &str| part.as_ptr().addr() - measurement.as_ptr().addr();
        let mut labelled = String::new();
        let mut copied = 0;
        for_each_value(measurement, |number| {
            let unit = self.value(&number.name.displayed()).unit_of(&number.unit);
            if unit == number.unit {
                return Ok(());
            }
            let mut declared = None;
            for_each_field(number.raw, |name, raw| {
                if name == "unit" {
                    declared = Some(offset_of(raw)..offset_of(raw) + raw.len());
                }
                Ok(())
            })?;
            let closing_brace = offset_of(number.raw) + number.raw.len() - 1;
            let field_name = if declared.is_some() { "" } else { r#","unit":"# };
            let replaced = declared.unwrap_or(closing_brace..closing_brace);
            labelled.extend([&measurement[copied..replaced.start], field_name, &serde_json::json!(unit).to_string()]);
            copied = replaced.end;
            Ok(())
        })
        .ok()?;
        (copied > 0).then(|| labelled + &measurement[copied..])
    }
}

impl SettingsIndex {
    /// Writes the unit that each number of a measurement is in, where it declares none or an ignored one. So plugins,
    /// outputs and consumers get the unit with the number. No number changes, so no receiver's series changes its scale.
    pub(crate) fn label_numbers(&self, tenant: &Tenant, device: u64, measurement: Bytes) -> Bytes {
        let labelled = self.of_device(tenant, device).and_then(|settings| settings.label_numbers(&measurement));
        labelled.map_or(measurement, Bytes::from)
    }

    /// A copy of the settings of a device's value, which are the defaults if it has none.
    pub fn of_value(&self, tenant: &Tenant, device: u64, name: &str) -> ValueSettings {
        self.of_device(tenant, device).map(|settings| settings.value(name).clone()).unwrap_or_default()
    }
}

impl UnitDirectory for SettingsIndex {
    fn of_source(&self, tenant: &Tenant, source: &str) -> Option<Arc<dyn UnitSettings>> {
        Some(self.of_device(tenant, source.parse().ok()?)?)
    }
}

impl UnitSettings for DeviceSettings {
    fn unit_of<'a>(&'a self, name: &str, declared: &'a str) -> &'a str {
        self.value(name).unit_of(declared)
    }

    fn shown_unit<'a>(&'a self, name: &str, declared: &'a str) -> &'a str {
        self.value(name).shown_unit(declared)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use serde_json::json;

    use super::*;

    #[test]
    fn a_reading_is_converted_and_never_relabelled() {
        for (settings, declared, expected) in [
            (json!({}), "°C", (22.0, "°C")),
            (json!({"unit": "°C"}), "", (22.0, "°C")),
            (json!({"unit": "°F"}), "°C", (71.6, "°F")),
            (json!({"unit": "°F", "assumedUnit": "°C"}), "", (71.6, "°F")),
            (json!({"unit": "°F", "assumedUnit": "°C"}), "°F", (22.0, "°F")),
            (json!({"assumedUnit": "°C"}), "", (22.0, "°C")),
            (json!({"unit": "bar"}), "psi", (22.0, "psi")),
            (json!({"unit": "°C", "ignoredUnit": "°F"}), "degF", (22.0, "°C")),
            (json!({"ignoredUnit": "°F"}), "°F", (22.0, "")),
        ] {
            let parsed = DeviceSettings::parse(&json!({"values": {"t": settings}}).to_string()).unwrap();
            assert_eq!(parsed.value("t").to_shown(22.0, declared), expected, "{settings} {declared}");
        }
    }

    #[test]
    fn only_missing_and_ignored_units_are_written_and_digits_are_kept() {
        let values = json!({"m.gas": {"unit": "m³"}, "m.e": {"unit": "kWh"}, "t": {"unit": "°C", "ignoredUnit": "F"}});
        let settings = DeviceSettings::parse(&json!({"values": values}).to_string()).unwrap();
        let label = |body: &str| settings.label_numbers(body.as_bytes());
        assert_eq!(
            label(r#"{"m":{"gas": {"value":1.50 } ,"e":{"value":2,"unit":"Wh"}},"t":{"t":{"unit":"F","value":3}}}"#)
                .unwrap(),
            r#"{"m":{"gas": {"value":1.50 ,"unit":"m³"} ,"e":{"value":2,"unit":"Wh"}},"t":{"t":{"unit":"°C","value":3}}}"#
        );
        assert_eq!(label(r#"{"m":{"e":{"value":2,"unit":"Wh"},"other":{"value":1}}}"#), None);
    }
}
