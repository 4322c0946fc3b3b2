//! Opens the session, subscribes to the nodes, keeps looking for missing ones, and watches the server's state.
//!
//! Each connection starts anew instead of transferring the old subscription, which many PLCs cannot do.

use std::rc::Rc;

use super::context::{Stage, TaskContext};
use super::subscription::{KEEP_ALIVE_MS, check_revisions, monitor, subscribe};
use super::value_reader::ValueReader;
use super::variables::{BATCH_SIZE, Variable, add_samples, describe};
use crate::binary::{NodeId, Result, status};
use crate::connection::client::until;
use crate::connection::operations::{Attribute, ValueSource, WORTH_SPLITTING, read_operation, read_parameters};
use crate::connection::service::Service;
use crate::connection::{endpoints, session};
use crate::values::namespaces::Namespaces;
use crate::values::nodes::{Responsiveness, check_type};
use crate::values::problems::Subject;
use crate::values::run_state::{RunState, SERVER_STATE};

const NAMESPACE_ARRAY: NodeId = NodeId::standard(2255);
const MAX_NAMESPACES: usize = 4096;
const RETRY_MS: u64 = 30_000;

pub(crate) async fn run(context: Rc<TaskContext>) -> Result<()> {
    let TaskContext { client, settings, .. } = &*context;
    until(&|| client.is_open()).await;
    let options = &settings.session;
    if context.is_discovery() {
        context.discovered.set(Some(endpoints::discover(client, options.security, &options.trusted).await?));
        return Ok(());
    }
    session::open(client, options).await?;
    context.operations.read_limits(client).await?;
    if let Some(shortest) = settings.nodes.iter().map(|node| node.interval_ms).min()
        && !settings.polls
    {
        context.subscription.set(Some(subscribe(&context, shortest).await?));
    }
    let mut retry_at = 0;
    loop {
        // This read also keeps the session alive.
        let has_new_namespaces = update_namespaces(&context).await?;
        check_server_state(&context).await?;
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

async fn check_server_state(context: &TaskContext) -> Result<()> {
    let data = context.read(&[SERVER_STATE], Attribute::Value).await?.remove(0);
    context.nodes.borrow_mut().set_server_state(RunState::of_server(&context.settings, &data), context.arrival());
    Ok(())
}

/// Returns whether there are new ones.
async fn update_namespaces(context: &TaskContext) -> Result<bool> {
    let mut request = read_parameters(ValueSource::Equipment);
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
    let mut reader = ValueReader::new(ValueSource::Cache);
    for (indexes, ids) in indexes.chunks(BATCH_SIZE).zip(ids.chunks(BATCH_SIZE)) {
        let mut variables = describe(context, ids).await?;
        // Only a value shows whether it is too large. All other nodes are monitored without waiting for their
        // equipment.
        let is_needed = |position: usize, variable: &Variable| {
            let is_responsive = context.nodes.borrow().states[indexes[position]].health == Responsiveness::Responsive;
            !variable.exists || (!variable.has_fixed_size && is_responsive)
        };
        add_samples(context, &mut reader, ids, &mut variables, &is_needed).await?;
        let found = activate(context, indexes, ids, variables)?;
        if let Some(subscription) = context.subscription.get() {
            monitor(context, subscription, &found).await?;
        }
    }
    if let Some(subscription) = context.subscription.get() {
        check_revisions(context, subscription);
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
    for ((&index, id), Variable { exists, sample, is_array, unit, .. }) in indexes.iter().zip(ids).zip(variables) {
        if sample.status == status::TIMEOUT {
            nodes.states[index].health = Responsiveness::Suspect;
        }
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
            nodes.activate(index, id.clone(), sample.data_type, is_array, unit, arrival.unix_ms);
            found.push((index, id));
        }
    }
    Ok(found)
}
