//! Formats outputs for a terminal.

use serde_json::Value;
use tidegate_api::outputs::bodies::OutputResponse;
use tidegate_api::outputs::queues::spec::OutputQueueSpec;
use tidegate_api::outputs::skips::SkippedMessages;

use super::FetchedOutput;
use crate::cli::terminal::payload_display::escape_lines;
use crate::cli::terminal::{cell, optional_cell, table};

pub(super) fn output_table(outputs: &[FetchedOutput]) -> Vec<String> {
    let row = |fetched: &FetchedOutput| {
        let output = &fetched.output;
        vec![
            output.subscriber.clone(),
            selection(fetched),
            output.id.clone(),
            cell(&output.push["uri"]),
            cell(&output.push["format"]),
            state(output).to_owned(),
            optional_cell(fetched.waiting_messages),
            output.dead_letters.count.to_string(),
        ]
    };
    let selection_header =
        if outputs.iter().any(|fetched| fetched.output.owns_queue) { "SENDS" } else { "SUBSCRIPTION" };
    let headers = ["OUTPUT", selection_header, "ID", "URI", "FORMAT", "STATE", "WAITING", "DEAD LETTERS"];
    table(&headers, 6, outputs.iter().map(row))
}

/// The kinds of data that an output selects, or else the subscription that does so.
fn selection(fetched: &FetchedOutput) -> String {
    // `OutputQueueSpec` refuses unknown fields, so it cannot read a response.
    match fetched.response["apis"].as_array() {
        Some(apis) => {
            let mut kinds: Vec<_> = apis.iter().map(cell).collect();
            if fetched.response["includeStates"] == true {
                kinds.push("states".to_owned());
            }
            kinds.join(",")
        }
        None if fetched.output.owns_queue => "current values".to_owned(),
        None => fetched.output.subscription.clone(),
    }
}

fn state(output: &OutputResponse) -> &'static str {
    if output.paused {
        "paused"
    } else if output.failing_since.is_some() || output.operations_error.is_some() {
        "failing"
    } else if output.held_messages > Some(0) {
        "held"
    } else if output.skip_reasons.iter().any(|skips| skips.needs_attention) {
        "skipping"
    } else {
        "ok"
    }
}

/// One line for each reason for which the output has skipped messages.
pub(super) fn skip_lines(output: &OutputResponse) -> Vec<String> {
    let line = |SkippedMessages { explanation, count, .. }: &SkippedMessages| {
        format!("{count} skipped since startup because {}; {}", explanation.cause, explanation.advice)
    };
    output.skip_reasons.iter().map(line).collect()
}

/// One `name: value` line for each field and counter, then the errors.
pub(super) fn output_lines(FetchedOutput { output, response, waiting_messages }: &FetchedOutput) -> Vec<String> {
    let mut lines = vec![format!("name: {}", output.subscriber), format!("state: {}", state(output))];
    let selection =
        if output.owns_queue { OutputQueueSpec::field_names() } else { vec!["subscription", "nonPersistent"] };
    for name in ["id"].into_iter().chain(selection).chain(["creationTime", "push"]) {
        push_field_lines(name, &response[name], &mut lines);
    }
    push_field_lines("waitingMessages", &Value::from(*waiting_messages), &mut lines);
    for name in ["heldMessages", "skipped", "deadLetters", "attempts", "failingSince", "lastError", "operationsError"] {
        push_field_lines(name, &response[name], &mut lines);
    }
    lines.extend(skip_lines(output).iter().map(|line| format!("note: {line}")));
    escape_lines(&lines)
}

fn push_field_lines(name: &str, value: &Value, lines: &mut Vec<String>) {
    match value {
        Value::Null => {}
        Value::Object(fields) => {
            for (inner_name, value) in fields {
                push_field_lines(&format!("{name}.{inner_name}"), value, lines);
            }
        }
        Value::String(pem) if name.starts_with("push.tls.") && pem.contains('\n') => {
            lines.push(format!("{name}: PEM text of {} bytes", pem.len()));
        }
        value => lines.push(format!("{name}: {}", cell(value))),
    }
}
