//! What a user with only `ROLE_TIDEGATE_CONFIG_READ` sees of an input, rule, output or bridge.
//!
//! Passwords and keys are redacted for everyone. But secrets also stand in fields that administrators need to see: a
//! chat service has its token in the URI's path or the body, and a decoder has its key in its settings.

use serde::Serialize;
use serde_json::{Value, json};
use tidegate_server::access::{Principal, Role};

const HIDDEN: &str = "***";

/// Renders an item for a viewer. Administrators get it without a tree, which would change the digits of its numbers.
pub(crate) fn visible_json(viewer: &Principal, admin_role: Role, item: &impl Serialize) -> String {
    if viewer.allows(admin_role) {
        return serde_json::to_string(item).expect("invariant: an item has only string keys");
    }
    // Plugin settings can contain a number that a tree cannot hold.
    let mut item = serde_json::to_value(item).unwrap_or_else(|_| json!({}));
    hide_fields(&mut item);
    item.to_string()
}

/// Blanks the fields that may contain a secret.
fn hide_fields(item: &mut Value) {
    match item {
        Value::Array(items) => items.iter_mut().for_each(hide_fields),
        Value::Object(fields) => {
            let is_plugin = fields.contains_key("plugin");
            let is_destination = fields.contains_key("uri");
            for (name, value) in fields {
                match (name.as_str(), value) {
                    ("settings", value) if is_plugin => *value = json!({}),
                    ("headers", Value::Object(headers)) => headers.values_mut().for_each(|text| *text = HIDDEN.into()),
                    ("body", value) if is_destination => *value = HIDDEN.into(),
                    ("uri" | "url", Value::String(uri)) => *uri = without_path(uri),
                    (_, value) => hide_fields(value),
                }
            }
        }
        _ => {}
    }
}

/// Keeps the scheme, host and port.
fn without_path(uri: &str) -> String {
    let Some((scheme, rest)) = uri.split_once("://") else { return HIDDEN.to_owned() };
    let (authority, path) = rest.split_once(['/', '?', '#']).unwrap_or((rest, ""));
    let host = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
    if path.is_empty() { format!("{scheme}://{host}") } else { format!("{scheme}://{host}/{HIDDEN}") }
}
