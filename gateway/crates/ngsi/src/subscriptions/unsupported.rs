//! Fields of a subscription that would have no effect.
//!
//! Requests with them are refused. Earlier releases stored them, and those subscriptions must still load and accept
//! changes, so these checks are separate from parsing.

use serde_json::{Map, Value};
use tidegate_base::json::InvalidInput;

use crate::error::{Error, ErrorKind};
use crate::names::is_name;
use crate::query::geo_query::check_fields;

/// The version of NGSI-LD that notifications follow.
const VERSION: (u64, u64) = (1, 9);
const MQTT_KEYS: [&str; 2] = ["mqtt-version", "mqtt-qos"];

/// Checks all fields of a subscription that has been parsed successfully.
pub(super) fn check(fields: &Map<String, Value>) -> Result<(), Error> {
    fields.iter().try_for_each(|(name, value)| check_field(name, value))
}

/// Checks the fields that a PATCH has changed.
pub(super) fn check_changes(old: &Map<String, Value>, new: &Map<String, Value>) -> Result<(), Error> {
    let mut changed = new.iter().filter(|(name, value)| old.get(*name) != Some(value));
    changed.try_for_each(|(name, value)| check_field(name, value))
}

fn check_field(name: &str, value: &Value) -> Result<(), Error> {
    match name {
        "ngsildConformance" => check_version(value.as_str().unwrap_or_default()),
        "geoQ" => Ok(check_fields(value).map_err(|error| error.within("geoQ"))?),
        "expandValues" | "jsonKeys" if !value.as_str().unwrap_or_default().split(',').map(str::trim).all(is_name) => {
            Err(InvalidInput::new(name, "must be names of attributes, separated by commas").into())
        }
        "notification" => check_notification(value),
        _ => Ok(()),
    }
}

fn check_version(version: &str) -> Result<(), Error> {
    let parsed = version.split_once('.').and_then(|(major, minor)| Some((major.parse().ok()?, minor.parse().ok()?)));
    if parsed.is_none_or(|parsed: (u64, u64)| parsed >= VERSION) {
        return Ok(());
    }
    let (major, minor) = VERSION;
    let reason = format!(
        "converting notifications to version {version} is not supported; remove the field to get version \
         {major}.{minor}"
    );
    Err(Error::in_field(ErrorKind::OperationNotSupported, InvalidInput::new("ngsildConformance", reason)))
}

fn check_notification(notification: &Value) -> Result<(), Error> {
    // The standard leaves the keys open, but a misspelt MQTT-QoS would silently give QoS 0 and lose messages.
    let pairs = notification["endpoint"]["notifierInfo"].as_array().into_iter().flatten();
    let is_misspelt = |key: &&str| {
        let key = key.to_ascii_lowercase();
        (key.contains("qos") || key.starts_with("mqtt")) && !MQTT_KEYS.contains(&key.as_str())
    };
    match pairs.filter_map(|pair| pair["key"].as_str()).find(is_misspelt) {
        None => Ok(()),
        Some(key) => {
            let reason = format!("'{key}' is not supported; the keys are MQTT-Version and MQTT-QoS");
            Err(InvalidInput::new("notification.endpoint.notifierInfo", reason).into())
        }
    }
}
