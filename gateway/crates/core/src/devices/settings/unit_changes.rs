//! Keeps the meaning of readings and ranges when a user chooses another unit to show.
//!
//! The first `unit` of a value without one says what its numbers are in. A later `unit` must convert them, so the
//! earlier one is stored as `assumedUnit`. New settings that omit that field keep it.

use std::collections::BTreeMap;

use tidegate_base::message::Tenant;
use tidegate_base::units::Conversion;

use super::changes::SettingsTarget;
use super::spec::{DeviceSettings, ValueSettings};
use crate::App;
use crate::current_values::{self, ValueData};
use crate::devices::descriptions::load_announced;
use crate::error::ApiError;

/// What happens to a `min` or `max` that stays the same while the unit changes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum UnchangedRange {
    /// It is in the new unit.
    AsWritten,
    /// It is still in the old unit, and gets converted.
    Converted,
}

/// A value whose readings cannot be shown in its `unit`.
pub struct InconvertibleValue {
    /// The name of the value.
    pub name: String,
    /// The unit that its readings keep.
    pub unit: String,
}

impl SettingsTarget {
    /// Completes the settings that are about to replace the stored ones. Returns the values whose new `unit` has no
    /// effect.
    pub async fn carry_over_units(
        &self,
        app: &App,
        tenant: &Tenant,
        settings: &mut DeviceSettings,
        range: UnchangedRange,
    ) -> Result<Vec<InconvertibleValue>, ApiError> {
        let mut addresses = [&self.address].into_iter().chain(&self.replaced);
        let stored = addresses.find_map(|address| app.device_settings.get(tenant, address)).unwrap_or_default();
        let has_new_unit = |(name, value): (&String, &ValueSettings)| value.unit != stored.value(name).unit;
        let declared_units = match self.device.filter(|_| settings.values.iter().any(has_new_unit)) {
            Some(device) => load_declared_units(app, device).await?,
            None => BTreeMap::new(),
        };
        let mut inconvertible = Vec::new();
        for (name, value) in &mut settings.values {
            let before = stored.value(name);
            let declared = declared_units.get(name).map(String::as_str);
            keep_assumed_unit(before, value, declared);
            if range == UnchangedRange::Converted {
                convert_range(before, value, declared.unwrap_or_default());
            }
            if let Some(shown) = declared.map(|declared| value.shown_unit(declared))
                && value.unit.as_deref().is_some_and(|unit| unit != shown)
            {
                inconvertible.push(InconvertibleValue { name: name.clone(), unit: shown.to_owned() });
            }
        }
        Ok(inconvertible)
    }
}

/// The unit of each current number, or else the one that the device has announced for it.
async fn load_declared_units(app: &App, device: u64) -> Result<BTreeMap<String, String>, ApiError> {
    let announced = load_announced(&app.store, &[device]).await?.remove(&device).unwrap_or_default().values;
    let mut units = BTreeMap::new();
    for value in current_values::get(app, &[device]).await?.into_iter().flatten() {
        if matches!(value.data, ValueData::Number(_)) {
            let name = value.name().to_string();
            let announced_unit = announced.get(&name).and_then(|description| description.unit.clone());
            units.insert(name, announced_unit.filter(|_| value.unit.is_empty()).unwrap_or(value.unit));
        }
    }
    Ok(units)
}

/// `declared` is `None` for a value without readings, whose unit can still be chosen freely.
fn keep_assumed_unit(before: &ValueSettings, after: &mut ValueSettings, declared: Option<&str>) {
    let Some(unit) = after.unit.as_deref().filter(|_| after.assumed_unit.is_none()) else { return };
    // A unit of another quantity corrects the earlier one.
    if let Some(assumed) = &before.assumed_unit {
        after.assumed_unit = (Conversion::between(assumed, unit) != Conversion::Impossible).then(|| assumed.clone());
    } else if let Some(declared) = declared.filter(|_| after.ignored_unit == before.ignored_unit) {
        let earlier = before.unit.as_deref().unwrap_or_else(|| before.unit_of(declared));
        if matches!(Conversion::between(earlier, unit), Conversion::Linear { .. }) {
            after.assumed_unit = Some(earlier.to_owned());
        }
    }
}

fn convert_range(before: &ValueSettings, after: &mut ValueSettings, declared: &str) {
    // After a correction, the numbers on the page are the same as before, and so is their range.
    let is_correction = Conversion::between(before.unit_of(declared), after.unit_of(declared)) != Conversion::Identity;
    if is_correction || before.unit == after.unit {
        return;
    }
    let conversion = Conversion::between(before.shown_unit(declared), after.shown_unit(declared));
    let convert =
        |old: Option<f64>, new: Option<f64>| if old == new { new.map(|it| conversion.apply(it)) } else { new };
    after.min = convert(before.min, after.min);
    after.max = convert(before.max, after.max);
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use serde_json::{Value, json};

    use super::*;

    fn change(before: &Value, after: &Value, declared: Option<&str>) -> Value {
        let [before, mut after] =
            [before, after].map(|it| serde_json::from_value::<ValueSettings>(it.clone()).unwrap());
        keep_assumed_unit(&before, &mut after, declared);
        convert_range(&before, &mut after, declared.unwrap_or_default());
        json!(after)
    }

    #[test]
    fn readings_keep_their_unit_unless_the_user_corrects_it() {
        let converted = json!({"unit": "°F", "assumedUnit": "°C"});
        let fahrenheit = json!({"unit": "°F"});
        for (before, declared) in
            [(json!({"unit": "°C"}), Some("")), (json!({}), Some("°C")), (converted.clone(), None)]
        {
            assert_eq!(change(&before, &fahrenheit, declared), converted, "{before}");
        }
        for (before, after, declared) in [
            (json!({}), fahrenheit.clone(), Some("")),
            (json!({"unit": "°C"}), fahrenheit, None),
            (converted.clone(), json!({"unit": "°F", "assumedUnit": "°F"}), Some("")),
            (converted, json!({"unit": "%"}), Some("")),
            (json!({}), json!({"unit": "°C", "ignoredUnit": "°F"}), Some("°F")),
        ] {
            assert_eq!(change(&before, &after, declared), after, "{before}");
        }
    }

    #[test]
    fn only_the_unchanged_ends_of_a_range_are_converted() {
        let before = json!({"unit": "°C", "min": 0, "max": 100});
        let expected = json!({"unit": "°F", "assumedUnit": "°C", "min": 32, "max": 200});
        assert_eq!(change(&before, &json!({"unit": "°F", "min": 0, "max": 200}), Some("")), expected);
        let corrected = json!({"unit": "°F", "assumedUnit": "°F", "min": 0, "max": 100});
        assert_eq!(change(&before, &corrected, Some("")), corrected);
    }
}
