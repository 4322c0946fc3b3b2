//! Formats outputs and their dead letters for a terminal.

use serde_json::Value;
use tidegate_admin::api::outputs::queues::spec::OutputQueueSpec;

use crate::cli::terminal::payload_display::{escape_lines, payload_line};
use crate::cli::terminal::{cell, table, text};

pub(super) fn output_table(outputs: &[Value]) -> Vec<String> {
    let row = |output: &Value| {
        let mut row = vec![cell(&output["subscriber"]), selection(output), cell(&output["id"])];
        row.extend([cell(&output["push"]["uri"]), cell(&output["push"]["format"]), state(output).to_owned()]);
        row.extend([cell(&output["waitingMessages"]), cell(&output["deadLetters"]["count"])]);
        row
    };
    let selection_header = if outputs.iter().any(owns_queue) { "SENDS" } else { "SUBSCRIPTION" };
    let headers = ["OUTPUT", selection_header, "ID", "URI", "FORMAT", "STATE", "WAITING", "DEAD LETTERS"];
    table(&headers, 6, outputs.iter().map(row))
}

pub(super) fn owns_queue(output: &Value) -> bool {
    output["ownsQueue"] == true
}

/// The kinds of data that an output selects, or else the subscription that does so.
fn selection(output: &Value) -> String {
    match output["apis"].as_array() {
        Some(apis) => apis.iter().map(cell).collect::<Vec<_>>().join(","),
        None => cell(&output["subscription"]),
    }
}

fn state(output: &Value) -> &'static str {
    if output["paused"] == true {
        "paused"
    } else if output["failingSince"].is_string() || output["operationsError"].is_string() {
        "failing"
    } else if output["heldMessages"].as_u64() > Some(0) {
        "held"
    } else {
        "ok"
    }
}

/// One `name: value` line for each field and counter, then the errors.
pub(super) fn output_lines(output: &Value) -> Vec<String> {
    let mut lines = vec![format!("name: {}", text(&output["subscriber"])), format!("state: {}", state(output))];
    let selection =
        if owns_queue(output) { OutputQueueSpec::field_names() } else { vec!["subscription", "nonPersistent"] };
    for name in ["id"].into_iter().chain(selection).chain(["creationTime"]) {
        push_field_lines(name, &output[name], &mut lines);
    }
    push_field_lines("push", &output["push"], &mut lines);
    for name in [
        "waitingMessages",
        "heldMessages",
        "skipped",
        "deadLetters",
        "attempts",
        "failingSince",
        "lastError",
        "operationsError",
    ] {
        push_field_lines(name, &output[name], &mut lines);
    }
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

/// A heading for a dead letter or a held message, its error if it has one, and its body.
pub(super) fn message_lines(message: &Value) -> Vec<String> {
    let [id, time, action, notification] =
        ["messageId", "time", "action", "notification"].map(|name| text(&message[name]));
    let mut lines = vec![format!("message {id}: {time} {action} {notification}")];
    lines.extend(message["source"].as_str().map(|device| format!("  device: {device}")));
    lines.extend(message["error"].as_str().map(|error| format!("  error: {error}")));
    lines.push(format!("  {}", payload_line("body", message["body"].as_str(), message["bodyBase64"].as_str())));
    escape_lines(&lines)
}
