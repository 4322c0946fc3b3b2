//! The one type for a current value.

use serde::{Deserialize, Serialize};
use serde_json::Number;
use tidegate_base::reading::{DiscreteValue, Quality, Reading, ReadingValue, ValueName};
use tidegate_plugin::DeviceValue;
use tidegate_store::current_numbers::number_and_unit;

/// What a value holds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum ValueData {
    /// From a measurement. An integer that fits into an `i64` keeps all its digits.
    Number(Number),
    /// On, off or a text.
    Discrete(DiscreteValue),
}

impl ValueData {
    /// The form that rules and commands use.
    pub fn to_device_value(&self) -> Option<DeviceValue> {
        match self {
            Self::Number(number) => number.as_f64().map(DeviceValue::Number),
            Self::Discrete(value) => DeviceValue::from_reading(value.into()),
        }
    }
}

/// The newest good reading of one of a device's values.
#[derive(Clone, Debug, PartialEq)]
pub struct CurrentValue {
    /// The measurement's top-level field. An on/off or text value has its name here and in `series`.
    pub fragment: String,
    /// The field within the fragment.
    pub series: String,
    /// The number or state that was reported.
    pub data: ValueData,
    /// Empty if the value has no unit.
    pub unit: String,
    /// When it was measured, in ms since the epoch by the gateway's clock.
    pub time_ms: i64,
    /// By how much the reading's own time was ahead of `time_ms`, which is then an estimate. Usually 0.
    pub clock_error_ms: i64,
    /// Whether it comes from a retained state, and so may be much older than its time.
    pub is_retained: bool,
    /// Whether it still holds.
    pub quality: Quality,
}

impl CurrentValue {
    /// Returns `None` if the source has no value. A long unit is truncated.
    pub fn from_reading(Reading { name, value }: Reading<'_>, time_ms: i64) -> Option<Self> {
        let (data, unit) = match value {
            ReadingValue::Number(value) => {
                number_and_unit(value).map(|(number, unit)| (ValueData::Number(number), unit))?
            }
            ReadingValue::OnOff(is_on) => (ValueData::Discrete(DiscreteValue::OnOff(is_on)), String::new()),
            ReadingValue::Text(text) => (ValueData::Discrete(DiscreteValue::Text(text.to_owned())), String::new()),
            ReadingValue::Unavailable => return None,
        };
        Some(Self::new(name, data, unit, time_ms))
    }

    /// A good value that the device has reported.
    pub(crate) fn new(name: ValueName<'_>, data: ValueData, unit: String, time_ms: i64) -> Self {
        let (fragment, series) = (name.fragment.to_owned(), name.series.to_owned());
        Self { fragment, series, data, unit, time_ms, clock_error_ms: 0, is_retained: false, quality: Quality::Good }
    }

    /// Uses `name` as both fragment and series.
    pub fn from_discrete(name: &str, value: DiscreteValue, time_ms: i64) -> Self {
        Self::new(ValueName { fragment: name, series: name }, ValueData::Discrete(value), String::new(), time_ms)
    }

    /// The fragment and series, whose `Display` is what users see.
    pub fn name(&self) -> ValueName<'_> {
        ValueName { fragment: &self.fragment, series: &self.series }
    }
}
