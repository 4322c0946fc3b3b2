//! Carries out commands: writes each once in the node's exact type (Part 4, 5.10.4), and reads it back.
//!
//! Commands start in order, and one at a time unless one takes long, as with a dead machine or a late effect.

use std::pin::pin;
use std::rc::Rc;

use super::context::{Stage, TaskContext};
use crate::binary::{DataType, DataValue, Error, NodeId, Result, Status, Value, Writer, status};
use crate::connection::client::Timeout;
use crate::connection::operations::{Attribute, ValueSource};
use crate::connection::service::Service;
use crate::settings::NodeSettings;
use crate::values::run_state::{RunState, SERVER_STATE};
use crate::wit::{CommandResult, DeviceValue, WaitingCommand};

/// How long a command holds back the next one.
const MAX_HOLD_MS: u64 = 2000;
const READ_BACK_DELAY_MS: u64 = 250;
/// A PLC applies a write in its next cycle. A node that has another value after this time may be a trigger.
const CYCLE_WAIT_MS: u64 = 750;
/// A server in front of a device can confirm a write before it passes it on.
const FORWARDING_WAIT_MS: u64 = 5000;
/// The driver cannot see a command's deadline. This is beyond the default, at which the gateway ends the command
/// itself.
const ASYNCHRONOUS_WAIT_MS: u64 = 60_000;
/// A server can be late with a sample.
const SAMPLING_MARGIN_MS: u64 = 5000;
/// A command's number is a 64-bit float, which may have rounded a larger integer.
const MAX_EXACT_INTEGER: i64 = (1 << 53) - 1;
/// A server that passes writes on to a device can answer with these although the device has got the value.
const INCONCLUSIVE: [Status; 3] = [status::TIMEOUT, status::COMMUNICATION_ERROR, status::NO_COMMUNICATION];

pub(crate) struct StartedWrite {
    pub(crate) command_id: u64,
    call: u32,
    index: usize,
    node: NodeId,
    value: Value,
}

/// Sends the oldest command that is possible, and fails those before it.
pub(crate) fn start(context: &TaskContext, commands: &[WaitingCommand]) -> Option<StartedWrite> {
    if context.stage.get() != Stage::Ready || context.blocks_next_write.get() || !context.client.can_send_now() {
        return None;
    }
    for command in commands {
        match send(context, command) {
            Ok(None) => {}
            Ok(Some(write)) => {
                context.blocks_next_write.set(true);
                context.busy_devices.borrow_mut().push(context.settings.nodes[write.index].device);
                context.nodes.borrow_mut().states[write.index].last_write = write.call;
                return Some(write);
            }
            Err(error) => {
                context.results.borrow_mut().push(CommandResult { id: command.id, failure: Some(error.to_string()) });
            }
        }
    }
    None
}

/// Returns `None` if the command has to wait.
fn send(context: &TaskContext, command: &WaitingCommand) -> Result<Option<StartedWrite>> {
    let settings = &context.settings;
    let is_target = |node: &NodeSettings| {
        node.is_writable && node.name == command.name && settings.devices[node.device] == command.external_id
    };
    let index = settings.nodes.iter().position(is_target).ok_or("the device has no such node that is `writable`")?;
    let nodes = context.nodes.borrow();
    match nodes.run_state(index) {
        // A stopped PLC would store the value, and act on it whenever it starts again.
        RunState::Stopped(reason) => return Err(format!("nothing was written, because {reason}").into()),
        RunState::Pending => return Ok(None),
        RunState::Running if context.busy_devices.borrow().contains(&settings.nodes[index].device) => return Ok(None),
        RunState::Running => {}
    }
    let state = &nodes.states[index];
    let Some(node) = state.id.clone().filter(|_| !state.has_vanished) else {
        return Err(format!("nothing was written: {}", nodes.problems.of_node(index).unwrap_or_default()).into());
    };
    if state.is_array || !state.data_type.is_writable() {
        return Err("only a single number, Boolean or String can be written".into());
    }
    let value = match (&command.value, state.data_type) {
        (Some(DeviceValue::OnOff(is_on)), DataType::Boolean) => Value::Boolean(*is_on),
        (Some(DeviceValue::Text(text)), DataType::String) => Value::Text(text.clone()),
        (Some(DeviceValue::Number(number)), data_type) if data_type.is_number() => {
            convert(*number, data_type, &settings.nodes[index])?
        }
        (_, data_type) => return Err(format!("the value does not fit the node's type, {data_type:?}").into()),
    };
    let mut request = Writer::default();
    request.length(1).node_id(&node).u32(Attribute::Value as u32);
    request.null(); // indexRange
    request.data_value(&value, state.data_type);
    let call = context.client.send(Service::Write, &request, Timeout::Tolerated { limit_ms: settings.timeout_ms })?;
    Ok(Some(StartedWrite { command_id: command.id, call, index, node, value }))
}

fn convert(number: f64, data_type: DataType, node: &NodeSettings) -> Result<Value> {
    // The gateway may have checked the command against earlier settings.
    if !(node.min.unwrap_or(f64::MIN)..=node.max.unwrap_or(f64::MAX)).contains(&number) {
        return Err("the number is outside the node's `min` and `max`".into());
    }
    let (min, max): (i64, i64) = match data_type {
        DataType::SByte => (i8::MIN.into(), i8::MAX.into()),
        DataType::Int16 => (i16::MIN.into(), i16::MAX.into()),
        DataType::Int32 => (i32::MIN.into(), i32::MAX.into()),
        DataType::Int64 => (-MAX_EXACT_INTEGER, MAX_EXACT_INTEGER),
        DataType::Byte => (0, u8::MAX.into()),
        DataType::UInt16 => (0, u16::MAX.into()),
        DataType::UInt32 => (0, u32::MAX.into()),
        DataType::UInt64 => (0, MAX_EXACT_INTEGER),
        DataType::Float if (number as f32).is_finite() => return Ok(Value::Float(number as f32)),
        DataType::Float => return Err("the number is too large for the node's type, Float".into()),
        _ => return Ok(Value::Double(number)),
    };
    if number.fract() != 0.0 || !(min..=max).contains(&(number as i64)) {
        return Err(format!("the node's type, {data_type:?}, takes whole numbers from {min} to {max}").into());
    }
    Ok(if min < 0 { Value::Signed(number as i64) } else { Value::Unsigned(number as u64) })
}

pub(crate) async fn finish(context: Rc<TaskContext>, write: StartedWrite) -> Result<()> {
    // A repetition of the old value would look like a manual change.
    context.nodes.borrow_mut().states[write.index].refresh_at = None;
    let mut verification = pin!(verify_write(&context, &write));
    let early_outcome = context.client.within(MAX_HOLD_MS, verification.as_mut()).await;
    context.blocks_next_write.set(false);
    let failure = match early_outcome {
        Some(outcome) => outcome?,
        None => verification.await?,
    };
    if !is_replaced(&context, &write) {
        schedule_refresh(&context, write.index);
    }
    context.results.borrow_mut().push(CommandResult { id: write.command_id, failure });
    Ok(())
}

fn is_replaced(context: &TaskContext, write: &StartedWrite) -> bool {
    context.nodes.borrow().states[write.index].last_write != write.call
}

/// A write without lasting effect causes no notification. Repeating the subscription's value then corrects the one that
/// was read back, and gives a rule the reading that it waits for before it tries again.
fn schedule_refresh(context: &TaskContext, index: usize) {
    let state = &mut context.nodes.borrow_mut().states[index];
    let sampling_ms = state.sampling_ms.max(context.settings.nodes[index].interval_ms);
    let publishing_ms = context.subscription.get().map_or(0, |subscription| subscription.interval_ms);
    state.refresh_at.get_or_insert(context.client.now() + 2 * (sampling_ms + publishing_ms) + SAMPLING_MARGIN_MS);
}

/// Returns why the command has failed.
async fn verify_write(context: &TaskContext, write: &StartedWrite) -> Result<Option<String>> {
    let node = &context.settings.nodes[write.index];
    let response = context.client.response(write.call).await;
    context.busy_devices.borrow_mut().retain(|device| *device != node.device);
    let status = match response {
        Ok(response) => {
            let mut body = response.body();
            body.expect_results(1)?;
            let status = body.status()?.without_flags();
            if status.is_bad() && !INCONCLUSIVE.contains(&status) {
                return Ok(Some(Service::Write.refusal(status).to_string()));
            }
            status
        }
        // The response as a whole has failed, perhaps after the write.
        Err(Error::Refused(_, status)) => status,
        Err(error) => return Err(error),
    };
    let found = match wait_for_value(context, write, status).await? {
        ReadBack::Written => return Ok(None),
        ReadBack::Inconclusive(reason) => return Ok(Some(format!("it may have been written, but {reason}"))),
        ReadBack::Mismatch(found) => found,
    };
    if status.is_bad() {
        return Ok(Some(format!("it may have been written, but reads back as {found} after {}", status.explain())));
    }
    if node.is_absolute {
        return Ok(Some(format!("the server accepted the write, but the node reads back as {found}")));
    }
    // The node may be write-only, or a trigger that the PLC resets.
    context.client.host.report_unconfirmed(write.command_id);
    Ok(None)
}

enum ReadBack {
    Written,
    /// The node's value or status.
    Mismatch(String),
    /// The node's value proves nothing, for this reason.
    Inconclusive(String),
}

/// Reports the written value as soon as the node has it. `status` is the server's answer to the write.
async fn wait_for_value(context: &TaskContext, write: &StartedWrite, status: Status) -> Result<ReadBack> {
    let is_absolute = context.settings.nodes[write.index].is_absolute;
    let completes_asynchronously = is_absolute && status == status::COMPLETES_ASYNCHRONOUSLY;
    let wait_ms = if completes_asynchronously {
        ASYNCHRONOUS_WAIT_MS.max(context.settings.timeout_ms)
    } else if is_absolute || status.is_bad() {
        FORWARDING_WAIT_MS
    } else {
        CYCLE_WAIT_MS
    };
    let started = context.client.now();
    loop {
        let (data, run_state) = read_with_run_state(context, write).await?;
        if is_replaced(context, write) {
            return Ok(ReadBack::Inconclusive("a newer command has set the value".to_owned()));
        }
        if let RunState::Stopped(reason) = run_state {
            return Ok(ReadBack::Inconclusive(reason));
        }
        if !data.status.is_bad() && data.value == write.value {
            context.nodes.borrow_mut().report_written(write.index, &write.value, context.client.host.now());
            return Ok(ReadBack::Written);
        }
        let waited_ms = context.client.now() - started;
        // Only an announced completion is worth further reads of equipment that may be dead.
        if data.status.is_bad() && (!completes_asynchronously || waited_ms >= wait_ms) {
            return Ok(ReadBack::Mismatch(data.status.to_string()));
        }
        if waited_ms >= wait_ms {
            return Ok(ReadBack::Mismatch(data.value.to_json()));
        }
        context.client.sleep(READ_BACK_DELAY_MS.max(waited_ms / 10)).await;
    }
}

/// The state is read together with the value, because the driver may not have been notified of a stop yet.
async fn read_with_run_state(context: &TaskContext, write: &StartedWrite) -> Result<(DataValue, RunState)> {
    let settings = &context.settings;
    let device = settings.nodes[write.index].device;
    let indicator = settings.nodes.iter().position(|node| node.device == device && node.running.is_some());
    let mut ids = vec![write.node.clone(), SERVER_STATE];
    ids.extend(indicator.and_then(|index| context.nodes.borrow().states[index].id.clone()));
    let mut values = context.read_values(&ids, ValueSource::Equipment).await?;
    let server_state = RunState::of_server(settings, &values[1]);
    let device_state =
        indicator.zip(values.get(2)).and_then(|(index, data)| context.nodes.borrow().indicated_state(index, data));
    let run_state = device_state.filter(|_| server_state == RunState::Running).unwrap_or(server_state);
    Ok((values.swap_remove(0), run_state))
}
