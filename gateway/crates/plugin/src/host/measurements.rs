//! The host side of the interface `measurements`, through which decoders pass numbers without writing JSON.
//!
//! It is an import, because another form of body in the result of `decode` would break existing components. A guest can
//! call it any number of times, so the limits on results already apply here.

use std::sync::Arc;

use tidegate_base::typed_measurement::{ReadingSpans, TypedMeasurement};

use crate::calls::outcome::check_amounts;
use crate::sandbox::bindings::decoder::tidegate::plugin::measurements::Host;
use crate::{DecodedBody, DecodedObject, PluginFault, PluginLimits};

/// The measurements of a decoder's current call.
pub(crate) struct AddedMeasurements {
    bodies: Vec<DecodedBody>,
    /// `count` and `bytes` include the measurements that were not kept.
    count: usize,
    bytes: usize,
    max_count: usize,
    max_bytes: usize,
    fault: Option<PluginFault>,
}

impl AddedMeasurements {
    pub(crate) fn new(limits: &PluginLimits) -> Self {
        let max_count = limits.results_per_message;
        Self { bodies: Vec::new(), count: 0, bytes: 0, max_count, max_bytes: limits.output_bytes, fault: None }
    }

    /// Forgets what an earlier call has added.
    pub(crate) fn clear(&mut self) {
        self.bodies.clear();
        self.count = 0;
        self.bytes = 0;
        self.fault = None;
    }

    /// Fills the empty bodies of the returned measurements, in order.
    pub(crate) fn move_into(&mut self, objects: &mut [DecodedObject]) -> Result<(), PluginFault> {
        if let Some(fault) = self.fault.take() {
            return Err(fault);
        }
        let is_empty = |body: &DecodedBody| matches!(body, DecodedBody::Json(text) if text.is_empty());
        let mut waiting = objects.iter_mut().filter(|object| object.is_measurement() && is_empty(&object.body));
        for body in self.bodies.drain(..) {
            let unmatched = || PluginFault::Output("no object with an empty body for `measurements.add`".into());
            waiting.next().ok_or_else(unmatched)?.body = body;
        }
        Ok(())
    }

    fn try_add(&mut self, kind: String, time: Option<i64>, text: String, spans: &[u32]) -> Result<(), PluginFault> {
        let (readings, []) = spans.as_chunks() else {
            return Err(PluginFault::Output("spans that are not eight offsets for each reading".into()));
        };
        let bytes = body_bytes(readings).max(text.len()).saturating_add(kind.len());
        self.count += 1;
        self.bytes = self.bytes.saturating_add(bytes);
        check_amounts(&[
            (self.count, "results", self.max_count, "plugins.results_per_message"),
            (self.bytes, "bytes of results", self.max_bytes, "plugins.output_bytes"),
        ])?;
        let measurement = TypedMeasurement::new(kind, time, text, readings.iter().map(to_spans));
        let measurement =
            measurement.map_err(|error| PluginFault::Output(format!("an invalid reading: {error}").into()))?;
        self.bodies.push(DecodedBody::Typed { measurement: Arc::new(measurement), bytes });
        Ok(())
    }
}

impl Host for AddedMeasurements {
    fn add(&mut self, kind: String, time: Option<i64>, text: String, spans: Vec<u32>) -> wasmtime::Result<()> {
        if let Err(fault) = self.try_add(kind, time, text, &spans) {
            self.fault = Some(fault);
        }
        Ok(())
    }
}

fn to_spans(offsets: &[u32; 8]) -> ReadingSpans {
    let [fragment, series, number, unit] = [0, 2, 4, 6].map(|index| offsets[index]..offsets[index + 1]);
    ReadingSpans { fragment, series, number, unit: (unit.end > 0).then_some(unit) }
}

/// Roughly the size of the readings as JSON. It can be far above that of their text, because spans can overlap.
fn body_bytes(readings: &[[u32; 8]]) -> usize {
    let punctuation = readings.len() * r#","":{"value":}"#.len();
    let (spans, _) = readings.as_flattened().as_chunks();
    spans.iter().map(|[start, end]| end.saturating_sub(*start) as usize).fold(punctuation, usize::saturating_add)
}
