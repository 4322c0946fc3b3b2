//! The state of the search for one device's current values. It does no I/O.
//!
//! The search reads the device's measurements newest first, and keeps its cursor. Every measurement at or after the
//! cursor has been applied, or is superseded by one that has. So a value found there is the newest of its series, while
//! a value from a back-dated measurement before the cursor is only a candidate.

use serde::{Deserialize, Serialize};
use serde_json::Number;
use tidegate_base::json::InvalidInput;
use tidegate_base::reading::{DiscreteValue, NamedValue, Reading, ValueName, for_each_value};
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

/// The newest reading of one of a device's values.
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
}

impl CurrentValue {
    /// Returns `None` if the number is not finite. A long unit is truncated.
    pub fn from_reading(Reading { time_ms, value, .. }: &Reading<'_>) -> Option<Self> {
        let (data, unit) = data_and_unit(value)?;
        let ValueName { fragment, series } = value.name;
        Some(Self {
            fragment: fragment.to_owned(),
            series: series.to_owned(),
            data,
            unit,
            time_ms: *time_ms,
            is_retained: false,
        })
    }

    /// Uses `name` as both fragment and series.
    pub fn from_discrete(name: String, value: DiscreteValue, time_ms: i64) -> Self {
        Self {
            fragment: name.clone(),
            series: name,
            data: ValueData::Discrete(value),
            unit: String::new(),
            time_ms,
            is_retained: false,
        }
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
}

impl Default for ValueSearch {
    fn default() -> Self {
        Self { series: Vec::new(), cursor: Position::MAX }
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
        self.series[index].newest.as_ref().is_none_or(|newest| newest.position < position).then_some(index)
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
            Some(CurrentValue {
                fragment: series.fragment.clone(),
                series: series.name.clone(),
                data: newest.data.clone(),
                unit: newest.unit.clone(),
                time_ms: newest.position.time_ms,
                is_retained: false,
            })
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
        series.newest.as_ref().filter(|newest| newest.position >= self.cursor)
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
