//! Collects the values of one poll.
//!
//! A register map fixes its names in advance. So unlike `readings::measurement`, this neither sorts nor checks them,
//! and a value costs little more than formatting its number.

use std::fmt::{Display, Write};

use readings::body::TypedMeasurement;
use readings::measurement::MAX_SERIES;

use crate::wit::{
    AnnouncedValue, Confirmation, DiscreteValue, NamedValue, Settable, SettableKind, ValueClass, ValueFacts,
    ValueTraits,
};

/// A value's name and unit.
#[derive(Debug, Clone)]
pub struct Series {
    name: String,
    unit: Option<String>,
}

impl Series {
    /// The name must be unique in its device, and valid for a fragment and a series.
    pub fn new(name: &str, unit: Option<&str>) -> Self {
        Self { name: name.to_owned(), unit: unit.map(str::to_owned) }
    }
}

/// What a poll says about its device.
#[derive(Debug, Default)]
pub struct Output {
    /// The numbers.
    pub measurements: Vec<TypedMeasurement>,
    /// The on/off and text values.
    pub discrete: Vec<NamedValue>,
    /// The names of the values that the device does not have at present.
    pub unavailable: Vec<String>,
    /// Replaces what the device can set.
    pub settables: Option<Vec<Settable>>,
    /// The traits of some of these values.
    pub traits: Vec<ValueTraits>,
    /// How to show values.
    pub descriptions: Vec<AnnouncedValue>,
    /// The classes of some of these values.
    pub facts: Vec<ValueFacts>,
    /// The subject and the text of each notice.
    pub notices: Vec<(String, String)>,
    series_count: usize,
}

impl Output {
    /// Adds a number, which must display as a JSON number.
    pub fn number(&mut self, series: &Series, number: impl Display) {
        if self.series_count.is_multiple_of(MAX_SERIES) {
            self.measurements.push(TypedMeasurement::telemetry(None));
        }
        self.series_count += 1;
        let measurement = self.measurements.last_mut().expect("invariant: the first series starts a measurement");
        measurement.push(&series.name, series.unit.as_deref(), |text| {
            write!(text, "{number}").expect("invariant: writing to a string cannot fail");
        });
    }

    /// Adds an on/off value. It also becomes the number 1 or 0, because outputs get only measurements.
    pub fn on_off(&mut self, series: &Series, is_on: bool) {
        self.discrete.push(NamedValue { name: series.name.clone(), value: DiscreteValue::OnOff(is_on) });
        self.number(series, u8::from(is_on));
    }

    /// Adds a text value.
    pub fn text(&mut self, name: &str, text: String) {
        self.discrete.push(NamedValue { name: name.to_owned(), value: DiscreteValue::Text(text) });
    }

    /// Says what kind of value this is.
    pub fn describe(&mut self, name: &str, class: ValueClass, is_diagnostic: bool) {
        let name = name.to_owned();
        self.facts.push(ValueFacts { name: name.clone(), class: Some(class), max_age_seconds: None });
        self.descriptions.push(AnnouncedValue { name, label: None, unit: None, is_diagnostic, decimals: None });
    }

    pub(crate) fn availability(&mut self, is_online: bool) {
        self.discrete.push(NamedValue { name: "online".to_owned(), value: DiscreteValue::OnOff(is_online) });
    }
}

/// Declares a value that the driver confirms by reading it back. It is written at most once, unless it is [`absolute`].
pub fn settable(name: &str, kind: SettableKind) -> Settable {
    Settable {
        name: name.to_owned(),
        kind,
        at_most_once: true,
        confirmation: Confirmation::Acknowledgement,
        timeout_seconds: None,
        requires: None,
    }
}

/// Returns the traits of a value that may be written again.
pub fn absolute(name: &str) -> ValueTraits {
    ValueTraits {
        name: name.to_owned(),
        absolute: true,
        optimistic: false,
        advisory_step: false,
        enabled_by: None,
        timer: false,
        timer_topics: Vec::new(),
    }
}
