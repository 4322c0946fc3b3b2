//! `/tidegate/v1/mqtt` and `/tidegate/v1/bridges`: the broker and its bridges.

pub mod bridges;
pub mod broker;
pub mod permissions;
pub mod publish;

use serde_json::json;
use tidegate_server::access::Role;
use tidegate_server::http::openapi::Parameter;

/// The start of the broker's paths.
pub const MQTT_PATH: &str = "/tidegate/v1/mqtt";
pub(super) const TAG: &str = "MQTT broker";
pub(super) const ROLE: Role = Role::TidegateMqttAdmin;

pub(super) fn filter_parameter() -> Parameter {
    Parameter::query("filter", "An MQTT topic filter.").schema(json!({"type": "string", "default": "#"}))
}

pub(super) fn after_parameter() -> Parameter {
    Parameter::query("after", "The value of `next` from the previous page.")
}
