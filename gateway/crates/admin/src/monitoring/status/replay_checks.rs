//! The lines of the status about replays, and about the gaps that a replay could fill.

use tidegate_base::message::Tenant;
use tidegate_base::problems::{Condition, ItemKind, Subject};
use tidegate_core::replay::{ReplayPhase, ReplayStatus, Replays};
use tidegate_engine::backlog::{ReplayReceiver, TopicKey};

use super::display_names::{DisplayNames, consumer_subject};
use super::section::{MAX_LISTED_ITEMS, StatusProblem};
use crate::AdminState;
use crate::api::replay::deliveries::{GapPeriod, fillable_gap};
use crate::monitoring::endpoint_health::OutputHealth;

/// The command for the replay to a receiver, without options.
fn command(receiver: &ReplayReceiver, outputs: &[OutputHealth]) -> String {
    let ReplayReceiver { name, .. } = receiver;
    let topic = receiver.topic();
    if topic.owning_output().is_some() {
        format!("tidegate output replay {name}")
    } else if outputs.iter().any(|output| output.topic == *topic && output.consumer == *name) {
        format!("tidegate output replay {name} --subscription {}", topic.name)
    } else {
        format!("tidegate consumer replay {name} --queue {}", topic.name)
    }
}

/// Lists the running replays of one tenant or of all. Errors are left out, because they can quote messages.
pub(super) fn check_replays(
    app: &AdminState,
    tenant: Option<&Tenant>,
    outputs: &[OutputHealth],
    names: &DisplayNames<'_>,
) -> (String, Vec<StatusProblem>) {
    let mut running = Vec::new();
    let mut problems = Vec::new();
    for (receiver, ReplayStatus { state, read, total, error, .. }) in Replays::list(app) {
        let topic = receiver.topic();
        if tenant.is_some_and(|tenant| *tenant != topic.tenant) {
            continue;
        }
        let subject = consumer_subject(topic, &receiver.name);
        let name = names.qualify(&topic.tenant, &subject.to_string());
        if error.is_some() {
            let command = command(&receiver, outputs);
            let condition = if state == ReplayPhase::Failed { "stopped" } else { "waiting for the store" };
            let text = format!("to {name}: {condition}; `{command}` says why, and --cancel removes it");
            let subject = Subject::item(ItemKind::Replay, subject);
            problems.push(StatusProblem::about(subject, &names.of_tenant(&topic.tenant), Condition::Failing, text));
        } else if state == ReplayPhase::Running {
            running.push(format!("to {name}: {read} of {total} records read"));
        }
    }
    (running.join("; "), problems)
}

/// Gives the commands that fill the gaps of outputs. A gap is no problem of its own: its cause has been reported, and
/// the user may not want it filled.
pub(super) fn describe_gaps(app: &AdminState, outputs: &[OutputHealth], names: &DisplayNames<'_>) -> Vec<String> {
    let describe = |output: &OutputHealth| {
        let receiver = ReplayReceiver::find(&app.topics, &output.topic, &output.consumer)?;
        let GapPeriod { from, to } = fillable_gap(app, &receiver)?;
        let name = names.qualify(&output.topic.tenant, &format!("output {}", output.consumer));
        let command = command(&receiver, outputs);
        Some(format!("{name} has missed messages, which `{command} --from {from} --to {to}` sends from history"))
    };
    let mut gaps: Vec<_> = outputs.iter().filter_map(describe).collect();
    if gaps.len() > MAX_LISTED_ITEMS {
        let more = gaps.drain(MAX_LISTED_ITEMS..).count();
        gaps.push(format!("and {more} more"));
    }
    gaps
}

/// Whether the queue belongs to an output that fills its gaps by itself, and has done so.
pub(crate) fn has_filled_gap(app: &AdminState, queue: &TopicKey) -> bool {
    let outputs = app.outputs.list(&queue.tenant);
    let link = outputs.iter().find(|output| *output.topic == *queue && output.settings().target.is_site_link());
    let receiver = link.and_then(|link| ReplayReceiver::find(&app.topics, &link.topic, &link.consumer));
    receiver.is_some_and(|receiver| receiver.missed_period(app.clock.now_ms()).is_none())
}
