//! The secrets of a subscription's endpoint. Responses show `***` in their place, and an update can send that back to
//! keep them. Users with read-only access also do not see the other parts that can hold credentials.

use serde_json::{Map, Value, json};
use tidegate_base::json::InvalidInput;
use tidegate_base::secret::names::is_secret_parameter;
use tidegate_base::secret::{MASK, text};
use tidegate_client::target_secrets::no_stored_secret;

/// An endpoint's lists of keys and values.
const INFO_LISTS: [&str; 2] = ["receiverInfo", "notifierInfo"];
/// The keys of `notifierInfo` whose values the gateway defines.
const PUBLIC_KEYS: [&str; 2] = ["MQTT-Version", "MQTT-QoS"];

fn endpoint_of(subscription: &mut Map<String, Value>) -> Option<&mut Value> {
    subscription.get_mut("notification")?.get_mut("endpoint")
}

/// The pairs of `receiverInfo` or `notifierInfo` whose value is a secret.
fn secret_pairs<'a>(endpoint: &'a mut Value, list: &str) -> impl Iterator<Item = &'a mut Value> + use<'a> {
    let pairs = endpoint.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten();
    pairs.filter(|pair| {
        pair["key"].as_str().zip(pair["value"].as_str()).is_some_and(|(key, value)| is_secret_parameter(key, value))
    })
}

/// Masks what no user sees of an endpoint.
pub(super) fn mask_secrets(subscription: &mut Map<String, Value>) {
    let Some(endpoint) = endpoint_of(subscription) else { return };
    if let Some(Value::String(uri)) = endpoint.get_mut("uri") {
        *uri = text::mask(uri).into_owned();
    }
    for list in INFO_LISTS {
        secret_pairs(endpoint, list).for_each(|pair| pair["value"] = MASK.into());
    }
}

/// Undoes [`mask_secrets`] in a request. A secret is not kept for another host, because a user could then read it by
/// sending it to a server of their own.
pub(super) fn keep_secrets(request: &mut Map<String, Value>, stored: &Map<String, Value>) -> Result<(), InvalidInput> {
    let Some(endpoint) = endpoint_of(request) else { return Ok(()) };
    let origin = |endpoint: &Value| endpoint["uri"].as_str().map(|uri| text::split_origin(uri).0);
    let stored = stored.get("notification").map(|notification| &notification["endpoint"]);
    let stored = stored.filter(|stored| origin(stored) == origin(endpoint)).unwrap_or(&Value::Null);
    if let Some(Value::String(uri)) = endpoint.get_mut("uri") {
        let kept = text::unmask(uri, stored["uri"].as_str().unwrap_or_default());
        *uri = kept.ok_or_else(|| no_stored_secret("notification.endpoint.uri"))?;
    }
    for list in INFO_LISTS {
        for pair in secret_pairs(endpoint, list).filter(|pair| pair["value"] == MASK) {
            let known = stored[list].as_array().into_iter().flatten().find(|known| known["key"] == pair["key"]);
            *pair = known.ok_or_else(|| no_stored_secret(&format!("notification.endpoint.{list}")))?.clone();
        }
    }
    Ok(())
}

/// Masks a rendered subscription for a user with read-only access, and for the audit log.
pub(super) fn mask_for_reader(subscription: &mut Map<String, Value>) {
    if let Some(endpoint) = endpoint_of(subscription) {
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
