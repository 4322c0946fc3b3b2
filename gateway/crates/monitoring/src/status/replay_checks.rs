//! The lines of the status about replays and refills.

use tidegate_base::message::Tenant;
use tidegate_base::problems::{Condition, ItemKind, Subject};
use tidegate_base::text::pluralize;
use tidegate_base::time::timestamps::format_ms;
use tidegate_core::replay::{ReplayPhase, ReplayStatus, ReplaySubject, Replays};
use tidegate_engine::backlog::{CatchingUp, ReplayReceiver, TopicKey, TopicStatistics};
use tidegate_feature::Gateway;
use tidegate_feature::status::StatusProblem;

use super::display_names::{DisplayNames, consumer_subject};
use crate::endpoint_health::OutputHealth;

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
    app: &Gateway,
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

/// What a receiver has yet to get from history. It needs nobody's help, so the text suggests no command.
fn describe_catching_up(app: &Gateway, topic: &TopicKey, catching_up: &CatchingUp) -> String {
    let caveat = if ReplaySubject::of_topic(app, topic).has_state() {
        "; its plugins keep state, so their results may differ from the live ones"
    } else {
        ""
    };
    describe_gap(catching_up) + caveat
}

pub(super) fn describe_gap(CatchingUp { messages, arrivals }: &CatchingUp) -> String {
    format!(
        "the queue is full, so {} from {} to {} will come from history",
        pluralize(usize::try_from(*messages).unwrap_or(usize::MAX), "message"),
        format_ms(*arrivals.start()),
        format_ms(*arrivals.end())
    )
}

/// The receivers that are catching up from history. `topics` are those that the viewer may see.
pub(super) fn check_refills(app: &Gateway, topics: &[TopicStatistics], names: &DisplayNames<'_>) -> Vec<StatusProblem> {
    let mut problems = Vec::new();
    for topic in topics {
        for consumer in &topic.consumers {
            if let Some(catching_up) = &consumer.catching_up {
                let text = describe_catching_up(app, &topic.key, catching_up);
                problems.push(names.consumer_problem(&topic.key, &consumer.name, Condition::Behind, &text));
            }
        }
    }
    problems
}
