//! Puts a state message into the measurement that came with it, for outputs whose format sends both as one message.
//!
//! This happens after the plugins, so a filter that drops the measurement does not drop the states. Held messages stay
//! separate.

use std::sync::Arc;

use bytes::Bytes;
use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::message::Message;
use tidegate_base::time::timestamps;

use super::RoutedMessage;
use crate::backlog::TopicMessage;
use crate::state_message::{STATES, STATES_FRAGMENT, VALUES_FIELD, body_fields};

/// The last message of each subscription, if that is a measurement.
#[derive(Default)]
pub(super) struct StateJoiner(FastHashMap<u64, QueuedMeasurement>);

struct QueuedMeasurement {
    request_index: usize,
    /// Its position among the topic messages of its request.
    position: usize,
    message: Arc<Message>,
}

impl StateJoiner {
    /// Appends `new` to the `messages` of its request, or joins it to an earlier one if `fits` accepts the result.
    pub(super) fn add(
        &mut self,
        routed: &RoutedMessage,
        new: TopicMessage,
        messages: &mut Vec<TopicMessage>,
        fits: impl Fn(&Bytes) -> bool,
    ) {
        let previous = self.0.remove(&routed.route.id);
        let RoutedMessage { request_index, message, .. } = routed;
        match message.api.as_str() {
            _ if new.held.is_some() || routed.content_type.is_some() => {}
            "measurements" => {
                let position = messages.len();
                let queued = QueuedMeasurement { request_index: *request_index, position, message: message.clone() };
                self.0.insert(routed.route.id, queued);
            }
            STATES => {
                if let Some(previous) = previous.filter(|previous| previous.request_index == *request_index)
                    && let Some(joined) = join(&messages[previous.position].body, &previous.message, message)
                    && fits(&joined)
                {
                    let measurement = &mut messages[previous.position];
                    measurement.body = joined;
                    measurement.record = new.record.or(measurement.record);
                    return;
                }
            }
            _ => {}
        }
        messages.push(new);
    }
}

/// Returns `frame`, the stored form of `measurement`, with the values of `states`.
fn join(frame: &[u8], measurement: &Message, states: &Message) -> Option<Bytes> {
    let time_ms = |message: &Message| timestamps::parse(&message.time).ok();
    if measurement.source != states.source || time_ms(measurement) != time_ms(states) {
        return None;
    }
    let values = body_fields(&states.body)?.get(VALUES_FIELD)?;
    let fields = body_fields(&measurement.body)?;
    if fields.iter().next().is_none() || fields.iter().any(|field| field.name == STATES_FRAGMENT) {
        return None;
    }
    let open = frame.trim_ascii_end().strip_suffix(b"}")?;
    let field = format!(",\"{STATES_FRAGMENT}\":{values}}}");
    Some([open, field.as_bytes()].concat().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_json_objects_of_one_device_and_time_are_joined() {
        let message = |body: &'static str| Message::example(body.into());
        let states = message(r#"{"values":{"mode":"eco"}}"#);
        let joined = |measurement: &Message| join(&measurement.body, measurement, &states);
        let expected = r#"{"a":1.50,"tidegate_States":{"mode":"eco"}}"#;
        assert_eq!(joined(&message("{\"a\":1.50}\n")), Some(expected.into()));
        for body in ["{}", "a {b}", r#"{"tidegate_States":null}"#] {
            assert_eq!(joined(&message(body)), None, "{body}");
        }
        assert_eq!(joined(&Message { source: "7".into(), ..message(r#"{"a":1}"#) }), None);
        assert_eq!(joined(&Message { time: "2026-01-01T00:00:00Z".into(), ..message(r#"{"a":1}"#) }), None);
    }
}
