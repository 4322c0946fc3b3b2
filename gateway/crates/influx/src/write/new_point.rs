//! An encoded point that has not been committed yet.

use tidegate_base::reading::{DiscreteValue, ValueName};
use tidegate_base::time::timestamps;
use tidegate_core::device_data::object::{Arrival, NewObject};
use tidegate_core::discrete::cache::DiscreteReport;
use tidegate_core::measurements::measurement::series_hash;
use tidegate_core::mixed_batch::ParsedObject;
use tidegate_influxql::FieldType;

use crate::line_protocol::Field;
use crate::point::{self, POINT_TYPE};

/// The limit of the gateway's text values. Only InfluxQL shows a longer string whole.
const MAX_TEXT_BYTES: usize = 255;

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
    pub(super) fn new(
        line_number: usize,
        device: u64,
        time_ns: i64,
        fragment: &str,
        fields: &[Field<'_>],
        unit: &str,
    ) -> Self {
        let mut states = Vec::new();
        for Field { key, field_type, value } in fields {
            let name = ValueName { fragment, series: key };
            match field_type {
                FieldType::Boolean => states.push((name.to_string(), DiscreteValue::OnOff(value == "true"))),
                FieldType::String => {
                    let start = &value[..value.floor_char_boundary(MAX_TEXT_BYTES)];
                    states.push((name.to_string(), DiscreteValue::Text(start.to_owned())));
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

    /// Adds the fields of an earlier line that this one lacks.
    pub(super) fn merge_earlier(&mut self, earlier: &Self) {
        self.merge_stored(&earlier.body);
        let is_missing = |name: &String| self.states.iter().all(|(own, _)| own != name);
        let missing: Vec<_> = earlier.states.iter().filter(|(name, _)| is_missing(name)).cloned().collect();
        self.states.extend(missing);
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
