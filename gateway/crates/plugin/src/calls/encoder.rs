//! Encodes commands, on the live instance that also decodes the device's messages.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tidegate_base::clock::Clock;
use tidegate_base::message::SourceId;

use crate::host::control_call::ControlCall;
use crate::host::functions::{CallBatch, SourcedInput};
use crate::sandbox::bindings::script::exports::tidegate::plugin::encoding;
use crate::sandbox::guest::{CallResult, Guest, LiveInstance, PluginCall, call_each, fault_from_error, refusal_fault};
use crate::{DeviceValue, PluginFault, PluginInstance, Plugins};

/// The limit on the topic and the payload together. A command stays in memory while it is pending.
const MAX_COMMAND_BYTES: usize = 16 << 10;
/// Failures are held against this source, so that a broken encoder does not count against the devices' messages.
const COMMAND_SOURCE: &str = "$commands";

/// A command to encode. See `command` in `wit/plugin.wit`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EncodeRequest {
    /// The id of the command.
    pub id: u64,
    /// The external id of the device.
    pub external_id: String,
    /// The type of that id.
    pub external_id_type: String,
    /// The name of the value.
    pub name: String,
    /// `None` for a button.
    pub value: Option<DeviceValue>,
    /// When the command expires, in milliseconds since 1970.
    pub deadline_ms: i64,
    /// The context of the device's declaration, if it has one.
    pub context: Option<String>,
    /// What to do with the device's timer. Only for a value that has one.
    pub timer: Option<TimerRequest>,
}

/// What a command does with the timer that switches an on/off value back.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TimerRequest {
    /// Sets the value, and starts the timer in place of one that is running.
    Start {
        /// The time after which the device switches back.
        duration_ms: u32,
    },
    /// Sets the value for good, and stops a timer that is running.
    Cancel,
}

/// The MQTT message for a command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EncodedCommand {
    /// The caller must check that this is a valid topic within [`PluginInstance::command_topics`].
    pub topic: String,
    /// The payload.
    pub payload: Bytes,
}

impl Plugins {
    /// Returns a message for each command, in order. The instance must be a decoder.
    pub fn encode<'a>(
        &'a self,
        instance: &'a PluginInstance,
        requests: Vec<EncodeRequest>,
    ) -> BoxFuture<'a, Vec<Result<EncodedCommand, PluginFault>>> {
        Box::pin(async move {
            let source = SourceId::from(COMMAND_SOURCE);
            let to_input = |input| Arc::new(SourcedInput { source: source.clone(), input });
            let inputs: Vec<_> = requests.into_iter().map(to_input).collect();
            let mut results = Vec::with_capacity(inputs.len());
            // The pool ends a decoder's batch when it takes long. Continue only while the encoder works.
            while results.len() < inputs.len() {
                let rest = inputs[results.len()..].to_vec();
                let part = self.0.pool.run_one::<EncoderCall>(instance, rest).await;
                instance.record_batch(&part);
                let part = part.per_message;
                let has_succeeded = part.iter().any(Result::is_ok);
                results.extend(part.into_iter().take_while(|result| *result != Err(PluginFault::Stopped)));
                if !has_succeeded {
                    break;
                }
            }
            let fault = if self.0.pool.is_stopped() { PluginFault::Stopped } else { PluginFault::Deadline };
            results.resize(inputs.len(), Err(fault));
            results
        })
    }
}

struct EncoderCall;

impl PluginCall for EncoderCall {
    type Input = SourcedInput<EncodeRequest>;
    type Output = EncodedCommand;

    fn call(
        live: &mut LiveInstance,
        batch: &CallBatch<Self::Input>,
    ) -> Result<Vec<Result<EncodedCommand, PluginFault>>, PluginFault> {
        call_each(live, batch, |live, request| encode(live, &request.input))
    }
}

fn encode(live: &mut LiveInstance, request: &EncodeRequest) -> CallResult<EncodedCommand> {
    // Nothing would store the keys that an encoder changes.
    live.store.data_mut().source = None;
    let encoder = if let Guest::Decoder(decoder, _) = &live.guest { decoder.encoder() } else { None };
    let Some(encoder) = encoder else {
        return Ok(Err(refusal_fault("it cannot encode commands; build it for the world 'codec'")));
    };
    let command = encoding::Command {
        id: request.id,
        external_id: &request.external_id,
        external_id_type: &request.external_id_type,
        name: &request.name,
        value: request.value.as_ref().map(DeviceValue::to_guest),
        now: Clock::system().now_ms(),
        deadline: request.deadline_ms,
        context: request.context.as_deref(),
    };
    live.store.data_mut().set_clock(|| command.now);
    live.store.data_mut().control = ControlCall { timer: request.timer, ..ControlCall::default() };
    let encoded = encoder.call_encode(&mut live.store, command);
    let encoded = encoded.map_err(|error| fault_from_error(&live.store, &error))?;
    // A stored declaration can outlast its plugin. The device must not stay on without the timer that was asked for.
    let starts_timer = matches!(request.timer, Some(TimerRequest::Start { .. }));
    if starts_timer && encoded.is_ok() && !live.store.data().control.is_timer_read {
        return Ok(Err(refusal_fault("it cannot start the device's timer; remove the `lease`, or change the decoder")));
    }
    Ok(encoded.map_err(|text| refusal_fault(&text)).and_then(from_guest))
}

fn from_guest(encoding::Encoded { topic, payload }: encoding::Encoded) -> Result<EncodedCommand, PluginFault> {
    let bytes = topic.len() + payload.len();
    if bytes > MAX_COMMAND_BYTES {
        let text = format!("a command of {bytes} bytes, above the limit of {MAX_COMMAND_BYTES}");
        return Err(PluginFault::Output(text.into()));
    }
    Ok(EncodedCommand { topic, payload: payload.into() })
}
