//! Readings, and the parser that finds them in the body of a measurement.
//!
//! A body has the form `{FRAGMENT:{SERIES:{"value":21.5,"unit":"°C"}}}`. Every object in a fragment whose `value` is a
//! number is a value of the device, and everything else is ignored. The parser borrows from the body and does not check
//! its syntax, so the body must be JSON that has already been validated.
//!
//! Numbers are stored as such bodies, and other values as changes. Code that takes values of all types reads both forms
//! as [`Reading`]s.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::json;
use crate::json::{InvalidInput, JsonField, JsonFieldReader};
use crate::typed_measurement::{TypedMeasurement, TypedReading};

/// The fields that the `window` processor adds to a series.
const AGGREGATES: [&str; 3] = ["min", "max", "count"];
/// The reference to the device, which is not a fragment.
const SOURCE_FIELD: &str = "source";

/// Whether a measurement of this type only enters the history. It gives no current value, and rules do not see it.
#[must_use]
pub fn is_historical(kind: &str) -> bool {
    kind == "tidegate_Historical"
}

/// A reading whose time is ahead of the gateway's clock by no more than this counts as one of the present.
pub const MAX_AHEAD_MS: i64 = 60_000;
/// A reading that is behind by no more than this is on time.
pub const MAX_BEHIND_MS: i64 = 5_000;

/// One value that a device has reported, of any type.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Reading<'a> {
    /// A value that is not a number has its whole name in both parts.
    pub name: ValueName<'a>,
    /// What was reported.
    pub value: ReadingValue<'a>,
}

/// What a [`Reading`] holds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ReadingValue<'a> {
    /// With its digits and its unit.
    Number(&'a NamedValue<'a>),
    /// On or off.
    OnOff(bool),
    /// A short text.
    Text(&'a str),
    /// The source has said that it has no value.
    Unavailable,
}

/// The readings of one device and time, in the form in which they are stored.
#[derive(Clone, Copy)]
pub enum StoredReadings<'a> {
    /// The fields of a valid measurement, without the braces.
    Measurement(&'a [u8]),
    /// A measurement that needs no parsing.
    Typed(&'a TypedMeasurement),
    /// The values that are not numbers.
    Discrete(&'a [(String, DiscreteValue)]),
}

impl StoredReadings<'_> {
    /// Calls `visit` with every reading, in the sender's order.
    pub fn for_each(self, mut visit: impl FnMut(Reading<'_>)) {
        match self {
            Self::Measurement(fields) => {
                let body = ["{", &String::from_utf8_lossy(fields), "}"].concat();
                let parsed = for_each_value(&body, |number| {
                    visit(Reading { name: number.name, value: ReadingValue::Number(&number) });
                    Ok(())
                });
                parsed.expect("invariant: the measurement has been validated");
            }
            Self::Typed(measurement) => {
                for number in measurement.readings().map(NamedValue::from) {
                    visit(Reading { name: number.name, value: ReadingValue::Number(&number) });
                }
            }
            Self::Discrete(values) => {
                for (name, value) in values {
                    visit(Reading { name: ValueName { fragment: name, series: name }, value: value.into() });
                }
            }
        }
    }
}

impl<'a> From<&'a DiscreteValue> for ReadingValue<'a> {
    fn from(value: &'a DiscreteValue) -> Self {
        match value {
            DiscreteValue::OnOff(is_on) => Self::OnOff(*is_on),
            DiscreteValue::Text(text) => Self::Text(text),
            DiscreteValue::Unavailable => Self::Unavailable,
        }
    }
}

/// Whether the last good reading of a value still holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum Quality {
    /// Nothing speaks against it.
    #[default]
    Good,
    /// It is older than its maximum age, or its device is offline.
    Stale,
    /// Since then, the source has said that it has no value, or has sent one out of range.
    Unavailable,
}

impl fmt::Display for Quality {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Good => "good",
            Self::Stale => "stale",
            Self::Unavailable => "unavailable",
        })
    }
}

/// A value that is not a number, and so is not part of a measurement.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(untagged)]
pub enum DiscreteValue {
    /// On or off.
    OnOff(bool),
    /// A short text.
    Text(String),
    /// The source has said that it has no value, of whichever type. In JSON, this is `null`.
    Unavailable,
}

impl DiscreteValue {
    /// The length of the text, or 0 for other values.
    #[must_use]
    pub fn text_bytes(&self) -> usize {
        match self {
            Self::OnOff(_) | Self::Unavailable => 0,
            Self::Text(text) => text.len(),
        }
    }
}

/// What kind of quantity a value is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum ValueClass {
    /// A level that rises and falls, such as a temperature.
    Gauge,
    /// A total that only rises until it is reset, such as a meter reading.
    Counter,
    /// One of several states, such as a mode or an error code.
    State,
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

impl<'a> ValueName<'a> {
    /// The displayed form. It is allocated only if the two parts differ.
    #[must_use]
    pub fn displayed(self) -> Cow<'a, str> {
        if self.fragment == self.series {
            self.series.into()
        } else {
            [self.fragment, ".", self.series].concat().into()
        }
    }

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
    /// The JSON object of the series. Empty for a [`TypedReading`].
    pub raw: &'a str,
    /// The raw values of the [`AGGREGATES`].
    aggregates: [Option<&'a str>; AGGREGATES.len()],
}

impl<'a> From<TypedReading<'a>> for NamedValue<'a> {
    #[inline]
    fn from(TypedReading { fragment, series, number, digits, unit }: TypedReading<'a>) -> Self {
        let name = ValueName { fragment, series };
        let unit = unit.unwrap_or_default().into();
        Self { name, number, text: digits, unit, raw: "", aggregates: Default::default() }
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    fn describe(body: &str, describe_one: impl Fn(NamedValue<'_>) -> String) -> Vec<String> {
        let mut found = Vec::new();
        let result = for_each_value(body, |value| {
            found.push(describe_one(value));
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
        let found = describe(body, |value| {
            format!("{}/{}={}{}", value.name.fragment, value.name.series, value.number, value.unit)
        });
        assert_eq!(found, ["c8y_T/T=1.5C", "a.b/c d=-300"]);
    }

    #[test]
    fn name_is_one_word_if_fragment_and_series_are_equal() {
        let body = r#"{"power":{"power":{"value":1.50},"L1":{"value":2E0}}}"#;
        let found = describe(body, |value| format!("{}={}", value.name, value.text));
        assert_eq!(found, ["power=1.50", "power.L1=2E0"]);
    }

    #[test]
    fn a_value_has_the_text_of_its_series() {
        let body = r#"{"a": { "T" : { "value":1, "x":{"y":"}"} } ,"U":{"value":2}}}"#;
        let found = describe(body, |value| value.raw.to_owned());
        assert_eq!(found, [r#"{ "value":1, "x":{"y":"}"} }"#, r#"{"value":2}"#]);
    }

    #[test]
    fn only_numbers_are_aggregates() {
        let body = r#"{"a":{"T":{"count":6,"max":"3","value":2,"min":1.0}}}"#;
        let found = describe(body, |value| format!("{:?}", Vec::from_iter(value.aggregates())));
        assert_eq!(found, [r#"[("min", "1.0"), ("count", "6")]"#]);
    }
}
