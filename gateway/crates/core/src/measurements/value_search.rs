//! The state of the search for one device's current values. It does no I/O.
//!
//! The search reads the device's measurements newest first, and keeps its cursor. Every measurement at or after the
//! cursor has been applied, or is superseded by one that has. So a value found there is the newest of its series, while
//! a value from a back-dated measurement before the cursor is only a candidate.
//!
//! A reading that the gateway dated while its clock was ahead would stay the newest until that time. So it gives way to
//! any reading that has arrived after it, which the search sees from the ids.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use serde_json::Number;
use tidegate_base::json::InvalidInput;
use tidegate_base::reading::{DiscreteValue, NamedValue, Quality, Reading, ReadingValue, ValueName, for_each_value};
use tidegate_plugin::DeviceValue;
use tidegate_store::chunk::Position;

/// Longer units are cut off, to limit the memory of a value.
const MAX_UNIT_CHARS: usize = 100;
/// Estimated memory of a device and of a value, without their text.
const DEVICE_BYTES: usize = 200;
const VALUE_BYTES: usize = 160;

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
    /// When it was measured, in ms since the epoch.
    pub time_ms: i64,
    /// Whether it comes from a retained state, and so may be much older than its time.
    pub is_retained: bool,
    /// Whether it still holds.
    pub quality: Quality,
}

impl CurrentValue {
    /// Returns `None` if the source has no value. A long unit is truncated.
    pub fn from_reading(Reading { name, value }: Reading<'_>, time_ms: i64) -> Option<Self> {
        let (data, unit) = match value {
            ReadingValue::Number(number) => data_and_unit(number)?,
            ReadingValue::OnOff(is_on) => (ValueData::Discrete(DiscreteValue::OnOff(is_on)), String::new()),
            ReadingValue::Text(text) => (ValueData::Discrete(DiscreteValue::Text(text.to_owned())), String::new()),
            ReadingValue::Unavailable => return None,
        };
        Some(Self::new(name, data, unit, time_ms))
    }

    /// A good value that the device has reported.
    pub(crate) fn new(name: ValueName<'_>, data: ValueData, unit: String, time_ms: i64) -> Self {
        let (fragment, series) = (name.fragment.to_owned(), name.series.to_owned());
        Self { fragment, series, data, unit, time_ms, is_retained: false, quality: Quality::Good }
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

/// The current values of a device.
#[derive(Debug)]
pub struct DeviceValues {
    /// One entry for each value that has been found.
    pub values: Vec<CurrentValue>,
    /// False while the search has not reached some values.
    pub is_complete: bool,
}

struct SeriesState {
    fragment: String,
    name: String,
    newest: Option<Candidate>,
}

struct Candidate {
    position: Position,
    data: ValueData,
    unit: String,
}

pub(super) struct ValueSearch {
    /// Sorted by fragment and name.
    series: Vec<SeriesState>,
    /// [`Position::MIN`] once all measurements are read.
    pub(super) cursor: Position,
    /// See [`tidegate_base::clock::Clock::misdated_times`].
    pub(super) misdated_times: Range<i64>,
}

impl Default for ValueSearch {
    fn default() -> Self {
        Self { series: Vec::new(), cursor: Position::MAX, misdated_times: 0..0 }
    }
}

impl ValueSearch {
    /// Sets the series to look for. `names` must be sorted.
    pub(super) fn set_series(&mut self, names: Vec<(String, String)>) {
        let mut previous = std::mem::take(&mut self.series).into_iter().peekable();
        self.series.reserve_exact(names.len());
        for (fragment, name) in names {
            let kept = previous.next_if(|series| series.fragment == fragment && series.name == name);
            self.series.push(kept.unwrap_or(SeriesState { fragment, name, newest: None }));
        }
        // A series that is gone may have made space for one that the search has skipped so far.
        if previous.peek().is_some() {
            self.restart();
        }
    }

    /// Forgets all that was found.
    pub(super) fn restart(&mut self) {
        self.cursor = Position::MAX;
        for series in &mut self.series {
            series.newest = None;
        }
    }

    /// Takes the values of a measurement that are newer than those found so far.
    pub(super) fn apply(&mut self, position: Position, body: &str) -> Result<(), InvalidInput> {
        for_each_value(body, |value| {
            if let Some(index) = self.outdated_series(value.name, position) {
                self.series[index].newest =
                    data_and_unit(&value).map(|(data, unit)| Candidate { position, data, unit });
            }
            Ok(())
        })
    }

    /// Whether [`ValueSearch::apply`] would take a value with this name and position.
    pub(super) fn would_take(&self, name: ValueName<'_>, position: Position) -> bool {
        self.outdated_series(name, position).is_some()
    }

    /// The index of a series, unless it has a value from `position` or later.
    fn outdated_series(&self, name: ValueName<'_>, position: Position) -> Option<usize> {
        let name = (name.fragment, name.series);
        let index = self.series.binary_search_by(|series| (&*series.fragment, &*series.name).cmp(&name)).ok()?;
        self.series[index]
            .newest
            .as_ref()
            .is_none_or(|newest| self.precedes(newest.position, position))
            .then_some(index)
    }

    fn precedes(&self, left: Position, right: Position) -> bool {
        if self.is_misdated(left) || self.is_misdated(right) { left.id < right.id } else { left < right }
    }

    pub(super) fn is_misdated(&self, position: Position) -> bool {
        self.misdated_times.contains(&position.time_ms)
    }

    /// The measurements that the values come from.
    pub(super) fn origins(&self) -> impl Iterator<Item = Position> {
        self.series.iter().filter_map(|series| Some(series.newest.as_ref()?.position))
    }

    pub(super) fn is_complete(&self) -> bool {
        self.cursor == Position::MIN || self.series.iter().all(|series| self.confirmed(series).is_some())
    }

    /// The values that are known to be the newest.
    pub(super) fn values(&self) -> DeviceValues {
        let values = self.series.iter().filter_map(|series| {
            let newest = self.confirmed(series)?;
            let name = ValueName { fragment: &series.fragment, series: &series.name };
            Some(CurrentValue::new(name, newest.data.clone(), newest.unit.clone(), newest.position.time_ms))
        });
        DeviceValues { values: values.collect(), is_complete: self.is_complete() }
    }

    /// An estimate of the memory in use.
    pub(super) fn bytes(&self) -> usize {
        let value_bytes = |series: &SeriesState| {
            let unit_bytes = series.newest.as_ref().map_or(0, |newest| newest.unit.len());
            VALUE_BYTES + series.fragment.len() + series.name.len() + unit_bytes
        };
        DEVICE_BYTES + self.series.iter().map(value_bytes).sum::<usize>()
    }

    fn confirmed<'a>(&self, series: &'a SeriesState) -> Option<&'a Candidate> {
        let newest = series.newest.as_ref()?;
        let has_passed_later_arrivals =
            self.cursor.time_ms < self.misdated_times.start && self.cursor.id < newest.position.id;
        let is_confirmed =
            newest.position >= self.cursor && (!self.is_misdated(newest.position) || has_passed_later_arrivals);
        is_confirmed.then_some(newest)
    }
}

fn data_and_unit(value: &NamedValue<'_>) -> Option<(ValueData, String)> {
    // A large counter would lose digits as a float.
    let number = match value.text.parse::<i64>() {
        Ok(integer) => Number::from(integer),
        Err(_) => Number::from_f64(value.number)?,
    };
    let unit = value.unit.chars().take(MAX_UNIT_CHARS).collect();
    Some((ValueData::Number(number), unit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misdated_reading_gives_way_only_to_a_later_arrival() {
        for (id, expected) in [(6, 23), (4, 18)] {
            let mut search = ValueSearch { misdated_times: 1000..2000, ..ValueSearch::default() };
            search.set_series(vec![("a".to_owned(), "b".to_owned())]);
            search.cursor = Position { time_ms: 1500, id: 5 };
            assert_eq!(search.apply(search.cursor, r#"{"a":{"b":{"value":18}}}"#), Ok(()));
            assert!(!search.is_complete());

            search.cursor = Position { time_ms: 20, id };
            assert_eq!(search.apply(search.cursor, r#"{"a":{"b":{"value":23}}}"#), Ok(()));
            assert!(search.is_complete());
            assert_eq!(search.values().values[0].data, ValueData::Number(expected.into()));
        }
    }

    #[test]
    fn back_dated_value_is_withheld_until_the_search_reaches_it() {
        let mut search = ValueSearch::default();
        search.set_series(vec![("a".to_owned(), "b".to_owned())]);
        search.cursor = Position { time_ms: 50, id: 1 };
        assert_eq!(search.apply(Position { time_ms: 10, id: 9 }, r#"{"a":{"b":{"value":1}}}"#), Ok(()));
        assert!(!search.is_complete());
        assert!(search.values().values.is_empty());

        assert_eq!(search.apply(Position { time_ms: 20, id: 2 }, r#"{"a":{"b":{"value":2}}}"#), Ok(()));
        search.cursor = Position { time_ms: 20, id: 2 };
        assert!(search.is_complete());
        assert_eq!(search.values().values[0].data, ValueData::Number(2.into()));
    }
}
