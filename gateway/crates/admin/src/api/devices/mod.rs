//! `/tidegate/v1/devices`: the devices of the caller's tenant, with their current values and commands.

pub(crate) mod commands;
pub(crate) mod device_json;
pub(crate) mod handlers;
pub(crate) mod pins;

pub const DEVICES_PATH: &str = "/tidegate/v1/devices";
pub const PINS_PATH: &str = "/tidegate/v1/pins";
pub const CHARTS_PATH: &str = "/tidegate/v1/pins/charts";
