//! Calls decoders and processors, whose state belongs to the host.
//!
//! The guest gets one message per call. The messages of a source still reach a worker thread together, where each
//! starts from the state that the previous one left. With several messages per call, each guest would have to
//! pass that state from message to message itself.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::json::is_too_long;
use tidegate_base::message::{Action, ApiName, Message, SourceId};
use tidegate_base::raw_message::RawMessage;
use wasmtime::Store;

use super::decoder::DecoderExports;
use super::filter_transform;
use super::new_body::{ReturnedBody, check_output};
use super::outcome::check_amounts;
use crate::host::functions::{CallBatch, CallInput, HostState};
use crate::model::announcement::{Announcement, Binding};
use crate::sandbox::bindings::processor::Processor;
use crate::sandbox::bindings::processor::exports::tidegate::plugin::processing;
use crate::sandbox::guest::{
    CallResult, Guest, LiveInstance, OutputLimits, PluginCall, call_each, fault_from_error, refusal_fault,
};
use crate::scripts::exact_numbers;
use crate::{CommandAcknowledgement, PluginFault, ReportedValues, SettableDeclaration, StatefulOutcome};

const MAX_API_BYTES: usize = 32;
/// A device cannot split its announcement, which may have thousands of values. So with discovery, a call gets more time
/// for each byte of its largest message, up to half a second.
const EXTRA_TIME_PER_BYTE: Duration = Duration::from_micros(10);
const MAX_BYTES_WITH_EXTRA_TIME: usize = 50_000;

/// What a decoder or processor is called for.
#[derive(Clone)]
pub enum StatefulEvent {
    /// A message for a decoder, with the filter that it matched.
    Raw(Arc<RawMessage>, Arc<str>),
    /// A message for a decoder that reads announcements, with the bindings of its topic.
    Bound(Arc<RawMessage>, Arc<[Binding]>),
    /// A message for a processor.
    Message(Arc<Message>),
    /// A processor's timer.
    Wake,
}

/// An event of one source.
#[derive(Clone)]
pub struct StatefulInput {
    /// The source.
    pub source: SourceId,
    /// The source's state before the batch.
    pub state: Bytes,
    /// The event.
    pub event: StatefulEvent,
    /// The gateway's clock.
    pub now_ms: i64,
}

impl StatefulInput {
    /// The time that the plugin's clock shows.
    fn clock_ms(&self) -> i64 {
        match &self.event {
            StatefulEvent::Raw(message, _) | StatefulEvent::Bound(message, _) => message.time_ms,
            StatefulEvent::Message(_) | StatefulEvent::Wake => self.now_ms,
        }
    }
}

/// An input with the current state, which all inputs of its source in the batch share.
pub(crate) struct ChainedInput {
    pub(crate) input: StatefulInput,
    state: Arc<Mutex<Bytes>>,
}

impl ChainedInput {
    pub(crate) fn chain(inputs: Vec<StatefulInput>) -> Vec<Arc<Self>> {
        let mut states = FastHashMap::with_capacity_and_hasher(inputs.len(), Default::default());
        let chain = |input: StatefulInput| {
            let state = states.entry(input.source.clone()).or_insert_with(|| Arc::new(Mutex::new(input.state.clone())));
            Arc::new(Self { state: Arc::clone(state), input })
        };
        inputs.into_iter().map(chain).collect()
    }
}

impl CallInput for ChainedInput {
    fn source(&self) -> &SourceId {
        &self.input.source
    }

    fn bytes(&self) -> usize {
        match &self.input.event {
            StatefulEvent::Raw(message, _) | StatefulEvent::Bound(message, _) => message.payload.len(),
            StatefulEvent::Message(message) => message.body.len(),
            StatefulEvent::Wake => 0,
        }
    }
}

pub(crate) struct StatefulCall;

impl PluginCall for StatefulCall {
    type Input = ChainedInput;
    type Output = Arc<StatefulOutcome>;

    fn buffered_bytes(outcome: &Self::Output) -> usize {
        let value_bytes: usize = outcome.values.iter().map(ReportedValues::bytes).sum();
        let declared_bytes: usize = outcome.declarations.iter().map(SettableDeclaration::bytes).sum();
        let acknowledged_bytes: usize = outcome.acknowledgements.iter().map(CommandAcknowledgement::bytes).sum();
        let announced_bytes: usize = outcome.announcements.iter().map(Announcement::bytes).sum();
        let described_bytes: usize = outcome.descriptions.iter().map(|(id, value)| id.len() + value.bytes()).sum();
        let reported_bytes = value_bytes + declared_bytes + acknowledged_bytes + announced_bytes + described_bytes;
        let bindings = outcome.availability.iter().map(|(binding, _)| binding);
        let availability_bytes: usize = bindings.map(|binding| binding.device.len() + binding.data.len()).sum();
        outcome.result_bytes() + outcome.state.len() + reported_bytes + availability_bytes
    }

    fn call(
        live: &mut LiveInstance,
        batch: &CallBatch<ChainedInput>,
    ) -> Result<Vec<Result<Self::Output, PluginFault>>, PluginFault> {
        live.store.data_mut().budget.extend(extra_time(batch.messages()));
        let mut replaced = Vec::new();
        call_each(live, batch, |live, ChainedInput { input, state }| {
            live.store.data_mut().set_clock(|| input.clock_ms());
            let before = state.lock().clone();
            let result = call_guest(live, input, &before).inspect_err(|_| {
                // The messages of a failed call are retried, from the states that they started with.
                for (state, before) in replaced.drain(..).rev() {
                    *Mutex::lock(state) = before;
                }
            })?;
            let result = result.and_then(|outcome| check_limits(outcome, live.output_limits));
            if let Ok(outcome) = &result
                && outcome.state != before
            {
                *state.lock() = outcome.state.clone();
                replaced.push((&**state, before));
            }
            Ok(result.map(Arc::new))
        })
    }
}

fn extra_time(inputs: &[Arc<ChainedInput>]) -> Duration {
    let bound = inputs.iter().take_while(|chained| matches!(chained.input.event, StatefulEvent::Bound(..)));
    let largest = bound.map(|chained| chained.bytes()).max().unwrap_or_default();
    EXTRA_TIME_PER_BYTE * largest.min(MAX_BYTES_WITH_EXTRA_TIME) as u32
}

fn call_guest(live: &mut LiveInstance, input: &StatefulInput, state: &Bytes) -> CallResult<StatefulOutcome> {
    let LiveInstance { guest, store, output_limits, .. } = live;
    match (&*guest, &input.event) {
        (Guest::Decoder(decoder, _), StatefulEvent::Raw(message, filter)) => {
            decode(decoder, store, message, filter, state)
        }
        (Guest::Decoder(decoder, _), StatefulEvent::Bound(message, bindings)) => {
            store.data_mut().discovery.bindings = Some(Arc::clone(bindings));
            decode(decoder, store, message, "", state)
        }
        (Guest::Processor { processor, is_script }, StatefulEvent::Message(_) | StatefulEvent::Wake) => {
            Ok(process(processor, store, input, state)?.and_then(|processed| {
                let key_writes = store.data_mut().state.take_writes()?.keys;
                let to_message = |emitted| to_message(emitted, input, store.data(), *is_script, *output_limits);
                Ok(StatefulOutcome {
                    messages: processed.messages.into_iter().map(to_message).collect::<Result<_, _>>()?,
                    state: processed.state.into(),
                    key_writes,
                    wake_after_ms: processed.wake_after,
                    is_late: processed.late,
                    ..StatefulOutcome::default()
                })
            }))
        }
        _ => Err(PluginFault::Refused("it is for another kind of message".into())),
    }
}

fn decode(
    decoder: &DecoderExports,
    store: &mut Store<HostState>,
    message: &Arc<RawMessage>,
    filter: &str,
    state: &Bytes,
) -> CallResult<StatefulOutcome> {
    store.data_mut().measurements.clear();
    let decoded = decoder.decode(store, message, filter, state);
    Ok(match decoded.map_err(|error| fault_from_error(store, &error))? {
        Ok(mut outcome) => {
            let host = store.data_mut();
            let writes = host.measurements.move_into(&mut outcome.objects).and_then(|()| host.state.take_writes());
            writes.map(|writes| StatefulOutcome { key_writes: writes.keys, ..outcome })
        }
        Err(text) => Err(refusal_fault(&text)),
    })
}

fn process(
    processor: &Processor,
    store: &mut Store<HostState>,
    input: &StatefulInput,
    state: &[u8],
) -> Result<Result<processing::Processed, PluginFault>, PluginFault> {
    let context = processing::Context { source: input.source.as_str(), state, now: input.now_ms };
    let exports = processor.tidegate_plugin_processing();
    let processed = if let StatefulEvent::Message(message) = &input.event {
        let Some(body) = filter_transform::body_text(message) else {
            return Ok(Err(refusal_fault(
                "the body is not text; put the processor before the transform that encodes it",
            )));
        };
        let (api, action) = (message.api.as_str(), message.action.as_str());
        let message = processing::MessageParam {
            api,
            action,
            type_: filter_transform::kind(message),
            time: filter_transform::time(message),
            body,
        };
        exports.call_process(&mut *store, message, context)
    } else {
        exports.call_wake(&mut *store, context)
    };
    Ok(processed.map_err(|error| fault_from_error(store, &error))?.map_err(|text| refusal_fault(&text)))
}

/// Validates a message that a processor emitted. Its API and action become header lines of a notification.
fn to_message(
    emitted: processing::MessageResult,
    input: &StatefulInput,
    host: &HostState,
    is_script: bool,
    limits: OutputLimits,
) -> Result<Arc<Message>, PluginFault> {
    let processing::MessageResult { api, action, type_: kind, time, mut body } = emitted;
    let invalid = |what: &str| PluginFault::Output(format!("a message whose {what}").into());
    if api.is_empty() || api.len() > MAX_API_BYTES || !api.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        return Err(invalid("api is not a name such as 'measurements'"));
    }
    let action = Action::ALL.into_iter().find(|known| known.as_str() == action);
    let action = action.ok_or_else(|| invalid("action is not CREATE, UPDATE or DELETE"))?;
    if kind.iter().chain(&time).any(|text| is_too_long(text)) {
        return Err(invalid("type or time is longer than 256 characters"));
    }
    let received = if let StatefulEvent::Message(received) = &input.event { Some(received) } else { None };
    if let Some(text) = received.filter(|_| is_script).and_then(|received| filter_transform::body_text(received)) {
        body = exact_numbers::restore_digits(text, body).map_err(|text| refusal_fault(&text))?;
    }
    let same_api = received.map(|received| &received.api).filter(|received| received.as_str() == api);
    let mut message = Message {
        tenant: host.tenant.clone(),
        api: same_api.cloned().unwrap_or_else(|| ApiName::from(api)),
        action,
        source: input.source.clone(),
        kind: kind.map(Into::into),
        time: time.unwrap_or_default().into(),
        body: Bytes::new(),
        record: None,
    };
    message.body = check_output(ReturnedBody::Text(body), None, &message, limits)?.bytes;
    Ok(Arc::new(message))
}

fn check_limits(outcome: StatefulOutcome, limits: OutputLimits) -> Result<StatefulOutcome, PluginFault> {
    let amounts = [
        (outcome.objects.len() + outcome.messages.len(), "results", limits.results, "plugins.results_per_message"),
        (outcome.result_bytes(), "bytes of results", limits.body_bytes, "plugins.output_bytes"),
        (outcome.state.len(), "bytes of state", limits.state_bytes, "plugins.state_bytes"),
    ];
    check_amounts(&amounts)?;
    Ok(outcome)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_discovery_gets_extra_time_and_only_once_for_a_batch() {
        let message = |bytes| Arc::new(RawMessage { payload: vec![0; bytes], ..RawMessage::default() });
        for (event, expected_ms) in [
            (StatefulEvent::Raw(message(1_000), "#".into()), 0),
            (StatefulEvent::Bound(message(1_000), Arc::default()), 10),
            (StatefulEvent::Bound(message(1 << 20), Arc::default()), 500),
        ] {
            let input = StatefulInput { source: "a".into(), state: Bytes::new(), event, now_ms: 0 };
            assert_eq!(extra_time(&ChainedInput::chain(vec![input; 3])).as_millis(), expected_ms);
        }
    }
}
