//! An encoded point that has not been committed yet.

use std::collections::HashSet;

use tidegate_base::reading::{DiscreteValue, ValueName};
use tidegate_base::time::timestamps;
use tidegate_core::device_data::object::{Arrival, NewObject};
use tidegate_core::discrete::cache::DiscreteReport;
use tidegate_core::measurements::measurement::series_hash;
use tidegate_core::mixed_batch::ParsedObject;
use tidegate_influxql::FieldType;

use super::point_spec::{MAX_TEXT_BYTES, PointSpec};
use crate::line_protocol::Field;
use crate::point::{self, POINT_TYPE};

pub(super) struct NewPoint {
    pub(super) line_number: usize,
    pub(super) device: u64,
    pub(super) time_ns: i64,
    pub(super) body: Vec<u8>,
    /// See [`NewObject::series_hash`].
    series_hash: u64,
    /// Its strings and booleans as text and on/off values, for rules and charts.
    states: Vec<(String, DiscreteValue)>,
}

impl NewPoint {
    pub(super) fn new(spec: &PointSpec<'_>) -> Self {
        let PointSpec { line_number, device, time_ns, fragment, unit, .. } = *spec;
        let renamed = spec.new_key.map(|key| [Field { key: key.into(), ..spec.fields[0].clone() }]);
        let fields = renamed.as_ref().map_or(spec.fields, |fields| fields.as_slice());
        let mut states = Vec::new();
        for Field { key, field_type, value } in fields {
            let name = ValueName { fragment, series: key };
            match field_type {
                FieldType::Boolean => {
                    states.push((name.displayed().into_owned(), DiscreteValue::OnOff(value == "true")));
                }
                FieldType::String => {
                    let start = &value[..value.floor_char_boundary(MAX_TEXT_BYTES)];
                    states.push((name.displayed().into_owned(), DiscreteValue::Text(start.to_owned())));
                }
                FieldType::Float | FieldType::Integer | FieldType::Unsigned => {}
            }
        }
        let series_hash = point::series_hash(fragment, fields);
        Self { line_number, device, time_ns, body: point::encode(time_ns, fragment, fields, unit), series_hash, states }
    }

    /// What identifies the point.
    pub(super) fn key(&self) -> (u64, i64) {
        (self.device, self.time_ns)
    }

    /// Adds the fields of a stored point that this one lacks.
    pub(super) fn merge_stored(&mut self, stored_body: &[u8]) {
        if self.body != stored_body {
            self.body = point::merge(stored_body, &self.body);
            self.series_hash = series_hash(&self.body);
        }
    }

    /// Replaces the body with that of several lines, and adds the states of the `earlier` ones that this one lacks.
    pub(super) fn merge_earlier(&mut self, merged_body: Vec<u8>, earlier: Vec<Self>) {
        self.series_hash = series_hash(&merged_body);
        self.body = merged_body;
        let earlier_states = earlier.into_iter().rev().flat_map(|point| point.states);
        let mut names = HashSet::new();
        for (name, value) in std::mem::take(&mut self.states).into_iter().chain(earlier_states) {
            if names.insert(name.clone()) {
                self.states.push((name, value));
            }
        }
    }

    /// The measurement, and the report of the states if there are any.
    pub(super) fn into_parts(self, arrival: Arrival) -> (ParsedObject, Option<DiscreteReport>) {
        let time_ms = point::to_ms(self.time_ns);
        let mut measurement = NewObject::default();
        measurement.kind = POINT_TYPE.into();
        measurement.time = timestamps::format_ms(time_ms).into();
        measurement.time_ms = time_ms;
        measurement.body = self.body.into();
        measurement.series_hash = self.series_hash;
        let has_states = !self.states.is_empty();
        let report =
            has_states.then(|| DiscreteReport { time_ms, values: self.states.into(), has_objects: true, arrival });
        (ParsedObject::Measurement(measurement).with_arrival(arrival), report)
    }
}
