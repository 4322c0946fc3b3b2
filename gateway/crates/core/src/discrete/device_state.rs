//! Decides which reports of one device's discrete values must be written. It does no I/O.
//!
//! Every change is written, also of a text that is new in each message: only its decoder can tell a clock from the
//! number of a badge. The built-in decoders skip the clocks and uptimes that they recognize.

use std::collections::BTreeMap;

use tidegate_base::reading::DiscreteValue;
use tidegate_base::time::timestamps::DAY_MS;

use super::outages::Outages;
use crate::device_data::object::{Arrival, NewObject, Timing};

/// How many on/off and text values one device can have. At the limit, a new one can only replace an abandoned one.
pub const MAX_VALUES_PER_DEVICE: usize = 100;
/// At `MAX_VALUES_PER_DEVICE`, a new value replaces one that has not been reported for this long.
const ABANDONED_AFTER_MS: i64 = 7 * DAY_MS;
/// Estimated memory of a device and of a value, without their text.
const DEVICE_BYTES: usize = 150;
const VALUE_BYTES: usize = 200;

/// One reported value.
#[derive(Clone, Copy)]
pub(crate) struct ValueUpdate<'a> {
    pub(super) device: u64,
    pub(super) name: &'a str,
    pub(super) value: &'a DiscreteValue,
    /// By the gateway's clock.
    pub(super) time_ms: i64,
    pub(super) arrival: Arrival,
}

/// What an update means for the stored data.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum UpdateKind {
    /// It has the current value.
    Repeat,
    /// The device has too many values to take a new one.
    Refused,
    /// It is older than the current value, and only enters the history.
    BackDated,
    /// It enters the history now, and is applied again at its time.
    Forecast,
    Change,
    /// A new value, for which the named one is deleted.
    Replacement(String),
    /// The value has become unavailable.
    Outage,
    /// A good value, changed or not, that ends an outage.
    Recovery,
}

impl UpdateKind {
    pub(super) fn is_written(&self) -> bool {
        !matches!(self, Self::Repeat | Self::Refused)
    }
}

#[derive(Clone)]
pub(crate) struct ValueState {
    pub(crate) name: String,
    pub(crate) value: DiscreteValue,
    /// The time of the last report, or of the last change if the state has been loaded since.
    pub(crate) time_ms: i64,
    /// The time in the stored row.
    written_ms: i64,
    /// The time of the newest number with the same name, as when a cover's state is `OPEN` (1) and then `STOP`.
    number_ms: i64,
}

impl ValueState {
    pub(super) fn written(name: String, value: DiscreteValue, time_ms: i64) -> Self {
        Self { name, value, time_ms, written_ms: time_ms, number_ms: i64::MIN }
    }

    pub(super) fn bytes(&self) -> usize {
        VALUE_BYTES + self.name.len() + self.value.text_bytes()
    }

    /// A time in the future comes from a wrong clock, and must not freeze the value.
    fn is_newer_than(&self, update: ValueUpdate<'_>, now_ms: i64) -> bool {
        update.time_ms < self.time_ms && self.time_ms <= now_ms
    }

    fn classify(&self, update: ValueUpdate<'_>, now_ms: i64) -> UpdateKind {
        let is_same = self.value == *update.value;
        if is_same && update.arrival.is_overtaken && update.time_ms <= self.time_ms {
            return UpdateKind::BackDated;
        }
        if self.is_newer_than(update, now_ms) {
            return if is_same { UpdateKind::Repeat } else { UpdateKind::BackDated };
        }
        if is_same {
            // An on/off value can come with its own number, which does not supersede it.
            let is_own_number = matches!(self.value, DiscreteValue::OnOff(_)) && self.number_ms == update.time_ms;
            let follows_number = self.written_ms < self.number_ms && self.number_ms <= update.time_ms && !is_own_number;
            return if follows_number { UpdateKind::Change } else { UpdateKind::Repeat };
        }
        UpdateKind::Change
    }
}

/// The discrete values of one device.
#[derive(Clone, Default)]
pub(crate) struct DiscreteState {
    pub(crate) values: Vec<ValueState>,
    pub(crate) outages: Outages,
    /// The [`NewObject::series_hash`] of the last measurement that concerned none of `values` and `outages`.
    unrelated_series: Option<u64>,
}

/// States by the id of their device.
pub(crate) type DiscreteStates = BTreeMap<u64, DiscreteState>;

impl DiscreteState {
    pub(crate) fn get(&self, name: &str) -> Option<&ValueState> {
        self.values.iter().find(|state| state.name == name)
    }

    fn get_mut(&mut self, name: &str) -> Option<&mut ValueState> {
        self.values.iter_mut().find(|state| state.name == name)
    }

    pub(super) fn bytes(&self) -> usize {
        DEVICE_BYTES + self.outages.bytes() + self.values.iter().map(ValueState::bytes).sum::<usize>()
    }

    pub(super) fn classify(&self, update: ValueUpdate<'_>, now_ms: i64) -> UpdateKind {
        let ValueUpdate { name, time_ms, .. } = update;
        if update.arrival.timing == Timing::Forecast {
            return UpdateKind::Forecast;
        }
        if *update.value == DiscreteValue::Unavailable {
            let is_outdated = self.get(name).is_some_and(|state| state.is_newer_than(update, now_ms));
            let begins = !is_outdated && self.outages.is_started_by(name, time_ms, now_ms);
            return match (begins, update.arrival.is_overtaken) {
                (true, _) => UpdateKind::Outage,
                (false, true) => UpdateKind::BackDated,
                (false, false) => UpdateKind::Repeat,
            };
        }
        match self.classify_value(update, now_ms) {
            UpdateKind::Repeat | UpdateKind::Change if self.outages.is_ended_by(name, time_ms, now_ms) => {
                UpdateKind::Recovery
            }
            kind => kind,
        }
    }

    fn classify_value(&self, update: ValueUpdate<'_>, now_ms: i64) -> UpdateKind {
        if let Some(state) = self.get(update.name) {
            return state.classify(update, now_ms);
        }
        if self.values.len() < MAX_VALUES_PER_DEVICE {
            return UpdateKind::Change;
        }
        let abandoned = self.values.iter().filter(|state| state.time_ms < update.time_ms - ABANDONED_AFTER_MS);
        match abandoned.min_by_key(|state| state.time_ms) {
            Some(oldest) => UpdateKind::Replacement(oldest.name.clone()),
            None => UpdateKind::Refused,
        }
    }

    /// Applies an update, for which [`Self::classify`] has returned `kind`.
    pub(super) fn apply(&mut self, update: ValueUpdate<'_>, kind: &UpdateKind, now_ms: i64) {
        match kind {
            UpdateKind::Refused | UpdateKind::Forecast | UpdateKind::BackDated => return,
            UpdateKind::Outage => {
                self.unrelated_series = None;
                return self.outages.begin(update.name, update.time_ms);
            }
            _ if *update.value == DiscreteValue::Unavailable => {
                return self.outages.extend(update.name, update.time_ms);
            }
            UpdateKind::Recovery => self.outages.end(update.name),
            UpdateKind::Replacement(name) => self.values.retain(|state| state.name != *name),
            _ => {}
        }
        let Some(state) = self.get_mut(update.name) else {
            self.values.push(ValueState::written(update.name.to_owned(), update.value.clone(), update.time_ms));
            self.unrelated_series = None;
            return;
        };
        if state.is_newer_than(update, now_ms) {
            return;
        }
        state.time_ms = update.time_ms;
        if kind.is_written() {
            state.value = update.value.clone();
            state.written_ms = update.time_ms;
        }
    }

    pub(super) fn replace(&mut self, name: &str, stored: Option<(DiscreteValue, i64)>) {
        self.values.retain(|state| state.name != name);
        self.values.extend(stored.map(|(value, time_ms)| ValueState::written(name.to_owned(), value, time_ms)));
        self.unrelated_series = None;
    }

    /// Notes the numbers in a measurement that have the name of a discrete value or of an outage.
    pub(super) fn note_numbers(&mut self, measurement: &NewObject) {
        // Such numbers are rare, and most devices always send the same series.
        if self.unrelated_series == Some(measurement.series_hash) {
            return;
        }
        self.unrelated_series = Some(measurement.series_hash);
        if self.values.is_empty() && self.outages.names().next().is_none() {
            return;
        }
        let Some(time_ms) = measurement.arrival.current_ms(measurement.time_ms) else { return };
        measurement.readings().for_each(|number| {
            if let Some(state) = self.values.iter_mut().find(|state| number.name.is_displayed_as(&state.name)) {
                state.number_ms = time_ms;
                self.unrelated_series = None;
            }
            if self.outages.note_number(|name| number.name.is_displayed_as(name), time_ms) {
                self.unrelated_series = None;
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::discrete::outages::MAX_OUTAGES;

    fn report(state: &mut DiscreteState, name: &str, value: &DiscreteValue, time_ms: i64) -> UpdateKind {
        let update = ValueUpdate { device: 1, name, value, time_ms, arrival: Arrival::default() };
        let kind = state.classify(update, 100);
        state.apply(update, &kind, 100);
        kind
    }

    #[test]
    fn only_the_beginning_of_each_outage_of_a_number_is_written() {
        let mut state = DiscreteState::default();
        for time_ms in [10, 20, 30] {
            assert_eq!(report(&mut state, "t", &DiscreteValue::Unavailable, time_ms), UpdateKind::Outage);
            assert_eq!(report(&mut state, "t", &DiscreteValue::Unavailable, time_ms + 1), UpdateKind::Repeat);
            assert_eq!(state.outages.time_ms("t"), Some(time_ms + 1));
            for time_ms in [time_ms + 2, time_ms + 3] {
                let body = r#""t":{"t":{"value":1}}"#.into();
                state.note_numbers(&NewObject { time_ms, body, series_hash: 7, ..NewObject::default() });
            }
        }
    }

    #[test]
    fn an_outage_keeps_the_last_state_and_ends_with_its_repetition() {
        let mut state = DiscreteState::default();
        let open = DiscreteValue::OnOff(true);
        assert_eq!(report(&mut state, "door", &open, 10), UpdateKind::Change);
        assert_eq!(report(&mut state, "door", &DiscreteValue::Unavailable, 9), UpdateKind::Repeat);
        assert_eq!(report(&mut state, "door", &DiscreteValue::Unavailable, 20), UpdateKind::Outage);
        assert_eq!(state.get("door").map(|door| (&door.value, door.time_ms)), Some((&open, 10)));
        assert_eq!(report(&mut state, "door", &open, 15), UpdateKind::Repeat);
        assert_eq!(report(&mut state, "door", &open, 30), UpdateKind::Recovery);
        assert_eq!(state.outages.time_ms("door"), None);
    }

    #[test]
    fn outages_are_limited_and_take_no_space_from_values() {
        let mut state = DiscreteState::default();
        for index in 0..MAX_OUTAGES {
            assert_eq!(report(&mut state, &index.to_string(), &DiscreteValue::Unavailable, 1), UpdateKind::Outage);
        }
        assert_eq!(report(&mut state, "more", &DiscreteValue::Unavailable, 1), UpdateKind::Repeat);
        assert_eq!(report(&mut state, "door", &DiscreteValue::OnOff(true), 1), UpdateKind::Change);
    }

    #[test]
    fn repeated_series_supersede_a_text_that_appeared_after_them() {
        let stop = DiscreteValue::Text("STOP".to_owned());
        let mut state = DiscreteState::default();
        for time_ms in [10, 20, 30] {
            let body = r#""state":{"state":{"value":1}}"#.into();
            state.note_numbers(&NewObject { time_ms, body, series_hash: 7, ..NewObject::default() });
            let update = ValueUpdate {
                device: 1,
                name: "state",
                value: &stop,
                time_ms: time_ms + 1,
                arrival: Arrival::default(),
            };
            assert_eq!(state.classify(update, 100), UpdateKind::Change, "at {time_ms}");
            state.apply(update, &UpdateKind::Change, 100);
            assert_eq!(state.classify(update, 100), UpdateKind::Repeat, "at {time_ms}");
        }
    }
}
