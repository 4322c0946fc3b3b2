//! Formats inputs and their raw messages for a terminal.

use anyhow::Context as _;
use serde_json::Value;
use tidegate_admin::api::inputs::discovery::ENTITY_STATES;
use tidegate_admin::api::inputs::input_json::InputJson;
use tidegate_base::json::{JsonFields, JsonLimits};
use tidegate_input::{InputSpec, sources};

use crate::cli::terminal::payload_display::{escape_lines, payload_line};
use crate::cli::terminal::{cell, plugin_name, table, text};

pub(super) fn input_table(inputs: &[Value]) -> Vec<String> {
    let row = |input: &Value| {
        let status = &input["status"];
        let source = sources::from_response(input).map_or_else(|_| "unknown".to_owned(), |source| source.summary());
        let topic = input["discovery"].as_str().map_or_else(|| cell(&input["topic"]), |format| format!("({format})"));
        let plugin = plugin_name(&input[sources::plugin_world(input).name()]);
        let mut row = vec![cell(&input["name"]), source, topic, plugin];
        row.extend(["received", "decoded", "waitingMessages", "heldMessages"].map(|name| cell(&status[name])));
        let dropped = status["dropped"].as_object().into_iter().flatten();
        row.push(dropped.filter_map(|(_, count)| count.as_u64()).sum::<u64>().to_string());
        row
    };
    let headers = ["INPUT", "SOURCE", "TOPIC", "DECODER", "RECEIVED", "DECODED", "WAITING", "HELD", "DROPPED"];
    table(&headers, 4, inputs.iter().map(row))
}

pub(super) fn entity_table(entities: &[Value]) -> Vec<String> {
    let row = |entity: &Value| {
        let state_topics: Vec<_> = entity["stateTopics"].as_array().into_iter().flatten().map(text).collect();
        let mut row = ["state", "device", "name"].map(|name| cell(&entity[name])).to_vec();
        row.extend([state_topics.join(" "), cell(&entity["commandTopic"])]);
        let reason = entity["reason"].as_str().map(|reason| format!("{}: {reason}", text(&entity["announcement"])));
        row.push(reason.unwrap_or_default());
        row
    };
    let headers = ["STATE", "DEVICE", "VALUE", "READS", "WRITES", "REASON"];
    table(&headers, headers.len(), entities.iter().map(row))
}

/// A `name: value` line for each of the fields that `object` has.
fn lines_of(object: &Value, prefix: &str, names: &[&str]) -> Vec<String> {
    let present = names.iter().filter(|name| !object[**name].is_null());
    present.map(|name| format!("{prefix}{name}: {}", cell(&object[*name]))).collect()
}

/// The fields of the definition. A response has them sorted by name, so their order is taken from the structs.
fn definition_lines(input: &InputJson) -> anyhow::Result<Vec<String>> {
    let InputJson { fields, decoder } = input;
    let spec: InputSpec = serde_json::from_str(&input.to_text())?;
    let mut lines = lines_of(fields, "", &["name"]);
    for name in names_in_order(&serde_json::to_string(&spec)?)? {
        if name == "decoder" {
            lines.extend(source_lines(fields)?);
            let version = decoder.version.map(|version| format!(" {version}")).unwrap_or_default();
            lines.push(format!("{}: {}{version}", sources::plugin_world(fields).name(), decoder.plugin));
            lines.push(format!("settings: {}", decoder.settings.as_str()));
        } else {
            lines.extend(lines_of(fields, "", &[&name]));
        }
    }
    Ok(lines)
}

fn source_lines(fields: &Value) -> anyhow::Result<Vec<String>> {
    let source = sources::from_response(fields)?;
    let kind = source.kind().name;
    if !fields[kind].is_object() {
        return Ok(lines_of(fields, "", &[kind]));
    }
    let names = names_in_order(&source.to_text())?;
    Ok(names.iter().flat_map(|name| lines_of(&fields[kind], &format!("{kind}."), &[name])).collect())
}

fn names_in_order(object: &str) -> anyhow::Result<Vec<String>> {
    let fields = JsonFields::from_validated(object, &JsonLimits::default())?;
    Ok(fields.iter().map(|field| field.name.to_string()).collect())
}

/// One `name: value` line for each field and counter, then the errors and the last fault.
pub(super) fn input_lines(input: &InputJson) -> anyhow::Result<Vec<String>> {
    let status = &input.fields["status"];
    let mut lines = [
        definition_lines(input).context("cannot interpret the gateway's response; print it with --json")?,
        lines_of(status, "", &["received", "decoded", "objects", "faults", "refused"]),
        lines_of(&status["dropped"], "dropped.", &["fault", "quota", "discarded"]),
        lines_of(status, "", &["waitingMessages", "behindSeconds", "heldMessages", "setAsideMessages", "bytes"]),
        lines_of(status, "", &["largestSender", "sourcesWithState", "createdDevices"]),
        lines_of(&status["discovery"], "entities.", &ENTITY_STATES),
        lines_of(&status["driver"], "driver.", &["isConnected", "connections", "restarts"]),
        lines_of(&status["driver"], "driver.", &["sentBytes", "receivedBytes", "throttled"]),
        lines_of(status, "", &["connectionError", "storeError"]),
    ]
    .concat();
    let problems = status["problems"].as_array().into_iter().flatten();
    lines.extend(problems.map(|problem| format!("problem: {}", text(problem))));
    lines.extend(status["notices"].as_array().into_iter().flatten().map(notice_line));
    if let Some(fault) = status.get("lastFault") {
        lines.push(format!("last fault: {} {}", text(&fault["time"]), text(&fault["reason"])));
        lines.extend(message_lines(&fault["message"]).iter().map(|line| format!("  {line}")));
    }
    Ok(escape_lines(&lines))
}

fn notice_line(notice: &Value) -> String {
    let topic = notice["topic"].as_str().map(|topic| format!(" on {topic}")).unwrap_or_default();
    format!("notice: {} (count {}, last at {}{topic})", text(&notice["text"]), notice["count"], text(&notice["time"]))
}

/// A heading for a raw message, its payload and properties, and for a held message why it is held.
pub(super) fn message_lines(message: &Value) -> Vec<String> {
    let [time, topic, client] = ["time", "topic", "clientId"].map(|name| text(&message[name]));
    let mut lines = vec![format!("{time} {topic} from {client}"), format!("  {}", payload_line(message, "payload"))];
    if message["properties"].as_object().is_some_and(|properties| !properties.is_empty()) {
        lines.push(format!("  properties: {}", message["properties"]));
    }
    match (message["error"].as_str(), message["source"].as_str()) {
        (Some(error), _) => lines.push(format!("  error: {error}")),
        (None, Some(source)) => lines.push(format!("  waits behind an earlier message of the source {source}")),
        (None, None) => {}
    }
    escape_lines(&lines)
}
