//! Builds the [state messages](tidegate_engine::state_message) of a commit, for the outputs that have `includeStates`.
//!
//! Most devices repeat their states in every message. Queueing those would double the writes of an output, and undo
//! the savings of its filters. So a value is sent only if:
//!
//! - it has changed;
//! - it is reported for the first time since the start, or since an output has asked for states; or
//! - it is a text in a live message without other results, such as the second press of a button.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ptr;
use std::sync::Arc;

use serde_json::json;
use tidegate_base::json::{write_field, write_string_field};
use tidegate_base::message::{Action, Message, RecordRef, Tenant};
use tidegate_base::reading::DiscreteValue;
use tidegate_base::text::shorten;
use tidegate_base::time::timestamps;
use tidegate_engine::state_message::{STATES, VALUES_FIELD};

use super::cache::DiscreteReport;
use super::device_state::ValueUpdate;
use super::record_ids::state_sequence;
use crate::api::Api;
use crate::device_data::object::{Timing, with_braces};
use crate::subscriptions::sent_values::FirstReports;

/// Further values go into another message, because a frame that is too large would fail the whole commit.
const MAX_VALUE_BYTES: usize = 8 << 10;
/// Estimated JSON around a name and a text.
const VALUE_OVERHEAD_BYTES: usize = 10;
const MAX_TEXT_CHARS: usize = 200;

/// The state messages that have not been added to the request yet, in order for each device.
#[derive(Default)]
pub(crate) struct StateMessages<'a>(BTreeMap<u64, VecDeque<PendingStates<'a>>>);

struct PendingStates<'a> {
    /// That of the raw message; see [`state_sequence`].
    sequence: u64,
    time_ms: i64,
    values: Vec<(&'a str, &'a DiscreteValue)>,
    bytes: usize,
    /// The last of the values that history keeps.
    record: Option<RecordRef>,
}

impl<'a> StateMessages<'a> {
    /// Chooses the values to send. `changes` are those of `reports` that differ from the value before.
    pub(crate) fn select(
        first_reports: &mut FirstReports,
        reports: &[&'a (u64, DiscreteReport)],
        changes: &[(ValueUpdate<'_>, u64)],
    ) -> Self {
        // In a burst, a change and its repetitions have the same time. Only the value's address tells them apart.
        let key = |device: u64, time_ms: i64, value: &DiscreteValue| (device, time_ms, ptr::from_ref(value).addr());
        let mut row_ids: HashMap<_, _> = changes
            .iter()
            .map(|(change, row_id)| (key(change.device, change.time_ms, change.value), *row_id))
            .collect();
        let mut messages = Self::default();
        for (device, report) in reports.iter().copied().filter(|(_, report)| report.arrival.timing != Timing::Due) {
            let time_ms = report.arrival.current_ms(report.time_ms).unwrap_or(report.time_ms);
            let is_occurrence = !report.has_objects && !report.arrival.is_retained;
            for (name, value) in report.values.iter() {
                let is_first = first_reports.insert(*device, name);
                let record = row_ids.remove(&key(*device, time_ms, value)).map(|id| RecordRef { id, time_ms });
                if is_first || record.is_some() || (is_occurrence && matches!(value, DiscreteValue::Text(_))) {
                    messages.push(*device, report, (name, value), record);
                }
            }
        }
        messages
    }

    /// A decoder can make several reports of one raw message. They share a state message.
    fn push(
        &mut self,
        device: u64,
        report: &DiscreteReport,
        (name, value): (&'a str, &'a DiscreteValue),
        record: Option<RecordRef>,
    ) {
        let sequence = state_sequence(report.arrival);
        let time_ms = report.time_ms;
        let bytes = VALUE_OVERHEAD_BYTES + name.len() + value.text_bytes();
        let queue = self.0.entry(device).or_default();
        if let Some(last) = queue.back_mut()
            && (last.sequence, last.time_ms) == (sequence, time_ms)
            && last.bytes + bytes <= MAX_VALUE_BYTES
            && last.values.iter().all(|(other, _)| *other != name)
        {
            last.values.push((name, value));
            last.bytes += bytes;
            last.record = record.or(last.record);
        } else {
            queue.push_back(PendingStates { sequence, time_ms, values: vec![(name, value)], bytes, record });
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Moves the states that a device has sent before the raw message `sequence` to `out`.
    pub(crate) fn move_before(&mut self, tenant: &Tenant, device: u64, sequence: u64, out: &mut Vec<Arc<Message>>) {
        let Some(queue) = self.0.get_mut(&device) else { return };
        while let Some(states) = queue.pop_front_if(|states| states.sequence < sequence) {
            out.push(state_message(tenant, device, states.time_ms, &states.values, states.record));
        }
    }

    /// Moves all remaining states to `out`.
    pub(crate) fn finish(self, tenant: &Tenant, out: &mut Vec<Arc<Message>>) {
        for (device, queue) in self.0 {
            out.extend(
                queue.iter().map(|states| state_message(tenant, device, states.time_ms, &states.values, states.record)),
            );
        }
    }
}

/// Builds the message for values of one device and time.
pub(crate) fn state_message(
    tenant: &Tenant,
    device: u64,
    time_ms: i64,
    values: &[(&str, &DiscreteValue)],
    record: Option<RecordRef>,
) -> Arc<Message> {
    let source = device.to_string();
    let time = timestamps::format_ms(time_ms);
    let mut value_fields = Vec::new();
    for (name, value) in values {
        write_field(name, &json!(value).to_string(), &mut value_fields);
    }
    let mut fields = Vec::new();
    write_field("source", &json!({"id": source}).to_string(), &mut fields);
    write_string_field("type", STATES, &mut fields);
    write_string_field("time", &time, &mut fields);
    write_string_field("text", &shorten(&describe(values), MAX_TEXT_CHARS), &mut fields);
    write_field(VALUES_FIELD, &String::from_utf8_lossy(&with_braces(&value_fields)), &mut fields);
    Arc::new(Message {
        tenant: tenant.clone(),
        api: Api::States.into(),
        action: Action::Create,
        source: source.as_str().into(),
        kind: Some(STATES.into()),
        time: time.into(),
        body: with_braces(&fields).into(),
        record,
    })
}

/// For people, as in `mode: eco, online: true`.
fn describe(values: &[(&str, &DiscreteValue)]) -> String {
    let describe_one = |(name, value): &(&str, &DiscreteValue)| match value {
        DiscreteValue::OnOff(is_on) => format!("{name}: {is_on}"),
        DiscreteValue::Text(text) => format!("{name}: {text}"),
        DiscreteValue::Unavailable => format!("{name}: unavailable"),
    };
    values.iter().map(describe_one).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::Value;

    use super::*;
    use crate::device_data::object::Arrival;

    fn report(sequence: u64, values: impl IntoIterator<Item = (String, DiscreteValue)>) -> (u64, DiscreteReport) {
        let arrival = Arrival { sequence, ..Arrival::default() };
        (7, DiscreteReport { time_ms: 0, values: values.into_iter().collect(), has_objects: true, arrival })
    }

    fn values_of(messages: &[Arc<Message>]) -> Vec<Value> {
        messages
            .iter()
            .map(|message| serde_json::from_slice::<Value>(&message.body).unwrap()["values"].take())
            .collect()
    }

    #[test]
    fn reports_of_one_raw_message_share_a_message_up_to_its_limit() {
        let texts = (0..40).map(|index| (format!("t{index}"), DiscreteValue::Text("x".repeat(255))));
        let reports = [
            report(1, [("door".to_owned(), DiscreteValue::OnOff(true))]),
            report(1, [("probe".to_owned(), DiscreteValue::Unavailable)]),
            report(2, texts),
        ];
        let mut states = StateMessages::select(&mut FirstReports::new(Arc::default()), &reports.each_ref(), &[]);
        let mut messages = Vec::new();
        states.move_before(&"t".into(), 7, 2, &mut messages);
        assert_eq!(values_of(&messages), [json!({"door": true, "probe": null})]);
        states.finish(&"t".into(), &mut messages);
        let counts: Vec<_> = values_of(&messages).iter().map(|values| values.as_object().unwrap().len()).collect();
        assert_eq!(counts, [2, 30, 10]);
    }
}
