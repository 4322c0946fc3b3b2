//! Opens the session, subscribes to the nodes (Part 4, 5.12.2 and 5.13.2), and keeps looking for missing ones.
//!
//! Each connection starts anew instead of transferring the old subscription, which many PLCs cannot do.

use std::rc::Rc;

use super::context::{Stage, Subscription, TaskContext};
use super::variables::{BATCH_SIZE, Variable, inspect};
use crate::binary::{NodeId, Reader, Result, Status, Writer};
use crate::connection::client::until;
use crate::connection::operations::{Attribute, OperationResult, WORTH_SPLITTING, read_operation, read_parameters};
use crate::connection::policy::SecurityChoice;
use crate::connection::service::Service;
use crate::connection::{endpoints, session};
use crate::settings::DriverSettings;
use crate::values::namespaces::Namespaces;
use crate::values::nodes::check_type;
use crate::values::problems::Subject;

const NAMESPACE_ARRAY: NodeId = NodeId::standard(2255);
const MAX_NAMESPACES: usize = 4096;
/// How often the session and the subscription must each show that they are alive.
const KEEP_ALIVE_MS: u64 = 5000;
const MAX_KEEP_ALIVE_MS: u64 = 600_000;
/// The server deletes the subscription after this many keep-alive intervals without a request.
const LIFETIME_KEEP_ALIVES: u32 = 6;
const RETRY_MS: u64 = 30_000;
const MIN_PUBLISHING_MS: u64 = 100;
const MAX_NOTIFICATIONS: u32 = 2000;

pub(crate) async fn run(context: Rc<TaskContext>) -> Result<()> {
    let TaskContext { client, settings, .. } = &*context;
    until(&|| client.is_open()).await;
    let options = &settings.session;
    if client.security.is_none() && options.security != SecurityChoice::None {
        context.discovered.set(Some(endpoints::discover(client, options.security, &options.trusted).await?));
        return Ok(());
    }
    session::open(client, options).await?;
    context.operations.read_limits(client).await?;
    if let Some(shortest) = settings.nodes.iter().map(|node| node.interval_ms).min()
        && !settings.polls
    {
        context.subscription.set(Some(subscribe(&context, shortest.clamp(MIN_PUBLISHING_MS, KEEP_ALIVE_MS)).await?));
    }
    let mut retry_at = 0;
    loop {
        // This read also keeps the session alive.
        let has_new_namespaces = update_namespaces(&context).await?;
        context.stage.set(context.stage.get().max(Stage::Active));
        check_clock(&context);
        if has_new_namespaces || client.now() >= retry_at {
            add_missing_nodes(&context).await?;
            context.stage.set(Stage::Ready);
            // Repeated, because the device may have been deleted, or the last declaration lost.
            context.nodes.borrow_mut().must_declare = true;
            retry_at = client.now() + RETRY_MS;
        }
        client.sleep(KEEP_ALIVE_MS).await;
    }
}

async fn subscribe(context: &TaskContext, interval_ms: u64) -> Result<Subscription> {
    let keep_alive_count = KEEP_ALIVE_MS.div_ceil(interval_ms) as u32;
    let mut request = Writer::default();
    request.f64(interval_ms as f64).u32(LIFETIME_KEEP_ALIVES * keep_alive_count).u32(keep_alive_count);
    request.u32(MAX_NOTIFICATIONS);
    request.flag(true); // publishingEnabled
    request.u8(0); // priority
    let response = context.client.call(Service::CreateSubscription, &request).await?;
    let mut body = response.body();
    let id = body.u32()?;
    let interval_ms = (body.f64()? as u64).min(MAX_KEEP_ALIVE_MS);
    let _lifetime_count = body.u32()?;
    // Some servers count up to two further intervals.
    let keep_alive_ms = (interval_ms * (u64::from(body.u32()?) + 2)).min(MAX_KEEP_ALIVE_MS);
    Ok(Subscription { id, interval_ms, keep_alive_ms })
}

/// Returns whether there are new ones.
async fn update_namespaces(context: &TaskContext) -> Result<bool> {
    let mut request = read_parameters();
    request.length(1).raw(&read_operation(&NAMESPACE_ARRAY, Attribute::Value).0);
    let response = context.client.call(Service::Read, &request).await?;
    let mut body = response.body();
    body.expect_results(1)?;
    let Some(count @ 1..=MAX_NAMESPACES) = body.string_array_length()? else {
        return Err(
            "the server gives no usable list of its namespaces; allow the user to read the object Server".into()
        );
    };
    let mut uris = Vec::new();
    for _ in 0..count {
        uris.push(body.text()?.replace(char::is_control, " "));
    }
    let mut namespaces = context.namespaces.borrow_mut();
    if uris == namespaces.uris {
        return Ok(false);
    }
    if !uris.starts_with(&namespaces.uris) {
        return Err("the server has reordered its namespaces".into());
    }
    *namespaces = Namespaces::new(uris, &context.settings.nodes, &*context.client.host)?;
    context.nodes.borrow_mut().problems.set(Subject::Namespaces, namespaces.problem());
    Ok(true)
}

fn check_clock(context: &TaskContext) {
    let needs_clock = context.settings.uses_source_time && context.subscription.get().is_some();
    let problem = (needs_clock && !context.do_clocks_agree()).then(|| {
        let seconds = context.client.clock_offset.get() / 1000;
        format!(
            "the server's clock differs from the gateway's by {seconds} seconds, so readings get the gateway's time; \
             set the clocks, or `time = \"gateway\"`"
        )
    });
    context.nodes.borrow_mut().problems.set(Subject::Clock, problem);
}

async fn add_missing_nodes(context: &TaskContext) -> Result<()> {
    let mut indexes = Vec::new();
    let mut ids = Vec::new();
    let arrival = context.arrival();
    for (index, node) in context.settings.nodes.iter().enumerate() {
        let mut nodes = context.nodes.borrow_mut();
        if nodes.states[index].id.is_some() && !nodes.states[index].has_vanished {
            continue;
        }
        match context.namespaces.borrow().resolve(&node.address) {
            Ok(id) => {
                indexes.push(index);
                ids.push(id);
            }
            Err(problem) => nodes.reject(index, problem, arrival),
        }
    }
    for (indexes, ids) in indexes.chunks(BATCH_SIZE).zip(ids.chunks(BATCH_SIZE)) {
        let variables = inspect(context, ids).await?;
        let found = activate(context, indexes, ids, variables)?;
        if let Some(subscription) = context.subscription.get() {
            monitor(context, subscription, &found).await?;
        }
    }
    Ok(())
}

/// Returns the nodes that can be monitored.
fn activate<'a>(
    context: &TaskContext,
    indexes: &[usize],
    ids: &'a [NodeId],
    variables: Vec<Variable>,
) -> Result<Vec<(usize, &'a NodeId)>> {
    let mut nodes = context.nodes.borrow_mut();
    let arrival = context.arrival();
    let mut found = Vec::new();
    for ((&index, id), Variable { exists, sample, unit }) in indexes.iter().zip(ids).zip(variables) {
        if nodes.states[index].id.is_some() {
            if exists && nodes.states[index].has_vanished && !context.settings.polls {
                return Err("the server has replaced nodes, which need a new subscription".into());
            }
        } else if !exists || WORTH_SPLITTING.contains(&sample.status) {
            // A value that the server cannot send would also spoil the notifications of other nodes.
            nodes.reject(index, sample.status.explain(), arrival);
        } else if let Err(problem) = check_type(&sample) {
            nodes.reject(index, problem, arrival);
        } else {
            nodes.activate(index, id.clone(), &sample, unit, arrival.unix_ms);
            found.push((index, id));
        }
    }
    Ok(found)
}

async fn monitor(context: &TaskContext, subscription: Subscription, nodes: &[(usize, &NodeId)]) -> Result<()> {
    const BOTH_TIMESTAMPS: u32 = 2;
    let mut parameters = Writer::default();
    parameters.u32(subscription.id).u32(BOTH_TIMESTAMPS);
    let items: Vec<_> = nodes.iter().map(|(index, id)| monitored_item(&context.settings, *index, id)).collect();
    let mut remaining = nodes.iter();
    let mut accept = |result: OperationResult<'_, '_>| {
        let (index, _) = remaining.next().expect("invariant: each operation has one result");
        let status = result.map_or_else(Ok, read_item_status)?;
        if status.is_bad() {
            context.nodes.borrow_mut().reject(*index, status.explain(), context.arrival());
        }
        Ok(())
    };
    context.operations.monitor.call(&context.client, &parameters, &items, &mut accept).await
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

fn read_item_status(reader: &mut Reader<'_>) -> Result<Status> {
    let status = reader.status()?;
    let _item_id = reader.u32()?;
    let _sampling_interval = reader.f64()?;
    let _queue_size = reader.u32()?;
    reader.extension_object()?;
    Ok(status)
}
