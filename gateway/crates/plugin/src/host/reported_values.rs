//! The host side of the interface `values`, through which decoders report on/off and text values.
//!
//! It is an import, because a further field in the result of `decode` would break existing components. A value beyond a
//! limit gives a notice and not a fault, so that the message's measurements are still stored.

use tidegate_base::json::is_too_long;
use tidegate_base::reading::DiscreteValue;
use wasmtime::Result;

use super::functions::HostState;
use crate::ReportedValues;
use crate::sandbox::bindings::decoder::tidegate::plugin::{notices, values};

const MAX_VALUES_PER_MESSAGE: usize = 1000;
const MAX_NAME_BYTES: usize = 255;
const MAX_TEXT_BYTES: usize = 255;

impl HostState {
    /// Returns what the last call has reported.
    pub(crate) fn take_values(&mut self) -> Vec<ReportedValues> {
        self.value_count = 0;
        std::mem::take(&mut self.values)
    }

    fn leave_out_values(&mut self, subject: &str, reason: &str) -> Result<()> {
        let text = format!("on/off, text or unavailable values are left out, because {reason}");
        notices::Host::report(self, subject.to_owned(), text)
    }

    /// Adds values to those of the current message, within its limits.
    pub(super) fn report_values(
        &mut self,
        external_id: String,
        external_id_type: Option<String>,
        time: Option<i64>,
        values: impl ExactSizeIterator<Item = (String, DiscreteValue)>,
    ) -> Result<()> {
        let Some(message) = &self.raw_message else { return Ok(()) };
        let time_ms = time.unwrap_or(message.time_ms).max(0);
        if is_too_long(&external_id) || external_id_type.as_deref().is_some_and(is_too_long) {
            return self.leave_out_values("values:device", "the device's id has more than 256 characters; shorten it");
        }
        let reported = values.len();
        let mut values: Vec<_> = values.filter(|(name, _)| (1..=MAX_NAME_BYTES).contains(&name.len())).collect();
        if values.len() < reported {
            let reason = format!("a name must have 1 to {MAX_NAME_BYTES} bytes; rename them");
            self.leave_out_values("values:name", &reason)?;
        }
        // One message can carry the availability of all devices behind a hub.
        let bindings = self.discovery.bindings.as_deref().unwrap_or_default();
        let remaining = MAX_VALUES_PER_MESSAGE + bindings.len() - self.value_count;
        if values.len() > remaining {
            values.truncate(remaining);
            let reason = format!("a message has more than {MAX_VALUES_PER_MESSAGE}; exclude some");
            self.leave_out_values("values:message", &reason)?;
        }
        if !values.is_empty() {
            self.value_count += values.len();
            self.values.push(ReportedValues { external_id, external_id_type, time_ms, values: values.into() });
        }
        Ok(())
    }
}

impl values::Host for HostState {
    fn report(
        &mut self,
        external_id: String,
        external_id_type: Option<String>,
        time: Option<i64>,
        values: Vec<values::NamedValue>,
    ) -> Result<()> {
        self.report_values(external_id, external_id_type, time, values.into_iter().map(from_guest))
    }
}

fn from_guest(values::NamedValue { name, value }: values::NamedValue) -> (String, DiscreteValue) {
    match value {
        values::DiscreteValue::OnOff(is_on) => (name, DiscreteValue::OnOff(is_on)),
        values::DiscreteValue::Text(mut text) => {
            text.truncate(text.floor_char_boundary(MAX_TEXT_BYTES));
            text.shrink_to_fit();
            (name, DiscreteValue::Text(text))
        }
    }
}
