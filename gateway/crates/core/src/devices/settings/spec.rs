//! The fields of a device's settings, as users write them and as they are stored.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize, Serializer};
use tidegate_base::json::{InvalidInput, MAX_NAME_CHARS, is_too_long};
use tidegate_base::reading::ValueClass;
use tidegate_base::spec;
use tidegate_base::time::duration;
use tidegate_base::units::{Conversion, is_convertible};

/// Ages are announced and shown in whole seconds.
const MIN_MAX_AGE_MS: i64 = 1000;

/// The settings of a device. They win over what the device announces.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("x-suggest" = true))]
pub struct DeviceSettings {
    /// The name that lists, alarms and outputs show. The device's address stays the same.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1000))]
    pub name: Option<String>,
    /// Where the device is, such as `Cellar`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 80))]
    pub area: Option<String>,
    /// Whether the console's first page leaves the device out, except for its pinned values and in a search.
    #[serde(rename = "hidden", skip_serializing_if = "Option::is_none")]
    pub is_hidden: Option<bool>,
    /// The settings of up to 1,000 values, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub values: BTreeMap<String, ValueSettings>,
}

/// The settings of one value.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(inline, extend("x-suggest" = true))]
pub struct ValueSettings {
    /// What kind of quantity the value is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub class: Option<ValueClass>,
    /// The unit to show, such as `m³`. Readings in another unit of the same quantity are converted to it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 32))]
    pub unit: Option<String>,
    /// The unit of readings that have none. Default: `unit`. When `unit` changes, the gateway stores the earlier one
    /// here, so that these readings are converted.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 32))]
    pub assumed_unit: Option<String>,
    /// A unit that readings have by mistake. They count as readings without a unit.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 32))]
    pub ignored_unit: Option<String>,
    /// A title to show in place of the value's name.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 100))]
    pub label: Option<String>,
    /// The value is stale once its last reading is older than this, such as `90s` or `2h`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-error" = "must be a duration in quotes, such as \"90s\" or \"2h\""))]
    pub max_age: Option<String>,
    /// `max_age`, parsed.
    #[serde(skip)]
    pub max_age_ms: Option<i64>,
    /// Inputs leave out readings below this.
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "serialize_bound")]
    #[schemars(with = "Option<f64>")]
    pub min: Option<f64>,
    /// Inputs leave out readings above this.
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "serialize_bound")]
    #[schemars(with = "Option<f64>")]
    pub max: Option<f64>,
    /// Whether the console's first page leaves the value out, unless it is pinned. It is still stored and sent.
    #[serde(rename = "hidden", skip_serializing_if = "Option::is_none")]
    pub is_hidden: Option<bool>,
    /// A value that InfluxDB's clients write, as `DEVICE/VALUE`. Its new points are also readings of this value.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1000))]
    pub from_influx: Option<String>,
}

impl DeviceSettings {
    /// Parses well-formed JSON. The limit on the fields of an object also limits the values.
    pub fn parse(text: &str) -> Result<Self, InvalidInput> {
        let mut settings: Self = spec::parse(text)?;
        check_text("name", settings.name.as_deref())?;
        check_text("area", settings.area.as_deref())?;
        for (name, value) in &mut settings.values {
            if name.is_empty() || is_too_long(name) {
                let reason = format!("the name of a value must have 1 to {MAX_NAME_CHARS} characters");
                return Err(InvalidInput::new("values", reason));
            }
            if let Some((short, _)) = name.split_once('.').filter(|(fragment, series)| fragment == series) {
                return Err(InvalidInput::new("values", format!("devices show '{name}' as '{short}'; use that name")));
            }
            value.validate().map_err(|error| error.within(name).within("values"))?;
        }
        settings.values.retain(|_, value| *value != ValueSettings::default());
        Ok(settings)
    }

    /// The JSON that [`DeviceSettings::parse`] reads.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("invariant: all keys are text")
    }
}

impl ValueSettings {
    /// Whether it has `min` or `max`.
    pub fn has_range(&self) -> bool {
        self.min.is_some() || self.max.is_some()
    }

    fn validate(&mut self) -> Result<(), InvalidInput> {
        check_text("unit", self.unit.as_deref())?;
        check_text("assumedUnit", self.assumed_unit.as_deref())?;
        check_text("ignoredUnit", self.ignored_unit.as_deref())?;
        if let (Some(assumed), Some(unit)) = (&self.assumed_unit, &self.unit)
            && Conversion::between(assumed, unit) == Conversion::Impossible
        {
            if is_convertible(assumed) && !is_convertible(unit) {
                let reason = format!(
                    "is {unit}, an unknown unit to which the readings in {assumed} cannot be converted; check its \
                     spelling, or to relabel the numbers, also set `assumedUnit` to {unit}"
                );
                return Err(InvalidInput::new("unit", reason));
            }
            let reason = format!("is {assumed}, which cannot be converted to `unit` ({unit}); change or remove it");
            return Err(InvalidInput::new("assumedUnit", reason));
        }
        check_text("label", self.label.as_deref())?;
        if self.from_influx.as_deref().is_some_and(|address| !address.contains('/')) {
            let reason = "must be DEVICE/VALUE, such as telegraf:mem,host=pi/mem.used";
            return Err(InvalidInput::new("fromInflux", reason));
        }
        if let Some((min, max)) = self.min.zip(self.max).filter(|(min, max)| min > max) {
            return Err(InvalidInput::new("min", format!("is {min}, which is above `max` ({max})")));
        }
        let max_age_ms = self.max_age.as_deref().map(duration::parse_ms).transpose();
        self.max_age_ms = max_age_ms.map_err(|reason| InvalidInput::new("maxAge", reason))?;
        if self.max_age_ms.is_some_and(|max_age_ms| max_age_ms < MIN_MAX_AGE_MS) {
            return Err(InvalidInput::new("maxAge", "must be at least 1s"));
        }
        Ok(())
    }
}

fn check_text(field: &str, text: Option<&str>) -> Result<(), InvalidInput> {
    if text.is_some_and(|text| text.trim().is_empty() || text.contains(char::is_control)) {
        return Err(InvalidInput::new(field, "must be one line of printable text"));
    }
    Ok(())
}

/// Writes a whole number without a fraction, so that an export has `min = -40` as the user wrote it.
fn serialize_bound<S: Serializer>(bound: &Option<f64>, serializer: S) -> Result<S::Ok, S::Error> {
    match bound.and_then(|bound| bound.to_string().parse::<i64>().ok()) {
        Some(whole) => serializer.serialize_i64(whole),
        None => bound.serialize(serializer),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn settings_are_stored_as_written_without_empty_values() {
        let total = json!({"class": "counter", "unit": "m³", "maxAge": "90m", "min": -40, "max": 0.5, "hidden": false});
        let written = json!({"area": "Cellar", "name": null, "values": {"total": total, "other": {"unit": null}}});
        let settings = DeviceSettings::parse(&written.to_string()).unwrap();
        assert_eq!(settings.values["total"].max_age_ms, Some(5_400_000));
        let stored: Value = serde_json::from_str(&settings.to_json()).unwrap();
        assert_eq!(stored, json!({"area": "Cellar", "values": {"total": total}}));
    }

    #[test]
    fn invalid_settings_are_explained() {
        let value = |fields: Value| json!({"values": {"t": fields}});
        let too_many: serde_json::Map<_, _> = (0..=1000).map(|index| (index.to_string(), json!({}))).collect();
        for (settings, reason) in [
            (json!({"name": " "}), "name: must be one line of printable text"),
            (json!({"area": "a\nb"}), "area: must be one line of printable text"),
            (json!({"area": "x".repeat(81)}), "area: must have at most 80 characters"),
            (json!({"aera": "x"}), "aera: is not a known field"),
            (json!({"values": too_many}), "1000"),
            (json!({"values": {"": {}}}), "values: the name of a value must have 1 to 256 characters"),
            (json!({"values": {"t.t": {}}}), "values: devices show 't.t' as 't'"),
            (value(json!({"min": 80, "max": -40})), "values.t.min: is 80, which is above `max` (-40)"),
            (
                value(json!({"unit": "W", "assumedUnit": "°C"})),
                "values.t.assumedUnit: is °C, which cannot be converted",
            ),
            (value(json!({"unit": "Farenheit", "assumedUnit": "°C"})), "values.t.unit: is Farenheit, an unknown unit"),
            (value(json!({"unit": "°F", "assumedUnit": "Celcius"})), "values.t.assumedUnit: is Celcius, which"),
            (value(json!({"min": "low"})), "values.t.min: must be a number"),
            (value(json!({"class": "meter"})), "values.t.class: must be 'gauge', 'counter' or 'state'"),
            (value(json!({"maxAge": "2"})), "values.t.maxAge: \"2\" is not a duration"),
            (value(json!({"maxAge": 7200})), "values.t.maxAge: must be a duration in quotes"),
            (value(json!({"maxAge": "500ms"})), "values.t.maxAge: must be at least 1s"),
            (value(json!({"maxAgeMs": 1})), "values.t.maxAgeMs: is not a known field"),
            (value(json!({"label": "x".repeat(101)})), "values.t.label: must have at most 100 characters"),
        ] {
            let error = DeviceSettings::parse(&settings.to_string()).unwrap_err();
            assert!(error.to_string().contains(reason), "{reason}: {error}");
        }
    }
}
