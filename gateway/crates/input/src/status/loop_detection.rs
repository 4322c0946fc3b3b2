//! Reports what an input has made of messages that the gateway's own outputs have sent, so that loops can be detected;
//! see [`tidegate_engine::output::loop_detection`].

use std::sync::Arc;

use tidegate_base::raw_message::RawMessage;
use tidegate_core::devices::external_id_index::SERIAL_TYPE;
use tidegate_core::mixed_batch::ParsedObject;
use tidegate_engine::output::loop_detection::InputRef;
use tidegate_engine::state_message::STATES;
use tidegate_plugin::StatefulOutcome;

use crate::context::InputContext;
use crate::queue::InputQueue;
use crate::spec::ActiveInput;

/// Call this before the objects are stored. `objects` has those of all `decoded` messages, in order, with their
/// devices.
pub(crate) fn record_decoded(
    context: &InputContext,
    queue: &InputQueue,
    active: &ActiveInput,
    decoded: &[(Arc<RawMessage>, Arc<StatefulOutcome>)],
    objects: &[(u64, ParsedObject)],
) {
    let loops = context.app.outputs.loops();
    if !loops.watch_input() {
        return;
    }
    let input = InputRef { name: queue.name.clone(), filter: Arc::downgrade(&active.filter) };
    let source = &active.spec.source;
    let broker = source.remote_broker();
    let mut remaining = objects;
    for (message, outcome) in decoded {
        let Some((own, rest)) = remaining.split_at_checked(outcome.objects.len()) else { return };
        remaining = rest;
        let topic = source.sent_topic(&queue.name, &message.topic);
        let Some(trail) = loops.find_trail(&queue.tenant, &input, broker.as_ref(), topic, &message.payload) else {
            continue;
        };
        for (device, object) in own {
            loops.record_object(&trail, *device, type_and_time(object));
        }
        for reported in &outcome.values {
            let id_type = reported.external_id_type.as_deref().unwrap_or(SERIAL_TYPE);
            if let Some(device) = context.app.inventory.find_external_id(&queue.tenant, id_type, &reported.external_id)
            {
                loops.record_object(&trail, device, Some((STATES, reported.time_ms)));
            }
        }
    }
}

fn type_and_time(object: &ParsedObject) -> Option<(&str, i64)> {
    let object = match object {
        ParsedObject::Measurement(object) | ParsedObject::Event(object) => object,
        ParsedObject::Alarm(alarm) => &alarm.object,
        ParsedObject::Update(_) => return None,
    };
    Some((&object.kind, object.time_ms))
}
