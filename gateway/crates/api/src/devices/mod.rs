//! `/tidegate/v1/devices`: the devices of the caller's tenant, with their current values and commands.

pub mod command_units;
pub(crate) mod commands;
mod desired_values;
pub(crate) mod device_json;
pub(crate) mod handlers;
pub(crate) mod pins;
pub(crate) mod replacement;
pub(crate) mod settings;
pub mod settings_checks;
pub(crate) mod value_deletion;

use serde_json::json;
use tidegate_server::http::openapi::Parameter;

pub use self::commands::NewCommand;
pub use self::desired_values::DesiredValue;
pub use self::device_json::{AmbiguousValue, Device, LatestValue, SettableValue, SettableValueKind, ValueReport};
pub use self::handlers::DeviceName;
pub use self::pins::{ChartFields, ChartList, Pin, PinnedChart, Pins};
pub use self::replacement::{NewHardware, ReplacedDevice};
pub use self::settings::StoredDeviceSettings;
pub use self::value_deletion::{DeletionReport, ExampleReading};

/// The path of the list of devices.
pub const DEVICES_PATH: &str = "/tidegate/v1/devices";
/// The path of the list of the devices' settings.
pub const DEVICE_SETTINGS_PATH: &str = "/tidegate/v1/device-settings";
/// The path of the pinned values.
pub const PINS_PATH: &str = "/tidegate/v1/pins";
/// The path of the list of pinned charts.
pub const CHARTS_PATH: &str = "/tidegate/v1/pins/charts";

/// The tag of these routes in the OpenAPI document.
pub const TAG: &str = "Devices";

pub(super) fn device_address() -> Parameter {
    non_empty_segment(
        "id",
        "An external ID, or `id:` and the ID of the managed object. A `c8y_Serial` takes precedence. If several \
         objects have it as an external ID of other types, the response is 409. Encode a slash as `%2F`.",
    )
}

fn non_empty_segment(name: &str, description: &str) -> Parameter {
    Parameter::path(name, description).schema(json!({"type": "string", "minLength": 1}))
}
