//! Creates the subscription and its monitored items (Part 4, 5.12.2 and 5.13.2), and checks what the server grants.

use super::context::{Subscription, TaskContext};
use crate::binary::{Error, NodeId, Reader, Result, Writer};
use crate::connection::client::Timeout;
use crate::connection::operations::{Attribute, OperationResult, read_operation};
use crate::connection::service::Service;
use crate::settings::{DriverSettings, MAX_SECONDS};
use crate::values::nodes::NodeState;
use crate::values::problems::Subject;

/// How often the session and the subscription must each show that they are alive.
pub(super) const KEEP_ALIVE_MS: u64 = 5000;
const MAX_KEEP_ALIVE_MS: u64 = 600_000;
/// The server deletes the subscription after this many keep-alive intervals without a request.
const LIFETIME_KEEP_ALIVES: u32 = 6;
const MIN_PUBLISHING_MS: u64 = 100;
const MAX_NOTIFICATIONS: u32 = 2000;
const PRIORITY: u8 = 0;

pub(super) async fn subscribe(context: &TaskContext, shortest_interval_ms: u64) -> Result<Subscription> {
    let requested_ms = shortest_interval_ms.clamp(MIN_PUBLISHING_MS, KEEP_ALIVE_MS);
    let mut request = publishing_parameters(requested_ms);
    request.flag(true); // publishingEnabled
    request.u8(PRIORITY);
    let response = context.client.call(Service::CreateSubscription, &request).await?;
    let mut body = response.body();
    let subscription = read_subscription(body.u32()?, &mut body)?;
    if subscription.interval_ms < 2 * requested_ms {
        return Ok(subscription);
    }
    // Keep-alives are counted in intervals. With a longer one, they would reveal an outage and confirm values too
    // rarely.
    let mut request = Writer::default();
    request.u32(subscription.id).raw(&publishing_parameters(subscription.interval_ms).0).u8(PRIORITY);
    match context.client.call(Service::ModifySubscription, &request).await {
        Err(Error::Refused(..)) => Ok(subscription),
        response => read_subscription(subscription.id, &mut response?.body()),
    }
}

fn publishing_parameters(interval_ms: u64) -> Writer {
    let keep_alive_count = KEEP_ALIVE_MS.div_ceil(interval_ms) as u32;
    let mut parameters = Writer::default();
    parameters.f64(interval_ms as f64).u32(LIFETIME_KEEP_ALIVES * keep_alive_count).u32(keep_alive_count);
    parameters.u32(MAX_NOTIFICATIONS);
    parameters
}

fn read_subscription(id: u32, body: &mut Reader<'_>) -> Result<Subscription> {
    let interval_ms = (body.f64()? as u64).min(MAX_KEEP_ALIVE_MS);
    let _lifetime_count = body.u32()?;
    // Some servers count up to two further intervals.
    let keep_alive_ms = (interval_ms * (u64::from(body.u32()?) + 2)).min(MAX_KEEP_ALIVE_MS);
    Ok(Subscription { id, interval_ms, keep_alive_ms })
}

pub(super) async fn monitor(
    context: &TaskContext,
    subscription: Subscription,
    nodes: &[(usize, &NodeId)],
) -> Result<()> {
    const BOTH_TIMESTAMPS: u32 = 2;
    let mut parameters = Writer::default();
    parameters.u32(subscription.id).u32(BOTH_TIMESTAMPS);
    let items: Vec<_> = nodes.iter().map(|(index, id)| monitored_item(&context.settings, *index, id)).collect();
    let mut remaining = nodes.iter();
    let mut accept = |result: OperationResult<'_, '_>| {
        let (index, _) = remaining.next().expect("invariant: each operation has one result");
        let mut nodes = context.nodes.borrow_mut();
        let status = match result {
            Ok(reader) => {
                let status = reader.status()?;
                read_granted(reader, &mut nodes.states[*index])?;
                status
            }
            Err(status) => status,
        };
        if status.is_bad() {
            nodes.reject(*index, status.explain(), context.arrival());
        }
        Ok(())
    };
    context.operations.monitor.call(&context.client, Timeout::DEFAULT, &parameters, &items, &mut accept).await
}

/// Returns a MonitoredItemCreateRequest. Its handle is the node's index plus 1, because some servers reserve 0.
fn monitored_item(settings: &DriverSettings, index: usize, id: &NodeId) -> Writer {
    const REPORTING: u32 = 2;
    const DATA_CHANGE_FILTER: u32 = 724;
    const ON_STATUS_OR_VALUE: u32 = 1;
    const ABSOLUTE_DEADBAND: u32 = 1;
    let node = &settings.nodes[index];
    let mut item = read_operation(id, Attribute::Value);
    item.u32(REPORTING).u32(index as u32 + 1).f64(node.interval_ms as f64);
    if let Some(deadband) = node.deadband {
        let mut filter = Writer::default();
        filter.u32(ON_STATUS_OR_VALUE).u32(ABSOLUTE_DEADBAND).f64(deadband);
        item.extension_object(DATA_CHANGE_FILTER, &filter);
    } else {
        item.no_extension_object();
    }
    item.u32(settings.queue_size);
    item.flag(true); // discardOldest
    item
}

/// Reads the rest of a MonitoredItemCreateResult.
fn read_granted(reader: &mut Reader<'_>, state: &mut NodeState) -> Result<()> {
    let _item_id = reader.u32()?;
    state.sampling_ms = (reader.f64()? as u64).min(1000 * MAX_SECONDS);
    state.queue_size = reader.u32()?.max(1);
    reader.extension_object()?;
    Ok(())
}

/// Shows a problem if the server's revisions can lose or delay changes.
pub(super) fn check_revisions(context: &TaskContext, subscription: Subscription) {
    let settings = &context.settings;
    let mut nodes = context.nodes.borrow_mut();
    let mut affected = settings.nodes.iter().zip(&nodes.states).filter(|(node, state)| {
        // Servers round intervals, and 0 asks for whatever is fastest.
        let exceeds = |granted_ms, requested_ms| node.interval_ms > 0 && granted_ms > requested_ms + requested_ms / 10;
        let is_slower = exceeds(state.sampling_ms, node.interval_ms)
            || exceeds(subscription.interval_ms, node.interval_ms.max(MIN_PUBLISHING_MS));
        let queued_ms = u64::from(state.queue_size) * state.sampling_ms.max(node.interval_ms);
        let can_overflow = state.queue_size < settings.queue_size && queued_ms < subscription.interval_ms;
        state.id.is_some() && (is_slower || can_overflow)
    });
    let problem = affected.next().map(|(node, state)| {
        format!(
            "the server grants less than `seconds` and `queue` ask for, so changes can be late or missed: it samples \
             `{}` every {} ms with a queue of {}, and publishes every {} ms (affected nodes: {}); use these figures in \
             the settings, or change the server's limits",
            node.name,
            state.sampling_ms,
            state.queue_size,
            subscription.interval_ms,
            1 + affected.count()
        )
    });
    nodes.problems.set(Subject::Revised, problem);
}
