//! Masks the parts of a subscription that can hold credentials, for users with read-only access.

use serde_json::{Map, Value, json};

const MASK: &str = "***";
/// The keys of `notifierInfo` whose values the gateway defines.
const PUBLIC_KEYS: [&str; 2] = ["MQTT-Version", "MQTT-QoS"];

/// Masks a rendered subscription.
pub(super) fn mask_secrets(subscription: &mut Map<String, Value>) {
    let endpoint = subscription.get_mut("notification").and_then(|notification| notification.get_mut("endpoint"));
    if let Some(endpoint) = endpoint {
        mask_endpoint(endpoint);
    }
    if let Some(extension) = subscription.get_mut("tidegate") {
        mask_plugin_settings(extension);
    }
}

fn mask_endpoint(endpoint: &mut Value) {
    if let Some(Value::String(uri)) = endpoint.get_mut("uri") {
        *uri = mask_uri(uri);
    }
    for (list, public_keys) in [("receiverInfo", &[][..]), ("notifierInfo", &PUBLIC_KEYS)] {
        for pair in endpoint.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
            let key = pair["key"].as_str().unwrap_or_default();
            if !public_keys.iter().any(|public| public.eq_ignore_ascii_case(key)) {
                *pair = json!({"key": key, "value": MASK});
            }
        }
    }
}

/// Masks the query, and the path of a URL, which is the secret of many webhooks. Masks the user name as well as the
/// password, because some brokers take an access token as the user name.
fn mask_uri(uri: &str) -> String {
    let Some((scheme, rest)) = uri.split_once("://") else { return MASK.to_owned() };
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let has_topic = scheme.to_ascii_lowercase().starts_with("mqtt");
    let path = if has_topic || path.len() <= 1 { path.to_owned() } else { format!("/{MASK}") };
    let host = authority.rsplit_once('@').map_or_else(|| authority.to_owned(), |(_, host)| format!("{MASK}@{host}"));
    let masked = format!("{scheme}://{host}{path}");
    match masked.split_once('?') {
        Some((before, _)) => format!("{before}?{MASK}"),
        None => masked,
    }
}

/// Masks the settings of all plugins. For example, a metadata plugin's settings can contain an `Authorization` header.
fn mask_plugin_settings(value: &mut Value) {
    match value {
        Value::Array(elements) => elements.iter_mut().for_each(mask_plugin_settings),
        Value::Object(fields) => {
            for (name, field) in fields {
                if name == "settings" { *field = MASK.into() } else { mask_plugin_settings(field) }
            }
        }
        _ => {}
    }
}
