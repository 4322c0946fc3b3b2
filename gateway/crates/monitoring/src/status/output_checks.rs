//! The lines of the status about outputs and other endpoints: failures, drops, dead letters, loops and pauses.

use tidegate_base::problems::Condition;
use tidegate_base::text::{format_bytes, pluralize};
use tidegate_base::time::timestamps::format_duration;
use tidegate_client::failure::without_response_body;
use tidegate_core::App;
use tidegate_core::data_guard::DataOwner;
use tidegate_engine::backlog::TopicKey;
use tidegate_engine::dead_letters::DeadLetterTotals;
use tidegate_engine::output::loop_detection::FeedbackLoop;
use tidegate_feature::status::{StatusProblem, StatusProblems};
use tidegate_server::access::Principal;

use super::display_names::DisplayNames;
use super::quotes::may_quote;
use crate::endpoint_health::{EndpointHealth, FailingEndpoint, OutputHealth};

/// The states of the `endpoints` lines, most severe first.
const ENDPOINT_STATES: [Condition; 4] =
    [Condition::Failing, Condition::Dropped, Condition::Rejected, Condition::Paused];

pub(super) fn check_endpoints(
    app: &App,
    endpoints: &EndpointHealth,
    viewer: &Principal,
    names: &DisplayNames<'_>,
) -> (String, Vec<StatusProblem>) {
    let sees_errors =
        |topic: &TopicKey, name: &str| may_quote(app, viewer, &topic.tenant, DataOwner::Receiver(topic, name));
    let to_problem = |FailingEndpoint { topic, consumer, description }: &FailingEndpoint| {
        let description = if sees_errors(topic, consumer) { description } else { without_response_body(description) };
        names.consumer_problem(topic, consumer, Condition::Failing, description)
    };
    let EndpointHealth { outputs, subscriptions, failing } = endpoints;
    let mut problems: Vec<_> = failing.iter().map(to_problem).collect();
    for output in outputs {
        let found = check_output(output, sees_errors(&output.topic, &output.consumer)).into_iter();
        problems
            .extend(found.map(|(state, text)| names.consumer_problem(&output.topic, &output.consumer, state, &text)));
    }
    problems.sort_by_key(|problem| ENDPOINT_STATES.iter().position(|known| *known == problem.state));
    let all_own_queues = !outputs.is_empty() && outputs.iter().all(|output| output.topic.owning_output().is_some());
    let counts = if all_own_queues && subscriptions.is_empty() {
        pluralize(outputs.len(), "output")
    } else {
        format!("{}, {}", pluralize(outputs.len(), "output"), pluralize(subscriptions.len(), "NGSI-LD subscription"))
    };
    (counts + &summarize_outputs(outputs), problems)
}

/// The state and the text for a list of dead letters, which `command` prints.
pub(super) fn dead_letter_problem(totals: DeadLetterTotals, command: &str) -> Option<(Condition, String)> {
    let overflow = match totals.dropped {
        0 => String::new(),
        dropped => format!(
            ", and {dropped} older that did not fit; after a successful retry, those that history still has are \
             sent too"
        ),
    };
    let text = format!(
        "{} ({}){overflow}; see `tidegate {command}`, then `retry` or `discard` them",
        pluralize(usize::try_from(totals.count).unwrap_or(usize::MAX), "dead letter"),
        format_bytes(totals.bytes)
    );
    (totals.count > 0).then_some((Condition::Rejected, text))
}

/// Returns the problems of an output, without its name.
fn check_output(output: &OutputHealth, sees_errors: bool) -> StatusProblems {
    let OutputHealth { id, dead_letters, .. } = output;
    let mut problems = Vec::new();
    if let Some(error) = &output.operations_error {
        let cause = if sees_errors { format!(": {error}") } else { String::new() };
        problems.push((
            Condition::Failing,
            format!("cannot exchange operations with its endpoint, and keeps trying{cause}"),
        ));
    }
    if let Some(feedback_loop) = &output.feedback_loop {
        problems.push((Condition::Dropped, describe_loop(feedback_loop, sees_errors)));
    }
    for (skips, age) in &output.unexpected_skips {
        let text = format!(
            "{} skipped since startup because {}, most recently {} ago; {}",
            pluralize(usize::try_from(skips.count).unwrap_or(usize::MAX), "message"),
            skips.reason.cause(),
            format_duration(age.as_secs()),
            skips.reason.advice()
        );
        problems.push((Condition::Dropped, text));
    }
    problems.extend(dead_letter_problem(*dead_letters, &format!("output dead-letters {id}")));
    if output.paused {
        let text = format!("messages wait in its queue; continue with `tidegate output enable {id}`");
        problems.push((Condition::Paused, text));
    }
    problems
}

fn describe_loop(FeedbackLoop { inputs, skipped }: &FeedbackLoop, sees_filter: bool) -> String {
    let names: Vec<_> = inputs.iter().map(|(name, _)| format!("the input '{name}'")).collect();
    let filter = inputs.first().filter(|_| sees_filter).map(|(_, filter)| format!(" ({})", filter.escape_debug()));
    format!(
        "is in a loop with {}, which turns the output's messages into new ones for it; {} skipped to end the loop. \
         Send to a topic or URL outside the input's filter{}, or leave the input's devices out of what the \
         output sends",
        names.join(" and "),
        pluralize(usize::try_from(*skipped).unwrap_or(usize::MAX), "message"),
        filter.unwrap_or_default()
    )
}

/// The most severe state of an output's problems, if it has any. `is_failing` says whether its last delivery failed.
pub fn output_state(output: &OutputHealth, is_failing: bool) -> Option<Condition> {
    if is_failing { Some(Condition::Failing) } else { check_output(output, false).first().map(|(state, _)| *state) }
}

/// Returns what the summary of healthy endpoints adds about messages that were not delivered.
fn summarize_outputs(outputs: &[OutputHealth]) -> String {
    match outputs.iter().map(|output| output.skipped).sum::<u64>() {
        0 => String::new(),
        skipped => format!("; messages skipped since startup: {skipped} (`tidegate output list` says why)"),
    }
}
