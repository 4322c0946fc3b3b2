//! Carries out one command at a time: writes it once in the node's exact type (Part 4, 5.10.4), and reads it back.

use std::rc::Rc;

use super::context::{Stage, TaskContext};
use crate::binary::{DataType, Error, NodeId, Result, Status, Value, Writer, status};
use crate::connection::operations::Attribute;
use crate::connection::service::Service;
use crate::settings::NodeSettings;
use crate::wit::{CommandResult, DeviceValue, WaitingCommand};

/// A PLC applies a write in its next cycle.
const MAX_READ_BACKS: u8 = 4;
const READ_BACK_DELAY_MS: u64 = 250;
/// A server can sample more slowly than requested.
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
    if context.stage.get() != Stage::Ready || context.is_writing.get() || !context.client.can_send_now() {
        return None;
    }
    for command in commands {
        match send(context, command) {
            Ok(write) => {
                context.is_writing.set(true);
                return Some(write);
            }
            Err(error) => {
                context.results.borrow_mut().push(CommandResult { id: command.id, failure: Some(error.to_string()) });
            }
        }
    }
    None
}

fn send(context: &TaskContext, command: &WaitingCommand) -> Result<StartedWrite> {
    let settings = &context.settings;
    let is_target = |node: &NodeSettings| {
        node.is_writable && node.name == command.name && settings.devices[node.device] == command.external_id
    };
    let index = settings.nodes.iter().position(is_target).ok_or("the device has no such node that is `writable`")?;
    let nodes = context.nodes.borrow();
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
    let call = context.client.send(Service::Write, &request, 0)?;
    Ok(StartedWrite { command_id: command.id, call, index, node, value })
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
    let failure = verify_write(&context, &write).await?;
    // A write without lasting effect causes no notification. Repeating the subscription's value then corrects the one
    // that was read back, and gives a rule the reading that it waits for before it tries again.
    let publishing_ms = context.subscription.get().map_or(0, |subscription| subscription.interval_ms);
    let delay_ms = 2 * (context.settings.nodes[write.index].interval_ms + publishing_ms) + SAMPLING_MARGIN_MS;
    context.nodes.borrow_mut().states[write.index].refresh_at.get_or_insert(context.client.now() + delay_ms);
    context.results.borrow_mut().push(CommandResult { id: write.command_id, failure });
    context.is_writing.set(false);
    Ok(())
}

async fn verify_write(context: &TaskContext, write: &StartedWrite) -> Result<Option<String>> {
    let inconclusive_status = match context.client.response(write.call).await {
        Ok(response) => {
            let mut body = response.body();
            body.expect_results(1)?;
            match body.status()?.without_flags() {
                status if INCONCLUSIVE.contains(&status) => Some(status),
                status if status.is_bad() => return Ok(Some(Service::Write.refusal(status).to_string())),
                _ => None,
            }
        }
        // The response as a whole has failed, perhaps after the write.
        Err(Error::Refused(_, status)) => Some(status),
        Err(error) => return Err(error),
    };
    let Some(found) = read_mismatch(context, write).await? else { return Ok(None) };
    if let Some(status) = inconclusive_status {
        return Ok(Some(format!("it may have been written, but reads back as {found} after {}", status.explain())));
    }
    if context.settings.nodes[write.index].is_absolute {
        return Ok(Some(format!("the server accepted the write, but the node reads back as {found}")));
    }
    // The node may be write-only, or a trigger that the PLC resets.
    context.client.host.report_unconfirmed(write.command_id);
    Ok(None)
}

/// Returns what the node has, or reports the written value if it has that.
async fn read_mismatch(context: &TaskContext, write: &StartedWrite) -> Result<Option<String>> {
    let mut found = String::new();
    for attempt in 0..MAX_READ_BACKS {
        if attempt > 0 {
            context.client.sleep(READ_BACK_DELAY_MS).await;
        }
        let data = context.read(std::slice::from_ref(&write.node), Attribute::Value).await?.remove(0);
        if data.status.is_bad() {
            return Ok(Some(data.status.to_string()));
        }
        if data.value == write.value {
            context.nodes.borrow_mut().report_written(write.index, &write.value, context.client.host.now());
            return Ok(None);
        }
        found.clear();
        data.value.push_json(&mut found);
    }
    Ok(Some(found))
}
