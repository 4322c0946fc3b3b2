//! Reads all nodes periodically, if the settings ask for that instead of a subscription.
//!
//! One dead machine can hold up a whole request. The nodes of an overdue request therefore leave the regular polls, and
//! [`probe`] reads them one at a time until each has a value again.

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;

use super::context::{Stage, TaskContext};
use super::value_reader::SLOW_READ_MS;
use crate::binary::{DataValue, NodeId, Result, status};
use crate::connection::client::until;
use crate::connection::operations::{MAX_OPERATIONS, ValueSource};
use crate::values::nodes::{NodeState, Responsiveness};

const MIN_POLL_MS: u64 = 10;
/// A request is overdue after this time, or later if the server has needed longer for good values.
const MIN_OVERDUE_MS: u64 = 2000;
/// Between reads of dead nodes, a server that answers one request at a time is free for the regular polls.
const MIN_PROBE_BACKOFF_MS: u64 = 100;
const MAX_PROBE_BACKOFF_MS: u64 = 5000;
/// Its multiples spread evenly over any range.
const INVERSE_GOLDEN_RATIO: f64 = 0.618_033_988_749_895;

type Changes = Vec<(usize, DataValue)>;

pub(crate) async fn poll(context: Rc<TaskContext>) -> Result<()> {
    until(&|| context.stage.get() == Stage::Ready).await;
    let interval_ms = context.settings.interval_ms.max(MIN_POLL_MS);
    let started = context.client.now();
    let overdue_ms = Rc::new(Cell::new(MIN_OVERDUE_MS));
    loop {
        context.wait_for_capacity().await;
        let mut changes = Vec::new();
        for indexes in nodes_with(&context, Responsiveness::Responsive).chunks(MAX_OPERATIONS) {
            changes.extend(poll_batch(&context, indexes, &overdue_ms).await?);
        }
        context.nodes.borrow_mut().record(changes, context.arrival());
        // Overdue polls are skipped.
        context.client.sleep(interval_ms - (context.client.now() - started) % interval_ms).await;
    }
}

fn nodes_with(context: &TaskContext, health: Responsiveness) -> Vec<usize> {
    let nodes = context.nodes.borrow();
    let indexes = 0..nodes.states.len();
    indexes.filter(|index| nodes.states[*index].id.is_some() && nodes.states[*index].health == health).collect()
}

async fn read(context: Rc<TaskContext>, mut indexes: Vec<usize>) -> Result<Changes> {
    let id_of = |index: &usize| context.nodes.borrow().states[*index].id.clone();
    indexes.retain(|index| id_of(index).is_some());
    let ids: Vec<NodeId> = indexes.iter().filter_map(id_of).collect();
    let values = context.read_values(&ids, ValueSource::Equipment).await?;
    Ok(indexes.into_iter().zip(values).map(|(index, data)| (index, DataValue { time: None, ..data })).collect())
}

/// Returns nothing if the request is overdue. Another task then waits for it.
async fn poll_batch(context: &Rc<TaskContext>, indexes: &[usize], overdue_ms: &Rc<Cell<u64>>) -> Result<Changes> {
    let started = context.client.now();
    let mut request = Box::pin(read(context.clone(), indexes.to_vec()));
    if let Some(changes) = context.client.within(overdue_ms.get(), request.as_mut()).await {
        let changes = changes?;
        if context.client.now() - started >= SLOW_READ_MS {
            isolate_failed(context, &changes);
        }
        return Ok(changes);
    }
    for index in indexes {
        context.nodes.borrow_mut().states[*index].health = Responsiveness::Suspect;
    }
    let task = finish_overdue(context.clone(), request, started, overdue_ms.clone());
    context.spawned.borrow_mut().push(Box::pin(task));
    Ok(Vec::new())
}

async fn finish_overdue(
    context: Rc<TaskContext>,
    request: impl Future<Output = Result<Changes>>,
    started: u64,
    overdue_ms: Rc<Cell<u64>>,
) -> Result<()> {
    let mut changes = request.await?;
    if changes.iter().all(|(_, data)| !data.status.is_bad()) {
        // The server is just slow.
        overdue_ms.set(2 * (context.client.now() - started));
    }
    // A probe has read the others more recently.
    changes.retain(|(index, _)| context.nodes.borrow().states[*index].health == Responsiveness::Suspect);
    isolate_failed(&context, &changes);
    context.nodes.borrow_mut().record(changes, context.arrival());
    Ok(())
}

fn isolate_failed(context: &TaskContext, changes: &Changes) {
    for (index, data) in changes.iter().filter(|(_, data)| data.status.is_bad()) {
        // A timeout does not say which node of the request has caused it.
        let health = if data.status == status::TIMEOUT { Responsiveness::Suspect } else { Responsiveness::Dead };
        context.nodes.borrow_mut().states[*index].health = health;
    }
}

/// Reads the nodes that have left the regular polls. A machine's nodes are usually neighbours in the settings, so this
/// takes samples all over the list, and goes on with the neighbours of each node that answers.
pub(crate) async fn probe(context: Rc<TaskContext>) -> Result<()> {
    let is_isolated = |state: &NodeState| state.id.is_some() && state.health != Responsiveness::Responsive;
    let mut neighbours = Vec::new();
    let mut round = 0;
    loop {
        context.wait_for_capacity().await;
        let index = match neighbours.pop() {
            Some(index) if context.nodes.borrow().states.get(index).is_some_and(is_isolated) => index,
            Some(_) => continue,
            None => {
                until(&|| context.nodes.borrow().states.iter().any(is_isolated)).await;
                round += 1;
                choose_node(&context, round)
            }
        };
        let started = context.client.now();
        let changes = read(context.clone(), vec![index]).await?;
        let elapsed_ms = context.client.now() - started;
        // The overdue request may have been answered meanwhile.
        if context.nodes.borrow().states[index].health == Responsiveness::Responsive {
            continue;
        }
        context.nodes.borrow_mut().states[index].health = Responsiveness::Dead;
        // A good value makes the node responsive.
        context.nodes.borrow_mut().record(changes, context.arrival());
        if context.nodes.borrow().states[index].health == Responsiveness::Responsive {
            neighbours.extend([index.saturating_sub(1), index + 1]);
        } else if neighbours.is_empty() {
            back_off(&context, elapsed_ms).await;
        }
    }
}

/// Waits after a probe of a dead node, unless there are suspects. No node is read more often than by a regular poll.
async fn back_off(context: &TaskContext, probe_ms: u64) {
    let share_ms = context.settings.interval_ms / nodes_with(context, Responsiveness::Dead).len().max(1) as u64;
    let backoff_ms = (4 * probe_ms).clamp(MIN_PROBE_BACKOFF_MS, MAX_PROBE_BACKOFF_MS);
    let has_suspects = || !nodes_with(context, Responsiveness::Suspect).is_empty();
    context.client.within(backoff_ms.max(share_ms), pin!(until(&has_suspects))).await;
}

/// Takes the devices in turn. Suspects come first, because most of them may be alive.
fn choose_node(context: &TaskContext, round: usize) -> usize {
    let mut candidates = nodes_with(context, Responsiveness::Suspect);
    if candidates.is_empty() {
        candidates = nodes_with(context, Responsiveness::Dead);
    }
    let device_of = |index: &usize| context.settings.nodes[*index].device;
    candidates.sort_unstable_by_key(|index| (device_of(index), *index));
    let devices: Vec<_> = candidates.chunk_by(|left, right| device_of(left) == device_of(right)).collect();
    let indexes = devices[round % devices.len()];
    let fraction = ((round / devices.len()) as f64 * INVERSE_GOLDEN_RATIO).fract();
    indexes[(fraction * indexes.len() as f64) as usize]
}
