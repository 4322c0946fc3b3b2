//! Formats the gateway's explanation of what an input makes of a raw message.

use serde::Deserialize;
use serde_json::Value;

use super::explain_steps::ExplainedStep;
use crate::cli::terminal::text;

#[derive(Deserialize)]
struct InputExplanation {
    message: Value,
    filter: String,
    /// Absent if the filter does not match.
    source: Option<String>,
    steps: Vec<ExplainedStep>,
    devices: Vec<Value>,
    outcome: String,
    reason: Option<String>,
    waits: bool,
}

/// Formats the response for the input `name`, one step per line.
pub(super) fn lines(name: &str, response: &str) -> serde_json::Result<Vec<String>> {
    let InputExplanation { message, filter, source, steps, devices, outcome, reason, waits } =
        serde_json::from_str(response)?;
    let [topic, client_id, time] = ["topic", "clientId", "time"].map(|field| text(&message[field]));
    let mut lines = vec![format!("message: topic {topic}, client {client_id}, time {time}")];
    lines.push(match message["payload"].as_str() {
        Some(payload) => format!("payload: {payload}"),
        None => format!("payload in Base64: {}", text(&message["payloadBase64"])),
    });
    lines.push(match source {
        Some(source) => format!("selected: by {filter}, as the source {source}"),
        None => format!("selected: no, the topic does not match {filter}"),
    });
    lines.extend(steps.iter().flat_map(ExplainedStep::lines));
    lines.extend(devices.iter().map(|device| {
        let state =
            device["id"].as_str().map_or("would be created".to_owned(), |id| format!("exists with the id {id}"));
        format!("device {} ({}): {state}", text(&device["externalId"]), text(&device["externalIdType"]))
    }));
    lines.push(format!("outcome: {outcome}{}", reason.map(|reason| format!(", {reason}")).unwrap_or_default()));
    if waits {
        lines.push(format!("it waits behind a held message of its source; see 'tidegate input held {name}'"));
    }
    Ok(lines)
}
