//! `/tidegate/v1/devices`: the devices of the caller's tenant, with their current values and commands.

pub(super) mod commands;
pub(super) mod device_json;
pub(super) mod handlers;
pub(super) mod pins;

pub(crate) const DEVICES_PATH: &str = "/tidegate/v1/devices";
pub(crate) const PINS_PATH: &str = "/tidegate/v1/pins";
pub(crate) const CHARTS_PATH: &str = "/tidegate/v1/pins/charts";
