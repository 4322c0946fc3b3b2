//! Readings, and the parser that finds them in the body of a measurement.
//!
//! A body has the form `{FRAGMENT:{SERIES:{"value":21.5,"unit":"°C"}}}`. Every object in a fragment whose `value` is a
//! number is a value of the device, and everything else is ignored. The parser borrows from the body and does not check
//! its syntax, so the body must be JSON that has already been validated.
//!
//! A stored body does not name its device, and its time is also a column. So the parser yields [`NamedValue`]s, and a
//! caller that needs whole [`Reading`]s supplies the device and the time.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::json;
use crate::json::{InvalidInput, JsonField, JsonFieldReader};

/// The fields that the `window` processor adds to a series.
const AGGREGATES: [&str; 3] = ["min", "max", "count"];
/// The reference to the device, which is not a fragment.
const SOURCE_FIELD: &str = "source";

/// One value of a device at one time.
#[derive(Clone, Debug, PartialEq)]
pub struct Reading<'a> {
    /// The id of the device.
    pub(crate) device: u64,
    /// Milliseconds since 1970.
    pub time_ms: i64,
    /// The name, number and unit.
    pub value: NamedValue<'a>,
}

/// A value that is not a number, and so is not part of a measurement.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(untagged)]
pub enum DiscreteValue {
    /// On or off.
    OnOff(bool),
    /// A short text.
    Text(String),
}

impl DiscreteValue {
    /// The length of the text, or 0 for on and off.
    #[must_use]
    pub fn text_bytes(&self) -> usize {
        match self {
            Self::OnOff(_) => 0,
            Self::Text(text) => text.len(),
        }
    }
}

/// The discrete values that a device has reported together, with their names.
pub type NamedDiscreteValues = Arc<[(String, DiscreteValue)]>;

/// The name of a value. It is displayed as `FRAGMENT.SERIES`, or as one word if both are equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ValueName<'a> {
    /// The field of the measurement.
    pub fragment: &'a str,
    /// The field of the fragment.
    pub series: &'a str,
}

impl ValueName<'_> {
    /// Compares the displayed form without allocating it.
    #[must_use]
    pub fn is_displayed_as(self, text: &str) -> bool {
        if self.fragment == self.series {
            return text == self.series;
        }
        text.strip_prefix(self.fragment).and_then(|rest| rest.strip_prefix('.')) == Some(self.series)
    }
}

impl fmt::Display for ValueName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.fragment == self.series {
            return f.write_str(self.series);
        }
        write!(f, "{}.{}", self.fragment, self.series)
    }
}

/// One number in a measurement.
#[derive(Clone, Debug, PartialEq)]
pub struct NamedValue<'a> {
    /// Its name.
    pub name: ValueName<'a>,
    /// Always finite.
    pub number: f64,
    /// The number as the sender wrote it, which may have more digits than `number`.
    pub text: &'a str,
    /// Empty if the value has no unit.
    pub unit: Cow<'a, str>,
    /// The JSON object of the series.
    pub raw: &'a str,
    /// The raw values of the [`AGGREGATES`].
    aggregates: [Option<&'a str>; AGGREGATES.len()],
}

impl<'a> NamedValue<'a> {
    /// Returns `None` unless the field `value` is a number. The last of a repeated field wins.
    fn parse<'b: 'a>(name: ValueName<'a>, fields: &mut JsonFieldReader<'b>) -> Option<Self> {
        let mut text = None;
        let mut unit = Cow::default();
        let mut aggregates = [None; AGGREGATES.len()];
        let result = fields.read_all(|JsonField { name: field, raw }| {
            if field == "value" {
                text = Some(raw);
            } else if field == "unit" {
                unit = json::string(raw, "").unwrap_or_default();
            } else if let Some(index) = AGGREGATES.iter().position(|name| field == *name) {
                aggregates[index] = Some(raw);
            }
        });
        let raw = result.ok()?;
        let text = text?;
        let number = json::number(text, "").ok()?;
        Some(Self { name, number, text, unit, raw, aggregates })
    }

    /// The name and the text of each of `min`, `max` and `count` that is a number.
    pub fn aggregates(&self) -> impl Iterator<Item = (&'static str, &'a str)> {
        let present = AGGREGATES.into_iter().zip(self.aggregates).filter_map(|(name, raw)| Some((name, raw?)));
        present.filter(|(_, raw)| json::number(raw, "").is_ok())
    }
}

/// A field of a measurement that can contain values.
#[derive(Clone, Copy, Debug)]
pub struct MeasurementFragment<'a> {
    /// The name of the field.
    pub name: &'a str,
    /// Its JSON object.
    pub raw: &'a str,
}

impl<'a> MeasurementFragment<'a> {
    /// Returns `None` for a field that is not an object, and for the reference to the device.
    #[must_use]
    pub fn from_field(name: &'a str, raw: &'a str) -> Option<Self> {
        (name != SOURCE_FIELD && raw.starts_with('{')).then_some(Self { name, raw })
    }

    /// Calls `visit` with every value of the fragment, in the sender's order.
    ///
    /// # Errors
    /// The first error from `visit`.
    pub fn for_each_value(
        self,
        mut visit: impl FnMut(NamedValue<'_>) -> Result<(), InvalidInput>,
    ) -> Result<(), InvalidInput> {
        json::for_each_object(self.raw, |series, fields| {
            let name = ValueName { fragment: self.name, series: &series };
            NamedValue::parse(name, fields).map_or(Ok(()), &mut visit)
        })
    }
}

/// Calls `visit` with every value of a measurement, in the sender's order.
///
/// # Errors
/// The first error from `visit`, or if `body` is not an object.
pub fn for_each_value(
    body: &str,
    mut visit: impl FnMut(NamedValue<'_>) -> Result<(), InvalidInput>,
) -> Result<(), InvalidInput> {
    json::for_each_object(body, |fragment, reader| {
        if fragment == SOURCE_FIELD {
            return Ok(());
        }
        reader.for_each_object(|series, fields| {
            let name = ValueName { fragment: &fragment, series: &series };
            NamedValue::parse(name, fields).map_or(Ok(()), &mut visit)
        })
    })
}

/// Like [`for_each_value`], for a measurement of `device` at `time_ms`.
///
/// # Errors
/// See [`for_each_value`].
pub fn for_each_reading(
    device: u64,
    time_ms: i64,
    body: &str,
    mut visit: impl FnMut(Reading<'_>) -> Result<(), InvalidInput>,
) -> Result<(), InvalidInput> {
    for_each_value(body, |value| visit(Reading { device, time_ms, value }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn describe(body: &str, describe_one: impl Fn(Reading<'_>) -> String) -> Vec<String> {
        let mut found = Vec::new();
        let result = for_each_reading(7, 1_500, body, |reading| {
            found.push(describe_one(reading));
            Ok(())
        });
        assert_eq!(result, Ok(()));
        found
    }

    #[test]
    fn numbers_in_fragments_are_values() {
        let body = r#"{"type":"t","c8y_T":{"T":{"value":1.5,"unit":"C"},"note":7,"U":{"value":null},"V":{"unit":"C"}},
            "a.b":{"c d":{"unit":2,"value":-3e2}},"T":{"value":7},"list":[{"value":1}],"deep":{"a":{"b":{"value":1}}},
            "source":{"x":{"value":1}},"odd":{"huge":{"value":1e999},"text":{"value":"1"}}}"#;
        let found = describe(body, |Reading { value, .. }| {
            format!("{}/{}={}{}", value.name.fragment, value.name.series, value.number, value.unit)
        });
        assert_eq!(found, ["c8y_T/T=1.5C", "a.b/c d=-300"]);
    }

    #[test]
    fn name_is_one_word_if_fragment_and_series_are_equal() {
        let body = r#"{"power":{"power":{"value":1.50},"L1":{"value":2E0}}}"#;
        let found = describe(body, |Reading { device, time_ms, value }| {
            format!("{device}/{}={} {time_ms}", value.name, value.text)
        });
        assert_eq!(found, ["7/power=1.50 1500", "7/power.L1=2E0 1500"]);
    }

    #[test]
    fn a_value_has_the_text_of_its_series() {
        let body = r#"{"a": { "T" : { "value":1, "x":{"y":"}"} } ,"U":{"value":2}}}"#;
        let found = describe(body, |reading| reading.value.raw.to_owned());
        assert_eq!(found, [r#"{ "value":1, "x":{"y":"}"} }"#, r#"{"value":2}"#]);
    }

    #[test]
    fn only_numbers_are_aggregates() {
        let body = r#"{"a":{"T":{"count":6,"max":"3","value":2,"min":1.0}}}"#;
        let found = describe(body, |reading| format!("{:?}", Vec::from_iter(reading.value.aggregates())));
        assert_eq!(found, [r#"[("min", "1.0"), ("count", "6")]"#]);
    }
}
