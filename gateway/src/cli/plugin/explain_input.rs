//! Formats the gateway's explanation of what an input makes of a raw message.

use tidegate_api::inputs::raw_json::InputMessage;
use tidegate_api::plugins::input_explain::InputExplanation;

use super::explain_steps::step_lines;

/// Formats the response for the input `name`, one step per line.
pub(super) fn lines(name: &str, response: &str) -> serde_json::Result<Vec<String>> {
    let InputExplanation { message, filter, source, steps, devices, outcome, reason, waits, .. } =
        serde_json::from_str(response)?;
    let InputMessage { topic, client_id, time, payload, payload_base64, .. } = message;
    let mut lines = vec![format!("message: topic {topic}, client {client_id}, time {time}")];
    lines.push(match payload {
        Some(payload) => format!("payload: {payload}"),
        None => format!("payload in Base64: {}", payload_base64.unwrap_or_default()),
    });
    lines.push(match source {
        Some(source) => format!("selected: by {filter}, as the source {source}"),
        None => format!("selected: no, the topic does not match {filter}"),
    });
    lines.extend(steps.iter().flat_map(step_lines));
    lines.extend(devices.iter().map(|device| {
        let state = device.id.as_ref().map_or("would be created".to_owned(), |id| format!("exists with the id {id}"));
        format!("device {} ({}): {state}", device.external_id, device.external_id_type)
    }));
    lines.push(format!("outcome: {outcome}{}", reason.map(|reason| format!(", {reason}")).unwrap_or_default()));
    if waits {
        lines.push(format!("it waits behind a held message of its source; see 'tidegate input held {name}'"));
    }
    Ok(lines)
}
