//! What read-only users and the audit log show of an input, an output or a bridge.
//!
//! Passwords and keys are redacted for everyone. But secrets also stand in fields that administrators need to see: a
//! chat service has its token in the URI's path or the body, a broker takes one as the user name, and a decoder has its
//! key in its settings. The error of a peer or a plugin can repeat any of these.
//!
//! So a reader sees numbers and flags, and only the texts that are listed here. A new text field is hidden until it is
//! added to the list.

use serde_json::{Value, json};
use tidegate_base::secret::MASK;
use tidegate_base::secret::text::{mask, split_origin};

/// What a reader sees in place of an error text.
pub const HIDDEN_REASON: &str = "only administrators can see the reason";

/// The fields of inputs, outputs and bridges whose text, or list of texts, a reader sees.
const VISIBLE_TEXTS: &[&[&str]] = &[
    // What the item is.
    &["id", "self", "name", "subscription", "subscriber", "plugin", "discovery", "stream", "connect", "gatewayId"],
    // Which messages it takes.
    &["topic", "sourceKey", "apis", "device", "deviceIdType", "typeFilter"],
    &["in", "out", "direction", "filter", "localPrefix", "remotePrefix", "notificationTopic"],
    // How it sends and stores them.
    &["format", "contentType", "encoding", "markup", "onFault", "onFull"],
    &["version", "mqttVersion", "clientId", "headerNames", "alpn", "ca", "certificate"],
    // Its status. The last three are those of a bridge, which never quotes the other broker.
    &["creationTime", "failingSince", "state", "protocol", "error", "primaryError", "lastDrop"],
];

/// Hides what a reader may not see in the value of the field `name`.
pub fn hide_texts(name: &str, value: &mut Value) {
    match (name, value) {
        // Users choose the names within these two, so the list does not apply.
        ("settings", settings) => *settings = json!({}),
        ("headers", Value::Object(headers)) => headers.values_mut().for_each(|text| *text = MASK.into()),
        (_, Value::Object(fields)) => fields.iter_mut().for_each(|(name, value)| hide_texts(name, value)),
        (_, Value::Array(elements)) => elements.iter_mut().for_each(|element| hide_texts(name, element)),
        ("uri" | "url" | "fallbackUris" | "activeUri", Value::String(uri)) => *uri = without_path(uri),
        // The path of a serial port is its address.
        ("connect", Value::String(uri)) if uri.starts_with("opc.tcp://") => *uri = without_path(uri),
        (_, Value::String(text)) if !VISIBLE_TEXTS.iter().any(|names| names.contains(&name)) => {
            let replacement = if name.ends_with("Error") { HIDDEN_REASON } else { MASK };
            replacement.clone_into(text);
        }
        // A certificate's text can also have its private key.
        (_, Value::String(text)) => *text = mask(text).into_owned(),
        _ => {}
    }
}

/// Keeps the scheme, host and port.
fn without_path(uri: &str) -> String {
    match split_origin(uri) {
        _ if !uri.contains("://") => MASK.to_owned(),
        (origin, "" | "/") => origin,
        (origin, _) => format!("{origin}/{MASK}"),
    }
}
