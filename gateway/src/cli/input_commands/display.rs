//! Formats inputs and their raw messages for a terminal.

use anyhow::Context as _;
use serde_json::{Value, json};
use tidegate_api::inputs::discovery::EntityJson;
use tidegate_api::inputs::input_json::InputResponse;
use tidegate_api::inputs::raw_json::InputMessage;
use tidegate_api::inputs::status_json::{CountedNotice, InputStatus, OwnCertificate, PeerCertificate};
use tidegate_base::json::{JsonFields, JsonLimits};
use tidegate_input::{InputSpec, sources};

use super::input_json::InputJson;
use crate::cli::plugin::arguments::versioned_name;
use crate::cli::terminal::payload_display::{escape_lines, payload_line};
use crate::cli::terminal::{cell, optional_cell, table};

pub(super) fn input_table(inputs: &[InputResponse]) -> Vec<String> {
    let headers = ["INPUT", "SOURCE", "TOPIC", "DECODER", "RECEIVED", "DECODED", "WAITING", "HELD", "DROPPED", "STATE"];
    table(&headers, 4, inputs.iter().map(input_row))
}

fn input_row(InputResponse { name, decoder, driver, status, definition, .. }: &InputResponse) -> Vec<String> {
    let source = sources::from_response(definition).map_or_else(|_| "unknown".to_owned(), |source| source.summary());
    let topic = match definition["discovery"].as_str() {
        Some(format) => format!("({format})"),
        None => cell(&definition["topic"]),
    };
    let dropped = status.dropped.fault + status.dropped.quota + status.dropped.discarded;
    let dropped = dropped + status.dropped.disabled.unwrap_or_default() + status.dropped.decoder.unwrap_or_default();
    let plugin = driver.as_ref().or(decoder.as_ref()).map(|used| versioned_name(&used.plugin, used.version));
    vec![
        name.clone(),
        source,
        topic,
        plugin.unwrap_or_default(),
        status.received.to_string(),
        status.decoded.to_string(),
        status.waiting_messages.to_string(),
        status.held_messages.to_string(),
        dropped.to_string(),
        state(definition, status).to_owned(),
    ]
}

/// Whether the input reads its source, in one word.
fn state(definition: &Value, status: &InputStatus) -> &'static str {
    match status.driver.as_ref().and_then(|driver| driver.peer.as_ref()) {
        _ if definition["enabled"] == false => "disabled",
        Some(PeerCertificate { trusted: false, changed: true, .. }) => "certificate-changed",
        Some(PeerCertificate { trusted: false, .. }) => "untrusted",
        _ if status.connection_error.is_some() || status.store_error.is_some() => "failing",
        _ if !status.problems.is_empty() => "problems",
        _ => "running",
    }
}

pub(super) fn entity_table(entities: &[EntityJson<'_>]) -> Vec<String> {
    let row = |entity: &EntityJson<'_>| {
        vec![
            entity.state.to_string(),
            optional_cell(entity.device.as_ref()),
            entity.name.to_string(),
            entity.state_topics.join(" "),
            optional_cell(entity.command_topic.as_ref()),
            entity.reason.as_ref().map(|reason| format!("{}: {reason}", entity.announcement)).unwrap_or_default(),
        ]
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
            let plugin = versioned_name(&decoder.plugin, decoder.version);
            lines.push(format!("{}: {plugin}", sources::plugin_world(fields).name()));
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
    let mut lines = definition_lines(input).context("cannot interpret the gateway's response; print it with --json")?;
    let status = input.status()?;
    lines.push(format!("state: {}", state(&input.fields, &status)));
    lines.extend(counter_lines(&status));
    lines.extend(status.connection_error.iter().map(|error| format!("connectionError: {error}")));
    lines.extend(status.store_error.iter().map(|error| format!("storeError: {error}")));
    lines.extend(status.problems.iter().map(|problem| format!("problem: {problem}")));
    lines.extend(status.notices.iter().map(notice_line));
    if let Some(fault) = &status.last_fault {
        lines.push(format!("last fault: {} {}", fault.time, fault.reason));
        lines.extend(fault.message.iter().flat_map(message_lines).map(|line| format!("  {line}")));
    }
    Ok(escape_lines(&lines))
}

fn counter_lines(status: &InputStatus) -> Vec<String> {
    let mut lines = vec![
        format!("received: {}", status.received),
        format!("decoded: {}", status.decoded),
        format!("objects: {}", status.objects),
        format!("faults: {}", status.faults),
        format!("refused: {}", status.refused),
        format!("dropped.fault: {}", status.dropped.fault),
        format!("dropped.quota: {}", status.dropped.quota),
        format!("dropped.discarded: {}", status.dropped.discarded),
    ];
    lines.extend(status.dropped.disabled.map(|count| format!("dropped.disabled: {count}")));
    lines.extend(status.dropped.decoder.map(|count| format!("dropped.decoder: {count}")));
    lines.push(format!("waitingMessages: {}", status.waiting_messages));
    lines.extend(status.behind_seconds.map(|seconds| format!("behindSeconds: {seconds}")));
    lines.push(format!("heldMessages: {}", status.held_messages));
    lines.extend(status.set_aside_messages.map(|count| format!("setAsideMessages: {count}")));
    lines.push(format!("bytes: {}", status.bytes));
    lines.extend(status.largest_sender.iter().map(|sender| format!("largestSender: {sender}")));
    lines.push(format!("sourcesWithState: {}", status.sources_with_state));
    lines.push(format!("createdDevices: {}", status.created_devices));
    if let Some(entities) = &status.discovery {
        lines.extend([
            format!("entities.waiting: {}", entities.waiting),
            format!("entities.refused: {}", entities.refused),
            format!("entities.unusable: {}", entities.unusable),
            format!("entities.active: {}", entities.active),
        ]);
    }
    if let Some(driver) = &status.driver {
        lines.extend([
            format!("driver.isConnected: {}", driver.is_connected),
            format!("driver.connections: {}", driver.connections),
            format!("driver.restarts: {}", driver.restarts),
            format!("driver.sentBytes: {}", driver.sent_bytes),
            format!("driver.receivedBytes: {}", driver.received_bytes),
            format!("driver.throttled: {}", driver.throttled),
        ]);
        let own = driver.certificate.iter().flat_map(certificate_lines);
        lines.extend(own.map(|line| format!("driver.certificate.{line}")));
        lines.extend(driver.peer.iter().flat_map(peer_lines).map(|line| format!("driver.peer.{line}")));
    }
    lines
}

pub(super) fn certificate_lines(certificate: &OwnCertificate) -> Vec<String> {
    lines_of(&json!(certificate), "", &["fingerprint", "thumbprint", "uri"])
}

pub(super) fn peer_lines(peer: &PeerCertificate) -> Vec<String> {
    let names = ["fingerprint", "thumbprint", "subject", "uri", "validFrom", "validUntil", "trusted", "changed"];
    lines_of(&json!(peer), "", &names)
}

fn notice_line(CountedNotice { text, count, time, topic, .. }: &CountedNotice) -> String {
    let topic = topic.as_ref().map(|topic| format!(" on {topic}")).unwrap_or_default();
    format!("notice: {text} (count {count}, last at {time}{topic})")
}

/// A heading for a raw message, its payload and properties, and for a held message why it is held.
pub(super) fn message_lines(message: &InputMessage) -> Vec<String> {
    let heading = format!("{} {} from {}", message.time, message.topic, message.client_id);
    let payload = payload_line("payload", message.payload.as_deref(), message.payload_base64.as_deref());
    let mut lines = vec![heading, format!("  {payload}")];
    if !message.properties.is_empty() {
        lines.push(format!("  properties: {}", json!(message.properties)));
    }
    match (&message.error, &message.source) {
        (Some(error), _) => lines.push(format!("  error: {error}")),
        (None, Some(source)) => lines.push(format!("  waits behind an earlier message of the source {source}")),
        (None, None) => {}
    }
    escape_lines(&lines)
}
