//! Formats inputs and their raw messages for a terminal.

use serde_json::Value;

use crate::admin::inputs::input_json::InputJson;
use crate::cli::output::{cell, plugin_name, table, text};
use crate::cli::payload_display::{escape_lines, payload_line};

pub(super) fn input_table(inputs: &[Value]) -> Vec<String> {
    let row = |input: &Value| {
        let status = &input["status"];
        let mut row = vec![cell(&input["name"]), source(input), cell(&input["topic"]), plugin_name(&input["decoder"])];
        row.extend(["received", "decoded", "waitingMessages", "heldMessages"].map(|name| cell(&status[name])));
        let dropped = status["dropped"].as_object().into_iter().flatten();
        row.push(dropped.filter_map(|(_, count)| count.as_u64()).sum::<u64>().to_string());
        row
    };
    let headers = ["INPUT", "SOURCE", "TOPIC", "DECODER", "RECEIVED", "DECODED", "WAITING", "HELD", "DROPPED"];
    table(&headers, 4, inputs.iter().map(row))
}

fn source(input: &Value) -> String {
    match (input["broker"]["url"].as_str(), input["stream"].as_str()) {
        (Some(url), _) => url.to_owned(),
        (_, Some(stream)) => format!("stream {stream}"),
        _ if input["webhook"].is_object() => "webhook".to_owned(),
        _ => "local".to_owned(),
    }
}

/// One `name: value` line for each field and counter, then the errors and the last fault.
pub(super) fn input_lines(InputJson { fields, decoder }: &InputJson) -> Vec<String> {
    let (broker, status) = (&fields["broker"], &fields["status"]);
    let lines_of = |object: &Value, prefix: &str, names: &[&str]| -> Vec<String> {
        let present = names.iter().filter(|name| !object[**name].is_null());
        present.map(|name| format!("{prefix}{name}: {}", cell(&object[*name]))).collect()
    };
    let version = decoder.version.map(|version| format!(" {version}")).unwrap_or_default();
    let mut lines = [
        lines_of(fields, "", &["name", "topic", "stream"]),
        lines_of(&fields["webhook"], "webhook.", &["url"]),
        lines_of(broker, "broker.", &["url", "user", "clientId", "generatedClientId", "version"]),
        vec![format!("decoder: {}{version}", decoder.plugin), format!("settings: {}", decoder.settings.as_str())],
        lines_of(fields, "", &["onFault", "sourceKey", "createDevices", "maxDevices", "quotaBytes", "onFull"]),
        lines_of(status, "", &["received", "decoded", "objects", "faults", "refused"]),
        lines_of(&status["dropped"], "dropped.", &["fault", "quota", "discarded"]),
        lines_of(status, "", &["waitingMessages", "behindSeconds", "heldMessages", "setAsideMessages", "bytes"]),
        lines_of(status, "", &["largestSender", "sourcesWithState", "createdDevices"]),
        lines_of(status, "", &["connectionError", "storeError"]),
    ]
    .concat();
    lines.extend(status["notices"].as_array().into_iter().flatten().map(notice_line));
    if let Some(fault) = status.get("lastFault") {
        lines.push(format!("last fault: {} {}", text(&fault["time"]), text(&fault["reason"])));
        lines.extend(message_lines(&fault["message"]).iter().map(|line| format!("  {line}")));
    }
    escape_lines(&lines)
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
