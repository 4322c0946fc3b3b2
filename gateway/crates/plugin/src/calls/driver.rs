//! Passes one event to a driver, and checks the step that it returns. The input limits the rate of steps.

use bytes::Bytes;
use serde::de::IgnoredAny;

use super::outcome::check_amounts;
use crate::host::control_call::ControlCall;
use crate::host::driver::state::DriverState;
use crate::host::functions::truncate;
use crate::sandbox::bindings::script::exports::tidegate::plugin::driving;
pub use crate::sandbox::bindings::script::exports::tidegate::plugin::driving::{
    Answer as QueryAnswer, CommandResult, DriverMessage, Step as DriverStep,
};
use crate::sandbox::guest::{Guest, LiveInstance, OutputLimits, fault_from_error, refusal_fault};
use crate::{DeviceValue, PluginFault};

const MAX_SEND_BYTES: usize = 64 << 10;
const MAX_TOPIC_BYTES: usize = 1024;
const MAX_PROBLEMS: usize = 64;

/// Why a driver is called.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DriverEvent {
    /// A connection has been opened.
    Opened {
        /// `None` for TCP.
        baud: Option<u32>,
    },
    /// Bytes have arrived.
    Received(Bytes),
    /// The driver's timer is due.
    Timer,
    /// A new command is waiting.
    Command,
    /// An operator has a question.
    Query {
        /// Identifies the answer.
        id: u32,
        /// JSON text.
        request: String,
    },
    /// The connection has ended, or could not be opened.
    Closed,
}

/// A command that the driver has not started yet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WaitingCommand {
    /// The id of the command.
    pub id: u64,
    /// The external id of the device.
    pub external_id: String,
    /// The name of the value.
    pub name: String,
    /// `None` for a button.
    pub value: Option<DeviceValue>,
}

impl DriverEvent {
    fn to_guest(&self) -> driving::Event<'_> {
        match self {
            Self::Opened { baud } => driving::Event::Opened(baud.map_or(driving::Link::Tcp, driving::Link::Serial)),
            Self::Received(bytes) => driving::Event::Received(bytes),
            Self::Timer => driving::Event::Timer,
            Self::Command => driving::Event::Command,
            Self::Query { id, request } => driving::Event::Query(driving::Query { id: *id, request }),
            Self::Closed => driving::Event::Closed,
        }
    }
}

impl WaitingCommand {
    fn to_guest(&self) -> driving::WaitingCommand<'_> {
        let Self { id, external_id, name, value } = self;
        driving::WaitingCommand { id: *id, external_id, name, value: value.as_ref().map(DeviceValue::to_guest) }
    }
}

pub(crate) fn handle(
    live: &mut LiveInstance,
    event: &DriverEvent,
    elapsed_ms: u64,
    commands: &[WaitingCommand],
) -> Result<DriverStep, PluginFault> {
    let driver = if let Guest::Decoder(decoder, _) = &live.guest { decoder.driver() } else { None };
    let driver = driver.ok_or_else(|| refusal_fault("it is not a driver"))?;
    let waiting: Vec<_> = commands.iter().map(WaitingCommand::to_guest).collect();
    live.store.data_mut().control = ControlCall::default();
    let step = driver.call_handle(&mut live.store, event.to_guest(), elapsed_ms, &waiting);
    let step = step.map_err(|error| fault_from_error(&live.store, &error))?;
    let state = &live.store.data().driver;
    let mut step = step.map_err(|text| refusal_fault(&state.redact(text)))?;
    check_sizes(&step, live.output_limits)?;
    check_contents(&step, commands).map_err(|what| PluginFault::Output(what.into()))?;
    redact_and_shorten_texts(&mut step, state);
    Ok(step)
}

fn responses(step: &DriverStep) -> impl Iterator<Item = &String> {
    step.answers.iter().flat_map(|answer| &answer.response)
}

fn check_sizes(step: &DriverStep, limits: OutputLimits) -> Result<(), PluginFault> {
    let results = step.messages.len().max(step.results.len()).max(step.answers.len());
    let message_bytes: usize = step.messages.iter().map(|message| message.topic.len() + message.payload.len()).sum();
    let answer_bytes: usize = responses(step).map(String::len).sum();
    check_amounts(&[
        (step.send.len(), "bytes to send", MAX_SEND_BYTES, "for one call"),
        (results, "results", limits.results, "plugins.results_per_message"),
        (message_bytes + answer_bytes, "bytes of results", limits.body_bytes, "plugins.output_bytes"),
    ])
}

fn check_contents(step: &DriverStep, commands: &[WaitingCommand]) -> Result<(), String> {
    if step.messages.iter().any(|message| !(1..=MAX_TOPIC_BYTES).contains(&message.topic.len())) {
        return Err(format!("a message whose topic does not have 1 to {MAX_TOPIC_BYTES} bytes"));
    }
    if responses(step).any(|response| serde_json::from_str::<IgnoredAny>(response).is_err()) {
        return Err("an answer that is not JSON".to_owned());
    }
    let is_waiting = |id| commands.iter().any(|command| command.id == id);
    if let Some(id) = step.started.filter(|id| !is_waiting(*id)) {
        return Err(format!("the start of command {id}, which is not waiting"));
    }
    let mut successes = step.results.iter().filter(|result| result.failure.is_none());
    if let Some(result) = successes.find(|result| is_waiting(result.id) && step.started != Some(result.id)) {
        return Err(format!("a success for command {}, which it has not started", result.id));
    }
    Ok(())
}

/// Also frees the excess, because the input keeps these texts.
fn redact_and_shorten_texts(step: &mut DriverStep, state: &DriverState) {
    if let Some(problems) = &mut step.problems
        && problems.len() > MAX_PROBLEMS
    {
        let omitted = problems.drain(MAX_PROBLEMS - 1..).count();
        problems.push(format!("{omitted} more problems"));
        problems.shrink_to_fit();
    }
    let failures = step.results.iter_mut().filter_map(|result| result.failure.as_mut());
    let errors = step.answers.iter_mut().filter_map(|answer| answer.response.as_mut().err());
    for text in failures.chain(errors).chain(step.problems.iter_mut().flatten()).chain(&mut step.reopen) {
        let redacted = state.redact(std::mem::take(text));
        *text = truncate(&redacted).to_owned();
    }
}
