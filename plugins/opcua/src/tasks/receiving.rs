//! Receives the notifications of the subscription (Part 4, 5.13.5).

use std::rc::Rc;

use super::context::{Stage, Subscription, TaskContext};
use crate::binary::{DataValue, Error, NodeId, Reader, Result, Value, Writer};
use crate::connection::client::{Timeout, until};
use crate::connection::service::Service;

const DATA_CHANGE: NodeId = NodeId::standard(811);
const STATUS_CHANGE: NodeId = NodeId::standard(820);
/// Far more than the driver asks for, because some servers ignore that.
const MAX_CHANGES: usize = 30_000;
/// A server's clock that is further ahead is corrected, so that queued changes keep their intervals.
const MAX_LEAD_MS: i64 = 100;

pub(crate) async fn run(context: Rc<TaskContext>) -> Result<()> {
    until(&|| context.stage.get() >= Stage::Active).await;
    match context.subscription.get() {
        Some(subscription) => publish(&context, subscription).await,
        None => Ok(()),
    }
}

/// One request at a time is enough, because the server queues changes until the next.
async fn publish(context: &TaskContext, subscription: Subscription) -> Result<()> {
    let mut last: Option<Notification> = None;
    loop {
        context.wait_for_capacity().await;
        let mut acknowledgements = Writer::default();
        match &last {
            Some(last) if !last.is_keep_alive => acknowledgements.length(1).u32(subscription.id).u32(last.sequence),
            _ => acknowledgements.length(0),
        };
        let timeout = Timeout::Fatal { expected_delay_ms: subscription.keep_alive_ms };
        let call = context.client.send(Service::Publish, &acknowledgements, timeout)?;
        let response = context.client.response(call).await?;
        let mut notification = Notification::read(&mut response.body(), subscription.id)?;
        // A keep-alive has the number of the next notification.
        let expected_sequence = last.map(|last| last.sequence.saturating_add((!last.is_keep_alive).into()));
        if expected_sequence.is_some_and(|expected| notification.sequence > expected) {
            // A new subscription brings the current values.
            return Err("the server has skipped notifications; raise `seconds` if it is overloaded".into());
        }
        record(context, &mut notification)?;
        last = Some(notification);
    }
}

fn record(context: &TaskContext, notification: &mut Notification) -> Result<()> {
    let mut nodes = context.nodes.borrow_mut();
    if notification.changes.iter().any(|(handle, _)| !(1..=nodes.states.len()).contains(handle)) {
        return Err(Error::Invalid("has a value that was not requested"));
    }
    let uses_source_time = context.settings.uses_source_time && context.do_clocks_agree();
    let arrival = context.arrival();
    let lead_ms = Some(context.client.clock_offset.get()).filter(|offset| *offset > MAX_LEAD_MS).unwrap_or_default();
    let mut changes = Vec::with_capacity(notification.changes.len());
    for (handle, mut data) in std::mem::take(&mut notification.changes) {
        data.time = data.time.filter(|_| uses_source_time).map(|time| time - lead_ms);
        changes.push((handle - 1, data));
    }
    nodes.record(changes, arrival);
    if !notification.has_more {
        nodes.refresh(arrival);
    }
    Ok(())
}

/// A response is read completely before it is recorded, so that an invalid one gives no value.
struct Notification {
    sequence: u32,
    is_keep_alive: bool,
    has_more: bool,
    /// With their handles.
    changes: Vec<(usize, DataValue)>,
    /// Counts each element of an array.
    reading_count: usize,
}

impl Notification {
    fn read(body: &mut Reader<'_>, subscription_id: u32) -> Result<Self> {
        if body.u32()? != subscription_id {
            return Err(Error::Invalid("belongs to another subscription"));
        }
        body.skip_numbers()?; // availableSequenceNumbers
        let has_more = body.u8()? != 0;
        let sequence = body.u32()?;
        let _publish_time = body.time()?;
        let count = body.length()?;
        let mut notification =
            Self { sequence, is_keep_alive: count == 0, has_more, changes: Vec::new(), reading_count: 0 };
        for _ in 0..count {
            let (kind, content) = body.extension_object()?;
            let mut content = Reader::new(content);
            if kind == STATUS_CHANGE {
                return Err(
                    format!("the server has ended the subscription with {}", content.status()?.explain()).into()
                );
            }
            if kind == DATA_CHANGE {
                notification.read_changes(&mut content)?;
            }
        }
        Ok(notification)
    }

    fn read_changes(&mut self, content: &mut Reader<'_>) -> Result<()> {
        for _ in 0..content.length()? {
            let handle = content.u32()? as usize;
            let data = content.data_value()?;
            self.reading_count += if let Value::Array(elements) = &data.value { elements.len().max(1) } else { 1 };
            if self.reading_count > MAX_CHANGES {
                return Err(format!("the server sent more than {MAX_CHANGES} changes at once; lower `queue`").into());
            }
            self.changes.push((handle, data));
        }
        Ok(())
    }
}
